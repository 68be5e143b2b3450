//! The file of a backup: the kept versions with their contents, and the items that the caller chose.
//!
//! It has a magic line, one zstd stream of `BackupRecord`s with a length before each, and the SHA-256
//! of all that precedes it.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};

use bytes::Bytes;
use prost::Message as _;
use sbc_cluster::{Content, RowWrite, VERSION_BYTES_MAX, Version, Versions};
use sbc_proto::cluster::v1 as pb;
use sbc_proto::cluster::v1::backup_record::Record;
use sha2::{Digest as _, Sha256};

use crate::bundle::{Bundle, BundleError, check_path};
use crate::pack::{Packed, assemble, decompress, stored};

/// The largest file.
pub const BACKUP_BYTES_MAX: usize = 256 * 1024 * 1024;

const MAGIC: &[u8] = b"sbc backup 1\n";
const HASH_BYTES: usize = 32;
/// The most bytes that the records of a file take in memory.
const WEIGHT_MAX: u64 = 2 * 1024 * 1024 * 1024;
/// Added to the size of each record, so that the limit of bytes also limits their number.
const RECORD_WEIGHT: u64 = 256;
/// The largest record is a content.
const RECORD_BYTES_MAX: u64 = VERSION_BYTES_MAX + 1024;

/// The reason why a backup cannot be written or read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BackupError {
    #[error("the file is not a backup of a cluster")]
    NotABackup,
    #[error("the backup is damaged: {0}")]
    Damaged(&'static str),
    #[error("a later release has made the backup")]
    Later,
    #[error("the backup is larger than 256 MiB, or than 2 GiB when uncompressed")]
    TooLarge,
    #[error("a version in the backup cannot be used: {0}")]
    Version(#[from] BundleError),
}

/// One state of a cluster. It holds secrets.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Backup {
    /// Unix time.
    pub time_ms: u64,
    /// Oldest first, with consecutive numbers. A restore puts the last in force.
    versions: Vec<Version>,
    contents: BTreeMap<Content, Bytes>,
    /// Names and values.
    pub items: Vec<(Bytes, Bytes)>,
}

impl Backup {
    /// Nobody confirms a change in a backup. So if one waits, the last version takes it back.
    ///
    /// # Errors
    /// A content of a kept version is missing, which the log does not allow.
    pub fn new(
        time_ms: u64,
        versions: &Versions,
        items: Vec<(Bytes, Bytes)>,
    ) -> Result<Backup, BackupError> {
        let mut contents = BTreeMap::new();
        for content in versions.contents() {
            if !contents.contains_key(content) {
                contents.insert(*content, stored(versions, content)?);
            }
        }
        let versions = versions.iter().cloned().chain(versions.take_back()).collect();
        Ok(Backup { time_ms, versions, contents, items })
    }

    /// Oldest first.
    pub fn versions(&self) -> &[Version] {
        &self.versions
    }

    /// The texts and files of one of its versions.
    ///
    /// # Errors
    /// The version is not of this backup.
    pub fn bundle(&self, version: &Version) -> Result<Bundle, BundleError> {
        assemble(&version.manifest, |content| {
            self.contents.get(content).cloned().ok_or(BundleError::Missing)
        })
    }

    /// One of its versions, ready to be staged.
    pub fn packed(&self, version: &Version) -> Packed {
        let named = version.manifest.contents();
        let contents = named.filter_map(|named| Some((*named, self.contents.get(named)?.clone())));
        Packed { manifest: version.manifest.clone(), contents: contents.collect() }
    }

    /// The writes that restore its items.
    pub fn rows(&self) -> impl Iterator<Item = RowWrite> {
        self.items.iter().map(|(name, value)| RowWrite::new(name.clone(), Some(value.clone())))
    }

    /// The bytes of its file.
    ///
    /// # Errors
    /// [`BackupError::TooLarge`] if [`Backup::decode`] would refuse it.
    pub fn encode(&self) -> Result<Bytes, BackupError> {
        // Writes to memory fail only at a limit.
        let mut file = self.compress().map_err(|_| BackupError::TooLarge)?;
        let hash = Sha256::digest(&file);
        file.extend_from_slice(&hash);
        if file.len() > BACKUP_BYTES_MAX {
            return Err(BackupError::TooLarge);
        }
        Ok(file.into())
    }

