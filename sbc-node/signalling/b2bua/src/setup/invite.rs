//! An INVITE that starts a call: checks, routing, and the new call.
//!
//! Choosing the next target and sending our INVITE to it is in `targets.rs` and `attempt.rs`.

use std::sync::Arc;

use crate::call::{
    BridgedDial, CallKey, ConnectedIdentity, Facts, FinalRefusal, FraudEntry, Initiation, Leg,
    Negotiation, Owner, Peer, QueueStay, Redirections, Setup, SteeredSide,
};
use crate::call_id::CallId;
use crate::contract::{Billing, Destination, DialogName, Refused, Replaced};
use crate::env::{Candidate, Cx, GroupState, PickupStage, Refuse, Routed};
use crate::grounds::Grounds;
use crate::ids::ShardHint;
use crate::inbound::demands::{encoding, not_understood, require};
use crate::inbound::originator::{Originator, application_for};
use crate::inbound::permission;
use crate::invite_dialog::interval_too_small;
use crate::media::Side;
use crate::message::uas::{remote_target, uas_dialog};
use crate::message::{body, charging_vector, dialect, gate, wire};
use crate::routing::{
    Caller, CapacityRequest, Claimed, Claims, Permit, Plan, Redirect, RedirectWith, Redirecting,
    RejectCause, RouteQuery, Trunk,
};
use crate::script::Vars;
use crate::service::{self, ServedLeg};
use crate::sip::{HeaderName, Message};

/// An INVITE that becomes a call.
pub(crate) struct NewCall {
    pub(crate) candidate: Box<Candidate>,
    pub(crate) accepted: Box<Accepted>,
    pub(crate) service: Treatment,
}

/// The treatment that the caller of a new call gets.
pub(crate) enum Treatment {
    /// The targets of the plan are tried.
    Dial,
    /// The same for the target of a bot's warm transfer.
    Consultation(Box<ConsultingCall>),
    /// The SBC answers a feature code itself.
    Confirm,
    /// The caller hears why it is refused.
    Announce(Box<Refuse>),
}

/// The call for which a person is consulted.
pub(crate) struct ConsultingCall {
    pub(crate) of: CallId,
    /// The bot, as the transferor in that call.
    pub(crate) owner: Owner,
    /// `None` for a warm transfer, whose call presents the bot.
    pub(crate) dial: Option<Box<BridgedDial>>,
}

/// The data that an accepted INVITE needs to become a call.
pub(crate) struct Accepted {
    pub(crate) originator: Originator,
    pub(super) plan: Plan,
    permit: Permit,
    /// Capacity for the first target.
    claims: Claims,
    fraud_entry: Option<FraudEntry>,
    pub(crate) replaced: Option<Replaced>,
}

impl Accepted {
    /// The 302 with which the INVITE is answered. One that replaces one of our dialogs has to pass us.
    pub(crate) fn redirect(&self) -> Option<Redirect> {
        let is_connected = self.replaced.is_some() && !self.plan.targets.is_empty();
        if is_connected { None } else { self.plan.redirect.clone() }
    }

    /// Sends a phone's INVITE whose Replaces matches no dialog here to the PBX behind the phones.
    /// The replaced call may be internal to the PBX, so the PBX decides. `false` if the caller is
    /// not a phone or its call is not routed to a PBX.
    pub(crate) fn replaces_elsewhere(&mut self, name: DialogName) -> bool {
        if !self.originator.trunk().config.users {
            return false;
        }
        let pbx = self.plan.targets.iter().find(|hop| !hop.trunk.config.users);
        let Some(pbx) = pbx.map(|hop| hop.trunk.clone()) else { return false };
        self.plan.targets.retain(|hop| hop.trunk.id == pbx.id);
        self.replaced =
            Some(Replaced { near: Some((pbx.name().clone(), name)), ..Replaced::default() });
        true
    }
}

/// The reason why an INVITE does not become a call yet.
pub(crate) enum NotYet {
    Refused(Refuse),
    /// It is checked again when the cluster has answered this request.
    Capacity(CapacityRequest),
    /// The application of its route decides first.
    Control {
        application: Arc<str>,
        route: Arc<str>,
        redirect: Option<RedirectWith>,
    },
}

