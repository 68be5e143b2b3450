//! Drives the set-up of calls: passes events to the types of `setup`, and carries out their results
//! that concern the rest of the call, which are its recording, its exchanges and its phase.

use super::call::Call;
use super::hand_over::refuses_answer;
use super::{CallTable, acceptance};
use crate::call::{
    Answered, Awaited, CallKey, FinalRefusal, Initiation, Leg, Phase, SigningId, Stage, Step,
};
use crate::call_id::CallId;
use crate::consult::Reply;
use crate::contract::{Dial, EndCause, EndedBy, NotDialled, ResolveId};
use crate::dialogs::hang_up_stray;
use crate::env::{
    Candidate, Cx, InboundRequest, PendingAdmission, Purpose, Refuse, Waiter, WaitsFor,
};
use crate::inbound::refusal::refuse_call;
use crate::media::Side;
use crate::message::reason::EndHeaders;
use crate::message::refer_to::named;
use crate::net::INTERNAL;
use crate::offer_answer::passing::Refusal;
use crate::recording::Recordings;
use crate::routing::Transfers;
use crate::served;
use crate::service::{self, Consultation, Rejection};
use crate::setup::answered::{LOST, is_answer_in};
use crate::setup::attempt::offer;
use crate::setup::dial::first_call;
use crate::setup::invite::{self, ConsultingCall, NewCall, Treatment};
use crate::setup::redirect_server;
use crate::sip::Message;
use crate::view::CallViews;
use crate::waiting::replaces::find_anywhere;

impl CallTable {
    /// An INVITE outside any dialog.
    pub fn invite(&mut self, cx: &mut Cx<'_>, request: InboundRequest) {
        // A failure would end the call for a caller that still waits for the 2xx.
        if self.answered_elsewhere.has(cx.now, &request.message) {
            return cx.env.txn.forget(request.server);
        }
        let consulting_call = match self.consultation_of(cx, &request) {
            Ok(consulting_call) => consulting_call,
            Err(Rejection(status, reason)) => {
                return refuse_call(cx, &request.incoming(), &Refuse::new(status, reason));
            }
        };
        if let Some(new) = Candidate::received(cx, request, consulting_call, self) {
            self.begin(cx, new);
        }
    }

    /// The terms of an INVITE that a service recognises as a consultation call; `None` for any other INVITE.
    fn consultation_of(
        &mut self,
        cx: &mut Cx<'_>,
        request: &InboundRequest,
    ) -> Result<Option<Box<ConsultingCall>>, Rejection> {
        // Such a call is made at the cost of another call's owner, so no peer outside the process may make one.
        if request.flow.local != INTERNAL {
            return Ok(None);
        }
        let found = service::find(cx, |service| service.consultation(cx, &request.message));
        let Some((_, consultation)) = found else { return Ok(None) };
        let consultation = consultation?;
        if cx.env.node.gate.is_paused(consultation.call) {
            return Err(Rejection(503, ""));
        }
        let consulting_call = self.consulting_call(cx, &consultation).ok_or(Rejection(403, ""))?;
        Ok(Some(consulting_call))
    }

    /// The terms of a consultation call, if the other call is up and the consulting party may transfer it.
    fn consulting_call(
        &mut self,
        cx: &mut Cx<'_>,
        consultation: &Consultation,
    ) -> Option<Box<ConsultingCall>> {
        let Consultation { call: key, side, presents_caller } = *consultation;
        let found = self.with(cx, key, |call, cx| {
            call.phase.up()?;
            let bridge = call.bridge();
            let dial = if presents_caller { Some(bridge.bridged_dial(cx, side)?) } else { None };
            Some((bridge.referrer(cx, side)?, dial))
        });
        let ((owner, initiation), dial) = found.flatten()?;
        // The party on that side must itself be inside the process, and its trunk must allow transfers.
        if initiation != Initiation::BotTransfer
            || owner.trunk.config.transfers == Transfers::Refuse
        {
            return None;
        }
        Some(Box::new(ConsultingCall { of: key.id, owner, dial }))
    }

    /// Calls the phones of a user. Once one is answered, the other party is called.
    pub fn dial(&mut self, cx: &mut Cx<'_>, dial: &Dial) -> Result<CallId, NotDialled> {
        let (id, first) = first_call(dial, cx, self.len())?;
        let key = self.insert(cx, id, |cx, key| Call::opened(first.open(cx, key), cx, key));
        self.with_dialer(cx, key.ok_or(NotDialled::Full)?, |dialer, cx| dialer.try_next(cx));
        Ok(id)
    }

