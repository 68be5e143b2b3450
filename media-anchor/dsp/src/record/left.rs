//! Finishes the files that a crash left.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use super::medium::{Medium, PART_SUFFIX, PartFile};
use super::wav::{self, FRAME_BYTES, FRAMES_MAX, FRAMES_PER_MS, HEADER_BYTES};
use crate::codec::Law;

/// The search goes no deeper than this, and ends when it has found this many files.
const DEPTH_MAX: usize = 8;
const FILES_MAX: usize = 100_000;

/// A file that was completed after a crash. Its gaps are not known.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FinishedFile {
    /// Unix times of its first and last sample, by the time of its last change.
    pub from_ms: u64,
    pub to_ms: u64,
    pub digest: [u8; 32],
}

/// The final names of the unfinished recordings below a directory that no process is writing.
pub fn left_files(directory: &Path) -> Vec<Arc<str>> {
    let mut names = Vec::new();
    search(directory, "", DEPTH_MAX, &mut names);
    names.sort();
    names
}

fn search(directory: &Path, prefix: &str, depth: usize, names: &mut Vec<Arc<str>>) {
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        if names.len() == FILES_MAX {
            return;
        }
        let (Ok(kind), Ok(name)) = (entry.file_type(), entry.file_name().into_string()) else {
            continue;
        };
        if kind.is_dir() && depth > 0 {
            search(&entry.path(), &format!("{prefix}{name}/"), depth - 1, names);
        } else if let Some(name) = name.strip_suffix(PART_SUFFIX)
            && kind.is_file()
            && name.ends_with(".wav")
            && PartFile::reopen(&directory.join(name)).is_ok()
        {
            names.push(format!("{prefix}{name}").into());
        }
    }
}

/// Completes a file that [`left_files`] named, with all audio that reached it.
pub fn finish_left_file(directory: &Path, name: &str) -> io::Result<FinishedFile> {
    let mut file = PartFile::reopen(&directory.join(name))?;
    let metadata = file.metadata()?;
    let law = if metadata.len() < HEADER_BYTES as u64 {
        // The crash came before the first write.
        Law::Mu
    } else {
        let mut header = [0; HEADER_BYTES];
        file.read_at(0, &mut header)?;
        wav::law(&header).ok_or(ErrorKind::InvalidData)?
    };
    let frames = metadata.len().saturating_sub(HEADER_BYTES as u64) / FRAME_BYTES as u64;
    let frames = frames.min(FRAMES_MAX);
    let changed = metadata.modified()?.duration_since(UNIX_EPOCH).unwrap_or_default();
    let to_ms = u64::try_from(changed.as_millis()).unwrap_or(0);
    let digest = wav::complete(&mut file, law, frames)?;
    Ok(FinishedFile { from_ms: to_ms.saturating_sub(frames / FRAMES_PER_MS), to_ms, digest })
}
