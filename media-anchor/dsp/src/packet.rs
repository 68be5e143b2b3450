//! The RTP header fields and timestamp arithmetic that this crate needs.

/// The fields of the fixed RTP header (RFC 3550 §5.1).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Header {
    pub marker: bool,
    pub payload_type: u8,
    pub sequence: u16,
    pub timestamp: u32,
    pub ssrc: u32,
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