    fn compress(&self) -> io::Result<Vec<u8>> {
        let versions = self.versions.iter().map(|version| Record::Version(version.to_pb()));
        let contents = self.contents.iter().map(|(content, packed)| {
            let (content, packed) = (Some(content.to_pb()), packed.clone());
            Record::Content(pb::BackupContent { content, packed })
        });
        let items = self.items.iter().cloned();
        let items = items.map(|(key, value)| Record::Item(pb::BackupItem { key, value }));
        let records = [Record::TimeMs(self.time_ms)].into_iter().chain(versions).chain(contents);
        let mut out = zstd::Encoder::new(MAGIC.to_vec(), zstd::DEFAULT_COMPRESSION_LEVEL)?;
        let mut weight = 0;
        for record in records.chain(items) {
            let bytes = pb::BackupRecord { record: Some(record) }.encode_to_vec();
            weight += bytes.len() as u64 + RECORD_WEIGHT;
            if weight > WEIGHT_MAX {
                return Err(io::ErrorKind::FileTooLarge.into());
            }
            out.write_all(&u32::try_from(bytes.len()).map_err(io::Error::other)?.to_be_bytes())?;
            out.write_all(&bytes)?;
        }
        out.write_all(&0u32.to_be_bytes())?;
        out.finish()
    }

    /// The hash at the end of a file, which identifies the backup.
    pub fn id(file: &[u8]) -> &[u8] {
        file.split_at(file.len().saturating_sub(HASH_BYTES)).1
    }

    /// Reads a file, and checks all of it.
    ///
    /// # Errors
    /// It is no backup, is damaged or too large, or is of a later release.
    pub fn decode(file: &[u8]) -> Result<Backup, BackupError> {
        if !file.starts_with(MAGIC) {
            let is_later = file.starts_with(b"sbc backup ") && file.len() > MAGIC.len();
            return Err(if is_later { BackupError::Later } else { BackupError::NotABackup });
        }
        let (hashed, hash) = file.split_at(file.len().saturating_sub(HASH_BYTES));
        if Sha256::digest(hashed).as_slice() != hash {
            return Err(BackupError::Damaged("its checksum differs"));
        }
        let stream = hashed.strip_prefix(MAGIC).unwrap_or_default();
        let mut input = zstd::Decoder::new(stream).map_err(unreadable)?;
        let mut backup = Backup::default();
        let mut weight = 0;
        while let Some(bytes) = next_record(&mut input)? {
            weight += bytes.len() as u64 + RECORD_WEIGHT;
            if weight > WEIGHT_MAX {
                return Err(BackupError::TooLarge);
            }
            let record = pb::BackupRecord::decode(bytes).map_err(unreadable)?;
            backup.add(record.record.ok_or(BackupError::Later)?)?;
        }
        backup.check_versions()?;
        Ok(backup)
    }

    fn add(&mut self, record: Record) -> Result<(), BackupError> {
        let malformed = BackupError::Damaged("a record is malformed");
        match record {
            Record::TimeMs(time_ms) => self.time_ms = time_ms,
            Record::Version(row) => self.versions.push(Version::from_pb(row).ok_or(malformed)?),
            Record::Content(pb::BackupContent { content, packed }) => {
                let content = content.as_ref().and_then(Content::from_pb);
                let fits = |content: &Content| content.packed_size as usize == packed.len();
                let content = content.filter(fits).ok_or(malformed)?;
                decompress(&content, &packed)?;
                self.contents.insert(content, packed);
            }
            Record::Item(item) => self.items.push((item.key, item.value)),
        }
        Ok(())
    }

    fn check_versions(&self) -> Result<(), BackupError> {
        if !self.versions.is_sorted_by(|older, newer| older.number + 1 == newer.number) {
            return Err(BackupError::Damaged("a version is missing"));
        }
        for Version { manifest, .. } in &self.versions {
            if !manifest.contents().all(|content| self.contents.contains_key(content)) {
                return Err(BackupError::Damaged("a content is missing"));
            }
            manifest.operator.files.keys().try_for_each(|path| check_path(path))?;
        }
        Ok(())
    }
}

fn unreadable<E>(_: E) -> BackupError {
    BackupError::Damaged("a record cannot be read")
}

/// `None` after the last record.
fn next_record(input: &mut impl Read) -> Result<Option<Bytes>, BackupError> {
    let mut length = [0; 4];
    input.read_exact(&mut length).map_err(unreadable)?;
    let length = u32::from_be_bytes(length);
    if length == 0 {
        return Ok(None);
    }
    if u64::from(length) > RECORD_BYTES_MAX {
        return Err(BackupError::Damaged("a record is too long"));
    }
    let mut bytes = vec![0; length as usize];
    input.read_exact(&mut bytes).map_err(unreadable)?;
    Ok(Some(bytes.into()))
}
