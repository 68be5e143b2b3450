//! The keys of a caller that waits, and the end of the calls that begin a callback. `calls/callback.rs`
//! makes those calls.

use crate::contract::{EndCause, EndedBy, WatchReport};
use crate::env::{Cx, queue_plan};
use crate::media::Side;
use crate::message::wire;
use crate::queues::{Address, CallReport, CallbackResult, CallerWish};
use crate::registrar::is_public_number;
use crate::setup::callback::may_call_back;
use crate::sip::UriRef;
use crate::view::{CallView, Progress};

/// E.164 has 15 digits. The rest is for prefixes.
const NUMBER_BYTES_MAX: usize = 24;

/// Gives the caller's last key its meaning.
pub(super) fn take_key(cx: &mut Cx<'_>, call: CallView<'_>) {
    let id = call.key.id;
    let pressed = cx.users.queues.calls.get_mut(&id).and_then(|known| known.pressed.take());
    let Some(wish) = pressed.and_then(|key| wish_of(cx, call, key)) else { return };
    if let Some(known) = cx.users.queues.calls.get_mut(&id) {
        let count = known.wish.as_ref().map_or(0, |(count, _)| count.wrapping_add(1));
        known.wish = Some((count, wish));
    }
}

fn wish_of(cx: &mut Cx<'_>, call: CallView<'_>, key: char) -> Option<CallerWish> {
    let name = call.waiting_room()?.user.as_ref()?;
    let queue = queue_plan(cx)?.queue(name.aor())?;
    if queue.leave.as_ref().is_some_and(|leave| leave.key == key) {
        return Some(CallerWish::Leave);
    }
    queue.callback.as_ref().filter(|callback| callback.key == key)?;
    let to = number_to_call(call, name.domain());
    Some(CallerWish::CallBack(to.filter(|to| may_call_back(cx, name, to))))
}

/// The caller's address for a queue in `domain`. From is the caller's own claim, so it names neither an
/// extension nor a feature code, unless the caller is that user.
fn number_to_call(call: CallView<'_>, domain: &str) -> Option<Address> {
    if call.is_private(Side::A) {
        return None;
    }
    let shown = UriRef::parse(wire::uri_of(call.waiting_name()?)).ok()?;
    let number = shown.user_decoded();
    let is_own =
        call.a.user.as_ref().is_some_and(|it| it.name() == number && it.domain() == domain);
    let is_public =
        is_public_number(&number) && !number.ends_with('*') && number.len() <= NUMBER_BYTES_MAX;
    (is_own || is_public).then(|| format!("{number}@{domain}").into())
}

/// Reports the end of an attempt. The agent's call ends by a transfer if the caller has answered.
pub(super) fn report_end(cx: &mut Cx<'_>, call: CallView<'_>) {
    if call.progress() != Progress::Ending {
        return;
    }
    let facts = call.facts;
    let is_cut_short = cx.env.node.groups.is_moving(call.a.group) || call.may_have_moved(cx);
    let Some(known) = cx.users.queues.calls.get_mut(&call.key.id) else { return };
    let Some((ticket, order)) = known.callback.take().map(|callback| *callback) else { return };
    let is_transferred = facts.ended_by() == Some(EndedBy::Sbc(EndCause::Transferred));
    let result = if facts.is_completed() && is_transferred {
        CallbackResult::Connected
    } else if is_cut_short {
        CallbackResult::NotHere
    } else if !facts.is_completed() {
        CallbackResult::AgentMissed(known.miss(cx.now, facts.status()))
    } else {
        CallbackResult::Unanswered
    };
    let report = CallReport::CalledBack(order.serial, result);
    cx.env.report_watched(WatchReport::Queued(ticket, report));
}
