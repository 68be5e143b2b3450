//! The versions of the configuration: a chain of numbered manifests, and the contents that they name.
//!
//! The log alone decides which version is in force, when an unconfirmed change is taken back, and
//! when a content is removed. So no clean-up can race with a commit, and no deadline depends on a
//! leader.
//!
//! - `record.rs`: the types of the rows
//! - `parts.rs`: the stored contents
//! - `requests.rs`: builds the commands
//! - `commands.rs`: checks and applies them

mod commands;
mod parts;
mod record;
mod requests;

use std::collections::{BTreeSet, VecDeque};
use std::fmt;
use std::sync::Arc;

use prost::Message as _;
use sbc_proto::cluster::v1 as pb;
use sbc_proto::cluster::v1::snapshot_record::Record;

use self::parts::Parts;
pub use self::record::{
    Change, Content, FILES_MAX, Manifest, OperatorPart, PART_BYTES, PATH_BYTES_MAX, Unconfirmed,
    VERSION_BYTES_MAX, Version,
};
use super::Hasher;
use crate::types::Table;

/// The most weight of the contents of all kept versions.
const KEPT_WEIGHT_MAX: u64 = 64 * 1024 * 1024;
/// The latest versions that are kept whatever they weigh.
const KEPT_MIN: usize = 2;

/// The kept versions and their contents at one log index. A clone costs a few references, and can be
/// read without the lock of the tables.
#[derive(Clone, Default)]
pub struct Versions {
    /// Oldest first, with consecutive numbers. The last is in force.
    kept: Arc<VecDeque<Arc<KeptVersion>>>,
    unconfirmed: Option<Unconfirmed>,
    parts: Parts,
    pub(super) row_writes: u64,
}

struct KeptVersion {
    version: Version,
    fingerprint: u128,
}

impl KeptVersion {
    fn new(version: Version) -> Arc<KeptVersion> {
        let fingerprint = Hasher::new(8).bytes(&version.to_pb().encode_to_vec()).finish();
        Arc::new(KeptVersion { version, fingerprint })
    }
}

impl Versions {
    pub fn in_force(&self) -> Option<&Version> {
        self.iter().next_back()
    }

    /// The number of the version in force; 0 before the first.
    pub fn number(&self) -> u64 {
        self.in_force().map_or(0, |version| version.number)
    }

    pub fn get(&self, number: u64) -> Option<&Version> {
        self.iter().find(|version| version.number == number)
    }

