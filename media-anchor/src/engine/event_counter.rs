//! Recognises the DTMF digits (RFC 4733) of an endpoint without reading them, for the ladder of its
//! call. `relay.bpf.c` does the same in the kernel.
//!
//! A plain call tells the relay no payload types. But an event has four bytes and repeats its
//! timestamp in each packet (RFC 4733 §2.5.1.2), and audio never repeats one.

use std::time::{Duration, Instant};

/// No digit follows another sooner (ITU-T Q.24). This also bounds the reports of one endpoint.
const DIGIT_MIN: Duration = Duration::from_millis(40);

#[derive(Debug, Default)]
pub(super) struct EventCounter {
    /// The timestamp of the last packet of four bytes, and whether it has been repeated.
    last: Option<(u32, bool)>,
    counted_at: Option<Instant>,
}

impl EventCounter {
    /// Takes the timestamp of a packet with a payload of four bytes. Returns true once for each digit.
    pub(super) fn is_new_digit(&mut self, now: Instant, timestamp: u32) -> bool {
        let before = self.last.filter(|(last, _)| *last == timestamp);
        self.last = Some((timestamp, before.is_some()));
        if before != Some((timestamp, false)) {
            return false;
        }
        if self.counted_at.is_some_and(|at| now < at + DIGIT_MIN) {
            return false;
        }
        self.counted_at = Some(now);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_event_counts_once_and_short_audio_never() {
        let (mut counter, start) = (EventCounter::default(), Instant::now());
        let timestamps = [160, 320, 480, 800, 800, 800, 800, 960, 1_600, 1_600, 1_600];
        let digits = (0..).zip(timestamps).filter(|(packet, timestamp)| {
            counter.is_new_digit(start + Duration::from_millis(20 * packet), *timestamp)
        });
        assert_eq!(digits.map(|(_, timestamp)| timestamp).collect::<Vec<_>>(), [800, 1_600]);
    }
}
