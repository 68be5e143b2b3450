//! The contents of the versions of a cluster's configuration. The crate `sbc-cluster` orders the
//! versions and stores opaque bytes; this crate turns texts and files into those bytes and back. It
//! does not read the configuration itself.
//!
//! ```text
//! bundle       a version as texts and files, and its limits
//! pack         a bundle to its manifest and compressed contents, and back
//! directory    a bundle on a node's disk
//! difference   two bundles as a text for people
//! backup       all kept versions, and items, as one file
//! ```

mod backup;
mod bundle;
mod difference;
mod directory;
mod pack;
#[cfg(test)]
mod tests;

pub use backup::{BACKUP_BYTES_MAX, Backup, BackupError};
pub use bundle::{Bundle, BundleError, check_path};
pub use difference::{Difference, differences};
pub use pack::{Packed, assemble, fetch, fingerprint, stored};
