//! Stored messages on their way: from the sender into the inbox of `presence/src/inbox.rs`, and from there
//! to each phone of the user. A message arrives as it would have without the wait.

use std::sync::Arc;

use super::push;
use crate::call::PeerPath;
use crate::env::{Cx, PendingDelivery, Purpose, Sent};
use crate::ids::ShardHint;
use crate::inbound::{permission, tenancy};
use crate::message::hide::{self, Crossing};
use crate::message::{identity, wire};
use crate::net::{Host, NextHop};
use crate::presence::{
    Ask, Envelope, NotifyResult, PresenceReply, StoredMessage, WatcherRoute, uri_of,
};
use crate::registrar::{Device, LocatedContact, PushTarget, contact_key};
use crate::routing::{Hop, Trunk};
use crate::setup::outgoing::push_local_name;
use crate::setup::users;
use crate::sip::value::Date;
use crate::sip::{Builder, HeaderName, MAX_FORWARDS, Message, Method, bare_user, is_sips};
use crate::user_id::UserId;

/// The names and headers of a MESSAGE for the phones of `aor`; `None` for other requests. `hop` is the
/// target of the route that it took.
pub(super) fn envelope(
    cx: &Cx<'_>,
    request: &Message,
    from: &Trunk,
    hop: Option<&Hop>,
    aor: &str,
) -> Option<Box<Envelope>> {
    let config = cx.env.config.registrar.as_ref()?;
    if request.method() != Some(&Method::Message) {
        return None;
    }
    // The user may come back on any trunk of the phones, so an untrusted one decides what is shown.
    let table = cx.env.routing.table();
    let mut trunks = config.trunks.iter().filter_map(|name| table.trunk_by_name(name));
    let untrusted = trunks.find(|trunk| !trunk.config.trusted);
    let to = &untrusted.or(hop.map(|hop| &hop.trunk)).or(permission::first_trunk(cx))?.config;
    let sender = request.from().ok()?.uri().ok()?;
    // Phones see neither the host of a trunk nor the domain of another tenant.
    let is_shown =
        from.config.users && !config.policy.tenants && config.policy.serves(sender.host());
    let domain = if is_shown { sender.host() } else { aor.rsplit('@').next()? };
    let host = Host::Name(domain.into());
    let numbers = hop.map(|hop| &hop.numbers);
    let mut name = String::new();
    let is_anonymous = numbers.is_some_and(|n| n.anonymous);
    let shown = if is_anonymous { None } else { identity::shown_name(request, to) };
    match shown {
        Some(mut shown) => {
            if let Some(numbers) = numbers {
                shown = tenancy::without_extension(shown, numbers);
            }
            let own = bare_user(sender.user().unwrap_or(""), sender.is_phone());
            push_local_name(
                &mut name,
                &shown,
                numbers.map_or(&*own, |n| &*n.from),
                &host,
                &crate::routing::Dialect::default(),
            );
        }
        None => name.push_str(identity::ANONYMOUS),
    }
    let called = match numbers {
        Some(numbers) => numbers.ruri.as_str().into(),
        None => request.request_uri().ok()?.user_decoded().into(),
    };
    let pai_user = numbers.and_then(|numbers| numbers.pai.as_deref());
    let is_apart = numbers.is_some_and(|numbers| numbers.is_apart);
    let crossing = Crossing { pai_user, is_apart, ..Crossing::new(&from.config, to, &host) };
    Some(Box::new(Envelope {
        from: name.into(),
        called,
        headers: crossing_headers(request, &crossing),
    }))
}

fn crossing_headers(request: &Message, crossing: &Crossing<'_>) -> Box<str> {
    let mut out = Builder::lines();
    // The delivery has a Date of its own.
    hide::cross_but(&mut out, request, crossing, HeaderName::Date);
    let text = out.finish();
    let lines = text.strip_suffix(b"Content-Length: 0\r\n\r\n").unwrap_or_default();
    String::from_utf8_lossy(lines).into()
}

