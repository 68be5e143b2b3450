//! Replicated state of an SBC cluster. Every node has the state of all calls, so that another node
//! can carry on the calls of one that dies.
//!
//! [`Cluster::start`] returns a [`Handle`]. It takes commands and returns once they are committed,
//! reads the tables, and reports events to act upon. A cluster of one needs no network and no
//! option. The crate knows nothing of SIP: it replicates records.
//!
//! ```text
//! types, command, event, config   ids and results, writes, notifications, settings
//! state/     the tables, and how a log entry changes them: a pure function of the log
//! raft_node/ one Raft node, sans-IO: sessions, lease, a leader's duties
//! store/     log, snapshots and identity on disk
//! mailbox    the queues by which other threads reach the driver
//! channel/   gRPC streams between nodes with mutual TLS, joining, certificates
//! driver     the thread that owns the core
//! handle     the interface to the rest of the node
//! simulated/ a node without threads or I/O, for simulations of whole nodes
//! ```

mod backlog;
mod channel;
mod clock;
mod cluster;
mod command;
mod condition;
mod config;
mod driver;
mod error;
mod event;
#[doc(hidden)]
pub mod fuzz;
mod handle;
mod identity;
mod join_key;
mod mailbox;
mod member_status;
mod priority;
mod raft_node;
mod recover;
mod seal;
#[cfg(test)]
mod sim;
#[doc(hidden)]
pub mod simulated;
mod state;
mod store;
mod time_of_day;
mod timer;
mod types;
pub mod waiting;

pub use backlog::{Backlog, BacklogMeter};
pub use channel::{Caller, Connection, PeerStatus, RelayError};
pub use cluster::Cluster;
pub use command::Command;
pub use condition::{Admission, Condition, Impairment, Impairments};
pub use config::{Config, Discovery, Etcd, Limits, Origin, Timing};
pub use error::{CertificateFault, DiskFault, StartError};
pub use event::Event;
pub use handle::{Events, Handle, JoinTokenError, Relayed, Signals, Status};
pub use join_key::JoinKey;
pub use priority::{lower_priority, raise_priority};
pub use raft_node::{Committed, Counters, ProposeError, RaftNodeStatus};
pub use recover::{RecoverableState, inspect, recover};
pub use seal::SealError;
#[doc(hidden)]
pub use state::TestTables;
pub use state::{
    Address, AddressList, BATCHES, Ban, BanKey, Binding, BindingKey, BindingRows, Change,
    ChangeCursor, Content, Correction, Dialog, FILES_MAX, FORMAT_VERSION, ITEMS, Item, ItemKey,
    ItemRows, Manifest, Next, Node, NodeState, OperatorPart, Outages, PART_BYTES, PATH_BYTES_MAX,
    ROWS_BYTES_MAX, ROWS_MAX, RowWrite, SnapshotError, Tables, Unconfirmed, VERSION_BYTES_MAX,
    VERSIONS, Version, Versions,
};
pub use store::{CONFIGURATION_COPY, Damage, REMOVED, StoreError, log_bytes};
pub use time_of_day::{Clock, TimeOfDay};
pub use timer::Timer;
pub use types::{AorKey, BindingChange, CommandResult, DialogKey, NodeId, Rejection, Table};
