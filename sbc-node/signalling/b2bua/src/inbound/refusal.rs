//! Answers requests that are refused before they belong to a call, and records refused calls.

use std::sync::Arc;

use bytes::Bytes;

use super::refused;
use crate::call::Recipient;
use crate::call_id::CallId;
use crate::contract::{Billing, Cdr, CdrLeg, Destination, EndCause, EndedBy, Event, Refused};
use crate::env::{Cx, Incoming, Refuse, Sender, new_call_id, users_trunk};
use crate::guard::Guard;
use crate::message::{charging_vector, secure, wire};
use crate::net::Flow;
use crate::redact;
use crate::routing::RejectCause;
use crate::sip::{HeaderName, Message, Method};

/// Answers an INVITE that did not become a call, and records the attempt.
pub(crate) fn refuse_call(cx: &mut Cx<'_>, incoming: &Incoming<'_>, why: &Refuse) {
    let answer = answer_refused(cx, incoming, why);
    record_refused(cx, &incoming.flow, incoming.message, why, answer.as_ref());
}

/// Writes the CDR and the ladder of a call that was refused with `answer`. A challenge gets none: the
/// INVITE with the credentials is the attempt. The calls of unknown senders, and those that the guard
/// refused, are recorded up to a limit.
pub fn record_refused(
    cx: &mut Cx<'_>,
    flow: &Flow,
    message: &Message,
    why: &Refuse,
    answer: Option<&Bytes>,
) {
    if matches!(why.status, 401 | 407) && why.cause.is_none() {
        return refused::challenged(cx, flow, message, answer);
    }
    if why.cause == Some(RejectCause::UnknownSource) {
        refused::request(cx, flow, message, why, answer);
    }
    let known = |sender: &Sender| !sender.trunk.config.users || sender.user.is_some();
    let (is_known, trunk) = match (&why.sender, cx.env.routing.identify(flow)) {
        (Some(sender), _) => (known(sender), Some(&sender.trunk)),
        (None, Some(trunk)) => (true, Some(trunk)),
        (None, None) => (false, users_trunk(cx, flow)),
    };
    let trunk = trunk.map(|t| t.config.name.clone()).unwrap_or_default();
    let is_recorded = |guard: &Arc<Guard>| guard.records_refused(cx.now, flow.remote.ip());
    let limited = !is_known || why.cause.is_some_and(RejectCause::is_of_guard);
    if limited && !cx.env.config.guard.as_ref().is_some_and(is_recorded) {
        return;
    }
    let call = why.call.unwrap_or_else(|| new_call_id(cx));
    cx.env.tracer.begin(cx.now, call, Destination::Flow(*flow), message);
    let user = why.sender.as_ref().and_then(|sender| sender.owner(message));
    let mut cdr = Cdr {
        refused: why.cause.map(|cause| Refused { cause, about: why.about.clone() }),
        ..cdr_without_call(cx, call, trunk, flow, message, why.status)
    };
    cdr.billing.user = user.as_ref().map(Into::into);
    cdr.billing.fields = why.fields.clone();
    cdr.billing.identity.clone_from(&why.identity);
    if !why.reason.is_empty() {
        cdr.reason.clone_from(&why.reason);
    }
    if why.silent {
        cdr.reason.push_str(" (not sent)");
    }
    cx.event(Event::Cdr(Box::new(cdr)));
}

/// The CDR of an INVITE from `trunk` that has got its final response without becoming a call.
pub(crate) fn cdr_without_call(
    cx: &Cx<'_>,
    call: CallId,
    trunk: Arc<str>,
    flow: &Flow,
    message: &Message,
    status: u16,
) -> Cdr {
    let text = |uri: Option<&str>| redact::uri(uri.unwrap_or("")).into_owned();
    let source = Some((flow.transport, flow.remote));
    let from = cx.env.routing.table().trunk_by_name(&trunk);
    let vector =
        from.and_then(|from| charging_vector::received(message, &from.config)).map(Arc::new);
    let ended_by = match status {
        // The caller cancelled before the call was routed.
        487 => EndedBy::Caller,
        _ => EndedBy::Sbc(EndCause::Refused),
    };
    Cdr {
        dialled: redact::uri(message.request_uri_str()).into_owned(),
        from: text(message.from().ok().map(|f| f.uri_str)),
        to: text(message.to().ok().map(|t| t.uri_str)),
        from_name: message.from().map(|from| from.display_name().into_owned()).unwrap_or_default(),
        a: CdrLeg {
            trunk,
            call_id: message.call_id().unwrap_or("").to_owned(),
            local_tag: String::new(),
            remote_tag: message.from_tag().to_owned(),
            peer: Some(flow.remote),
            ..CdrLeg::default()
        },
        status,
        reason: crate::sip::reason_phrase(status).to_owned(),
        billing: Billing { source, vector, ..Billing::default() },
        ..Cdr::new(call, cx.unix_ms(), ended_by)
    }
}

