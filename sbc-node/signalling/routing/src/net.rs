//! Network values of the core: interfaces, transports, flows and targets. A [`Flow`] is only a
//! value; the edge owns the socket behind it.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use bytes::Bytes;
pub use media_types::InterfaceId;
pub use sbc_cdr_words::TlsFault;
use serde::Deserialize;
use sha2::{Digest, Sha256};

use crate::affinity::Affinity;
use crate::elsewhere::Elsewhere;
use crate::sip::{Out, WriteValue};
use crate::text;

/// SIP transports (RFC 3261 §18, RFC 7118).
///
/// In a cell of a [fleet](crate::fleet), a peer behind the front has a `Front…` variant. It has the name and
/// the security of the peer's transport. But the front has the connection, so its messages are datagrams.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Transport {
    Udp,
    Tcp,
    Tls,
    Ws,
    Wss,
    /// RFC 4168.
    Sctp,
    FrontUdp,
    FrontTcp,
    FrontTls,
    FrontWs,
    FrontWss,
    FrontSctp,
}

impl Transport {
    /// The transports that sockets have.
    pub const ALL: [Transport; 6] = [
        Transport::Udp,
        Transport::Tcp,
        Transport::Tls,
        Transport::Ws,
        Transport::Wss,
        Transport::Sctp,
    ];

    /// Those of [`Transport::ALL`] behind a front, in the same order.
    pub const FRONTED: [Transport; 6] = [
        Transport::FrontUdp,
        Transport::FrontTcp,
        Transport::FrontTls,
        Transport::FrontWs,
        Transport::FrontWss,
        Transport::FrontSctp,
    ];

    /// The position in [`Transport::ALL`] or [`Transport::FRONTED`].
    pub fn index(self) -> usize {
        self as usize % Transport::ALL.len()
    }

    /// Whether the peer is reached through the front of a fleet.
    pub fn is_fronted(self) -> bool {
        self as u8 >= Transport::FrontUdp as u8
    }

    /// The transport that the peer itself uses.
    pub fn plain(self) -> Transport {
        Transport::ALL[self.index()]
    }

    /// The same transport behind a front.
    pub fn fronted(self) -> Transport {
        Transport::FRONTED[self.index()]
    }

    /// The word in the configuration, in logs and in CDRs.
    pub fn as_str(self) -> &'static str {
        match self {
            Transport::Udp | Transport::FrontUdp => "udp",
            Transport::Tcp | Transport::FrontTcp => "tcp",
            Transport::Tls | Transport::FrontTls => "tls",
            Transport::Ws | Transport::FrontWs => "ws",
            Transport::Wss | Transport::FrontWss => "wss",
            Transport::Sctp | Transport::FrontSctp => "sctp",
        }
    }

    /// Whether the transport delivers reliably, as byte streams do (timers A, E and G do not run).
    pub fn is_reliable(self) -> bool {
        matches!(
            self,
            Transport::Tcp | Transport::Tls | Transport::Ws | Transport::Wss | Transport::Sctp
        )
    }

    /// Whether the transport uses TLS.
    pub fn is_secure(self) -> bool {
        matches!(self, Transport::Tls | Transport::Wss | Transport::FrontTls | Transport::FrontWss)
    }

    /// Whether a dialog on this transport may go on by `next`. One that has TLS never loses it, and none
    /// changes between the front and a direct path.
    pub fn may_change_to(self, next: Transport) -> bool {
        (next.is_secure() || !self.is_secure()) && next.is_fronted() == self.is_fronted()
    }

    /// The token of a Via `sent-protocol` (RFC 3261 §20.42, RFC 7118 §5).
    pub fn via_token(self) -> &'static str {
        match self {
            Transport::Tcp => "TCP",
            Transport::Tls => "TLS",
            Transport::Ws => "WS",
            Transport::Wss => "WSS",
            Transport::Sctp => "SCTP",
            Transport::Udp
            | Transport::FrontUdp
            | Transport::FrontTcp
            | Transport::FrontTls
            | Transport::FrontWs
            | Transport::FrontWss
            | Transport::FrontSctp => "UDP",
        }
    }

    /// Value of the `transport` URI parameter (RFC 3261 §19.1.1); `None` where it is the default.
    pub fn uri_param(self) -> Option<&'static str> {
        match self {
            Transport::Udp | Transport::FrontUdp => None,
            Transport::Tcp | Transport::FrontTcp => Some("tcp"),
            Transport::Tls | Transport::FrontTls => Some("tls"),
            Transport::Ws | Transport::Wss | Transport::FrontWs | Transport::FrontWss => Some("ws"),
            Transport::Sctp | Transport::FrontSctp => Some("sctp"),
        }
    }

    /// 5060 or, for TLS, 5061 (RFC 3261 §19.1.2); 80 and 443 for WebSocket (RFC 7118).
    pub fn default_port(self) -> u16 {
        match self {
            Transport::Udp | Transport::Tcp | Transport::Sctp => 5060,
            Transport::FrontUdp | Transport::FrontTcp | Transport::FrontSctp => 5060,
            Transport::Tls | Transport::FrontTls => 5061,
            Transport::Ws | Transport::FrontWs => 80,
            Transport::Wss | Transport::FrontWss => 443,
        }
    }
}

