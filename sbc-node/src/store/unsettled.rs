//! CDRs of calls that ended while the cluster could not be informed, for example without a quorum
//! or with a full disk.
//!
//! Another node may have taken such a call over and would write a CDR as well. So the CDR waits
//! here and in a file until the cluster has answered the delete of the dialog: the node whose
//! delete finds the dialog writes the CDR. After a restart the node settles what the previous run
//! left, and adopts none of those calls.

use std::collections::{HashMap, HashSet};
use std::fs::{File, OpenOptions};
use std::io::{self, BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Arc, RwLock};
use std::time::{Duration, Instant};

use sbc_cluster::{Command, CommandResult, Committed, Handle, ProposeError};
use sbc_core::call_id::CallId;

use super::cluster::{StoreStats, dialog_key};
use sbc_edge::telemetry::cdr::CdrSink;
use sbc_edge::telemetry::unfinished::call_id_of;

/// The file in the cluster's data directory.
const FILE: &str = "unsettled";
/// CDRs that may wait. Beyond that a CDR is written at once, at the risk that another node writes
/// one too.
const ENDS_MAX: usize = 262_144;
const QUEUE_MAX: usize = 65_536;
/// Deletes under way at a time.
const BATCH: usize = 256;
const LOOK_EVERY: Duration = Duration::from_millis(250);
/// The timeout for the answer to a delete: practically none. If a delete were applied after the
/// wait had ended, no node would know that the CDR is its own.
pub(super) const ANSWER_WITHIN: Duration = Duration::from_secs(30 * 86_400);

/// A call that has ended, and its CDR.
struct Ended {
    call: CallId,
    line: Vec<u8>,
    /// Whether a delete of the dialog is under way, and may still be committed.
    delete_proposed: bool,
}

enum Job {
    Ended(Ended),
    /// Answered once everything before it is in the file.
    Flush(SyncSender<()>),
}

/// The cluster's answer to a delete: whether this node writes the CDR; `None` if the cluster did
/// not answer.
type DeleteResult = (CallId, Option<bool>);

/// Calls that have ended here but are still in the tables.
pub type EndedCalls = Arc<RwLock<HashSet<CallId>>>;

/// Hands ended calls over to the thread that settles them.
#[derive(Clone)]
pub struct Unsettled {
    jobs: SyncSender<Job>,
    ended_calls: EndedCalls,
}

impl Unsettled {
    /// Reads what an earlier run left in `dir` and starts the thread, which ends after the last
    /// clone of this has been dropped.
    ///
    /// # Errors
    /// If the file cannot be read.
    pub fn start(
        handle: Handle,
        dir: &Path,
        sink: CdrSink,
        stats: Arc<StoreStats>,
    ) -> io::Result<Unsettled> {
        let ends = Ends::open(dir.join(FILE))?;
        let ended_calls: EndedCalls = Arc::new(RwLock::new(ends.waiting.keys().copied().collect()));
        let (jobs, queue) = sync_channel(QUEUE_MAX);
        let task = Task::new(handle, sink, stats, ends, Arc::clone(&ended_calls));
        std::thread::Builder::new().name("unsettled".to_owned()).spawn(move || task.run(&queue))?;
        Ok(Unsettled { jobs, ended_calls })
    }

    pub fn ended_calls(&self) -> EndedCalls {
        Arc::clone(&self.ended_calls)
    }

    /// Takes the CDR of an ended call; false if too many are waiting. `delete_proposed` says that a
    /// delete of the dialog was proposed before and may still be committed.
    pub fn hold(&self, call: CallId, line: Vec<u8>, delete_proposed: bool) -> bool {
        let mut ended_calls = self.ended_calls.write().unwrap_or_else(|e| e.into_inner());
        let job = Job::Ended(Ended { call, line, delete_proposed });
        if ended_calls.len() >= ENDS_MAX || self.jobs.try_send(job).is_err() {
            return false;
        }
        ended_calls.insert(call);
        true
    }

