//! The files that outlast a node's process: its log after a panic or a failure, and the key of the
//! pseudonyms.
//!
//! Their directory follows from the management socket alone. `sbcctl` knows that path, so the files can
//! be found although the configuration does not parse or the cluster's data directory is damaged.

use std::io::{self, ErrorKind, Read as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use data_encoding::HEXLOWER;
use sbc_files::replace::{Access, directory, read_file, replace_file};
use sbc_proto::admin::v1 as pb;

use crate::archive::Privacy;
use crate::evidence::Evidence;

const KEY_FILE: &str = "support.key";
/// More than a node writes.
const LOG_BYTES_MAX: u64 = 20 << 20;
/// A saved log contains personal data that an erasure does not reach, so it is deleted at this age.
const LOG_LIFETIME: Duration = Duration::from_hours(7 * 24);

/// The occasions on which a node saves its log. Each has its own file, so that the failed starts after a
/// panic do not overwrite the panic.
#[derive(Clone, Copy)]
pub enum SavedLog {
    Panic,
    /// The node could not start, or has ended with an error.
    Failure,
}

impl SavedLog {
    const ALL: [SavedLog; 2] = [SavedLog::Panic, SavedLog::Failure];

    fn stem(self) -> &'static str {
        match self {
            SavedLog::Panic => "last-panic",
            SavedLog::Failure => "last-failure",
        }
    }
}

/// The directory of the saved files.
#[derive(Clone)]
pub struct SavedFiles(PathBuf);

impl SavedFiles {
    pub fn of_socket(socket: &Path) -> SavedFiles {
        // A stop or a boot empties the usual location of the socket.
        if socket.starts_with("/run") || socket.starts_with("/var/run") {
            return SavedFiles("/var/lib/sbc".into());
        }
        SavedFiles(directory(socket).to_owned())
    }

    fn path_of(&self, log: SavedLog) -> PathBuf {
        self.0.join(format!("{}.log", log.stem()))
    }

    /// Replaces the saved log of this kind. Blocks.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn save(&self, log: SavedLog, events: &str) -> io::Result<()> {
        replace_file(&self.path_of(log), events.as_bytes(), Access::Private)
    }

    /// Deletes the saved logs that have reached their lifetime. Blocks.
    ///
    /// # Errors
    /// A file cannot be deleted. The other one is still tried.
    pub fn delete_expired(&self, now: SystemTime) -> io::Result<()> {
        let mut result = Ok(());
        for path in SavedLog::ALL.map(|log| self.path_of(log)) {
            let written = path.metadata().and_then(|file| file.modified());
            if written.is_ok_and(|at| now.duration_since(at).is_ok_and(|age| age >= LOG_LIFETIME)) {
                result = result.and(std::fs::remove_file(&path));
            }
        }
        result
    }

    /// Adds the saved logs that exist. Blocks.
    pub fn add_logs(&self, evidence: &mut pb::NodeEvidence) {
        for log in SavedLog::ALL {
            let path = self.path_of(log);
            let mut bytes = Vec::new();
            let file = std::fs::File::open(&path);
            match file.and_then(|file| file.take(LOG_BYTES_MAX).read_to_end(&mut bytes)) {
                Ok(_) => evidence.logs.push(pb::EvidenceFile {
                    name: format!("{}.txt", log.stem()),
                    text: String::from_utf8_lossy(&bytes).into_owned(),
                }),
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                Err(error) => evidence.missing.push(format!("{}: {error}", path.display())),
            }
        }
    }

    /// Pseudonyms with this machine's key, which the first archive draws. If the key cannot be stored,
    /// it serves for one archive, and `evidence` says so. Blocks.
    pub fn pseudonyms(&self, evidence: &mut Evidence) -> Privacy {
        let path = self.0.join(KEY_FILE);
        let stored = read_file(&path).ok().and_then(|text| HEXLOWER.decode(text.trim_ascii()).ok());
        if let Some(key) = stored.and_then(|bytes| bytes.try_into().ok()) {
            return Privacy::Pseudonyms(key);
        }
        let key: [u8; 32] = rand::random();
        let text = format!("{}\n", HEXLOWER.encode(&key));
        if let Err(error) = replace_file(&path, text.as_bytes(), Access::Private) {
            let path = path.display();
            evidence.lacks(format!(
                "a lasting key, so the next archive has other pseudonyms: {path}: {error}"
            ));
        }
        Privacy::Pseudonyms(key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_saved_log_is_deleted_at_the_end_of_its_lifetime() {
        let folder = tempfile::tempdir().unwrap();
        let files = SavedFiles::of_socket(&folder.path().join("admin.sock"));
        files.save(SavedLog::Failure, "{}").unwrap();
        let path = files.path_of(SavedLog::Failure);
        let end = path.metadata().unwrap().modified().unwrap() + LOG_LIFETIME;
        files.delete_expired(end - Duration::from_secs(1)).unwrap();
        assert!(path.exists());
        files.delete_expired(end).unwrap();
        assert!(!path.exists());
    }

    #[test]
    fn a_key_is_drawn_once_and_one_that_cannot_be_stored_is_reported() {
        let folder = tempfile::tempdir().unwrap();
        let mut evidence = Evidence::default();
        let mut key = |socket: &str| match SavedFiles::of_socket(&folder.path().join(socket))
            .pseudonyms(&mut evidence)
        {
            Privacy::Pseudonyms(key) => key,
            Privacy::Personal => panic!("no key"),
        };
        assert_eq!(key("admin.sock"), key("admin.sock"));
        assert_ne!(key("absent/admin.sock"), key("absent/admin.sock"));
        assert_eq!(evidence.missing.len(), 2);
    }
}
