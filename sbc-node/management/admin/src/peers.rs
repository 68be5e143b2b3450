//! Gives the replies of the API the names of bots, SMSCs and queues in place of their placeholders.

use std::sync::Arc;

use sbc_contract::net::INTERNAL;
use sbc_contract::{CallSummary, QueueOutcome};
use sbc_health::log::problem_in;
use sbc_proto::admin::v1 as pb;
use sbc_record::peers::{self, InternalPeer, PeerKind, PeerNames, WAITING_ROOM_TRUNK};
use sbc_record::{CallRecord, ShownCall};
use sbc_runtime::Context;

/// Alarms are compared once a second, so that of a call may begin after its end.
const ALARM_WITHIN_MS: u64 = 3_000;
const ALARMS_MAX: u32 = 1_000;

pub(crate) fn names(context: &Context) -> Arc<PeerNames> {
    Arc::clone(&context.running.load().config.peer_names)
}

/// The name of a trunk; empty for the waiting room.
pub(crate) fn trunk(name: &str) -> String {
    if name == WAITING_ROOM_TRUNK { String::new() } else { name.to_owned() }
}

pub(crate) fn text(text: &str) -> String {
    peers::without_addresses(text).into_owned()
}

/// The queue of a call in progress.
pub(crate) fn stay(names: &PeerNames, call: &CallSummary, now_ms: u64) -> Option<pb::QueueStay> {
    let entry = call.queue.as_ref()?;
    let is_slot = names.room(&entry.queue).kind == PeerKind::Slot;
    let is_offer = entry.outcome == QueueOutcome::Offer;
    let outcome = match is_slot {
        _ if is_offer => entry.outcome.as_str(),
        true => "parked",
        false => "waiting",
    };
    Some(pb::QueueStay {
        name: entry.queue.to_string(),
        is_slot,
        outcome: outcome.to_owned(),
        wait_ms: call.answered_ms.filter(|_| !is_offer).map(|at| now_ms.saturating_sub(at)),
        agent: entry.agent.as_deref().unwrap_or_default().to_owned(),
        ..Default::default()
    })
}

/// Completes a row of the history, which has no configuration.
pub(crate) fn name_past_call(names: &PeerNames, call: &mut pb::PastCall) {
    // A node of an earlier release may have found the call.
    call.trunk_b = trunk(&call.trunk_b);
    if let Some(queue) = &mut call.queue {
        queue.is_slot |= names.room(&queue.name).kind == PeerKind::Slot;
    }
}

/// Names the peer of a message that has not left the process. Other messages stay as they were sent.
pub(crate) fn name_event(names: &PeerNames, event: &mut pb::TraceEvent) {
    let name = event.remote.parse().ok().and_then(|remote| names.internal(remote));
    // The configuration may no longer have the bot.
    let is_inside = event.local.parse() == Ok(INTERNAL);
    let Some(name) = name.or(is_inside.then_some(peers::INTERNAL_HOST)) else { return };
    name.clone_into(&mut event.remote);
    peers::INTERNAL_HOST.clone_into(&mut event.local);
    "sip".clone_into(&mut event.transport);
    event.message = text(&String::from_utf8_lossy(&event.message)).into();
}

/// A past call with the names of its internal peers, and with the alarm of each that has refused it.
pub(crate) async fn shown_call<F: Future<Output = Vec<pb::AlarmEntry>>>(
    context: &Context,
    record: &str,
    alarms: impl FnOnce(pb::AlarmsRequest) -> F,
) -> Option<ShownCall> {
    let record = CallRecord::parse(record)?;
    let call = ShownCall::new(record.clone(), &names(context));
    let has_refused = |peer: &InternalPeer| {
        call.attempts.iter().any(|attempt| attempt.trunk == peer.name && attempt.failure.is_some())
    };
    if !call.internal_peers().iter().any(has_refused) {
        return Some(call);
    }
    let request = pb::AlarmsRequest {
        from_ms: call.started.map_or(0, |at| at.0),
        to_ms: call.ended.map_or(0, |at| at.0.saturating_add(ALARM_WITHIN_MS)),
        limit: ALARMS_MAX,
        ..pb::AlarmsRequest::default()
    };
    let (from_ms, to_ms) = (request.from_ms, request.to_ms);
    let mut alarms = alarms(request).await;
    alarms.retain(|it| it.began_ms < to_ms && (it.ended_ms == 0 || it.ended_ms >= from_ms));
    let mut names = PeerNames::default();
    for peer in call.internal_peers() {
        let subject = peer.title();
        let alarm = alarms.iter().find(|it| it.node == call.node && it.subject == subject);
        let problem = alarm.map_or("", |alarm| problem_in(&alarm.text, &subject)).to_owned();
        names.add(InternalPeer { problem, ..peer.clone() });
    }
    Some(ShownCall::new(record, &names))
}

pub(crate) fn of_call(call: &ShownCall) -> Vec<pb::InternalPeer> {
    call.internal_peers().iter().map(sbc_export::peers::message).collect()
}
