//! `sbc-node firewall`: prints an nftables ruleset that admits what a configuration listens on.
//!
//! The rules treat all packets of a media stream alike, so the kernel relay and the bypass keep working.

use std::fmt::Write as _;
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::str::FromStr;

use sbc_config::Config;
use sbc_contract::net::Transport;

/// The arguments of the command.
#[derive(clap::Args)]
pub struct Args {
    /// The configuration file.
    pub file: PathBuf,
    /// Also admit traffic of another program: ports, such as tcp/179 or udp/161-162, or one of the
    /// protocols esp, ah, gre, ipip, ospf and vrrp. SSH on port 22 is always admitted.
    #[arg(long, value_name = "PROTOCOL[/PORT]")]
    pub allow: Vec<Allowed>,
    /// Leave SIP and media in connection tracking. A host needs this if it translates addresses
    /// (NAT), as it does for containers.
    #[arg(long)]
    pub track: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Protocol {
    Tcp,
    Udp,
    Sctp,
}

/// The IP protocols without ports that `--allow` takes, with their numbers.
const IP_PROTOCOLS: [(&str, u8); 6] =
    [("ipip", 4), ("gre", 47), ("esp", 50), ("ah", 51), ("ospf", 89), ("vrrp", 112)];

/// The traffic of another program, as the condition of its rule.
#[derive(Clone, Debug)]
pub struct Allowed(String);

/// A range of local ports.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Ports {
    protocol: Protocol,
    /// `None` for all addresses of the host.
    address: Option<IpAddr>,
    range: RangeInclusive<u16>,
}

/// Ports to admit, with the comment of their rule.
#[derive(PartialEq, Eq)]
struct Service {
    purpose: &'static str,
    ports: Ports,
}

impl FromStr for Allowed {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Allowed, Self::Err> {
        const USAGE: &str =
            "write a protocol and a port or a range, such as tcp/179 or udp/161-162";
        let ip_protocol = IP_PROTOCOLS.iter().find(|(name, _)| name.eq_ignore_ascii_case(text));
        if let Some((_, number)) = ip_protocol {
            return Ok(Allowed(format!("meta l4proto {number}")));
        }
        let (protocol, range) = text.split_once('/').ok_or(USAGE)?;
        let protocol = match protocol.to_ascii_lowercase().as_str() {
            "tcp" => Protocol::Tcp,
            "udp" => Protocol::Udp,
            "sctp" => Protocol::Sctp,
            _ => return Err("the protocol must be tcp, udp or sctp"),
        };
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        match (first.parse(), last.parse()) {
            (Ok(first @ 1..), Ok(last)) if first <= last => {
                Ok(Allowed(Ports { protocol, address: None, range: first..=last }.condition('d')))
            }
            _ => Err(USAGE),
        }
    }
}

impl Ports {
    fn of(protocol: Protocol, listener: SocketAddr) -> Ports {
        Ports::at(protocol, listener.ip(), listener.port()..=listener.port())
    }

    fn at(protocol: Protocol, address: IpAddr, range: RangeInclusive<u16>) -> Ports {
        let address = (!address.is_unspecified()).then(|| address.to_canonical());
        Ports { protocol, address, range }
    }

    /// The condition of a rule. `end` is `d` for packets to these ports, and `s` for those from them.
    fn condition(&self, end: char) -> String {
        let address = match self.address {
            Some(IpAddr::V4(ip)) => format!("ip {end}addr {ip} "),
            Some(IpAddr::V6(ip)) => format!("ip6 {end}addr {ip} "),
            None => String::new(),
        };
        let protocol = match self.protocol {
            Protocol::Tcp => "tcp",
            Protocol::Udp => "udp",
            Protocol::Sctp => "sctp",
        };
        let (first, last) = (self.range.start(), self.range.end());
        let ports = if first == last { first.to_string() } else { format!("{first}-{last}") };
        format!("{address}{protocol} {end}port {ports}")
    }
}

/// The listeners of a configuration that other hosts can reach. Media comes first, because it has the
/// most packets.
fn services(config: &Config) -> Vec<Service> {
    let mut all = Vec::new();
    let mut add = |purpose, ports: Ports| {
        let service = Service { purpose, ports };
        if !service.ports.address.is_some_and(|ip| ip.is_loopback()) && !all.contains(&service) {
            all.push(service);
        }
    };
    for interface in &config.media.interfaces {
        for address in interface.v4.iter().chain(&interface.v6) {
            add("media", Ports::at(Protocol::Udp, address.local, interface.ports.clone()));
            if config.interconnect.msrp.is_some() {
                add("MSRP", Ports::at(Protocol::Tcp, address.local, interface.ports.clone()));
            }
        }
    }
    for interface in &config.interfaces {
        let policy = config.connection_policies.get(&interface.id);
        for listener in interface.sockets() {
            let protocol = match listener.transport {
                Transport::Udp => Protocol::Udp,
                Transport::Sctp => Protocol::Sctp,
                _ => Protocol::Tcp,
            };
            add("SIP", Ports::of(protocol, listener.local));
            if let (Protocol::Sctp, Some(policy)) = (protocol, policy) {
                for address in &policy.sctp_addresses {
                    add(
                        "SIP",
                        Ports::of(protocol, SocketAddr::new(*address, listener.local.port())),
                    );
                }
            }
        }
    }
    for listener in config.stun.iter().flat_map(|stun| &stun.listen) {
        add("STUN", Ports::of(Protocol::Udp, *listener));
    }
    for (purpose, listener) in tcp_servers(config) {
        if let Some(listener) = listener {
            add(purpose, Ports::of(Protocol::Tcp, listener));
        }
    }
    all
}

