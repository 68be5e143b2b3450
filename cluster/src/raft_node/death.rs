//! The death of another node's process, which its guardian reports.
//!
//! A notice says that one *run* of a node has ended, and that the addresses in it are off their
//! devices. It says nothing of other runs, so the leader declares the node down at once only if no
//! other run can have a lease:
//!
//! - **From this leader.** It knows the boot number of every request that it has answered.
//! - **From an earlier leader.** The notice names the last term whose leader the run knew. A later run
//!   can have a lease only from that term on, or from the next if the dead run was that leader. A leader
//!   gives leases only after it has committed an entry, so the log shows that there was none between.
//!
//! In all other cases the notice has no effect, and the hand-over delay applies.
//!
//! If the dead run led, the others elect at once. Their pre-votes carry the notice, and each supports
//! only the best candidate that it knows of, itself included. So one of them wins the pre-vote, and it
//! is one whose log is long enough.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use prost::Message as _;
use raft::StateRole;
use raft::eraftpb::{Message, MessageType};
use sbc_proto::cluster::v1::DeathNotice;

use super::lease::SLACK_MAX;
use super::{DEFAULT_HANDOVER, RaftNode, RaftNodeError, Time};
use crate::event::Event;
use crate::types::NodeId;

/// The time for which a notice is kept: longer than messages of the dead run are under way.
const KEPT: Duration = Duration::from_secs(10);
/// The time between the candidacies of two survivors that have not heard from each other.
const STAGGER: Duration = Duration::from_millis(5);

#[derive(Default)]
pub(super) struct Deaths {
    /// The latest notice of each member, with the time of its arrival.
    notices: BTreeMap<NodeId, (DeathNotice, Time)>,
    election: Option<Election>,
    /// As a leader: the term of the last entry of earlier leaders.
    prior_term: u64,
    /// As a leader: the time by which each run, by node and boot number, has lost its addresses.
    runs: BTreeMap<(NodeId, u64), Time>,
}

/// The election that follows the death of a leader. It ends before the usual timeouts start one.
struct Election {
    notice: DeathNotice,
    ends: Time,
    /// `None` once this node has stood or withdrawn.
    stand_at: Option<Time>,
    /// The best candidate so far.
    best: Option<Rank>,
}

/// The term and the index of a candidate's last entry, whether it is a node rather than a witness, and its
/// id. The greater one is the better.
type Rank = (u64, u64, bool, Reverse<u64>);

impl Deaths {
    pub(super) fn deadline(&self) -> Option<Time> {
        self.election.as_ref()?.stand_at
    }

    /// Whether this run of a node is known to be dead.
    fn has_died(&self, node: NodeId, boot: u64) -> bool {
        self.notices.get(&node).is_some_and(|(notice, _)| notice.boot == boot)
    }
}

impl RaftNode {
    pub(super) fn note_death(&mut self, notice: DeathNotice) {
        let node = NodeId(notice.node);
        if node == self.config.id
            || !self.is_member(node)
            || self.deaths.has_died(node, notice.boot)
        {
            return;
        }
        self.event(Event::Died(node));
        let raft = &mut self.raft.raft;
        if raft.lead_transferee == Some(notice.node) {
            // A leader takes no proposals during a transfer.
            raft.abort_leader_transfer();
        }
        if notice.led && notice.term == raft.term && raft.state == StateRole::Follower {
            self.begin_election(notice.clone());
        }
        self.deaths.notices.insert(node, (notice, self.now));
    }

    /// Does what the notices allow by now. True if Raft has something new to do.
    pub(super) fn follow_deaths(&mut self) -> Result<bool, RaftNodeError> {
        if self.deaths.notices.is_empty() {
            return Ok(false);
        }
        let has_acted = self.stand_if_due()? || self.declare_dead_nodes();
        let now = self.now;
        self.deaths.notices.retain(|_, (_, arrived)| now < *arrived + KEPT);
        if self.deaths.notices.is_empty() {
            self.deaths.election = None;
        }
        Ok(has_acted)
    }

    pub(super) fn begin_runs(&mut self) {
        let (log, term) = (&self.raft.raft.raft_log, self.raft.raft.term);
        let mut terms = (0..=log.last_index()).rev().map_while(|index| log.term(index).ok());
        self.deaths.prior_term = terms.find(|other| *other != term).unwrap_or(term);
        self.deaths.runs.clear();
    }

    /// As a leader: notes that a run asks for a lease. False for a late request of a dead one, which
    /// would bring its node up again.
    pub(super) fn admit_run(&mut self, node: NodeId, boot: u64) -> bool {
        if self.deaths.has_died(node, boot) {
            return false;
        }
        let now = self.now;
        let recorded = self.tables.read().handover_of(node);
        let gone_at = now + SLACK_MAX + recorded.max(self.config.handover).max(DEFAULT_HANDOVER);
        self.deaths.runs.retain(|_, gone_at| now < *gone_at);
        let known = self.deaths.runs.entry((node, boot)).or_insert(gone_at);
        *known = gone_at.max(*known);
        true
    }

