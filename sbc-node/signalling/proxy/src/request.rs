//! Checks a request that has no transaction, and finds its targets (RFC 3261 §16.3 to §16.5).

use std::sync::Arc;

use super::cx::{Cx, Refusal};
use super::front::{self, Onward};
use super::next_hop::{is_bound_to_flow, names_trunk, stands_for};
use super::route_set::{RouteFault, RouteSet, uri_of};
use super::token::{Party, RouteToken};
use crate::ids::Branch;
use crate::net::Flow;
use crate::routing::{Field, Hop, Plan, ProxyOptions, RouteQuery, Trunk};
use crate::sip::{HeaderName, Message, Method, Via};
use crate::transaction::{Quota, UDP_LIMIT};

pub(super) const MAX_BREADTH: &str = "Max-Breadth";
/// The breadth of a request that names none, and the most that it gets (RFC 5393 §5.3.3).
const BREADTH_MAX: u32 = 60;

/// A request that the proxy forwards.
#[derive(Debug)]
pub(super) struct Request {
    pub(super) message: Message,
    pub(super) flow: Flow,
    /// `None` if only a token admits the sender.
    pub(super) source: Option<Arc<Trunk>>,
    pub(super) routes: RouteSet,
    pub(super) options: ProxyOptions,
    /// Set if a route has chosen the targets.
    pub(super) loop_fingerprint: Option<u32>,
    /// The number of branches that it may have at a time, if it goes to all targets at once.
    pub(super) breadth: Option<u32>,
    /// A cell has chosen the address of its party.
    pub(super) is_addressed: bool,
    /// The host name of the TLS peer to which a cell sends it.
    pub(super) peer_name: Option<Arc<str>>,
    /// The tenant for whose user a front has chosen the cell.
    pub(super) called_tenant: Option<Box<str>>,
    /// Set for an ACK or a CANCEL of an inherited call, which goes only to these branches and gets no response.
    pub(super) branches: Option<Branches>,
    /// It is the INVITE of an emergency call from a trunk.
    pub(super) is_emergency: bool,
    /// It repeats an INVITE that has gone on without a transaction.
    is_repeat: bool,
}

#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "a box would cost each new request an allocation")]
pub(super) enum Targets {
    Plan(Plan),
    Party(Party),
}

impl Targets {
    pub(super) fn plan(&self) -> Option<&Plan> {
        match self {
            Targets::Plan(plan) => Some(plan),
            Targets::Party(_) => None,
        }
    }

    pub(super) fn hop(&self, position: Option<usize>) -> Option<&Hop> {
        self.plan()?.targets.get(position?)
    }
}

#[derive(Debug)]
pub(super) enum Branches {
    Only(Branch),
    AllBut(Vec<Branch>),
}

impl Request {
    pub(super) fn goes_by(&self, branch: Branch) -> bool {
        match &self.branches {
            None => true,
            Some(Branches::Only(only)) => *only == branch,
            Some(Branches::AllBut(others)) => !others.contains(&branch),
        }
    }

    pub(super) fn is(&self, method: Method) -> bool {
        self.message.method() == Some(&method)
    }

    /// Whether it counts in the limits of calls.
    pub(super) fn is_call(&self) -> bool {
        self.is(Method::Invite) && self.message.to_tag().is_none() && !self.is_repeat
    }

    /// The part of the proxy's tables that it may use.
    pub(super) fn quota(&self) -> Quota {
        if !is_new(&self.message) {
            Quota::InDialog
        } else if self.is_emergency {
            Quota::EmergencyCall
        } else {
            Quota::NewRequest
        }
    }

    /// Whether a route may send it on only over TLS (RFC 5630 §5.3). A token's flows are given, and a
    /// front is one element with its cells.
    pub(super) fn needs_tls(&self, cx: &Cx<'_>) -> bool {
        self.loop_fingerprint.is_some() && self.message.wants_tls() && !cx.directory.is_front()
    }
}

