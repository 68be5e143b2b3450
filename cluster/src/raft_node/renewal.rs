//! The log index that the renewal of a lease waits for.
//!
//! A node must know what it has lost before it uses a lease. Other entries do not matter, so a renewal waits
//! only for the last one that changes an owner. The node and its leader may both be far behind with the rest.

use raft::eraftpb::{Entry, EntryType};

use super::RaftNode;
use crate::state;

/// A search for changes of owners among the entries that are committed but not applied. Committed entries
/// never change, so each is read once.
#[derive(Default)]
pub(super) struct Lookahead {
    /// The last index that was read.
    read_until: u64,
    /// The last entry read that may change an owner.
    owners_since: u64,
}

pub(super) fn may_change_owners(entry: &Entry) -> bool {
    entry.get_entry_type() != EntryType::EntryNormal || state::may_change_owners(entry.data.clone())
}

impl RaftNode {
    /// The lowest index at which the tables have the same owners as at `read_index`, as far as this node can tell.
    pub(super) fn renewal_index(&mut self, read_index: u64) -> u64 {
        if read_index <= self.applied {
            return read_index.min(self.owners_since);
        }
        let ahead = &mut self.lookahead;
        let known = ahead.read_until.max(self.applied);
        if read_index > known {
            let is_committed = read_index <= self.raft.raft.raft_log.committed;
            let entries = self.raft.store().between(known, read_index).filter(|_| is_committed);
            let Some(mut entries) = entries else { return read_index };
            if let Some(entry) = entries.rfind(|entry| may_change_owners(entry)) {
                ahead.owners_since = entry.index;
            }
            ahead.read_until = read_index;
        }
        read_index.min(self.owners_since.max(ahead.owners_since))
    }
}
