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
        rename(part, 4, |ssrc| if ssrc == from { to } else { ssrc });
    });
}

/// Renames the sources that a compound RTCP packet reports on: in report blocks (RFC 3550 §6.4) and
/// in feedback (RFC 4585 §6.1, RFC 5104 §4.2, §4.3).
pub(super) fn rename_reported(packet: &mut [u8], name: impl Fn(u32) -> u32) {
    const SENDER_REPORT: u8 = 200;
    const RECEIVER_REPORT: u8 = 201;
    const TRANSPORT_FEEDBACK: u8 = 205;
    const PAYLOAD_FEEDBACK: u8 = 206;
    const REPORT_BLOCK: usize = 24;
    for_each_part(packet, |part| {
        let &mut [first, kind, ..] = part else { return };
        let count = usize::from(first & 0x1f);
        let blocks = match kind {
            SENDER_REPORT => 28,
            RECEIVER_REPORT => 8,
            TRANSPORT_FEEDBACK | PAYLOAD_FEEDBACK => {
                rename(part, 8, &name);
                // Feedback of these formats lists its SSRCs in entries of eight bytes.
                let named = if kind == TRANSPORT_FEEDBACK { 3..=4 } else { 4..=6 };
                if named.contains(&count) {
                    (12..part.len()).step_by(8).for_each(|at| rename(part, at, &name));
                }
                return;
            }
            _ => return,
        };
        (0..count).for_each(|nth| rename(part, blocks + nth * REPORT_BLOCK, &name));
    });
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

/// Renames the SSRC at an offset, if there is one.
fn rename(part: &mut [u8], at: usize, name: impl Fn(u32) -> u32) {
    if let Some(ssrc) = part.get_mut(at..).and_then(|rest| rest.first_chunk_mut::<4>()) {
        *ssrc = name(u32::from_be_bytes(*ssrc)).to_be_bytes();
    }
}
