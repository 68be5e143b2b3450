//! The rows of a node without a cluster, and of tests.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::table::{RowUpdates, Terms, Write};

/// Applies each write at once, as the log would. Times are milliseconds of a clock that never steps.
#[derive(Debug, Default)]
pub struct Memory {
    /// Each value with the time at which it expires.
    rows: BTreeMap<String, (Bytes, u64)>,
    by_expiry: BTreeSet<(u64, String)>,
    updates: RowUpdates,
}

impl Memory {
    pub fn write(&mut self, now_ms: u64, Write { name, value, terms }: Write) {
        self.expire(now_ms);
        let present = self.rows.get(&name).map_or(&[][..], |(value, _)| value);
        let (is_applied, lifetime) = match terms {
            Terms::Always { lifetime } => (true, lifetime),
            Terms::InPlaceOf(expected) => (expected == present, None),
        };
        self.updates.written.push((name.clone(), is_applied));
        if is_applied {
            let lifetime_ms = lifetime.and_then(|it| u64::try_from(it.as_millis()).ok());
            self.set(name, value, now_ms.saturating_add(lifetime_ms.unwrap_or(u64::MAX)));
        }
    }

    /// All that has happened since the last call.
    pub fn updates(&mut self, now_ms: u64) -> RowUpdates {
        self.expire(now_ms);
        std::mem::take(&mut self.updates)
    }

    /// Lets the next updates have all rows.
    pub fn rewind(&mut self) {
        let all = self.rows.iter().map(|(name, (value, _))| (name.clone(), Some(value.clone())));
        self.updates.changes = all.collect();
        self.updates.are_all = true;
    }

    pub fn rows(&self) -> impl Iterator<Item = (&str, &Bytes)> {
        self.rows.iter().map(|(name, (value, _))| (name.as_str(), value))
    }

    /// A value, and the time at which it expires.
    pub fn row(&self, name: &str) -> Option<(&Bytes, u64)> {
        self.rows.get(name).map(|(value, until_ms)| (value, *until_ms))
    }

    fn set(&mut self, name: String, value: Option<Bytes>, until_ms: u64) {
        if let Some((_, former_ms)) = self.rows.remove(&name) {
            self.by_expiry.remove(&(former_ms, name.clone()));
        }
        if let Some(value) = &value {
            self.rows.insert(name.clone(), (value.clone(), until_ms));
            self.by_expiry.insert((until_ms, name.clone()));
        }
        self.updates.changes.push((name, value));
    }

    fn expire(&mut self, now_ms: u64) {
        while let Some((until_ms, name)) = self.by_expiry.first()
            && *until_ms <= now_ms
        {
            self.set(name.clone(), None, 0);
        }
    }
}
