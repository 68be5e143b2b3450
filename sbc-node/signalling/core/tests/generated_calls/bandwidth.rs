//! `b=` lines (RFC 8866 §5.8, RFC 3890) and `max-kbps`. A peer with `b=AS` for its audio states the bandwidth of
//! its most expensive codec.

use crate::fault::{Checked, ensure};
use crate::media::Leg;
use crate::message::Message;
use crate::script::{Feature, Party};
use crate::sdp::{Codec, Kind, Sdp, Stream};
use crate::world::World;

pub(crate) const MAX_KBPS: u32 = 3_000;
const HEAVY_VIDEO: &[Feature] = &[Feature::VideoByAs, Feature::VideoByTias, Feature::VideoByCt];

/// With the headers of IPv4 at 20 ms.
fn kbps(codec: Codec) -> u32 {
    match codec {
        Codec::G729 => 24,
        Codec::Amr => 29,
        Codec::AmrWb => 41,
        Codec::Opus => 56,
        _ => 80,
    }
}

/// `None` unless the stream is audio in use.
fn needed_kbps(stream: &Stream) -> Option<u32> {
    stream.codecs().into_iter().map(kbps).max().filter(|_| stream.kind == Kind::Audio)
}

/// The text of each stream, without its `m=`.
fn sections(text: &str) -> impl Iterator<Item = &str> {
    text.split("\nm=").skip(1)
}

fn is_video(stream: &Stream) -> bool {
    stream.kind == Kind::Video && stream.is_active()
}

/// The value of a stream's `b=` line.
fn figure(party: &Party, stream: &Stream) -> Option<String> {
    if !is_video(stream) {
        let kbps = needed_kbps(stream).filter(|_| party.has(Feature::StatesBandwidth))?;
        Some(format!("AS:{kbps}"))
    } else if party.has(Feature::VideoByAs) {
        Some("AS:4000".to_owned())
    } else {
        party.has(Feature::VideoByTias).then(|| "TIAS:4000000".to_owned())
    }
}

pub(crate) fn write(party: &Party, message: &mut Message) {
    let states = party.has(Feature::StatesBandwidth) || party.has_any(HEAVY_VIDEO);
    let Some(text) = message.sdp().filter(|_| states) else { return };
    let Ok(sdp) = Sdp::read(text) else { return };
    let mut written = text.split("\nm=").next().unwrap_or_default().to_owned();
    if party.has(Feature::VideoByCt) && sdp.streams.iter().any(is_video) {
        written = written.replace("\nt=", "\nb=CT:4080\r\nt=");
    }
    for (stream, section) in sdp.streams.iter().zip(sections(text)) {
        written.push_str("\nm=");
        match figure(party, stream) {
            Some(it) => written.push_str(&section.replacen('\n', &format!("\nb={it}\r\n"), 1)),
            None => written.push_str(section),
        }
    }
    message.body = written;
}

/// The video of a caller's first offer does not get past a limit that it exceeds.
pub(crate) fn check_admission(world: &mut World, legs: [Leg; 2]) -> Checked {
    let parties = legs.map(|leg| &world.peers[leg.party].party);
    let is_heavy = parties[0].has_any(HEAVY_VIDEO) && !parties[0].has(Feature::LateOffer);
    let is_limited = parties.iter().any(|party| party.has(Feature::TrunkLimitsBandwidth));
    if is_heavy && is_limited && parties.iter().all(|party| party.has_video()) {
        let has_video = legs.iter().any(|leg| world.stream(*leg, Kind::Video).is_some());
        ensure!(!has_video, "video exceeds max-kbps");
        world.count("calls with too much video");
    }
    Ok(())
}

/// A trunk with a limit counts at least the audio of its leg.
pub(crate) fn check_use(world: &World, legs: [Leg; 2]) -> Checked {
    for leg in legs {
        let is_limited = world.peers[leg.party].party.has(Feature::TrunkLimitsBandwidth);
        let Some(audio) = world.stream(leg, Kind::Audio).filter(|_| is_limited) else { continue };
        let needed = audio.codecs().into_iter().map(kbps).max().unwrap_or(0);
        let used = world.used_kbps(leg.party);
        ensure!(used >= u64::from(needed), "max-kbps does not count a call", "{used} of {needed}");
    }
    Ok(())
}

pub(crate) fn check(party: &Party, message: &Message) -> Checked {
    let Some(text) = message.sdp() else { return Ok(()) };
    let is_demanded = party.has(Feature::TrunkStatesBandwidth);
    if !is_demanded && !text.contains("\nb=") {
        return Ok(());
    }
    for (stream, section) in Sdp::read(text)?.streams.iter().zip(sections(text)) {
        let Some(needed) = needed_kbps(stream) else { continue };
        let stated =
            section.lines().find_map(|line| line.strip_prefix("b=AS:")?.trim().parse().ok());
        ensure!(
            stated.is_some() || !is_demanded,
            "an SDP lacks the bandwidth that its trunk demands"
        );
        ensure!(
            stated.is_none_or(|kbps: u32| kbps >= needed),
            "b=AS does not cover a codec",
            "{section}"
        );
    }
    Ok(())
}
