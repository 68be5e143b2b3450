//! A node's copy of the rows of one kind, the writes to them, and the updates that keep the copy up to date.

use std::collections::BTreeMap;
use std::marker::PhantomData;
use std::ops::Bound;
use std::time::Duration;

use bytes::Bytes;

use crate::row::Row;

/// A write of one item. A machine has one open write for a name at most, because the name identifies its end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Write {
    pub name: String,
    /// `None` deletes the item.
    pub value: Option<Bytes>,
    pub terms: Terms,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Terms {
    /// The last write wins. Without a lifetime the row stays until it is deleted.
    Always { lifetime: Option<Duration> },
    /// It takes effect only if the item has this value, which is empty for no item. The row does not expire.
    InPlaceOf(Bytes),
}

impl Write {
    pub fn put<R: Row>(key: &str, row: &R, lifetime: Option<Duration>) -> Write {
        let terms = Terms::Always { lifetime };
        Write { name: R::KIND.name(key), value: Some(row.encode()), terms }
    }

    pub fn delete<R: Row>(key: &str) -> Write {
        Write { name: R::KIND.name(key), value: None, terms: Terms::Always { lifetime: None } }
    }
}

/// All that has happened to the rows up to one entry of the log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RowUpdates {
    /// Names with their values; `None` if the row is deleted or has expired.
    pub changes: Vec<(String, Option<Bytes>)>,
    /// The rows that `changes` does not name are deleted.
    pub are_all: bool,
    /// The name of each write that has ended, and whether it is known to be applied. The rows have the effect
    /// of those that are. One that has timed out may still be applied later.
    pub written: Vec<(String, bool)>,
}

impl RowUpdates {
    pub fn is_empty(&self) -> bool {
        self.changes.is_empty() && self.written.is_empty() && !self.are_all
    }
}

/// The rows of one kind by their keys, which are their names without the prefix. A write shows in it only
/// when it comes back as [`RowUpdates`]. The values are shared with the cluster's tables, and decoded when they
/// are read.
#[derive(Debug)]
pub struct Table<R> {
    key_prefix: String,
    values: BTreeMap<String, Bytes>,
    row: PhantomData<fn() -> R>,
}

impl<R: Row> Default for Table<R> {
    fn default() -> Table<R> {
        Table::within("")
    }
}

impl<R: Row> Table<R> {
    /// The part of a kind whose names go on with `key_prefix` after the prefix.
    pub fn within(key_prefix: &str) -> Table<R> {
        Table { key_prefix: key_prefix.to_owned(), values: BTreeMap::new(), row: PhantomData }
    }

    /// Takes the changes of its own rows. Returns each key that has got another value, with its former row.
    pub fn take(&mut self, updates: &RowUpdates) -> BTreeMap<String, Option<R>> {
        let mut latest: BTreeMap<String, Option<&Bytes>> = BTreeMap::new();
        if updates.are_all {
            latest.extend(self.values.keys().map(|key| (key.clone(), None)));
        }
        for (name, value) in &updates.changes {
            latest.extend(self.key(name).map(|key| (key.to_owned(), value.as_ref())));
        }
        let mut changed = BTreeMap::new();
        for (key, value) in latest {
            let former = match value {
                Some(value) => self.values.insert(key.clone(), value.clone()),
                None => self.values.remove(&key),
            };
            if former.as_ref() != value {
                changed.insert(key, former.and_then(|former| R::decode(&former)));
            }
        }
        changed
    }

    /// The key in the name of an item; `None` if that belongs to another table.
    pub fn key<'n>(&self, name: &'n str) -> Option<&'n str> {
        name.strip_prefix(R::KIND.prefix)?.strip_prefix(&self.key_prefix)
    }

    pub fn name(&self, key: &str) -> String {
        [R::KIND.prefix, &self.key_prefix, key].concat()
    }

    pub fn get(&self, key: &str) -> Option<R> {
        R::decode(self.values.get(key)?)
    }

    /// The stored bytes, also those that cannot be read.
    pub fn value(&self, key: &str) -> Option<&Bytes> {
        self.values.get(key)
    }

    /// The keys from `first` on, in their order.
    pub fn keys_from<'t>(&'t self, first: &str) -> impl Iterator<Item = &'t str> + use<'t, R> {
        let rest = self.values.range::<str, _>((Bound::Included(first), Bound::Unbounded));
        rest.map(|(key, _)| key.as_str())
    }

    pub fn rows(&self) -> impl Iterator<Item = (&str, R)> {
        self.values.iter().filter_map(|(key, value)| Some((key.as_str(), R::decode(value)?)))
    }

    pub fn len(&self) -> usize {
        self.values.len()
    }

    pub fn is_empty(&self) -> bool {
        self.values.is_empty()
    }

    /// The number of rows that the bound still allows. Ask it before taking on work that needs a new row.
    pub fn room(&self) -> usize {
        R::KIND.rows_max.saturating_sub(self.len())
    }

    pub fn has_room_for(&self, key: &str) -> bool {
        self.room() > 0 || self.values.contains_key(key)
    }

    pub fn put(&self, key: &str, row: &R, lifetime: Option<Duration>) -> Write {
        Write::put(&[&self.key_prefix, key].concat(), row, lifetime)
    }

    pub fn delete(&self, key: &str) -> Write {
        Write::delete::<R>(&[&self.key_prefix, key].concat())
    }

    /// Replaces or deletes a row, if it still has the value of this copy.
    pub fn swap(&self, key: &str, row: Option<&R>) -> Write {
        let terms = Terms::InPlaceOf(self.value(key).cloned().unwrap_or_default());
        Write { name: self.name(key), value: row.map(R::encode), terms }
    }
}
