//! The duties of a leader: it decides which nodes are alive, adapts the Raft membership to the
//! nodes table, and advances the cluster's clock. It only proposes; the log decides.

use std::collections::BTreeMap;
use std::time::Duration;

use raft::ProgressState;
use raft::eraftpb::{ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2};
use sbc_proto::cluster::v1 as pb;
use sbc_proto::cluster::v1::command::Op;

use super::lease::LAPSED;
use super::log::members;
use super::{RaftNode, Time};
use crate::event::Event;
use crate::state::NodeState;
use crate::types::NodeId;

/// A change of a node's state or of the membership that is not applied after this time is proposed
/// again.
pub(super) const PROPOSE_AGAIN: Duration = Duration::from_secs(1);
/// Time between two attempts to bring the addresses of a group together.
const GATHER_AGAIN: Duration = Duration::from_secs(1);
/// The time for which a new leader waits for contact with the living nodes before it declares any
/// node down. A short hand-over delay shortens it in proportion.
pub(super) const GRACE: Duration = Duration::from_millis(500);
/// The time for which the leader waits for a removed node to learn of its removal, before it
/// changes the membership anyway.
pub(crate) const REMOVAL_NOTICE: Duration = Duration::from_secs(1);
/// A learner that is at most this many entries behind becomes a voter.
const CAUGHT_UP: u64 = 256;

#[derive(Default)]
pub(super) struct Leadership {
    /// No earlier leader confirmed a lease after this moment.
    since: Time,
    elected: Time,
    /// Start of the hand-over delay of each node: its last contact, plus its slack.
    contacts: BTreeMap<NodeId, Time>,
    /// The same for leases that did not count as a contact.
    silent_grants: BTreeMap<NodeId, Time>,
    /// Nodes whose lease requests are marked as lapsed, each with the time at which that began.
    lapsed: BTreeMap<NodeId, Time>,
    /// Nodes that were proposed as down, with their epoch, until that is applied.
    declared_down: BTreeMap<NodeId, u64>,
    /// The time at which each node was last proposed as up.
    declared_up: BTreeMap<NodeId, Time>,
    /// Nodes that were removed from the table and are still members: the log index that they should
    /// know, and since when they are leaving.
    leaving: BTreeMap<NodeId, (u64, Time)>,
    /// The time of an extra check of the nodes before the next tick, when the next silent node may
    /// be declared down.
    check_at: Option<Time>,
    change_at: Time,
    /// Addresses have changed since the leader last looked at their groups.
    addresses_changed: bool,
    gather_at: Time,
    /// The earliest time of the next move that balances the address groups.
    balance_at: Time,
    /// The time of the election, or of the last change of a node's state since.
    calm_since: Time,
    drain_reported: Option<u64>,
}

impl Leadership {
    pub(super) fn is_declared_down(&self, node: NodeId) -> bool {
        self.declared_down.contains_key(&node)
    }

    pub(super) fn check_at(&self) -> Option<Time> {
        self.check_at
    }

    /// A change of the membership is applied, so the next one need not wait.
    pub(super) fn note_members(&mut self) {
        self.change_at = Time::ZERO;
    }

    /// Schedules the leader's duties before the next tick.
    pub(super) fn check_now(&mut self, now: Time) {
        self.check_at = Some(now);
    }
}

impl RaftNode {
    pub(super) fn begin_leadership(&mut self) {
        self.begin_runs();
        self.begin_reviews();
        let (since, contacts) = self.end_of_earlier_leases();
        self.leadership = Leadership {
            since,
            elected: self.now,
            calm_since: self.now,
            contacts,
            addresses_changed: true,
            balance_at: self.now + self.config.balance_after.unwrap_or_default(),
            drain_reported: self.leadership.drain_reported,
            ..Leadership::default()
        };
    }

    /// The format version in which this node writes: the highest that every member reads.
    pub(super) fn format(&self) -> u32 {
        let tables = self.tables.read();
        tables.format().min(self.config.format)
    }

