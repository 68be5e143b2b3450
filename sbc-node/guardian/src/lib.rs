//! The guardian: a small child process that outlives a cluster node by a moment. When the node dies,
//! it removes the floating addresses and then reports the death to the other members, which take over
//! without waiting for the hand-over delay.
//!
//! | file | |
//! |---|---|
//! | `keeper.rs` | in the node: starts the guardian, replaces it, and keeps its commands up to date |
//! | `commands.rs` | the messages from the node to its guardian |
//! | `watch.rs` | the guardian's process |
//! | `vitals.rs` | the proof that the node is dead |
//! | `mandate.rs` | keeps a guardian away from the addresses of the node's next run |
//! | `init.rs` | the first process of a container, whose end would kill the guardian too |

mod commands;
pub mod init;
mod keeper;
mod mandate;
mod vitals;
mod watch;

pub use keeper::Cover;
pub use keeper::{Guardian, Ward};
pub use watch::watch;
