//! The relay's settings for a call, as a pure function of the SDPs of both legs.
//!
//! A live call, the node that stands by for it and the node that takes it over all call
//! [`relay_settings`], so they cannot disagree. Default settings leave a stream in the kernel.

use media_types::{DtmfUse, EventFormat, OwnRtcp, Processing};
use smallvec::SmallVec;

use super::encryption::{self, LegSdp};
use super::protections::protections;
use super::{bit_rates, fax, formats};
use crate::call::Taps;
use crate::media::{AudioCodec, Mixing, Play, StreamKind, StreamSettings};
use crate::routing::{AudioPolicy, DtmfMode};
use crate::sdp::Direction;

/// The services that trunks and applications ask of the relay. The default asks only for what the
/// SDPs demand.
#[derive(Default)]
pub(crate) struct AudioServices<'c> {
    /// The relay gets the formats of both sides even if it changes no packet.
    pub(super) reads_audio: bool,
    /// An application uses DTMF, so each side gets it in its own form.
    pub(super) serves_dtmf: bool,
    pub(super) is_answered: bool,
    pub(super) sides: [SideRequests<'c>; 2],
    pub(super) taps: Option<&'c Taps>,
}

/// The services for one side.
#[derive(Default)]
pub(super) struct SideRequests<'c> {
    pub(super) policy: Option<&'c AudioPolicy>,
    pub(super) dtmf_use: DtmfUse,
    pub(super) play: Option<Play>,
    pub(super) mixing: Option<Mixing>,
    /// Plays while the side is on hold and nothing else plays.
    pub(super) hold_music: Option<Play>,
    /// The peer exchanges its media with this session of the relay.
    pub(super) takes_rtcp: bool,
}

