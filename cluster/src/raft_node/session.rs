//! This node's own proposals. They are numbered, sent in order, sent again after a change of
//! leader, and answered when they are applied or time out.
//!
//! A proposal that has timed out is still retried for a while: its call continues unreplicated, and
//! is replicated a little later. Writes of bindings end with the lease instead. The phone may go to
//! another node then, and the tables could not tell that the late write is the older one.
//! Commands that take a node out of service or move its calls end with their timeout, because the
//! operator who is told of the failure does not expect them to take effect half a minute later.

mod entries;
mod repeats;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

use prost::Message as _;
use raft::eraftpb::{Entry, Message, MessageType};
use sbc_base::backoff::Backoff;
use sbc_proto::cluster::v1 as pb;
use sbc_proto::cluster::v1::command::Op;

use self::repeats::SessionForecast;
use super::stall::STALLED_AFTER;
use super::{Committed, Output, ProposeError, RaftNode, Time};
use crate::state::Origin;
use crate::types::{CommandResult, DialogKey, NodeId, Rejection};

/// Identifies the caller that waits for an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct ReplyId(pub(crate) u64);

/// The time for which a proposal is still retried after it has timed out.
const GIVE_UP: Duration = Duration::from_secs(30);
/// Sent proposals are sent again if none is applied for this long.
const RESEND: Duration = Duration::from_millis(300);
const BATCH_BYTES_MAX: usize = 256 * 1024;

pub(super) struct Session {
    pending: BTreeMap<u64, Pending>,
    /// The next deadline of each pending proposal: first for its answer, then for giving it up.
    deadlines: BTreeSet<(Time, u64)>,
    /// The last pending write or delete of each dialog.
    last_of_dialog: HashMap<DialogKey, u64>,
    /// Proposals up to this sequence number are not sent as patches, because one of them has missed.
    whole_until: u64,
    removals: Vec<Removal>,
    next_seq: u64,
    /// Sequence number of the last proposal known to be applied.
    done: u64,
    /// Proposals up to this sequence number were sent.
    sent: u64,
    in_flight: usize,
    progress_at: Time,
    backoff: Duration,
    /// On a leader whose proposals have stalled: the last index of its log at that time.
    stalled_at: Option<u64>,
    /// On a leader whose log has stalled: how far the sessions of all nodes are in that log.
    forecast: SessionForecast,
}

struct Pending {
    reply: Option<ReplyId>,
    /// The time at which an answer is due.
    due: Time,
    command: pb::Command,
    epoch: u64,
    bytes: usize,
    /// The write or delete of the same dialog that was pending when this one was proposed.
    follows: Option<u64>,
}

impl Pending {
    fn deadline(&self) -> Time {
        if self.reply.is_some() { self.due } else { self.due + GIVE_UP }
    }
}

/// An applied removal of a node. It is answered only once the node no longer counts in majorities.
struct Removal {
    node: NodeId,
    reply: ReplyId,
    committed: Committed,
    due: Time,
}

impl Session {
    /// The calls whose writes wait for their answer.
    pub(super) fn dialogs(&self) -> BTreeSet<DialogKey> {
        self.pending.values().filter_map(|it| dialog_of(&it.command)).map(|(key, _)| key).collect()
    }

    pub(super) fn new() -> Self {
        Session {
            pending: BTreeMap::new(),
            deadlines: BTreeSet::new(),
            last_of_dialog: HashMap::new(),
            whole_until: 0,
            removals: Vec::new(),
            next_seq: 1,
            done: 0,
            sent: 0,
            in_flight: 0,
            progress_at: Time::ZERO,
            backoff: RESEND,
            stalled_at: None,
            forecast: SessionForecast::default(),
        }
    }

    pub(super) fn len(&self) -> usize {
        self.pending.len()
    }

    /// The sequence number of the last proposal that is known to be applied.
    pub(super) fn done_seq(&self) -> u64 {
        self.done
    }

    /// The sequence number of the latest proposal; 0 before the first.
    pub(super) fn last_seq(&self) -> u64 {
        self.next_seq - 1
    }

    pub(super) fn resend_all(&mut self) {
        self.sent = 0;
        self.in_flight = 0;
        self.stalled_at = None;
    }

