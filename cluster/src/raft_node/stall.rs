//! Handles links that pass heartbeats and leases but no entries, as with an MTU that is too small.
//!
//! A follower is *stalled* if its log or its own proposals have stopped advancing. It reports that in its
//! stamps, and it and the leader then send large *probes* to all members, on the connections of the log.
//! The leader decides:
//!
//! | the leader's probes are answered | and | result |
//! |---|---|---|
//! | not by a majority | a follower reaches a majority without the leader | that follower is elected |
//! | by a majority, but not by the stalled follower | another node can serve | the follower gets no lease |
//! | otherwise | | nothing changes |
//!
//! A stall alone changes nothing, because slow disks and overload cause stalls too. A leader that cannot
//! commit still renews leases, but its successor could not, so it must not give way on suspicion. The new
//! leader reaches a majority, so it does not give way in turn.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use raft::eraftpb::{Message, MessageType};
use sbc_proto::cluster::v1 as pb;

use super::lease::STALLED;
use super::log::members;
use super::peer_stamp::LINK_PROBE;
use super::{RaftNode, Time};
use crate::types::NodeId;

/// A follower is stalled after this time without progress. The leader appends an entry every second.
pub(super) const STALLED_AFTER: Duration = Duration::from_secs(2);
/// Larger than a jumbo frame.
const PROBE_BYTES: usize = 10_000;
/// A link has failed once this many probes are unanswered. They take [`PROBES_WITHIN`], or a longer lease.
/// Counting probes instead of time keeps a process that was suspended from blaming its links.
const PROBES: u32 = 8;
const PROBES_WITHIN: Duration = Duration::from_secs(2);
/// The probes that may be under way on a link that works.
const PROBES_IN_FLIGHT: u32 = 2;
/// The election timeouts for which a leader that has given way does not stand. Its log is the longest.
const ABSTAINS_FOR: u32 = 4;

#[derive(Default)]
pub(super) struct Stalls {
    /// As a follower: set from a stall until there is progress and the leader answers probes.
    is_stalled: bool,
    leader_since: Time,
    /// Whether the leader is of a release that reads reports and answers probes.
    has_probing_leader: bool,
    /// The last applied proposal of this node, and the time since which a later one has been waiting.
    session_mark: (u64, Time),
    /// Empty unless this node is probing.
    links: BTreeMap<NodeId, Link>,
    probe_at: Time,
    /// The reports of the peers that are probing, with the time of their arrival.
    reports: BTreeMap<NodeId, (pb::LinkReport, Time)>,
    abstains_until: Time,
}

#[derive(Default)]
struct Link {
    has_answered: bool,
    unanswered: u32,
}

impl Stalls {
    pub(super) fn note_new_leader(&mut self, now: Time) {
        self.leader_since = now;
        self.reports.clear();
        self.links.clear();
    }

    /// Whether a peer has reported that it is stalled.
    pub(super) fn is_peer_stalled(&self, peer: NodeId) -> bool {
        self.reports.get(&peer).is_some_and(|(report, _)| report.is_stalled)
    }

    pub(super) fn abstains(&self, now: Time) -> bool {
        now < self.abstains_until
    }

    /// A link that is neither reached nor missed is still being tested.
    fn reaches(&self, peer: NodeId) -> bool {
        let link = self.links.get(&peer);
        link.is_some_and(|link| link.has_answered && link.unanswered <= PROBES_IN_FLIGHT)
    }

    fn misses(&self, peer: NodeId) -> bool {
        self.links.get(&peer).is_some_and(|link| link.unanswered > PROBES)
    }
}

fn is_from_leader(message: &Message) -> bool {
    matches!(message.get_msg_type(), MessageType::MsgHeartbeat | MessageType::MsgAppend)
}

impl RaftNode {
    /// Must be called on every tick.
    pub(super) fn watch_progress(&mut self) {
        let window = PROBES_WITHIN.max(self.config.lease);
        let now = self.now;
        self.stalls.reports.retain(|_, (_, heard_at)| now < *heard_at + window);
        self.update_own_stall();
        if !self.must_probe() {
            self.stalls.links.clear();
            return;
        }
        if now < self.stalls.probe_at {
            return;
        }
        self.stalls.probe_at = now + window / PROBES;
        let peers: BTreeSet<NodeId> =
            members(&self.conf).filter(|id| *id != self.config.id).collect();
        self.stalls.links.retain(|id, _| peers.contains(id));
        for peer in peers {
            let link = self.stalls.links.entry(peer).or_default();
            link.unanswered = link.unanswered.saturating_add(1);
            self.ask_peer(peer, LINK_PROBE, vec![0; PROBE_BYTES]);
        }
        self.give_way_if_cut_off();
    }

    fn update_own_stall(&mut self) {
        let done = self.session.done_seq();
        if self.session.len() == 0 || self.stalls.session_mark.0 != done {
            self.stalls.session_mark = (done, self.now);
        }
        let Some(leader) = self.leader else { return };
        if self.is_leader() || !self.stalls.has_probing_leader {
            self.stalls.is_stalled = false;
            return;
        }
        let advanced_at = self.applied_at.min(self.stalls.session_mark.1);
        let is_waiting = self.now > advanced_at.max(self.stalls.leader_since) + STALLED_AFTER;
        if is_waiting || self.stalls.abstains(self.now) {
            self.stalls.is_stalled = true;
        } else if self.stalls.reaches(leader) {
            self.stalls.is_stalled = false;
        }
    }

    fn must_probe(&self) -> bool {
        if self.is_leader() {
            return self.stalls.reports.values().any(|(report, _)| report.is_stalled);
        }
        // A follower that is not stalled may be the only one whose log is long enough to lead.
        let is_successor_needed = self.report_of_leader().is_some_and(|it| !it.reaches_majority);
        self.leader.is_some() && (self.stalls.is_stalled || is_successor_needed)
    }

