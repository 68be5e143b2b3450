//! Keeps the majority of a cluster with a witness when a member stops while another one is down.
//!
//! ```text
//! voters   A B W ──▶ A        W is down, and B reports that it stops
//!          A ──▶ A B W        either of them is back
//! ```
//!
//! The leader turns members into learners, the absent ones first, until those that stay are a
//! majority. This is an ordinary change of Raft's membership, which the stopping member helps to commit.
//! So no second majority can form: that member has the change in its log, and refuses its vote to a
//! candidate without it. A member that crashes or is cut off reports no stop, and keeps its vote.
//!
//! Each arrow is one joint change. Single steps would pass through the voters `A B`, and if B exited
//! then, even the return of W would not restore the majority.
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

    /// Whether a learner is ready for a vote. One that stops, has just exited or gets no entries would
    /// take the majority with it.
    pub(super) fn may_become_voter(&self, id: NodeId) -> bool {
        let condition = self.recent_condition(id);
        let stays = condition.is_some_and(|it| it.admission != Admission::Stopping);
        stays && self.caught_up(id) && !self.stalls.is_peer_stalled(id)
    }

    /// Whether the others would keep a majority if this member stopped while another one is down.
    pub(super) fn can_give_up_vote(&self) -> bool {
        !self.witnesses.is_empty() && self.are_conditions_read()
    }

    /// As a leader: the changes of votes that a stop needs, or that undo such changes. They are
    /// proposed together with the `planned` ones.
    pub(super) fn vote_changes(&mut self, planned: &[ConfChangeSingle]) -> Vec<ConfChangeSingle> {
        let is_promotion = |it: &ConfChangeSingle| it.change_type == ConfChangeType::AddNode;
        if self.witnesses.is_empty() || !planned.iter().all(is_promotion) {
            return Vec::new();
        }
        let tables = std::sync::Arc::clone(&self.tables);
        let tables = tables.read();
        let voters_that = |presence| -> Vec<NodeId> {
            let voters = self.conf.voters.iter().copied().map(NodeId);
            voters.filter(|id| self.presence(&tables, *id) == presence).collect()
        };
        let staying = voters_that(Presence::Stays);
        let voters = self.conf.voters.len() + planned.len();
        if 2 * (staying.len() + planned.len()) > voters {
            // An even number of voters needs as large a majority as the next odd number. So one more
            // vote costs nothing, and its member can replace a voter that fails later.
            if !voters.is_multiple_of(2) {
                return Vec::new();
            }
            let learner = self.absent_learner(&tables, planned);
            return Vec::from_iter(learner.map(|id| single(ConfChangeType::AddNode, id)));
        }
        let stopping = voters_that(Presence::Stops);
        if stopping.is_empty() || !planned.is_empty() {
            return Vec::new();
        }
        // A witness alone would carry no call.
        let Some(node) = staying.iter().copied().find(|id| self.is_node(*id)) else {
            return Vec::new();
        };
        if !staying.contains(&self.config.id) {
            if self.caught_up(node) {
                self.raft.transfer_leader(node.0);
            }
            return Vec::new();
        }
        let surplus = voters + 1 - 2 * staying.len();
        let demoted = voters_that(Presence::Absent).into_iter().chain(stopping).take(surplus);
        demoted.map(|id| single(ConfChangeType::AddLearnerNode, id)).collect()
    }

    /// A learner that is meant to vote, and is down or stops.
    fn absent_learner(&self, tables: &Tables, planned: &[ConfChangeSingle]) -> Option<NodeId> {
        self.conf.learners.iter().copied().map(NodeId).find(|id| {
            let Some(row) = tables.node(*id) else { return false };
            let is_away =
                row.state == NodeState::Down || self.presence(tables, *id) == Presence::Stops;
            row.voter && is_away && planned.iter().all(|change| change.node_id != id.0)
        })
    }

    /// Whether most members are on another branch of the log. They may have been restored to a state
    /// in which they still had their votes, so this node's own vote must not give it a lease.
    pub(super) fn is_outvoted(&self) -> bool {
        let diverged = self.divergence.peers();
        if diverged.is_empty() {
            return false;
        }
        let tables = self.tables.read();
        let voters = || tables.members().filter(|(_, row)| row.voter);
        2 * voters().filter(|(id, _)| diverged.contains(id)).count() > voters().count()
    }
}
