//! Attended transfer (RFC 5589 §7): the legs of transferee and target become a new call.
//!
//! ```text
//! call of X and Y                            consultation call of X and Z, on any shard
//!   REFER, 202 ────────── Claim ───────────▶ waits until no offer is open on the leg of Z
//!   ends ◀────────────── Target ──────────── ends; X gets a BYE
//!   the new call: re-INVITEs to Y and Z
//!   X gets NOTIFY and BYE
//! ```
//!
//! For the consultation call this is a transfer without a REFER. The new call is on the shard of the
//! first one, and the requests of Z follow it there (`contract/src/moved_dialogs.rs`). It takes over the
//! billing of the consultation call at the moment at which both calls end.
//!
//! If Z is a queue or a slot, Y gets the position of X. Some phones send their REFER to Z (RFC 5589 §7.2), and
//! the legs then change sides, because a waiting room is always side B.

use std::sync::Arc;

use bytes::Bytes;

use super::call::Call;
use super::transfer::{HandedOver, Moving};
use super::{CallTable, queue_entry};
use crate::call::{
    CallKey, Claim, Established, Facts, FarCall, FormerSession, JoinOffer, Leg, Phase, Revision,
    Taker, Transfer, TransferTarget, reordered, slot,
};
use crate::contract::{
    AdoptMode, Billing, Input, JoinMessage, MovedDialog, QueueOutcome, Record, ReplicatedCall,
    ReplicatedStreamSide,
};
use crate::dialogs::UserAgent;
use crate::env::{Cx, Deferred, Purpose, new_call_id};
use crate::ids::ShardHint;
use crate::inbound::permission;
use crate::media::Side;
use crate::message::wire;
use crate::offer_answer::transfer::{audio_position, match_sessions};
use crate::routing::RecordPolicy;
use crate::sip::{MAX_FORWARDS, Method};
use crate::view::CallViews;

/// The content of a [`JoinMessage`].
enum Message {
    Claim(Box<Claim>),
    /// The answers to a claim, for the call with the REFER.
    Refusal(CallKey, u16),
    Target(CallKey, Box<Target>),
    /// See [`adopt_at_its_shard`].
    Adopt(Box<ReplicatedCall>, AdoptMode, Vec<Arc<MovedDialog>>),
}

/// The target's leg, and the parts of the consultation call that go on with it.
struct Target {
    moving: Moving,
    dialled: Box<str>,
    billing: Billing,
    recording: Option<RecordPolicy>,
    ended_ms: u64,
    /// A component watches the dialog.
    is_watched: bool,
}

impl CallTable {
    pub fn join_message(&mut self, cx: &mut Cx<'_>, message: JoinMessage) {
        match message.0.downcast() {
            Ok(message) => self.send_join(cx, cx.env.node.shard(), *message),
            Err(_) => cx.bug("the message of a transfer has another type"),
        }
    }

    /// Passes a message to a shard, or handles it if that is this one.
    fn send_join(&mut self, cx: &mut Cx<'_>, shard: u32, message: Message) {
        if shard != cx.env.node.shard() {
            return cx.send_to_shard(shard, Input::Join(JoinMessage(Box::new(message))));
        }
        let call = match &message {
            Message::Claim(claim) => cx.env.dialogs.key_of(&claim.tag),
            Message::Refusal(by, _) | Message::Target(by, _) => Some(*by),
            Message::Adopt(..) => None,
        };
        if call.is_some_and(|call| cx.env.node.gate.is_paused(call)) {
            let input = Input::Join(JoinMessage(Box::new(message)));
            return cx.env.node.gate.defer(Deferred::Input(input));
        }
        match message {
            Message::Claim(claim) => {
                let dialog = cx.env.dialogs.find(&claim.tag);
                if let Some(dialog) = dialog.filter(|dialog| dialog.side == Side::A) {
                    self.withdraw_offer(cx, dialog.call);
                }
                let result = dialog.and_then(|dialog| {
                    self.with(cx, dialog.call, |call, cx| call.claimed(cx, dialog.side, &claim))
                });
                if let Err(status) = result.unwrap_or(Err(481)) {
                    self.refuse_claim(cx, claim.by, status);
                }
            }
            Message::Refusal(by, status) if self.awaits_target(by) => {
                self.with(cx, by, |call, cx| call.transfer_failed(cx, status));
            }
            Message::Refusal(..) => {}
            Message::Target(by, target) => self.join(cx, by, *target),
            Message::Adopt(record, mode, _detours) => self.adopt(cx, record, mode),
        }
    }

