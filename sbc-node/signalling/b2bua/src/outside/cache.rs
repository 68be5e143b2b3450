//! The registration cache (mid-registrar): REGISTERs of phones whose registrar is another system,
//! the core registrar ("the core").
//!
//! The core sees one long registration per contact (or per user), with our Contact; the phone
//! sees a short one. This node answers a refresh that changes nothing. It forwards every other
//! REGISTER with the phone's own credentials, and passes challenges and refusals back.
//!
//! ```text
//! REGISTER from a phone
//! ├─ a refresh, and the core's registration lasts longer ──▶ 200 from here
//! └─ anything else ──▶ to the core, whose answer decides:
//!      200          update the bindings; 200 to the phone, with the shorter expiry
//!      401 407      pass it on to the phone
//!      403 404      remove the bindings and pass it on to the phone
//!      timeout 503  try the next address, then the next peer; the bindings stay
//! ```
//!
//! The registration at the core is stored with the binding (`registrar/upstream.rs`) and replicated
//! with it. When a binding expires, its contact is removed from the core. If the core loses its
//! contacts, `renew.rs` registers them again. `ims.rs` has the additions for an IMS core.

mod ims;
mod overtaking;
mod renew;

use std::time::{Duration, Instant};

use bytes::Bytes;
use rand::Rng;

use crate::call::Recipient;
use crate::contract::{Destination, Output, ResolveError, ResolveId};
use crate::env::names::begin_own_request_with;
use crate::env::{
    AnsweredRegister, ClientResult, Cx, Incoming, Own, Pending, Purpose, RegisterOrigin, ReplyPath,
};
pub use renew::tick;

use crate::digest::refused_credentials;
use crate::guard::login_of;
use crate::ids::ShardHint;
use crate::inbound::refused::{self, Answered};
use crate::invite_dialog::{CHALLENGES_MAX, answer_for};
use crate::message::wire;
use crate::net::{Flow, Target};
use crate::registrar::{
    CheckedRegister, FlowKey, PhoneContact, RegistrarReply, Upstream, UpstreamMode, UpstreamPolicy,
    expiry_of,
};
use crate::routing::Health;
use crate::served;
use crate::sip::{HeaderName, Message, Method, UriRef, escape_user, reason_phrase};
use crate::transaction::{self, ClientRequest, Large, ServerId};

/// The bit that marks a resolution id as the cache's. Other ids have a higher bit set, or no
/// marker.
const RESOLVE: u64 = 1 << 61;
/// REGISTERs of one shard that may wait for the core; further ones of phones get 503.
const PENDING_MAX: usize = if cfg!(test) { 100 } else { 20_000 };
/// `Retry-After` when no registrar answered, in seconds.
const RETRY_AFTER_S: u32 = 30;
/// The timeout for an answer if the trunk does not configure one.
const ANSWER_TIME: Duration = Duration::from_secs(5);

