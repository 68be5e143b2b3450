//! The addresses to which a request may go. Each belongs to the target of a route or to the party of a
//! token, and a URI only chooses among them. Only a relaying route follows a URI, and no open trunk can use
//! one. So the proxy is never an open relay.

use std::net::IpAddr;

use smallvec::SmallVec;

use super::cx::Cx;
use super::token::{Party, Reach};
use crate::affinity::Affinity;
use crate::net::{Destination, Flow, InterfaceId, NextHop, ResolveQuery, Target, Transport};
use crate::routing::{Hop, Peer, Trunk};
use crate::servers::Precedence;
use crate::sip::{Message, Scheme, UriRef};

/// The most addresses of one name that a request tries.
const ADDRESSES_MAX: usize = 16;

#[derive(Debug)]
pub(super) enum HopCandidate {
    To(Destination),
    Name(Box<(ResolveQuery, Pick)>),
}

/// The next hops for one target, best first.
pub(super) type HopCandidates = SmallVec<HopCandidate, 2>;

/// The use of the addresses that a name has.
#[derive(Clone, Copy, Debug)]
pub(super) enum Pick {
    /// All of them, as the servers of a route's target.
    All,
    /// None of them: the target only needs the domain, against which TLS checks its certificate.
    DomainFor(InterfaceId, Target),
    /// Those that belong to the trunk of the party with this flow and own port.
    OfTrunk(Flow, Option<u16>),
    /// Those that a relay by this interface may reach.
    Relay(InterfaceId, Needs),
}

/// The demands of a request on the next hops for a route's target.
#[derive(Clone, Copy, Debug)]
pub(super) struct Needs {
    /// The address group at which it has arrived.
    pub(super) group: u32,
    pub(super) tls: bool,
    pub(super) precedence: Precedence,
    /// It goes to all servers at once, whatever their state.
    pub(super) is_broadcast: bool,
}

/// The next hops for the target of a route; `None` if it lacks TLS that is needed.
pub(super) fn of_hop(cx: &Cx<'_>, hop: &Hop, needs: Needs) -> Option<HopCandidates> {
    match hop.next_hop(needs.tls) {
        NextHop::Unusable => None,
        NextHop::Name(query) => {
            if let Some(mut known) = cx.routing.table().known_on_link(&hop.trunk, hop.peer)
                && let Some(affinity) = hop.affinity
            {
                // The addresses of a fleet's cell are known without DNS. Affinity orders them.
                let claim = |target: &Target| affinity.claim(target.addr, 1);
                known.sort_by(|one, other| claim(other).total_cmp(&claim(one)));
                return Some(of_servers(cx, hop, needs, known));
            }
            Some(SmallVec::from([HopCandidate::Name(Box::new((query, Pick::All)))]))
        }
        NextHop::Address(target) if cx.routing.servers().are_well() => {
            Some(near(cx, hop, needs.group, target).into_iter().collect())
        }
        NextHop::Address(target) => Some(of_servers(cx, hop, needs, vec![target])),
    }
}

/// The next hops for the servers of a route's target, those in trouble last.
pub(super) fn of_servers(
    cx: &Cx<'_>,
    hop: &Hop,
    needs: Needs,
    mut targets: Vec<Target>,
) -> HopCandidates {
    if !needs.is_broadcast {
        cx.routing.arrange(cx.now, hop, needs.precedence, &mut targets);
    }
    targets
        .into_iter()
        .take(ADDRESSES_MAX)
        .filter_map(|it| near(cx, hop, needs.group, it))
        .collect()
}

/// The next hop for `target`, sent from the address group at which the request arrived. One node then has both
/// sides after a takeover.
fn near(cx: &Cx<'_>, hop: &Hop, group: u32, target: Target) -> Option<HopCandidate> {
    let interface = cx.directory.interface(hop.trunk.config.interface)?;
    let target = interface.from_group(target, group);
    Some(HopCandidate::To(Destination::Target { interface: interface.id, target }))
}

