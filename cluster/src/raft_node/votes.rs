//! Keeps the majority of a cluster with a witness when a member stops while another one is down.
//!
//! ```text
//! voters   A B W ──▶ A B ──▶ A        W is down, and B reports that it stops
//!          A ──▶ A W ──▶ A B W        W is back; the same if B returns first
//! ```
//!
//! The leader turns members into learners, the absent ones first, until those that stay are a
//! majority. Each step is an ordinary change of Raft's membership, which the stopping member helps to
//! commit. So no second majority can form: that member has the steps in its log, and refuses its vote
//! to a candidate without them. A member that crashes or is cut off reports no stop, and keeps its vote.
//!
//! The price is that the last voter must return before the others can serve.

use raft::eraftpb::{ConfChangeSingle, ConfChangeType};

use super::RaftNode;
use super::leadership::single;
use crate::condition::Admission;
use crate::state::{NodeState, Tables};
use crate::types::NodeId;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Presence {
    Stays,
    Stops,
    Absent,
}

impl RaftNode {
    fn presence(&self, tables: &Tables, id: NodeId) -> Presence {
        let is_live = tables.node(id).is_some_and(|node| node.state.is_live());
        match self.recent_condition(id) {
            Some(condition) if condition.admission == Admission::Stopping => Presence::Stops,
            Some(_) if is_live => Presence::Stays,
            // A new leader has not heard from every living member yet.
            None if is_live && self.is_new_leader() => Presence::Stays,
            Some(_) | None => Presence::Absent,
        }
    }

    /// Whether a learner is ready for a vote. One that stops or has just exited would take the
    /// majority with it.
    pub(super) fn may_become_voter(&self, id: NodeId) -> bool {
        let condition = self.recent_condition(id);
        condition.is_some_and(|it| it.admission != Admission::Stopping) && self.caught_up(id)
    }

    /// As a leader: the next change of a vote that a stop needs, or that undoes such a change. A leader
    /// that stops itself transfers the leadership instead.
    pub(super) fn next_vote_change(&mut self) -> Option<ConfChangeSingle> {
        if self.witnesses.is_empty() {
            return None;
        }
        let tables = std::sync::Arc::clone(&self.tables);
        let tables = tables.read();
        let voters_that = |presence| -> Vec<NodeId> {
            let voters = self.conf.voters.iter().copied().map(NodeId);
            voters.filter(|id| self.presence(&tables, *id) == presence).collect()
        };
        let staying = voters_that(Presence::Stays);
        if 2 * staying.len() > self.conf.voters.len() {
            return self.absent_learner(&tables).map(|id| single(ConfChangeType::AddNode, id));
        }
        let stopping = *voters_that(Presence::Stops).first()?;
        let demoted = voters_that(Presence::Absent).first().copied().unwrap_or(stopping);
        // A witness alone would carry no call.
        let node = staying.iter().copied().find(|id| self.is_node(*id))?;
        if staying.contains(&self.config.id) {
            return Some(single(ConfChangeType::AddLearnerNode, demoted));
        }
        if self.caught_up(node) {
            self.raft.transfer_leader(node.0);
        }
        None
    }

    /// A learner that is down, and can have its vote back at no cost: an even number of voters needs
    /// as large a majority as the next odd number. It can then replace a voter that fails later.
    fn absent_learner(&self, tables: &Tables) -> Option<NodeId> {
        if !self.conf.voters.len().is_multiple_of(2) {
            return None;
        }
        let mut learners = self.conf.learners.iter().copied().map(NodeId);
        learners
            .find(|id| tables.node(*id).is_some_and(|it| it.voter && it.state == NodeState::Down))
    }
}
