//! Finds the calls of this shard that a user may pick up.
//!
//! Calls that ring have no index and need no record in the cluster. A pickup is rare, so it reads
//! through the calls, and all other calls pay nothing for it.

use std::sync::Arc;

use super::held::held_call;
use super::replaces::named_for_peer;
use crate::call::{Leg, Phase, Setup};
use crate::contract::{CallerDialog, DialogName, FoundCall, PickupQuery, PickupTarget};
use crate::env::Cx;
use crate::message::identity;
use crate::sip::value::FromValue;
use crate::sip::{HeaderName, NameAddr};
use crate::user_id::UserId;
use crate::view::{CallView, CallViews};

/// The early dialog with a phone, or its stand-in while the phone is woken.
pub(crate) struct RingingFork<'c> {
    pub(crate) leg: &'c Leg,
    /// The tag by which the caller knows the dialog, if it does.
    a_tag: Option<&'c Arc<str>>,
}

/// The call that has rung longest of those that a query asks for. For a slot that is the parked call, or
/// else one that the picker may mean to park.
pub(crate) fn longest_ringing(
    cx: &Cx<'_>,
    calls: &impl CallViews,
    query: &PickupQuery,
) -> Option<FoundCall> {
    if let PickupTarget::Supervised(user) = &query.target {
        return oldest_conversation(cx, calls, user);
    }
    if query.is_for_held_call() {
        let (call, _) = held_call(cx, calls, query)?;
        let (started_ms, user) = (call.facts.started_ms(), query.picker.clone());
        return Some(FoundCall { call: call.key.id, started_ms, user, caller: None });
    }
    let parked = calls.iter().filter_map(|call| Some((call, parked_in(cx, call, query)?)));
    if let Some((call, slot)) = parked.min_by_key(|(call, _)| call.facts.started_ms()) {
        let started_ms = call.facts.started_ms();
        return Some(FoundCall { call: call.key.id, started_ms, user: slot.clone(), caller: None });
    }
    if let Some(held) = calls.iter().find(|call| may_be_parked(cx, *call, query)) {
        // Any call in the slot comes before it.
        let (started_ms, user) = (u64::MAX, query.picker.clone());
        return Some(FoundCall { call: held.key.id, started_ms, user, caller: None });
    }
    let ringing = calls.iter().filter_map(|call| Some((call, ringing_fork(cx, call, query)?)));
    let (call, fork) = ringing.min_by_key(|(call, _)| call.facts.started_ms())?;
    let Phase::Setup(setup) = call.phase else { return None };
    let caller = match &query.target {
        PickupTarget::Dialog(name) if may_take_replaces(cx, call, setup) => {
            caller_dialog(call, &fork, name.early_only)
        }
        PickupTarget::Dialog(_)
        | PickupTarget::User(_)
        | PickupTarget::Any
        | PickupTarget::Appearance(_)
        | PickupTarget::Supervised(_) => None,
    };
    let user = fork.leg.user.clone()?;
    Some(FoundCall { call: call.key.id, started_ms: call.facts.started_ms(), user, caller })
}

/// The established call that a user has had longest. During a consultation that is the call with the customer.
fn oldest_conversation(cx: &Cx<'_>, calls: &impl CallViews, user: &UserId) -> Option<FoundCall> {
    let config = cx.env.config.registrar.as_ref()?;
    let is_of_user = |call: &CallView<'_>| {
        let Some(up) = call.phase.up() else { return false };
        let mut users = [call.a, &up.b].into_iter().filter_map(|leg| leg.user.as_ref());
        call.facts.billing().third_party().is_none()
            && users.any(|it| config.main_address(it) == user.aor())
    };
    let call = calls.iter().filter(is_of_user).min_by_key(|call| call.facts.started_ms())?;
    let started_ms = call.facts.started_ms();
    Some(FoundCall { call: call.key.id, started_ms, user: user.clone(), caller: None })
}

/// The slot in which a call is parked, if a query names it. Only a picker of the slot's tenant can.
pub(crate) fn parked_in<'c>(
    cx: &Cx<'_>,
    call: CallView<'c>,
    query: &PickupQuery,
) -> Option<&'c UserId> {
    let room = call.waiting_room()?;
    let slot = room.user.as_ref()?;
    let is_named = match &query.target {
        PickupTarget::User(wanted) => slot == wanted,
        // RFC 5359 §2.15: the BLF of the slot shows this dialog.
        PickupTarget::Dialog(name) => is_dialog(room, name),
        PickupTarget::Any | PickupTarget::Appearance(_) | PickupTarget::Supervised(_) => false,
    };
    let is_visible = query.domain.as_deref().is_none_or(|domain| domain == slot.domain());
    (is_named && is_visible && cx.is_park_slot(slot.aor())).then_some(slot)
}

