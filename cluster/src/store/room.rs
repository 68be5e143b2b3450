//! Keeps the log from filling its volume.
//!
//! Only a snapshot shortens the log, and a snapshot needs room itself. So the log asks for one early
//! while room is short. Other files may take all room at once; for that case the file [`RESERVE`]
//! holds some back.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use nix::fcntl::{FallocateFlags, fallocate};
use nix::sys::statvfs::statvfs;

use super::files::SNAPSHOTS;
use super::{log_bytes, remove_if_present};

/// A file without content. It may be missing at any time.
const RESERVE: &str = "reserve";
/// The room for a start, and for the segments that are added until a snapshot is written.
const SEGMENTS_BYTES: u64 = 16 << 20;
/// New calls take about this many times as much in a snapshot as in the log.
const COMPRESSION: u64 = 4;

/// The free space of the volume of a node's directory.
pub(crate) struct Room<'a> {
    dir: &'a Path,
    free_bytes: u64,
    /// The room that a start and the next snapshot need.
    needed_bytes: u64,
}

impl<'a> Room<'a> {
    /// `None` if the file system reports no size.
    pub(crate) fn of(dir: &'a Path) -> Option<Self> {
        let volume = statvfs(dir).ok().filter(|volume| volume.blocks() > 0)?;
        Some(Room {
            dir,
            free_bytes: volume.blocks_available().saturating_mul(volume.fragment_size()),
            needed_bytes: SEGMENTS_BYTES + snapshot_bytes(dir),
        })
    }

    /// Whether a later snapshot might not fit. The tables may have grown by all that the log holds.
    pub(super) fn is_short(&self) -> bool {
        self.free_bytes < 2 * self.needed_bytes + COMPRESSION * log_bytes(self.dir)
    }

    /// Deletes the reserve if its room is needed.
    pub(crate) fn use_reserve(&self) {
        let path = self.dir.join(RESERVE);
        if self.free_bytes < self.needed_bytes && fs::remove_file(&path).is_ok() {
            tracing::warn!(dir = %self.dir.display(), "the disk is nearly full: the log uses its reserve");
        }
    }

    /// Makes the reserve, or lets it grow with the snapshot, if there is room to spare.
    pub(super) fn fill_reserve(&self) {
        let path = self.dir.join(RESERVE);
        let is_filled = fs::metadata(&path).is_ok_and(|about| about.len() >= self.needed_bytes);
        if is_filled || self.free_bytes < 4 * self.needed_bytes {
            return;
        }
        if let Err(error) = allocate(&path, self.needed_bytes) {
            tracing::debug!(%error, "the log has no reserve");
            // The next call tries again.
            let _ = remove_if_present(&path);
        }
    }
}

/// The size of the largest snapshot of the node in `dir`.
pub(super) fn snapshot_bytes(dir: &Path) -> u64 {
    let snapshots = fs::read_dir(dir.join(SNAPSHOTS)).into_iter().flatten().flatten();
    snapshots.filter_map(|file| file.metadata().ok()).map(|about| about.len()).max().unwrap_or(0)
}

/// Takes blocks without writing them, so that the next append does not wait.
fn allocate(path: &Path, bytes: u64) -> io::Result<()> {
    let file = File::options().append(true).create(true).open(path)?;
    let bytes = bytes.try_into().map_err(io::Error::other)?;
    Ok(fallocate(&file, FallocateFlags::empty(), 0, bytes)?)
}
