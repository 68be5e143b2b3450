//! The archive of `sbcctl support`: the state of a cluster for a bug report, without secrets and
//! with pseudonyms in place of numbers and names.
//!
//! ```text
//! collect.rs    asks the members, by the methods that earlier releases have too
//! machine.rs    describes the machine: kernel, devices, firewall, data directories
//! saved.rs      the files that outlast the process: its last log, and the key of the pseudonyms
//! evidence.rs   all that was collected, still with its secrets and personal data
//! render.rs     the only way from the evidence to the files of the archive
//! scrub/        removes secrets and personal data from text, JSON and SIP messages
//! settings/     does the same for a configuration, also one that does not parse
//! archive.rs    packs the files
//! ```
//!
//! A running node builds the archive, because it has the channels to the other members and the cluster's
//! key. If no node answers, `sbcctl` lets `sbc-node` build the archive from the files on the machine.

mod archive;
pub mod collect;
pub mod evidence;
pub mod machine;
mod render;
pub mod saved;
mod scrub;
mod settings;

pub use archive::{Privacy, build};
pub use scrub::secrets::Secrets;
pub use settings::{learn_secrets, read_settings};