fn tcp_servers(config: &Config) -> [(&'static str, Option<SocketAddr>); 9] {
    let (cluster, control) = (config.cluster.as_ref(), config.control.as_ref());
    [
        ("cluster", cluster.and_then(|cluster| cluster.listen)),
        (
            "load balancer probes",
            cluster.and_then(|cluster| cluster.cloud.as_ref()?.probe_address()),
        ),
        ("XCAP", config.xcap.as_ref().map(|xcap| xcap.listen)),
        ("ACME challenges", config.acme.as_ref().and_then(|acme| acme.listen)),
        ("metrics and health checks", config.metrics),
        ("web console", config.console.as_ref().map(|console| console.listen)),
        ("HTTP API", control.map(|control| control.listen)),
        ("gRPC for tenants", control.and_then(|control| control.tenant_grpc)),
        ("remote sbcctl", config.admin.remote.as_ref().map(|(listener, _)| *listener)),
    ]
}

/// A warning if the ruleset may break other traffic of this host. Container engines turn forwarding on.
/// They keep the source port when they masquerade, so replies may arrive at an untracked media port.
pub fn warning(args: &Args) -> Option<&'static str> {
    let forwards =
        std::fs::read("/proc/sys/net/ipv4/ip_forward").is_ok_and(|it| it.starts_with(b"1"));
    (forwards && !args.track).then_some(
        "this host forwards packets; if it also translates them (NAT), as for containers, add --track",
    )
}

/// The ruleset, as a file for `nft -f`.
pub fn ruleset(config: &Config, args: &Args) -> String {
    let (mut inbound, mut outbound, mut accepted) = (String::new(), String::new(), String::new());
    let mut admit = |condition: &str, purpose: &str| {
        let _ = writeln!(accepted, "        {condition} accept comment \"{purpose}\"");
    };
    for Service { purpose, ports } in services(config) {
        admit(&ports.condition('d'), purpose);
        if ports.protocol == Protocol::Udp && !args.track {
            let _ = writeln!(inbound, "        {} notrack", ports.condition('d'));
            let _ = writeln!(outbound, "        {} notrack", ports.condition('s'));
        }
    }
    admit("tcp dport 22", "SSH");
    args.allow.iter().for_each(|Allowed(condition)| admit(condition, "--allow"));
    format!(
        r#"# Written by `sbc-node firewall`. Write it again when the node's addresses or ports change.
# Loading this file replaces the table sbc_firewall, and leaves all other tables alone.
# To block a host, add a rule with `drop` in a table of your own.

table inet sbc_firewall
delete table inet sbc_firewall

table inet sbc_firewall {{
    # A flood of UDP must not fill the table of connection tracking. NAT needs that table, so on a
    # host with NAT or containers, write this file with --track.
    chain prerouting {{
        type filter hook prerouting priority raw; policy accept;
{inbound}    }}

    chain output {{
        type filter hook output priority raw; policy accept;
{outbound}    }}

    chain input {{
        type filter hook input priority filter; policy drop;
{accepted}        iifname "lo" accept
        ct state established,related accept
        # Errors about untracked packets are not `related`, and path MTU discovery needs them.
        icmp type {{ destination-unreachable, time-exceeded, parameter-problem, echo-request }} accept
        icmpv6 type {{ destination-unreachable, packet-too-big, time-exceeded, parameter-problem, echo-request }} accept
        icmpv6 type {{ nd-neighbor-solicit, nd-neighbor-advert, nd-router-advert, mld-listener-query }} accept
        meta nfproto ipv4 udp sport 67 udp dport 68 accept comment "DHCP client"
        ip6 daddr fe80::/10 udp sport 547 udp dport 546 accept comment "DHCPv6 client"
    }}
}}
"#
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn further_traffic_is_a_protocol_with_or_without_ports() {
        let condition = |text: &str| text.parse().map(|Allowed(condition)| condition);
        assert_eq!(condition("TCP/179").as_deref(), Ok("tcp dport 179"));
        assert_eq!(condition("udp/161-162").as_deref(), Ok("udp dport 161-162"));
        assert_eq!(condition("esp").as_deref(), Ok("meta l4proto 50"));
        for wrong in ["179", "gre/1", "tcp/0", "tcp/9-8", "tcp/65536", "tcp/22 accept", "tcp/"] {
            assert!(condition(wrong).is_err(), "{wrong}");
        }
    }
}
