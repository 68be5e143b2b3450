//! Errors at the start of a node.

use crate::store::StoreError;

/// The reason why a node does not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("cluster configuration: {0}")]
    Config(String),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("cluster: {0}")]
    RaftNode(String),
    #[error("cluster: {0}")]
    Io(#[from] std::io::Error),
    #[error("certificates: {0}")]
    Pki(String),
    #[error("joining the cluster: {0}")]
    Join(String),
    /// The data directory is a copy, and the original runs.
    #[error("{0}")]
    Copy(String),
}