/// Takes a REGISTER for a domain whose registrar is the core; returns `false` for all others.
pub fn register(cx: &mut Cx<'_>, incoming: &Incoming<'_>) -> bool {
    let Some(registrar) = &cx.users.registrar else { return false };
    let host = incoming.message.to().ok().and_then(|to| to.uri().ok()).map(|u| u.host().to_owned());
    let Some(policy) = registrar.policy().upstream_of(host.as_deref().unwrap_or("")) else {
        return false;
    };
    let checked = match registrar.check_register(&incoming.flow, incoming.message) {
        Ok(checked) => checked,
        Err(answer) => {
            let data = respond(cx, incoming.server, &incoming.flow, incoming.message, &answer);
            refused::registration(cx, &incoming.flow, incoming.message, &answer, &data);
            return true;
        }
    };
    if absorb(cx, incoming, &policy, &checked) {
        return true;
    }
    let trunk = cx.env.routing.table().trunk_by_name(&policy.trunk).cloned();
    let fits = cx.users.cache.pending.len() < PENDING_MAX;
    let Some(trunk) = trunk.filter(|trunk| fits && trunk.is_enabled()) else {
        respond(cx, incoming.server, &incoming.flow, incoming.message, &unavailable());
        return true;
    };
    // RFC 3261 §10.2.4: a refresh keeps the Call-ID of its registration, with a higher CSeq.
    let before = cx.users.registrar.as_ref().and_then(|r| r.upstream(&checked, policy.mode));
    let (call_id, cseq) = match before {
        Some(before) => (before.call_id, before.cseq),
        None if trunk.config.ims().is_some() => ims::first_ids(cx, incoming.message, &checked.aor),
        None => (new_call_id(cx), 0),
    };
    let origin = RegisterOrigin::Phone {
        server: incoming.server,
        flow: incoming.flow,
        message: incoming.message.clone(),
        checked: checked.clone(),
    };
    cx.users.cache.stats.forwarded += 1;
    let expires_s = match policy.mode {
        UpstreamMode::Mirror => checked.longest_s(),
        UpstreamMode::Contact | UpstreamMode::Aor => policy.expires_s.max(checked.longest_s()),
    };
    let aor = checked.aor.as_str().into();
    begin(cx, Pending::new(origin, aor, policy, trunk, call_id, cseq, expires_s));
    true
}

/// Removes the contact of an expired binding from the core; in mode `Aor` only after the user's
/// last.
pub fn withdraw(cx: &mut Cx<'_>, aor: &str, upstream: Upstream, left: usize) {
    let Some(registrar) = &cx.users.registrar else { return };
    let (_, host) = aor.rsplit_once('@').unwrap_or(("", aor));
    let Some(policy) = registrar.policy().upstream_of(host) else { return };
    let trunk = cx.env.routing.table().trunk_by_name(&policy.trunk).cloned();
    let needless = policy.mode == UpstreamMode::Aor && left > 0;
    let over = upstream.until_ms <= cx.unix_ms() || cx.users.cache.pending.len() >= PENDING_MAX;
    if needless || over {
        return;
    }
    let Some(trunk) = trunk else { return };
    // An IMS core takes no REGISTER without the phone's password.
    if trunk.config.ims().is_some() {
        return;
    }
    cx.users.cache.stats.withdrawn += 1;
    let origin = RegisterOrigin::Own { contact: upstream.contact, what: Own::Withdraw };
    let call_id = upstream.call_id;
    let cseq = upstream.cseq;
    begin(cx, Pending::new(origin, aor.into(), policy, trunk, call_id, cseq, 0));
}

/// The IMS core has deregistered these identities of a device. Removes them, and removes the binding if no
/// identity is left.
pub fn deregistered(cx: &mut Cx<'_>, aor: &str, device: u64, identities: &[Box<str>]) {
    let Some(registrar) = &mut cx.users.registrar else { return };
    if registrar.end_identities(cx.now, aor, device, identities) {
        return;
    }
    let contacts = vec![PhoneContact { contact: "".into(), key: device, seconds: 0 }];
    let ended = CheckedRegister { aor: aor.into(), contacts, all: false };
    for flow in registrar.drop_refused(cx.now, &ended, false) {
        forget_flow(cx, &flow, aor);
    }
}

