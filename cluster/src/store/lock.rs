//! Keeps other processes from a node's log.

use std::fs::{File, TryLockError};
use std::io;
use std::path::Path;

use super::StoreError;
use super::files::{IDENTITY, SNAPSHOTS};

/// Locks the identity, as every release does. That file may be deleted while its node runs, so the
/// directory of snapshots is locked too, where the file system can.
pub(super) struct Lock(Vec<File>);

impl Lock {
    pub(super) fn take(dir: &Path) -> Result<Self, StoreError> {
        let mut lock = Lock(Vec::new());
        let identity = dir.join(IDENTITY);
        // NFS locks only files that are open for writing.
        let file = File::options().read(true).write(true).open(&identity);
        match file.or_else(|_| File::open(&identity)).and_then(|file| lock.add(file)) {
            Ok(true) => {}
            Ok(false) => return Err(StoreError::InUse),
            Err(e) if matches!(e.kind(), io::ErrorKind::NotFound | io::ErrorKind::Unsupported) => {}
            Err(e) => return Err(StoreError::io(&identity, e)),
        }
        match File::open(dir.join(SNAPSHOTS)).and_then(|file| lock.add(file)) {
            Ok(false) => Err(StoreError::InUse),
            Ok(true) | Err(_) => Ok(lock),
        }
    }

    /// Returns false if another process has locked the file.
    fn add(&mut self, file: File) -> io::Result<bool> {
        match file.try_lock() {
            Ok(()) => self.0.push(file),
            Err(TryLockError::WouldBlock) => return Ok(false),
            Err(TryLockError::Error(e)) => return Err(e),
        }
        Ok(true)
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        for file in &self.0 {
            // A child that has been forked shares the lock until it executes its program.
            let _ = file.unlock();
        }
    }
}
