//! Decides whether the SBC may open a connection to an address that a peer has written into its SDP.
//!
//! The SBC reaches networks that the peer does not. It must not lend that reach to the peer, but the
//! peer's media may be on another host than its signalling.

use std::net::IpAddr;

use sbc_base::cidr::{Cidr, is_private};

use crate::call::Leg;
use crate::env::Cx;

/// The prefix lengths, for IPv4 and IPv6, of one subnet, of one site, and of the widest source that still
/// says where a trunk is.
const SUBNET: (u8, u8) = (24, 64);
const SITE: (u8, u8) = (16, 48);
const WIDEST: (u8, u8) = (8, 32);

/// The addresses on the side of one peer, and those on the other sides of the SBC.
#[derive(Debug, Default)]
pub(super) struct PeerNetwork {
    /// The hosts of its signalling, and the peers of its trunk.
    hosts: Vec<IpAddr>,
    sources: Vec<Cidr>,
    /// The SBC's addresses on its interface.
    interface: Vec<IpAddr>,
    other_interfaces: Vec<IpAddr>,
    /// The peers and sources of the trunks there.
    other_trunks: Vec<Cidr>,
}

impl PeerNetwork {
    pub(super) fn of(cx: &Cx<'_>, leg: &Leg) -> PeerNetwork {
        let own = &leg.trunk.config;
        // Unless the trunk is symmetric, the next hop follows a Contact, which may name any host.
        let next_hop = own.symmetric.then(|| leg.hop.target.addr.ip());
        let seen = [leg.origin, leg.hop.flow.map(|flow| flow.remote.ip()), next_hop];
        let peers = if own.users { &[] } else { &own.peers[..] };
        let peers = peers.iter().map(|peer| peer.ip());
        let mut network = PeerNetwork {
            hosts: seen.into_iter().chain(peers).flatten().map(|ip| ip.to_canonical()).collect(),
            sources: own.sources.iter().map(|source| source.net).collect(),
            ..PeerNetwork::default()
        };
        for interface in &cx.env.config.interfaces {
            let own = interface.listeners.iter().filter(|it| !it.transport.is_fronted());
            let addresses = own.map(|listener| listener.local.ip());
            match interface.id == leg.hop.interface {
                true => network.interface.extend(addresses),
                false => network.other_interfaces.extend(addresses),
            }
        }
        for trunk in cx.env.routing.table().trunks().map(|trunk| &trunk.config) {
            if trunk.interface != leg.hop.interface && !trunk.users {
                let peers = trunk.peers.iter().filter_map(|peer| peer.ip()).map(Cidr::host);
                network.other_trunks.extend(peers.chain(trunk.sources.iter().map(|it| it.net)));
            }
        }
        network
    }

    /// Whether the address is on the peer's side of the SBC, so that we may connect to it. The first rule that
    /// applies decides.
    pub(super) fn has(&self, address: IpAddr) -> bool {
        let address = address.to_canonical();
        // The relay's own policy decides about the ports of the SBC.
        if self.hosts.contains(&address) || self.interface.contains(&address) {
            return true;
        }
        let around = |hosts: &[IpAddr], (v4, v6): (u8, u8)| {
            let network = Cidr::new(address, if address.is_ipv4() { v4 } else { v6 });
            hosts.iter().any(|host| network.contains(*host))
        };
        let in_source = narrowest(&self.sources, address);
        // A trunk on another interface claims the address with a longer prefix than this trunk does.
        if narrowest(&self.other_trunks, address) > in_source {
            return false;
        }
        if around(&self.hosts, SUBNET) || around(&self.interface, SUBNET) && is_public(address) {
            return !self.other_interfaces.contains(&address);
        }
        if around(&self.other_interfaces, SUBNET) {
            return false;
        }
        is_public(address) || in_source.is_some() || around(&self.hosts, SITE)
    }
}

/// The prefix length of the narrowest network that has the address.
fn narrowest(networks: &[Cidr], address: IpAddr) -> Option<u8> {
    let widest = if address.is_ipv4() { WIDEST.0 } else { WIDEST.1 };
    let lengths = networks.iter().filter(|net| net.contains(address)).map(Cidr::prefix_len);
    lengths.max().filter(|length| *length >= widest)
}

fn is_public(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(v4) => !is_private(address) && !v4.is_loopback() && !v4.is_link_local(),
        // RFC 4291 §2.4: global unicast is 2000::/3. NAT64 and the like may lead to any host of IPv4.
        IpAddr::V6(v6) => matches!(v6.octets(), [0x20..=0x3f, ..]),
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;

    fn all<T: std::str::FromStr<Err: std::fmt::Debug>>(texts: &str) -> Vec<T> {
        texts.split_whitespace().map(|text| text.parse().unwrap()).collect()
    }

    fn assert_has(network: &PeerNetwork, within: &str, beyond: &str) {
        for (addresses, is_within) in [(within, true), (beyond, false)] {
            for address in all(addresses) {
                assert_eq!(network.has(address), is_within, "{address}");
            }
        }
    }

    #[test]
    fn a_public_peer_names_public_hosts_that_are_not_behind_another_interface() {
        let network = PeerNetwork {
            hosts: all("192.0.2.8"),
            sources: all("0.0.0.0/0"),
            interface: all("172.31.0.5"),
            other_interfaces: all("10.0.0.1 198.51.100.1 2001:db8:1::1"),
            other_trunks: all("203.0.113.20/32 0.0.0.0/0"),
        };
        assert_has(
            &network,
            "192.0.2.8 ::ffff:192.0.2.8 192.0.2.55 203.0.113.21 2001:db8:2::7",
            "10.0.0.20 ::ffff:10.0.0.20 192.168.7.7 172.31.0.6 100.64.0.1 127.0.0.1 127.200.1.1 ::1 \
             fd00::7 64:ff9b::a00:14 198.51.100.1 198.51.100.20 203.0.113.20 2001:db8:1::20",
        );
    }

    #[test]
    fn a_private_peer_names_its_own_site_and_its_sources() {
        let network = PeerNetwork {
            hosts: all("10.1.0.10"),
            sources: all("10.1.0.10/32 172.16.0.0/12"),
            interface: all("10.1.0.1"),
            other_interfaces: all("10.1.9.1 10.1.0.2"),
            other_trunks: all("10.1.0.77/32 172.16.5.0/24"),
        };
        assert_has(
            &network,
            "10.1.0.55 10.1.7.7 172.17.0.1 192.0.2.55",
            "10.1.9.20 10.1.0.2 10.1.0.77 10.2.0.10 172.16.5.5 192.168.0.1",
        );
    }
}
