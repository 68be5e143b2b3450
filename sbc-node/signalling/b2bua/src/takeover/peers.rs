//! Connections that the peers of trunks have opened. Each shard remembers the one by which it got the
//! last request of a peer, and asks the other shards if it has none.
//!
//! ```text
//! lost leg ─▶ known here? ──────────────────────────────────────▶ goes by it
//!                └─ no ─▶ FindPeer to every other shard ─▶ PeerFound ─▶ goes by it
//! ```
//!
//! The Call-ID decides which shard handles a request, so only one shard notices an OPTIONS by a new
//! connection. The others ask only when a leg has lost its peer, so that ordinary traffic causes no
//! messages between shards. A shard that does not know the peer does not answer. The lost leg asks
//! again later.

use crate::call::CallKey;
use crate::contract::Input;
use crate::env::{Cx, PeerHost};
use crate::media::Side;
use crate::net::{ConnId, Flow};

/// Remembers the connection by which a trunk's peer sent a request. Lost legs may use it. A connection of
/// another node does not count, because this node would not learn of its end.
pub fn peer_connected(cx: &mut Cx<'_>, flow: &Flow) {
    if flow.conn.is_none_or(ConnId::is_remote) || !flow.transport.is_reliable() {
        return;
    }
    if cx.env.routing.identify(flow).is_some_and(|trunk| !trunk.config.users) {
        cx.env.peers.connected(flow);
    }
}

/// Answers another shard that asks for a peer.
pub fn answer_find_peer(cx: &mut Cx<'_>, from: u32, peer: PeerHost) {
    if let Some(flow) = cx.env.peers.connections.get(&peer) {
        cx.send_to_shard(from, Input::PeerFound { flow: *flow });
    }
}

/// The connection by which a peer can be reached. If this shard knows none, it asks the others, and
/// their answer goes to `leg`.
pub(crate) fn find_peer(cx: &mut Cx<'_>, peer: PeerHost, leg: (CallKey, Side)) -> Option<Flow> {
    let peers = &mut cx.env.peers;
    if let Some(flow) = peers.connections.get(&peer).copied().or_else(|| peers.found(cx.now, peer))
    {
        return Some(flow);
    }
    let shard = cx.env.node.shard();
    let shards = cx.env.node.shards();
    if shards > 1 && peers.wait(cx.now, peer, leg) {
        for other in (0..shards).filter(|other| *other != shard) {
            cx.send_to_shard(
                other,
                Input::FindPeer { from: shard, interface: peer.0, host: peer.1 },
            );
        }
    }
    None
}
