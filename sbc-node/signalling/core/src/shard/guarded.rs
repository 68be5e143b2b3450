//! The guard at the entrance of a shard: passes, drops or answers what arrives.
//!
//! Routing knows the sources of trunks, also by the addresses that their names resolve to. They
//! skip pike and the other checks, but access lists apply to them. Phones are unknown until they
//! have registered, and so are the senders of an open trunk of the proxy. On the link of a fleet, the seal takes
//! the place of the guard.

use std::borrow::Cow;
use std::time::Instant;

use super::link::is_link;
use super::received::answer_alone;
use crate::b2bua::{Cx, Env, Refuse, is_emergency_arrival};
use crate::guard::{Fingerprint, Guard, Reason, RequestFacts, Verdict, Work};
use crate::net::Flow;
use crate::presence::Package;
use crate::routing::RejectCause;
use crate::sip::{HeaderName, Message, Method, NameAddr};
use crate::transaction::RequestKey;

/// Whether a datagram may be parsed; `false` drops it.
pub(super) fn accepts_data(env: &Env, now: Instant, flow: &Flow) -> bool {
    let Some(guard) = env.config.guard.as_ref().filter(|_| !is_link(env, flow)) else {
        return true;
    };
    let trunk = || env.routing.identify(flow).is_some_and(|trunk| !trunk.is_open());
    match guard.datagram_unless(now, flow, trunk) {
        Verdict::Pass | Verdict::Reject { .. } => true,
        Verdict::Drop(_) => false,
    }
}

/// Checks a parsed message; `false` if it was dropped or answered. Responses pass: they match a
/// transaction or are ignored. Retransmissions pass too: their transaction answers them.
pub(super) fn admits(cx: &mut Cx<'_>, flow: &Flow, message: &Message, key: RequestKey) -> bool {
    let Some(method) = message.method() else { return true };
    let in_dialog = message.to_tag().is_some() || matches!(method, Method::Ack | Method::Cancel);
    match judge(cx, flow, message, in_dialog, |env| env.txn.knows(key)) {
        Admission::Pass => true,
        Admission::Drop => false,
        Admission::Refuse(why) => {
            answer_alone(cx, flow, message, &why);
            false
        }
    }
}

pub(super) enum Admission {
    Pass,
    Drop,
    Refuse(Box<Refuse>),
}

/// The decision of overload control and the guard about a request, for the B2BUA and the proxy alike.
pub(super) fn judge(
    cx: &mut Cx<'_>,
    flow: &Flow,
    message: &Message,
    in_dialog: bool,
    is_retransmission: impl FnOnce(&Env) -> bool,
) -> Admission {
    let env = &mut *cx.env;
    let loaded = env.config.overload.as_ref().filter(|o| !in_dialog && o.load() > 0.0);
    // The link has only probes, and calls that a cell has admitted.
    let loaded = loaded.filter(|_| !is_link(env, flow)).cloned();
    if loaded.is_none() && env.config.guard.is_none() {
        return Admission::Pass;
    }
    let source = env.routing.identify(flow).cloned();
    let trunk = source.as_ref().filter(|t| !t.is_open());
    let named = trunk.map(|t| (t.id.0, &**t.name()));
    let guard = env
        .config
        .guard
        .clone()
        .filter(|g| (trunk.is_none() || g.has_rules()) && !is_link(env, flow));
    if (loaded.is_none() && guard.is_none()) || is_retransmission(env) {
        return Admission::Pass;
    }
    let strangers_guard = guard.as_ref().filter(|_| trunk.is_none());
    let under_ban = strangers_guard.and_then(|guard| {
        let is_emergency = || work(cx, flow, false, message) == Work::Emergency;
        let is_proxied = source.as_ref().is_some_and(|it| it.config.is_open_proxy());
        guard.request_under_ban(cx.now, flow, message, is_proxied, is_emergency)
    });
    if let Some(Verdict::Drop(_)) = under_ban {
        return Admission::Drop;
    }
    if let Some(overload) = loaded
        && let Err(seconds) =
            overload.admit(work(cx, flow, named.is_some(), message), cx.ids().rng())
    {
        // RFC 3261 §21.5.4: the caller may try again after that time.
        return Admission::Refuse(Box::new(refusal(503, Some(seconds), RejectCause::Overload)));
    }
    let emergency = guard.is_some() && work(cx, flow, named.is_some(), message) == Work::Emergency;
    let Some(guard) = guard else { return Admission::Pass };
    let open = source.as_ref().filter(|t| t.config.is_open_proxy()).map(|t| &**t.name());
    let passes = Passes { in_dialog, emergency, is_under_ban: under_ban.is_some() };
    match verdict_for(cx.now, &guard, flow, (named, open), passes, message) {
        Verdict::Pass => Admission::Pass,
        Verdict::Drop(_) => Admission::Drop,
        Verdict::Reject { status, retry_after_s, reason, rule } => {
            let cause = match reason {
                Reason::Access => RejectCause::Access,
                _ => RejectCause::RateLimit,
            };
            let about = guard.grounds(rule, flow, source.as_ref().map_or("", |t| t.name()));
            Admission::Refuse(Box::new(Refuse { about, ..refusal(status, retry_after_s, cause) }))
        }
    }
}