impl fmt::Display for Transport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// Identifies one connection of a stream transport; never reused during the life of the process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ConnId(pub u64);

impl ConnId {
    /// Marks an id that stands for a flow of another node. The ids of this node have the bit clear.
    pub const REMOTE: u64 = 1 << 60;

    pub fn is_remote(self) -> bool {
        self.0 & ConnId::REMOTE != 0
    }
}

/// The path on which a message arrived, and on which its response goes back (RFC 3581, RFC 5626).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Flow {
    pub interface: InterfaceId,
    pub transport: Transport,
    /// Our address (the local one, not the advertised one).
    pub local: SocketAddr,
    pub remote: SocketAddr,
    /// The connection; `None` for UDP.
    pub conn: Option<ConnId>,
}

/// The domain that a target was resolved from, as numbered by the edge. The certificate of a
/// secured connection must be valid for it (RFC 5922 §7). 0 means none: the target was given as an
/// address.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct DomainId(pub u32);

impl DomainId {
    /// The number of a host behind a front. It is the same on all nodes and in all releases.
    pub fn of_fronted(host: &str) -> DomainId {
        let digest = Sha256::digest(host.trim_end_matches('.').to_ascii_lowercase());
        DomainId(digest.iter().take(4).fold(0, |number, &byte| number << 8 | u32::from(byte)))
    }
}

/// The address for a new request: one result of RFC 3263 resolution.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Target {
    pub transport: Transport,
    pub addr: SocketAddr,
    /// Set by the edge, only for secured and fronted transports. The core passes it on unread.
    pub domain: DomainId,
    /// Our address from which the peer expects requests: the one at which it registered or called.
    /// Its NAT drops packets from any other. `None` if the peer expects no particular address.
    pub local: Option<SocketAddr>,
}

impl Target {
    /// A target without a domain name.
    pub fn new(transport: Transport, addr: SocketAddr) -> Target {
        Target { transport, addr, domain: DomainId::default(), local: None }
    }

    /// The target at the remote end of a flow. It expects requests from the flow's local address.
    pub fn of_flow(flow: &Flow) -> Target {
        Target { local: Some(flow.local), ..Target::new(flow.transport, flow.remote) }
    }
}

/// The destination of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Destination {
    /// Back on a known flow (responses, in-dialog requests over a connection).
    Flow(Flow),
    /// To a target through an interface; the edge opens or reuses a connection for stream
    /// transports.
    Target { interface: InterfaceId, target: Target },
}

/// A message to send.
#[derive(Clone, Debug)]
pub struct Transmit {
    pub dest: Destination,
    pub data: Bytes,
    /// Set if a failure has to be reported.
    pub token: Option<SendToken>,
}

/// Identifies a transmission, so that [`Input::SendFailed`](crate::contract::Input::SendFailed) can
/// refer to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct SendToken(pub u64);

/// The reason why a message could not be sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SendError {
    /// ICMP port/host unreachable, connection refused, no route.
    Unreachable,
    /// Connecting took longer than allowed.
    Timeout,
    /// The connection closed before the message was written.
    Closed,
    /// The send queue is full.
    Full,
    /// Larger than the transport can carry (EMSGSIZE).
    TooLarge,
    /// The peer was reached, but the connection could not be secured by TLS.
    Tls(TlsFault),
}