/// Refuses a request that belongs to no call.
pub fn refuse(cx: &mut Cx<'_>, incoming: &Incoming<'_>, refuse: &Refuse) {
    let answer = answer_refused(cx, incoming, refuse);
    if refuse.cause.is_some() {
        refused::request(cx, &incoming.flow, incoming.message, refuse, answer.as_ref());
    }
}

/// Answers a request that is refused. Returns the response, if one was sent.
fn answer_refused(cx: &mut Cx<'_>, incoming: &Incoming<'_>, refuse: &Refuse) -> Option<Bytes> {
    cx.env.stats.refused += 1;
    if refuse.silent {
        cx.env.txn.forget(incoming.server);
        return None;
    }
    let hint = cx.ids().hints().of_call_id(incoming.message.call_id().unwrap_or("").as_bytes());
    let tag = cx.ids().tag(hint);
    let mut out =
        cx.response(incoming.message, &incoming.flow, refuse.status, &refuse.reason, Some(&tag));
    for (name, value) in &refuse.headers {
        out.header(*name, value);
    }
    if matches!(refuse.status, 405 | 501) {
        out.header(HeaderName::Allow, wire::ALLOW);
    }
    let answer = out.finish();
    cx.answer(incoming, refuse.status, answer.clone());
    Some(answer)
}

/// Refuses a request for a `sips:` URI that came without TLS, also inside dialogs. Returns whether
/// it did. Initial requests from unknown sources are left to the checks for those.
pub fn refuse_insecure(cx: &mut Cx<'_>, incoming: &Incoming<'_>) -> bool {
    let message = incoming.message;
    let flow = &incoming.flow;
    if flow.transport.is_secure() || !message.wants_tls() {
        return false;
    }
    let known = message.to_tag().is_some()
        || cx.env.routing.identify(flow).is_some()
        || users_trunk(cx, flow).is_some();
    if !known {
        return false;
    }
    let warning = secure::not_allowed(cx, flow).map(|w| (HeaderName::Warning, w));
    let why = Refuse { headers: warning.into_iter().collect(), ..Refuse::new(480, "") };
    let starts = message.to_tag().is_none();
    match message.method() {
        Some(Method::Invite) if starts => refuse_call(cx, incoming, &why),
        _ => refuse(cx, incoming, &why),
    }
    true
}

impl Cx<'_> {
    /// Answers a request that was refused. A UDP source that is not a trunk is answered statelessly
    /// if the response is a challenge, or if the interface has no phones. Such a source may be
    /// spoofed: a transaction would occupy a slot for 32 s and retransmit the response to somebody
    /// who never asked. A retransmitted request gets a new response (RFC 3261 §8.2.7, §26.3.2.4).
    pub fn answer(&mut self, incoming: &Incoming<'_>, status: u16, data: bytes::Bytes) {
        let flow = &incoming.flow;
        let stranger = !flow.transport.is_reliable()
            && self.env.routing.identify(flow).is_none()
            && (matches!(status, 401 | 407) || users_trunk(self, flow).is_none());
        if !stranger {
            let rules = &self.env.config.rules;
            let trunk = || self.env.routing.identify(flow).or(users_trunk(self, flow)).cloned();
            let trunk = if rules.is_empty() { None } else { trunk() };
            let towards = trunk.as_deref().map(Recipient::trunk).unwrap_or_default();
            return self.respond(towards, incoming.server, status, data);
        }
        self.env.txn.answer_once(incoming.server, data);
    }
}