/// Stores a MESSAGE for a user of this shard, sends it to the phones that are awake, and wakes the others.
pub(super) fn store(cx: &mut Cx<'_>, ask: &Ask, salt: u64) -> PresenceReply {
    match &ask.envelope {
        Some(envelope) => store_for(cx, &ask.aor, (&ask.message, envelope), salt),
        None => PresenceReply::new(480, ""),
    }
}

pub(super) fn store_for(
    cx: &mut Cx<'_>,
    aor: &str,
    message: (&Message, &Envelope),
    salt: u64,
) -> PresenceReply {
    // A group, a queue or a slot never registers.
    if cx.is_service_address(aor) {
        return PresenceReply::new(480, "");
    }
    let Some(presence) = &mut cx.users.presence else { return PresenceReply::new(480, "") };
    let answer = presence.keep(cx.now, aor, message, None, salt);
    if answer.status >= 300 {
        return answer;
    }
    let aor: Arc<str> = Arc::from(aor);
    for contact in address(cx, &aor) {
        match contact.push {
            Some(target) => push::wake_for_message(cx, &aor, *target),
            None => send_next(cx, &aor, contact, true),
        }
    }
    answer
}

/// Stores a MESSAGE that a phone has taken for the phones of its user that sleep, and wakes them.
pub(super) fn copy_for_sleeping(cx: &mut Cx<'_>, ask: &Ask, salt: u64) -> PresenceReply {
    let mut sleeping = contacts(cx, &ask.aor);
    sleeping.retain(|contact| contact.push.is_some());
    if sleeping.is_empty() {
        return PresenceReply::new(480, "");
    }
    let (Some(presence), Some(envelope)) = (&mut cx.users.presence, &ask.envelope) else {
        return PresenceReply::new(480, "");
    };
    let phones = Some(sleeping.iter().map(phone_key).collect());
    let answer = presence.keep(cx.now, &ask.aor, (&ask.message, envelope), phones, salt);
    if answer.status < 300 {
        for target in sleeping.into_iter().filter_map(|contact| contact.push) {
            push::wake_for_message(cx, &ask.aor, *target);
        }
    }
    answer
}

/// Sends the stored messages of a user to its phones at this node. Another node serves the phones that
/// have registered there.
pub(super) fn deliver_here(cx: &mut Cx<'_>, aor: &Arc<str>) {
    for contact in address(cx, aor) {
        let is_here = cx.users.registrar.as_ref().is_some_and(|r| r.is_own(aor, &contact.uri));
        if is_here && contact.push.is_none() {
            send_next(cx, aor, contact, false);
        }
    }
}

/// Resumes the delivery to a phone that has answered 500 or 503, if it is still registered and awake.
pub(super) fn retry(cx: &mut Cx<'_>, aor: &Arc<str>, phone: u64) {
    let mut found = address(cx, aor).into_iter();
    if let Some(contact) = found.find(|it| phone_key(it) == phone && it.push.is_none()) {
        send_next(cx, aor, contact, false);
    }
}

/// Addresses the stored messages of a user to its phones, and returns these.
fn address(cx: &mut Cx<'_>, aor: &Arc<str>) -> Vec<LocatedContact> {
    let found = contacts(cx, aor);
    let phones: Vec<u64> = found.iter().map(phone_key).collect();
    if let Some(presence) = &mut cx.users.presence {
        presence.address_messages(aor, &phones);
    }
    found
}

/// The contacts of a user that take messages, awake or not.
pub(super) fn contacts(cx: &Cx<'_>, aor: &str) -> Vec<LocatedContact> {
    let Some(registrar) = &cx.users.registrar else { return Vec::new() };
    registrar.locate_aor(cx.now, aor, &Method::Message, &Device::Any)
}

/// The key of a phone in stored messages. An app has another contact each time that it wakes, but the
/// same push token.
fn phone_key(contact: &LocatedContact) -> u64 {
    match PushTarget::of(&contact.uri) {
        Some(target) => contact_key(&target.device),
        None => contact_key(&contact.uri),
    }
}