impl SendError {
    /// The error as a phrase for operators.
    pub fn words(self) -> &'static str {
        match self {
            SendError::Unreachable => "connection refused, or no way to the peer",
            SendError::Timeout => "the peer accepts no connection: a firewall may drop its packets",
            SendError::Closed => "the peer closed the connection",
            SendError::Full => "a queue of this node is full",
            SendError::TooLarge => "the request is too large for UDP",
            SendError::Tls(fault) => fault.words(),
        }
    }
}

/// A next hop to be resolved as RFC 3263 says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResolveQuery {
    pub host: String,
    /// An explicit port rules out SRV (RFC 3263 §4.2).
    pub port: Option<u16>,
    /// An explicit transport rules out NAPTR (RFC 3263 §4.1).
    pub transport: Option<Transport>,
    pub sips: bool,
    /// The interface to send from. It decides which transports and address families are usable.
    pub interface: InterfaceId,
    /// Orders the servers of one priority. `None` draws their order.
    pub affinity: Option<Affinity>,
}

/// The host of an advertised address, written into Via, Contact and SDP.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Host {
    Ip(IpAddr),
    Name(Arc<str>),
}

impl WriteValue for Host {
    /// Writes the same text as its `Display`.
    fn write_value(&self, out: &mut Out<'_>) {
        match self {
            Host::Ip(ip @ IpAddr::V4(_)) => ip.write_value(out),
            Host::Ip(ip @ IpAddr::V6(_)) => ("[", ip, "]").write_value(out),
            Host::Name(name) => out.str(name),
        }
    }
}

impl fmt::Display for Host {
    /// As in a URI: IPv6 in brackets (RFC 3261 §25.1 `IPv6reference`).
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Host::Ip(IpAddr::V4(ip)) => write!(f, "{ip}"),
            Host::Ip(IpAddr::V6(ip)) => write!(f, "[{ip}]"),
            Host::Name(name) => f.write_str(name),
        }
    }
}

impl Host {
    /// Appends the text that `Display` produces.
    pub fn push_to(&self, out: &mut String) {
        match self {
            Host::Ip(ip @ IpAddr::V4(_)) => text::push_ip(out, *ip),
            Host::Ip(ip @ IpAddr::V6(_)) => {
                out.push('[');
                text::push_ip(out, *ip);
                out.push(']');
            }
            Host::Name(name) => out.push_str(name),
        }
    }
}

/// Our address towards a peer inside the process. No socket has it: its messages pass by queues.
pub const INTERNAL: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(127, 83, 66, 67)), 5060);

/// The address of the peer that answers the callers of queues and park slots. The core plays it itself.
pub const WAITING_ROOM: SocketAddr =
    SocketAddr::new(IpAddr::V4(Ipv4Addr::new(127, 83, 66, 68)), 5060);

/// A listening socket of the edge, and the address that we advertise for it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listener {
    pub transport: Transport,
    pub local: SocketAddr,
    pub advertise_host: Host,
    pub advertise_port: u16,
    /// No longer configured, but kept open for the calls that began on it.
    pub retired: bool,
    /// The group of floating addresses that `local` belongs to; 0 if it does not float.
    pub group: u32,
}

impl Listener {
    /// The Warning of a `sips:` request that is refused here (RFC 5630 §5.3).
    pub fn sips_warning(&self) -> String {
        format!("380 {} \"SIPS Not Allowed\"", self.advertise_host)
    }
}

/// A peer or a URI, read as a destination.
#[derive(Debug)]
pub enum NextHop {
    Address(Target),
    Name(ResolveQuery),
    /// Not a SIP URI, or a transport that we do not support or must not use.
    Unusable,
}

/// The role of the SBC on an interface. No request passes from one role to the other.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Mode {
    #[default]
    B2bua,
    /// RFC 3261 §16.
    Proxy,
}