    fn report_of_leader(&self) -> Option<pb::LinkReport> {
        self.stalls.reports.get(&self.leader?).map(|(report, _)| *report)
    }

    /// A node whose disk hangs does not answer, because it could not help to commit.
    pub(super) fn take_probe(&mut self, from: NodeId, probe: &Message) {
        if !probe.reject {
            if !self.is_disk_hung() {
                self.answer_peer(probe);
            }
        } else if let Some(link) = self.stalls.links.get_mut(&from) {
            *link = Link { has_answered: true, unanswered: 0 };
        }
    }

    pub(super) fn link_report(&self, to: NodeId) -> Option<pb::LinkReport> {
        let stalls = &self.stalls;
        if stalls.links.is_empty() && !stalls.is_stalled {
            return None;
        }
        let has_majority = self.is_majority(|id| Some(id) != self.leader && stalls.reaches(id));
        Some(pb::LinkReport {
            is_stalled: stalls.is_stalled,
            reaches_majority: has_majority && self.can_stand() && !self.is_disk_hung(),
            misses_receiver: self.is_leader() && stalls.misses(to),
            last_index: self.raft.raft.raft_log.last_index(),
        })
    }

    pub(super) fn note_link_report(
        &mut self,
        from: NodeId,
        message: &Message,
        report: Option<pb::LinkReport>,
    ) {
        self.stalls.has_probing_leader |= is_from_leader(message);
        let Some(report) = report else {
            self.stalls.reports.remove(&from);
            return;
        };
        let is_first = self.stalls.reports.insert(from, (report, self.now)).is_none();
        // The earlier probes may have gone to a node that was down.
        if is_first && self.is_leader() {
            self.stalls.links.entry(from).and_modify(|link| link.unanswered = 0);
        }
    }

    pub(super) fn note_earlier_release(&mut self, from: NodeId, message: &Message) {
        self.stalls.has_probing_leader &= !is_from_leader(message);
        self.stalls.reports.remove(&from);
    }

    /// Whether this node and the voters that `counts` selects are a majority.
    fn is_majority(&self, counts: impl Fn(NodeId) -> bool) -> bool {
        [&self.conf.voters, &self.conf.voters_outgoing].into_iter().all(|voters| {
            let ids = voters.iter().map(|id| NodeId(*id));
            let count = ids.filter(|id| *id == self.config.id || counts(*id)).count();
            voters.is_empty() || 2 * count > voters.len()
        })
    }

    /// As a leader whose entries reach no majority: lets the best follower that reaches one start an
    /// election. An ordinary transfer would wait for that follower to get the whole log.
    fn give_way_if_cut_off(&mut self) {
        if !self.is_leader() || self.is_majority(|id| !self.stalls.misses(id)) {
            return;
        }
        let able = self.stalls.reports.iter().filter(|(_, (report, _))| report.reaches_majority);
        let best = able.max_by_key(|(id, (report, _))| (report.last_index, self.is_node(**id)));
        let Some((&successor, _)) = best else { return };
        tracing::warn!(
            heir = %successor,
            "large messages of this leader reach no majority, so another member takes over: check \
             the MTU of the cluster's network"
        );
        self.stalls.abstains_until = self.now + 2 * ABSTAINS_FOR * self.half_election_timeout();
        let (from, term) = (self.config.id.0, self.raft.raft.term);
        let mut command = Message { from, to: successor.0, term, ..Message::default() };
        command.set_msg_type(MessageType::MsgTimeoutNow);
        self.transmit(&command);
    }

    /// As a leader: whether a stalled follower gets no lease, so that another node takes over from it.
    /// Once it is down, it stays down until it answers a probe, also under a new leader.
    pub(super) fn withholds_lease(&self, node: NodeId) -> bool {
        let stalls = &self.stalls;
        if !stalls.is_peer_stalled(node) || stalls.reaches(node) {
            return false;
        }
        let tables = self.tables.read();
        let others = tables.nodes().filter(|(id, row)| *id != node && row.is_eligible());
        let mut others = others.map(|(id, _)| id);
        if !tables.node(node).is_some_and(|row| row.state.is_live()) {
            return others.next().is_some();
        }
        let has_successor = others.any(|id| id == self.config.id || stalls.reaches(id));
        let can_commit =
            self.is_majority(|id| stalls.reaches(id)) && self.now < self.applied_at + STALLED_AFTER;
        stalls.misses(node) && has_successor && can_commit
    }

    /// As a follower: whether its link to the leader is in doubt. It then goes on renewing its lease
    /// without the latest entries, because only the leader knows whether another node could take over.
    pub(super) fn awaits_link_verdict(&self) -> bool {
        self.stalls.is_stalled && self.leader.is_some_and(|leader| !self.stalls.reaches(leader))
    }

    /// The peers that this node hears, but with which it cannot exchange large messages.
    pub(super) fn blocked_peers(&self) -> BTreeSet<NodeId> {
        if self.is_leader() {
            let heard = self.stalls.reports.keys().copied();
            return heard.filter(|id| self.stalls.misses(*id)).collect();
        }
        let is_missed = self.report_of_leader().is_some_and(|report| report.misses_receiver);
        if is_missed { self.leader.into_iter().collect() } else { BTreeSet::new() }
    }

    /// Whether this node has applied nothing for [`STALLED`], although its lease is still being renewed.
    pub(super) fn is_log_stalled(&self) -> bool {
        let is_renewed = self.lease.until() + STALLED_AFTER > self.now + self.config.lease;
        let is_old = self.now > self.applied_at.max(self.stalls.leader_since) + STALLED;
        self.leader.is_some() && is_renewed && is_old
    }
}
