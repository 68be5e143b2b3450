//! The ends of replicated calls: from a shard's CDR until the call has left the replicated state and
//! has one CDR in the cluster.
//!
//! `ledger.rs` makes the decisions, without I/O or clocks. [`Settler`] carries them out, and the shards
//! reach it by [`EndedCalls`].

mod bundle;
mod held;
mod items;
mod kept;
mod ledger;
mod notes;
#[cfg(test)]
mod tests;
mod unprotected;

use std::collections::VecDeque;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, Sender, SyncSender, channel, sync_channel};
use std::time::{Duration, Instant};

use bytes::Bytes;
use sbc_base::alarm::{Alarm, AlarmKind};
use sbc_base::metrics::{Sample, Source, samples};
use sbc_base::supervisor::SUPERVISOR;
use sbc_cluster::{Command, CommandResult, Handle, ProposeError, Tables};
use sbc_contract::call_id::CallId;
use sbc_contract::{Cdr, EndCause, EndedBy, Written};
use sbc_edge::cluster::keys::{dialog_key, lookup};
use sbc_edge::shard::delivery::{CallSet, Delivery, EndElsewhere};
use tokio::sync::mpsc;

pub use self::held::HeldCdr;
use self::items::{ItemWriter, Release};
use self::kept::{KeptCalls, KeptStep};
use self::ledger::{DialogOwner, Doubt, End, Ledger, Output, Proposal, Replica};
use self::unprotected::UnprotectedCalls;
use crate::journal::Journal;
use crate::writer::CdrSink;

/// The most calls that are not settled. Beyond that a CDR is written at once, at the risk that another
/// node writes one too. It also bounds the queue of jobs.
const UNSETTLED_MAX: usize = 262_144;
/// The most CDRs that the cluster keeps for a file that cannot be written. More would take the room of
/// its log, so further ones wait only in the writer's queue.
const UNWRITTEN_MAX: u64 = 16_384;
const TICK: Duration = Duration::from_millis(200);
/// The pause after the queue was emptied, so that the next wake-up finds many jobs.
const GATHER: Duration = Duration::from_millis(30);
/// The most jobs between two looks at the clock.
const JOBS_AT_ONCE: usize = 1_024;
/// The timeout of a proposal: practically none, because only its result says who writes the CDR.
const ANSWER_WITHIN: Duration = Duration::from_secs(30 * 86_400);
/// The timeout of a delete whose result does not matter.
const BACKGROUND: Duration = Duration::from_secs(5);
/// An end that is older than this comes from a last record, and perhaps from a restored copy of the
/// tables. An ordinary takeover is quicker, and its CDR needs no search.
const OLD_END_MS: u64 = 60_000;
/// A call that is not settled after this time raises an alarm.
const ALARM_AFTER: Duration = Duration::from_secs(300);

/// Counters and states of the ends of calls.
#[derive(Debug, Default)]
pub struct EndStats {
    elsewhere: AtomicU64,
    unsettled: AtomicU64,
    /// CDRs that only this node knows.
    pub noted: AtomicU64,
    oldest_ms: AtomicU64,
    /// The CDRs after this [mark](CdrSink::mark) wait for their copy on another node. `u64::MAX` on a
    /// node whose files are not copied.
    pub copied_mark: AtomicU64,
    /// The last time at which the node was seen to have its lease, in Unix milliseconds.
    lease_seen_ms: AtomicU64,
}

type ProposalResult = Result<CommandResult, ProposeError>;

enum Job {
    Keep(CallId),
    Release(CallId),
    ReleaseAll,
    /// The last record of a call was not committed.
    Uncommitted,
    /// A call was answered without a commit; its note.
    Unprotected(CallId, Vec<u8>),
    Ended(End),
    Overruled(CallId),
    /// The CDR of a call has gone straight to the writer.
    WrittenAtOnce(CallId),
    /// The result of a command with the proposals of these calls.
    Answered(Vec<CallId>, ProposalResult),
    /// The result of the command that has released the CDRs of these calls.
    ItemsReleased(Vec<CallId>, ProposalResult),
    Searched {
        found: Vec<CallId>,
        unread: usize,
    },
    /// Answered once every CDR is in the writer's queue, an item or a note.
    Flush(SyncSender<()>),
}

