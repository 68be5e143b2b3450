//! Requests of the SBC itself to phones: NOTIFYs, and the results of these and of stored messages.

use crate::call::PeerPath;
use crate::dialog::Dialog;
use crate::env::{self, Cx, PendingMwi, Purpose, Sent};
use crate::ids::ShardHint;
use crate::message::wire;
use crate::net::{Flow, NextHop, Target};
use crate::presence::{Notify, NotifyResult, WatcherKey, WatcherRoute};
use crate::sip::{HeaderName, MAX_FORWARDS, Method};
use crate::transaction;

pub(super) fn send_notify(cx: &mut Cx<'_>, key: WatcherKey, notify: &Notify) {
    let purpose = Purpose::Notify { index: key.index, number: key.number, is_fragmented: false };
    if write_notify(cx, notify, purpose).is_none()
        && let Some(presence) = &mut cx.users.presence
    {
        presence.notified(cx.now, key, NotifyResult::Unsent);
    }
}

/// Sends a NOTIFY; `None` if that is not possible.
pub(super) fn write_notify(cx: &mut Cx<'_>, notify: &Notify, mut purpose: Purpose) -> Option<()> {
    let Notify { dialog, route, .. } = notify;
    let hop = path(cx, dialog, route);
    let hint = ShardHint::of_tag(dialog.local_tag.as_bytes())?;
    let method = Method::Notify;
    let seq = dialog.local_seq;
    let (mut out, branch) =
        wire::begin_request(cx, hint, dialog, (None, &hop), &method, seq, MAX_FORWARDS)?;
    out.header(HeaderName::Event, &*notify.event)
        .header(HeaderName::SubscriptionState, notify.state.as_str());
    if notify.content_type.starts_with("multipart/related") {
        out.header(HeaderName::Require, "eventlist");
    }
    if let Some(call_info) = &notify.call_info {
        out.header(HeaderName::CallInfo, call_info.as_str());
    }
    let data = if notify.body.is_empty() {
        out.finish()
    } else {
        out.finish_with(&notify.content_type, &notify.body)
    };
    debug_assert_eq!(route.flow.interface, hop.interface);
    let dest = wire::destination(&hop);
    if let Purpose::Notify { is_fragmented, .. } = &mut purpose {
        *is_fragmented = route.needs_fragments(&data);
    }
    super::send_by_route(cx, route, Sent { method, branch, dest, data, purpose, timeout: None })
}

/// The path to a watcher: to its Contact, or back where it subscribed from.
fn path(cx: &Cx<'_>, dialog: &Dialog, route: &WatcherRoute) -> PeerPath {
    let back = wire::hop_of_flow(&route.flow);
    if route.natted || route.flow.conn.is_some() {
        return back;
    }
    let Flow { interface, transport, local, .. } = route.flow;
    match wire::next_hop_of(dialog.next_hop(), interface, transport, dialog.secure) {
        NextHop::Address(target) => {
            let target = Target { local: Some(local), ..target };
            let there = PeerPath { interface, target, flow: None, lost: None };
            if cx.listener(&there).is_some() { there } else { back }
        }
        NextHop::Name(_) | NextHop::Unusable => back,
    }
}

/// Handles the outcome of one of these requests; `false` if the event is about another one.
pub fn event(cx: &mut Cx<'_>, event: &transaction::Event<Purpose>) -> bool {
    let Some((owner, outcome)) = env::ClientResult::of(event) else { return false };
    let outcome = match outcome {
        env::ClientResult::Response(message) => NotifyResult::of_response(message),
        env::ClientResult::Silent => Some(NotifyResult::Silent),
        env::ClientResult::Unsent(_) => Some(NotifyResult::Unsent),
    };
    match (owner, outcome) {
        (Purpose::Notify { index, number, is_fragmented }, Some(outcome)) => {
            let outcome = outcome.in_fragments(is_fragmented);
            if let Some(presence) = &mut cx.users.presence {
                presence.notified(cx.now, WatcherKey { index, number }, outcome);
            }
        }
        (Purpose::StoredMessage(id), Some(outcome)) => super::messages::delivered(cx, id, outcome),
        (Purpose::UnsolicitedMwi(id), Some(outcome)) => mwi_answered(cx, id, outcome),
        (Purpose::Notify { .. } | Purpose::StoredMessage(_) | Purpose::UnsolicitedMwi(_), None) => {
        }
        _ => return false,
    }
    true
}

/// Handles the result of an unsolicited NOTIFY.
fn mwi_answered(cx: &mut Cx<'_>, id: u64, outcome: NotifyResult) {
    let Some(PendingMwi { aor, flow, retries }) = cx.users.unsolicited_mwi.remove(&id) else {
        return;
    };
    if let (NotifyResult::Busy(retry_after), Some(presence)) = (outcome, &mut cx.users.presence) {
        presence.mwi_refused(cx.now, &aor, (flow, retries), retry_after);
    }
}
