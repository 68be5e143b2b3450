//! Wakes phones by push notifications (RFC 8599). The shard that owns the user asks the operator's
//! server once for each call, and answers the calls that wait when the phone registers, or when they have waited
//! long enough. It also wakes phones for messages, and before their registration ends.

use crate::consult::{ServiceQuery, Wake, WakeCall, WakeReason};
use crate::contract::{Input, Locate, Output, ResolveId};
use crate::env::{Cx, Sleeper};
use crate::registrar::{Device, LocatedContact, PushTarget};
use crate::setup::users::look_up;
use crate::sip::Method;

/// Wakes the phone that a call on shard `from` is for, and answers the lookup once the phone has
/// registered.
pub fn wake(cx: &mut Cx<'_>, from: u32, id: ResolveId, ask: &Locate, device: &str) {
    // The phone may have registered since the call found it asleep.
    let there = awake(cx, &ask.aor, device);
    if !there.is_empty() && !matches!(ask.device, Device::Silent(_)) {
        return answer(cx, from, id, there);
    }
    let wait = cx.users.registrar.as_ref().and_then(|r| Some(r.policy().push.as_ref()?.wait));
    let contact = contacts(cx, &ask.aor, ask.device.clone()).into_iter().next();
    let target = contact.and_then(|contact| PushTarget::of(&contact.uri));
    let has_room = cx.users.push.has_room_for_call();
    let (Some(wait), Some(target), true) = (wait, target, has_room) else {
        return answer(cx, from, id, Vec::new());
    };
    let call = ask.call.as_deref().cloned();
    let push = call.map(|call| send(cx, &ask.aor, target, WakeReason::Call, Some(call)));
    let sleeper = Sleeper {
        until: cx.now + wait,
        from,
        id,
        push,
        aor: ask.aor.clone(),
        device: device.into(),
        mark: register_mark(cx, &ask.aor, device),
    };
    cx.users.push.call_waits(sleeper);
}

/// Wakes a phone, so that it fetches its messages.
pub(super) fn wake_for_message(cx: &mut Cx<'_>, aor: &str, target: PushTarget) {
    if cx.users.registrar.as_ref().is_some_and(|r| r.policy().push.is_some()) {
        send(cx, aor, target, WakeReason::Message, None);
    }
}

/// Wakes a phone whose registration ends soon (RFC 8599 §5.5).
pub fn wake_for_refresh(cx: &mut Cx<'_>, aor: Box<str>, target: PushTarget) {
    let Some(registrar) = cx.users.registrar.as_mut().filter(|r| r.policy().push.is_some()) else {
        return;
    };
    if !cx.users.push.has_room_for_refresh() {
        return registrar.bindings().wake_failed(cx.now, &aor, &target.device);
    }
    let token = target.device.clone();
    let push = send(cx, &aor, target, WakeReason::Refresh, None);
    cx.users.push.refresh_sent(push, aor, token);
}

fn send(
    cx: &mut Cx<'_>,
    aor: &str,
    target: PushTarget,
    reason: WakeReason,
    call: Option<WakeCall>,
) -> ResolveId {
    let id = ResolveId(cx.next_id());
    let query = Box::new(ServiceQuery::Push(Wake { user: aor.into(), target, reason, call }));
    cx.env.out.push_back(Output::Ask { id, query });
    id
}

/// The operator's server has answered a push request. If it failed, calls stop waiting for the
/// phone, and a notification for a refresh is repeated later.
pub fn pushed(cx: &mut Cx<'_>, push: ResolveId, passed_on: bool) {
    let refresh = cx.users.push.answered(push);
    if passed_on {
        return;
    }
    match (refresh, &mut cx.users.registrar) {
        (Some((aor, token)), Some(registrar)) => {
            registrar.bindings().wake_failed(cx.now, &aor, &token);
        }
        (Some(_), None) => {}
        (None, _) => end(cx, |sleeper| sleeper.push == Some(push)),
    }
}

/// A phone has registered: the calls that wait for it go on.
pub(super) fn registered(cx: &mut Cx<'_>, aor: &str) {
    for sleeper in cx.users.push.take_sleepers() {
        // An open connection does not show that the phone is awake; only its REGISTER does.
        let is_back =
            *sleeper.aor == *aor && register_mark(cx, aor, &sleeper.device) != sleeper.mark;
        let found = if is_back { awake(cx, aor, &sleeper.device) } else { Vec::new() };
        match found.is_empty() {
            true => cx.users.push.call_waits(sleeper),
            false => answer(cx, sleeper.from, sleeper.id, found),
        }
    }
}

fn register_mark(cx: &mut Cx<'_>, aor: &str, token: &str) -> u64 {
    cx.users.registrar.as_mut().map_or(0, |r| r.bindings().register_mark(aor, token))
}

/// Ends the waits that have timed out.
pub(super) fn tick(cx: &mut Cx<'_>) {
    let now = cx.now;
    if cx.users.push.deadline().is_some_and(|at| at <= now) {
        end(cx, |sleeper| sleeper.until <= now);
    }
}

fn end(cx: &mut Cx<'_>, over: impl Fn(&Sleeper) -> bool) {
    for sleeper in cx.users.push.take_sleepers() {
        match over(&sleeper) {
            true => answer(cx, sleeper.from, sleeper.id, Vec::new()),
            false => cx.users.push.call_waits(sleeper),
        }
    }
}

fn answer(cx: &mut Cx<'_>, from: u32, id: ResolveId, found: Vec<LocatedContact>) {
    cx.send_to_shard(from, Input::Located { id, found });
}

fn contacts(cx: &Cx<'_>, aor: &str, device: Device) -> Vec<LocatedContact> {
    look_up(cx, &Locate { aor: aor.to_owned(), method: Method::Invite, device, call: None })
}

/// The contacts of a phone that can be called now.
fn awake(cx: &Cx<'_>, aor: &str, device: &str) -> Vec<LocatedContact> {
    let found = contacts(cx, aor, Device::Sleeping(device.into()));
    found.into_iter().filter(|contact| contact.push.is_none()).collect()
}