/// Answers a refresh without asking the core. The same phone must refresh over the same flow, and
/// the core's registration must outlive what is granted here.
fn absorb(
    cx: &mut Cx<'_>,
    incoming: &Incoming<'_>,
    policy: &UpstreamPolicy,
    checked: &CheckedRegister,
) -> bool {
    if policy.mode == UpstreamMode::Mirror {
        return false;
    }
    let now = cx.now;
    let now_ms = cx.unix_ms();
    let salt = cx.ids().rng().next_u64();
    let Some(registrar) = &cx.users.registrar else { return false };
    let Some(upstream) = registrar.refreshed(now, &incoming.flow, incoming.message, checked) else {
        return false;
    };
    if registrar.doubts(&checked.aor, &upstream.contact) || !is_here(cx, policy, &upstream.contact)
    {
        return false;
    }
    let Some(registrar) = &mut cx.users.registrar else { return false };
    let left_s = upstream.until_ms.saturating_sub(now_ms) / 1_000;
    let wanted = u64::from(checked.longest_s());
    // Half a period of reserve: the next refresh may be late and must still reach the core in time.
    if left_s < wanted + (wanted / 2).min(60) {
        return false;
    }
    let answer = registrar.granted(now, salt, &incoming.flow, incoming.message, None, u32::MAX);
    respond(cx, incoming.server, &incoming.flow, incoming.message, &answer);
    if answer.status == 200 {
        cx.users.cache.stats.absorbed += 1;
        known(cx, &incoming.flow, incoming.message, &checked.aor, checked.longest_s());
    }
    renew::check(cx, &checked.aor, upstream);
    true
}

/// Whether a Contact held by the core points to this node; another node may have registered it.
fn is_here(cx: &Cx<'_>, policy: &UpstreamPolicy, contact: &str) -> bool {
    let Some(trunk) = cx.env.routing.table().trunk_by_name(&policy.trunk) else { return false };
    let interface = cx.env.config.interfaces.get(usize::from(trunk.config.interface.0));
    let Ok(uri) = UriRef::parse(contact) else { return false };
    interface.is_some_and(|i| {
        i.listeners.iter().filter(|l| !l.retired).any(|l| {
            let host = l.advertise_host.to_string();
            host == uri.host() && Some(l.advertise_port) == uri.port()
        })
    })
}

fn new_call_id(cx: &mut Cx<'_>) -> Box<str> {
    let hint = own_hint(cx);
    cx.ids().call_id(hint).as_str().into()
}

/// The hint of this shard. Responses carry it in their branch and so come back here.
fn own_hint(cx: &Cx<'_>) -> ShardHint {
    ShardHint(cx.env.node.shard())
}

/// Stores a REGISTER that is to be forwarded, and starts with the first usable peer of the trunk.
fn begin(cx: &mut Cx<'_>, mut pending: Pending) {
    pending.serial = cx.users.cache.next_serial();
    let index = cx.users.cache.insert(pending);
    next_peer(cx, index, false);
    overtaking::answer_lookups(cx);
}

/// Asks the next peer that is not known to be down. `after`: the current peer has failed.
fn next_peer(cx: &mut Cx<'_>, index: usize, after: bool) {
    let serial = cx.users.cache.next_serial();
    let Some(pending) = cx.users.cache.pending.get_mut(index) else { return };
    let peers = pending.trunk.config.peers.len();
    if after {
        pending.peer += 1;
    }
    let usable = |n: usize| pending.trunk.peer_health(n).is_none_or(Health::is_usable);
    // If all peers are down, ask the first one anyway.
    let next = (pending.peer..peers).find(|n| usable(*n));
    let Some(peer) = next.or((pending.asked == 0 && peers > 0).then_some(0)) else {
        return unanswered(cx, index);
    };
    pending.peer = peer;
    pending.serial = serial;
    pending.asked += 1;
    let config = &pending.trunk.config;
    let Some(query) = config.peers.get(peer).map(|p| p.resolve_query(config.interface)) else {
        return unanswered(cx, index);
    };
    let id = ResolveId(RESOLVE | name(index, serial));
    cx.env.out.push_back(Output::Resolve { id, query });
}

/// Handles the answer to a resolution; `false` if it does not belong to the cache.
pub fn resolved(
    cx: &mut Cx<'_>,
    id: ResolveId,
    result: &Result<Vec<Target>, ResolveError>,
) -> bool {
    if id.0 & RESOLVE == 0 || id.0 >> 62 != 0 {
        return false;
    }
    let Some(index) = cx.users.cache.index(id.0 & !RESOLVE) else { return true };
    if let Some(pending) = cx.users.cache.pending.get_mut(index) {
        pending.rest = result.as_deref().unwrap_or_default().to_vec();
    }
    next_target(cx, index);
    overtaking::answer_lookups(cx);
    true
}

