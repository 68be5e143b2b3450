//! One Raft node without clock, disk or network.
//!
//! Call order: [`RaftNode::handle`] for each input, [`RaftNode::flush`] once, then
//! [`RaftNode::poll`] until it is empty. [`RaftNode::deadline`] says when to call `handle` again.
//! The same inputs at the same times give the same outputs.
//!
//! - `ready.rs`: processes what raft-rs hands out (a `Ready`), in one fixed order
//! - `gather.rs`: batches proposals under load
//! - `feed.rs`: decides when a leader's entries go to each follower
//! - `session.rs`: this node's own proposals and their answers; `session/entries.rs` makes their entries
//! - `fence.rs`: calls that this node may no longer write
//! - `late_binding.rs`: a leader fences the late writes of bindings
//! - `lease.rs`: the lease, and the floating addresses that depend on it
//! - `renewal.rs`: the entries that the renewal of a lease waits for
//! - `earlier_leases.rs`: a new leader's knowledge of earlier leases, from its votes
//! - `handover.rs`: the hand-over delay of each node
//! - `death.rs`: a takeover and an election without delay, when a guardian reports a death
//! - `outdated.rs`: detects a disk that was set back to an earlier state
//! - `history.rs`, `divergence.rs`: detect members whose committed logs differ, and keep them apart
//! - `stall.rs`: handles links that lose large messages
//! - `peer_stamp.rs`: the stamp and the queries that those two need
//! - `disk.rs`: handles a hang of this node's disk
//! - `leadership.rs`: the duties of a leader
//! - `conditions.rs`: the nodes' reports of their condition, and the drains that follow from them
//! - `witness.rs`: a witness leads only while no node can
//! - `votes.rs`: a member that stops gives up its vote, if the others would lose the majority
//! - `time.rs`: the cluster's clock, and the wall clocks of the members
//! - `missed_time.rs`: rows expire in time although the clock has missed a part of an outage
//! - `log.rs`: the log as raft-rs reads it
//! - `urgent.rs`: the messages that overtake all others
//!
//! raft-rs panics on states that it considers impossible. The caller of the core catches that.

mod commit_index;
mod conditions;
mod death;
mod disk;
mod divergence;
mod earlier_leases;
mod feed;
mod fence;
mod gather;
mod handover;
mod history;
mod late_binding;
mod leadership;
mod lease;
mod log;
mod missed_time;
mod outdated;
mod peer_stamp;
mod ready;
mod renewal;
mod session;
mod stall;
mod status;
#[cfg(test)]
pub(crate) mod tests;
mod time;
mod urgent;
mod votes;
mod witness;

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::RwLock;
use protobuf::Message as _;
use raft::eraftpb::{ConfState, Entry, HardState, Message, MessageType};
use raft::{RawNode, SnapshotStatus, StateRole};
use sbc_proto::cluster::v1 as pb;

use crate::event::Event;
use crate::state::{Frozen, Position, Tables, UnsupportedVersion};
use crate::types::{CommandResult, NodeId};

pub(crate) use handover::DEFAULT_HANDOVER;
pub(crate) use leadership::REMOVAL_NOTICE;
pub(crate) use lease::LeaseCell;
pub(crate) use session::ReplyId;
pub use status::RaftNodeStatus;
pub(crate) use urgent::is_urgent;

use death::Deaths;
use disk::Disk;
use earlier_leases::EarlierLeases;
use feed::Feed;
use fence::Fence;
pub(crate) use gather::BATCHES_FROM;
use gather::Gather;
use handover::Handovers;
use history::History;
use leadership::Leadership;
use lease::Lease;
use log::MirrorLog;
use outdated::Outdated;
use session::Session;
use time::Timekeeper;

/// Time since a fixed moment, on a clock that never goes back and runs on while the machine is
/// suspended.
pub(crate) type Time = Duration;

/// The most writes that may wait for the disk. A follower that has more takes no new entries.
const WRITES_MAX: usize = 4_096;

/// Time between a snapshot that could not be written and the next one.
const SNAPSHOT_AGAIN: Duration = Duration::from_secs(5);

/// The log grows to this many times the size of the last snapshot before the next one, so that snapshots
/// stay a fixed share of what is written.
pub(crate) const LOG_PER_SNAPSHOT: u64 = 2;

