//! SIP transactions: RFC 3261 §17 with RFC 6026 and RFC 4320, without sockets and clocks.
//!
//! There is one file per figure of the RFC (`invite_client.rs`, …), each a pure function of state
//! and input. [`TransactionLayer`] owns the tables, the timers and the bytes. The transaction user
//! (TU) decides what a response means for a call and where to send the next attempt.
//!
//! The B2BUA, the proxy and presence also share three modules here: [`dialog`] (RFC 3261 §12), [`ids`] (tags,
//! branches and Call-IDs that identify their shard) and [`stun`] (keep-alives on SIP ports).
//!
//! ```text
//! layer.handle_message(now, flow, message)          // a parsed, validated message
//! layer.handle_send_failed(now, token, error)
//! layer.handle_tick(now)
//! layer.send_request(now, ClientRequest {..})  -> Result<ClientId, TableFull>
//! layer.cancel(now, client_id, why)                 // CANCEL waits for a provisional by itself
//! layer.respond(now, server_id, status, bytes) -> Result<(), RespondError>
//! layer.transmit(dest, bytes)                       // the ACK of a 2xx: no transaction
//! while let Some(event) = layer.poll_event() {..}   // Request, Ack, Cancelled, Response, Timeout..
//! while let Some(output) = layer.poll_output() {..}
//! layer.deadline()
//! ```

pub mod dialog;
pub mod ids;
pub mod invite_client;
pub mod invite_server;
pub mod non_invite_client;
pub mod non_invite_server;
pub mod stun;

mod adopt;
mod client;
mod config;
mod large;
mod layer;
mod matching;
mod ok_retransmit;
mod proxy;
mod relayed_refusals;
mod reply_route;
mod send_token;
mod server;
mod table;
mod timers;
mod types;

use sbc_routing::{net, registrar, servers, timer};
use sbc_sip::sip;

pub use config::{Config, TimerConfig};
pub use large::UDP_LIMIT;
pub use layer::TransactionLayer;
pub use ok_retransmit::{OkDue, OkRetransmit};
pub use proxy::PROXY_TOKEN;
pub use reply_route::{ReplyRoute, reply_route, reply_route_to_source};
pub use server::RequestKey;
pub use table::Quota;
pub use types::{
    AdoptedServer, ClientId, ClientRequest, Event, Large, RespondError, ServerId, Stats, TableFull,
};

#[cfg(test)]
mod tests;
