//! The steps between the two calls of a transfer. `in_dialog/transfer.rs` describes the whole.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use smallvec::SmallVec;

use super::call::Call;
use super::{CallTable, outbound, queue_entry};
use crate::call::{
    Begin, CallKey, CallTimer, ConnectedIdentity, Facts, FlowRecovery, FormerSession, FraudEntry,
    Initiation, JoinOffer, Leg, Peer, Phase, QueueStay, Recording, Redirections, Referred, Setup,
    Stage, Step, Taker, TargetKind, TransferTarget,
};
use crate::contract::{
    Billing, CaptureContent, CdrIdentity, DialogName, EndCause, EndedBy, Input, LegHistory, Record,
    Replaced, ReplicatedEnd, ReplicatedStreamSide,
};
use crate::dialog::Dialog;
use crate::ending::last_record;
use crate::env::{Cx, Deferred, new_call_id};
use crate::in_dialog::commit;
use crate::in_dialog::transfer::{confirm, write_hand_over};
use crate::inbound::emergency::may_begin_call;
use crate::inbound::permission;
use crate::media::Side;
use crate::message::reason::{EndHeaders, cause};
use crate::message::{body, identity, numbers};
use crate::offer_answer::transfer::{connect, with_own_keys};
use crate::restore::stream_records;
use crate::routing::{Field, Plan, called};
use crate::setup::answered::ELSEWHERE;
use crate::sip::value::FromValue;
use crate::sip::{Message, NameAddr};
use crate::view::CallViews;

/// The time between the CANCEL of a call that rings and the new call to the same phones. A phone with
/// one line is busy until it has ended the first.
const PAUSE: Duration = Duration::from_millis(300);

/// The leg that changes over to the new call, and its side of each stream.
pub(super) struct Moving {
    pub(super) leg: Leg,
    /// Our SDP on the leg, without the SRTP keys of the transferor.
    pub(super) ours: Option<Bytes>,
    pub(super) identity: ConnectedIdentity,
    pub(super) streams: Vec<ReplicatedStreamSide>,
    pub(super) fraud_entries: SmallVec<FraudEntry, 1>,
    /// The cluster has a record of the leg.
    pub(super) is_committed: bool,
    /// The leg's former call was being captured.
    pub(super) capture: Option<CaptureContent>,
}

impl Moving {
    /// Ends the leg's entries in the fraud profiles, because no call takes it.
    pub(super) fn end_fraud_entries(&self, cx: &Cx<'_>) {
        self.fraud_entries.iter().for_each(|entry| entry.end(cx));
    }
}

/// The remains of a call that has handed its leg over.
pub(super) struct HandedOver {
    pub(super) moving: Moving,
    pub(super) recording: Option<Box<Recording>>,
    /// Its last record, if it needs one.
    pub(super) record: Option<Record>,
}

/// Ends the call to a target that gets no transferee. Its leg A is only a copy, and needs no BYE.
fn end_target(call: &mut Call, cx: &mut Cx<'_>) {
    call.end(cx, EndedBy::Caller, Some(Side::A), None);
}

impl Call {
    /// The call to the target failed: the transferring side may try something else.
    pub(super) fn transfer_failed(&mut self, cx: &mut Cx<'_>, status: u16) {
        self.report_failed_transfer(cx, status);
        self.bridge().notify_progress(cx, status);
        let Some(transfer) = self.phase.transfer_mut() else { return };
        transfer.target = TransferTarget::None;
        let by = transfer.by;
        let has_left = transfer.has_left;
        if has_left {
            // The remaining side has no other party.
            self.end(cx, EndedBy::side(by), Some(by), Some(&cause(status)));
        }
        match &mut self.phase {
            Phase::Setup(_) => {}
            Phase::Up(up) => {
                up.transfer = None;
                cx.disarm(&mut up.transfer_timer);
            }
            Phase::Ending(ending) => ending.transfer = None,
        }
    }

    /// The claimed leg has not come, or a peer of this call has not accepted its session.
    pub(super) fn transfer_overdue(&mut self, cx: &mut Cx<'_>) {
        let key = self.key();
        let is_cut_off = cx.env.node.lacks_majority() || self.view().excuses_silence(cx);
        let Some(up) = self.phase.up_mut() else { return };
        match &mut up.joining {
            Some(_) if is_cut_off => up.limit_transfer(cx, key),
            Some(joining) => joining.failure = Some(408),
            None => self.transfer_failed(cx, 408),
        }
    }

