//! Call detail records: JSON lines, which a thread writes into a file. Answered calls are noted
//! beside it (`unfinished.rs`), so that a crash loses none of their records.
//!
//! The thread that has a record also formats it: the data is in its processor's cache, and it frees
//! the memory that it allocated.
//!
//! A record that comes alone is written at once. Records within [`GATHER`] of the last write are
//! written together, and a crash of the process can lose those. Meanwhile the thread sleeps for
//! a fixed time, so that a new record does not wake it. The file is synced every
//! [`SYNC_EVERY`], and [`CdrStats::synced_mark`] tells a cluster which records are on the disk.
//!
//! The queue is bounded, and a shard never waits: a record that does not fit is counted and logged.
//! A backlog raises an alarm well before that.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, TrySendError, sync_channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use arc_swap::ArcSwapOption;
use sbc_base::alarm::{Alarm, AlarmKind};
use sbc_base::metrics::{Sample, Source, samples};
use sbc_base::supervisor::SUPERVISOR;
use sbc_contract::Cdr;
use sbc_contract::call_id::CallId;
use sbc_files::call_records::rotated;
use sbc_files::time::{Utc, unix_ms};
use tokio::sync::Notify;

use crate::journal::Journal;
use crate::{json, unfinished};

/// Maximum number of records that wait for the disk.
pub const QUEUE_MAX: usize = 65_536;
/// First size of a line's buffer; most lines fit.
const LINE_BYTES: usize = 1_280;
/// Maximum number of jobs that are taken from the queue for one `write`.
const BATCH_MAX: usize = 512;
/// Records within this time of the last write are written together: a wake-up and a write for each
/// would cost several times more than its text.
const GATHER: Duration = Duration::from_millis(10);
/// The least time between two syncs. Each delays the cluster's log if that shares the disk.
const SYNC_EVERY: Duration = Duration::from_millis(200);
/// The interval at which an idle writer looks at the age of its file.
const IDLE: Duration = Duration::from_secs(1);
/// Pause before a failed write is tried again.
const RETRY: Duration = Duration::from_millis(500);
/// Attempts for a batch once the node is stopping.
const LAST_ATTEMPTS: u32 = 4;

/// The file of the records and its rotation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// The file being written; older ones get a time appended to their name. `None` writes none.
    pub path: Option<PathBuf>,
    /// The file is rotated when it is larger than this.
    pub rotate_bytes: Option<u64>,
    /// The file is rotated when it is older than this.
    pub rotate_every: Option<Duration>,
    /// Older files that are kept; `None` keeps all.
    pub keep: Option<usize>,
}

impl Default for Settings {
    fn default() -> Self {
        Settings {
            path: None,
            rotate_bytes: Some(256 << 20),
            rotate_every: Some(Duration::from_secs(86_400)),
            keep: None,
        }
    }
}

enum Job {
    /// A record, with its line end.
    Record(CallId, Vec<u8>),
    /// A call was answered; its note for `unfinished.rs`.
    Answered(CallId, Vec<u8>),
    /// See [`CdrSink::mark`].
    Mark(u64),
    Reopen,
    Stop,
}

/// Counts of records.
#[derive(Debug, Default)]
pub struct CdrStats {
    pub written: AtomicU64,
    /// The queue was full: the record is only in the log.
    pub lost: AtomicU64,
    pub errors: AtomicU64,
    /// Written without the kernel's last counters, which did not come in time.
    pub incomplete: AtomicU64,
    pub queued: AtomicU64,
    /// The last write failed.
    pub failing: AtomicBool,
    /// The last [mark](CdrSink::mark) whose records are on the disk.
    pub synced_mark: AtomicU64,
    /// While this is set, records wait as they do for a full disk.
    pub no_room: AtomicBool,
    /// Signals a change of `written` or `synced_mark` to one task.
    pub(crate) progress: Notify,
    stopping: AtomicBool,
}

