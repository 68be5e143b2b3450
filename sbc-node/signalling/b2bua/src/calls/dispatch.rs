//! Finds the call that an event belongs to, and passes the event on.
//!
//! Decisions about a call are made by the call itself.

use std::time::Duration;

use super::call::Call;
use super::gate::defer_message;
use super::{CallTable, bye};
use crate::call::{
    CallKey, CallTimer, DialogRef, FORK_OVER, HeldStep, Leg, PendingRequest, Phase, Recipient,
    Referral, Replica, SubKey,
};
use crate::call_id::CallId;
use crate::contract::{
    ClockStep, Command, EndCause, EndedBy, GatherEnd, Input, ResolveError, ResolveId, StoreId,
};
use crate::dialogs::hang_up_stray;
use crate::env::{Cx, Deferred, GroupState, Purpose, ResolveFor, TIMER_LEFT, Timer};
use crate::in_dialog::commit::continue_change;
use crate::in_dialog::transfer;
use crate::inbound::demands;
use crate::media::{MediaId, Side, SrtpKeys};
use crate::media_services::digit_in;
use crate::message::{secure, wire};
use crate::net::{ConnId, Flow, SendError, Target};
use crate::outside::relay::answer_options;
use crate::recording::Recordings;
use crate::registrar::LocatedContact;
use crate::replica::is_writable;
use crate::served;
use crate::service;
use crate::sip::{HeaderName, Message, Method, picture_update};
use crate::takeover::hand_over::confirming_write;
use crate::takeover::rebind::{flow_of_device, flow_of_peer};
use crate::transaction::ServerId;
use crate::view::{CallView, CallViews};

impl CallTable {
    /// The dialog that a request belongs to by its To tag, Call-ID and From tag.
    fn dialog_of(&self, cx: &Cx<'_>, message: &Message) -> Option<DialogRef> {
        let dialog = cx.env.dialogs.find(message.to_tag()?)?;
        let call_id = message.call_id().ok()?;
        self.get(dialog.call)?.has_dialog(&dialog, call_id, message.from_tag()).then_some(dialog)
    }

    /// Handles a request inside a dialog.
    pub fn request(&mut self, cx: &mut Cx<'_>, server: ServerId, flow: Flow, message: Message) {
        let dialog = self.dialog_of(cx, &message);
        let mut pending = PendingRequest { server, request: message, flow };
        let Some(dialog) = dialog else {
            if self.recorder_request(cx, &pending) {
                return;
            }
            let Err(pending) = self.relays.subscriptions.request(cx, pending) else { return };
            let Err(pending) = served::in_dialog(cx, pending) else { return };
            if cx.may_be_on_another_node() {
                // Our transaction is dropped, because the node that has the dialog makes its own.
                cx.env.txn.forget(server);
                return cx.find_node_of_dialog(flow, &pending.request);
            }
            if cx.env.node.may_have_missed_its_call() {
                return cx.env.txn.forget(server);
            }
            cx.env.stats.unknown_dialogs += 1;
            let out = cx.response(&pending.request, &flow, 481, "", None);
            return cx.respond(Recipient::none(), server, 481, out.finish());
        };
        // The call may have paused while the request was waiting for a lookup.
        if cx.env.node.gate.is_paused(dialog.call) {
            cx.env.txn.forget(server);
            return defer_message(cx, &flow, &pending.request);
        }
        cx.own_server(server, Purpose::Invite { call: dialog.call, attempt: 0 });
        let refers = pending.request.method() == Some(&Method::Refer);
        let referral = refers.then(|| Referral::of(self, cx, server, &pending.request));
        if let Some(referral) = &referral
            && self.get(dialog.call).is_some_and(|call| referral.leaves_position(call))
        {
            self.withdraw_offer(cx, dialog.call);
        }
        self.with(cx, dialog.call, |call, cx| {
            call.view().receive(cx, dialog.side, &mut pending.request);
            call.hear_request(cx, dialog.side, &flow, &pending.request);
            let again = pending.again();
            call.dialog_request(cx, dialog, pending, referral);
            call.check_answered(cx, dialog.side, &again);
        });
    }

