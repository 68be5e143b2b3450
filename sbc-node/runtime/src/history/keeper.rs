//! The thread that writes history. It reads new CDRs, decides which ladders are kept, and does the
//! jobs of the other threads.

use std::collections::HashSet;
use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use sbc_cdrs::sinks::Follower;
use sbc_contract::call_id::CallId;
use sbc_edge::telemetry::tap::{Observed, Share};
use sbc_edge::telemetry::trace::Note;
use sbc_files::time::unix_ms;
use sbc_history::{Record, Settings, Writer};
use sbc_proto::admin::v1 as pb;
use sbc_record::Disposition;
use serde::Deserialize;

use super::ladders::{self, Rung};
use super::{JOBS_MAX, Job, OBSERVED_MAX, Shared, events};

/// The interval at which the thread looks for records and messages while it keeps up.
const TURN: Duration = Duration::from_millis(200);
/// The pause in reading CDRs after a failure.
const RETRY: Duration = Duration::from_secs(2);
const MAINTAIN_EVERY: Duration = Duration::from_secs(10);
/// The most ladders of one write.
const LADDERS_MAX: usize = 200;
/// The time used when the node stops, so that all ladders are due.
const END_OF_TIME_MS: u64 = u64::MAX / 2;
const NO_ROOM: &str = "the rest of the disk is reserved for the cluster's log";

pub(super) struct Keeper {
    shared: Arc<Shared>,
    records: PathBuf,
    observed: Receiver<Observed>,
    /// `None` while the directory cannot be opened.
    files: Option<Files>,
    /// The reason why CDRs are not being stored, and the time of the next attempt.
    failure: Option<(String, Instant)>,
    maintained: Option<Instant>,
}

/// The history files, and the position up to which the CDRs have been read.
struct Files {
    writer: Writer,
    follower: Follower,
}

/// The amount of work that a turn has found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum WorkFound {
    Nothing,
    /// A turn without a pause would spend a transaction on the few CDRs that have come meanwhile.
    Little,
    /// More is probably waiting.
    Much,
}

/// The part of a CDR that names its call.
#[derive(Deserialize)]
struct Named<'a> {
    call: &'a str,
}

impl Keeper {
    pub(super) fn new(shared: Arc<Shared>, records: &Path, observed: Receiver<Observed>) -> Keeper {
        let records = records.to_owned();
        Keeper { shared, records, observed, files: None, failure: None, maintained: None }
    }