/// Sends the REGISTER to the next resolved address of the current peer, or else goes on to the next peer.
fn next_target(cx: &mut Cx<'_>, index: usize) {
    loop {
        let Some(pending) = cx.users.cache.pending.get_mut(index) else { return };
        if pending.rest.is_empty() {
            return next_peer(cx, index, true);
        }
        let target = pending.rest.remove(0);
        if ask(cx, index, target, None).is_some() {
            return;
        }
    }
}

/// Writes the REGISTER and sends it to one target.
fn ask(
    cx: &mut Cx<'_>,
    index: usize,
    target: Target,
    authorization: Option<(HeaderName, String)>,
) -> Option<()> {
    let hint = own_hint(cx);
    let serial = cx.users.cache.next_serial();
    let branch = cx.ids().branch(hint);
    let tag = cx.ids().tag(hint);
    let unix_ms = cx.unix_ms();
    let interface = cx.users.cache.pending.get(index)?.trunk.config.interface;
    let key = wire::flow_key(cx, interface, &target);
    let pending = cx.users.cache.pending.get_mut(index)?;
    let listener = cx.env.config.interfaces.get(usize::from(interface.0))?.listener_for(&target)?;
    let at = at(listener, &target);
    let registrar = cx.users.registrar.as_mut()?;
    pending.cseq = registrar.next_cseq(&pending.aor, &pending.call_id, pending.cseq, unix_ms);
    pending.serial = serial;
    pending.target = Some(target);
    let (user, domain) = pending.aor.rsplit_once('@')?;
    let own_uri;
    let uri = match &pending.origin {
        // The phone computed its credentials for this URI.
        RegisterOrigin::Phone { message, .. } => message.request_uri_str(),
        RegisterOrigin::Own { .. } => {
            own_uri = format!("sip:{domain}");
            &own_uri
        }
    };
    let user = escape_user(user);
    let mut out = begin_own_request_with(&Method::Register, uri, listener, branch, &key);
    out.header(HeaderName::From, format_args!("<sip:{user}@{domain}>;tag={tag}"))
        .header(HeaderName::To, format_args!("<sip:{user}@{domain}>"))
        .header(HeaderName::CallId, &*pending.call_id)
        .header(HeaderName::CSeq, format_args!("{} REGISTER", pending.cseq));
    match &pending.origin {
        // RFC 3261 §10.2.3: a REGISTER without Contact only fetches the bindings.
        RegisterOrigin::Own { what: Own::Ask, .. } => {}
        RegisterOrigin::Own { contact, what } => {
            let seconds = if *what == Own::Renew { pending.expires_s } else { 0 };
            out.header(HeaderName::Contact, format_args!("<{contact}>;expires={seconds}"));
        }
        RegisterOrigin::Phone { message, checked, .. } => {
            let registrar = cx.users.registrar.as_ref()?;
            let mode = pending.policy.mode;
            let is_ims = pending.trunk.config.ims().is_some();
            // The contacts of the request come first, in their order.
            let mut written = message.values(HeaderName::Contact);
            for (contact, seconds) in registrar.mapped(checked, mode, &at, pending.expires_s) {
                let tags = match written.next() {
                    Some(original) if is_ims => ims::feature_tags(original),
                    Some(_) | None => String::new(),
                };
                out.header(
                    HeaderName::Contact,
                    format_args!("<{contact}>;expires={seconds}{tags}"),
                );
            }
            if is_ims {
                ims::write_phone(&mut out, message);
            } else {
                for name in [HeaderName::Authorization, HeaderName::ProxyAuthorization] {
                    for line in message.lines(name) {
                        out.header(name, line);
                    }
                }
            }
        }
    }
    let to = &pending.trunk.config;
    ims::OwnRegister { to, domain, at: &at, host: &listener.advertise_host, icid: &tag }
        .write(&mut out);
    if let Some((name, value)) = &authorization {
        out.header(*name, value.as_str());
    }
    if !cx.env.config.product.is_empty() {
        out.header(HeaderName::UserAgent, &*cx.env.config.product);
    }
    let timeout = pending.trunk.config.failover.no_answer.unwrap_or(ANSWER_TIME);
    let request = ClientRequest {
        owner: Purpose::ForwardedRegister(name(index, serial)),
        branch,
        method: Method::Register,
        dest: Destination::Target { interface, target },
        data: out.finish(),
        timeout: Some(timeout),
        large: Large::Udp,
    };
    cx.env.txn.send_request(cx.now, request).ok().map(|_| ())
}

