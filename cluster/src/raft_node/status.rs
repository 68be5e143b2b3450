//! The state of the Raft node, as other threads and operators see it.

use std::collections::{BTreeMap, BTreeSet};

use super::RaftNode;
use crate::types::NodeId;

/// State of the Raft node, for operators.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RaftNodeStatus {
    pub id: NodeId,
    pub term: u64,
    pub leader: Option<NodeId>,
    pub is_leader: bool,
    pub committed: u64,
    pub applied: u64,
    pub last: u64,
    pub snapshot: u64,
    pub log_bytes: u64,
    /// During a joint change, this includes the members that are losing their votes.
    pub voters: BTreeSet<NodeId>,
    pub learners: BTreeSet<NodeId>,
    /// Removed from the nodes table, but still counted in majorities.
    pub leaving: BTreeSet<NodeId>,
    /// On a leader: the index up to which each peer's log matches, and whether the peer answered
    /// recently.
    pub peers: BTreeMap<NodeId, (u64, bool)>,
    /// Proposals of this node that are not applied yet.
    pub pending: usize,
    /// The sequence number of this node's last proposal that is applied.
    pub done_seq: u64,
    /// Peers that have committed other entries than this node. Their messages are ignored.
    pub diverged: BTreeSet<NodeId>,
    /// Peers with which heartbeats pass, but no large messages.
    pub blocked: BTreeSet<NodeId>,
    /// Whether no entry has been applied for seconds, although there is a leader.
    pub is_log_stalled: bool,
    /// Whether the leader would take this member's vote away at its stop, if the others need that.
    pub can_give_up_vote: bool,
}

impl RaftNode {
    #[cfg(test)]
    pub(crate) fn diverged(&self) -> BTreeSet<NodeId> {
        self.divergence.peers()
    }

    pub(crate) fn progress(&self) -> RaftNodeStatus {
        let raft = &self.raft.raft;
        let mut peers = BTreeMap::new();
        if self.is_leader() {
            for (id, progress) in raft.prs().iter() {
                peers.insert(NodeId(*id), (progress.matched, progress.recent_active));
            }
        }
        let voters = self.conf.voters.iter().chain(&self.conf.voters_outgoing);
        RaftNodeStatus {
            id: self.config.id,
            term: raft.term,
            leader: self.leader,
            is_leader: self.is_leader(),
            committed: raft.raft_log.committed,
            applied: self.applied,
            last: raft.raft_log.last_index(),
            snapshot: self.raft.store().snapshot_index(),
            log_bytes: self.raft.store().bytes(),
            voters: voters.map(|id| NodeId(*id)).collect(),
            learners: self.conf.learners.iter().map(|id| NodeId(*id)).collect(),
            leaving: self.leaving(),
            peers,
            pending: self.session.len(),
            done_seq: self.session.done_seq(),
            diverged: self.divergence.peers(),
            blocked: self.blocked_peers(),
            is_log_stalled: self.is_log_stalled(),
            can_give_up_vote: self.can_give_up_vote(),
        }
    }
}
