//! BLF: after each step of a call, the shards of its parties get the changes.

use std::sync::Arc;

use crate::b2bua::call::{Call, Leg, Phase, Setup};
use crate::b2bua::env::{BlfState, Cx, UserCalls};
use crate::b2bua::wire;
use crate::call_id::CallId;
use crate::media::Side;
use crate::presence::{CallPhase, PresenceUpdate, UserCall};
use crate::sip::value::FromValue;
use crate::sip::{NameAddr, UriRef};
use crate::user_id::UserId;

impl Call {
    /// Reports changes of the call to the shards of its users.
    pub(crate) fn update_blf(&self, cx: &mut Cx<'_>) {
        if cx.env.presence.is_none() {
            return;
        }
        let id = self.key.id;
        let mark = mark(self);
        let known = cx.env.served.blf.get(&id);
        if known.map_or(0, |blf| blf.mark) == mark {
            return;
        }
        let mut blf = cx.env.served.blf.remove(&id).unwrap_or_default();
        let now = match &self.phase {
            Phase::Setup(setup) => match &setup.committing {
                Some(committing) => connected(cx, self, &committing.b, &blf),
                None => ringing(cx, self, setup, &mut blf),
            },
            Phase::Up(up) => connected(cx, self, &up.b, &blf),
            Phase::Ending(_) => UserCalls::new(),
        };
        send_update(cx, std::mem::take(&mut blf.reported), &now);
        if !matches!(self.phase, Phase::Ending(_)) {
            blf.mark = mark;
            blf.reported = now;
            cx.env.served.blf.insert(id, blf);
        }
    }

    /// Reports that the call has ended or left this node.
    pub(crate) fn clear_blf(&self, cx: &mut Cx<'_>) {
        if let Some(blf) = cx.env.served.blf.remove(&self.key.id) {
            send_update(cx, blf.reported, &[]);
        }
    }
}

fn send_update(cx: &mut Cx<'_>, before: UserCalls, now: &[(Arc<str>, UserCall)]) {
    for said in now.iter().filter(|said| !before.contains(said)) {
        let (aor, call) = said.clone();
        super::send_update(
            cx,
            &aor,
            PresenceUpdate::Call { id: call.id.clone(), call: Some(Box::new(call)) },
        );
    }
    for (aor, gone) in before {
        if !now.iter().any(|(user, call)| *user == aor && call.id == gone.id) {
            super::send_update(cx, &aor, PresenceUpdate::Call { id: gone.id, call: None });
        }
    }
}

/// A number that changes with the phase of a call, its early dialogs and its legs; 0 once it is over.
fn mark(call: &Call) -> u64 {
    // Clones of a shared string have the same address, so comparing addresses suffices.
    let of = |text: &Arc<str>| text.as_ptr() as usize as u64;
    let a = of(&call.a.dialog.call_id);
    let up = |b: &Leg| a.rotate_left(7) ^ of(&b.dialog.call_id) ^ 2;
    match &call.phase {
        Phase::Setup(setup) if let Some(committing) = &setup.committing => up(&committing.b),
        Phase::Setup(setup) => {
            let attempts = setup.trying.iter().flat_map(|trying| &trying.attempts);
            let legs = attempts.flat_map(|attempt| {
                let forks = attempt.forks.iter().map(|fork| of(&fork.a_tag));
                attempt.leg.iter().map(|leg| of(&leg.dialog.call_id)).chain(forks)
            });
            legs.fold(a ^ 1, |mark, leg| mark.rotate_left(7) ^ leg)
        }
        Phase::Up(established) => up(&established.b),
        Phase::Ending(_) => 0,
    }
}

