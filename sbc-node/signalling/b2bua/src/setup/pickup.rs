//! The INVITE of a phone that picks up a call: by a feature code, by a park slot, with Replaces from BLF, or
//! by the key of a shared line (`lines.rs`).
//!
//! ```text
//! search ─▶ the steps of a call to the user whose phone rings (`candidate.rs`) ─▶ claim ─▶ 200
//! ```
//!
//! So a user gets the calls of those colleagues whom its routes, script, application and limits let
//! it call. The INVITE does not become a call: `calls/pickup.rs` makes its dialog leg B of the call
//! that rings.

use std::time::Duration;

use bytes::Bytes;

use super::clearance::readdressed;
use super::codes;
use super::invite::{self, NewCall};
use crate::call::{Recipient, STAND_IN_TAG};
use crate::consult::Decision;
use crate::contract::{
    CallerDialog, Cdr, Destination, DialogName, EndCause, EndedBy, Event, FoundCall, PickupClaim,
    PickupQuery, PickupStep, PickupTarget, ResolveId, ShardAddress,
};
use crate::env::{Candidate, Cx, Pickup, PickupStage, Refuse, Waiter, WaitsFor};
use crate::ids::ShardHint;
use crate::inbound::originator::Originator;
use crate::inbound::refusal::cdr_without_call;
use crate::inbound::tenancy;
use crate::message::refer_to::named;
use crate::presence::uri_of;
use crate::registrar::PickupCode;
use crate::routing::TrunkConfig;
use crate::service;
use crate::sip::UriRef;
use crate::user_id::UserId;
use crate::view::CallViews;
use crate::waiting::replaces::find_anywhere;
use crate::waiting::ringing::{longest_ringing, wanted_slot};

/// The time after which a search has found nothing. Shards without such a call do not reply.
const SEARCH_TIME: Duration = Duration::from_secs(1);
/// The time for which a search goes on after its first result, for a call that has rung longer.
const COMPARE_TIME: Duration = Duration::from_millis(50);
/// The time for the shard of the call to start its recording and commit its answer.
const CLAIM_TIME: Duration = Duration::from_secs(10);
/// Searches for one INVITE.
const SEARCHES_MAX: u8 = 3;
/// Pickups of one shard that may wait; further ones get 503.
const WAITING_MAX: usize = 256;

/// The calls that an INVITE asks to pick up; `None` if it is not a pickup.
pub(super) fn query(
    cx: &Cx<'_>,
    calls: &impl CallViews,
    candidate: &Candidate,
) -> Option<PickupQuery> {
    if !candidate.sender.trunk.config.users || candidate.emergency {
        return None;
    }
    let registrar = cx.users.registrar.as_ref()?;
    let policy = registrar.policy();
    let replaces = named(cx, &candidate.request.message).ok()?;
    let has_slots = cx.env.config.registrar.as_ref().is_some_and(|config| config.has_park_slots());
    if replaces.is_none() && !policy.codes.has_pickup() && !has_slots {
        return None;
    }
    let picker = candidate.sender.owner(&candidate.named)?;
    // The calls of phones behind a core registrar are picked up by that core.
    if policy.upstream_of(picker.domain()).is_some() {
        return None;
    }
    if let Some(name) = replaces {
        if !may_ring(cx, calls, candidate, &name) {
            return None;
        }
        let domain = policy.tenant_of(Some(&picker)).map(Into::into);
        return Some(PickupQuery { picker, domain, target: PickupTarget::Dialog(name) });
    }
    let uri = candidate.named.request_uri().ok()?;
    if let Some(slot) = slot_of(cx, &candidate.originator(), uri) {
        let domain = Some(slot.domain().into());
        return Some(PickupQuery { picker, domain, target: PickupTarget::User(slot) });
    }
    let dialled = uri.user_decoded();
    let target = match policy.codes.read_pickup(&dialled)? {
        PickupCode::Any => PickupTarget::Any,
        PickupCode::Of(name) => {
            let users = &cx.env.config.registrar.as_ref()?.users;
            let aor = registrar.aor(name, picker.domain());
            PickupTarget::User(UserId::new(users.main_address(users.resolve(&aor))))
        }
    };
    Some(PickupQuery { domain: Some(picker.domain().into()), picker, target })
}