/// Host, port and transport of our Contact's URI.
fn at(listener: &crate::net::Listener, target: &Target) -> String {
    let mut at = format!("{}:{}", listener.advertise_host, listener.advertise_port);
    if let Some(transport) = target.transport.uri_param() {
        at.push_str(";transport=");
        at.push_str(transport);
    }
    at
}

/// Handles the outcome of a transaction; `false` if it does not belong to the cache. A response to
/// another request may show that the core has lost a user.
pub fn event(cx: &mut Cx<'_>, event: &transaction::Event<Purpose>) -> bool {
    let Some((owner, result)) = ClientResult::of(event) else { return false };
    let Purpose::ForwardedRegister(name) = owner else {
        if let ClientResult::Response(message) = result {
            renew::note_denied(cx, message);
        }
        return false;
    };
    let Some(index) = cx.users.cache.index(name) else { return true };
    match result {
        ClientResult::Response(message) => response(cx, index, message),
        ClientResult::Silent | ClientResult::Unsent(_) => next_target(cx, index),
    }
    overtaking::answer_lookups(cx);
    true
}

/// Handles the core's response to a forwarded REGISTER (`own` is `None`), or to a REGISTER that the SBC has
/// originated.
fn response(cx: &mut Cx<'_>, index: usize, message: &Message) {
    let status = message.status().unwrap_or(0);
    let own = match cx.users.cache.pending.get(index).map(|p| &p.origin) {
        Some(RegisterOrigin::Phone { .. }) => None,
        Some(RegisterOrigin::Own { what, .. }) => Some(*what),
        None => return,
    };
    match (status, own) {
        (..200, _) => {}
        (408 | 503, _) => next_target(cx, index),
        // These two guards send the REGISTER again. If they cannot, the response is final.
        (401 | 407, Some(_)) if answer(cx, index, message) => {}
        (423, None | Some(Own::Renew)) if lengthen(cx, index, message) => {}
        (_, Some(Own::Withdraw)) => {
            cx.users.cache.stats.withdraw_refused += u64::from(status >= 300);
            cx.users.cache.take(index);
        }
        (_, Some(Own::Renew | Own::Ask)) => {
            let pending = cx.users.cache.take(index);
            renew::answered(cx, pending, message);
        }
        (200..=299, None) => accepted(cx, index, message),
        (_, None) => refused(cx, index, message, status),
    }
}

/// Answers a challenge to our own REGISTER, if the trunk has credentials for its realm.
fn answer(cx: &mut Cx<'_>, index: usize, message: &Message) -> bool {
    let cnonce = format!("{:016x}", cx.ids().rng().next_u64());
    let Some(pending) = cx.users.cache.pending.get_mut(index) else { return false };
    if pending.challenges >= CHALLENGES_MAX {
        return false;
    }
    let Some(target) = pending.target else { return false };
    let Some(mut found) = answer_for(&pending.trunk, message, pending.challenges) else {
        return false;
    };
    pending.challenges += 1;
    let (_, domain) = pending.aor.rsplit_once('@').unwrap_or(("", &pending.aor));
    let value = found.answerer.authorize("REGISTER", &format!("sip:{domain}"), b"", &cnonce);
    ask(cx, index, target, Some((found.header, value))).is_some()
}

