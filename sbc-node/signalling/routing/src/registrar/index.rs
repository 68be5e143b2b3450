//! Finds the slot of an address of record in the table of bindings.
//!
//! A hash table is copied when it grows, and the whole shard waits for that: a quarter of a second
//! with a million users. The index therefore consists of many small tables. Each stores the hashes
//! next to the slots, so that growing does not read any names.

use std::hash::BuildHasher;

use hashbrown::{DefaultHashBuilder, HashTable};

/// The lowest 20 bits of a hash choose the position within a part, the next 5 the part, and the
/// highest 7 are the tag that the hash table compares first.
const PARTS: usize = 32;
const PART_SHIFT: u32 = 20;

#[derive(Clone, Copy, Debug)]
struct Entry {
    hash: u32,
    slot: u32,
}

impl Entry {
    fn hash(&self) -> u64 {
        widen(self.hash)
    }
}

#[derive(Debug)]
pub(super) struct Index {
    hasher: DefaultHashBuilder,
    parts: [HashTable<Entry>; PARTS],
}

impl Index {
    pub(super) fn new() -> Self {
        let parts = std::array::from_fn(|_| HashTable::new());
        Index { hasher: DefaultHashBuilder::default(), parts }
    }

    /// The slot with this name; `is` says whether a slot has it.
    pub(super) fn find(&self, name: &str, is: impl Fn(u32) -> bool) -> Option<u32> {
        let hash = self.hash(name);
        let same = |e: &Entry| e.hash == hash && is(e.slot);
        self.parts.get(part(hash))?.find(widen(hash), same).map(|e| e.slot)
    }

    /// Adds a name, which must not be in the index yet.
    pub(super) fn insert(&mut self, name: &str, slot: u32) {
        let hash = self.hash(name);
        if let Some(part) = self.parts.get_mut(part(hash)) {
            part.insert_unique(widen(hash), Entry { hash, slot }, Entry::hash);
        }
    }

    pub(super) fn remove(&mut self, name: &str, slot: u32) {
        let hash = self.hash(name);
        let Some(part) = self.parts.get_mut(part(hash)) else { return };
        if let Ok(found) = part.find_entry(widen(hash), |e| e.slot == slot) {
            found.remove();
        }
    }

    fn hash(&self, name: &str) -> u32 {
        let [a, b, c, d, ..] = self.hasher.hash_one(name).to_ne_bytes();
        u32::from_ne_bytes([a, b, c, d])
    }
}

fn part(hash: u32) -> usize {
    (hash >> PART_SHIFT) as usize % PARTS
}

/// Repeats the 32 bits, because a hash table takes the position from the lowest bits of 64 and the
/// tag from the highest.
fn widen(hash: u32) -> u64 {
    u64::from(hash) << 32 | u64::from(hash)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_only_present_keys() {
        let names: Vec<String> = (0..5_000).map(|n| format!("user{n}@example.com")).collect();
        let mut index = Index::new();
        let find = |index: &Index, name: &str| {
            index.find(name, |slot| names.get(slot as usize).is_some_and(|n| n == name))
        };
        for (slot, name) in (0..).zip(&names) {
            assert_eq!(find(&index, name), None);
            index.insert(name, slot);
        }
        for (slot, name) in (0..).zip(&names).step_by(2) {
            index.remove(name, slot);
        }
        for (slot, name) in (0..).zip(&names) {
            assert_eq!(find(&index, name), (slot % 2 == 1).then_some(slot));
        }
        assert!(index.parts.iter().all(|part| part.len() < 5_000 / PARTS), "spread over all");
    }
}
