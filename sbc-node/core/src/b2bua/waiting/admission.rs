//! Calls that wait until the cluster has said whether their user may have one more: new INVITEs,
//! and calls that a phone forwards. The caller's permission was checked before and is not checked
//! again.

use crate::b2bua::env::{Cx, PendingAdmission, Waiter, WaitsFor};
use crate::contract::{Output, ResolveId};
use crate::routing::UserLimitKey;

/// Calls of one shard that may wait. Further ones are decided at once, by the capacity known here.
const WAITING_MAX: usize = 4_096;

/// Requests capacity from the cluster and lets the call wait; gives the call back if it cannot wait.
pub(crate) fn wait_for_capacity(
    cx: &mut Cx<'_>,
    call: PendingAdmission,
    place: UserLimitKey,
) -> Result<(), PendingAdmission> {
    let gates = cx.env.routing.table().user_gates();
    if cx.env.waiters.count(WaitsFor::Admission) >= WAITING_MAX || !gates.begin_wait(&place) {
        return Err(call);
    }
    let id = cx.wait(Waiter::Admission(call, place.clone()));
    cx.env.out.push_back(Output::RequestCapacity { id, place });
    Ok(())
}

/// The cluster has answered: `decide` takes the call up again, unless it was cancelled.
pub(crate) fn answered(
    cx: &mut Cx<'_>,
    id: ResolveId,
    decide: impl FnOnce(&mut Cx<'_>, PendingAdmission),
) {
    let Some(Waiter::Admission(call, place)) = cx.env.waiters.take(id, WaitsFor::Admission) else {
        return;
    };
    cx.env.waiters.admitted_for = Some(place);
    decide(cx, call);
    if let Some(place) = cx.env.waiters.admitted_for.take() {
        cx.env.routing.table().user_gates().end_wait(&place);
    }
}
