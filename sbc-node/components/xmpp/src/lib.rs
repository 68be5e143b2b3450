//! The gateway to an XMPP server, as its component (XEP-0114). To the core it is the peer of a trunk, on the
//! internal interface. SIP reaches the gateway of any node, but only the holder has the connection, so rows
//! carry the work between them.
//!
//! ```text
//!                 any node                row             the holder
//! MESSAGE    ──▶  intake      ──▶  QueuedRequest  ──▶   session      ──▶  <message/>
//! its status ◀──              ◀──                 ◀──                ◀──  a bounce, or a pong
//! SUBSCRIBE  ──▶  intake      ──▶     Watcher     ──▶   contacts     ──▶  subscribe
//! NOTIFY     ◀──  notifier    ◀──     Contact     ◀──                ◀──  <presence/>
//! MESSAGE    ◀───────────────────────────────────────   deliveries   ◀──  <message/>
//! SUBSCRIBE  ◀───────────────────── Subscriber ──────   subscribers  ◀──  subscribe
//! NOTIFY     ──▶  intake      ──▶  QueuedRequest  ──▶                ──▶  <presence/>
//! ```
//!
//! A *user* is on the side of SIP, and a *contact* on that of XMPP. Only `driver.rs` has sockets and tasks.
//! Like the SMS gateway, this one chooses its holder by the `Claim` of `sbc-table`, and connects by the
//! `Connection` of `sbc-stream`. Each stanza is parsed separately, with `rxml`, so no user can end the stream.
//!
//! To the core the gateway is a subscriber and a notifier like any other peer, so presence has no code for XMPP.
//! A phone's subscription is served by the node that received its latest SUBSCRIBE, because the core's dialogs
//! are on that node. A contact's subscription is a row without a dialog, and each new holder begins a new dialog.

mod address;
mod availability;
mod component;
mod contacts;
mod contract;
mod deliveries;
mod driver;
mod errors;
pub mod fuzz;
mod gateway;
mod intake;
mod link;
mod notifier;
mod pacer;
mod reader;
mod rows;
mod session;
mod shared;
mod subscribers;
#[cfg(test)]
mod tests;
mod text;
mod xml;

pub use component::assemble;
pub use driver::{Connect, ConnectionId, ConnectionWriter};
