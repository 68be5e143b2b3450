//! Reads the files of CDRs in order, and stores the position.

use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};

use sbc_files::call_records::rotated;
use sbc_files::replace::{Access, replace_file};
use serde::{Deserialize, Serialize};

use crate::files::HEAD_BYTES;

/// Most bytes of one batch; a longer record makes a batch of its own.
const BATCH_BYTES: u64 = 256 * 1024;
/// Longest record that is read.
const RECORD_BYTES_MAX: u64 = 4 << 20;

/// The position up to which a sink has read.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Position {
    /// The first bytes of the file; empty before the first record of all.
    head: String,
    /// The offset of the next record.
    offset: u64,
    /// The end offset of the batch that is being delivered. After a crash the same batch is sent
    /// again.
    until: Option<u64>,
}

/// Records to deliver together, as they stand in the file.
#[derive(Debug, PartialEq, Eq)]
pub struct Batch {
    pub records: Vec<String>,
    /// They were read before, and may have been delivered.
    pub(super) repeated: bool,
}

impl Batch {
    /// Whether more records probably wait behind it. Otherwise a pause lets the next batch grow.
    pub fn is_large(&self) -> bool {
        super::count(self.records.iter().map(String::len).sum()) >= BATCH_BYTES / 2
    }
}

/// Reads the files of CDRs for one sink, or for history.
///
/// Call [`Follower::next_batch`], deliver the batch, then call [`Follower::done`].
#[derive(Debug)]
pub struct Follower {
    file: PathBuf,
    /// The file that stores the position; `None` if the reader stores it.
    mark: Option<PathBuf>,
    position: Position,
    /// The current file was not found at the last attempt. It may just have been renamed.
    missing: bool,
    /// Files that were removed before they had been read to their end.
    pub lost_files: u64,
}

