//! The gate between the front of a fleet and its cells: opens each datagram of their link, and seals each one
//! that leaves by it.
//!
//! In a cell, the rest of the core sees only the real peer, on a flow with a fronted transport. This gate
//! alone knows the addresses of the front.
//!
//! Front and cells read one configuration, which `fleet.rs` of `sbc-config` adapts to each role. The front is the proxy,
//! with a routing table that leads every request to cells (`routing/table/cells.rs` of `sbc-routing`).
//!
//! - A datagram is sealed after the transactions, and opened before the parser. The claim is not a parameter of Via,
//!   because a MAC of the whole datagram also protects the number and the SDP.
//! - Targets, bindings and records remember a fronted peer by the `Front…` variants of `Transport`. Those are datagram
//!   transports, so a takeover needs nothing from the front.
//! - A change of the configuration reaches one cluster after the other, so each side accepts the other's choice. The
//!   front sends to the peer that a cell names, and a cell accepts the trunk that the front names
//!   (`routing/table/front_sources.rs`).
//! - Only the prober resolves the names of the link. Requests use the addresses that it last found, so no call waits
//!   for the DNS.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;

use super::received::Received;
use super::{Core, guarded};
use crate::b2bua::Env;
use crate::contract::{Destination, Output, Transmit};
use crate::fleet::{
    Claim, FRONT_TRUNK, Fleet, Replays, Role, SealFault, TRUNK_PARAM, trunk_of_cell,
};
use crate::ids::Branch;
use crate::net::{Flow, InterfaceId, Target, Transport};
use crate::proxy::{self, Onward, Proxy};
use crate::sip::{self, HeaderName, Limits, Message, Method, NameAddr};

#[derive(Default)]
pub(super) struct Link {
    replays: Replays,
}

/// A datagram without its seal, and the peer that the seal has named.
pub(super) type Unsealed = (Bytes, Option<Onward>);

/// Whether a flow is the link itself, and not that of a peer behind it.
pub(super) fn is_link(env: &Env, flow: &Flow) -> bool {
    let fleet = env.routing.table().fleet.as_ref();
    fleet.is_some_and(|fleet| fleet.link == flow.interface) && !flow.transport.is_fronted()
}

impl Link {
    /// Opens a datagram of the link, and leaves any other as it is. `None` drops it.
    pub(super) fn open(
        &mut self,
        env: &mut Env,
        now: Instant,
        flow: &Flow,
        data: Bytes,
    ) -> Option<Unsealed> {
        // Another node of the cluster has opened what it passes on.
        let is_sealed = is_link(env, flow) && !env.node.is_sent_here;
        let Some(fleet) = env.routing.table().fleet.as_ref().filter(|_| is_sealed) else {
            return Some((data, None));
        };
        let unsealed = self.check(env, fleet, now, flow, &data);
        unsealed.inspect_err(|fault| env.stats.seal_faults[*fault as usize] += 1).ok()
    }

    fn check(
        &mut self,
        env: &Env,
        fleet: &Fleet,
        now: Instant,
        flow: &Flow,
        data: &[u8],
    ) -> Result<Unsealed, SealFault> {
        let opened = fleet.keys.open(data, flow.local, env.clock.unix_ms(now))?;
        let peer = match opened.claim {
            Some(_) if !self.replays.is_new(now, &opened) => return Err(SealFault::Replayed),
            // Another cell takes this one for its front. Its request to a peer would pass for one from that peer.
            Some(Claim { cell: Some(_), .. }) if fleet.role != Role::Front => {
                return Err(SealFault::Claim);
            }
            Some(Claim { interface, peer, cell, name }) => {
                if let Some(name) = name {
                    env.routing.table().note_fronted_name(peer.domain, name);
                }
                let named = env.config.interfaces.iter().find(|it| *it.name == *interface);
                let interface = named.ok_or(SealFault::Claim)?.id;
                let cell =
                    cell.and_then(|it| env.routing.table().trunk_by_name(&trunk_of_cell(it)));
                Some(Onward { interface, peer, cell: cell.map(|trunk| trunk.id) })
            }
            None => None,
        };
        fleet.note_heard(now, flow.remote);
        Ok((opened.message, peer))
    }

    /// Reads a message that has arrived at a cell, and finds the flow of its real peer. `None` drops it.
    pub(super) fn read(
        &mut self,
        env: &mut Env,
        now: Instant,
        flow: Flow,
        data: Bytes,
    ) -> Option<(Flow, Received)> {
        if !is_link(env, &flow) {
            return Some((flow, Received::read(data, &env.config.limits)));
        }
        let (data, peer) = self.open(env, now, &flow, data)?;
        if let Some(Onward { interface, peer, .. }) = peer {
            let flow = fronted(&flow, interface, &peer);
            if !guarded::accepts_data(env, now, &flow) {
                return None;
            }
            let received = Received::read(data, &env.config.limits);
            if let Received::Valid(request) = &received
                && proxy::is_new(request)
                && let Ok(via) = request.via()
            {
                // The top Via is the front's own, so no peer can write this parameter.
                env.routing.table().note_front_source(&flow, via.params.get(TRUNK_PARAM));
            }
            return Some((flow, received));
        }
        let received = Received::read(data, &env.config.limits);
        let flow = match &received {
            Received::Valid(response) if !response.is_request() => {
                flow_of_response(env, &flow, response)
            }
            Received::Valid(probe) if probe.method() == Some(&Method::Options) => flow,
            Received::Valid(_) => {
                env.stats.seal_faults[SealFault::Claim as usize] += 1;
                return None;
            }
            Received::Invalid(..) | Received::Unparseable(..) | Received::Stun(_) => flow,
        };
        Some((flow, received))
    }
}

