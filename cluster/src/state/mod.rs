//! The replicated state machine: the tables, and how a log entry changes them. It is a pure
//! function of the log, so that every node has the same tables at the same index
//! ([`Tables::digest`] compares them). It uses no clock and no network, and knows nothing of SIP.
//!
//! - `tables.rs`: the rows, their digest and indexes
//! - `record.rs`: the types of the rows
//! - `entry.rs`: a log entry, and the sessions by which its commands apply once and in order
//! - `batch.rs`: many commands in one entry
//! - `patch.rs`: a write of a dialog as its difference from the row
//! - `apply.rs`: commands for dialogs, bindings, bans, counts, settings and tokens
//! - `items.rs`: commands for items, and how they are found
//! - `outages.rs`: the gaps in the cluster's clock
//! - `versions/`: the versions of the configuration, their contents, and their commands
//! - `ownership.rs`: nodes, addresses, and the hand-over of dialogs
//! - `eligibility.rs`: the drains that follow from the conditions of the nodes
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
pub(crate) mod batch;
mod changes;
mod cow;
mod digest;
mod eligibility;
mod entry;
mod items;
mod lookups;
mod outages;
mod ownership;
mod packed;
pub(crate) mod patch;
mod record;
mod recover;
mod snapshot;
mod tables;
mod test_tables;
#[cfg(test)]
mod tests;
mod versions;

pub use address_lists::AddressList;
pub use changes::ChangeCursor;
pub(crate) use digest::Hasher;
#[cfg(test)]
pub(crate) use digest::spread;
pub(crate) use eligibility::{Conditions, is_drain_mark};
pub(crate) use entry::{
    Applied, Origin, SessionPosition, UnsupportedVersion, format_of_entry, may_change_owners,
};
pub use items::{ItemRows, ROWS_BYTES_MAX, ROWS_MAX, RowWrite};
pub(crate) use outages::{CLOCK_EVERY_MS, GAP_MIN_MS, SAME_WITHIN_MS, offset_of};
pub use outages::{Correction, Outages};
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

use crate::types::{BindingChange, DialogKey, NodeId, Table};

/// The highest version of commands and snapshots that this build reads. It writes the highest one
/// that every member reads ([`Tables::format`]).
///
/// - 3: the format of the first release ([`OLDEST_FORMAT`]).
/// - 4: members have common keys for sealed values ([`SEALED`]).
/// - 5: there are items ([`ITEMS`]).
/// - 6: there are versions of the configuration ([`VERSIONS`]).
/// - 7: each member's log is in segments ([`SEGMENTS`]).
/// - 8: an entry has many commands, and a dialog is changed by a patch ([`BATCHES`]).
/// - 9: a member may be a witness ([`WITNESSES`]).
pub const FORMAT_VERSION: u32 = 9;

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

/// First version with batches and patches. Its members also read CDRs that share an item.
pub const BATCHES: u32 = 8;

/// First version in which no member gives calls or addresses to a witness.
pub(crate) const WITNESSES: u32 = 9;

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
    /// A patch does not fit its row, so its proposer must send the whole value.
    PatchMissed,
}

impl Effect {
    /// Whether calls or addresses changed hands, or a node its state.
    pub(crate) fn changes_owners(&self) -> bool {
        matches!(self, Effect::Moved { .. } | Effect::Addresses | Effect::Nodes)
    }
}

/// Origin of a command: the node that wrote it, the format version, and the position in the log.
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
