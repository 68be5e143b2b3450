//! The requests of a fleet's cells at their front. A cell has routed them, and repeats and fails over by
//! itself, so the front keeps no transaction unless the peer's transport needs one.

use super::Proxy;
use super::cx::{Cx, Refusal};
use super::directory::Directory;
use super::token::{Party, Reach};
use crate::net::{Destination, Flow, InterfaceId, Target};
use crate::registrar::{KnownUsers, further_domains};
use crate::routing::{RouteQuery, Trunk, TrunkId};
use crate::sip::{HeaderName, Message, Method};

/// The claim in the seal of a request.
#[derive(Clone, Copy, Debug)]
pub struct Onward {
    pub interface: InterfaceId,
    pub peer: Target,
    /// The trunk of the cell that sends it. The DNS may not have the address of a new node yet.
    pub cell: Option<TrunkId>,
}

impl Proxy {
    /// The flow by which a request has come, read from its copy or from the CANCEL or ACK of that copy.
    pub fn sender_of(&self, copy: &Message) -> Option<Flow> {
        let token = self.directory.signer.open_top_via(copy)?;
        self.directory.flow(&token.flow)
    }
}

/// The receiver of a cell's request that has no token.
///
/// The seal proves that a cell has chosen the peer, so the front need not know that peer. While a change of the
/// configuration reaches one cluster after the other, a cell may have a trunk or an address that the front lacks.
///
/// # Errors
/// The front has no listener for the peer.
pub(super) fn party(
    cx: &Cx<'_>,
    link: &Flow,
    Onward { interface, peer, .. }: Onward,
) -> Result<Party, Box<Refusal>> {
    let (trunk, reach) = match cx.routing.table().through_front(interface, &peer) {
        Some((trunk, at)) => (&**trunk.name(), Reach::peer(at)),
        // No trunk has an empty name, so the dialog continues like one whose trunk has been removed.
        None => ("", Reach::Source),
    };
    let group = cx.directory.socket_of(link).map_or(0, |socket| socket.listener.group);
    let egress = cx.directory.interface(interface).and_then(|own| {
        let dest = Destination::Target { interface, target: own.from_group(peer, group) };
        Some((cx.directory.socket_to(&dest)?, dest))
    });
    let Some((socket, dest)) = egress else {
        return Err(Refusal::new(500, "the front has no listener for the transport of its peer"));
    };
    let trunk = cx.directory.signer.trunk(trunk);
    let flow = socket.mark_flow(&socket.flow_to(&dest));
    Ok(Party { flow, trunk, reach, own_port: None })
}

/// Adds the facts by which the routes find the cell of a user.
pub(super) fn add_users<'a>(
    query: &mut RouteQuery<'a>,
    directory: &'a Directory,
    source: &Trunk,
    request: &'a Message,
) {
    let Some(own) = &directory.config.registrar else { return };
    query.known_users = Some(KnownUsers { policy: &own.policy, users: &own.users });
    let is_served = |host: &&str| own.policy.is_own_host(host);
    if source.config.users && !is_served(&query.from_host) {
        query.from_host = further_domains(request).find(is_served).unwrap_or(query.from_host);
    }
}

/// Whether a request without a token may look for its dialog in the cells. Some trunks ignore Record-Route,
/// and a cell answers 481 to a dialog that it lacks.
pub(super) fn seeks_dialog(cx: &Cx<'_>, source: &Trunk, request: &Message) -> bool {
    cx.directory.is_front()
        && request.to_tag().is_some()
        && request.method() != Some(&Method::Register)
        && !source.config.users
        && !source.is_open()
}

/// The flow of a token's party. If that is a node that its cell no longer has, another node takes its place.
pub(super) fn current_flow(
    cx: &Cx<'_>,
    flow: Flow,
    trunk: Option<&Trunk>,
    request: &Message,
) -> Flow {
    let table = cx.routing.table();
    let Some(cell) = trunk else { return flow };
    if !table.is_link(flow.interface) {
        return flow;
    }
    let call_id = request.header(HeaderName::CallId).unwrap_or("");
    let alive = table.link_address(cx.now, cell, Some(flow.remote), call_id);
    Flow { remote: alive.unwrap_or(flow.remote), ..flow }
}
