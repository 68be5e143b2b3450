//! Findings about the audio of answered calls.

use std::net::IpAddr;

use sbc_base::cidr::is_private;

use super::Finding;
use crate::record::{Media, Side, Stream};
use crate::shown::ShownCall;
use crate::story::{audio_stream, lacks_audio, side_endpoint, span, unheard_sides};

/// Above these, people complain about the audio.
const LOSS_PERCENT: u64 = 3;
const JITTER_US: u64 = 40_000;
const ROUND_TRIP_MS: u64 = 600;
/// Below this MOS, many people are dissatisfied (ITU-T G.107, annex B).
const BAD_MOS: f64 = 3.5;
/// An interval below this MOS is noticed in an otherwise good call.
const BAD_INTERVAL_MOS: f64 = 3.0;
/// Fewer packets, half a second of audio, say nothing about a network.
const PACKETS_MIN: u64 = 25;

/// Whether one of this file's findings applies to the audio from `side`. The totals count bad audio by it, so
/// that they agree with the explanation of each call.
pub fn has_bad_audio(record: &ShownCall, side: Side) -> bool {
    let is_impaired = |(sender, audio): (Side, &Media)| {
        sender == side
            && (loss_or_jitter(record, side, audio).is_some()
                || delay_or_low_mos(record, side, audio).is_some())
    };
    lacks_audio(record, side) || judged(record).any(is_impaired)
}

/// One-way audio, or no audio at all.
pub(super) fn side_is_silent(record: &ShownCall) -> Option<Finding> {
    let stream = audio_stream(record)?;
    let unheard = unheard_sides(record, stream);
    let kind = if unheard.len() > 1 { "no-audio" } else { "one-way-audio" };
    let (unrelayed, silent): (Vec<Side>, Vec<Side>) =
        unheard.into_iter().partition(|side| stream.sent_by(*side).has_arrived());
    if let Some((what, advice)) = silent.iter().find_map(|side| wrong_address(record, *side)) {
        return Finding::new(kind, what, advice);
    }
    let mut facts = silence(record, stream, &silent);
    for side in &unrelayed {
        let dropped = stream.sent_by(*side).dropped;
        let who = side.words();
        facts
            .push(format!("The audio from {who} came, but the SBC dropped all {dropped} packets."));
    }
    if facts.is_empty() {
        return None;
    }
    let advice = if let Some(side) = unrelayed.first() {
        unrelayed_advice(record, side.other())
    } else if silent.iter().any(|side| stream.sent_by(*side).dropped >= PACKETS_MIN) {
        "`sbcctl stats dropped` has the reasons. If they come from another address than the SDP says, \
         check `latch` of the trunk."
            .to_owned()
    } else {
        "Either that side sent none, or it was lost on the way. Check that firewalls allow the \
         interface's `ports` (UDP)."
            .to_owned()
    };
    Finding::new(kind, facts.join(" "), advice)
}

/// Sentences about the sides from which no audio came.
fn silence(record: &ShownCall, stream: &Stream, silent: &[Side]) -> Vec<String> {
    let mut facts = Vec::new();
    for side in silent {
        if facts.is_empty() {
            facts.push(format!("{}.", no_audio(record, *side)));
        } else {
            facts.push(format!("None came from {} either.", side.words()));
        }
        let dropped = stream.sent_by(*side).dropped;
        if dropped >= PACKETS_MIN {
            facts.push(format!(
                "The SBC dropped {dropped} packets that came to the port for that side."
            ));
        }
    }
    facts
}

/// The remedy for audio that came, and was not sent on to `receiver`.
fn unrelayed_advice(record: &ShownCall, receiver: Side) -> String {
    let reasons = "`sbcctl stats dropped` has the reasons.";
    match record.leg(receiver).and_then(|leg| leg.media_address) {
        Some(address) => format!(
            "Check that this node has a route to {address}, which {} gave for its audio. Behind NAT, \
             that side has to announce its public address, or to send first. {reasons}",
            receiver.words()
        ),
        None => reasons.to_owned(),
    }
}

fn no_audio(record: &ShownCall, side: Side) -> String {
    let endpoint = side_endpoint(record, side);
    format!("No audio came from {} in {}, at {endpoint}", side.words(), span(record.duration_ms))
}

