//! Processes what raft-rs hands out (a `Ready`), always in this order:
//!
//! - send the messages that wait for nothing
//! - install a snapshot
//! - apply committed entries
//! - hand new entries and the hard state to the disk, which writes them in its own time
//! - once they are on disk, send the messages that depend on them

use std::collections::{BTreeMap, BTreeSet};

use protobuf::Message as _;
use raft::eraftpb::{ConfChange, ConfChangeV2, Entry, EntryType, Message, MessageType};
use raft::{Ready, StateRole};

use super::history::History;
use super::{LOG_PER_SNAPSHOT, Output, Persist, RaftNode, RaftNodeError, Unpersisted};
use crate::event::Event;
use crate::state::{Applied, Effect, Position};
use crate::types::{BindingChange, DialogKey, NodeId, Table};

/// The approximate number of commands applied before messages are handled again: one millisecond of
/// work, or a few on a busy machine.
const APPLY_AT_ONCE: u64 = 64;

impl RaftNode {
    /// Returns with [`RaftNode::is_behind`] set if more entries wait than are applied at once.
    pub(super) fn process_ready(&mut self) -> Result<(), RaftNodeError> {
        let until = self.counters.committed + APPLY_AT_ONCE;
        while self.raft.has_ready() {
            let mut ready = self.raft.ready();
            self.note_role();
            let messages = ready.take_messages();
            self.send(messages);
            self.install_snapshot(&ready);
            self.apply(ready.take_committed_entries(), u64::MAX)?;
            self.append(&mut ready);
            self.apply_ahead(until)?;
            for read in ready.take_read_states() {
                self.note_read(read.index, &read.request_ctx);
            }
            self.raft.advance_append_async(ready);
            self.advance_apply();
            self.fix_election_timeout();
            self.send_persisted();
            if self.counters.committed >= until {
                self.is_behind = true;
                return Ok(());
            }
        }
        // Apply the entries left over from the last call. The log is complete only while no `Ready`
        // is pending.
        self.apply_ahead(until)?;
        self.is_behind = self.counters.committed >= until;
        Ok(())
    }

    fn send(&mut self, messages: Vec<Message>) {
        for mut message in messages {
            let is_pre_vote = message.get_msg_type() == MessageType::MsgRequestPreVote;
            if is_pre_vote && self.stalls.abstains(self.now) {
                continue;
            }
            self.add_age_to_vote(&mut message);
            self.add_notice_to_pre_vote(&mut message);
            self.complete_lease_answer(&mut message);
            if let Some(message) = self.feed.pass(self.now, message) {
                self.transmit(&message);
            }
        }
    }

    pub(super) fn transmit(&mut self, message: &Message) {
        let Ok(mut bytes) = message.write_to_bytes() else { return };
        self.stamp(message, &mut bytes);
        let to = NodeId(message.to);
        self.add_peer_stamp(to, &mut bytes);
        let bytes = bytes.into();
        self.outputs.push_back(if message.get_msg_type() == MessageType::MsgSnapshot {
            let index = message.get_snapshot().get_metadata().index;
            Output::SendSnapshot { to, message: bytes, index }
        } else {
            Output::Send { to, bytes }
        });
    }

