//! Segments as files of a directory.
//!
//! A segment is filled with blank sectors before it is used. An append then changes no metadata, and
//! is one direct, synchronous write. Segments are filled and deleted by other threads, so that no
//! append waits for that.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::thread::JoinHandle;

use nix::fcntl::{FcntlArg, OFlag, PosixFadviseAdvice, fcntl, posix_fadvise};

use super::Disk;
use super::sector::{BLANK, Blocks};
use crate::store::StoreError;
use crate::store::files::{UNFINISHED, delete_files, sync_directory};

pub(super) const SEGMENT_BYTES: usize = 4 << 20;
/// The bytes of a new segment that are written at a time. An append may have to wait for as many.
const FILL_BYTES: usize = 512 << 10;
const ENDING: &str = ".seg";

pub(super) fn name(segment: u64) -> String {
    format!("{segment:010}{ENDING}")
}

fn number(name: &str) -> Option<u64> {
    name.strip_suffix(ENDING)?.parse::<u32>().ok().map(u64::from)
}

pub(crate) struct SegmentFiles {
    dir: PathBuf,
    /// The segment that was written last.
    open: Option<(u64, File)>,
    /// The segment that is being filled.
    filling: Option<(u64, JoinHandle<Result<(), StoreError>>)>,
    deleting: Option<JoinHandle<()>>,
}

impl SegmentFiles {
    pub(crate) fn new(dir: PathBuf) -> Self {
        SegmentFiles { dir, open: None, filling: None, deleting: None }
    }

    /// Makes the directory, which must not exist.
    pub(crate) fn create(dir: PathBuf) -> Result<Self, StoreError> {
        // The log holds passwords and private keys.
        fs::DirBuilder::new().mode(0o700).create(&dir).map_err(|e| StoreError::io(&dir, e))?;
        Ok(SegmentFiles::new(dir))
    }

    /// Deletes what a crash left of segments that were being filled.
    pub(crate) fn clear_unfinished(&self) {
        delete_files(&self.dir, |name| name.ends_with(UNFINISHED));
    }

    fn error(&self, segment: u64, error: io::Error) -> StoreError {
        StoreError::io(&self.dir.join(name(segment)), error)
    }

    fn open_for_appends(&mut self, segment: u64) -> io::Result<&File> {
        let file = match self.open.take() {
            Some((open, file)) if open == segment => file,
            Some(_) | None => {
                let mut options = OpenOptions::new();
                options.write(true).custom_flags(OFlag::O_DSYNC.bits());
                open_direct(&options, &self.dir.join(name(segment)))?
            }
        };
        Ok(&self.open.insert((segment, file)).1)
    }
}

impl Disk for SegmentFiles {
    fn segment_bytes(&self) -> usize {
        SEGMENT_BYTES
    }

    fn list(&self) -> Result<Vec<u64>, StoreError> {
        let files = fs::read_dir(&self.dir).and_then(Iterator::collect::<io::Result<Vec<_>>>);
        let files = files.map_err(|e| StoreError::io(&self.dir, e))?;
        Ok(files.iter().filter_map(|file| number(file.file_name().to_str()?)).collect())
    }

    fn read(&self, segment: u64) -> Result<Vec<u8>, StoreError> {
        let read = || -> io::Result<Vec<u8>> {
            let file = File::open(self.dir.join(name(segment)))?;
            // One more byte shows that a file is too long.
            let mut bytes = Vec::with_capacity(SEGMENT_BYTES + 1);
            io::Read::read_to_end(
                &mut io::Read::take(&file, SEGMENT_BYTES as u64 + 1),
                &mut bytes,
            )?;
            // Nothing reads the file again. The advice may be ignored.
            let _ = posix_fadvise(&file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED);
            Ok(bytes)
        };
        read().map_err(|e| self.error(segment, e))
    }

    fn replace(&mut self, segment: u64, start: &[u8]) -> Result<(), StoreError> {
        self.open = None;
        write_segment(&self.dir, segment, start)
    }

    fn prepare(&mut self, segment: u64) {
        if self.filling.is_some() {
            return;
        }
        let dir = self.dir.clone();
        let thread = in_background(move || write_segment(&dir, segment, &[]));
        self.filling = thread.ok().map(|thread| (segment, thread));
    }

