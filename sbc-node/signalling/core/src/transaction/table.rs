//! Storage of transactions: a bounded slab whose entries carry a generation.

use slab::Slab;

/// A table of transactions. Callers check [`Table::is_full`] before an insert, because clients and
/// servers react differently to a full table.
#[derive(Debug)]
pub(super) struct Table<T> {
    slab: Slab<(u32, T)>,
    max: usize,
    generation: u32,
}

const ROOM_MAX: usize = 1 << 18;

/// Number of entries to reserve at the start for a table of at most `max`. This costs only address
/// space, as the kernel provides memory on the first write. Growing the table later would copy
/// megabytes while the shard stands still.
pub(super) fn room(max: usize) -> usize {
    max.min(ROOM_MAX)
}

impl<T> Table<T> {
    pub(super) fn new(max: usize) -> Self {
        Table { slab: Slab::with_capacity(room(max)), max, generation: 0 }
    }

    pub(super) fn set_max(&mut self, max: usize) {
        self.max = max;
    }

    pub(super) fn len(&self) -> usize {
        self.slab.len()
    }

    pub(super) fn is_full(&self) -> bool {
        self.slab.len() >= self.max.min(u32::MAX as usize)
    }

    /// Whether only the last tenth is free, which is reserved for requests within dialogs.
    pub(super) fn is_nearly_full(&self) -> bool {
        self.is_full() || self.slab.len() >= self.max - self.max / 10
    }

    /// Returns index and generation.
    pub(super) fn insert(&mut self, value: T) -> (u32, u32) {
        self.generation = self.generation.wrapping_add(1);
        let index = self.slab.insert((self.generation, value));
        (u32::try_from(index).expect("the table is bounded below 2^32"), self.generation)
    }

    /// The entry at an index that the layer has stored.
    pub(super) fn get(&mut self, index: u32) -> Option<(u32, &mut T)> {
        self.slab.get_mut(index as usize).map(|(generation, value)| (*generation, value))
    }

    /// As [`Table::get`], for reading.
    pub(super) fn peek(&self, index: u32) -> Option<&T> {
        self.slab.get(index as usize).map(|(_, value)| value)
    }

    pub(super) fn indexes_where(&self, is_wanted: impl Fn(&T) -> bool) -> Vec<u32> {
        let wanted = self.slab.iter().filter(|(_, (_, value))| is_wanted(value));
        wanted.filter_map(|(index, _)| u32::try_from(index).ok()).collect()
    }

    /// Returns the index if the entry still has this generation.
    pub(super) fn check(&self, index: u32, generation: u32) -> Option<u32> {
        self.slab.get(index as usize).filter(|entry| entry.0 == generation).map(|_| index)
    }

    pub(super) fn remove(&mut self, index: u32) -> Option<T> {
        self.slab.try_remove(index as usize).map(|(_, value)| value)
    }
}