    /// Waits until all CDRs taken so far are in the file, at most `within`. Must be called before
    /// the process ends.
    pub fn flush(&self, within: Duration) {
        let (done, flushed) = sync_channel(1);
        let queued = self.jobs.try_send(Job::Flush(done)).is_ok();
        if !queued || flushed.recv_timeout(within).is_err() {
            tracing::error!("some waiting CDRs may not be in their file, and are lost then");
        }
    }
}

struct Task {
    handle: Handle,
    sink: CdrSink,
    stats: Arc<StoreStats>,
    ends: Ends,
    ended_calls: EndedCalls,
    /// Calls whose delete is under way, [`BATCH`] at most.
    deleting: HashSet<CallId>,
    /// The cluster's answers. They have a queue of their own that holds a whole batch: a lost
    /// answer would be a lost CDR.
    answers: (SyncSender<DeleteResult>, Receiver<DeleteResult>),
}

impl Task {
    fn new(
        handle: Handle,
        sink: CdrSink,
        stats: Arc<StoreStats>,
        ends: Ends,
        ended_calls: EndedCalls,
    ) -> Task {
        let answers = sync_channel(BATCH);
        Task { handle, sink, stats, ends, ended_calls, deleting: HashSet::new(), answers }
    }

    fn run(mut self, queue: &Receiver<Job>) {
        let mut look_at = Instant::now();
        loop {
            match queue.recv_timeout(look_at.saturating_duration_since(Instant::now())) {
                Ok(Job::Ended(ended)) => self.ends.hold(ended),
                // The caller may no longer wait.
                Ok(Job::Flush(done)) => drop(done.try_send(())),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
            if look_at <= Instant::now() {
                look_at = Instant::now() + LOOK_EVERY;
                while let Ok(answer) = self.answers.1.try_recv() {
                    self.answered(answer);
                }
                if self.handle.lease_valid() {
                    self.propose_deletes();
                }
            }
        }
    }

    fn propose_deletes(&mut self) {
        let free = BATCH.saturating_sub(self.deleting.len());
        let next = self.ends.waiting.keys().filter(|call| !self.deleting.contains(*call));
        let next: Vec<CallId> = next.take(free).copied().collect();
        for call in next {
            self.deleting.insert(call);
            let before = self.ends.note_delete(call);
            let answers = self.answers.0.clone();
            let delete = Command::delete_dialog(dialog_key(call));
            self.handle.submit(delete, ANSWER_WITHIN, move |result| {
                // The queue holds a whole batch of answers, so this fails only after the task has
                // ended.
                let _ = answers.try_send((call, writes_cdr(&result, before)));
            });
        }
    }

    fn answered(&mut self, (call, ours): DeleteResult) {
        self.deleting.remove(&call);
        let Some(ours) = ours else { return };
        if let Some(end) = self.ends.waiting.get(&call).filter(|_| ours) {
            self.sink.push_line(call, end.line.clone());
        } else {
            self.stats.cdrs_elsewhere.fetch_add(1, Ordering::Relaxed);
        }
        self.ends.settled(call);
        self.ended_calls.write().unwrap_or_else(|e| e.into_inner()).remove(&call);
    }
}

/// Whether this node writes the CDR, by the answer to the delete of the dialog. `None` if it is not
/// known whether the delete was carried out. `before` says that this node proposed a delete earlier
/// and does not know its result.
pub(super) fn writes_cdr(answer: &Result<Committed, ProposeError>, before: bool) -> Option<bool> {
    match answer {
        // If no row was found, this node's earlier delete may have removed it: two CDRs are better
        // than none.
        Ok(Committed { outcome: CommandResult::Done { changed }, .. }) => Some(*changed || before),
        Ok(Committed { outcome: CommandResult::Node(_) | CommandResult::Rejected(_), .. }) => {
            Some(false)
        }
        // The delete was applied, but its answer was lost in a snapshot: two CDRs are better than
        // none.
        Err(ProposeError::Timeout) => Some(true),
        Err(ProposeError::NoQuorum | ProposeError::Overloaded | ProposeError::Stopped) => None,
    }
}

/// The CDRs that wait, in memory and in a file: a line `+ID RECORD` for each, `?ID` before a delete
/// of its dialog is proposed, and `-ID` once it is settled.
struct Ends {
    path: PathBuf,
    file: Option<File>,
    waiting: HashMap<CallId, End>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct End {
    line: Vec<u8>,
    /// Whether a delete of the dialog was proposed, also by an earlier run.
    delete_proposed: bool,
}

impl Ends {
    fn open(path: PathBuf) -> io::Result<Ends> {
        let mut waiting = HashMap::new();
        match File::open(&path) {
            Ok(file) => {
                for line in BufReader::new(file).split(b'\n') {
                    read(&line?, &mut waiting);
                }
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
        if !waiting.is_empty() {
            tracing::warn!(calls = waiting.len(), "CDRs of an earlier run wait for the cluster");
        }
        Ok(Ends { path, file: None, waiting })
    }

    fn hold(&mut self, ended: Ended) {
        let Ended { call, line, delete_proposed } = ended;
        self.note(b'+', call, &[b" ", line.trim_ascii_end()].concat());
        if delete_proposed {
            self.note(b'?', call, b"");
        }
        self.waiting.insert(call, End { line, delete_proposed });
    }

    /// Notes that a delete of the dialog is about to be proposed; returns whether one was before.
    fn note_delete(&mut self, call: CallId) -> bool {
        let Some(end) = self.waiting.get_mut(&call) else { return false };
        let before = std::mem::replace(&mut end.delete_proposed, true);
        if !before {
            self.note(b'?', call, b"");
        }
        before
    }

    fn settled(&mut self, call: CallId) {
        self.waiting.remove(&call);
        if self.waiting.is_empty() {
            self.file = None;
            if let Err(error) = std::fs::remove_file(&self.path) {
                tracing::debug!(%error, "the file of waiting CDRs was not deleted");
            }
            return;
        }
        self.note(b'-', call, b"");
    }

    /// Appends a line to the file. If that fails, the CDR is lost with this process.
    fn note(&mut self, sign: u8, call: CallId, rest: &[u8]) {
        let mut line = [&[sign][..], &call.text(), rest, b"\n"].concat();
        let file = match self.file.take() {
            Some(file) => Ok(file),
            None => {
                // After a crash or an error, the file may end in the middle of a line.
                line.insert(0, b'\n');
                OpenOptions::new().create(true).append(true).open(&self.path)
            }
        };
        let written = file.and_then(|mut file| file.write_all(&line).map(|()| file));
        match written {
            Ok(file) => self.file = Some(file),
            Err(error) => {
                tracing::warn!(%error, "a waiting CDR is only in memory and would be lost in a crash")
            }
        }
    }
}

/// Reads one line of the file. Incomplete lines, left by a crash or a full disk, are skipped.
fn read(line: &[u8], waiting: &mut HashMap<CallId, End>) {
    match (line.first(), call_id_of(line)) {
        (Some(b'+'), Some(call)) => {
            let mut record = line.get(18..).unwrap_or_default().to_vec();
            if serde_json::from_slice::<serde::de::IgnoredAny>(&record).is_ok() {
                record.push(b'\n');
                waiting.insert(call, End { line: record, delete_proposed: false });
            }
        }
        (Some(b'?'), Some(call)) => {
            if let Some(end) = waiting.get_mut(&call) {
                end.delete_proposed = true;
            }
        }
        (Some(b'-'), Some(call)) => drop(waiting.remove(&call)),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use sbc_cluster::{Cluster, Config};

    use super::*;
    use sbc_edge::telemetry::cdr::{CdrWriter, Settings};

    fn ended(id: u64) -> Ended {
        Ended {
            call: CallId(id),
            line: format!("{{\"call\":{id}}}\n").into_bytes(),
            delete_proposed: false,
        }
    }

    fn append(path: &Path, text: &str) {
        let file = OpenOptions::new().append(true).open(path);
        file.expect("the file").write_all(text.as_bytes()).expect("written");
    }

    /// The calls that wait; all must have their own whole records.
    fn left(ends: &Ends) -> Vec<u64> {
        let whole = |(call, end): (&CallId, &End)| {
            assert_eq!(end.line, ended(call.0).line);
            call.0
        };
        let mut left: Vec<u64> = ends.waiting.iter().map(whole).collect();
        left.sort_unstable();
        left
    }

    #[test]
    fn unsettled_records_survive_a_restart() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join(FILE);
        let mut ends = Ends::open(path.clone()).expect("no file yet");
        for id in 1..=3 {
            ends.hold(ended(id));
        }
        ends.settled(CallId(2));
        append(&path, "+0000000000000004 {\"ca");
        let mut ends = Ends::open(path.clone()).expect("readable");
        assert_eq!(left(&ends), [1, 3]);
        ends.settled(CallId(1));
        ends.settled(CallId(3));
        assert!(!path.exists());
    }

    #[test]
    fn a_half_line_spoils_no_later_record() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join(FILE);
        let mut ends = Ends::open(path.clone()).expect("no file yet");
        ends.hold(ended(1));
        // Lines truncated by a full disk. The second one ends with a closing brace.
        for (id, half) in [(4, "{\"ca"), (6, "{\"legs\":[{\"a\":1}"), (8, "")] {
            append(&path, &format!("+{id:016x} {half}"));
            ends.file = None;
            ends.hold(ended(id + 1));
        }
        append(&path, "+000000000000000a");
        let mut ends = Ends::open(path.clone()).expect("readable");
        ends.hold(ended(11));
        assert_eq!(left(&Ends::open(path).expect("readable")), [1, 5, 7, 9, 11]);
    }

    #[test]
    fn a_delete_that_an_earlier_run_proposed_may_have_found_the_dialog() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join(FILE);
        let mut ends = Ends::open(path.clone()).expect("no file yet");
        ends.hold(ended(1));
        ends.hold(Ended { delete_proposed: true, ..ended(2) });
        ends.hold(ended(3));
        assert!(!ends.note_delete(CallId(1)));
        let mut ends = Ends::open(path).expect("readable");
        assert_eq!([1, 2, 3].map(|id| ends.note_delete(CallId(id))), [true, true, false]);
        let no_row = Ok(Committed { index: 9, outcome: CommandResult::Done { changed: false } });
        assert_eq!(
            [true, false].map(|before| writes_cdr(&no_row, before)),
            [Some(true), Some(false)]
        );
    }