impl Source for CdrStats {
    fn samples(&self, out: &mut Vec<Sample>) {
        samples! { out;
            /// CDRs written.
            counter "sbc_cdr_written" = &self.written;
            /// CDRs lost: queue full.
            counter "sbc_cdr_lost" = &self.lost;
            /// Failed CDR writes.
            counter "sbc_cdr_errors" = &self.errors;
            /// CDRs written without the kernel relay's final packet counts.
            counter "sbc_cdr_incomplete" = &self.incomplete;
            /// CDRs that wait for the disk.
            gauge "sbc_cdr_queued" = &self.queued;
        }
    }
}

/// Hands records to the writer.
#[derive(Clone)]
pub struct CdrSink {
    queue: SyncSender<Job>,
    pub stats: Arc<CdrStats>,
    /// Name of the node, for every record.
    node: Arc<str>,
    /// The URI of the object of a recording, without the name of its file.
    objects: Arc<ArcSwapOption<String>>,
    /// The file that records are written to; `None` if none are wanted.
    file: Option<Arc<Path>>,
}

/// The writer's thread.
pub struct CdrWriter {
    sink: CdrSink,
    thread: JoinHandle<()>,
}

impl CdrSink {
    /// Queues a record; never waits. If the queue is full, only the log gets it.
    pub fn push(&self, cdr: &Cdr) {
        if self.file.is_some()
            && let Err(line) = self.offer(cdr.call, self.line(cdr))
        {
            let lost = self.stats.lost.fetch_add(1, Ordering::Relaxed) + 1;
            let record = String::from_utf8_lossy(line.trim_ascii_end());
            tracing::error!(lost, %record, "CDR queue full: record only in the log");
        }
    }

    /// A record as it is written, with its line end.
    pub fn line(&self, cdr: &Cdr) -> Vec<u8> {
        let mut line = Vec::with_capacity(LINE_BYTES);
        json::write(&mut line, cdr, &self.node, self.objects.load().as_deref().map(String::as_str));
        line.push(b'\n');
        line
    }

    /// Queues a record that is formatted already; never waits.
    ///
    /// # Errors
    /// Returns the record if the queue is full.
    pub fn offer(&self, call: CallId, line: Vec<u8>) -> Result<(), Vec<u8>> {
        if self.file.is_none() {
            return Ok(());
        }
        // Counted before it is sent, so that the writer never counts below zero.
        self.stats.queued.fetch_add(1, Ordering::Relaxed);
        if let Err(TrySendError::Full(job) | TrySendError::Disconnected(job)) =
            self.queue.try_send(Job::Record(call, line))
            && let Job::Record(_, line) = job
        {
            self.stats.queued.fetch_sub(1, Ordering::Relaxed);
            return Err(line);
        }
        Ok(())
    }

    /// Has `mark` appear in [`CdrStats::synced_mark`] once all records queued so far are on the disk.
    /// False if the queue is full.
    pub fn mark(&self, mark: u64) -> bool {
        self.queue.try_send(Job::Mark(mark)).is_ok()
    }

    /// Notes that a call was answered, in case the process ends before the call. A full queue drops
    /// the note.
    pub fn answered(&self, cdr: &Cdr) {
        if let Some(note) = self.note(cdr) {
            let _ = self.queue.try_send(Job::Answered(cdr.call, note));
        }
    }

    /// The note of an answered call; `None` if no records are written.
    pub(crate) fn note(&self, cdr: &Cdr) -> Option<Vec<u8>> {
        self.file.as_ref()?;
        let mut note = Vec::with_capacity(LINE_BYTES);
        let objects = self.objects.load();
        unfinished::note(&mut note, cdr, &self.node, objects.as_deref().map(String::as_str));
        Some(note)
    }

    /// Sets the place that recordings are moved to: `s3://BUCKET/PREFIX`.
    pub fn set_objects(&self, objects: Option<String>) {
        self.objects.store(objects.map(Arc::new));
    }

    /// The file that records are written to, if any are.
    pub fn file(&self) -> Option<Arc<Path>> {
        self.file.clone()
    }