    /// Announces the format version that this build reads, after an update or a return to the
    /// former release.
    pub(super) fn announce_format(&mut self) {
        let announced = {
            let tables = self.tables.read();
            tables.node(self.config.id).is_none_or(|row| row.format == self.config.format)
        };
        if announced || self.leader.is_none() || self.now < self.announce_at {
            return;
        }
        self.announce_at = self.now + PROPOSE_AGAIN;
        let (id, format) = (self.config.id.0, self.config.format);
        self.propose_system(Op::SetFormat(pb::SetFormat { id, format }));
    }

    pub(super) fn note_contact(&mut self, node: NodeId, slack: Duration) {
        let from = self.now + slack;
        let last = self.leadership.contacts.entry(node).or_insert(from);
        // A smaller slack must not shorten a delay that was already granted.
        *last = from.max(*last);
        self.note_confirmation(slack);
    }

    /// Notes a lease that this leader grants. A lapsed request does not bring a node up, because that
    /// node may not hear the answer. Its lease must still be waited for: an earlier request may be
    /// bringing the node up.
    pub(super) fn note_grant(&mut self, node: NodeId, lapsed: bool, slack: Duration) {
        if !lapsed || self.is_live(node) {
            return self.note_contact(node, slack);
        }
        let last = self.leadership.silent_grants.entry(node).or_default();
        *last = (self.now + slack).max(*last);
        self.note_confirmation(slack);
    }

    pub(super) fn is_live(&self, node: NodeId) -> bool {
        let tables = self.tables.read();
        tables.node(node).is_some_and(|row| row.state.is_live())
    }

    /// Whether a node that asks for a lease is still answered. A node that counts as alive but gets
    /// no lease for [`LAPSED`] is no longer answered, so that others can take over what it holds.
    pub(super) fn still_grants(&mut self, node: NodeId, lapsed: bool) -> bool {
        if !lapsed || !self.is_live(node) {
            self.leadership.lapsed.remove(&node);
            return true;
        }
        let since = *self.leadership.lapsed.entry(node).or_insert(self.now);
        self.now.saturating_sub(since) < LAPSED
    }

    /// Whether this node leads but has had no lease for [`LAPSED`].
    pub(super) fn leads_without_lease(&self) -> bool {
        let since = self.lease.until().max(self.leadership.elected);
        self.is_leader() && self.now.saturating_sub(since) > LAPSED
    }

    /// Whether this node was elected so lately that a living member may not have reported to it yet.
    pub(super) fn is_new_leader(&self) -> bool {
        self.now < self.leadership.elected + self.config.lease
    }

    pub(super) fn lead(&mut self) {
        self.leadership.check_at = None;
        if !self.is_leader() || !self.raft.raft.commit_to_current_term() {
            return;
        }
        // The entries of earlier leaders may hold a node's hand-over delay.
        if self.raft.store().term_of(self.applied) == Some(self.raft.raft.term) {
            self.check_nodes();
            self.review_conditions();
        }
        self.move_clock();
        self.align_members();
        self.gather_addresses();
        self.balance_groups();
        self.hand_back();
    }

    /// Whether no member has changed its state for `calm`, and none is about to be declared down.
    pub(super) fn is_settled(&self, calm: Duration) -> bool {
        let is_heard = |id| {
            let contact = self.leadership.contacts.get(&id);
            contact.is_some_and(|at| self.now.saturating_sub(*at) < self.config.lease / 2)
        };
        let tables = self.tables.read();
        let mut live = tables.members().filter(|(_, node)| node.state.is_live());
        self.now >= self.leadership.calm_since + calm && live.all(|(id, _)| is_heard(id))
    }

    /// Schedules an immediate check of the address groups, because the holder of a moving address
    /// may release it at any moment.
    pub(super) fn note_addresses(&mut self) {
        self.leadership.addresses_changed = true;
        self.leadership.check_now(self.now);
    }

    /// Moves the addresses of a group to one node if they are on several. The state machine cannot
    /// do this itself, because it must apply declarations and moves exactly as earlier releases do.
    fn gather_addresses(&mut self) {
        if !self.leadership.addresses_changed || self.now < self.leadership.gather_at {
            return;
        }
        let groups = {
            let tables = self.tables.read();
            tables.scattered_groups()
        };
        self.leadership.addresses_changed = !groups.is_empty();
        if !groups.is_empty() {
            self.leadership.gather_at = self.now + GATHER_AGAIN;
        }
        for (group, to) in groups {
            self.propose_system(Op::MoveAddresses(pb::MoveAddresses { group, to: to.0 }));
        }
    }

