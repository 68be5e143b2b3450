//! The gateway to an XMPP server, as its component (XEP-0114). To the core it is the peer of a trunk, on the
//! internal interface. SIP reaches the gateway of any node, but only the holder has the connection, so rows
//! carry the work between them.
//!
//! ```text
//!                 any node                row             the holder
//! MESSAGE    ──▶  intake      ──▶     Errand      ──▶   session      ──▶  <message/>
//! its status ◀──              ◀──                 ◀──                ◀──  a bounce, or a pong
//! SUBSCRIBE  ──▶  intake      ──▶     Watcher     ──▶   contacts     ──▶  subscribe
//! NOTIFY     ◀──  notifier    ◀──     Contact     ◀──                ◀──  <presence/>
//! MESSAGE    ◀───────────────────────────────────────   deliveries   ◀──  <message/>
//! SUBSCRIBE  ◀───────────────────── Subscriber ──────   subscribers  ◀──  subscribe
//! NOTIFY     ──▶  intake      ──▶     Errand      ──▶                ──▶  <presence/>
//! ```
//!
//! A *user* is on the side of SIP, and a *contact* on that of XMPP. Only `driver.rs` has sockets and tasks.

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
