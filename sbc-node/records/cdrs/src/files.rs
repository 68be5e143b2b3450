//! The files of CDRs on this node's disk: those that it writes, and its copies of other files.
//!
//! A copy has the same bytes as its original, or the first of them. All methods block.

use std::collections::{BTreeMap, HashMap};
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use parking_lot::Mutex;
use sbc_edge::cluster::keys::lookup;
use sbc_files::call_records::rotated;
use sbc_files::replace::directory;
use sbc_proto::admin::v1 as pb;

use crate::damage::{self, is_damaged};
use crate::record::{RecordKey, lines};

/// The most bytes that one request reads. A longer line is skipped by a filter.
const READ_BYTES_MAX: u64 = 2 << 20;
/// The number of bytes at the start of a file by which a sink knows it: they contain the id of a call.
/// Every record is longer.
pub(crate) const HEAD_BYTES: usize = 64;
/// The bytes at the end of a copy that are compared with the original before more is appended.
pub(crate) const OVERLAP_BYTES: u64 = 4_096;

/// See [`pb::CdrFileId`]. The files of one origin sort by age.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct FileId {
    pub(crate) origin: u64,
    pub(crate) first_ms: u64,
    pub(crate) head: u64,
}

impl FileId {
    pub(crate) fn of(id: Option<pb::CdrFileId>) -> FileId {
        let pb::CdrFileId { origin, first_ms, head } = id.unwrap_or_default();
        FileId { origin, first_ms, head }
    }

    pub(crate) fn wire(self) -> Option<pb::CdrFileId> {
        Some(pb::CdrFileId { origin: self.origin, first_ms: self.first_ms, head: self.head })
    }

    fn name(self) -> String {
        format!("{:016x}-{}-{:016x}", self.origin, self.first_ms, self.head)
    }

    fn named(name: &str) -> Option<FileId> {
        let (origin, rest) = name.split_once('-')?;
        let (first_ms, head) = rest.split_once('-')?;
        let id = FileId {
            origin: u64::from_str_radix(origin, 16).ok()?,
            first_ms: first_ms.parse().ok()?,
            head: u64::from_str_radix(head, 16).ok()?,
        };
        (id.name() == name).then_some(id)
    }
}

/// The files that this node has written itself.
type OwnFiles = BTreeMap<FileId, (PathBuf, fs::Metadata)>;

pub(crate) struct CdrFiles {
    origin: u64,
    /// The file that the node writes.
    current: PathBuf,
    /// The number of rotated files that the node keeps.
    keep: usize,
    /// The directory of the copies.
    pub(crate) copies: PathBuf,
    /// The ids of rotated files by their path and time, so that they are read only once.
    ids: Mutex<HashMap<(PathBuf, u64), Option<FileId>>>,
}

impl CdrFiles {
    pub(crate) fn new(node: &str, current: &Path, keep: usize) -> CdrFiles {
        // The name must not begin like those of the CDR files, or end like them.
        let name = current.file_stem().unwrap_or_default();
        CdrFiles {
            origin: lookup(node),
            current: current.to_owned(),
            keep,
            copies: sbc_files::call_records::copies_directory(current).join(name),
            ids: Mutex::default(),
        }
    }

    /// The files that have a whole record, or damage.
    pub(crate) fn list(&self) -> io::Result<pb::ListCdrFilesReply> {
        let (own, rotated) = self.own()?;
        let own = own.into_iter().map(|(id, (_, about))| listed(id, &about, false));
        let mut files: Vec<pb::CdrFile> = own.collect();
        for entry in unless_missing(fs::read_dir(&self.copies))?.into_iter().flatten() {
            let entry = entry?;
            if let Some(id) = entry.file_name().to_str().and_then(FileId::named)
                && let Some(about) = unless_missing(entry.metadata())?
            {
                files.push(listed(id, &about, true));
            }
        }
        Ok(pb::ListCdrFilesReply { files, at_limit: rotated >= self.keep, ..Default::default() })
    }

