//! The sockets of a signalling shard: UDP in batches, and connections (TCP, TLS, WS, WSS).
//!
//! This module parses SIP only as far as needed to cut messages out of a stream, and never blocks.
//! A shard does not share its sockets; `SO_REUSEPORT` lets every shard listen on the same address.

mod conn;
pub mod connection_policy;
pub mod identity;
pub mod mmsg;
pub mod open_connections;
pub mod peer_certificates;
pub mod proxy;
pub mod remote_flow;
pub mod revocation;
pub mod sctp;
pub mod shared;
pub mod sockopt;
pub mod sources;
mod staple;
pub mod stun;
pub mod stun_server;
pub mod tcp;
pub mod tls;
mod tls_failure;
#[cfg(test)]
mod tls_tests;
mod tls_verify;
pub mod udp;
pub mod unfinished;
pub mod ws;

use std::sync::Arc;
use std::time::Duration;

use sbc_contract::SendError;
use sbc_contract::guard::RefusalLog;
use sbc_contract::sip::Limits;

/// Limits and options of the sockets of one shard.
#[derive(Clone, Debug)]
pub struct Settings {
    /// `SO_RCVBUF` and `SO_SNDBUF` of a UDP socket in bytes, beyond `net.core.*mem_max` if the
    /// process has the privilege.
    pub udp_buffer_bytes: usize,
    /// Datagrams per socket that may wait while the socket is full. Beyond that, sending fails
    /// with [`SendError::Full`].
    pub udp_queue_max: usize,
    /// Differentiated services code point of signalling (default CS3 = 24).
    pub dscp: u8,
    /// The time that a connection attempt may take.
    pub connect_timeout: Duration,
    /// A connection without traffic for this long is closed.
    pub idle_timeout: Duration,
    /// The time for which a message may stay incomplete.
    pub half_message_timeout: Duration,
    /// The time that TLS and WebSocket handshakes may take.
    pub handshake_timeout: Duration,
    /// A connection older than this is closed once it has nothing to write; `None` for never.
    pub lifetime: Option<Duration>,
    /// A WebSocket that was silent for this long gets a ping, and is closed if it does not
    /// answer. `None` sends no pings.
    pub websocket_ping: Option<Duration>,
    /// The time of silence after which the kernel probes a TCP peer; `None` for never.
    pub tcp_keepalive: Option<Duration>,
    /// STUN binding requests answered per second; 0 answers none.
    pub stun_per_second: u32,
    /// TLS, balancers and web origins of the interfaces.
    pub policies: Arc<connection_policy::ConnectionPolicies>,
    /// The maximum number of connections per shard, accepted and opened together.
    pub connections_max: usize,
    /// The maximum number of accepted connections per remote address, over all shards.
    pub connections_per_source_max: usize,
    /// Counts the accepted connections of all shards.
    pub sources: sources::Sources,
    /// The maximum number of concurrent TLS handshakes per remote address, over all shards;
    /// `handshakes` counts them.
    pub handshakes_per_source_max: usize,
    pub handshakes: sources::Sources,
    /// The connections by which all shards send.
    pub shared: shared::SharedConnections,
    /// The certificates that servers have shown.
    pub certificates: peer_certificates::PeerCertificates,
    /// Limits the log lines about refused connections.
    pub refusals: Arc<RefusalLog>,
    /// The time that an accepted connection may take to bring its first complete message; `None`
    /// for no limit but the idle timeout.
    pub first_message_timeout: Option<Duration>,
    /// The maximum number of bytes in unfinished messages, over all connections and shards;
    /// `unfinished` is their sum.
    pub unfinished_bytes_max: usize,
    pub unfinished: unfinished::Total,
    /// The maximum number of bytes waiting to be written on one connection.
    pub write_queue_bytes_max: usize,
    /// Allows binding to addresses that this machine does not have yet: floating ones.
    pub free_bind: bool,
    /// The floating addresses of the cluster, which are silent while the lease has lapsed.
    pub floating: Vec<std::net::IpAddr>,
    /// The connections at the floating addresses.
    pub open: open_connections::OpenConnections,
    /// Whether nftables fences the floating addresses. Only a short lease needs that.
    pub is_fenced: bool,
    /// The largest SIP message on a stream.
    pub limits: Limits,
}

impl Default for Settings {
    fn default() -> Self {
        Settings {
            udp_buffer_bytes: 8 << 20,
            udp_queue_max: 8_192,
            dscp: 24,
            connect_timeout: Duration::from_secs(4),
            idle_timeout: Duration::from_secs(600),
            half_message_timeout: Duration::from_secs(10),
            handshake_timeout: Duration::from_secs(5),
            lifetime: None,
            websocket_ping: Some(Duration::from_secs(30)),
            tcp_keepalive: Some(Duration::from_secs(60)),
            stun_per_second: 1_000,
            policies: Arc::default(),
            connections_max: 20_000,
            connections_per_source_max: 256,
            sources: sources::Sources::default(),
            handshakes_per_source_max: 32,
            handshakes: sources::Sources::default(),
            shared: shared::SharedConnections::default(),
            certificates: peer_certificates::PeerCertificates::default(),
            refusals: Arc::default(),
            first_message_timeout: Some(Duration::from_secs(30)),
            unfinished_bytes_max: 64 << 20,
            unfinished: unfinished::Total::default(),
            write_queue_bytes_max: 1 << 20,
            free_bind: false,
            floating: Vec::new(),
            open: open_connections::OpenConnections::default(),
            is_fenced: false,
            limits: Limits::default(),
        }
    }
}

/// Converts the system's error of a send.
pub(crate) fn send_error(errno: i32) -> SendError {
    match errno {
        libc::EMSGSIZE => SendError::TooLarge,
        libc::ENOBUFS | libc::ENOMEM | libc::EAGAIN => SendError::Full,
        libc::ETIMEDOUT => SendError::Timeout,
        libc::EPIPE | libc::ECONNRESET | libc::ENOTCONN => SendError::Closed,
        _ => SendError::Unreachable,
    }
}
