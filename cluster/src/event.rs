//! Events that the cluster reports to the node it runs in, in the order of the log. They are facts;
//! the edge decides what to do about them.

use crate::state::{BanKey, Binding, BindingKey};
use crate::types::{BindingChange, DialogKey, NodeId, Table};

/// Something changed that the edge may have to act upon.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// Floating addresses to add and announce, or to remove, at once. After a removal that a move
    /// asked for, write [`Command::release_addresses`](crate::Command::release_addresses) with the
    /// number of that request.
    OwnedAddresses {
        add: Vec<String>,
        remove: Vec<String>,
    },
    /// This node must adopt these dialogs. After a restart `from` is its own id.
    AdoptDialogs {
        from: NodeId,
        dialogs: Vec<DialogKey>,
    },
    /// This node no longer owns these dialogs. Drop them without a message to the endpoints.
    DialogsLost {
        to: NodeId,
        dialogs: Vec<DialogKey>,
    },
    /// `None` while there is no leader.
    LeaderChanged {
        leader: Option<NodeId>,
        term: u64,
    },
    /// The lease ran out, as no majority confirms this node. Its floating addresses must go;
    /// `on-quorum-loss` decides about calls.
    QuorumLost,
    QuorumRegained,
    /// Nodes or addresses changed.
    TableChanged(Table),
    SettingChanged(String),
    /// Reported by [`Handle::changes`](crate::Handle::changes) only.
    BanChanged {
        key: BanKey,
        added: bool,
    },
    /// Reported by [`Handle::changes`](crate::Handle::changes) only.
    BindingChanged {
        key: BindingKey,
        change: BindingChange,
        /// The deleted row.
        last: Option<Binding>,
    },
    /// The process of another node has just died, as its guardian reports.
    Died(NodeId),
    /// Raft voters or learners changed.
    MembersChanged,
    /// A snapshot or a log that was opened again replaced the tables, or events were missed. Read the tables again.
    Reloaded,
    /// This node must move its calls away: write what is not written yet, drop the floating
    /// addresses, then write [`Command::hand_over`](crate::Command::hand_over) with `drain`, which
    /// identifies this drain.
    DrainRequested {
        drain: u64,
    },
    /// This node is no longer a member, according to its own tables or to those of a peer.
    Removed,
    /// The node's part in the cluster has ended: it has no lease any more. The reason is for the log.
    Stopped {
        reason: String,
    },
}