    /// Ends this call, and takes the transferee's leg out of it. That peer is sent nothing. The
    /// recording goes with the leg if the call `is_continued`.
    pub(super) fn hand_over(
        &mut self,
        cx: &mut Cx<'_>,
        target_answered_ms: Option<u64>,
        is_continued: bool,
    ) -> Option<HandedOver> {
        if !matches!(self.phase, Phase::Up(_)) {
            return None;
        }
        let transferee = self.phase.transfer()?.by.other();
        let mut leg = self.view().leg(transferee)?.clone();
        leg.history = self.history_of(cx, transferee, target_answered_ms.unwrap_or(cx.unix_ms()));
        let streams = stream_records(self.view(), cx, self.replica.revision());
        let streams = streams.into_iter().map(|stream| match transferee {
            Side::A => stream.a,
            Side::B => stream.b,
        });
        let mut identity = self.view().identity(transferee).settled();
        identity.private = self.view().is_private(transferee);
        let recording = if is_continued { self.recordings.hand_over(cx, transferee) } else { None };
        let ours = with_own_keys(cx, &leg, self.view().leg(transferee.other())?);
        let streams = streams.collect();
        self.hear_transfer(cx, transferee.other());
        // The target's trunk bills from its answer, however long the hand-over has waited.
        if let Some(at_ms) = target_answered_ms {
            self.facts.hung_up(at_ms);
        }
        self.phase.transfer_mut()?.target = TransferTarget::Unconfirmed;
        let record = if commit::is_needed(&self.bridge(), cx) {
            let end = ReplicatedEnd::of_transfer(self.facts.hung_up(cx.unix_ms()));
            last_record::make(&mut self.bridge(), cx, transferee, end)
        } else {
            confirm(&mut self.bridge());
            None
        };
        let fraud_entries = self.take_fraud_entries(cx, transferee);
        let is_committed = commit::is_committed(&self.bridge());
        let capture = self.hand_over_capture();
        let moving = Moving { leg, ours, identity, streams, fraud_entries, is_committed, capture };
        self.hang_up(
            cx,
            EndedBy::Sbc(EndCause::Transferred),
            Some(transferee),
            EndHeaders::default(),
        );
        Some(HandedOver { moving, recording, record })
    }

    /// The history that the leg of a side takes into a call that is answered at `next_answered_ms`.
    fn history_of(
        &self,
        cx: &Cx<'_>,
        side: Side,
        next_answered_ms: u64,
    ) -> Option<Box<LegHistory>> {
        // The party that inherits a position in a queue does not inherit the time spent there.
        let leg = self.view().leg(side).filter(|leg| !leg.trunk.config.is_waiting_room())?;
        let before_ms = leg.history.as_ref().map_or(0, |history| history.connected_ms);
        let here_ms = next_answered_ms.saturating_sub(self.facts.answered_ms()?);
        let outbound = match side {
            Side::A => leg.outbound().cloned(),
            Side::B => outbound::terms_of_b(cx, &self.facts, [&self.a, leg]),
        };
        Some(Box::new(LegHistory {
            outbound,
            connected_ms: before_ms.saturating_add(here_ms),
            assignment: self.view().assignment(side),
        }))
    }

