//! A CDR from the end of its call to the files, their copies and the billing systems.
//!
//! ```text
//! shard ─▶ pending ─▶ ended (in a cluster) ─▶ writer ─▶ files ─▶ sinks, copies, export
//! ```
//!
//! Each file has a copy on another node, and an export reads them all.
//! Nodes only list their files and let others read them (`archive.rs`, `survey.rs`). From these lists
//! each node decides by itself which copies it needs (`plan.rs`, `copier.rs`), so no position has to be
//! stored, and a node with an empty disk needs no special case. Each node also
//! checks its files for damage (`scrub.rs`), and mends them from the others (`mending.rs`).

mod archive;
mod config;
mod copier;
mod damage;
pub mod ended;
mod export;
mod files;
mod journal;
pub mod json;
mod mending;
pub mod pending;
mod plan;
mod record;
pub mod room;
mod scrub;
pub mod sinks;
mod survey;
#[cfg(test)]
mod test_node;
#[cfg(test)]
mod tests;
mod unfinished;
pub mod writer;

pub use self::archive::Archive;
pub use self::config::CdrConfig;
pub use self::copier::Copier;
pub use self::export::{export, serve_searches};
pub use self::scrub::scrub;
