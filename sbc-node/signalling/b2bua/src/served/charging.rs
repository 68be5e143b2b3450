//! Charging as a feature of calls: after each step of a call that may have credit, the component of
//! prepaid calls gets its state if that has changed. `setup/credit.rs` asks for the credit.

use crate::contract::{CallEnd, ChargedCall, EndCause, EndedBy, WallClock, WatchReport};
use crate::env::Cx;
use crate::view::{CallView, Progress};

fn is_end_pending(call: CallView<'_>) -> bool {
    call.media.holds_bye() || call.phase.transfer().is_some_and(|it| it.has_target_answered)
}

/// Runs after every event.
pub(crate) fn update(cx: &mut Cx<'_>, call: CallView<'_>) {
    let is_ending = call.progress() == Progress::Ending;
    // The credit for a leg follows it through a transfer.
    if call.facts.billing().transfer_of.is_some() && !is_ending {
        cx.env.watches.add_charged(call.key);
    }
    let Some(known) = cx.env.watches.charged.get(&call.key) else { return };
    // An adopted call may end in the event that has brought it.
    let was_up = call.facts.ended_by().is_some() && call.facts.is_completed();
    let b = call.phase.b().filter(|_| call.progress() == Progress::Up || was_up);
    let tags = b.map(|b| [call.a, b].map(|leg| leg.dialog.local_tag.clone()));
    // The time of the former report is not used, because the clock may have stepped since.
    let tags = tags.or_else(|| known.as_ref()?.answered.as_ref().map(|(_, tags)| tags.clone()));
    let state = ChargedCall {
        answered: call.facts.answered_ms().zip(tags),
        silent_since_ms: call.facts.billing().silent_since_ms,
        unheard_since_ms: call.facts.unheard_since_ms(),
        is_end_pending: !is_ending && is_end_pending(call),
        outgoing_trunk: b.map(|b| b.trunk.name().clone()),
        vector: call.facts.billing().vector.clone(),
        end: is_ending.then(|| CallEnd {
            at_ms: call.facts.billed_until_ms(cx.unix_ms()),
            may_go_on: call.may_have_moved(cx),
            is_transferred: call.facts.ended_by() == Some(EndedBy::Sbc(EndCause::Transferred)),
            has_moved: call.facts.ended_by().is_none(),
            status: call.facts.status(),
        }),
    };
    if known.as_ref() == Some(&state) {
        return;
    }
    if is_ending {
        cx.env.watches.charged.remove(&call.key);
    } else {
        cx.env.watches.charged.insert(call.key, Some(state.clone()));
    }
    let clock = WallClock { at: cx.now, unix_ms: cx.unix_ms(), ..cx.env.clock };
    cx.env.report_watched(WatchReport::Charged(call.key.id, state, clock));
}
