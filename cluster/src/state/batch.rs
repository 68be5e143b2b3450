//! Many commands in one log entry. Raft, the disk and the links then pay once for all of them, and the
//! records of different calls, which are much alike, are compressed together.

use bytes::Bytes;
use prost::Message as _;
use sbc_proto::cluster::v1 as pb;
use sbc_proto::cluster::v1::command::Op;

use super::apply::keeps_owners;
use crate::types::Rejection;

/// The most commands of a batch. No lease is renewed while an entry is applied.
const COMMANDS_MAX: u32 = 64;
/// A batch of this size takes no further command. LZ4 looks no further back.
const FULL_BYTES: usize = 64 * 1024;
/// The most bytes that a batch may expand to: more than a full one with the largest command.
const SIZE_MAX: usize = 512 * 1024;

/// Whether a command may be part of a batch.
pub(crate) fn takes(command: &pb::Command) -> bool {
    command.op.as_ref().is_some_and(keeps_owners)
}

/// The number of commands in an entry.
pub(crate) fn commands_in(entry: Bytes) -> usize {
    let batch = pb::Proposal::decode(entry).ok().and_then(|proposal| proposal.batch);
    batch.map_or(1, |batch| batch.count.min(COMMANDS_MAX) as usize)
}

/// Collects the commands of a batch.
#[derive(Default)]
pub(crate) struct Packer {
    count: u32,
    commands: Vec<u8>,
}

impl Packer {
    pub(crate) fn is_full(&self) -> bool {
        self.count >= COMMANDS_MAX || self.commands.len() >= FULL_BYTES
    }

    pub(crate) fn add(&mut self, command: &pb::Command) {
        let written = command.encode_length_delimited(&mut self.commands);
        debug_assert!(written.is_ok(), "a vector grows");
        self.count += 1;
    }

    /// Returns the batch, and begins the next one.
    pub(crate) fn finish(&mut self) -> pb::Batch {
        let batch = pb::Batch {
            count: std::mem::take(&mut self.count),
            size: u32::try_from(self.commands.len()).unwrap_or(u32::MAX),
            commands: lz4_flex::block::compress(&self.commands).into(),
        };
        self.commands.clear();
        batch
    }
}

/// The commands of a batch. One that cannot be read still has its position, so that its session goes on.
pub(super) fn unpack(batch: &pb::Batch) -> impl Iterator<Item = Result<Op, Rejection>> + use<> {
    let size = (batch.size as usize).min(SIZE_MAX);
    let commands = lz4_flex::block::decompress(&batch.commands, size);
    let mut rest = Bytes::from(commands.unwrap_or_default());
    (0..batch.count.min(COMMANDS_MAX)).map(move |_| {
        let Ok(command) = pb::Command::decode_length_delimited(&mut rest) else {
            rest.clear();
            return Err(Rejection::Malformed);
        };
        command.op.filter(keeps_owners).ok_or(Rejection::Unknown)
    })
}