/// The next hops for the host of a URI (RFC 3263), for a relaying route. `maddr` is not followed.
pub(super) fn of_relay(
    cx: &Cx<'_>,
    interface: InterfaceId,
    needs: Needs,
    request: &Message,
    uri: &UriRef<'_>,
) -> HopCandidates {
    let mut transport = None;
    if let Some(name) = uri.params().get("transport") {
        transport = Transport::ALL.into_iter().find(|it| it.as_str().eq_ignore_ascii_case(name));
        // A WebSocket client accepts no connections (RFC 7118 §5).
        if matches!(transport, None | Some(Transport::Ws | Transport::Wss)) {
            return HopCandidates::new();
        }
    }
    let sips = needs.tls || uri.scheme() == Scheme::Sips;
    if sips {
        transport = Some(Transport::Tls);
    }
    if let Some(ip) = uri.ip() {
        let transport = transport.unwrap_or(Transport::Udp);
        let addr = (ip, uri.port().unwrap_or(transport.default_port())).into();
        return relayed(cx, interface, needs, &[Target::new(transport, addr)]);
    }
    let query = ResolveQuery {
        host: uri.host().to_owned(),
        port: uri.port(),
        transport,
        sips,
        interface,
        // The CANCEL and the answer to a challenge must find the same server.
        affinity: Some(Affinity::of(request.call_id().unwrap_or(""))),
    };
    SmallVec::from([HopCandidate::Name(Box::new((query, Pick::Relay(interface, needs))))])
}

fn relayed(cx: &Cx<'_>, id: InterfaceId, needs: Needs, targets: &[Target]) -> HopCandidates {
    let Some(interface) = cx.directory.interface(id) else { return HopCandidates::new() };
    let targets = targets.iter().map(|target| interface.from_group(*target, needs.group));
    let candidates = targets.map(|target| Destination::Target { interface: id, target });
    let usable = candidates.filter(|dest| may_relay_to(cx, dest));
    usable.take(ADDRESSES_MAX).map(HopCandidate::To).collect()
}

