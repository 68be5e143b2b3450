//! Subscriptions to a shared line, on the shard of its user.
//!
//! A phone that goes off hook subscribes to `line-seize`. That request waits until the cluster has given the phone
//! its appearance. If the cluster cannot decide, the subscription begins without one: the phone needs it for a dial
//! tone, and may be about to dial an emergency number.

use sbc_b2bua::service::{ServiceContext, SubscriptionStep, contact_of};
use sbc_contract::WatchReport;
use sbc_contract::consult::ServiceQuery;
use sbc_contract::presence::{
    Ask, Package, PresenceReply, call_info, index_in, without_shared_line,
};
use sbc_contract::sip::{HeaderName, Message, Method};
use sbc_line_types::{Holder, LineQuery, LineReport};

use crate::line::line_of;

pub(crate) fn is_for_line(request: &Message) -> bool {
    request.method() == Some(&Method::Subscribe)
        && Package::of(request).is_some_and(Package::is_of_shared_line)
}

/// Rejects a subscription to a line, or lets a seizure wait for the cluster. `None` if it is served at once.
pub(crate) fn check(cx: &dyn ServiceContext, ask: &Ask) -> Option<SubscriptionStep> {
    let request = &ask.message;
    if !is_for_line(request) {
        return None;
    }
    let presence = cx.presence()?;
    let Some(line) = line_of(cx.config(), &ask.aor) else {
        return Some(SubscriptionStep::Reject(without_shared_line()));
    };
    // A subscription to `call-info` only watches the line.
    if Package::of(request) != Some(Package::LineSeize) {
        return None;
    }
    let Some(index) = index_in(request) else {
        return Some(SubscriptionStep::Reject(PresenceReply::new(400, "No Appearance Index")));
    };
    if index > line.appearance_count {
        return Some(SubscriptionStep::Reject(not_granted()));
    }
    // RFC 6665 §4.4.3: such a subscription ends at once, so it seizes nothing.
    if request.number(HeaderName::Expires).ok().flatten() == Some(0) {
        return None;
    }
    let phone = presence.phone_id(ask.flow.remote.ip(), contact_of(request).unwrap_or(""));
    let holder = holder_of_seizure(cx, request)?;
    let seize = LineQuery::Seize { line: line.name.into(), holder, phone, index };
    Some(SubscriptionStep::Wait(ServiceQuery::Line(seize)))
}

/// Completes a seizure that the cluster has granted, once presence has made its response.
pub(crate) fn complete(cx: &mut dyn ServiceContext, ask: &Ask, response: &mut PresenceReply) {
    if response.status == 200 {
        if let Some(index) = index_in(&ask.message) {
            response.headers.push((HeaderName::CallInfo, call_info(&ask.aor, index)));
        }
    } else if let Some(holder) = holder_of_seizure(cx, &ask.message) {
        // The table of subscriptions is full, so nothing would ever free the appearance.
        cx.report(WatchReport::Line(LineReport::Released((*ask.aor).into(), holder)));
    }
}

pub(crate) fn not_granted() -> PresenceReply {
    PresenceReply::new(480, "")
}

fn holder_of_seizure(cx: &dyn ServiceContext, subscribe: &Message) -> Option<Holder> {
    let call_id = subscribe.call_id().ok()?;
    Some(cx.presence()?.holder_of_seizure(call_id, subscribe.from_tag(), index_in(subscribe)?))
}
