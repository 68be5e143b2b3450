//! REFER inside a dialog (RFC 3515). Values that name one side are rewritten for the other:
//! Refer-To gets our address, Referred-By our host, Replaces the other side's identifiers, and
//! `refer;id=` the CSeq of the other leg. Of a `message/sipfrag` body only the first line crosses.

use crate::call::{
    DialogRef, Established, Initiation, Leg, PendingRequest, Referral, RelayedRefer, Step, Taker,
    TransferTarget, allows,
};
use crate::contract::{CalledNumber, Replaced};
use crate::env::Cx;
use crate::inbound::originator::Originator;
use crate::inbound::tenancy;
use crate::media::Side;
use crate::message::dialect::names_nobody;
use crate::message::hide::{self, Crossing};
use crate::message::identity::is_nobody;
use crate::message::refer_to;
use crate::message::refer_to::{escape, named, referred_by};
use crate::parts::Bridge;
use crate::registrar::is_public_number;
use crate::routing::{Transfers, Trunk};
use crate::setup::clearance::{barring, names_emergency};
use crate::setup::pickup::slot_of;
use crate::setup::redirect::is_ours;
use crate::sip::value::FromValue;
use crate::sip::{HeaderName, Message, Method, NameAddr, UriRef};
use crate::transaction::ServerId;
use crate::view::{CallView, CallViews};
use crate::waiting::replaces::find_anywhere;

/// REFERs of one call that are remembered for their NOTIFYs.
const REFERS_MAX: usize = 8;

impl Established {
    /// The other side has accepted a `request` of the side `by`. If that is a REFER for a call that
    /// rings, the call ends now.
    pub(super) fn request_accepted(&mut self, cx: &mut Cx<'_>, by: Side, request: &Message) {
        let seq = request.cseq().map_or(0, |c| c.number);
        let refer = self.refers.iter_mut().find(|refer| refer.by == by && refer.theirs == seq);
        if let Some(caller) = refer.and_then(|refer| refer.withdraws.take()) {
            cx.env.transfers.push_back(Step::Withdraw(caller));
        }
    }
}

impl Referral {
    /// Looks up the dialog that the Refer-To of a REFER names.
    pub fn of(
        calls: &impl CallViews,
        cx: &Cx<'_>,
        server: ServerId,
        message: &Message,
    ) -> Referral {
        let found = match named(cx, message) {
            Ok(None) => return Referral::Blind,
            Ok(Some(name)) => find_anywhere(calls, cx, server, &name),
            Err(()) => None,
        };
        match found {
            // The referrer gives its own dialog, but the new call must replace the other leg.
            Some(mut replaced) if replaced.far.is_some() => {
                std::mem::swap(&mut replaced.near, &mut replaced.far);
                Referral::Attended(Replaced { ringing: None, ..replaced })
            }
            Some(replaced) if replaced.ringing.is_some() => Referral::Ringing(replaced),
            Some(_) | None => Referral::Unknown,
        }
    }

