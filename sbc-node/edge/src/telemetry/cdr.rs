//! Call detail records: JSON lines, which a thread writes into a file. Answered calls are noted
//! beside it (`unfinished.rs`), so that a crash loses none of their records.
//!
//! The thread that has a record also formats it: the data is in its processor's cache, and it frees
//! the memory that it allocated.
//!
//! A record that comes alone is written at once. Records within [`GATHER`] of the last write are
//! written together, and a crash of the process can lose those. Meanwhile the thread sleeps for
//! a fixed time, so that a new record does not wake it. `fsync` covers a crash of the machine.
//!
//! The queue is bounded, and a shard never waits: a record that does not fit is counted and logged.
//! A backlog raises an alarm well before that.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, TrySendError, sync_channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use arc_swap::ArcSwapOption;
use sbc_core::call_id::CallId;
use sbc_core::contract::Cdr;
use sbc_files::call_records::rotated;
use sbc_files::time::{Utc, unix_ms};

use super::cdr_json;
use super::unfinished::{self, Unfinished};

/// Maximum number of records that wait for the disk.
pub const QUEUE_MAX: usize = 65_536;
/// First size of a line's buffer; most lines fit.
const LINE_BYTES: usize = 1_280;
/// Maximum number of jobs that are taken from the queue for one `write`.
const BATCH_MAX: usize = 512;
/// Records within this time of the last write are written together: a wake-up and a write for each
/// would cost several times more than its text.
const GATHER: Duration = Duration::from_millis(10);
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
    /// Whether each batch is synced to the disk.
    pub fsync: bool,
}

impl Default for Settings {
    fn default() -> Self {
        Settings {
            path: None,
            rotate_bytes: Some(256 << 20),
            rotate_every: Some(Duration::from_secs(86_400)),
            keep: None,
            fsync: false,
        }
    }
}

enum Job {
    /// A record, with its line end.
    Record(CallId, Vec<u8>),
    /// A call was answered; its note for `unfinished.rs`.
    Answered(CallId, Vec<u8>),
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
    /// Queues a record; never waits.
    pub fn push(&self, cdr: &Cdr) {
        if self.file.is_some() {
            self.push_line(cdr.call, self.line(cdr));
        }
    }

    /// A record as it is written, with its line end.
    pub fn line(&self, cdr: &Cdr) -> Vec<u8> {
        let mut line = Vec::with_capacity(LINE_BYTES);
        cdr_json::write(
            &mut line,
            cdr,
            &self.node,
            self.objects.load().as_deref().map(String::as_str),
        );
        line.push(b'\n');
        line
    }

    /// Queues a record that is formatted already; never waits.
    pub fn push_line(&self, call: CallId, line: Vec<u8>) {
        if self.file.is_none() {
            return;
        }
        // Counted before it is sent, so that the writer never counts below zero.
        self.stats.queued.fetch_add(1, Ordering::Relaxed);
        if let Err(TrySendError::Full(job) | TrySendError::Disconnected(job)) =
            self.queue.try_send(Job::Record(call, line))
        {
            self.stats.queued.fetch_sub(1, Ordering::Relaxed);
            let lost = self.stats.lost.fetch_add(1, Ordering::Relaxed) + 1;
            if let Job::Record(_, line) = job {
                let record = String::from_utf8_lossy(line.trim_ascii_end());
                tracing::error!(lost, %record, "CDR queue full: record only in the log");
            }
        }
    }

