//! Decides whether a call may go to the target of a forwarding, a 3xx, a transfer or click-to-dial.
//!
//! ```text
//! contact ─▶ user directory ─ numbers ─▶ on_request ─▶ route ─▶ application ─▶ limits and fraud profiles (`redirect.rs`)
//! ```
//!
//! A target that a registered user names passes the same steps as a call that this user dials
//! (`candidate.rs`). For a target that a trunk names, only the routes are asked. The script and the
//! application may answer later; the contact then waits at the head of the call's redirections.

use std::net::IpAddr;
use std::sync::Arc;

use bytes::{BufMut, BytesMut};

use crate::call::{CallAccount, Clearance, Contact, Initiation, Owner, Redirection, Search};
use crate::consult::{Decision, Reply, ServiceQuery, Subject};
use crate::env::{Cx, Refuse, Waiter};
use crate::inbound::originator::{Originator, application_for};
use crate::inbound::tenancy;
use crate::message::{numbers, secure};
use crate::net::{Mode, Transport};
use crate::parts::Dialer;
use crate::presence::uri_of;
use crate::routing::{Field, FullLimit, Peer, Plan, RejectCause, RouteQuery, Trunk, called};
use crate::rules::Draft;
use crate::script::{Hook, HookResult, Scene};
use crate::sip::{self, Message, UriRef};
use crate::user_id::UserId;
use crate::waiting::user_lookup::wait_for_caller_id;

/// A contact that the call may go to, if the limits allow it.
pub(super) struct Cleared {
    pub(super) by: Originator,
    /// The caller's INVITE for the contact.
    pub(super) invite: Message,
    pub(super) plan: Plan,
    /// The route whose application was asked.
    pub(super) controlled_route: Option<Arc<str>>,
}

impl Contact {
    /// The party that sends another's call to this contact.
    fn diverted_by(&self) -> Option<&Owner> {
        self.forwarder.as_ref().filter(|_| self.initiation != Initiation::Dial)
    }
}

impl Search {
    /// Takes a contact through the steps that are left. `None` if it waits for [`Dialer::contact_answered`].
    ///
    /// # Errors
    /// The call may not go there.
    pub(super) fn clear(
        &mut self,
        cx: &mut Cx<'_>,
        call: &mut CallAccount<'_>,
        source: IpAddr,
        contact: &mut Contact,
    ) -> Result<Option<Cleared>, Refuse> {
        if matches!(contact.clearance, Clearance::New) {
            contact.clearance = Clearance::LookedUp;
            let user = contact.forwarder.as_ref().and_then(|by| by.user.as_ref());
            if user.is_some_and(|user| wait_for_caller_id(cx, call.key, user)) {
                return Ok(None);
            }
        }
        let by = Originator::of_call(cx, call.a, &self.redirections, contact.diverted_by());
        let user = contact.forwarder.as_ref().and_then(Owner::payer).map(Arc::from);
        if matches!(contact.clearance, Clearance::LookedUp) {
            if self.invite.wants_tls() {
                let uri = secure::as_sips(cx, call.a, &contact.uri);
                contact.uri = uri.ok_or_else(|| Refuse::new(480, ""))?.into();
            }
            // The number that a steered caller has dialled is translated and looked up already.
            let dialled =
                self.steerings.of_caller().map(|frame| &frame.origin.invite).filter(|it| {
                    contact.initiation == Initiation::Dial && *it.request_uri_str() == *contact.uri
                });
            let invite = match dialled {
                Some(invite) => invite.clone(),
                None => readdressed(cx, &by, &self.invite, &contact.uri)?,
            };
            contact.clearance = run_script(cx, call, &by, user.clone(), invite);
        }
        let Clearance::Decided { invite, decision, route } = &contact.clearance else {
            return Ok(None);
        };
        let plan = match self.next_plan.take() {
            Some(plan) => *plan,
            None => plan(cx, &by, invite, contact, decision, self.claims.full())?,
        };
        let invite = invite.clone();
        if user.is_some()
            && route.is_none()
            && let Some(application) = application_for(&plan, decision)
        {
            let subject = Subject::of(call.key.id, by.trunk().name().clone(), source, &invite);
            let subject = Subject { user, ..subject };
            let query = ServiceQuery::Control { application, subject, route: plan.route.clone() };
            if cx.ask(query, Waiter::Contact { call: call.key, ticket: None }).is_ok() {
                contact.clearance = Clearance::Waiting { invite, route: Some(plan.route) };
                return Ok(None);
            }
        }
        Ok(Some(Cleared { by, invite, plan, controlled_route: route.clone() }))
    }
}

