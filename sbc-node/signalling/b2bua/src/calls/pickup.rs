//! Call pickup on the shard of the call that rings: the picker's dialog becomes leg B.
//!
//! ```text
//! caller ── INVITE ──▶ SBC ── INVITE ──▶ the phones of a user
//!        ◀─── 180 ────     ◀─── 180 ────
//!                          ◀── INVITE ── the picker, by any shard or node (`setup/pickup.rs`)
//!        ◀─── 200 ────     ─── CANCEL ─▶ the phones
//!                          ──── 200 ───▶ the picker
//! ```
//!
//! From here on it is an ordinary call. Our tag leads the picker's requests to this shard, and the
//! record of the call leads them to this node.

use std::sync::Arc;

use bytes::Bytes;

use super::CallTable;
use super::call::Call;
use super::dialling::conclude;
use crate::call::{
    ConnectedIdentity, Leg, Negotiation, PeerPath, Phase, PickerAnswer, Step, Taker,
};
use crate::contract::{
    AgentAssignment, Control, EndCause, EndedBy, LegHistory, Obstacle, PickupClaim, PickupMessage,
    PickupStep, PickupTarget, Requester, ResolveId, ShardAddress, SupervisionAction,
    SupervisionMode, SupervisionRefusal, SupervisionRequest,
};
use crate::env::{Cx, GroupState};
use crate::inbound::permission;
use crate::media::Side;
use crate::message::uas::uas_dialog;
use crate::message::{body, identity, wire};
use crate::net::Flow;
use crate::offer_answer::pickup::Offers;
use crate::offer_answer::preconditions::first_offer;
use crate::presence::call_info;
use crate::service;
use crate::setup::answered::write_supported;
use crate::setup::pickup;
use crate::sip::value::FromValue;
use crate::sip::{self, HeaderName, Message, NameAddr};
use crate::transaction::reply_route;
use crate::user_id::UserId;
use crate::view::{CallView, CallViews};
use crate::waiting::held::held_call;
use crate::waiting::ringing::{longest_ringing, parked_in, ringing_fork};

impl CallTable {
    /// A message of a pickup, from the picker's shard or for it.
    pub fn pickup_message(&mut self, cx: &mut Cx<'_>, message: PickupMessage) {
        let PickupMessage { from, id, step } = message;
        match step {
            PickupStep::Search(query) => {
                if let Some(found) = longest_ringing(cx, self, &query) {
                    cx.send_pickup(from, id, PickupStep::Found(found));
                }
            }
            PickupStep::Found(call) => pickup::found(cx, id, from, call),
            PickupStep::Claim(claim) => {
                if let Err(status) = self.claim(cx, (from, id), &claim) {
                    cx.send_pickup(from, id, PickupStep::Refusal(status));
                }
            }
            PickupStep::Answer(ok) => pickup::answered(cx, id, ok),
            PickupStep::Accepted => {
                if let Some(new) = pickup::accepted(cx, id) {
                    self.begin(cx, new);
                }
            }
            PickupStep::Refusal(status) => {
                if let Some(new) = pickup::refused(cx, self, id, status) {
                    self.begin(cx, new);
                }
            }
        }
    }

    /// Connects a picker with the call that rings, or that is parked.
    fn claim(
        &mut self,
        cx: &mut Cx<'_>,
        reply_to: (ShardAddress, ResolveId),
        claim: &PickupClaim,
    ) -> Result<(), u16> {
        if self.key_of(claim.call).is_some_and(|call| cx.env.node.gate.is_paused(call)) {
            return Err(503);
        }
        if let PickupTarget::Supervised(user) = &claim.query.target {
            self.call_supervisor(cx, claim, user)?;
            cx.send_pickup(reply_to.0, reply_to.1, PickupStep::Accepted);
            return Ok(());
        }
        if claim.query.is_for_held_call() {
            return self.claim_held(cx, reply_to, claim);
        }
        let call = self.find(claim.call).ok_or(PickupStep::GONE)?;
        let mut key = call.key;
        let parked = parked_in(cx, call, &claim.query).and_then(|slot| parked_name(call, slot));
        let is_parked = parked.is_some();
        let ringing = || Some(ringing_fork(cx, call, &claim.query)?.leg.dialog.local.clone());
        let caller = parked.or_else(ringing).ok_or(PickupStep::GONE)?;
        if is_parked {
            key = self.unpark(cx, key, &claim.query.picker).ok_or(PickupStep::GONE)?;
        }
        let result = self
            .with(cx, key, |call, cx| connect(call, cx, reply_to, claim, (caller, false), None));
        let result = result.unwrap_or(Err(PickupStep::GONE));
        if is_parked && result.is_err() {
            self.transfer(cx, Step::Abandoned { call: Taker::Target(key) });
        }
        result
    }