    /// The URI that the new call goes to. Phones put the Contact of the named dialog into Refer-To
    /// (RFC 5589 §7.3). That is ours and names nobody, so the number of that call is taken. `from` is
    /// the referrer's trunk.
    pub(super) fn target<'a>(
        &'a self,
        cx: &Cx<'_>,
        from: &Trunk,
        refer_to: UriRef<'a>,
    ) -> UriRef<'a> {
        let named = match self {
            Referral::Ringing(replaced) => {
                replaced.ringing.as_ref().and_then(|ringing| UriRef::parse(&ringing.dialled).ok())
            }
            Referral::Attended(replaced)
                if names_nobody(refer_to, &from.config) && is_ours(cx, from, refer_to) =>
            {
                let partner =
                    replaced.partner.as_deref().and_then(|name| NameAddr::from_value(name).ok());
                partner.filter(|name| !is_nobody(name)).and_then(|name| name.uri().ok())
            }
            Referral::Attended(_) | Referral::Blind | Referral::Unknown => None,
        };
        named.unwrap_or(refer_to)
    }

    /// Whether the target is a park slot, or a call that waits in a queue. The transferee's own INVITE
    /// would empty the slot, and the waiting room replaces no call.
    fn is_into_waiting_room(&self, cx: &Cx<'_>, by: &Originator, refer_to: UriRef<'_>) -> bool {
        match self {
            Referral::Blind => slot_of(cx, by, refer_to).is_some(),
            Referral::Attended(replaced) => replaced.is_waiting(),
            Referral::Ringing(_) | Referral::Unknown => false,
        }
    }

    /// Whether the target is a ring group or a queue, or a party that one of them has called.
    fn is_to_service(&self, cx: &Cx<'_>, by: &Originator, refer_to: UriRef<'_>) -> bool {
        let is_served = match self {
            Referral::Attended(replaced) => {
                replaced.users.iter().any(|it| cx.is_service_address(it.aor()))
            }
            Referral::Blind | Referral::Ringing(_) | Referral::Unknown => false,
        };
        let target = user_of(cx, by, self.target(cx, by.trunk(), refer_to));
        is_served || target.is_some_and(|target| cx.is_service_address(&target))
    }

    /// Whether the caller that waits in `call` sends this REFER to give its position to the party of its other
    /// call on this node (RFC 5589 §7.2).
    pub(crate) fn leaves_position(&self, call: CallView<'_>) -> bool {
        let Referral::Attended(replaced) = self else { return false };
        let config = &call.a.trunk.config;
        let may_transfer = match config.transfers {
            Transfers::CarryOut => true,
            Transfers::Pass => config.users,
            Transfers::Refuse => false,
        };
        let is_joinable = replaced.shard.is_some() && !replaced.is_waiting();
        call.waiting_room().is_some() && may_transfer && is_joinable
    }

    /// The value of Replaces in a REFER that is passed on to the trunk `to`.
    fn replaces(&self, to: &Trunk) -> Option<String> {
        let (_, dialog) = match self {
            Referral::Blind | Referral::Unknown => return None,
            Referral::Attended(replaced) => replaced.near.as_ref()?,
            // A PBX that has both calls connects them itself, and its phones ring on.
            Referral::Ringing(replaced) => {
                let server = replaced.ringing.as_ref()?.server.as_ref();
                server.filter(|(trunk, _)| trunk == to.name())?
            }
        };
        Some(escape(&dialog.value()))
    }
}

/// Whether a group, a queue, a slot or a transfer by the SBC has brought the parties of a call together.
fn is_handed_on(cx: &Cx<'_>, call: CallView<'_>) -> bool {
    let billing = call.facts.billing();
    let is_by_service = billing.user.as_deref().is_some_and(|user| cx.is_service_address(user));
    billing.transfer_of.is_some() || is_by_service
}

/// The address of the user, group, queue or slot that a URI names, if the party may reach it.
fn user_of(cx: &Cx<'_>, by: &Originator, uri: UriRef<'_>) -> Option<String> {
    let users = &cx.env.config.registrar.as_ref()?.users;
    let registrar = cx.users.registrar.as_ref()?;
    let aor = registrar.user_at(by.scope(cx), &uri)?;
    users.knows(&aor).then(|| users.resolve(&aor).to_owned())
}

/// Whether leg `to` leads to the core registrar of the user on leg `from`, which knows its extensions.
fn is_upstream(cx: &Cx<'_>, from: &Leg, to: &Leg) -> bool {
    let (Some(registrar), Some(user)) = (&cx.users.registrar, &from.user) else { return false };
    let upstream = registrar.policy().upstream_of(user.domain());
    upstream.is_some_and(|upstream| upstream.trunk == *to.trunk.name())
}

/// Whether a Refer-To asks for the CANCEL of the call that an earlier one has asked for (RFC 3515 §2.1).
fn is_cancel(refer_to: UriRef<'_>) -> bool {
    refer_to.params().get("method") == Some("CANCEL")
}