/// A request to look for CDRs in the files of all nodes. Dropping it says that none was found.
pub struct SearchRequest {
    /// The CDRs as this node would write them.
    pub lines: Vec<Bytes>,
    /// The calls that have a CDR.
    pub found: Vec<CallId>,
    /// The number of members whose files were not read, or more.
    pub unread: usize,
    jobs: Sender<Job>,
}

impl Drop for SearchRequest {
    fn drop(&mut self) {
        let mut found = std::mem::take(&mut self.found);
        found.sort_unstable();
        // The node may have stopped.
        let _ = self.jobs.send(Job::Searched { found, unread: self.unread });
    }
}

/// The parts of a [`Settler`].
pub struct Parts<'a> {
    pub handle: Handle,
    /// The node's name.
    pub name: &'a str,
    /// The cluster's data directory.
    pub data: &'a Path,
    pub delivery: Arc<Delivery>,
    pub sink: CdrSink,
    /// If it is closed, no search finds anything.
    pub searches: mpsc::Sender<SearchRequest>,
}

/// Takes the CDRs of the shards. Its methods do not block, unless they say so.
#[derive(Clone)]
pub struct EndedCalls {
    handle: Handle,
    jobs: Sender<Job>,
    calls: CallSet,
    /// Calls that ended without a lease, until their CDRs are complete. The lease may be back by then.
    without_lease: CallSet,
    pub stats: Arc<EndStats>,
}

impl EndedCalls {
    /// Notes a call that was answered without a commit, so that a crash does not lose its CDR.
    pub fn answered_unprotected(&self, cdr: &Cdr, sink: &CdrSink) {
        if let Some(note) = sink.note(cdr) {
            self.send(Job::Unprotected(cdr.call, note));
        }
    }

    /// The time since the node was last seen to have its lease, or since its start.
    pub fn lease_seen_ago(&self) -> Duration {
        let seen_ms = self.stats.lease_seen_ms.load(Ordering::Relaxed);
        Duration::from_millis(self.handle.unix_ms().saturating_sub(seen_ms))
    }

    /// Marks a call as ended before its CDR is complete. The takeover's audit would otherwise delete
    /// its dialog as one that no shard continues, and the CDR would be left to a node that has none.
    pub fn ending(&self, call: CallId, written: Written) {
        if written == Written::Never {
            return;
        }
        self.calls.write().insert(call);
        if !self.handle.lease_valid() {
            self.without_lease.write().insert(call);
        }
    }

    /// Keeps the dialog of an ended call until [`EndedCalls::release`], for a few seconds at most.
    pub fn keep(&self, call: CallId) {
        self.send(Job::Keep(call));
    }

    pub fn release(&self, call: CallId) {
        self.send(Job::Release(call));
    }

    /// Another node has carried on a call that the SBC had ended here. The call may come back.
    pub fn overrule(&self, call: CallId) {
        self.send(Job::Overruled(call));
    }

    /// Must be called once the shards have stopped, because they release no call any more.
    pub fn release_all(&self) {
        self.send(Job::ReleaseAll);
    }

    /// The last record of a call was not committed, so its end is known only here and goes to the disk.
    pub fn note_uncommitted(&self) {
        self.send(Job::Uncommitted);
    }

    fn send(&self, job: Job) {
        // The node may have stopped.
        let _ = self.jobs.send(job);
    }

