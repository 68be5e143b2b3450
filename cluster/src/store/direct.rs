//! Reads a file from the disk itself. The page cache may still have the bytes that the disk has lost.

use std::fs::File;
use std::io::{self, Read};
use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use nix::fcntl::{FcntlArg, OFlag, fcntl};

use super::segments::{Blocks, open_direct};

/// The bytes of one read. An append may have to wait for as many.
const CHUNK_BYTES: usize = 256 << 10;

/// A file that is read in chunks, with a pause before each.
pub(super) struct DirectReader {
    file: File,
    pause: Duration,
    chunk: Blocks,
    unread: Range<usize>,
}

impl DirectReader {
    pub(super) fn open(path: &Path, pause: Duration) -> io::Result<Self> {
        let file = open_direct(File::options().read(true), path)?;
        Ok(DirectReader { file, pause, chunk: Blocks::default(), unread: 0..0 })
    }
}

impl Read for DirectReader {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let chunk = self.chunk.take(CHUNK_BYTES);
        if self.unread.is_empty() {
            std::thread::sleep(self.pause);
            let length = match self.file.read(chunk) {
                // The file system demands a coarser alignment for direct I/O.
                Err(error) if error.kind() == io::ErrorKind::InvalidInput => {
                    fcntl(&self.file, FcntlArg::F_SETFL(OFlag::empty()))?;
                    self.file.read(chunk)?
                }
                length => length?,
            };
            self.unread = 0..length;
        }
        let length = (&chunk[self.unread.clone()]).read(out)?;
        self.unread.start += length;
        Ok(length)
    }
}