/// The calls of the parties while nobody has answered.
fn ringing(cx: &mut Cx<'_>, call: &Call, setup: &Setup, blf: &mut BlfState) -> UserCalls {
    let mut now = UserCalls::new();
    let attempts = setup.trying.iter().flat_map(|trying| &trying.attempts);
    let mut rings = None;
    for attempt in attempts {
        let Some(leg) = &attempt.leg else { continue };
        let call_id = &leg.dialog.call_id;
        let known = blf.called.iter().find(|(leg, _)| leg == call_id).map(|(_, aor)| aor.clone());
        let aor = known.or_else(|| {
            let found = match &leg.user {
                Some(user) => user.into(),
                // A speed dial may stand for a number elsewhere.
                None => aor_in(cx, call, setup.invite.request_uri_str(), None)?,
            };
            blf.called.push((call_id.clone(), Arc::clone(&found)));
            Some(found)
        });
        let Some(fork) = attempt.forks.first() else { continue };
        rings.get_or_insert(&fork.a_tag);
        // Several phones of a user ring for the same call.
        if let Some(aor) = aor.filter(|aor| !now.iter().any(|(user, _)| user == aor)) {
            now.push((aor, seen_from(call.key.id, Side::B, &fork.leg, CallPhase::Early)));
        }
    }
    if let Some(aor) = caller(cx, call) {
        let phase = if rings.is_some() { CallPhase::Early } else { CallPhase::Trying };
        let mut seen = seen_from(call.key.id, Side::A, &call.a, phase);
        if let Some(tag) = rings {
            seen.remote_tag = (**tag).into();
        }
        now.push((aor, seen));
    }
    hide(cx, now)
}

/// The calls of the parties of a call that is up.
fn connected(cx: &Cx<'_>, call: &Call, b: &Leg, blf: &BlfState) -> UserCalls {
    let mut now = UserCalls::new();
    let known = blf.called.iter().find(|(leg, _)| *leg == b.dialog.call_id);
    let called = match (&b.user, known) {
        (Some(user), _) => Some(user.into()),
        (None, Some((_, aor))) => Some(aor.clone()),
        // The call has come from another node.
        (None, None) => {
            let number = Some(&*call.facts.billing.number).filter(|number| !number.is_empty());
            aor_in(cx, call, &b.dialog.remote, number)
        }
    };
    if let Some(aor) = called {
        now.push((aor, seen_from(call.key.id, Side::B, b, CallPhase::Confirmed)));
    }
    if let Some(aor) = caller(cx, call) {
        now.push((aor, seen_from(call.key.id, Side::A, &call.a, CallPhase::Confirmed)));
    }
    hide(cx, now)
}

/// The address of record of the caller, if it is a user.
fn caller(cx: &Cx<'_>, call: &Call) -> Option<Arc<str>> {
    let user = call.a.user.as_ref()?.aor();
    let users = cx.env.config.registrar.as_ref().map(|c| &c.users);
    Some(users.map_or(user, |users| users.resolve(user)).into())
}

/// The address of record of a party that is called through a trunk, in the tenant that pays for the
/// call. `number` replaces the user part of `name`.
fn aor_in(cx: &Cx<'_>, call: &Call, name: &str, number: Option<&str>) -> Option<Arc<str>> {
    let registrar = cx.env.registrar.as_ref()?;
    let uri = UriRef::parse(wire::uri_of(name)).ok()?;
    let own = uri.user_decoded();
    let user = Some(number.unwrap_or(&own)).filter(|user| !user.is_empty())?;
    let payer = call.facts.billing.user.as_deref().map(UserId::new);
    let tenant = payer.as_ref().and_then(|payer| registrar.policy().tenant_of(Some(payer)));
    registrar.in_tenant(tenant, user, &uri).ok().map(|(aor, _)| aor.into())
}

/// A call as the phone at the far end of a leg knows it.
fn seen_from(id: CallId, side: Side, leg: &Leg, phase: CallPhase) -> UserCall {
    let initiator = side == Side::A;
    // On leg A, our name is that of the called party; on leg B, that of the caller.
    let party = NameAddr::from_value(&leg.dialog.local).ok();
    let side = if initiator { 'a' } else { 'b' };
    UserCall {
        id: format!("{:016x}{side}", id.0).into(),
        phase,
        initiator,
        call_id: (*leg.dialog.call_id).into(),
        local_tag: (*leg.dialog.remote_tag).into(),
        remote_tag: (*leg.dialog.local_tag).into(),
        party_name: party.map_or_else(String::new, |p| p.display_name().into_owned()).into(),
        party: party.map_or("", |p| p.uri_str).into(),
    }
}

/// Leaves out the other parties where the configuration says so.
fn hide(cx: &Cx<'_>, mut calls: UserCalls) -> UserCalls {
    if cx.env.presence.as_ref().is_some_and(|p| !p.policy().show_parties) {
        for (_, call) in &mut calls {
            (call.party_name, call.party) = Default::default();
        }
    }
    calls
}