/// Whether a request is outside dialogs, and does not belong to an earlier INVITE. Some phones repeat the To
/// tag of their registrar in a refresh.
pub fn is_new(request: &Message) -> bool {
    match request.method() {
        Some(Method::Register) => true,
        Some(Method::Ack | Method::Cancel) | None => false,
        Some(_) => request.to_tag().is_none(),
    }
}

/// Whether a request takes the path of an earlier INVITE, and has no server transaction of its own.
pub(super) fn follows_invite(request: &Message) -> bool {
    matches!(request.method(), Some(Method::Ack | Method::Cancel))
}

/// Decides where a request without a transaction goes. It has one of three kinds of target: the party named by
/// our token in its Route, the peer that a cell of a fleet has chosen (`onward`), or the targets of a route.
/// Returns `None` for an OPTIONS ping, which the proxy has answered itself.
///
/// # Errors
/// The request goes nowhere.
pub(super) fn examine(
    cx: &mut Cx<'_>,
    flow: Flow,
    message: &Message,
    onward: Option<Onward>,
    branches: Option<Branches>,
) -> Result<Option<(Request, Targets)>, Box<Refusal>> {
    // The source trunk is the cell that sealed the request, or else follows from the source address.
    let cell = onward.and_then(|it| cx.routing.table().trunk(it.cell?));
    let source = cell.or_else(|| cx.routing.identify(&flow)).cloned();
    let (routes, token) = RouteSet::read(cx.directory, &flow, message)
        .map_err(|fault| refuse_route(cx, fault, source.is_some()))?;
    let mut request = Request {
        message: message.clone(),
        flow,
        source: source.clone(),
        routes,
        options: ProxyOptions::default(),
        loop_fingerprint: None,
        breadth: None,
        is_addressed: false,
        peer_name: onward.and_then(|it| cx.routing.table().fronted_name(&it.peer)),
        called_tenant: None,
        branches,
        is_emergency: false,
        is_repeat: false,
    };
    // A retransmission of a statelessly forwarded INVITE must not count as a new call in the limits.
    if cx.recent.has_calls() && request.is_call() {
        let fingerprint = cx.directory.signer.repeat_fingerprint(message, flow.remote.ip());
        request.is_repeat = cx.recent.admit_repeat(cx.now, fingerprint);
    }
    // The token from our Record-Route or Path names the receiver, so the routes are not asked. It also admits a
    // sender that belongs to no trunk.
    if let Some(token) = token {
        if !may_use(cx, &request, &token) {
            return Err(refuse_route(cx, RouteFault::Forged, source.is_some()));
        }
        check(message)?;
        if exposes_session(&request, &token) {
            return Err(Refusal::new(403, "its dialog began over TLS, but it came without"));
        }
        follow_sender(cx, &request, &token);
        request.options.stateless = token.is_stateless || onward.is_some();
        return Ok(Some((request, Targets::Party(token.receiver))));
    }
    // An OPTIONS ping on a fleet's link needs no known source: its seal has authenticated the sender, whose
    // address may not be in the DNS yet.
    if onward.is_none() && request.is(Method::Options) && cx.routing.table().is_link(flow.interface)
    {
        return answer_probe(cx, &flow, message).map(|()| None);
    }
    // Without a token, the sender must belong to a trunk.
    let source = source.ok_or_else(|| Refusal::of(cx.routing.unknown_source()))?;
    // The cell has routed the request, and retransmits and fails over itself. The front only forwards it.
    if let Some(onward) = onward {
        check(message)?;
        request.options.stateless = true;
        request.is_addressed = true;
        request.is_emergency = cx.routing.table().is_emergency_invite(&source, message);
        return Ok(Some((request, Targets::Party(front::party(cx, &flow, onward)?))));
    }
    // An in-dialog request needs our token, with two exceptions. The ACK of a failure has a To tag, but only
    // the Route of its INVITE. And a front looks for the dialog in its cells, for trunks that ignore
    // Record-Route.
    let is_in_dialog = message.to_tag().is_some() && !is_new(message);
    if is_in_dialog && !request.is(Method::Ack) && !front::seeks_dialog(cx, &source, message) {
        return Err(Refusal::new(403, "it is inside a dialog, but lacks the Route of the proxy"));
    }
    if !is_in_dialog && is_probe(cx, &request, &source) {
        return answer_probe(cx, &flow, message).map(|()| None);
    }
    // A draining node takes no new calls, except emergency calls.
    if request.is_call()
        && cx.is_draining
        && !cx.routing.table().is_emergency_invite(&source, message)
    {
        refuse_while_draining(cx, &flow)?;
    }
    check(message)?;
    let plan = route(cx, &mut request, &source)?;
    Ok(Some((request, Targets::Plan(plan))))
}