    /// Handles an ACK outside any transaction: one for our 2xx, or a stray one.
    pub fn ack(&mut self, cx: &mut Cx<'_>, flow: &Flow, message: &Message) {
        let Some(dialog) = self.dialog_of(cx, message) else {
            if self.recorder_ack(cx, message) {
                return;
            }
            if cx.may_be_on_another_node() && message.to_tag().is_some() {
                return cx.find_node_of_dialog(*flow, message);
            }
            cx.env.stats.dropped += 1;
            return;
        };
        self.with(cx, dialog.call, |call, cx| {
            let mut message = message.clone();
            call.view().receive(cx, dialog.side, &mut message);
            let is_first =
                call.view().leg(dialog.side).is_some_and(|leg| leg.dialog.awaits_first_ack());
            let failure = call.bridge().ack(cx, dialog.side, &message);
            if is_first {
                call.bridge().send_held_bye(cx, dialog.side);
            }
            call.end_if_failed(cx, failure);
        });
    }

    /// Handles a CANCEL. The INVITE may be a re-INVITE.
    pub fn cancelled(
        &mut self,
        cx: &mut Cx<'_>,
        call: CallKey,
        server: ServerId,
        message: &Message,
    ) {
        self.with(cx, call, |call, cx| match &call.phase {
            Phase::Setup(setup) if setup.server == server => call.end_by_peer(cx, Side::A, message),
            Phase::Setup(_) | Phase::Up(_) | Phase::Ending(_) => {
                let number = call.exchanges.iter().find(|e| e.serves(server)).map(|e| e.number);
                if let Some(number) = number {
                    call.bridge().cancel_reinvite(cx, number, Some(message));
                }
                let unsent = call.exchanges.held.take_if(|held| {
                    held.pending.server == server && matches!(held.step, HeldStep::Offer { .. })
                });
                if let Some(held) = unsent {
                    call.bridge().answer(cx, held.from, &held.pending, 487, &[]);
                }
            }
        });
    }

    /// A response to the INVITE of an attempt.
    pub fn invite_response(
        &mut self,
        cx: &mut Cx<'_>,
        key: CallKey,
        attempt: u16,
        message: &Message,
    ) {
        let found = self.with(cx, key, |call, cx| {
            let mut message = message.clone();
            call.view().receive(cx, Side::B, &mut message);
            if let Some(trunk) = call.view().trunk(Side::B).map(|trunk| trunk.name().clone()) {
                call.account().on_reply(cx, &trunk, &mut message);
            }
            call.invite_response(cx, attempt, &message);
        });
        if found.is_none() && message.status().is_some_and(|s| (200..300).contains(&s)) {
            self.stray_ok(cx, None, message);
        }
        service::each_of_calls(cx, |service, cx| service.after_invite_response(cx));
    }

    /// A response to a request inside a call.
    pub fn exchange_response(
        &mut self,
        cx: &mut Cx<'_>,
        key: CallKey,
        number: u16,
        message: &Message,
    ) {
        let ok = message.status().is_some_and(|s| (200..300).contains(&s));
        let invite = message.cseq().is_ok_and(|c| c.method == "INVITE");
        let found = self.with(cx, key, |call, cx| {
            let exchange = call.exchanges.take(number);
            // A repeated 2xx finds no exchange any more.
            let is_of_a = message.call_id().is_ok_and(|id| *call.a.dialog.call_id == *id);
            let side = exchange.as_ref().map_or(if is_of_a { Side::A } else { Side::B }, |e| e.to);
            let mut message = message.clone();
            call.view().receive(cx, side, &mut message);
            if let Some(exchange) = exchange {
                if ok {
                    call.hear_success(side);
                }
                let pending = exchange.pending.as_ref().map(PendingRequest::again);
                let failure = call.bridge().exchange_response(cx, exchange, &message);
                call.end_if_failed(cx, failure);
                if let Some(pending) = pending {
                    call.check_answered(cx, side.other(), &pending);
                    if call.replica.revision() > 0 && !cx.env.txn.awaits_final(pending.server) {
                        call.exchanges.note_answered(side.other(), pending);
                    }
                }
            } else if ok
                && invite
                && let Some(mut agent) = call.agent(side)
            {
                agent.acknowledge_again(cx, &message);
            }
        });
        if found.is_none() && ok && invite {
            self.stray_ok(cx, None, message);
        }
    }

