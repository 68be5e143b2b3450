//! Transfers that the SBC carries out, for trunks whose REFER the other side of the call would not
//! accept (RFC 5589 §6).
//!
//! ```text
//! X ── REFER ──▶ 202        the SBC calls the target: a call of its own, by the routes of X
//!   ◀─ NOTIFY 100, 180 ──   it rings; X and Y still talk
//!   ◀─ NOTIFY 486 ───────   it fails: the call of X and Y goes on
//!                           or it answers: the leg of Y moves to the new call, and gets a re-INVITE
//!   ◀─ NOTIFY 200 ───────   Y has accepted that (`joining.rs`)
//!   ── 200 ─▶, ◀─ BYE ───
//! ```
//!
//! If the REFER names a call of X that is answered, nobody is called (`calls/join.rs`).
//!
//! If the REFER names a call of X that still rings (RFC 5589 §7.6), that call is cancelled and its
//! number is called again. It may be on any shard of this node, and the target's phones show Y.
//! A call that rings on another node is not found: the REFER gets 481.
//!
//! While an INVITE is open on the leg of Y, in either direction, the target has to wait: the new call
//! could not know it and would send its own too early (RFC 3261 §14.1).
//!
//! In a cluster the new call is written first, and then the last record of the old one. The transferor
//! gets its NOTIFY and BYE after both. A node that finds only the first write knows that it has ended
//! the old call, because both have the leg of Y (`read_to_adopt` in `store/src/call_rows.rs`).
//!
//! Two calls take part. The one that was there has a [`Transfer`], the new one a [`Referred`]. Neither
//! can reach the other while it handles an event, so they leave a [`Step`] for the table of calls
//! (`calls/transfer.rs`).

use std::sync::Arc;

use super::commit;
use crate::call::{
    Begin, BridgedDial, CallKey, Claim, Client, Diverted, ExchangeKind, FarCall, Initiation,
    Outsider, Owner, Peer, PendingRequest, Referral, Request, Step, Taker, TargetKind, Transfer,
    TransferTarget,
};
use crate::contract::{Obstacle, Record, Replaced};
use crate::env::Cx;
use crate::inbound::originator::{Originator, public_number_of};
use crate::inbound::permission::{first_trunk, trunk_of_payer};
use crate::media::Side;
use crate::message::numbers::{inner_name, translated_uri};
use crate::message::reason::EndHeaders;
use crate::message::{dialect, hide, secure, wire};
use crate::net::Flow;
use crate::offer_answer::transfer::{audio_position, offer_of, stand_in};
use crate::parts::Bridge;
use crate::presence::uri_of;
use crate::routing::{Field, HeaderRule};
use crate::sip::{
    self, Builder, CSeq, HeaderName, MAX_FORWARDS, Message, Method, NameAddr, Scheme, UriRef,
};
use crate::transaction::ServerId;
use crate::user_id::UserId;

/// The maximum lifetime of a REFER's subscription, in seconds.
const SUBSCRIPTION_S: u32 = 300;

impl Transfer {
    /// The target has answered. Returns `false` if it is not the target of this transfer.
    pub(crate) fn answered(&mut self, target: CallKey) -> bool {
        let is_ours = self.target == TransferTarget::Called(target);
        if is_ours {
            self.target = TransferTarget::Answered(Taker::Target(target));
            self.has_target_answered = true;
        }
        is_ours
    }
}

/// The records have the hand-over, so the transferor may learn its outcome.
pub(crate) fn confirm(call: &mut Bridge<'_>) {
    if let Some(transfer) = call.phase.transfer_mut() {
        transfer.is_committed = true;
    }
}

/// The consultation call that a REFER names: its shard, and our tag in the transferor's dialog.
fn consultation(referral: &Referral) -> Option<(u32, &str)> {
    let Referral::Attended(Replaced { shard, far, .. }) = referral else { return None };
    Some(((*shard)?, &far.as_ref()?.1.from_tag))
}

/// Whether an INVITE with Replaces stands in for a leg that is on another node. A registered phone, or a
/// peer that has announced the extension, replaces its call or refuses (RFC 3891 §3). Any other might
/// call the number a second time.
fn is_replaceable(cx: &Cx<'_>, replaced: &Replaced) -> bool {
    let trunk =
        replaced.near.as_ref().and_then(|(name, _)| cx.env.routing.table().trunk_by_name(name));
    trunk.is_some_and(|trunk| trunk.config.users)
        || Peer::from_bits(0, replaced.partner_supports).replaces
}