    fn add(&mut self, segment: u64) -> Result<(), StoreError> {
        if let Some((filled, thread)) = self.filling.take()
            && matches!(thread.join(), Ok(Ok(())))
            && filled == segment
        {
            return Ok(());
        }
        // A disk that was full may have room by now.
        write_segment(&self.dir, segment, &[])
    }

    fn write(&mut self, segment: u64, offset: u64, blocks: &[u8]) -> Result<(), StoreError> {
        let written = self.open_for_appends(segment).and_then(|file| write(file, offset, blocks));
        written.map_err(|e| self.error(segment, e))
    }

    fn delete_before(&mut self, segment: u64) {
        let (dir, earlier) = (self.dir.clone(), self.deleting.take());
        let delete = move || {
            drop(earlier.map(JoinHandle::join));
            delete_files(&dir, |name| number(name).is_some_and(|number| number < segment));
        };
        // Without a thread, the next call deletes them.
        self.deleting = in_background(delete).ok();
    }
}

impl Drop for SegmentFiles {
    /// The directory may have another user after this.
    fn drop(&mut self) {
        drop(self.filling.take().map(|(_, thread)| thread.join()));
        drop(self.deleting.take().map(JoinHandle::join));
    }
}

fn in_background<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<JoinHandle<T>> {
    std::thread::Builder::new().name("sbc-segments".to_owned()).spawn(work)
}

/// Opens a file whose reads and writes bypass the page cache, if its file system allows that.
pub(in crate::store) fn open_direct(options: &OpenOptions, path: &Path) -> io::Result<File> {
    let file = options.open(path)?;
    // After a refusal the page cache is used.
    let _ = fcntl(&file, FcntlArg::F_SETFL(OFlag::O_DIRECT));
    Ok(file)
}

fn write(file: &File, offset: u64, blocks: &[u8]) -> io::Result<()> {
    match file.write_all_at(blocks, offset) {
        // The file system demands a coarser alignment for direct I/O. `O_DSYNC` stays set.
        Err(error) if error.kind() == io::ErrorKind::InvalidInput => {
            fcntl(file, FcntlArg::F_SETFL(OFlag::empty()))?;
            file.write_all_at(blocks, offset)
        }
        result => result,
    }
}

/// Writes a segment of `start` and blank sectors. After a crash there is the old file or the new one.
fn write_segment(dir: &Path, segment: u64, start: &[u8]) -> Result<(), StoreError> {
    let temporary = dir.join(name(segment) + UNFINISHED);
    let attempt = || {
        let mut options = OpenOptions::new();
        options.write(true).create(true).truncate(true).mode(0o600);
        let file = open_direct(&options, &temporary)?;
        let mut blocks = Blocks::default();
        let chunk = blocks.take(FILL_BYTES);
        let mut parts = start.chunks(FILL_BYTES);
        for offset in (0..SEGMENT_BYTES).step_by(FILL_BYTES) {
            let part = parts.next().unwrap_or_default();
            chunk[..part.len()].copy_from_slice(part);
            chunk[part.len()..].fill(BLANK);
            write(&file, offset as u64, chunk)?;
        }
        file.sync_all()?;
        fs::rename(&temporary, dir.join(name(segment)))?;
        sync_directory(dir)
    };
    attempt().map_err(|e| {
        // The disk may be full. The file may not exist at all.
        let _ = fs::remove_file(&temporary);
        StoreError::io(&temporary, e)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_that_direct_io_refuses_goes_through_the_page_cache_and_stays_synchronous() {
        let dir = tempfile::tempdir().expect("a directory");
        let mut files = SegmentFiles::new(dir.path().to_owned());
        files.add(0).expect("a segment");
        files.write(0, 3, b"unaligned").expect("written");
        assert_eq!(&files.read(0).expect("read")[2..13], b"\xb1unaligned\xb1");
        let flags = fcntl(files.open_for_appends(0).expect("open"), FcntlArg::F_GETFL);
        assert!(OFlag::from_bits_retain(flags.expect("flags")).contains(OFlag::O_DSYNC));
    }
}