    /// Calls the picker back as the third party of a user's call.
    fn call_supervisor(
        &mut self,
        cx: &mut Cx<'_>,
        claim: &PickupClaim,
        of: &UserId,
    ) -> Result<(), u16> {
        let user = claim.query.picker.clone();
        let request = SupervisionRequest {
            action: SupervisionAction::Invite {
                to: user.aor().into(),
                mode: SupervisionMode::Listen,
            },
            by: Requester::Supervisor { user, of: of.clone() },
            side: None,
        };
        let result = self.control(cx, claim.call, &Control::ThirdParty(Box::new(request)));
        result.map_err(|obstacle| match obstacle {
            Obstacle::Unknown | Obstacle::NotUp => PickupStep::GONE,
            Obstacle::ThirdParty(SupervisionRefusal::Occupied) => 486,
            Obstacle::ThirdParty(SupervisionRefusal::Full) | Obstacle::NoMajority => 503,
            Obstacle::Busy => 480,
            Obstacle::Unanchored | Obstacle::Unreadable => 488,
            _ => 403,
        })
    }

    /// Transfers a held call to another phone of its shared line. The phone that holds it gets a BYE.
    fn claim_held(
        &mut self,
        cx: &mut Cx<'_>,
        reply_to: (ShardAddress, ResolveId),
        claim: &PickupClaim,
    ) -> Result<(), u16> {
        let held = held_call(cx, self, &claim.query).filter(|(call, _)| call.key.id == claim.call);
        let (call, side) = held.ok_or(PickupStep::GONE)?;
        let leg = call.leg(side).ok_or(PickupStep::GONE)?;
        let call_id = leg.dialog.call_id.clone();
        let remote_tag = leg.dialog.remote_tag.clone();
        let shown = call.identity(side.other()).shown.as_deref();
        let names = (shown.unwrap_or(&leg.dialog.local).into(), call.is_private(side));
        let held = call.key;
        let assignment = call.assignment(side);
        let begun = self.with(cx, held, |call, cx| {
            call.may_be_controlled(cx)?;
            call.bridge().connect_held(cx, side)
        });
        let key = begun.and_then(Result::ok).and_then(|()| self.target_of(held)).ok_or(480u16)?;
        service::each(cx, |service, cx| service.picked_up(cx, key, (&call_id, &remote_tag)));
        let result =
            self.with(cx, key, |call, cx| connect(call, cx, reply_to, claim, names, assignment));
        let result = result.unwrap_or(Err(PickupStep::GONE));
        if result.is_err() {
            self.transfer(cx, Step::Abandoned { call: Taker::Target(key) });
        }
        result
    }

    /// Goes on with the pickups that have waited long enough for other shards.
    pub fn resume_pickups(&mut self, cx: &mut Cx<'_>) {
        while let Some(candidate) = pickup::overdue(cx) {
            if let Some(new) = pickup::searched(cx, self, candidate) {
                self.begin(cx, new);
            }
        }
    }
}

/// The name that the picker of a parked call is shown: the caller's, with the slot's domain as its host.
fn parked_name(call: CallView<'_>, slot: &UserId) -> Option<Arc<str>> {
    let shown = call.waiting_name()?;
    let name = NameAddr::from_value(shown).ok()?;
    let user = match name.uri().ok()?.user() {
        Some(user) if !identity::is_nobody(&name) => user,
        Some(_) | None => return Some(shown.into()),
    };
    let uri = format!("sip:{user}@{}", slot.domain());
    Some(NameAddr::new(name.display_raw, &uri, "").to_string().into())
}