    /// Moves one address group at a time to the node where it belongs, once no node has changed its
    /// state for a while.
    fn balance_groups(&mut self) {
        let Some(after) = self.config.balance_after else { return };
        if self.now < self.leadership.balance_at {
            return;
        }
        self.leadership.balance_at = self.now + after / 6;
        let next = self.tables.read().next_to_balance();
        if let Some((group, to)) = next {
            tracing::info!(group, to = to.0, "moving an address group for the balance");
            self.propose_system(Op::MoveAddresses(pb::MoveAddresses { group, to: to.0 }));
        }
    }

    /// Declares nodes down that were silent for the hand-over delay, and nodes up that are in
    /// contact again.
    fn check_nodes(&mut self) {
        let nodes: Vec<(NodeId, NodeState, u64)> = {
            let tables = self.tables.read();
            tables.members().map(|(id, node)| (id, node.state, node.epoch)).collect()
        };
        for (id, state, epoch) in nodes {
            let contact = self.leadership.contacts.get(&id).copied();
            if state.is_live() {
                if id == self.config.id || self.leadership.declared_down.get(&id) == Some(&epoch) {
                    continue;
                }
                let granted = contact.max(self.leadership.silent_grants.get(&id).copied());
                let last = granted.unwrap_or_default().max(self.leadership.since);
                let at = self.down_at(id, last, self.leadership.elected);
                if self.now < at {
                    let soonest = self.leadership.check_at.map_or(at, |soonest| soonest.min(at));
                    self.leadership.check_at = Some(soonest);
                } else {
                    self.declare_down(id, epoch);
                }
            } else {
                let fresh =
                    contact.is_some_and(|at| self.now.saturating_sub(at) < self.config.lease);
                let again = self.leadership.declared_up.get(&id).copied();
                let due = again.is_none_or(|at| self.now.saturating_sub(at) > PROPOSE_AGAIN);
                if fresh && due {
                    self.leadership.declared_up.insert(id, self.now);
                    let up = pb::NodeUp { id: id.0, epoch };
                    self.propose_system(Op::NodeUp(up));
                }
            }
        }
    }

    /// False if Raft takes no proposal now.
    fn declare_down(&mut self, id: NodeId, epoch: u64) -> bool {
        let is_proposed = self.propose_system(Op::NodeDown(pb::NodeDown { id: id.0, epoch }));
        if is_proposed {
            self.leadership.declared_down.insert(id, epoch);
            // After a delay that is shorter than this node's lease, its last contact is still fresh,
            // and would bring it up again.
            self.leadership.contacts.remove(&id);
        }
        is_proposed
    }

    /// Declares a node down that is known to have no lease and no address. True if that is proposed now.
    pub(super) fn declare_dead(&mut self, id: NodeId) -> bool {
        // Its last contact is fresh, and would bring it up again.
        self.leadership.contacts.remove(&id);
        let epoch = {
            let tables = self.tables.read();
            tables.node(id).filter(|node| node.state.is_live()).map(|node| node.epoch)
        };
        epoch.is_some_and(|epoch| {
            self.leadership.declared_down.get(&id) != Some(&epoch) && self.declare_down(id, epoch)
        })
    }

    /// Forgets proposed state changes that were applied or superseded, and reports when this node
    /// must drain.
    pub(super) fn note_nodes(&mut self) {
        self.leadership.balance_at = self.now + self.config.balance_after.unwrap_or_default();
        self.leadership.calm_since = self.now;
        let tables = std::sync::Arc::clone(&self.tables);
        let tables = tables.read();
        self.witnesses =
            tables.members().filter(|(_, node)| node.witness).map(|(id, _)| id).collect();
        self.leadership.declared_down.retain(|id, epoch| {
            tables.node(*id).is_some_and(|node| node.state.is_live() && node.epoch == *epoch)
        });
        self.leadership
            .declared_up
            .retain(|id, _| tables.node(*id).is_some_and(|node| !node.state.is_live()));
        let own = tables.node(self.config.id);
        let drain = own.filter(|node| node.state == NodeState::Draining).map(|node| node.drains);
        drop(tables);
        if let Some(drain) = drain.filter(|_| drain != self.leadership.drain_reported) {
            self.event(Event::DrainRequested { drain });
        }
        self.leadership.drain_reported = drain;
    }