impl Follower {
    /// A new sink begins with the records that are written from now on, and one with a damaged position
    /// with the oldest record.
    pub(super) fn open(file: &Path, name: &str) -> io::Result<Follower> {
        let mut mark = file.as_os_str().to_owned();
        mark.push(format!(".sink-{name}"));
        let mark = PathBuf::from(mark);
        let mut follower = Follower { mark: Some(mark.clone()), ..Follower::resume(file, None) };
        match fs::read(&mark) {
            // Billing must not keep the telephone service down, and can recognise a repeated record.
            Ok(text) => match serde_json::from_slice(&text) {
                Ok(position) => follower.position = position,
                Err(error) => tracing::error!(
                    file = %mark.display(),
                    %error,
                    "the position of a sink is damaged: it gets all stored CDRs again"
                ),
            },
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                if let Some((path, head)) = follower.files()?.pop() {
                    let offset = fs::metadata(path)?.len();
                    follower.position = Position { head, offset, until: None };
                }
                follower.save()?;
            }
            Err(error) => return Err(error),
        }
        Ok(follower)
    }

    /// For a reader that stores [`Follower::position_after_batch`] together with the records. Without a
    /// position that can be read, it begins with the oldest record.
    pub fn resume(file: &Path, position: Option<&[u8]>) -> Follower {
        let position = position.and_then(|bytes| serde_json::from_slice(bytes).ok());
        Follower {
            file: file.to_owned(),
            mark: None,
            position: position.unwrap_or_default(),
            missing: false,
            lost_files: 0,
        }
    }

    /// The position after the next [`Follower::done`].
    pub fn position_after_batch(&self) -> io::Result<Vec<u8>> {
        let Position { head, offset, until } = self.position.clone();
        Ok(serde_json::to_vec(&Position { head, offset: until.unwrap_or(offset), until: None })?)
    }

    /// The next records, or the last ones again if they were never [`done`](Follower::done).
    pub fn next_batch(&mut self) -> io::Result<Option<Batch>> {
        loop {
            let files = self.files()?;
            if self.position.head.is_empty() {
                let Some((_, head)) = files.into_iter().next() else { return Ok(None) };
                self.position = Position { head, ..Position::default() };
                continue;
            }
            let Some(at) = files.iter().position(|(_, head)| *head == self.position.head) else {
                if !std::mem::replace(&mut self.missing, true) {
                    return Ok(None);
                }
                self.missing = false;
                self.lost_files += 1;
                self.position = Position::default();
                continue;
            };
            self.missing = false;
            let Some((path, _)) = files.get(at) else { return Ok(None) };
            let (records, until) = self.read(path)?;
            if !records.is_empty() {
                // After a power cut, a position beyond the end of the file would skip new records.
                if self.mark.is_some() {
                    File::open(path)?.sync_data()?;
                }
                let repeated = self.position.until.replace(until).is_some();
                self.save()?;
                return Ok(Some(Batch { records, repeated }));
            }
            // Only the last file gets new records.
            let Some((_, head)) = files.get(at + 1) else { return Ok(None) };
            self.position = Position { head: head.clone(), ..Position::default() };
        }
    }

    /// The last batch has been delivered.
    pub fn done(&mut self) -> io::Result<()> {
        if let Some(until) = self.position.until.take() {
            self.position.offset = until;
        }
        self.save()
    }

    /// Removes the files before the current one. Only for files that have no other reader.
    pub(super) fn remove_read_files(&self) -> io::Result<()> {
        let files = self.files()?;
        let read = files.iter().position(|(_, head)| *head == self.position.head).unwrap_or(0);
        files.iter().take(read).try_for_each(|(path, _)| fs::remove_file(path))
    }

    /// The files with records, the oldest first, each with its first bytes.
    fn files(&self) -> io::Result<Vec<(PathBuf, String)>> {
        let mut all = rotated(&self.file)?;
        all.push(self.file.clone());
        let mut found = Vec::new();
        for path in all {
            let mut head = Vec::new();
            match File::open(&path)
                .and_then(|file| file.take(HEAD_BYTES as u64).read_to_end(&mut head))
            {
                // Its first record is not written yet.
                Ok(length) if length < HEAD_BYTES => {}
                Ok(_) => found.push((path, String::from_utf8_lossy(&head).into_owned())),
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
        }
        // A file that was renamed while this was read is there twice.
        found.dedup_by(|a, b| a.1 == b.1);
        Ok(found)
    }

    /// Whole lines from the position on, and where they end.
    fn read(&self, path: &Path) -> io::Result<(Vec<String>, u64)> {
        let Position { offset, until, .. } = self.position;
        let mut file = File::open(path)?;
        file.seek(SeekFrom::Start(offset))?;
        let wanted = until.map_or(BATCH_BYTES, |until| until.saturating_sub(offset));
        let mut bytes = Vec::new();
        file.by_ref().take(wanted).read_to_end(&mut bytes)?;
        if !bytes.contains(&b'\n') {
            file.take(RECORD_BYTES_MAX).read_to_end(&mut bytes)?;
            let end = memchr::memchr(b'\n', &bytes).map_or(0, |end| end + 1);
            bytes.truncate(end);
        }
        let end = memchr::memrchr(b'\n', &bytes).map_or(0, |end| end + 1);
        bytes.truncate(end);
        // The strict conversion is several times as fast.
        let text = String::from_utf8(bytes)
            .unwrap_or_else(|damaged| String::from_utf8_lossy(damaged.as_bytes()).into_owned());
        // A crash may have torn a line.
        let is_whole = |line: &&str| serde_json::from_str::<serde::de::IgnoredAny>(line).is_ok();
        let records = text.split('\n').filter(is_whole).map(str::to_owned).collect();
        Ok((records, offset + u64::try_from(end).unwrap_or(0)))
    }

    fn save(&self) -> io::Result<()> {
        let Some(mark) = &self.mark else { return Ok(()) };
        replace_file(mark, &serde_json::to_vec(&self.position)?, Access::Group)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn append(path: &Path, calls: &[u32]) {
        use std::io::Write;
        let mut file = File::options().create(true).append(true).open(path).unwrap();
        for call in calls {
            writeln!(
                file,
                "{{\"call\":\"{call:016x}\",\"node\":\"n\",\"more\":\"{}\"}}",
                "x".repeat(64)
            )
            .unwrap();
        }
    }

    fn calls(batch: Option<Batch>) -> Vec<u32> {
        let one = |record: &String| {
            let record: serde_json::Value = serde_json::from_str(record).unwrap();
            u32::from_str_radix(record["call"].as_str().unwrap(), 16).unwrap()
        };
        batch.iter().flat_map(|batch| &batch.records).map(one).collect()
    }

    #[test]
    fn every_record_comes_once_across_rotation_and_restart() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("cdr.jsonl");
        append(&file, &[1]);
        let open = || Follower::open(&file, "x").unwrap();
        let mut sink = open();
        assert_eq!(sink.next_batch().unwrap(), None, "a new sink begins now");
        append(&file, &[2, 3]);
        assert_eq!(calls(sink.next_batch().unwrap()), [2, 3]);
        // The node dies before it knows that the batch has arrived, and more calls end.
        append(&file, &[4]);
        let mut sink = open();
        assert_eq!(calls(sink.next_batch().unwrap()), [2, 3], "the same batch again");
        sink.done().unwrap();
        fs::rename(&file, dir.path().join("cdr.jsonl.20261221T100000")).unwrap();
        append(&file, &[5]);
        let mut sink = open();
        assert_eq!(calls(sink.next_batch().unwrap()), [4]);
        sink.done().unwrap();
        assert_eq!(calls(sink.next_batch().unwrap()), [5]);
        sink.done().unwrap();
        assert_eq!((sink.next_batch().unwrap(), sink.lost_files), (None, 0));
    }

    #[test]
    fn a_reader_with_a_position_of_its_own_begins_with_the_oldest_record() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("cdr.jsonl");
        append(&file, &[1, 2]);
        let mut reader = Follower::resume(&file, Some(b"damaged"));
        assert_eq!(calls(reader.next_batch().unwrap()), [1, 2]);
        let position = reader.position_after_batch().unwrap();
        append(&file, &[3]);
        assert_eq!(calls(Follower::resume(&file, Some(&position)).next_batch().unwrap()), [3]);
    }

    #[test]
    fn a_sink_with_a_damaged_position_begins_with_the_oldest_record() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("cdr.jsonl");
        append(&file, &[1, 2]);
        for damaged in [&b""[..], b"{\"head\":\"", b"\0\0\xff"] {
            fs::write(dir.path().join("cdr.jsonl.sink-x"), damaged).unwrap();
            let mut sink = Follower::open(&file, "x").unwrap();
            assert_eq!(calls(sink.next_batch().unwrap()), [1, 2]);
            sink.done().unwrap();
            assert_eq!(Follower::open(&file, "x").unwrap().next_batch().unwrap(), None);
        }
    }

    #[test]
    fn a_file_that_is_removed_too_early_is_a_loss() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("cdr.jsonl");
        let mut sink = Follower::open(&file, "x").unwrap();
        append(&file, &[1]);
        assert_eq!(calls(sink.next_batch().unwrap()), [1]);
        fs::remove_file(&file).unwrap();
        append(&file, &[2]);
        assert_eq!(sink.next_batch().unwrap(), None, "it may have been renamed");
        assert_eq!(calls(sink.next_batch().unwrap()), [2]);
        assert_eq!(sink.lost_files, 1);
    }

    #[test]
    fn half_a_line_waits_for_its_end_and_a_torn_one_is_left_out() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("cdr.jsonl");
        let mut sink = Follower::open(&file, "x").unwrap();
        let half = format!("{{\"call\":\"0000000000000001\",\"x\":\"{}", "x".repeat(64));
        fs::write(&file, &half).unwrap();
        assert_eq!(sink.next_batch().unwrap(), None);
        fs::write(&file, half + "\n").unwrap();
        append(&file, &[2]);
        assert_eq!(calls(sink.next_batch().unwrap()), [2]);
    }
}
