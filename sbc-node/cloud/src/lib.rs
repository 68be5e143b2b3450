//! Tells a public cloud which machine holds a floating address, and checks that it obeys.

mod config;
mod http;
mod provider;
pub mod steward;

pub use config::{AwsConfig, CloudConfig, ProviderConfig};
pub use provider::{Address, Failure, Group, IsWanted, Node, Operation, Place, Provider};