    fn install_snapshot(&mut self, ready: &Ready) {
        let metadata = ready.snapshot().get_metadata();
        if metadata.index == 0 {
            return;
        }
        let Some((position, mut tables)) = self.incoming.take() else {
            return;
        };
        self.raft.mut_store().install(position.clone());
        self.installing = Some(ready.number());
        let seen = self.seen_index();
        self.history = History::at(&position);
        self.conf = position.conf;
        self.applied = position.index;
        self.owners_since = position.index;
        tables.read_up_to(self.config.format);
        let id = self.config.id;
        // After a failure of the disk, the readers' tables may be newer than the snapshot.
        let removed = match position.index < seen {
            true => Vec::new(),
            false => tables.removed_bindings_of(id, &self.tables().read()),
        };
        let mut owned: Vec<DialogKey> = {
            let mut shared = self.tables.write();
            let owned = shared.dialogs_of(id).map(|(key, _)| *key).collect();
            *shared = *tables;
            owned
        };
        self.share_tables();
        if self.lease.is_resumed() {
            self.report_lost(&owned);
        }
        self.report_rewritten(&owned, seen);
        for (key, last) in removed {
            let change = BindingChange::Deleted;
            self.event(Event::BindingChanged { key, change, last: Some(last) });
        }
        let written = self.settle_session();
        self.report_moved_since_first_write(&written, &owned);
        owned.extend(written);
        {
            let tables = self.tables.read();
            let still = |key: &DialogKey| tables.dialog(key).is_some_and(|row| row.owner == id);
            self.fence.reload(self.now, owned, still);
        }
        self.note_applied();
        self.note_installed();
    }

