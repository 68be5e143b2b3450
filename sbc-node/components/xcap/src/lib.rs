//! The XCAP server (RFC 4825), at which users keep their presence rules and resource lists.
//!
//! ```text
//! HTTP ─▶ server ─▶ request ─▶ store ─ compare-and-set ─▶ the cluster's log, or the node's file
//!         login     edit                                        │ on every node
//!                   schema      the shards ◀─ compile ◀─ follower
//! ```
//!
//! Each document is a row, and every node compiles the rows into rules for its shards. No subscription stores
//! a decision: `authorization.rs` of `sbc-presence` applies the rules to each presence document on its way into a
//! NOTIFY. So takeovers and resource lists need no code for rules.
//!
//! `server`, `store`, `follower` and `component` do the I/O. All others are pure functions of texts.

mod address;
mod compile;
mod component;
mod edit;
mod fault;
mod follower;
pub mod fuzz;
mod request;
mod schema;
mod selector;
mod server;
mod store;
#[cfg(test)]
mod tests;
mod usage;

pub use component::assemble;
