//! One running node: its components, and how a new configuration reaches them.
//!
//! `context.rs` is management's view of a node, `prepare.rs` applies a new configuration and
//! `interfaces.rs` opens and closes listeners for it. `replication.rs` is the node's part in a
//! cluster, and `versions/` follows the configuration that a cluster keeps. No SIP passes through here.

pub(crate) mod acme;
mod agreement;
mod alarms;
pub(crate) mod audit;
pub mod cdr_search;
mod certificates;
mod context;
pub(crate) mod fence;
mod interfaces;
pub(crate) mod media;
mod member_requests;
pub(crate) mod membership;
mod monitor;
pub(crate) mod numbers;
mod owners;
mod peers;
mod prepare;
pub(crate) mod recordings;
mod reload;
mod reload_cluster;
pub mod replication;
mod resources;
pub(crate) mod room;
#[cfg(feature = "full")]
pub(crate) mod snmp;
pub(crate) mod standby;
mod switches;
mod user_settings;
mod user_tables;
pub(crate) mod users;
pub(crate) mod versions;

pub(crate) use context::Components;
pub use context::{Context, NodeState};
pub(crate) use monitor::Monitor;
pub use prepare::{Made, core_config};
pub use reload::Running;
pub use user_settings::ChangedByUser;
pub use users::UsersError;