/// The slot that a query names by its number.
pub(crate) fn wanted_slot<'q>(cx: &Cx<'_>, query: &'q PickupQuery) -> Option<&'q UserId> {
    let PickupTarget::User(wanted) = &query.target else { return None };
    cx.is_park_slot(wanted.aor()).then_some(wanted)
}

/// Whether a query is for a slot, and its picker has this call on hold. Phones send the hold and the next
/// INVITE at once, so an open offer counts too.
fn may_be_parked(cx: &Cx<'_>, call: CallView<'_>, query: &PickupQuery) -> bool {
    let (Some(up), Some(config)) = (call.phase.up(), &cx.env.config.registrar) else {
        return false;
    };
    if wanted_slot(cx, query).is_none() || call.waiting_room().is_some() {
        return false;
    }
    let picker = config.main_address(&query.picker);
    let mut users = call.a.user.iter().chain(&up.b.user);
    (call.media.is_held() || call.has_open_offer())
        && users.any(|it| config.main_address(it) == picker)
}

/// The early dialog with the phone by which a call fits a query. This is the gate between tenants for
/// every form of pickup: the shard of the call asks it for the search, and again for the claim.
pub(crate) fn ringing_fork<'c>(
    cx: &Cx<'_>,
    call: CallView<'c>,
    query: &PickupQuery,
) -> Option<RingingFork<'c>> {
    let Phase::Setup(setup) = call.phase else { return None };
    // The phone that answers a click-to-dial makes a call at its user's cost.
    if setup.is_click_to_dial() || setup.is_emergency() {
        return None;
    }
    // A queue has chosen its agent, and a call that rings back is still in its slot.
    if call.is_offer() {
        return None;
    }
    let config = cx.env.config.registrar.as_ref()?;
    let picker = config.main_address(&query.picker);
    // In a transfer, leg A is that of the transferee.
    let is_own_call = call.a.user.as_ref() == Some(&query.picker);
    let forks = setup.forks().map(|fork| RingingFork { leg: &fork.leg, a_tag: Some(&fork.a_tag) });
    let a_tag = (!setup.a_tag_spent).then_some(&setup.a_tag);
    let stand_ins = setup.attempts().filter_map(|attempt| attempt.stand_in.as_deref());
    forks.chain(stand_ins.map(|leg| RingingFork { leg, a_tag })).find(|fork| {
        let Some(user) = &fork.leg.user else { return false };
        let is_visible = query.domain.as_deref().is_none_or(|domain| domain == user.domain());
        let is_named = match &query.target {
            PickupTarget::Any => {
                !is_own_call && config.share_pickup_group(picker, config.main_address(user))
            }
            PickupTarget::User(wanted) => {
                let is_group = call.ring_group() == Some(wanted);
                !is_own_call && (is_group || config.main_address(user) == wanted.aor())
            }
            PickupTarget::Dialog(name) => is_dialog(fork.leg, name),
            PickupTarget::Appearance(_) | PickupTarget::Supervised(_) => false,
        };
        is_visible && is_named
    })
}

/// Phones differ in the order of the tags that they take from BLF.
fn is_dialog(leg: &Leg, name: &DialogName) -> bool {
    let dialog = &leg.dialog;
    let is =
        |ours: &str, theirs: &str| *dialog.local_tag == *ours && dialog.is(&name.call_id, theirs);
    is(&name.to_tag, &name.from_tag) || is(&name.from_tag, &name.to_tag)
}

/// Whether the caller may be asked to replace its own call. A caller that lists its extensions without
/// `replaces` would refuse that (RFC 3891 §6.2), and a transferee does not know the call.
fn may_take_replaces(cx: &Cx<'_>, call: CallView<'_>, setup: &Setup) -> bool {
    let may_support = call.a.peer.replaces || !setup.received.has(HeaderName::Supported);
    // The caller of a ring group knows the early dialog of one member only.
    let knows_dialog = setup.referred.is_none() && call.ring_group().is_none();
    knows_dialog && (may_support || !cx.env.config.calls.anchor_media)
}

fn caller_dialog(
    call: CallView<'_>,
    fork: &RingingFork<'_>,
    early_only: bool,
) -> Option<CallerDialog> {
    let shown = NameAddr::from_value(&fork.leg.dialog.local);
    Some(CallerDialog {
        trunk: call.a.trunk.config.name.clone(),
        dialog: DialogName {
            from_tag: fork.a_tag?.to_string(),
            ..named_for_peer(call.a, early_only)
        },
        user: call.a.user.clone(),
        is_anonymous: shown.is_ok_and(|name| identity::is_nobody(&name)),
    })
}
