//! The state of a call that `sbc-prepaid` needs to charge it.

use sbc_b2bua::service::{Progress, ServedCall, ServiceContext};
use sbc_contract::media::Side;
use sbc_contract::{CallEnd, ChargedCall};

/// The report about a call as it is now. `former` is its last report.
pub(crate) fn state_of(
    cx: &dyn ServiceContext,
    call: ServedCall<'_>,
    former: Option<&ChargedCall>,
) -> ChargedCall {
    let is_ending = call.progress() == Progress::Ending;
    // An adopted call may end in the event that has brought it, and so is never seen while it is up.
    let was_up = call.ended_by().is_some() && call.is_completed();
    let callee = if call.progress() == Progress::Up || was_up { call.leg(Side::B) } else { None };
    // Our tags identify the legs when a transfer moves them into another call.
    let tags = match callee {
        Some(callee) => Some([call.caller(), callee].map(|leg| leg.dialog().local_tag.clone())),
        None => former.and_then(|it| it.answered.as_ref()).map(|(_, tags)| tags.clone()),
    };
    ChargedCall {
        // The time of the former report is not used, because the clock may have stepped since.
        answered: call.answered_ms().zip(tags),
        silent_since_ms: call.billing().silent_since_ms,
        unheard_since_ms: call.unheard_since_ms(),
        is_end_pending: !is_ending && call.is_end_pending(),
        outgoing_trunk: callee.map(|leg| leg.trunk().name.clone()),
        vector: call.billing().vector.clone(),
        end: is_ending.then(|| CallEnd {
            at_ms: call.billed_until_ms(cx.unix_ms()),
            may_go_on: cx.may_have_moved(call),
            is_transferred: call.is_transferred(),
            has_moved: call.ended_by().is_none(),
            status: call.status(),
        }),
    }
}