    /// Has the CDR of a call written once in the whole cluster.
    pub fn ended(&self, cdr: Box<Cdr>, sink: &CdrSink) {
        if cdr.written == Written::Never {
            return sink.push(&cdr);
        }
        let has_lease = self.handle.lease_valid();
        let had_lease = !self.without_lease.write().remove(&cdr.call);
        // No other node can have a call whose writes have not left this one. The time of day is read last, so
        // that a stall here errs on the safe side.
        let proposed_ago = self.handle.proposed_ago();
        let proposed_ms = self.handle.unix_ms().saturating_sub(millis(proposed_ago));
        if cdr.written == Written::Unsure && !has_lease && cdr.started_ms > proposed_ms {
            return self.write_at_once(&cdr, sink);
        }
        let is_stuck = sink.stats.failing.load(Ordering::Relaxed)
            && sink.stats.queued.load(Ordering::Relaxed) >= UNWRITTEN_MAX;
        if is_stuck && had_lease && has_lease {
            return self.write_at_once(&cdr, sink);
        }
        let line = if sink.file().is_some() { sink.line(&cdr).into() } else { Bytes::new() };
        let is_final = is_final(cdr.ended_by, had_lease && has_lease);
        let end = End { call: cdr.call, line, is_final, doubt: doubt(&cdr, self.handle.unix_ms()) };
        let mut calls = self.calls.write();
        if calls.len() < UNSETTLED_MAX && self.jobs.send(Job::Ended(end)).is_ok() {
            calls.insert(cdr.call);
            return;
        }
        drop(calls);
        tracing::warn!(call = %cdr.call, "too many CDRs wait for the cluster: this one is written at once");
        self.write_at_once(&cdr, sink);
    }

    /// The dialog may exist, or may still be committed, so it is deleted in any case.
    fn write_at_once(&self, cdr: &Cdr, sink: &CdrSink) {
        self.handle.submit(Command::delete_dialog(dialog_key(cdr.call)), BACKGROUND, |_| {});
        self.calls.write().remove(&cdr.call);
        sink.push(cdr);
        self.send(Job::WrittenAtOnce(cdr.call));
    }

    /// Whether all calls are settled.
    pub fn is_settled(&self) -> bool {
        self.calls.read().is_empty()
    }

    /// Waits until no CDR is only in memory, at most `within`. Must be called before the process ends.
    pub fn flush(&self, within: Duration) {
        let (done, flushed) = sync_channel(1);
        if self.jobs.send(Job::Flush(done)).is_err() || flushed.recv_timeout(within).is_err() {
            tracing::error!("some waiting CDRs may not be in their file, and are lost then");
        }
    }

    /// The alarm while calls stay unsettled.
    pub fn alarm(&self) -> Option<Alarm> {
        let minutes = self.stats.oldest_ms.load(Ordering::Relaxed) / 60_000;
        let count = self.stats.unsettled.load(Ordering::Relaxed);
        (minutes >= ALARM_AFTER.as_secs() / 60).then(|| {
            Alarm::new(
                AlarmKind::CdrCopies,
                "cdrs-unsettled",
                format!("{count} CDRs wait, the oldest for {minutes} min"),
            )
        })
    }
}

/// Without a lease, the BYEs of this node may not have reached the peers.
fn is_final(ended_by: EndedBy, has_lease: bool) -> bool {
    match ended_by {
        // The gateway to bots has sent a BYE, like any peer.
        EndedBy::Caller | EndedBy::Callee | EndedBy::Sbc(EndCause::BotLost) => true,
        // Only the records say whether a transfer has taken place.
        EndedBy::Sbc(EndCause::AddressMoved | EndCause::Transferred) => false,
        EndedBy::Sbc(_) => has_lease,
    }
}

