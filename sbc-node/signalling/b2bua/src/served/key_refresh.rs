//! A SUBSCRIBE that reports a DND or forwarding key inside its dialog.

use super::feature_keys::carry_out;
use super::requests::{allowed, respond};
use crate::call::PendingRequest;
use crate::env::{Cx, InboundRequest, Sender};
use crate::inbound::refusal::refuse;
use crate::presence::{KeyChange, PresenceReply};
use crate::setup::users;
use crate::waiting::user_lookup;

/// Answers a SUBSCRIBE that reports a key inside its dialog, and returns any other request.
///
/// It is challenged, unlike a refresh, because it changes the user's settings, and whoever sees the
/// packets of a subscription knows its tags.
#[inline]
pub fn key_in_dialog(cx: &mut Cx<'_>, request: InboundRequest) -> Option<InboundRequest> {
    let Some(presence) = &cx.users.presence else { return Some(request) };
    if !KeyChange::is_in(&request.message) {
        return Some(request);
    }
    let Some(aor) = request.message.to_tag().and_then(|tag| presence.user_of_keys(tag)) else {
        return Some(request);
    };
    let request = user_lookup::wait(cx, request)?;
    match users::sender(cx, &request.incoming()) {
        Ok(sender) => {
            let InboundRequest { server, flow, message, .. } = request;
            let pending = PendingRequest { server, request: message, flow };
            let (Ok(answer) | Err(answer)) = refresh(cx, &pending, &sender, &aor);
            respond(cx, &pending, &sender.trunk, &answer);
        }
        Err(refusal) => refuse(cx, &request.incoming(), &refusal),
    }
    None
}

fn refresh(
    cx: &mut Cx<'_>,
    pending: &PendingRequest,
    sender: &Sender,
    aor: &str,
) -> Result<PresenceReply, PresenceReply> {
    let PendingRequest { request, flow, .. } = pending;
    let unknown = || PresenceReply::new(481, "");
    allowed(cx, request, sender, aor)?;
    let presence = cx.users.presence.as_mut().ok_or_else(unknown)?;
    let press = presence.key_change(request)?.ok_or_else(unknown)?;
    let answer = presence.refresh_with_key(cx.now, request, flow, &press).ok_or_else(unknown)?;
    if answer.status == 200 {
        carry_out(cx, aor, request, flow, &press);
    }
    Ok(answer)
}
