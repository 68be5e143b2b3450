//! Snapshots of calls, as `sbcctl calls` shows them.

use super::call::{Leg, Phase, Trying};
use super::offer_answer::answer::codecs_of;
use super::offer_answer::formats;
use super::view::CallView;
use crate::contract::{CallState, CallSummary, CdrLeg, LegSummary, QueueEntry, QueueOutcome};
use crate::redact;

/// The call as it is now.
pub fn summarise(call: CallView<'_>) -> CallSummary {
    let (state, trying) = match call.phase {
        Phase::Setup(setup) => {
            let state = match (setup.committing(), call.facts.ringing_ms()) {
                (Some(_), _) => CallState::Committing,
                (None, Some(_)) => CallState::Ringing,
                (None, None) => CallState::Calling,
            };
            (state, setup.trying().and_then(Trying::leg))
        }
        Phase::Up(_) => (CallState::Up, None),
        Phase::Ending(_) => (CallState::Ending, None),
    };
    let answered = call.media.codecs(call.a.sdp.local());
    CallSummary {
        id: call.key.id,
        state,
        from: redact::uri(call.a.parties().0).into_owned(),
        from_name: call.a.caller_name(),
        is_withheld: call.is_private(crate::media::Side::A),
        is_callee_withheld: call.is_private(crate::media::Side::B),
        to: redact::uri(call.a.parties().1).into_owned(),
        dialled: redact::uri(call.facts.dialled()).into_owned(),
        user: call.facts.billing().user.as_deref().map(str::to_owned),
        called_user: call.facts.billing().called_user.as_deref().map(str::to_owned),
        nas: call.facts.billing().nas,
        first_node: call.facts.billing().first_node.clone(),
        has_moved: call
            .facts
            .answered_ms()
            .is_some_and(|at| call.facts.billing().has_moved_since(at)),
        vector: call.facts.billing().vector.clone(),
        started_ms: call.facts.started_ms(),
        answered_ms: call.facts.answered_ms(),
        is_silent: call.facts.billing().silent_since_ms.is_some(),
        a: leg(call.a, &answered),
        b: call.phase.b().or(trying).map(|b| leg(b, &answered)),
        media: call.media.is_open().then_some(call.media.id()),
        is_held: call.media.is_held(),
        replicated: call.facts.is_replicated(),
        recording: call.recordings.state(),
        encryptions: call.encryptions(),
        transcodings: call.media.transcodings().collect(),
        queue: queue(call),
        third_party: call.facts.billing().third_party().cloned(),
        may_be_watched: call
            .facts
            .billing()
            .supervision
            .as_ref()
            .is_some_and(|it| !it.entries.is_empty()),
    }
}

fn queue(call: CallView<'_>) -> Option<QueueEntry> {
    let entry = call.facts.billing().queue.as_deref();
    let Some(room) = call.waiting_room() else {
        return if call.is_offer() { entry.cloned() } else { None };
    };
    // The queue entry still names an agent that has not answered.
    let is_calling = call.phase.transfer().is_some();
    let agent = if is_calling { entry.and_then(|entry| entry.agent.clone()) } else { None };
    Some(QueueEntry { agent, ..QueueEntry::new(room.user.as_ref()?.into(), QueueOutcome::Other) })
}

fn leg(leg: &Leg, answered: &[String]) -> LegSummary {
    let mut codecs = formats::in_use(&leg.sdp, answered);
    if codecs.is_empty() {
        codecs = codecs_of(leg.sdp.local());
    }
    LegSummary { leg: CdrLeg::from(leg), codecs, user: leg.user.clone() }
}
