//! Reports refused requests that leave no CDR: an event for the log and for watchers, and the
//! ladder for an operator who watches all calls.

use std::net::IpAddr;

use bytes::Bytes;

use crate::contract::{Destination, Direction, Event, RefusedRequest};
use crate::env::{Cx, Refuse, Sighting, new_call_id, users_trunk};
use crate::guard::Reporting;
use crate::net::Flow;
use crate::registrar::RegistrarReply;
use crate::routing::RejectCause;
use crate::sip::{HeaderName, Message, Method};

/// The answer to a refused request, if one was sent.
pub(crate) struct Answered<'a> {
    pub(crate) status: u16,
    pub(crate) data: Option<&'a Bytes>,
}

/// The method, the status and the URI in From, which distinguish the refusals of one source.
fn identity(message: &Message, status: u16) -> (&str, u16, &str) {
    let from = message.from().map_or("", |from| from.uri_str);
    (message.method().map_or("", Method::as_str), status, from)
}

/// Reports a refused request, unless too many were reported lately.
pub(crate) fn report(
    cx: &mut Cx<'_>,
    flow: &Flow,
    message: &Message,
    answer: &Answered<'_>,
    why: impl FnOnce(&Cx<'_>) -> String,
) {
    let Some(guard) = &cx.env.config.guard else { return };
    let source: IpAddr = flow.remote.ip();
    let what @ (method, _, from) = identity(message, answer.status);
    let (count, left_out) = match guard.reports_refused(cx.now, source, what) {
        Reporting::First { count, left_out } => (count, left_out),
        Reporting::Repeated(count) => return count.add(cx.unix_ms(), why(cx).into()),
        Reporting::LeftOut => return,
    };
    let why: Box<str> = why(cx).into();
    count.add(cx.unix_ms(), why.clone());
    let from = crate::redact::uri(from);
    let from = from.split_once(':').map_or(&*from, |(_, rest)| rest);
    let refused = RefusedRequest {
        method: method.into(),
        from: crate::sip::percent_decode(from.split([';', '?']).next().unwrap_or("")).into(),
        source: flow.remote,
        transport: flow.transport,
        status: answer.status,
        user_agent: crate::registrar::user_agent(message),
        why,
        left_out,
        count,
    };
    cx.event(Event::Refused(Box::new(refused)));
    // A refused call has its ladder already.
    let has_ladder = message.method() == Some(&Method::Invite) && answer.status != 407;
    if cx.env.tracer.watches_all && !has_ladder {
        let id = new_call_id(cx);
        let sent = answer.data.map(|data| (Direction::Sent, data));
        for (direction, data) in [(Direction::Received, message.as_bytes())].into_iter().chain(sent)
        {
            let sighting = Sighting::new(cx.now, direction, Destination::Flow(*flow), data.clone());
            cx.env.trace_outside(id, sighting);
        }
    }
}

/// Reports a request that was refused as `refuse` says.
pub fn request(
    cx: &mut Cx<'_>,
    flow: &Flow,
    message: &Message,
    refuse: &Refuse,
    data: Option<&Bytes>,
) {
    let status = if refuse.silent { 0 } else { refuse.status };
    report(cx, flow, message, &Answered { status, data }, |_| match refuse.cause {
        Some(RejectCause::UnknownSource) => {
            "no trunk of its interface has this source: add it to the `sources` of its trunk"
                .to_owned()
        }
        Some(cause) if refuse.about.is_empty() => cause.words().to_owned(),
        Some(cause) => format!("{} ({})", cause.words(), refuse.about),
        None => refuse.reason.clone(),
    });
}

/// Reports a call that was challenged although this node knows of no phone at its source. A carrier
/// cannot answer the challenge, and does not retry.
pub(crate) fn challenged(cx: &mut Cx<'_>, flow: &Flow, message: &Message, data: Option<&Bytes>) {
    let tries =
        message.has(HeaderName::ProxyAuthorization) || message.has(HeaderName::Authorization);
    let is_phone = cx.env.config.guard.as_ref().is_none_or(|guard| guard.is_users(cx.now, flow));
    if tries || is_phone {
        return;
    }
    report(cx, flow, message, &Answered { status: 407, data }, |cx| {
        let phones = users_trunk(cx, flow).map_or("", |trunk| trunk.name());
        format!(
            "it is not registered, and was asked for a password as a phone of the trunk {phones}. If it \
             is a carrier or a PBX, add it to the `sources` of its trunk. A phone that does not answer \
             may lack a password, or fail at a challenge that offers SHA-256"
        )
    });
}

/// Withdraws the report of [`challenged`]: the caller has answered the challenge, so it is a phone.
pub(crate) fn challenge_answered(cx: &Cx<'_>, flow: &Flow, message: &Message) {
    let Some(guard) = &cx.env.config.guard else { return };
    // Also for a known phone: its registration may have succeeded since the challenge.
    if message.method() == Some(&Method::Invite) {
        guard.withdraw_refusal(cx.now, flow.remote.ip(), identity(message, 407));
    }
}

/// Reports a request of a phone that our registrar forbids although its password is not wrong.
pub(crate) fn forbidden(cx: &mut Cx<'_>, flow: &Flow, message: &Message, answer: &RegistrarReply) {
    challenge_answered(cx, flow, message);
    let answered = Answered { status: answer.status, data: None };
    report(cx, flow, message, &answered, |_| answer.reason.to_owned());
}

/// Reports a REGISTER that was refused by our registrar.
pub fn registration(
    cx: &mut Cx<'_>,
    flow: &Flow,
    message: &Message,
    answer: &RegistrarReply,
    data: &Bytes,
) {
    let why = cx.users.registrar.as_ref().and_then(|r| r.why_refused(message, answer));
    let Some(why) = why else { return };
    report(cx, flow, message, &Answered { status: answer.status, data: Some(data) }, |cx| {
        if answer.wrong_password
            && let Some(guard) = &cx.env.config.guard
            && let Some(count) = guard.wrong_passwords(flow.remote.ip())
        {
            format!("{why} ({count})")
        } else {
            why
        }
    });
}