fn refusal(status: u16, retry_after_s: Option<u32>, cause: RejectCause) -> Refuse {
    let retry = retry_after_s.map(|seconds| (HeaderName::RetryAfter, seconds.to_string()));
    let headers = retry.into_iter().collect();
    Refuse { headers, cause: Some(cause), ..Refuse::new(status, "") }
}

/// The kind of work that a request outside dialogs causes.
fn work(cx: &Cx<'_>, flow: &Flow, trunk: bool, message: &Message) -> Work {
    match message.method() {
        Some(Method::Invite) => {}
        // A phone needs its seizure for a dial tone, also to call an emergency number.
        Some(Method::Subscribe) if Package::of(message) == Some(Package::LineSeize) => {
            let guard = cx.env.config.guard.as_ref();
            let is_registered = guard.is_some_and(|guard| guard.is_users(cx.now, flow));
            return if is_registered { Work::Emergency } else { Work::Register };
        }
        Some(Method::Subscribe | Method::Publish) => return Work::Watch,
        Some(_) | None => return Work::Register,
    }
    match (is_emergency_arrival(cx, flow, message), trunk) {
        (true, _) => Work::Emergency,
        (false, true) => Work::TrunkCall,
        (false, false) => Work::NewCall,
    }
}

/// The properties that exempt a request from scanner detection, rate limits or pike.
#[derive(Clone, Copy)]
struct Passes {
    in_dialog: bool,
    emergency: bool,
    is_under_ban: bool,
}

/// The user part of a name's URI; empty without one.
fn user(name: Option<NameAddr<'_>>) -> &str {
    let uri = name.and_then(|n| crate::sip::UriRef::parse(n.uri_str).ok());
    uri.and_then(|uri| uri.user()).unwrap_or("")
}

fn verdict_for(
    now: Instant,
    guard: &Guard,
    flow: &Flow,
    (trunk, open_trunk): (Option<(u32, &str)>, Option<&str>),
    passes: Passes,
    message: &Message,
) -> Verdict {
    let mut facts = RequestFacts {
        flow,
        method: message.method().map_or("", Method::as_str),
        trunk,
        open_trunk,
        aor: "",
        ruri_user: "",
        fingerprint: Fingerprint::default(),
        in_dialog: passes.in_dialog,
        emergency: passes.emergency,
        is_under_ban: passes.is_under_ban,
    };
    if !guard.reads(&facts) {
        return guard.request(now, &facts);
    }
    let from = message.from().ok();
    let aor = from.as_ref().and_then(|f| f.uri_str.split_once(':')).map_or("", |(_, rest)| rest);
    let aor = aor.split([';', '?']).next().unwrap_or("");
    let aor = match aor.bytes().any(|b| b.is_ascii_uppercase()) {
        true => Cow::Owned(aor.to_ascii_lowercase()),
        false => Cow::Borrowed(aor),
    };
    let to_user = user(message.to().ok());
    let from_user = user(from);
    let ruri = message.request_uri().ok();
    facts.aor = &aor;
    facts.ruri_user = ruri.and_then(|u| u.user()).unwrap_or("");
    facts.fingerprint = Fingerprint {
        user_agent: message.header(HeaderName::UserAgent).unwrap_or("").as_bytes(),
        from_user: from_user.as_bytes(),
        to_user: to_user.as_bytes(),
        call_id: message.call_id().unwrap_or("").as_bytes(),
    };
    guard.request(now, &facts)
}
