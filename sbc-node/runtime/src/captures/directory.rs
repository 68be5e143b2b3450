//! The files of a node's captures: their names, their list, and the limits of their age and number.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, ErrorKind, Read as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::PathBuf;

use prost::Message as _;
use sbc_contract::call_id::CallId;
use sbc_proto::admin::v1 as pb;

pub(super) const AGE_MAX_MS: u64 = 7 * 24 * 3_600_000;
/// With the limit of each file, this bounds the directory to 2 GB.
pub(super) const FILES_MAX: usize = 100;
/// More than the head of any file.
const HEAD_BYTES_MAX: u64 = 32 << 10;
const EXTENSION: &str = ".capture";

pub(super) struct Directory {
    path: PathBuf,
}

impl Directory {
    /// The directory is created with its first file.
    pub(super) fn new(path: PathBuf) -> Directory {
        Directory { path }
    }

    fn file(&self, call: &str, number: u64) -> PathBuf {
        self.path.join(format!("{call}-{number}{EXTENSION}"))
    }

    /// Only the node's user may read the file, because it may contain audio.
    pub(super) fn create(&self, head: &pb::CapturePart) -> io::Result<File> {
        DirBuilder::new().recursive(true).mode(0o700).create(&self.path)?;
        let path = self.file(&head.call, head.number);
        OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)
    }

    pub(super) fn read(&self, call: CallId, number: u64) -> io::Result<Vec<u8>> {
        fs::read(self.file(&call.to_string(), number))
    }

    pub(super) fn delete(&self, part: &pb::CapturePart) -> io::Result<()> {
        match fs::remove_file(self.file(&part.call, part.number)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            result => result,
        }
    }

    /// The parts of one call, or of all, the oldest first. A file that has lost its head in a power cut counts
    /// as the oldest.
    pub(super) fn list(&self, only: Option<CallId>) -> io::Result<Vec<pb::CapturePart>> {
        let entries = match fs::read_dir(&self.path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries?,
        };
        let mut parts = Vec::new();
        for entry in entries {
            let entry = entry?;
            let Some((call, number)) = entry.file_name().to_str().and_then(parse_name) else {
                continue;
            };
            if only.is_some_and(|only| only != call) {
                continue;
            }
            let file = File::open(entry.path())?;
            let bytes = file.metadata()?.len();
            let mut start = Vec::new();
            file.take(HEAD_BYTES_MAX).read_to_end(&mut start)?;
            let head = pb::CapturePart::decode_length_delimited(&start[..]).unwrap_or_default();
            parts.push(pb::CapturePart { call: call.to_string(), number, bytes, ..head });
        }
        parts.sort_by_key(|part| part.began_ms);
        Ok(parts)
    }

    /// Deletes the parts that are too old, and the oldest ones until there is room for another.
    pub(super) fn expire(&self, now_ms: u64, is_open: impl Fn(u64) -> bool) -> io::Result<()> {
        let parts = self.list(None)?;
        let mut count = parts.len();
        for part in parts.iter().filter(|part| !is_open(part.number)) {
            if count >= FILES_MAX || part.began_ms.saturating_add(AGE_MAX_MS) <= now_ms {
                self.delete(part)?;
                count -= 1;
            }
        }
        Ok(())
    }
}

fn parse_name(name: &str) -> Option<(CallId, u64)> {
    let (call, number) = name.strip_suffix(EXTENSION)?.split_once('-')?;
    Some((call.parse().ok()?, number.parse().ok()?))
}