impl<R: Into<Refuse>> From<R> for NotYet {
    fn from(refuse: R) -> Self {
        NotYet::Refused(refuse.into())
    }
}

/// Checks everything that can be refused before a call exists.
pub(crate) fn accept(
    cx: &mut Cx<'_>,
    candidate: &mut Candidate,
    calls: usize,
) -> Result<Box<Accepted>, NotYet> {
    if candidate.steering.is_some() {
        return accept_steered(cx, candidate, calls);
    }
    let originator = candidate.originator();
    let trunk = &*candidate.sender.trunk;
    let user = candidate.sender.account(&candidate.named, &candidate.request.flow);
    let user = user.as_deref();
    loop {
        let unless_redirected = check_before_routing(cx, candidate, calls)?;
        let routed = match candidate.routed.take() {
            Some(routed) => *routed,
            None => route(cx, candidate, &originator, unless_redirected)?,
        };
        let caller = Caller {
            trunk: Some(trunk),
            // The user's limits count its held call already.
            is_successor: candidate.pickup.as_ref().is_some_and(|it| it.query.is_for_held_call()),
            ..permission::caller(cx, user, routed.plan.called())
        };
        let claims = &mut candidate.claims;
        match cx.env.routing.claim_call(cx.now, &caller, &routed.plan, claims) {
            Claimed::Decided => {}
            Claimed::Detour => continue,
            Claimed::Waits(request) => {
                candidate.routed = Some(Box::new(routed));
                return Err(NotYet::Capacity(request));
            }
        }
        let account = user.unwrap_or(trunk.name());
        let (permit, fraud_entry) = permission::admit(cx, &caller, account, &routed.plan, claims)?;
        let Routed { plan, replaced } = routed;
        let claims = std::mem::take(claims);
        return Ok(Box::new(Accepted { originator, plan, permit, claims, fraud_entry, replaced }));
    }
}

/// Admits a call without targets by the limits of its trunk. The limits of its user apply to each target.
fn accept_steered(
    cx: &mut Cx<'_>,
    candidate: &mut Candidate,
    calls: usize,
) -> Result<Box<Accepted>, NotYet> {
    check(cx, candidate, calls)?;
    let trunk = &candidate.sender.trunk;
    if let Some(request) = cx.env.routing.claim_source(cx.now, trunk, &mut candidate.claims) {
        return Err(NotYet::Capacity(request));
    }
    let permit = cx.env.routing.admit_source(cx.now, trunk, &mut candidate.claims)?;
    Ok(Accepted::unrouted(candidate, permit))
}

/// Finds the targets of an INVITE. `unless_redirected` is its refusal if it gets no 302.
fn route(
    cx: &mut Cx<'_>,
    candidate: &Candidate,
    originator: &Originator,
    unless_redirected: Option<Refuse>,
) -> Result<Routed, NotYet> {
    let message = &candidate.request.message;
    let trunk = &candidate.sender.trunk;
    let query = originator.query(cx, message)?;
    let emergency = query.emergency || candidate.emergency;
    let query = RouteQuery { emergency, full: candidate.claims.full(), ..query };
    let query = RouteQuery { redirecting: redirecting(cx, candidate, &query), ..query };
    let initiation = match (&candidate.pickup, trunk.config.users) {
        (Some(_), _) if candidate.reserves_slot() => Initiation::Dial,
        (Some(_), _) => Initiation::Pickup,
        (None, true) => Initiation::Dial,
        (None, false) => Initiation::TrunkCall,
    };
    let plan = originator.route(cx, initiation, &query, &candidate.decision);
    // An INVITE with Replaces may be connected all the same, see `Accepted::redirect`.
    let is_redirected = plan.as_ref().is_ok_and(|plan| plan.redirect.is_some())
        && !message.has(HeaderName::Replaces);
    if !is_redirected && let Some(refuse) = unless_redirected {
        return Err(NotYet::Refused(refuse));
    }
    let mut plan = plan?;
    // An application decides once.
    if candidate.controlled_route.is_none()
        && let Some(application) = application_for(&plan, &candidate.decision)
    {
        let redirect = plan.redirect.map(|redirect| redirect.with).or(candidate.redirect);
        return Err(NotYet::Control { application, route: plan.route, redirect });
    }
    let replaced = lead_to_caller(cx, candidate, &query, &mut plan);
    if !is_redirected {
        bodies(message, trunk, &mut plan)?;
    }
    Ok(Routed { plan, replaced })
}

