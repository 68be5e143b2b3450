//! Requests that the SBC answers for its users: which ones, who may send them, and the answer of the
//! shard that owns the user.

use std::sync::Arc;

use rand::Rng;

use super::addressee::addressee;
use super::{feature_keys, messages};
use crate::call::{PendingRequest, Recipient};
use crate::contract::{Input, Locate, ResolveId};
use crate::env::{Cx, Incoming, Refuse, Sender, Waiter, WaitsFor, users_trunk};
use crate::message::uas::uas_dialog;
use crate::message::{secure, wire};
use crate::presence::{Ask, Audience, Mwi, Package, PresenceReply, PresenceUpdate, bad_event};
use crate::registrar::Device;
use crate::routing::{Hop, Plan, RejectCause, Trunk};
use crate::service;
use crate::setup::users;
use crate::sip::{HeaderName, Message, Method};

/// Requests that may wait for other shards; further ones get 503.
const PENDING_MAX: usize = 16_384;

/// Answers a SUBSCRIBE, PUBLISH or MESSAGE for a user of the SBC; `false` if the request is to be
/// routed instead. Of these, only a MESSAGE follows a route to the phones themselves. `routed` is the
/// request as the script has left it, and `plan` the result of routing it.
pub fn takes(
    cx: &mut Cx<'_>,
    incoming: &Incoming<'_>,
    sender: &Sender,
    routed: &Message,
    plan: &Result<Plan, Refuse>,
) -> bool {
    let message = incoming.message;
    if cx.users.presence.is_none() {
        return false;
    }
    let unrouted = matches!(plan, Err(refuse) if refuse.cause == Some(RejectCause::NoRoute));
    let to_phones =
        matches!(plan, Ok(plan) if plan.targets.iter().all(|hop| hop.trunk.config.users));
    let route_to_phones =
        if to_phones && let Ok(plan) = plan { Some((routed, plan)) } else { None };
    let served = match message.method() {
        // Other phones do not serve what a phone asks of its server, unless the operator says so.
        Some(Method::Subscribe) if Package::of(message).is_none() => {
            let is_meant = matches!(plan, Ok(plan) if plan.names_event || plan.redirect.is_some());
            (unrouted || to_phones) && !is_meant
        }
        Some(Method::Subscribe | Method::Publish) => {
            let Some(package) = Package::of(message) else { return false };
            unrouted || to_phones || would_leave_office(cx, sender, package, plan)
        }
        Some(Method::Message) => unrouted,
        Some(Method::Notify) if unrouted || to_phones => {
            return note_mailbox(cx, incoming, sender, route_to_phones);
        }
        _ => false,
    };
    if !served {
        return false;
    }
    let Some(aor) = addressee(cx, incoming, sender, route_to_phones) else { return false };
    let pending =
        PendingRequest { server: incoming.server, request: message.clone(), flow: incoming.flow };
    match allowed(cx, message, sender, &aor) {
        Ok(sender_aor) => {
            let envelope = messages::envelope(cx, message, &sender.trunk, None, &aor);
            let other = service::find(cx, |service| service.served_address(cx, message, &aor));
            let query = Ask {
                aor: other.map_or(aor, |(_, address)| address),
                message: message.clone(),
                flow: incoming.flow,
                sender: sender_aor,
                password: sender.password,
                envelope,
                is_copy: false,
            };
            ask(cx, pending, &sender.trunk, query);
        }
        Err(answer) => respond(cx, &pending, &sender.trunk, &answer),
    }
    true
}

/// Whether a phone's request for a private state of its user, such as its keys, has only matched the default
/// route. That happens to users with names instead of extensions, and a carrier cannot serve it.
fn would_leave_office(
    cx: &Cx<'_>,
    sender: &Sender,
    package: Package,
    plan: &Result<Plan, Refuse>,
) -> bool {
    let Ok(plan) = plan else { return false };
    package.needs_password()
        && sender.trunk.config.users
        && plan.redirect.is_none()
        && cx.env.routing.table().is_default_route_of_office(&sender.trunk, &plan.route)
}

/// Answers an MWI NOTIFY from a mailbox behind the SBC: all phones of the user get its state from
/// here. Returns `false` for any other NOTIFY.
fn note_mailbox(
    cx: &mut Cx<'_>,
    incoming: &Incoming<'_>,
    sender: &Sender,
    route_to_phones: Option<(&Message, &Plan)>,
) -> bool {
    let message = incoming.message;
    if Package::of(message) != Some(Package::Summary) {
        return false;
    }
    let waiting = Mwi::read(message.body());
    let aor = addressee(cx, incoming, sender, route_to_phones);
    let (Some(aor), Some(waiting)) = (aor, waiting) else { return false };
    super::send_update(cx, &aor, PresenceUpdate::Mwi(waiting));
    let pending =
        PendingRequest { server: incoming.server, request: message.clone(), flow: incoming.flow };
    respond(cx, &pending, &sender.trunk, &PresenceReply::new(200, ""));
    true
}