    /// The node's own files, and the number of rotated ones. The current file comes first, so that a
    /// rotation meanwhile hides nothing.
    fn own(&self) -> io::Result<(OwnFiles, usize)> {
        let mut own = BTreeMap::new();
        if let Some(file) = open_regular(&self.current)?
            && let Some(id) = self.id_of(&file)?
        {
            own.insert(id, (self.current.clone(), file.metadata()?));
        }
        let rotated = unless_missing(rotated(&self.current))?.unwrap_or_default();
        let count = rotated.len();
        let mut ids = self.ids.lock();
        let known = std::mem::take(&mut *ids);
        for path in rotated {
            let Some(about) = unless_missing(fs::metadata(&path))? else { continue };
            let key = (path.clone(), modified_ms(&about));
            let id = match known.get(&key) {
                Some(id) => *id,
                None => open_regular(&path)?.map(|file| self.id_of(&file)).transpose()?.flatten(),
            };
            ids.insert(key, id);
            own.extend(id.map(|id| (id, (path, about))));
        }
        Ok((own, count))
    }

    /// A file in which damage has left no first record gets the time 0, so that an export meets it.
    fn id_of(&self, file: &File) -> io::Result<Option<FileId>> {
        let mut has_damage = false;
        for line in BufReader::new(file.take(READ_BYTES_MAX)).split(b'\n') {
            let line = line?;
            if let Some(key) = RecordKey::of(&line) {
                let head = lookup(&String::from_utf8_lossy(&line));
                return Ok(Some(FileId { origin: self.origin, first_ms: key.ended_ms, head }));
            }
            has_damage |= is_damaged(&line);
        }
        let head = file.metadata()?.ino();
        Ok(has_damage.then_some(FileId { origin: self.origin, first_ms: 0, head }))
    }

    pub(crate) fn open(&self, id: FileId) -> io::Result<(PathBuf, File)> {
        // A second attempt finds a file that was rotated during the first.
        for _ in 0..2 {
            if id.origin == self.origin
                && let Some((path, _)) = self.own()?.0.get(&id)
                && let Some(file) = open_regular(path)?
            {
                if self.id_of(&file)? == Some(id) {
                    return Ok((path.clone(), file));
                }
                // Damage to the first line changes the id of a file, but not its time.
                self.forget_id(path);
            }
        }
        let path = self.copies.join(id.name());
        File::open(&path).map(|file| (path, file))
    }

    fn forget_id(&self, path: &Path) {
        self.ids.lock().retain(|(known, _), _| known != path);
    }

    /// With a filter, the data ends with [`damage::MARK`] if a line was left out because of damage.
    pub(crate) fn read(
        &self,
        request: &pb::ReadCdrFileRequest,
    ) -> io::Result<pb::ReadCdrFileReply> {
        let (_, mut file) = self.open(FileId::of(request.id))?;
        let left = file.metadata()?.len().saturating_sub(request.offset).min(READ_BYTES_MAX);
        let mut data = Vec::with_capacity(usize::try_from(left).unwrap_or(0));
        file.seek(SeekFrom::Start(request.offset))?;
        (&file).take(READ_BYTES_MAX).read_to_end(&mut data)?;
        // Bytes that another node relies on must still be there after a power cut.
        file.sync_data()?;
        let mut length = data.len();
        if let Some(filter) = &request.filter {
            length = whole_lines_bytes(&data);
            data = filtered(&data[..length], filter);
        }
        Ok(pb::ReadCdrFileReply { data: data.into(), next: request.offset + length as u64 })
    }

    /// Reads lines from the disk itself: the page cache may still have the bytes that it has lost.
    pub(crate) fn read_from_disk(&self, id: FileId, offset: u64) -> io::Result<Vec<u8>> {
        let (_, mut file) = self.open(id)?;
        // The advice may be ignored.
        let _ = posix_fadvise(&file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED);
        let mut data = Vec::new();
        file.seek(SeekFrom::Start(offset))?;
        file.take(READ_BYTES_MAX).read_to_end(&mut data)?;
        data.truncate(whole_lines_bytes(&data));
        Ok(data)
    }

