//! Finds the established call of this shard that a pickup may take, such as a held call of a shared line.

use crate::call_id::CallId;
use crate::contract::PickupQuery;
use crate::env::Cx;
use crate::media::Side;
use crate::service::{self, ServedCall};
use crate::view::{CallView, CallViews};

/// The call that a query may take, and the side that the picker replaces. The service's answer is the gate between
/// users: the shard of the call asks for the search, and again for the claim.
pub(crate) fn held_call<'c>(
    cx: &Cx<'_>,
    calls: &'c impl CallViews,
    query: &PickupQuery,
) -> Option<(CallView<'c>, Side)> {
    let find = |id: CallId| calls.get(calls.key_of(id)?).map(ServedCall);
    let (_, (key, side)) = service::find(cx, |service| service.call_to_pick_up(cx, &find, query))?;
    Some((calls.get(key)?, side))
}
