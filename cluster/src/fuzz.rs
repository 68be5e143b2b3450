//! Entry points for fuzzing input from peers and from the disk. They take bytes, and panic if a
//! property does not hold.
//!
//! Used by `tests/fuzz.rs` (seeded mutations, on stable Rust) and by the libFuzzer targets in
//! `sbc-node/fuzz`, not by the product.

use bytes::Bytes;
use prost::Message as _;
use protobuf::Message as _;
use raft::eraftpb::Message;
use sbc_proto::cluster::v1 as pb;
use sbc_proto::cluster::v1::command::Op;

use crate::channel::content;
use crate::state::batch::Packer;
use crate::state::patch::Base;
use crate::state::{FORMAT_VERSION, Node, Position, Tables};
pub use crate::store::{fuzz_log, seed_log};
use crate::types::NodeId;

fn tables() -> Tables {
    let member = |n: u64| {
        let node = Node::founder(format!("n{n}"), format!("192.0.2.{n}:7000"), FORMAT_VERSION);
        (NodeId(n), node)
    };
    Tables::genesis(b"fuzz", &[member(1), member(2), member(3)])
}

/// A frame of a peer is either decoded or refused, and so is each Raft message in it.
pub fn fuzz_frame(data: &[u8]) {
    let Ok(frame) = pb::PeerFrame::decode(data) else { return };
    let again = pb::PeerFrame::decode(frame.encode_to_vec().as_slice());
    assert_eq!(again.as_ref(), Ok(&frame), "what was decoded is written back");
    if let Ok(content::Content::Raft(messages)) = content::parse(frame) {
        for bytes in messages {
            let mut message = Message::default();
            if message.merge_from_bytes(&bytes).is_ok() {
                assert!(message.write_to_bytes().is_ok());
            }
        }
    }
}

/// Log entries, each preceded by a byte with its length. Whatever they hold, two nodes end up with
/// the same tables, also if one of them goes through a snapshot.
pub fn fuzz_entries(data: &[u8]) {
    let (mut one, mut other) = (tables(), tables());
    let mut rest = data;
    let mut index = 1;
    while let Some((&length, tail)) = rest.split_first() {
        let (entry, tail) = tail.split_at(usize::from(length).min(tail.len()));
        rest = tail;
        index += 1;
        let entry = Bytes::copy_from_slice(entry);
        assert_eq!(one.apply(index, entry.clone()), other.apply(index, entry));
    }
    assert_eq!(one.digest(), other.digest());
    let (again, _) =
        Tables::restore(&mut written(&one).as_slice(), FORMAT_VERSION.max(one.format()))
            .expect("our own snapshot is read");
    assert_eq!(again.digest(), one.digest());
}

/// A snapshot is refused, or is the same after it is written again.
pub fn fuzz_snapshot(data: &[u8]) {
    if let Ok((tables, _)) = Tables::restore(&mut &*data, FORMAT_VERSION) {
        let reads = FORMAT_VERSION.max(tables.format());
        let (again, _) = Tables::restore(&mut written(&tables).as_slice(), reads)
            .expect("our own snapshot is read");
        assert_eq!(again.digest(), tables.digest());
    }
}

fn written(tables: &Tables) -> Vec<u8> {
    let mut bytes = Vec::new();
    let position = Position::genesis(&[NodeId(1)]);
    tables.freeze().write(&position, &mut bytes).expect("memory takes it");
    bytes
}

/// A valid snapshot to mutate.
pub fn seed_snapshot() -> Vec<u8> {
    written(&tables())
}

/// A valid batch to mutate: a dialog, a patch of it, and its delete.
pub fn seed_batch() -> pb::Batch {
    let id = Bytes::from_static(&[8; 16]);
    let value = |last: u8| Bytes::from_iter((0..40).chain([last]));
    let first = pb::PutDialog { id: id.clone(), group: 0, lookups: vec![5], value: value(1) };
    let patch = Base::of_write(&first).patch(&pb::PutDialog { value: value(2), ..first.clone() });
    let ops = [
        Some(Op::PutDialog(first)),
        patch.map(Op::PatchDialog),
        Some(Op::DeleteDialog(pb::DeleteDialog { id })),
    ];
    let mut packer = Packer::default();
    ops.into_iter().for_each(|op| packer.add(&pb::Command { op }));
    packer.finish()
}
