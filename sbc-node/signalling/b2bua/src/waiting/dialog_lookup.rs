//! Requests that name a dialog of another call (Replaces, RFC 3891). If this shard does not hold
//! that call, the request waits while the shard of the dialog is asked, and then the replicated
//! state.
//!
//! ```text
//! REFER, INVITE ─▶ wait ─ FindDialog ─▶ shard of the dialog ─ DialogFound ─▶ the request goes on
//!                                             └ not there: the edge looks in the replicated state
//! ```
//!
//! A query without an answer within [`WAIT`] counts as "no such dialog". Later requests of the
//! same dialog wait behind it, so that the order in which they came stays.

use std::time::Duration;

use super::replaces::find_dialog;
use crate::contract::{DialogName, Input, Replaced, ResolveId};
use crate::env::{Cx, InboundRequest, PendingLookup, Waiter, WaitsFor};
use crate::ids::{HintKey, ShardHint};
use crate::message::refer_to::named;
use crate::view::CallViews;

/// The time for which a request waits for an answer.
const WAIT: Duration = Duration::from_secs(1);
/// Requests of one shard that may wait; further ones go on with what this shard knows.
const PENDING_MAX: usize = 4_096;
/// Requests that may wait behind one that is held; further ones overtake it.
const BEHIND_MAX: usize = 16;

/// Lets a request wait if another shard or node may hold the dialog it names, or if an earlier
/// request of its own dialog waits; otherwise returns it.
pub fn wait(
    cx: &mut Cx<'_>,
    calls: &impl CallViews,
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
    let strange = message.to_tag().is_some_and(|tag| cx.env.dialogs.find(tag).is_none());
    let own = cx.env.node.shard();
    let shards = cx.env.node.shards();
    let moved = &cx.env.node.moved_dialogs;
    let moved_to = moved.shard_of(&name.to_tag).or_else(|| moved.shard_of(&name.from_tag));
    let owner = moved_to.unwrap_or_else(|| hint_of(cx.ids().hints(), &name).shard(shards));
    let standalone = owner == own && cx.env.config.node.is_none();
    let now = cx.now;
    let dialogs = &cx.env.waiters.dialogs;
    if standalone
        || strange
        || cx.env.waiters.count(WaitsFor::Dialog) >= PENDING_MAX
        || dialogs.get(now, server).is_some()
        || find_dialog(calls, cx, &name).is_some()
    {
        return Some(request);
    }
    let tag = message.to_tag().map(Box::from);
    let id = cx.wait(Waiter::Dialog(Box::new(PendingLookup { request, behind: Vec::new() })));
    let name = Box::new(name);
    let input = match owner == own {
        // This shard would have the dialog, so only the replicated state is left to search.
        true => Input::DialogFound { id, name, found: None },
        false => Input::FindDialog { from: own, id, name },
    };
    cx.send_to_shard(owner, input);
    let dialogs = &mut cx.env.waiters.dialogs;
    dialogs.by_tag.extend(tag.map(|tag| (tag, id)));
    dialogs.due.push_back((now + WAIT, id));
    None
}

/// The hint of the call that has a dialog. Our tag has it, and may be either of the two. A peer's tag
/// may have the same form, so one that agrees with the Call-ID comes first. None agrees in the dialog
/// of a phone that has picked up a call.
fn hint_of(hints: &HintKey, name: &DialogName) -> ShardHint {
    let of_call_id = hints.of_call_id(name.call_id.as_bytes());
    let of_tags = [&name.to_tag, &name.from_tag].map(|tag| ShardHint::of_tag(tag.as_bytes()));
    if of_tags.contains(&Some(of_call_id)) {
        return of_call_id;
    }
    of_tags.into_iter().flatten().next().unwrap_or(of_call_id)
}

/// Answers the query of another shard.
pub fn answer_find_dialog(
    cx: &mut Cx<'_>,
    calls: &impl CallViews,
    from: u32,
    id: ResolveId,
    name: Box<DialogName>,
) {
    let found = find_dialog(calls, cx, &name).map(Box::new);
    cx.send_to_shard(from, Input::DialogFound { id, name, found });
}

/// Stores the answer and returns the request that waited for it, with those behind it.
pub fn found(cx: &mut Cx<'_>, id: ResolveId, found: Option<Replaced>) -> Vec<InboundRequest> {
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
pub fn overdue(cx: &mut Cx<'_>) -> Option<Vec<InboundRequest>> {
    let now = cx.now;
    while let Some((_, id)) = cx.env.waiters.dialogs.due.pop_front_if(|(at, _)| *at <= now) {
        let waited = found(cx, id, None);
        if !waited.is_empty() {
            return Some(waited);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn either_tag_leads_to_the_shard_of_a_dialog() {
        let hints = HintKey::new(7);
        let hint = hints.of_call_id(b"first");
        let ours = format!("{:08x}0123456789ab", hint.0);
        let like_ours = format!("{:08x}0123456789ab", !hint.0);
        for (call_id, theirs) in [("first", "x"), ("first", &*like_ours), ("picker", "x")] {
            for (to, from) in [(&*ours, theirs), (theirs, &*ours)] {
                let value = format!("{call_id};to-tag={to};from-tag={from}");
                let name = DialogName::parse(&value).expect("a dialog");
                assert_eq!(hint_of(&hints, &name), hint, "{value}");
            }
        }
    }
}
