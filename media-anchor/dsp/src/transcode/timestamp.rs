//! Timestamps at another clock rate.

use crate::packet::{ticks_after, wrapped};

/// Scales the timestamps of one source.
///
/// A result depends on the given timestamp alone, so another node continues a stream without a
/// jump. The exception is a faster clock that has wrapped around, as one of 48 kHz does every 25
/// hours: an existing scale counts the wrap, but a new one has not seen it.
#[derive(Clone, Debug)]
pub struct TimestampScale {
    from_hz: u32,
    to_hz: u32,
    /// The last timestamp, extended by its wrap-arounds.
    last: Option<i64>,
}

impl TimestampScale {
    pub fn new(from_hz: u32, to_hz: u32) -> TimestampScale {
        TimestampScale { from_hz: from_hz.max(1), to_hz, last: None }
    }

    pub fn scale(&mut self, timestamp: u32) -> u32 {
        let ticks = match self.last {
            Some(last) => last.wrapping_add(ticks_after(timestamp, wrapped(last))),
            None => i64::from(timestamp),
        };
        self.last = Some(ticks);
        let (from_hz, to_hz) = (i64::from(self.from_hz), i64::from(self.to_hz));
        let seconds = ticks.div_euclid(from_hz).wrapping_mul(to_hz);
        wrapped(seconds.wrapping_add(ticks.rem_euclid(from_hz).wrapping_mul(to_hz) / from_hz))
    }

    /// Changes the rates. Wraps are kept if the rates stay the same.
    pub(super) fn set_rates(&mut self, from_hz: u32, to_hz: u32) {
        if (from_hz, to_hz) != (self.from_hz, self.to_hz) {
            *self = TimestampScale::new(from_hz, to_hz);
        }
    }
}