    /// A 2xx to an INVITE whose transaction or call is over. Either the ACK was lost, and the leg may
    /// have moved to another call since, or no call wants the 2xx.
    pub fn stray_ok(&mut self, cx: &mut Cx<'_>, flow: Option<&Flow>, message: &Message) {
        let dialog = cx.env.dialogs.find(message.from_tag());
        let known = dialog.filter(|d| {
            let leg = self.get(d.call).and_then(|c| c.leg(d.side));
            let to_tag = message.to_tag().unwrap_or("");
            leg.is_some_and(|l| message.call_id().is_ok_and(|id| l.dialog.is(id, to_tag)))
        });
        match known {
            Some(dialog) => {
                self.with(cx, dialog.call, |call, cx| {
                    let mut ok = message.clone();
                    call.view().receive(cx, dialog.side, &mut ok);
                    call.bridge().stray_ok(cx, dialog.side, ok);
                });
            }
            None if self.recorder_ok_again(cx, message) => {}
            // The call may still be on its way here with that address, and the callee repeats its 2xx.
            None if flow.is_some_and(|flow| cx.group_state(flow) == GroupState::Absent) => {}
            None if cx.env.node.may_have_missed_its_call() => {}
            None => hang_up_stray(cx, message, flow),
        }
    }

    /// A client transaction of a call ended without a final response.
    /// A request had no answer in time, or could not be sent for the reason in `error`.
    pub fn client_failed(&mut self, cx: &mut Cx<'_>, purpose: Purpose, error: Option<SendError>) {
        if cx.env.node.gate.is_owner_paused(purpose, &cx.env.dialogs) {
            return cx.env.node.gate.defer(Deferred::FailedRequest(purpose, error));
        }
        let status = if error.is_some() { 503 } else { 408 };
        match purpose {
            Purpose::Invite { call, attempt } => {
                self.with_dialer(cx, call, |dialer, cx| dialer.attempt_lost(cx, attempt, error));
            }
            Purpose::Exchange { call, number } => {
                self.with(cx, call, |call, cx| {
                    let failure = call.bridge().exchange_failed(cx, number, status);
                    call.end_if_failed(cx, failure);
                });
            }
            Purpose::Signing(call, id) => {
                self.with_dialer(cx, call, |dialer, cx| dialer.signing_request_lost(cx, id));
            }
            Purpose::Recorder(id) => self.recorder_unreached(cx, id, error.is_some()),
            Purpose::Relay { index, number } => self.relays.failed(cx, index, number),
            Purpose::Subscription { index, number, exchange } => {
                let key = SubKey { index, number };
                self.relays.subscriptions.failed(cx, key, exchange, status);
            }
            Purpose::Probe(_)
            | Purpose::Registration(_)
            | Purpose::ForwardedRegister(_)
            | Purpose::Ping(_)
            | Purpose::Notify { .. }
            | Purpose::UnsolicitedMwi(_)
            | Purpose::StoredMessage(_)
            | Purpose::Stray => {}
        }
    }

