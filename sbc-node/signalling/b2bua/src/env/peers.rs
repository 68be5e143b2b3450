//! The connections of trunks' peers that this shard knows, and the peers that it has asked the other shards
//! for. `takeover/peers.rs` asks.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use hashbrown::HashMap;

use crate::call::CallKey;
use crate::media::Side;
use crate::net::{ConnId, Flow, InterfaceId};

/// Limit for the peers remembered by their connections, and for those being asked for.
const PEERS_MAX: usize = 4_096;

/// The minimum interval between two queries to the other shards about one peer, however many legs
/// need it.
const ASK_EVERY: Duration = Duration::from_secs(1);

/// A trunk's peer: the interface and the host that its connections come from.
pub(crate) type PeerHost = (InterfaceId, IpAddr);

#[derive(Default)]
pub struct Peers {
    /// The connection by which each peer last sent a request to this shard.
    pub(crate) connections: HashMap<PeerHost, Flow>,
    /// Peers that the other shards were asked for recently.
    pub(crate) asked: HashMap<PeerHost, PeerLookup>,
    /// The last closed connection of each peer. Another shard may not know yet that it is closed.
    pub(crate) gone: HashMap<PeerHost, ConnId>,
}

pub(crate) struct PeerLookup {
    pub(crate) at: Instant,
    /// The first answer.
    pub(crate) found: Option<Flow>,
    /// Legs that wait for the answer. Each leg also repeats the search on its own timer.
    pub(crate) legs: Vec<(CallKey, Side)>,
}

impl Peers {
    pub(crate) fn connected(&mut self, flow: &Flow) {
        let peer = peer_of(flow);
        if self.connections.len() < PEERS_MAX || self.connections.contains_key(&peer) {
            self.connections.insert(peer, *flow);
        }
    }

    /// A connection is gone.
    pub fn closed(&mut self, flow: &Flow) {
        let peer = peer_of(flow);
        if self.gone.len() >= PEERS_MAX {
            self.gone.clear();
        }
        if let Some(conn) = flow.conn {
            self.gone.insert(peer, conn);
        }
        if self.connections.get(&peer).is_some_and(|known| known.conn == flow.conn) {
            self.connections.remove(&peer);
        }
        if let Some(asked) = self.asked.get_mut(&peer)
            && asked.found.is_some_and(|found| found.conn == flow.conn)
        {
            asked.found = None;
        }
    }

    /// Makes a leg wait for the other shards' answers. Returns whether they have to be asked now.
    pub(crate) fn wait(&mut self, now: Instant, peer: PeerHost, leg: (CallKey, Side)) -> bool {
        if let Some(asked) = self.asked.get_mut(&peer)
            && now.saturating_duration_since(asked.at) < ASK_EVERY
        {
            asked.legs.push(leg);
            return false;
        }
        if self.asked.len() >= PEERS_MAX {
            self.asked.retain(|_, asked| now.saturating_duration_since(asked.at) < ASK_EVERY);
        }
        let fits = self.asked.len() < PEERS_MAX || self.asked.contains_key(&peer);
        if fits {
            self.asked.insert(peer, PeerLookup { at: now, found: None, legs: vec![leg] });
        }
        fits
    }

    pub(crate) fn found(&self, now: Instant, peer: PeerHost) -> Option<Flow> {
        let asked = self.asked.get(&peer)?;
        let is_recent = now.saturating_duration_since(asked.at) < ASK_EVERY;
        if is_recent { asked.found } else { None }
    }

    /// Another shard has a connection from a peer. Returns the legs that waited for it; they are returned once.
    pub(crate) fn answered(&mut self, flow: &Flow) -> Vec<(CallKey, Side)> {
        let peer = peer_of(flow);
        let Some(asked) = self.asked.get_mut(&peer) else { return Vec::new() };
        if flow.conn.is_some() && self.gone.get(&peer).copied() == flow.conn {
            return Vec::new();
        }
        asked.found.get_or_insert(*flow);
        std::mem::take(&mut asked.legs)
    }
}

fn peer_of(flow: &Flow) -> PeerHost {
    (flow.interface, flow.remote.ip())
}
