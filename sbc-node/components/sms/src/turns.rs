//! The order in which the messages of a folder are handled: the oldest first, and one at a time for a recipient.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

/// A key begins with its time, and ends with its recipient after a space.
#[derive(Debug, Default)]
pub(crate) struct Turns {
    by_recipient: BTreeMap<String, BTreeSet<String>>,
    /// The first key of each recipient that is not held.
    ready: BTreeSet<String>,
    /// The recipients that have a message under way. They fill the window.
    busy: BTreeSet<String>,
    paused: BTreeSet<String>,
    /// The times at which recipients are released.
    alarms: BTreeSet<(Instant, String)>,
}

fn recipient(key: &str) -> &str {
    key.split_once(' ').map_or("", |(_, to)| to)
}

impl Turns {
    /// Notes that a row has been written or deleted.
    pub(crate) fn note(&mut self, key: &str, exists: bool) {
        let to = recipient(key);
        let keys = self.by_recipient.entry(to.to_owned()).or_default();
        if let Some(first) = keys.first() {
            self.ready.remove(first);
        }
        match exists {
            true => keys.insert(key.to_owned()),
            false => keys.remove(key),
        };
        if keys.is_empty() {
            self.by_recipient.remove(to);
        }
        self.offer(to);
    }

    /// The next message, if fewer than `window` are under way. Its recipient is held until one of the
    /// methods below is called.
    pub(crate) fn next(&mut self, now: Instant, window: usize) -> Option<String> {
        while self.deadline().is_some_and(|at| at <= now)
            && let Some((_, to)) = self.alarms.pop_first()
        {
            self.free(&to);
        }
        if self.busy.len() >= window {
            return None;
        }
        let key = self.ready.pop_first()?;
        let is_new = self.busy.insert(recipient(&key).to_owned());
        debug_assert!(is_new, "a recipient has two messages under way");
        Some(key)
    }

    pub(crate) fn release(&mut self, key: &str) {
        self.free(recipient(key));
    }

    /// The message keeps its place in the window until then, so the others slow down too.
    pub(crate) fn release_at(&mut self, key: &str, at: Instant) {
        debug_assert!(self.is_held(recipient(key)), "the message is not under way");
        self.alarms.insert((at, recipient(key).to_owned()));
    }

    /// The recipient waits, and the others go on.
    pub(crate) fn pause(&mut self, key: &str, until: Instant) {
        self.paused.extend(self.busy.take(recipient(key)));
        self.release_at(key, until);
    }

    pub(crate) fn release_all(&mut self) {
        self.alarms.clear();
        for to in Vec::from_iter(self.busy.union(&self.paused).cloned()) {
            self.free(&to);
        }
    }

    /// The time at which [`Turns::next`] may have another message.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.alarms.first().map(|(at, _)| *at)
    }

    fn is_held(&self, to: &str) -> bool {
        self.busy.contains(to) || self.paused.contains(to)
    }

    fn free(&mut self, to: &str) {
        debug_assert!(self.is_held(to), "a recipient is released twice");
        self.busy.remove(to);
        self.paused.remove(to);
        self.offer(to);
    }

    fn offer(&mut self, to: &str) {
        if !self.is_held(to) {
            self.ready.extend(self.by_recipient.get(to).and_then(BTreeSet::first).cloned());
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
            turns.note(key, true);
        }
        assert_eq!([(); 3].map(|()| turns.next(now, 2).unwrap_or_default()), ["1 a", "3 b", ""]);
        turns.release_at("3 b", later);
        assert_eq!(turns.next(now, 2), None);
        turns.pause("1 a", later);
        assert_eq!(turns.next(now, 2).as_deref(), Some("4 c"));
        turns.note("3 b", false);
        assert_eq!([(); 2].map(|()| turns.next(later, 9).unwrap_or_default()), ["1 a", ""]);
    }
}
