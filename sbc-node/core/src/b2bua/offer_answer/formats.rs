//! The audio formats that offer and answer of a leg agree on, and the transcoding between two legs.

use media_types::{AudioFormat, DtmfForm, Processing, Transcoding};
use smallvec::SmallVec;

use crate::b2bua::dtmf::Stream;
use crate::media::AudioCodec;
use crate::routing::DtmfMode;
use crate::sdp::{Codec, Media};

/// A codec that both SDPs of a leg have.
struct Agreed<'m> {
    /// As our SDP has it: the endpoint sends with this payload type (RFC 3264 §5.1).
    ours: Codec<'m>,
    /// The payload type that the endpoint takes.
    theirs: u8,
}

/// The agreed codecs in the order of the answer, which is the SDP with fewer of them.
fn agreed<'m>((ours, theirs): Stream<'m, '_>) -> SmallVec<[Agreed<'m>; 4]> {
    let ours = ours.media_codecs();
    let theirs = theirs.media_codecs();
    let mut agreed: SmallVec<[(usize, Agreed<'m>); 4]> = SmallVec::new();
    for (our_rank, codec) in ours.iter().enumerate() {
        let mut same = theirs.iter().enumerate().filter(|(_, their)| their.is_same(codec));
        let Some((their_rank, their)) = same.next() else { continue };
        let rank = if ours.len() < theirs.len() { our_rank } else { their_rank };
        agreed.push((rank, Agreed { ours: *codec, theirs: their.payload }));
    }
    agreed.sort_by_key(|(rank, _)| *rank);
    agreed.into_iter().map(|(_, agreed)| agreed).collect()
}

/// The codecs of a leg's stream that the SBC can transcode, the one in use first.
pub(super) fn codecs_in_force(stream: Stream<'_, '_>) -> SmallVec<[AudioCodec; 4]> {
    agreed(stream).iter().filter_map(|agreed| agreed.ours.audio_codec()).collect()
}

/// Describes an endpoint's formats to the relay, without any processing of its packets.
pub(super) fn endpoint(stream: Stream<'_, '_>) -> Processing {
    let (ours, theirs) = stream;
    let mut formats: SmallVec<[AudioFormat; 2]> = SmallVec::new();
    for agreed in agreed(stream) {
        let Some(codec) = agreed.ours.audio_codec() else { continue };
        formats.push(AudioFormat { payload_type: agreed.theirs, codec });
        if agreed.ours.payload != agreed.theirs {
            formats.push(AudioFormat { payload_type: agreed.ours.payload, codec });
        }
    }
    let clock_hz = formats.first().map(|format| format.codec.clock_hz());
    let events_sent = ours.events();
    let mut taken = theirs.events();
    taken.retain(|taken| events_sent.iter().any(|sent| sent.clock_hz == taken.clock_hz));
    let at_codec_rate = taken.iter().find(|taken| Some(taken.clock_hz) == clock_hz);
    let noise = |media: &Media<'_>| {
        let is_noise = |c: &Codec<'_>| c.is_called("CN") && Some(c.clock_hz) == clock_hz;
        media.codecs().into_iter().find(is_noise).map(|codec| codec.payload)
    };
    Processing {
        formats,
        events: at_codec_rate.or(taken.first()).copied(),
        events_sent,
        comfort_noise: noise(ours).and(noise(theirs)),
        max_packet_ms: theirs.attribute("maxptime").and_then(|ms| ms.trim().parse().ok()),
        ..Processing::default()
    }
}

/// The transcoding of packets from the endpoint of `from` for that of `to`. Nothing changes if the
/// other side knows the codec in use, so that the stream can stay in the kernel.
pub(super) fn transcodings(from: Stream<'_, '_>, to: Stream<'_, '_>) -> SmallVec<[Transcoding; 1]> {
    let sent = agreed(from);
    let taken = agreed(to);
    let is_taken = |sent: &Agreed<'_>| taken.iter().any(|taken| taken.ours.is_same(&sent.ours));
    let mut transcodings = SmallVec::new();
    if sent.first().is_none_or(is_taken) {
        return transcodings;
    }
    let to = taken.iter().find_map(|taken| {
        Some(AudioFormat { payload_type: taken.theirs, codec: taken.ours.audio_codec()? })
    });
    let Some(to) = to else { return transcodings };
    for sent in sent.iter().filter(|sent| !is_taken(sent)) {
        let Some(codec) = sent.ours.audio_codec() else { continue };
        let from = AudioFormat { payload_type: sent.ours.payload, codec };
        transcodings.push(Transcoding { from, to });
        // Some phones send with the payload type of their own SDP.
        if sent.theirs != sent.ours.payload {
            let from = AudioFormat { payload_type: sent.theirs, codec };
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
