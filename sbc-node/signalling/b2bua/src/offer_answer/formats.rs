//! The audio formats that offer and answer of a leg agree on, and the transcoding between two legs.

use bytes::Bytes;
use media_types::{AudioFormat, DtmfForm, Processing, Transcoding};
use smallvec::SmallVec;

use super::dtmf::Stream;
use super::encryption::LegSdp;
use crate::call::Negotiation;
use crate::media::{AudioCodec, StreamKind};
use crate::routing::DtmfMode;
use crate::sdp::{Codec, CodecFilter, Direction, Media, Sdp};

/// Whether a stream is RTP audio, and not declined.
pub(super) fn is_audio(media: &Media<'_>) -> bool {
    media.port() != 0 && media.kind() == StreamKind::Audio && media.protocol().is_rtp()
}

pub(super) fn has(codecs: &[Codec<'_>], codec: &Codec<'_>) -> bool {
    codecs.iter().any(|known| known.is_same(codec))
}

/// The bit of a static payload type (RFC 3551 §6) in a set of codecs. 0 for comfort noise (13), for types above
/// 31, and for formats that are not numbers.
pub(super) fn static_bit(format: &str) -> u32 {
    let payload_type = format.parse().ok().filter(|payload_type| *payload_type != 13);
    payload_type.and_then(|shift| 1u32.checked_shl(shift)).unwrap_or(0)
}

pub(super) fn static_codecs(media: &Media<'_>) -> u32 {
    media.formats().fold(0, |all, format| all | static_bit(format))
}

/// Whether an answer accepts only audio, and that without any codec of the offer (RFC 3264 §6.1). Some
/// peers hold a call with a fixed SDP, so the formats of an inactive stream do not count.
pub(super) fn lacks_offered_codec(answer: &Sdp<'_>, offer: Option<&Bytes>) -> bool {
    let Some(Ok(offer)) = offer.map(|text| Sdp::parse(text)) else { return false };
    let streams = answer.streams().zip(answer.media()).zip(offer.media());
    let mut accepted =
        streams.filter(|((s, _), offered)| s.active && offered.port() != 0).peekable();
    accepted.peek().is_some()
        && accepted.all(|((stream, media), offered)| {
            let is_used = is_audio(media) && stream.direction != Direction::Inactive;
            is_used && is_audio(offered) && agreed((offered, media)).is_empty()
        })
}

/// Whether two SDPs of one writer agree in all but addresses and attributes of formats.
pub(crate) fn is_same_session(one: &[u8], other: &[u8]) -> bool {
    if one == other {
        return true;
    }
    let (Ok(one), Ok(other)) = (Sdp::parse(one), Sdp::parse(other)) else { return false };
    let state = |stream: crate::sdp::Stream<'_>| (stream.active, stream.direction);
    let is_same = |(a, b): (&Media<'_>, &Media<'_>)| {
        a.formats().eq(b.formats()) && a.attributes("crypto").eq(b.attributes("crypto"))
    };
    one.streams().map(state).eq(other.streams().map(state))
        && one.media().iter().zip(other.media()).all(is_same)
}

/// A codec that both SDPs of a leg have.
struct Agreed<'m> {
    /// As our SDP has it: the endpoint sends with this payload type (RFC 3264 §5.1).
    ours: Codec<'m>,
    /// As the endpoint takes it.
    theirs: Codec<'m>,
}

impl Agreed<'_> {
    /// The codec, if the SBC has it. The modes of AMR are those that both SDPs allow (RFC 4867 §8.3.1).
    fn audio_codec(&self) -> Option<AudioCodec> {
        let codec = self.ours.audio_codec()?;
        let AudioCodec::Amr(ours) = codec else { return Some(codec) };
        let AudioCodec::Amr(theirs) = self.theirs.audio_codec()? else { return None };
        Some(AudioCodec::Amr(theirs.within(ours)))
    }
}

