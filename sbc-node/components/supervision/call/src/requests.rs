//! The requests of applications, bots and supervisors, and the feature code that leads to one.

use std::sync::Arc;
use std::time::Duration;

use sbc_b2bua::service::{
    Command, ControlOutcome, IncomingInvite, Progress, Rejection, RoomCall, RoomCallOwner,
    ServedCall, ServiceContext, ShardCommand,
};
use sbc_contract::media::Side;
use sbc_contract::registrar::UserSettings;
use sbc_contract::user_id::UserId;
use sbc_contract::{
    Event, Inviter, Obstacle, PickupQuery, PickupTarget, Requester, SupervisionAction,
    SupervisionEntry, SupervisionMode, SupervisionRefusal, SupervisionRequest, SupervisionStep,
    ThirdParty,
};

use crate::ThirdParties;
use crate::rights::{Rights, domains_in};
use crate::watch::{ThirdPartyStage, Watch};

/// The time between the feature code and the call back. A phone with one line is busy until the code's call is over.
const CALL_BACK_DELAY: Duration = Duration::from_secs(1);
/// The display name that the third party's phone shows.
const LABEL: &str = "Supervision";

impl ThirdParties {
    /// Carries out a request, or refuses it. Either way the CDR of the call gets an entry.
    pub(crate) fn take_request(
        &mut self,
        cx: &mut dyn ServiceContext,
        call: ServedCall<'_>,
        request: &SupervisionRequest,
    ) -> ControlOutcome {
        let by = name_of(call, &request.by);
        let outcome = self.carry_out(cx, call, request, &by);
        let (step, party, reason) = match (&outcome, &request.action) {
            // The entry follows when the change takes effect.
            (Ok(None), _) => return ControlOutcome { result: Ok(()), commands: Vec::new() },
            (Ok(Some(order)), _) => (SupervisionStep::Invited, order.to.clone(), None),
            (Err(obstacle), SupervisionAction::Invite { to, .. }) => {
                let to = if UserSettings::is_target(to) { &**to } else { "" };
                (SupervisionStep::Refused, to.into(), Some(obstacle.to_string().into()))
            }
            (Err(obstacle), SupervisionAction::SetMode(_) | SupervisionAction::Dismiss) => {
                let party = self.watches.get(&call.id()).map(|it| it.third_party.party.clone());
                let reason = Some(obstacle.to_string().into());
                (SupervisionStep::Refused, party.unwrap_or_default(), reason)
            }
        };
        let entry = Box::new(SupervisionEntry { at_ms: cx.unix_ms(), step, party, by, reason });
        let needs_audit = match request.by {
            Requester::Application(_) | Requester::Tenant(_) => false,
            Requester::Supervisor { .. } => true,
            // A bot that repeats a refused message in a loop must not flood the audit log.
            Requester::Bot(_) => {
                let supervision = call.billing().supervision.as_ref();
                step != SupervisionStep::Refused
                    || supervision.is_none_or(|it| it.has_room_for(step))
            }
        };
        if needs_audit {
            cx.raise(Event::Supervision { call: Some(call.id()), entry: entry.clone() });
        }
        let mut commands =
            vec![ShardCommand::Call(call.key(), vec![Command::LogThirdParty(entry)])];
        let result = outcome.map(|order| {
            commands.extend(order.map(|it| ShardCommand::CallFromRoom(call.key(), Box::new(it))));
        });
        ControlOutcome { result, commands }
    }

    /// Returns the call to make, for an invitation.
    fn carry_out(
        &mut self,
        cx: &mut dyn ServiceContext,
        call: ServedCall<'_>,
        request: &SupervisionRequest,
        by: &Arc<str>,
    ) -> Result<Option<RoomCall>, Obstacle> {
        check_requester(cx, call, &request.by)?;
        if let SupervisionAction::Invite { to, mode } = &request.action {
            return self.invite(cx, call, request, to, *mode).map(Some);
        }
        let watch = self.watches.get_mut(&call.id()).filter(|watch| {
            matches!(watch.stage, ThirdPartyStage::Ringing | ThirdPartyStage::Connected)
                && may_change(inviter_of(&request.by), watch.third_party.inviter)
        });
        let watch = watch.ok_or(SupervisionRefusal::NoThirdParty)?;
        match request.action {
            SupervisionAction::SetMode(mode) => set_mode(cx, call, watch, request.side, mode, by)?,
            SupervisionAction::Dismiss | SupervisionAction::Invite { .. } => watch.dismiss(by),
        }
        cx.revisit(call.id());
        cx.revisit(watch.own.id());
        Ok(None)
    }