/// Settings of the core.
#[derive(Clone, Debug)]
pub(crate) struct RaftNodeConfig {
    pub(crate) id: NodeId,
    /// Number of this start of the node. It ends the sessions of earlier starts.
    pub(crate) boot: u64,
    /// The highest format version that this build reads.
    pub(crate) format: u32,
    pub(crate) tick: Duration,
    pub(crate) heartbeat_ticks: usize,
    pub(crate) election_ticks: usize,
    pub(crate) lease: Duration,
    pub(crate) handover: Duration,
    /// The time for which all nodes must have been up before this node, as a leader, balances the
    /// address groups. `None` if it never does.
    pub(crate) balance_after: Option<Duration>,
    /// The wall clock at [`Time`] zero, in Unix milliseconds, until [`RaftNode::set_wall_origin`].
    pub(crate) wall_origin_ms: i64,
    /// The least growth of the log between two snapshots.
    pub(crate) snapshot_log_bytes: u64,
    /// Log kept behind a snapshot, so that a follower that is slightly behind needs no snapshot.
    pub(crate) keep_log_bytes: u64,
    /// The most proposals that may wait.
    pub(crate) pending_max: usize,
    /// [`BATCHES_FROM`], or less in a simulation, whose loads are small. Not 0.
    pub(crate) batches_from: u32,
}

/// The state read from disk at start.
pub(crate) struct Recovered {
    pub(crate) tables: Tables,
    /// Position of the snapshot that `tables` was read from; index 0 on a node that joins.
    pub(crate) snapshot: Position,
    pub(crate) hard_state: HardState,
    pub(crate) entries: Vec<Entry>,
}

/// An input of the core.
pub(crate) enum Input {
    /// The time of [`RaftNode::deadline`] has come.
    Tick,
    /// A Raft message of an authenticated peer.
    Message {
        from: NodeId,
        bytes: Bytes,
    },
    /// A snapshot of a leader, checked and on disk, with the Raft message that offered it.
    Snapshot {
        from: NodeId,
        message: Bytes,
        tables: Box<Tables>,
        position: Position,
    },
    /// Writes up to this number are durable.
    Persisted(u64),
    /// The snapshot requested by [`Output::TakeSnapshot`] is on disk.
    SnapshotTaken {
        position: Position,
        bytes: u64,
    },
    /// That snapshot could not be written.
    SnapshotFailed,
    /// The result of sending a snapshot to a peer.
    SnapshotSent {
        to: NodeId,
        ok: bool,
    },
    /// A message to this peer could not be delivered.
    Unreachable(NodeId),
    /// The notice of a member's guardian.
    Death(pb::DeathNotice),
    Propose {
        id: ReplyId,
        command: pb::Command,
        timeout: Duration,
    },
    /// Stop retrying this command, whose author was told that it has timed out.
    Withdraw(pb::Command),
    TransferLeader(NodeId),
    TakeSnapshot,
}

/// A task for the caller. Tasks are carried out in their order.
pub(crate) enum Output {
    Send {
        to: NodeId,
        bytes: Bytes,
    },
    /// Send the snapshot at `index` on a stream of its own, with `message` to offer it.
    SendSnapshot {
        to: NodeId,
        message: Bytes,
        index: u64,
    },
    Persist(Persist),
    TakeSnapshot {
        rows: Frozen,
        position: Position,
    },
    /// The log continues from this snapshot; entries up to `entries` are no longer needed.
    Compact {
        snapshot: u64,
        entries: u64,
    },
    Reply {
        id: ReplyId,
        result: Result<Committed, ProposeError>,
    },
    Event(Event),
}

/// One atomic, durable write, answered by [`Input::Persisted`].
pub(crate) struct Persist {
    pub(crate) number: u64,
    /// They replace all entries from the index of the first one on.
    pub(crate) entries: Vec<Entry>,
    pub(crate) hard_state: HardState,
    /// A leader's snapshot that was installed: the log before it is void.
    pub(crate) snapshot: Option<Position>,
}

/// A committed command: a majority has it on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Committed {
    /// Its log index.
    pub index: u64,
    pub outcome: CommandResult,
}

/// The reason why a command is not known to be committed. Except for `Overloaded` it may still be
/// committed later.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    #[error("the command was not committed in time")]
    Timeout,
    #[error("no leader is known: there is no quorum")]
    NoQuorum,
    #[error("too many commands are waiting")]
    Overloaded,
    #[error("the cluster node has stopped")]
    Stopped,
}