    /// The kept versions, oldest first.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &Version> {
        self.kept.iter().map(|kept| &kept.version)
    }

    pub fn unconfirmed(&self) -> Option<&Unconfirmed> {
        self.unconfirmed.as_ref()
    }

    /// The manifest that comes into force if the waiting change is not confirmed.
    pub fn fallback(&self) -> Option<Manifest> {
        self.take_back().map(|version| version.manifest)
    }

    /// The version that the cluster makes if the waiting change is not confirmed. It keeps the
    /// customers that were provisioned meanwhile.
    pub fn take_back(&self) -> Option<Version> {
        let unconfirmed = self.unconfirmed.as_ref()?;
        let in_force = self.in_force()?;
        Some(Version {
            number: in_force.number + 1,
            time_ms: unconfirmed.deadline_ms.max(in_force.time_ms),
            author: "cluster".to_owned(),
            message: format!("version {} was not confirmed", unconfirmed.version),
            manifest: Manifest {
                operator: Arc::clone(&unconfirmed.fallback),
                provisioned: in_force.manifest.provisioned,
            },
            takes_back: Some(unconfirmed.version),
        })
    }

    /// Counts the commands that wrote rows against a version, for [`Change::rows_seen`].
    pub fn row_writes(&self) -> u64 {
        self.row_writes
    }

    /// The contents that stay until the next commit or confirmation at least. Some appear twice.
    pub fn contents(&self) -> impl Iterator<Item = &Content> {
        let kept = self.iter().flat_map(|version| version.manifest.contents());
        kept.chain(self.unconfirmed.iter().flat_map(|waiting| waiting.fallback.contents()))
    }

    /// One part of a kept or staged content.
    pub fn part(&self, content: &Content, part: u32) -> Option<&[u8]> {
        self.parts.get(&(*content, part))
    }

    /// The expiry of a staged part on the cluster's clock; `None` if it is kept or missing.
    pub fn part_expiry_ms(&self, content: &Content, part: u32) -> Option<u64> {
        self.parts.expiry_ms(&(*content, part))
    }

    /// Whether there is nothing that a snapshot of an earlier format would lack.
    pub(super) fn is_blank(&self) -> bool {
        self.kept.is_empty() && self.parts.is_empty() && self.row_writes == 0
    }

    /// Puts a version in force.
    fn push(&mut self, mut version: Version) {
        // Provisioning makes most versions. They share the list of files.
        if let Some(parent) = self.in_force()
            && parent.manifest.operator == version.manifest.operator
        {
            version.manifest.operator = Arc::clone(&parent.manifest.operator);
        }
        Arc::make_mut(&mut self.kept).push_back(KeptVersion::new(version));
    }

    /// The versions that are dropped when one with this manifest comes into force, oldest first.
    pub fn displaced_by(&self, manifest: &Manifest) -> impl Iterator<Item = &Version> + use<'_> {
        let mut after = self.clone();
        if let Some(parent) = self.in_force() {
            after.push(Version { manifest: manifest.clone(), ..parent.clone() });
        }
        self.iter().take(after.kept.len() - after.within_limits().0)
    }

    /// Drops the oldest versions beyond the limits, and the contents that only they named.
    fn prune(&mut self) {
        let (count, named) = self.within_limits();
        let dropped = self.kept.len() - count;
        Arc::make_mut(&mut self.kept).drain(..dropped);
        self.parts.name(&named);
    }

    /// The number of the latest versions that fit the limits, and the contents that stay with them.
    fn within_limits(&self) -> (usize, BTreeSet<Content>) {
        let fallback = self.unconfirmed.iter().flat_map(|waiting| waiting.fallback.contents());
        let mut named: BTreeSet<Content> = fallback.copied().collect();
        let mut weight: u64 = named.iter().map(parts::weight).sum();
        let mut count = 0;
        let mut newer: Option<&Manifest> = None;
        for version in self.iter().rev().take(Table::Versions.rows_max()) {
            let manifest = &version.manifest;
            let mut added = BTreeSet::from([manifest.provisioned]);
            if !newer.is_some_and(|newer| Arc::ptr_eq(&newer.operator, &manifest.operator)) {
                added.extend(manifest.operator.contents());
            }
            added.retain(|content| !named.contains(content));
            weight += added.iter().map(parts::weight).sum::<u64>();
            if weight > KEPT_WEIGHT_MAX && count >= KEPT_MIN {
                break;
            }
            named.extend(added);
            newer = Some(manifest);
            count += 1;
        }
        (count, named)
    }

    /// 0 for blank versions, so that the digest equals that of a release without them.
    pub(super) fn digest(&self) -> u128 {
        let unconfirmed = self
            .unconfirmed
            .iter()
            .map(|waiting| Hasher::new(11).bytes(&waiting.to_pb().encode_to_vec()).finish());
        let rows = self.kept.iter().map(|kept| kept.fingerprint).chain(unconfirmed);
        rows.fold(self.parts.digest(), u128::wrapping_add).wrapping_add(u128::from(self.row_writes))
    }

    /// The rows of a snapshot.
    pub(super) fn records(&self) -> impl Iterator<Item = Record> {
        let versions = self.iter().map(|version| Record::Version(version.to_pb()));
        let unconfirmed = self.unconfirmed.iter().map(|row| Record::Unconfirmed(row.to_pb()));
        versions.chain(unconfirmed).chain(self.parts.records().map(Record::Part))
    }

    pub(super) fn load_version(&mut self, row: pb::VersionRecord) -> Option<()> {
        self.push(Version::from_pb(row)?);
        Some(())
    }

    pub(super) fn load_unconfirmed(&mut self, row: pb::UnconfirmedRecord) -> Option<()> {
        self.unconfirmed = Some(Unconfirmed::from_pb(row)?);
        Some(())
    }

    pub(super) fn load_part(&mut self, row: &pb::PartRecord) -> Option<()> {
        self.parts.load(row)
    }
}

impl fmt::Debug for Versions {
    /// Leaves out the contents, which may hold secrets.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let unconfirmed = self.unconfirmed.as_ref().map(|waiting| waiting.version);
        let mut out = f.debug_struct("Versions");
        out.field("number", &self.number()).field("unconfirmed", &unconfirmed);
        out.finish_non_exhaustive()
    }
}
