//! The log of the formats before 7, which a node writes until its cluster has left them (`log.rs`).
//!
//! It is a redb with one table of entries by index, and one of metadata ("facts"). A commit is atomic:
//! redb rolls back a torn write when it opens the file. redb does not detect later corruption, so
//! each row has a fingerprint of its own.

use std::fs::File;
use std::io::{self, Seek, SeekFrom, Write};
use std::ops::Bound;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use protobuf::Message as _;
use raft::eraftpb::{Entry, HardState};
use redb::backends::FileBackend;
use redb::{
    BackendError, Database, Durability, ReadableDatabase, ReadableTable, StorageBackend,
    TableDefinition,
};

use super::{LogState, LogStore, StoreError, next_boot, write_whole};
use crate::raft_node::Persist;
use crate::state::Hasher;

const ENTRIES: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("entries");
const FACTS: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("facts");

const HARD_STATE: &str = "hard_state";
const SNAPSHOT: &str = "snapshot";
const BOOT: &str = "boot";

const CACHE_BYTES: usize = 32 * 1024 * 1024;
/// The number of bytes of the log that are copied at a time.
const CHUNK_BYTES: usize = 64 * 1024;

pub(super) struct RedbLog {
    db: Database,
    state: LogState,
}

fn damaged(error: impl std::fmt::Display) -> StoreError {
    StoreError::LogDamaged(error.to_string())
}

fn storage(error: impl Into<redb::Error>) -> StoreError {
    match error.into() {
        redb::Error::Io(e) => StoreError::io(Path::new("log.redb"), e),
        redb::Error::DatabaseAlreadyOpen => StoreError::InUse,
        other => damaged(other),
    }
}

fn builder() -> redb::Builder {
    let mut builder = Database::builder();
    builder.set_cache_size(CACHE_BYTES);
    builder
}

const SEAL_BYTES: usize = 16;

/// The row number in a fact's fingerprint. No entry ever reaches such an index.
fn row_of(fact: &str) -> u64 {
    u64::MAX - fact.len() as u64
}

fn sealed_number(fact: &str, number: u64) -> Vec<u8> {
    seal(row_of(fact), number.to_be_bytes().to_vec())
}

fn fingerprint(row: u64, bytes: &[u8]) -> [u8; SEAL_BYTES] {
    Hasher::new(11).u64(row).bytes(bytes).finish().to_be_bytes()
}

/// The bytes of a row, followed by a fingerprint of these bytes and the row number.
fn seal(row: u64, mut bytes: Vec<u8>) -> Vec<u8> {
    let checksum = fingerprint(row, &bytes);
    bytes.extend_from_slice(&checksum);
    bytes
}

fn sealed(row: u64, bytes: &[u8]) -> Result<&[u8], StoreError> {
    match bytes.split_last_chunk() {
        Some((bytes, checksum)) if *checksum == fingerprint(row, bytes) => Ok(bytes),
        Some(_) | None if row >= row_of(HARD_STATE) => Err(damaged("a fact has rotted")),
        Some(_) | None => Err(damaged(format!("entry {row} has rotted"))),
    }
}

/// Opens a log to copy it. No other process can use it until the result is dropped.
pub(super) fn lock(path: &Path) -> Result<FileBackend, StoreError> {
    let fail = |e: io::Error| StoreError::io(path, e);
    let file = File::options().read(true).write(true).open(path).map_err(fail)?;
    let log = FileBackend::new(file);
    // redb locks the same range, and also runs without a lock if the file system supports none.
    match log.try_lock_range(Bound::Unbounded, Bound::Unbounded) {
        Ok(true) | Err(BackendError::Unsupported) => Ok(log),
        Ok(false) => Err(StoreError::InUse),
        Err(e) => Err(fail(e.into())),
    }
}

/// Copies a log into a new file, which gets the name `<dir>/<name>` once it is on disk.
///
/// After a failed fsync Linux marks the pages that it could not write as clean. It never writes
/// them again, but reads return them until they are evicted from the page cache. So data that an
/// earlier run wrote, or this run before an error, may be readable without being on disk.
pub(super) fn write_again(
    old: &impl StorageBackend,
    dir: &Path,
    name: &str,
) -> Result<(), StoreError> {
    write_whole(dir, name, |new| {
        let bytes = old.len()?;
        new.get_ref().set_len(bytes)?;
        let mut chunk = vec![0; CHUNK_BYTES];
        let mut at = 0;
        // Avoid `io::copy`: it may share blocks with the old file, including those that were never
        // written.
        while at < bytes {
            let rest = usize::try_from(bytes - at).unwrap_or(CHUNK_BYTES);
            let part = &mut chunk[..rest.min(CHUNK_BYTES)];
            old.read(at, part)?;
            // Keep the file sparse: space that redb has only reserved takes none on the disk.
            if part.iter().any(|byte| *byte != 0) {
                new.seek(SeekFrom::Start(at))?;
                new.write_all(part)?;
            }
            at += part.len() as u64;
        }
        Ok(())
    })
}

impl RedbLog {
    /// Opens the file of an existing node, reads all of it, and raises the boot counter. An empty
    /// file is an error. redb panics on some pages that it considers impossible; that is reported
    /// as damage, too.
    pub(super) fn open(path: &Path) -> Result<(Self, Vec<Entry>), StoreError> {
        std::panic::catch_unwind(|| RedbLog::load(builder().open(path).map_err(storage)?))
            .unwrap_or_else(|_| Err(damaged("its pages contradict each other")))
    }