/// Checks that the sender may send this to the user. Returns the sender's address of record.
pub(super) fn allowed(
    cx: &Cx<'_>,
    message: &Message,
    sender: &Sender,
    aor: &str,
) -> Result<Option<Arc<str>>, PresenceReply> {
    let own = sender.aor(message);
    let (Some(presence), Some(config)) = (&cx.users.presence, &cx.env.config.registrar) else {
        return Ok(own);
    };
    let config_users = &config.users;
    // A user that has authenticated is known by the first of its addresses.
    let addresses = [aor, config_users.main_address(aor)];
    let is_user = own.as_deref().is_some_and(|own| addresses.contains(&config_users.resolve(own)));
    let audience = match message.method() {
        Some(Method::Subscribe) => Package::of(message).ok_or_else(bad_event)?.audience(),
        Some(Method::Publish) => Audience::UserAndServers,
        _ => Audience::Colleagues,
    };
    if !sender.trunk.config.users {
        // A server behind the SBC, such as a receptionist's console, may watch if it is trusted.
        let may_watch = sender.trunk.config.trusted && audience != Audience::User;
        let trusted = may_watch || message.method() == Some(&Method::Message);
        // Its subscription must not follow the phones of a user that it names in From.
        let own = if message.method() == Some(&Method::Subscribe) { None } else { own };
        return if trusted { Ok(own) } else { Err(PresenceReply::new(403, "")) };
    }
    let is_unproven = config.policy.auth.is_some() && sender.user.is_none();
    let watches = message.method() == Some(&Method::Subscribe);
    if is_unproven && watches && Package::of(message).is_some_and(Package::needs_password) {
        return Err(PresenceReply::new(403, "Not Authenticated"));
    }
    if audience != Audience::Colleagues {
        return if is_user { Ok(own) } else { Err(PresenceReply::new(403, "Not Your Address")) };
    }
    let domain = |aor: &str| aor.rsplit('@').next().unwrap_or_default().to_ascii_lowercase();
    let same = own.as_deref().is_some_and(|own| domain(own) == domain(aor));
    match same || presence.policy().across_domains || message.method() == Some(&Method::Message) {
        true => Ok(own),
        false => Err(PresenceReply::new(403, "Other Domain")),
    }
}

/// Gives a request to the shard that owns its user.
fn ask(cx: &mut Cx<'_>, pending: PendingRequest, trunk: &Arc<Trunk>, ask: Ask) {
    let owner = users::owner(cx, &ask.aor);
    let own = cx.env.node.shard();
    // A subscription to a shared line may have to wait for its service, so it always takes the path between shards.
    let may_wait = ask.message.method() == Some(&Method::Subscribe)
        && Package::of(&ask.message).is_some_and(Package::is_of_shared_line);
    if owner == own && !may_wait {
        let answer = answer(cx, &ask);
        return respond(cx, &pending, trunk, &answer);
    }
    if cx.env.waiters.count(WaitsFor::Served) >= PENDING_MAX {
        let retry = (HeaderName::RetryAfter, cx.env.config.calls.retry_after_s.to_string());
        return cx.answer_pending(Recipient::trunk(trunk), &pending, 503, &[retry]);
    }
    let id = cx.wait(Waiter::Served(Box::new((pending, trunk.clone()))));
    cx.send_to_shard(owner, Input::Serve { from: own, id, ask: Box::new(ask) });
}

/// Answers a request for a user of this shard.
pub fn answer(cx: &mut Cx<'_>, ask: &Ask) -> PresenceReply {
    let now = cx.now;
    let salt = cx.ids().rng().next_u64();
    // Our tag steers every request of the subscription to this shard, on every node.
    let hint = cx.ids().hints().hash(ask.aor.to_ascii_lowercase().as_bytes());
    let tag: Arc<str> = cx.ids().tag(hint).as_str().into();
    let Some(presence) = &mut cx.users.presence else { return PresenceReply::new(404, "") };
    let press = match presence.key_change(&ask.message) {
        Ok(press) => press,
        Err(answer) => return answer,
    };
    let answer = match ask.message.method() {
        Some(Method::Subscribe) => {
            let dialog = uas_dialog(&ask.message, &tag, &ask.flow);
            presence.subscribe(now, ask, dialog, salt)
        }
        Some(Method::Publish) => presence.publish(now, ask, salt),
        _ if ask.is_copy => messages::copy_for_sleeping(cx, ask, salt),
        _ => messages::store(cx, ask, salt),
    };
    if let Some(press) = press
        && answer.status == 200
    {
        feature_keys::carry_out(cx, &ask.aor, &ask.message, &ask.flow, &press);
    }
    super::note_registration(cx, &ask.aor);
    answer
}