    /// The leader hears this node again. New proposals must not wait behind those that were lost.
    pub(super) fn resume(&mut self) {
        self.backoff = RESEND;
        self.resend_all();
    }

    fn insert(&mut self, seq: u64, mut pending: Pending) {
        if let Some(key) = row_of(&pending.command) {
            pending.follows = self.last_of_dialog.insert(key, seq);
        }
        self.deadlines.insert((pending.deadline(), seq));
        self.pending.insert(seq, pending);
    }

    fn remove(&mut self, seq: u64) -> Option<Pending> {
        let pending = self.pending.remove(&seq)?;
        self.deadlines.remove(&(pending.deadline(), seq));
        if let Some(key) = row_of(&pending.command)
            && self.last_of_dialog.get(&key) == Some(&seq)
        {
            self.last_of_dialog.remove(&key);
        }
        Some(pending)
    }

    /// Takes the id that a proposal's answer is for. The proposal stays, and is retried until it is given up.
    fn take_reply(&mut self, seq: u64) -> Option<ReplyId> {
        let pending = self.pending.get_mut(&seq)?;
        self.deadlines.remove(&(pending.deadline(), seq));
        let reply = pending.reply.take();
        self.deadlines.insert((pending.deadline(), seq));
        reply
    }

    fn remove_where(&mut self, is_chosen: impl Fn(u64, &Pending) -> bool) -> Vec<Pending> {
        let chosen = self.pending.iter().filter(|(seq, pending)| is_chosen(**seq, pending));
        let chosen: Vec<u64> = chosen.map(|(seq, _)| *seq).collect();
        chosen.into_iter().filter_map(|seq| self.remove(seq)).collect()
    }
}

impl RaftNode {
    pub(super) fn propose(&mut self, id: ReplyId, command: pb::Command, timeout: Duration) {
        if self.session.pending.len() >= self.config.pending_max {
            self.reply(Some(id), Err(ProposeError::Overloaded));
            return;
        }
        if self.lease.is_lost() && writes_binding(&command) {
            self.reply(Some(id), Err(ProposeError::NoQuorum));
            return;
        }
        let bytes = command.encoded_len();
        let refused = match bytes > BATCH_BYTES_MAX {
            true => Some(Rejection::Malformed),
            false => self.is_fenced(&command).then_some(Rejection::Fenced),
        };
        if let Some(why) = refused {
            let outcome = CommandResult::Rejected(why);
            self.reply(Some(id), Ok(Committed { index: 0, outcome }));
            return;
        }
        let epoch = {
            let tables = self.tables.read();
            tables.node(self.config.id).map_or(0, |node| node.epoch)
        };
        let seq = self.session.next_seq;
        self.session.next_seq += 1;
        if let Some(Op::ReleaseAddresses(op)) = &command.op
            && op.node == self.config.id.0
        {
            self.fence.note_release(seq, op.group);
        }
        let reply = Some(id);
        let due = self.now + timeout;
        self.gather.note(self.now);
        self.session.insert(seq, Pending { reply, due, command, epoch, bytes, follows: None });
    }

    /// Drops the pending writes of bindings, at the end of the lease.
    pub(super) fn give_up_bindings(&mut self) {
        let writes = self.session.remove_where(|_, pending| writes_binding(&pending.command));
        if writes.is_empty() {
            return;
        }
        // Proposals that were sent name the dropped ones as their predecessors.
        self.session.resend_all();
        for pending in writes {
            self.reply(pending.reply, Err(ProposeError::NoQuorum));
        }
    }

    /// Whether the command writes a call that went to another node or is about to.
    fn is_fenced(&mut self, command: &pb::Command) -> bool {
        let Some((key, group)) = dialog_of(command) else { return false };
        let pending = &self.session.pending;
        self.fence.covers(self.now, &key, group, |seq| pending.contains_key(&seq))
    }

    /// Sends `entries` of other nodes and the proposals of this one, in as few Raft messages as they
    /// fit into.
    pub(super) fn send_proposals(&mut self, mut entries: Vec<Entry>) {
        let (last, count) = self.add_unsent(&mut entries);
        if entries.is_empty() || !self.step_proposals(entries) {
            return;
        }
        if count > 0 {
            self.lease.note_proposed(self.now);
            if self.session.in_flight == 0 {
                self.session.progress_at = self.now;
            }
            self.session.sent = last;
            self.session.in_flight += count;
        }
    }