/// Whoever controls a name chooses its addresses. So a relay reaches only single other hosts: no group, no
/// link-local address, and no service of a node of this cluster.
fn may_relay_to(cx: &Cx<'_>, dest: &Destination) -> bool {
    let Some(socket) = cx.directory.socket_to(dest) else { return false };
    let Flow { local, remote, .. } = socket.flow_to(dest);
    let ip = remote.ip().to_canonical();
    let is_special = match ip {
        IpAddr::V4(ip) => ip.is_broadcast() || ip.is_link_local(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    };
    if is_special || ip.is_unspecified() || ip.is_multicast() {
        return false;
    }
    // A proxy that listens on loopback has its peers there.
    if ip.is_loopback() {
        return local.ip().is_loopback() && !cx.directory.listens_at(remote);
    }
    !cx.directory.is_own_host(ip) && !cx.directory.config.elsewhere.is_member(ip)
}

/// The next hops for the party of a token: its connection, the address in `uri` if its trunk has that, and the
/// address of its flow. `trunk` is `None` if a reload has removed it. `name` is the party's host name, if a cell
/// has given one.
pub(super) fn of_party(
    cx: &Cx<'_>,
    flow: &Flow,
    party: &Party,
    trunk: Option<&Trunk>,
    uri: Option<UriRef<'_>>,
    name: Option<&str>,
) -> HopCandidates {
    let reach = party.reach;
    let mut candidates = HopCandidates::new();
    if flow.conn.is_some() {
        candidates.push(HopCandidate::To(Destination::Flow(*flow)));
    }
    if !is_bound_to_flow(reach, trunk)
        && let Some((trunk, uri)) = trunk.zip(uri)
    {
        candidates.extend(of_uri(cx, flow, party, trunk, &uri));
    }
    if flow.conn.is_none() {
        let candidate = name.and_then(|name| of_renamed_peer(flow, reach, trunk, name));
        let candidate = candidate.or_else(|| of_relayed_party(flow, trunk, uri));
        candidates
            .push(candidate.unwrap_or_else(|| {
                of_address(flow.interface, Target::of_flow(flow), reach, trunk)
            }));
    }
    candidates
}

/// The next hop for a TLS peer that a cell knows by another name than the front's configuration does.
fn of_renamed_peer(
    flow: &Flow,
    reach: Reach,
    trunk: Option<&Trunk>,
    name: &str,
) -> Option<HopCandidate> {
    let own = trunk.and_then(|trunk| named_peer(trunk, reach));
    if !flow.transport.is_secure() || own.is_some_and(|it| it.host.eq_ignore_ascii_case(name)) {
        return None;
    }
    Some(checked_against(flow, name, None, false))
}

/// The next hop for the address of a flow, whose certificate must be valid for `host`.
fn checked_against(flow: &Flow, host: &str, port: Option<u16>, sips: bool) -> HopCandidate {
    let query = ResolveQuery {
        host: host.to_owned(),
        port,
        transport: Some(flow.transport),
        sips,
        interface: flow.interface,
        affinity: None,
    };
    let pick = Pick::DomainFor(flow.interface, Target::of_flow(flow));
    HopCandidate::Name(Box::new((query, pick)))
}

/// The next hop for a party that a relay has reached by TLS. No peer of a trunk names that party, so its certificate
/// is checked against the name in the URI.
fn of_relayed_party(
    flow: &Flow,
    trunk: Option<&Trunk>,
    uri: Option<UriRef<'_>>,
) -> Option<HopCandidate> {
    if !flow.transport.is_secure() || trunk.is_some_and(|it| !it.config.peers.is_empty()) {
        return None;
    }
    let uri = uri.filter(|uri| uri.is_sip() && uri.ip().is_none())?;
    Some(checked_against(flow, uri.host(), uri.port(), uri.scheme() == Scheme::Sips))
}

/// The flow from which a party has sent its last request, if its token has another.
pub(super) fn of_moved_party(
    cx: &Cx<'_>,
    request: &Message,
    party: &Party,
) -> Option<HopCandidate> {
    let flow = cx.directory.flow(&cx.moved.flow(&cx.directory.signer, request, &party.flow)?)?;
    Some(HopCandidate::To(match flow.conn {
        Some(_) => Destination::Flow(flow),
        None => Destination::Target { interface: flow.interface, target: Target::of_flow(&flow) },
    }))
}

/// Whether a party gets requests only by the flow that it has opened, as one behind NAT does.
pub(super) fn is_bound_to_flow(reach: Reach, trunk: Option<&Trunk>) -> bool {
    reach == Reach::Flow || trunk.is_some_and(|trunk| trunk.config.symmetric)
}

/// `None` if the URI is unusable, or adds nothing to the party's flow.
fn of_uri(
    cx: &Cx<'_>,
    flow: &Flow,
    party: &Party,
    trunk: &Trunk,
    uri: &UriRef<'_>,
) -> Option<HopCandidate> {
    let transport = transport_of(uri, flow.transport)?;
    let Some(ip) = uri.ip() else {
        // Only a connection that the party has opened leaves us without an address to send to.
        flow.conn?;
        let query = ResolveQuery {
            host: uri.host().to_owned(),
            port: uri.port(),
            transport: Some(transport),
            sips: uri.scheme() == Scheme::Sips,
            interface: flow.interface,
            affinity: None,
        };
        return Some(HopCandidate::Name(Box::new((query, Pick::OfTrunk(*flow, party.own_port)))));
    };
    let addr = (ip, uri.port().unwrap_or(transport.default_port())).into();
    let target = Target { transport, addr, ..Target::of_flow(flow) };
    let is_known = flow.conn.is_none() && target == Target::of_flow(flow);
    if is_known || !may_reach(cx, trunk, flow, party.own_port, &target) {
        return None;
    }
    Some(of_address(flow.interface, target, party.reach, Some(trunk)))
}

/// The transport by which a dialog on `now` goes on to a URI. It keeps a stream unless the URI names another
/// one, and never loses TLS.
fn transport_of(uri: &UriRef<'_>, now: Transport) -> Option<Transport> {
    let named = match (uri.scheme(), uri.params().get("transport")) {
        (Scheme::Tel | Scheme::Other, _) => return None,
        (Scheme::Sips, _) => Transport::Tls,
        (Scheme::Sip, None) => now,
        (Scheme::Sip, Some(name)) => {
            Transport::ALL.into_iter().find(|it| it.as_str().eq_ignore_ascii_case(name))?
        }
    };
    let transport = if named == Transport::Udp || !now.may_change_to(named) { now } else { named };
    // A WebSocket client accepts no connections (RFC 7118 §5).
    (!matches!(transport, Transport::Ws | Transport::Wss)).then_some(transport)
}

/// The next hop for a known address. Over TLS it also gets the name by which the trunk knows its peer, because
/// the certificate must be valid for that name (RFC 5922 §7).
fn of_address(
    interface: InterfaceId,
    target: Target,
    reach: Reach,
    trunk: Option<&Trunk>,
) -> HopCandidate {
    let peer = match trunk {
        Some(trunk) if target.transport.is_secure() => named_peer(trunk, reach),
        Some(_) | None => None,
    };
    match peer {
        Some(peer) => {
            let query =
                ResolveQuery { transport: Some(target.transport), ..peer.resolve_query(interface) };
            HopCandidate::Name(Box::new((query, Pick::DomainFor(interface, target))))
        }
        None => HopCandidate::To(Destination::Target { interface, target }),
    }
}

fn named_peer(trunk: &Trunk, reach: Reach) -> Option<&Peer> {
    let peers = &trunk.config.peers;
    let chosen = match reach {
        Reach::Peer(index) => peers.get(usize::from(index)),
        Reach::Flow | Reach::Source => None,
    };
    chosen.or(peers.first()).filter(|peer| peer.ip().is_none())
}

/// The next hops that the addresses of a name give to the party of a token.
pub(super) fn picked(
    cx: &Cx<'_>,
    pick: Pick,
    trunk: Option<&Trunk>,
    targets: &[Target],
) -> HopCandidates {
    match (pick, trunk) {
        (Pick::DomainFor(interface, target), _) => {
            let target = targets.first().map(|found| Target { domain: found.domain, ..target });
            let dest = target.map(|target| Destination::Target { interface, target });
            dest.map(HopCandidate::To).into_iter().collect()
        }
        (Pick::OfTrunk(flow, port), Some(trunk)) => {
            let own = targets.iter().filter(|target| may_reach(cx, trunk, &flow, port, target));
            let own = own.take(ADDRESSES_MAX).map(|it| Target { local: Some(flow.local), ..*it });
            let interface = flow.interface;
            own.map(|target| HopCandidate::To(Destination::Target { interface, target })).collect()
        }
        (Pick::Relay(interface, needs), _) => relayed(cx, interface, needs, targets),
        (Pick::OfTrunk(..), None) | (Pick::All, _) => HopCandidates::new(),
    }
}

/// Whether the host of a URI is one of a trunk's.
pub(super) fn names_trunk(cx: &Cx<'_>, uri: &UriRef<'_>, trunk: &Trunk, arrival: &Flow) -> bool {
    let config = &trunk.config;
    let Some(ip) = uri.ip() else {
        let mut names = config.peers.iter().map(|peer| &peer.host).chain(&config.domain);
        return names.any(|name| name.eq_ignore_ascii_case(uri.host()))
            && uri.port().is_none_or(|port| is_sip_port(trunk, port));
    };
    let Some(transport) = transport_of(uri, Transport::Udp) else { return false };
    let target =
        Target::new(transport, (ip, uri.port().unwrap_or(transport.default_port())).into());
    let flow = Flow { interface: config.interface, remote: (ip, 0).into(), ..*arrival };
    may_reach(cx, trunk, &flow, None, &target)
}

/// Whether an address on the interface of `flow` belongs to a trunk, or to another one of its group.
fn may_reach(
    cx: &Cx<'_>,
    trunk: &Trunk,
    flow: &Flow,
    own_port: Option<u16>,
    target: &Target,
) -> bool {
    if cx.directory.listens_at(target.addr) {
        return false;
    }
    let from_there = Flow { transport: target.transport, remote: target.addr, conn: None, ..*flow };
    let owner = cx.routing.identify(&from_there).filter(|owner| !owner.is_open());
    let port = target.addr.port();
    let is_own = own_port == Some(port) && target.addr.ip() == flow.remote.ip();
    let is_sip = |owner: &Trunk| is_own || port == flow.remote.port() || is_sip_port(owner, port);
    if owner.is_some_and(|owner| stands_for(cx, owner, trunk) && is_sip(owner)) {
        return true;
    }
    trunk.config.peers.iter().any(|peer| {
        let port = peer.port.unwrap_or(target.transport.default_port());
        port == target.addr.port() && peer.ip() == Some(target.addr.ip())
    })
}

/// Whether a port is a standard SIP port or configured for the trunk. The other party writes the URI, and must
/// not use it to reach other services of a host.
fn is_sip_port(trunk: &Trunk, port: u16) -> bool {
    let config = &trunk.config;
    is_usual_port(port)
        || config.peers.iter().any(|peer| peer.port == Some(port))
        || config.sources.iter().any(|source| source.port == Some(port))
}

pub(super) fn is_usual_port(port: u16) -> bool {
    [Transport::Udp, Transport::Tls].iter().any(|it| it.default_port() == port)
}

/// Whether a trunk may take the part of another. The servers of a group take over each other's dialogs and
/// share their registrations.
pub(super) fn stands_for(cx: &Cx<'_>, trunk: &Trunk, other: &Trunk) -> bool {
    trunk.id == other.id || cx.routing.table().are_grouped(trunk, other)
}
