//! Offers and answers between sides that may share no codec or no DTMF method.
//!
//! The codecs in the reader's `transcode` setting are appended to an offer. If the answer has no
//! codec that the offerer supports, the offerer is answered with the cheapest of its own codecs that
//! loses no quality, and the relay transcodes.

use std::borrow::Cow;

use media_types::{AmrBand, EventFormat};
use smallvec::SmallVec;

use super::formats::{self, codecs_in_force, is_audio};
use super::passing::{Passing, Securities, apply_codecs, is_readable};
use super::streams::side_spec;
use crate::call::Leg;
use crate::media::AudioCodec;
use crate::routing::{CodecPolicy, DtmfMode, TrunkConfig};
use crate::sdp::{Codec, Media, Sdp};

/// The telephone-event clock rate that every phone supports.
const USUAL_HZ: u32 = 8_000;

/// Whether the SBC may transcode a call between these legs.
pub(crate) fn may_transcode(one: &Leg, other: &Leg) -> bool {
    [one, other]
        .iter()
        .any(|leg| !leg.trunk.config.audio.transcode.is_empty() || leg.sdp.is_fixed())
}

/// Whether a trunk of these legs has a DTMF method that the SBC has to generate.
pub(crate) fn translates_dtmf(one: &Leg, other: &Leg) -> bool {
    [one, other].iter().any(|leg| leg.trunk.config.audio.dtmf != DtmfMode::Auto)
}

/// The payload types that were added to an offer, with the indexes of their streams.
pub(super) type Added = SmallVec<(usize, u8), 4>;

/// Adds the codecs that the SBC can transcode to for the reader. With `keeps`, the reader is also
/// offered its codecs in force, whichever trunk has asked for transcoding. With `guesses`, it is also
/// offered G.711.
pub(super) fn add_codecs(sdp: &mut Sdp<'_>, reader: &Leg, keeps: bool, guesses: bool) -> Added {
    let mut added = Added::new();
    let before = [reader.sdp.local(), reader.sdp.remote()].map(|s| Sdp::parse(s?).ok());
    for (index, media) in sdp.media_mut().iter_mut().enumerate() {
        if !is_audio(media) || media.audio_codecs().is_empty() {
            continue;
        }
        let [ours, theirs] = before.each_ref().map(|sdp| sdp.as_ref()?.media().get(index));
        let mut wanted = SmallVec::new();
        if keeps && let Some(stream) = ours.zip(theirs) {
            wanted = codecs_in_force(stream);
        }
        // After a fax, or in a new stream, the reader has only the codecs of its earlier SDPs.
        if keeps && !ours.is_some_and(is_audio) {
            let named = reader.sdp.history().formats.iter().filter(|known| known.is_peers);
            wanted = named.filter_map(|known| known.format.codec().audio_codec()).collect();
        }
        wanted.extend_from_slice_copy(&reader.trunk.config.audio.transcode);
        if guesses {
            wanted.extend([AudioCodec::Pcma, AudioCodec::Pcmu]);
        }
        let narrow = media.audio_codecs().iter().all(|codec| is_narrow(*codec));
        for codec in wanted {
            if media.audio_codecs().iter().any(|offered| offered.has_payloads_of(codec)) {
                continue;
            }
            if let Some(payload_type) = payload_type(codec, media, [ours, theirs]) {
                media.add_codec(payload_type, codec, parameters(codec, narrow).as_deref());
                added.push((index, payload_type));
            }
        }
    }
    added
}

/// Puts the added codecs last, whatever a trunk prefers: a codec that both sides know costs nothing.
pub(super) fn put_last(sdp: &mut Sdp<'_>, added: &Added) {
    for (index, payload_type) in added {
        if let Some(media) = sdp.media_mut().get_mut(*index) {
            media.demote_codec(*payload_type);
        }
    }
}

/// Removes added codecs from the streams that pass with the SRTP keys of the endpoints.
pub(super) fn withdraw_unreadable(sdp: &mut Sdp<'_>, added: &Added, securities: &Securities) {
    for (index, payload_type) in added {
        let Some(media) = sdp.media_mut().get_mut(*index) else { continue };
        if media.port() == 0 || is_readable(media, securities, *index) {
            continue;
        }
        if media.media_codecs().len() == 1 {
            media.reject();
        } else {
            media.remove_format(*payload_type);
        }
    }
}