/// The agreed codecs in the order of the answer, which is the SDP with fewer of them.
fn agreed<'m>((ours, theirs): Stream<'m, '_>) -> SmallVec<Agreed<'m>, 4> {
    let ours = ours.media_codecs();
    let theirs = theirs.media_codecs();
    let mut agreed: SmallVec<(usize, Agreed<'m>), 4> = SmallVec::new();
    for (our_rank, codec) in ours.iter().enumerate() {
        // A codec may be listed several times, with different parameters.
        let same = theirs.iter().enumerate().filter(|(_, their)| their.is_same(codec));
        let best = same.min_by_key(|(_, their)| their.payload != codec.payload);
        let Some((their_rank, their)) = best else { continue };
        let rank = if ours.len() < theirs.len() { our_rank } else { their_rank };
        agreed.push((rank, Agreed { ours: *codec, theirs: *their }));
    }
    agreed.sort_by_key(|(rank, _)| *rank);
    agreed.into_iter().map(|(_, agreed)| agreed).collect()
}

/// The codecs that a leg's peer may send at any time (RFC 3264 §6.1), under our payload types, the
/// preferred one first.
pub(crate) fn arriving<'m>(stream: Stream<'m, '_>) -> SmallVec<Codec<'m>, 4> {
    agreed(stream).iter().map(|agreed| agreed.ours).collect()
}

/// The codec or format in use in each live stream of a leg; empty before its first answer.
///
/// `answered` are the codecs of the call's last answer. A leg has another one if the call is
/// transcoded, or if they were read from an offer.
pub(crate) fn in_use(leg: &Negotiation, answered: &[String]) -> Vec<String> {
    let sdp = LegSdp::of(leg.in_force());
    let (Some(ours), Some(theirs)) = (sdp.ours(), sdp.theirs()) else { return Vec::new() };
    let streams = ours.media().iter().zip(theirs.media());
    let live = streams.filter(|(ours, theirs)| ours.port() != 0 && theirs.port() != 0);
    let names = live.filter_map(|(ours, theirs)| {
        let codecs = arriving((ours, theirs));
        let is_answered =
            |codec: &&Codec<'_>| answered.iter().any(|name| name.eq_ignore_ascii_case(codec.name));
        let codec = codecs.iter().find(is_answered).or(codecs.first());
        codec.map(|codec| codec.name).or_else(|| ours.formats().next()).map(str::to_owned)
    });
    names.collect()
}

/// Removes the other codecs from a stream, unless it has none of these.
pub(super) fn retain(media: &mut Media<'_>, codecs: &[Codec<'_>]) {
    let allow = codecs.iter().map(|codec| format!("{}/{}", codec.name, codec.clock_hz)).collect();
    media.filter_codecs(&CodecFilter { allow, ..CodecFilter::default() });
}

/// Whether an audio stream of an offer has none of the codecs that are agreed on `leg`.
pub(super) fn lacks_agreed_codec(offer: &Sdp<'_>, leg: &LegSdp<'_>) -> bool {
    offer.media().iter().enumerate().any(|(index, media)| {
        let offered = media.codecs();
        let agreed = leg.stream(index).map(arriving).unwrap_or_default();
        let is_shared = agreed.iter().any(|codec| offered.iter().any(|o| o.is_same(codec)));
        media.port() != 0 && media.kind() == StreamKind::Audio && !is_shared
    })
}

/// Whether two legs have agreed on the same codec, among others.
pub(super) fn is_shared(a: Stream<'_, '_>, b: Stream<'_, '_>) -> bool {
    let of_b = arriving(b);
    arriving(a).iter().any(|codec| has(&of_b, codec))
}

/// Whether the relay can transcode every codec that only one of two legs has agreed on.
pub(super) fn is_convertible(a: Stream<'_, '_>, b: Stream<'_, '_>) -> bool {
    let is_known = |codec: &Codec<'_>| codec.audio_codec().is_some();
    [a, b].into_iter().map(arriving).all(|codecs| !codecs.is_empty() && codecs.iter().all(is_known))
}

/// The codecs of a leg's stream that the SBC can transcode, the one in use first.
pub(super) fn codecs_in_force(stream: Stream<'_, '_>) -> SmallVec<AudioCodec, 4> {
    agreed(stream).iter().filter_map(Agreed::audio_codec).collect()
}

