//! The rows of the versions, and their conversion to and from protobuf. A conversion from protobuf
//! checks the limits, so every row in memory is within them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use sbc_proto::cluster::v1 as pb;

use crate::state::RowWrite;

/// The size of every part of a content except the last.
pub const PART_BYTES: u32 = 60 * 1024;
/// The most compressed bytes of one version.
pub const VERSION_BYTES_MAX: u64 = 16 * 1024 * 1024;
/// The most files of one version. With [`PATH_BYTES_MAX`], a version fits into a row of a snapshot.
pub const FILES_MAX: usize = 1_024;
pub const PATH_BYTES_MAX: usize = 255;
const AUTHOR_BYTES_MAX: usize = 256;
const MESSAGE_BYTES_MAX: usize = 4_096;

/// Names a text or file, which is stored compressed. This crate does not interpret it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Content {
    /// SHA-256 of the uncompressed bytes.
    pub hash: [u8; 32],
    pub size: u32,
    /// Tells the outputs of different compressors apart, so that their parts are never mixed.
    pub packing: u64,
    pub packed_size: u32,
}

/// The operator's document and the files that it names, by their paths.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OperatorPart {
    pub document: Content,
    pub files: BTreeMap<String, Content>,
}

/// The contents of one version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Manifest {
    pub operator: Arc<OperatorPart>,
    /// The trunks and groups of the API.
    pub provisioned: Content,
}

/// A version of the configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Version {
    pub number: u64,
    /// Unix time.
    pub time_ms: u64,
    pub author: String,
    pub message: String,
    pub manifest: Manifest,
    /// Set if the cluster made this version because that one was not confirmed.
    pub takes_back: Option<u64>,
}

/// A change of the operator's part that waits for its confirmation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unconfirmed {
    /// The version that made the change. Provisioning may have made later ones.
    pub version: u64,
    /// The deadline on the cluster's clock, which decides.
    pub confirm_by_ms: u64,
    /// The deadline as Unix time, to be shown.
    pub deadline_ms: u64,
    /// The part that returns at the deadline.
    pub fallback: Arc<OperatorPart>,
}

/// A request for a new version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The version that must be in force; 0 for the first.
    pub parent: u64,
    pub manifest: Manifest,
    /// Cut to 256 bytes.
    pub author: String,
    /// Cut to 4,096 bytes.
    pub message: String,
    /// Without a confirmation in this time, the operator's part of the parent returns.
    pub confirm_within: Option<Duration>,
    /// Items that are written with the version.
    pub rows: Vec<RowWrite>,
    /// [`Versions::row_writes`](super::Versions::row_writes) from before the rows were checked against
    /// the manifest. The change is rejected if rows were written since then.
    pub rows_seen: Option<u64>,
}

impl Content {
    /// The number of its parts.
    pub fn parts(&self) -> u32 {
        self.packed_size.div_ceil(PART_BYTES)
    }

    /// Whether `data` has the size of this part.
    pub(super) fn has_part(&self, part: u32, data: &[u8]) -> bool {
        part < self.parts()
            && data.len() as u64
                == u64::from((self.packed_size - part * PART_BYTES).min(PART_BYTES))
    }

    pub fn to_pb(&self) -> pb::Content {
        pb::Content {
            hash: Bytes::copy_from_slice(&self.hash),
            size: self.size,
            packing: self.packing,
            packed_size: self.packed_size,
        }
    }

    pub fn from_pb(content: &pb::Content) -> Option<Content> {
        if u64::from(content.packed_size) > VERSION_BYTES_MAX {
            return None;
        }
        Some(Content {
            hash: (&*content.hash).try_into().ok()?,
            size: content.size,
            packing: content.packing,
            packed_size: content.packed_size,
        })
    }
}

impl OperatorPart {
    pub(super) fn contents(&self) -> impl Iterator<Item = &Content> {
        std::iter::once(&self.document).chain(self.files.values())
    }

    fn to_pb(&self) -> pb::OperatorPart {
        let files = self.files.iter().map(|(path, content)| pb::NamedContent {
            path: path.clone(),
            content: Some(content.to_pb()),
        });
        pb::OperatorPart { document: Some(self.document.to_pb()), files: files.collect() }
    }

    fn from_pb(part: pb::OperatorPart) -> Option<OperatorPart> {
        if part.files.len() > FILES_MAX {
            return None;
        }
        let mut files = BTreeMap::new();
        for file in part.files {
            if file.path.len() > PATH_BYTES_MAX {
                return None;
            }
            files.insert(file.path, Content::from_pb(&file.content?)?);
        }
        Some(OperatorPart { document: Content::from_pb(&part.document?)?, files })
    }
}

impl Manifest {
    /// All its contents. Equal files appear once for each path.
    pub fn contents(&self) -> impl Iterator<Item = &Content> {
        self.operator.contents().chain([&self.provisioned])
    }

    /// The bytes that count against [`VERSION_BYTES_MAX`].
    pub fn packed_size(&self) -> u64 {
        self.contents().map(|content| u64::from(content.packed_size)).sum()
    }

    /// The form in which nodes send a manifest to each other.
    pub fn encode(&self) -> Bytes {
        self.to_pb().encode_to_vec().into()
    }

    pub fn decode(bytes: &[u8]) -> Option<Manifest> {
        Manifest::from_pb(pb::Manifest::decode(bytes).ok()?)
    }

    pub(crate) fn to_pb(&self) -> pb::Manifest {
        pb::Manifest {
            operator: Some(self.operator.to_pb()),
            provisioned: Some(self.provisioned.to_pb()),
        }
    }

    pub(super) fn from_pb(manifest: pb::Manifest) -> Option<Manifest> {
        Some(Manifest {
            operator: Arc::new(OperatorPart::from_pb(manifest.operator?)?),
            provisioned: Content::from_pb(&manifest.provisioned?)?,
        })
    }
}

fn cut(mut text: String, bytes_max: usize) -> String {
    text.truncate(text.floor_char_boundary(bytes_max));
    text
}

impl Version {
    pub fn to_pb(&self) -> pb::VersionRecord {
        pb::VersionRecord {
            number: self.number,
            time_ms: self.time_ms,
            author: self.author.clone(),
            message: self.message.clone(),
            manifest: Some(self.manifest.to_pb()),
            takes_back: self.takes_back.unwrap_or(0),
        }
    }

    pub fn from_pb(record: pb::VersionRecord) -> Option<Version> {
        // The upper bound leaves room for all later numbers.
        if !(1..=u64::MAX / 2).contains(&record.number) {
            return None;
        }
        Some(Version {
            number: record.number,
            time_ms: record.time_ms,
            author: cut(record.author, AUTHOR_BYTES_MAX),
            message: cut(record.message, MESSAGE_BYTES_MAX),
            manifest: Manifest::from_pb(record.manifest?)?,
            takes_back: (record.takes_back != 0).then_some(record.takes_back),
        })
    }
}

impl Unconfirmed {
    pub(super) fn to_pb(&self) -> pb::UnconfirmedRecord {
        pb::UnconfirmedRecord {
            version: self.version,
            confirm_by_ms: self.confirm_by_ms,
            deadline_ms: self.deadline_ms,
            fallback: Some(self.fallback.to_pb()),
        }
    }

    pub(super) fn from_pb(record: pb::UnconfirmedRecord) -> Option<Unconfirmed> {
        Some(Unconfirmed {
            version: record.version,
            confirm_by_ms: record.confirm_by_ms,
            deadline_ms: record.deadline_ms,
            fallback: Arc::new(OperatorPart::from_pb(record.fallback?)?),
        })
    }
}
