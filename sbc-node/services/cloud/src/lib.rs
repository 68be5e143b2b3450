//! Tells a public cloud which machine holds a floating address, and checks that it obeys.

#[cfg(feature = "full")]
mod aws;
mod config;
mod http;
mod probe;
mod provider;
mod routing;
pub mod steward;

pub use config::{AwsConfig, CloudConfig, ProviderConfig};
pub use provider::{
    Address, Failure, Group, GroupLocation, IsWanted, Node, Notes, Operation, Provider,
};
pub use routing::{Peers, check_return_paths};
