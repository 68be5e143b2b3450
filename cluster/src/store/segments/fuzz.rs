//! The fuzz entry for the reader of segments.

use raft::eraftpb::{Entry, HardState};

use super::batch;
use super::reader::Reader;
use super::sector::{BLANK, BLOCK_BYTES, BLOCK_SECTORS, Blocks};
use crate::raft_node::Persist;
use crate::store::LogState;

/// Bytes are refused, or yield consecutive entries. They are read as segments, and also as the content
/// of a batch with valid checksums.
pub fn fuzz_log(data: &[u8]) {
    read(data);
    read(Blocks::default().frame(0, data));
}

fn read(sectors: &[u8]) {
    let mut bytes = sectors.to_vec();
    bytes.resize(bytes.len().next_multiple_of(BLOCK_BYTES) + BLOCK_BYTES, BLANK);
    let mut reader = Reader::new(0, BLOCK_SECTORS, 0);
    let read = bytes.chunks(BLOCK_BYTES).try_for_each(|segment| reader.segment(segment.to_vec()));
    let Ok(replay) = read.and_then(|()| reader.finish()) else { return };
    for (entry, index) in replay.entries.iter().rev().zip((0..=replay.state.last).rev()) {
        assert_eq!(entry.index, index);
        assert!(index > replay.state.snapshot);
    }
}

/// The content of a valid batch, to mutate.
pub fn seed_log() -> Vec<u8> {
    let entry = |index| Entry { index, term: 1, data: vec![7; 9].into(), ..Entry::default() };
    let entries = [2, 3, 4, 3].map(entry).into();
    let write = Persist { number: 1, entries, hard_state: HardState::default(), snapshot: None };
    let state = LogState { snapshot: 1, last: 3, ..LogState::default() };
    let mut content = Vec::new();
    batch::encode(0, &state, &[write], &mut content);
    content
}