    /// Notes that a call was answered, in case the process ends before the call. A full queue drops
    /// the note.
    pub fn answered(&self, cdr: &Cdr) {
        if self.file.is_some() {
            let mut note = Vec::with_capacity(LINE_BYTES);
            let objects = self.objects.load();
            unfinished::note(&mut note, cdr, &self.node, objects.as_deref().map(String::as_str));
            let _ = self.queue.try_send(Job::Answered(cdr.call, note));
        }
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
    pub fn alarm(&self) -> Option<&'static str> {
        let queued = self.stats.queued.load(Ordering::Relaxed);
        if self.stats.failing.load(Ordering::Relaxed) {
            Some("cdr-write-failing")
        } else if queued > u64::try_from(QUEUE_MAX / 2).unwrap_or(u64::MAX) {
            Some("cdr-backlog")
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
        let (queue, jobs) = sync_channel(QUEUE_MAX);
        let stats = Arc::new(CdrStats::default());
        let path = settings.path.as_deref().map(Arc::from);
        let sink = CdrSink {
            queue,
            stats: Arc::clone(&stats),
            node: Arc::from(node),
            objects: Arc::default(),
            file: path,
        };
        let fsync = settings.fsync;
        let mut file = CdrFile::open(settings)?;
        let unfinished = match file.settings.path.clone() {
            Some(path) => {
                let (unfinished, lines) = Unfinished::open(&path, fsync)?;
                file.write(&mut lines.as_slice())?;
                Some(unfinished.begin()?)
            }
            None => None,
        };
        let thread = std::thread::Builder::new()
            .name("cdr".to_owned())
            .spawn(move || Writer { jobs, file, unfinished, stats, stopping: false }.run())?;
        Ok(CdrWriter { sink, thread })
    }

    pub fn sink(&self) -> CdrSink {
        self.sink.clone()
    }

    /// Writes the queued records and ends the thread.
    pub fn stop(self) {
        if self.sink.queue.send(Job::Stop).is_ok() && self.thread.join().is_err() {
            tracing::error!("the CDR writer panicked");
        }
    }
}

struct Writer {
    jobs: Receiver<Job>,
    file: CdrFile,
    unfinished: Option<Unfinished>,
    stats: Arc<CdrStats>,
    stopping: bool,
}

impl Writer {
    fn run(mut self) {
        let mut lines = Vec::new();
        while !self.stopping {
            match self.jobs.recv_timeout(Duration::from_secs(1)) {
                Ok(first) => {
                    let taken = self.batch(first, &mut lines);
                    if taken < BATCH_MAX && !self.stopping {
                        std::thread::sleep(GATHER);
                    }
                }
                Err(RecvTimeoutError::Timeout) => self.rotate(),
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
    }

    /// Handles `first` and the jobs queued behind it, up to one batch. `lines` is a buffer for
    /// them. Returns the number of jobs.
    fn batch(&mut self, first: Job, lines: &mut Vec<u8>) -> usize {
        let (mut taken, mut count, mut reopen) = (0, 0, false);
        lines.clear();
        let mut next = Some(first);
        while let Some(job) = next.take() {
            taken += 1;
            match job {
                Job::Record(call, line) => {
                    count += 1;
                    lines.extend_from_slice(&line);
                    if let Some(unfinished) = &mut self.unfinished {
                        unfinished.ended(call);
                    }
                }
                Job::Answered(call, note) => {
                    if let Some(unfinished) = &mut self.unfinished {
                        unfinished.answered(call, &note);
                    }
                }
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
        self.write(lines, count);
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
            match self.file.write(&mut lines) {
                Ok(()) => {
                    self.stats.failing.store(false, Ordering::Relaxed);
                    self.stats.written.fetch_add(count, Ordering::Relaxed);
                    break;
                }
                Err(error) => {
                    attempts += 1;
                    self.stats.failing.store(true, Ordering::Relaxed);
                    self.stats.errors.fetch_add(1, Ordering::Relaxed);
                    tracing::error!(%error, records = count, "cannot write CDRs");
                    if self.stopping && attempts >= LAST_ATTEMPTS {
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
}

/// Device and inode of a file.
fn inode(file: &fs::Metadata) -> (u64, u64) {
    (file.dev(), file.ino())
}

impl CdrFile {
    fn open(settings: Settings) -> io::Result<CdrFile> {
        let mut file =
            CdrFile { settings, file: None, inode: None, bytes: 0, since: Instant::now() };
        file.reopen()?;
        Ok(file)
    }

    fn reopen(&mut self) -> io::Result<()> {
        let Some(path) = &self.settings.path else { return Ok(()) };
        if let Some(dir) = path.parent().filter(|d| !d.as_os_str().is_empty()) {
            fs::create_dir_all(dir)?;
        }
        let file = OpenOptions::new().create(true).append(true).open(path)?;
        let about = file.metadata()?;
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
                    *lines = lines.get(count..).unwrap_or_default();
                }
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                Err(e) => return Err(e),
            }
        }
        if self.settings.fsync { file.sync_data() } else { Ok(()) }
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
pub(crate) mod tests {
    use std::sync::Arc;

    use sbc_core::contract::{Billing, CdrAttempt, CdrLeg, EndCause, EndedBy, Written};
    use sbc_core::media::StreamStats;
    use serde_json::Value;

    use super::*;

    pub(crate) fn cdr(call: u64) -> Box<Cdr> {
        Box::new(Cdr {
            call: CallId(call),
            started_ms: 1_000,
            ringing_ms: Some(1_500),
            answered_ms: Some(2_000),
            ended_ms: 5_000,
            dialled: "sip:1\"2\n@example.com".to_owned(),
            from: "sip:a@example.com".to_owned(),
            from_name: "Jürgen \"J\"".to_owned(),
            to: "sip:b@example.com".to_owned(),
            a: CdrLeg { trunk: Arc::from("carrier"), ..CdrLeg::default() },
            b: None,
            attempts: vec![CdrAttempt {
                trunk: Arc::from("pbx"),
                peer: None,
                status: 200,
                cause: None,
                said: None,
            }],
            status: 200,
            reason: "OK".to_owned(),
            ended_by: EndedBy::Sbc(EndCause::Operator),
            end_reason: None,
            codecs: vec!["PCMA".to_owned()],
            media: vec![StreamStats::default()],
            replicated: false,
            written: Written::Never,
            billing: Billing { route: "gold".into(), number: "+1".into(), ..Billing::default() },
            refused: None,
            recordings: Vec::new(),
        })
    }

    fn records(path: &std::path::Path) -> Vec<Value> {
        let text = fs::read_to_string(path).unwrap_or_default();
        text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }

    #[test]
    fn one_line_per_call_whatever_the_peer_sent() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("sub/cdr.jsonl");
        let settings = Settings { path: Some(path.clone()), fsync: true, ..Settings::default() };
        let writer = CdrWriter::start(settings, "n1").unwrap();
        writer.sink().push(&cdr(1));
        writer.sink().push(&cdr(2));
        writer.stop();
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
            cdr_json::write(&mut line, &cdr(n), "n1", None);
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
