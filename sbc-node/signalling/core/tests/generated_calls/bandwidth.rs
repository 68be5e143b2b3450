//! `b=AS` (RFC 8866 §5.8). A peer that has it states the bandwidth of its most expensive audio codec.

use crate::fault::{Checked, ensure};
use crate::message::Message;
use crate::script::{Feature, Party};
use crate::sdp::{Codec, Kind, Sdp, Stream};

/// With the headers of IPv4 at 20 ms. `None` unless the stream is audio in use.
fn needed_kbps(stream: &Stream) -> Option<u32> {
    let kbps = |codec| match codec {
        Codec::G729 => 24,
        Codec::Opus => 56,
        _ => 80,
    };
    stream.codecs().into_iter().map(kbps).max().filter(|_| stream.kind == Kind::Audio)
}

/// The text of each stream, without its `m=`.
fn sections(text: &str) -> impl Iterator<Item = &str> {
    text.split("\nm=").skip(1)
}

pub(crate) fn write(party: &Party, message: &mut Message) {
    let Some(text) = message.sdp().filter(|_| party.has(Feature::StatesBandwidth)) else { return };
    let Ok(sdp) = Sdp::read(text) else { return };
    let mut written = text.split("\nm=").next().unwrap_or_default().to_owned();
    for (stream, section) in sdp.streams.iter().zip(sections(text)) {
        written.push_str("\nm=");
        match needed_kbps(stream) {
            Some(kbps) => {
                written.push_str(&section.replacen('\n', &format!("\nb=AS:{kbps}\r\n"), 1))
            }
            None => written.push_str(section),
        }
    }
    message.body = written;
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
