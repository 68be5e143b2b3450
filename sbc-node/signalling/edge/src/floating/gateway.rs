//! Asks a gateway for its Ethernet address on one device: by ARP (RFC 826) for IPv4, and by a neighbour
//! solicitation (RFC 4861 §7.2.2) for IPv6. Routers answer these even if they filter pings.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use nix::ifaddrs::InterfaceAddress;

use super::announce::hardware_address;
use super::probe::ProbeRequest;
use super::{device_index, frames};

/// A neighbour that must answer on a device of floating addresses.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Gateway {
    pub address: IpAddr,
    pub device: String,
}

/// The requests to one gateway. Dropping it blocks for tens of milliseconds.
#[derive(Debug)]
pub struct GatewayProbe(ProbeRequest);

impl GatewayProbe {
    /// Sends the first request. No request comes from one of the `floating` addresses, because the
    /// gateway would then send its traffic to this node.
    ///
    /// # Errors
    /// If the device is missing or has no Ethernet address, or the process lacks `CAP_NET_RAW`.
    pub fn open(gateway: &Gateway, floating: &[IpAddr]) -> io::Result<GatewayProbe> {
        let index = device_index(&gateway.device).map_err(io::Error::other)?;
        let mac = hardware_address(&gateway.device)?;
        let mac = mac.ok_or_else(|| io::Error::other("the device has no Ethernet address"))?;
        let mut own = nix::ifaddrs::getifaddrs()?.filter(|it| it.interface_name == gateway.device);
        let is_fixed = |address: IpAddr| !floating.contains(&address);
        let frame = match gateway.address {
            IpAddr::V4(ip) => {
                // Routers ignore a sender outside their subnet, but answer a probe (RFC 5227 §2.5).
                let sender =
                    own.find_map(|it| in_subnet_of(ip, &it).filter(|a| is_fixed((*a).into())));
                frames::arp_from(mac, sender.unwrap_or(Ipv4Addr::UNSPECIFIED), ip, 1)
            }
            IpAddr::V6(ip) => {
                // Without a source, a gateway that is starting would take its address for a duplicate.
                let source = own.find_map(|it| link_local(&it).filter(|a| is_fixed((*a).into())));
                frames::solicitation_from(mac, source.unwrap_or_else(|| link_local_of(mac)), ip)
            }
        };
        let probe_request = ProbeRequest::with_frame(index, gateway.address, frame)?;
        probe_request.send();
        Ok(GatewayProbe(probe_request))
    }

    /// Returns whether the gateway has answered since the last request, and sends the next one. It
    /// does not block.
    pub fn ask(&self) -> bool {
        let has_answered = !self.0.claimants().is_empty();
        self.0.send();
        has_answered
    }
}

fn in_subnet_of(gateway: Ipv4Addr, entry: &InterfaceAddress) -> Option<Ipv4Addr> {
    let address = entry.address?.as_sockaddr_in()?.ip();
    let mask = entry.netmask?.as_sockaddr_in()?.ip();
    (address & mask == gateway & mask).then_some(address)
}

fn link_local(entry: &InterfaceAddress) -> Option<Ipv6Addr> {
    Some(entry.address?.as_sockaddr_in6()?.ip()).filter(Ipv6Addr::is_unicast_link_local)
}

/// The link-local address that belongs to an Ethernet address (RFC 2464 §4 and §5).
fn link_local_of(mac: [u8; 6]) -> Ipv6Addr {
    let identifier = [mac[0] ^ 2, mac[1], mac[2], 0xff, 0xfe, mac[3], mac[4], mac[5]];
    Ipv6Addr::from_bits((0xfe80 << 112) | u128::from(u64::from_be_bytes(identifier)))
}
