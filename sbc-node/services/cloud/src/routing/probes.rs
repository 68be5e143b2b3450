//! Lets the probes of a load balancer reach a machine that does not have their destination address.
//!
//! ```text
//! ip route add local default dev lo table 1468
//! ip rule add priority 100 to ADDRESS ipproto tcp dport PORT lookup 1468
//! ```
//!
//! A local route for the whole address, as Google's guest agent adds it, would put the address on all
//! nodes. With this rule a standby answers neither ARP nor SIP. It may outlive the process: without the
//! listener, nothing is answered.

use std::io;
use std::net::{IpAddr, SocketAddr};

use rtnetlink::packet_route::route::{RouteScope, RouteType};
use rtnetlink::packet_route::rule::RulePortRange;
use rtnetlink::packet_route::{AddressFamily, IpProtocol};
use rtnetlink::{Error, Handle, RouteMessageBuilder, RuleMessageBuilder};

use super::with_netlink;

const TABLE: u32 = 1_468;
/// Before the rules of network plugins. With a fixed priority the kernel refuses a duplicate.
const PRIORITY: u32 = 100;
/// The index of the loopback device, in every namespace.
const LOOPBACK: u32 = 1;

/// Delivers TCP for this address and port locally. A repetition changes nothing.
pub(crate) async fn admit_probes(probed: SocketAddr) -> io::Result<()> {
    with_netlink(|netlink| add(netlink, probed)).await
}

async fn add(netlink: Handle, probed: SocketAddr) -> Result<(), Error> {
    let (family, bits) =
        if probed.is_ipv4() { (AddressFamily::Inet, 32) } else { (AddressFamily::Inet6, 128) };
    let route =
        RouteMessageBuilder::<IpAddr>::new_static().kind(RouteType::Local).scope(RouteScope::Host);
    let mut route = route.output_interface(LOOPBACK).table_id(TABLE).build();
    route.header.address_family = family;
    netlink.route().replace(route).execute().await?;

    let rule = RuleMessageBuilder::<IpAddr>::new()
        .table_id(TABLE)
        .priority(PRIORITY)
        .destination_prefix(probed.ip(), bits)
        .ip_protocol(IpProtocol::Tcp)
        .destination_port_range(RulePortRange::new(probed.port(), probed.port()))
        .build();
    match netlink.rule().add(rule).execute().await {
        Err(Error::NetlinkError(error)) if error.to_io().kind() == io::ErrorKind::AlreadyExists => {
            Ok(())
        }
        result => result,
    }
}
