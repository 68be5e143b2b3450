//! The log as raft-rs reads it: a copy in memory of the entries after the last snapshot, bounded by
//! compaction. `store/` makes it durable.

use std::cell::Cell;
use std::collections::VecDeque;

use raft::eraftpb::{ConfState, Entry, EntryType, HardState, Snapshot};
use raft::{GetEntriesContext, RaftState, Storage, StorageError};

use crate::state::Position;
use crate::types::NodeId;

pub(crate) struct MirrorLog {
    pub(super) hard_state: HardState,
    /// Position of the latest snapshot on disk, which may be sent to followers.
    snapshot: Position,
    /// Index and term of the entry before the first one.
    before: (u64, u64),
    entries: VecDeque<Entry>,
    bytes: u64,
    /// raft-rs asked for a snapshot newer than ours.
    wanted: Cell<bool>,
}

/// Approximate size of an entry in memory.
pub(super) fn weight(entry: &Entry) -> u64 {
    (entry.data.len() + size_of::<Entry>()) as u64
}

/// The nodes that count in majorities, and the learners, which will once they have caught up.
/// During a joint change a node may be listed twice.
pub(super) fn members(conf: &ConfState) -> impl Iterator<Item = NodeId> {
    let ids = conf.voters.iter().chain(&conf.voters_outgoing).chain(&conf.learners);
    ids.map(|id| NodeId(*id))
}

impl MirrorLog {
    pub(super) fn new(snapshot: Position, hard_state: HardState, entries: Vec<Entry>) -> Self {
        let mut log = MirrorLog {
            hard_state,
            before: (snapshot.index, snapshot.term),
            snapshot,
            bytes: entries.iter().map(weight).sum(),
            entries: entries.into(),
            wanted: Cell::new(false),
        };
        // If entries are kept from before the snapshot, the first one only provides index and term
        // for `before`.
        if log.entries.front().is_some_and(|first| first.index <= log.snapshot.index)
            && let Some(first) = log.entries.pop_front()
        {
            log.bytes -= weight(&first);
            log.before = (first.index, first.term);
        }
        log
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Whether a newer snapshot was asked for since the last call.
    pub(super) fn take_wanted(&self) -> bool {
        self.wanted.take()
    }

    pub(super) fn snapshot_index(&self) -> u64 {
        self.snapshot.index
    }

    pub(super) fn last(&self) -> u64 {
        self.entries.back().map_or(self.before.0, |entry| entry.index)
    }

    pub(super) fn term_of(&self, index: u64) -> Option<u64> {
        if index == self.before.0 {
            return Some(self.before.1);
        }
        if index == self.snapshot.index {
            return Some(self.snapshot.term);
        }
        Some(self.entries.get(self.offset(index)?)?.term)
    }

    pub(super) fn entry(&self, index: u64) -> Option<&Entry> {
        self.entries.get(self.offset(index)?)
    }

    fn offset(&self, index: u64) -> Option<usize> {
        usize::try_from(index.checked_sub(self.before.0 + 1)?).ok()
    }

    pub(super) fn append(&mut self, entries: &[Entry]) {
        let Some(first) = entries.first() else {
            return;
        };
        while self.entries.back().is_some_and(|last| last.index >= first.index) {
            if let Some(entry) = self.entries.pop_back() {
                self.bytes -= weight(&entry);
            }
        }
        for entry in entries {
            self.bytes += weight(entry);
            self.entries.push_back(entry.clone());
        }
    }

    /// Replaces the log by a leader's snapshot.
    pub(super) fn install(&mut self, snapshot: Position) {
        self.entries.clear();
        self.bytes = 0;
        self.before = (snapshot.index, snapshot.term);
        self.snapshot = snapshot;
    }

    pub(super) fn after_snapshot(&self) -> Vec<Entry> {
        self.entries.iter().filter(|entry| entry.index > self.snapshot.index).cloned().collect()
    }

    /// The entries after `after` up to the later index `last`; `None` if one of them is missing.
    pub(super) fn between(
        &self,
        after: u64,
        last: u64,
    ) -> Option<impl DoubleEndedIterator<Item = &Entry>> {
        let last = self.offset(last).filter(|last| *last < self.entries.len())?;
        Some(self.entries.range(self.offset(after + 1)?..=last))
    }

    /// The entries after `applied` up to `committed`, ending before the first that changes the
    /// membership.
    pub(super) fn normal_between(&self, applied: u64, committed: u64) -> Vec<Entry> {
        let Some(first) = self.offset(applied + 1) else { return Vec::new() };
        let entries = self.entries.iter().skip(first);
        let entries = entries.take_while(|entry| {
            entry.index <= committed && entry.get_entry_type() == EntryType::EntryNormal
        });
        entries.cloned().collect()
    }

    /// Drops the entries that a new snapshot of this node covers. It keeps the last `keep_bytes`,
    /// for followers that are slightly behind, and all entries after `needed`. Returns the index of
    /// the last dropped entry.
    pub(super) fn compact(&mut self, snapshot: Position, keep_bytes: u64, needed: u64) -> u64 {
        if snapshot.index <= self.snapshot.index {
            return self.before.0;
        }
        let index = snapshot.index.min(needed);
        self.snapshot = snapshot;
        while self.bytes > keep_bytes && self.entries.front().is_some_and(|e| e.index <= index) {
            if let Some(entry) = self.entries.pop_front() {
                self.bytes -= weight(&entry);
                self.before = (entry.index, entry.term);
            }
        }
        // While a long snapshot is written the log grows far beyond `keep_bytes`.
        if self.entries.len() < self.entries.capacity() / 4 {
            self.entries.shrink_to(self.entries.len() * 2);
        }
        self.before.0
    }
}

impl Storage for MirrorLog {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(RaftState {
            hard_state: self.hard_state.clone(),
            conf_state: self.snapshot.conf.clone(),
        })
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        let compacted = raft::Error::Store(StorageError::Compacted);
        let first = self.offset(low).ok_or(compacted)?;
        let max_size = max_size.into().unwrap_or(u64::MAX);
        let count = usize::try_from(high.saturating_sub(low)).unwrap_or(usize::MAX);
        let mut size = 0u64;
        let mut out = Vec::new();
        for entry in self.entries.iter().skip(first).take(count) {
            size = size.saturating_add(weight(entry));
            if size > max_size && !out.is_empty() {
                break;
            }
            out.push(entry.clone());
        }
        if out.is_empty() && count > 0 {
            return Err(raft::Error::Store(StorageError::Unavailable));
        }
        Ok(out)
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        let error =
            if index < self.before.0 { StorageError::Compacted } else { StorageError::Unavailable };
        self.term_of(index).ok_or(raft::Error::Store(error))
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.before.0 + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last())
    }

    /// A follower rejects a snapshot that does not list it as a member. So a new snapshot is
    /// requested for a node that has just joined.
    fn snapshot(&self, request_index: u64, to: u64) -> raft::Result<Snapshot> {
        let listed = members(&self.snapshot.conf).any(|id| id.0 == to);
        if self.snapshot.index == 0 || self.snapshot.index < request_index || !listed {
            self.wanted.set(true);
            let error = StorageError::SnapshotTemporarilyUnavailable;
            return Err(raft::Error::Store(error));
        }
        let mut snapshot = Snapshot::default();
        let metadata = snapshot.mut_metadata();
        metadata.index = self.snapshot.index;
        metadata.term = self.snapshot.term;
        metadata.set_conf_state(self.snapshot.conf.clone());
        Ok(snapshot)
    }
}