fn redirecting(cx: &Cx<'_>, candidate: &Candidate, query: &RouteQuery<'_>) -> Redirecting {
    let table = cx.env.routing.table();
    if candidate.pickup.is_some() || (candidate.redirect.is_none() && !table.has_redirects()) {
        return Redirecting::Never;
    }
    let is_emergency = query.emergency || table.is_emergency(query.ruri_user);
    Redirecting::of_dialled(&candidate.sender.trunk, is_emergency, candidate.redirect)
}

/// Makes the plan of a pickup that is left to the caller lead to the caller's trunk, because only
/// that one knows the dialog. Returns the dialog for Replaces; `None` for all other INVITEs.
fn lead_to_caller(
    cx: &mut Cx<'_>,
    candidate: &Candidate,
    query: &RouteQuery<'_>,
    plan: &mut Plan,
) -> Option<Replaced> {
    let PickupStage::ToCaller(caller) = &candidate.pickup.as_ref()?.stage else { return None };
    let trunk = cx.env.routing.table().trunk_by_name(&caller.trunk)?.clone();
    if caller.user.is_none() {
        plan.targets.retain(|hop| hop.trunk.id == trunk.id && !caller.is_anonymous);
    }
    if plan.targets.is_empty() {
        let number = if caller.is_anonymous { "anonymous" } else { query.ruri_user };
        let source = &candidate.sender.trunk;
        *plan = cx.env.routing.route_to(cx.now, source, query, &trunk, 0, number.to_owned());
        plan.targets.iter_mut().for_each(|hop| hop.show_caller_id());
    }
    let far = Some((caller.trunk.clone(), caller.dialog.clone()));
    Some(Replaced { far, ..Replaced::default() })
}

/// Checks that do not depend on where the call goes.
pub(crate) fn check(cx: &Cx<'_>, candidate: &Candidate, calls: usize) -> Result<(), Refuse> {
    check_arrival(cx, candidate, calls)?;
    check_demands(&candidate.request.message, &candidate.sender.trunk)
}

/// Like [`check`], but a redirect server ignores what it does not understand (RFC 3261 §8.3). If the
/// caller may get a 302, `Ok` has the refusal that applies when it gets none.
///
/// Other callers are refused at once. They send the INVITE again, which would cost a second look-up
/// and a second turn of a round-robin group.
pub(super) fn check_before_routing(
    cx: &Cx<'_>,
    candidate: &Candidate,
    calls: usize,
) -> Result<Option<Refuse>, Refuse> {
    let trunk = &candidate.sender.trunk;
    check_arrival(cx, candidate, calls)?;
    let Err(refuse) = check_demands(&candidate.request.message, trunk) else { return Ok(None) };
    if candidate.redirect.is_some() || cx.env.routing.table().may_redirect(trunk) {
        Ok(Some(refuse))
    } else {
        Err(refuse)
    }
}

/// Refuses an INVITE that demands what we cannot do in a call.
fn check_demands(message: &Message, trunk: &Trunk) -> Result<(), Refuse> {
    require(message)?;
    encoding(message)?;
    session_interval(message, trunk)
}