    /// Takes the answer of a service. Its call may have been cancelled meanwhile.
    pub fn answered_from_outside(&mut self, cx: &mut Cx<'_>, id: ResolveId, reply: Reply) {
        match (cx.env.waiters.take(id, WaitsFor::Service), reply) {
            (Some(Waiter::Candidate { candidate, ticket }), reply) => {
                if let Some(new) = candidate.answered(cx, ticket, reply, self.len()) {
                    self.begin(cx, new);
                }
            }
            (Some(Waiter::Contact { call, mut ticket }), reply) => {
                self.with_dialer(cx, call, |dialer, cx| {
                    dialer.contact_answered(cx, &mut ticket, reply)
                });
                cx.forget_ticket(ticket);
            }
            (Some(Waiter::Failure { call, ticket, over }), Reply::Found(found)) => {
                let taken = self.with_dialer(cx, call, |dialer, cx| {
                    dialer.failure_looked_up(cx, ticket, over, found);
                });
                if taken.is_none() {
                    cx.forget_ticket(Some(ticket));
                }
            }
            (Some(Waiter::HeldInvite(by, call)), reply) => {
                self.with_dialer(cx, call, |dialer, cx| dialer.release_invites(cx, by, &reply));
            }
            (Some(Waiter::HeldPhones(by, phones)), reply) => {
                self.with_dialer(cx, phones.call, |dialer, cx| {
                    dialer.release_phones(cx, by, *phones, &reply)
                });
            }
            (Some(Waiter::HeldText(held)), reply) => served::release_text(cx, &held, &reply),
            (Some(Waiter::HeldSubscription(by, asker, ask)), reply) => {
                served::release_subscription(cx, by, asker, &ask, &reply);
            }
            (_, _) => {}
        }
    }

    /// A response of a signing service. Its call may have ended meanwhile.
    pub fn signing_response(
        &mut self,
        cx: &mut Cx<'_>,
        call: CallKey,
        id: SigningId,
        response: &Message,
    ) {
        let Some(status) = response.status().filter(|status| *status >= 200) else { return };
        if status < 300 {
            hang_up_stray(cx, response, None);
        }
        self.with_dialer(cx, call, |dialer, cx| dialer.signing_answered(cx, id, status, response));
    }

    /// The cluster has answered whether a limit has capacity. The call may have ended meanwhile.
    pub fn capacity_answered(&mut self, cx: &mut Cx<'_>, id: ResolveId) {
        let Some(Waiter::Admission(pending)) = cx.env.waiters.take(id, WaitsFor::Admission) else {
            return;
        };
        match pending {
            PendingAdmission::Invite(candidate) => {
                if let Some(new) = candidate.admit(cx, self.len()) {
                    self.begin(cx, new);
                }
            }
            PendingAdmission::Announcement(candidate, why) => {
                if let Some(new) = candidate.refuse_audibly(cx, *why, self.len()) {
                    self.begin(cx, new);
                }
            }
            PendingAdmission::Contact(call) => {
                self.with_dialer(cx, call, |dialer, cx| {
                    if matches!(dialer.setup.stage, Stage::Routing) {
                        dialer.try_redirection(cx);
                    }
                });
            }
            PendingAdmission::Target(call) => {
                self.with_dialer(cx, call, |dialer, cx| {
                    if matches!(dialer.setup.stage, Stage::Routing) {
                        dialer.try_next(cx);
                    }
                });
            }
            PendingAdmission::Phones(phones) => {
                self.with_dialer(cx, phones.call, |dialer, cx| dialer.admit_phones(cx, *phones));
            }
            PendingAdmission::Recorder(call) => self.recorder_admitted(cx, call, id),
        }
    }

    /// Makes the call of an accepted INVITE, and begins its service.
    pub(super) fn begin(&mut self, cx: &mut Cx<'_>, mut new: NewCall) {
        let dials = matches!(new.service, Treatment::Dial | Treatment::Consultation(_));
        let confirms = matches!(new.service, Treatment::Confirm);
        let replaced = if dials { self.find_replaced(cx, &mut new) } else { Ok(()) };
        if let Some(redirect) = new.accepted.redirect() {
            return redirect_server::answer(cx, new, &redirect);
        }
        if let Err(status) = replaced {
            new.accepted.drop_it(cx);
            return new.candidate.refuse(cx, Refuse::new(status, ""));
        }
        let server = new.candidate.request.server;
        let id = new.candidate.id;
        let key = self.insert(cx, id, |cx, key| Call::opened(invite::make(cx, new, key), cx, key));
        let Some(key) = key else { return };
        cx.own_server(server, Purpose::Invite { call: key, attempt: 0 });
        self.with(cx, key, |call, cx| {
            if confirms {
                call.confirm(cx);
            } else if dials && let Some(mut dialer) = call.dialer() {
                dialer.try_next(cx);
            }
        });
    }

