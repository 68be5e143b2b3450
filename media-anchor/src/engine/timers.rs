//! The timers of streams. Each listener of music sets one for every packet, so they are only grouped
//! by their millisecond: adding to a group costs less than a place in a heap.

use std::collections::BTreeMap;
use std::time::Instant;

use crate::clock::ms_between;
use crate::ids::SessionId;

/// The time at which a stream has something to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Timer {
    pub(super) at: Instant,
    /// Another session may have the slot by then.
    pub(super) session: SessionId,
    pub(super) slot: u32,
    pub(super) stream: u8,
}

pub(super) struct Timers {
    origin: Instant,
    /// By the milliseconds since `origin`.
    groups: BTreeMap<u64, Group>,
}

struct Group {
    earliest: Instant,
    timers: Vec<Timer>,
}

impl Timers {
    pub(super) fn new(origin: Instant) -> Timers {
        Timers { origin, groups: BTreeMap::new() }
    }

    pub(super) fn set(&mut self, timer: Timer) {
        let group = self.groups.entry(ms_between(self.origin, timer.at));
        let group = group.or_insert(Group { earliest: timer.at, timers: Vec::new() });
        group.earliest = group.earliest.min(timer.at);
        group.timers.push(timer);
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        self.groups.first_key_value().map(|(_, group)| group.earliest)
    }

    /// Takes the due timers of the earliest millisecond that has any.
    pub(super) fn take_due(&mut self, now: Instant) -> Option<Vec<Timer>> {
        let mut first = self.groups.first_entry().filter(|first| first.get().earliest <= now)?;
        let timers = &mut first.get_mut().timers;
        let later: Vec<Timer> = timers.extract_if(.., |timer| now < timer.at).collect();
        let group = match later.iter().map(|timer| timer.at).min() {
            Some(earliest) => first.insert(Group { earliest, timers: later }),
            None => first.remove(),
        };
        Some(group.timers)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn each_timer_is_taken_once_and_exactly_from_its_time(
            steps in prop::collection::vec((0..5_000u64, 0..700u64), 1..100),
        ) {
            let mut now = Instant::now();
            let mut timers = Timers::new(now + Duration::from_millis(2));
            let mut waiting = Vec::new();
            for (slot, (ahead_us, step_us)) in (0..).zip(steps) {
                let at = now + Duration::from_micros(ahead_us);
                let timer = Timer { at, session: SessionId(1), slot, stream: 0 };
                timers.set(timer);
                waiting.push(timer);
                prop_assert_eq!(timers.deadline(), waiting.iter().map(|timer| timer.at).min());
                now += Duration::from_micros(step_us);
                let mut taken = Vec::from_iter(std::iter::from_fn(|| timers.take_due(now)).flatten());
                taken.sort_by_key(|timer| timer.slot);
                let due = Vec::from_iter(waiting.extract_if(.., |timer| timer.at <= now));
                prop_assert_eq!(taken, due);
            }
        }
    }
}
