//! The exemption of emergency calls in the checks that come before routing. `routing/emergency.rs` recognises them.

use std::sync::Arc;

use crate::env::{Cx, users_trunk};
use crate::message::identity;
use crate::net::Flow;
use crate::sip::{HeaderName, Message};

/// Whether a request that has just arrived is an emergency call from a trunk, or from an interface with phones.
/// Only a challenge can tell a phone from a stranger, so the result must never replace the authentication.
pub fn is_emergency_arrival(cx: &Cx<'_>, flow: &Flow, request: &Message) -> bool {
    let source = cx.env.routing.identify(flow).or_else(|| users_trunk(cx, flow));
    source.is_some_and(|source| cx.env.routing.table().is_emergency_invite(source, request))
}

/// Whether an INVITE goes to the number that it names. One that names a dialog joins that dialog instead, so an
/// emergency number in it must not weaken the proof that its sender has to give.
pub(crate) fn is_new_call(invite: &Message) -> bool {
    !invite.has(HeaderName::Replaces) && !invite.has(HeaderName::Join)
}

/// The user in From, if a core registrar or the user directory has accepted its REGISTER from the host of `flow`.
/// Others behind the same NAT could write that name too, so this proof suffices only for an emergency call.
pub(crate) fn user_at_host(cx: &Cx<'_>, flow: &Flow, request: &Message) -> Option<Arc<str>> {
    let config = cx.env.config.registrar.as_ref()?;
    let named = identity::named(request)?;
    let user = config.policy.domain_aliases.resolve(named.to_string());
    config.flows.holds_at_host(flow, &user, cx.now).then(|| user.into())
}

/// [`user_at_host`], if the request is an emergency call.
pub(crate) fn emergency_caller_at_host(
    cx: &Cx<'_>,
    flow: &Flow,
    request: &Message,
) -> Option<Arc<str>> {
    if !is_emergency_arrival(cx, flow, request) || !is_new_call(request) {
        return None;
    }
    user_at_host(cx, flow, request)
}

/// Whether a shard with this many calls may begin one of its own, for a transfer or a click-to-dial.
pub(crate) fn may_begin_call(cx: &Cx<'_>, calls: usize, is_emergency: bool) -> bool {
    (is_emergency || !cx.env.node.is_draining) && cx.env.config.calls.has_room(calls, is_emergency)
}
