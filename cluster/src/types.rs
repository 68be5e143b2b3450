//! Ids of nodes, keys, tables and results of commands. Values only, without behaviour.

use std::fmt;

/// Id of a member of the cluster. The log assigns it once and never again: a node that lost its
/// disk comes back with a new one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Default)]
pub struct NodeId(pub u64);

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// Identifies a dialog: a 128-bit hash or random number chosen by the caller.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct DialogKey(pub [u8; 16]);

/// Identifies an address of record: a 128-bit hash chosen by the caller.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct AorKey(pub [u8; 16]);

impl fmt::Debug for DialogKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", u128::from_be_bytes(self.0))
    }
}

impl fmt::Debug for AorKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", u128::from_be_bytes(self.0))
    }
}

/// The replicated tables.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Table {
    Dialogs,
    Bindings,
    Bans,
    Nodes,
    Addresses,
    Settings,
    Counts,
    Tokens,
    Items,
    Versions,
}

/// The result of a committed command, the same on every node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommandResult {
    /// Applied. `changed` is false if there was nothing to change, such as a delete of a missing
    /// row. The node whose delete changed something owns the end of the call, and writes its CDR.
    Done { changed: bool },
    /// Applied: the id assigned to a new node.
    Node(NodeId),
    /// Not applied.
    Rejected(Rejection),
}

impl CommandResult {
    pub fn is_applied(self) -> bool {
        match self {
            CommandResult::Done { .. } | CommandResult::Node(_) => true,
            CommandResult::Rejected(_) => false,
        }
    }
}

/// The reason why a committed command was not applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Rejection {
    /// The writer does not own the record: it was declared down, or the dialog went to another
    /// node.
    #[error("the writer does not own the record any more")]
    Fenced,
    /// The table has reached its limit.
    #[error("the table is full")]
    Full,
    /// A key of the wrong size, a value or a list beyond its limit.
    #[error("the command is malformed")]
    Malformed,
    /// The operation does not exist in the format version that the entry names, so it was written
    /// wrongly.
    #[error("the operation is not known to this release")]
    Unknown,
    /// The node reads only formats older than the one that the cluster writes.
    #[error("the cluster writes a later format than this release reads")]
    Format,
    /// The last voter cannot be removed.
    #[error("the last voter cannot be removed: the log would be lost")]
    Last,
    /// The named node, address or group does not exist.
    #[error("no such record")]
    NotFound,
    /// The join token is unknown, used or expired.
    #[error("the token is not valid")]
    Token,
    /// The request contradicts the present state (an address that is moving, a node in another
    /// state).
    #[error("the command conflicts with the present state")]
    Conflict,
    /// An earlier change of the operator's part of the configuration waits for its confirmation.
    #[error("a change of the configuration waits for its confirmation")]
    Unconfirmed,
}

/// The kind of change to a binding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BindingChange {
    /// Written, new or again.
    Put,
    /// Deleted by a command.
    Deleted,
    /// Expired by the cluster's clock.
    Expired,
    /// Reachable only by a connection of a process that is gone.
    Void,
}
