//! The gateway to voice bots: a SIP peer inside the process, which carries the audio of each call over a
//! WebSocket, in the messages of Twilio or of Vonage.
//!
//! ```text
//! shard ── SIP, by queues ──▶ gateway ─▶ driver ─┬─ session ── protocol
//! relay ◀─ RTP, by queues ──────────────▶        └─ link ◀── WebSocket ──▶ bot
//! ```
//!
//! The core knows a bot only as the peer of a trunk, so limits, failover, transcoding, transfers and
//! takeover need no second implementation. A bot that is a recorder gets a SIPREC INVITE, and only listens.
//! `session` has all decisions about a call, and no I/O. `script` has the parts for webhooks and TwiML.

mod answering;
mod bot;
mod calls;
mod calls_resource;
mod driver;
pub mod fuzz;
mod gateway;
mod link;
mod protocol;
mod sbc;
mod script;
mod script_worker;
pub mod session;
mod stats;

pub use bot::{Bot, ConnectError, Handshake, SetupError};
pub use gateway::Gateway;
pub use protocol::Data;
pub use sbc::{NewCall, Path, Sbc};
pub use script::ledger::Ledger;
pub use script::speech::Speech;