    /// Reopens the file by its name, after somebody else moved it.
    pub fn reopen(&self) {
        // If the queue is full, the next batch finds out by itself that the file was moved.
        let _ = self.queue.try_send(Job::Reopen);
    }

    /// The alarm to raise, if any.
    pub fn alarm(&self) -> Option<Alarm> {
        let queued = self.stats.queued.load(Ordering::Relaxed);
        if self.stats.failing.load(Ordering::Relaxed) {
            Some(Alarm::of_kind(AlarmKind::Records, "cdr-write-failing"))
        } else if queued > u64::try_from(QUEUE_MAX / 2).unwrap_or(u64::MAX) {
            Some(Alarm::of_kind(AlarmKind::Records, "cdr-backlog"))
        } else {
            None
        }
    }
}

impl CdrWriter {
    /// Opens the file and starts the thread.
    ///
    /// # Errors
    /// If the file cannot be opened.
    pub fn start(settings: Settings, node: &str) -> io::Result<CdrWriter> {
        let (sink, writer) = Writer::open(settings, node)?;
        let thread = std::thread::Builder::new().name("cdr".to_owned()).spawn(|| {
            let _watch = SUPERVISOR.watch("CDR file");
            writer.run();
        })?;
        Ok(CdrWriter { sink, thread })
    }

    pub fn sink(&self) -> CdrSink {
        self.sink.clone()
    }

    /// Writes the queued records and ends the thread.
    pub fn stop(self) {
        self.sink.stats.stopping.store(true, Ordering::Relaxed);
        if self.sink.queue.send(Job::Stop).is_ok() && self.thread.join().is_err() {
            tracing::error!("the CDR writer panicked");
        }
    }
}

/// Writes the records of its [`CdrSink`]s. [`CdrWriter`] runs it on a thread.
pub struct Writer {
    jobs: Receiver<Job>,
    file: CdrFile,
    unfinished: Option<Journal>,
    stats: Arc<CdrStats>,
    /// A buffer for the records of a batch.
    lines: Vec<u8>,
    /// The last mark that was taken from the queue.
    mark: u64,
    /// The time of the first write since the last sync.
    unsynced_since: Option<Instant>,
    stopping: bool,
}

impl Writer {
    /// Opens the file, and writes the records of calls that a crash has ended.
    ///
    /// # Errors
    /// If the file cannot be opened.
    pub fn open(settings: Settings, node: &str) -> io::Result<(CdrSink, Writer)> {
        let (queue, jobs) = sync_channel(QUEUE_MAX);
        let stats = Arc::new(CdrStats::default());
        let sink = CdrSink {
            queue,
            stats: Arc::clone(&stats),
            node: Arc::from(node),
            objects: Arc::default(),
            file: settings.path.as_deref().map(Arc::from),
        };
        let mut file = CdrFile::open(settings)?;
        let unfinished = match file.settings.path.clone() {
            Some(path) => {
                let lines = unfinished::recover(&path)?;
                file.write(&mut lines.as_slice())?;
                file.sync()?;
                Some(Journal::create(unfinished::path(&path))?)
            }
            None => None,
        };
        let writer = Writer {
            jobs,
            file,
            unfinished,
            stats,
            lines: Vec::new(),
            mark: 0,
            unsynced_since: None,
            stopping: false,
        };
        Ok((sink, writer))
    }

    /// Writes and syncs all queued records, for a caller that has no thread for the writer.
    pub fn step(&mut self) {
        while let Ok(first) = self.jobs.try_recv() {
            self.batch(first);
        }
        self.sync();
    }

    fn run(mut self) {
        let mut touched = Instant::now();
        while !self.stopping {
            if touched.elapsed() >= IDLE {
                touched = Instant::now();
                // A failure of this file is reported with its next note.
                _ = self.unfinished.as_ref().map(Journal::touch);
            }
            let sync_in = self.unsynced_since.map(|at| SYNC_EVERY.saturating_sub(at.elapsed()));
            if sync_in == Some(Duration::ZERO) {
                self.sync();
                continue;
            }
            match self.jobs.recv_timeout(sync_in.unwrap_or(IDLE)) {
                Ok(first) => {
                    let taken = self.batch(first);
                    if taken < BATCH_MAX && !self.stopping {
                        std::thread::sleep(GATHER);
                    }
                }
                Err(RecvTimeoutError::Timeout) => self.rotate(),
                Err(RecvTimeoutError::Disconnected) => break,
            }
        }
        self.sync();
    }