/// A private address in the SDP of or to a side that is reached at a public one.
fn wrong_address(record: &ShownCall, side: Side) -> Option<(String, &'static str)> {
    let leg = record.leg(side)?;
    let peer = leg.peer?.ip();
    if is_private(peer) || peer.is_loopback() {
        return None;
    }
    let private = |address: Option<IpAddr>| address.filter(|address| is_private(*address));
    let no_audio = no_audio(record, side);
    if let Some(ours) = private(leg.our_media_address) {
        let what = format!("{no_audio}: it was asked to send to {ours}, a private address.");
        return Some((what, "Set `advertise` of the interface to the public address."));
    }
    let theirs = private(leg.media_address)?;
    Some((
        format!("{no_audio}: it gave {theirs}, a private address, for its audio."),
        "Its router or PBX has to announce the public address, or the trunk needs `latch`.",
    ))
}

/// The audio of each side that has sent enough to be judged.
fn judged(record: &ShownCall) -> impl Iterator<Item = (Side, &Media)> {
    let streams = audio_stream(record).into_iter();
    let sent = streams.flat_map(|stream| Side::BOTH.map(|side| (side, stream.sent_by(side))));
    sent.filter(|(_, audio)| audio.expected() >= PACKETS_MIN)
}

/// Packet loss or jitter.
pub(super) fn media_was_lost(record: &ShownCall) -> Option<Finding> {
    judged(record).find_map(|(side, audio)| loss_or_jitter(record, side, audio))
}

fn loss_or_jitter(record: &ShownCall, side: Side, audio: &Media) -> Option<Finding> {
    let who = side.words();
    let at = side_endpoint(record, side);
    let percent = audio.loss_percent();
    if percent >= LOSS_PERCENT {
        return Finding::new(
            "loss",
            format!(
                "{percent} % of the audio from {who} was lost before it reached the SBC, from {at}: {} of {} packets.",
                audio.lost,
                audio.expected()
            ),
            "Check the network between that side and this node. Usual causes are Wi-Fi and large uploads.",
        );
    }
    if audio.jitter_us >= JITTER_US {
        let ms = audio.jitter_us / 1_000;
        return Finding::new(
            "jitter",
            format!(
                "The audio from {who} arrived with high jitter, from {at}: its jitter was {ms} ms."
            ),
            "Check whether other traffic congests that side's link, and prioritise voice (QoS) in its router.",
        );
    }
    None
}

/// The audio was bad, all the time or for a while, although little was lost on the whole.
pub(super) fn audio_was_bad(record: &ShownCall) -> Option<Finding> {
    judged(record).find_map(|(side, audio)| delay_or_low_mos(record, side, audio))
}

fn delay_or_low_mos(record: &ShownCall, side: Side, audio: &Media) -> Option<Finding> {
    let who = side.words();
    let at = side_endpoint(record, side);
    if let Some(ms) = audio.round_trip_ms.filter(|ms| *ms >= ROUND_TRIP_MS) {
        return Finding::new(
            "delay",
            format!("The audio took {ms} ms to {who} and back, at {at}."),
            "With such a delay people talk over each other. Look for a detour in the network of that side, \
                 such as a VPN, or for a congested link.",
        );
    }
    if let Some(mos) = audio.mos.filter(|mos| *mos < BAD_MOS) {
        let codec = audio.converted.as_deref().or(record.codec(0));
        let codec = codec.map(|codec| format!(", with {codec}")).unwrap_or_default();
        return Finding::new(
            "quality",
            format!("The audio from {who} was bad, from {at}: its MOS was {mos:.1} of 5{codec}."),
            "Loss, delay and the codec add up. Check the network of that side; G.711 and Opus sound best.",
        );
    }
    if let Some(mos) = audio.mos_worst.filter(|mos| *mos < BAD_INTERVAL_MOS) {
        let when = match audio.mos_worst_at.zip(record.answered) {
            Some((worst, answered)) => {
                format!(" {} after the answer", span(worst.0.saturating_sub(answered.0)))
            }
            None => String::new(),
        };
        return Finding::new(
            "quality",
            format!(
                "The audio from {who} was bad for a while, from {at}: its MOS fell to {mos:.1} of 5{when}."
            ),
            "Check the network of that side at that time. Usual causes are Wi-Fi and large uploads.",
        );
    }
    None
}