fn answer_probe(cx: &mut Cx<'_>, flow: &Flow, probe: &Message) -> Result<(), Box<Refusal>> {
    refuse_while_draining(cx, flow)?;
    // A load balancer in front of several sites must learn that no cell is up. Pings from cells still succeed,
    // because a cell that comes back needs its front.
    let table = cx.routing.table();
    if table.lacks_cells() && !table.is_link(flow.interface) {
        return Err(Refusal::new(503, "no cell is up"));
    }
    let response = cx.own_response(flow, probe, 200, "").finish();
    cx.answer_statelessly(flow, probe, response);
    Ok(())
}

/// The rejection for a bad Route. A sender without a trunk is treated like any unknown source.
fn refuse_route(cx: &mut Cx<'_>, fault: RouteFault, is_from_trunk: bool) -> Box<Refusal> {
    cx.outbox.stats.forged_routes += u64::from(fault == RouteFault::Forged);
    match fault {
        _ if !is_from_trunk => Refusal::of(cx.routing.unknown_source()),
        RouteFault::Malformed => Refusal::new(400, "its Route is malformed"),
        RouteFault::Forged => Refusal::new(403, "the token in its Route is not valid for it"),
    }
}

/// A token admits only the other party of its dialog, or the registrar of its Path.
fn may_use(cx: &Cx<'_>, request: &Request, token: &RouteToken) -> bool {
    if request.is(Method::Register) {
        return false;
    }
    let flow = &request.flow;
    // The sender may be at the address and interface in the token, or be a registrar without a trunk, or belong
    // to the token's trunk or its group.
    let sender = token.sender_flow.filter(|sender| sender.remote.ip() == flow.remote.ip());
    if sender.and_then(|it| cx.directory.flow(&it)).is_some_and(|it| it.interface == flow.interface)
    {
        return true;
    }
    if token.sender == cx.directory.signer.trunkless_host(flow.remote.ip()) {
        return true;
    }
    let trunks = request.source.as_ref().zip(cx.directory.trunk(token.sender));
    trunks.is_some_and(|(source, named)| stands_for(cx, source, named))
}

/// A party that is bound to its flow gets the further requests of its dialog where its last one came from.
fn follow_sender(cx: &mut Cx<'_>, request: &Request, token: &RouteToken) {
    if is_bound_to_flow(token.sender_reach, request.source.as_deref())
        && let Some(first) = &token.sender_flow
        && let Some(socket) = cx.directory.socket_of(&request.flow)
    {
        cx.moved.note(
            &cx.directory.signer,
            &request.message,
            first,
            socket.mark_flow(&request.flow),
        );
    }
}

/// Whether a party with TLS changes its session in the clear. It may still end the dialog so.
fn exposes_session(request: &Request, token: &RouteToken) -> bool {
    token.sender_flow.is_some_and(|sender| sender.transport.is_secure())
        && !request.flow.transport.is_secure()
        && (request.is(Method::Invite) || !request.message.body().is_empty())
}