    /// Handles `first` and the jobs queued behind it, up to one batch. Returns the number of jobs.
    fn batch(&mut self, first: Job) -> usize {
        let (mut taken, mut count, mut reopen) = (0, 0, false);
        let mut lines = std::mem::take(&mut self.lines);
        lines.clear();
        self.unsynced_since.get_or_insert_with(Instant::now);
        let mut next = Some(first);
        while let Some(job) = next.take() {
            taken += 1;
            match job {
                Job::Record(call, line) => {
                    count += 1;
                    lines.extend_from_slice(&line);
                    if let Some(unfinished) = &mut self.unfinished {
                        unfinished.remove(call);
                    }
                }
                Job::Answered(call, note) => {
                    if let Some(unfinished) = &mut self.unfinished {
                        unfinished.add(call, &note);
                    }
                }
                Job::Mark(mark) => self.mark = mark,
                Job::Reopen => reopen = true,
                Job::Stop => self.stopping = true,
            }
            if taken < BATCH_MAX {
                next = self.jobs.try_recv().ok();
            }
        }
        if reopen && let Err(error) = self.file.reopen() {
            tracing::error!(%error, "cannot reopen the CDR file");
        }
        if count > 0 && self.file.is_gone() {
            self.stats.errors.fetch_add(1, Ordering::Relaxed);
            tracing::error!("the CDR file was removed or moved: creating it again");
            if let Err(error) = self.file.reopen() {
                tracing::error!(%error, "cannot reopen the CDR file");
            }
        }
        self.write(&lines, count);
        self.lines = lines;
        // Notes come after the records: a crash in between writes a record twice rather than never.
        if let Some(unfinished) = &mut self.unfinished
            && let Err(error) = unfinished.flush()
        {
            self.stats.errors.fetch_add(1, Ordering::Relaxed);
            tracing::error!(%error, "cannot note which calls are up");
        }
        self.rotate();
        taken
    }

    fn write(&mut self, mut lines: &[u8], count: u64) {
        if count == 0 {
            return;
        }
        let mut attempts = 0;
        loop {
            // The last records of a node that stops are few, and would be lost.
            let result = if self.stats.no_room.load(Ordering::Relaxed) && !self.is_stopping() {
                Err(io::Error::other("the rest of the disk is reserved for the cluster's log"))
            } else {
                self.file.write(&mut lines)
            };
            match result {
                Ok(()) => {
                    self.stats.failing.store(false, Ordering::Relaxed);
                    self.stats.written.fetch_add(count, Ordering::Relaxed);
                    self.stats.progress.notify_one();
                    break;
                }
                Err(error) => {
                    attempts += 1;
                    self.stats.failing.store(true, Ordering::Relaxed);
                    self.stats.errors.fetch_add(1, Ordering::Relaxed);
                    tracing::error!(%error, records = count, "cannot write CDRs");
                    if self.is_stopping() && attempts >= LAST_ATTEMPTS {
                        let records = String::from_utf8_lossy(lines);
                        tracing::error!(%records, "cannot write these CDRs: only the log has them");
                        break;
                    }
                    // New records wait in the queue meanwhile, and the alarm is raised.
                    std::thread::sleep(RETRY);
                    if let Err(error) = self.file.reopen() {
                        tracing::error!(%error, "cannot reopen the CDR file");
                    }
                }
            }
        }
        self.stats.queued.fetch_sub(count, Ordering::Relaxed);
    }

