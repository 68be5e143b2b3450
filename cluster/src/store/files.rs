//! The plain files: identity and snapshots. A file is written under another name, synced and
//! renamed, and then its directory is synced. So it exists completely or not at all.

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use data_encoding::{HEXLOWER, HEXLOWER_PERMISSIVE};
use parking_lot::Mutex;

use super::StoreError;
use crate::state::{Frozen, Position, SnapshotError, Tables, check_frames};
use crate::types::NodeId;

pub(super) const IDENTITY: &str = "identity";
pub(super) const SNAPSHOTS: &str = "snapshots";

/// The node's identity.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Identity {
    pub(crate) cluster_id: Vec<u8>,
    pub(crate) node: NodeId,
}

impl Identity {
    pub(crate) fn read(dir: &Path) -> Result<Option<Self>, StoreError> {
        let path = dir.join(IDENTITY);
        let text = match fs::read_to_string(&path) {
            Ok(text) => text,
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(e) if e.kind() == io::ErrorKind::InvalidData => return Err(StoreError::Identity),
            Err(e) => return Err(StoreError::io(&path, e)),
        };
        let mut words = text.split_whitespace();
        let (Some(cluster), Some(node), None) = (words.next(), words.next(), words.next()) else {
            return Err(StoreError::Identity);
        };
        let cluster_id =
            HEXLOWER_PERMISSIVE.decode(cluster.as_bytes()).map_err(|_| StoreError::Identity)?;
        let node = node.parse().map_err(|_| StoreError::Identity)?;
        Ok(Some(Identity { cluster_id, node: NodeId(node) }))
    }

    pub(super) fn write(&self, dir: &Path) -> Result<(), StoreError> {
        let cluster = HEXLOWER.encode(&self.cluster_id);
        let text = format!("{cluster} {}\n", self.node);
        write_whole(dir, IDENTITY, |file| file.write_all(text.as_bytes()))
    }
}

/// Ending of files that are not complete yet.
pub(super) const UNFINISHED: &str = ".tmp";

/// Makes the names in a directory durable.
pub(super) fn sync_directory(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

/// Deletes the files in `dir` whose names are `unwanted`, as far as that is possible.
pub(super) fn delete_files(dir: &Path, unwanted: impl Fn(&str) -> bool) {
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        if entry.file_name().to_str().is_some_and(&unwanted)
            && let Err(error) = fs::remove_file(entry.path())
        {
            tracing::warn!(path = %entry.path().display(), %error, "an old file is not deleted");
        }
    }
}

/// Writes `<dir>/<name>`. After a crash there is either the old file or the new one.
pub(crate) fn write_whole<T>(
    dir: &Path,
    name: &str,
    fill: impl FnOnce(&mut BufWriter<File>) -> io::Result<T>,
) -> Result<T, StoreError> {
    write_through(&dir.join(format!("{name}{UNFINISHED}")), dir, name, fill)
}

/// Writes the file `temporary` and then names it `<dir>/<name>`. After an error nothing is left of
/// it, as the disk may be full.
fn write_through<T>(
    temporary: &Path,
    dir: &Path,
    name: &str,
    fill: impl FnOnce(&mut BufWriter<File>) -> io::Result<T>,
) -> Result<T, StoreError> {
    let attempt = || {
        let file = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(true)
            .mode(0o600)
            .open(temporary)?;
        let mut file = BufWriter::with_capacity(256 * 1024, file);
        let result = fill(&mut file)?;
        file.into_inner().map_err(io::IntoInnerError::into_error)?.sync_all()?;
        fs::rename(temporary, dir.join(name))?;
        sync_directory(dir)?;
        Ok(result)
    };
    attempt().map_err(|e| {
        // It may not exist at all.
        let _ = fs::remove_file(temporary);
        StoreError::io(temporary, e)
    })
}

/// The most bytes that [`Syncing`] leaves in the page cache.
const UNSYNCED_MAX: usize = 4 << 20;

/// Syncs a file as it grows. The writes of the log would wait behind one sync of a large snapshot.
struct Syncing<'a> {
    file: &'a mut BufWriter<File>,
    unsynced: usize,
}

impl io::Write for Syncing<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.unsynced >= UNSYNCED_MAX {
            self.file.get_ref().sync_data()?;
            self.unsynced = 0;
        }
        let written = self.file.write(bytes)?;
        self.unsynced += written;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

/// A snapshot from another node, until it has been checked. Any remainder of the file is deleted
/// when this is dropped.
pub(crate) struct Incoming {
    path: PathBuf,
}