/// RFC 3261 §16.3, steps 3 and 5. The proxy knows no extension that it could be required to have.
fn check(request: &Message) -> Result<(), Box<Refusal>> {
    if request.max_forwards() == Ok(Some(0)) {
        return Err(Refusal::new(483, "its Max-Forwards is 0"));
    }
    // RFC 3261 §8.2.2.3: Proxy-Require in these two is ignored.
    if !request.has(HeaderName::ProxyRequire) || follows_invite(request) {
        return Ok(());
    }
    let tags: Vec<&str> = request.values(HeaderName::ProxyRequire).collect();
    if tags.is_empty() {
        return Ok(());
    }
    let why = "it requires an extension of the proxy";
    Err(Refusal::with(420, why, HeaderName::Unsupported, tags.join(", ")))
}

/// Whether it is an OPTIONS for the proxy itself (RFC 3261 §11), as peers and phones send for keepalives.
/// A phone addresses the proxy by the domain of its registrar.
fn is_probe(cx: &Cx<'_>, request: &Request, source: &Trunk) -> bool {
    let message = &request.message;
    if !request.is(Method::Options) || request.routes.next_route(message).is_some() {
        return false;
    }
    let takes_any_host =
        source.is_open() || cx.directory.is_front() || message.max_forwards() == Ok(Some(0));
    message.request_uri().is_ok_and(|uri| {
        uri.is_sip() && uri.user().is_none() && (takes_any_host || cx.directory.names_us(&uri))
    })
}

/// Refuses with 503 while the node drains, except at a floating address: that moves to the next node with all
/// its calls.
fn refuse_while_draining(cx: &Cx<'_>, flow: &Flow) -> Result<(), Box<Refusal>> {
    if !cx.is_draining || cx.directory.socket_of(flow).is_some_and(|it| it.listener.group != 0) {
        return Ok(());
    }
    let wait = cx.directory.config.calls.retry_after_s.to_string();
    Err(Refusal::with(503, "the node drains", HeaderName::RetryAfter, wait))
}

/// Asks the routes, and completes `request` by their answer. A CANCEL or an ACK is routed like its INVITE.
fn route(cx: &mut Cx<'_>, request: &mut Request, source: &Trunk) -> Result<Plan, Box<Refusal>> {
    let message = &request.message;
    let next_route = request.routes.next_route(message);
    let loop_fingerprint =
        detect_loop(cx, message, source, next_route.map_or("", |uri| uri.as_str()))?;
    let follows_invite = follows_invite(message);
    if is_new(message)
        && !source.is_enabled()
        && !(source.identifies_senders() && cx.routing.table().is_emergency_invite(source, message))
    {
        return Err(Refusal::new(503, "its trunk is disabled"));
    }
    if message.wants_tls() && !request.flow.transport.is_secure() {
        let socket = cx.directory.socket_of(&request.flow);
        let warning = socket.map(|it| (HeaderName::Warning, it.listener.sips_warning()));
        let why = "it is for a sips: URI, but came without TLS";
        return Err(Box::new(Refusal { header: warning, ..*Refusal::new(480, why) }));
    }
    let unix_s = cx.clock.unix_ms(cx.now) / 1_000;
    let mut query = RouteQuery::read(message, source, unix_s).map_err(|fault| {
        let (status, reason) = fault.response();
        Box::new(Refusal { reason, ..*Refusal::new(status, "routing cannot read its URIs") })
    })?;
    query.foreign = Field::ALL;
    let directory = cx.directory;
    // The cells record what they refuse, and follow no Route.
    let is_front = directory.is_front();
    if is_front {
        front::add_users(&mut query, directory, source, message);
        query.seeks_dialog = front::seeks_dialog(cx, source, message);
    }
    query.follows_invite = follows_invite;
    if directory.has_relay {
        let uri = request.routes.next_uri(message);
        query.is_local = uri.is_none_or(|uri| !uri.is_sip() || directory.names_us(&uri));
    }
    if follows_invite {
        query.method = Some(&Method::Invite);
    }
    // An ACK or CANCEL is routed like an emergency call, so that no limit hides the target that has its INVITE.
    query.emergency = follows_invite || source.marks_emergency(message);
    let mut plan = cx.routing.route(cx.now, source, &query).map_err(Refusal::of)?;
    if request.is_call() && !plan.emergency && !is_front {
        cx.routing.table().screen_request(source, message).map_err(Refusal::of)?;
    }
    if !is_front && plan.proxy.relay.is_none() && !stays_with_targets(cx, request, &plan) {
        cx.outbox.stats.forged_routes += 1;
        return Err(Refusal::new(403, "its Route names no target of its route"));
    }
    // RFC 3261 §16.11: a stateless proxy forwards to one target. An ACK or CANCEL without a transaction goes to
    // all targets, because any of them may have the INVITE.
    if plan.proxy.stateless {
        plan.targets.truncate(1);
    } else if plan.proxy.parallel || follows_invite {
        let breadth = breadth(message)?;
        if follows_invite {
            plan.targets.truncate(breadth as usize);
            // Anybody can send to an open trunk, so limit the size and rate of what is multiplied for it.
            if source.is_open()
                && request.branches.is_none()
                && (message.as_written().len() > UDP_LIMIT || !cx.recent.admit_broadcast(cx.now))
            {
                return Err(Refusal::new(481, "it matches nothing, and may not go to all targets"));
            }
        }
        if plan.targets.len() > breadth as usize {
            return Err(Refusal::new(440, "it has more targets than its Max-Breadth allows"));
        }
        request.breadth = Some(breadth);
    }
    request.is_emergency = plan.emergency && request.is(Method::Invite);
    request.options = plan.proxy;
    request.called_tenant = plan.tenant.take();
    request.loop_fingerprint = Some(loop_fingerprint);
    Ok(plan)
}

