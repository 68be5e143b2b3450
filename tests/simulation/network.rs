//! The addresses of a run, and the packets between the SBC and its peers.

use std::net::{IpAddr, SocketAddr};

use bytes::Bytes;
use sbc_contract::net::InterfaceId;

// The configuration numbers interfaces in the order of their names.
pub(crate) const INSIDE: InterfaceId = InterfaceId(0);
pub(crate) const OUTSIDE: InterfaceId = InterfaceId(1);
/// The interface of the waiting room of queues, which follows those of the file.
pub(crate) const INTERNAL: InterfaceId = InterfaceId(2);
pub(crate) const GROUPS: [u32; 3] = [1, 2, 3];
pub(crate) const SIP_PORT: u16 = 5060;

fn address(interface: InterfaceId, host: usize) -> IpAddr {
    let net = if interface == OUTSIDE { 1 } else { 2 };
    IpAddr::from([10, net, 0, u8::try_from(host).expect("a few hosts")])
}

pub(crate) fn floating(interface: InterfaceId, group: u32) -> IpAddr {
    address(interface, 100 + group as usize)
}

pub(crate) fn all_floating() -> impl Iterator<Item = IpAddr> {
    GROUPS.into_iter().flat_map(|group| [floating(OUTSIDE, group), floating(INSIDE, group)])
}

/// The address of a machine in a cluster without floating addresses.
pub(crate) fn fixed(interface: InterfaceId, node: usize) -> IpAddr {
    address(interface, 51 + node)
}

/// The carrier or the PBX.
pub(crate) fn peer(interface: InterfaceId) -> IpAddr {
    address(interface, 10)
}

/// A phone that registers.
pub(crate) fn registrant(number: usize) -> IpAddr {
    address(OUTSIDE, 20 + number)
}

/// A packet between the SBC and a peer.
pub(crate) struct Frame {
    pub(crate) from: SocketAddr,
    pub(crate) to: SocketAddr,
    pub(crate) payload: Payload,
}

/// A UDP datagram, or a TCP segment. Segments are never lost on the way, and keep their order.
pub(crate) enum Payload {
    Datagram(Bytes),
    Open,
    Accept,
    /// Whole messages, or a keepalive.
    Data(Bytes),
    /// FIN or RST.
    End,
}
