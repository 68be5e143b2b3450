//! Timers for the tasks that look at something again and again. They share their instants, because
//! an idle node pays for wake-ups, not for the looks.

use std::time::Duration;

use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at, sleep_until};

/// The beginning of the periods of all timers of a node.
#[derive(Clone, Copy, Debug)]
pub struct Beat(Instant);

impl Beat {
    pub fn starting_now() -> Beat {
        Beat(Instant::now())
    }

    /// Ticks at once, and then at the multiples of `period`.
    pub fn every(self, period: Duration) -> Interval {
        let mut ticks = interval_at(self.0, period);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        ticks
    }

    /// Waits for a multiple of `period`: the first that is at least half a period away.
    pub async fn next(self, period: Duration) {
        sleep_until(self.next_after(Instant::now(), period)).await;
    }

    fn next_after(self, now: Instant, period: Duration) -> Instant {
        let earliest = now + period / 2;
        let past = (earliest - self.0).as_nanos() % period.as_nanos();
        earliest + period - Duration::from_nanos_u128(past)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waits_that_begin_apart_end_together_and_none_is_short() {
        let beat = Beat::starting_now();
        let at = |ms| beat.0 + Duration::from_millis(ms);
        for (began_ms, ended_ms) in [(0, 1_000), (499, 1_000), (501, 2_000), (7_010, 8_000)] {
            assert_eq!(beat.next_after(at(began_ms), Duration::from_secs(1)), at(ended_ms));
        }
    }
}
