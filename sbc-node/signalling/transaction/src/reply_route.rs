//! The destination of the response to a request: RFC 3261 §18.2.2 and RFC 3581 §4.
//!
//! The response's own Via is written by `sip::response`, which is given the same source address.

use std::net::{IpAddr, SocketAddr};

use crate::net::{Destination, Flow, Target, Transport};
use crate::sip::Via;

/// The destination of a response, and the fallback if that fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplyRoute {
    pub dest: Destination,
    /// For stream transports: a new connection to the source address and the port of `sent-by`.
    pub fallback: Option<Destination>,
}

/// The route for the response to a request that arrived on `flow` with `via` on top.
///
/// - Streams: the connection; then a new one to the source address and the `sent-by` port.
/// - UDP with `maddr`: that address (unicast only) and the `sent-by` port.
/// - UDP with `rport`: exactly the source address and port.
/// - Other UDP: the source address and the `sent-by` port.
pub fn reply_route(flow: &Flow, via: &Via<'_>) -> ReplyRoute {
    let port = via.port.unwrap_or(flow.transport.default_port());
    if flow.transport.is_reliable() {
        let addr = SocketAddr::new(flow.remote.ip(), port);
        let target = Target { addr, ..Target::of_flow(flow) };
        // A browser cannot accept connections (RFC 7118 §5).
        let listens = !matches!(flow.transport, Transport::Ws | Transport::Wss);
        let fallback = Destination::Target { interface: flow.interface, target };
        return ReplyRoute {
            dest: Destination::Flow(*flow),
            fallback: listens.then_some(fallback),
        };
    }
    // The topmost Via is that of the front, which knows the way to the peer.
    if flow.transport.is_fronted() {
        return ReplyRoute { dest: Destination::Flow(*flow), fallback: None };
    }
    let (maddr, rport) = match only_rport(via.params.0) {
        Some(rport) => (None, rport),
        None => (via.params.get("maddr"), via.params.has("rport")),
    };
    let remote = match maddr.and_then(|text| usable(text, flow)) {
        Some(ip) => SocketAddr::new(ip, port),
        None if rport => flow.remote,
        None => SocketAddr::new(flow.remote.ip(), port),
    };
    ReplyRoute { dest: Destination::Flow(Flow { remote, ..*flow }), fallback: None }
}

/// [`reply_route`] without `maddr`, by which a sender could turn a proxy's responses on a third party.
pub fn reply_route_to_source(flow: &Flow, via: &Via<'_>) -> ReplyRoute {
    let mut route = reply_route(flow, via);
    if let Destination::Flow(Flow { remote, .. }) = &mut route.dest
        && remote.ip() != flow.remote.ip()
    {
        let port = if via.params.has("rport") { flow.remote.port() } else { remote.port() };
        *remote = SocketAddr::new(flow.remote.ip(), port);
    }
    route
}

/// A fast path for the usual Via, with no parameters but `branch` and `rport`: whether it has
/// `rport`. `None` for any other Via.
fn only_rport(mut params: &str) -> Option<bool> {
    let mut rport = false;
    while !params.is_empty() {
        if let Some(branch) = params.strip_prefix(";branch=") {
            let end = memchr::memchr2(b';', b'"', branch.as_bytes()).unwrap_or(branch.len());
            params = branch.get(end..)?;
        } else {
            params = params.strip_prefix(";rport")?;
            rport = true;
        }
        if !params.is_empty() && !params.starts_with(';') {
            return None;
        }
    }
    Some(rport)
}

/// The address in `maddr`, if it is unicast, of the flow's family and allowed as a destination.
fn usable(maddr: &str, flow: &Flow) -> Option<IpAddr> {
    let ip: IpAddr = maddr.trim_matches(['[', ']']).parse().ok()?;
    let usable = !ip.is_multicast() && !ip.is_unspecified() && !ip.is_loopback();
    (usable && ip.is_ipv4() == flow.remote.is_ipv4()).then_some(ip)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::{ConnId, InterfaceId};
    use crate::sip::value::FromValue;

    fn flow(transport: Transport) -> Flow {
        Flow {
            interface: InterfaceId(3),
            transport,
            local: "192.0.2.1:5060".parse().expect("addr"),
            remote: "198.51.100.7:40000".parse().expect("addr"),
            conn: transport.is_reliable().then_some(ConnId(9)),
        }
    }

    fn remote(transport: Transport, via: &str) -> String {
        let via = Via::from_value(via).expect("via");
        match reply_route(&flow(transport), &via).dest {
            Destination::Flow(flow) => flow.remote.to_string(),
            Destination::Target { .. } => unreachable!("first way is the flow"),
        }
    }

    #[test]
    fn rfc3261_18_2_2_and_rfc3581_4_udp() {
        for (via, expected) in [
            ("SIP/2.0/UDP 10.0.0.1:5070;branch=z9hG4bK1", "198.51.100.7:5070"),
            ("SIP/2.0/UDP 10.0.0.1;branch=z9hG4bK1", "198.51.100.7:5060"),
            ("SIP/2.0/UDP 10.0.0.1:5070;branch=z9hG4bK1;rport", "198.51.100.7:40000"),
            ("SIP/2.0/UDP 10.0.0.1:5070;rport;branch=z9hG4bK1", "198.51.100.7:40000"),
            ("SIP/2.0/UDP 10.0.0.1:5070;branch=z9hG4bK1;RPORT=5070;x", "198.51.100.7:40000"),
            ("SIP/2.0/UDP 10.0.0.1:5070;branch=z9hG4bK1;rports", "198.51.100.7:5070"),
            ("SIP/2.0/UDP h:5070;maddr=203.0.113.5", "203.0.113.5:5070"),
            ("SIP/2.0/UDP h:5070;branch=z9hG4bK1;maddr=203.0.113.5;rport", "203.0.113.5:5070"),
            // Neither to an address chosen by an attacker nor to many at once.
            ("SIP/2.0/UDP h:5070;maddr=127.0.0.1", "198.51.100.7:5070"),
            ("SIP/2.0/UDP h:5070;maddr=224.0.1.75", "198.51.100.7:5070"),
            ("SIP/2.0/UDP h:5070;maddr=[2001:db8::1]", "198.51.100.7:5070"),
        ] {
            assert_eq!(remote(Transport::Udp, via), expected, "{via}");
        }
    }

    #[test]
    fn rfc3261_18_2_2_streams_go_back_and_then_to_sent_by() {
        let via = Via::from_value("SIP/2.0/TCP 10.0.0.1:5070;branch=z9hG4bK1").expect("via");
        let route = reply_route(&flow(Transport::Tcp), &via);
        assert_eq!(route.dest, Destination::Flow(flow(Transport::Tcp)));
        let addr = "198.51.100.7:5070".parse().expect("addr");
        let local = Some(flow(Transport::Tcp).local);
        let target = Target { local, ..Target::new(Transport::Tcp, addr) };
        let fallback = Destination::Target { interface: InterfaceId(3), target };
        assert_eq!(route.fallback, Some(fallback));
        assert_eq!(reply_route(&flow(Transport::Wss), &via).fallback, None);
    }
}
