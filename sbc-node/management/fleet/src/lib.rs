//! The path to the nodes of a fleet, for `sbcctl` and for the console.
//!
//! `file.rs` reads the list of its clusters, and `address.rs` connects to the management of a node.

mod address;
mod file;

pub use address::{Address, ConnectError, Credentials};
pub use file::{Cell, FileError, read};