/// After a 423, repeats the REGISTER with the expiry that the core insists on.
fn lengthen(cx: &mut Cx<'_>, index: usize, message: &Message) -> bool {
    let min = message.number(HeaderName::MinExpires).ok().flatten();
    let Some(pending) = cx.users.cache.pending.get_mut(index) else { return false };
    let (Some(min), Some(target)) = (min, pending.target) else { return false };
    if pending.policy.mode == UpstreamMode::Mirror || min <= pending.expires_s || min > 604_800 {
        return false;
    }
    pending.expires_s = min;
    ask(cx, index, target, None).is_some()
}

/// The core accepted a phone's REGISTER: update the bindings, which expire no later than at the
/// core.
fn accepted(cx: &mut Cx<'_>, index: usize, message: &Message) {
    let pending = cx.users.cache.take(index);
    let RegisterOrigin::Phone { server, flow, message: request, checked } = pending.origin else {
        return;
    };
    if let Some(guard) = &cx.env.config.guard {
        guard.retry_accepted(flow.remote.ip(), (&checked.aor, login_of(&request)));
    }
    let Some(target) = pending.target else { return };
    let interface = usize::from(pending.trunk.config.interface.0);
    let listener = cx.env.config.interfaces.get(interface).and_then(|i| i.listener_for(&target));
    let Some(at) = listener.map(|listener| at(listener, &target)) else { return };
    let now = cx.now;
    let now_ms = cx.unix_ms();
    let salt = cx.ids().rng().next_u64();
    let Some(registrar) = &mut cx.users.registrar else { return };
    let kept = registrar.mapped(&checked, pending.policy.mode, &at, pending.expires_s);
    // For several contacts in one request, the shortest time granted by the core counts for all.
    let granted_s = kept
        .iter()
        .filter(|(_, seconds)| *seconds > 0)
        .map(|(contact, seconds)| expiry_of(message, contact, *seconds))
        .min();
    let upstream = granted_s.filter(|s| *s > 0).map(|granted_s| Upstream {
        contact: "".into(),
        call_id: pending.call_id,
        cseq: pending.cseq,
        until_ms: now_ms.saturating_add(u64::from(granted_s) * 1_000),
        since_ms: now_ms,
        ims: pending.trunk.config.ims().map(|_| ims::registration(message, &checked.aor)),
    });
    let former_flows = registrar.ims_flows(&checked.aor);
    registrar.settle_upstream(&checked);
    let given = upstream.as_ref().map(|upstream| (upstream, pending.policy.mode, at.as_str()));
    let mut answer =
        registrar.granted(now, salt, &flow, &request, given, granted_s.unwrap_or(u32::MAX));
    if pending.trunk.config.ims().is_some() {
        ims::associate(&mut answer, upstream.as_ref().and_then(|it| it.ims.as_deref()));
        // It has the nonce for the phone's next REGISTER (RFC 7616 §3.5).
        let proof = message.header(HeaderName::AuthenticationInfo);
        answer.headers.extend(proof.map(|it| (HeaderName::AuthenticationInfo, it.to_owned())));
    }
    if pending.policy.mode == UpstreamMode::Aor {
        registrar.share_upstream(&checked.aor);
    }
    // Another host may get the address that an IMS phone has left.
    let flows = registrar.ims_flows(&checked.aor);
    for left in former_flows.iter().filter(|former| !flows.contains(former)) {
        forget_flow(cx, left, &checked.aor);
    }
    let asks = checked.all || !checked.contacts.is_empty();
    let seconds = checked.longest_s().min(granted_s.unwrap_or(0));
    let path = ReplyPath::Cache { server, seconds: asks.then_some(seconds) };
    if let Some(answered) =
        cx.hold_register(AnsweredRegister { flow, request, reply: answer, path })
    {
        confirm(cx, &answered);
    }
}