    pub fn timer(&mut self, cx: &mut Cx<'_>, timer: Timer) {
        if timer.what == CallTimer::Subscription {
            return self.relays.subscriptions.timer(cx, timer.call);
        }
        self.with(cx, timer.call, |call, cx| match timer.what {
            CallTimer::Attempt(number) => match call.dialer() {
                Some(mut dialer) => dialer.attempt_timer(cx, number),
                None => cx.bug(TIMER_LEFT),
            },
            CallTimer::Pause => match call.dialer() {
                Some(mut dialer) => dialer.pause_timer(cx),
                None => cx.bug(TIMER_LEFT),
            },
            CallTimer::Dialogs => {
                call.dialogs_timer_fired();
                call.update_dialogs(cx);
            }
            CallTimer::Duration => call.end_at_limit(cx),
            CallTimer::Transfer => call.transfer_overdue(cx),
            CallTimer::Announcement => call.announced(cx),
            CallTimer::Gather(side) => call.with_services(|services, call| {
                services.end_gather(cx, call.key.id, side, GatherEnd::Timeout);
            }),
            CallTimer::HeldBye => {
                let command = call.with_services(|services, _| services.release_bye(cx));
                call.obey(cx, command);
            }
            CallTimer::Recording => call.recordings.timer_ran_out(),
            CallTimer::Subscription => {}
        });
    }

    pub fn resolved(
        &mut self,
        cx: &mut Cx<'_>,
        id: ResolveId,
        result: Result<Vec<Target>, ResolveError>,
    ) {
        let Some(whom) = cx.env.waiters.take_address(id) else { return };
        match whom {
            ResolveFor::Attempt { call, attempt } => {
                self.with_dialer(cx, call, |dialer, cx| dialer.resolved(cx, attempt, result));
            }
            ResolveFor::Signing { call, id } => {
                let targets = result.unwrap_or_default();
                self.with_dialer(cx, call, |it, cx| it.signing_peer_resolved(cx, id, targets));
            }
            ResolveFor::Leg { call, side } => {
                self.with(cx, call, |call, _| {
                    if let Some(leg) = call.leg_mut(side) {
                        leg.hop_resolved(result);
                    }
                });
            }
            ResolveFor::Relay { index, number } => {
                self.relays.resolved(cx, index, number, result);
            }
            ResolveFor::Recorder { call } => self.recorder_resolved(cx, call, id, result),
            ResolveFor::Lost { .. } => {}
            ResolveFor::Subscription { key, side } => {
                self.relays.subscriptions.resolved(key, side, result);
            }
        }
    }

    /// The contacts of a user, for the call or request that waits for them.
    pub fn located(&mut self, cx: &mut Cx<'_>, id: ResolveId, found: Vec<LocatedContact>) {
        match cx.env.waiters.take_address(id) {
            Some(ResolveFor::Attempt { call, attempt }) => {
                self.with_dialer(cx, call, |dialer, cx| dialer.located(cx, attempt, found));
            }
            Some(ResolveFor::Relay { index, number }) => {
                self.relays.located(cx, index, number, found);
            }
            Some(ResolveFor::Lost { call, side }) => {
                self.with(cx, call, |call, cx| {
                    call.bridge().rebind(cx, side, |leg| flow_of_device(leg, &found))
                });
            }
            Some(ResolveFor::Subscription { key, side }) => {
                self.relays.subscriptions.located(cx, key, side, &found);
            }
            Some(
                ResolveFor::Leg { .. } | ResolveFor::Signing { .. } | ResolveFor::Recorder { .. },
            )
            | None => {}
        }
    }

    /// Another shard has a connection from a trunk's peer: lost legs to that peer use it.
    pub fn peer_found(&mut self, cx: &mut Cx<'_>, flow: &Flow) {
        for (call, side) in cx.env.peers.answered(flow) {
            // A paused call searches again when it resumes.
            if cx.env.node.gate.is_paused(call) {
                continue;
            }
            self.with(cx, call, |call, cx| {
                call.bridge().rebind(cx, side, |leg| flow_of_peer(leg, *flow))
            });
        }
    }

    pub fn stored(&mut self, cx: &mut Cx<'_>, id: StoreId, replicated: bool) {
        if let Some(key) = cx.env.waiters.write_ended(id) {
            self.with(cx, key, |call, cx| {
                call.stored(cx, id, replicated);
                call.recordings.commit_ended(id);
                continue_change(&mut call.bridge(), cx, id, replicated);
                bye::answer_stored(call, cx, id);
                if confirming_write(call.view()) == Some(id) {
                    cx.env.stats.unreplicated += u64::from(!replicated);
                    transfer::confirm(&mut call.bridge());
                }
            });
        }
    }