impl Incoming {
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for Incoming {
    fn drop(&mut self) {
        // An accepted file has its final name by now.
        let _ = fs::remove_file(&self.path);
    }
}

/// The directory of snapshots.
#[derive(Clone, Debug)]
pub(crate) struct Snapshots {
    dir: PathBuf,
    /// The highest format version that is read.
    reads: u32,
    /// The index of the snapshot that was last written or loaded, and the digest of its tables.
    latest: Arc<Mutex<(u64, u128)>>,
}

impl Snapshots {
    pub(super) fn open(dir: &Path, reads: u32) -> Result<Self, StoreError> {
        let path = dir.join(SNAPSHOTS);
        fs::create_dir_all(&path).map_err(|e| StoreError::io(&path, e))?;
        Ok(Snapshots { dir: path, reads, latest: Arc::default() })
    }

    fn name(index: u64) -> String {
        format!("{index:020}")
    }

    pub(crate) fn path(&self, index: u64) -> PathBuf {
        self.dir.join(Snapshots::name(index))
    }

    /// The indexes of the finished snapshots, in ascending order.
    pub(super) fn indexes(&self) -> Result<Vec<u64>, StoreError> {
        let files = fs::read_dir(&self.dir).and_then(Iterator::collect::<io::Result<Vec<_>>>);
        let files = files.map_err(|e| StoreError::io(&self.dir, e))?;
        let mut indexes: Vec<u64> =
            files.iter().filter_map(|file| file.file_name().to_str()?.parse().ok()).collect();
        indexes.sort_unstable();
        Ok(indexes)
    }

    /// Names an unfinished file. Each has its own name: a transfer that broke off, or a snapshot
    /// begun before the disk failed, may end after the next one has begun.
    fn unfinished(&self, what: &str) -> PathBuf {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        self.dir.join(format!("{what}-{number}{UNFINISHED}"))
    }

    /// Names the file for a snapshot from another node.
    pub(crate) fn incoming(&self, from: NodeId) -> Incoming {
        Incoming { path: self.unfinished(&format!("from-{from}")) }
    }

    pub(crate) fn save(&self, rows: &Frozen, at: &Position) -> Result<u64, StoreError> {
        let name = Snapshots::name(at.index);
        let fill = |file: &mut _| rows.write(at, &mut Syncing { file, unsynced: 0 });
        let bytes = write_through(&self.unfinished(&name), &self.dir, &name, fill)?;
        *self.latest.lock() = (at.index, rows.digest());
        Ok(bytes)
    }

    pub(crate) fn load(&self, index: u64) -> Result<(Tables, Position), StoreError> {
        let fail = |cause| StoreError::Snapshot { index, cause };
        let file = File::open(self.path(index)).map_err(|e| fail(e.into()))?;
        let mut file = BufReader::with_capacity(256 * 1024, file);
        let (tables, position) = Tables::restore(&mut file, self.reads).map_err(fail)?;
        if position.index != index {
            return Err(fail(SnapshotError::Damaged("it is of another index")));
        }
        *self.latest.lock() = (index, tables.digest());
        Ok((tables, position))
    }

    /// Checks a snapshot without the memory that its tables would take.
    pub(super) fn check<R: Read>(
        &self,
        index: u64,
        open: impl FnOnce(&Path) -> io::Result<R>,
    ) -> Result<(), StoreError> {
        let fail = |cause| StoreError::Snapshot { index, cause };
        let (known_index, known_digest) = *self.latest.lock();
        let mut file = open(&self.path(index)).map_err(|e| fail(e.into()))?;
        let digest = check_frames(&mut file).map_err(fail)?;
        if index == known_index && digest != known_digest {
            return Err(fail(SnapshotError::Damaged("digest differs")));
        }
        Ok(())
    }

    /// Checks a collected file and gives it its final name.
    pub(crate) fn accept(&self, incoming: &Incoming) -> Result<(Tables, Position), StoreError> {
        let gathered = incoming.path();
        let fail = |cause| StoreError::Snapshot { index: 0, cause };
        let file = File::open(gathered).map_err(|e| fail(e.into()))?;
        file.sync_all().map_err(|e| StoreError::io(gathered, e))?;
        let mut reader = BufReader::with_capacity(256 * 1024, file);
        let (tables, position) = Tables::restore(&mut reader, self.reads).map_err(fail)?;
        let path = self.path(position.index);
        let put = || {
            fs::rename(gathered, &path)?;
            sync_directory(&self.dir)
        };
        put().map_err(|e| StoreError::io(&path, e))?;
        *self.latest.lock() = (position.index, tables.digest());
        Ok((tables, position))
    }

    /// Deletes what a crash left of snapshots that were being written or received.
    pub(super) fn clear_unfinished(&self) {
        delete_files(&self.dir, |name| name.ends_with(UNFINISHED));
    }

    /// Deletes snapshots older than `keep`. A file that cannot be deleted is tried again next time.
    pub(crate) fn clean(&self, keep: u64) {
        delete_files(&self.dir, |name| name.parse::<u64>().is_ok_and(|index| index < keep));
    }
}