fn doubt(cdr: &Cdr, now_ms: u64) -> Doubt {
    let was_taken_over = !cdr.billing.takeovers.is_empty();
    match cdr.ended_by {
        // The calls in a restored copy of the tables end in these ways.
        EndedBy::Sbc(EndCause::MediaSecurity) => Doubt::Always,
        EndedBy::Sbc(
            EndCause::MediaTimeout
            | EndCause::PeerGone
            | EndCause::SessionExpired
            | EndCause::DurationLimit
            | EndCause::NoAck
            | EndCause::InternalError,
        ) if was_taken_over => Doubt::Always,
        _ if now_ms.saturating_sub(cdr.ended_ms) > OLD_END_MS => Doubt::Always,
        _ if cdr.written == Written::Unsure => Doubt::WithoutDialog,
        _ => Doubt::Never,
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

impl Replica for Handle {
    fn has_lease(&self) -> bool {
        self.lease_valid()
    }

    fn owner(&self, call: CallId) -> DialogOwner {
        match self.read(|tables| tables.dialog(&dialog_key(call)).map(|row| row.owner)) {
            Some(owner) if owner == self.id() => DialogOwner::ThisNode,
            Some(_) => DialogOwner::OtherNode,
            None => DialogOwner::Nobody,
        }
    }

    fn held(&self) -> Vec<HeldCdr> {
        self.read(HeldCdr::all)
    }

    fn held_by(&self, call: CallId, holder: u64) -> Option<HeldCdr> {
        self.read(|tables| HeldCdr::find(tables, call, holder))
    }

    fn members_if_successor(&self) -> Option<Vec<u64>> {
        self.read(|tables| {
            let live = tables.nodes().filter(|(_, node)| node.state.is_live());
            let is_successor = live.map(|(id, _)| id).min() == Some(self.id());
            is_successor.then(|| tables.nodes().map(|(_, node)| lookup(&node.name)).collect())
        })
    }
}

/// Carries out the commands of the ledger.
pub struct Settler {
    ended: EndedCalls,
    jobs: Receiver<Job>,
    items: ItemWriter,
    kept: KeptCalls,
    ledger: Ledger,
    notes: Journal,
    unprotected: UnprotectedCalls,
    delivery: Arc<Delivery>,
    sink: CdrSink,
    searches: mpsc::Sender<SearchRequest>,
    /// CDRs that wait for room in the writer's queue, each with its mark.
    unqueued: VecDeque<(CallId, Bytes, u64)>,
    /// The mark of the last CDR in the writer's queue, until the writer has that mark too.
    unmarked: Option<u64>,
    tick_at: Instant,
}

impl Settler {
    /// Reads what an earlier run has left. `delivery` adopts none of these calls.
    ///
    /// # Errors
    /// If the file of that run cannot be read.
    pub fn new(parts: Parts<'_>) -> io::Result<(EndedCalls, Settler)> {
        let Parts { handle, name, data, delivery, sink, searches } = parts;
        let (notes, left) = notes::open(data)?;
        if !left.is_empty() {
            tracing::warn!(calls = left.len(), "CDRs of an earlier run wait for the cluster");
        }
        let (sender, jobs) = channel();
        let stats = EndStats {
            copied_mark: u64::MAX.into(),
            lease_seen_ms: handle.unix_ms().into(),
            ..EndStats::default()
        };
        let ended = EndedCalls {
            handle,
            jobs: sender,
            calls: CallSet::default(),
            without_lease: CallSet::default(),
            stats: Arc::new(stats),
        };
        delivery.skip_ended(Arc::clone(&ended.calls));
        let now = Instant::now();
        let mut unprotected = UnprotectedCalls::open(data, now)?;
        // The note of an end has the true duration.
        left.iter().for_each(|end| unprotected.remove(end.call));
        let mut settler = Settler {
            ended: ended.clone(),
            jobs,
            items: ItemWriter::default(),
            kept: KeptCalls::default(),
            ledger: Ledger::new(lookup(name)),
            notes,
            unprotected,
            delivery,
            sink,
            searches,
            unqueued: VecDeque::new(),
            unmarked: None,
            tick_at: now,
        };
        left.into_iter().for_each(|end| settler.ledger.restore(now, end));
        settler.carry_out();
        Ok((ended, settler))
    }

    /// Runs on a thread of its own until [`EndedCalls::flush`].
    ///
    /// # Errors
    /// If the system has no thread left.
    pub fn spawn(mut self) -> io::Result<()> {
        let run = move || {
            let _watch = SUPERVISOR.watch("ends of calls");
            loop {
                let wait = self.tick_at.saturating_duration_since(Instant::now());
                let first = self.jobs.recv_timeout(wait).ok();
                let jobs = first.into_iter().chain(self.jobs.try_iter());
                let jobs: Vec<Job> = jobs.take(JOBS_AT_ONCE).collect();
                let count = jobs.len();
                let is_last = jobs.iter().any(|job| matches!(job, Job::Flush(_)));
                jobs.into_iter().for_each(|job| self.work(job));
                self.carry_out();
                self.tick_if_due();
                if is_last {
                    return;
                }
                if (1..JOBS_AT_ONCE).contains(&count) {
                    std::thread::sleep(GATHER);
                }
            }
        };
        std::thread::Builder::new().name("sbc-ends".to_owned()).spawn(run).map(drop)
    }

    /// Does all work that is due, for a caller that has no thread for the settler.
    pub fn step(&mut self) {
        while let Ok(job) = self.jobs.try_recv() {
            self.work(job);
        }
        self.carry_out();
        self.tick_if_due();
    }

    fn work(&mut self, job: Job) {
        let now = Instant::now();
        let replica = &self.ended.handle;
        match job {
            Job::Keep(call) => self.kept.keep(now, call, replica.lease_valid()),
            Job::Release(call) => {
                let end = self.kept.release(call);
                self.enter(now, end);
            }
            Job::ReleaseAll => {
                let ends = self.kept.release_all();
                self.enter(now, ends);
            }
            Job::Uncommitted => self.note_all(now),
            Job::Unprotected(call, note) => self.unprotected.add(now, call, &note),
            Job::WrittenAtOnce(call) => self.unprotected.remove(call),
            Job::Ended(end) => {
                let end = self.kept.pass(end);
                self.enter(now, end.map(KeptStep::End));
            }
            Job::Overruled(call) if self.ended.calls.read().contains(&call) => {
                self.ledger.overruled(now, replica, call);
            }
            // That end is settled, and a later one must count.
            Job::Overruled(_) => {}
            Job::Answered(calls, result) => {
                calls.into_iter().for_each(|call| self.ledger.answered(now, replica, call, result));
            }
            Job::ItemsReleased(calls, result) => {
                self.items.released();
                self.work(Job::Answered(calls, result));
            }
            Job::Searched { found, unread } => self.ledger.searched(now, replica, &found, unread),
            Job::Flush(done) => {
                self.note_all(now);
                // The caller may no longer wait.
                let _ = done.try_send(());
            }
        }
    }

    fn enter(&mut self, now: Instant, steps: impl IntoIterator<Item = KeptStep>) {
        for step in steps {
            match step {
                KeptStep::End(end) => self.ledger.ended(now, &self.ended.handle, end),
                KeptStep::Delete(call) => self.delete_dialog(call),
            }
        }
    }

    fn delete_dialog(&self, call: CallId) {
        self.propose(vec![call], Command::delete_dialog(dialog_key(call)), Job::Answered);
    }

    /// Puts the CDRs that are only in memory on the disk.
    fn note_all(&mut self, now: Instant) {
        let ends = self.kept.take_ends();
        self.enter(now, ends);
        self.ledger.note_ended_until(now);
        self.carry_out();
        self.flush_notes();
    }

    fn tick_if_due(&mut self) {
        let now = Instant::now();
        if now < self.tick_at {
            return;
        }
        let stats = Arc::clone(&self.ended.stats);
        let ends = if self.ended.handle.lease_valid() {
            stats.lease_seen_ms.store(self.ended.handle.unix_ms(), Ordering::Relaxed);
            self.kept.release_overdue(now)
        } else {
            self.kept.prolong(now);
            self.kept.take_ends()
        };
        self.enter(now, ends);
        let died = self.unprotected.tick(now, &self.ended.handle);
        self.enter(now, died.into_iter().map(KeptStep::End));
        let synced_mark = self.sink.stats.synced_mark.load(Ordering::Relaxed);
        let safe_mark = synced_mark.min(stats.copied_mark.load(Ordering::Relaxed));
        self.ledger.tick(now, &self.ended.handle, safe_mark);
        self.carry_out();
        self.flush_notes();
        if self.unmarked.is_some_and(|mark| self.sink.mark(mark)) {
            self.unmarked = None;
        }
        let oldest = self.ledger.oldest().map(|at| now.saturating_duration_since(at));
        stats.oldest_ms.store(oldest.map_or(0, millis), Ordering::Relaxed);
        stats.unsettled.store(self.ledger.unsettled() as u64, Ordering::Relaxed);
        stats.noted.store(self.ledger.noted() as u64, Ordering::Relaxed);
        self.tick_at = Instant::now() + TICK;
    }

    fn flush_notes(&mut self) {
        if let Err(error) = self.notes.commit().and_then(|()| self.unprotected.commit()) {
            tracing::warn!(%error, "waiting CDRs are only in memory and would be lost in a crash");
        }
    }

    fn carry_out(&mut self) {
        let mut held = Vec::new();
        while let Some(output) = self.ledger.poll() {
            match output {
                Output::Propose(_, Proposal::Hold(cdr)) => held.push(cdr),
                Output::Propose(call, Proposal::DeleteDialog) => {
                    if !self.kept.defers_delete(call) {
                        self.delete_dialog(call);
                    }
                }
                Output::Propose(call, Proposal::Release(holder)) => {
                    self.items.release(call, holder)
                }
                Output::Ended(call) => {
                    self.ended.calls.write().insert(call);
                }
                Output::Settled(call) => {
                    self.ended.calls.write().remove(&call);
                    self.delivery.note_settled(call);
                    self.unprotected.remove(call);
                }
                Output::Forget { call, is_final } => {
                    let end = if is_final { EndElsewhere::Final } else { EndElsewhere::Tentative };
                    self.delivery.note_end_elsewhere(call, end);
                }
                Output::Write { call, line, mark } => self.unqueued.push_back((call, line, mark)),
                Output::Search(lines) => {
                    let jobs = self.ended.jobs.clone();
                    let search = SearchRequest { lines, found: Vec::new(), unread: 0, jobs };
                    drop(self.searches.try_send(search));
                }
                Output::Note(end) => notes::add(&mut self.notes, &end),
                Output::Unnote(call) => self.notes.remove(call),
                Output::Elsewhere(call) => {
                    self.ended.stats.elsewhere.fetch_add(1, Ordering::Relaxed);
                    tracing::debug!(%call, "the CDR of this call is written elsewhere");
                }
            }
        }
        self.release_items();
        self.hold(&held);
        while let Some((call, line, mark)) = self.unqueued.front()
            && self.sink.offer(*call, line.to_vec()).is_ok()
        {
            self.unmarked = Some(*mark);
            self.unqueued.pop_front();
        }
    }

    fn hold(&mut self, cdrs: &[HeldCdr]) {
        if cdrs.is_empty() {
            return;
        }
        let handle = &self.ended.handle;
        let run = (handle.id(), handle.boot());
        for (calls, command) in self.items.hold(handle.read(Tables::format), run, cdrs) {
            self.propose(calls, command, Job::Answered);
        }
    }

    fn release_items(&mut self) {
        if !self.items.has_release() {
            return;
        }
        let release = self.ended.handle.read(|tables| self.items.next_release(tables));
        match release.map(Release::finish) {
            Some((calls, Some(command))) => self.propose(calls, command, Job::ItemsReleased),
            Some((calls, None)) => {
                self.ended
                    .send(Job::ItemsReleased(calls, Ok(CommandResult::Done { changed: false })));
            }
            None => {}
        }
    }

    fn propose(
        &self,
        calls: Vec<CallId>,
        command: Command,
        job: fn(Vec<CallId>, ProposalResult) -> Job,
    ) {
        let jobs = self.ended.jobs.clone();
        self.ended.handle.submit(command, ANSWER_WITHIN, move |result| {
            // The node may have stopped.
            let _ = jobs.send(job(calls, result.map(|committed| committed.outcome)));
        });
    }
}

impl Source for EndStats {
    fn samples(&self, out: &mut Vec<Sample>) {
        samples! { out;
            /// CDRs not written here because another node ended the call first.
            counter "sbc_cluster_cdrs_elsewhere" = &self.elsewhere;
            /// Ended calls whose CDR is not on two disks yet, or that another node still carries.
            gauge "sbc_cluster_cdrs_unsettled" = &self.unsettled;
        }
    }
}