/// An error after which the core cannot go on.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RaftNodeError {
    #[error("raft: {0}")]
    Raft(#[from] raft::Error),
    #[error(transparent)]
    Unsupported(#[from] UnsupportedVersion),
    #[error(
        "the data directory is an earlier state of this node ({0}): empty it and join the cluster \
         again"
    )]
    Outdated(#[from] Outdated),
}

pub(crate) struct RaftNode {
    config: RaftNodeConfig,
    raft: RawNode<MirrorLog>,
    tables: Arc<RwLock<Tables>>,
    /// The tables that the readers keep until [`RaftNode::share_tables`].
    former_tables: Option<Arc<RwLock<Tables>>>,
    conf: ConfState,
    /// The witnesses in the tables.
    witnesses: BTreeSet<NodeId>,
    witness_pause: Option<witness::Pause>,
    /// As a leading witness: the highest index that a node had stored at the previous call of `hand_back`.
    furthest_node_log: u64,
    /// The commit index must be written to disk because the membership changed.
    conf_changed: bool,
    /// Number of the write with that index, until it is on disk.
    conf_writing: Option<u64>,
    last_write: Option<commit_index::LastWrite>,
    applied: u64,
    /// The time at which entries were last applied.
    applied_at: Time,
    /// The index after which no entry has changed the owner of addresses or calls, or the state of
    /// a node.
    owners_since: u64,
    lookahead: renewal::Lookahead,
    history: History,
    divergence: divergence::Divergence,
    stalls: stall::Stalls,
    /// Whether more committed entries are waiting than one batch applies.
    is_behind: bool,
    now: Time,
    next_tick: Time,
    outputs: VecDeque<Output>,
    /// Messages that may leave only once the writes that they depend on are on disk.
    unpersisted: VecDeque<Unpersisted>,
    /// The snapshot whose message raft-rs is processing.
    incoming: Option<(Position, Box<Tables>)>,
    /// Number of the `Ready` that installed a snapshot, until that is on disk.
    installing: Option<u64>,
    /// A snapshot is being written. No second one starts meanwhile.
    taking_snapshot: bool,
    /// The time at which the core may next take a snapshot by itself.
    next_snapshot: Time,
    /// Log bytes that do not count towards the next snapshot.
    snapshot_base_bytes: u64,
    /// The growth of the log at which the next snapshot is due.
    snapshot_after_bytes: u64,
    leader: Option<NodeId>,
    term: u64,
    role: StateRole,
    session: Session,
    gather: Gather,
    feed: Feed,
    fence: Fence,
    lease: Lease,
    disk: Disk,
    earlier_leases: EarlierLeases,
    leadership: Leadership,
    reports: conditions::Reports,
    deaths: Deaths,
    time: Timekeeper,
    /// The time at which this build next announces the format version that it reads.
    announce_at: Time,
    handovers: Handovers,
    counters: Counters,
}

struct Unpersisted {
    number: u64,
    messages: Vec<Message>,
    /// Whether a disk write for this item is still outstanding. If not, the item is done as soon as
    /// the earlier items are.
    written: bool,
}

/// Counters since the node's start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// Messages that did not decode or claimed another sender.
    pub malformed: u64,
    /// Messages that raft-rs refused (unknown peer, wrong kind).
    pub refused: u64,
    pub committed: u64,
    pub timeouts: u64,
    pub resent: u64,
    pub lease_lapses: u64,
    /// The greatest age that a lease had, or would have had, at its next confirmation.
    pub lease_age_max: Duration,
}