    fn invite(
        &self,
        cx: &dyn ServiceContext,
        call: ServedCall<'_>,
        request: &SupervisionRequest,
        to: &str,
        mode: SupervisionMode,
    ) -> Result<RoomCall, Obstacle> {
        let policy = cx.config().calls.supervision.as_ref().ok_or(SupervisionRefusal::Disabled)?;
        let inviter = inviter_of(&request.by);
        let coached = match &request.by {
            Requester::Supervisor { user, of } => Some(supervised_side(cx, call, user, of)?),
            Requester::Bot(side) => Some(*side),
            Requester::Application(_) | Requester::Tenant(_) => {
                request.side.or_else(|| agent_side(call))
            }
        };
        if coached.is_none() && mode == SupervisionMode::Whisper {
            return Err(SupervisionRefusal::NoSide.into());
        }
        let side = coached.unwrap_or(Side::B);
        check_call(cx, call)?;
        if self.watches.contains_key(&call.id()) {
            return Err(SupervisionRefusal::Occupied.into());
        }
        let (party, is_user) = address_of(cx, call, side, to).ok_or(Obstacle::Target)?;
        // In a call between two tenants, a user joins only the side of its own.
        let host = call.leg(side).and_then(|leg| leg.user()).map(UserId::domain);
        if !Rights::shares_tenant(cx, &party, host.into_iter())
            || !Rights::shares_tenant(cx, &party, domains_in(call))
        {
            return Err(SupervisionRefusal::OtherTenant.into());
        }
        // A user's own phones cost the call's parties nothing. A bot reaches only those whom its routes allow.
        let owner = match inviter {
            Inviter::Supervisor => RoomCallOwner::Callee,
            Inviter::Operator | Inviter::Tenant if is_user => RoomCallOwner::Callee,
            Inviter::Operator | Inviter::Tenant | Inviter::Bot => RoomCallOwner::Side,
        };
        if coached.is_none() && matches!(owner, RoomCallOwner::Side) {
            return Err(SupervisionRefusal::NoSide.into());
        }
        // Without a tag, a later whisper must name its side.
        let coached = coached.and_then(|side| call.leg(side));
        let coached_tag = coached.map(|leg| leg.dialog().local_tag.clone()).unwrap_or_default();
        Ok(RoomCall {
            to: party.clone(),
            side,
            owner,
            label: LABEL,
            ring: policy.ring,
            delay: if inviter == Inviter::Supervisor { CALL_BACK_DELAY } else { Duration::ZERO },
            third_party: ThirdParty { call: call.id(), party, mode, coached_tag, inviter },
        })
    }
}

fn set_mode(
    cx: &dyn ServiceContext,
    call: ServedCall<'_>,
    watch: &mut Watch,
    side: Option<Side>,
    mode: SupervisionMode,
    by: &Arc<str>,
) -> Result<(), SupervisionRefusal> {
    let coached = side.or_else(|| watch.coached_side(call)).or_else(|| agent_side(call));
    if watch.third_party.inviter == Inviter::Supervisor {
        let rights = Rights::of(cx, call, &watch.third_party.party);
        let rights = rights.ok_or(SupervisionRefusal::NoRight)?;
        let is_covered = coached.is_some_and(|side| rights.covers(side));
        if mode > rights.highest_mode || (mode == SupervisionMode::Whisper && !is_covered) {
            return Err(SupervisionRefusal::NoRight);
        }
    }
    match coached.and_then(|side| call.leg(side)) {
        Some(leg) => watch.third_party.coached_tag = leg.dialog().local_tag.clone(),
        None if mode == SupervisionMode::Whisper => return Err(SupervisionRefusal::NoSide),
        None => {}
    }
    watch.set_mode(mode, by);
    Ok(())
}

