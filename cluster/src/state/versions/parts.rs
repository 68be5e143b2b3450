//! The parts of contents. A part is staged first, and expires unless a version names it in time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use sbc_proto::cluster::v1 as pb;

use super::record::Content;
use crate::state::Hasher;

/// The time for which a part waits for its version.
const STAGED_MS: u64 = 60 * 60 * 1_000;
/// The most weight of staged parts. Beyond it, the oldest expire early.
const STAGED_WEIGHT_MAX: u64 = 64 * 1024 * 1024;
/// Added to the size of each part, so that a limit of bytes also limits the number of rows.
const ROW_WEIGHT: u64 = 1024;

/// A content and the number of one of its parts.
type PartKey = (Content, u32);

#[derive(Clone)]
struct Part {
    data: Arc<[u8]>,
    fingerprint: u128,
}

#[derive(Clone, Default)]
pub(super) struct Parts {
    /// The parts that versions name.
    named: Arc<BTreeMap<PartKey, Part>>,
    /// The other parts, each with its expiry on the cluster's clock.
    staged: Arc<BTreeMap<PartKey, (u64, Part)>>,
}

/// The share of a content in the limits of bytes.
pub(super) fn weight(content: &Content) -> u64 {
    u64::from(content.packed_size) + u64::from(content.parts()) * ROW_WEIGHT
}

fn keys(content: &Content) -> impl Iterator<Item = PartKey> {
    (0..content.parts()).map(|part| (*content, part))
}

impl Part {
    fn new((content, part): &PartKey, data: &[u8]) -> Part {
        let hasher = Hasher::new(6).bytes(&content.hash).u64(content.packing);
        let hasher = hasher.u64(u64::from(content.size)).u64(u64::from(content.packed_size));
        Part { data: data.into(), fingerprint: hasher.u64(u64::from(*part)).bytes(data).finish() }
    }

    fn weight(&self) -> u64 {
        self.data.len() as u64 + ROW_WEIGHT
    }

    fn to_pb(&self, (content, part): &PartKey, expires_ms: u64) -> pb::PartRecord {
        let data = Bytes::copy_from_slice(&self.data);
        pb::PartRecord { content: Some(content.to_pb()), part: *part, data, expires_ms }
    }
}

impl Parts {
    pub(super) fn is_empty(&self) -> bool {
        self.named.is_empty() && self.staged.is_empty()
    }

    pub(super) fn get(&self, key: &PartKey) -> Option<&[u8]> {
        let staged = || self.staged.get(key).map(|(_, part)| part);
        self.named.get(key).or_else(staged).map(|part| &*part.data)
    }

    pub(super) fn has(&self, content: &Content) -> bool {
        keys(content).all(|key| self.get(&key).is_some())
    }

    pub(super) fn expiry_ms(&self, key: &PartKey) -> Option<u64> {
        self.staged.get(key).map(|(expires_ms, _)| *expires_ms)
    }

    /// Stages a part, or renews its time. False if a version names it already.
    pub(super) fn stage(&mut self, key: PartKey, data: &[u8], now_ms: u64) -> bool {
        if self.named.contains_key(&key) {
            return false;
        }
        let staged = Arc::make_mut(&mut self.staged);
        staged.remove(&key);
        let part = Part::new(&key, data);
        let mut weight = part.weight() + staged.values().map(|(_, old)| old.weight()).sum::<u64>();
        if weight > STAGED_WEIGHT_MAX {
            let mut by_age: Vec<_> =
                staged.iter().map(|(key, (expires_ms, _))| (*expires_ms, *key)).collect();
            by_age.sort_unstable();
            for (_, oldest) in by_age {
                weight -= staged.remove(&oldest).map_or(0, |(_, old)| old.weight());
                if weight <= STAGED_WEIGHT_MAX {
                    break;
                }
            }
        }
        staged.insert(key, (now_ms.saturating_add(STAGED_MS), part));
        true
    }

    pub(super) fn expire(&mut self, now_ms: u64) {
        if self.staged.values().any(|(expires_ms, _)| *expires_ms <= now_ms) {
            Arc::make_mut(&mut self.staged).retain(|_, (expires_ms, _)| *expires_ms > now_ms);
        }
    }

    /// Keeps the parts of exactly these contents for good.
    pub(super) fn name(&mut self, contents: &BTreeSet<Content>) {
        let named = Arc::make_mut(&mut self.named);
        named.retain(|(content, _), _| contents.contains(content));
        let staged = Arc::make_mut(&mut self.staged);
        let wanted = staged.extract_if(.., |(content, _), _| contents.contains(content));
        named.extend(wanted.map(|(key, (_, part))| (key, part)));
    }

    pub(super) fn digest(&self) -> u128 {
        let named = self.named.values().map(|part| part.fingerprint);
        let staged = self.staged.values().map(|(expires_ms, part)| {
            Hasher::new(7).bytes(&part.fingerprint.to_be_bytes()).u64(*expires_ms).finish()
        });
        named.chain(staged).fold(0, u128::wrapping_add)
    }

    pub(super) fn records(&self) -> impl Iterator<Item = pb::PartRecord> {
        let named = self.named.iter().map(|(key, part)| part.to_pb(key, 0));
        named
            .chain(self.staged.iter().map(|(key, (expires_ms, part))| part.to_pb(key, *expires_ms)))
    }

    pub(super) fn load(&mut self, row: &pb::PartRecord) -> Option<()> {
        let key = (Content::from_pb(row.content.as_ref()?)?, row.part);
        let part = Part::new(&key, &row.data);
        if row.expires_ms == 0 {
            Arc::make_mut(&mut self.named).insert(key, part);
        } else {
            Arc::make_mut(&mut self.staged).insert(key, (row.expires_ms, part));
        }
        Some(())
    }
}