/// Seals a message for the link, and leaves any other as it is. `None` if it has no way.
fn seal(
    env: &Env,
    fleet: &Fleet,
    proxy: Option<&Proxy>,
    now: Instant,
    sent: Transmit,
) -> Option<Transmit> {
    let (interface, target) = ends(&sent.dest);
    let unix_ms = env.clock.unix_ms(now);
    // The holder of an address also sends what other nodes have sealed.
    let is_for_link =
        || interface == fleet.link && fleet.keys.open(&sent.data, target.addr, unix_ms).is_err();
    if !target.transport.is_fronted() && !is_for_link() {
        return Some(sent);
    }
    let message = sip::parse(sent.data.clone(), &Limits::NONE).ok()?;
    let target_flow = flow_to(interface, &target);
    let (peer, other_address) = if target.transport.is_fronted() {
        let peer = Target { transport: target.transport.plain(), ..target };
        (
            message.is_request().then_some((interface, peer)),
            Some(front_for(env, now, &target_flow, &message)?),
        )
    } else if fleet.role == Role::Front {
        let sender = proxy.filter(|_| message.is_request()).and_then(|it| it.sender_of(&message));
        // The proxy itself tries the other addresses for a new request, and a CANCEL goes where that went.
        let is_bound = proxy::is_new(&message) || message.method() == Some(&Method::Cancel);
        let cell = env.routing.identify(&target_flow).filter(|_| !is_bound);
        let key = message.header(HeaderName::CallId).unwrap_or("");
        let alive = cell
            .and_then(|cell| env.routing.table().link_address(now, cell, Some(target.addr), key));
        (sender.map(|flow| (flow.interface, Target::of_flow(&flow))), alive)
    } else {
        (None, None)
    };
    let cell = match &fleet.role {
        Role::Cell(name) => Some(&**name),
        Role::Front => None,
    };
    let name = peer.and_then(|(_, peer)| env.routing.table().fronted_name(&peer));
    let claim = peer.and_then(|(id, peer)| {
        let interface = &env.config.interfaces.iter().find(|it| it.id == id)?.name;
        Some(Claim { interface, peer, cell, name: name.as_deref() })
    });
    let addr = other_address.unwrap_or(target.addr);
    let data = fleet.keys.seal(&sent.data, claim, addr, unix_ms)?;
    let target = Target { local: target.local, ..Target::new(Transport::Udp, addr) };
    // The death of one node must not end a transaction whose next retransmission may reach another.
    let token = sent.token.filter(|_| other_address.is_none());
    Some(Transmit { dest: Destination::Target { interface: fleet.link, target }, data, token })
}

/// The address of the front to which a cell sends a message for a peer.
fn front_for(env: &Env, now: Instant, peer: &Flow, message: &Message) -> Option<SocketAddr> {
    let wanted = match message.is_request() {
        true => {
            let route = message.first::<NameAddr<'_>>(HeaderName::Route).ok().flatten();
            route.and_then(|it| it.uri().ok()).and_then(|uri| uri.ip().zip(uri.port()))
        }
        false => message.via().ok().and_then(|via| via.ip().zip(via.port)),
    };
    // A server expects calls from the address that has registered.
    let registered = env.routing.identify(peer).filter(|trunk| !trunk.config.register.is_empty());
    let key = registered
        .map_or(message.header(HeaderName::CallId).unwrap_or(""), |trunk| &**trunk.name());
    let table = env.routing.table();
    table.link_address(now, table.trunk_by_name(FRONT_TRUNK)?, wanted.map(SocketAddr::from), key)
}

impl Core {
    /// [`Core::poll`] in a fleet.
    #[inline(never)]
    pub(super) fn poll_sealed(&mut self) -> Option<Output> {
        let fleet = Arc::clone(self.env.routing.table().fleet.as_ref()?);
        loop {
            let sent = match self.poll_plain()? {
                Output::Transmit(sent) => sent,
                other => return Some(other),
            };
            match seal(&self.env, &fleet, self.proxy.as_deref(), self.now, sent) {
                Some(sealed) => return Some(Output::Transmit(sealed)),
                None => self.env.stats.dropped += 1,
            }
        }
    }
}

fn ends(dest: &Destination) -> (InterfaceId, Target) {
    match *dest {
        Destination::Flow(flow) => (flow.interface, Target::of_flow(&flow)),
        Destination::Target { interface, target } => (interface, target),
    }
}

/// The flow by which a target would answer, as far as routing reads it.
fn flow_to(interface: InterfaceId, target: &Target) -> Flow {
    let local = target.local.unwrap_or(target.addr);
    Flow { interface, transport: target.transport, local, remote: target.addr, conn: None }
}

/// The flow of a peer whose message has come by `link`.
fn fronted(link: &Flow, interface: InterfaceId, peer: &Target) -> Flow {
    Flow { interface, transport: peer.transport.fronted(), remote: peer.addr, ..*link }
}

/// A response comes from the peer that has got its request. Without a transaction that peer is unknown, and
/// the flow only says that the seal has been opened.
fn flow_of_response(env: &Env, link: &Flow, response: &Message) -> Flow {
    let branch = Branch::parse(response.branch().as_bytes());
    match branch.and_then(|branch| env.txn.destination_of(branch)).as_ref().map(ends) {
        Some((interface, peer)) if peer.transport.is_fronted() => fronted(link, interface, &peer),
        Some((interface, _)) if interface == link.interface => *link,
        Some(_) | None => fronted(link, link.interface, &Target::of_flow(link)),
    }
}