    pub(super) fn claim_target(&mut self, cx: &mut Cx<'_>, shard: u32, claim: Box<Claim>) {
        self.send_join(cx, shard, Message::Claim(claim));
    }

    pub(super) fn refuse_claim(&mut self, cx: &mut Cx<'_>, by: FarCall, status: u16) {
        self.send_join(cx, by.shard, Message::Refusal(by.key, status));
    }

    fn awaits_target(&self, by: CallKey) -> bool {
        let transfer = self.get(by).and_then(|call| call.phase.up()?.transfer.as_ref());
        transfer.is_some_and(|transfer| transfer.target == TransferTarget::Claimed)
    }

    /// Ends the consultation call `key`, and gives the target's leg to the call with the REFER.
    pub(super) fn give_target(&mut self, cx: &mut Cx<'_>, key: CallKey, to: FarCall) {
        let given = self.with(cx, key, |call, cx| call.give_target(cx, to.shard));
        let Some((target, record)) = given.flatten() else { return self.refuse_claim(cx, to, 481) };
        self.send_join(cx, to.shard, Message::Target(to.key, target));
        self.write_last(cx, key, record);
    }

    /// Makes the call of the target and of the transferee in call `by`.
    fn join(&mut self, cx: &mut Cx<'_>, by: CallKey, target: Target) {
        let hint = match self.get(by) {
            Some(call) if self.awaits_target(by) => call.hint,
            Some(_) | None => return release(cx, by, target),
        };
        let ended_ms = target.ended_ms;
        let context = self.get(by).map(queue_entry::context_of_transferee).unwrap_or_default();
        let of_wait = self.with(cx, by, |call, _| call.leave_position()).flatten();
        let is_to_room = of_wait.is_some();
        let handed = self.with(cx, by, |call, cx| call.hand_over(cx, Some(ended_ms), !is_to_room));
        let Some(HandedOver { mut moving, recording, record }) = handed.flatten() else {
            return release(cx, by, target);
        };
        let Target { moving: mut far, dialled, billing, .. } = target;
        let transferee = moving.leg.dialog.local_tag.clone();
        let watched = target.is_watched.then(|| far.leg.dialog.local_tag.clone());
        let (dialled, billing) = of_wait.unwrap_or((dialled, billing));
        if is_to_room {
            std::mem::swap(&mut moving, &mut far);
        }
        if cx.env.config.calls.anchor_media {
            pair_audio([&mut moving, &mut far]);
        }
        let mut facts =
            Facts::new(ended_ms, dialled, Billing { transfer_of: Some(by.id), ..billing });
        if !context.is_empty() {
            facts.context_brought(&context);
        }
        facts.answered(ended_ms);
        facts.responded(200, "");
        let offers = [&moving, &far].map(|moving| JoinOffer::First(FormerSession::of(&moving.leg)));
        let a = rekeyed(moving.leg, moving.ours);
        let mut b = rekeyed(far.leg, far.ours);
        // The media of both legs follows one address group to another node.
        if a.group != 0 {
            b.group = a.group;
        }
        let phase = Phase::Up(Box::new(Established::new(Box::new(b))));
        let id = new_call_id(cx);
        let Some(key) = self.insert(cx, id, |_, key| Call::new(key, hint, phase, a, facts)) else {
            return moving.fraud_entries.iter().chain(&far.fraud_entries).for_each(|it| it.end(cx));
        };
        self.with(cx, key, |call, cx| {
            call.replica.has_committed_leg = moving.is_committed || far.is_committed;
            call.inherit_capture(moving.capture);
            call.inherit_capture(far.capture);
            call.keep_fraud_entries(Side::A, moving.fraud_entries);
            call.keep_fraud_entries(Side::B, far.fraud_entries);
            call.party_joined(Side::A, moving.identity);
            call.party_joined(Side::B, far.identity);
            let policies = recording.iter().map(|live| &live.policy).chain(&target.recording);
            policies.for_each(|policy| call.recordings.demand(policy));
            call.open_joined(cx, [&moving.streams, &far.streams]);
            call.joined(cx, by, offers, recording);
        });
        cx.env.report_moved_leg(&transferee);
        if let Some(tag) = watched {
            cx.env.watch_dialog(tag);
        }
        self.write_last(cx, by, record);
    }
}