    /// Creates the file of a new node.
    pub(super) fn create(path: &Path) -> Result<Self, StoreError> {
        // The log holds passwords and private keys.
        let mut options = File::options();
        options.read(true).write(true).create(true).truncate(false).mode(0o600);
        let file = options.open(path).map_err(|e| StoreError::io(path, e))?;
        let db = builder().create_with_backend(FileBackend::new(file)).map_err(storage)?;
        RedbLog::load(db).map(|(log, _)| log)
    }

    pub(super) fn load(db: Database) -> Result<(Self, Vec<Entry>), StoreError> {
        let txn = db.begin_write().map_err(storage)?;
        let boot = {
            txn.open_table(ENTRIES).map_err(storage)?;
            let mut facts = txn.open_table(FACTS).map_err(storage)?;
            let boot = next_boot(number(&facts, BOOT)?);
            facts.insert(BOOT, sealed_number(BOOT, boot).as_slice()).map_err(storage)?;
            boot
        };
        txn.commit().map_err(storage)?;

        let txn = db.begin_read().map_err(storage)?;
        let facts = txn.open_table(FACTS).map_err(storage)?;
        let snapshot = number(&facts, SNAPSHOT)?;
        let mut hard_state = HardState::default();
        if let Some(bytes) = facts.get(HARD_STATE).map_err(storage)? {
            let bytes = sealed(row_of(HARD_STATE), bytes.value())?;
            hard_state.merge_from_bytes(bytes).map_err(damaged)?;
        }
        let mut entries: Vec<Entry> = Vec::new();
        for row in txn.open_table(ENTRIES).map_err(storage)?.iter().map_err(storage)? {
            let (index, bytes) = row.map_err(storage)?;
            let mut entry = Entry::default();
            entry.merge_from_bytes(sealed(index.value(), bytes.value())?).map_err(damaged)?;
            let expected = entries.last().map_or(index.value(), |last| last.index + 1);
            if entry.index != index.value() || entry.index != expected {
                return Err(damaged(format!("entry {expected} is missing")));
            }
            entries.push(entry);
        }
        let last = entries.last().map_or(snapshot, |entry| entry.index);
        Ok((RedbLog { db, state: LogState { boot, hard_state, snapshot, last } }, entries))
    }

    pub(super) fn state(&self) -> &LogState {
        &self.state
    }
}

fn number(
    facts: &impl ReadableTable<&'static str, &'static [u8]>,
    key: &str,
) -> Result<u64, StoreError> {
    match facts.get(key).map_err(storage)? {
        None => Ok(0),
        Some(bytes) => {
            let bytes = sealed(row_of(key), bytes.value())?;
            let bytes: [u8; 8] = bytes.try_into().map_err(damaged)?;
            Ok(u64::from_be_bytes(bytes))
        }
    }
}

impl LogStore for RedbLog {
    fn write(&mut self, batch: &[Persist]) -> Result<(), StoreError> {
        let Some(newest) = batch.last() else {
            return Ok(());
        };
        let mut txn = self.db.begin_write().map_err(storage)?;
        txn.set_durability(Durability::Immediate).map_err(damaged)?;
        let mut last = self.state.last;
        {
            let mut table = txn.open_table(ENTRIES).map_err(storage)?;
            let mut facts = txn.open_table(FACTS).map_err(storage)?;
            for persist in batch {
                if let Some(snapshot) = &persist.snapshot {
                    table.retain(|_, _| false).map_err(storage)?;
                    let index = sealed_number(SNAPSHOT, snapshot.index);
                    facts.insert(SNAPSHOT, index.as_slice()).map_err(storage)?;
                    last = snapshot.index;
                }
                if let Some(first) = persist.entries.first()
                    && first.index <= last
                {
                    table.retain_in(first.index.., |_, _| false).map_err(storage)?;
                }
                for entry in &persist.entries {
                    let bytes = seal(entry.index, entry.write_to_bytes().map_err(damaged)?);
                    table.insert(entry.index, bytes.as_slice()).map_err(storage)?;
                    last = entry.index;
                }
            }
            let bytes = newest.hard_state.write_to_bytes().map_err(damaged)?;
            let bytes = seal(row_of(HARD_STATE), bytes);
            facts.insert(HARD_STATE, bytes.as_slice()).map_err(storage)?;
        }
        txn.commit().map_err(storage)?;
        for persist in batch {
            self.state.advance(persist);
        }
        Ok(())
    }

    fn compact(&mut self, snapshot: u64, compact: u64) -> Result<(), StoreError> {
        let txn = self.db.begin_write().map_err(storage)?;
        {
            let mut table = txn.open_table(ENTRIES).map_err(storage)?;
            let mut facts = txn.open_table(FACTS).map_err(storage)?;
            // A newer snapshot of a leader may have been installed meanwhile.
            if snapshot > number(&facts, SNAPSHOT)? {
                let index = sealed_number(SNAPSHOT, snapshot);
                facts.insert(SNAPSHOT, index.as_slice()).map_err(storage)?;
                table.retain_in(..=compact, |_, _| false).map_err(storage)?;
            }
        }
        txn.commit().map_err(storage)?;
        self.state.snapshot = self.state.snapshot.max(snapshot);
        Ok(())
    }
}