    /// Replaces the bytes `damaged` at `offset` with as many `sound` ones. Returns false if that has to
    /// wait until the file is rotated.
    pub(crate) fn repair(
        &self,
        id: FileId,
        offset: u64,
        damaged: &[u8],
        sound: &[u8],
    ) -> io::Result<bool> {
        let (path, file) = self.open(id)?;
        let about = file.metadata()?;
        let is_current = path == self.current;
        // Sinks know a file by its first bytes, and would deliver all CDRs again if those changed.
        if is_current && offset == 0 && damaged.get(..HEAD_BYTES) != sound.get(..HEAD_BYTES) {
            return Ok(false);
        }
        let patch = |path: &Path| {
            let file = OpenOptions::new().read(true).write(true).open(path)?;
            let mut found = vec![0; damaged.len()];
            file.read_exact_at(&mut found, offset)?;
            if found != damaged {
                return Err(io::Error::other("the file has changed meanwhile"));
            }
            file.write_all_at(sound, offset).map(|()| file)
        };
        // Lines may be appended meanwhile. After a crash each byte is either sound or as it was.
        if is_current || path.starts_with(&self.copies) {
            return patch(&path)?.sync_data().map(|()| true);
        }
        // The times of rotated files give their order, so content and time must change in one step.
        let draft = self.current.with_file_name(format!(".{:016x}.mending", self.origin));
        let replace = || {
            fs::copy(&path, &draft)?;
            let file = patch(&draft)?;
            file.set_modified(about.modified()?)?;
            file.sync_all()?;
            fs::rename(&draft, &path)
        };
        replace().inspect_err(|_| drop(fs::remove_file(&draft)))?;
        // The first CDR of the file may be another one now.
        self.forget_id(&path);
        File::open(directory(&path))?.sync_all().map(|()| true)
    }

    /// Extends a copy by the original's bytes from `offset` on, and returns its new size. If the bytes
    /// that the copy has already differ, it is [set aside](Self::set_aside) and has the size 0.
    pub(crate) fn append(&self, id: FileId, offset: u64, data: &[u8]) -> io::Result<u64> {
        DirBuilder::new().recursive(true).mode(0o750).create(&self.copies)?;
        let mut options = OpenOptions::new();
        options.read(true).append(true).create(true).mode(0o640);
        let mut file = options.open(self.copies.join(id.name()))?;
        let size = file.metadata()?.len();
        let overlap = size.checked_sub(offset).and_then(|bytes| usize::try_from(bytes).ok());
        let Some((old, new)) = overlap.and_then(|bytes| data.split_at_checked(bytes)) else {
            return Err(io::Error::other("the file has changed meanwhile"));
        };
        let mut end = vec![0; old.len()];
        file.read_exact_at(&mut end, offset)?;
        if end != old {
            return self.set_aside(id).map(|()| 0);
        }
        file.write_all(new)?;
        file.sync_data()?;
        if size == 0 {
            File::open(&self.copies)?.sync_all()?;
        }
        Ok(size + new.len() as u64)
    }

    /// Gives a copy an id of its own, because it has records that the original has lost. This happens
    /// when a machine returns to a snapshot.
    pub(crate) fn set_aside(&self, id: FileId) -> io::Result<()> {
        let path = self.copies.join(id.name());
        let other = FileId { head: id.head ^ fs::metadata(&path)?.len(), ..id };
        tracing::warn!(copy = other.name(), "a CDR file has lost records: its copy is kept");
        fs::rename(path, self.copies.join(other.name()))
    }

    pub(crate) fn delete(&self, id: FileId) -> io::Result<()> {
        unless_missing(fs::remove_file(self.copies.join(id.name()))).map(drop)
    }
}

/// The records of `text` that pass a filter, and then [`damage::MARK`] if it has a damaged line.
pub(crate) fn filtered(text: &[u8], filter: &pb::CdrFilter) -> Vec<u8> {
    let mut passed = Vec::new();
    let mut has_damage = false;
    for line in lines(text) {
        match RecordKey::of(line) {
            Some(key) if key.passes(filter) => passed.extend_from_slice(line),
            Some(_) => {}
            None => has_damage |= is_damaged(line),
        }
    }
    if has_damage {
        passed.extend_from_slice(damage::MARK);
    }
    passed
}

/// The length of `data` without a last line that may still be being written, unless that is all of it.
fn whole_lines_bytes(data: &[u8]) -> usize {
    data.iter().rposition(|byte| *byte == b'\n').map_or(data.len(), |at| at + 1)
}