    fn declare_dead_nodes(&mut self) -> bool {
        // The tables must show all that earlier leaders gave to the node.
        let is_applied = self.raft.store().term_of(self.applied) == Some(self.raft.raft.term);
        if !self.is_leader() || !is_applied {
            return false;
        }
        let notices = self.deaths.notices.values().map(|(notice, _)| notice);
        let dead: Vec<NodeId> = notices
            .filter(|notice| self.is_conclusive(notice))
            .map(|notice| NodeId(notice.node))
            .collect();
        let mut has_proposed = false;
        for node in dead {
            self.deaths.runs.retain(|(other, _), _| *other != node);
            has_proposed |= self.declare_dead(node);
        }
        has_proposed
    }

    /// Whether a notice shows that its node has no address on a device, and no lease to add one.
    fn is_conclusive(&self, notice: &DeathNotice) -> bool {
        let node = NodeId(notice.node);
        let first_term_of_next_run = notice.term.saturating_add(notice.led.into());
        if self.deaths.prior_term >= first_term_of_next_run {
            return false;
        }
        let mut runs = self.deaths.runs.range((node, 0)..=(node, u64::MAX));
        if runs.any(|((_, boot), gone_at)| *boot != notice.boot && self.now < *gone_at) {
            return false;
        }
        // The guardian knows only the addresses of its own run's configuration.
        let tables = self.tables.read();
        let mut held = tables.addresses().filter(|(_, row)| row.holder == Some(node));
        held.all(|(address, _)| notice.removed.iter().any(|removed| removed == address))
    }

    fn begin_election(&mut self, notice: DeathNotice) {
        self.forget_leader();
        let id = self.config.id.0;
        let before = self.conf.voters.iter().filter(|voter| **voter < id && **voter != notice.node);
        let position = u32::try_from(before.count()).unwrap_or(u32::MAX);
        let log = &self.raft.raft.raft_log;
        let own = self.can_stand().then(|| self.rank(id, log.last_term(), log.last_index()));
        self.deaths.election = Some(Election {
            notice,
            ends: self.now + self.half_election_timeout(),
            stand_at: own.map(|_| self.now + STAGGER * position),
            best: own,
        });
    }

    /// Becomes a follower without a leader, which answers candidates. The usual election comes no
    /// later for it: voters of an earlier release wait for that one.
    fn forget_leader(&mut self) {
        let raft = &mut self.raft.raft;
        let elapsed = raft.election_elapsed;
        raft.become_follower(raft.term, raft::INVALID_ID);
        raft.election_elapsed = elapsed;
        self.fix_election_timeout();
    }

    fn rank(&self, id: u64, last_term: u64, last_index: u64) -> Rank {
        (last_term, last_index, self.is_node(NodeId(id)), Reverse(id))
    }

    pub(super) fn can_stand(&self) -> bool {
        self.raft.raft.promotable() && self.installing.is_none() && !self.stands_aside()
    }

    /// The election after a death, while its pre-votes go on.
    fn election(&mut self) -> Option<&mut Election> {
        let (now, term) = (self.now, self.raft.raft.term);
        self.deaths
            .election
            .take_if(|election| now >= election.ends || term != election.notice.term);
        self.deaths.election.as_mut()
    }

    fn stand_if_due(&mut self) -> Result<bool, RaftNodeError> {
        let now = self.now;
        let due = self.election().and_then(|election| election.stand_at.take_if(|at| *at <= now));
        if due.is_none() || !self.can_stand() {
            return Ok(false);
        }
        self.raft.campaign()?;
        self.fix_election_timeout();
        Ok(true)
    }

    /// Adds the notice to an outgoing pre-vote. An earlier release ignores it.
    pub(super) fn add_notice_to_pre_vote(&mut self, message: &mut Message) {
        if message.get_msg_type() == MessageType::MsgRequestPreVote
            && let Some(election) = self.election()
        {
            message.context = election.notice.encode_to_vec().into();
        }
    }

    /// Whether Raft gets a message. Late ones of a dead leader would make this node follow it again.
    pub(super) fn admit_after_death(&mut self, message: &Message) -> bool {
        match message.get_msg_type() {
            MessageType::MsgHeartbeat | MessageType::MsgAppend => {
                let notice = self.deaths.notices.get(&NodeId(message.from));
                !notice.is_some_and(|(notice, _)| notice.led && notice.term == message.term)
            }
            MessageType::MsgRequestPreVote => self.admit_candidate(message),
            _ => true,
        }
    }

    fn admit_candidate(&mut self, pre_vote: &Message) -> bool {
        if pre_vote.context.is_empty() {
            return true;
        }
        let Ok(notice) = DeathNotice::decode(&pre_vote.context[..]) else {
            self.counters.malformed += 1;
            return false;
        };
        self.note_death(notice);
        let now = self.now;
        let rank = Some(self.rank(pre_vote.from, pre_vote.log_term, pre_vote.index));
        let Some(election) = self.election() else { return true };
        if rank < election.best {
            // If this node is the better one, it need not wait for its turn.
            election.stand_at = election.stand_at.map(|_| now);
            return false;
        }
        election.best = rank;
        election.stand_at = None;
        if self.raft.raft.state == StateRole::PreCandidate {
            self.forget_leader();
        }
        true
    }
}
