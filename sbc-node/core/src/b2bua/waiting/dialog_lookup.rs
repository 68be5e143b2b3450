//! Requests that name a dialog of another call (Replaces, RFC 3891). If this shard does not hold
//! that call, the request waits while the shard of the Call-ID is asked, and then the replicated
//! state.
//!
//! ```text
//! REFER, INVITE ─▶ wait ─ FindDialog ─▶ shard of the Call-ID ─ DialogFound ─▶ the request goes on
//!                                             └ not there: the edge looks in the replicated state
//! ```
//!
//! A question without an answer within [`WAIT`] counts as "no such dialog". Later requests of the
//! same dialog wait behind it, so that the order in which they came stays.

use std::time::Duration;

use crate::b2bua::calls::Calls;
use crate::b2bua::env::{Cx, InboundRequest, PendingLookup, Waiter, WaitsFor};
use crate::b2bua::message::refer_to::named;
use crate::contract::{DialogName, Input, Output, Replaced, ResolveId};
use crate::ids::ShardHint;

/// The time for which a request waits for an answer.
const WAIT: Duration = Duration::from_secs(1);
/// Requests of one shard that may wait; further ones go on with what this shard knows.
const PENDING_MAX: usize = 4_096;
/// Requests that may wait behind one that is held; further ones overtake it.
const BEHIND_MAX: usize = 16;

/// Lets a request wait if another shard or node may hold the dialog it names, or if an earlier
/// request of its own dialog waits; otherwise returns it.
pub(crate) fn wait(
    cx: &mut Cx<'_>,
    calls: &Calls,
    request: InboundRequest,
) -> Option<InboundRequest> {
    let server = request.server;
    let message = &request.message;
    if let Some(lookup) = cx.env.waiters.lookup_before(message)
        && lookup.behind.len() < BEHIND_MAX
    {
        lookup.behind.push(request);
        return None;
    }
    let Ok(Some(name)) = named(cx, message) else { return Some(request) };
    // A request in a dialog of another node is passed to that node, which asks from there.
    let strange = message.to_tag().is_some_and(|tag| !cx.env.tags.contains_key(tag));
    let (own, shards) = cx.env.place;
    // The Call-ID of a phone that has picked up a call does not lead to that call, but our tag does.
    let hint = ShardHint::of_tag(name.to_tag.as_bytes());
    let owner = hint.unwrap_or(cx.ids().hints().of_call_id(name.call_id.as_bytes())).shard(shards);
    let standalone = owner == own && cx.env.config.node.is_none();
    let now = cx.now;
    let dialogs = &cx.env.waiters.dialogs;
    if standalone
        || strange
        || cx.env.waiters.count(WaitsFor::Dialog) >= PENDING_MAX
        || dialogs.get(now, server).is_some()
        || calls.find_dialog(cx, &name).is_some()
    {
        return Some(request);
    }
    let tag = message.to_tag().map(Box::from);
    let id = cx.wait(Waiter::Dialog(Box::new(PendingLookup { request, behind: Vec::new() })));
    let name = Box::new(name);
    let input = match owner == own {
        // This shard owns the Call-ID, so only the replicated state is left to search.
        true => Input::DialogFound { id, name, found: None },
        false => Input::FindDialog { from: own, id, name },
    };
    cx.env.out.push_back(Output::Shard { shard: owner, input: Box::new(input) });
    let dialogs = &mut cx.env.waiters.dialogs;
    dialogs.by_tag.extend(tag.map(|tag| (tag, id)));
    dialogs.due.push_back((now + WAIT, id));
    None
}

/// Answers the question of another shard.
pub(crate) fn answer_find_dialog(
    cx: &mut Cx<'_>,
    calls: &Calls,
    from: u32,
    id: ResolveId,
    name: Box<DialogName>,
) {
    let found = calls.find_dialog(cx, &name).map(Box::new);
    let input = Box::new(Input::DialogFound { id, name, found });
    cx.env.out.push_back(Output::Shard { shard: from, input });
}

/// Stores the answer and returns the request that waited for it, with those behind it.
pub(crate) fn found(
    cx: &mut Cx<'_>,
    id: ResolveId,
    found: Option<Replaced>,
) -> Vec<InboundRequest> {
    let Some(Waiter::Dialog(lookup)) = cx.env.waiters.take(id, WaitsFor::Dialog) else {
        return Vec::new();
    };
    let PendingLookup { request, behind } = *lookup;
    cx.env.waiters.dialogs.remember(cx.now, request.server, found);
    let mut all = vec![request];
    all.extend(behind);
    all
}

/// Returns the next request that has waited too long, with those behind it; its dialog counts as
/// unknown.
pub(crate) fn overdue(cx: &mut Cx<'_>) -> Option<Vec<InboundRequest>> {
    let now = cx.now;
    while let Some((_, id)) = cx.env.waiters.dialogs.due.pop_front_if(|(at, _)| *at <= now) {
        let waited = found(cx, id, None);
        if !waited.is_empty() {
            return Some(waited);
        }
    }
    None
}
