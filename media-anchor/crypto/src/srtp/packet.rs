//! The parts of RTP and RTCP headers that SRTP needs.

/// SSRC and sequence number of an RTP packet, and the length of its header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Header {
    pub(super) ssrc: u32,
    pub(super) sequence: u16,
    pub(super) len: usize,
}

/// Parses the header of an RTP packet: fixed part, contributing sources and extension.
pub(super) fn header(packet: &[u8]) -> Option<Header> {
    let fixed = packet.first_chunk::<12>()?;
    if fixed[0] >> 6 != 2 {
        return None;
    }
    let mut len = 12 + usize::from(fixed[0] & 0x0f) * 4;
    if fixed[0] & 0x10 != 0 {
        let extension = packet.get(len..)?.first_chunk::<4>()?;
        len += 4 + usize::from(u16::from_be_bytes([extension[2], extension[3]])) * 4;
    }
    (len <= packet.len()).then(|| Header {
        ssrc: u32::from_be_bytes([fixed[8], fixed[9], fixed[10], fixed[11]]),
        sequence: u16::from_be_bytes([fixed[2], fixed[3]]),
        len,
    })
}

/// Bytes of an RTCP packet that are not encrypted: the first header with the sender's SSRC.
pub(super) const RTCP_HEADER: usize = 8;

/// The SSRC of the sender of a compound RTCP packet.
pub(super) fn rtcp_ssrc(packet: &[u8]) -> Option<u32> {
    let fixed = packet.first_chunk::<RTCP_HEADER>()?;
    let is_rtcp = fixed[0] >> 6 == 2;
    is_rtcp.then(|| u32::from_be_bytes([fixed[4], fixed[5], fixed[6], fixed[7]]))
}

/// Replaces `from` by `to` where the parts of a compound RTCP packet name their sender: in reports,
/// source descriptions and BYE.
pub(super) fn rename_sender(packet: &mut [u8], from: u32, to: u32) {
    for_each_part(packet, |part| {
        change_word(part, 4, |ssrc| if ssrc == from { to } else { ssrc });
    });
}

/// Restores the sources that a compound RTCP packet reports on: in report blocks (RFC 3550 §6.4) and
/// in feedback (RFC 4585 §6.1, RFC 5104 §4.2, §4.3). For each SSRC, `original` returns the original one
/// and the number to add to its sequence numbers.
pub(super) fn restore_reported(packet: &mut [u8], original: impl Fn(u32) -> (u32, u32)) {
    const SENDER_REPORT: u8 = 200;
    const RECEIVER_REPORT: u8 = 201;
    const TRANSPORT_FEEDBACK: u8 = 205;
    const PAYLOAD_FEEDBACK: u8 = 206;
    const REPORT_BLOCK: usize = 24;
    const NACK: usize = 1;
    const APPLICATION_FEEDBACK: usize = 15;
    let restore = |part: &mut [u8], at: usize| {
        let mut gap = 0;
        change_word(part, at, |ssrc| {
            let restored = original(ssrc);
            gap = restored.1;
            restored.0
        });
        gap
    };
    for_each_part(packet, |part| {
        let &mut [first, kind, ..] = part else { return };
        let count = usize::from(first & 0x1f);
        let len = part.len();
        if let SENDER_REPORT | RECEIVER_REPORT = kind {
            let blocks = if kind == SENDER_REPORT { 28 } else { 8 };
            for at in (blocks..).step_by(REPORT_BLOCK).take(count) {
                let gap = restore(part, at);
                change_word(part, at + 8, |highest| highest.wrapping_add(gap));
            }
        } else if let TRANSPORT_FEEDBACK | PAYLOAD_FEEDBACK = kind {
            let gap = restore(part, 8);
            match (kind, count) {
                // Each entry begins with the sequence number of a lost packet.
                (TRANSPORT_FEEDBACK, NACK) => {
                    for at in (12..len).step_by(4) {
                        change_word(part, at, |entry| entry.wrapping_add(gap << 16));
                    }
                }
                // Feedback of these formats lists its SSRCs in entries of eight bytes.
                (TRANSPORT_FEEDBACK, 3..=4) | (PAYLOAD_FEEDBACK, 4..=6) => {
                    (12..len).step_by(8).for_each(|at| _ = restore(part, at));
                }
                (PAYLOAD_FEEDBACK, APPLICATION_FEEDBACK) if part.get(12..16) == Some(b"REMB") => {
                    (20..len).step_by(4).for_each(|at| _ = restore(part, at));
                }
                _ => {}
            }
        }
    });
}

/// The sequence number in an extended one.
pub(super) fn low_half(extended: u32) -> u16 {
    let [_, _, high, low] = extended.to_be_bytes();
    u16::from_be_bytes([high, low])
}

/// Calls `change` for each part of a compound RTCP packet.
fn for_each_part(packet: &mut [u8], mut change: impl FnMut(&mut [u8])) {
    let mut rest = packet;
    while let Some(fixed) = rest.first_chunk::<4>() {
        let len = (usize::from(u16::from_be_bytes([fixed[2], fixed[3]])) + 1) * 4;
        let Some((part, next)) = std::mem::take(&mut rest).split_at_mut_checked(len) else {
            return;
        };
        change(part);
        rest = next;
    }
}

/// Changes the 32-bit word at an offset, if there is one.
fn change_word(part: &mut [u8], at: usize, change: impl FnOnce(u32) -> u32) {
    if let Some(word) = part.get_mut(at..).and_then(|rest| rest.first_chunk_mut::<4>()) {
        *word = change(u32::from_be_bytes(*word)).to_be_bytes();
    }
}