    #[test]
    fn a_record_taken_just_before_the_end_is_in_the_file() {
        let dir = tempfile::tempdir().expect("a directory");
        let handle = Cluster::start(Config::new(dir.path(), "n1")).expect("starts");
        handle.stop();
        let cdrs = CdrWriter::start(Settings::default(), "n1").expect("a writer");
        let unsettled = Unsettled::start(handle, dir.path(), cdrs.sink(), Arc::default());
        let unsettled = unsettled.expect("no file yet");
        for id in 1..=100 {
            assert!(unsettled.hold(CallId(id), ended(id).line, false));
        }
        unsettled.flush(Duration::from_secs(60));
        let ends = Ends::open(dir.path().join(FILE)).expect("readable");
        assert_eq!(left(&ends), (1..=100).collect::<Vec<u64>>());
        cdrs.stop();
    }

    #[test]
    fn the_queue_holds_every_answer_of_a_batch() {
        let dir = tempfile::tempdir().expect("a directory");
        let handle = Cluster::start(Config::new(dir.path(), "n1")).expect("starts");
        let cdrs = CdrWriter::start(Settings::default(), "n1").expect("a writer");
        let mut ends = Ends::open(dir.path().join(FILE)).expect("no file yet");
        let calls = u64::try_from(BATCH).expect("small") + 1;
        (0..calls).for_each(|id| ends.hold(ended(id)));
        let mut task = Task::new(handle.clone(), cdrs.sink(), Arc::default(), ends, Arc::default());
        task.propose_deletes();
        // Answers stay in their queue while the thread is busy with the disk.
        let answers: Vec<DeleteResult> = (0..BATCH)
            .map(|_| task.answers.1.recv_timeout(Duration::from_secs(60)).expect("an answer"))
            .collect();
        answers.into_iter().for_each(|answer| task.answered(answer));
        assert_eq!((task.deleting.len(), task.ends.waiting.len()), (0, 1));
        handle.stop();
        cdrs.stop();
    }
}