/// Answers a REGISTER that the core has accepted, once its bindings are committed.
pub fn confirm(cx: &mut Cx<'_>, answered: &AnsweredRegister) {
    let AnsweredRegister { flow, request, reply, path } = answered;
    let ReplyPath::Cache { server, seconds } = *path else { return };
    respond(cx, server, flow, request, reply);
    if let (200, Some(seconds), Some(aor)) = (reply.status, seconds, answered.aor()) {
        known(cx, flow, request, &aor, seconds);
    }
}

/// Passes a final refusal on. 403 and 404 mean that the core no longer knows the phone.
fn refused(cx: &mut Cx<'_>, index: usize, message: &Message, status: u16) {
    let pending = cx.users.cache.take(index);
    let RegisterOrigin::Phone { server, flow, message: request, checked } = pending.origin else {
        return;
    };
    let has_guess = |name| request.lines(name).any(|line| !ims::is_placeholder(line));
    let is_ims = pending.trunk.config.ims().is_some();
    let flows = cx.users.registrar.as_ref().map(|registrar| registrar.ims_flows(&checked.aor));
    let is_ims_phone = flows.is_some_and(|flows| flows.contains(&flow));
    // An IMS core challenges each refresh again, and does not call the former nonce stale.
    let is_refresh = is_ims_phone && status == 401;
    let is_wrong = !is_refresh && refused_credentials(message).is_some_and(has_guess);
    if is_wrong && let Some(guard) = &cx.env.config.guard {
        let key = (&checked.aor, login_of(&request));
        guard.credentials_refused(cx.now, flow.remote.ip(), Some(&request), message, key);
    }
    if matches!(status, 403 | 404)
        && let Some(registrar) = &mut cx.users.registrar
        // An IMS core answers a wrong password with 403, also that of a stranger.
        && (!is_ims || is_ims_phone)
    {
        let dropped = registrar.drop_refused(cx.now, &checked, status == 404);
        dropped.iter().chain([&flow]).for_each(|flow| forget_flow(cx, flow, &checked.aor));
    }
    let mut answer = RegistrarReply::new(if status < 400 { 480 } else { status }, "");
    let names = [
        HeaderName::WwwAuthenticate,
        HeaderName::ProxyAuthenticate,
        HeaderName::MinExpires,
        HeaderName::RetryAfter,
    ];
    for name in names {
        let has_keys = is_ims && name == HeaderName::WwwAuthenticate;
        let shown = |line: &str| if has_keys { ims::without_keys(line) } else { line.to_owned() };
        let lines = message.lines(name).map(|line| (name, shown(line)));
        answer.headers.extend(lines);
    }
    let data = respond(cx, server, &flow, &request, &answer);
    let reason = match status {
        _ if is_wrong => "the core registrar refuses the user name or password".to_owned(),
        // The phone gets what it needs to send the request again.
        401 | 407 | 423 => return,
        _ => format!("the core registrar refuses it with {status} {}", reason_phrase(status)),
    };
    let answered = Answered { status: answer.status, data: Some(&data) };
    refused::report(cx, &flow, &request, &answered, |_| reason);
}

/// No registrar answered. A phone whose contact the core still holds stays registered here.
fn unanswered(cx: &mut Cx<'_>, index: usize) {
    let pending = cx.users.cache.take(index);
    cx.users.cache.stats.unanswered += 1;
    let (server, flow, message, checked) = match pending.origin {
        RegisterOrigin::Phone { server, flow, message, checked } => {
            (server, flow, message, checked)
        }
        RegisterOrigin::Own { contact, what } => {
            // It is still unknown whether the core has the contact, so the phone's next refresh is
            // forwarded.
            if what == Own::Ask
                && let Some(registrar) = &mut cx.users.registrar
            {
                registrar.doubt(&pending.aor, &contact);
            }
            return cx.users.cache.renewals.give_up(&pending.policy.trunk);
        }
    };
    let now = cx.now;
    let now_ms = cx.unix_ms();
    let salt = cx.ids().rng().next_u64();
    let bridged = cx.users.registrar.as_mut().and_then(|registrar| {
        let upstream = registrar.refreshed(now, &flow, &message, &checked)?;
        let left_s = upstream.until_ms.saturating_sub(now_ms) / 1_000;
        let left_s = u32::try_from(left_s).unwrap_or(u32::MAX);
        if left_s == 0 {
            return None;
        }
        let mut answer = registrar.granted(now, salt, &flow, &message, None, left_s);
        ims::associate(&mut answer, upstream.ims.as_deref());
        Some(answer)
    });
    let Some(answer) = bridged else {
        let data = respond(cx, server, &flow, &message, &unavailable());
        let answered = Answered { status: 503, data: Some(&data) };
        return refused::report(cx, &flow, &message, &answered, |_| {
            format!("no registrar of the trunk {} answers", pending.policy.trunk)
        });
    };
    cx.users.cache.stats.bridged += 1;
    respond(cx, server, &flow, &message, &answer);
    served::phone_registered(cx, &checked.aor);
}