    /// Syncs the file, and tries again until that succeeds or the node stops.
    fn sync(&mut self) {
        if self.unsynced_since.take().is_none() {
            return;
        }
        while let Err(error) = self.file.sync() {
            self.stats.failing.store(true, Ordering::Relaxed);
            self.stats.errors.fetch_add(1, Ordering::Relaxed);
            tracing::error!(%error, "cannot sync the CDR file");
            if self.is_stopping() {
                return;
            }
            std::thread::sleep(RETRY);
        }
        self.stats.failing.store(false, Ordering::Relaxed);
        self.stats.synced_mark.store(self.mark, Ordering::Relaxed);
        self.stats.progress.notify_one();
        if let Some(Err(error)) = self.unfinished.as_mut().map(Journal::sync) {
            self.stats.errors.fetch_add(1, Ordering::Relaxed);
            tracing::error!(%error, "cannot note which calls are up");
        }
    }

    /// Whether the node stops, even if [`Job::Stop`] still waits behind records that cannot be written.
    fn is_stopping(&self) -> bool {
        self.stats.stopping.load(Ordering::Relaxed)
    }

    fn rotate(&mut self) {
        if let Err(error) = self.file.rotate() {
            tracing::error!(%error, "cannot rotate the CDR file");
        }
    }
}

/// The file being written.
struct CdrFile {
    settings: Settings,
    file: Option<File>,
    /// Device and inode of the file.
    inode: Option<(u64, u64)>,
    bytes: u64,
    since: Instant,
    /// False for a pipe or a device, which cannot be synced.
    is_regular: bool,
    /// The permissions for a new file: those of the one before it.
    mode: u32,
    /// The bytes that were written since the last sync.
    unsynced: Vec<u8>,
    /// The offset of these bytes, after a sync has failed.
    write_again_at: Option<u64>,
}

/// Device and inode of a file.
fn inode(file: &fs::Metadata) -> (u64, u64) {
    (file.dev(), file.ino())
}

impl CdrFile {
    fn open(settings: Settings) -> io::Result<CdrFile> {
        let mut file = CdrFile {
            settings,
            file: None,
            inode: None,
            bytes: 0,
            since: Instant::now(),
            is_regular: false,
            mode: 0o640,
            unsynced: Vec::new(),
            write_again_at: None,
        };
        file.reopen()?;
        // A power cut may have torn the last line, which must not spoil the next record. If the disk
        // is full, the node starts all the same.
        if file.ends_within_a_line()
            && let Err(error) = file.write(&mut b"\n".as_slice())
        {
            tracing::error!(%error, "cannot end the last line of the CDR file");
        }
        Ok(file)
    }

    fn ends_within_a_line(&self) -> bool {
        let Some((path, last)) = self.settings.path.as_ref().zip(self.bytes.checked_sub(1)) else {
            return false;
        };
        let mut byte = [0];
        File::open(path).and_then(|file| file.read_exact_at(&mut byte, last)).is_ok()
            && byte != *b"\n"
    }

    fn reopen(&mut self) -> io::Result<()> {
        if let Err(error) = self.sync() {
            tracing::error!(%error, "the last CDRs of the former file may not be on the disk");
        }
        self.unsynced.clear();
        self.write_again_at = None;
        let Some(path) = &self.settings.path else { return Ok(()) };
        let dir = path.parent().filter(|d| !d.as_os_str().is_empty()).unwrap_or(Path::new("."));
        fs::create_dir_all(dir)?;
        if let Some(former) = self.file.as_ref().and_then(|file| file.metadata().ok()) {
            self.mode = former.mode() & 0o666;
        }
        let file = OpenOptions::new().create(true).append(true).mode(self.mode).open(path)?;
        // The name of a new file is durable only with its directory. Not every file system can sync one.
        if let Err(error) = File::open(dir).and_then(|dir| dir.sync_all()) {
            tracing::debug!(%error, "the directory of the CDR file was not synced");
        }
        let about = file.metadata()?;
        self.is_regular = about.is_file();
        (self.bytes, self.inode) = (about.len(), Some(inode(&about)));
        self.since = Instant::now();
        self.file = Some(file);
        Ok(())
    }