impl RaftNode {
    pub(crate) fn new(
        config: RaftNodeConfig,
        recovered: Recovered,
        lease: LeaseCell,
        now: Time,
    ) -> Result<Self, RaftNodeError> {
        let raft_config = raft::Config {
            id: config.id.0,
            election_tick: config.election_ticks,
            heartbeat_tick: config.heartbeat_ticks,
            min_election_tick: config.election_ticks,
            max_election_tick: witness::election_ticks(config.election_ticks) + 1,
            applied: recovered.snapshot.index,
            max_size_per_msg: 256 * 1024,
            max_inflight_msgs: 256,
            check_quorum: true,
            pre_vote: true,
            max_uncommitted_size: 64 * 1024 * 1024,
            max_committed_size_per_ready: 16 * 1024,
            ..raft::Config::default()
        };
        let applied = recovered.snapshot.index;
        let conf = recovered.snapshot.conf.clone();
        let mut hard_state = recovered.hard_state;
        // The commit index on disk may be stale, as a change of it alone is written late.
        // Everything in a snapshot was committed.
        hard_state.commit = hard_state.commit.max(applied);
        hard_state.term = hard_state.term.max(recovered.snapshot.term);
        let history = History::at(&recovered.snapshot);
        let log = MirrorLog::new(recovered.snapshot, hard_state, recovered.entries);
        let mut tables = recovered.tables;
        tables.read_up_to(config.format);
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let raft = RawNode::new(&raft_config, log, &logger)?;
        let mut core = RaftNode {
            session: Session::new(),
            gather: Gather::new(config.batches_from),
            feed: Feed::default(),
            fence: Fence::default(),
            lease: Lease::new(lease),
            disk: Disk::new(),
            earlier_leases: EarlierLeases::new(now),
            leadership: Leadership::default(),
            reports: conditions::Reports::default(),
            deaths: Deaths::default(),
            time: Timekeeper::new(config.wall_origin_ms),
            announce_at: Time::ZERO,
            handovers: Handovers::new(now),
            next_tick: now + config.tick,
            term: raft.raft.term,
            raft,
            tables: Arc::new(RwLock::new(tables)),
            former_tables: None,
            conf,
            witnesses: BTreeSet::new(),
            witness_pause: None,
            furthest_node_log: 0,
            conf_changed: false,
            conf_writing: None,
            last_write: None,
            applied,
            applied_at: now,
            owners_since: applied,
            lookahead: renewal::Lookahead::default(),
            history,
            divergence: divergence::Divergence::default(),
            stalls: stall::Stalls::default(),
            is_behind: false,
            now,
            outputs: VecDeque::new(),
            unpersisted: VecDeque::new(),
            incoming: None,
            installing: None,
            taking_snapshot: false,
            next_snapshot: now,
            snapshot_base_bytes: 0,
            snapshot_after_bytes: config.snapshot_log_bytes,
            leader: None,
            role: StateRole::Follower,
            counters: Counters::default(),
            config,
        };
        core.fix_election_timeout();
        if core.raft.raft.prs().is_singleton() && core.raft.raft.promotable() {
            core.raft.campaign()?;
        }
        core.process_ready()?;
        while core.is_behind {
            core.process_ready()?;
        }
        core.note_nodes();
        Ok(core)
    }

    /// Continues from a core whose disk had failed, in the same process. Readers keep their reference
    /// to the tables, and calls that the process still carries are not handed to it again.
    pub(crate) fn continue_from(&mut self, former: &RaftNode) {
        let shared = former.tables();
        let carried = shared.read().dialogs_of(self.config.id).map(|(key, _)| *key).collect();
        self.lease.carries(carried, former.seen_index());
        if self.applied <= former.seen_index() {
            // The former core has reported all changes that this one has just read from the log.
            self.outputs.retain(|it| !matches!(it, Output::Event(Event::BindingChanged { .. })));
        }
        self.former_tables = Some(shared);
        self.share_tables();
    }

    /// Gives the readers this core's tables, once these have all that the former core had applied. The
    /// disk may lack its last entries, and readers would take their rows for deleted.
    fn share_tables(&mut self) {
        let has_caught_up = self.applied >= self.lease.carried_until();
        let Some(shared) = self.former_tables.take_if(|_| has_caught_up) else { return };
        std::mem::swap(&mut *shared.write(), &mut *self.tables.write());
        self.tables = shared;
        self.event(Event::Reloaded);
    }

    /// The tables, for readers on other threads. Only the core writes them.
    pub(crate) fn tables(&self) -> Arc<RwLock<Tables>> {
        Arc::clone(self.former_tables.as_ref().unwrap_or(&self.tables))
    }

