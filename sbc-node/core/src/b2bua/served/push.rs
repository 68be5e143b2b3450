//! Wakes phones by push notifications (RFC 8599). The shard that owns the user asks the operator's
//! server once, and answers the calls that wait when the phone registers, or when they have waited
//! long enough.

use crate::b2bua::env::{Cx, Sleeper};
use crate::b2bua::setup::users::look_up;
use crate::consult::{Question, Wake};
use crate::contract::{Input, Locate, Output, ResolveId};
use crate::registrar::{Device, LocatedContact, PushTarget};
use crate::sip::Method;

/// Calls of one shard that may wait for phones; further ones go to their next target.
const SLEEPERS_MAX: usize = 4_096;

/// Wakes the phone that a call on shard `from` is for, and answers the lookup once the phone has
/// registered.
pub(crate) fn wake(cx: &mut Cx<'_>, from: u32, id: ResolveId, ask: &Locate, device: &str) {
    let there = awake(cx, &ask.aor, device);
    let policy = cx.env.registrar.as_ref().and_then(|r| r.policy().push.clone());
    let asleep = asleep(cx, &ask.aor).into_iter().find(|target| *target.device == *device);
    let (Some(policy), Some(target), true) = (policy, asleep, there.is_empty()) else {
        return answer(cx, from, id, there);
    };
    if cx.env.served.sleepers.len() >= SLEEPERS_MAX {
        return answer(cx, from, id, Vec::new());
    }
    let mut known = cx.env.served.sleepers.iter();
    let known = known.find(|s| s.aor == ask.aor && *s.device == *device).map(|s| s.push);
    let push = known.unwrap_or_else(|| send(cx, &ask.aor, target));
    let until = cx.now + policy.wait;
    let aor = ask.aor.clone();
    cx.env.served.sleepers.push_back(Sleeper { until, from, id, push, aor, device: device.into() });
}

/// Wakes all phones of a user, so that they fetch their messages.
pub(super) fn wake_all(cx: &mut Cx<'_>, aor: &str) {
    for target in asleep(cx, aor) {
        send(cx, aor, target);
    }
}

fn send(cx: &mut Cx<'_>, aor: &str, target: PushTarget) -> ResolveId {
    let id = ResolveId(cx.next_id());
    let question = Box::new(Question::Push(Wake { user: aor.into(), target }));
    cx.env.out.push_back(Output::Ask { id, question });
    id
}

/// The operator's server has answered a push request. If it failed, calls stop waiting for the
/// phone.
pub(crate) fn pushed(cx: &mut Cx<'_>, push: ResolveId, passed_on: bool) {
    if !passed_on {
        end(cx, |sleeper| sleeper.push == push);
    }
}

/// A phone has registered: the calls that wait for it go on.
pub(super) fn registered(cx: &mut Cx<'_>, aor: &str) {
    let waiting: Vec<Sleeper> = cx.env.served.sleepers.drain(..).collect();
    for sleeper in waiting {
        let found = match *sleeper.aor == *aor {
            true => awake(cx, aor, &sleeper.device),
            false => Vec::new(),
        };
        match found.is_empty() {
            true => cx.env.served.sleepers.push_back(sleeper),
            false => answer(cx, sleeper.from, sleeper.id, found),
        }
    }
}

/// Ends the waits that have timed out.
pub(super) fn tick(cx: &mut Cx<'_>) {
    let now = cx.now;
    if cx.env.served.deadline().is_some_and(|at| at <= now) {
        end(cx, |sleeper| sleeper.until <= now);
    }
}

fn end(cx: &mut Cx<'_>, over: impl Fn(&Sleeper) -> bool) {
    let waiting: Vec<Sleeper> = cx.env.served.sleepers.drain(..).collect();
    for sleeper in waiting {
        match over(&sleeper) {
            true => answer(cx, sleeper.from, sleeper.id, Vec::new()),
            false => cx.env.served.sleepers.push_back(sleeper),
        }
    }
}

fn answer(cx: &mut Cx<'_>, from: u32, id: ResolveId, found: Vec<LocatedContact>) {
    let input = Box::new(Input::Located { id, found });
    cx.env.out.push_back(Output::Shard { shard: from, input });
}

fn contacts(cx: &Cx<'_>, aor: &str, device: Device) -> Vec<LocatedContact> {
    look_up(cx, &Locate { aor: aor.to_owned(), method: Method::Invite, device })
}

/// The contacts of a phone that can be called now.
fn awake(cx: &Cx<'_>, aor: &str, device: &str) -> Vec<LocatedContact> {
    let found = contacts(cx, aor, Device::Sleeping(device.into()));
    found.into_iter().filter(|contact| contact.push.is_none()).collect()
}

fn asleep(cx: &Cx<'_>, aor: &str) -> Vec<PushTarget> {
    contacts(cx, aor, Device::Any).into_iter().filter_map(|c| c.push.map(|push| *push)).collect()
}
