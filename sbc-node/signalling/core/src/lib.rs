//! The sans-IO core of the SBC: transactions, dialogs and calls, on top of `sbc-sip` and `sbc-routing`.
//!
//! Everything here computes outputs from inputs and a given time. The crate has no dependency for
//! sockets, clocks, an async runtime, the configuration file or the replicated log, so the compiler
//! enforces this separation. The edge (`sbc-edge`) owns sockets, clocks and tasks.

mod accounts;
pub mod b2bua;
pub mod call_id;
pub mod charging_vector;
pub mod consult;
pub mod contract;
pub mod dialog;
pub mod fixtures;
pub mod fuzz;
pub mod ids;
mod invite_dialog;
pub mod media;
pub mod presence;
mod proxy;
mod reginfo;
pub mod script;
mod script_events;
pub mod shard;
pub mod shares;
#[cfg(any(test, feature = "sim"))]
pub mod sim;
mod siprec;
pub mod stun;
pub mod transaction;

pub use sbc_line_types as lines;
pub use sbc_queue_types as queues;
pub use sbc_routing::{
    affinity, elsewhere, fleet, grounds, guard, names, net, passport, registrar, routing, rules,
    servers, stir, timer, user_id, zone,
};
pub use sbc_sip::{digest, redact, sdp, sip, text};
