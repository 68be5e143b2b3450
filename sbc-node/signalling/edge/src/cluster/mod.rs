//! The parts of the cluster that the store of calls, the CDRs and the guardian share.

pub mod config;
pub mod keys;
pub mod members;