impl Call {
    /// The transferor on `side` of this consultation call wants to leave it to the transferee.
    ///
    /// # Errors
    /// The status for the transferor. The call goes on.
    fn claimed(&mut self, cx: &Cx<'_>, side: Side, claim: &Claim) -> Result<(), u16> {
        if matches!(self.phase, Phase::Ending(_)) || self.media.holds_bye() {
            return Err(481);
        }
        // The call to a third party has no other party that could be transferred.
        if self.a.trunk.config.is_waiting_room() {
            return Err(403);
        }
        if self.phase.up().is_none() || self.view().is_in_transfer() {
            return Err(491);
        }
        let audio = self.view().leg(side.other()).and_then(|leg| audio_position(&leg.sdp));
        // Without the relay each peer gets the SDP of the other, in the order of its lines.
        let can_pair = audio == claim.audio || cx.env.config.calls.anchor_media;
        if audio.is_none() || claim.audio.is_none() || !can_pair {
            return Err(488);
        }
        let target = TransferTarget::Answered(Taker::Referring(claim.by));
        let transfer = Transfer { target, ..Transfer::new(side, 0, true) };
        self.phase.up_mut().ok_or(481u16)?.transfer = Some(Box::new(transfer));
        Ok(())
    }

    /// Ends this consultation call. Returns the target for a call on `shard`, and the last record.
    fn give_target(
        &mut self,
        cx: &mut Cx<'_>,
        shard: u32,
    ) -> Option<(Box<Target>, Option<Record>)> {
        let side = self.phase.up()?.transfer.as_ref()?.by.other();
        let ended_ms = cx.unix_ms();
        let recording = self.recordings.live().map(|recording| recording.policy.clone());
        // Nobody pays for calling a target that has made the consultation call itself.
        let (dialled, billing) = if side == Side::B {
            self.leave_position().unwrap_or_else(|| self.continued())
        } else {
            (wire::uri_of(&self.a.dialog.remote).into(), Billing::default())
        };
        let HandedOver { mut moving, record, .. } = self.hand_over(cx, Some(ended_ms), false)?;
        let tag = moving.leg.dialog.local_tag.clone();
        let is_watched = cx.env.watches.has_leg(&tag);
        cx.env.dialogs.ended(&tag);
        moving.leg.detour = Some(cx.env.node.moved_dialogs.enter(tag, shard));
        let target = Target { moving, dialled, billing, recording, ended_ms, is_watched };
        Some((Box::new(target), record))
    }

    /// The dialled URI and the billing of the call that goes on with leg B of this one.
    fn continued(&self) -> (Box<str>, Billing) {
        let billing = self.facts.billing().clone();
        let own_trunk = self.a.user.is_some().then(|| self.a.trunk.name().clone());
        let billing = Billing {
            source: None,
            user_trunk: billing.user_trunk.clone().or(own_trunk),
            nas: None,
            first_node: None,
            takeovers: Vec::new(),
            silent_since_ms: None,
            capture: None,
            supervision: None,
            ..billing
        };
        (self.facts.dialled().into(), billing)
    }

    /// Like [`Call::continued`], with the caller's position in its queue or slot. `None` unless it waits, and
    /// is the transferor.
    fn leave_position(&mut self) -> Option<(Box<str>, Billing)> {
        self.phase.transfer().filter(|transfer| transfer.by == Side::A)?;
        let queue = Some(queue_entry::of_successor(self.view())?);
        self.facts.queue_result(None, QueueOutcome::Transferred);
        let (dialled, billing) = self.continued();
        Some((dialled, Billing { queue, ..billing }))
    }

