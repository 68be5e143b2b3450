//! Applies one entry of the log. The sessions of the proposers make each of its commands apply once and
//! in order.

use std::cmp::Ordering;

use bytes::Bytes;
use prost::Message as _;
use raft::eraftpb::{Entry, EntryType};
use sbc_proto::cluster::v1 as pb;
use sbc_proto::cluster::v1::command::Op;

use super::apply::keeps_owners;
use super::tables::Tables;
use super::{BATCHES, Effect, Writer, batch};
use crate::types::{CommandResult, NodeId, Rejection};

/// The result of one command.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Applied {
    /// The log index of its entry.
    pub(crate) index: u64,
    /// The proposal that the command came from; `None` for entries without a session.
    pub(crate) origin: Option<Origin>,
    /// `None` for a duplicate, a command out of order, and a patch that does not fit. Nothing was done
    /// then, and the proposer must check its session.
    pub(crate) outcome: Option<CommandResult>,
    pub(crate) effects: Vec<Effect>,
}

/// Identifies a proposal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Origin {
    pub(crate) node: NodeId,
    pub(crate) boot: u64,
    pub(crate) seq: u64,
}

/// The log holds an entry that this build cannot read. Going on would make its tables differ from
/// those of the other nodes.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("log entry {index} has format version {version}, this build reads up to {reads}")]
pub(crate) struct UnsupportedVersion {
    pub(crate) index: u64,
    pub(crate) version: u32,
    pub(crate) reads: u32,
}

/// The position of a command in its session.
#[derive(Clone, Copy)]
pub(crate) struct SessionPosition {
    pub(crate) seq: u64,
    /// The command that must have been applied before it.
    pub(crate) prev: u64,
}

impl SessionPosition {
    /// Whether a command that was proposed in `boot` advances `session`, which is a boot and its last
    /// sequence number. False for a duplicate, and for a command whose predecessor was not applied: the
    /// predecessor was lost, and both will be sent again.
    pub(crate) fn is_next(self, boot: u64, session: (u64, u64)) -> bool {
        let (session_boot, session_seq) = session;
        let last = match boot.cmp(&session_boot) {
            Ordering::Less => return false,
            Ordering::Equal => session_seq,
            Ordering::Greater => 0,
        };
        self.seq > last && self.prev <= last
    }
}

/// The version of a log entry; `None` unless it holds a command.
pub(crate) fn format_of_entry(entry: &Entry) -> Option<u32> {
    if entry.get_entry_type() != EntryType::EntryNormal {
        return None;
    }
    pb::Proposal::decode(entry.data.clone()).ok().map(|proposal| proposal.version)
}

/// Whether an entry that is not applied yet may change an owner or a setting. True if that cannot be told.
pub(crate) fn may_change_owners(entry: Bytes) -> bool {
    let Ok(mut proposal) = pb::Proposal::decode(entry) else { return true };
    if take_batch(&mut proposal).is_some() {
        return false;
    }
    !proposal.command.and_then(|command| command.op).as_ref().is_some_and(keeps_owners)
}

/// Takes the batch of an entry. Formats before 8 do not know the field, so their entries have none.
fn take_batch(proposal: &mut pb::Proposal) -> Option<pb::Batch> {
    let has_batches = proposal.version >= BATCHES;
    proposal.batch.take_if(|_| has_batches)
}

impl Tables {
    /// Applies the entry at `index`, and returns the result of each of its commands. An entry that does
    /// not decode is rejected, as the same bytes fail on every node.
    pub(crate) fn apply(
        &mut self,
        index: u64,
        data: Bytes,
    ) -> Result<Vec<Applied>, UnsupportedVersion> {
        let Ok(mut proposal) = pb::Proposal::decode(data) else {
            let outcome = Some(CommandResult::Rejected(Rejection::Malformed));
            return Ok(vec![Applied { index, origin: None, outcome, effects: Vec::new() }]);
        };
        let pb::Proposal { version, node, boot, seq, prev, epoch, .. } = proposal;
        if version > self.reads {
            return Err(UnsupportedVersion { index, version, reads: self.reads });
        }
        let writer = Writer { version, node: NodeId(node), boot, epoch, index };
        let mut position = SessionPosition { seq, prev };
        let Some(batch) = take_batch(&mut proposal) else {
            let op = proposal.command.and_then(|command| command.op).ok_or(Rejection::Unknown);
            return Ok(vec![self.apply_command(writer, position, op)]);
        };
        let apply = |op| {
            let applied = self.apply_command(writer, position, op);
            position = SessionPosition { seq: position.seq.saturating_add(1), prev: position.seq };
            applied
        };
        Ok(batch::unpack(&batch).map(apply).collect())
    }

    fn apply_command(
        &mut self,
        writer: Writer,
        position: SessionPosition,
        mut op: Result<Op, Rejection>,
    ) -> Applied {
        let has_session = writer.node.0 != 0;
        let origin = Origin { node: writer.node, boot: writer.boot, seq: position.seq };
        let mut applied = Applied {
            index: writer.index,
            origin: has_session.then_some(origin),
            outcome: None,
            effects: Vec::new(),
        };
        if has_session && !position.is_next(writer.boot, self.session_of(writer.node)) {
            return applied;
        }
        if let Ok(Op::PatchDialog(patch)) = &op
            && writer.version >= BATCHES
        {
            let Some(write) = self.expand_patch(patch) else {
                applied.effects.push(Effect::PatchMissed);
                return applied;
            };
            op = Ok(Op::PutDialog(write));
        }
        if has_session {
            self.advance_session(origin, &mut applied.effects);
        }
        let keeps_owners = op.as_ref().is_ok_and(keeps_owners);
        let result = op.and_then(|op| self.execute(writer, op, &mut applied.effects));
        debug_assert!(!(keeps_owners && applied.effects.iter().any(Effect::changes_owners)));
        applied.outcome = Some(result.unwrap_or_else(CommandResult::Rejected));
        applied
    }

    fn advance_session(&mut self, origin: Origin, effects: &mut Vec<Effect>) {
        let (boot, _) = self.session_of(origin.node);
        self.set_session(origin.node, origin.boot, origin.seq);
        if origin.boot > boot && boot != 0 {
            // The process started again, so its earlier connections are gone.
            self.void_flows(origin.node, origin.boot, effects);
        }
    }
}