/// The settings for the first `streams` streams between legs A and B.
pub(crate) fn relay_settings(
    legs: &[LegSdp<'_>; 2],
    streams: usize,
    services: &AudioServices<'_>,
) -> SmallVec<StreamSettings, 1> {
    let mut all = SmallVec::new();
    let audio: SmallVec<_, 1> = (0..streams).map(|index| audio(legs, index)).collect();
    let served = served_stream(legs, &audio);
    for (index, processings) in audio.into_iter().enumerate() {
        let protections = protections(legs, index);
        let mut settings = StreamSettings { protections, processings };
        // The relay needs the dynamic payload type of Opus for the MOS. It knows the static ones.
        let mut formats = settings.processings.iter().flat_map(|side| &side.formats);
        let has_opus = formats.any(|format| format.codec == AudioCodec::Opus);
        let events_differ = events_differ(legs, index, &settings.processings);
        // If nothing needs the audio, default settings leave the stream in the kernel.
        if !(services.reads_audio || has_opus || events_differ || settings.converts()) {
            settings.processings = Default::default();
        }
        let sides = &mut settings.processings;
        if served == Some(index) {
            add_dtmf(services, events_differ, sides);
            add_playback(services, legs, index, sides);
            for (side, side_requests) in sides.iter_mut().zip(&services.sides) {
                side.mixing = side_requests.mixing.clone().map(Box::new);
            }
        }
        if events_differ && !settings.rewrites_all_events() {
            rewrite_events(&mut settings.processings);
        }
        let sides = &mut settings.processings;
        for (side, side_requests) in sides.iter_mut().zip(&services.sides) {
            if let Some(policy) = side_requests.policy
                && !side.formats.is_empty()
            {
                policy.apply_to(side);
            }
        }
        let [a, b] = &mut *sides;
        bit_rates::obey(&legs[0], index, a, b);
        bit_rates::obey(&legs[1], index, b, a);
        add_rtcp(services, legs, index, sides);
        if let Some(taps) = services.taps.filter(|taps| taps.stream == index) {
            for (side, tap) in sides.iter_mut().zip(&taps.sides) {
                side.tap = tap.clone();
            }
        }
        all.push(settings);
    }
    all
}

/// The stream for playback and DTMF: the first audio that the relay can read, among those that the fewest
/// peers have made inactive.
fn served_stream(legs: &[LegSdp<'_>; 2], audio: &[[Processing; 2]]) -> Option<usize> {
    let streams = audio.iter().enumerate();
    // In a click-to-dial, side A has no SDP yet, so the formats of side B decide.
    let has_formats = |[a, b]: &[Processing; 2]| {
        !a.formats.is_empty() || (legs[0].ours().is_none() && !b.formats.is_empty())
    };
    let readable = streams.filter(|(_, sides)| has_formats(sides) && sides[1].t38.is_none());
    readable.map(|(index, _)| index).min_by_key(|index| {
        legs.iter().filter(|leg| leg.their_direction(*index) == Some(Direction::Inactive)).count()
    })
}

/// Whether the relay can decode and encode the audio of both legs in one of the first `streams` streams.
pub(super) fn has_known_audio(legs: &[LegSdp<'_>; 2], streams: usize) -> bool {
    let is_known = |side: &Processing| !side.formats.is_empty() && side.t38.is_none();
    (0..streams).any(|index| audio(legs, index).iter().all(is_known))
}

/// Whether the relay makes a side's packets from several voices.
fn is_mixed(side: &Processing) -> bool {
    side.mixing.as_ref().is_some_and(|mixing| !mixing.hears.is_empty())
}

/// Whether a stream is audio, is not declined, and is not encrypted from end to end.
fn is_readable_audio([a, b]: &[LegSdp<'_>; 2], index: usize) -> bool {
    let streams = [a.stream(index), b.stream(index)];
    let is_audio = streams.iter().flatten().any(|(ours, _)| ours.kind() == StreamKind::Audio);
    let is_declined =
        streams.iter().flatten().any(|(ours, theirs)| ours.port().min(theirs.port()) == 0);
    is_audio && !is_declined && !encryption::is_end_to_end(a, b, index)
}

/// The formats of both sides of an audio stream, and the conversions between them.
fn audio(legs: &[LegSdp<'_>; 2], index: usize) -> [Processing; 2] {
    if !is_readable_audio(legs, index) {
        return Default::default();
    }
    let [a, b] = legs;
    let streams = [a.stream(index), b.stream(index)];
    let mut sides = [a, b].map(|leg| formats::endpoint(leg, index).unwrap_or_default());
    if let [Some(a), Some(b)] = streams {
        for (side, (from, to)) in sides.iter_mut().zip([(a, b), (b, a)]) {
            side.t38 = fax::gateway(from, to);
            side.convert = formats::transcodings(from, to);
        }
    }
    sides
}

/// Whether one peer has agreed on telephone-event at a clock rate that the other lacks, or has under
/// another payload type. It may send events at any of its rates (RFC 3264 §6.1).
fn events_differ(legs: &[LegSdp<'_>; 2], index: usize, sides: &[Processing; 2]) -> bool {
    let rates = |leg: &LegSdp<'_>, side: &Processing| {
        let theirs = leg.stream(index).map(|(_, theirs)| theirs.events()).unwrap_or_default();
        let mut rates: SmallVec<u32, 2> = side.events_sent.iter().map(|e| e.clock_hz).collect();
        rates.retain(|rate| theirs.iter().any(|event| event.clock_hz == *rate));
        rates.sort_unstable();
        rates.dedup();
        rates
    };
    // The relay compares the payload types only of the events that fit the codec.
    let is_misnumbered = |from: &Processing, to: &LegSdp<'_>| {
        let taken = to.stream(index).map(|(_, theirs)| theirs.events()).unwrap_or_default();
        let has_rate = |sent: &&EventFormat| taken.iter().any(|e| e.clock_hz == sent.clock_hz);
        let mut shared = from.events_sent.iter().filter(has_rate);
        shared.clone().count() > 1 && shared.any(|sent| !taken.contains(sent))
    };
    let is_answered = sides.iter().all(|side| !side.formats.is_empty());
    is_answered
        && (rates(&legs[0], &sides[0]) != rates(&legs[1], &sides[1])
            || is_misnumbered(&sides[0], &legs[1])
            || is_misnumbered(&sides[1], &legs[0]))
}

/// The relay gives events the other side's format in every stream that it converts. A conversion of
/// a format to itself asks for that, and leaves the audio as it is.
fn rewrite_events([a, b]: &mut [Processing; 2]) {
    let both_use_events = a.events.is_some() && b.events.is_some() && a.dtmf_form == b.dtmf_form;
    let shared = a.formats.iter().find(|format| b.formats.contains(format));
    if both_use_events && let Some(&format) = shared {
        a.convert.push(media_types::Transcoding { from: format, to: format });
    }
}

/// Sets what the relay does with each side's DTMF, and the form in which each side receives it.
fn add_dtmf(services: &AudioServices<'_>, events_differ: bool, sides: &mut [Processing; 2]) {
    let [Some(a), Some(b)] = services.sides.each_ref().map(|side| side.policy) else { return };
    for (side, side_requests) in sides.iter_mut().zip(&services.sides) {
        side.dtmf_use = side_requests.dtmf_use;
    }
    let is_used = |side: &Processing| side.dtmf_use != DtmfUse::Pass || !side.convert.is_empty();
    let interworks = [a.dtmf, b.dtmf] != [DtmfMode::Auto; 2] || services.serves_dtmf;
    let is_answered = !sides[1].formats.is_empty();
    // Otherwise DTMF passes as it comes, in whatever form.
    if is_answered && (interworks || events_differ || sides.iter().any(is_used)) {
        for (side, policy) in sides.iter_mut().zip([a, b]) {
            side.dtmf_form = formats::dtmf_form(policy.dtmf, side);
        }
    }
}

/// Decides for each side whether the relay sends its own RTCP. It must while the SBC generates or transcodes
/// the media, and on hold, when no media flows (GSMA IR.92 §3.2.4, RFC 6263 §4.3).
fn add_rtcp(
    services: &AudioServices<'_>,
    legs: &[LegSdp<'_>; 2],
    index: usize,
    sides: &mut [Processing; 2],
) {
    // T.38 has no RTCP.
    let is_fax = sides.iter().any(|side| side.t38.is_some());
    if is_fax || !is_readable_audio(legs, index) {
        return;
    }
    let directions =
        legs.iter().flat_map(|it| [it.our_direction(index), it.their_direction(index)]);
    let is_held = services.is_answered && directions.flatten().any(|it| it != Direction::SendRecv);
    let is_converted = sides.iter().any(|side| !side.convert.is_empty());
    for ((side, side_requests), leg) in sides.iter_mut().zip(&services.sides).zip(legs) {
        let declines = leg.theirs().is_none_or(|sdp| sdp.declines_rtcp(index));
        if declines || !side_requests.takes_rtcp {
            continue;
        }
        if side_requests.policy.is_some_and(|policy| policy.needs_rtcp) {
            side.rtcp = OwnRtcp::Always;
        } else if is_held || side.play.is_some() || side.keepalive.is_some() || is_mixed(side) {
            side.rtcp = OwnRtcp::InUserspace;
        } else if is_converted {
            side.rtcp = OwnRtcp::WithAudio;
        }
    }
}

/// Sets what each side hears from the relay: a prompt, or else music while it is on hold.
fn add_playback(
    services: &AudioServices<'_>,
    legs: &[LegSdp<'_>; 2],
    index: usize,
    sides: &mut [Processing; 2],
) {
    let pairs = [[&legs[0], &legs[1]], [&legs[1], &legs[0]]];
    for ((side, side_requests), [leg, other]) in sides.iter_mut().zip(&services.sides).zip(pairs) {
        side.play.clone_from(&side_requests.play);
        let is_held = match leg.our_direction(index) {
            Some(Direction::SendOnly) => true,
            // The peer has refused the hold or cannot be offered it, or its offer was lost with a node.
            Some(Direction::SendRecv) => {
                other.their_direction(index).is_some_and(|direction| !direction.receives())
            }
            Some(Direction::RecvOnly | Direction::Inactive) | None => false,
        };
        if side.play.is_none() && is_held {
            side.play.clone_from(&side_requests.hold_music);
        }
    }
}