/// The checks that also apply to an INVITE which is redirected.
fn check_arrival(cx: &Cx<'_>, candidate: &Candidate, calls: usize) -> Result<(), Refuse> {
    let incoming = candidate.request.incoming();
    let message = incoming.message;
    let policy = &cx.env.config.calls;
    let retry = || policy.retry_after_s.to_string();
    match cx.group_state(&incoming.flow) {
        GroupState::Here if cx.env.node.is_draining && !candidate.emergency => {
            return Err(Refuse::with(503, "Shutting Down", HeaderName::RetryAfter, retry()));
        }
        // No Retry-After: it would keep the peer away from the address's next holder too (RFC 3261
        // §21.5.4).
        GroupState::Absent => return Err(Refuse::new(503, "Address Moved")),
        // A call at an address that is leaving moves with it.
        GroupState::Here | GroupState::Leaving => {}
    }
    // RFC 3261 §8.2.2.2: the same request came by another path.
    if incoming.merged {
        return Err(Refuse::new(482, ""));
    }
    // RFC 3261 §16.3, item 3.
    if message.max_forwards().ok().flatten() == Some(0) {
        return Err(Refuse::new(483, ""));
    }
    // RFC 3261 §8.1.1.8: without a Contact, our requests could not reach the caller.
    if remote_target(message).is_none() {
        return Err(Refuse::new(400, "Bad Request: no usable Contact"));
    }
    if !policy.has_room(calls, candidate.emergency) {
        let refuse = Refuse::with(503, "Too Many Calls", HeaderName::RetryAfter, retry());
        let cause = Some(RejectCause::MaxCalls);
        let note = format!("limit of the node: {} calls for each shard", policy.max_calls);
        return Err(Refuse { cause, about: Grounds::of_note(note), ..refuse });
    }
    Ok(())
}

impl Accepted {
    /// Accepts an INVITE that the SBC answers itself, without targets.
    pub(crate) fn unrouted(candidate: &Candidate, permit: Permit) -> Box<Accepted> {
        Box::new(Accepted {
            originator: candidate.originator(),
            plan: Plan::default(),
            permit,
            claims: Claims::default(),
            fraud_entry: None,
            replaced: None,
        })
    }

    /// Removes the call from the fraud profiles, because it is refused after all.
    pub(crate) fn drop_it(self, cx: &Cx<'_>) {
        if let Some(fraud_entry) = &self.fraud_entry {
            fraud_entry.end(cx);
        }
    }
}

impl Candidate {
    fn reserves_slot(&self) -> bool {
        self.pickup.as_ref().is_some_and(|pickup| matches!(pickup.stage, PickupStage::Reserves))
    }
}

impl FraudEntry {
    /// Ends the call in the fraud profiles.
    pub(crate) fn end(&self, cx: &Cx<'_>) {
        if let Some(guard) = &cx.env.config.guard {
            guard.call_ended(cx.now, &self.user, &self.number, self.talked);
        }
    }
}

/// Keeps only the targets that may get every part of the body that must be understood; 415 if none
/// is left. Emergency calls keep all targets.
fn bodies(message: &Message, from: &Trunk, plan: &mut Plan) -> Result<(), Refuse> {
    // A plan without targets goes straight to its fallback.
    if plan.emergency || plan.targets.is_empty() || !body::has_others(message) {
        return Ok(());
    }
    plan.targets.retain(|hop| gate::is_honoured(message, &from.config, &hop.trunk.config));
    if plan.targets.is_empty() { Err(not_understood()) } else { Ok(()) }
}

/// Refuses a session interval below our minimum, if the peer understands 422 (RFC 4028 §9).
fn session_interval(message: &Message, trunk: &Trunk) -> Result<(), Refuse> {
    match interval_too_small(&trunk.config.session_timer, message) {
        Some(min) => Err(Refuse::with(422, "", HeaderName::MinSe, min.to_string())),
        None => Ok(()),
    }
}

/// The parts with which a call begins.
pub(crate) struct Opening {
    pub(crate) hint: ShardHint,
    pub(crate) setup: Box<Setup>,
    pub(crate) a: Leg,
    pub(crate) facts: Facts,
    pub(crate) identity: ConnectedIdentity,
    pub(crate) permit: Permit,
    pub(crate) fraud_entry: Option<FraudEntry>,
    pub(crate) vars: Vars,
}

