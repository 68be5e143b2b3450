//! Replaces (RFC 3891): translates dialog identifiers that one leg knows into those
//! that the other knows.

use crate::call::{Fork, Leg, Phase};
use crate::contract::{CalledNumber, DialogName, Replaced, RingingCall};
use crate::env::Cx;
use crate::media::Side;
use crate::transaction::ServerId;
use crate::user_id::UserId;
use crate::view::CallViews;

/// The dialog with a leg's peer as that peer names it. `to-tag` is the tag of the peer, which
/// receives the INVITE with Replaces.
pub(super) fn named_for_peer(leg: &Leg, early_only: bool) -> DialogName {
    DialogName {
        call_id: leg.dialog.call_id.to_string(),
        to_tag: leg.dialog.remote_tag.to_string(),
        from_tag: leg.dialog.local_tag.to_string(),
        early_only,
    }
}

/// The call of this shard with the dialog that a peer names. Either of the two tags
/// may be ours.
pub(crate) fn find_dialog(
    calls: &impl CallViews,
    cx: &Cx<'_>,
    name: &DialogName,
) -> Option<Replaced> {
    find_answered(calls, cx, name).or_else(|| find_ringing(calls, cx, name))
}

/// The caller's dialog of a call that rings at a phone. `name` is the phone's dialog, as BLF
/// shows it for call pickup.
fn find_ringing(calls: &impl CallViews, cx: &Cx<'_>, name: &DialogName) -> Option<Replaced> {
    let tags = [(&*name.to_tag, &*name.from_tag), (&*name.from_tag, &*name.to_tag)];
    let (call, fork) = tags.into_iter().find_map(|(ours, theirs)| {
        let dialog = cx.env.dialogs.find(ours).filter(|dialog| dialog.side == Side::B)?;
        let call = calls.get(dialog.call)?;
        let Phase::Setup(setup) = call.phase else { return None };
        let fork = setup.forks().find(|fork| fork.leg.dialog.is(&name.call_id, theirs))?;
        Some((call, fork))
    })?;
    let caller =
        DialogName { from_tag: fork.a_tag.to_string(), ..named_for_peer(call.a, name.early_only) };
    let far = Some((call.a.trunk.config.name.clone(), caller));
    // A call that rings at a phone belongs to that phone's tenant alone.
    let users = fork.leg.user.iter().chain(&call.a.user).take(1).cloned().collect();
    Some(Replaced { far, users, ..Replaced::default() })
}

fn find_answered(calls: &impl CallViews, cx: &Cx<'_>, name: &DialogName) -> Option<Replaced> {
    let by_tag = |ours: &str, theirs: &str| {
        let dialog = cx.env.dialogs.find(ours)?;
        let call = calls.get(dialog.call)?;
        let leg = call.leg(dialog.side)?;
        leg.dialog.is(&name.call_id, theirs).then_some((call, dialog))
    };
    let found = by_tag(&name.to_tag, &name.from_tag);
    let (call, dialog) = found.or_else(|| by_tag(&name.from_tag, &name.to_tag))?;
    let side = dialog.side;
    let ringing = match call.phase {
        Phase::Ending(_) => return None,
        Phase::Setup(setup) if setup.committing().is_none() => {
            let fork = setup.fork(dialog.fork).filter(|fork| !fork.leg.trunk.config.users);
            let server = fork.map(|Fork { leg, .. }| {
                (leg.trunk.config.name.clone(), named_for_peer(leg, name.early_only))
            });
            Some(RingingCall { dialled: setup.named.request_uri_str().into(), server })
        }
        Phase::Setup(_) | Phase::Up(_) => None,
    };
    let of = |side: Side| {
        let leg = call.leg(side)?;
        Some((leg.trunk.config.name.clone(), named_for_peer(leg, name.early_only)))
    };
    let users = Side::BOTH.into_iter().filter_map(|side| call.leg(side)?.user.clone());
    // A call between two trunks belongs to the user that has forwarded it.
    let users = users.chain(call.facts.billing().user.as_deref().map(UserId::new)).collect();
    let partner = call.leg(side).map(|leg| leg.dialog.local.clone());
    let shard = Some(cx.env.node.shard());
    let (near, far) = (of(side), of(side.other()));
    let offer = call.facts.billing().offer();
    let called = (side == Side::A)
        .then(|| Box::new(CalledNumber::new(call.facts.dialled(), call.facts.billing())));
    Some(Replaced {
        near,
        far,
        partner,
        users,
        ringing,
        shard,
        offer,
        called,
        ..Replaced::default()
    })
}

/// Finds the dialog that a request refers to, on any shard or node. Other shards and nodes were
/// queried earlier, and their answer is kept for this request.
pub(crate) fn find_anywhere(
    calls: &impl CallViews,
    cx: &Cx<'_>,
    server: ServerId,
    name: &DialogName,
) -> Option<Replaced> {
    find_dialog(calls, cx, name).or_else(|| cx.env.waiters.dialogs.answer(cx.now, server))
}