    /// Sends the pending proposals again without patches, if the patch that has missed is this node's.
    pub(super) fn note_missed_patch(&mut self, origin: Option<Origin>) {
        let own = origin.filter(|it| (it.node, it.boot) == (self.config.id, self.config.boot));
        if own.is_some_and(|origin| origin.seq > self.session.whole_until) {
            self.session.whole_until = self.session.last_seq();
            self.session.resend_all();
        }
    }

    /// Hands entries to raft-rs, which appends them or forwards them to the leader. False if it did
    /// not take all of them. All are then sent again; the sessions ignore duplicates.
    fn step_proposals(&mut self, mut entries: Vec<Entry>) -> bool {
        self.drop_repeats(&mut entries);
        let mut batch = Vec::new();
        let mut bytes = 0;
        let mut taken = true;
        for entry in entries {
            bytes += entry.data.len();
            batch.push(entry);
            if bytes >= BATCH_BYTES_MAX {
                taken &= self.step_batch(std::mem::take(&mut batch));
                bytes = 0;
            }
        }
        if !batch.is_empty() {
            taken &= self.step_batch(batch);
        }
        taken
    }

    fn step_batch(&mut self, entries: Vec<Entry>) -> bool {
        let mut message = Message::default();
        message.set_msg_type(MessageType::MsgPropose);
        message.from = self.config.id.0;
        message.set_entries(entries.into());
        self.raft.step(message).is_ok()
    }

    /// Proposes a write of the cluster itself. Such writes have no session and may safely be
    /// repeated.
    pub(super) fn propose_system(&mut self, op: pb::command::Op) -> bool {
        self.propose_system_batch([op])
    }

    /// Proposes several such writes in one message, so that they are adjacent in the log.
    pub(super) fn propose_system_batch(&mut self, ops: impl IntoIterator<Item = Op>) -> bool {
        let version = self.format();
        let entry = |op| {
            let command = Some(pb::Command { op: Some(op) });
            let proposal = pb::Proposal { version, command, ..pb::Proposal::default() };
            Entry { data: proposal.encode_to_vec().into(), ..Entry::default() }
        };
        self.step_batch(ops.into_iter().map(entry).collect())
    }

    pub(super) fn answer(&mut self, index: u64, origin: Origin, outcome: Option<CommandResult>) {
        if origin.node != self.config.id || origin.boot != self.config.boot {
            return;
        }
        // A duplicate has been answered before, and an out-of-order entry will be sent again.
        let Some(outcome) = outcome else {
            return;
        };
        let session = &mut self.session;
        session.done = session.done.max(origin.seq);
        session.progress_at = self.now;
        session.backoff = RESEND;
        session.stalled_at = None;
        if let Some(pending) = session.remove(origin.seq) {
            session.in_flight = session.in_flight.saturating_sub(1);
            let committed = Committed { index, outcome };
            match (&pending.command.op, pending.reply) {
                (Some(Op::RemoveNode(op)), Some(reply)) if outcome.is_applied() => {
                    let node = NodeId(op.id);
                    session.removals.push(Removal { node, reply, committed, due: pending.due });
                    self.answer_removals();
                }
                (_, reply) => self.reply(reply, Ok(committed)),
            }
        }
    }

    /// Answers a removal once the new membership is on disk, so that the removed node counts in no
    /// majority even after this node restarts. The caller may switch the removed node off as soon
    /// as it gets this answer.
    pub(super) fn answer_removals(&mut self) {
        let written = !self.conf_changed && self.conf_writing.is_none();
        let on_disk = written && self.installing.is_none();
        for removal in std::mem::take(&mut self.session.removals) {
            let reply = Some(removal.reply);
            if on_disk && !self.is_member(removal.node) {
                self.reply(reply, Ok(removal.committed));
            } else if removal.due <= self.now {
                self.reply(reply, Err(ProposeError::Timeout));
            } else {
                self.session.removals.push(removal);
            }
        }
    }

