//! Decides which node writes the CDR of a replicated call, so that there is one, whatever fails.
//!
//! ```text
//! hold the CDR in an item ─▶ delete the dialog ─▶ write, sync, copy ─▶ release the item
//!                                   │ result unknown     ▲ no node has it
//!                                   └──▶ search the files of all nodes
//! ```
//!
//! The node whose delete finds the dialog writes the CDR. If the dialog has moved to another node, that
//! node sees the item, drops the call and takes the same steps with the CDR from the item.
//!
//! An end that is not final ends no call in another process, not even in the next one on this node. That
//! process goes by the record, and the end counts only once the dialog has gone. It never counts if another
//! node has had the call since, even if the call then comes back.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use bytes::Bytes;
use sbc_cluster::{CommandResult, ProposeError};
use sbc_contract::call_id::CallId;

use super::held::HeldCdr;

/// The most proposals without an answer, so that a backlog leaves room for the writes of new calls.
const PROPOSALS_MAX: usize = 2_048;
/// The most CDRs that this node holds in the replicated state. Further calls keep their dialogs.
const HELD_MAX: usize = 65_536;
/// The most calls of one search.
const SEARCH_MAX: usize = 16_384;
/// A CDR that the cluster does not hold after this time is noted on the node's own disk.
const NOTE_AFTER: Duration = Duration::from_millis(200);
/// The time for which a node in doubt waits for another one that holds a CDR of the same call. Of two
/// such nodes one waits twice as long, and then finds the CDR of the other.
const PATIENCE: Duration = Duration::from_secs(30);
/// The longest time for which a CDR waits for nodes that may have all its copies, and the pause between
/// the searches.
const ABSENT_PATIENCE: Duration = Duration::from_secs(120);
const SEARCH_AGAIN: Duration = Duration::from_secs(2);
/// The time after which the CDRs of a removed node are inherited, unless it has joined again.
const INHERIT_AFTER: Duration = Duration::from_secs(60);
/// The longest wait for the CDR of an overruled end. A CDR can come late because it waits for the relay.
const OVERRULED_FOR: Duration = Duration::from_secs(10);

/// A call that has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct End {
    pub(super) call: CallId,
    /// The CDR with its line end; empty if the node writes no CDRs.
    pub(super) line: Bytes,
    /// Whether the call is over for its peers. If not, a node that has taken it over carries it on.
    pub(super) is_final: bool,
    pub(super) doubt: Doubt,
}

/// The cases in which the result of the delete does not say whether the call has a CDR.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Doubt {
    Never,
    /// If the dialog is missing: it may never have been committed, or this node may have deleted it.
    WithoutDialog,
    /// Even if the dialog is there: it may come from a restored copy of the tables.
    Always,
    /// Like `Always`, and the CDR may be on a disk that is lost, with a copy on any other node.
    LostDisk,
}

/// The node that owns the dialog of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DialogOwner {
    ThisNode,
    OtherNode,
    Nobody,
}

/// The replicated state as this node sees it.
pub(super) trait Replica {
    fn has_lease(&self) -> bool;
    fn owner(&self, call: CallId) -> DialogOwner;
    /// In the order of their calls.
    fn held(&self) -> Vec<HeldCdr>;
    fn held_by(&self, call: CallId, holder: u64) -> Option<HeldCdr>;
    /// The [holders](HeldCdr::holder) that are members, if this node is the one that inherits from
    /// all others.
    fn members_if_successor(&self) -> Option<Vec<u64>>;
}

/// A write to the replicated state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Proposal {
    Hold(HeldCdr),
    DeleteDialog,
    /// Takes the CDR out of the items of this holder.
    Release(u64),
}