    pub fn media_timeout(&mut self, cx: &mut Cx<'_>, session: MediaId) {
        let Some(key) = self.key_of(CallId(session.0)) else { return };
        self.with(cx, key, |call, cx| {
            // The session timers of such a call find out whether it is still wanted.
            if call.media.may_be_silent() {
                return;
            }
            // The anchor reports the timeout again if no media follows the cloud's delivery.
            if call.view().was_undelivered(cx, MEDIA_RETURNS_WITHIN) {
                return;
            }
            cx.env.stats.media_timeouts += 1;
            let reason = "SIP;cause=408;text=\"Media timeout\"";
            call.end(cx, EndedBy::Sbc(EndCause::MediaTimeout), None, Some(reason));
        });
    }

    pub fn media_latched(&mut self, cx: &mut Cx<'_>, session: MediaId) {
        let Some(key) = self.key_of(CallId(session.0)) else { return };
        self.with(cx, key, |call, _| call.replica.outdate());
    }

    pub fn media_secured(
        &mut self,
        cx: &mut Cx<'_>,
        session: MediaId,
        (stream, side): (usize, Side),
        keys: Box<SrtpKeys>,
    ) {
        let Some(key) = self.key_of(CallId(session.0)) else { return };
        self.with(cx, key, |call, _| {
            call.media.agreed(stream, side, keys);
            call.replica.outdate();
        });
    }

    pub fn media_insecure(&mut self, cx: &mut Cx<'_>, session: MediaId, reason: &str) {
        let Some(key) = self.key_of(CallId(session.0)) else { return };
        let reason = format!("SIP;cause=488;text=\"{reason}\"");
        self.with(cx, key, |call, cx| {
            call.end(cx, EndedBy::Sbc(EndCause::MediaSecurity), None, Some(&reason));
        });
    }

    pub fn command(&mut self, cx: &mut Cx<'_>, command: &Command) {
        let hang_up = |call: &mut Call, cx: &mut Cx<'_>, cause| {
            call.end(cx, EndedBy::Sbc(cause), None, Some("SIP;cause=503;text=\"Hung up\""));
        };
        match command {
            Command::Hangup(id) => {
                if let Some(key) = self.key_of(*id) {
                    self.with(cx, key, |call, cx| hang_up(call, cx, EndCause::Operator));
                }
            }
            Command::HangupAll => {
                // The backlog comes first, because it may have a peer's BYE.
                if self.resume_to_stop(cx) {
                    let again = Input::Command(Command::HangupAll);
                    return cx.env.node.gate.defer(Deferred::Input(again));
                }
                for key in self.running_where(cx, |_| true) {
                    self.with(cx, key, |call, cx| hang_up(call, cx, EndCause::Shutdown));
                }
            }
            Command::Forget(id) => self.forget_call(cx, *id),
            Command::EndedElsewhere(id) => self.end_elsewhere(cx, *id),
            Command::Group { group, change } => {
                self.group_changed(cx, *group, change);
                self.write_unconfirmed(cx);
            }
            Command::TakeOver => cx.env.node.takeover_begins(cx.now),
            Command::FirstLease => self.write_again(cx, |_, replica, _| replica.is_undated),
            Command::MajorityLost(at) => {
                self.pause(cx, |_| true);
                let lost_at = cx.env.node.groups.majority_lost_at.get_or_insert(*at);
                *lost_at = (*lost_at).min(*at);
            }
            Command::MajorityBack { .. } => self.majority_is_back(cx),
            Command::MissedTime(missed) => {
                if let Some(step) = ClockStep::of_missed(*missed, cx.env.clock.offset_ms) {
                    self.step_clock(step);
                }
            }
            Command::Drain(on) => cx.env.node.is_draining = *on,
            Command::Trace { call, on } => cx.env.tracer.watch(*call, *on),
        }
    }

    fn majority_is_back(&mut self, cx: &mut Cx<'_>) {
        cx.users.held_registers.majority_is_back();
        let Some(lost_at) = cx.env.node.groups.majority_lost_at.take() else { return };
        let waits = |call: CallView<'_>| call.phase.up().is_some_and(|up| up.put_off.is_some());
        for key in self.running_where(cx, waits) {
            self.with(cx, key, |call, cx| {
                let put_off = call.phase.up_mut().and_then(|up| up.put_off.take());
                // Media may be back, and the anchor reports its timeout again if not.
                if let Some(end) = put_off.filter(|end| end.cause != EndCause::MediaTimeout) {
                    call.end(cx, EndedBy::Sbc(end.cause), end.gone, end.reason.as_deref());
                }
            });
        }
        self.note_outage(cx, lost_at);
        self.resume_decided(cx);
        self.write_unconfirmed(cx);
    }

    /// Writes the calls whose last write may have failed, if the node is able to again.
    fn write_unconfirmed(&mut self, cx: &mut Cx<'_>) {
        self.write_again(cx, |call, replica, cx| replica.is_unconfirmed && is_writable(call, cx));
    }

    fn write_again(
        &mut self,
        cx: &mut Cx<'_>,
        is_due: impl Fn(CallView<'_>, &Replica, &Cx<'_>) -> bool,
    ) {
        let replica = |key: CallKey| &self.slots[key.index as usize].replica;
        for key in self.running_where(cx, |call| is_due(call, replica(call.key), cx)) {
            self.with(cx, key, |call, _| call.replica.outdate());
        }
    }
}

