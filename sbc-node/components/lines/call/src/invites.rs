//! INVITEs from and to the phones of a shared line, and the search for a held call that one of them takes.

use hashbrown::HashMap;
use sbc_b2bua::service::{
    CallKey, FindCall, IncomingInvite, Progress, Rejection, ServedLeg, ServiceContext, contact_of,
};
use sbc_contract::call_id::CallId;
use sbc_contract::media::Side;
use sbc_contract::presence::{call_info, index_in};
use sbc_contract::sip::{Builder, HeaderName};
use sbc_contract::{PickupQuery, PickupTarget};
use sbc_line_types::AppearanceState;

use crate::calls::CallLines;
use crate::line::{connected_state, holder_of, line_of, release_seizure, ringing};

/// The held call that an INVITE asks for: a phone calls its own line, and names the appearance in Call-Info.
/// `None` for any other INVITE.
pub(crate) fn pickup_query(
    cx: &dyn ServiceContext,
    invite: IncomingInvite<'_>,
) -> Option<Result<PickupQuery, Rejection>> {
    if invite.is_emergency() {
        return None;
    }
    let index = index_in(invite.message())?;
    let picker = cx.sender_of(invite)?;
    let line = line_of(cx.config(), picker.aor())?.name;
    if line_of(cx.config(), &cx.addressee_of(invite)?)?.name != line {
        return None;
    }
    // An idle appearance is not in the list.
    let appearance = cx.presence()?.appearances(line).iter().find(|it| it.index == index);
    Some(match appearance.map(|it| it.state) {
        // The phone has a dial tone, and makes an ordinary call to the other phones of its line.
        Some(AppearanceState::Seized(_)) => return None,
        Some(AppearanceState::Held) => {
            let domain = Some(picker.domain().into());
            Ok(PickupQuery { picker, domain, target: PickupTarget::Appearance(index) })
        }
        Some(AppearanceState::HeldPrivate) => Err(Rejection(403, "Private Call")),
        Some(
            AppearanceState::Progressing | AppearanceState::Alerting | AppearanceState::Active,
        ) => Err(Rejection(403, "Appearance In Use")),
        None => Err(Rejection(404, "No Held Call")),
    })
}

/// The call of this shard that is held at the appearance of a query, and the side of the phone that holds it.
/// This is the gate between users: only the picker's own line is searched.
pub(crate) fn held_call(
    cx: &dyn ServiceContext,
    calls: &HashMap<CallKey, CallLines>,
    find: FindCall<'_, '_>,
    query: &PickupQuery,
) -> Option<(CallKey, Side)> {
    let PickupTarget::Appearance(index) = query.target else { return None };
    let presence = cx.presence()?;
    let line = line_of(cx.config(), query.picker.aor())?.name;
    let mut appearances = presence.appearances(line).iter();
    let held = appearances.find(|it| it.index == index && it.state == AppearanceState::Held)?;
    let call = find(CallId(held.call?))?;
    // The open offer may be the one by which the phone resumes.
    if call.progress() != Progress::Up || call.is_changing() {
        return None;
    }
    let lines = calls.get(&call.key())?;
    let side = Side::BOTH.into_iter().find(|side| {
        let Some(leg) = call.leg(*side) else { return false };
        let own = leg.user().and_then(|user| line_of(cx.config(), user.aor()));
        // The call knows of a change before the row does.
        let state = connected_state(leg, lines.hold_of(*side)).unwrap_or(held.state);
        own.is_some_and(|own| own.name == line)
            && holder_of(presence, leg) == held.holder
            && state == AppearanceState::Held
    })?;
    Some((call.key(), side))
}

/// Frees the appearance that the sender of a rejected INVITE has seized for it.
pub(crate) fn release_seizure_of(cx: &mut dyn ServiceContext, invite: IncomingInvite<'_>) {
    let Some(user) = cx.sender_of(invite) else { return };
    let Some(line) = line_of(cx.config(), user.aor()) else { return };
    let (Some(presence), Some(contact)) = (cx.presence(), contact_of(invite.message())) else {
        return;
    };
    let phone = presence.phone_id(invite.source_ip(), contact);
    let line = line.name.into();
    release_seizure(cx, line, phone);
}

/// Writes the appearance at which a call rings into the INVITE to a phone, if the call has one.
pub(crate) fn name_appearance(
    cx: &dyn ServiceContext,
    call: CallKey,
    callee: ServedLeg<'_>,
    out: &mut Builder,
) {
    if let Some(user) = callee.user()
        && let Some(line) = line_of(cx.config(), user.aor())
        && let Some(presence) = cx.presence()
        && let Some(appearance) = presence.appearance_of(line.name, ringing(call.id()))
    {
        out.header(HeaderName::CallInfo, call_info(user.aor(), appearance.index).as_str());
    }
}