/// The phone that picks up a call.
struct Picker {
    /// Its INVITE as it came, and after the rules of its trunk.
    received: Message,
    invite: Message,
    leg: Leg,
}

/// Answers a call by the picker. `caller` is the name that the picker is shown. With `is_private`, the
/// caller does not learn the picker's. `assignment` is set if an agent continues a call of its queue.
///
/// # Errors
/// The status for the picker. The call rings on, unless the relay fails after its phones were
/// cancelled.
fn connect(
    call: &mut Call,
    cx: &mut Cx<'_>,
    reply_to: (ShardAddress, ResolveId),
    claim: &PickupClaim,
    (caller, is_private): (Arc<str>, bool),
    assignment: Option<AgentAssignment>,
) -> Result<(), u16> {
    let mut picker = Picker::new(cx, call.view(), claim, caller).ok_or(503u16)?;
    if assignment.is_some() {
        picker.leg.history = Some(Box::new(LegHistory { assignment, ..LegHistory::default() }));
    }
    let plan = call.with_recording(|recording, call| recording.plan(cx, call, &picker.leg));
    plan.check(cx).map_err(|failure| failure.status)?;
    let Phase::Setup(setup) = &call.phase else { return Err(PickupStep::GONE) };
    let of_picker = body::sdp(&picker.invite).ok_or(488u16)?;
    let of_caller = first_offer(setup.invite(), &call.a, None)
        .map(|sdp| call.media.offer_for_next(&call.a, sdp));
    let offers = Offers::new((&call.a, of_caller), (&picker.leg, of_picker));
    let offers = offers.map_err(|refusal| refusal.status)?;
    let answers = call.media.match_offers(cx, (&call.a, &picker.leg), &offers);
    let answers = answers.map_err(|refusal| refusal.status)?;

    call.bridge().refuse_pending(cx, |_| true);
    let mut responder = call.responder().ok_or(PickupStep::GONE)?;
    responder.stop_ringback();
    responder.settle_on_picker(cx, &picker.leg);
    let plan = call.with_recording(|recording, call| recording.settle(cx, call, &picker.leg));
    plan.apply_to(&mut call.media);
    let joined = call.media.join_picker(cx, (&mut call.a, &mut picker.leg), answers);
    let [for_caller, for_picker] = joined.map_err(|refusal| {
        call.fail(cx, refusal.status, refusal.reason, None, None, EndedBy::Sbc(EndCause::Media));
        refusal.status
    })?;
    let answer = picker.answer(cx, &call.a, reply_to, claim, &for_picker);
    let mut responder = call.responder().ok_or(PickupStep::GONE)?;
    let answered = responder.answer_by_picker(cx, &picker.leg, &for_caller, answer);

    let b = picker.leg;
    cx.env.dialogs.begun(b.dialog.local_tag.clone(), call.key(), Side::B, 0);
    // The picker's shard has admitted it, so no limit refuses it here.
    call.admitted(cx.env.routing.carry_on(cx.now, &b.trunk));
    if claim.query.is_for_held_call() {
        // The user owns this call as its transferor, and must not count twice.
        let user = call.facts.billing().user.as_deref();
        call.admitted(permission::count(cx, user, ""));
        call.party_joined(Side::B, ConnectedIdentity { private: is_private, ..<_>::default() });
    } else {
        call.facts.picked_up();
        call.admitted(permission::count_picker(cx, call.facts.billing(), &b));
    }
    conclude(call, cx, Box::new(b), answered);
    Ok(())
}

