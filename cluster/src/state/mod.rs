//! The replicated state machine: the tables, and how a log entry changes them. It is a pure
//! function of the log, so that every node has the same tables at the same index
//! ([`Tables::digest`] compares them). It uses no clock and no network, and knows nothing of SIP.
//!
//! - `tables.rs`: the rows, their digest and indexes
//! - `record.rs`: the types of the rows
//! - `apply.rs`: commands for dialogs, bindings, bans, counts, settings and tokens
//! - `items.rs`: commands for items, and how they are found
//! - `versions/`: the versions of the configuration, their contents, and their commands
//! - `ownership.rs`: nodes, addresses, and the hand-over of dialogs
//! - `balance.rs`: the intended and the predicted placement of address groups
//! - `address_lists.rs`: the floating addresses that each member is configured with
//! - `snapshot.rs`: the file form of the tables
//! - `changes.rs`: recent changes of dialogs and items
//! - `cow.rs`: the copy-on-write map that the large tables use
//! - `lookups.rs`: the index by which a request finds its dialog
//! - `packed.rs`: compact storage for the rarely used part of a row
//! - `digest.rs`: fingerprints of rows
//! - `recover.rs`: recovery as a cluster of one
//! - `test_tables.rs`: tables without Raft, for tests

mod address_lists;
mod apply;
mod balance;
mod changes;
mod cow;
mod digest;
mod items;
mod lookups;
mod ownership;
mod packed;
mod record;
mod recover;
mod snapshot;
mod tables;
mod test_tables;
#[cfg(test)]
mod tests;
mod versions;

use bytes::Bytes;
use prost::Message as _;
use raft::eraftpb::{Entry, EntryType};
use sbc_proto::cluster::v1 as pb;

pub use address_lists::AddressList;
pub use changes::ChangePlace;
pub(crate) use digest::Hasher;
#[cfg(test)]
pub(crate) use digest::spread;
pub use items::{ItemRows, ROWS_BYTES_MAX, ROWS_MAX, RowWrite};
pub(crate) use record::node_id;
pub use record::{
    Address, Ban, BanKey, Binding, BindingKey, Dialog, Item, ItemKey, Next, Node, NodeState,
};
pub use snapshot::SnapshotError;
pub(crate) use snapshot::{Frozen, Position, check_frames};
pub use tables::{BindingRows, Tables};
pub use test_tables::TestTables;
pub use versions::{
    Change, Content, FILES_MAX, Manifest, OperatorPart, PART_BYTES, PATH_BYTES_MAX, Unconfirmed,
    VERSION_BYTES_MAX, Version, Versions,
};

use crate::types::{BindingChange, CommandResult, DialogKey, NodeId, Rejection, Table};

/// The highest version of commands and snapshots that this build reads. It writes the highest one
/// that every member reads ([`Tables::format`]).
///
/// - 3: the format of the first release ([`OLDEST_FORMAT`]).
/// - 4: members have common keys for sealed values ([`SEALED`]).
/// - 5: there are items ([`ITEMS`]).
/// - 6: there are versions of the configuration ([`VERSIONS`]).
/// - 7: each member's log is in segments ([`SEGMENTS`]).
pub const FORMAT_VERSION: u32 = 7;

/// The lowest version that a member or a snapshot may have. No release wrote an earlier one.
pub(crate) const OLDEST_FORMAT: u32 = 3;

/// First version in which every member can open sealed values.
pub(crate) const SEALED: u32 = 4;

/// First version with items: subscriptions, shared users and other small records.
pub const ITEMS: u32 = 5;

/// First version with versions of the configuration, and with writes of several items at once.
pub const VERSIONS: u32 = 6;

/// First version in which no member can go back to a release that reads only `log.redb`.
pub(crate) const SEGMENTS: u32 = 7;

/// The version of a log entry; `None` unless it holds a command.
pub(crate) fn format_of_entry(entry: &Entry) -> Option<u32> {
    if entry.get_entry_type() != EntryType::EntryNormal {
        return None;
    }
    pb::Proposal::decode(entry.data.clone()).ok().map(|proposal| proposal.version)
}

/// A change that other parts of the node may have to act upon.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    /// These dialogs went from one node to another.
    Moved {
        from: NodeId,
        to: NodeId,
        dialogs: Vec<DialogKey>,
    },
    /// Holders of addresses changed.
    Addresses,
    /// A node was added, removed, or changed its state.
    Nodes,
    /// Another version of the configuration is in force, or it was confirmed.
    Versions,
    Setting(String),
    Ban {
        key: BanKey,
        added: bool,
    },
    Binding {
        key: BindingKey,
        change: BindingChange,
        /// The deleted row.
        last: Option<Binding>,
    },
}