    /// Reports the calls in `before` that this node no longer owns: another node has taken them
    /// over, or has ended them. Returns the others.
    pub(super) fn report_lost<'a>(
        &mut self,
        before: impl IntoIterator<Item = &'a DialogKey>,
    ) -> BTreeSet<DialogKey> {
        let id = self.config.id;
        let mut kept = BTreeSet::new();
        let mut lost: BTreeMap<NodeId, Vec<DialogKey>> = BTreeMap::new();
        {
            let tables = self.tables.read();
            for key in before {
                let to = tables.dialog(key).map_or(self.leader.unwrap_or(id), |row| row.owner);
                if tables.dialog(key).is_none() || to != id {
                    lost.entry(to).or_default().push(*key);
                } else {
                    kept.insert(*key);
                }
            }
        }
        for (to, dialogs) in lost {
            self.event(Event::DialogsLost { to, dialogs });
        }
        kept
    }

    /// Reports as lost the calls that this node created and another node took over, if the snapshot covers both
    /// steps. Such calls are missing from `owned`, the calls that this node had before the snapshot. A call that
    /// has no row is not reported, because its first write may have been refused.
    pub(super) fn report_moved_since_first_write(
        &mut self,
        written: &[DialogKey],
        owned: &[DialogKey],
    ) {
        let mut new: BTreeSet<&DialogKey> = written.iter().collect();
        for key in owned {
            new.remove(key);
        }
        {
            let tables = self.tables.read();
            new.retain(|key| tables.dialog(key).is_some());
        }
        self.report_lost(new);
    }

    /// The log index up to which this process knows what became of its calls.
    pub(super) fn seen_index(&self) -> u64 {
        self.applied.max(self.lease.carried_until())
    }

    /// Reports the calls that another node has written after the index `seen`, and that have come back.
    /// A snapshot shows neither move, and the process must not go on with its outdated state.
    pub(super) fn report_rewritten(&mut self, owned: &[DialogKey], seen: u64) {
        let id = self.config.id;
        let writing = self.session.dialogs();
        let mut dialogs: Vec<DialogKey> = {
            let tables = self.tables.read();
            let later = tables.dialogs_of(id).filter(|(_, row)| row.index() > seen);
            later.map(|(key, _)| *key).filter(|key| !writing.contains(key)).collect()
        };
        if self.lease.is_resumed() {
            let owned: BTreeSet<&DialogKey> = owned.iter().collect();
            dialogs.retain(|key| owned.contains(key));
        } else {
            dialogs = self.lease.drop_carried(dialogs);
        }
        if !dialogs.is_empty() {
            self.event(Event::DialogsLost { to: self.leader.unwrap_or(id), dialogs });
        }
    }

    fn append(&mut self, ready: &mut Ready) {
        if let Some(hard_state) = ready.hs() {
            self.raft.mut_store().hard_state = hard_state.clone();
        }
        let entries = ready.take_entries();
        self.raft.mut_store().append(&entries);
        let messages = ready.take_persisted_messages();
        let (messages, at_once) = messages.into_iter().partition(waits_for_disk);
        self.send(at_once);
        let index = ready.snapshot().get_metadata().index;
        // A change of the members is in force once the commit index covers it. Without that index
        // on disk a restarted node could count on a member that is gone.
        let conf_changed = std::mem::take(&mut self.conf_changed);
        let written = ready.must_sync() || conf_changed;
        if conf_changed {
            self.conf_writing = Some(ready.number());
        }
        if written {
            let snapshot = (index != 0).then(|| Position {
                index,
                term: ready.snapshot().get_metadata().term,
                conf: ready.snapshot().get_metadata().get_conf_state().clone(),
                ..Position::default()
            });
            self.disk.requested(ready.number());
            self.write(Persist {
                number: ready.number(),
                entries,
                hard_state: self.raft.store().hard_state.clone(),
                snapshot,
            });
        }
        match self.unpersisted.back_mut() {
            // These messages wait for the same write.
            Some(last) if !written => last.messages.extend(messages),
            _ => {
                let number = ready.number();
                self.unpersisted.push_back(Unpersisted { number, messages, written });
            }
        }
    }

    /// Notifies raft-rs that the entries it handed out are applied. An installed snapshot counts as
    /// applied only once it is on disk.
    fn advance_apply(&mut self) {
        if self.installing.is_none() {
            self.raft.advance_apply();
        }
    }

    /// Sends the messages that no longer wait for a write.
    fn send_persisted(&mut self) {
        let mut last = None;
        while self.unpersisted.front().is_some_and(|item| !item.written) {
            if let Some(item) = self.unpersisted.pop_front() {
                last = Some(item.number);
                self.send(item.messages);
            }
        }
        if let Some(number) = last {
            self.raft.on_persist_ready(number);
            if self.installing.is_some_and(|installing| installing <= number) {
                self.installing = None;
                self.advance_apply();
            }
        }
    }

    pub(super) fn persisted(&mut self, number: u64) {
        self.disk.written(number);
        for item in &mut self.unpersisted {
            if item.number <= number {
                item.written = false;
            }
        }
        if self.conf_writing.is_some_and(|writing| writing <= number) {
            self.conf_writing = None;
            self.answer_removals();
        }
        self.send_persisted();
    }

    /// Applies committed entries without waiting for this node's own disk.
    ///
    /// raft-rs hands out entries only once they are durable here as well; [`RaftNode::apply`] then
    /// skips those that were applied already. Changes of the membership are left to raft-rs.
    fn apply_ahead(&mut self, until: u64) -> Result<(), RaftNodeError> {
        let commands_max = until.saturating_sub(self.counters.committed);
        let committed = self.raft.raft.raft_log.committed.min(self.applied + commands_max);
        if self.installing.is_some() || committed <= self.applied {
            return Ok(());
        }
        let entries = self.raft.store().normal_between(self.applied, committed);
        self.apply(entries, commands_max)
    }

    /// Stops after the entry with which the number of commands reaches `commands_max`.
    fn apply(&mut self, mut entries: Vec<Entry>, commands_max: u64) -> Result<(), RaftNodeError> {
        entries.retain(|entry| entry.index > self.applied);
        if entries.is_empty() {
            return Ok(());
        }
        self.applied_at = self.now;
        let mut results = Vec::new();
        {
            let tables = std::sync::Arc::clone(&self.tables);
            let mut tables = tables.write();
            for entry in entries {
                if results.len() as u64 >= commands_max {
                    break;
                }
                self.applied = entry.index;
                self.history.note_term(entry.index, entry.term);
                match entry.get_entry_type() {
                    EntryType::EntryNormal if entry.data.is_empty() => tables.note_election(),
                    EntryType::EntryNormal => {
                        let clock_ms = tables.clock_ms();
                        results.extend(tables.apply(entry.index, entry.data.clone())?);
                        if tables.clock_ms() != clock_ms {
                            self.history.note_clock(&entry);
                        }
                    }
                    EntryType::EntryConfChange | EntryType::EntryConfChangeV2 => {
                        self.apply_conf_change(&entry);
                    }
                }
            }
        }
        self.share_tables();
        // Report calls that moved to other nodes before granting a lease that waited for these
        // entries.
        for applied in results {
            self.note_result(applied);
        }
        self.note_applied();
        Ok(())
    }

    fn apply_conf_change(&mut self, entry: &Entry) {
        let change = if entry.get_entry_type() == EntryType::EntryConfChange {
            let mut change = ConfChange::default();
            change.merge_from_bytes(&entry.data).map(|()| self.raft.apply_conf_change(&change))
        } else {
            let mut change = ConfChangeV2::default();
            change.merge_from_bytes(&entry.data).map(|()| self.raft.apply_conf_change(&change))
        };
        // A membership change that does not fit the current members is ignored, on every node
        // alike.
        if let Ok(Ok(conf)) = change {
            self.conf = conf;
            self.conf_changed = true;
            self.leadership.note_members();
            self.event(Event::MembersChanged);
            self.step_down_without_vote();
        }
    }

    /// Gives up the leadership if this node is no longer a voter. It may have been elected after its
    /// removal or demotion was written and before that was applied. raft-rs would leave it in its
    /// role, and if a single voter is left, confirm its leases without asking that voter.
    fn step_down_without_vote(&mut self) {
        if !self.raft.raft.promotable() {
            self.step_down();
        }
    }

    /// Gives up the leadership. An election finds the next leader.
    pub(super) fn step_down(&mut self) {
        let raft = &mut self.raft.raft;
        if raft.state == StateRole::Leader {
            raft.become_follower(raft.term, raft::INVALID_ID);
            self.fix_election_timeout();
        }
    }

    fn note_result(&mut self, applied: Applied) {
        let index = applied.index;
        self.counters.committed += 1;
        if let Some(origin) = applied.origin {
            self.answer(index, origin, applied.outcome);
        }
        for effect in applied.effects {
            if effect.changes_owners() {
                self.owners_since = index;
            }
            match effect {
                Effect::Moved { from, to, dialogs } => self.note_moved(index, from, to, dialogs),
                Effect::Addresses => {
                    self.check_lease();
                    self.note_addresses();
                    self.event(Event::TableChanged(Table::Addresses));
                }
                Effect::Nodes => {
                    self.note_nodes();
                    self.event(Event::TableChanged(Table::Nodes));
                }
                Effect::Versions => self.event(Event::TableChanged(Table::Versions)),
                Effect::Setting(key) => {
                    if super::handover::is_record(&key) {
                        // A node must see a change of its record before its next lease.
                        self.owners_since = index;
                        self.handovers.note_change(self.now);
                    }
                    if crate::state::is_drain_mark(&key) {
                        self.reports.note_mark();
                    }
                    self.event(Event::SettingChanged(key));
                }
                Effect::Ban { key, added } => self.event(Event::BanChanged { key, added }),
                // The former core has reported it, and the contact may have registered again since.
                Effect::Binding { .. } if index <= self.lease.carried_until() => {}
                Effect::Binding { key, change, last } => {
                    self.event(Event::BindingChanged { key, change, last });
                }
                Effect::PatchMissed => self.note_missed_patch(applied.origin),
            }
        }
    }

    pub(super) fn note_moved(
        &mut self,
        index: u64,
        from: NodeId,
        to: NodeId,
        dialogs: Vec<DialogKey>,
    ) {
        let id = self.config.id;
        self.fence.note_moved(self.now, id, (from, to), &dialogs);
        // Moves before the first lease are not reported one by one: the first lease reports all
        // calls of this node together. But a carried call that leaves may be back by then, so its loss
        // is reported now. That holds for every call that leaves, because the process may have one whose
        // first write it has not seen applied.
        if !self.lease.is_resumed() {
            let is_new_process = self.lease.carried_until() == 0;
            if from == id && !is_new_process && index > self.lease.carried_until() {
                self.lease.drop_carried(dialogs.clone());
                self.event(Event::DialogsLost { to, dialogs });
            }
            return;
        }
        if to == id {
            self.event(Event::AdoptDialogs { from, dialogs });
        } else if from == id {
            self.event(Event::DialogsLost { to, dialogs });
        }
    }

    /// A snapshot does not list individual changes, so readers must read the tables again.
    fn note_installed(&mut self) {
        self.handovers.note_change(self.now);
        self.check_lease();
        self.note_nodes();
        self.event(Event::Reloaded);
    }

    fn note_role(&mut self) {
        let soft = self.raft.raft.soft_state();
        let leader = crate::state::node_id(soft.leader_id);
        let term = self.raft.raft.term;
        if soft.raft_state != self.role {
            self.role = soft.raft_state;
            if self.role == StateRole::Leader {
                self.begin_leadership();
            }
        }
        if leader != self.leader || term != self.term {
            let changed = leader != self.leader;
            self.leader = leader;
            self.term = term;
            self.session.resend_all();
            self.stalls.note_new_leader(self.now);
            if changed {
                self.event(Event::LeaderChanged { leader, term });
            }
        }
    }

    pub(super) fn consider_snapshot(&mut self) {
        if self.now < self.next_snapshot {
            return;
        }
        let grown = self.raft.store().bytes().saturating_sub(self.snapshot_base_bytes);
        if self.raft.store().take_wanted() || grown >= self.snapshot_after_bytes {
            self.take_snapshot();
        }
    }

    pub(super) fn take_snapshot(&mut self) {
        if self.applied > self.raft.store().snapshot_index() {
            self.renew_snapshot();
        }
    }

    /// The entries after the snapshot that have been handed to the disk.
    pub(crate) fn stored_entries(&self) -> Vec<Entry> {
        self.raft.store().after_snapshot()
    }

    /// Takes a snapshot even if the last one has the same index, as its file may be damaged.
    pub(crate) fn renew_snapshot(&mut self) {
        if self.taking_snapshot || self.applied == 0 {
            return;
        }
        let Some(term) = self.raft.store().term_of(self.applied) else {
            return;
        };
        let terms = self.history.terms();
        let position = Position { index: self.applied, term, conf: self.conf.clone(), terms };
        let rows = self.tables.read().freeze();
        self.taking_snapshot = true;
        self.outputs.push_back(Output::TakeSnapshot { rows, position });
    }

    pub(super) fn snapshot_taken(&mut self, position: Position, bytes: u64) {
        // Ignore a snapshot that was begun before the disk failed.
        if !std::mem::take(&mut self.taking_snapshot) || position.index > self.applied {
            return;
        }
        let keep = self.config.keep_log_bytes;
        // Keep the entries that raft-rs regards as unapplied: it reads them before an election.
        let applied = self.raft.raft.raft_log.applied;
        let entries = self.raft.mut_store().compact(position, keep, applied);
        let snapshot = self.raft.store().snapshot_index();
        // Entries written while the snapshot was being written count towards the next one.
        self.snapshot_base_bytes = self.raft.store().bytes().min(keep);
        self.snapshot_after_bytes = self.config.snapshot_log_bytes.max(LOG_PER_SNAPSHOT * bytes);
        self.outputs.push_back(Output::Compact { snapshot, entries });
    }
}

/// Whether a follower may send this message only once its latest entries and votes are on disk.
///
/// An answer to a heartbeat claims nothing about the log. It says only that this node has voted in
/// no later term, and a vote is on disk before it leaves. A refusal, or a request to the leader,
/// claims nothing at all.
fn waits_for_disk(message: &Message) -> bool {
    match message.get_msg_type() {
        MessageType::MsgHeartbeatResponse
        | MessageType::MsgReadIndex
        | MessageType::MsgPropose
        | MessageType::MsgTransferLeader => false,
        MessageType::MsgAppendResponse => !message.reject,
        _ => true,
    }
}
