//! The shared line of a user, the holders of its appearances, and the state of a connected phone's appearance.

use sbc_b2bua::service::{ServedLeg, ServiceContext};
use sbc_contract::call_id::CallId;
use sbc_contract::media::StreamKind;
use sbc_contract::presence::Presence;
use sbc_contract::sdp::{Direction, Sdp};
use sbc_contract::{Config, WatchReport};
use sbc_line_types::{AppearanceState, Holder, LineName, LineReport, PhoneId};

/// The shared line of a user.
pub(crate) struct SharedLine<'a> {
    /// The user's first address of record.
    pub(crate) name: &'a str,
    /// The number of its appearances.
    pub(crate) appearance_count: u8,
}

/// The last hold that a phone has asked for.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Hold {
    /// No other phone of the line may take the call.
    pub(crate) is_private: bool,
    /// The phone has resumed since, or offered to.
    pub(crate) is_withdrawn: bool,
}

/// The shared line of a user, by any of its addresses.
pub(crate) fn line_of<'c>(config: &'c Config, aor: &str) -> Option<SharedLine<'c>> {
    if !config.has_shared_lines() {
        return None;
    }
    let registrar = config.registrar.as_ref()?;
    let user = registrar.users.owner(registrar.users.resolve(aor))?;
    // If the domain's phones register at a core registrar, that server keeps their lines.
    let is_own = registrar.policy.upstream_of(aor.rsplit('@').next()?).is_none();
    let line = SharedLine { name: user.aors.first()?, appearance_count: user.appearances };
    (is_own && line.appearance_count > 0).then_some(line)
}

/// The holder for a call while it rings at a line. No phone has answered yet, so no dialog can be the holder.
pub(crate) fn ringing(call: CallId) -> Holder {
    Holder(call.0)
}

/// The holder for the dialog with a phone. It is the same on every node.
pub(crate) fn holder_of(presence: &Presence, leg: ServedLeg<'_>) -> Holder {
    presence.holder_of_dialog(&leg.dialog().call_id, &leg.dialog().remote_tag)
}

/// The direction of the audio in an SDP, as its writer sees it.
pub(crate) fn audio_direction(sdp: &[u8]) -> Option<Direction> {
    let sdp = Sdp::parse(sdp).ok()?;
    let audio = sdp.streams().find(|stream| stream.active && stream.kind == StreamKind::Audio);
    audio.map(|stream| stream.direction)
}

/// The state of the appearance of a phone that is connected. `None` if the phone receives no audio, and this node
/// has not seen whether the phone itself holds the call; the line's row then keeps its state.
pub(crate) fn connected_state(leg: ServedLeg<'_>, hold: Option<Hold>) -> Option<AppearanceState> {
    let (_, phones_sdp) = leg.sdp_in_force();
    let direction = match phones_sdp.and_then(|sdp| audio_direction(sdp)) {
        Some(direction) if !direction.receives() => direction,
        Some(_) | None => return Some(AppearanceState::Active),
    };
    Some(match hold? {
        // A phone that has resumed still answers `inactive` while the other party holds (RFC 3264 §6.1).
        Hold { is_withdrawn: true, .. } if !direction.sends() => AppearanceState::Active,
        Hold { is_private: true, .. } => AppearanceState::HeldPrivate,
        Hold { is_private: false, .. } => AppearanceState::Held,
    })
}

/// Ends the seizure of a phone whose call has ended before it had the appearance. Phones do not end it themselves
/// once they have dialled.
pub(crate) fn release_seizure(cx: &mut dyn ServiceContext, line: LineName, phone: PhoneId) {
    let Some(presence) = cx.presence() else { return };
    let mut appearances = presence.appearances(&line).iter();
    if let Some(seized) = appearances.find(|it| it.state == AppearanceState::Seized(phone)) {
        cx.report(WatchReport::Line(LineReport::Released(line, seized.holder)));
    }
}
