//! The record of a run, which `checks.rs` compares with the nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::ADDRESSES;
use crate::raft_node::{Committed, ProposeError, ReplyId};
use crate::types::{CommandResult, DialogKey, NodeId};

/// The clients' requests and the nodes' answers.
#[derive(Default)]
pub(super) struct Record {
    version: u64,
    /// Writes without an answer: when they were proposed, and what they write.
    pending: BTreeMap<ReplyId, (Duration, DialogKey, u64, bool)>,
    /// The node and the latency of each acknowledged write.
    pub(super) slow: Vec<(NodeId, Duration)>,
    /// The highest acknowledged version of each dialog.
    pub(super) acked: BTreeMap<DialogKey, u64>,
    pub(super) acked_deletes: BTreeSet<DialogKey>,
    /// Applied commands that are not writes of a client.
    pub(super) orders: BTreeSet<ReplyId>,
    /// Dialogs whose delete was requested. Nothing more is written to them.
    pub(super) ending: BTreeSet<DialogKey>,
    count: u64,
    pub(super) digests: BTreeMap<u64, u128>,
    declared: usize,
    pub(super) leaders: BTreeMap<u64, NodeId>,
    /// The terms in which a witness has led.
    pub(super) witness_terms: BTreeSet<u64>,
}

impl Record {
    pub(super) fn acked(&self) -> u64 {
        self.count
    }

    /// Forgets all writes, as a restore from backups does. New dialogs still get new keys.
    pub(super) fn forget(&mut self) {
        *self = Record { version: self.version, ..Record::default() };
    }

    pub(super) fn next_version(&mut self) -> u64 {
        self.version += 1;
        self.version
    }

    pub(super) fn lives(&self, key: &DialogKey) -> bool {
        !self.ending.contains(key)
    }

    /// Addresses are declared one by one, and repeatedly at first, as the command may get lost.
    pub(super) fn undeclared_address(&mut self) -> Option<(&'static str, u32)> {
        self.declared += 1;
        (self.declared <= 40).then(|| ADDRESSES[self.declared % ADDRESSES.len()])
    }

    pub(super) fn proposed(
        &mut self,
        now: Duration,
        reply: ReplyId,
        (key, version, delete): (DialogKey, u64, bool),
    ) {
        self.pending.insert(reply, (now, key, version, delete));
        if delete {
            self.ending.insert(key);
        }
    }

    pub(super) fn answered(
        &mut self,
        now: Duration,
        id: NodeId,
        reply: ReplyId,
        result: Result<Committed, ProposeError>,
    ) -> Result<(), String> {
        let Some((proposed, key, version, delete)) = self.pending.remove(&reply) else {
            if result.is_ok_and(|committed| committed.outcome.is_applied()) {
                self.orders.insert(reply);
            }
            return Ok(());
        };
        let Ok(Committed { outcome: CommandResult::Done { changed }, .. }) = result else {
            return Ok(());
        };
        self.count += 1;
        self.slow.push((id, now - proposed));
        if !delete {
            let highest = self.acked.entry(key).or_default();
            *highest = version.max(*highest);
        } else if changed && !self.acked_deletes.insert(key) {
            return Err(format!("{key:?} ended twice: two CDRs"));
        }
        Ok(())
    }
}
