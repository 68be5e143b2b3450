//! An ICE agent (RFC 8445) for one port. It answers connectivity checks and learns the peer's
//! address from them. A lite agent (§2.5) sends no checks and has no timers, so a call may be
//! answered long after it was offered. A full agent also checks the peer's addresses (`checks.rs`),
//! which opens the way through a NAT on our side.
//!
//! Call order: [`Agent::new`] with our credentials, [`Agent::peer`] for each SDP of the peer,
//! [`Agent::handle`] for each STUN message, and in full mode [`Agent::poll`] about ten times a
//! second. [`Agent::target`] is the destination for media.

mod agent;
mod checks;
#[cfg(test)]
mod checks_tests;
mod sdp;

pub use agent::{Agent, CheckResult, Mode};
pub use checks::CANDIDATES_MAX;
pub use sdp::{Candidate, Credentials, Peer, candidate};
