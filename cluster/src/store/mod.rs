//! A node's data on disk: the Raft log with its hard state (`log.redb`), snapshots as files
//! (`snapshots/`), and the node's identity (`identity`). Each fault of a disk has its own
//! [`StoreError`]. Nothing here knows what the entries mean.
//!
//! ```text
//! <dir>/identity            cluster id and node id, written last when a node is made
//! <dir>/log.redb            entries after the last snapshot, hard state, boot counter
//! <dir>/snapshots/<index>   the tables at an index
//! <dir>/pki/                certificates (pki.rs)
//! <dir>/outdated            marks a directory that was found to be an earlier state of the node
//! <dir>/no-majority         marks a node that has outlived its majority (recover.rs)
//! ```

mod files;
mod redb_log;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod torn;
mod writer;

use std::fs::File;
use std::io::{self, Write as _};
use std::path::Path;

use raft::eraftpb::{Entry, HardState};

use crate::raft_node::{Persist, Recovered};
use crate::state::{FORMAT_VERSION, Position, SnapshotError, Tables};
use crate::types::NodeId;

pub(crate) use files::{Identity, Snapshots, write_whole};
pub(crate) use redb_log::RedbLog;
pub(crate) use writer::{Done, Job, Writer};

/// A fault of the node's directory.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    #[error("{path}: {source}")]
    Io { path: String, source: io::Error },
    /// The disk is full (ENOSPC, EDQUOT). Every acknowledged write is on disk.
    #[error("the disk is full")]
    DiskFull,
    /// The node has an identity, but its log is gone. Its votes are forgotten, so it must not vote
    /// again under this identity. Empty the directory and join the cluster again.
    #[error("the log of node {0} is missing: empty the directory and join the cluster again")]
    LogMissing(NodeId),
    /// An earlier run found that the directory was set back, as with a snapshot of its machine.
    #[error(
        "the data directory is an earlier state of this node: empty it and join the cluster again"
    )]
    Outdated,
    /// The log cannot be read. Empty the directory and join the cluster again.
    #[error("the log is damaged: {0}")]
    LogDamaged(String),
    /// The snapshot that the log continues from is missing or damaged.
    #[error("snapshot {index} cannot be used: {source}")]
    Snapshot { index: u64, source: SnapshotError },
    /// Identity and tables belong to different clusters, as files were mixed. Restore the right
    /// ones, or empty the directory and join the cluster again.
    #[error("the directory holds files of two clusters: empty it and join the cluster again")]
    OtherCluster,
    #[error("another process uses this directory")]
    InUse,
    #[error("the identity file is damaged")]
    Identity,
}

impl StoreError {
    pub(crate) fn io(path: &Path, source: io::Error) -> Self {
        match source.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => StoreError::DiskFull,
            _ => StoreError::Io { path: path.display().to_string(), source },
        }
    }
}

/// The storage of the log. Implemented by redb for the node and by memory for the simulation.
pub(crate) trait LogStore: Send {
    /// Writes all of `batch`, in order, atomically and durably.
    fn write(&mut self, batch: &[Persist]) -> Result<(), StoreError>;

    /// Notes that the snapshot at `position` is on disk and drops the entries up to `compact`.
    fn compact(&mut self, snapshot: u64, compact: u64) -> Result<(), StoreError>;
}

/// The raw content of a log.
pub(crate) struct LogContent {
    pub(crate) snapshot: u64,
    pub(crate) hard_state: HardState,
    pub(crate) entries: Vec<Entry>,
    pub(crate) boot: u64,
}

/// The boot counter of a log that was created and never opened since. The log of a node that has
/// run has a higher one.
const MADE: u64 = 1;

/// A node's directory, opened.
pub(crate) struct Opened {
    pub(crate) identity: Identity,
    pub(crate) log: RedbLog,
    pub(crate) snapshots: Snapshots,
    pub(crate) recovered: Recovered,
    pub(crate) boot: u64,
}

const LOG: &str = "log.redb";

/// The file that marks a directory as an earlier state of its node. It has the reason as text.
pub(crate) const OUTDATED: &str = "outdated";