    /// Whether the path now names another file or none: new records would be lost.
    fn is_gone(&self) -> bool {
        let (Some(path), Some(_)) = (&self.settings.path, self.inode) else { return false };
        fs::metadata(path).ok().as_ref().map(inode) != self.inode
    }

    /// Writes all of `lines`; on an error what is left to write stays in `lines`.
    fn write(&mut self, lines: &mut &[u8]) -> io::Result<()> {
        let Some(file) = &mut self.file else {
            return match self.settings.path {
                None => Ok(()),
                Some(_) => Err(io::Error::new(io::ErrorKind::NotFound, "no CDR file is open")),
            };
        };
        while !lines.is_empty() {
            match file.write(lines) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(count) => {
                    self.bytes += u64::try_from(count).unwrap_or(0);
                    let (written, rest) = lines.split_at(count);
                    if self.is_regular {
                        self.unsynced.extend_from_slice(written);
                    }
                    *lines = rest;
                }
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                Err(e) => return Err(e),
            }
        }
        Ok(())
    }

    /// Brings all written records onto the disk.
    fn sync(&mut self) -> io::Result<()> {
        let Some(file) = &mut self.file else { return Ok(()) };
        if self.unsynced.is_empty() {
            return Ok(());
        }
        // After a failed sync Linux takes the pages for clean, and a second sync would skip them.
        if let Some(offset) = self.write_again_at {
            file.set_len(offset)?;
            file.write_all(&self.unsynced)?;
        }
        if let Err(error) = file.sync_data() {
            let offset = file.metadata()?.len().saturating_sub(self.unsynced.len() as u64);
            self.write_again_at = Some(offset);
            return Err(error);
        }
        self.unsynced.clear();
        self.write_again_at = None;
        Ok(())
    }

    /// Moves a file that is too large or too old aside and begins another.
    fn rotate(&mut self) -> io::Result<()> {
        let Some(path) = &self.settings.path else { return Ok(()) };
        let large = self.settings.rotate_bytes.is_some_and(|max| self.bytes >= max);
        let old = self.settings.rotate_every.is_some_and(|age| self.since.elapsed() >= age);
        if self.bytes == 0 || !(large || old) {
            return Ok(());
        }
        let stem = format!("{}.{}", path.display(), Utc(unix_ms()).compact());
        // Several rotations within a second get numbers.
        let free = (0..10_000)
            .map(|n| PathBuf::from(if n == 0 { stem.clone() } else { format!("{stem}.{n}") }))
            .find(|candidate| !candidate.exists());
        if let Some(free) = free {
            fs::rename(path, free)?;
        }
        self.reopen()?;
        self.remove_oldest()
    }

    /// Removes the oldest files past the number to keep.
    fn remove_oldest(&self) -> io::Result<()> {
        let (Some(path), Some(keep)) = (&self.settings.path, self.settings.keep) else {
            return Ok(());
        };
        let old = rotated(path)?;
        let excess = old.len().saturating_sub(keep);
        old.iter().take(excess).try_for_each(fs::remove_file)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;
    use crate::tests::cdr;

    fn records(path: &std::path::Path) -> Vec<Value> {
        let text = fs::read_to_string(path).unwrap_or_default();
        text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }

    #[test]
    fn one_line_per_call_whatever_the_peer_sent() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("sub/cdr.jsonl");
        let settings = Settings { path: Some(path.clone()), ..Settings::default() };
        let writer = CdrWriter::start(settings, "n1").unwrap();
        writer.sink().push(&cdr(1));
        writer.sink().push(&cdr(2));
        let stats = writer.sink().stats;
        writer.stop();
        assert!(std::pin::pin!(stats.progress.notified()).enable(), "the copier is woken");
        let records = records(&path);
        assert_eq!(records.len(), 2);
        assert_eq!(records[0]["dialled"], "sip:1\"2\n@example.com");
        assert_eq!(records[0]["answered"], "1970-01-01T00:00:02.000Z");
        assert_eq!(records[0]["from_name"], "Jürgen \"J\"");
        assert_eq!(records[0]["duration_ms"], 3_000);
        assert_eq!(records[0]["cause"], "operator");
        assert_eq!(records[1]["call"], "0000000000000002");
    }

    #[test]
    fn files_rotate_by_size_without_losing_records() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("cdr.jsonl");
        let settings =
            Settings { path: Some(path.clone()), rotate_bytes: Some(1), ..Settings::default() };
        let mut file = CdrFile::open(settings).unwrap();
        for n in 0..3 {
            let mut line = Vec::new();
            json::write(&mut line, &cdr(n), "n1", None);
            line.push(b'\n');
            file.write(&mut line.as_slice()).unwrap();
            file.rotate().unwrap();
        }
        let files: Vec<_> = fs::read_dir(dir.path()).unwrap().map(|e| e.unwrap().path()).collect();
        assert_eq!(files.len(), 4, "three full and one fresh: {files:?}");
        let all: usize = files.iter().map(|f| records(f).len()).sum();
        assert_eq!(all, 3);
    }

    #[test]
    fn strangers_cannot_read_a_first_file_and_the_next_has_the_mode_of_the_last() {
        use std::os::unix::fs::PermissionsExt as _;
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("cdr.jsonl");
        let mode = || fs::metadata(&path).unwrap().mode() & 0o777;
        let settings = Settings { path: Some(path.clone()), ..Settings::default() };
        let mut file = CdrFile::open(settings).unwrap();
        assert_eq!(mode() & 0o007, 0);
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
        fs::remove_file(&path).unwrap();
        file.reopen().unwrap();
        assert_eq!(mode(), 0o600);
    }

    #[test]
    fn a_mark_is_reported_once_the_records_before_it_are_synced() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("cdr.jsonl");
        let settings = Settings { path: Some(path.clone()), ..Settings::default() };
        let (sink, mut writer) = Writer::open(settings, "n1").unwrap();
        sink.push(&cdr(1));
        assert!(sink.mark(7));
        let first = writer.jobs.try_recv().unwrap();
        writer.batch(first);
        let synced = || sink.stats.synced_mark.load(Ordering::Relaxed);
        assert_eq!((records(&path).len(), synced()), (1, 0));
        writer.step();
        assert_eq!((writer.file.unsynced.len(), synced()), (0, 7));
    }

    #[test]
    fn records_are_written_again_in_their_place_after_a_failed_sync() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("cdr.jsonl");
        let settings = Settings { path: Some(path.clone()), ..Settings::default() };
        let mut file = CdrFile::open(settings).unwrap();
        file.write(&mut b"1\n".as_slice()).unwrap();
        file.sync().unwrap();
        file.write(&mut b"2\n".as_slice()).unwrap();
        fs::write(&path, b"1\n\0\0").unwrap();
        file.write_again_at = Some(2);
        file.sync().unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"1\n2\n");
    }

    #[test]
    fn a_torn_line_does_not_spoil_the_next_record() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("cdr.jsonl");
        fs::write(&path, "{\"call\":").unwrap();
        let settings = Settings { path: Some(path.clone()), ..Settings::default() };
        for _ in 0..2 {
            CdrFile::open(settings.clone()).unwrap().write(&mut b"{}\n".as_slice()).unwrap();
        }
        assert_eq!(fs::read_to_string(&path).unwrap(), "{\"call\":\n{}\n{}\n");
    }

    #[test]
    fn a_moved_file_is_created_again_on_reopen() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("cdr.jsonl");
        let settings = Settings { path: Some(path.clone()), ..Settings::default() };
        let writer = CdrWriter::start(settings, "n1").unwrap();
        fs::rename(&path, dir.path().join("old")).unwrap();
        writer.sink().reopen();
        writer.sink().push(&cdr(7));
        writer.stop();
        assert_eq!(records(&path).len(), 1);
        assert_eq!(records(&dir.path().join("old")).len(), 0);
    }
}
