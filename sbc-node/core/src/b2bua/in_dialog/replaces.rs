//! Replaces (RFC 3891): translates dialog identifiers that one leg knows into those
//! that the other knows.

use crate::b2bua::call::{Leg, Phase, Trying};
use crate::b2bua::calls::Calls;
use crate::b2bua::env::Cx;
use crate::b2bua::refer_to::named;
use crate::contract::DialogName;
pub(crate) use crate::contract::Replaced;
use crate::media::Side;
use crate::sip::Message;
use crate::transaction::ServerId;
use crate::user_id::UserId;

/// The dialog with a leg's peer as that peer names it. `to-tag` is the tag of the peer, which
/// receives the INVITE with Replaces.
fn named_for_peer(leg: &Leg, early_only: bool) -> DialogName {
    DialogName {
        call_id: leg.dialog.call_id.to_string(),
        to_tag: leg.dialog.remote_tag.to_string(),
        from_tag: leg.dialog.local_tag.to_string(),
        early_only,
    }
}

impl Calls {
    /// The dialog named by the Replaces of an INVITE, or by the Refer-To of a REFER.
    pub(crate) fn names_dialog(cx: &Cx<'_>, message: &Message) -> Option<DialogName> {
        named(cx, message).ok().flatten()
    }

    /// The call of this shard with the dialog that a peer names. Either of the two tags
    /// may be ours.
    pub(crate) fn find_dialog(&self, cx: &Cx<'_>, name: &DialogName) -> Option<Replaced> {
        self.find_answered(cx, name).or_else(|| self.find_ringing(cx, name))
    }

    /// The caller's dialog of a call that rings at a phone. `name` is the phone's dialog, as BLF
    /// shows it for call pickup.
    fn find_ringing(&self, cx: &Cx<'_>, name: &DialogName) -> Option<Replaced> {
        let tags = [(&*name.to_tag, &*name.from_tag), (&*name.from_tag, &*name.to_tag)];
        let (call, fork) = tags.into_iter().find_map(|(ours, theirs)| {
            let dialog = cx.env.tags.get(ours).filter(|dialog| dialog.side == Side::B)?;
            let call = self.get(dialog.call)?;
            let Phase::Setup(setup) = &call.phase else { return None };
            let mut forks = setup.trying.iter().flat_map(Trying::forks);
            let fork = forks.find(|fork| fork.leg.dialog.is(&name.call_id, theirs))?;
            Some((call, fork))
        })?;
        let caller = DialogName {
            from_tag: fork.a_tag.to_string(),
            ..named_for_peer(&call.a, name.early_only)
        };
        let far = Some((call.a.trunk.config.name.clone(), caller));
        let users = call.a.user.iter().chain(&fork.leg.user).cloned().collect();
        Some(Replaced { near: None, far, users })
    }

    fn find_answered(&self, cx: &Cx<'_>, name: &DialogName) -> Option<Replaced> {
        let by_tag = |ours: &str, theirs: &str| {
            let dialog = cx.env.tags.get(ours)?;
            let call = self.get(dialog.call)?;
            let leg = call.leg(dialog.side)?;
            leg.dialog.is(&name.call_id, theirs).then_some((call, dialog.side))
        };
        let found = by_tag(&name.to_tag, &name.from_tag);
        let (call, side) = found.or_else(|| by_tag(&name.from_tag, &name.to_tag))?;
        if matches!(call.phase, Phase::Ending(_)) {
            return None;
        }
        let of = |side: Side| {
            let leg = call.leg(side)?;
            Some((leg.trunk.config.name.clone(), named_for_peer(leg, name.early_only)))
        };
        let users = Side::BOTH.into_iter().filter_map(|side| call.leg(side)?.user.clone());
        // A call between two trunks belongs to the user that has forwarded it.
        let users = users.chain(call.facts.billing.user.as_deref().map(UserId::new)).collect();
        Some(Replaced { near: of(side), far: of(side.other()), users })
    }

    /// Finds the dialog that a request refers to, on any shard or node. Other shards and nodes were
    /// queried earlier, and their answer is kept for this request.
    fn find_anywhere(&self, cx: &Cx<'_>, server: ServerId, name: &DialogName) -> Option<Replaced> {
        self.find_dialog(cx, name).or_else(|| cx.env.lookups.dialogs.answer(cx.now, server))
    }

    /// Looks up the Replaces of a new INVITE. It is translated later, when the target is known.
    /// `Err` if we have no such dialog (RFC 3891 §3: 481).
    pub(crate) fn check_replaces(
        &self,
        cx: &Cx<'_>,
        server: ServerId,
        message: &Message,
    ) -> Result<Option<Replaced>, ()> {
        let Some(name) = named(cx, message)? else { return Ok(None) };
        self.find_anywhere(cx, server, &name).map(Some).ok_or(())
    }

    /// Looks up the Replaces in a Refer-To. The referrer gives its own dialog, but the new call
    /// must replace the other leg of that call. So `near` and `far` are swapped.
    pub(crate) fn map_refer(
        &self,
        cx: &Cx<'_>,
        server: ServerId,
        name: &DialogName,
    ) -> Option<Replaced> {
        let Replaced { near, far, users } = self.find_anywhere(cx, server, name)?;
        Some(Replaced { near: Some(far?), far: near, users })
    }
}