/// The time in which the anchor notices the media of a call, once a cloud delivers it.
const MEDIA_RETURNS_WITHIN: Duration = Duration::from_secs(2);

impl Call {
    /// The requests of a leg that has used this connection now go to its Contact, or wait.
    pub(super) fn lose_connection(&mut self, cx: &mut Cx<'_>, conn: ConnId) {
        for side in Side::BOTH {
            if let Some(mut agent) = self.agent(side)
                && agent.leg.connection() == Some(conn)
            {
                agent.lose_connection(cx);
            }
        }
    }

    /// Checks the CSeq of a request inside one of the call's dialogs and passes it to
    /// its operation.
    fn dialog_request(
        &mut self,
        cx: &mut Cx<'_>,
        dialog: DialogRef,
        pending: PendingRequest,
        referral: Option<Referral>,
    ) {
        let dialog = self.phase.forked(dialog, &pending.request);
        let DialogRef { side, fork, .. } = dialog;
        let seq = pending.request.cseq().map_or(0, |c| c.number);
        let method = pending.request.method().cloned().unwrap_or(Method::Options);
        let is_exposed = |leg: &mut Leg| secure::exposes_session(leg, &pending);
        if self.bridge().leg_at_mut(side, fork).is_some_and(is_exposed) {
            return self.bridge().answer(cx, side, &pending, 403, &[]);
        }
        // After a stall, the former node forwards requests that the peer may already have repeated here.
        let is_passed_on = cx.env.node.is_sent_here;
        let is_late_copy = |leg: &mut Leg| leg.is_repeated(&pending.flow, seq) && is_passed_on;
        if self.bridge().leg_at_mut(side, fork).is_some_and(is_late_copy)
            || self.bridge().take_seq(&dialog, seq).is_err()
        {
            return self.bridge().answer(cx, side, &pending, 500, &[]);
        }
        if let Err(refuse) = demands::require(&pending.request) {
            return self.bridge().answer(cx, side, &pending, refuse.status, &refuse.headers);
        }
        if let Some(leg) = self.bridge().leg_at_mut(side, fork) {
            leg.came_by(cx, &pending.flow);
            // A peer that hangs up by itself needs no BYE from us.
            leg.recovery.holds_bye &= method != Method::Bye;
        }
        // A request cannot reach a side that has hung up, so the call ends first.
        let held = self.media.release_bye(cx);
        self.obey(cx, held);
        let gone = matches!(self.phase, Phase::Ending(_)) || fork == FORK_OVER;
        let up = matches!(self.phase, Phase::Up(_));
        // A connection may deliver a copy long after another node has refused the request.
        let may_be_stale = pending.flow.transport.is_reliable()
            && self.view().leg(side).is_some_and(|leg| leg.dialog.has_inherited_request(seq));
        self.bridge().send_held_bye(cx, side);
        match method {
            Method::Bye
                if self.media.all_services().is_some()
                    && fork != FORK_OVER
                    && self.with_services(|services, call| {
                        services.holds_bye(cx, call, side, &pending.request)
                    }) =>
            {
                bye::accept(self, cx, (side, &pending), |_, _| {});
            }
            Method::Bye => {
                bye::accept(self, cx, (side, &pending), |call, cx| call.bye(cx, dialog, &pending));
            }
            Method::Prack => self.bridge().prack(cx, dialog, pending),
            Method::Update
                if side == Side::A && self.phase.is_own_early_dialog(&pending.request) =>
            {
                self.bridge().update_own_dialog(cx, &pending);
            }
            Method::Options if !gone => answer_options(cx, self.view().recipient(side), &pending),
            // A retransmission after a takeover: the 202 was lost, and the transfer has succeeded since.
            Method::Refer
                if gone
                    && self.phase.transfer().is_some_and(|it| it.has_succeeded_for(side, seq)) =>
            {
                self.bridge().accept_refer(cx, side, &pending);
            }
            _ if gone => self.bridge().answer(cx, side, &pending, 481, &[]),
            Method::Invite | Method::Update if may_be_stale => {
                self.bridge().answer(cx, side, &pending, 491, &[]);
            }
            Method::Invite | Method::Update => self.bridge().change_session(cx, dialog, pending),
            Method::Info
                if let Some(digit) = digit_in(self.view(), &pending.request)
                    && self.with_services(|services, call| {
                        services.takes_info(cx, call, dialog, digit)
                    }) =>
            {
                self.bridge().answer(cx, side, &pending, 200, &[]);
            }
            Method::Info
                if picture_update::is_request(&pending.request)
                    && self.media.request_key_frames(cx, side.other()) =>
            {
                self.bridge().answer(cx, side, &pending, 200, &[]);
            }
            Method::Info | Method::Message | Method::Notify | Method::Subscribe => {
                self.bridge().pass_on(cx, dialog, pending, &[]);
            }
            Method::Refer if up && let Some(referral) = referral => {
                self.bridge().refer(cx, side, pending, referral);
            }
            // Too early: the dialog is not confirmed yet.
            Method::Refer => self.bridge().answer(cx, side, &pending, 491, &[]),
            Method::Ack | Method::Cancel => {}
            Method::Register | Method::Publish | Method::Options => {
                self.bridge().answer(cx, side, &pending, 405, &[allow()]);
            }
            Method::Other(_) => self.bridge().answer(cx, side, &pending, 501, &[allow()]),
        }
    }

    /// Makes sure that a request inside a dialog gets a final response, now or by an exchange that
    /// is still running. Otherwise there is a bug, and the peer gets a 500 instead of waiting.
    fn check_answered(&mut self, cx: &mut Cx<'_>, side: Side, pending: &PendingRequest) {
        if !cx.env.txn.awaits_final(pending.server) || self.exchanges.serves(pending.server) {
            return;
        }
        let method = pending.request.method();
        debug_assert!(false, "{method:?} of side {side:?} is left unanswered");
        let method = method.map_or("", Method::as_str);
        tracing::error!(call = %self.key().id, method, ?side, "bug: a request was left unanswered");
        // The 500 completes the transaction, so the call need not end.
        cx.env.stats.unanswered += 1;
        self.bridge().answer(cx, side, pending, 500, &[]);
    }
}

fn allow() -> (HeaderName, String) {
    (HeaderName::Allow, wire::ALLOW.to_owned())
}
