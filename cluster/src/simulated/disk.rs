//! A disk in memory. After a crash it has all synced writes, and a random number of the first
//! unsynced ones.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use raft::eraftpb::{Entry, HardState};

use crate::raft_node::{Persist, Recovered};
use crate::state::{Position, Tables};
use crate::store::{LogStore, StoreError};

/// The cluster's id.
pub(crate) const CLUSTER: &[u8] = b"simulation";

#[derive(Default)]
pub(crate) struct Disk {
    durable: Durable,
    /// Written but not synced.
    cached: VecDeque<Persist>,
    pub(crate) snapshots: BTreeMap<u64, Vec<u8>>,
    pub(crate) boot: u64,
}

#[derive(Clone, Default)]
struct Durable {
    snapshot: u64,
    hard_state: HardState,
    entries: BTreeMap<u64, Entry>,
}

impl LogStore for Durable {
    fn write(&mut self, batch: &[Persist]) -> Result<(), StoreError> {
        for persist in batch {
            if let Some(snapshot) = &persist.snapshot {
                self.entries.clear();
                self.snapshot = snapshot.index;
            }
            if let Some(first) = persist.entries.first() {
                self.entries.split_off(&first.index);
            }
            for entry in &persist.entries {
                self.entries.insert(entry.index, entry.clone());
            }
            self.hard_state = persist.hard_state.clone();
        }
        Ok(())
    }

    fn compact(&mut self, snapshot: u64, compact: u64) -> Result<(), StoreError> {
        if snapshot > self.snapshot {
            self.snapshot = snapshot;
            self.entries = self.entries.split_off(&(compact + 1));
        }
        Ok(())
    }
}

impl Disk {
    pub(crate) fn first(tables: &Tables, position: &Position) -> Self {
        let mut disk = Disk::default();
        disk.save(&tables.freeze(), position);
        disk.durable.snapshot = position.index;
        disk.durable.hard_state.term = position.term;
        disk.durable.hard_state.commit = position.index;
        disk
    }

    pub(crate) fn save(&mut self, rows: &crate::state::Frozen, position: &Position) {
        let mut bytes = Vec::new();
        rows.write(position, &mut bytes).expect("memory takes it");
        self.snapshots.insert(position.index, bytes);
    }

    pub(crate) fn cache(&mut self, persist: Persist) {
        self.cached.push_back(persist);
    }

    pub(crate) fn has_state(&self) -> bool {
        self.durable.snapshot > 0
    }

    pub(crate) fn has_cached(&self) -> bool {
        !self.cached.is_empty()
    }

    /// Syncs all writes that have gathered. Returns the number of the last one.
    pub(crate) fn sync(&mut self) -> Option<u64> {
        let batch: Vec<Persist> = self.cached.drain(..).collect();
        self.durable.write(&batch).expect("memory takes it");
        batch.last().map(|persist| persist.number)
    }

    /// Syncs earlier writes first, as the writer thread keeps the order, and returns the number of
    /// the last one.
    pub(crate) fn compact(&mut self, snapshot: u64, entries: u64) -> Option<u64> {
        let synced = self.sync();
        self.durable.compact(snapshot, entries).expect("memory takes it");
        self.snapshots = self.snapshots.split_off(&self.durable.snapshot);
        synced
    }

    /// A snapshot of the machine: everything that is synced.
    #[cfg(test)]
    pub(crate) fn copy(&self) -> Self {
        Disk {
            durable: self.durable.clone(),
            cached: VecDeque::new(),
            snapshots: self.snapshots.clone(),
            boot: self.boot,
        }
    }

    /// Replaces the entries that are not committed by committed ones of a later term.
    pub(crate) fn commit_alone(&mut self, terms: u64, data: impl Iterator<Item = Bytes>) {
        let Durable { snapshot, hard_state, entries } = &mut self.durable;
        hard_state.term += terms;
        hard_state.commit = hard_state.commit.max(*snapshot);
        entries.split_off(&(hard_state.commit + 1));
        for data in data {
            hard_state.commit += 1;
            let (index, term) = (hard_state.commit, hard_state.term);
            entries.insert(index, Entry { index, term, data, ..Entry::default() });
        }
    }

    /// The disk of a node that joins.
    pub(crate) fn empty() -> Self {
        Disk::default()
    }

    /// The power fails. Of the unsynced writes, the first few may have reached the disk: `kept` gets
    /// their number, and says how many.
    pub(crate) fn crash(&mut self, kept: impl FnOnce(u64) -> u64) {
        for _ in 0..kept(self.cached.len() as u64) {
            if let Some(persist) = self.cached.pop_front() {
                self.durable.write(&[persist]).expect("memory takes it");
            }
        }
        self.cached.clear();
    }

    pub(crate) fn recover(&mut self, format: u32) -> Recovered {
        self.boot += 1;
        if self.durable.snapshot == 0 {
            return Recovered {
                tables: Tables::new(CLUSTER),
                snapshot: Position::default(),
                hard_state: self.durable.hard_state.clone(),
                entries: self.durable.entries.values().cloned().collect(),
            };
        }
        let bytes = self.snapshots.get(&self.durable.snapshot);
        let bytes = bytes.expect("the log never names a snapshot that is not there");
        let (tables, snapshot) =
            Tables::restore(&mut bytes.as_slice(), format).unwrap_or_else(|e| panic!("{e}"));
        Recovered {
            tables,
            snapshot,
            hard_state: self.durable.hard_state.clone(),
            entries: self.durable.entries.values().cloned().collect(),
        }
    }
}