/// Whether every further Route is a loose one that names a target. A target trusts the proxy, and would follow
/// any other.
fn stays_with_targets(cx: &Cx<'_>, request: &Request, plan: &Plan) -> bool {
    request.routes.rest(&request.message).all(|value| {
        uri_of(value).is_some_and(|uri| {
            uri.is_loose()
                && !uri.params().has("maddr")
                && plan.targets.iter().any(|hop| names_trunk(cx, &uri, &hop.trunk, &request.flow))
        })
    })
}

/// Loop detection (RFC 5393 §4.2.2). Returns the fingerprint of the fields that decide the request's route, or
/// fails with 482 if one of our Vias in the request already has that fingerprint.
fn detect_loop(
    cx: &mut Cx<'_>,
    request: &Message,
    source: &Trunk,
    next_route: &str,
) -> Result<u32, Box<Refusal>> {
    let signer = cx.directory.signer;
    let fingerprint = signer.loop_fingerprint(request, source.name(), next_route);
    let vias = request.all::<Via<'_>>(HeaderName::Via).flatten();
    let mut own = vias.filter_map(|via| signer.open_via(&via, via.branch(), request));
    if request.has_further_via() && own.any(|token| token.loop_fingerprint == Some(fingerprint)) {
        cx.outbox.stats.loops += 1;
        return Err(Refusal::new(
            482,
            "it has come back unchanged: a target sends it to the proxy",
        ));
    }
    Ok(fingerprint)
}

/// The request's Max-Breadth (RFC 5393 §5), at most [`BREADTH_MAX`].
fn breadth(request: &Message) -> Result<u32, Box<Refusal>> {
    let Some(text) = request.other(MAX_BREADTH) else { return Ok(BREADTH_MAX) };
    if text.is_empty() || !text.bytes().all(|b| b.is_ascii_digit()) {
        return Err(Refusal::new(400, "its Max-Breadth is no number"));
    }
    Ok(text.parse().unwrap_or(u32::MAX).min(BREADTH_MAX))
}