fn listed(id: FileId, about: &fs::Metadata, copy: bool) -> pb::CdrFile {
    // Readers take no CDR in a file to be later than this, also if the machine's clock is behind.
    let modified_ms = modified_ms(about) + sbc_files::time::machine_behind_ms();
    pb::CdrFile { id: id.wire(), bytes: about.len(), modified_ms, copy }
}

fn modified_ms(about: &fs::Metadata) -> u64 {
    let since = about.modified().ok().and_then(|at| at.duration_since(UNIX_EPOCH).ok());
    since.and_then(|since| u64::try_from(since.as_millis()).ok()).unwrap_or(0)
}

/// `None` for a missing file, and for a pipe or device, whose reading may block or consume records.
fn open_regular(path: &Path) -> io::Result<Option<File>> {
    if !unless_missing(fs::metadata(path))?.is_some_and(|about| about.is_file()) {
        return Ok(None);
    }
    unless_missing(File::open(path))
}

fn unless_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::record::tests::line;
    use super::*;

    fn files(dir: &tempfile::TempDir) -> CdrFiles {
        CdrFiles::new("n1", &dir.path().join("cdr.jsonl"), 1)
    }

    fn read(files: &CdrFiles, id: FileId, filter: Option<pb::CdrFilter>) -> (String, u64) {
        let reply =
            files.read(&pb::ReadCdrFileRequest { id: id.wire(), offset: 0, filter }).unwrap();
        (String::from_utf8(reply.data.to_vec()).unwrap(), reply.next)
    }

    #[test]
    fn a_file_keeps_its_id_when_it_is_rotated() {
        let dir = tempfile::tempdir().unwrap();
        let files = files(&dir);
        assert_eq!(files.list().unwrap().files, []);
        let text = format!("{{\"torn\n{}", line(1, 5));
        fs::write(&files.current, &text).unwrap();
        let before = files.list().unwrap();
        fs::rename(&files.current, dir.path().join("cdr.jsonl.20261221T100000")).unwrap();
        fs::write(&files.current, line(2, 6)).unwrap();
        let after = files.list().unwrap();
        assert_eq!((&after.files[..1], after.files.len()), (&before.files[..], 2));
        assert_eq!((before.at_limit, after.at_limit), (false, true));
        assert_eq!(read(&files, FileId::of(before.files[0].id), None).0, text);
    }

    #[test]
    fn a_filter_passes_whole_records_only() {
        let dir = tempfile::tempdir().unwrap();
        let files = files(&dir);
        let whole = [line(1, 5), "{\"torn\n".to_owned(), line(2, 6), line(3, 7)].concat();
        fs::write(&files.current, format!("{whole}{{\"call\":")).unwrap();
        let id = FileId::of(files.list().unwrap().files[0].id);
        let filter = pb::CdrFilter { since_ms: 6, until_ms: 0, calls: vec![1, 2] };
        assert_eq!(read(&files, id, Some(filter)), (line(2, 6), whole.len() as u64));
    }

    #[test]
    fn a_copy_that_differs_from_its_original_is_kept_under_another_id() {
        let dir = tempfile::tempdir().unwrap();
        let files = files(&dir);
        let id = FileId { origin: 9, first_ms: 5, head: 1 };
        assert_eq!(files.append(id, 0, b"abc").unwrap(), 3);
        assert_eq!(files.append(id, 1, b"bcd").unwrap(), 4);
        assert!(files.append(id, 5, b"f").is_err());
        assert_eq!(files.append(id, 2, b"cXe").unwrap(), 0);
        let [kept] = &files.list().unwrap().files[..] else { panic!("not one file") };
        assert_ne!(FileId::of(kept.id), id);
        assert_eq!(read(&files, FileId::of(kept.id), None).0, "abcd");
    }

    proptest! {
        #[test]
        fn an_id_and_its_name_give_each_other(origin: u64, first_ms: u64, head: u64) {
            let id = FileId { origin, first_ms, head };
            prop_assert_eq!(FileId::named(&id.name()), Some(id));
            prop_assert_eq!(FileId::named(&format!("{}.gz", id.name())), None);
        }
    }
}