    /// Connects the leg that another call has handed over with the target that has answered.
    fn connect(&mut self, cx: &mut Cx<'_>, by: CallKey, handed: HandedOver) {
        let Moving { mut leg, identity, streams, fraud_entries, is_committed, capture, .. } =
            handed.moving;
        self.replica.has_committed_leg = is_committed;
        self.inherit_capture(capture);
        let former = FormerSession::of(&leg);
        cx.env.dialogs.ended(&self.a.dialog.local_tag);
        // The peer keeps its ports, and learns about the target's media by the re-INVITE below.
        let before = leg.sdp.clone();
        connect(&mut leg.sdp, std::mem::take(&mut self.a.sdp));
        self.a = Leg { moved: true, ..leg };
        let key = self.key();
        if let Phase::Up(up) = &mut self.phase {
            up.limit_duration(cx, key, &self.a, &mut self.facts);
        }
        let parker = permission::count_parker(cx, self.facts.billing());
        let transferee = permission::count_transferee(cx, &self.a);
        self.admitted(parker.into_iter().chain(transferee));
        if self.phase.up().is_some() {
            self.keep_fraud_entries(Side::A, fraud_entries);
        } else {
            fraud_entries.iter().for_each(|entry| entry.end(cx));
        }
        self.media.take_ports(cx, &mut self.a, self.phase.b(), (&before, &streams));
        self.a.sdp.keep_version_of(&before);
        self.media.let_transferee_hear(cx);
        cx.env.dialogs.begun(self.a.dialog.local_tag.clone(), self.key(), Side::A, 0);
        cx.env.report_moved_leg(&self.a.dialog.local_tag);
        // The leg was admitted when its call began, so no limit refuses it now.
        self.admitted(cx.env.routing.admit(cx.now, &self.a.trunk, true).ok());
        let shown = self.view().identity(Side::A).shown.clone();
        self.party_joined(Side::A, ConnectedIdentity { shown, ..identity });
        self.joined(cx, by, [JoinOffer::First(former), JoinOffer::Accepted], handed.recording);
    }

    /// The call has both legs now: offers them its session, and writes its first record.
    pub(super) fn joined(
        &mut self,
        cx: &mut Cx<'_>,
        by: CallKey,
        offers: [JoinOffer; 2],
        recording: Option<Box<Recording>>,
    ) {
        self.with_recording(|recordings, call| recordings.take_over(cx, call, recording));
        self.bridge().begin_joining(cx, by, offers);
        self.write_first_record(cx);
    }

    /// Writes a call that was answered without a caller that waits for its 2xx.
    fn write_first_record(&mut self, cx: &mut Cx<'_>) {
        let Some(wait) = commit::patient_wait(&self.bridge(), cx) else {
            return cx.report_answered(self.view());
        };
        if self.bridge().replicator().write(cx, Some(wait)).is_some() {
            self.facts.write_begun();
        }
    }
}

impl CallTable {
    /// Lets one call of a transfer act on the other.
    pub(crate) fn transfer(&mut self, cx: &mut Cx<'_>, step: Step) {
        if step.calls().into_iter().flatten().any(|call| cx.env.node.gate.is_paused(call)) {
            return cx.env.node.gate.defer(Deferred::Transfer(step));
        }
        match step {
            Step::Revisit(id) => self.revisit(cx, id),
            Step::Begin(begin) => self.call_target(cx, *begin),
            Step::Claim(shard, claim) => self.claim_target(cx, shard, claim),
            Step::Withdraw(caller) => self.withdraw(cx, caller),
            Step::Progress { by, status } => {
                self.with(cx, by, |call, cx| call.bridge().notify_progress(cx, status));
            }
            Step::Failed { by, status } => {
                self.with(cx, by, |call, cx| call.transfer_failed(cx, status));
            }
            Step::AgentAnswered { by } => {
                self.with(cx, by, |call, _| {
                    if let Some(transfer) = call.phase.transfer_mut() {
                        transfer.has_target_answered = true;
                    }
                });
            }
            Step::Answered { by, call } if by == call => self.phone_answered(cx, call),
            Step::Answered { by, call } => {
                let waits = self.with(cx, by, |by, _| {
                    by.phase.transfer_mut().is_some_and(|transfer| transfer.answered(call))
                });
                if waits != Some(true) {
                    self.with(cx, call, end_target);
                }
            }
            Step::HandOver { by, call: Taker::Target(call) } => self.connect_target(cx, by, call),
            Step::HandOver { by, call: Taker::Referring(to) } => self.give_target(cx, by, to),
            Step::Joined { by, status } => {
                self.with(cx, by, |call, _| {
                    if let Some(transfer) = call.phase.transfer_mut() {
                        transfer.outcome = Some(status);
                    }
                });
            }
            Step::Silent { call } => {
                let by = EndedBy::Sbc(EndCause::Media);
                self.with(cx, call, |call, cx| call.end(cx, by, None, Some(&cause(488))));
            }
            Step::Abandoned { call: Taker::Target(call) } => _ = self.with(cx, call, end_target),
            Step::Abandoned { call: Taker::Referring(to) } => self.refuse_claim(cx, to, 481),
        }
    }