/// Refuses a directory that [`mark_outdated`] has marked. Only a recovery may still use it.
pub(crate) fn check_not_outdated(dir: &Path) -> Result<(), StoreError> {
    let is_marked = dir.join(OUTDATED).exists() && Identity::read(dir)?.is_some();
    if is_marked { Err(StoreError::Outdated) } else { Ok(()) }
}

/// Keeps the node from running on this directory again: it has forgotten votes and writes, and the
/// next leader may not know that.
pub(crate) fn mark_outdated(dir: &Path, reason: &str) {
    if let Err(error) = write_whole(dir, OUTDATED, |file| writeln!(file, "{reason}")) {
        tracing::error!(%error, "cannot mark the data directory as outdated");
    }
}

/// Deletes a file that may not exist.
pub(crate) fn remove_if_present(path: &Path) -> io::Result<()> {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

/// Waits until no other process opens the directory or replaces files in it. Others wait until the
/// result is dropped.
pub(crate) fn lock_directory(dir: &Path) -> Option<File> {
    let dir = File::open(dir).ok()?;
    // Some network file systems lock no directories. The log's own lock works there, too.
    dir.lock().ok()?;
    Some(dir)
}

/// Makes sure that the log which [`open`] will read is durable, and deletes unfinished files. A
/// node needs this before it runs, because it acknowledges every entry that it finds in its log.
pub(crate) fn prepare(dir: &Path, reads: u32) -> Result<(), StoreError> {
    if Identity::read(dir)?.is_none() || !dir.join(LOG).exists() {
        return Ok(());
    }
    let log = redb_log::lock(&dir.join(LOG))?;
    // Delete unfinished snapshots first, as they may have filled the disk.
    Snapshots::open(dir, reads)?.clear_unfinished();
    redb_log::write_again(&log, dir, LOG)
}

/// Opens the directory of an earlier run; `None` if it holds no node yet. `reads` is the highest
/// format version that this build reads.
pub(crate) fn open(dir: &Path, reads: u32) -> Result<Option<Opened>, StoreError> {
    let Some(identity) = Identity::read(dir)? else {
        return Ok(None);
    };
    let path = dir.join(LOG);
    if !path.exists() {
        return Err(StoreError::LogMissing(identity.node));
    }
    let (log, content) = RedbLog::open(&path)?;
    if content.boot <= MADE {
        return Err(StoreError::LogMissing(identity.node));
    }
    let snapshots = Snapshots::open(dir, reads)?;
    let (tables, snapshot) = match content.snapshot {
        0 => (Tables::new(&identity.cluster_id), Position::default()),
        index => snapshots.load(index)?,
    };
    if tables.cluster_id() != identity.cluster_id {
        return Err(StoreError::OtherCluster);
    }
    snapshots.clean(content.snapshot);
    let last = content.entries.last().map_or(snapshot.index, |entry| entry.index);
    if last < content.hard_state.commit || last < snapshot.index {
        let committed = content.hard_state.commit.max(snapshot.index);
        let what = format!("it ends at {last}, but {committed} was committed");
        return Err(StoreError::LogDamaged(what));
    }
    let recovered =
        Recovered { tables, snapshot, hard_state: content.hard_state, entries: content.entries };
    Ok(Some(Opened { identity, log, snapshots, recovered, boot: content.boot }))
}

/// Creates a node's directory. `first` is the snapshot from which the first node of a cluster
/// starts; a node that joins has none. The identity is written last, so that a crash before leaves
/// no node.
pub(crate) fn create(
    dir: &Path,
    identity: &Identity,
    first: Option<(&Tables, &Position)>,
) -> Result<(), StoreError> {
    std::fs::create_dir_all(dir).map_err(|e| StoreError::io(dir, e))?;
    let path = dir.join(LOG);
    for former in [&path, &dir.join(OUTDATED)] {
        remove_if_present(former).map_err(|e| StoreError::io(former, e))?;
    }
    let snapshots = Snapshots::open(dir, FORMAT_VERSION)?;
    let mut log = RedbLog::create(&path)?;
    if let Some((tables, position)) = first {
        snapshots.save(&tables.freeze(), position)?;
        log.begin(position)?;
    }
    drop(log);
    identity.write(dir)
}
