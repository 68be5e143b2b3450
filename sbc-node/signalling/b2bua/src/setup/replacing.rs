//! An INVITE with Replaces that a trunk sends to our Contact of the replaced dialog (RFC 3891 §4), as
//! Kamailio's `sca` does for a held call.

use super::clearance::readdressed;
use crate::env::{Candidate, Cx, Refuse};
use crate::message::refer_to::named;
use crate::presence::uri_of;
use crate::user_id::UserId;
use crate::view::CallViews;
use crate::waiting::replaces::find_anywhere;

/// Our Contact names nobody, so such an INVITE is addressed to the user whose phone is in the call. It
/// then takes the steps of any call to that user.
pub(super) fn address_user(
    cx: &Cx<'_>,
    calls: &impl CallViews,
    candidate: &mut Candidate,
) -> Result<(), Refuse> {
    if let Some(user) = user_in_call(cx, calls, candidate) {
        let uri = uri_of(user.aor());
        candidate.request.message =
            readdressed(cx, &candidate.originator(), &candidate.request.message, &uri)?;
    }
    Ok(())
}

fn user_in_call(cx: &Cx<'_>, calls: &impl CallViews, candidate: &Candidate) -> Option<UserId> {
    let from = &candidate.sender.trunk;
    let name = named(cx, &candidate.request.message).ok()??;
    // A user part, such as a registered number, is for the routes.
    if from.config.users || candidate.named.request_uri().ok()?.user().is_some() {
        return None;
    }
    let replaced = find_anywhere(calls, cx, candidate.request.server, &name)?;
    let (near, _) = replaced.near?;
    let (far, _) = replaced.far?;
    let is_phone = cx.env.routing.table().trunk_by_name(&far)?.config.users;
    if near != *from.name() || !is_phone {
        return None;
    }
    // The trunk's own leg has no user.
    replaced.users.into_iter().next()
}
