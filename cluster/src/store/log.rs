//! The log of a directory, in either of its forms, and the migration from one to the other.
//!
//! Releases before format [`SEGMENTS`] read only `log.redb`. A node keeps writing that file until the
//! first entry of this format arrives, so that it can go back to the former release as long as its
//! cluster can. The migration copies no entry, because all members make it at the same moment:
//!
//! 1. `raft-log.tmp/` gets the first segment, with the state of the log.
//! 2. `log.redb` becomes `raft-log.tmp/former.redb`. From here on an earlier release finds no log and
//!    refuses to start, and this one finishes the migration.
//! 3. `raft-log.tmp/` becomes `raft-log/`.
//!
//! `former.redb` supplies the entries before the first segment, until a snapshot covers them.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use raft::eraftpb::Entry;

use super::files::sync_directory;
use super::lock::Lock;
use super::redb_log::RedbLog;
use super::room::{Room, snapshot_bytes};
use super::scrubber::Extent;
use super::segments::{self, End, Replay, SegmentFiles, SegmentLog};
use super::{Identity, LogState, LogStore, MADE, StoreError, next_boot, remove_if_present};
use crate::clock;
use crate::raft_node::{LOG_PER_SNAPSHOT, Persist};
use crate::state::{SEGMENTS, format_of_entry};

pub(crate) const LOG: &str = "raft-log";
pub(crate) const REDB_LOG: &str = "log.redb";
pub(super) const MIGRATING: &str = "raft-log.tmp";
pub(super) const FORMER: &str = "former.redb";

/// The time after which a migration that could not begin is tried again.
const MIGRATE_AGAIN: Duration = Duration::from_secs(if cfg!(test) { 0 } else { 10 });

/// The growth of the log after which it checks its room: a quarter of a segment.
const CHECK_ROOM_BYTES: u64 = 1 << 20;

/// The bytes that the log of the node in `dir` takes.
pub fn log_bytes(dir: &Path) -> u64 {
    let segments = fs::read_dir(dir.join(LOG)).into_iter().flatten().flatten();
    let files = segments.map(|entry| entry.path()).chain([dir.join(REDB_LOG)]);
    files.filter_map(|path| fs::metadata(path).ok()).map(|about| about.len()).sum()
}

/// A log that has been read and is not written yet.
pub(super) struct StoredLog {
    pub(super) state: LogState,
    form: StoredForm,
    lock: Lock,
}

enum StoredForm {
    Redb(RedbLog),
    Segments { end: End, former_last: u64 },
}

impl StoredLog {
    /// Returns the log and its entries.
    pub(super) fn read(dir: &Path, identity: &Identity) -> Result<(Self, Vec<Entry>), StoreError> {
        let lock = Lock::take(dir)?;
        finish_migration(dir)?;
        let (state, entries, form) = match (dir.join(LOG).exists(), dir.join(REDB_LOG).exists()) {
            (true, false) => read_segments(&dir.join(LOG), identity)?,
            (false, true) => {
                let (log, entries) = RedbLog::open(&dir.join(REDB_LOG))?;
                if log.state().boot <= MADE {
                    return Err(StoreError::LogMissing(identity.node));
                }
                (log.state().clone(), entries, StoredForm::Redb(log))
            }
            (false, false) => return Err(StoreError::LogMissing(identity.node)),
            (true, true) => {
                let fault = format!("{LOG} and {REDB_LOG} are logs of different times");
                return Err(StoreError::LogDamaged(fault));
            }
        };
        state.check(&entries)?;
        Ok((StoredLog { state, form, lock }, entries))
    }

    /// Makes all that was read durable, and raises the boot number.
    pub(super) fn resume(self, dir: &Path, identity: &Identity) -> Result<Log, StoreError> {
        let cluster_id = identity.cluster_id.clone();
        let form = match self.form {
            StoredForm::Redb(log) => Form::Redb { log, migrate_at: None },
            StoredForm::Segments { end, former_last } => {
                let files = SegmentFiles::new(dir.join(LOG));
                files.clear_unfinished();
                // The process that gave the log its name may have ended before it synced that.
                sync_directory(dir).map_err(|e| StoreError::io(dir, e))?;
                let state = LogState { boot: next_boot(self.state.boot), ..self.state };
                let log = Box::new(SegmentLog::resume(files, &cluster_id, state, end)?);
                Form::Segments { log, former_last: Some(former_last) }
            }
        };
        let check_room_at = CHECK_ROOM_BYTES;
        let extent = Arc::new(Mutex::new(form.extent()));
        let mut log =
            Log { form, extent, dir: dir.to_owned(), cluster_id, check_room_at, _lock: self.lock };
        log.delete_former();
        Ok(log)
    }
}

