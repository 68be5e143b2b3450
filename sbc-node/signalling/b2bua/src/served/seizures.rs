//! Subscriptions to a shared line, on the shard of its user. One for `line-seize` waits until the cluster has
//! given the phone its key. If the cluster cannot decide, it begins without a key: the phone needs it for a dial
//! tone, and may be about to dial an emergency number.

use crate::consult::Question;
use crate::contract::{Input, ResolveId};
use crate::env::{Cx, Waiter};
use crate::lines::{Holder, LineQuestion, LineReply, LineReport};
use crate::message::wire;
use crate::presence::{Ask, Package, PresenceReply, call_info, index_in, without_shared_line};
use crate::sip::{HeaderName, Message, Method};

pub(super) fn is_for_line(request: &Message) -> bool {
    request.method() == Some(&Method::Subscribe)
        && Package::of(request).is_some_and(Package::is_of_shared_line)
}

/// The address that a request is served at. All addresses of a user have one line.
pub(super) fn served_address(cx: &Cx<'_>, request: &Message, aor: Box<str>) -> Box<str> {
    let line = cx.shared_line(&aor).filter(|_| is_for_line(request));
    line.map_or(aor, |line| line.name.into())
}

/// Answers the request of a shard for a user of this one, now or when a seizure is decided.
pub fn serve(cx: &mut Cx<'_>, asker: (u32, ResolveId), ask: Box<Ask>) {
    let answer = match question(cx, &ask) {
        Ok(None) => super::answer(cx, &ask),
        Ok(Some(question)) => match cx.ask(Question::Line(question), Waiter::Seizure(asker, ask)) {
            Ok(()) => return,
            Err(Waiter::Seizure(_, ask)) => return decided(cx, asker, &ask, LineReply::Undecided),
            Err(_) => not_granted(),
        },
        Err(refusal) => refusal,
    };
    reply(cx, asker, answer);
}

/// The question that a request has to wait for.
fn question(cx: &Cx<'_>, ask: &Ask) -> Result<Option<LineQuestion>, PresenceReply> {
    let request = &ask.message;
    let Some(presence) = cx.users.presence.as_ref().filter(|_| is_for_line(request)) else {
        return Ok(None);
    };
    let line = cx.shared_line(&ask.aor).ok_or_else(without_shared_line)?;
    if Package::of(request) != Some(Package::LineSeize) {
        return Ok(None);
    }
    let index = index_in(request).ok_or_else(|| PresenceReply::new(400, "No Appearance Index"))?;
    if index > line.keys {
        return Err(not_granted());
    }
    // RFC 6665 §4.4.3: such a subscription ends at once.
    if request.number(HeaderName::Expires).ok().flatten() == Some(0) {
        return Ok(None);
    }
    let contact = wire::contact(request).map_or("", |contact| contact.uri_str);
    let phone = presence.phone_id(ask.flow.remote.ip(), contact);
    Ok(holder(cx, request).map(|holder| LineQuestion::Seize {
        line: line.name.into(),
        holder,
        phone,
        index,
    }))
}

fn holder(cx: &Cx<'_>, subscribe: &Message) -> Option<Holder> {
    let presence = cx.users.presence.as_ref()?;
    Some(presence.holder_of_seizure(
        subscribe.call_id().ok()?,
        subscribe.from_tag(),
        index_in(subscribe)?,
    ))
}

/// Takes the switchboard's reply to a seizure.
pub(crate) fn decided(cx: &mut Cx<'_>, asker: (u32, ResolveId), ask: &Ask, decision: LineReply) {
    if decision == LineReply::Busy {
        return reply(cx, asker, not_granted());
    }
    let mut answer = super::answer(cx, ask);
    // Only a key that the phone holds is named, and only such a key has to be freed.
    if decision == LineReply::Undecided {
        return reply(cx, asker, answer);
    }
    if answer.status == 200 {
        let entry = index_in(&ask.message).map(|index| call_info(&ask.aor, index));
        answer.headers.extend(entry.map(|entry| (HeaderName::CallInfo, entry)));
    } else if let Some(holder) = holder(cx, &ask.message) {
        // The table of subscriptions is full.
        cx.report_line(LineReport::Released((*ask.aor).into(), holder));
    }
    reply(cx, asker, answer);
}

fn not_granted() -> PresenceReply {
    PresenceReply::new(480, "")
}

fn reply(cx: &mut Cx<'_>, (shard, id): (u32, ResolveId), answer: PresenceReply) {
    cx.send_to_shard(shard, Input::Served { id, answer: Box::new(answer) });
}
