//! The Call Processing Language (RFC 3880): checks and compiles a script, and runs it for a call.
//!
//! ```text
//! bytes ─ encoding ─▶ text ─ markup, parse ─▶ Script ─ run ─▶ Action ─▶ the call's result ─┐
//!                                                        ▲──────────────────────────────────┘
//! ```
//!
//! All that can be wrong with a script is found when it is compiled, so a run cannot fail. A script has no loops,
//! because a subaction can refer only to earlier ones. The crate does no I/O: time zones and the time are arguments.

mod address;
mod element;
mod encoding;
mod fault;
pub mod fuzz;
mod locations;
mod markup;
mod parse;
mod request;
mod run;
mod switch;
mod table;
#[cfg(test)]
mod tests;
mod time;
mod tree;

pub use encoding::decode;
pub use fault::Fault;
pub use locations::Location;
pub use parse::{Compiled, ZoneLoader, compile};
pub use request::Request;
pub use run::{Action, Direction, Note, ProxyResult, Run};
pub use table::ScriptTable;
pub use tree::Script;
