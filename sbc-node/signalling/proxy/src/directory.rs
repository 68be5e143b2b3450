//! The configuration in force, with the listeners and trunks of the proxy under their marks.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use bytes::Bytes;
use hashbrown::HashMap;

use super::token::{FlowMark, Signer, SocketMark, TrunkMark};
use crate::contract::Config;
use crate::net::{Destination, Flow, Host, Interface, InterfaceId, Listener, Mode, Target};
use crate::routing::{Trunk, TrunkId};
use crate::rules::{self, Rule, RuleDirection};
use crate::sip::UriRef;

/// A listener of the proxy, with the texts that name it.
pub(super) struct Socket {
    pub(super) interface: InterfaceId,
    pub(super) listener: Listener,
    pub(super) mark: SocketMark,
    /// `SIP/2.0/UDP host:port;branch=`.
    pub(super) via: Box<str>,
    /// The advertised `host:port`.
    pub(super) address: Box<str>,
}

impl Socket {
    /// The mark of a flow at this listener.
    pub(super) fn mark_flow(&self, flow: &Flow) -> FlowMark {
        let Flow { transport, remote, conn, .. } = *flow;
        FlowMark { socket: self.mark, transport, remote, conn }
    }

    /// The flow by which a message for `dest` leaves this listener.
    pub(super) fn flow_to(&self, dest: &Destination) -> Flow {
        match *dest {
            Destination::Flow(flow) => flow,
            Destination::Target { interface, target } => Flow {
                interface,
                transport: target.transport,
                local: self.listener.local,
                remote: target.addr,
                conn: None,
            },
        }
    }

    fn is_named_by(&self, uri: &UriRef<'_>) -> bool {
        let Listener { local, advertise_host, advertise_port, .. } = &self.listener;
        let has_host = match (uri.ip(), advertise_host) {
            (Some(ip), Host::Ip(own)) => ip == *own || ip == local.ip(),
            (Some(ip), Host::Name(_)) => ip == local.ip(),
            (None, Host::Name(own)) => own.eq_ignore_ascii_case(uri.host()),
            (None, Host::Ip(_)) => false,
        };
        has_host && uri.port().is_none_or(|port| port == *advertise_port || port == local.port())
    }
}

pub(super) struct Directory {
    pub(super) config: Arc<Config>,
    pub(super) signer: Signer,
    /// Whether a route relays by the Request-URI.
    pub(super) has_relay: bool,
    /// By interface and listener. An interface of the B2BUA has none.
    sockets: Vec<Vec<Socket>>,
    trunks: HashMap<TrunkMark, TrunkId>,
}

impl Directory {
    pub(super) fn new(config: Arc<Config>) -> Directory {
        let signer = Signer::new(&config.proxy_key);
        let sockets = config.interfaces.iter().map(|it| sockets_of(it, &signer)).collect();
        let trunks = config.routing.trunks().filter(|trunk| trunk.config.mode == Mode::Proxy);
        let trunks = trunks.map(|trunk| (signer.trunk(trunk.name()), trunk.id)).collect();
        let has_relay = config.routing.has_relay();
        Directory { config, signer, has_relay, sockets, trunks }
    }

    /// `None` unless it is an interface of the proxy.
    pub(super) fn interface(&self, id: InterfaceId) -> Option<&Interface> {
        self.config.interfaces.get(usize::from(id.0)).filter(|it| it.mode == Mode::Proxy)
    }

    /// Whether the proxy is the front of a fleet.
    pub(super) fn is_front(&self) -> bool {
        self.config.routing.fleet.is_some()
    }

    /// The header rules for the messages of a trunk. A front has none, because its cells apply them.
    pub(super) fn rules(&self, trunk: Option<&Trunk>, direction: RuleDirection) -> &[Arc<Rule>] {
        match trunk {
            Some(trunk) if !self.is_front() => self.config.rules.of(trunk.name(), direction),
            Some(_) | None => &[],
        }
    }

    /// Applies the header rules of a trunk to a message that is about to leave for it.
    pub(super) fn apply_outbound_rules(&self, trunk: Option<&Trunk>, data: Bytes) -> Bytes {
        match trunk {
            Some(trunk) if !self.is_front() => {
                rules::finish(&self.config.rules, trunk.name(), data)
            }
            Some(_) | None => data,
        }
    }