/// A command of the [`Ledger`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Output {
    /// Answered once by [`Ledger::answered`].
    Propose(CallId, Proposal),
    /// The call must not be adopted until [`Output::Settled`].
    Ended(CallId),
    /// The shards must drop the call, because it has a CDR. After a final end its peers may lack a BYE.
    Forget {
        call: CallId,
        is_final: bool,
    },
    /// Appends a CDR to the file. Marks ascend; [`Ledger::tick`] learns which are safe.
    Write {
        call: CallId,
        line: Bytes,
        mark: u64,
    },
    /// Looks for these CDRs in the files of all nodes. Answered once by [`Ledger::searched`].
    Search(Vec<Bytes>),
    /// Keeps an end on this node's disk, for [`Ledger::restore`].
    Note(End),
    /// The note of a call is no longer needed.
    Unnote(CallId),
    /// This node does not write the CDR, because it exists or another node writes it.
    Elsewhere(CallId),
    Settled(CallId),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// The CDR of a removed node may be in a member's file. This node would then only release its item.
    Unseen,
    Looking,
    /// The CDR is not in the replicated state yet.
    New,
    Holding,
    /// The CDR of a removed node is held under this node's name too, and the former item goes.
    Inheriting,
    /// The dialog has to go, and may be with another node.
    Held,
    Deleting,
    /// The dialog is gone, and the call may have a CDR.
    InDoubt {
        since: Instant,
    },
    Searching,
    Written {
        mark: u64,
    },
    /// The item has to go.
    Done,
    Releasing,
}

#[derive(Debug)]
struct Entry {
    end: End,
    stage: Stage,
    since: Instant,
    /// Whether an item may exist.
    has_item: bool,
    storage: Storage,
    /// Another node has had the call since this end, which is not final.
    is_overruled: bool,
    /// A delete of the dialog has been proposed.
    has_deleted: bool,
    /// The removed node whose item this one comes from.
    inherited_from: Option<u64>,
}

/// A holder that is not a member.
#[derive(Clone, Copy, Debug)]
struct Removed {
    /// The time at which that was noticed.
    since: Instant,
    /// The time for the next look for its CDRs; `None` if the last one has read the files of all members.
    look_at: Option<Instant>,
}

/// The place that keeps a CDR over a restart until it is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Storage {
    Memory,
    Note,
    Item,
}

/// The calls that have ended on this node and are not settled yet.
///
/// Call [`Ledger::tick`] a few times a second, and drain [`Ledger::poll`] after each run of inputs.
#[derive(Debug)]
pub(super) struct Ledger {
    /// This node as a [holder](HeldCdr::holder).
    holder: u64,
    entries: BTreeMap<CallId, Entry>,
    /// The notes of an earlier run that are not final, while this node may carry their calls on.
    tentative: BTreeMap<CallId, End>,
    /// Calls whose end was overruled before its CDR came, each with that time.
    overruled: BTreeMap<CallId, Instant>,
    proposals: usize,
    items: usize,
    last_mark: u64,
    is_searching: bool,
    removed: BTreeMap<u64, Removed>,
    outputs: VecDeque<Output>,
}

impl Ledger {
    pub(super) fn new(holder: u64) -> Ledger {
        Ledger {
            holder,
            entries: BTreeMap::new(),
            tentative: BTreeMap::new(),
            overruled: BTreeMap::new(),
            proposals: 0,
            items: 0,
            last_mark: 0,
            is_searching: false,
            removed: BTreeMap::new(),
            outputs: VecDeque::new(),
        }
    }

