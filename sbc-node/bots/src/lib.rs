//! The gateway to voice bots: a SIP peer inside the process, which carries the audio of each call over a
//! WebSocket in the messages of Twilio's Media Streams.
//!
//! ```text
//! shard ── SIP, by queues ──▶ gateway ─▶ driver ─┬─ session ── twilio
//! relay ◀─ RTP, by loopback ────────────▶        └─ link ◀── WebSocket ──▶ bot
//! ```
//!
//! The core knows a bot only as the peer of a trunk, so limits, failover, transcoding, transfers and
//! takeover need no second implementation. A bot that is a recorder gets a SIPREC INVITE, and only listens.
//! `session` has all decisions about a call, and no I/O.

mod bot;
mod driver;
pub mod fuzz;
mod gateway;
mod link;
mod sbc;
mod session;
mod stats;
mod twilio;

pub use bot::{Bot, BotSettings, SetupError};
pub use gateway::Gateway;
pub use sbc::{Path, Sbc};
