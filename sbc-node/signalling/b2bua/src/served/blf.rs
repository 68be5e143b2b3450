//! BLF: after each step of a call, the shards of its parties get the changes.

use std::hash::{BuildHasher, Hash, Hasher};
use std::sync::Arc;

use crate::call::Leg;
use crate::call_id::CallId;
use crate::env::{BlfState, Cx, UserCalls};
use crate::media::Side;
use crate::message::wire;
use crate::presence::{CallPhase, PresenceUpdate, UserCall};
use crate::registrar::dialled_name;
use crate::sip::value::FromValue;
use crate::sip::{NameAddr, UriRef};
use crate::user_id::UserId;
use crate::view::{CallView, Invitation, Progress};

/// Reports changes of a call to the shards of its users. Runs after every event.
pub(crate) fn update(cx: &mut Cx<'_>, call: CallView<'_>, hasher: &impl BuildHasher) {
    if cx.users.presence.is_none() {
        return;
    }
    let id = call.key.id;
    if call.progress() == Progress::Ending {
        if let Some(blf) = cx.users.blf.remove(&id) {
            send_update(cx, blf.reported, &[]);
        }
        return;
    }
    let mark = mark(call, hasher.build_hasher());
    if cx.users.blf.get(&id).is_some_and(|blf| blf.mark == mark) {
        return;
    }
    let mut blf = cx.users.blf.remove(&id).unwrap_or_default();
    let now = match call.leg(Side::B) {
        Some(b) => connected(cx, call, b, &blf),
        None => ringing(cx, call, &mut blf),
    };
    send_update(cx, std::mem::take(&mut blf.reported), &now);
    blf.mark = mark;
    blf.reported = now;
    cx.users.blf.insert(id, blf);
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

/// A digest of the dialogs of a call.
fn mark(call: CallView<'_>, mut hasher: impl Hasher) -> u64 {
    Side::BOTH.map(|side| call.leg(side).map(|leg| &leg.dialog.call_id)).hash(&mut hasher);
    for Invitation { leg, early } in call.invitations() {
        (&leg.dialog.call_id, early.map(|(fork, tag)| (&fork.dialog.remote_tag, tag)))
            .hash(&mut hasher);
    }
    hasher.finish()
}

/// The calls of the parties while nobody has answered.
fn ringing(cx: &mut Cx<'_>, call: CallView<'_>, blf: &mut BlfState) -> UserCalls {
    let mut now = UserCalls::new();
    let mut rings = None;
    let mut group = call.ring_group();
    for Invitation { leg, early } in call.invitations() {
        let call_id = &leg.dialog.call_id;
        let known = blf.called.iter().find(|(leg, _)| leg == call_id).map(|(_, aor)| aor.clone());
        let aor = known.or_else(|| {
            let found = match &leg.user {
                Some(user) => user.into(),
                // A speed dial may stand for a number elsewhere.
                None => aor_in(cx, call, call.request_uri()?, None)?,
            };
            blf.called.push((call_id.clone(), Arc::clone(&found)));
            Some(found)
        });
        let Some((fork, tag)) = early else { continue };
        rings.get_or_insert(tag);
        // The BLF of a ring group shows the first phone that rings, so that its key picks the call up.
        if let Some(group) = group.take() {
            now.push((group.into(), seen_from(call.key.id, Side::B, fork, CallPhase::Early)));
        }
        // Several phones of a user ring for the same call.
        if let Some(aor) = aor.filter(|aor| !now.iter().any(|(user, _)| user == aor)) {
            now.push((aor, seen_from(call.key.id, Side::B, fork, CallPhase::Early)));
        }
    }
    if let Some(aor) = caller(cx, call) {
        let phase = if rings.is_some() { CallPhase::Early } else { CallPhase::Trying };
        let mut seen = seen_from(call.key.id, Side::A, call.a, phase);
        if let Some(tag) = rings {
            seen.remote_tag = (**tag).into();
        }
        now.push((aor, seen));
    }
    hide(cx, now)
}

/// The calls of the parties of a call that is up.
fn connected(cx: &Cx<'_>, call: CallView<'_>, b: &Leg, blf: &BlfState) -> UserCalls {
    let mut now = UserCalls::new();
    let known = blf.called.iter().find(|(leg, _)| *leg == b.dialog.call_id);
    let called = match (&b.user, known) {
        (Some(user), _) => Some(user.into()),
        (None, Some((_, aor))) => Some(aor.clone()),
        // The call has come from another node.
        (None, None) => {
            let number = Some(&*call.facts.billing().number).filter(|number| !number.is_empty());
            aor_in(cx, call, &b.dialog.remote, number)
        }
    };
    if let Some(aor) = called {
        now.push((aor, seen_from(call.key.id, Side::B, b, CallPhase::Confirmed)));
    }
    if let Some(aor) = caller(cx, call) {
        now.push((aor, seen_from(call.key.id, Side::A, call.a, CallPhase::Confirmed)));
    }
    hide(cx, now)
}

/// The address of record of the caller, if it is a user.
fn caller(cx: &Cx<'_>, call: CallView<'_>) -> Option<Arc<str>> {
    let user = call.a.user.as_ref()?.aor();
    let users = cx.env.config.registrar.as_ref().map(|c| &c.users);
    Some(users.map_or(user, |users| users.resolve(user)).into())
}

/// The address of record of a party that is called through a trunk, in the tenant that pays for the
/// call. `number` replaces the user part of `name`.
fn aor_in(cx: &Cx<'_>, call: CallView<'_>, name: &str, number: Option<&str>) -> Option<Arc<str>> {
    let registrar = cx.users.registrar.as_ref()?;
    let uri = UriRef::parse(wire::uri_of(name)).ok()?;
    let own = dialled_name(&uri);
    let user = Some(number.unwrap_or(&own)).filter(|user| !user.is_empty())?;
    let payer = call.facts.billing().user.as_deref().map(UserId::new);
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
    if cx.users.presence.as_ref().is_some_and(|p| !p.policy().show_parties) {
        for (_, call) in &mut calls {
            (call.party_name, call.party) = Default::default();
        }
    }
    calls
}