fn read_segments(
    dir: &Path,
    identity: &Identity,
) -> Result<(LogState, Vec<Entry>, StoredForm), StoreError> {
    let files = SegmentFiles::new(dir.to_owned());
    let Replay { state, mut entries, end } = segments::replay(&files, &identity.cluster_id)?;
    let former_last = state.last.saturating_sub(entries.len() as u64);
    // A lost segment may have replaced entries of the former log.
    if former_last > state.snapshot && end.has_first_segment() && dir.join(FORMER).exists() {
        let (_, mut former) = RedbLog::open(&dir.join(FORMER))?;
        former.retain(|entry| entry.index > state.snapshot && entry.index <= former_last);
        former.append(&mut entries);
        entries = former;
    }
    Ok((state, entries, StoredForm::Segments { end, former_last }))
}

/// Takes the last step of a migration that was interrupted after its second, or undoes its first.
pub(super) fn finish_migration(dir: &Path) -> Result<(), StoreError> {
    let migrating = dir.join(MIGRATING);
    let finish = || {
        // A read error must not count as absence, because the directory may hold the only log.
        if !migrating.join(FORMER).try_exists()? || dir.join(REDB_LOG).exists() {
            return remove_directory(&migrating);
        }
        sync_directory(&migrating)?;
        fs::rename(&migrating, dir.join(LOG))?;
        sync_directory(dir)
    };
    finish().map_err(|e| StoreError::io(&migrating, e))
}

fn remove_directory(dir: &Path) -> io::Result<()> {
    if dir.exists() { fs::remove_dir_all(dir) } else { Ok(()) }
}

/// The log of a running node.
pub(crate) struct Log {
    form: Form,
    extent: Arc<Mutex<Extent>>,
    dir: PathBuf,
    cluster_id: Vec<u8>,
    /// The value of [`SegmentLog::written_bytes`] from which on the room is checked again.
    check_room_at: u64,
    /// It is released after the files are closed.
    _lock: Lock,
}

enum Form {
    Redb {
        log: RedbLog,
        /// Set once an entry has shown that all members read [`SEGMENTS`].
        migrate_at: Option<Duration>,
    },
    Segments {
        log: Box<SegmentLog<SegmentFiles>>,
        /// The last entry that [`FORMER`] supplies, while that file may exist.
        former_last: Option<u64>,
    },
}

impl Form {
    fn extent(&self) -> Extent {
        match self {
            Form::Redb { log, .. } => Extent { snapshot: log.state().snapshot, written: None },
            Form::Segments { log, .. } => {
                Extent { snapshot: log.state().snapshot, written: Some(log.written()) }
            }
        }
    }
}

impl Log {
    /// Replaces any log in `dir` with one that has only `first`, in the form for `format`.
    pub(super) fn create(
        dir: &Path,
        cluster_id: &[u8],
        format: u32,
        first: Option<Persist>,
    ) -> Result<(), StoreError> {
        let clear = || {
            remove_if_present(&dir.join(REDB_LOG))?;
            remove_directory(&dir.join(MIGRATING))?;
            remove_directory(&dir.join(LOG))
        };
        clear().map_err(|e| StoreError::io(dir, e))?;
        if format < SEGMENTS {
            return RedbLog::create(&dir.join(REDB_LOG))?.write(first.as_slice());
        }
        let mut state = LogState { boot: MADE, ..LogState::default() };
        if let Some(first) = &first {
            state.advance(first);
        }
        SegmentLog::create(SegmentFiles::create(dir.join(LOG))?, cluster_id, state).map(drop)
    }

    pub(super) fn boot(&self) -> u64 {
        match &self.form {
            Form::Redb { log, .. } => log.state().boot,
            Form::Segments { log, .. } => log.state().boot,
        }
    }

    pub(super) fn extent(&self) -> Weak<Mutex<Extent>> {
        Arc::downgrade(&self.extent)
    }

    /// Changes the files. The extent is locked meanwhile, so that it never names a deleted one.
    fn change(
        &mut self,
        change: impl FnOnce(&mut Form) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let mut extent = self.extent.lock();
        change(&mut self.form)?;
        *extent = self.form.extent();
        drop(extent);
        self.delete_former();
        Ok(())
    }

