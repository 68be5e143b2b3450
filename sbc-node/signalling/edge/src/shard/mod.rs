//! Signalling shards. Each has one thread, its own sockets and clock, and one machine.
//!
//! `run.rs` is the loop; `listen.rs`, `send.rs` and `names.rs` hold its sockets, its sending and
//! its name lookups. `pace.rs` decides when messages are gathered. Other threads reach a shard only
//! through `queue.rs`, with the commands of `command.rs`.

pub mod command;
pub mod core;
pub mod delivery;
mod lease;
pub mod listen;
mod names;
mod pace;
pub mod queue;
pub mod run;
mod send;
pub mod shards;

use std::time::{Duration, Instant};

use bytes::Bytes;
use sbc_contract::media::Anchor;
use sbc_contract::net::Flow;
use sbc_contract::{Input, Output, WallClock};

/// The state machine of a shard: the SIP core, or a small stand-in in tests of the transports.
pub trait Machine: 'static {
    /// Handles one input; the caller polls the outputs right after.
    fn handle(&mut self, now: Instant, input: Input, anchor: &mut dyn Anchor);
    /// Handles messages that arrived together, in order; leaves `messages` empty.
    fn handle_messages(
        &mut self,
        now: Instant,
        messages: &mut Vec<(Flow, Bytes)>,
        anchor: &mut dyn Anchor,
    ) {
        for (flow, data) in messages.drain(..) {
            self.handle(now, Input::Message { flow, data }, anchor);
        }
    }
    /// The next output; `None` when there are no more.
    fn poll(&mut self) -> Option<Output>;
    /// The time at which [`Input::Tick`] is due.
    fn deadline(&self) -> Option<Instant>;
    /// Takes the time of day, before the inputs of each wake-up.
    fn follow_clock(&mut self, _: WallClock) {}
    /// The shard, out of `shards`, that a raw message belongs to; `None` if any will do.
    fn owner(&self, flow: &Flow, data: &[u8], shards: usize) -> Option<usize>;
    /// Whether to accept traffic on a flow. Called for each datagram and each message of a
    /// stream, before anything else.
    fn accepts_data(&self, _now: Instant, _flow: &Flow) -> bool {
        true
    }
    /// Whether an accepted connection may stay open.
    fn accepts_connection(&self, _now: Instant, _flow: &Flow) -> bool {
        true
    }
    /// The 503 for a request that does not fit into the queue of its shard; `None` drops the
    /// message.
    fn overloaded(data: &[u8]) -> Option<Bytes>;
}

/// Settings of the run loop.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// The longest time for which messages are gathered under load: a delay that users do not
    /// notice. Zero handles each message at once.
    pub gather: Duration,
    /// The rate in messages per second above which messages are gathered.
    pub gather_above: u32,
}

impl Default for Settings {
    fn default() -> Self {
        Settings { gather: Duration::from_millis(4), gather_above: 1_000 }
    }
}
