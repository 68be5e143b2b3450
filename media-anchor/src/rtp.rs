//! Parses the RTP and RTCP headers that the relay needs (RFC 3550 §5.1, §6.4, RFC 5761 §4, RFC
//! 7983).
//!
//! It also writes the headers of packets that the relay makes or changes. Nothing here reads
//! payloads.

use std::ops::Range;
use std::time::Duration;

use media_dsp::Header;
use media_types::{AudioCodec, AudioFormat};

pub(crate) const SENDER_REPORT: u8 = 200;
pub(crate) const RECEIVER_REPORT: u8 = 201;
pub(crate) const TRANSPORT_FEEDBACK: u8 = 205;
pub(crate) const PAYLOAD_FEEDBACK: u8 = 206;
pub(crate) const BLOCK: usize = 24;

/// The most bytes that the relay adds to a packet: those of SRTP, and a header extension with a MID.
pub(crate) const GROWTH_MAX: usize = media_crypto::srtp::GROWTH_MAX + 24;

/// The fields of the fixed RTP header that statistics and latching need.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RtpHeader {
    pub(crate) payload_type: u8,
    pub(crate) sequence: u16,
    pub(crate) timestamp: u32,
    pub(crate) ssrc: u32,
}

impl RtpHeader {
    /// The offset of the payload in its packet, if the header is complete.
    pub(crate) fn payload_at(&self, packet: &[u8]) -> Option<usize> {
        Header::length_in(packet).filter(|len| *len <= packet.len())
    }
}

/// The header of an RTP packet whose payload may be encrypted, and whether the payload has the
/// length of a telephone event (RFC 4733 §2.3).
pub(crate) fn glance(packet: &[u8]) -> Option<(Header, bool)> {
    let Packet::Rtp(RtpHeader { payload_type, sequence, timestamp, ssrc }) = classify(packet)
    else {
        return None;
    };
    let marker = packet.get(1)? & 0x80 != 0;
    let is_event = Header::length_in(packet)? + 4 == packet.len();
    Some((Header { marker, payload_type, sequence, timestamp, ssrc }, is_event))
}

/// A new RTP packet, with room for its encryption.
pub(crate) fn build(header: Header, payload: &[u8]) -> Vec<u8> {
    header.packet(payload, GROWTH_MAX)
}

/// A copy of a packet, with room for its encryption.
pub(crate) fn copy(packet: &[u8]) -> Vec<u8> {
    let mut copy = Vec::with_capacity(packet.len() + GROWTH_MAX);
    copy.extend_from_slice(packet);
    copy
}

/// The codec of a payload type: one of `formats`, or a static one (RFC 3551 §6).
pub(crate) fn codec_of(formats: &[AudioFormat], payload_type: u8) -> Option<AudioCodec> {
    let agreed = formats.iter().find(|format| format.payload_type == payload_type);
    let is_static = |codec: &AudioCodec| codec.static_payload_type() == Some(payload_type);
    agreed.map(|format| format.codec).or_else(|| AudioCodec::BUILT_IN.into_iter().find(is_static))
}

/// The type of a datagram on a media port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Packet {
    Rtp(RtpHeader),
    Rtcp,
    /// Anything else, such as STUN, DTLS, truncated packets or wrong lengths. It is not relayed for
    /// RTP media.
    Other,
}

/// A report block: one receiver's statistics of one source (RFC 3550 §6.4.1).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Report {
    pub(crate) ssrc: u32,
    /// Packets lost since reception began. Duplicates can make the number negative; it is 0 then.
    pub(crate) lost: u32,
    /// Interarrival jitter in timestamp units.
    pub(crate) jitter: u32,
}

/// A receiver's answer to a sender report (RFC 3550 §6.4.1, LSR and DLSR).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Echo {
    /// See [`sender_stamp`].
    pub(crate) stamp: u32,
    /// The time between the receiver getting the report and answering it (DLSR).
    pub(crate) delay: Duration,
}

/// The part of a compound RTCP packet that begins at `at`: its type, where its report blocks lie,
/// and its end.
fn part(data: &[u8], at: usize) -> Option<(u8, Range<usize>, usize)> {
    let fixed = data.get(at..)?.first_chunk::<4>()?;
    let end = at + (usize::from(u16::from_be_bytes([fixed[2], fixed[3]])) + 1) * 4;
    let first = match fixed[1] {
        SENDER_REPORT => at + 28,
        RECEIVER_REPORT => at + 8,
        _ => end,
    };
    let blocks = first..end.min(first + usize::from(fixed[0] & 0x1f) * BLOCK);
    (end <= data.len()).then_some((fixed[1], blocks, end))
}

/// The parts of a compound RTCP packet. Each has at least four bytes.
pub(crate) fn parts(data: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut rest = data;
    std::iter::from_fn(move || {
        let (_, _, end) = part(rest, 0)?;
        let (part, next) = rest.split_at_checked(end)?;
        rest = next;
        Some(part)
    })
}

/// The 32-bit word at an offset of an RTCP packet.
pub(crate) fn word(part: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_be_bytes(*part.get(at..)?.first_chunk()?))
}

