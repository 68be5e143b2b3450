//! Keeps repeated proposals out of a log that is not being committed.
//!
//! Nodes send their pending proposals again after a pause, a change of leader or a lapse of their lease.
//! The tables ignore the copies, but only applied entries can be compacted. So during a stall, each
//! repetition would add the whole backlog of a node to the log once more.
//!
//! The leader therefore works out how far each session will be once the waiting entries are applied, and
//! drops the proposals that add nothing. It cannot foresee that a patch will miss its row. The proposer
//! then repeats the write after the log has advanced, when this forecast has been discarded.

use std::collections::BTreeMap;

use prost::Message as _;
use raft::GetEntriesContext;
use raft::eraftpb::{Entry, EntryType};
use sbc_proto::cluster::v1 as pb;

use super::RESEND;
use crate::raft_node::RaftNode;
use crate::state::{SessionPosition, Tables};
use crate::types::NodeId;

/// The sessions as they will be when the log is applied up to `scanned`.
#[derive(Clone, Default)]
pub(super) struct SessionForecast {
    /// The term and the applied index from which the forecast starts.
    start: (u64, u64),
    scanned: u64,
    /// The boot and the last sequence number of each node that has a waiting entry.
    sessions: BTreeMap<NodeId, (u64, u64)>,
}

impl SessionForecast {
    /// Takes the next entry of the log. Returns `false` if all of its commands precede it already.
    fn add(&mut self, tables: &Tables, entry: &Entry) -> bool {
        if entry.get_entry_type() != EntryType::EntryNormal {
            return true;
        }
        let Ok(proposal) = pb::Proposal::decode(entry.data.clone()) else { return true };
        let node = NodeId(proposal.node);
        if node.0 == 0 || tables.node(node).is_none() {
            return true;
        }
        let (boot, last) = self.sessions.entry(node).or_insert_with(|| tables.session_of(node));
        let count = proposal.batch.map_or(1, |batch| u64::from(batch.count));
        let end = proposal.seq.saturating_add(count).saturating_sub(1);
        if proposal.boot == *boot && end <= *last {
            return false;
        }
        // The commands of a batch follow each other without a gap, so the batch counts as one command.
        let position = SessionPosition { seq: end, prev: proposal.prev };
        if position.is_next(proposal.boot, (*boot, *last)) {
            (*boot, *last) = (proposal.boot, end);
        }
        true
    }
}

impl RaftNode {
    /// As a leader that has applied nothing for a while: removes the proposals that its log contains.
    pub(super) fn drop_repeats(&mut self, entries: &mut Vec<Entry>) {
        if !self.is_leader() || self.now < self.applied_at + RESEND {
            return;
        }
        let forecast = &mut self.session.forecast;
        let start = (self.raft.raft.term, self.applied);
        if forecast.start != start {
            *forecast = SessionForecast { start, scanned: self.applied, sessions: BTreeMap::new() };
        }
        let log = &self.raft.raft.raft_log;
        let context = GetEntriesContext::empty(false);
        let Ok(waiting) = log.entries(forecast.scanned + 1, None, context) else { return };
        let tables = self.tables.read();
        for entry in &waiting {
            forecast.add(&tables, entry);
            forecast.scanned = entry.index;
        }
        // Raft may still refuse the new entries, so they enter the forecast only from the log.
        let mut with_new = forecast.clone();
        entries.retain(|entry| with_new.add(&tables, entry));
    }
}
