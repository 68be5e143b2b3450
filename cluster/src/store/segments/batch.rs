//! The content of a batch: entries, and the whole [`LogState`] after them. So no older batch is
//! needed for anything but its entries. Numbers are little-endian.
//!
//! ```text
//! layout: u8 | cluster: u32 | boot, term, vote, commit, snapshot, last, entries: u64 each
//! for each entry: index: u64 | term: u64 | type: u8 | length: u64 | data | length: u64 | context
//! ```

use bytes::{Buf as _, BufMut as _, Bytes};
use protobuf::ProtobufEnum as _;
use raft::eraftpb::{Entry, EntryType, HardState};

use crate::raft_node::Persist;
use crate::store::LogState;

const LAYOUT: u8 = 1;

pub(super) struct Batch {
    /// The checksum of the cluster's id.
    pub(super) cluster: u32,
    pub(super) state: LogState,
    /// Each replaces the entries from its index on.
    pub(super) entries: Vec<Entry>,
}

/// Replaces the content of `out` with a batch of the entries of `writes`, which lead to `state`.
pub(super) fn encode(cluster: u32, state: &LogState, writes: &[Persist], out: &mut Vec<u8>) {
    let entries = || writes.iter().flat_map(|write| &write.entries);
    let HardState { term, vote, commit, .. } = state.hard_state;
    out.clear();
    out.put_u8(LAYOUT);
    out.put_u32_le(cluster);
    let count = entries().count() as u64;
    for number in [state.boot, term, vote, commit, state.snapshot, state.last, count] {
        out.put_u64_le(number);
    }
    for entry in entries() {
        out.put_u64_le(entry.index);
        out.put_u64_le(entry.term);
        out.put_u8(entry.get_entry_type() as u8);
        for bytes in [&entry.data, &entry.context] {
            out.put_u64_le(bytes.len() as u64);
            out.extend_from_slice(bytes);
        }
    }
}

/// Reads a batch, and ignores the padding after it.
pub(super) fn decode(mut bytes: &[u8]) -> Option<Batch> {
    let bytes = &mut bytes;
    if bytes.try_get_u8().ok()? != LAYOUT {
        return None;
    }
    let cluster = bytes.try_get_u32_le().ok()?;
    let state = LogState {
        boot: number(bytes)?,
        hard_state: HardState {
            term: number(bytes)?,
            vote: number(bytes)?,
            commit: number(bytes)?,
            ..HardState::default()
        },
        snapshot: number(bytes)?,
        last: number(bytes)?,
    };
    let entries = (0..number(bytes)?).map(|_| entry(bytes)).collect::<Option<_>>()?;
    Some(Batch { cluster, state, entries })
}

fn entry(bytes: &mut &[u8]) -> Option<Entry> {
    Some(Entry {
        index: number(bytes)?,
        term: number(bytes)?,
        entry_type: EntryType::from_i32(bytes.try_get_u8().ok()?.into())?,
        data: field(bytes)?,
        context: field(bytes)?,
        ..Entry::default()
    })
}

fn number(bytes: &mut &[u8]) -> Option<u64> {
    bytes.try_get_u64_le().ok()
}

fn field(bytes: &mut &[u8]) -> Option<Bytes> {
    let length = usize::try_from(number(bytes)?).ok()?;
    bytes.split_off(..length).map(Bytes::copy_from_slice)
}
