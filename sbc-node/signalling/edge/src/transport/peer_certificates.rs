//! The certificates that servers have shown to this node, so that operators see a trunk's certificate
//! run out before calls fail.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use sbc_base::metrics::{Sample, samples};
use sbc_contract::net::{Flow, InterfaceId};
use sbc_contract::routing::{Peer, Table};

use super::identity::Identities;

/// The most servers that are remembered. The one with the oldest handshake makes room.
const SERVERS_MAX: usize = 256;

#[derive(Debug)]
struct Shown {
    interface: InterfaceId,
    server: SocketAddr,
    identities: Identities,
}

impl Shown {
    fn is_of(&self, peer: &Peer) -> bool {
        match peer.ip() {
            Some(ip) => {
                self.server.ip() == ip && peer.port.is_none_or(|port| port == self.server.port())
            }
            None => self.identities.domain(&peer.host) || self.identities.wildcard(&peer.host),
        }
    }
}

/// The last certificate of each server, oldest handshake first. All shards share it.
#[derive(Clone, Debug, Default)]
pub struct PeerCertificates(Arc<Mutex<VecDeque<Shown>>>);

impl PeerCertificates {
    /// Notes the certificate of a connection that this node has opened.
    pub(super) fn note(&self, flow: &Flow, identities: &Identities) {
        let mut all = self.0.lock();
        all.retain(|shown| (shown.interface, shown.server) != (flow.interface, flow.remote));
        if all.len() >= SERVERS_MAX {
            all.pop_front();
        }
        all.push_back(Shown {
            interface: flow.interface,
            server: flow.remote,
            identities: identities.clone(),
        });
    }

    /// The expiry of the certificate that a peer has shown last, Unix time.
    fn expiry(&self, interface: InterfaceId, peer: &Peer) -> Option<u64> {
        let all = self.0.lock();
        let latest = all.iter().rfind(|shown| shown.interface == interface && shown.is_of(peer));
        latest.map(|shown| shown.identities.expires_s)
    }

    /// Adds a sample for each peer of a trunk that has shown a certificate.
    pub fn samples(&self, routing: &Table, out: &mut Vec<Sample>) {
        for trunk in routing.trunks() {
            for peer in &trunk.config.peers {
                let Some(expires_s) = self.expiry(trunk.config.interface, peer) else { continue };
                let address = peer
                    .port
                    .map_or_else(|| peer.host.to_string(), |port| format!("{}:{port}", peer.host));
                samples! { out;
                    /// Expiry, in Unix time, of the certificate that a peer presented on the last
                    /// outbound connection.
                    gauge "sbc_trunk_certificate_expiry_seconds" {trunk: trunk.name(), peer: address} = expires_s;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use sbc_contract::net::Transport;

    use super::*;

    #[test]
    fn a_peer_is_known_by_its_name_or_address_and_a_renewal_replaces_its_certificate() {
        let certificates = PeerCertificates::default();
        let interface = InterfaceId(0);
        let shows = |year, port| {
            let mut params = rcgen::CertificateParams::new(["sip.example.net".to_owned()]).unwrap();
            params.not_after = rcgen::date_time_ymd(year, 1, 1);
            let certificate = params.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap();
            let remote = SocketAddr::from(([192, 0, 2, 1], port));
            let flow =
                Flow { interface, transport: Transport::Tls, local: remote, remote, conn: None };
            certificates.note(&flow, &Identities::of(certificate.der()));
        };
        let expiry = |host: &str, port| {
            certificates.expiry(interface, &Peer { host: host.into(), port, transport: None })
        };
        shows(2029, 5061);
        shows(2030, 5061);
        let renewed = Some(1_893_456_000);
        assert_eq!(
            [expiry("sip.example.net", None), expiry("192.0.2.1", Some(5061))],
            [renewed; 2]
        );
        assert_eq!([expiry("other.example.net", None), expiry("192.0.2.1", Some(5062))], [None; 2]);
        assert_eq!(certificates.0.lock().len(), 1);
    }
}
