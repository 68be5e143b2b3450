//! A table of the cluster whose rows belong to trunks, none of which can fill it.

use std::collections::HashMap;
use std::ops::Deref;

use sbc_table::{Row, RowUpdates, Table};

use super::row::parts_of;

/// A trunk may have this many rows for each free one. So a trunk alone gets four fifths of a table, and one with
/// few rows finds room beside any others.
const ROWS_PER_FREE: usize = 4;

/// Its keys are those of [`key`](super::row::key).
pub(crate) struct Shared<R> {
    table: Table<R>,
    /// The number of rows of each trunk that has any.
    counts: HashMap<String, usize>,
}

impl<R: Row> Default for Shared<R> {
    fn default() -> Shared<R> {
        Shared { table: Table::default(), counts: HashMap::new() }
    }
}

impl<R> Deref for Shared<R> {
    type Target = Table<R>;

    fn deref(&self) -> &Table<R> {
        &self.table
    }
}

fn trunk_of(key: &str) -> &str {
    parts_of(key).map_or("", |(_, trunk)| trunk)
}

impl<R: Row> Shared<R> {
    /// Returns each key that has got another value, with its new row.
    pub(crate) fn take(&mut self, updates: &RowUpdates) -> Vec<(String, Option<R>)> {
        let mut changed = Vec::new();
        for (key, former) in self.table.take(updates) {
            let row = self.table.get(&key);
            let count = self.counts.entry(trunk_of(&key).to_owned()).or_default();
            *count = *count + usize::from(row.is_some()) - usize::from(former.is_some());
            if *count == 0 {
                self.counts.remove(trunk_of(&key));
            }
            changed.push((key, row));
        }
        changed
    }

    /// Whether a trunk may have a further row, if `reserve` rows of the table do not count as free.
    pub(crate) fn has_share(&self, trunk: &str, reserve: usize) -> bool {
        let count = self.counts.get(trunk).copied().unwrap_or(0);
        count < ROWS_PER_FREE * self.table.room().saturating_sub(reserve)
    }

    /// Whether this row exists or may be added.
    pub(crate) fn admits(&self, key: &str) -> bool {
        self.table.value(key).is_some() || self.has_share(trunk_of(key), 0)
    }
}