    pub(super) fn poll(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// The number of calls that are not settled.
    pub(super) fn unsettled(&self) -> usize {
        self.entries.len()
    }

    /// The number of CDRs that only this node knows, although they are no longer new.
    pub(super) fn noted(&self) -> usize {
        self.entries.values().filter(|entry| entry.storage == Storage::Note).count()
    }

    /// The time at which the oldest call that is not settled ended.
    pub(super) fn oldest(&self) -> Option<Instant> {
        self.entries.values().map(|entry| entry.since).min()
    }

    /// Takes an end that an earlier run has noted.
    pub(super) fn restore(&mut self, now: Instant, end: End) {
        if end.is_final {
            self.take_note(now, end);
        } else {
            self.tentative.insert(end.call, end);
        }
    }

    fn take_note(&mut self, now: Instant, end: End) {
        let End { call, is_final, .. } = end;
        if let Some(entry) = self.insert(now, End { doubt: Doubt::Always, ..end }) {
            entry.storage = Storage::Note;
            self.outputs.push_back(Output::Forget { call, is_final });
        } else {
            self.outputs.push_back(Output::Unnote(call));
        }
    }

    /// A call has ended on this node.
    pub(super) fn ended(&mut self, now: Instant, replica: &impl Replica, end: End) {
        let call = end.call;
        if self.tentative.remove(&call).is_some() {
            self.outputs.push_back(Output::Unnote(call));
        }
        self.insert(now, self.join_earlier_end(replica, end));
        if self.overruled.remove(&call).is_some() {
            self.overruled(now, replica, call);
        }
        if replica.has_lease() {
            self.advance(replica, call);
        } else {
            self.note(call);
        }
    }

    /// Another node has had the call since its end here.
    pub(super) fn overruled(&mut self, now: Instant, replica: &impl Replica, call: CallId) {
        let Some(entry) = self.entries.get_mut(&call) else {
            self.overruled.insert(call, now);
            return;
        };
        // If this node's own delete has removed the dialog, no other node will write the CDR.
        let may_be_deleted = entry.has_deleted
            || entry.end.doubt == Doubt::LostDisk
            || replica.owner(call) == DialogOwner::Nobody;
        match entry.stage {
            _ if entry.end.is_final || may_be_deleted => {}
            Stage::New if !entry.has_item => {
                self.outputs.push_back(Output::Elsewhere(call));
                self.settle(call);
            }
            Stage::New | Stage::Held => self.leave_to_others(replica, call),
            _ => entry.is_overruled = true,
        }
    }

    /// Takes the result of the proposal for a call.
    pub(super) fn answered(
        &mut self,
        now: Instant,
        replica: &impl Replica,
        call: CallId,
        result: Result<CommandResult, ProposeError>,
    ) {
        self.proposals = self.proposals.saturating_sub(1);
        let Some(entry) = self.entries.get_mut(&call) else { return };
        // After an error the next tick tries again.
        match (entry.stage, result) {
            (Stage::Holding, Ok(result)) => self.on_held(replica, call, result.is_applied()),
            (Stage::Holding, Err(_)) => entry.stage = Stage::New,
            // An item that stays is inherited again, and its CDR is found then.
            (Stage::Inheriting, _) => self.enter(replica, call, Stage::Held),
            (Stage::Deleting, Ok(CommandResult::Done { changed })) => {
                self.on_deleted(now, replica, call, changed);
            }
            (Stage::Deleting, Ok(_) | Err(ProposeError::Overloaded)) => entry.stage = Stage::Held,
            (Stage::Deleting, Err(_)) => {
                entry.end.doubt = entry.end.doubt.max(Doubt::WithoutDialog);
                entry.stage = Stage::Held;
            }
            (Stage::Releasing, Ok(_)) => self.settle(call),
            (Stage::Releasing, Err(_)) => entry.stage = Stage::Done,
            (
                Stage::Unseen
                | Stage::Looking
                | Stage::New
                | Stage::Held
                | Stage::InDoubt { .. }
                | Stage::Searching
                | Stage::Written { .. }
                | Stage::Done,
                _,
            ) => debug_assert!(false, "an answer for {call}, which has no proposal"),
        }
    }

    /// Takes the result of the search: the calls that have a CDR, in ascending order. The files of
    /// `unread` members were not read.
    pub(super) fn searched(
        &mut self,
        now: Instant,
        replica: &impl Replica,
        found: &[CallId],
        unread: usize,
    ) {
        self.is_searching = false;
        let may_wait = |entry: &Entry| {
            let disks = if entry.end.doubt == Doubt::LostDisk { 1 } else { 2 };
            unread >= disks && now < entry.since + ABSENT_PATIENCE
        };
        for call in self.calls_where(|it| matches!(it.stage, Stage::Looking | Stage::Searching)) {
            let Some(entry) = self.entries.get(&call) else { continue };
            if found.binary_search(&call).is_ok() {
                self.leave_to_others(replica, call);
            } else if entry.stage == Stage::Looking {
                if let Some(removed) = entry.inherited_from.and_then(|it| self.removed.get_mut(&it))
                {
                    removed.look_at = (unread > 0).then_some(now + SEARCH_AGAIN);
                }
                self.settle(call);
            } else if may_wait(entry) {
                self.enter(replica, call, Stage::InDoubt { since: now + SEARCH_AGAIN });
            } else {
                self.write(replica, call);
            }
        }
    }

    /// Compares the entries with the replicated state. The CDRs up to `safe_mark` need no item any more.
    pub(super) fn tick(&mut self, now: Instant, replica: &impl Replica, safe_mark: u64) {
        for entry in self.entries.values_mut() {
            if matches!(entry.stage, Stage::Written { mark } if mark <= safe_mark) {
                entry.stage = Stage::Done;
            }
        }
        self.overruled.retain(|_, since| now < *since + OVERRULED_FOR);
        self.note_ended_until(now.checked_sub(NOTE_AFTER).unwrap_or(now));
        if !replica.has_lease() {
            return;
        }
        let is_gone = |call: &CallId, _: &mut End| replica.owner(*call) != DialogOwner::ThisNode;
        let gone: Vec<_> = self.tentative.extract_if(.., is_gone).collect();
        gone.into_iter().for_each(|(_, end)| self.take_note(now, end));
        let held = replica.held();
        self.take_up(now, replica, &held);
        self.inherit(now, replica, &held);
        self.search(now, &held);
        let can_advance =
            |entry: &Entry| matches!(entry.stage, Stage::New | Stage::Held | Stage::Done);
        for call in self.calls_where(can_advance) {
            self.advance(replica, call);
        }
    }

    /// Notes the CDRs that are only in memory, of calls that ended until this time.
    pub(super) fn note_ended_until(&mut self, until: Instant) {
        let is_due = |entry: &Entry| {
            entry.storage == Storage::Memory
                && entry.inherited_from.is_none()
                && entry.since <= until
                && !matches!(entry.stage, Stage::Written { .. } | Stage::Done | Stage::Releasing)
        };
        for call in self.calls_where(is_due) {
            self.note(call);
        }
    }

    fn calls_where(&self, is_wanted: impl Fn(&Entry) -> bool) -> Vec<CallId> {
        self.entries.values().filter(|entry| is_wanted(entry)).map(|entry| entry.end.call).collect()
    }

    /// `None` if the call has ended before: its first end counts.
    fn insert(&mut self, now: Instant, end: End) -> Option<&mut Entry> {
        if self.entries.contains_key(&end.call) {
            return None;
        }
        self.outputs.push_back(Output::Ended(end.call));
        Some(self.entries.entry(end.call).or_insert(Entry {
            end,
            stage: Stage::New,
            since: now,
            has_item: false,
            storage: Storage::Memory,
            is_overruled: false,
            has_deleted: false,
            inherited_from: None,
        }))
    }

    /// Prefers the end that an earlier run has held, unless the call has gone on after it. Either end is
    /// then in doubt, because that run's delete may still be committed.
    fn join_earlier_end(&self, replica: &impl Replica, end: End) -> End {
        match replica.held_by(end.call, self.holder) {
            Some(cdr) if cdr.is_final() => end_of(&cdr, Doubt::LostDisk),
            Some(_) => End { doubt: Doubt::LostDisk, ..end },
            None => end,
        }
    }

    fn note(&mut self, call: CallId) {
        if let Some(entry) = self.entries.get_mut(&call)
            && entry.storage == Storage::Memory
        {
            entry.storage = Storage::Note;
            self.outputs.push_back(Output::Note(entry.end.clone()));
        }
    }

    /// Takes up the items of an earlier run, and those that end a call which this node has taken over.
    fn take_up(&mut self, now: Instant, replica: &impl Replica, held: &[HeldCdr]) {
        for cdr in held {
            if self.entries.contains_key(&cdr.call) {
                continue;
            }
            let is_own = cdr.holder == self.holder;
            let has_call = replica.owner(cdr.call) == DialogOwner::ThisNode;
            let is_due = if has_call { cdr.is_final() } else { is_own };
            if is_due {
                self.insert(now, self.join_earlier_end(replica, end_of(cdr, Doubt::Never)));
                self.outputs.push_back(Output::Forget { call: cdr.call, is_final: cdr.is_final() });
            }
        }
    }

    /// Takes up the items of removed nodes. A node that is only down keeps its own, because its file may
    /// have them already.
    fn inherit(&mut self, now: Instant, replica: &impl Replica, held: &[HeldCdr]) {
        let before = std::mem::take(&mut self.removed);
        let Some(members) = replica.members_if_successor() else { return };
        for cdr in held.iter().filter(|cdr| !members.contains(&cdr.holder)) {
            // The first look is at once, because the nodes with the copies may be replaced next.
            let first = Removed { since: now, look_at: Some(now) };
            let Removed { since, look_at } = before.get(&cdr.holder).copied().unwrap_or(first);
            self.removed
                .insert(cdr.holder, Removed { since, look_at: look_at.filter(|at| now < *at) });
            let inherits = now >= since + INHERIT_AFTER;
            if (inherits || look_at.is_some_and(|at| now >= at))
                && replica.owner(cdr.call) == DialogOwner::Nobody
                && let Some(entry) = self.insert(now, end_of(cdr, Doubt::LostDisk))
            {
                entry.inherited_from = Some(cdr.holder);
                entry.stage = if inherits { Stage::New } else { Stage::Unseen };
            }
        }
    }

    /// Starts a search for the calls in doubt. An item goes only when its CDR is in a file, so a call
    /// without another node's item is either found or has no CDR.
    fn search(&mut self, now: Instant, held: &[HeldCdr]) {
        if self.is_searching {
            return;
        }
        let mut lines = Vec::new();
        for entry in self.entries.values_mut() {
            if entry.stage == Stage::Unseen && lines.len() < SEARCH_MAX {
                entry.stage = Stage::Looking;
                lines.push(entry.end.line.clone());
            }
            let Stage::InDoubt { since } = entry.stage else { continue };
            let first = held.partition_point(|cdr| cdr.call < entry.end.call);
            let call = entry.end.call;
            let of_call = held.iter().skip(first).take_while(|cdr| cdr.call == call);
            // The call has gone on at another node, which knows its true end.
            if !entry.end.is_final
                && let Some(cdr) = of_call.clone().find(|cdr| cdr.is_final())
            {
                entry.end = end_of(cdr, entry.end.doubt);
            }
            let patience = of_call.map(|cdr| match cdr.holder.cmp(&self.holder) {
                std::cmp::Ordering::Equal => Duration::ZERO,
                std::cmp::Ordering::Greater => PATIENCE,
                std::cmp::Ordering::Less => 2 * PATIENCE,
            });
            if now >= since + patience.max().unwrap_or_default() && lines.len() < SEARCH_MAX {
                entry.stage = Stage::Searching;
                lines.push(entry.end.line.clone());
            }
        }
        if !lines.is_empty() {
            self.is_searching = true;
            self.outputs.push_back(Output::Search(lines));
        }
    }

    fn enter(&mut self, replica: &impl Replica, call: CallId, stage: Stage) {
        if let Some(entry) = self.entries.get_mut(&call) {
            entry.stage = stage;
        }
        self.advance(replica, call);
    }

    /// Makes the next proposal for a call, if there is one and room for it.
    fn advance(&mut self, replica: &impl Replica, call: CallId) {
        let Some(entry) = self.entries.get_mut(&call) else { return };
        if self.proposals >= PROPOSALS_MAX {
            return;
        }
        let End { line, is_final, .. } = &entry.end;
        let (stage, proposal) = match entry.stage {
            Stage::New if !entry.has_item && self.items >= HELD_MAX => return,
            Stage::New => {
                self.items += usize::from(!entry.has_item);
                entry.has_item = true;
                (
                    Stage::Holding,
                    Proposal::Hold(HeldCdr::new(call, self.holder, *is_final, line.clone())),
                )
            }
            Stage::Held if entry.is_overruled => return self.leave_to_others(replica, call),
            Stage::Held => match replica.owner(call) {
                // The owner ends the call when it sees the item, or by itself if it runs an earlier release.
                DialogOwner::OtherNode if *is_final => return,
                DialogOwner::OtherNode => return self.leave_to_others(replica, call),
                DialogOwner::ThisNode | DialogOwner::Nobody => {
                    entry.has_deleted = true;
                    (Stage::Deleting, Proposal::DeleteDialog)
                }
            },
            Stage::Done => {
                let holder = entry.inherited_from.filter(|_| !entry.has_item);
                (Stage::Releasing, Proposal::Release(holder.unwrap_or(self.holder)))
            }
            Stage::Unseen
            | Stage::Looking
            | Stage::Holding
            | Stage::Inheriting
            | Stage::Deleting
            | Stage::InDoubt { .. }
            | Stage::Searching
            | Stage::Written { .. }
            | Stage::Releasing => return,
        };
        entry.stage = stage;
        self.propose(call, proposal);
    }

    fn propose(&mut self, call: CallId, proposal: Proposal) {
        self.proposals += 1;
        self.outputs.push_back(Output::Propose(call, proposal));
    }

    /// The cluster refuses an item while a member reads no items, or if the CDR is too large. The call
    /// then goes on with a note.
    fn on_held(&mut self, replica: &impl Replica, call: CallId, is_stored: bool) {
        let Some(entry) = self.entries.get_mut(&call) else { return };
        if !is_stored {
            self.note(call);
            return self.enter(replica, call, Stage::Held);
        }
        if std::mem::replace(&mut entry.storage, Storage::Item) == Storage::Note {
            self.outputs.push_back(Output::Unnote(call));
        }
        match entry.inherited_from.take() {
            Some(former) => {
                entry.stage = Stage::Inheriting;
                self.propose(call, Proposal::Release(former));
            }
            None => self.enter(replica, call, Stage::Held),
        }
    }

    fn on_deleted(&mut self, now: Instant, replica: &impl Replica, call: CallId, was_there: bool) {
        let Some(entry) = self.entries.get_mut(&call) else { return };
        match (entry.end.doubt, was_there) {
            (Doubt::Never, false) => self.leave_to_others(replica, call),
            (Doubt::Never | Doubt::WithoutDialog, true) => self.write(replica, call),
            (Doubt::WithoutDialog, false) | (Doubt::Always | Doubt::LostDisk, _)
                if entry.end.line.is_empty() =>
            {
                self.enter(replica, call, Stage::Done);
            }
            (Doubt::WithoutDialog, false) | (Doubt::Always | Doubt::LostDisk, _) => {
                entry.stage = Stage::InDoubt { since: now };
            }
        }
    }

    fn write(&mut self, replica: &impl Replica, call: CallId) {
        let Some(entry) = self.entries.get_mut(&call) else { return };
        if entry.end.line.is_empty() {
            return self.enter(replica, call, Stage::Done);
        }
        self.last_mark += 1;
        let mark = self.last_mark;
        entry.stage = Stage::Written { mark };
        self.outputs.push_back(Output::Write { call, line: entry.end.line.clone(), mark });
    }

    fn leave_to_others(&mut self, replica: &impl Replica, call: CallId) {
        self.outputs.push_back(Output::Elsewhere(call));
        self.enter(replica, call, Stage::Done);
    }

    fn settle(&mut self, call: CallId) {
        let Some(entry) = self.entries.remove(&call) else { return };
        self.items -= usize::from(entry.has_item);
        if entry.storage == Storage::Note {
            self.outputs.push_back(Output::Unnote(call));
        }
        self.outputs.push_back(Output::Settled(call));
    }
}

fn end_of(cdr: &HeldCdr, doubt: Doubt) -> End {
    let line = Bytes::copy_from_slice(cdr.line());
    End { call: cdr.call, line, is_final: cdr.is_final(), doubt }
}