    /// Looks up the Replaces of a new INVITE. It is translated later, when the target is known.
    ///
    /// # Errors
    /// The status of RFC 3891 §3, if the caller may not know such a dialog or is too late for it.
    fn find_replaced(&self, cx: &Cx<'_>, new: &mut NewCall) -> Result<(), u16> {
        let request = &new.candidate.request;
        let name = match named(cx, &request.message) {
            Ok(Some(name)) if new.accepted.replaced.is_none() => name,
            Ok(_) => return Ok(()),
            Err(()) => return Err(481),
        };
        let Some(replaced) = find_anywhere(self, cx, request.server, &name) else {
            return if new.accepted.replaces_elsewhere(name) { Ok(()) } else { Err(481) };
        };
        if !new.accepted.originator.may_replace(cx, &replaced) {
            return Err(481);
        }
        if name.early_only && !replaced.is_pickup() && replaced.ringing.is_none() {
            return Err(486);
        }
        new.accepted.replaced = Some(replaced);
        Ok(())
    }
}

/// Leg `b` has answered. The 2xx for the caller waits for a transferee, the recording and the commit.
pub(super) fn conclude(call: &mut Call, cx: &mut Cx<'_>, b: Box<Leg>, answered: Answered) {
    let key = call.key();
    let query = acceptance::query_for(cx, call.view(), &b);
    let Phase::Setup(setup) = &mut call.phase else { return cx.bug("a call is answered twice") };
    if let Some(query) = query {
        cx.env
            .transfers
            .extend(setup.referred.as_ref().map(|it| Step::AgentAnswered { by: it.by }));
        call.facts.answered(cx.unix_ms());
        setup.hold(b, answered, Awaited::Acceptance(query.key));
        call.ask_to_accept(cx, query);
    } else if let Some(referred) = &setup.referred {
        cx.env.transfers.push_back(Step::Answered { by: referred.by, call: key });
        call.facts.answered(cx.unix_ms());
        setup.hold(b, answered, Awaited::Transferee);
    } else if call.recordings.live().is_some() {
        // The recording begins first, and then commits the answer.
        setup.hold(b, answered, Awaited::Recorder);
    } else {
        call.commit(cx, b, answered);
    }
}

impl Call {
    /// Runs after every event of a call: sends the INVITEs that have become due, or the refusal.
    pub(super) fn follow_setup(&mut self, cx: &mut Cx<'_>) {
        let mut has_invited = false;
        loop {
            let Some(mut dialer) = self.dialer() else { return };
            let next = dialer.next_leg(cx);
            if next.as_ref().is_some_and(|(number, b)| dialer.holds_for_service(cx, *number, b)) {
                continue;
            }
            if next.as_ref().is_some_and(|(number, b)| dialer.holds_for_signature(cx, *number, b)) {
                continue;
            }
            for route in std::mem::take(&mut dialer.setup.search.controlled_routes) {
                self.recordings.demand_of_route(cx, &route);
            }
            let Some(mut caller) = self.responder() else { return };
            let (number, mut b) = match next {
                Some((number, b)) if caller.holds_for_caller(cx, number, &b) => continue,
                Some(next) => next,
                None if caller.follow_reservation(cx) => continue,
                None => break,
            };
            // A call that must be recorded does not ring without a recorder.
            let plan = self.with_recording(|recording, call| recording.plan(cx, call, &b));
            plan.apply_to(&mut self.media);
            let Phase::Setup(setup) = &self.phase else { return };
            if setup.is_emergency() {
                self.media.emergency_known();
            }
            let offer = plan
                .check(cx)
                .and_then(|()| offer(cx, setup.invite(), &mut self.media, &mut self.a, &mut b));
            let Some(mut dialer) = self.dialer() else { return };
            has_invited |= offer.is_ok();
            match offer {
                Ok(offer) => dialer.invite(cx, number, b, offer),
                Err(failure) => dialer.end_attempt(cx, number, *failure),
            }
        }
        let trying = self.phase.setup_mut().and_then(|setup| setup.trying_mut());
        if trying.is_some_and(|trying| std::mem::take(&mut trying.owes_ringing))
            && let Some(mut caller) = self.responder()
        {
            caller.ring_while_waking(cx);
        }
        if has_invited {
            self.replica.outdate();
        }
        let Some(refusal) = self.phase.setup_mut().and_then(|setup| setup.take_refused()) else {
            return;
        };
        let refusal = self.responder().and_then(|mut caller| caller.announce(cx, *refusal));
        if let Some(FinalRefusal { status, reason, message, retry_after_s, by }) = refusal {
            self.fail(cx, status, &reason, message.as_ref(), retry_after_s, by);
        }
    }