/// Copies the headers of a REFER that the policies of trunks may pass on, such as User-to-User. A header
/// in the URI of its Refer-To takes their place.
fn write_context(out: &mut Builder, refer: &Message, refer_to: UriRef<'_>) {
    for header in refer.headers() {
        let is_context = HeaderRule::of(header.id) == HeaderRule::Policy
            && !matches!(header.id, HeaderName::ReferredBy | HeaderName::ReferSub);
        if is_context && !refer_to.headers().any(|(name, _)| name.eq_ignore_ascii_case(header.name))
        {
            out.crossing(header);
        }
    }
}

/// Writes the last record of a call that has handed a leg over.
pub(crate) fn write_hand_over(call: &mut Bridge<'_>, cx: &mut Cx<'_>, record: Record) {
    let wait = commit::patient_wait(call, cx);
    let store = cx.store(call.key, record, wait);
    if let Some(transfer) = call.phase.transfer_mut() {
        transfer.commit = Some(store);
    }
}

/// Whether the sender of a REFER wants no NOTIFY (RFC 4488).
fn is_silent(refer: &Message) -> bool {
    refer.header(HeaderName::ReferSub).is_some_and(|value| value.starts_with("false"))
}

impl Bridge<'_> {
    /// Accepts a REFER, and calls its target for the sender.
    pub(crate) fn carry_out(
        &mut self,
        cx: &mut Cx<'_>,
        side: Side,
        pending: &PendingRequest,
        referral: Referral,
    ) {
        let request = &pending.request;
        let value = request.first::<NameAddr<'_>>(HeaderName::ReferTo).ok().flatten();
        let Some(uri) = value.and_then(|v| v.uri().ok()) else {
            return self.answer(cx, side, pending, 400, &[]);
        };
        if matches!(referral, Referral::Unknown) {
            return self.answer(cx, side, pending, 481, &[]);
        }
        let other_method = uri.params().get("method").is_some_and(|m| m != "INVITE");
        let forwards = request.max_forwards().ok().flatten().unwrap_or(MAX_FORWARDS);
        // Few phones send a REFER again, so an open offer delays only the hand-over. But the target
        // needs a session to be offered.
        let has_session = self.leg(side.other()).is_some_and(|leg| leg.sdp.is_agreed());
        let has_first_offer =
            !has_session && self.view().pending_offer(side.other(), true).is_some();
        let busy = self.view().is_in_transfer() || has_first_offer;
        // The node before us has had this REFER, and the call is still here: its transfer has failed.
        let seq = request.cseq().map_or(0, |cseq| cseq.number);
        let is_copy = self.leg(side).is_some_and(|leg| leg.dialog.has_inherited_request(seq));
        let refusal = match (busy || is_copy, other_method, forwards) {
            // Another node may have this call.
            _ if cx.env.node.lacks_majority() => Some(503),
            (true, _, _) => Some(491),
            (_, true, _) => Some(403),
            (_, _, 0) => Some(483),
            (false, false, _) => None,
        };
        if let Some(status) = refusal {
            return self.answer(cx, side, pending, status, &[]);
        }
        let step = match consultation(&referral) {
            Some((shard, tag)) => self.claim(cx, side, tag).map(|claim| Step::Claim(shard, claim)),
            None => self.call_for(cx, side, (pending, uri), referral, forwards).map(Step::Begin),
        };
        let Some(step) = step.filter(|_| self.leg(side).is_some()) else {
            return self.answer(cx, side, pending, 488, &[]);
        };
        self.accept_refer(cx, side, pending);
        self.begin_transfer(cx, step, Transfer::new(side, seq, is_silent(request)));
        self.notify_progress(cx, 100);
    }

    /// Sends the 202 for a REFER that the SBC carries out.
    pub(crate) fn accept_refer(&mut self, cx: &mut Cx<'_>, side: Side, pending: &PendingRequest) {
        let request = &pending.request;
        let mut out = cx.response(request, &pending.flow, 202, "", None);
        if let Some(transferor) = self.leg(side) {
            wire::write_dialog(cx, &mut out, request, transferor);
        }
        if is_silent(request) {
            out.header(HeaderName::ReferSub, "false");
        }
        cx.respond(self.view().recipient(side), pending.server, 202, out.finish());
    }

    /// The request for the target's leg, by the transferor on `side`.
    fn claim(&self, cx: &Cx<'_>, side: Side, tag: &str) -> Option<Box<Claim>> {
        let by = FarCall { shard: cx.env.node.shard(), key: self.key };
        let audio = audio_position(&self.leg(side.other())?.sdp);
        Some(Box::new(Claim { by, tag: tag.into(), audio }))
    }

    /// The call that the REFER of `side` asks for. `uri` is that of its Refer-To.
    fn call_for(
        &self,
        cx: &mut Cx<'_>,
        side: Side,
        (pending, uri): (&PendingRequest, UriRef<'_>),
        referral: Referral,
        forwards: u8,
    ) -> Option<Box<Begin>> {
        let transferor = self.leg(side)?;
        let transferee = self.leg(side.other())?;
        let from = self.withheld_name(side.other()).or_else(|| self.transferee_name(side))?;
        let target = referral.target(cx, &transferor.trunk, uri);
        let refer = Some((&pending.request, uri));
        let invite = self.referred_invite(cx, side, &from, refer, target, forwards)?;
        let replaced = match referral {
            Referral::Attended(replaced) if !is_replaceable(cx, &replaced) => return None,
            Referral::Attended(replaced) | Referral::Ringing(replaced) => Some(replaced),
            Referral::Blind | Referral::Unknown => None,
        };
        let (owner, initiation) = self.referrer(cx, side)?;
        Some(Box::new(Begin {
            by: self.key,
            hint: self.hint,
            leg: stand_in(cx, transferee, transferor),
            owner,
            initiation,
            invite,
            transferor: self.diverting(cx, side),
            replaced,
            server: pending.server,
            flow: pending.flow,
            target: TargetKind::Dialled,
        }))
    }

    /// The real name of a side that withholds it. The INVITE to a transfer target has it in From, together
    /// with Privacy. Routing then hides, asserts and signs it as in a direct call of that side.
    fn withheld_name(&self, side: Side) -> Option<String> {
        let call = self.view();
        if !call.is_private(side) {
            return None;
        }
        call.leg(side)?.withheld_name(call.identity(side))
    }

    /// The name by which the transferor on `side` knows the transferee.
    fn transferee_name(&self, side: Side) -> Option<String> {
        let transferor = self.leg(side)?;
        // The transferor's dialog still has the former name, unless it accepts another From.
        let from = self.view().identity(side.other()).shown.as_deref();
        let from = from.unwrap_or(&transferor.dialog.local);
        if dialect::is_account(from, &transferor.trunk.config) {
            return Some(self.leg(side.other())?.presented_name().into_owned());
        }
        Some(inner_name(from, &transferor.trunk.config).unwrap_or_else(|| from.to_owned()))
    }

    /// The parties of a bridged `<Dial>` by the bot on `side`.
    pub(crate) fn bridged_dial(&self, cx: &Cx<'_>, side: Side) -> Option<Box<BridgedDial>> {
        let caller = self.leg(side.other())?;
        Some(Box::new(BridgedDial {
            from: self.transferee_name(side)?,
            is_private: self.view().is_private(side.other()),
            user: caller.user.clone(),
            caller_id: Originator::of_leg(cx, caller).caller_id().clone(),
            transferor: self.diverting(cx, side),
        }))
    }

    /// The party on `side` as the sender of a REFER.
    pub(crate) fn referrer(&self, cx: &Cx<'_>, side: Side) -> Option<(Owner, Initiation)> {
        let leg = self.leg(side)?;
        let config = cx.env.config.registrar.as_ref();
        let owner = Owner::new(config, leg.trunk.clone(), leg.user.clone());
        if leg.trunk.config.users {
            return Some((owner, Initiation::Transfer));
        }
        // For a peer that was called, the call belongs to the party that has sent it there. That may be a
        // queue of another tenant than the caller's.
        let other = self.leg(side.other())?;
        let payer = self.facts.billing().user.as_deref().map(UserId::new);
        let user = match side {
            Side::A => other.user.as_ref().or(payer.as_ref()),
            Side::B => payer.as_ref().or(other.user.as_ref()),
        };
        let tenant =
            if user.is_some() { config.and_then(|it| it.policy.tenant_of(user)) } else { None };
        let tenant = tenant.map(Into::into);
        let is_bot = cx.is_internal(&leg.hop);
        let client = if is_bot && side == Side::B {
            payer.and_then(|user| {
                let is_present = other.user.as_ref() == Some(&user);
                let trunk = if is_present {
                    &other.trunk
                } else {
                    trunk_of_payer(cx, self.facts.billing())?
                };
                Some(Arc::new(Client { trunk: trunk.clone(), user, is_present }))
            })
        } else {
            None
        };
        let initiation = if is_bot { Initiation::BotTransfer } else { Initiation::TrunkTransfer };
        Some((Owner { outsider: Some(Outsider { tenant, client }), ..owner }, initiation))
    }

    /// The number of the transferor on `side`. Many carriers accept the transferee's number only with
    /// one of their customer's in Diversion (RFC 5806).
    fn diverting(&self, cx: &Cx<'_>, side: Side) -> Option<Diverted> {
        if self.view().is_private(side) {
            return None;
        }
        let leg = self.leg(side)?;
        // The target of a transfer was dialled in the form of a trunk that has left the call.
        let was_dialled_by_a = side == Side::B && self.facts.billing().transfer_of.is_none();
        let uri = match (&leg.user, was_dialled_by_a) {
            (Some(user), _) => {
                let number = leg.replacement().cloned().or_else(|| public_number_of(cx, user))?;
                format!("sip:{number}@{}", user.domain())
            }
            (None, false) => {
                let name = leg.presented_name();
                let uri = UriRef::parse(wire::uri_of(&name)).ok()?;
                let rules = &leg.trunk.config.translate_in;
                translated_uri(uri, Field::From, [rules, &[]])
                    .unwrap_or_else(|| uri.as_str().into())
            }
            (None, true) => {
                let (dialled, rules) = (self.facts.dialled(), &self.a.trunk.config.translate_in);
                let uri = UriRef::parse(dialled).ok();
                uri.and_then(|uri| translated_uri(uri, Field::RequestUri, [rules, &[]]))
                    .unwrap_or_else(|| dialled.to_owned())
            }
        };
        Some(Diverted { prepaid_trunk: None, uri: uri.into(), reason: "unknown".into() })
    }

    /// Calls the party `to`, which takes the place of the side that does not stay.
    pub(crate) fn connect_to(
        &mut self,
        cx: &mut Cx<'_>,
        initiation: Initiation,
        stays: Side,
        to: &str,
    ) -> Result<(), Obstacle> {
        let begin = self.call_to(cx, initiation, stays, to)?;
        self.begin_transfer(
            cx,
            Step::Begin(Box::new(begin)),
            Transfer::new(stays.other(), 0, true),
        );
        Ok(())
    }

    /// Transfers the other side to the party `to`, on behalf of the phone on side `by`.
    pub(crate) fn connect_for(
        &mut self,
        cx: &mut Cx<'_>,
        by: Side,
        to: &str,
    ) -> Result<(), Obstacle> {
        let leg = self.leg(by).ok_or(Obstacle::NotUp)?;
        if leg.trunk.config.is_waiting_room() {
            return Err(Obstacle::Waiting);
        }
        let (owner, _) = self.referrer(cx, by).ok_or(Obstacle::NotUp)?;
        let transferor = self.diverting(cx, by);
        let begin = Begin {
            owner,
            transferor,
            ..self.call_to(cx, Initiation::TransferByApi, by.other(), to)?
        };
        self.begin_transfer(cx, Step::Begin(Box::new(begin)), Transfer::new(by, 0, true));
        Ok(())
    }

    /// Transfers the other side to a phone that takes the call which its user holds on side `by`.
    pub(crate) fn connect_held(&mut self, cx: &mut Cx<'_>, by: Side) -> Result<(), Obstacle> {
        let (owner, _) = self.referrer(cx, by).ok_or(Obstacle::NotUp)?;
        let to = uri_of(owner.user.as_ref().ok_or(Obstacle::Target)?.aor());
        let begin = self.call_to(cx, Initiation::Pickup, by.other(), &to)?;
        let begin = Begin { owner, target: TargetKind::Picker, ..begin };
        self.begin_transfer(cx, Step::Begin(Box::new(begin)), Transfer::new(by, 0, true));
        Ok(())
    }

    /// Lets the queue or park slot on side B transfer its caller, as a user's phone would.
    pub(crate) fn connect_waiting(
        &mut self,
        cx: &mut Cx<'_>,
        to: &str,
        target: TargetKind,
    ) -> Result<(), Obstacle> {
        let user = self.view().waiting_room().ok_or(Obstacle::NotUp)?.user.clone();
        let owner = Owner::new(None, first_trunk(cx).ok_or(Obstacle::Target)?.clone(), user);
        let initiation = match target {
            TargetKind::Member(..) => Initiation::Offer,
            TargetKind::Dialled => Initiation::QueueFallback,
            TargetKind::Picker => Initiation::Pickup,
        };
        let transferor = self.diverting(cx, Side::B);
        let begin = Begin {
            owner,
            transferor,
            target,
            ..self.call_to(cx, initiation, Side::A, &uri_of(to))?
        };
        self.begin_transfer(cx, Step::Begin(Box::new(begin)), Transfer::new(Side::B, 0, true));
        Ok(())
    }

    /// Calls a caller back for the agent on side B. The caller sees the queue, and never the agent.
    pub(crate) fn connect_callback(
        &mut self,
        cx: &mut Cx<'_>,
        queue: UserId,
        to: &str,
        target: TargetKind,
    ) -> Result<(), Obstacle> {
        let uri = uri_of(to);
        let mut begin = self.call_to(cx, Initiation::Callback, Side::B, &uri)?;
        let uri = UriRef::parse(&uri).map_err(|_| Obstacle::Target)?;
        let from = format!("<{}>", uri_of(queue.aor()));
        let invite = self.referred_invite(cx, Side::A, &from, None, uri, MAX_FORWARDS);
        begin.invite = invite.ok_or(Obstacle::Target)?;
        begin.leg.user = Some(queue.clone());
        begin.owner =
            Owner::new(None, first_trunk(cx).ok_or(Obstacle::Target)?.clone(), Some(queue));
        begin.target = target;
        self.begin_transfer(cx, Step::Begin(Box::new(begin)), Transfer::new(Side::A, 0, true));
        Ok(())
    }

    /// The call from the side that stays to the party `to`.
    fn call_to(
        &self,
        cx: &mut Cx<'_>,
        initiation: Initiation,
        stays: Side,
        to: &str,
    ) -> Result<Begin, Obstacle> {
        let leg = self.leg(stays).ok_or(Obstacle::NotUp)?;
        if leg.trunk.config.is_waiting_room() {
            return Err(Obstacle::Waiting);
        }
        let listener = cx.listener(&leg.hop).ok_or(Obstacle::NotUp)?;
        let is_text = |byte: &u8| byte.is_ascii_graphic() && !b"<>\"\\".contains(byte);
        if to.is_empty() || !to.as_bytes().iter().all(is_text) {
            return Err(Obstacle::Target);
        }
        let uri = match to.contains(':') {
            true => to.to_owned(),
            false if to.contains('@') => format!("sip:{to}"),
            // Routing uses only the number, so the host does not matter.
            false => format!("sip:{to}@{}", listener.advertise_host),
        };
        let is_phone =
            |uri: &UriRef<'_>| matches!(uri.scheme(), Scheme::Sip | Scheme::Sips | Scheme::Tel);
        let target = UriRef::parse(&uri).ok().filter(is_phone).ok_or(Obstacle::Target)?;
        let by = stays.other();
        let from = self.withheld_name(stays).unwrap_or_else(|| leg.presented_name().into_owned());
        let invite = self.referred_invite(cx, by, &from, None, target, MAX_FORWARDS);
        let interface = leg.hop.interface;
        let peer = leg.hop.target;
        let transport = peer.transport;
        let local = listener.local;
        let flow = Flow { interface, transport, local, remote: peer.addr, conn: None };

        Ok(Begin {
            by: self.key,
            hint: self.hint,
            leg: stand_in(cx, leg, self.leg(by).ok_or(Obstacle::NotUp)?),
            owner: Owner::new(
                cx.env.config.registrar.as_ref(),
                leg.trunk.clone(),
                leg.user.clone(),
            ),
            initiation,
            invite: invite.ok_or(Obstacle::Target)?,
            transferor: None,
            replaced: None,
            server: ServerId::NONE,
            flow: leg.hop.flow.unwrap_or(flow),
            target: TargetKind::Dialled,
        })
    }

    /// Begins a transfer with the `step` that reaches its target.
    fn begin_transfer(&mut self, cx: &mut Cx<'_>, step: Step, mut transfer: Transfer) {
        let Some(up) = self.phase.up_mut() else {
            return cx.bug("a call that is not up cannot be transferred");
        };
        if let Step::Claim(shard, claim) = step {
            transfer.target = TransferTarget::Claimed;
            transfer.claim = Some((shard, claim));
            up.limit_transfer(cx, self.key);
        } else {
            cx.env.transfers.push_back(step);
        }
        up.transfer = Some(Box::new(transfer));
    }

    /// The INVITE to a transfer target, as the transferor `side` would send it on behalf of the
    /// transferee. `from` is the transferee's name; `refer` is the REFER with the URI of its Refer-To.
    fn referred_invite(
        &self,
        cx: &Cx<'_>,
        side: Side,
        from: &str,
        refer: Option<(&Message, UriRef<'_>)>,
        uri: UriRef<'_>,
        forwards: u8,
    ) -> Option<Message> {
        let transferor = self.leg(side)?;
        let transferee = self.leg(side.other())?;
        let mut target = uri.as_str().split('?').next()?.to_owned();
        // A peer cannot send a call to a `sips:` URI on without TLS (RFC 5630 §5.3).
        let is_sips_call = transferor.dialog.secure && transferee.dialog.secure;
        if is_sips_call && refer.is_some() {
            target = secure::as_sips(cx, transferor, &target)?;
        }
        let target = target.as_str();
        let mut out = Builder::request(&Method::Invite, target);
        out.header(HeaderName::Via, "SIP/2.0/UDP transfer.invalid;branch=z9hG4bKtransfer")
            .header(HeaderName::MaxForwards, forwards)
            .header(HeaderName::From, (from, ";tag=transfer"))
            .header(HeaderName::To, ("<", target, ">"))
            .header(HeaderName::CallId, &*transferor.dialog.call_id)
            .header(HeaderName::CSeq, CSeq { number: 1, method: "INVITE" })
            .header(HeaderName::Contact, "<sip:transfer.invalid>");
        let may_name_referrer = !self.view().is_private(side) && transferor.screened_as.is_none();
        if may_name_referrer && let Some((refer, _)) = refer {
            out.copy(refer, HeaderName::ReferredBy);
        }
        if self.view().is_private(side.other()) {
            out.header(HeaderName::Privacy, "id");
        }
        if let Some((refer, refer_to)) = refer {
            write_context(&mut out, refer, refer_to);
        }
        hide::uri_headers_as_lines(&mut out, refer.map_or(uri, |(_, refer_to)| refer_to));
        let text = out.finish_with("application/sdp", &offer_of(transferee)?);
        let invite = sip::parse(text, &cx.env.config.limits).ok()?;
        sip::validate(&invite).is_ok().then_some(invite)
    }

    /// Notifies the transferring side of the progress of the call to the target (RFC 3515 §2.4.4).
    pub(crate) fn notify_progress(&mut self, cx: &mut Cx<'_>, status: u16) {
        let Some(transfer) = self.phase.transfer_mut() else { return };
        // Further phones that ring cause no further NOTIFY.
        let is_known = std::mem::replace(&mut transfer.notified, status) == status;
        if is_known || transfer.is_silent {
            return;
        }
        let by = transfer.by;
        let seq = transfer.seq;
        // A NOTIFY that overtook our BYE would have it refused for its CSeq (RFC 3261 §12.2.2).
        if self.exchanges.iter().any(|open| open.to == by && open.kind == ExchangeKind::Bye) {
            return;
        }
        // The gateway to bots plays a ringback of its own after 180, unless we play one (RFC 3960 §3.2).
        let trunks = [by, by.other()].map(|side| self.leg(side).map(|leg| &leg.trunk.config));
        let status = match (status, trunks) {
            (180..200, [Some(own), Some(other)]) if own.is_bot() => {
                if other.audio.ringback.is_some() { 183 } else { 180 }
            }
            (_, _) => status,
        };
        let request = Request::own(by, Method::Notify, ExchangeKind::Plain);
        self.start_exchange(cx, request, |out| {
            let state = match status {
                100..=199 => format!("active;expires={SUBSCRIPTION_S}"),
                _ => "terminated;reason=noresource".to_owned(),
            };
            out.header(HeaderName::Event, ("refer;id=", seq))
                .header(HeaderName::SubscriptionState, state);
            let line = format!("SIP/2.0 {status} {}\r\n", sip::reason_phrase(status));
            Some(("message/sipfrag;version=2.0".to_owned(), line.into()))
        });
    }

    /// The transferring side hangs up before the target has answered. The other side keeps its leg.
    /// Returns `false` if this side transfers nothing.
    pub(crate) fn leaves_transfer(&mut self, cx: &mut Cx<'_>, side: Side) -> bool {
        let Some(transfer) = self.phase.transfer_mut().filter(|t| t.by == side) else {
            return false;
        };
        transfer.has_left = true;
        if self.phase.up().is_none() {
            return true;
        }
        // The pending requests and offers between the sides end.
        self.refuse_pending(cx, |exchange| exchange.pending.is_some());
        if Side::BOTH
            .into_iter()
            .filter_map(|side| self.leg(side))
            .any(|leg| leg.dialog.awaits_ack())
        {
            // Both sides have accepted the offer.
            self.media.settle();
            for side in Side::BOTH {
                if let Some(mut agent) = self.agent(side, 0) {
                    agent.acknowledge_alone(cx);
                }
            }
        } else {
            self.negotiator(0).roll_back(cx);
        }
        if let Some(leg) = self.leg_mut(side) {
            leg.dialog.bye_received();
        }
        true
    }

    /// Takes the next step of a transfer, if it is due. Runs after every event.
    pub(crate) fn follow_transfer(&mut self, cx: &mut Cx<'_>) {
        self.follow_joining(cx);
        self.claim_if_free(cx);
        self.hand_over_if_free(cx);
        self.release_transferor(cx);
    }

    /// Sends the last NOTIFY of a transfer that has moved its leg, and after its response the BYE (RFC 5589
    /// §6.1). Microsoft Teams takes a BYE that overtakes the NOTIFY for a failure.
    fn release_transferor(&mut self, cx: &mut Cx<'_>) {
        let Some(transfer) = self.phase.unconfirmed_transfer() else { return };
        let Transfer { by, has_left, is_silent, outcome, .. } = *transfer;
        if !transfer.is_committed {
            return;
        }
        if !has_left && !is_silent {
            let Some(status) = outcome else { return };
            self.notify_progress(cx, status);
            if self.exchanges.iter().any(|open| *open.request.method() == Method::Notify) {
                return;
            }
        }
        self.refuse_pending(cx, |exchange| exchange.kind == ExchangeKind::Plain);
        if !has_left {
            self.send_bye(cx, by, EndHeaders::default());
        }
        if let Some(transfer) = self.phase.transfer_mut() {
            transfer.target = TransferTarget::None;
        }
    }

    /// Asks for the target's leg once the transferee's leg can move as soon as that comes.
    fn claim_if_free(&mut self, cx: &mut Cx<'_>) {
        let Some(transfer) = self.phase.up().and_then(|up| up.transfer.as_ref()) else { return };
        if self.view().open_offer(transfer.by.other(), false).is_none()
            && let Some((shard, claim)) = self.phase.transfer_mut().and_then(|t| t.claim.take())
        {
            cx.env.transfers.push_back(Step::Claim(shard, claim));
        }
    }

    /// Hands the leg over to the call that waits for it, once no INVITE or offer is pending on the leg.
    fn hand_over_if_free(&mut self, cx: &mut Cx<'_>) {
        let Some(transfer) = self.phase.up().and_then(|up| up.transfer.as_ref()) else { return };
        let TransferTarget::Answered(call) = transfer.target else { return };
        if transfer.commit.is_some() || self.view().open_offer(transfer.by.other(), false).is_some()
        {
            return;
        }
        if commit::is_needed(self, cx) {
            commit::hold_hand_over(self, cx);
        } else if let Some(transfer) = self.phase.transfer_mut() {
            transfer.target = TransferTarget::Connecting;
            cx.env.transfers.push_back(Step::HandOver { by: self.key, call });
        }
    }
}