    /// Goes on in segments if `batch`, or an earlier one, has an entry of [`SEGMENTS`] or later.
    fn consider_migration(&mut self, batch: &[Persist]) -> Result<(), StoreError> {
        let Form::Redb { log, migrate_at } = &mut self.form else {
            return Ok(());
        };
        let mut entries = batch.iter().flat_map(|persist| &persist.entries);
        if migrate_at.is_none() && entries.any(|entry| format_of_entry(entry) >= Some(SEGMENTS)) {
            *migrate_at = Some(Duration::ZERO);
        }
        if migrate_at.is_none_or(|at| clock::now() < at) {
            return Ok(());
        }
        let state = log.state().clone();
        let former_last = Some(state.last);
        let migrating = self.dir.join(MIGRATING);
        let log = match begin_migration(&self.dir, &self.cluster_id, state) {
            Ok(log) => log,
            Err(error) => {
                tracing::warn!(%error, "the log stays in {REDB_LOG} until {LOG} can be made");
                *migrate_at = Some(clock::now() + MIGRATE_AGAIN);
                // The next attempt begins with this, too.
                let _ = remove_directory(&migrating);
                return Ok(());
            }
        };
        fs::rename(self.dir.join(REDB_LOG), migrating.join(FORMER))
            .map_err(|e| StoreError::io(&migrating, e))?;
        finish_migration(&self.dir)?;
        let log = Box::new(log.moved_to(SegmentFiles::new(self.dir.join(LOG))));
        self.form = Form::Segments { log, former_last };
        tracing::info!("all members read format {SEGMENTS}: the log goes on in {LOG}");
        Ok(())
    }

    /// Deletes [`FORMER`] once the snapshot covers its entries.
    fn delete_former(&mut self) {
        if let Form::Segments { log, former_last } = &mut self.form
            && former_last.take_if(|last| *last <= log.state().snapshot).is_some()
            && let Err(error) = remove_if_present(&self.dir.join(LOG).join(FORMER))
        {
            tracing::warn!(%error, "{LOG}/{FORMER} is not deleted before the next start");
        }
    }
}

/// Takes the first step of a migration, which leaves the present log as it is.
fn begin_migration(
    dir: &Path,
    cluster_id: &[u8],
    state: LogState,
) -> Result<SegmentLog<SegmentFiles>, StoreError> {
    let migrating = dir.join(MIGRATING);
    remove_directory(&migrating).map_err(|e| StoreError::io(&migrating, e))?;
    let log = SegmentLog::create(SegmentFiles::create(migrating)?, cluster_id, state)?;
    sync_directory(dir).map_err(|e| StoreError::io(dir, e))?;
    Ok(log)
}

impl LogStore for Log {
    fn write(&mut self, batch: &[Persist]) -> Result<(), StoreError> {
        self.consider_migration(batch)?;
        self.change(|form| match form {
            Form::Redb { log, .. } => log.write(batch),
            Form::Segments { log, .. } => log.write(batch),
        })
    }

    fn compact(&mut self, snapshot: u64, compact: u64) -> Result<(), StoreError> {
        self.change(|form| match form {
            Form::Redb { log, .. } => log.compact(snapshot, compact),
            // The entries that are kept for slow followers stay in memory only.
            Form::Segments { log, .. } => log.compact(snapshot),
        })
    }

    fn rewrite(&mut self, entries: Vec<Entry>) -> Result<(), StoreError> {
        self.change(|form| match form {
            Form::Redb { .. } => Ok(()),
            Form::Segments { log, .. } => log.rewrite(entries),
        })
    }

    fn take_wants_snapshot(&mut self) -> bool {
        let Form::Segments { log, .. } = &mut self.form else { return false };
        // The core counts entries, and the files also have padding. So their limit is higher.
        let is_large = log.take_wants_snapshot()
            && log_bytes(&self.dir) > (LOG_PER_SNAPSHOT + 1) * snapshot_bytes(&self.dir);
        if log.written_bytes() < self.check_room_at {
            return is_large;
        }
        self.check_room_at = log.written_bytes() + CHECK_ROOM_BYTES;
        let Some(room) = Room::of(&self.dir) else { return is_large };
        room.use_reserve();
        room.fill_reserve();
        is_large || (log.has_full_segment() && room.is_short())
    }
}