fn inviter_of(requester: &Requester) -> Inviter {
    match requester {
        Requester::Application(_) => Inviter::Operator,
        Requester::Tenant(_) => Inviter::Tenant,
        Requester::Supervisor { .. } => Inviter::Supervisor,
        Requester::Bot(_) => Inviter::Bot,
    }
}

/// Whether a requester may change or dismiss a third party. Otherwise a bot could open the microphone of the
/// operator who listens to it.
fn may_change(requester: Inviter, inviter: Inviter) -> bool {
    match requester {
        Inviter::Operator => true,
        Inviter::Tenant => inviter != Inviter::Operator,
        Inviter::Supervisor | Inviter::Bot => inviter == requester,
    }
}

/// The name of a requester in the CDR and the audit log.
fn name_of(call: ServedCall<'_>, requester: &Requester) -> Arc<str> {
    match requester {
        Requester::Application(name) | Requester::Tenant(name) => name.clone(),
        Requester::Supervisor { user, .. } => user.aor().into(),
        Requester::Bot(side) => {
            format!("bot {}", call.leg(*side).map_or("", |leg| &leg.trunk().name)).into()
        }
    }
}

fn check_requester(
    cx: &dyn ServiceContext,
    call: ServedCall<'_>,
    requester: &Requester,
) -> Result<(), Obstacle> {
    let policy = cx.config().calls.supervision.as_ref().ok_or(SupervisionRefusal::Disabled)?;
    if let Requester::Bot(side) = requester {
        let trunk = &call.leg(*side).ok_or(Obstacle::NotUp)?.trunk().name;
        if !policy.bots.iter().any(|bot| **bot == **trunk) {
            return Err(SupervisionRefusal::NoRight.into());
        }
    }
    if call.progress() != Progress::Up {
        return Err(Obstacle::NotUp);
    }
    // Another node may have the call, and would not learn of the change.
    if cx.lacks_majority() {
        return Err(Obstacle::NoMajority);
    }
    Ok(())
}

/// Whether the call can take a third party.
fn check_call(cx: &dyn ServiceContext, call: ServedCall<'_>) -> Result<(), Obstacle> {
    let mut legs = Side::BOTH.into_iter().filter_map(|side| call.leg(side));
    if legs.any(|leg| leg.trunk().is_waiting_room()) {
        return Err(SupervisionRefusal::NoConversation.into());
    }
    if !Side::BOTH.into_iter().all(|side| call.is_present(side)) {
        return Err(Obstacle::Busy);
    }
    // An unanswered call could not follow the watched one to its next node.
    if cx.is_moving(call.address_group()) {
        return Err(Obstacle::Busy);
    }
    if !cx.has_room_for_mixing() {
        return Err(SupervisionRefusal::Full.into());
    }
    if cx.is_emergency(call) {
        return Err(SupervisionRefusal::Emergency.into());
    }
    call.check_audio()
}

/// The side of the user that a supervisor has named, if the supervisor's rights cover it.
fn supervised_side(
    cx: &dyn ServiceContext,
    call: ServedCall<'_>,
    supervisor: &UserId,
    named: &UserId,
) -> Result<Side, SupervisionRefusal> {
    let rights = Rights::of(cx, call, supervisor.aor()).ok_or(SupervisionRefusal::NoRight)?;
    let registrar = cx.config().registrar.as_ref().ok_or(SupervisionRefusal::NoRight)?;
    let is_named = |side: &Side| {
        let user = call.leg(*side).and_then(|leg| leg.user());
        rights.covers(*side) && user.is_some_and(|it| registrar.main_address(it) == named.aor())
    };
    Side::BOTH.into_iter().find(is_named).ok_or(SupervisionRefusal::NoRight)
}