    /// Moves the transferee's leg from call `by` to the `call` with the target.
    fn connect_target(&mut self, cx: &mut Cx<'_>, by: CallKey, call: CallKey) {
        self.with(cx, call, |call, cx| call.accept_target(cx));
        let answered_ms = self.get(call).and_then(|call| call.facts.answered_ms());
        let mut handed = self.with(cx, by, |by, cx| by.hand_over(cx, answered_ms, true)).flatten();
        let record = handed.as_mut().and_then(|handed| handed.record.take());
        self.with(cx, call, |call, cx| match handed.take() {
            Some(handed) => call.connect(cx, by, handed),
            None => end_target(call, cx),
        });
        if let Some(unconnected) = handed {
            unconnected.moving.end_fraud_entries(cx);
        }
        self.write_last(cx, by, record);
    }

    /// Writes the last record of a call that has handed its leg over.
    pub(super) fn write_last(&mut self, cx: &mut Cx<'_>, key: CallKey, record: Option<Record>) {
        if let Some(record) = record {
            self.with(cx, key, |call, cx| write_hand_over(&mut call.bridge(), cx, record));
        }
    }

    /// Ends the call that a transfer replaces while it rings. `caller` is the dialog with its caller.
    pub fn withdraw(&mut self, cx: &mut Cx<'_>, caller: Box<DialogName>) {
        let own = cx.env.node.shard();
        let shards = cx.env.node.shards();
        let Some(dialog) = cx.env.dialogs.find(&caller.from_tag) else {
            let shard = cx.ids().hints().of_call_id(caller.call_id.as_bytes()).shard(shards);
            if shard != own {
                cx.send_to_shard(shard, Input::Withdraw(caller));
            }
            return;
        };
        if cx.env.node.gate.is_paused(dialog.call) {
            return cx.env.node.gate.defer(Deferred::Input(Input::Withdraw(caller)));
        }
        let by = EndedBy::Sbc(EndCause::Transferred);
        self.with(cx, dialog.call, |call, cx| match call.phase {
            Phase::Setup(_) => {
                // RFC 3326: the phones do not list a missed call.
                call.abandon(cx, EndHeaders::reason(ELSEWHERE));
                call.fail(cx, 487, "", None, None, by);
            }
            // The target has answered while the REFER was under way.
            Phase::Up(_) | Phase::Ending(_) => call.end(cx, by, None, None),
        });
    }

    /// A phone has answered the first call of a click-to-dial or a callback: calls the other party.
    fn phone_answered(&mut self, cx: &mut Cx<'_>, key: CallKey) {
        self.with(cx, key, |call, cx| {
            let to = call.phase.setup_mut().and_then(|setup| setup.referred.as_mut()?.dials.take());
            call.accept_target(cx);
            // A call from the waiting room has no second party.
            if call.a.trunk.config.is_waiting_room() {
                return call.write_first_record(cx);
            }
            let begun = to.is_some_and(|to| match call.continue_dial(cx) {
                Some(is_calling) => is_calling,
                None => call.bridge().connect_to(cx, Initiation::ClickToDial, Side::B, &to).is_ok(),
            });
            if !begun || !call.bridge().leaves_transfer(cx, Side::A) {
                end_target(call, cx);
            }
        });
    }