impl Effect {
    /// Whether calls or addresses changed hands, or a node its state.
    pub(crate) fn changes_owners(&self) -> bool {
        matches!(self, Effect::Moved { .. } | Effect::Addresses | Effect::Nodes)
    }
}

/// Whether an entry that is not applied yet may change an owner or a setting. True if that cannot be told.
pub(crate) fn may_change_owners(entry: Bytes) -> bool {
    let op = pb::Proposal::decode(entry).ok().and_then(|proposal| proposal.command?.op);
    !op.as_ref().is_some_and(apply::keeps_owners)
}

/// The result of one entry.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Applied {
    /// The proposal that the entry came from; `None` for entries without a session.
    pub(crate) origin: Option<Origin>,
    /// `None` if the entry was a duplicate or out of order. Nothing was done then, and the proposer
    /// must check its session.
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

impl Tables {
    /// Applies the entry at `index`. An entry that does not decode is rejected, as the same bytes
    /// fail on every node.
    pub(crate) fn apply(&mut self, index: u64, data: Bytes) -> Result<Applied, UnsupportedVersion> {
        let mut applied = Applied {
            origin: None,
            outcome: Some(CommandResult::Rejected(Rejection::Malformed)),
            effects: Vec::new(),
        };
        let Ok(proposal) = pb::Proposal::decode(data) else {
            return Ok(applied);
        };
        let reads = self.reads;
        if proposal.version > reads {
            return Err(UnsupportedVersion { index, version: proposal.version, reads });
        }
        if proposal.node != 0 {
            applied.origin = Some(Origin {
                node: NodeId(proposal.node),
                boot: proposal.boot,
                seq: proposal.seq,
            });
            if !self.admit(&proposal, &mut applied.effects) {
                applied.outcome = None;
                return Ok(applied);
            }
        }
        let writer = Writer {
            version: proposal.version,
            node: NodeId(proposal.node),
            boot: proposal.boot,
            epoch: proposal.epoch,
            index,
        };
        let op = proposal.command.and_then(|command| command.op);
        let keeps_owners = op.as_ref().is_some_and(apply::keeps_owners);
        let result = match op {
            Some(op) => self.execute(writer, op, &mut applied.effects),
            None => Err(Rejection::Unknown),
        };
        debug_assert!(!(keeps_owners && applied.effects.iter().any(Effect::changes_owners)));
        applied.outcome = Some(result.unwrap_or_else(CommandResult::Rejected));
        Ok(applied)
    }

    /// Advances a session by one proposal. False for a duplicate, and for a proposal whose
    /// predecessor was not applied: the predecessor was lost, and both will be sent again.
    fn admit(&mut self, proposal: &pb::Proposal, effects: &mut Vec<Effect>) -> bool {
        let node = NodeId(proposal.node);
        let (boot, seq) = self.session(node).unwrap_or((0, 0));
        let last = match proposal.boot.cmp(&boot) {
            std::cmp::Ordering::Less => return false,
            std::cmp::Ordering::Equal => seq,
            std::cmp::Ordering::Greater => 0,
        };
        if proposal.seq <= last || proposal.prev > last {
            return false;
        }
        self.set_session(node, proposal.boot, proposal.seq);
        if proposal.boot > boot && boot != 0 {
            // The process started again, so its earlier connections are gone.
            self.void_flows(node, proposal.boot, effects);
        }
        true
    }
}

/// Origin of a command: the node that wrote it, the format version, and the place in the log.
#[derive(Clone, Copy)]
struct Writer {
    version: u32,
    node: NodeId,
    boot: u64,
    epoch: u64,
    index: u64,
}

impl Table {
    /// The most rows that a table may have. Further ones are rejected as [`Full`](Rejection::Full),
    /// except that a version replaces the oldest.
    /// All nodes must agree on these limits, so they are part of the format.
    pub(crate) fn rows_max(self) -> usize {
        match self {
            Table::Dialogs => 1_000_000,
            Table::Bindings => 4_000_000,
            Table::Bans => 500_000,
            Table::Nodes => 64,
            Table::Addresses => 1_024,
            Table::Settings => 65_536,
            Table::Counts => 262_144,
            Table::Tokens => 1_024,
            Table::Items => 4_000_000,
            Table::Versions => 100,
        }
    }
}
