//! A configuration that the cluster keeps. A node reads it from three documents:
//!
//! ```text
//! the node's file         its machine's part (machine.rs); shared sections in it are ignored
//! the shared document     the operator's part, with the files that travel in a version
//! the provisioned text    trunks and groups of the API (provisioned.rs)
//! ```

pub mod entries;
pub(crate) mod files;
pub(crate) mod join;
mod secrets;
mod split;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;

use crate::{Config, Problem, Surroundings, convert, on_this_machine};
pub use secrets::{with_secrets, without_secrets};
pub use split::{Split, deck_names, relocate, shared_changes, split};

/// The contents of one version.
#[derive(Clone, Copy)]
pub struct Version<'a> {
    pub document: &'a str,
    pub provisioned: &'a str,
    /// The files that travel, by the names of [`Split::files`].
    pub files: &'a BTreeMap<String, Bytes>,
}

/// Checks a version together with `node_text`, the text of the node's own file. Files that do not
/// travel are looked for in `base`. Interfaces with these names keep their ids.
pub fn load(
    node_text: &str,
    base: &Path,
    version: &Version<'_>,
    interfaces: &[Arc<str>],
) -> Result<Config, Vec<Problem>> {
    on_this_machine(base, interfaces, |around| load_in(node_text, version, around))
}

/// Like [`load`], in the given surroundings.
pub fn load_in(
    node_text: &str,
    version: &Version<'_>,
    surroundings: &Surroundings<'_>,
) -> Result<Config, Vec<Problem>> {
    convert::convert(node_text, Some(version), surroundings)
}

#[cfg(test)]
mod tests;
