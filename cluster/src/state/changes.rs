//! Recent changes of a table, for readers that follow it row by row. They are neither
//! replicated nor in snapshots: each node remembers what it has applied since it created its
//! tables.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};

/// The most changes that are remembered. A reader that is further behind reads the whole table.
const KEPT: usize = 65_536;

/// The position of a reader in the changes of one table. The default has read nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ChangeCursor {
    /// Identifies the instance of the tables that the reader has read; 0 for none.
    tables: u64,
    next: u64,
}

/// The keys of written, moved and removed rows, oldest first.
#[derive(Clone, Debug)]
pub(super) struct Changes<K> {
    tables: u64,
    first: u64,
    keys: VecDeque<K>,
}

impl<K: Clone> Changes<K> {
    /// For tables that no reader has seen yet.
    pub(super) fn new() -> Changes<K> {
        static TABLES: AtomicU64 = AtomicU64::new(1);
        let tables = TABLES.fetch_add(1, Ordering::Relaxed);
        Changes { tables, first: 0, keys: VecDeque::new() }
    }

    pub(super) fn note(&mut self, key: K) {
        if self.keys.len() >= KEPT {
            self.keys.pop_front();
            self.first += 1;
        }
        self.keys.push_back(key);
    }

    /// Returns at most `max` changes from `cursor` on, and advances `cursor` past them. `None` if
    /// those changes are no longer remembered; `cursor` then moves past all changes.
    pub(super) fn since(&self, cursor: &mut ChangeCursor, max: usize) -> Option<Vec<K>> {
        let end = self.first + self.keys.len() as u64;
        let from = cursor.next;
        if cursor.tables != self.tables || !(self.first..=end).contains(&from) {
            *cursor = ChangeCursor { tables: self.tables, next: end };
            return None;
        }
        let skip = usize::try_from(from - self.first).unwrap_or(usize::MAX);
        let keys: Vec<K> = self.keys.iter().skip(skip).take(max).cloned().collect();
        cursor.next = from + keys.len() as u64;
        Some(keys)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::DialogKey;

    fn key(n: u64) -> DialogKey {
        let mut key = [0; 16];
        key[8..].copy_from_slice(&n.to_be_bytes());
        DialogKey(key)
    }

    #[test]
    fn a_reader_sees_each_change_in_order_and_knows_when_it_missed_some() {
        let mut changes = Changes::new();
        let mut cursor = ChangeCursor::default();
        assert_eq!(changes.since(&mut cursor, 10), None, "the first look reads all");
        assert_eq!(changes.since(&mut cursor, 10), Some(vec![]));
        for n in [1, 2, 3] {
            changes.note(key(n));
        }
        assert_eq!(changes.since(&mut cursor, 2), Some(vec![key(1), key(2)]));
        assert_eq!(changes.since(&mut cursor, 2), Some(vec![key(3)]));
        changes.note(key(3));
        assert_eq!(changes.since(&mut cursor, 2), Some(vec![key(3)]), "written again");
        for n in 0..=KEPT as u64 {
            changes.note(key(n + 10));
        }
        assert_eq!(changes.since(&mut cursor, 10), None, "too far behind");
        assert_eq!(changes.since(&mut cursor, 10), Some(vec![]));
        let restored = Changes::<DialogKey>::new();
        assert_eq!(restored.since(&mut cursor, 10), None, "other tables");
    }
}
