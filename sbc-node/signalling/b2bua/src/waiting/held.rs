//! Finds the call of this shard that is held at a key of a shared line.

use crate::call::slot;
use crate::call_id::CallId;
use crate::contract::{PickupQuery, PickupTarget};
use crate::env::{Cx, connected_state, holder_of};
use crate::lines::AppearanceState;
use crate::media::Side;
use crate::view::{CallView, CallViews};

/// The call that a query may take, and the side of the phone that holds it. This is the gate between users: the
/// shard of the call asks it for the search, and again for the claim.
pub(crate) fn held_call<'c>(
    cx: &Cx<'_>,
    calls: &'c impl CallViews,
    query: &PickupQuery,
) -> Option<(CallView<'c>, Side)> {
    let PickupTarget::Appearance(index) = query.target else { return None };
    let presence = cx.users.presence.as_ref()?;
    let line = cx.shared_line(query.picker.aor())?.name;
    let mut appearances = presence.appearances(line).iter();
    let held = appearances.find(|it| it.index == index && it.state == AppearanceState::Held)?;
    let call = calls.get(calls.key_of(CallId(held.call?))?)?;
    // The open offer may be the one by which the phone resumes.
    if call.phase.up().is_none() || call.is_changing() {
        return None;
    }
    let holds = cx.users.lines.get(&call.key)?.holds;
    let side = Side::BOTH.into_iter().find(|side| {
        let Some(leg) = call.leg(*side) else { return false };
        let own = leg.user.as_ref().and_then(|user| cx.shared_line(user.aor()));
        // The call knows of a change before the row does.
        let state = connected_state(leg, holds[slot(*side)]).unwrap_or(held.state);
        own.is_some_and(|own| own.name == line)
            && holder_of(presence, leg) == held.holder
            && state == AppearanceState::Held
    })?;
    Some((call, side))
}