impl Dialer<'_> {
    /// Takes the answer that a contact waits for, and the script's `ticket` if it is for the script.
    pub(crate) fn contact_answered(
        &mut self,
        cx: &mut Cx<'_>,
        ticket: &mut Option<u64>,
        reply: Reply,
    ) {
        let redirections = &mut self.setup.search.redirections;
        let Some(Redirection::Contact(contact)) = redirections.left.last() else { return };
        let Clearance::Waiting { invite, route } = &contact.clearance else { return };
        let by = Originator::of_call(cx, self.account.a, redirections, contact.diverted_by());
        let invite = invite.clone();
        let route = route.clone();
        let clearance = match (reply, ticket.take(), &mut cx.env.script) {
            (Reply::Found(found), Some(ticket), Some(script)) => {
                let result = script.resume(ticket, found);
                scripted(cx, &mut self.account, &by, invite, result)
            }
            (Reply::Controlled(decision), _, _) => Clearance::Decided { invite, decision, route },
            // A reload has removed the script.
            (_, _, _) => Clearance::Decided { invite, decision: Decision::None, route },
        };
        if let Some(Redirection::Contact(contact)) = redirections.left.last_mut() {
            contact.clearance = clearance;
        }
        self.try_redirection(cx);
    }
}

/// Refuses a feature code or key that forwards calls to an emergency number, or to one which a route bars
/// for the dialling phone. This is checked now, because when a call is forwarded the user may have no
/// phone registered, and so no trunk whose routes could apply.
pub(super) fn check_forwarding(
    cx: &mut Cx<'_>,
    by: &Originator,
    request: &Message,
    user: &UserId,
    to: &str,
) -> Result<(), Refuse> {
    let target = target_uri(user, to);
    if UriRef::parse(&target).is_ok_and(|uri| names_emergency(cx, by, request, uri)) {
        return Err(Refuse::new(403, "Not To An Emergency Number"));
    }
    let invite = readdressed(cx, by, request, &target)?;
    // The calls that will be forwarded have no Event, so a route for a key's package is not theirs.
    let query = RouteQuery { event: None, ..by.query(cx, &invite)? };
    // A missing route is a refusal too, if the phones of another trunk may have a route and no
    // script chooses targets.
    let is_scripted = cx.env.script.as_ref().is_some_and(|script| script.has(Hook::Request));
    let has_others = cx.env.config.registrar.as_ref().is_some_and(|r| r.trunks.len() > 1);
    let needs_route = has_others && !is_scripted;
    match by.route(cx, Initiation::ForwardingCode, &query, &Decision::None) {
        Err(refuse) if refuse.cause == Some(RejectCause::Blocked) => Err(refuse),
        Err(refuse) if refuse.cause == Some(RejectCause::NoRoute) && needs_route => Err(refuse),
        Ok(_) | Err(_) => Ok(()),
    }
}

/// The status of the route that bars the target of a REFER for the user that sends it. Nothing else
/// applies to a REFER that is passed on, because the SBC does not make that call.
pub(crate) fn barring(
    cx: &mut Cx<'_>,
    by: &Originator,
    refer: &Message,
    target: UriRef<'_>,
) -> Option<u16> {
    by.user()?;
    let invite = readdressed(cx, by, refer, target.as_str().split('?').next()?).ok()?;
    let query = by.query(cx, &invite).ok()?;
    let emergency = query.emergency || cx.env.routing.table().is_emergency(called(target));
    let query = RouteQuery { emergency, ..query };
    let refuse = by.route(cx, Initiation::PassedTransfer, &query, &Decision::None).err()?;
    (refuse.cause == Some(RejectCause::Blocked)).then_some(refuse.status)
}

/// Whether `target` is an emergency number if `by` dials it. `request` is any request of that party.
pub(crate) fn names_emergency(
    cx: &Cx<'_>,
    by: &Originator,
    request: &Message,
    target: UriRef<'_>,
) -> bool {
    let uri = target.as_str().split('?').next().unwrap_or_default();
    let Ok(invite) = readdressed(cx, by, request, uri) else { return false };
    cx.env.routing.table().is_emergency(called(target)) || is_for_emergency(cx, by, &invite)
}

/// Whether routing takes a readdressed INVITE of `by` for an emergency call.
pub(super) fn is_for_emergency(cx: &Cx<'_>, by: &Originator, invite: &Message) -> bool {
    let table = cx.env.routing.table();
    by.query(cx, invite).is_ok_and(|query| table.is_emergency_call(by.trunk(), &query))
}