fn send_next(cx: &mut Cx<'_>, aor: &Arc<str>, contact: LocatedContact, may_wake: bool) {
    let phone = phone_key(&contact);
    let next = cx.users.presence.as_mut().and_then(|presence| presence.next_message(aor, phone));
    let Some(next) = next else { return };
    let transaction = cx.next_id();
    let sent = write(cx, transaction, aor, &next.message, &contact);
    let is_fragmented = sent == Some(true);
    let delivery =
        PendingDelivery { aor: aor.clone(), id: next.id, contact, may_wake, is_fragmented };
    cx.users.deliveries.insert(transaction, delivery);
    if sent.is_none() {
        delivered(cx, transaction, NotifyResult::Unsent);
    }
}

/// Sends a stored message. Returns whether it needs IP fragments; `None` if it cannot be sent.
fn write(
    cx: &mut Cx<'_>,
    transaction: u64,
    aor: &str,
    message: &StoredMessage,
    contact: &LocatedContact,
) -> Option<bool> {
    let NextHop::Address(target) = users::next_hop(contact) else { return None };
    let target = users::expected(target, Some(contact));
    let interface = contact.interface();
    let mut hop = PeerPath { interface, target, flow: None, lost: None };
    let hint = ShardHint(cx.env.node.shard());
    let Envelope { from, called, headers } = &message.envelope;
    let (name, domain) = aor.rsplit_once('@')?;
    let called = if called.is_empty() { name } else { &**called };
    // A PBX needs to know which number of its block was called.
    let is_in_block = cx.users.registrar.as_ref()?.is_in_block(called, domain);
    let to = uri_of(&format!("{}@{domain}", if is_in_block { called } else { name }));
    let mut dialog =
        wire::uac_dialog(cx, hint, [(**from).into(), format!("<{to}>").into(), "".into()]);
    dialog.secure = is_sips(&contact.uri);
    users::point(cx, contact, (Some(&UserId::new(aor)), called), &mut dialog, &mut hop);
    let method = Method::Message;
    let seq = dialog.next_seq();
    let (mut out, branch) =
        wire::begin_request(cx, hint, &dialog, (None, &hop), &method, seq, MAX_FORWARDS)?;
    for (name, value) in headers.lines().filter_map(|line| line.split_once(':')) {
        out.other(name, value.trim());
    }
    out.header(HeaderName::Date, Date(message.sent_ms / 1_000));
    let data = out.finish_with(&message.content_type, &message.body);
    let purpose = Purpose::StoredMessage(transaction);
    let dest = wire::destination(&hop);
    let route = WatcherRoute::of_contact(contact, &target);
    let is_fragmented = route.needs_fragments(&data);
    super::send_by_route(cx, &route, Sent { method, branch, dest, data, purpose, timeout: None })?;
    Some(is_fragmented)
}

/// Handles the result of a delivery: the phone gets its next message, or is woken.
pub(super) fn delivered(cx: &mut Cx<'_>, transaction: u64, outcome: NotifyResult) {
    let Some(pending) = cx.users.deliveries.remove(&transaction) else { return };
    let aor = pending.aor;
    let contact = pending.contact;
    let Some(presence) = &mut cx.users.presence else { return };
    // The silence of an app more likely means that it sleeps.
    let is_app = PushTarget::of(&contact.uri).is_some();
    let outcome = outcome.in_fragments(pending.is_fragmented && !is_app);
    if presence.delivered(cx.now, &aor, (pending.id, phone_key(&contact)), outcome) {
        return send_next(cx, &aor, contact, pending.may_wake);
    }
    // A mobile system suspends an app without closing its connection.
    let is_silent = matches!(outcome, NotifyResult::Silent | NotifyResult::Unsent);
    if pending.may_wake
        && is_silent
        && let Some(target) = PushTarget::of(&contact.uri)
    {
        push::wake_for_message(cx, &aor, target);
    }
}