/// The park slot that a URI names, if the party may reach it.
pub(crate) fn slot_of(cx: &Cx<'_>, by: &Originator, uri: UriRef<'_>) -> Option<UserId> {
    let registrar = cx.users.registrar.as_ref()?;
    let aor = registrar.user_at(by.scope(cx), &uri)?;
    cx.is_park_slot(&aor).then(|| UserId::new(aor))
}

/// Whether the dialog in Replaces may be an early one with a phone that we have called, or that of a slot.
fn may_ring(cx: &Cx<'_>, calls: &impl CallViews, candidate: &Candidate, name: &DialogName) -> bool {
    match find_anywhere(calls, cx, candidate.request.server, name) {
        Some(replaced) => {
            replaced.near.as_ref().is_none_or(|(trunk, _)| **trunk == *TrunkConfig::WAITING_ROOM)
        }
        // No table has the dialog that BLF shows for a phone that is being woken.
        None if name.to_tag == STAND_IN_TAG || name.from_tag == STAND_IN_TAG => true,
        // The look-up has not seen the unanswered calls of other nodes.
        None => {
            let is_ours = |tag: &str| ShardHint::of_tag(tag.as_bytes()).is_some();
            cx.env.config.node.is_some() && (is_ours(&name.to_tag) || is_ours(&name.from_tag))
        }
    }
}

/// Like the steps of a [`Candidate`], these return `None` if it was refused or waits.
pub(super) fn begin(
    cx: &mut Cx<'_>,
    calls: &impl CallViews,
    mut candidate: Box<Candidate>,
    query: PickupQuery,
) -> Option<NewCall> {
    if let Err(refuse) = invite::check(cx, &candidate, calls.len()) {
        return candidate.refused(cx, refuse);
    }
    let stage = PickupStage::Searching(None);
    candidate.pickup = Some(Box::new(Pickup { query, searches: 0, stage }));
    search(cx, calls, candidate)
}

fn search(
    cx: &mut Cx<'_>,
    calls: &impl CallViews,
    mut candidate: Box<Candidate>,
) -> Option<NewCall> {
    let pickup = candidate.pickup.as_mut()?;
    let own = longest_ringing(cx, calls, &pickup.query);
    let is_only_shard = cx.env.node.shards() == 1 && cx.env.config.node.is_none();
    let is_settled = is_only_shard || (own.is_some() && pickup.names_one_call());
    let time = own.as_ref().map_or(SEARCH_TIME, |found| time_after(cx, &pickup.query, found));
    pickup.searches += 1;
    pickup.stage = PickupStage::Searching(own.map(|found| (cx.shard_address(), found)));
    if is_settled {
        return searched(cx, calls, candidate);
    }
    let query = pickup.query.clone();
    let id = wait(cx, candidate, time)?;
    cx.search_shards(id, &query);
    None
}

/// The time for which a search goes on after a result.
fn time_after(cx: &Cx<'_>, query: &PickupQuery, found: &FoundCall) -> Duration {
    let is_taken =
        |slot: &UserId| service::find(cx, |it| it.is_full(slot.aor()).then_some(())).is_some();
    match wanted_slot(cx, query) {
        // The result is a call that the picker holds, and the parked one has yet to be found.
        Some(slot) if found.user != *slot && is_taken(slot) => SEARCH_TIME,
        Some(_) | None => COMPARE_TIME,
    }
}

/// Lets a pickup wait for other shards, or refuses it if too many wait.
fn wait(cx: &mut Cx<'_>, candidate: Box<Candidate>, time: Duration) -> Option<ResolveId> {
    if cx.env.waiters.count(WaitsFor::Pickup) >= WAITING_MAX {
        candidate.refuse(cx, Refuse::new(503, "Too Many Pickups"));
        return None;
    }
    let id = cx.wait(Waiter::Pickup(candidate));
    cx.env.waiters.pickups_due.insert((cx.now + time, id.0));
    Some(id)
}