    pub(crate) fn handle(&mut self, now: Time, input: Input) -> Result<(), RaftNodeError> {
        self.disk.advance(now.saturating_sub(self.now));
        self.note_pause(now);
        self.now = self.now.max(now);
        // Check the lease first: it may have expired while the node was suspended.
        self.follow_lease();
        self.confirm_as_leader();
        self.begin_clock();
        match input {
            Input::Tick => {}
            Input::Message { from, bytes } => self.take_message(from, &bytes)?,
            Input::Snapshot { from, message, tables, position } => {
                self.incoming = Some((position, tables));
                self.take_message(from, &message)?;
                self.process_ready()?;
                self.incoming = None;
            }
            Input::Persisted(number) => self.persisted(number),
            Input::SnapshotTaken { position, bytes } => self.snapshot_taken(position, bytes),
            Input::SnapshotFailed => {
                self.taking_snapshot = false;
                self.next_snapshot = self.now + SNAPSHOT_AGAIN;
            }
            Input::SnapshotSent { to, ok } => {
                let status = if ok { SnapshotStatus::Finish } else { SnapshotStatus::Failure };
                self.raft.report_snapshot(to.0, status);
            }
            Input::Unreachable(peer) => self.raft.report_unreachable(peer.0),
            Input::Death(notice) => self.note_death(notice),
            Input::Propose { id, command, timeout } => self.propose(id, command, timeout),
            Input::Withdraw(command) => self.withdraw(&command),
            Input::TransferLeader(to) => self.raft.transfer_leader(to.0),
            Input::TakeSnapshot => self.take_snapshot(),
        }
        self.run_ticks();
        Ok(())
    }

    /// Processes the results of several [`RaftNode::handle`] calls together: one write, one message per
    /// peer. Call it before draining [`RaftNode::poll`].
    pub(crate) fn flush(&mut self) -> Result<(), RaftNodeError> {
        self.send_gathered();
        self.fix_election_timeout();
        self.process_ready()?;
        if self.follow_deaths()? {
            self.process_ready()?;
        }
        for message in self.due_appends() {
            self.transmit(&message);
        }
        self.check_session()
    }

