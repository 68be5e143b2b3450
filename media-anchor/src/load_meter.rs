//! Measures how busy a thread is. Busy time includes time in which other threads had the core, because that time is
//! not available for more work either.

use std::time::{Duration, Instant};

/// The period over which the load is measured.
pub(crate) const LOAD_PERIOD: Duration = Duration::from_secs(1);

/// Turns the growing busy time of a thread into a load for each period.
pub(crate) struct LoadMeter {
    since: Instant,
    busy_before: Duration,
}

impl LoadMeter {
    /// The thread has not been busy before `now`.
    pub(crate) fn new(now: Instant) -> LoadMeter {
        LoadMeter { since: now, busy_before: Duration::ZERO }
    }

    /// The load in percent, if a period has ended. `busy` is the busy time since the thread began.
    pub(crate) fn read(&mut self, now: Instant, busy: Duration) -> Option<u64> {
        let period = now.saturating_duration_since(self.since);
        if period < LOAD_PERIOD {
            return None;
        }
        let percent = busy.saturating_sub(self.busy_before).as_micros() * 100 / period.as_micros();
        *self = LoadMeter { since: now, busy_before: busy };
        Some(u64::try_from(percent).unwrap_or(100))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_period_has_the_share_of_its_own_busy_time() {
        let start = Instant::now();
        let mut meter = LoadMeter::new(start);
        let ms = Duration::from_millis;
        assert_eq!(meter.read(start + ms(999), ms(900)), None);
        assert_eq!(meter.read(start + ms(1_000), ms(900)), Some(90));
        assert_eq!(meter.read(start + ms(3_000), ms(1_100)), Some(10));
    }
}