/// One signalling interface.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Interface {
    pub id: InterfaceId,
    pub name: Arc<str>,
    pub realm: Arc<str>,
    pub mode: Mode,
    pub listeners: Vec<Listener>,
    /// Whether the interface carries media (has a `media` section).
    pub media: bool,
    /// The address groups of its media addresses, 0 for those that do not float.
    pub media_groups: Vec<u32>,
    /// The address groups that other nodes hold. All interfaces share this set.
    pub elsewhere: Arc<Elsewhere>,
    /// Whether the media side sends connectivity checks itself (full ICE).
    pub full_ice: bool,
    /// Send requests that are too large for UDP by TCP, if the interface listens on TCP (RFC 3261
    /// §18.1.1). Otherwise they go in IP fragments.
    pub large_by_tcp: bool,
    /// Further names and addresses by which URIs may name the proxy, each with its port if it has a particular one.
    pub aliases: Vec<(Host, Option<u16>)>,
    /// Whether the proxy writes CDRs of the calls that arrive here.
    pub proxy_cdrs: bool,
}

impl Interface {
    /// The listeners that need a socket.
    pub fn sockets(&self) -> impl Iterator<Item = &Listener> {
        self.listeners.iter().filter(|it| it.local != INTERNAL && !it.transport.is_fronted())
    }

    /// The listeners with the transport and address family of `target`. Retired ones come last.
    fn fitting(&self, target: &Target) -> impl Iterator<Item = &Listener> {
        let (transport, is_ipv4) = (target.transport, target.addr.is_ipv4());
        let fits = move |l: &&Listener| {
            l.transport == transport && (l.local.is_ipv4() == is_ipv4 || transport.is_fronted())
        };
        self.listeners.iter().filter(fits)
    }

    /// The listener to send from, among those with the transport and address family of `target`:
    /// the one from which the peer expects requests, or else the first one whose address no other
    /// node holds. If the expected address belongs to another node or transport, a listener with
    /// the same port is preferred, then one with the same IP address.
    pub fn listener_for(&self, target: &Target) -> Option<&Listener> {
        // Most interfaces have one listener for each transport and address family.
        let mut others = self.fitting(target);
        let first = others.next()?;
        if others.next().is_none() {
            return Some(first);
        }
        let mut fitting = self.fitting(target);
        match target.local {
            None => fitting.find(|l| !self.elsewhere.has(l.group)).or(Some(first)),
            Some(known) => {
                fitting.min_by_key(|l| (l.local.port() != known.port(), l.local.ip() != known.ip()))
            }
        }
    }

    /// Sets the source address of the target to an address of this group, if there is one and the
    /// peer expects no other.
    pub fn from_group(&self, target: Target, group: u32) -> Target {
        if group == 0 || target.local.is_some() {
            return target;
        }
        let near = self.fitting(&target).find(|l| l.group == group && !l.retired);
        Target { local: near.map(|l| l.local), ..target }
    }

    /// Sets the source address for a call to a trunk that we register with: the first address,
    /// which is the registered one.
    pub fn from_first(&self, target: Target) -> Target {
        let first = self.fitting(&target).next().filter(|l| l.group != 0).map(|l| l.local);
        Target { local: target.local.or(first), ..target }
    }

    /// Clears the source address of the target if another node holds it: a connection can only be
    /// opened from an address of this node.
    pub fn from_here(&self, target: Target) -> Target {
        Target { local: target.local.filter(|local| self.is_here(local.ip())), ..target }
    }

    /// Whether no other node holds this address of the interface. Every node has the wildcard address.
    pub fn is_here(&self, local: IpAddr) -> bool {
        local.is_unspecified()
            || !self.listeners.iter().any(|l| l.local.ip() == local && self.elsewhere.has(l.group))
    }

    /// The group of the media address for a call of address group `group`. In order of preference:
    /// the same group, 0 (an address that does not float), or the first group. See
    /// [`SideSpec::group`](media_types::SideSpec::group).
    pub fn media_group(&self, group: u32) -> u32 {
        let groups = &self.media_groups;
        let fitting = [group, 0].into_iter().find(|group| groups.contains(group));
        fitting.or(groups.first().copied()).unwrap_or(0)
    }

    /// Whether a call of an address group can have its media on this node.
    pub fn has_media_for(&self, group: u32) -> bool {
        let media = self.media_group(group);
        media == group || !self.elsewhere.has(media)
    }
}