/// The side of the call's only agent, or else of its only user or bot. A whisper is never sent by a guess.
fn agent_side(call: ServedCall<'_>) -> Option<Side> {
    let only = |fits: &dyn Fn(Side) -> bool| match Side::BOTH.map(fits) {
        [true, false] => Some(Side::A),
        [false, true] => Some(Side::B),
        [true, true] | [false, false] => None,
    };
    let is_inside =
        |side| call.leg(side).is_some_and(|leg| leg.user().is_some() || leg.trunk().is_bot());
    only(&|side| call.queue_of_agent(side).is_some()).or_else(|| only(&is_inside))
}

/// The address that `to` means in this call, and whether it is that of a known user. A name without a domain is
/// looked up in the domain of the user on `side`, or else of the other side's.
fn address_of(
    cx: &dyn ServiceContext,
    call: ServedCall<'_>,
    side: Side,
    to: &str,
) -> Option<(Arc<str>, bool)> {
    if !UserSettings::is_target(to) {
        return None;
    }
    let (Some(config), Some(registrar)) = (&cx.config().registrar, cx.registrar()) else {
        return Some((to.into(), false));
    };
    let user = [side, side.other()].into_iter().find_map(|side| call.leg(side)?.user());
    let qualified = match user {
        Some(user) if !to.contains('@') => format!("{to}@{}", user.domain()),
        Some(_) | None => config.policy.qualify(&config.users, to).unwrap_or_else(|_| to.into()),
    };
    let (name, host) = qualified.rsplit_once('@').unwrap_or((&qualified, ""));
    let aor = registrar.aor(name, host);
    let aor = config.users.main_address(config.users.resolve(&aor));
    Some(if config.users.has(aor) { (aor.into(), true) } else { (to.into(), false) })
}

/// The sender of an INVITE with the feature code, and the user that it names.
fn read_code(cx: &dyn ServiceContext, invite: IncomingInvite<'_>) -> Option<(UserId, UserId)> {
    let code = cx.config().calls.supervision.as_ref()?.code.as_deref()?;
    let dialled = invite.message().request_uri().ok()?.user_decoded();
    let name = dialled.strip_suffix('#').unwrap_or(&dialled).strip_prefix(code)?;
    if invite.is_emergency() || name.contains('@') || !UserSettings::is_target(name) {
        return None;
    }
    let sender = cx.sender_of(invite)?;
    let config = cx.config().registrar.as_ref()?;
    let named = cx.registrar()?.aor(name, sender.domain());
    let named = config.users.main_address(config.users.resolve(&named));
    Some((UserId::new(config.main_address(&sender)), UserId::new(named)))
}

fn is_supervisor(cx: &dyn ServiceContext, user: &UserId) -> bool {
    let policy = cx.config().calls.supervision.as_ref();
    policy.is_some_and(|policy| policy.supervisors.contains_key(user.aor()))
}

/// Lets the feature code search the cluster for the named user's call. The shard of that call checks the rights.
pub(crate) fn query_of_code(
    cx: &dyn ServiceContext,
    invite: IncomingInvite<'_>,
) -> Option<Result<PickupQuery, Rejection>> {
    let (picker, named) = read_code(cx, invite)?;
    if !is_supervisor(cx, &picker) {
        return Some(Err(Rejection(403, "")));
    }
    let domain = Some(picker.domain().into());
    Some(Ok(PickupQuery { picker, domain, target: PickupTarget::Supervised(named) }))
}

/// Audits the feature code of a user that is not a supervisor.
pub(crate) fn audit_refused_code(cx: &mut dyn ServiceContext, invite: IncomingInvite<'_>) {
    let Some((user, named)) = read_code(cx, invite) else { return };
    if is_supervisor(cx, &user) {
        return;
    }
    let entry = SupervisionEntry {
        at_ms: cx.unix_ms(),
        step: SupervisionStep::Refused,
        party: user.aor().into(),
        by: user.aor().into(),
        reason: Some(format!("the user asked for {named}, but is not a supervisor").into()),
    };
    cx.raise(Event::Supervision { call: None, entry: Box::new(entry) });
}