/// Takes the result of another shard.
pub(crate) fn found(cx: &mut Cx<'_>, id: ResolveId, shard: ShardAddress, call: FoundCall) {
    let Some(query) = cx.env.waiters.pickup_mut(id).map(|it| it.query.clone()) else { return };
    let time = time_after(cx, &query, &call);
    let Some(pickup) = cx.env.waiters.pickup_mut(id) else { return };
    let time = if pickup.names_one_call() { Duration::ZERO } else { time };
    let PickupStage::Searching(best) = &mut pickup.stage else { return };
    if best.as_ref().is_none_or(|(_, best)| call.started_ms < best.started_ms) {
        *best = Some((shard, call));
    }
    cx.env.waiters.pickups_due.insert((cx.now + time, id.0));
}

/// The next pickup whose time to wait is over.
pub(crate) fn overdue(cx: &mut Cx<'_>) -> Option<Box<Candidate>> {
    while cx.env.waiters.pickups_due.first()?.0 <= cx.now {
        let (_, id) = cx.env.waiters.pickups_due.pop_first()?;
        if let Some(candidate) = take(cx, ResolveId(id)) {
            return Some(candidate);
        }
    }
    None
}

fn take(cx: &mut Cx<'_>, id: ResolveId) -> Option<Box<Candidate>> {
    let Waiter::Pickup(candidate) = cx.env.waiters.take(id, WaitsFor::Pickup)? else { return None };
    Some(candidate)
}

/// Goes on with a pickup that waits no longer.
pub(crate) fn searched(
    cx: &mut Cx<'_>,
    calls: &impl CallViews,
    mut candidate: Box<Candidate>,
) -> Option<NewCall> {
    let mut pickup = candidate.pickup.take()?;
    let PickupStage::Searching(best) = pickup.stage else {
        return candidate.refused(cx, Refuse::new(504, ""));
    };
    let Some((shard, mut call)) = best else {
        if matches!(pickup.query.target, PickupTarget::Dialog(_)) {
            // The dialog may be one of a PBX.
            return candidate.screen(cx, calls.len());
        }
        return candidate.refused(cx, no_call());
    };
    // A supervisor does not call the user, so its routes have no say. The shard of the call checks its rights.
    if matches!(pickup.query.target, PickupTarget::Supervised(_)) {
        pickup.stage = PickupStage::Found(shard, call);
        candidate.pickup = Some(pickup);
        claim(cx, candidate);
        return None;
    }
    if wanted_slot(cx, &pickup.query).is_some_and(|slot| *slot != call.user) {
        // A pickup code parks nothing, and neither does a phone that was too late for the parked call.
        let uri = candidate.named.request_uri().ok();
        let slot = uri.and_then(|uri| slot_of(cx, &candidate.originator(), uri));
        if slot.is_none() || pickup.searches > 1 {
            return candidate.refused(cx, no_call());
        }
        pickup.stage = PickupStage::Reserves;
        candidate.pickup = Some(pickup);
        return candidate.screen(cx, calls.len());
    }
    let caller = call.caller.take().filter(|caller| is_left_to(cx, caller, &pickup.query));
    let called = match &caller {
        Some(CallerDialog { user: Some(user), .. }) => Some(user),
        // The picker has dialled the caller's number.
        Some(CallerDialog { is_anonymous: false, .. }) => None,
        Some(_) | None => Some(&call.user),
    };
    if let Some(user) = called {
        let by = candidate.originator();
        match readdressed(cx, &by, &candidate.request.message, &uri_of(user.aor())) {
            Ok(invite) => candidate.request.message = invite,
            Err(refuse) => return candidate.refused(cx, refuse),
        }
    }
    pickup.stage = match caller {
        Some(caller) => PickupStage::ToCaller(caller),
        None => PickupStage::Found(shard, call),
    };
    candidate.pickup = Some(pickup);
    candidate.screen(cx, calls.len())
}

fn no_call() -> Refuse {
    Refuse::new(404, "No Call To Pick Up")
}

