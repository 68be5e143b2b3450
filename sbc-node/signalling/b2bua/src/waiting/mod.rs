//! Requests that wait for an answer from another shard, node or system, and then go on.

pub(crate) mod cancel;
pub mod dialog_lookup;
pub(crate) mod held;
pub(crate) mod replaces;
pub(crate) mod ringing;
pub mod user_lookup;