/// The answer of the shard that owns the user.
pub fn answered(cx: &mut Cx<'_>, id: ResolveId, answer: &PresenceReply) {
    if let Some(Waiter::Served(waiting)) = cx.env.waiters.take(id, WaitsFor::Served) {
        let (pending, trunk) = *waiting;
        respond(cx, &pending, &trunk, answer);
    }
}

pub(super) fn respond(
    cx: &mut Cx<'_>,
    pending: &PendingRequest,
    trunk: &Trunk,
    answer: &PresenceReply,
) {
    let request = &pending.request;
    let hint = cx.ids().hints().of_call_id(request.call_id().unwrap_or("").as_bytes());
    let fresh = cx.ids().tag(hint);
    let tag = answer.tag.as_deref().unwrap_or(fresh.as_str());
    let tag = request.to_tag().is_none().then_some(tag);
    let mut out = cx.response(request, &pending.flow, answer.status, answer.reason, tag);
    if request.method() == Some(&Method::Subscribe) && answer.status < 300 {
        let secure = secure::makes_secure(request, &pending.flow);
        let hop = wire::hop_of_flow(&pending.flow);
        wire::write_dialog_by(cx, &mut out, request, (&trunk.config, &hop), secure);
    }
    for (name, value) in &answer.headers {
        out.header(*name, value.as_str());
    }
    let data = out.finish();
    cx.respond(Recipient::trunk(trunk), pending.server, answer.status, data);
}

/// Handles a request in the dialog of a subscription to a user. `Err` returns it if it belongs to
/// none.
pub fn in_dialog(cx: &mut Cx<'_>, pending: PendingRequest) -> Result<(), PendingRequest> {
    let Some(presence) = &mut cx.users.presence else { return Err(pending) };
    let known = pending.request.to_tag().is_some_and(|tag| presence.has_dialog(tag));
    if !known {
        return Err(pending);
    }
    if pending.request.method() != Some(&Method::Subscribe) {
        let allow = [(HeaderName::Allow, "SUBSCRIBE".to_owned())];
        cx.answer_pending(Recipient::none(), &pending, 405, &allow);
        return Ok(());
    }
    let Some(answer) = presence.refresh(cx.now, &pending.request, &pending.flow) else {
        return Err(pending);
    };
    let trunk = cx.env.routing.identify(&pending.flow).or(users_trunk(cx, &pending.flow));
    match trunk.cloned() {
        Some(trunk) => respond(cx, &pending, &trunk, &answer),
        None => cx.answer_pending(Recipient::none(), &pending, 403, &[]),
    }
    Ok(())
}

/// The end of a request that a route has led to the phones of a user.
pub struct Relayed<'a> {
    pub(crate) pending: &'a PendingRequest,
    /// The request as the script has left it.
    pub(crate) request: &'a Message,
    pub(crate) from: &'a Arc<Trunk>,
    pub(crate) plan: &'a Plan,
    pub(crate) to: &'a Hop,
    /// A phone has accepted it.
    pub(crate) is_taken: bool,
}

/// Stores a MESSAGE that no phone of its user has taken, or a copy of it for the phones that sleep.
/// Returns whether the sender gets its response from here.
pub fn relayed(cx: &mut Cx<'_>, relayed: &Relayed<'_>) -> bool {
    let Relayed { pending, request, from, plan, to, is_taken } = *relayed;
    let keeps = cx.users.presence.as_ref().is_some_and(|p| p.policy().messages.count > 0);
    if !keeps {
        return false;
    }
    let Some(config) = cx.env.config.registrar.as_ref() else { return false };
    if request.method() != Some(&Method::Message) || (is_taken && config.policy.push.is_none()) {
        return false;
    }
    let Ok(Locate { aor, device, .. }) = users::lookup_of(cx, request, plan, to) else {
        return false;
    };
    let is_known = config.users.is_empty() || config.users.knows(&aor);
    let domain = aor.rsplit('@').next().unwrap_or_default();
    if !is_known || config.policy.upstream_of(domain).is_some() {
        return false;
    }
    let Some(envelope) = messages::envelope(cx, request, from, Some(to), &aor) else {
        return false;
    };
    let query = Ask {
        aor: aor.into(),
        message: request.clone(),
        flow: pending.flow,
        sender: None,
        password: None,
        envelope: Some(envelope),
        is_copy: is_taken,
    };
    if !is_taken {
        ask(cx, pending.again(), from, query);
    } else if device == Device::Any {
        let shard = users::owner(cx, &query.aor);
        // Nobody waits for the answer; the id is unused.
        let id = ResolveId(cx.next_id());
        cx.send_to_shard(
            shard,
            Input::Serve { from: cx.env.node.shard(), id, ask: Box::new(query) },
        );
    }
    !is_taken
}
