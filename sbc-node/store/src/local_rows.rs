//! The rows of a node without a cluster that must outlast its process, and that several feeds share.
//!
//! A thread applies the writes in their order, and reports them once they are on the disk. Its clock stands
//! while the node is down, so no row expires before its machine has seen it.

use std::fs::OpenOptions;
use std::iter::once;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use redb::backends::FileBackend;
use redb::{Database, ReadableTable as _, TableDefinition};
use sbc_base::supervisor::SUPERVISOR;
use sbc_table::{Memory, RowUpdates, Terms, Write};
use tokio::sync::Notify;

/// Each value with the time at which it expires.
const ROWS: TableDefinition<'_, &str, (u64, &[u8])> = TableDefinition::new("rows");
/// The time of the last commit.
const CLOCK: TableDefinition<'_, (), u64> = TableDefinition::new("clock");
const CACHE_BYTES: usize = 4 << 20;
const EXPIRE_EVERY: Duration = Duration::from_secs(60);
/// The jobs of one commit.
const BATCH_MAX: usize = 1_024;
/// A feed with more unread changes gets all rows in their place.
const UNREAD_MAX: usize = 1_000_000;

/// The path to the thread. Its queue is bounded by the open writes of the machines.
#[derive(Clone)]
pub struct LocalRows {
    jobs: mpsc::Sender<Job>,
    fault: Arc<Mutex<Option<String>>>,
}

/// The updates that wait for one feed.
#[derive(Default)]
pub(crate) struct Mailbox {
    pub(crate) updates: Mutex<RowUpdates>,
    pub(crate) wake: Notify,
}

/// Without a write, the mailbox asks for all rows and their later changes.
type Job = (Arc<Mailbox>, Option<Write>);

struct Keeper {
    path: Option<PathBuf>,
    /// `None` without a path, and after an error.
    file: Option<Database>,
    memory: Memory,
    /// A moment, and the time of the rows' clock at it.
    clock: (Instant, u64),
    feeds: Vec<Weak<Mailbox>>,
    fault: Arc<Mutex<Option<String>>>,
}

impl LocalRows {
    /// Without a path the rows stay in memory. A file that cannot be used makes all writes fail.
    ///
    /// # Errors
    /// The thread cannot be started.
    pub fn start(path: Option<PathBuf>) -> std::io::Result<LocalRows> {
        let (jobs, own_jobs) = mpsc::channel();
        let rows = LocalRows { jobs, fault: Arc::default() };
        let keeper = Keeper {
            path,
            file: None,
            memory: Memory::default(),
            clock: (Instant::now(), 0),
            feeds: Vec::new(),
            fault: Arc::clone(&rows.fault),
        };
        std::thread::Builder::new().name("rows".to_owned()).spawn(move || {
            let _watch = SUPERVISOR.watch("rows on the disk");
            keeper.run(&own_jobs);
        })?;
        Ok(rows)
    }

    /// The reason why the last use of the file has failed.
    pub fn fault(&self) -> Option<String> {
        self.fault.lock().clone()
    }

    pub(crate) fn send(&self, mailbox: &Arc<Mailbox>, write: Option<Write>) {
        // The end of the thread has an alarm.
        let _ = self.jobs.send((Arc::clone(mailbox), write));
    }
}