    /// Proposes the next change that brings the Raft membership in line with the nodes table.
    fn align_members(&mut self) {
        let joint = !self.conf.voters_outgoing.is_empty();
        if joint || self.raft.raft.has_pending_conf() || self.now < self.leadership.change_at {
            return;
        }
        let mut changes = self.member_changes();
        let votes = self.vote_changes(&changes);
        changes.extend(votes);
        if changes.is_empty() {
            return;
        }
        self.leadership.change_at = self.now + PROPOSE_AGAIN;
        let mut change = ConfChangeV2::default();
        change.set_transition(ConfChangeTransition::Auto);
        change.set_changes(changes.into());
        // Refused while another change is under way; the next tick tries again.
        if self.raft.propose_conf_change(Vec::new(), change).is_err() {
            self.counters.refused += 1;
        }
    }

    fn member_changes(&mut self) -> Vec<ConfChangeSingle> {
        let tables = std::sync::Arc::clone(&self.tables);
        let tables = tables.read();
        let mut changes = Vec::new();
        for (id, node) in tables.members() {
            let is_voter = self.conf.voters.contains(&id.0);
            let is_learner = self.conf.learners.contains(&id.0);
            if !is_voter && !is_learner {
                changes.push(single(ConfChangeType::AddLearnerNode, id));
            } else if is_learner && node.voter && !node.is_expected() && self.may_become_voter(id) {
                changes.push(single(ConfChangeType::AddNode, id));
            }
        }
        let gone: Vec<NodeId> =
            members(&self.conf).filter(|id| tables.node(*id).is_none()).collect();
        drop(tables);
        self.leadership.leaving.retain(|id, _| gone.contains(id));
        for id in gone {
            if id == self.config.id {
                self.transfer_leadership();
            } else if self.knows_that_it_leaves(id) {
                changes.push(single(ConfChangeType::RemoveNode, id));
            }
        }
        changes
    }

    /// Whether a removed node knows of its removal, so that a removal requested there is answered.
    /// A node that is silent, or does not learn of it within [`REMOVAL_NOTICE`], is not waited for.
    fn knows_that_it_leaves(&mut self, id: NodeId) -> bool {
        let (index, since) = *self.leadership.leaving.entry(id).or_insert((self.applied, self.now));
        let late = self.now.saturating_sub(since) >= REMOVAL_NOTICE;
        late || self
            .raft
            .raft
            .prs()
            .get(id.0)
            .is_none_or(|progress| !progress.recent_active || progress.committed_index >= index)
    }

    pub(super) fn caught_up(&self, id: NodeId) -> bool {
        let last = self.raft.raft.raft_log.last_index();
        self.raft.raft.prs().get(id.0).is_some_and(|progress| {
            progress.recent_active
                && progress.state == ProgressState::Replicate
                && progress.matched > 0
                && progress.matched + CAUGHT_UP >= last
        })
    }

    /// Transfers the leadership to the voter whose log is most up to date; to a witness only if it is
    /// ahead of all nodes.
    pub(super) fn transfer_leadership(&mut self) {
        let raft = &self.raft.raft;
        let best = self
            .conf
            .voters
            .iter()
            .filter(|id| **id != self.config.id.0)
            .filter_map(|id| Some((raft.prs().get(*id)?.matched, self.is_node(NodeId(*id)), *id)))
            .max();
        if let Some((.., id)) = best {
            self.raft.transfer_leader(id);
        }
    }
}

pub(super) fn single(kind: ConfChangeType, id: NodeId) -> ConfChangeSingle {
    ConfChangeSingle { change_type: kind, node_id: id.0, ..ConfChangeSingle::default() }
}
