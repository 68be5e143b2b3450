//! Counts the bytes of incomplete messages and handshakes on all connections of the node. If they
//! are too many, a shard closes the connection whose message has been incomplete the longest.
//!
//! This costs one addition per read, and two queue entries per message that arrives in pieces.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use sbc_contract::net::ConnId;

/// The sum over all shards of a node.
#[derive(Clone, Debug, Default)]
pub struct Total(Arc<AtomicUsize>);

impl Total {
    /// The number of bytes held now.
    pub fn bytes(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }

    /// Records that a connection held `before` bytes and now holds `after`.
    pub(super) fn change(&self, before: usize, after: usize) {
        if after >= before {
            self.0.fetch_add(after - before, Ordering::Relaxed);
        } else {
            self.0.fetch_sub(before - after, Ordering::Relaxed);
        }
    }
}

/// The connections of a shard with an incomplete message, the oldest first. Entries whose message
/// has been completed are skipped.
#[derive(Debug, Default)]
pub(super) struct IncompleteMessages(VecDeque<(Instant, ConnId)>);

impl IncompleteMessages {
    pub(super) fn began(&mut self, at: Instant, conn: ConnId) {
        self.0.push_back((at, conn));
    }

    /// The connection whose message has been incomplete the longest. `still` returns since when a
    /// connection has had an incomplete message, if it has one.
    pub(super) fn slowest(&mut self, still: impl Fn(ConnId) -> Option<Instant>) -> Option<ConnId> {
        while let Some((at, conn)) = self.0.pop_front() {
            if still(conn) == Some(at) {
                return Some(conn);
            }
        }
        None
    }

    /// Removes outdated entries once they may be the majority; `live` is the number of connections.
    pub(super) fn tidy(&mut self, live: usize, still: impl Fn(ConnId) -> Option<Instant>) {
        if self.0.len() > 2 * live + 64 {
            self.0.retain(|(at, conn)| still(*conn) == Some(*at));
        }
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn the_oldest_unfinished_message_is_dropped_first() {
        let t0 = Instant::now();
        let at = |s| t0 + Duration::from_secs(s);
        let mut waiting = IncompleteMessages::default();
        for n in 1..=4 {
            waiting.began(at(n), ConnId(n));
        }
        // The first has finished; the second has finished and begun another message.
        waiting.began(at(9), ConnId(2));
        let still = |conn: ConnId| match conn.0 {
            1 => None,
            2 => Some(at(9)),
            n => Some(at(n)),
        };
        assert_eq!(waiting.slowest(still), Some(ConnId(3)));
        assert_eq!(waiting.slowest(still), Some(ConnId(4)));
        assert_eq!(waiting.slowest(still), Some(ConnId(2)));
        assert_eq!(waiting.slowest(still), None);
    }

    #[test]
    fn finished_messages_leave_no_entries() {
        let t0 = Instant::now();
        let mut waiting = IncompleteMessages::default();
        for n in 0..10_000 {
            waiting.began(t0, ConnId(n));
            waiting.tidy(10, |conn| (conn.0 > 9_990).then_some(t0));
            assert!(waiting.len() <= 85);
        }
        let total = Total::default();
        total.clone().change(0, 700);
        total.change(700, 20);
        assert_eq!(total.bytes(), 20);
    }
}