/// Runs `on_request` for a call that `user` causes.
fn run_script(
    cx: &mut Cx<'_>,
    call: &mut CallAccount<'_>,
    by: &Originator,
    user: Option<Arc<str>>,
    invite: Message,
) -> Clearance {
    let script = cx.env.script.as_mut().filter(|script| script.has(Hook::Request));
    let (Some(script), Some(_)) = (script, &user) else {
        return Clearance::Decided { invite, decision: Decision::None, route: None };
    };
    let scene = Scene {
        user,
        vars: call.vars.clone(),
        fields: call.facts.billing().fields.clone(),
        ..Scene::new(Draft::renaming(&invite), by.trunk().name())
    };
    let result = script.run(Hook::Request, scene);
    scripted(cx, call, by, invite, result)
}

/// Applies the result of `on_request`.
fn scripted(
    cx: &mut Cx<'_>,
    call: &mut CallAccount<'_>,
    by: &Originator,
    mut invite: Message,
    mut result: HookResult,
) -> Clearance {
    let decision = loop {
        match result {
            HookResult::Done(scene, decision) => {
                if let Some(mut changed) = scene.draft.changed() {
                    let renamed = numbers::renamed(&invite, &changed);
                    numbers::internationalise(&mut changed, &by.trunk().config, &renamed);
                    invite = changed;
                }
                *call.vars = scene.vars;
                call.facts.script_ran(scene.fields);
                break decision;
            }
            HookResult::Failed(None) => break Decision::None,
            HookResult::Failed(Some(_)) if is_for_emergency(cx, by, &invite) => {
                break Decision::None;
            }
            HookResult::Failed(Some(status)) => {
                break Decision::Reject { status, reason: "".into() };
            }
            HookResult::Waits(ticket, look_up) => {
                let waiter = Waiter::Contact { call: call.key, ticket: Some(ticket) };
                if cx.ask(ServiceQuery::LookUp(look_up), waiter).is_ok() {
                    return Clearance::Waiting { invite, route: None };
                }
                let Some(script) = &mut cx.env.script else { break Decision::None };
                result = script.resume(ticket, Err("too many look-ups wait".into()));
            }
        }
    };
    Clearance::Decided { invite, decision, route: None }
}

/// Routes the INVITE for a contact.
fn plan(
    cx: &mut Cx<'_>,
    by: &Originator,
    invite: &Message,
    contact: &Contact,
    decision: &Decision,
    full: &[FullLimit],
) -> Result<Plan, Refuse> {
    let uri = UriRef::parse(&contact.uri).map_err(|_| Refuse::new(480, ""))?;
    let number = called(uri);
    let query = by.query(cx, invite)?;
    // An emergency number is also recognised in its untranslated form.
    let chosen = contact.rerouted_to.as_deref().unwrap_or(number);
    let emergency = query.emergency || cx.env.routing.table().is_emergency(chosen);
    let query = RouteQuery { emergency, full, ..query };
    let routed = by.route(cx, contact.initiation, &query, decision);
    // A phone can redirect only to numbers and users; a server may also choose the trunk.
    if contact.from.config.users || *decision != Decision::None {
        return routed;
    }
    let Some((trunk, peer)) = trunk_of(cx, &contact.from, uri) else { return routed };
    // The registrar's domain means the SBC, even if a trunk has it too, as an old server does during
    // a migration. Only that trunk itself can mean its own server, for numbers without phones here.
    let has_phones = |plan: &Plan| plan.targets.iter().any(|hop| hop.trunk.config.users);
    if shares_domain(cx, &trunk, uri)
        && (trunk.id != contact.from.id || routed.as_ref().is_ok_and(has_phones))
    {
        return routed;
    }
    let number = match routed {
        // In a REFER, only a URI without a number addresses the referring trunk itself: its
        // parameters identify the target.
        _ if contact.initiation.is_transfer()
            && (!number.is_empty() || trunk.id != contact.from.id) =>
        {
            return routed;
        }
        // A route for numbers does not apply to such a URI, but one that blocks the party does.
        Err(refuse)
            if refuse.about.barred.is_some() && refuse.cause == Some(RejectCause::Blocked) =>
        {
            return Err(refuse);
        }
        // A redirection does not reach numbers that its user may not call.
        Err(refuse)
            if !contact.initiation.is_transfer() && refuse.cause != Some(RejectCause::NoTrunk) =>
        {
            return Err(refuse);
        }
        // The redirecting server knows which format this trunk wants, so the number is not translated.
        Ok(_) | Err(_) => number.to_owned(),
    };
    Ok(cx.env.routing.route_to(cx.now, by.trunk(), &query, &trunk, peer, number))
}

