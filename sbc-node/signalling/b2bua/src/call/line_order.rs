//! A leg whose peer has two `m=` lines in the opposite order to the call.
//!
//! The streams of both legs are paired by their position. Both sides of a pickup or of an attended transfer
//! bring their own position for the audio. So the lines of one leg are swapped in every SDP that enters or leaves.

use std::ops::Range;

use bytes::Bytes;

use crate::sip::{Limits, Message, parse};

/// `message` with the two media sections of its SDP swapped; `None` if it lacks them.
pub(crate) fn swap_in_message(message: &Message, positions: [u8; 2]) -> Option<Message> {
    if !matches!(message.cseq().ok()?.method, "INVITE" | "ACK" | "UPDATE" | "PRACK") {
        return None;
    }
    let head = message.as_bytes().strip_suffix(message.body())?;
    let body = swap_sections(message.body(), positions)?;
    parse([head, &body].concat().into(), &Limits::NONE).ok()
}

/// Swaps two media sections of the first SDP in `body`. The length stays, and so do other body parts.
pub(crate) fn swap_sections(body: &[u8], positions: [u8; 2]) -> Option<Bytes> {
    let sections = sections(body);
    let first = sections.get(usize::from(positions[0].min(positions[1])))?;
    let second = sections.get(usize::from(positions[0].max(positions[1])))?;
    let parts = [
        body.get(..first.start)?,
        body.get(second.clone())?,
        body.get(first.end..second.start)?,
        body.get(first.clone())?,
        body.get(second.end..)?,
    ];
    Some(parts.concat().into())
}

/// An SDP after these swaps.
pub(crate) fn reordered(sdp: &Bytes, swaps: &[[u8; 2]]) -> Bytes {
    swaps.iter().fold(sdp.clone(), |sdp, positions| swap_sections(&sdp, *positions).unwrap_or(sdp))
}

/// The position of line `at` after a swap.
pub(crate) fn swapped_position(at: u8, [one, other]: [u8; 2]) -> u8 {
    if at == one {
        other
    } else if at == other {
        one
    } else {
        at
    }
}

/// The media sections of the first SDP in `body`, each without its last line end.
fn sections(body: &[u8]) -> Vec<Range<usize>> {
    let mut sections: Vec<Range<usize>> = Vec::new();
    let mut is_in_sdp = false;
    let mut start = 0;
    for line in body.split_inclusive(|byte| *byte == b'\n') {
        let end = start + line.trim_ascii_end().len();
        is_in_sdp |= line.starts_with(b"v=");
        match (line, sections.last_mut()) {
            _ if !is_in_sdp => {}
            ([b'-', b'-', ..], _) => break,
            ([b'm', b'=', ..], _) => sections.push(start..end),
            ([_, b'=', ..], Some(last)) => last.end = end,
            _ => {}
        }
        start += line.len();
    }
    sections
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sections_are_swapped_whatever_follows_the_last_one() {
        for end in ["", "\r\n", "\r\n\r\n--part\r\n\r\nm=text\r\n--part--\r\n"] {
            let body = format!("v=0\r\nm=video\r\na=x\r\nm=image\r\nm=audio\r\na=y\r\na=z{end}");
            let swapped = format!("v=0\r\nm=audio\r\na=y\r\na=z\r\nm=image\r\nm=video\r\na=x{end}");
            assert_eq!(swap_sections(body.as_bytes(), [2, 0]), Some(swapped.into()));
            assert_eq!(swap_sections(body.as_bytes(), [0, 3]), None);
        }
    }
}
