//! Divides an event that is longer than its 16-bit duration into segments (RFC 4733 §2.5.1.3).

use super::keypad::SEGMENT_TICKS;

/// The segments of one event.
///
/// A receiver knows that a new timestamp continues the event only if the segment before it was
/// reported with the longest duration. That report takes the place of the first one beyond it, so no
/// packet is added.
#[derive(Clone, Copy, Debug, Default)]
pub struct Segments {
    /// The ticks before the current segment.
    before: u32,
    /// The current segment was reported with the longest duration.
    is_full: bool,
}

impl Segments {
    /// The report for an event that has lasted `ticks`: the ticks from its beginning to its
    /// segment, and the duration of that.
    pub fn report(&mut self, ticks: u32, is_end: bool) -> (u32, u16) {
        let segment = ticks.saturating_sub(1) / SEGMENT_TICKS * SEGMENT_TICKS;
        if segment > self.before && !self.is_full {
            // An event that ends just beyond its segment is cut short, in each of its end packets.
            self.is_full = !is_end;
            return (self.before, u16::MAX);
        }
        let duration = u16::try_from(ticks - segment).unwrap_or(u16::MAX);
        if segment > self.before {
            *self = Segments { before: segment, is_full: false };
        }
        self.is_full |= segment == self.before && duration == u16::MAX;
        (segment, duration)
    }
}