/// Whether a URI is in a domain that both a trunk and the SBC's own registrar have.
fn shares_domain(cx: &Cx<'_>, trunk: &Trunk, uri: UriRef<'_>) -> bool {
    let (Some(registrar), Some(own)) = (&cx.users.registrar, &trunk.config.domain) else {
        return false;
    };
    let policy = registrar.policy();
    let domain = policy.domain_aliases.domain(uri.host());
    own.eq_ignore_ascii_case(domain)
        && policy.serves(domain)
        && policy.upstream_of(domain).is_none()
}

/// An INVITE with another Request-URI, which is read as if `by` had dialled it.
pub(super) fn readdressed(
    cx: &Cx<'_>,
    by: &Originator,
    invite: &Message,
    uri: &str,
) -> Result<Message, Refuse> {
    let bytes = invite.as_bytes();
    let rest =
        memchr::memchr(b'\n', bytes).and_then(|end| bytes.get(end + 1..)).unwrap_or_default();
    let mut text = BytesMut::with_capacity(bytes.len() + uri.len());
    text.put_slice(b"INVITE ");
    text.put_slice(uri.as_bytes());
    text.put_slice(b" SIP/2.0\r\n");
    text.put_slice(rest);
    let parsed = sip::parse(text.freeze(), &cx.env.config.limits);
    let mut invite = parsed.map_err(|_| Refuse::new(480, ""))?;
    tenancy::name_tenant(cx, by, &mut invite);
    numbers::internationalise(&mut invite, &by.trunk().config, &[Field::RequestUri]);
    Ok(invite)
}

/// The trunk whose peer or domain a URI names, and the peer's index. Trunks on the interface of the
/// redirecting trunk come first. A host that this trunk reaches by TLS cannot name its own port without.
pub(super) fn trunk_of(cx: &Cx<'_>, from: &Trunk, uri: UriRef<'_>) -> Option<(Arc<Trunk>, usize)> {
    if !uri.is_sip() {
        return None;
    }
    let host = uri.host();
    let found = cx.env.routing.table().trunks().filter_map(|trunk| {
        let config = &trunk.config;
        if config.users || config.mode == Mode::Proxy || !trunk.is_enabled() {
            return None;
        }
        let has_port = |peer: &Peer| {
            let default = peer.transport.unwrap_or(Transport::Udp).default_port();
            uri.port().unwrap_or(default) == peer.port.unwrap_or(default)
        };
        let is_allowed = |peer: &Peer| !is_clear_port_of(from, peer);
        let peer = config.peers.iter().position(|peer| {
            let same = match (peer.ip(), uri.ip()) {
                (Some(peer), Some(ip)) => peer == ip,
                (None, Some(ip)) => cx.env.routing.is_address_of(trunk, ip),
                (_, None) => peer.host.eq_ignore_ascii_case(host),
            };
            same && has_port(peer) && is_allowed(peer)
        });
        let domain = || {
            let is = config.domain.as_ref().is_some_and(|own| own.eq_ignore_ascii_case(host));
            let any = |peer: &Peer| uri.port().is_none_or(|port| port == 5060) || has_port(peer);
            is.then(|| config.peers.iter().position(|peer| any(peer) && is_allowed(peer))).flatten()
        };
        Some((trunk, peer.or_else(domain)?))
    });
    let best = found.min_by_key(|(trunk, _)| trunk.config.interface != from.config.interface);
    best.map(|(trunk, peer)| (trunk.clone(), peer))
}

/// Whether a peer may lack TLS, although a trunk reaches its host by TLS.
fn is_clear_port_of(trunk: &Trunk, peer: &Peer) -> bool {
    let has_tls = |peer: &Peer| peer.transport.is_some_and(Transport::is_secure);
    let mut secure = trunk.config.peers.iter().filter(|own| has_tls(own));
    !has_tls(peer) && secure.any(|own| own.host.eq_ignore_ascii_case(&peer.host))
}

/// The URI of a number or user that a user forwards its calls to.
pub(super) fn target_uri(user: &UserId, to: &str) -> String {
    if to.contains('@') { uri_of(to) } else { uri_of(&format!("{to}@{}", user.domain())) }
}
