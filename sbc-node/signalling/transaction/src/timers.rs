//! The timers of one transaction. The figures define their meaning. This type stores both times and
//! gives the wheel only the next one, so a step that stops two timers and starts a third moves a
//! single entry.

use std::time::{Duration, Instant};

use crate::timer::{TimerKey, TimerWheel};

/// The transaction whose timer is due.
#[derive(Clone, Copy, Debug)]
pub(super) enum Due {
    Client(u32),
    Server(u32),
}

/// Marks a slot without a timer.
const NEVER: u64 = u64::MAX;

/// At most two timers that run together, each in its own slot: 0 repeats or sends something, 1
/// ends a state.
#[derive(Clone, Copy, Debug)]
pub(super) struct Timers<T> {
    /// The time at which each is due, in ticks of the wheel.
    at: [u64; 2],
    what: [Option<T>; 2],
    /// The wheel's entry, due at the earlier of the two.
    key: Option<TimerKey>,
}

impl<T: Copy> Timers<T> {
    pub(super) fn none() -> Self {
        Timers { at: [NEVER; 2], what: [None; 2], key: None }
    }

    /// Starts a timer in its place and replaces the one that ran there. Call
    /// [`settle`](Self::settle) afterwards to update the wheel.
    pub(super) fn start(
        &mut self,
        wheel: &mut TimerWheel<Due>,
        now: Instant,
        (slot, timer): (usize, T),
        after: Duration,
    ) {
        if let (Some(at), Some(what)) = (self.at.get_mut(slot), self.what.get_mut(slot)) {
            *at = wheel.tick_after(now, after);
            *what = Some(timer);
        }
    }

    /// Stops the timer in a slot.
    pub(super) fn stop(&mut self, slot: usize) {
        if let Some(at) = self.at.get_mut(slot) {
            *at = NEVER;
        }
    }

    /// Returns the timer that is due, after the wheel's entry has fired.
    pub(super) fn fire(&mut self) -> Option<T> {
        self.key = None;
        // If both are due, the one that ends the state goes first, so that nothing is sent in vain.
        let slot = usize::from(self.at[1] <= self.at[0]);
        let due = std::mem::replace(self.at.get_mut(slot)?, NEVER) != NEVER;
        if due { *self.what.get(slot)? } else { None }
    }

    /// Updates the wheel's entry; call it once after all starts and stops of a step.
    pub(super) fn settle(&mut self, wheel: &mut TimerWheel<Due>, due: Due) {
        let next = self.at[0].min(self.at[1]);
        if next == NEVER {
            return self.clear(wheel);
        }
        if !self.key.is_some_and(|key| wheel.move_to(key, next)) {
            self.key = Some(wheel.insert_at(next, due));
        }
    }

    /// Removes the entry from the wheel.
    pub(super) fn clear(&mut self, wheel: &mut TimerWheel<Due>) {
        if let Some(key) = self.key.take() {
            wheel.cancel(key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(n: u64) -> Duration {
        Duration::from_millis(n)
    }

    #[test]
    fn the_wheel_has_one_entry_for_what_is_due_next() {
        let t0 = Instant::now();
        let mut wheel = TimerWheel::new(t0);
        let mut timers = Timers::none();
        timers.start(&mut wheel, t0, (1, 'B'), ms(32_000));
        timers.start(&mut wheel, t0, (0, 'A'), ms(500));
        timers.settle(&mut wheel, Due::Client(7));
        assert_eq!(wheel.len(), 1);
        assert_eq!(wheel.pop(t0 + ms(500)).map(|(at, _)| at), Some(t0 + ms(500)));
        assert_eq!(timers.fire(), Some('A'));
        timers.settle(&mut wheel, Due::Client(7));
        assert_eq!(wheel.pop(t0 + ms(31_999)).map(|(at, _)| at), None);
        timers.stop(1);
        timers.start(&mut wheel, t0 + ms(31_999), (1, 'M'), ms(5));
        timers.settle(&mut wheel, Due::Client(7));
        assert_eq!(wheel.len(), 1);
        assert!(wheel.pop(t0 + ms(32_004)).is_some());
        assert_eq!((timers.fire(), timers.fire()), (Some('M'), None));
        timers.settle(&mut wheel, Due::Client(7));
        assert!(wheel.is_empty());
    }
}