    /// Runs until no [`History`](super::History) is left.
    pub(super) fn run(mut self, jobs: &Receiver<Job>) {
        loop {
            let pause = if self.turn() == WorkFound::Much { Duration::ZERO } else { TURN };
            match jobs.recv_timeout(pause) {
                Ok(first) => {
                    let waiting = std::iter::once(first).chain(jobs.try_iter().take(JOBS_MAX));
                    waiting.for_each(|job| self.work(job));
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
    }

    /// Does a bounded piece of each duty.
    fn turn(&mut self) -> WorkFound {
        let found = self.store_records_unless_failing();
        self.take_observed();
        let more_ladders = self.store_ladders(unix_ms());
        let (bytes, evicted) = self.shared.own.lock().figures();
        self.shared.ladder_bytes.store(bytes as u64, Ordering::Relaxed);
        self.shared.evicted_ladders.store(evicted, Ordering::Relaxed);
        self.maintain();
        if more_ladders { WorkFound::Much } else { found }
    }

    fn store_records_unless_failing(&mut self) -> WorkFound {
        if self.failure.as_ref().is_some_and(|(_, retry)| Instant::now() < *retry) {
            return WorkFound::Nothing;
        }
        match self.store_records() {
            Ok(found) => {
                if self.failure.take().is_some() {
                    tracing::info!("history stores calls again");
                    self.maintained = None;
                }
                found
            }
            Err(error) => {
                self.shared.errors.fetch_add(1, Ordering::Relaxed);
                if self.failure.is_none() {
                    tracing::error!(%error, "history cannot store calls");
                    self.maintained = None;
                }
                self.failure =
                    Some((format!("calls are not stored: {error}"), Instant::now() + RETRY));
                WorkFound::Nothing
            }
        }
    }

    /// Stores the next batch of CDRs, and ends their ladders.
    fn store_records(&mut self) -> anyhow::Result<WorkFound> {
        let now_ms = unix_ms();
        let files = match self.files.take() {
            Some(files) => files,
            None => self.open(now_ms)?,
        };
        let Files { writer, follower } = self.files.insert(files);
        anyhow::ensure!(!self.shared.no_room.load(Ordering::Relaxed), NO_ROOM);
        let batch = follower.next_batch()?;
        if std::mem::take(&mut follower.lost_files) > 0 {
            self.shared.errors.fetch_add(1, Ordering::Relaxed);
            tracing::warn!("a CDR file was removed before history had read it");
        }
        let Some(batch) = batch else {
            self.shared.complete_until_ms.store(now_ms, Ordering::Relaxed);
            return Ok(WorkFound::Nothing);
        };
        let records = Record::parse_all(&batch.records);
        writer.add_records(now_ms, &records, &follower.position_after_batch()?)?;
        follower.done()?;
        self.shared.calls.fetch_add(batch.records.len() as u64, Ordering::Relaxed);
        if let Some(ended) = records.last().and_then(|record| record.cdr().ended) {
            self.shared.complete_until_ms.store(ended.0, Ordering::Relaxed);
        }
        // The messages of a call were queued before its record was written, so they are all here now.
        self.take_observed();
        self.end_calls(&records);
        Ok(if batch.is_large() { WorkFound::Much } else { WorkFound::Little })
    }

    fn open(&self, now_ms: u64) -> anyhow::Result<Files> {
        let config = &self.shared.config;
        let settings = Settings {
            directory: config.directory.clone(),
            node: self.shared.node.clone(),
            days: config.days,
            max_bytes: config.max_bytes,
            rate: config.rate,
            copies: config.copies > 1,
        };
        let mut writer = Writer::open(settings, now_ms)?;
        let Shared { node, lasting, .. } = &*self.shared;
        writer.end_open_alarms(now_ms, |stored| {
            let is_same =
                |own: &pb::AlarmEntry| own.id == stored.id && own.began_ms == stored.began_ms;
            stored.node == *node && !lasting.iter().any(is_same)
        })?;
        *self.shared.reader.lock() = writer.reader();
        let follower = Follower::resume(&self.records, writer.position());
        Ok(Files { writer, follower })
    }

    fn take_observed(&mut self) {
        let now_ms = unix_ms();
        let node = &self.shared.node;
        let mut registrations = Vec::new();
        for observed in self.observed.try_iter().take(OBSERVED_MAX) {
            match observed {
                Observed::Message(trace) => {
                    self.shared.own.lock().push(now_ms, trace.call, Rung::message(trace));
                }
                Observed::Digit { at_ms, call, side } => {
                    let note =
                        events::note(at_ms, call, Some(side), Note::Digit(side).text().to_owned());
                    self.shared.own.lock().push(now_ms, call, Rung::Event(Box::new(note)));
                }
                Observed::Registration { at_ms, changed } => {
                    registrations.push(events::registration(at_ms, node, &changed));
                }
                Observed::RegistrationRefused { at_ms, refused } => {
                    registrations.push(events::refused_registration(at_ms, node, &refused));
                }
            }
        }
        self.shared.own.lock().note_overflow(self.shared.overflowed_ms.load(Ordering::Relaxed));
        if !registrations.is_empty() {
            self.add(&pb::HistoryCopy { registrations, ..pb::HistoryCopy::default() });
        }
    }

    /// Decides for each of these records whether the ladder of its call is kept.
    fn end_calls(&self, records: &[Record<'_>]) {
        let Some(share) = self.shared.config.ladders else { return };
        let now_ms = unix_ms();
        let captured: HashSet<CallId> = self.shared.captured.lock().iter().copied().collect();
        for parsed in records {
            let record = parsed.cdr();
            let Ok(call) = record.call.parse() else {
                continue;
            };
            let is_kept = is_kept(call, parsed, share) || captured.contains(&call);
            let mut own = self.shared.own.lock();
            if !is_kept {
                own.close(now_ms, call);
                continue;
            }
            if own.is_in_progress(call) && record.is_answered() {
                let ended_ms = record.ended.map_or(now_ms, |ended| ended.0);
                for note in events::media_notes(ended_ms, call, record) {
                    own.push(now_ms, call, Rung::Event(Box::new(note)));
                }
            }
            own.end(now_ms, call);
        }
    }

    /// Stores some of the ladders that are due at `due_ms`. Returns whether there may be more.
    fn store_ladders(&mut self, due_ms: u64) -> bool {
        let shared = Arc::clone(&self.shared);
        let mut more = false;
        for table in [&shared.own, &shared.held] {
            let due = table.lock().due(due_ms, LADDERS_MAX);
            if !due.is_empty() {
                let ladders = due.iter().map(ladders::stored).collect();
                if self.add(&pb::HistoryCopy { ladders, ..pb::HistoryCopy::default() }) {
                    shared.ladders.fetch_add(due.len() as u64, Ordering::Relaxed);
                }
            }
            let now_ms = unix_ms();
            let mut table = table.lock();
            due.iter().for_each(|(call, _)| table.note_stored(now_ms, *call));
            table.forget_closed(now_ms);
            more |= due.len() == LADDERS_MAX;
        }
        more
    }

    /// Removes old days, and says what is wrong with the files.
    fn maintain(&mut self) {
        if self.maintained.is_some_and(|at| at.elapsed() < MAINTAIN_EVERY) {
            return;
        }
        self.maintained = Some(Instant::now());
        let mut problems: Vec<String> = self.failure.iter().map(|(why, _)| why.clone()).collect();
        if let Some(Files { writer, .. }) = &mut self.files {
            let now_ms = unix_ms();
            if let Err(error) = writer.maintain(now_ms) {
                self.shared.errors.fetch_add(1, Ordering::Relaxed);
                problems.push(format!("old days are not removed: {error}"));
            }
            problems.extend(writer.problems(now_ms));
            self.shared.bytes.store(writer.bytes(), Ordering::Relaxed);
        }
        *self.shared.problems.lock() = problems;
    }

    /// The requester may have stopped waiting, so a reply may be dropped.
    fn work(&mut self, job: Job) {
        match job {
            Job::Add(entries) => _ = self.add(&entries),
            Job::AddLoad(at_ms, trunks) => _ = self.write(|writer| writer.add_load(at_ms, &trunks)),
            Job::EndAlarms(node) => {
                _ = self.write(|writer| writer.end_open_alarms(unix_ms(), |own| own.node == node));
            }
            Job::AddCopy(copy, reply) => {
                self.release_held(&copy);
                drop(reply.send(self.write(|writer| writer.add_copy(unix_ms(), &copy))));
            }
            Job::Outgoing(holders, reply) => {
                drop(reply.send(self.write(|writer| writer.outgoing(&holders))))
            }
            Job::Confirm(receipt, reply) => {
                drop(reply.send(self.write(|writer| writer.confirm(receipt))))
            }
            Job::Erase(mut erasure, reply) => {
                // Both parts of a ladder in memory would otherwise be stored after the erasure.
                for _part in 0..2 {
                    while self.store_ladders(END_OF_TIME_MS) {}
                }
                let result = self.write(|writer| writer.erase(&mut erasure));
                drop(reply.send(result.map(|()| erasure)));
            }
            Job::Flush(reply) => {
                while !reply.is_closed()
                    && (self.turn() != WorkFound::Nothing || self.store_ladders(END_OF_TIME_MS))
                {
                }
                drop(reply.send(Ok(())));
            }
        }
    }

    /// Drops the ladders held for calls that have ended on their own node, which has stored them if
    /// they are worth keeping.
    fn release_held(&self, copy: &pb::HistoryCopy) {
        let named =
            copy.records.iter().filter_map(|line| serde_json::from_str::<Named<'_>>(line).ok());
        let now_ms = unix_ms();
        let stored = copy.ladders.iter().map(|ladder| ladder.call.as_str());
        for call in named.map(|named| named.call).chain(stored).filter_map(|id| id.parse().ok()) {
            let mut held = self.shared.held.lock();
            if held.is_in_progress(call) {
                held.close(now_ms, call);
            }
        }
    }

    /// Stores entries of this node; false if they are lost.
    fn add(&mut self, entries: &pb::HistoryCopy) -> bool {
        self.write(|writer| writer.add(unix_ms(), entries)).is_ok()
    }

    fn write<T, E: Display>(
        &mut self,
        write: impl FnOnce(&mut Writer) -> Result<T, E>,
    ) -> Result<T, String> {
        let result = match &mut self.files {
            Some(_) if self.shared.no_room.load(Ordering::Relaxed) => Err(NO_ROOM.to_owned()),
            Some(files) => write(&mut files.writer).map_err(|error| error.to_string()),
            None => Err("its history cannot be opened".to_owned()),
        };
        if let Err(error) = &result {
            self.shared.errors.fetch_add(1, Ordering::Relaxed);
            tracing::debug!(%error, "history is not written");
        }
        result
    }
}

/// Whether somebody is likely to ask for the messages of this call.
fn is_kept(call: CallId, record: &Record<'_>, share: Share) -> bool {
    share.holds(call)
        || record.cdr().disposition() == Disposition::Failed
        || !record.cdr().takeovers.is_empty()
        || record.has_finding()
}

#[cfg(test)]
mod tests {
    use sbc_config::HistoryConfig;
    use sbc_files::time::Utc;
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn only_a_backlog_of_cdrs_is_read_without_a_pause() {
        let folder = tempfile::tempdir().unwrap();
        let config = HistoryConfig {
            directory: folder.path().join("history"),
            days: 1,
            max_bytes: u64::MAX,
            rate: 0,
            copies: 1,
            ladders: Some(Share::default()),
        };
        let shared = Arc::new(Shared::new(config, "n1", Vec::new()));
        let note = events::note(unix_ms(), CallId(7), None, "x".repeat(300_000));
        shared.own.lock().push(unix_ms(), CallId(7), Rung::Event(Box::new(note)));
        let path = folder.path().join("cdr.jsonl");
        let mut keeper = Keeper::new(Arc::clone(&shared), &path, std::sync::mpsc::channel().1);
        assert_eq!(keeper.turn(), WorkFound::Nothing, "a call in progress is no work");

        let started = Utc(unix_ms()).to_string();
        let more = "x".repeat(10_000);
        let line = |call| json!({ "call": format!("{call}"), "started": started, "more": more });
        let lines: Vec<String> = (0..30).map(|call| line(call).to_string() + "\n").collect();
        std::fs::write(&path, lines.concat()).unwrap();
        assert_eq!(
            [(); 3].map(|()| keeper.turn()),
            [WorkFound::Much, WorkFound::Little, WorkFound::Nothing]
        );
        assert_eq!(shared.calls.load(Ordering::Relaxed), 30);
    }

    #[test]
    fn ladders_of_failed_bad_and_moved_calls_are_kept_and_a_share_of_the_others() {
        let good = json!({
            "answered": "2026-12-21T10:00:05.000Z", "duration_ms": 9_000, "ended_by": "caller",
            "b": { "trunk": "carrier" }, "media": [{ "a": { "packets": 9 }, "b": { "packets": 9 } }],
        });
        let kept = |record: &Value, share| {
            let mut record = record.clone();
            record["call"] = "7".into();
            record["started"] = "2026-12-21T10:00:00.000Z".into();
            let line = record.to_string();
            is_kept(CallId(7), &Record::parse(line.as_bytes()).unwrap(), Share::of(share))
        };
        assert!(!kept(&good, 0.0) && kept(&good, 1.0));
        let mut one_way = good.clone();
        one_way["media"][0]["b"]["packets"] = 0.into();
        let mut moved = good;
        moved["takeovers"] = json!(["2026-12-21T10:00:09.000Z"]);
        let refused = json!({ "status": 400, "ended_by": "sbc", "cause": "refused" });
        assert!(kept(&one_way, 0.0) && kept(&moved, 0.0) && kept(&refused, 0.0));
    }
}
