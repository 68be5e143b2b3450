//! Preconditions of a model peer (RFC 3312). A caller gets its resources after the first answer, and a
//! callee has them at once.

use crate::fault::{Checked, ensure};
use crate::message::Message;
use crate::peer::Peer;
use crate::script::{Feature, Party};
use crate::sdp::{Qos, Sdp};
use crate::session::Session;

const TAG: &str = "precondition";

/// Gives the INVITE of a caller, and the offer that follows, its preconditions.
pub(crate) fn demand(party: &Party, session: &mut Session, invite: &mut Message) {
    if party.has_preconditions() {
        session.qos = Some(Qos::default());
        let is_required = party.has(Feature::RequiresPreconditions);
        session.awaits_bearer = party.has(Feature::InactiveUntilReady);
        invite.add(if is_required { "Require" } else { "Supported" }, TAG);
    }
}

/// Checks a reliable answer to the INVITE of a caller.
pub(crate) fn check_answer(session: &Session, invite: &Message, response: &Message) -> Checked {
    let has_them = session.qos_of_sbc().is_some();
    let has_stream = session.streams().next().is_some();
    ensure!(has_them || !has_stream || !invite.lists("Require", TAG), "preconditions are ignored");
    ensure!(!has_them || invite.supports(TAG), "a caller without preconditions gets some");
    ensure!(has_them == response.lists("Require", TAG), "Require does not fit the preconditions");
    Ok(())
}

/// The caller has its resources now. Returns whether the SBC has yet to learn that.
pub(crate) fn reserve(session: &mut Session) -> bool {
    let of_sbc = session.qos_of_sbc();
    let Some((own, of_sbc)) = session.qos.as_mut().filter(|own| !own.local).zip(of_sbc) else {
        return false;
    };
    *own = Qos { local: true, remote: of_sbc.local };
    session.activate();
    !of_sbc.remote
}

/// The call is answered. Returns whether the caller has to activate its offer, because the callee has ignored
/// its preconditions or has answered at once (3GPP TS 24.229 §6.1.2).
pub(crate) fn reserve_late(party: &Party, session: &mut Session) -> bool {
    let is_ignored = party.has(Feature::InactiveUntilReady) && session.qos_of_sbc().is_none();
    let is_due = session.awaits_bearer || is_ignored;
    let Some(own) = session.qos.as_mut().filter(|_| is_due) else { return false };
    own.local = true;
    session.activate();
    true
}

/// Whether the offer of a caller may be inactive while `callee` rings. `first` was called before it.
pub(crate) fn may_stay_inactive(caller: &Party, first: Option<&Party>, callee: &Party) -> bool {
    let ignores = |it: &Party| !it.has_preconditions() && !it.has(Feature::TrunkKnowsPreconditions);
    let is_inactive = caller.has_preconditions() && caller.has(Feature::InactiveUntilReady);
    is_inactive
        && !caller.has(Feature::RequiresPreconditions)
        && (ignores(callee) || first.is_some_and(ignores))
}

/// Takes the preconditions of a new INVITE. Returns the status and the header that refuse it.
pub(crate) fn refusal(
    party: &Party,
    session: &mut Session,
    invite: &Message,
) -> Checked<Option<(u16, &'static str)>> {
    if !party.has_preconditions() {
        return Ok(invite.lists("Require", TAG).then_some((420, "Unsupported")));
    }
    let Some(offer) = invite.sdp() else { return Ok(None) };
    if !invite.supports(TAG) {
        return Ok(party.has(Feature::RequiresPreconditions).then_some((421, "Require")));
    }
    ensure!(invite.supports("100rel"), "an INVITE has preconditions without 100rel");
    let has_them = Sdp::read(offer)?.streams.iter().any(|stream| stream.qos.is_some());
    ensure!(has_them, "an INVITE names preconditions that its offer lacks");
    session.qos = Some(Qos { local: true, remote: false });
    Ok(None)
}

/// RFC 3312 §6: no phone rings before a caller that requires preconditions has its resources.
pub(crate) fn check_alerting(caller: &Peer, callee: &Peer) -> Checked {
    let party = &caller.party;
    let has_offer = !party.has(Feature::LateOffer);
    if !(party.has_preconditions() && party.has(Feature::RequiresPreconditions) && has_offer) {
        return Ok(());
    }
    let reserved_at = caller.dialogs.iter().filter_map(|dialog| dialog.reserved_at).min();
    for rang_at in callee.dialogs.iter().filter_map(|dialog| dialog.rang_at) {
        ensure!(
            reserved_at.is_some_and(|at| at <= rang_at),
            "a phone rings before the reservation"
        );
    }
    Ok(())
}
