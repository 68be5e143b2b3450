//! The storage of a recording: a file that gets its name when it is complete.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// The suffix of a file's name until it is complete.
pub(super) const PART_SUFFIX: &str = ".part";

/// The storage of one recording.
pub trait Medium {
    /// Writes all of `bytes`. After an error, any part of them may have been written.
    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()>;

    /// Fills all of `buffer`.
    fn read_at(&mut self, offset: u64, buffer: &mut [u8]) -> io::Result<()>;

    /// Cuts the recording to `len` bytes and makes it durable and visible.
    fn complete(&mut self, len: u64) -> io::Result<()>;
}

/// A file whose name ends in `.part` until it is complete. It is locked meanwhile, so that nodes
/// which share a directory can tell it from a file that a crash left.
#[derive(Debug)]
pub struct PartFile {
    file: File,
    /// The final name.
    path: PathBuf,
}

impl PartFile {
    /// Creates the file that will be `path`, and its directories. Only the owner and the group may
    /// read them. It is an error if the file exists under either name.
    pub fn create(path: &Path) -> io::Result<PartFile> {
        if let Some(directory) = path.parent() {
            DirBuilder::new().recursive(true).mode(0o750).create(directory)?;
        }
        if path.exists() {
            return Err(ErrorKind::AlreadyExists.into());
        }
        let mut options = OpenOptions::new();
        options.read(true).write(true).create_new(true).mode(0o640);
        let file = options.open(part_path(path))?;
        // A file system without locks can still hold recordings.
        file.try_lock().ok();
        Ok(PartFile { file, path: path.to_owned() })
    }

    /// Opens the unfinished file that will be `path`, unless a process is writing it.
    pub(super) fn reopen(path: &Path) -> io::Result<PartFile> {
        let file = OpenOptions::new().read(true).write(true).open(part_path(path))?;
        file.try_lock()?;
        Ok(PartFile { file, path: path.to_owned() })
    }

    pub(super) fn metadata(&self) -> io::Result<fs::Metadata> {
        self.file.metadata()
    }
}

fn part_path(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(PART_SUFFIX);
    name.into()
}

impl Medium for PartFile {
    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all_at(bytes, offset)
    }

    fn read_at(&mut self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.file.read_exact_at(buffer, offset)
    }

    fn complete(&mut self, len: u64) -> io::Result<()> {
        self.file.set_len(len)?;
        self.file.sync_data()?;
        if self.path.exists() {
            return Err(ErrorKind::AlreadyExists.into());
        }
        fs::rename(part_path(&self.path), &self.path)
    }
}