    pub(super) fn trunk(&self, mark: TrunkMark) -> Option<&Arc<Trunk>> {
        self.config.routing.trunk(*self.trunks.get(&mark)?)
    }

    /// The listener from which the edge sends to a destination.
    pub(super) fn socket_to(&self, dest: &Destination) -> Option<&Socket> {
        let (id, target) = match *dest {
            Destination::Flow(flow) => (flow.interface, Target::of_flow(&flow)),
            Destination::Target { interface, target } => (interface, target),
        };
        let interface = self.interface(id)?;
        let listener = interface.listener_for(&target)?;
        let position = interface.listeners.iter().position(|own| std::ptr::eq(own, listener))?;
        self.sockets.get(usize::from(id.0))?.get(position)
    }

    pub(super) fn socket_of(&self, flow: &Flow) -> Option<&Socket> {
        self.socket_to(&Destination::Flow(*flow))
    }

    /// The flow of a token: at the same listener, or at its interface if this node has other addresses.
    pub(super) fn flow(&self, mark: &FlowMark) -> Option<Flow> {
        let FlowMark { socket: wanted, transport, remote, conn } = *mark;
        let fitting = self.sockets.iter().flatten().filter(|socket| {
            socket.listener.transport == transport
                && socket.listener.local.is_ipv4() == remote.is_ipv4()
                && (socket.mark.listener == wanted.listener
                    || socket.mark.interface == wanted.interface)
        });
        let socket = fitting.min_by_key(|socket| {
            let is_other = socket.mark.listener != wanted.listener;
            let is_moved = socket.mark.interface != wanted.interface;
            (is_other, socket.listener.retired, is_moved, !self.is_here(socket))
        })?;
        Some(Flow {
            interface: socket.interface,
            transport,
            local: socket.listener.local,
            remote,
            conn,
        })
    }

    /// Whether no other node holds the address of a listener, and so gets what is sent to it.
    pub(super) fn is_here(&self, socket: &Socket) -> bool {
        let group = socket.listener.group;
        group == 0 || self.interface(socket.interface).is_some_and(|it| !it.elsewhere.has(group))
    }

    pub(super) fn names_us(&self, uri: &UriRef<'_>) -> bool {
        self.sockets.iter().flatten().any(|socket| socket.is_named_by(uri))
            || self.config.interfaces.iter().any(|interface| has_alias(interface, uri))
    }

    /// Whether an address leads to this node, at any port. Only `advertise` and `aliases` name the addresses of
    /// a node that listens on all of them, or is behind NAT.
    pub(super) fn is_own_host(&self, ip: IpAddr) -> bool {
        let is_named = |host: &Host| matches!(host, Host::Ip(own) if *own == ip);
        self.config.interfaces.iter().any(|interface| {
            interface.listeners.iter().any(|it| it.local.ip() == ip || is_named(&it.advertise_host))
                || interface.aliases.iter().any(|(host, _)| is_named(host))
        })
    }

    /// Whether this node listens at an address, in either mode.
    pub(super) fn listens_at(&self, address: SocketAddr) -> bool {
        let mut listeners = self.config.interfaces.iter().flat_map(|it| &it.listeners);
        listeners.any(|listener| listener.local == address)
    }
}

/// An alias without a port stands for the ports of the interface's listeners.
fn has_alias(interface: &Interface, uri: &UriRef<'_>) -> bool {
    let listens_at = |port| {
        interface.listeners.iter().any(|it| it.advertise_port == port || it.local.port() == port)
    };
    interface.aliases.iter().any(|(host, own_port)| {
        let has_host = match host {
            Host::Ip(own) => uri.ip() == Some(*own),
            Host::Name(own) => own.eq_ignore_ascii_case(uri.host().trim_end_matches('.')),
        };
        has_host
            && uri.port().is_none_or(|port| own_port.map_or(listens_at(port), |own| own == port))
    })
}

fn sockets_of(interface: &Interface, signer: &Signer) -> Vec<Socket> {
    if interface.mode != Mode::Proxy {
        return Vec::new();
    }
    let sockets = interface.listeners.iter().map(|listener| {
        let address = format!("{}:{}", listener.advertise_host, listener.advertise_port);
        Socket {
            interface: interface.id,
            listener: listener.clone(),
            mark: signer.socket(&interface.name, listener),
            via: format!("SIP/2.0/{} {address};branch=", listener.transport.via_token()).into(),
            address: address.into(),
        }
    });
    sockets.collect()
}
