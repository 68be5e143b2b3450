//! One shard's view of its node: its own place there, and the node's part in the cluster.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::gate::Gate;
use super::groups::AddressGroups;
use crate::contract::MovedDialogs;

/// The time for which INVITEs are checked for being retransmissions after addresses have moved here
/// from another node. It is longer than the takeover of all their calls.
const TAKE_OVER: Duration = Duration::from_secs(5);

#[derive(Default)]
pub struct NodeState {
    pub groups: AddressGroups,
    pub gate: Gate,
    pub moved_dialogs: Arc<MovedDialogs>,
    pub is_draining: bool,
    /// The current message was sent to this node on purpose, so no other node is asked about it.
    pub is_sent_here: bool,
    shard: u32,
    shards: u32,
    taking_over_until: Option<Instant>,
    /// The time at which the next call that moved here may send its re-INVITEs.
    next_move: Option<Instant>,
}

impl NodeState {
    /// A node with a single shard.
    pub fn new(moved_dialogs: Arc<MovedDialogs>) -> Self {
        NodeState { moved_dialogs, shards: 1, ..NodeState::default() }
    }

    pub fn placed(&mut self, shard: u32, shards: u32) {
        self.shard = shard;
        self.shards = shards.max(1);
    }

    /// The index of this shard.
    pub fn shard(&self) -> u32 {
        self.shard
    }

    pub fn shards(&self) -> u32 {
        self.shards
    }

    /// Whether another node has passed on the current message while our tables are out of date. The cluster
    /// may have moved the message's call here, so the message must not be refused as unknown.
    pub(crate) fn may_have_missed_its_call(&self) -> bool {
        self.is_sent_here && self.lacks_majority()
    }

    pub(crate) fn lacks_majority(&self) -> bool {
        self.groups.majority_lost_at.is_some()
    }

    /// Whether messages wait for the end of a move. A node that stops must pass them on first, if it has a majority.
    pub fn has_waiting_messages(&self) -> bool {
        !self.lacks_majority() && (self.gate.has_messages() || self.groups.has_postponed())
    }

    pub(crate) fn takeover_begins(&mut self, now: Instant) {
        self.taking_over_until = Some(now + TAKE_OVER);
    }

    /// Whether an INVITE may be a retransmission of one that another node received.
    pub fn is_taking_over(&self, now: Instant) -> bool {
        self.taking_over_until.is_some_and(|until| now < until)
    }

    /// Calls that move with a floating address arrive all at once, so the node sends the re-INVITEs of
    /// only `rate` calls a second.
    pub(super) fn next_turn(&mut self, now: Instant, rate: u32) -> Instant {
        let at = self.next_move.map_or(now, |next| next.max(now));
        self.next_move = Some(at + Duration::from_secs(1) * self.shards / rate.max(1));
        at
    }
}
