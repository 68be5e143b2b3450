//! The services of a shard, and the loops that call their hooks.
//!
//! The functions that end in `_of_calls` are for hooks that run for every call. They skip the services that the
//! configuration does not use.

use super::hooks::CallService;
use crate::contract::Config;
use crate::env::{Cx, Env, ServiceId};
use crate::sip::Message;

struct Entry {
    service: Box<dyn CallService>,
    /// Never reset, because calls outlast the configuration with which they began.
    follows_calls: bool,
}

/// Gives a new shard its services.
pub fn install(env: &mut Env, services: Vec<Box<dyn CallService>>) {
    let entry = |service: Box<dyn CallService>| Entry {
        follows_calls: service.follows_calls(&env.config),
        service,
    };
    let entries: Vec<Entry> = services.into_iter().map(entry).collect();
    env.services = Some(Box::new(entries));
}

/// Call it before `new` replaces the configuration of the shard.
pub fn configure(cx: &mut Cx<'_>, new: &Config) {
    lend(cx, |entries, cx| {
        for entry in entries {
            entry.follows_calls |= entry.service.follows_calls(new);
            entry.service.configure(cx, new);
        }
    });
}

/// Whether no service keeps anything about a call.
pub fn are_idle(env: &Env) -> bool {
    entries(env).iter().all(|entry| entry.service.is_idle())
}

/// See [`CallService::bindings_changed`].
pub fn bindings_changed(cx: &mut Cx<'_>, aor: &str) {
    each_of_calls(cx, |service, cx| service.bindings_changed(cx, aor));
}

/// See [`CallService::phone_registered`].
pub fn phone_registered(cx: &mut Cx<'_>, register: &Message) {
    each_of_calls(cx, |service, cx| service.phone_registered(cx, register));
}

fn entries(env: &Env) -> &[Entry] {
    let entries = env.services.as_ref().and_then(|list| list.downcast_ref::<Vec<Entry>>());
    debug_assert!(entries.is_some(), "a hook runs inside another one");
    entries.map_or(&[], Vec::as_slice)
}

/// Takes the list out of the shard while `act` runs, so that a hook can change both its service and the shard.
fn lend<R: Default>(cx: &mut Cx<'_>, act: impl FnOnce(&mut [Entry], &mut Cx<'_>) -> R) -> R {
    let mut list = cx.env.services.take();
    let Some(entries) = list.as_mut().and_then(|list| list.downcast_mut::<Vec<Entry>>()) else {
        cx.bug("a hook runs inside another one");
        return R::default();
    };
    let result = act(entries, cx);
    cx.env.services = list;
    result
}

/// Calls a hook of every service.
pub(crate) fn each(cx: &mut Cx<'_>, mut hook: impl FnMut(&mut dyn CallService, &mut Cx<'_>)) {
    lend(cx, |entries, cx| entries.iter_mut().for_each(|entry| hook(&mut *entry.service, cx)));
}

/// Calls a hook of every service that follows calls.
pub(crate) fn each_of_calls(
    cx: &mut Cx<'_>,
    mut hook: impl FnMut(&mut dyn CallService, &mut Cx<'_>),
) {
    find_of_calls(cx, None, |service, cx| {
        hook(service, cx);
        None::<()>
    });
}

/// The first result of a hook that changes nothing, and the service that has given it.
pub(crate) fn find<R>(
    cx: &Cx<'_>,
    mut hook: impl FnMut(&dyn CallService) -> Option<R>,
) -> Option<(ServiceId, R)> {
    let mut all = entries(cx.env).iter().enumerate();
    all.find_map(|(index, entry)| Some((ServiceId(index), hook(&*entry.service)?)))
}

/// The first result of a hook, and the service that has given it.
pub(crate) fn find_mut<R>(
    cx: &mut Cx<'_>,
    mut hook: impl FnMut(&mut dyn CallService, &mut Cx<'_>) -> Option<R>,
) -> Option<(ServiceId, R)> {
    lend(cx, |entries, cx| {
        let mut all = entries.iter_mut().enumerate();
        all.find_map(|(index, entry)| Some((ServiceId(index), hook(&mut *entry.service, cx)?)))
    })
}

/// Like [`find_mut`], among the services that follow calls and stand behind `after` in the list.
pub(crate) fn find_of_calls<R>(
    cx: &mut Cx<'_>,
    after: Option<ServiceId>,
    mut hook: impl FnMut(&mut dyn CallService, &mut Cx<'_>) -> Option<R>,
) -> Option<(ServiceId, R)> {
    let first = after.map_or(0, |ServiceId(index)| index + 1);
    lend(cx, |entries, cx| {
        for (index, entry) in entries.iter_mut().enumerate().skip(first) {
            if entry.follows_calls
                && let Some(result) = hook(&mut *entry.service, cx)
            {
                return Some((ServiceId(index), result));
            }
        }
        None
    })
}

/// Calls a hook of one service.
pub(crate) fn with<R>(
    cx: &mut Cx<'_>,
    ServiceId(index): ServiceId,
    hook: impl FnOnce(&mut dyn CallService, &mut Cx<'_>) -> R,
) -> Option<R> {
    lend(cx, |entries, cx| Some(hook(&mut *entries.get_mut(index)?.service, cx)))
}

/// Lets a service follow calls whatever the configuration says. Its component may have a newer one.
pub(crate) fn follow_calls(cx: &mut Cx<'_>, ServiceId(index): ServiceId) {
    lend(cx, |entries, _| {
        if let Some(entry) = entries.get_mut(index) {
            entry.follows_calls = true;
        }
    });
}