/// The payload type for a codec that is added to `media`. A session keeps the meaning of its
/// payload types (RFC 3264 §8.3.2), so the former SDPs of the leg come first.
fn payload_type(
    codec: AudioCodec,
    media: &Media<'_>,
    before: [Option<&Media<'_>>; 2],
) -> Option<u8> {
    let former: Vec<_> = before.into_iter().flatten().flat_map(Media::codecs).collect();
    let known = former.iter().filter(|c| c.audio_codec().is_some_and(|c| c.has_payloads_of(codec)));
    let known = known.map(|c| c.payload);
    // RFC 3551 §6: dynamic payload types. Browsers have Opus at 111.
    let unused = (111..=127).chain(96..111).filter(|pt| former.iter().all(|c| c.payload != *pt));
    known.chain(codec.static_payload_type()).chain(unused).find(|pt| !media.has_format(*pt))
}

pub(super) fn is_narrow(codec: AudioCodec) -> bool {
    match codec {
        AudioCodec::Pcmu | AudioCodec::Pcma | AudioCodec::G729 => true,
        AudioCodec::G722 | AudioCodec::Opus => false,
        AudioCodec::Amr(format) => format.band == AmrBand::Narrow,
    }
}

/// The `fmtp` of a codec that the SBC encodes and decodes. If the other codec is narrowband
/// (`narrow`), Opus is requested at 8 kHz, which costs a quarter. Some phones play noise for Opus
/// without any `fmtp`.
fn parameters(codec: AudioCodec, narrow: bool) -> Option<Cow<'static, str>> {
    let text = match codec {
        AudioCodec::Opus if narrow => {
            "useinbandfec=1;maxplaybackrate=8000;sprop-maxcapturerate=8000"
        }
        AudioCodec::Opus => "useinbandfec=1;maxplaybackrate=16000;sprop-maxcapturerate=16000",
        AudioCodec::G729 => "annexb=no",
        AudioCodec::Amr(format) => return Some(format.parameters().into()),
        AudioCodec::Pcmu | AudioCodec::Pcma | AudioCodec::G722 => return None,
    };
    Some(text.into())
}

/// Gives an offer telephone events if its reader takes them, and removes them if not.
pub(super) fn offer_events(sdp: &mut Sdp<'_>, reader: &Leg, securities: &Securities) {
    let takes_events = reader.trunk.config.audio.dtmf.takes_events();
    for (index, media) in sdp.media_mut().iter_mut().enumerate() {
        if !is_audio(media) || !is_readable(media, securities, index) {
            continue;
        }
        if !takes_events {
            media.remove_events();
        } else if media.events().is_empty()
            && let Some(payload_type) = (101..=127).find(|pt| !media.has_format(*pt))
        {
            media.add_events(EventFormat { payload_type, clock_hz: USUAL_HZ });
        }
    }
}

/// The facts that decide about the codec of an answer.
#[derive(Clone, Copy)]
pub(super) struct Choice<'c> {
    /// The offer may have had codecs from the SBC.
    pub(super) transcodes: bool,
    /// An earlier answer to that offer.
    pub(super) former: Option<&'c Sdp<'c>>,
    /// The bandwidth that the offer has got on the trunk of its maker.
    pub(super) admitted_kbps: Option<u32>,
}

/// Leaves an answer with the codecs and telephone events that its reader has offered.
pub(super) fn answer(
    sdp: &mut Sdp<'_>,
    p: &Passing<'_>,
    securities: &Securities,
    choice: Choice<'_>,
) {
    let Some(Ok(mut offer)) = p.reader.sdp.remote().map(|text| Sdp::parse(text)) else { return };
    let policy = &p.reader.trunk.config.codecs;
    apply_codecs(&mut offer, policy);
    let sizing = offer.sizing(side_spec(p.reader).ipv6);
    for (index, (media, asked)) in sdp.media_mut().iter_mut().zip(offer.media()).enumerate() {
        if !is_audio(media) || !is_readable(media, securities, index) {
            continue;
        }
        let former = choice.former.and_then(|former| former.media().get(index));
        let fits = |codec: &Codec<'_>| {
            let is_admitted = |kbps| asked.kbps_with(Some(codec), sizing) <= kbps;
            offer.has_room_for(index, codec) && choice.admitted_kbps.is_none_or(is_admitted)
        };
        let is_transcoded = choice.transcodes && answer_codecs(media, asked, former, policy, fits);
        if is_transcoded || translates_dtmf(p.writer, p.reader) {
            answer_events(media, asked, p.reader.trunk.config.audio.dtmf);
        }
    }
}

