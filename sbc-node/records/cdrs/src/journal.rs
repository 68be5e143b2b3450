//! A file of notes about calls, so that a crash loses none of their CDRs. `unfinished.rs`, `ended/notes.rs`
//! and `ended/unprotected.rs` each have one, and say what a note holds.
//!
//! A line is a sign, the 16 digits of a call, and perhaps more: `+ID NOTE` adds a note, and `-ID`
//! ends it. A crash or a full disk may tear a line, so the next write begins with a line end.

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use hashbrown::HashSet;
use sbc_contract::call_id::CallId;
use sbc_files::replace::{Access, replace_file};

/// The file is rewritten beyond this size, or beyond twice the size that it had after the last
/// time.
const COMPACT_BYTES: u64 = 16 << 20;

/// Gathers lines until [`Journal::flush`] or [`Journal::commit`]. A journal uses only one of these.
pub(crate) struct Journal {
    path: PathBuf,
    file: Option<File>,
    /// The calls whose notes have not ended.
    noted: HashSet<CallId>,
    /// The lines since the last write.
    lines: Vec<u8>,
    may_be_torn: bool,
    is_synced: bool,
    bytes: u64,
    compact_at: u64,
}

/// Calls `visit` with the sign, the call and the rest of each line. A missing file has no lines.
pub(crate) fn read(path: &Path, mut visit: impl FnMut(u8, CallId, &[u8])) -> io::Result<()> {
    match File::open(path) {
        Ok(file) => read_file(file, &mut visit),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

fn read_file(file: File, mut visit: impl FnMut(u8, CallId, &[u8])) -> io::Result<()> {
    for line in BufReader::new(file).split(b'\n') {
        if let Some(([sign, id @ ..], rest)) = line?.split_first_chunk::<17>()
            && let Ok(id) = str::from_utf8(id)
            && let Ok(call) = id.parse()
        {
            visit(*sign, call, rest);
        }
    }
    Ok(())
}

fn push_line(lines: &mut Vec<u8>, sign: u8, call: CallId, rest: &[&[u8]]) {
    lines.push(sign);
    lines.extend_from_slice(&call.text());
    rest.iter().for_each(|part| lines.extend_from_slice(part));
    lines.push(b'\n');
}

impl Journal {
    /// Continues a file that has the notes of these calls. It need not exist.
    pub(crate) fn resume(path: PathBuf, noted: HashSet<CallId>) -> Journal {
        Journal {
            path,
            file: None,
            noted,
            lines: Vec::new(),
            may_be_torn: true,
            is_synced: true,
            bytes: 0,
            compact_at: COMPACT_BYTES,
        }
    }

    /// Begins an empty file.
    pub(crate) fn create(path: PathBuf) -> io::Result<Journal> {
        let file = Some(File::create(&path)?);
        Ok(Journal { file, may_be_torn: false, ..Journal::resume(path, HashSet::new()) })
    }

    pub(crate) fn add(&mut self, call: CallId, note: &[u8]) {
        self.noted.insert(call);
        push_line(&mut self.lines, b'+', call, &[b" ", note]);
    }

    /// Adds the line `@0 TIME`, which belongs to no call.
    pub(crate) fn stamp(&mut self, time: u64) {
        push_line(&mut self.lines, b'@', CallId(0), &[format!(" {time}").as_bytes()]);
    }

    /// Adds a line with a sign of the caller's own.
    pub(crate) fn mark(&mut self, sign: u8, call: CallId) {
        push_line(&mut self.lines, sign, call, &[]);
    }

    pub(crate) fn remove(&mut self, call: CallId) {
        if self.noted.remove(&call) {
            self.mark(b'-', call);
        }
    }

    /// Writes the new lines without a sync, for a file that is always in use.
    pub(crate) fn flush(&mut self) -> io::Result<()> {
        if self.lines.is_empty() {
            return Ok(());
        }
        self.write()?;
        if self.bytes >= self.compact_at { self.compact() } else { Ok(()) }
    }

    /// Lets the time of the file say that its calls are still up.
    pub(crate) fn touch(&self) -> io::Result<()> {
        if self.noted.is_empty() {
            return Ok(());
        }
        OpenOptions::new().append(true).open(&self.path)?.set_modified(SystemTime::now())
    }

    /// Brings the written lines onto the disk. After an error they are not written again.
    pub(crate) fn sync(&mut self) -> io::Result<()> {
        let was_synced = std::mem::replace(&mut self.is_synced, true);
        match &self.file {
            Some(file) if !was_synced => file.sync_data(),
            Some(_) | None => Ok(()),
        }
    }

    /// Brings the new lines onto the disk, for a file that is seldom needed: it is open only
    /// meanwhile, and goes with its last note.
    pub(crate) fn commit(&mut self) -> io::Result<()> {
        if self.lines.is_empty() {
            return Ok(());
        }
        if self.noted.is_empty() {
            (self.lines, self.bytes) = (Vec::new(), 0);
            return match fs::remove_file(&self.path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
                removed => removed,
            };
        }
        let is_new = !self.path.exists();
        let synced = self.write().and_then(|()| self.sync());
        self.file = None;
        self.may_be_torn = true;
        synced?;
        if self.bytes >= self.compact_at {
            self.compact()?;
        }
        match self.path.parent() {
            Some(directory) if is_new => File::open(directory)?.sync_all(),
            Some(_) | None => Ok(()),
        }
    }

    /// After an error the lines are dropped, so that they do not grow without a bound.
    fn write(&mut self) -> io::Result<()> {
        let mut lines = std::mem::take(&mut self.lines);
        let file = match &mut self.file {
            Some(file) => file,
            None => {
                self.file.insert(OpenOptions::new().create(true).append(true).open(&self.path)?)
            }
        };
        if std::mem::take(&mut self.may_be_torn) {
            lines.insert(0, b'\n');
        }
        file.write_all(&lines).inspect_err(|_| self.may_be_torn = true)?;
        self.is_synced = false;
        self.bytes += lines.len() as u64;
        lines.clear();
        self.lines = lines;
        Ok(())
    }

    /// Rewrites the file with the lines of the calls whose notes have not ended, and the last stamp.
    fn compact(&mut self) -> io::Result<()> {
        let (mut kept, mut stamp) = (Vec::new(), Vec::new());
        read_file(File::open(&self.path)?, |sign, call, rest| {
            if sign == b'@' {
                stamp.clear();
                push_line(&mut stamp, sign, call, &[rest]);
            } else if sign != b'-' && self.noted.contains(&call) {
                push_line(&mut kept, sign, call, &[rest]);
            }
        })?;
        kept.append(&mut stamp);
        // The next write opens the new file, which may be in place even after an error.
        self.file = None;
        replace_file(&self.path, &kept, Access::Group)?;
        self.bytes = kept.len() as u64;
        self.compact_at = COMPACT_BYTES.max(self.bytes * 2);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{answer, calls};
    use crate::unfinished::{path, recover};

    #[test]
    fn a_call_on_a_quiet_node_lasts_until_the_last_touch() {
        let dir = tempfile::tempdir().unwrap();
        let records = dir.path().join("cdr.jsonl");
        let mut unfinished = Journal::create(path(&records)).unwrap();
        answer(&mut unfinished, 1);
        unfinished.flush().unwrap();
        unfinished.file.as_ref().unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
        let duration_ms = || {
            let record: serde_json::Value =
                serde_json::from_slice(&recover(&records).unwrap()).unwrap();
            record["duration_ms"].as_u64().unwrap()
        };
        assert_eq!(duration_ms(), 0);
        unfinished.touch().unwrap();
        assert!(duration_ms() > 0);
    }

    #[test]
    fn half_a_note_spoils_no_other() {
        let dir = tempfile::tempdir().unwrap();
        let records = dir.path().join("cdr.jsonl");
        let mut unfinished = Journal::create(path(&records)).unwrap();
        answer(&mut unfinished, 1);
        unfinished.flush().unwrap();
        // The part that was written before the disk was full.
        unfinished.file.as_mut().unwrap().write_all(b"+0000000000000002 1000 {\"ca").unwrap();
        unfinished.may_be_torn = true;
        answer(&mut unfinished, 3);
        unfinished.flush().unwrap();
        unfinished.remove(CallId(1));
        unfinished.flush().unwrap();
        drop(unfinished);
        assert_eq!(calls(&recover(&records).unwrap()), ["3"]);
    }

    #[test]
    fn a_file_that_is_committed_shrinks_too_and_keeps_marks_and_its_last_stamp() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("notes");
        let mut journal = Journal::resume(path.clone(), HashSet::new());
        journal.compact_at = 1;
        for id in [1, 2] {
            journal.add(CallId(id), b"note");
            journal.mark(b'!', CallId(id));
            journal.stamp(id);
        }
        journal.remove(CallId(1));
        journal.commit().unwrap();
        let left = "+0000000000000002 note\n!0000000000000002\n@0000000000000000 2\n";
        assert_eq!(fs::read_to_string(path).unwrap(), left);
    }

    #[test]
    fn the_notes_shrink_to_the_current_calls() {
        let dir = tempfile::tempdir().unwrap();
        let records = dir.path().join("cdr.jsonl");
        let mut unfinished = Journal::create(path(&records)).unwrap();
        unfinished.compact_at = 1;
        for id in 1..=100 {
            answer(&mut unfinished, id);
            unfinished.flush().unwrap();
            unfinished.remove(CallId(id.saturating_sub(2)));
        }
        unfinished.flush().unwrap();
        unfinished.compact().unwrap();
        let left = fs::metadata(dir.path().join("cdr.jsonl.answered")).unwrap().len();
        assert_eq!(left, unfinished.bytes);
        drop(unfinished);
        assert_eq!(calls(&recover(&records).unwrap()), ["63", "64"]);
    }
}
