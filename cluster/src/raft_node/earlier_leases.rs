//! A new leader's knowledge of the leases that earlier leaders gave.
//!
//! ```text
//! voter      h  the last moment it took a message of a leader, led itself, or started; later by
//!               the slack of the lease request that it confirmed (`lease.rs`)
//!            v  its vote, with the age v - h, which is negative while h lies ahead
//! candidate  elected; since = the latest h of its voters, its own among them
//! ```
//!
//! A lease of an earlier leader was confirmed by a majority after it was requested. One member of
//! that majority voted for the new leader and has confirmed nothing after its h. So no earlier
//! lease reaches beyond `since + lease`, and what a dead node held may be handed on at `since +
//! handover`: an election in between costs no extra time. A node that has just started does not
//! know what it confirmed before, and uses its start as h.

use std::collections::BTreeMap;
use std::time::Duration;

use raft::StateRole;
use raft::eraftpb::{Message, MessageType};

use super::lease::SLACK_MAX;
use super::{RaftNode, Time};
use crate::types::NodeId;

/// The lease confirmations of this node, and of the voters in its latest candidacy.
pub(super) struct EarlierLeases {
    /// This node's h.
    confirmed: Time,
    /// The latest term in which this node was a candidate. `since` is the latest h of its voters,
    /// and `voters` has the arrival time of each vote.
    term: u64,
    since: Time,
    voters: BTreeMap<NodeId, Time>,
}

impl EarlierLeases {
    pub(super) fn new(now: Time) -> Self {
        EarlierLeases { confirmed: now, term: 0, since: now, voters: BTreeMap::new() }
    }
}

/// Encodes a voter's h for its vote: the age in microseconds or, if h lies ahead, a zero followed
/// by the time until h. An earlier release reads the longer form as an age of zero.
fn encode_age(now: Time, last: Time) -> Vec<u8> {
    let micros = |time: Duration| u64::try_from(time.as_micros()).unwrap_or(u64::MAX).to_be_bytes();
    match last.saturating_sub(now) {
        Duration::ZERO => micros(now.saturating_sub(last)).to_vec(),
        ahead => [micros(Duration::ZERO), micros(ahead)].concat(),
    }
}

/// Reads what [`encode_age`] wrote. A vote without an age counts as if its voter had just confirmed
/// a lease.
pub(super) fn decode_age(now: Time, context: &[u8]) -> Time {
    let micros = |bytes: &[u8; 8]| Duration::from_micros(u64::from_be_bytes(*bytes));
    match context.as_chunks() {
        ([age], []) => now.saturating_sub(micros(age)),
        ([_, ahead], []) => now + micros(ahead).min(SLACK_MAX),
        _ => now,
    }
}

impl RaftNode {
    /// Notes that this node confirms leases at this moment, the latest of which was requested with
    /// this slack.
    pub(super) fn note_confirmation(&mut self, slack: Duration) {
        self.earlier_leases.confirmed = self.earlier_leases.confirmed.max(self.now + slack);
    }

    /// A leader confirms leases as long as it leads.
    pub(super) fn confirm_as_leader(&mut self) {
        if self.is_leader() {
            self.note_confirmation(Duration::ZERO);
        }
    }

    /// Notes a message of the leader, which may count our answer as a confirmation.
    pub(super) fn confirm_as_follower(&mut self, from: NodeId, kind: MessageType, slack: Duration) {
        let leads = matches!(
            kind,
            MessageType::MsgHeartbeat | MessageType::MsgAppend | MessageType::MsgSnapshot
        );
        if leads && self.raft.raft.leader_id == from.0 {
            self.note_confirmation(slack);
        }
    }

    /// Adds to an outgoing vote how long ago this node last confirmed a lease.
    pub(super) fn add_age_to_vote(&self, message: &mut Message) {
        if message.get_msg_type() == MessageType::MsgRequestVoteResponse && !message.reject {
            message.context = encode_age(self.now, self.earlier_leases.confirmed).into();
        }
    }

    /// As a candidate: records the h that a granted vote reports.
    pub(super) fn note_vote(&mut self, message: &Message) {
        let is_vote = message.get_msg_type() == MessageType::MsgRequestVoteResponse
            && !message.reject
            && message.term == self.raft.raft.term
            && self.raft.raft.state == StateRole::Candidate;
        if !is_vote {
            return;
        }
        let last = decode_age(self.now, &message.context);
        if self.earlier_leases.term != message.term {
            self.earlier_leases.term = message.term;
            self.earlier_leases.since = self.earlier_leases.confirmed;
            self.earlier_leases.voters.clear();
        }
        self.earlier_leases.since = self.earlier_leases.since.max(last);
        self.earlier_leases.voters.insert(NodeId(message.from), self.now);
    }

    /// At the start of a leadership: the moment after which no earlier leader gave a lease, and the
    /// voters with the times of their votes. Without votes (a single voter) that moment is now.
    pub(super) fn end_of_earlier_leases(&mut self) -> (Time, BTreeMap<NodeId, Time>) {
        let voters = std::mem::take(&mut self.earlier_leases.voters);
        if self.earlier_leases.term == self.raft.raft.term && !voters.is_empty() {
            (self.earlier_leases.since, voters)
        } else {
            (self.now.max(self.earlier_leases.confirmed), voters)
        }
    }
}
