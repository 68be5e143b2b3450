//! The calls that a shard has, for the comparison with the replicated state.

use super::Written;
use crate::call_id::CallId;

/// The answer of [`ShardCore::census`](crate::ShardCore::census).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Census {
    /// The calls that ring, are up, or are suspended for a move.
    pub living: Vec<(CallId, Written)>,
    /// The calls that only wait for their last transactions.
    pub ending: Vec<CallId>,
    /// Whether the shard refuses new calls: see [`Command::Drain`](super::Command::Drain).
    pub is_draining: bool,
}