    pub(crate) fn poll(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    pub(crate) fn deadline(&self) -> Time {
        if self.is_behind {
            return self.now;
        }
        let soon = [
            self.lease.expires(),
            self.lease.next_fast_renewal(self.now),
            self.leadership.check_at(),
            self.deaths.deadline(),
            self.gathers_until(),
            self.feed.deadline(),
        ];
        soon.into_iter().flatten().fold(self.next_tick, Time::min)
    }

    fn half_election_timeout(&self) -> Duration {
        self.config.tick * u32::try_from(self.config.election_ticks / 2).unwrap_or(u32::MAX)
    }

    fn run_ticks(&mut self) {
        // A short election timeout must not run out just because this node did not run.
        let ticks_max = match self.has_short_handover() {
            true => self.config.heartbeat_ticks,
            false => 2 * self.config.election_ticks,
        };
        let mut ticks = 0;
        while self.next_tick <= self.now {
            self.next_tick += self.config.tick;
            ticks += 1;
            // After a long sleep the missed ticks are skipped.
            if ticks > ticks_max {
                self.next_tick = self.now + self.config.tick;
            }
            // Before an election raft-rs reads its unapplied entries. They are missing until the
            // installed snapshot counts as applied, so do not tick until then.
            if self.installing.is_none() {
                self.raft.tick();
            }
            self.fix_election_timeout();
        }
        if ticks > 0 {
            self.check_disk();
            self.watch_progress();
            self.repeat_comparisons();
            self.end_pause();
            self.renew_lease();
            self.announce_format();
            self.announce_handover();
            self.review_own_condition();
            self.expire_proposals();
            self.lead();
            self.expire_former_rows();
            self.consider_snapshot();
            self.write_commit_index();
            return;
        }
        // A node that waits for a fresh confirmation renews its lease more often than once a tick.
        if self.lease.next_fast_renewal(self.now).is_some() {
            self.renew_lease();
        }
        if self.leadership.check_at().is_some_and(|at| at <= self.now) {
            self.lead();
        }
    }

    fn take_message(&mut self, from: NodeId, bytes: &[u8]) -> Result<(), RaftNodeError> {
        let mut message = Message::default();
        if message.merge_from_bytes(bytes).is_err() {
            self.counters.malformed += 1;
            return Ok(());
        }
        let kind = message.get_msg_type();
        // Followers forward proposals and reads of other nodes. Every other message must come from
        // its sender.
        let forwarded = matches!(kind, MessageType::MsgPropose | MessageType::MsgReadIndex);
        if message.to != self.config.id.0 || (message.from != from.0 && !forwarded) {
            self.counters.malformed += 1;
            return Ok(());
        }
        if !self.screen_message(from, &message, bytes) {
            return Ok(());
        }
        self.check_heartbeat(&message)?;
        self.read_stamp(&message, bytes);
        // raft-rs would keep the stamps, and send them on with a message that it forwards.
        message.unknown_fields = protobuf::UnknownFields::new();
        self.step_message(from, message);
        Ok(())
    }

    fn step_message(&mut self, from: NodeId, message: Message) {
        let kind = message.get_msg_type();
        if !self.admit_after_death(&message) {
            return;
        }
        if kind == MessageType::MsgReadIndex && !self.admit_read(&message) {
            return;
        }
        if kind == MessageType::MsgSnapshot && self.incoming.is_none() {
            self.counters.malformed += 1;
            return;
        }
        if kind == MessageType::MsgAppend && self.is_disk_behind() {
            // Raft treats the message as lost. The leader sends it again until the disk has caught
            // up.
            return;
        }
        if kind == MessageType::MsgTimeoutNow && (self.installing.is_some() || self.stands_aside())
        {
            // This node cannot stand for election now. The present leader goes on leading.
            self.counters.refused += 1;
            return;
        }
        if kind == MessageType::MsgPropose && self.is_leader() {
            self.take_proposals(from, message);
            return;
        }
        if kind == MessageType::MsgRequestPreVote {
            self.judge_candidate(&message);
        }
        self.note_vote(&message);
        let slack = self.note_request(&message.context);
        if self.raft.step(message).is_err() {
            self.counters.refused += 1;
        }
        self.confirm_as_follower(from, kind, slack);
        self.fix_election_timeout();
    }

    /// Whether too many writes or bytes wait for the disk.
    fn is_disk_behind(&self) -> bool {
        let bytes = self.raft.store().bytes();
        match self.disk.pending() {
            0 => false,
            writes => writes > WRITES_MAX || bytes > 4 * self.snapshot_after_bytes,
        }
    }

    /// Sets the election timeout from this node's position among the voters.
    ///
    /// raft-rs would draw it at random. A fixed one makes a run repeatable and keeps two voters
    /// from starting an election at the same time: with one of three nodes dead, a split vote would
    /// cost another timeout. The position rotates with the term, so that a voter that cannot win is
    /// not always the first. A witness comes after all nodes.
    fn fix_election_timeout(&mut self) {
        if self.is_witness() {
            let ticks = witness::election_ticks(self.config.election_ticks);
            return self.raft.raft.set_randomized_election_timeout(ticks);
        }
        let voters = self.conf.voters.len().max(1);
        let before = self.conf.voters.iter().filter(|id| **id < self.config.id.0).count();
        let term = usize::try_from(self.raft.raft.term % voters as u64).unwrap_or(0);
        let position = (before + term) % voters;
        let span = (self.config.election_ticks / 2).max(1);
        // Voters ignore vote requests for one base timeout after their last contact with the
        // leader. Two more ticks make sure that this time is over.
        let extra = (2 + position * span.saturating_sub(2) / voters).min(span - 1);
        self.raft.raft.set_randomized_election_timeout(self.config.election_ticks + extra);
    }

    /// Whether a node counts in majorities, or will once it has caught up.
    pub(crate) fn is_member(&self, node: NodeId) -> bool {
        log::members(&self.conf).any(|id| id == node)
    }

    /// Nodes that were removed from the nodes table but still count in majorities. They must keep
    /// running until they no longer count, or the others may never have a majority again.
    pub(crate) fn leaving(&self) -> BTreeSet<NodeId> {
        // The channel compares the result with the tables of the readers.
        let tables = self.tables();
        let tables = tables.read();
        if tables.members().next().is_none() {
            return BTreeSet::new();
        }
        log::members(&self.conf).filter(|id| tables.node(*id).is_none()).collect()
    }

    fn is_leader(&self) -> bool {
        self.raft.raft.state == StateRole::Leader
    }

    fn event(&mut self, event: Event) {
        self.outputs.push_back(Output::Event(event));
    }

    /// The term in which this node leads.
    #[cfg(test)]
    pub(crate) fn leads_in_term(&self) -> Option<u64> {
        self.is_leader().then_some(self.raft.raft.term)
    }

    pub(crate) fn applied(&self) -> u64 {
        self.applied
    }

    /// Bytes of log, proposals pending, outputs and messages waiting.
    #[cfg(test)]
    pub(crate) fn sizes(&self) -> (u64, usize, usize) {
        let waiting = self.unpersisted.len() + self.outputs.len();
        (self.raft.store().bytes(), self.session.len(), waiting)
    }

    pub(crate) fn counters(&self) -> Counters {
        self.counters
    }
}