impl Bridge<'_> {
    /// Gives up the transfer of `side`, unless its target has answered. The end of the target's call then
    /// fails the transfer.
    fn cancel_transfer(&mut self, cx: &mut Cx<'_>, side: Side, pending: &PendingRequest) {
        let transfer = self.phase.transfer().filter(|transfer| transfer.by == side);
        let Some(TransferTarget::Called(call)) = transfer.map(|transfer| transfer.target) else {
            return self.answer(cx, side, pending, 403, &[]);
        };
        cx.env.transfers.push_back(Step::Abandoned { call: Taker::Target(call) });
        self.answer(cx, side, pending, 202, &[]);
    }

    /// Whether the REFER that `by` has sent on `side` connects somebody with the emergency services.
    fn connects_emergency(
        &self,
        cx: &Cx<'_>,
        (side, by): (Side, &Originator),
        refer: &Message,
        referral: &Referral,
    ) -> bool {
        let names = |uri: UriRef<'_>| names_emergency(cx, by, refer, uri);
        let is_emergency = |called: &CalledNumber| {
            cx.env.routing.table().is_emergency(&called.sent)
                || UriRef::parse(&called.dialled).is_ok_and(names)
        };
        match referral {
            Referral::Blind | Referral::Ringing(_) => {
                let refer_to = refer.first::<NameAddr<'_>>(HeaderName::ReferTo).ok().flatten();
                let uri = refer_to.and_then(|value| value.uri().ok());
                uri.is_some_and(|uri| names(referral.target(cx, by.trunk(), uri)))
            }
            // Its URI says nothing about the party that it connects. The REFER may come in either of the two
            // calls (RFC 5589 §7.2).
            Referral::Attended(replaced) => {
                let facts = self.view().facts;
                replaced.called.as_deref().is_some_and(is_emergency)
                    || (side == Side::A
                        && is_emergency(&CalledNumber::new(facts.dialled(), facts.billing())))
            }
            Referral::Unknown => false,
        }
    }

    /// Passes a REFER to the other side, and rewrites every value that refers to the sender's side.
    pub(crate) fn refer(
        &mut self,
        cx: &mut Cx<'_>,
        side: Side,
        pending: PendingRequest,
        referral: Referral,
    ) {
        let (Some(from), Some(to), Some((owner, initiation))) =
            (self.leg(side), self.leg(side.other()), self.referrer(cx, side))
        else {
            return cx.bug("a REFER was taken by a call that is not up");
        };
        let is_prepaid = owner.prepaid_account().is_some();
        let referrer = Originator::of_owner(cx, owner);
        let referral = referrer.confine(cx, referral);
        let value = pending.request.first::<NameAddr<'_>>(HeaderName::ReferTo).ok().flatten();
        let target = value.and_then(|v| v.uri().ok());
        if initiation == Initiation::BotTransfer && target.is_some_and(is_cancel) {
            return self.cancel_transfer(cx, side, &pending);
        }
        // An attended transfer calls nobody, so it would not come to the gate.
        let is_shut_out = initiation == Initiation::Transfer
            && (referrer.is_shut_out(cx, initiation) || from.is_unproven);
        if is_shut_out
            && !self.connects_emergency(cx, (side, &referrer), &pending.request, &referral)
        {
            return self.answer(cx, side, &pending, 403, &[]);
        }
        match from.trunk.config.transfers {
            _ if referral.leaves_position(self.view()) => {
                return self.carry_out(cx, side, &pending, referral);
            }
            // A queue cannot be transferred to anybody.
            _ if to.trunk.config.is_waiting_room() => {
                return self.answer(cx, side, &pending, 403, &[]);
            }
            Transfers::Refuse => return self.answer(cx, side, &pending, 403, &[]),
            Transfers::CarryOut => return self.carry_out(cx, side, &pending, referral),
            // The other side would call the URI in Refer-To, which need not be the number of the emergency call.
            Transfers::Pass if is_shut_out && matches!(referral, Referral::Attended(_)) => {
                return self.carry_out(cx, side, &pending, referral);
            }
            // A phone of another tenant would call the target within that tenant, and at that
            // tenant's cost.
            Transfers::Pass if tenancy::are_apart(cx, from.user.as_ref(), to.user.as_ref()) => {
                return self.carry_out(cx, side, &pending, referral);
            }
            Transfers::Pass if to.sdp.is_fixed() && !allows(to, &Method::Refer) => {
                return self.carry_out(cx, side, &pending, referral);
            }
            // The other side would make a call that has no credit, and that the SBC cannot end.
            Transfers::Pass if is_prepaid => return self.carry_out(cx, side, &pending, referral),
            Transfers::Pass => {}
        }
        let Some(uri) = target else { return self.answer(cx, side, &pending, 400, &[]) };
        // A REFER that is passed on would make the transferee dial the slot, and so empty it.
        if matches!(referral, Referral::Blind)
            && slot_of(cx, &referrer, uri).is_some_and(|slot| !referrer.may_park(cx, &slot))
        {
            return self.answer(cx, side, &pending, 404, &[]);
        }
        if referral.is_into_waiting_room(cx, &referrer, uri) {
            return self.carry_out(cx, side, &pending, referral);
        }
        // A carrier cannot call a group or a queue by its extension, nor a colleague of the user that the SBC has
        // chosen for it.
        if initiation == Initiation::Transfer && to.user.is_none() && !is_upstream(cx, from, to) {
            let target = referral.target(cx, &from.trunk, uri);
            let is_to_colleague =
                is_handed_on(cx, self.view()) && user_of(cx, &referrer, target).is_some();
            if is_to_colleague || referral.is_to_service(cx, &referrer, uri) {
                return self.carry_out(cx, side, &pending, referral);
            }
        }
        // An extension means nothing outside its tenant, so a carrier's call to it could not come back.
        let dialled = referral.target(cx, &from.trunk, uri).user();
        if referrer.tenant(cx).is_some()
            && to.user.is_none()
            && dialled.is_some_and(|dialled| !is_public_number(dialled))
            && !is_upstream(cx, from, to)
        {
            return self.carry_out(cx, side, &pending, referral);
        }
        // Otherwise the other side would try to replace a dialog that does not exist.
        if matches!(referral, Referral::Unknown) {
            return self.answer(cx, side, &pending, 481, &[]);
        }
        // The other side would make the call, and a carrier would charge it to the user's company.
        if matches!(referral, Referral::Blind)
            && let Some(status) = barring(cx, &referrer, &pending.request, uri)
        {
            return self.answer(cx, side, &pending, status, &[]);
        }
        let Some(listener) = cx.listener(&to.hop) else {
            return self.answer(cx, side, &pending, 481, &[]);
        };

        let host = &listener.advertise_host;
        let initiation = Crossing::new(&from.trunk.config, &to.trunk.config, host);
        let initiation = Crossing {
            private: self.view().is_private(side),
            screened_as: from.screened_as,
            ..initiation
        };
        let more = hide::uri_headers(uri, &pending.request, &initiation);
        let target = referral.target(cx, &from.trunk, uri);
        let replaces = referral.replaces(&to.trunk);
        let refer_to =
            refer_to::crossing(target, &initiation, listener, replaces.as_deref(), &more);
        let mut headers = vec![(HeaderName::ReferTo, refer_to)];
        headers.extend(referred_by(&pending.request, &initiation));
        // A trusted side gets the referrer's name. Privacy is added because the transferred call
        // may leave the trust domain.
        if initiation.private && initiation.to.trusted && !pending.request.has(HeaderName::Privacy)
        {
            headers.push((HeaderName::Privacy, "id".to_owned()));
        }
        let withdraws = match referral {
            Referral::Ringing(ringing) if replaces.is_none() => ringing.ringing_caller(),
            Referral::Ringing(_) | Referral::Attended(_) | Referral::Blind | Referral::Unknown => {
                None
            }
        };
        let theirs = pending.request.cseq().map_or(0, |c| c.number);
        let is_sent =
            self.pass_on(cx, DialogRef { call: self.key, side, fork: 0 }, pending, &headers);
        if !is_sent {
            return;
        }
        let ours = self.leg(side.other()).map(|other| other.dialog.local_seq);
        if let (Some(ours), Some(up)) = (ours, self.phase.up_mut()) {
            if up.refers.len() >= REFERS_MAX {
                up.refers.remove(0);
            }
            up.refers.push(RelayedRefer { by: side, theirs, ours, withdraws });
        }
    }

    /// Maps `Event: refer;id=N`, where N is the CSeq of the REFER on the sender's leg.
    pub(crate) fn mapped_event(&self, from: Side, message: &Message) -> Option<String> {
        let value = message.header(HeaderName::Event)?;
        let (package, params) = value.split_once(';')?;
        if !package.trim().eq_ignore_ascii_case("refer") {
            return None;
        }
        let id: u32 = crate::sip::Params(params).get("id")?.parse().ok()?;
        let pair = self.phase.up()?.refers.iter().find_map(
            |&RelayedRefer { by, theirs, ours, .. }| {
                match (by == from, id) {
                    // In a SUBSCRIBE, the referrer names the CSeq of its own leg.
                    (true, id) if id == theirs => Some(ours),
                    (false, id) if id == ours => Some(theirs),
                    (_, _) => None,
                }
            },
        )?;
        Some(format!("refer;id={pair}"))
    }
}
