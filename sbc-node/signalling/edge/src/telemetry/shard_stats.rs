//! Counters of one shard: written by the shard alone, read by anyone.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use sbc_base::metrics::{Sample, Source, samples};

/// A counter or gauge with one writer; readers may see it a moment late.
#[derive(Debug, Default)]
pub struct Cell(AtomicU64);

impl Cell {
    pub fn add(&self, n: u64) {
        // One writer: a load and a store are enough, and need no locked instruction.
        self.0.store(self.get().wrapping_add(n), Ordering::Relaxed);
    }

    pub fn set(&self, n: u64) {
        self.0.store(n, Ordering::Relaxed);
    }

    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

macro_rules! cells {
    ($($(#[doc = $help:literal])+ $kind:ident $metric:literal {shard} = $name:ident;)+) => {
        /// The counters of one shard.
        #[derive(Debug, Default)]
        pub struct ShardStats {
            $($(#[doc = $help])+ pub $name: Cell,)+
        }

        impl ShardStats {
            pub fn samples(&self, shard: usize, out: &mut Vec<Sample>) {
                samples! { out; $($(#[doc = $help])+ $kind $metric {shard} = self.$name.get();)+ }
            }
        }
    };
}

cells! {
    /// Datagrams received.
    counter "sbc_udp_received_datagrams" {shard} = udp_in;
    /// Bytes received over UDP.
    counter "sbc_udp_received_bytes" {shard} = udp_in_bytes;
    /// Datagrams sent.
    counter "sbc_udp_sent_datagrams" {shard} = udp_out;
    /// Bytes sent over UDP.
    counter "sbc_udp_sent_bytes" {shard} = udp_out_bytes;
    /// Datagrams that the kernel dropped because the receive buffer was full.
    counter "sbc_udp_kernel_dropped_datagrams" {shard} = udp_kernel_drops;
    /// Datagrams that could not be sent.
    counter "sbc_udp_send_errors" {shard} = udp_errors;
    /// Datagrams refused because the send queue was full.
    counter "sbc_udp_queue_full_datagrams" {shard} = udp_queue_full;
    /// ICMP errors received for what we sent.
    counter "sbc_udp_icmp_errors" {shard} = icmp_errors;
    /// Datagrams without a message: NAT keepalives.
    counter "sbc_transport_keepalives" {shard} = keepalives;
    /// Messages received over connections.
    counter "sbc_stream_received_messages" {shard} = stream_in;
    /// Messages sent over connections.
    counter "sbc_stream_sent_messages" {shard} = stream_out;
    /// Open connections.
    gauge "sbc_stream_connections" {shard} = connections;
    /// Connections accepted.
    counter "sbc_stream_accepted_connections" {shard} = accepted;
    /// Connections opened.
    counter "sbc_stream_opened_connections" {shard} = opened;
    /// Connections refused because a limit was reached.
    counter "sbc_stream_refused_connections" {shard} = refused;
    /// Connections closed because their data was not SIP, or a message was too large.
    counter "sbc_stream_framing_errors" {shard} = framing_errors;
    /// Connections closed because a message stayed incomplete.
    counter "sbc_stream_half_message_timeouts" {shard} = half_messages;
    /// Connections closed because no complete message arrived in time.
    counter "sbc_stream_first_message_timeouts" {shard} = silent_closed;
    /// Connections closed because the unfinished messages of the node exceeded
    /// `transport.unfinished-bytes`.
    counter "sbc_stream_unfinished_evicted_connections" {shard} = unfinished_evicted;
    /// Connections refused or closed because their source has too many unfinished TLS handshakes.
    counter "sbc_tls_handshakes_refused" {shard} = handshakes_refused;
    /// Connections closed because they were idle.
    counter "sbc_stream_idle_closed_connections" {shard} = idle_closed;
    /// TLS handshakes completed, in both directions.
    counter "sbc_tls_handshakes" {shard} = tls_handshakes;
    /// Connections ended because of TLS: bad records, no common version, a certificate refused by
    /// either side.
    counter "sbc_tls_failures" {shard} = tls_failures;
    /// Connections closed because the client certificate did not match the trunk.
    counter "sbc_tls_identity_refused_connections" {shard} = tls_identity_refused;
    /// Connections closed because a TLS or WebSocket handshake took too long.
    counter "sbc_stream_handshake_timeouts" {shard} = handshake_timeouts;
    /// Connections closed because they were older than `transport.lifetime`.
    counter "sbc_stream_lifetime_closed_connections" {shard} = lifetime_closed;
    /// WebSockets refused or ended because of a bad handshake, origin or frame.
    counter "sbc_websocket_errors" {shard} = web_errors;
    /// WebSockets closed because a ping was not answered.
    counter "sbc_websocket_dead_connections" {shard} = web_dead;
    /// Connections of a load balancer that did not begin with a PROXY protocol v2 header.
    counter "sbc_proxy_protocol_errors" {shard} = proxy_errors;
    /// STUN binding requests answered.
    counter "sbc_stun_answered_requests" {shard} = stun_answered;
    /// STUN datagrams not answered: over the rate, or not a binding request.
    counter "sbc_stun_dropped_datagrams" {shard} = stun_dropped;
    /// Connection attempts that failed.
    counter "sbc_stream_connect_failures" {shard} = connect_failures;
    /// Messages handed to the shard of their call.
    counter "sbc_shard_handed_over_messages" {shard} = handed_over;
    /// Messages lost because the queue of their shard was full.
    counter "sbc_shard_handover_full_messages" {shard} = handover_full;
    /// Messages that could not be sent: no listener, or the connection was gone.
    counter "sbc_transport_unroutable_messages" {shard} = unroutable;
    /// Name resolutions answered from the cache.
    counter "sbc_resolve_cache_hits" {shard} = resolve_hits;
    /// Name resolutions that needed a DNS query.
    counter "sbc_resolve_cache_misses" {shard} = resolve_misses;
    /// Name resolutions refused because too many were under way.
    counter "sbc_resolve_refused" {shard} = resolve_full;
    /// Iterations of the shard's event loop.
    counter "sbc_shard_turns" {shard} = turns;
    /// Writes that the replicated store rejected.
    counter "sbc_store_refused_writes" {shard} = unstored;
    /// Longest time that messages waited for the shard.
    gauge "sbc_shard_queue_delay_microseconds" {shard} = queue_delay_us;
    /// Time that the shard spent processing, in microseconds.
    counter "sbc_shard_busy_microseconds" {shard} = busy_us;
}

/// The counters of all shards, by their numbers.
pub struct ShardMetrics(pub Vec<Arc<ShardStats>>);

impl Source for ShardMetrics {
    fn samples(&self, out: &mut Vec<Sample>) {
        for (shard, stats) in self.0.iter().enumerate() {
            stats.samples(shard, out);
        }
    }
}