/// A receiver report without report blocks, which begins a compound packet that has no other report.
pub(crate) fn empty_report(sender: u32) -> [u8; 8] {
    let [a, b, c, d] = sender.to_be_bytes();
    [0x80, RECEIVER_REPORT, 0, 1, a, b, c, d]
}

/// Whether a datagram belongs to a ZRTP handshake (RFC 6189 §5).
pub(crate) fn is_zrtp(data: &[u8]) -> bool {
    matches!(data, [0x10, _, _, _, b'Z', b'R', b'T', b'P', ..])
}

/// The report blocks in all sender and receiver reports of a compound RTCP packet.
fn blocks(data: &[u8]) -> impl Iterator<Item = &[u8; BLOCK]> {
    let parts = std::iter::successors(part(data, 0), |(_, _, end)| part(data, *end));
    parts.flat_map(|(_, blocks, _)| data.get(blocks).unwrap_or_default().as_chunks().0)
}

/// The report blocks of a compound RTCP packet. Encrypted packets (RFC 3711) give random blocks:
/// the caller must compare the SSRC.
pub(crate) fn reports(data: &[u8]) -> impl Iterator<Item = Report> {
    blocks(data).map(|b| Report {
        ssrc: u32::from_be_bytes([b[0], b[1], b[2], b[3]]),
        // A signed 24-bit number.
        lost: match b[5] {
            0x80.. => 0,
            high => u32::from_be_bytes([0, high, b[6], b[7]]),
        },
        jitter: u32::from_be_bytes([b[12], b[13], b[14], b[15]]),
    })
}

/// The answers to sender reports in a compound RTCP packet.
pub(crate) fn echoes(data: &[u8]) -> impl Iterator<Item = Echo> {
    let echoes = blocks(data).map(|b| Echo {
        stamp: u32::from_be_bytes([b[16], b[17], b[18], b[19]]),
        delay: Duration::from_secs(u32::from_be_bytes([b[20], b[21], b[22], b[23]]).into())
            / 65_536,
    });
    // A receiver that has had no sender report writes 0.
    echoes.filter(|echo| echo.stamp != 0)
}

/// The middle 32 bits of the NTP time, if the packet begins with a sender report.
pub(crate) fn sender_stamp(data: &[u8]) -> Option<u32> {
    let (SENDER_REPORT, _, 28..) = part(data, 0)? else { return None };
    Some(u32::from_be_bytes(*data.get(10..)?.first_chunk()?))
}

/// Changes the numbers of a compound RTCP packet that count at the rate of its sender's codec: the
/// timestamp of a sender report, and the jitter in report blocks.
pub(crate) fn scale_reports(
    data: &mut [u8],
    mut timestamp: impl FnMut(u32) -> u32,
    mut jitter: impl FnMut(u32) -> u32,
) {
    fn change(field: Option<&mut [u8]>, by: &mut impl FnMut(u32) -> u32) {
        if let Some(field) = field.and_then(<[u8]>::first_chunk_mut) {
            *field = by(u32::from_be_bytes(*field)).to_be_bytes();
        }
    }
    let mut at = 0;
    while let Some((kind, blocks, end)) = part(data, at) {
        if kind == SENDER_REPORT {
            change(data.get_mut(at + 16..end), &mut timestamp);
        }
        for block in data.get_mut(blocks).unwrap_or_default().as_chunks_mut::<BLOCK>().0 {
            change(block.get_mut(12..), &mut jitter);
        }
        at = end;
    }
}

/// Determines whether a datagram is RTP, RTCP or something else.
pub(crate) fn classify(data: &[u8]) -> Packet {
    let Some(fixed) = data.first_chunk::<4>() else { return Packet::Other };
    if fixed[0] >> 6 != 2 {
        return Packet::Other;
    }
    // RFC 5761 §4: RTCP packet types are 192..=223, so RTP must not use the payload types 64..=95
    // with the marker bit.
    if (192..=223).contains(&fixed[1]) { classify_rtcp(data, fixed) } else { classify_rtp(data) }
}

/// Checks that an RTCP packet has a header with an SSRC, and that its first part ends within the
/// datagram.
fn classify_rtcp(data: &[u8], fixed: &[u8; 4]) -> Packet {
    let first_len = (usize::from(u16::from_be_bytes([fixed[2], fixed[3]])) + 1) * 4;
    if data.len() >= 8 && first_len >= 8 && first_len <= data.len() {
        Packet::Rtcp
    } else {
        Packet::Other
    }
}

