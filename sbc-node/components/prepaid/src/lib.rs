//! Prepaid calls by Diameter Ro: answers the core's question for credit, renews that credit, and ends a call
//! that has used it up.
//!
//! ```text
//! shards ── questions, reports ──▶ driver ─▶ charger ─┬─ session    one for each party that pays
//!        ◀─ replies, orders ──────   │  │             └─ calls      as the core has reported them
//!                  rows of the log ◀─┘  └─▶ server
//! ```
//!
//! `charger` has all decisions and no I/O. Each session is a row, which the node that has its call claims by
//! compare-and-set. A request is opened in that row before it is sent, so the next node repeats it under the same
//! number and with the same time.

mod calls;
mod charger;
mod contract;
mod driver;
mod index;
mod server;
mod session;
#[cfg(test)]
mod tests;

pub use driver::{Prepaid, assemble};
pub use server::{Connect, Server};
