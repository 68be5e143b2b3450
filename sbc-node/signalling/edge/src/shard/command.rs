//! Commands that other threads send to a shard.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use sbc_contract::Input;
use sbc_contract::media::Anchor;
use sbc_contract::net::Interface;

use super::listen::Opened;
use crate::resolve::DnsAnswer;

/// Work that runs inside the shard on its machine: queries, hang-ups, new configuration.
pub type Job<M> = Box<dyn FnOnce(&mut M, Instant, &mut dyn Anchor) + Send>;

/// A command in a shard's control queue.
pub enum Command<M> {
    /// An event for the core: a commit, a media event, a closed connection.
    Input(Input),
    /// Resets the connections at floating addresses that another node has had. The addresses may be back,
    /// and the calls that follow in this queue must not use those connections.
    Reset(Arc<[IpAddr]>),
    /// The result of a name lookup.
    Resolved(DnsAnswer),
    /// Runs on the machine; its outputs are handled afterwards.
    Job(Job<M>),
    /// Changed interfaces and their new sockets, which are used for sending
    /// but not yet for receiving.
    Listeners { interfaces: Arc<[Interface]>, opened: Vec<Opened> },
    /// Starts to receive on all listeners: the core now knows their interfaces.
    Watch,
    /// Leaves the run loop once the queued messages have been sent.
    Stop,
}

impl<M> std::fmt::Debug for Command<M> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Command::Input(_) => "Input",
            Command::Reset(_) => "Reset",
            Command::Resolved(_) => "Resolved",
            Command::Job(_) => "Job",
            Command::Listeners { .. } => "Listeners",
            Command::Watch => "Watch",
            Command::Stop => "Stop",
        })
    }
}