/// Removes the codecs that we have added from an answered stream. If no other one is left, answers
/// with a codec of the offer that the SBC can transcode, and returns `true`.
fn answer_codecs(
    media: &mut Media<'_>,
    asked: &Media<'_>,
    former: Option<&Media<'_>>,
    policy: &CodecPolicy,
    fits: impl Fn(&Codec<'_>) -> bool,
) -> bool {
    let offered = asked.media_codecs();
    let answered = media.media_codecs();
    let foreign = answered.iter().filter(|codec| !offered.iter().any(|o| o.is_same(codec)));
    let foreign: SmallVec<u8, 4> = foreign.map(|codec| codec.payload).collect();
    if foreign.len() < answered.len() {
        for payload_type in foreign {
            media.remove_format(payload_type);
        }
        return false;
    }
    let Some(theirs) = media.audio_codecs().first().copied() else { return false };
    // RFC 3261 §13.2.1: the offerer may ignore all but the first answer, so its codec stays.
    let mut asked = asked.clone();
    let mut kept = former.filter(|former| is_audio(former)).map_or(Vec::new(), Media::media_codecs);
    kept.retain(|codec| codec.audio_codec().is_some());
    if !kept.is_empty() {
        formats::retain(&mut asked, &kept);
    }
    answer_with_cheapest(media, &asked, is_narrow(theirs), policy, fits)
}

/// The order in which codecs are chosen opposite another one: the best audio of the pair first, and then
/// the lowest cost. G.711 carries all that a narrowband codec has, and G.729 and AMR compress it once more.
pub(super) fn rank(codec: AudioCodec, is_other_narrow: bool) -> u8 {
    match codec {
        AudioCodec::Pcmu | AudioCodec::Pcma if is_other_narrow => 0,
        AudioCodec::G722 => 1,
        AudioCodec::Opus => 2,
        AudioCodec::Amr(_) if !is_other_narrow && !is_narrow(codec) => 3,
        AudioCodec::Pcmu | AudioCodec::Pcma => 4,
        AudioCodec::G729 | AudioCodec::Amr(_) => 5,
    }
}

/// Replaces all formats of `media` by the codec of `asked` that the SBC transcodes best, unless the
/// bandwidth or the trunk's `prefer` says otherwise. Returns `false` if there is none.
pub(super) fn answer_with_cheapest(
    media: &mut Media<'_>,
    asked: &Media<'_>,
    is_other_narrow: bool,
    policy: &CodecPolicy,
    fits: impl Fn(&Codec<'_>) -> bool,
) -> bool {
    let offered = asked.media_codecs();
    let own = offered.iter().filter_map(|format| Some((format, format.audio_codec()?)));
    let best = own.min_by_key(|(format, codec)| {
        (!fits(format), policy.rank(codec.name(), format.clock_hz), rank(*codec, is_other_narrow))
    });
    let Some((format, codec)) = best else { return false };
    set_codec(media, format.payload, codec, is_other_narrow);
    true
}

/// Replaces all formats of `media` by one codec of the offer `asked`, in which the SBC plays its own audio. The
/// offerer may keep that codec for the whole call, so the choice considers the codecs that the `target` trunk
/// allows or transcodes to. Returns `false` if the SBC supports no offered codec.
pub(super) fn answer_with_own(
    media: &mut Media<'_>,
    asked: &Media<'_>,
    policy: &CodecPolicy,
    target: Option<&TrunkConfig>,
    fits: impl Fn(&Codec<'_>) -> bool,
) -> bool {
    let offered = asked.media_codecs();
    let own = offered.iter().filter_map(|format| Some((format, format.audio_codec()?)));
    let mut expected = target.map_or_else(Vec::new, |trunk| trunk.audio.transcode.to_vec());
    if expected.is_empty() {
        let allowed = own.clone().filter(|(format, codec)| {
            target.is_none_or(|trunk| trunk.codecs.allows(codec.name(), format.clock_hz))
        });
        expected.extend(allowed.map(|(_, codec)| codec));
    }
    let is_other_narrow = expected.first().is_some_and(|codec| is_narrow(*codec));
    let best = own.min_by_key(|(format, codec)| {
        // Prefer in this order: a codec that fits the bandwidth, the trunk's `prefer` list, a codec that the
        // target is expected to have, and the codec that is cheapest to transcode.
        let is_converted = !expected.iter().any(|it| it.has_payloads_of(*codec));
        let cost = is_converted.then(|| rank(*codec, is_other_narrow));
        (!fits(format), policy.rank(codec.name(), format.clock_hz), cost)
    });
    let Some((format, codec)) = best else { return false };
    set_codec(media, format.payload, codec, false);
    true
}

fn set_codec(media: &mut Media<'_>, payload_type: u8, codec: AudioCodec, narrow: bool) {
    media.remove_formats();
    media.add_codec(payload_type, codec, parameters(codec, narrow).as_deref());
}

/// Answers the telephone events of `asked` whatever the other side has, if the offerer takes them.
pub(super) fn answer_events(media: &mut Media<'_>, asked: &Media<'_>, mode: DtmfMode) {
    let offered = asked.events();
    let is_offered = |event: &EventFormat| offered.iter().any(|o| o.clock_hz == event.clock_hz);
    if mode.takes_events() && media.events().iter().any(is_offered) {
        return;
    }
    media.remove_events();
    let clock_hz = media.clock_hz();
    let at_codec_rate = offered.iter().find(|event| Some(event.clock_hz) == clock_hz);
    if let Some(event) = at_codec_rate.or(offered.first())
        && mode.takes_events()
        && !media.has_format(event.payload_type)
    {
        media.add_answered_events(*event, asked);
    }
}
