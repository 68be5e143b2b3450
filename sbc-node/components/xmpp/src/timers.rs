//! One timer for each key, and a bound on the rate of work.

use std::borrow::Borrow;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

pub(crate) struct Timers<K> {
    by_key: BTreeMap<K, Instant>,
    by_time: BTreeSet<(Instant, K)>,
}

impl<K> Default for Timers<K> {
    fn default() -> Timers<K> {
        Timers { by_key: BTreeMap::new(), by_time: BTreeSet::new() }
    }
}

impl<K: Ord> Timers<K> {
    pub(crate) fn set<Q>(&mut self, key: &Q, at: Instant)
    where
        K: Borrow<Q>,
        Q: Ord + ToOwned<Owned = K> + ?Sized,
    {
        self.cancel(key);
        self.by_key.insert(key.to_owned(), at);
        self.by_time.insert((at, key.to_owned()));
    }

    /// Keeps a timer that is due sooner.
    pub(crate) fn set_by<Q>(&mut self, key: &Q, at: Instant)
    where
        K: Borrow<Q>,
        Q: Ord + ToOwned<Owned = K> + ?Sized,
    {
        if self.by_key.get(key).is_none_or(|set| at < *set) {
            self.set(key, at);
        }
    }

    pub(crate) fn cancel<Q: Ord + ?Sized>(&mut self, key: &Q)
    where
        K: Borrow<Q>,
    {
        if let Some((key, at)) = self.by_key.remove_entry(key) {
            self.by_time.remove(&(at, key));
        }
    }

    pub(crate) fn pop_due(&mut self, now: Instant) -> Option<K> {
        self.deadline().filter(|at| *at <= now)?;
        let (_, key) = self.by_time.pop_first()?;
        self.by_key.remove(&key);
        Some(key)
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.by_time.first().map(|(at, _)| *at)
    }
}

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
