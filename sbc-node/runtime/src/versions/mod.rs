//! The node's part in a configuration that the cluster keeps (`configuration = "cluster"`).
//!
//! ```text
//! start      chooses the configuration with which a node starts
//! file       reads the node's file for a reload, and refuses changes of its shared sections
//! file_edit  with `apply-edits`, recognises such a change instead
//! follower   prepares and applies versions, and seeds the first
//! own_copy   the last good version on the node's disk
//! queue      the changes that wait for `change` in `sbc-admin`, which carries them out
//! ```

mod file;
pub(crate) mod file_edit;
mod follower;
mod own_copy;
pub mod queue;
pub mod start;

pub(crate) use file::EditedSections;
pub use follower::{Follower, Trial};
