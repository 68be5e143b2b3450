//! Values in Redis: the settings, which every build has. `client.rs` asks the servers.

#[cfg(feature = "full")]
mod client;
#[cfg(feature = "full")]
mod connection;
#[cfg(feature = "full")]
mod sentinels;
#[cfg(feature = "full")]
mod server;

use std::path::PathBuf;

use sbc_base::secret::Secret;

#[cfg(not(feature = "full"))]
pub(super) use super::missing::Missing as Redis;
#[cfg(not(feature = "full"))]
pub use super::missing::check;
#[cfg(feature = "full")]
pub(super) use client::Redis;
#[cfg(feature = "full")]
pub use client::check;

/// The addresses and settings of Redis; values only.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RedisConfig {
    /// One server, members of a Cluster, or sentinels.
    pub servers: Vec<Secret>,
    /// The name by which the sentinels know the master; `None` without sentinels.
    pub master: Option<String>,
    /// CA certificates for `rediss`; `None` for the system's.
    pub ca: Option<PathBuf>,
}
