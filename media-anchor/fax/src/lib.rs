//! A gateway between fax as audio (G.711) and fax as packets (T.38 over UDPTL).
//!
//! The modems are those of spandsp, a library in C that reads what peers send. It runs in a child
//! process without privileges, so that its crash ends only the faxes in progress.
//!
//! ```text
//! relay thread ─ Client ══ socket pair ══ serve ─ Gateway ─ spandsp
//! ```
//!
//! The library is loaded at run time. Without it, everything else works.

mod child;
mod client;
mod gateway;
mod message;
mod spandsp;
mod udptl;

pub use child::serve;
pub use client::{Client, Totals};
pub use message::{GatewayId, Output, Settings};
pub use spandsp::is_installed;
pub use udptl::{BadDatagram, is_udptl};