fn unavailable() -> RegistrarReply {
    let mut answer = RegistrarReply::new(503, "Registrar Unavailable");
    answer.headers.push((HeaderName::RetryAfter, RETRY_AFTER_S.to_string()));
    answer
}

/// Notes that the core accepted the phone behind a flow, so that its other requests are accepted
/// too, and calls that wait for it go on. 0 seconds: the phone has unregistered.
fn known(cx: &mut Cx<'_>, flow: &Flow, request: &Message, aor: &str, seconds: u32) {
    if seconds == 0 {
        return forget_flow(cx, flow, aor);
    }
    let until: Instant = cx.now + Duration::from_secs(seconds.into());
    if let Some(registrar) = &cx.users.registrar
        && registrar.ims_flows(aor).contains(flow)
    {
        registrar.note_ims_phones(cx.now, aor);
    } else if let Some(c) = &cx.env.config.registrar {
        c.flows.insert(flow, aor, until, cx.now);
        if let Some(key) = FlowKey::of(flow, request) {
            c.flows.insert_keyed(flow, key, aor, until, cx.now);
        }
    }
    if let Some(guard) = &cx.env.config.guard {
        guard.auth_succeeded(flow.remote.ip());
        guard.registered(cx.now, flow, until);
        if let Some(login) = crate::guard::login_of(request) {
            guard.logged_in(cx.now, flow, login, until);
        }
    }
    if served::awaits_phones(cx) {
        served::phone_registered(cx, aor);
    }
}

/// Stops accepting the requests of a user by a flow. The other connections of an SBC in front of us
/// count until the user's last contact there is gone.
pub fn forget_flow(cx: &Cx<'_>, flow: &Flow, aor: &str) {
    let (Some(c), Some(registrar)) = (&cx.env.config.registrar, &cx.users.registrar) else {
        return;
    };
    c.flows.remove(flow, aor);
    // The flow may have further contacts of the user.
    registrar.note_ims_phones(cx.now, aor);
    let mut left = registrar.registration(cx.now, aor).into_iter().flat_map(|r| r.contacts);
    if flow.transport.is_reliable() && !left.any(|other| other.remote.ip() == flow.remote.ip()) {
        c.flows.remove_keyed(flow, aor);
    }
}

/// Answers a phone, and returns the response.
fn respond(
    cx: &mut Cx<'_>,
    server: ServerId,
    flow: &Flow,
    request: &Message,
    answer: &RegistrarReply,
) -> Bytes {
    let hint = cx.ids().hints().of_message(request.as_bytes());
    let tag = cx.ids().tag(hint);
    let mut out = cx.response(request, flow, answer.status, answer.reason, Some(&tag));
    for (name, value) in &answer.headers {
        out.header(*name, value.as_str());
    }
    let data = out.finish();
    cx.respond(Recipient::none(), server, answer.status, data.clone());
    data
}

/// Packs the slot and serial number of a pending REGISTER into one id. The serial number exposes a late answer
/// to an earlier attempt.
fn name(index: usize, serial: u32) -> u64 {
    u64::from(serial) << 32 | (index as u64 & u64::from(u32::MAX))
}
