//! The components of a running node, and how a new configuration reaches them. No SIP passes through here.
//!
//! ```text
//! assembly     makes the components, and starts them
//! context      management's view of a node
//! monitor      alarms and load; `alarms` collects the reports
//! reload       a new configuration from the file; `versions` from the cluster
//! prepare      builds and activates it
//! …            the other components, one module each
//! in_force     the configuration in force; `sources` has the texts that it was loaded from
//! ports        the way from the shards to the components
//! component    the trait
//! ```

mod adapters;
mod agreement;
mod alarms;
pub mod assembly;
pub mod audit;
pub mod bots;
mod cdr_search;
mod certificates;
mod component;
mod context;
pub mod fence;
pub mod guard;
pub mod history;
mod in_force;
mod interfaces;
pub mod media;
mod member_requests;
pub mod membership;
pub mod monitor;
pub mod numbers;
mod peers;
pub mod ports;
mod prepare;
pub mod queues;
pub mod recordings;
mod reload;
pub mod replication;
mod resources;
mod room;
pub mod sources;
mod standby;
pub mod switches;
pub mod users;
pub mod versions;

pub use component::{Activation, Component};
pub use context::{Context, NodeState, Parts};
pub use in_force::Running;
pub use users::{ChangedByUser, UserChange, UsersError};