impl Keeper {
    fn run(mut self, jobs: &mpsc::Receiver<Job>) {
        loop {
            match jobs.recv_timeout(EXPIRE_EVERY) {
                Ok(first) => {
                    self.work(once(first).chain(jobs.try_iter().take(BATCH_MAX)).collect())
                }
                Err(RecvTimeoutError::Timeout) => self.work(Vec::new()),
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
    }

    fn work(&mut self, jobs: Vec<Job>) {
        let writes: Vec<&Write> = jobs.iter().filter_map(|(_, write)| write.as_ref()).collect();
        let result = self.apply(&writes);
        let path = self.path.as_deref().unwrap_or(Path::new("")).display();
        *self.fault.lock() = result.as_ref().err().map(|error| format!("{path}: {error}"));
        if result.is_err() {
            // The memory is ahead of the file now. The next job reads that again.
            self.file = None;
            self.memory = Memory::default();
        }
        let updates = result.unwrap_or_default();
        self.feeds.retain(|feed| feed.strong_count() > 0);
        for feed in self.feeds.iter().filter_map(Weak::upgrade) {
            if updates.are_all || feed.updates.lock().changes.len() > UNREAD_MAX {
                self.give_all(&feed);
            } else if !updates.changes.is_empty() {
                feed.updates.lock().changes.extend(updates.changes.iter().cloned());
                feed.wake.notify_one();
            }
        }
        let mut results = updates.written.into_iter();
        for (feed, write) in jobs {
            let Some(write) = write else {
                self.feeds.retain(|known| known.as_ptr() != Arc::as_ptr(&feed));
                self.feeds.push(Arc::downgrade(&feed));
                self.give_all(&feed);
                continue;
            };
            let is_applied = results.next().is_some_and(|(_, is_applied)| is_applied);
            feed.updates.lock().written.push((write.name, is_applied));
            feed.wake.notify_one();
        }
    }

    fn give_all(&self, feed: &Mailbox) {
        let all = self.memory.rows().map(|(name, value)| (name.to_owned(), Some(value.clone())));
        let mut updates = feed.updates.lock();
        updates.changes = all.collect();
        updates.are_all = true;
        feed.wake.notify_one();
    }

    /// With `are_all`, the file has just been read.
    fn apply(&mut self, writes: &[&Write]) -> Result<RowUpdates, redb::Error> {
        let is_new = self.open()?;
        let now_ms = self.clock.1.saturating_add(millis(self.clock.0.elapsed()));
        for write in writes {
            self.memory.write(now_ms, (*write).clone());
        }
        let updates = RowUpdates { are_all: is_new, ..self.memory.updates(now_ms) };
        let Some(file) = self.file.as_ref().filter(|_| !updates.changes.is_empty()) else {
            return Ok(updates);
        };
        let commit = file.begin_write()?;
        let mut rows = commit.open_table(ROWS)?;
        for (name, _) in &updates.changes {
            match self.memory.row(name) {
                Some((value, until_ms)) => {
                    drop(rows.insert(name.as_str(), (until_ms, &value[..]))?)
                }
                None => drop(rows.remove(name.as_str())?),
            }
        }
        drop(rows);
        commit.open_table(CLOCK)?.insert((), now_ms)?;
        commit.commit()?;
        Ok(updates)
    }

    /// Reads the file, unless it is open. Returns whether it has.
    fn open(&mut self) -> Result<bool, redb::Error> {
        let Some(path) = self.path.as_ref().filter(|_| self.file.is_none()) else {
            return Ok(false);
        };
        let mut options = OpenOptions::new();
        let file = options.read(true).write(true).create(true).mode(0o600).open(path)?;
        std::fs::File::open(sbc_files::replace::directory(path))?.sync_all()?;
        let file = Database::builder()
            .set_cache_size(CACHE_BYTES)
            .create_with_backend(FileBackend::new(file))?;
        let commit = file.begin_write()?;
        let now_ms = commit.open_table(CLOCK)?.get(())?.map_or(0, |time| time.value());
        for row in commit.open_table(ROWS)?.iter()? {
            let (name, stored) = row?;
            let (until_ms, value) = stored.value();
            let lifetime = Some(Duration::from_millis(until_ms.saturating_sub(now_ms)));
            let (name, value) = (name.value().to_owned(), Some(Bytes::copy_from_slice(value)));
            self.memory.write(now_ms, Write { name, value, terms: Terms::Always { lifetime } });
        }
        commit.commit()?;
        self.memory.updates(now_ms);
        self.clock = (Instant::now(), now_ms);
        self.file = Some(file);
        Ok(true)
    }
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    fn keeper(path: &Path) -> Keeper {
        let (memory, feeds, fault) = Default::default();
        Keeper {
            path: Some(path.into()),
            file: None,
            memory,
            clock: (Instant::now(), 0),
            feeds,
            fault,
        }
    }

    fn put(name: &str, lifetime_s: Option<u64>) -> Option<Write> {
        let terms = Terms::Always { lifetime: lifetime_s.map(Duration::from_secs) };
        Some(Write { name: name.to_owned(), value: Some("v".into()), terms })
    }

    fn take(feed: &Mailbox) -> RowUpdates {
        std::mem::take(&mut *feed.updates.lock())
    }

    #[test]
    fn confirmed_rows_reach_all_feeds_and_outlast_the_process_with_their_lifetimes() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("rows");
        let [one, other] = [(); 2].map(|()| Arc::new(Mailbox::default()));
        let mut first = keeper(&path);
        first.work(vec![(Arc::clone(&one), None), (Arc::clone(&other), None)]);
        let gone = put("c", None).map(|write| Write { value: None, ..write });
        let writes = [put("a", None), put("b", Some(600)), put("c", None), gone];
        first.work(writes.map(|write| (Arc::clone(&one), write)).into());
        assert!(take(&one).written.iter().map(|(_, is_applied)| *is_applied).eq([true; 4]));
        let updates = take(&other);
        assert_eq!((updates.changes.len(), updates.written.len()), (4, 0));
        drop(first);

        let mut second = keeper(&path);
        second.work(vec![(Arc::clone(&one), None)]);
        assert_eq!(take(&one).changes, ["a", "b"].map(|it| (it.to_owned(), Some("v".into()))));
        second.clock.1 += 600_000;
        second.work(Vec::new());
        assert_eq!(take(&one).changes, [("b".to_owned(), None)]);
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    }

    #[test]
    fn no_write_is_confirmed_until_the_file_can_be_used() {
        let folder = tempfile::tempdir().unwrap();
        let feed = Arc::new(Mailbox::default());
        let mut keeper = keeper(&folder.path().join("later/rows"));
        for is_usable in [false, true] {
            keeper.work(vec![(Arc::clone(&feed), put("a", None))]);
            assert_eq!(take(&feed).written, [("a".to_owned(), is_usable)]);
            assert_eq!(keeper.fault.lock().is_none(), is_usable);
            std::fs::create_dir_all(folder.path().join("later")).unwrap();
        }
    }
}
