//! A write of a dialog as its difference from the row. A latch, a counter or the end of a call changes a
//! few bytes of a record that has thousands.
//!
//! Only the log has patches: the row gets the whole value, so that readers and snapshots know nothing of
//! them. The proposer cannot be sure of the row, because an earlier write may be rejected or given up. So a
//! patch names its base by a hash, and one that does not fit is treated like a lost entry.

use sbc_proto::cluster::v1 as pb;

use super::apply::VALUE_BYTES_MAX;
use super::digest::Hasher;
use super::record::Dialog;
use super::tables::Tables;
use crate::types::DialogKey;

/// The row that a patch is made for.
pub(crate) struct Base<'a> {
    group: u32,
    lookups: Vec<u64>,
    value: &'a [u8],
}

impl<'a> Base<'a> {
    pub(crate) fn of_row(row: &'a Dialog) -> Base<'a> {
        Base { group: row.group, lookups: row.lookups().collect(), value: row.value() }
    }

    /// The row as it will be after `write`.
    pub(crate) fn of_write(write: &'a pb::PutDialog) -> Base<'a> {
        Base { group: write.group, lookups: write.lookups.clone(), value: &write.value }
    }

    /// `None` if `write` changes more than the value.
    pub(crate) fn patch(&self, write: &pb::PutDialog) -> Option<pb::PatchDialog> {
        if write.group != self.group || write.lookups != self.lookups {
            return None;
        }
        Some(pb::PatchDialog {
            id: write.id.clone(),
            base: self.hash(),
            size: u32::try_from(write.value.len()).ok()?,
            value: lz4_flex::block::compress_with_dict(&write.value, self.value).into(),
        })
    }

    fn hash(&self) -> u64 {
        let hasher = Hasher::new(10).u64(u64::from(self.group)).bytes(self.value);
        let hasher = self.lookups.iter().fold(hasher, |hasher, lookup| hasher.u64(*lookup));
        u64::try_from(hasher.finish() >> 64).unwrap_or(0)
    }
}

impl Tables {
    /// The write that a patch stands for; `None` if the patch does not fit the row.
    pub(super) fn expand_patch(&self, patch: &pb::PatchDialog) -> Option<pb::PutDialog> {
        let base = Base::of_row(self.dialog(&DialogKey(patch.id[..].try_into().ok()?))?);
        let size = patch.size as usize;
        if size > VALUE_BYTES_MAX || base.hash() != patch.base {
            return None;
        }
        let value = lz4_flex::block::decompress_with_dict(&patch.value, size, base.value).ok()?;
        let (id, group, lookups) = (patch.id.clone(), base.group, base.lookups);
        Some(pb::PutDialog { id, group, lookups, value: value.into() })
    }
}