impl Picker {
    /// `caller` is the caller's name as the phones that ring have got it. `None` if this node cannot
    /// serve the picker.
    fn new(
        cx: &mut Cx<'_>,
        call: CallView<'_>,
        claim: &PickupClaim,
        caller: Arc<str>,
    ) -> Option<Picker> {
        let trunk = cx.env.routing.table().trunk_by_name(&claim.trunk)?.clone();
        let received = sip::parse(claim.invite.clone(), &cx.env.config.limits).ok()?;
        let mut invite = received.clone();
        cx.apply_inbound_rules(&trunk, &mut invite);
        let hop = path_to(cx, &claim.flow, &received);
        let listener_group = cx.listener(&hop)?.group;
        let tag = cx.ids().tag(call.hint).as_str().into();
        let mut leg = Leg {
            user: Some(claim.query.picker.clone()),
            screened_as: claim.screened_as,
            sdp: Negotiation::new(cx.sdp_session()).with_peer_of(&trunk.config),
            group: if call.a.group == 0 { listener_group } else { call.a.group },
            ..Leg::new(trunk, uas_dialog(&received, &tag, &claim.flow), hop)
        };
        wire::read_peer(&received, &mut leg.peer);
        // The picker has dialled a code, but talks to the caller. BLF, transfers and the node that takes
        // the call over read the caller's name and its privacy here. Tags identify the dialog, not names
        // (RFC 4916 §4.4).
        leg.dialog.set_local(caller);
        let interface = cx.env.config.interfaces.get(usize::from(hop.interface.0))?;
        let has_media = interface.has_media_for(leg.group)
            && cx.env.node.groups.state(call.a.group) != GroupState::Absent;
        has_media.then_some(Picker { received, invite, leg })
    }

    /// The 2xx to the picker's INVITE. `a` is the caller's leg.
    fn answer(
        &mut self,
        cx: &Cx<'_>,
        a: &Leg,
        (shard, id): (ShardAddress, ResolveId),
        claim: &PickupClaim,
        sdp: &Bytes,
    ) -> PickerAnswer {
        let Picker { received, invite, leg } = self;
        leg.refreshed_by_peer(invite, cx.now);
        let mut out = cx.response(received, &claim.flow, 200, "", Some(&leg.dialog.local_tag));
        wire::write_dialog(cx, &mut out, invite, leg);
        out.header(HeaderName::Allow, wire::Allow { to: &leg.trunk.config, other: &a.peer });
        write_supported(&mut out, a);
        leg.dialog.write_session_response(&mut out, leg.peer.timer);
        // Phones show this name in place of the code that was dialled.
        if NameAddr::from_value(&leg.dialog.local).is_ok_and(|name| !identity::is_nobody(&name)) {
            out.header(HeaderName::PAssertedIdentity, &*leg.dialog.local);
        }
        if let PickupTarget::Appearance(index) = claim.query.target {
            out.header(HeaderName::CallInfo, call_info(claim.query.picker.aor(), index).as_str());
        }
        let by_via = received.via().map(|via| reply_route(&claim.flow, &via).dest);
        PickerAnswer {
            shard,
            id,
            seq: received.cseq().map_or(0, |cseq| cseq.number),
            ok: body::finish(out, Some(&sdp[..])),
            dest: by_via.unwrap_or_else(|_| wire::destination(&leg.hop)),
        }
    }
}

/// The path of our requests to a picker. Datagrams go by the picker's own node only if they have to, so
/// that the leg outlives that node.
fn path_to(cx: &Cx<'_>, flow: &Flow, invite: &Message) -> PeerPath {
    let hop = wire::hop_of_flow(flow);
    let is_relayed_datagram = !flow.transport.is_reliable() && flow.conn.is_some();
    if !is_relayed_datagram {
        return hop;
    }
    // Whichever node holds a floating address sends from it.
    if cx.listener(&hop).is_some_and(|own| own.group != 0 && own.local == flow.local) {
        return wire::hop_of_flow(&Flow { conn: None, ..*flow });
    }
    let contact = wire::contact(invite).and_then(|contact| contact.uri().ok()?.ip());
    let is_behind_nat = contact != Some(flow.remote.ip());
    if is_behind_nat { hop } else { PeerPath { flow: None, ..hop } }
}