/// Whether the caller replaces its own call (RFC 5359 §2.16). With a pickup code in the configuration
/// the SBC does it, if it anchors the media.
fn is_left_to(cx: &Cx<'_>, caller: &CallerDialog, query: &PickupQuery) -> bool {
    let has_code = cx.users.registrar.as_ref().is_some_and(|r| r.policy().codes.has_pickup());
    let is_ours = has_code && cx.env.config.calls.anchor_media;
    !is_ours && !tenancy::are_apart(cx, caller.user.as_ref(), Some(&query.picker))
}

/// The pickup of an anonymous caller's call was routed as a call to the user whose phone rings. The call
/// that it becomes must not name that user, or BLF would show it as that user's.
pub(super) fn address_anonymous_caller(cx: &Cx<'_>, candidate: &mut Candidate) {
    let stage = candidate.pickup.as_ref().map(|pickup| &pickup.stage);
    let Some(PickupStage::ToCaller(CallerDialog { user: None, is_anonymous: true, .. })) = stage
    else {
        return;
    };
    let uri = "sip:anonymous@anonymous.invalid";
    if let Ok(invite) = readdressed(cx, &candidate.originator(), &candidate.request.message, uri) {
        candidate.request.message = invite;
    }
}

/// Asks the shard of the call for it, because the picker's rules allow the pickup.
pub(super) fn claim(cx: &mut Cx<'_>, mut candidate: Box<Candidate>) {
    let Some(pickup) = &mut candidate.pickup else { return };
    let stage = std::mem::replace(&mut pickup.stage, PickupStage::Claimed);
    let PickupStage::Found(shard, found) = stage else { return cx.bug("a claim without a call") };
    let claim = PickupClaim {
        call: found.call,
        query: pickup.query.clone(),
        trunk: candidate.sender.trunk.name().clone(),
        flow: candidate.request.flow,
        invite: candidate.received.as_bytes().clone(),
        screened_as: candidate.screened_as,
    };
    if let Some(id) = wait(cx, candidate, CLAIM_TIME) {
        cx.send_pickup(shard, id, PickupStep::Claim(Box::new(claim)));
    }
}

/// The picker is connected: sends the first 2xx, and ends the attempt with a CDR.
pub(crate) fn answered(cx: &mut Cx<'_>, id: ResolveId, ok: Bytes) {
    let Some(candidate) = take(cx, id) else { return };
    let request = &candidate.request;
    cx.env.tracer.begin(cx.now, candidate.id, Destination::Flow(request.flow), &candidate.received);
    cx.respond(Recipient::none(), request.server, 200, ok);
    let trunk = candidate.sender.trunk.name().clone();
    let mut cdr = Cdr {
        answered_ms: Some(cx.unix_ms()),
        ended_by: EndedBy::Sbc(EndCause::FeatureCode),
        ..cdr_without_call(cx, candidate.id, trunk, &request.flow, &candidate.received, 200)
    };
    cdr.billing.user = candidate.pickup.as_ref().map(|pickup| (&pickup.query.picker).into());
    cdr.billing.fields = candidate.fields;
    cx.event(Event::Cdr(Box::new(cdr)));
}

/// The supervisor will be called back. Returns the call that confirms its feature code.
pub(crate) fn accepted(cx: &mut Cx<'_>, id: ResolveId) -> Option<NewCall> {
    let mut candidate = take(cx, id)?;
    candidate.pickup = None;
    Some(codes::confirmation(candidate))
}

/// The shard of the call has refused the claim.
pub(crate) fn refused(
    cx: &mut Cx<'_>,
    calls: &impl CallViews,
    id: ResolveId,
    status: u16,
) -> Option<NewCall> {
    let mut candidate = take(cx, id)?;
    let pickup = candidate.pickup.as_ref()?;
    if status != PickupStep::GONE || pickup.names_one_call() {
        return candidate.refused(cx, Refuse::new(status, ""));
    }
    if pickup.searches >= SEARCHES_MAX {
        return candidate.refused(cx, no_call());
    }
    // The next call may ring for another user, so the script and the application decide again.
    candidate.decision = Decision::None;
    candidate.controlled_route = None;
    search(cx, calls, candidate)
}

impl Pickup {
    /// Whether the query fits one call at most.
    fn names_one_call(&self) -> bool {
        matches!(self.query.target, PickupTarget::Dialog(_) | PickupTarget::Appearance(_))
    }
}
