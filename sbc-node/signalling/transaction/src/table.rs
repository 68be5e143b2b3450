//! Storage of transactions: a bounded slab whose entries carry a generation.

use slab::Slab;

use crate::sip::Message;

/// The part of a table that a request may fill. A flood of new requests must leave room for emergency calls, and
/// neither may keep existing calls from ending.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Quota {
    /// Nine tenths.
    NewRequest,
    /// Half of the last tenth too.
    EmergencyCall,
    /// The whole table.
    InDialog,
}

impl Quota {
    /// The quota of a request that is not known as an emergency call.
    pub fn of(request: &Message) -> Quota {
        if request.to_tag().is_some() { Quota::InDialog } else { Quota::NewRequest }
    }

    /// Whether a table of `max` entries, of which `used` are taken, has room for the request.
    pub fn has_room(self, used: usize, max: usize) -> bool {
        let reserved = match self {
            Quota::NewRequest => max / 10,
            Quota::EmergencyCall => max / 20,
            Quota::InDialog => 0,
        };
        used < max - reserved
    }
}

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

    pub(super) fn has_room(&self, quota: Quota) -> bool {
        !self.is_full() && quota.has_room(self.slab.len(), self.max)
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