    /// Answers the proposals that a snapshot covers, and returns the calls that they wrote. The
    /// session says that they were applied, but not whether they were rejected, so the answer is
    /// `Timeout`.
    pub(super) fn settle_session(&mut self) -> Vec<DialogKey> {
        let (boot, seq) = {
            let tables = self.tables.read();
            tables.session_of(self.config.id)
        };
        if boot != self.config.boot {
            return Vec::new();
        }
        self.session.done = self.session.done.max(seq);
        let mut written = Vec::new();
        for pending in self.session.remove_where(|other, _| other <= seq) {
            written.extend(dialog_of(&pending.command).map(|(key, _)| key));
            self.reply(pending.reply, Err(ProposeError::Timeout));
        }
        self.session.resend_all();
        written
    }

    pub(super) fn expire_proposals(&mut self) {
        self.answer_removals();
        debug_assert_eq!(self.session.deadlines.len(), self.session.pending.len());
        while let Some(&(due, seq)) = self.session.deadlines.first()
            && due <= self.now
        {
            match self.session.take_reply(seq) {
                Some(id) => {
                    self.counters.timeouts += 1;
                    let error = match self.leader {
                        Some(_) => ProposeError::Timeout,
                        None => ProposeError::NoQuorum,
                    };
                    self.reply(Some(id), Err(error));
                    self.withdraw_if_disruptive(seq);
                }
                None => {
                    self.session.remove(seq);
                    self.session.in_flight = self.session.in_flight.saturating_sub(1);
                }
            }
        }
        let stalled = self.session.in_flight > 0
            && self.now.saturating_sub(self.session.progress_at) > self.session.backoff;
        // Copies do not help a leader that cannot commit, and one of an earlier release appends them all.
        let is_log_advancing = self.now < self.applied_at + STALLED_AFTER;
        if stalled && (is_log_advancing || self.is_leader()) && !self.awaits_own_log() {
            self.counters.resent += 1;
            self.session.progress_at = self.now;
            self.session.backoff = Backoff::new(RESEND, RESEND * 8).after(self.session.backoff);
            self.session.resend_all();
        }
    }

    /// Stops retrying a disruptive command that has timed out. A copy that has reached a log may
    /// still be committed.
    fn withdraw_if_disruptive(&mut self, seq: u64) {
        if self.session.pending.get(&seq).is_some_and(|it| is_disruptive(&it.command)) {
            self.session.remove(seq);
            // Proposals that were sent name this one as their predecessor.
            self.session.resend_all();
        }
    }

    /// Stops retrying the copies of a command that have timed out.
    pub(super) fn withdraw(&mut self, command: &pb::Command) {
        let is_copy = |_, it: &Pending| it.reply.is_none() && it.command == *command;
        if !self.session.remove_where(is_copy).is_empty() {
            self.session.resend_all();
        }
    }

    /// Whether the stalled proposals are in this leader's log and not applied yet. They cannot be lost there,
    /// and copies would only add to the load that delays them.
    fn awaits_own_log(&mut self) -> bool {
        let last = self.raft.raft.raft_log.last_index();
        self.is_leader() && self.applied < *self.session.stalled_at.get_or_insert(last)
    }

    fn reply(&mut self, id: Option<ReplyId>, result: Result<Committed, ProposeError>) {
        if let Some(id) = id {
            self.outputs.push_back(Output::Reply { id, result });
        }
    }
}

/// Whether a command takes a node out of service or moves calls away from it.
fn is_disruptive(command: &pb::Command) -> bool {
    matches!(
        command.op,
        Some(Op::Drain(pb::Drain { undo: false, .. }) | Op::MoveAddresses(_) | Op::RemoveNode(_))
    )
}

fn writes_binding(command: &pb::Command) -> bool {
    matches!(command.op, Some(Op::PutBinding(_) | Op::DeleteBinding(_)))
}

/// The call that a command writes, with its address group.
fn dialog_of(command: &pb::Command) -> Option<(DialogKey, u32)> {
    let Some(Op::PutDialog(op)) = &command.op else { return None };
    op.id[..].try_into().ok().map(|key| (DialogKey(key), op.group))
}

/// The call that a command writes or deletes.
fn row_of(command: &pb::Command) -> Option<DialogKey> {
    let (Op::PutDialog(pb::PutDialog { id, .. }) | Op::DeleteDialog(pb::DeleteDialog { id })) =
        command.op.as_ref()?
    else {
        return None;
    };
    id[..].try_into().ok().map(DialogKey)
}