/// Describes an endpoint's formats to the relay, without any processing of its packets.
pub(super) fn endpoint(leg: &LegSdp<'_>, index: usize) -> Option<Processing> {
    let stream = leg.stream(index)?;
    let (ours, theirs) = stream;
    let agreed = agreed(stream);
    let mut formats: SmallVec<AudioFormat, 2> = SmallVec::new();
    for agreed in &agreed {
        let Some(codec) = agreed.audio_codec() else { continue };
        formats.push(AudioFormat { payload_type: agreed.theirs.payload, codec });
        if agreed.ours.payload != agreed.theirs.payload {
            formats.push(AudioFormat { payload_type: agreed.ours.payload, codec });
        }
    }
    let clock_hz = match formats.first() {
        Some(format) => Some(format.codec.clock_hz()),
        None => agreed.first().map(|agreed| agreed.ours.clock_hz),
    };
    let events_sent = ours.events();
    let mut taken = theirs.events();
    taken.retain(|taken| events_sent.iter().any(|sent| sent.clock_hz == taken.clock_hz));
    let at_codec_rate = taken.iter().find(|taken| Some(taken.clock_hz) == clock_hz);
    let noise = |media: &Media<'_>| {
        let is_noise = |c: &Codec<'_>| c.is_called("CN") && Some(c.clock_hz) == clock_hz;
        media.codecs().into_iter().find(is_noise).map(|codec| codec.payload)
    };
    // Some phones write `20.0`.
    let milliseconds = |name| {
        let value = theirs.attribute(name).or_else(|| leg.theirs()?.attribute(name))?;
        value.split('.').next()?.trim().parse().ok()
    };
    Some(Processing {
        formats,
        events: at_codec_rate.or(taken.first()).copied(),
        events_sent,
        comfort_noise: noise(ours).and(noise(theirs)),
        packet_ms: milliseconds("ptime"),
        max_packet_ms: milliseconds("maxptime"),
        ..Processing::default()
    })
}

/// The transcoding of packets from the endpoint of `from` for that of `to`: of each codec that may
/// arrive and that the other side lacks, or has under another payload type.
pub(super) fn transcodings(from: Stream<'_, '_>, to: Stream<'_, '_>) -> SmallVec<Transcoding, 1> {
    let (ours, _) = from;
    let sent = agreed(from);
    let taken = agreed(to);
    let listed = to.1.codecs();
    let same = |sent: &Agreed<'_>| taken.iter().find(|taken| taken.ours.is_same(&sent.ours));
    // A codec needs no conversion if the receiver lists it under the payload type with which it arrives.
    let passes = |sent: &Agreed<'_>| {
        let is_it = |c: &Codec<'_>| c.payload == sent.ours.payload && c.is_same(&sent.ours);
        same(sent).is_some() && listed.iter().any(is_it)
    };
    let mut transcodings = SmallVec::new();
    // A relay that transcodes drops the codecs that it does not know.
    if sent.first().is_some_and(|first| first.audio_codec().is_none() && passes(first)) {
        return transcodings;
    }
    let preferred = taken.iter().find(|taken| taken.audio_codec().is_some());
    for sent in sent.iter().filter(|sent| !passes(sent)) {
        let Some(target) = same(sent).or(preferred) else { continue };
        let (Some(codec), Some(to)) = (sent.audio_codec(), target.audio_codec()) else {
            continue;
        };
        let to = AudioFormat { payload_type: target.theirs.payload, codec: to };
        let from = AudioFormat { payload_type: sent.ours.payload, codec };
        transcodings.push(Transcoding { from, to });
        // Some phones send with the payload type of their own SDP.
        if !ours.has_format(sent.theirs.payload) {
            let from = AudioFormat { payload_type: sent.theirs.payload, codec };
            transcodings.push(Transcoding { from, to });
        }
    }
    transcodings
}

/// The DTMF method of an endpoint: its trunk's setting, as far as its SDP allows it.
pub(super) fn dtmf_form(mode: DtmfMode, endpoint: &Processing) -> DtmfForm {
    // Other codecs distort tones.
    let carries_tones = endpoint.formats.first().is_some_and(|format| {
        matches!(format.codec, AudioCodec::Pcmu | AudioCodec::Pcma | AudioCodec::G722)
    });
    match mode {
        DtmfMode::Info => DtmfForm::Signalled,
        DtmfMode::Auto | DtmfMode::Rfc4733 if endpoint.events.is_some() => DtmfForm::Events,
        DtmfMode::Auto | DtmfMode::Rfc4733 | DtmfMode::Inband if carries_tones => DtmfForm::Inband,
        DtmfMode::Auto | DtmfMode::Rfc4733 | DtmfMode::Inband => DtmfForm::Signalled,
    }
}