    /// A response to the INVITE of an attempt.
    pub(super) fn invite_response(&mut self, cx: &mut Cx<'_>, number: u16, message: &Message) {
        let status = message.status().unwrap_or(500);
        let is_ok = (200..300).contains(&status);
        let Some(mut dialer) = self.dialer() else {
            if is_ok && !self.agent(Side::B).is_some_and(|mut b| b.acknowledge_again(cx, message)) {
                hang_up_stray(cx, message, None);
            }
            return;
        };
        dialer.note_network(cx, number, message);
        if (101..300).contains(&status) {
            dialer.withdraw_former(cx, number);
        }
        match status {
            100..=199 => _ = self.progress(cx, number, message),
            200..=299 if dialer.setup.attempt(number).is_none() => {
                // RFC 3261 §13.2.2.4: only the first 2xx is kept.
                let held = dialer.setup.committing();
                if !held.is_some_and(|held| is_answer_in(&held.b.dialog, message)) {
                    hang_up_stray(cx, message, None);
                } else if self.view().awaited_key().is_some()
                    && let Some(mut b) = self.agent(Side::B)
                {
                    b.acknowledge_again(cx, message);
                }
            }
            200..=299 => {
                if refuses_answer(self, cx, number, message) {
                    return;
                }
                let Err(refusal) = self.answered(cx, number, message) else { return };
                // The call fails because of us. B has answered, so it gets an ACK and a BYE.
                hang_up_stray(cx, message, None);
                cx.env.dialogs.ended_in(self.key(), message.from_tag());
                self.abandon(cx, EndHeaders::default());
                let retry = refusal.retry.then_some(cx.env.config.calls.retry_after_s);
                let by = EndedBy::Sbc(EndCause::Media);
                self.fail(cx, refusal.status, refusal.reason, None, retry, by);
            }
            _ => {
                if dialer.repeat(cx, number, message) {
                    return self.replica.outdate();
                }
                if !dialer.adapt_preconditions(cx, number, message) {
                    dialer.attempt_failed(cx, number, status, Some(message));
                }
            }
        }
    }

    /// A provisional response to the INVITE of an attempt. `None` if it is not for the caller.
    fn progress(&mut self, cx: &mut Cx<'_>, number: u16, message: &Message) -> Option<()> {
        let provisional = self.responder()?.take_provisional(cx, number, message)?;
        // RFC 3262 §4: somebody has to acknowledge a reliable response.
        if !provisional.is_for_prack
            && let Some(rseq) = provisional.rseq
        {
            let rack = (rseq, message.cseq().ok()?.number);
            self.bridge().send_prack(cx, provisional.fork, rack, None, None);
        }
        let is_new = provisional.is_new;
        let revision = self.a.sdp.revision();
        let mut responder = self.responder()?;
        responder.relay(cx, provisional, message);
        if message.status() == Some(180) {
            responder.ring_back(cx);
        }
        if is_new || self.a.sdp.revision() != revision {
            self.replica.outdate();
        }
        Some(())
    }

    /// The first 2xx: its fork becomes leg B.
    fn answered(&mut self, cx: &mut Cx<'_>, number: u16, message: &Message) -> Result<(), Refusal> {
        let fork = self.responder().ok_or(LOST)?.fork_of(cx, number, message).ok_or(LOST)?;
        self.bridge().refuse_pending(cx, |exchange| exchange.fork != fork);
        // An offer that is open in another early dialog ends with it.
        let described = self.media.fork();
        if described != fork {
            self.bridge().negotiator(described).roll_back(cx);
        }
        let mut responder = self.responder().ok_or(LOST)?;
        let mut winner = responder.settle_on(cx, number, fork, message).ok_or(LOST)?;
        responder.stop_ringback();
        self.admitted(winner.permit.take());
        let plan = self.with_recording(|recording, call| recording.settle(cx, call, &winner.leg));
        plan.apply_to(&mut self.media);
        let answered = self.responder().ok_or(LOST)?.answer(cx, &mut winner, message)?;
        conclude(self, cx, winner.leg, answered);
        Ok(())
    }

    /// Answers the caller of a feature code without a second party, and hangs up.
    fn confirm(&mut self, cx: &mut Cx<'_>) {
        let Phase::Setup(setup) = &self.phase else { return };
        let (nobody, answered) = setup.confirmation(cx, &self.a);
        self.facts.answered(cx.unix_ms());
        self.relay_ok(cx, Box::new(nobody), answered);
        let by = EndedBy::Sbc(EndCause::FeatureCode);
        self.hang_up(cx, by, Some(Side::B), EndHeaders::default());
    }
}