/// Makes the call. The caller of this function puts it into the table under `key` and starts the
/// first attempt.
pub(crate) fn make(cx: &mut Cx<'_>, new: NewCall, key: CallKey) -> Opening {
    let NewCall { mut candidate, accepted, service } = new;
    let steering = candidate.steering.take().filter(|_| matches!(service, Treatment::Dial));
    let flow = candidate.request.flow;
    let received = &candidate.received;
    let hint = cx.ids().hints().of_call_id(received.call_id().unwrap_or("").as_bytes());
    let a_tag: Arc<str> = cx.ids().tag(hint).as_str().into();
    let mut peer = Peer::default();
    wire::read_peer(received, &mut peer);
    let hop = wire::hop_of_flow(&flow);
    let a = Leg {
        user: accepted.originator.user().cloned(),
        group: cx.listener(&hop).map_or(0, |listener| listener.group),
        peer,
        sdp: Negotiation::new(cx.sdp_session()).with_peer_of(&accepted.originator.trunk().config),
        origin: Some(flow.remote.ip()),
        is_unproven: candidate.sender.is_unproven,
        screened_as: candidate.screened_as,
        ..Leg::new(accepted.originator.trunk().clone(), uas_dialog(received, &a_tag, &flow), hop)
    };
    let mut billing = Billing {
        source: Some((flow.transport, flow.remote)),
        route: accepted.plan.route.clone(),
        skipped_trunks: accepted.plan.skipped.as_slice().into(),
        user: a.user.as_ref().map(Into::into),
        fields: candidate.fields.clone(),
        identity: candidate.cdr_identity(),
        ..Billing::default()
    };
    if let Treatment::Consultation(consulting_call) = &service {
        billing.user = consulting_call.owner.payer().map(Into::into);
        billing.transfer_of = Some(consulting_call.of);
    }
    let dialled = dialect::dialled_uri(received, &a.trunk.config);
    let mut facts = Facts::new(cx.unix_ms(), dialled, billing);
    if let Some(vector) = charging_vector::of_caller(cx, key.id, &a, &candidate.request.message) {
        facts.vector_changed(vector);
    }
    let server = candidate.request.server;
    let invite = candidate.request.message.clone();
    let offered = body::sdp(&invite).is_some();
    let caller = a.user.is_some().then(|| accepted.originator.caller_id().clone());
    let mut setup = Setup::new(server, invite, offered, flow, a_tag.clone(), accepted.plan);
    setup.replaced = accepted.replaced;
    setup.stay = candidate.reserves_slot().then(|| Box::new(QueueStay::Reserves));
    setup.named = candidate.named.clone();
    setup.attestation = candidate.findings.identity.as_ref().and_then(|found| found.attestation);
    setup.received = received.clone();
    setup.search.redirections.caller = caller;
    setup.search.claims = accepted.claims;
    if let Some(start) = steering {
        let party = (SteeredSide::Caller, accepted.originator.owner().clone());
        setup.search.push_steering(&facts, party, start, Default::default());
    }
    match service {
        Treatment::Dial => setup.search.controlled_routes.extend(candidate.controlled_route),
        Treatment::Consultation(consulting_call) => {
            let target = received.request_uri_str().into();
            setup.search.redirections = Redirections::referred(
                Initiation::BotTransfer,
                target,
                consulting_call.owner,
                None,
            );
            setup.is_consultation = true;
            setup.search.redirections.caller =
                consulting_call.dial.as_ref().map(|it| it.caller_id.clone());
            setup.bridged_dial = consulting_call.dial;
        }
        Treatment::Confirm => {}
        Treatment::Announce(why) => {
            let route = route_of(&why).into();
            let Refuse { status, reason, cause, about, .. } = *why;
            facts.refused(route, cause.map(|cause| Box::new(Refused { cause, about })));
            setup.refuse(FinalRefusal::own(status, reason.into()));
        }
    }
    service::each_of_calls(cx, |it, cx| it.call_began(cx, key, ServedLeg(&a), received));
    cx.env.dialogs.begun(a_tag, key, Side::A, 0);
    cx.env.stats.attempts += 1;
    cx.env.tracer.begin(cx.now, key.id, Destination::Flow(flow), received);
    let mut identity = ConnectedIdentity::of(&candidate.request.message);
    // Later requests are compared with what the caller has written.
    identity.learn_asserted(&candidate.named);
    let Accepted { permit, fraud_entry, .. } = *accepted;
    Opening { hint, setup, a, facts, identity, permit, fraud_entry, vars: candidate.vars }
}

/// The name of the route that has refused a call; empty if none has.
pub(super) fn route_of(refuse: &Refuse) -> &str {
    refuse.about.route.as_deref().unwrap_or("")
}
