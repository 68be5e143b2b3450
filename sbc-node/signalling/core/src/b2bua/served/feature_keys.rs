//! A DND or forwarding key changes the settings of its user, by the same gate as a feature code.

use super::requests::{allowed, respond};
use crate::b2bua::call::{Owner, PendingRequest};
use crate::b2bua::env::{Cx, InboundRequest, Refuse, Sender, users_trunk};
use crate::b2bua::inbound::originator::Originator;
use crate::b2bua::inbound::refusal::refuse;
use crate::b2bua::setup::forward::settings_of;
use crate::b2bua::setup::{codes, users};
use crate::b2bua::waiting::user_lookup;
use crate::net::Flow;
use crate::presence::{KeyPress, PresenceReply};
use crate::registrar::Wish;
use crate::sip::Message;
use crate::user_id::UserId;

/// Answers a SUBSCRIBE that reports a key inside its dialog, and returns any other request.
///
/// It is challenged, unlike a refresh: a subscription outlasts a change of the password, and whoever sees
/// its packets knows its tags.
#[inline]
pub(crate) fn key_in_dialog(cx: &mut Cx<'_>, request: InboundRequest) -> Option<InboundRequest> {
    let Some(presence) = &cx.users.presence else { return Some(request) };
    if !KeyPress::is_in(&request.message) {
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
    let press = presence.key_press(request)?.ok_or_else(unknown)?;
    let answer = presence.refresh_with_key(cx.now, request, flow, &press).ok_or_else(unknown)?;
    if answer.status == 200 {
        carry_out(cx, aor, request, flow, &press);
    }
    Ok(answer)
}

/// Carries out a key whose sender has proven to be the user. The SUBSCRIBE gets 200 also if the change is
/// refused, because only a NOTIFY corrects the phone's display.
pub(super) fn carry_out(
    cx: &mut Cx<'_>,
    aor: &str,
    request: &Message,
    flow: &Flow,
    press: &KeyPress,
) {
    let before = settings_of(cx, aor).unwrap_or_default();
    let wish = press.wish(&before);
    // Some phones report each state that they receive, so a write would make a loop among them.
    if wish != Wish::Incomplete && codes::settings_after(cx, aor, &wish) == *before {
        return;
    }
    match change(cx, aor, request, flow, &wish) {
        Ok(()) => super::note_settings(cx, aor),
        Err(Refuse { status, reason, .. }) => {
            tracing::info!(user = aor, status, reason, "a DND or forwarding key is refused");
            if let Some(presence) = &mut cx.users.presence {
                presence.count_refused_key();
            }
        }
    }
}

fn change(
    cx: &mut Cx<'_>,
    aor: &str,
    request: &Message,
    flow: &Flow,
    wish: &Wish,
) -> Result<(), Refuse> {
    let trunk = cx.env.routing.identify(flow).or(users_trunk(cx, flow)).cloned();
    let trunk = trunk.ok_or_else(|| Refuse::new(403, ""))?;
    let owner = Owner::new(cx.env.config.registrar.as_ref(), trunk, Some(UserId::new(aor)));
    let by = Originator::of_owner(cx, owner);
    codes::change(cx, &by, request, wish)
}
