//! The process of a node: it starts the components, follows signals and stops them.
//!
//! The components and their configuration are in `sbc-runtime`, their management in `sbc-admin`.

pub mod account;
pub mod anchor;
mod console;
pub mod init;
#[cfg(not(feature = "full"))]
mod no_interconnect;
pub mod process;

#[cfg(not(feature = "full"))]
use no_interconnect::Interconnect;
#[cfg(feature = "full")]
use sbc_interconnect::Interconnect;
