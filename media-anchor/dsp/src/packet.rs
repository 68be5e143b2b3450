//! The fixed RTP header, and timestamp arithmetic.

const FIXED_BYTES: usize = 12;

/// The fields of the fixed RTP header (RFC 3550 §5.1).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Header {
    pub marker: bool,
    pub payload_type: u8,
    pub sequence: u16,
    pub timestamp: u32,
    pub ssrc: u32,
}

impl Header {
    /// The length that the header of a packet claims, with its sources and its extension.
    #[inline]
    pub fn length_in(packet: &[u8]) -> Option<usize> {
        let first = packet.first()?;
        let length = FIXED_BYTES + usize::from(first & 0x0f) * 4;
        if first & 0x10 == 0 {
            return Some(length);
        }
        let [_, _, high, low] = packet.get(length..)?.first_chunk::<4>()?;
        Some(length + 4 + usize::from(u16::from_be_bytes([*high, *low])) * 4)
    }

    /// The header of an RTP packet, and its payload without padding. `None` for RTCP (RFC 5761 §4).
    #[inline]
    pub fn split(packet: &[u8]) -> Option<(Header, &[u8])> {
        let &[flags, kind, s0, s1, t0, t1, t2, t3, ssrc @ ..] =
            packet.first_chunk::<FIXED_BYTES>()?;
        if flags >> 6 != 2 || (192..=223).contains(&kind) {
            return None;
        }
        let padding = if flags & 0x20 == 0 { 0 } else { usize::from(*packet.last()?) };
        let payload = packet.get(Header::length_in(packet)?..packet.len().checked_sub(padding)?)?;
        let header = Header {
            marker: kind & 0x80 != 0,
            payload_type: kind & 0x7f,
            sequence: u16::from_be_bytes([s0, s1]),
            timestamp: u32::from_be_bytes([t0, t1, t2, t3]),
            ssrc: u32::from_be_bytes(ssrc),
        };
        Some((header, payload))
    }

    /// A new packet, with room for `spare_bytes` more.
    #[inline]
    pub fn packet(self, payload: &[u8], spare_bytes: usize) -> Vec<u8> {
        let mut packet = Vec::with_capacity(FIXED_BYTES + payload.len() + spare_bytes);
        packet.resize(FIXED_BYTES, 0x80);
        self.write_to(&mut packet);
        packet.extend_from_slice(payload);
        packet
    }

    /// Overwrites these fields in a packet.
    #[inline]
    pub fn write_to(self, packet: &mut [u8]) {
        if let Some(fixed) = packet.first_chunk_mut::<FIXED_BYTES>() {
            fixed[1] = u8::from(self.marker) << 7 | self.payload_type & 0x7f;
            fixed[2..4].copy_from_slice(&self.sequence.to_be_bytes());
            fixed[4..8].copy_from_slice(&self.timestamp.to_be_bytes());
            fixed[8..].copy_from_slice(&self.ssrc.to_be_bytes());
        }
    }
}

/// The reason why a payload cannot be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum PayloadError {
    #[error("the payload type was not agreed")]
    UnknownType,
    #[error("the payload's length does not fit its codec")]
    Length,
    #[error("the payload is damaged")]
    Damaged,
}

/// The ticks from `earlier` to `timestamp`, across a wrap-around; negative if it is before it.
pub(crate) fn ticks_after(timestamp: u32, earlier: u32) -> i64 {
    i64::from(timestamp.wrapping_sub(earlier).cast_signed())
}

/// A count of ticks as a timestamp, which wraps around.
#[expect(clippy::cast_possible_truncation, reason = "timestamps count modulo 2^32")]
pub(crate) fn wrapped(ticks: i64) -> u32 {
    (ticks as i32).cast_unsigned()
}
