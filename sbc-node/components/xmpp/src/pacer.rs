//! A bound on the rate of work.

use std::time::{Duration, Instant};

/// The unused time that a [`Pacer`] may make up for at once.
const BURST: Duration = Duration::from_millis(50);

/// Lets one piece of work begin in each `gap`.
pub(crate) struct Pacer {
    gap: Duration,
    next: Instant,
}

impl Pacer {
    pub(crate) fn new(gap: Duration, now: Instant) -> Pacer {
        Pacer { gap, next: now }
    }

    /// Takes the next piece from `source`, if its turn has come.
    pub(crate) fn take<T>(
        &mut self,
        now: Instant,
        source: impl FnOnce() -> Option<T>,
    ) -> Option<T> {
        if now < self.next {
            return None;
        }
        let piece = source()?;
        self.next = self.next.max(now.checked_sub(BURST).unwrap_or(now)) + self.gap;
        Some(piece)
    }

    /// The turn of work that is due at this time.
    pub(crate) fn delay(&self, due: Option<Instant>) -> Option<Instant> {
        due.map(|due| due.max(self.next))
    }
}
