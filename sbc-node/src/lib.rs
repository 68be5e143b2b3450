//! The process of a node: it assembles the subsystems, follows signals and stops them.
//!
//! The subsystems and their configuration are in `sbc-runtime`, their management in `sbc-admin`.

pub mod account;
pub mod anchor;
mod console;
pub mod firewall;
pub mod init;
pub mod process;
pub mod support;
