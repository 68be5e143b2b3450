//! Prepaid calls and texts by Diameter Ro: answers the core's query for credit, renews that credit, and ends a
//! call that has used it up.
//!
//! ```text
//! shards ── queries, reports ────▶ driver ─▶ charger ─┬─ session    one for each party that pays
//!        ◀─ replies, commands ────  │ │ │             ├─ calls      as the core has reported them
//!                 rows of the log ◀─┘ │ └─▶ server    └─ route      the peer for a request
//!                 the SMS gateway ◀───┘
//! ```
//!
//! [`Charger`] has all decisions and no I/O. Each session is a row, which the node that has its call claims by
//! compare-and-set.
//!
//! A server may charge a repetition again, so no second is reported twice. A request is opened in the row before
//! it is sent, and only the node that has opened it sends it, once. Its seconds are reported again only if that
//! node learns that no server has taken them.

mod calls;
mod charger;
mod contract;
mod driver;
mod index;
mod parties;
mod route;
mod server;
mod session;
#[cfg(test)]
mod tests;
mod texts;

pub use charger::Charger;
pub use contract::{Cluster, Input, Output, Ticket};
pub use driver::{Prepaid, assemble};
pub use server::{Connect, Server};
