//! Metrics of the connection to each other node: how far its log lags, and its round-trip time.

use sbc_base::metrics::{Sample, number, samples};
use sbc_cluster::{Handle, Status};

/// Adds the metrics of each peer; the label `peer` is the peer's name.
pub(crate) fn samples(handle: &Handle, out: &mut Vec<Sample>) {
    let status: Status = handle.status();
    for peer in &status.peers {
        let row = status.nodes.iter().find(|(id, _)| *id == peer.node);
        let name = row.map_or_else(|| peer.node.to_string(), |(_, node)| node.name.clone());
        // Only the leader knows how much of its log each node has.
        let matched = status.core.peers.get(&peer.node).map(|(matched, _)| *matched);
        let entries = matched.map_or(0, |matched| status.core.last.saturating_sub(matched));
        samples! { out;
            /// 1 while the stream to the node is connected.
            gauge "sbc_cluster_peer_connected" {peer: name} = peer.connected;
            /// Recent time from sending a frame to its acknowledgement.
            gauge "sbc_cluster_peer_rtt_seconds" {peer: name} = number(peer.rtt_us) / 1e6;
            /// On the leader: Raft log entries by which the node lags.
            gauge "sbc_cluster_peer_lag_entries" {peer: name} = entries;
            /// Bytes sent to the node and not acknowledged.
            gauge "sbc_cluster_peer_lag_bytes" {peer: name} = peer.lag_bytes;
            /// Bytes sent to the node.
            counter "sbc_cluster_peer_sent_bytes" {peer: name} = peer.sent_bytes;
            /// Bytes that came from the node.
            counter "sbc_cluster_peer_received_bytes" {peer: name} = peer.received_bytes;
            /// Messages to the node dropped on a full queue or broken connection. Raft resends
            /// them.
            counter "sbc_cluster_peer_dropped" {peer: name} = peer.dropped;
            /// Connections from the node closed for a protocol error; alert above 0.
            counter "sbc_cluster_peer_malformed" {peer: name} = peer.malformed;
            /// Streams opened to the node.
            counter "sbc_cluster_peer_connects" {peer: name} = peer.connects;
        }
    }
}