    /// Enters a call of two moved legs in the tables, and opens its media at their former ports.
    fn open_joined(&mut self, cx: &mut Cx<'_>, old: [&[ReplicatedStreamSide]; 2]) {
        let key = self.key();
        let plan = self.with_recording(|new, call| Some(new.settle(cx, call, call.phase.b()?)));
        if let Some(plan) = plan {
            plan.apply_to(&mut self.media);
        }
        let Phase::Up(up) = &mut self.phase else { return };
        for (side, leg) in [(Side::A, &self.a), (Side::B, &up.b)] {
            cx.env.dialogs.begun(leg.dialog.local_tag.clone(), key, side, 0);
        }
        up.limit_duration(cx, key, &self.a, &mut self.facts);
        let is_anchored = cx.env.config.calls.anchor_media;
        let kinds = match_sessions([&mut self.a, &mut up.b], is_anchored);
        if is_anchored {
            self.media.take_both_ports(cx, [&mut self.a, &mut up.b], old, &kinds);
        }
        self.media.codecs_restored(&self.a.sdp);
        // Both legs were admitted when their calls began, so no limit refuses them now.
        let source = cx.env.routing.admit(cx.now, &self.a.trunk, true).ok();
        let target = cx.env.routing.carry_on(cx.now, &up.b.trunk);
        let billing = self.facts.billing();
        let caller = permission::count_payer(cx, billing, &up.b, &billing.number);
        let picker = permission::count_picker(cx, self.facts.billing(), &up.b);
        self.admitted(source.into_iter().chain(target).chain(caller).chain(picker));
        self.admitted(permission::count_transferee(cx, &self.a));
        cx.env.stats.attempts += 1;
        cx.env.stats.answered += 1;
        cx.env.stats.calls_up += 1;
        cx.script_answered(self.view());
    }
}

/// Gives the audio of two legs the same position, by which the relay pairs their streams. Both have the lower
/// one.
fn pair_audio(legs: [&mut Moving; 2]) {
    let position = |moving: &Moving| u8::try_from(audio_position(&moving.leg.sdp)?).ok();
    let Some(to) = legs.iter().filter_map(|moving| position(moving)).min() else { return };
    for moving in legs {
        let Some(from) = position(moving).filter(|from| *from != to) else { continue };
        let swaps = moving.leg.sdp.move_line(from, to);
        moving.ours = moving.ours.as_ref().map(|ours| reordered(ours, &swaps));
        for [one, other] in swaps.into_iter().map(|positions| positions.map(usize::from)) {
            if moving.streams.len() <= one.max(other) {
                moving.streams.resize_with(one.max(other) + 1, ReplicatedStreamSide::default);
            }
            moving.streams.swap(one, other);
        }
    }
}

/// A leg that needs a re-INVITE, with our SDP `ours`.
fn rekeyed(mut leg: Leg, ours: Option<Bytes>) -> Leg {
    if let Some(ours) = ours {
        leg.sdp.revise(ours, Revision::Own);
    }
    Leg { moved: true, ..leg }
}

/// Hangs up on a target whose transferee has gone, and waits for no response.
fn release(cx: &mut Cx<'_>, by: CallKey, mut target: Target) {
    let hint = ShardHint(cx.env.node.shard());
    let mut agent = UserAgent::of_call(&mut target.moving.leg, hint, (by, Side::B));
    if let Some((out, bye)) = agent.begin(cx, Method::Bye, MAX_FORWARDS, None) {
        agent.send(cx, bye, out.finish(), Purpose::Stray, None);
    }
    target.moving.end_fraud_entries(cx);
}

/// Leads the requests of a leg to the shard of another node's call, if its tag does not.
pub(super) fn detour(cx: &Cx<'_>, record: &ReplicatedCall, side: Side) -> Option<Arc<MovedDialog>> {
    let tag = &[&record.a, &record.b][slot(side)].dialog.local_tag;
    let hint = ShardHint(record.shard_hash);
    if ShardHint::of_tag(tag.as_bytes())? == hint || record.has_handed_over(side) {
        return None;
    }
    Some(cx.env.node.moved_dialogs.enter(tag.clone(), hint.shard(cx.env.node.shards())))
}

/// Returns the record of another node's call, unless it has gone on to its own shard. A request of a
/// moved dialog brings the record to the shard of its tag, and then follows it.
pub(super) fn adopt_at_its_shard(
    cx: &mut Cx<'_>,
    record: Box<ReplicatedCall>,
    mode: AdoptMode,
) -> Option<(Box<ReplicatedCall>, AdoptMode)> {
    let shard = ShardHint(record.shard_hash).shard(cx.env.node.shards());
    if shard == cx.env.node.shard() {
        return Some((record, mode));
    }
    let detours: Vec<_> =
        Side::BOTH.into_iter().filter_map(|side| detour(cx, &record, side)).collect();
    if detours.is_empty() {
        return Some((record, mode));
    }
    let message = Message::Adopt(record, mode, detours);
    cx.send_to_shard(shard, Input::Join(JoinMessage(Box::new(message))));
    None
}
