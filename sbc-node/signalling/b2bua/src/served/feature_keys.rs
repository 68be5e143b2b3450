//! A DND or forwarding key changes the settings of its user, by the same gate as a feature code.

use crate::call::Owner;
use crate::env::{Cx, Refuse, users_trunk};
use crate::inbound::originator::Originator;
use crate::net::Flow;
use crate::presence::KeyChange;
use crate::registrar::SettingsChange;
use crate::setup::codes;
use crate::setup::forward::settings_of;
use crate::sip::Message;
use crate::user_id::UserId;

/// Carries out a key whose sender has proven to be the user. The SUBSCRIBE gets 200 also if the change is
/// refused, because only a NOTIFY corrects the phone's display.
pub(super) fn carry_out(
    cx: &mut Cx<'_>,
    aor: &str,
    request: &Message,
    flow: &Flow,
    press: &KeyChange,
) {
    let before = settings_of(cx, aor).unwrap_or_default();
    let settings_change = press.settings_change(&before);
    // Some phones report each state that they receive, so a write would make a loop among them.
    if settings_change != SettingsChange::Incomplete
        && codes::settings_after(cx, aor, &settings_change) == *before
    {
        return;
    }
    match change(cx, aor, request, flow, &settings_change) {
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
    settings_change: &SettingsChange,
) -> Result<(), Refuse> {
    let trunk = cx.env.routing.identify(flow).or(users_trunk(cx, flow)).cloned();
    let trunk = trunk.ok_or_else(|| Refuse::new(403, ""))?;
    let owner = Owner::new(cx.env.config.registrar.as_ref(), trunk, Some(UserId::new(aor)));
    let by = Originator::of_owner(cx, owner);
    codes::change(cx, &by, request, settings_change)
}
