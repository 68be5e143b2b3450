//! Requests of phones, and calls that users forward, that wait while an external system looks up their
//! user. Requests that wait for a dialog are in `dialog_lookup.rs`.

use crate::call::CallKey;
use crate::contract::{Output, ResolveId};
use crate::env::{Cx, InboundRequest, Incoming, Refuse, Waiter, WaitsFor, users_trunk};
use crate::inbound::emergency::emergency_caller_at_host;
use crate::inbound::refusal::refuse_call;
use crate::registrar::DirectoryReply;
use crate::routing::RejectCause;
use crate::sip::{HeaderName, Method};
use crate::user_id::UserId;

/// `Retry-After` while the external system does not answer, in seconds.
const RETRY_AFTER_S: u32 = 5;

/// Lets a request wait if its user has to be looked up; otherwise returns it.
pub fn wait(cx: &mut Cx<'_>, request: InboundRequest) -> Option<InboundRequest> {
    let Some(registrar) = &cx.users.registrar else { return Some(request) };
    let Some(policy) = registrar.remote() else { return Some(request) };
    // An emergency call goes on after its lookup has failed.
    if registrar.has_directory_failed() {
        return Some(request);
    }
    let now_s = cx.unix_ms() / 1_000;
    let flow = &request.flow;
    let message = &request.message;
    if cx.env.routing.identify(flow).is_some() || users_trunk(cx, flow).is_none() {
        return Some(request);
    }
    let Some(ask) = registrar.missing_user(flow, message, cx.now, now_s) else {
        return Some(request);
    };
    if cx.env.waiters.count(WaitsFor::User) >= policy.waiting_max
        && emergency_caller_at_host(cx, flow, message).is_none()
    {
        let status = policy.unavailable;
        cx.env.stats.unasked += 1;
        refuse(cx, &request.incoming(), status);
        return None;
    }
    let id = cx.wait(Waiter::User(Box::new((request, ask.clone()))));
    cx.env.out.push_back(Output::FindUser { id, ask: Box::new(ask) });
    None
}

/// Handles the answer of the external system. Returns the request if it can be authenticated now.
pub fn found(cx: &mut Cx<'_>, id: ResolveId, found: &DirectoryReply) -> Option<InboundRequest> {
    let Waiter::User(lookup) = cx.env.waiters.take(id, WaitsFor::User)? else { return None };
    let (request, ask) = *lookup;
    // A new configuration may have removed the external system in the meantime.
    let policy = cx.users.registrar.as_ref().and_then(|r| r.remote());
    if let (Some(policy), DirectoryReply::Unavailable) = (policy, found)
        && emergency_caller_at_host(cx, &request.flow, &request.message).is_none()
    {
        let status = policy.unavailable;
        cx.env.stats.unasked += 1;
        refuse(cx, &request.incoming(), status);
        return None;
    }
    if let Some(registrar) = &mut cx.users.registrar {
        registrar.learned(cx.now, &ask, found);
    }
    Some(request)
}

/// Lets a call wait if the caller ID of the user that forwards or transfers it has to be looked up.
/// If too many wait, the call goes on with what this shard knows.
pub(crate) fn wait_for_caller_id(cx: &mut Cx<'_>, call: CallKey, user: &UserId) -> bool {
    let Some(registrar) = &cx.users.registrar else { return false };
    let waiting = cx.env.waiters.count(WaitsFor::User);
    if registrar.remote().is_none_or(|policy| waiting >= policy.waiting_max) {
        return false;
    }
    let Some(ask) = registrar.missing_entry(cx.now, user).map(Box::new) else { return false };
    let id = cx.wait(Waiter::Forwarder(call, ask.clone()));
    cx.env.out.push_back(Output::FindUser { id, ask });
    true
}

/// Handles the answer of the external system, if a call waits for it. Returns that call.
pub fn caller_id_found(cx: &mut Cx<'_>, id: ResolveId, found: &DirectoryReply) -> Option<CallKey> {
    let (call, ask) = cx.env.waiters.take_forwarder(id)?;
    if let Some(registrar) = &mut cx.users.registrar {
        registrar.learned(cx.now, &ask, found);
        // No request waits for this answer, so the next one must not take it for its own.
        registrar.forget_verdict();
    }
    Some(call)
}

/// Refuses a request that has waited, or that could not wait.
pub fn refuse(cx: &mut Cx<'_>, incoming: &Incoming<'_>, status: u16) {
    let mut refuse = Refuse::new(status, "");
    if status == 503 {
        refuse.headers.push((HeaderName::RetryAfter, RETRY_AFTER_S.to_string()));
    }
    if status != 487 {
        refuse.cause = Some(RejectCause::NoUserDirectory);
    }
    match incoming.message.method() {
        Some(Method::Invite) => refuse_call(cx, incoming, &refuse),
        _ => crate::refuse(cx, incoming, &refuse),
    }
}
