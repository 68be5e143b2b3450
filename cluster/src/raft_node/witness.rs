//! A witness leads only while no node can.
//!
//! It votes and stores the log as a node does, so it may be the only survivor that has the last committed
//! entries. It must then lead until a node has them too. But it may be small and far away, so it stands
//! after all nodes, and hands the leadership back.
//!
//! It finishes a takeover first. A new leader counts the hand-over delay from the last confirmation of its
//! voters (`earlier_leases.rs`), so a transfer during that delay would begin it again.

use std::time::Duration;

use raft::StateRole;
use raft::eraftpb::Message;

use super::{RaftNode, Time};
use crate::types::NodeId;

/// The time after a takeover in which the successor gets its addresses. A transfer would hold up the
/// confirmations that it needs for them.
const CALM: Duration = Duration::from_secs(1);

/// The election timeout of a witness. That of a node is at most one and a half times the `base`.
pub(super) fn election_ticks(base: usize) -> usize {
    2 * base
}

/// The time in which a witness leaves an election to a node.
pub(super) struct Pause {
    /// The term before that election.
    term: u64,
    until: Time,
    /// The witness would have stood meanwhile.
    must_stand: bool,
}

impl RaftNode {
    pub(super) fn is_node(&self, id: NodeId) -> bool {
        !self.witnesses.contains(&id)
    }

    pub(super) fn is_witness(&self) -> bool {
        !self.is_node(self.config.id)
    }

    /// As a witness without a leader: gives way to the sender of a pre-vote, or stands in for it.
    pub(super) fn judge_candidate(&mut self, pre_vote: &Message) {
        if !self.is_witness() || self.has_recent_leader() {
            return;
        }
        let raft = &self.raft.raft;
        if !raft.raft_log.is_up_to_date(pre_vote.index, pre_vote.log_term) {
            self.stand_in();
        } else if pre_vote.term > raft.term && self.is_node(NodeId(pre_vote.from)) {
            self.give_way();
        }
    }

    /// Stands as soon as it may. The witness refuses a candidate that lacks entries, and the nodes' leases
    /// would not last until its own timeout.
    fn stand_in(&mut self) {
        let raft = &self.raft.raft;
        if let Some(pause) = &mut self.witness_pause
            && pause.term == raft.term
            && self.now < pause.until
        {
            pause.must_stand = true;
            return;
        }
        if raft.state == StateRole::Follower && self.can_stand() && self.raft.campaign().is_err() {
            self.counters.refused += 1;
        }
    }

    /// Lets a node with all entries finish its election, because two candidates would split the votes.
    /// It does so once in a term: that node may not reach a majority.
    fn give_way(&mut self) {
        let raft = &mut self.raft.raft;
        if self.witness_pause.as_ref().is_some_and(|pause| pause.term == raft.term) {
            return;
        }
        let must_stand = raft.state == StateRole::PreCandidate;
        if must_stand {
            raft.become_follower(raft.term, raft::INVALID_ID);
        }
        let term = raft.term;
        let until = self.now + self.half_election_timeout();
        self.witness_pause = Some(Pause { term, until, must_stand });
    }

    /// As a witness: stands after a pause in which the node has not begun its term.
    pub(super) fn end_pause(&mut self) {
        let Some(pause) = self.witness_pause.as_mut().filter(|pause| self.now >= pause.until)
        else {
            return;
        };
        if pause.term != self.raft.raft.term {
            self.witness_pause = None;
        } else if std::mem::take(&mut pause.must_stand) && !self.has_recent_leader() {
            self.stand_in();
        }
    }

    fn has_recent_leader(&self) -> bool {
        let raft = &self.raft.raft;
        raft.leader_id != raft::INVALID_ID && raft.election_elapsed < self.config.election_ticks
    }

    /// As a leading witness: transfers the leadership to a node that has caught up.
    pub(super) fn hand_back(&mut self) {
        if !self.is_witness() {
            return;
        }
        let peers = self.raft.raft.prs().iter().filter(|(id, _)| self.is_node(NodeId(**id)));
        let furthest = peers.map(|(_, peer)| peer.matched).max().unwrap_or(0);
        let a_tick_ago = std::mem::replace(&mut self.furthest_node_log, furthest);
        if self.raft.raft.lead_transferee.is_some() || !self.is_settled(CALM) {
            return;
        }
        let successor = {
            let tables = self.tables.read();
            let fit = tables.nodes().filter(|(id, node)| {
                let is_in_step = self.caught_up(*id) && !self.stalls.is_peer_stalled(*id);
                node.state.is_live() && self.conf.voters.contains(&id.0) && is_in_step
            });
            // A node that drains is about to stop. No write passes until the successor has the whole log.
            let matched = |id: NodeId| self.raft.raft.prs().get(id.0).map(|peer| peer.matched);
            // Another node may not reach the holder of the addresses, whose lease would then lapse. So the holder
            // comes first, unless it lags by more than an acknowledgement on its way.
            let is_prompt_holder = |id: NodeId| {
                matched(id) >= Some(a_tick_ago)
                    && tables.addresses().any(|(_, row)| row.holder == Some(id))
            };
            let best = fit
                .max_by_key(|(id, node)| (node.is_eligible(), is_prompt_holder(*id), matched(*id)));
            best.map(|(id, _)| id)
        };
        if let Some(successor) = successor {
            self.raft.transfer_leader(successor.0);
        }
    }
}
