//! The components of a running node, and how a new configuration reaches them. No SIP passes through here.
//!
//! ```text
//! context      management's view of a node
//! monitor      alarms and load; `alarms` collects the reports
//! reload       a new configuration from the file; `versions` from the cluster
//! prepare      builds and activates it
//! …            the other subsystems, one module each
//! in_force     the configuration in force; `sources` has the texts that it was loaded from
//! assembly     a node while its subsystems are added
//! driver       the loop that runs a machine without I/O; `timers` keeps a machine's deadlines
//! ports        the path from the shards to the components
//! component    the trait
//! ```

mod adapters;
pub mod agreement;
mod alarms;
mod assembly;
pub mod audit;
pub mod bots;
mod caller_identity;
pub mod captures;
pub mod cdr_search;
pub mod cdrs;
pub mod certificates;
mod component;
pub mod connections;
mod context;
pub mod driver;
pub mod fence;
pub mod guard;
pub mod history;
mod in_force;
pub mod interfaces;
pub mod lines;
pub mod media;
mod member_requests;
pub mod membership;
pub mod missing;
pub mod monitor;
pub mod names;
pub mod notifications;
pub mod numbers;
mod peers;
pub mod ports;
pub mod prepare;
mod proxy_key;
pub mod queues;
pub mod recordings;
pub mod reload;
pub mod replay;
pub mod replication;
mod resources;
pub mod room;
pub mod route_check;
pub mod services;
pub mod sources;
pub mod standby;
pub mod switches;
pub mod text_credit;
pub mod texts;
pub mod timers;
pub mod trunk_series;
pub mod users;
pub mod versions;

pub use assembly::Assembly;
pub use component::{Activation, Component};
pub use context::{Context, NodeState};
pub use in_force::{InForce, Running};
pub use users::{UserChange, UsersError};
