//! Converts parts of a configuration into the components' own types.

use std::sync::Arc;

use super::Config;
use sbc_cdrs::writer;
use sbc_edge::transport;
use sbc_edge::transport::connection_policy::ConnectionPolicies;
use sbc_edge::transport::open_connections::OpenConnections;
use sbc_edge::transport::peer_certificates::PeerCertificates;
use sbc_edge::transport::shared::SharedConnections;
use sbc_edge::transport::sources::Sources;
use sbc_edge::transport::unfinished::Total;

impl Config {
    /// Limits and options of the sockets of a shard.
    pub fn transport_settings(&self) -> transport::Settings {
        let from = &self.transport;
        let floating = self.cluster.iter().flat_map(|cluster| &cluster.addresses);
        transport::Settings {
            floating: floating.map(|floating| floating.address).collect(),
            open: OpenConnections::default(),
            is_fenced: self.cluster.as_ref().is_some_and(|cluster| cluster.timing.is_short()),
            udp_buffer_bytes: from.udp_buffer_bytes,
            udp_queue_max: from.udp_queue,
            dscp: from.dscp,
            connect_timeout: from.connect_timeout,
            idle_timeout: from.idle_timeout,
            half_message_timeout: from.half_message_timeout,
            handshake_timeout: from.handshake_timeout,
            lifetime: from.lifetime,
            websocket_ping: from.websocket_ping,
            tcp_keepalive: from.tcp_keepalive,
            stun_per_second: from.stun_per_second,
            policies: Arc::new(ConnectionPolicies::new(self.connection_policies.clone())),
            connections_max: from.max_connections,
            connections_per_source_max: from.max_connections_per_source,
            sources: Sources::default(),
            handshakes_per_source_max: from.max_handshakes_per_source,
            handshakes: Sources::default(),
            shared: SharedConnections::default(),
            certificates: PeerCertificates::default(),
            refusals: Arc::default(),
            first_message_timeout: from.first_message_timeout,
            unfinished_bytes_max: from.unfinished_bytes,
            unfinished: Total::default(),
            write_queue_bytes_max: from.write_queue_bytes,
            free_bind: self.has_floating_addresses(),
            limits: self.sip_limits,
        }
    }

    /// The settings of the CDR writer.
    pub fn cdr_settings(&self) -> writer::Settings {
        let Some(cdr) = &self.cdr else {
            // History is filled from records. These need to last only until it has read them.
            let path = self.history.as_ref().map(|h| h.directory.join("records/cdr.jsonl"));
            let rotate_bytes = Some(32 << 20);
            return writer::Settings {
                path,
                rotate_bytes,
                keep: Some(3),
                ..writer::Settings::default()
            };
        };
        writer::Settings {
            path: Some(cdr.file.clone()),
            rotate_bytes: Some(cdr.rotate_bytes),
            rotate_every: cdr.rotate_every,
            keep: Some(cdr.keep),
        }
    }
}
