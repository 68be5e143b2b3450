//! Calls that wait until the cluster has said whether their user may have one more: new INVITEs,
//! and calls that a phone forwards. The caller's permission was checked before and is not checked
//! again.

use crate::b2bua::calls::Calls;
use crate::b2bua::env::{Cx, PendingAdmission};
use crate::contract::{Output, ResolveId};
use crate::routing::UserLimitKey;
use crate::transaction::ServerId;

/// Calls of one shard that may wait. Further ones are decided at once, by the capacity known here.
const WAITING_MAX: usize = 4_096;

/// Requests capacity from the cluster and lets the call wait; gives the call back if it cannot wait.
pub(crate) fn wait_for_capacity(
    cx: &mut Cx<'_>,
    call: PendingAdmission,
    place: UserLimitKey,
) -> Result<(), PendingAdmission> {
    let gates = cx.env.routing.table().user_gates();
    if cx.env.admission.waiting.len() >= WAITING_MAX || !gates.begin_wait(&place) {
        return Err(call);
    }
    let id = ResolveId(cx.next_id());
    cx.env.admission.waiting.insert(id, (call, place.clone()));
    cx.env.out.push_back(Output::RequestCapacity { id, place });
    Ok(())
}

/// Decides about a call after the cluster has answered, unless it was cancelled.
pub(crate) fn answered(cx: &mut Cx<'_>, calls: &mut Calls, id: ResolveId) {
    let Some((call, place)) = cx.env.admission.waiting.remove(&id) else { return };
    cx.env.admission.waited_for = Some(place);
    match call {
        PendingAdmission::Invite(candidate) => calls.start_call(cx, candidate),
        PendingAdmission::Forwarded(call) => {
            calls.with(cx, call, |call, cx| call.try_redirection(cx));
        }
    }
    if let Some(place) = cx.env.admission.waited_for.take() {
        cx.env.routing.table().user_gates().end_wait(&place);
    }
}

/// Answers a waiting INVITE that was cancelled with 487. Capacity granted for it later is returned
/// by itself.
pub(crate) fn cancelled(cx: &mut Cx<'_>, cancelled: ServerId) {
    let is = |call: &PendingAdmission| matches!(call, PendingAdmission::Invite(c) if c.request.server == cancelled);
    let found = cx.env.admission.waiting.extract_if(|_, (call, _)| is(call)).next();
    if let Some((_, (PendingAdmission::Invite(candidate), place))) = found {
        cx.env.routing.table().user_gates().end_wait(&place);
        super::user_lookup::refuse(cx, &candidate.request.incoming(), 487);
    }
}