    fn call_target(&mut self, cx: &mut Cx<'_>, begin: Begin) {
        let by = begin.by;
        let target = begin.invite.request_uri().map_or("", called);
        let is_emergency = cx.env.routing.table().is_emergency_from(&begin.owner.trunk, target);
        let is_closed = !may_begin_call(cx, self.len(), is_emergency);
        // A node that drains, or that is full of callers who wait, must still serve them.
        if is_closed && self.get(by).is_none_or(|call| call.waiting_room().is_none()) {
            self.with(cx, by, |call, cx| call.transfer_failed(cx, 503));
            return;
        }
        let ringing = begin.replaced.as_ref().and_then(Replaced::ringing_caller);
        let context = self.get(by).map(queue_entry::context_of_transferee).unwrap_or_default();
        let is_pausing = matches!(begin.target, TargetKind::Member(..))
            && self.get(by).is_some_and(|call| queue_entry::has_just_inherited(cx, call, PAUSE));
        let id = new_call_id(cx);
        let Some(key) = self.insert(cx, id, |cx, key| target_call(cx, key, begin)) else { return };
        if let Some(caller) = ringing {
            self.withdraw(cx, caller);
        }
        let is_captured = self.with(cx, by, |call, _| {
            if let Some(transfer) = call.phase.transfer_mut() {
                transfer.target = TransferTarget::Called(key);
            }
            call.running_capture().is_some()
        });
        // The recording goes on in the new call.
        let recording = self.get(by).and_then(|call| call.recordings.live());
        let policy = recording.map(|recording| recording.policy.clone());
        self.with(cx, key, |call, cx| {
            // The capture follows when the target answers. Until then, each attempt to ring an agent would
            // use up one call of a standing order.
            call.capture.ignores_orders = is_captured == Some(true);
            if let Some(policy) = &policy {
                call.recordings.demand(policy);
            }
            if let Some(setup) = call.phase.setup_mut() {
                // The same phone may have rung for the transferor until a moment ago.
                if is_pausing {
                    setup.stage = Stage::Paused(cx.arm(cx.now + PAUSE, key, CallTimer::Pause));
                }
                if !context.is_empty() {
                    call.facts.context_brought(&context);
                    setup.stay = Some(Box::new(QueueStay::Ends(context)));
                }
            }
            if let Some(mut dialer) = call.dialer()
                && matches!(dialer.setup.stage, Stage::Routing)
            {
                dialer.try_next(cx);
            }
        });
    }
}

/// The call to a transfer target. Until the target answers, its leg A is only a copy of the leg that
/// will be connected.
fn target_call(cx: &mut Cx<'_>, key: CallKey, begin: Begin) -> Box<Call> {
    let Begin {
        by,
        hint,
        leg,
        owner,
        initiation,
        mut invite,
        transferor,
        replaced,
        server,
        flow,
        target,
    } = begin;
    let is_for_picker = matches!(target, TargetKind::Picker);
    let (member, queue) = match target {
        TargetKind::Member(member, entry) => (Some(member), Some(entry)),
        TargetKind::Dialled | TargetKind::Picker => (None, None),
    };
    let a_tag: Arc<str> = cx.ids().tag(hint).as_str().into();
    cx.env.dialogs.begun(a_tag.clone(), key, Side::A, 0);
    cx.env.stats.attempts += 1;
    let dialled: Box<str> = invite.request_uri_str().into();
    let billing = Billing {
        user: owner.payer().map(Into::into),
        transfer_of: Some(by.id),
        queue,
        identity: withheld_caller(&invite, &leg),
        ..Billing::default()
    };
    let facts = Facts::new(cx.unix_ms(), dialled.clone(), billing);
    let a = Leg {
        dialog: Dialog { local_tag: a_tag.clone(), ..Dialog::clone(&leg.dialog) }.into(),
        peer: Peer { rel100: false, ..leg.peer },
        recovery: FlowRecovery::default(),
        ..leg
    };
    let named = invite.clone();
    numbers::internationalise(&mut invite, &a.trunk.config, &[Field::From, Field::Pai]);
    numbers::internationalise(&mut invite, &owner.trunk.config, &[Field::To]);
    let offered = body::sdp(&invite).is_some();
    let mut setup = Setup::new(server, invite, offered, flow, a_tag, Plan::default());
    setup.referred = Some(Referred { by, trunk: owner.trunk.clone(), dials: None, transferor });
    setup.received = named.clone();
    setup.search.redirections = Redirections::referred(initiation, dialled, owner, member);
    if is_for_picker {
        setup.stage = Stage::Trying(Box::default());
    } else if replaced.as_ref().is_some_and(|replaced| replaced.ringing.is_some()) {
        setup.stage = Stage::Paused(cx.arm(cx.now + PAUSE, key, CallTimer::Pause));
    } else {
        setup.replaced = replaced;
    }
    let mut call = Call::new(key, hint, Phase::Setup(setup), a, facts);
    call.party_joined(Side::A, ConnectedIdentity::of(&named));
    call
}

/// The number of a transferee whose own From is anonymous, for the CDR of the call to the target.
fn withheld_caller(invite: &Message, transferee: &Leg) -> Option<Box<CdrIdentity>> {
    let from = NameAddr::from_value(&transferee.dialog.remote).ok()?;
    if !identity::is_nobody(&from) {
        return None;
    }
    let asserted = identity::asserted_for_cdr(&invite.from().ok()?, &from)?;
    Some(Box::new(CdrIdentity { asserted: Some(asserted), ..CdrIdentity::default() }))
}
