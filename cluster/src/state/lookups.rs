//! The index from a lookup hash to its dialog. It is not part of a snapshot, so a plain hash table will do.

use std::collections::HashMap;
use std::collections::hash_map::Entry;

use super::digest::spread;
use crate::types::DialogKey;

/// The number of hash tables. One large table would hold up the log while it grows.
const PARTS: usize = 256;

#[derive(Clone)]
pub(super) struct Lookups(Vec<HashMap<u64, DialogKey>>);

impl Lookups {
    pub(super) fn new() -> Lookups {
        Lookups(vec![HashMap::new(); PARTS])
    }

    pub(super) fn get(&self, lookup: u64) -> Option<DialogKey> {
        self.0.get(part(lookup))?.get(&lookup).copied()
    }

    pub(super) fn insert(&mut self, lookup: u64, key: DialogKey) {
        if let Some(part) = self.0.get_mut(part(lookup)) {
            part.insert(lookup, key);
        }
    }

    /// A lookup that a later dialog has taken stays.
    pub(super) fn remove(&mut self, lookup: u64, key: &DialogKey) {
        if let Some(part) = self.0.get_mut(part(lookup))
            && let Entry::Occupied(entry) = part.entry(lookup)
            && entry.get() == key
        {
            entry.remove();
        }
    }
}

fn part(lookup: u64) -> usize {
    usize::try_from(spread(lookup, 0) % PARTS as u64).unwrap_or(0)
}