fn classify_rtp(data: &[u8]) -> Packet {
    let Some(h) = data.first_chunk::<12>() else { return Packet::Other };
    if Header::length_in(data).is_none_or(|len| len > data.len()) {
        return Packet::Other;
    }
    Packet::Rtp(RtpHeader {
        payload_type: h[1] & 0x7f,
        sequence: u16::from_be_bytes([h[2], h[3]]),
        timestamp: u32::from_be_bytes([h[4], h[5], h[6], h[7]]),
        ssrc: u32::from_be_bytes([h[8], h[9], h[10], h[11]]),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_rtp_header_is_read() {
        let data = [0x80, 0x88, 0x12, 0x34, 0, 0, 1, 0xa0, 0xde, 0xad, 0xbe, 0xef, 1, 2, 3];
        let header =
            RtpHeader { payload_type: 8, sequence: 0x1234, timestamp: 416, ssrc: 0xdead_beef };
        assert_eq!(classify(&data), Packet::Rtp(header));
    }

    #[test]
    fn rtcp_is_told_from_rtp_by_its_type_rfc5761() {
        let sr = [0x80, 200, 0, 1, 1, 2, 3, 4];
        assert_eq!(classify(&sr), Packet::Rtcp);
        // Payload type 72 with the marker bit looks like packet type 200, so RTP must not use it.
        let mut rtp = [0u8; 12];
        rtp[0] = 0x80;
        rtp[1] = 96 | 0x80;
        assert!(matches!(classify(&rtp), Packet::Rtp(_)));
    }

    /// A report block with a cumulative loss and a jitter.
    fn block(ssrc: u32, lost: [u8; 3], jitter: u32) -> Vec<u8> {
        let mut block = [&ssrc.to_be_bytes()[..], &[9], &lost, &[0; 4]].concat();
        block.extend(jitter.to_be_bytes());
        block.extend([0; 8]);
        block
    }

    #[test]
    fn report_blocks_of_a_compound_packet_are_read_rfc3550() {
        let report = |ssrc, lost, jitter| Report { ssrc, lost, jitter };
        let sender = [&[0x81, 200, 0, 12][..], &[0; 24], &block(5, [0, 1, 2], 40)].concat();
        let description = [0x81, 202, 0, 2, 0, 0, 0, 1, 0, 0, 0, 0];
        let receiver =
            [&[0x82, 201, 0, 13][..], &[0; 4], &block(6, [0xff; 3], 0), &block(7, [0, 0, 3], 1)];
        let compound = [&sender[..], &description, &receiver.concat()].concat();
        let found: Vec<Report> = reports(&compound).collect();
        assert_eq!(found, [report(5, 258, 40), report(6, 0, 0), report(7, 3, 1)]);
        // Fewer blocks than the count says, a part longer than the datagram, an empty datagram.
        assert_eq!(reports(&[0x9f, 201, 0, 1, 0, 0, 0, 1]).count(), 0);
        assert_eq!(reports(&compound[..40]).count(), 0);
        assert_eq!(reports(&[]).count(), 0);
    }

    #[test]
    fn garbage_is_neither() {
        let cases: [&[u8]; 9] = [
            &[],
            &[0x80],
            &[0x80, 200, 0, 0],                          // 4-byte RTCP
            &[0x80, 200, 0, 0, 1, 2, 3, 4],              // says 4 bytes
            &[0x80, 200, 0, 9, 1, 2, 3, 4],              // longer than the datagram
            &[0x80, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0],       // 11-byte RTP
            &[0x8f, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0],    // 15 CSRCs that are not there
            &[0x90, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0], // extension that is not there
            &[22, 254, 253, 0, 0, 0, 0, 0, 0, 0, 0, 0],  // DTLS handshake
        ];
        for case in cases {
            assert_eq!(classify(case), Packet::Other, "{case:?}");
        }
        let stun = [0, 1, 0, 0, 0x21, 0x12, 0xa4, 0x42, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
        assert_eq!(classify(&stun), Packet::Other);
        let long_extension = [0x90, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0xbe, 0xde, 0xff, 0xff];
        assert_eq!(classify(&long_extension), Packet::Other);
    }

    proptest::proptest! {
        #[test]
        fn whatever_comes_is_judged_by_version_length_and_type(
            data in proptest::collection::vec(proptest::prelude::any::<u8>(), 0..64)
        ) {
            proptest::prop_assert!(reports(&data).count() <= data.len() / 24);
            proptest::prop_assert!(echoes(&data).count() <= data.len() / 24);
            proptest::prop_assert!(sender_stamp(&data).is_none() || data.len() >= 28);
            let mut scaled = data.clone();
            scale_reports(&mut scaled, |same| same, |same| same);
            proptest::prop_assert_eq!(&scaled, &data);
            if let Some((header, payload)) = Header::split(&data) {
                let built = build(header, payload);
                proptest::prop_assert_eq!(Header::split(&built), Some((header, payload)));
            }
            match classify(&data) {
                Packet::Rtp(header) => {
                    proptest::prop_assert!(data.len() >= 12 && data[0] >> 6 == 2);
                    proptest::prop_assert!(!(192..=223).contains(&data[1]));
                    proptest::prop_assert_eq!(header.payload_type, data[1] & 0x7f);
                }
                Packet::Rtcp => {
                    proptest::prop_assert!(data.len() >= 8 && data[0] >> 6 == 2);
                    proptest::prop_assert!((192..=223).contains(&data[1]));
                }
                Packet::Other => {}
            }
        }
    }
}
