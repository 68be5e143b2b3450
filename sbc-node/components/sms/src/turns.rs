//! The order in which the messages of a queue are handled. Their shares take turns. Within a share the oldest
//! goes first, and one at a time for a recipient.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

/// A share and a recipient.
type Lane = (String, String);

/// A key begins with its time, and ends with its recipient after a space.
#[derive(Debug, Default)]
pub(crate) struct Turns {
    lane_of: BTreeMap<String, Lane>,
    by_lane: BTreeMap<Lane, BTreeSet<String>>,
    /// The number of messages of each share.
    counts: BTreeMap<String, usize>,
    /// The share and the first key of each lane that is not held.
    ready: BTreeSet<(String, String)>,
    last_share: String,
    /// The messages that were given out and hold their lanes.
    given: BTreeMap<String, Lane>,
    held: BTreeSet<Lane>,
    /// Those of them that fill the window.
    busy: BTreeSet<String>,
    /// The times at which messages are released.
    alarms: BTreeSet<(Instant, String)>,
}

pub(crate) fn recipient(key: &str) -> &str {
    key.split_once(' ').map_or("", |(_, to)| to)
}

impl Turns {
    /// Notes that a row has been written. A message keeps its first share.
    pub(crate) fn add(&mut self, key: &str, share: impl FnOnce() -> String) {
        if self.lane_of.contains_key(key) {
            return;
        }
        let given = self.given.get(key).cloned();
        let lane = given.unwrap_or_else(|| (share(), recipient(key).to_owned()));
        self.withdraw(&lane);
        *self.counts.entry(lane.0.clone()).or_default() += 1;
        self.by_lane.entry(lane.clone()).or_default().insert(key.to_owned());
        self.offer(&lane);
        self.lane_of.insert(key.to_owned(), lane);
    }

    /// Notes that a row has been deleted.
    pub(crate) fn remove(&mut self, key: &str) {
        let Some(lane) = self.lane_of.remove(key) else { return };
        self.withdraw(&lane);
        match self.counts.get_mut(&lane.0) {
            Some(count) if *count > 1 => *count -= 1,
            Some(_) | None => _ = self.counts.remove(&lane.0),
        }
        match self.by_lane.get_mut(&lane) {
            Some(keys) if keys.len() > 1 => _ = keys.remove(key),
            Some(_) | None => _ = self.by_lane.remove(&lane),
        }
        self.offer(&lane);
    }

    pub(crate) fn count(&self, share: &str) -> usize {
        self.counts.get(share).copied().unwrap_or(0)
    }

    /// The next message, if fewer than `window` are under way. Its lane is held until one of the methods below
    /// is called.
    pub(crate) fn next(&mut self, now: Instant, window: usize) -> Option<String> {
        while self.deadline().is_some_and(|at| at <= now)
            && let Some((_, key)) = self.alarms.pop_first()
        {
            self.release(&key);
        }
        debug_assert_eq!(self.held.len(), self.given.len(), "a lane is held without a message");
        debug_assert!(self.busy.len() <= self.given.len(), "a released message fills the window");
        if self.busy.len() >= window {
            return None;
        }
        let behind_last = (format!("{}\0", self.last_share), String::new());
        let next = self.ready.range(behind_last..).next().or_else(|| self.ready.first())?.clone();
        self.ready.remove(&next);
        let (share, key) = next;
        let lane = self.lane_of.get(&key)?.clone();
        let is_new = self.held.insert(lane.clone());
        debug_assert!(is_new, "a lane has two messages under way");
        self.given.insert(key.clone(), lane);
        self.busy.insert(key.clone());
        self.last_share = share;
        Some(key)
    }

    pub(crate) fn release(&mut self, key: &str) {
        debug_assert!(self.given.contains_key(key), "a message is released twice");
        let Some(lane) = self.given.remove(key) else { return };
        self.busy.remove(key);
        self.held.remove(&lane);
        self.offer(&lane);
    }

    /// The message keeps its position in the window until then, so the others slow down too.
    pub(crate) fn release_at(&mut self, key: &str, at: Instant) {
        debug_assert!(self.given.contains_key(key), "the message is not under way");
        self.alarms.insert((at, key.to_owned()));
    }

    /// The lane waits, and the others go on.
    pub(crate) fn pause(&mut self, key: &str, until: Instant) {
        self.busy.remove(key);
        self.release_at(key, until);
    }

    pub(crate) fn release_all(&mut self) {
        self.alarms.clear();
        for key in Vec::from_iter(self.given.keys().cloned()) {
            self.release(&key);
        }
    }

    pub(crate) fn is_busy(&self) -> bool {
        !self.busy.is_empty()
    }

    /// The time at which [`Turns::next`] may have another message.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.alarms.first().map(|(at, _)| *at)
    }

    fn first(&self, lane: &Lane) -> Option<(String, String)> {
        Some((lane.0.clone(), self.by_lane.get(lane)?.first()?.clone()))
    }

    fn withdraw(&mut self, lane: &Lane) {
        if let Some(first) = self.first(lane) {
            self.ready.remove(&first);
        }
    }

    fn offer(&mut self, lane: &Lane) {
        if !self.held.contains(lane) {
            self.ready.extend(self.first(lane));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_paused_recipient_keeps_its_order_and_leaves_the_window_to_others() {
        let (mut turns, now) = (Turns::default(), Instant::now());
        let later = now + Duration::from_secs(1);
        for key in ["4 c", "2 a", "1 a", "3 b"] {
            turns.add(key, String::new);
        }
        assert_eq!([(); 3].map(|()| turns.next(now, 2).unwrap_or_default()), ["1 a", "3 b", ""]);
        turns.release_at("3 b", later);
        assert_eq!(turns.next(now, 2), None);
        turns.pause("1 a", later);
        assert_eq!(turns.next(now, 2).as_deref(), Some("4 c"));
        turns.remove("3 b");
        assert_eq!([(); 2].map(|()| turns.next(later, 9).unwrap_or_default()), ["1 a", ""]);
    }

    #[test]
    fn shares_take_turns_also_for_one_recipient() {
        let (mut turns, now) = (Turns::default(), Instant::now());
        for (key, share) in [("1 x", "a"), ("2 y", "a"), ("3 z", "a"), ("4 x", "b"), ("5 y", "c")] {
            turns.add(key, || share.to_owned());
        }
        assert_eq!(turns.count("a"), 3);
        let order = [(); 5].map(|()| turns.next(now, 9).unwrap_or_default());
        assert_eq!(order, ["1 x", "4 x", "5 y", "2 y", "3 z"]);
    }
}
