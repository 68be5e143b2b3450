//! CPL (RFC 3880): a user's script decides about its incoming and outgoing calls.
//!
//! ```text
//! API ─▶ check ─▶ store ─▶ the cluster's log, or the node's file
//!                                   │ on every node
//!                               follower ─ compile ─▶ ScriptTable ◀─ the service in each shard ─▶ steps of the B2BUA
//! ```
//!
//! The text of a script is a row, and every node compiles it. A script only names targets: the B2BUA calls each as
//! a forwarding or a call of the script's user (`setup/steering.rs` of `sbc-b2bua`), so the user's routes, limits,
//! fraud profile, credit and tenant apply without any code here. The state of a run is not replicated.
//!
//! | crate | |
//! |---|---|
//! | `sbc-cpl-script` | the language: checks, compiler and interpreter |
//! | `sbc-cpl-call` | the service in the shard |
//! | this one | the stored scripts |

mod component;
mod follower;
mod store;

pub use component::assemble;
