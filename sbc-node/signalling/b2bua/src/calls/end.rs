//! The end of a call: BYE on both legs, or CANCEL and a final failure, and cleaning up.

use super::call::Call;
use super::gate::may_be_taken_over;
use crate::call::{
    ExchangeKind, Facts, FinalRefusal, Leg, PendingRefusal, Phase, PutOff, SessionFailure, Step,
};
use crate::contract::{CdrLeg, EndCause, EndedBy, Event, Record};
use crate::dialogs::hurry_unrecorded_bye;
use crate::ending::cdr::cdr_of;
use crate::ending::last_record;
use crate::env::Cx;
use crate::inbound::tenancy;
use crate::media::Side;
use crate::message::hide::{self, Crossing};
use crate::message::reason::EndHeaders;
use crate::recording::Scope;
use crate::service;
use crate::sip::{HeaderName, Lines, Message};
use crate::view::FeatureCommand;

impl Call {
    /// Ends a call by our own decision. The side `gone` needs no BYE.
    pub(super) fn end(
        &mut self,
        cx: &mut Cx<'_>,
        by: EndedBy,
        gone: Option<Side>,
        reason: Option<&str>,
    ) {
        // A side whose BYE waits for DTMF has hung up first.
        let held = self.media.release_bye(cx);
        if let Some(FeatureCommand::HangUp { side, bye, at_ms }) = held {
            self.facts.hung_up(at_ms);
            return self.end_by_peer(cx, side, &bye);
        }
        self.end_with(cx, by, gone, EndHeaders { reason, request: None });
    }

    /// Ends the call if an exchange has failed for good.
    pub(super) fn end_if_failed(&mut self, cx: &mut Cx<'_>, failure: Option<SessionFailure>) {
        if let Some(SessionFailure { cause, reason }) = failure {
            if let Some(joining) = self.phase.up_mut().and_then(|up| up.joining.as_mut()) {
                joining.failure.get_or_insert(if cause == EndCause::PeerGone { 408 } else { 488 });
            }
            self.end(cx, EndedBy::Sbc(cause), None, Some(&reason));
        }
    }

    /// Ends a call by the BYE or CANCEL of a peer.
    pub(super) fn end_by_peer(&mut self, cx: &mut Cx<'_>, side: Side, request: &Message) {
        let headers =
            EndHeaders { reason: request.header(HeaderName::Reason), request: Some(request) };
        // The time for which a BYE has waited at the gate is not billed.
        if let Some((received_at, answered_ms)) =
            cx.env.node.gate.replayed_message_received_at.zip(self.facts.answered_ms())
        {
            self.facts.hung_up(cx.env.clock.unix_ms(received_at).max(answered_ms));
        }
        self.end_with(cx, EndedBy::side(side), Some(side), headers);
        // A BYE that has to be sent again needs its headers.
        if let Phase::Ending(ending) = &mut self.phase {
            ending.request.get_or_insert_with(|| request.clone());
        }
    }

    /// Ends a call whose duration limit has expired. If a pause or a takeover has delayed that, the delay is not billed.
    pub(super) fn end_at_limit(&mut self, cx: &mut Cx<'_>) {
        let ends_now = self.phase.up().is_some() && !may_be_taken_over(&self.facts, cx);
        if ends_now && let Some(limit_ms) = self.facts.ends_by_ms() {
            self.facts.hung_up(limit_ms.min(cx.unix_ms()));
        }
        let reason = "SIP;cause=200;text=\"Call duration limit\"";
        self.end(cx, EndedBy::Sbc(EndCause::DurationLimit), None, Some(reason));
    }

    fn end_with(
        &mut self,
        cx: &mut Cx<'_>,
        by: EndedBy,
        gone: Option<Side>,
        headers: EndHeaders<'_>,
    ) {
        match &mut self.phase {
            Phase::Ending(_) => {}
            Phase::Setup(_) => {
                let status = match by {
                    EndedBy::Sbc(
                        EndCause::Operator | EndCause::Shutdown | EndCause::AddressMoved,
                    ) => 503,
                    EndedBy::Sbc(EndCause::InternalError) => 500,
                    EndedBy::Caller => 487,
                    EndedBy::Sbc(_) | EndedBy::Callee => 480,
                };
                self.facts.ending(headers.reason);
                self.abandon(cx, headers);
                self.fail(cx, status, "", None, None, by);
            }
            Phase::Up(up) => {
                if let Some(cause) = waits_for_majority(cx, &self.facts, by) {
                    let reason = headers.reason.map(Into::into);
                    up.put_off.get_or_insert_with(|| Box::new(PutOff { cause, gone, reason }));
                    return self.wait_in_silence(cx, cause);
                }
                self.hang_up(cx, by, gone, headers);
            }
        }
    }

    /// Ends a call that is up. The side `gone` gets no BYE.
    pub(super) fn hang_up(
        &mut self,
        cx: &mut Cx<'_>,
        by: EndedBy,
        gone: Option<Side>,
        headers: EndHeaders<'_>,
    ) {
        self.listen(cx);
        if matches!(by, EndedBy::Sbc(EndCause::MediaTimeout | EndCause::PeerGone)) {
            self.bill_until_last_served(cx);
        }
        self.facts.ending(headers.reason);
        self.bridge().refuse_pending(cx, |_| true);
        // No ACK will reach this node any more, so the BYE cannot wait for one.
        let is_leaving = matches!(by, EndedBy::Sbc(EndCause::AddressMoved | EndCause::Shutdown));
        for side in Side::BOTH {
            let Some(mut agent) = self.agent(side) else { continue };
            // Our 2xx is repeated even after the end, because an INVITE without a final response never
            // ends (RFC 3261 §13.3.1.4). A side that we give up does not need it.
            match (gone == Some(side), headers.request) {
                (true, Some(_)) => agent.leg.dialog.bye_received(),
                (true, None) => agent.leg.dialog.forget_ok(),
                (false, _) if is_leaving => agent.leg.dialog.forget_ok(),
                (false, _) => {}
            }
            agent.acknowledge_alone(cx);
        }
        if last_record::is_needed(&self.bridge(), cx, by) {
            let at_ms = self.facts.hung_up(cx.unix_ms());
            last_record::write_hang_up(&mut self.bridge(), cx, by, at_ms);
        }
        for side in [Side::A, Side::B] {
            if gone != Some(side) && self.phase.unconfirmed_transfer().is_none() {
                self.bridge().send_bye(cx, side, headers);
            }
        }
        self.phase.end_established(cx);
        self.close(cx, by);
        if cx.env.config.calls.commit_wait.is_some() && !self.replica.has_end {
            cx.store(self.key(), Record::CallEnded(self.key().id), None);
        }
    }

    /// Ends a call of another node that this node cannot continue.
    pub(super) fn end_adopted(
        &mut self,
        cx: &mut Cx<'_>,
        (cause, reason): (EndCause, &str),
        early: bool,
    ) {
        tracing::warn!(call = %self.key().id, cause = cause.words(), "an adopted call cannot be continued");
        let by = EndedBy::Sbc(cause);
        if !early {
            return self.end(cx, by, None, Some(reason));
        }
        self.facts.lost_unanswered(reason);
        self.phase.end_established(cx);
        self.close(cx, by);
    }

    /// Gives the caller a final failure. `message` is the target's response, if it sent one.
    pub(super) fn fail(
        &mut self,
        cx: &mut Cx<'_>,
        status: u16,
        reason: &str,
        message: Option<&Message>,
        retry_after_s: Option<u32>,
        by: EndedBy,
    ) {
        self.bridge().refuse_pending(cx, |_| true);
        let Some(mut setup) = self.phase.end_setup(cx) else {
            return cx.bug("the caller gets a second final response");
        };
        match &setup.referred {
            Some(referred) => {
                if let Some(response) = message {
                    service::each_of_calls(cx, |it, cx| {
                        it.transfer_response(cx, referred.by, response)
                    });
                }
                cx.env.transfers.push_back(Step::Failed { by: referred.by, status });
            }
            None => {
                let data = setup.failure_text(
                    cx,
                    (&self.a, &self.facts),
                    (status, reason),
                    message,
                    retry_after_s,
                );
                cx.respond(self.view().recipient(Side::A), setup.server, status, data);
            }
        }
        // A call is still reported as refused if the caller hangs up during the announcement.
        let mut announced = setup.take_announced();
        let (status, reason, by) = match announced.as_deref_mut() {
            Some(PendingRefusal { refusal, timer }) => {
                cx.disarm(timer);
                (refusal.status, &*refusal.reason, refusal.by)
            }
            None => (status, reason, by),
        };
        self.facts.responded(status, reason);
        self.close(cx, by);
    }

    /// The announcement is over, so the caller gets its refusal.
    pub(super) fn announced(&mut self, cx: &mut Cx<'_>) {
        let Some(mut pending) = self.phase.setup_mut().and_then(|setup| setup.take_announced())
        else {
            return;
        };
        cx.disarm(&mut pending.timer);
        let FinalRefusal { status, reason, message, retry_after_s, by } = pending.refusal;
        self.fail(cx, status, &reason, message.as_ref(), retry_after_s, by);
    }

    /// Gives up all attempts: by CANCEL, or by ACK and BYE if B has answered already.
    pub(super) fn abandon(&mut self, cx: &mut Cx<'_>, headers: EndHeaders<'_>) {
        let private = self.view().is_private(Side::A);
        let Phase::Setup(setup) = &mut self.phase else { return };
        if let Some(mut trying) = setup.take_trying() {
            let from = &self.a.trunk.config;
            let caller = self.a.user.as_ref();
            let screened_as = self.a.screened_as;
            // The phone that rings needs the reason, for example "answered elsewhere" (RFC 3326).
            let why = |cx: &Cx<'_>, leg: &Leg| match (headers.request, cx.listener(&leg.hop)) {
                (Some(request), Some(listener)) => {
                    let crossing = Crossing::new(from, &leg.trunk.config, &listener.advertise_host);
                    let is_apart = tenancy::are_apart(cx, caller, leg.user.as_ref());
                    hide::cancel_headers(
                        request,
                        &Crossing { private, is_apart, screened_as, ..crossing },
                    )
                }
                (_, _) => headers.reason.map(Lines::reason).unwrap_or_default(),
            };
            trying.cancel(cx, &mut self.facts, why);
        }
        let Some(committing) = setup.committing() else { return };
        let owed = committing.answered.owed_ack();
        let is_stored = committing.store().is_some();
        // A picker has no dialog yet. Its INVITE fails with the set-up.
        if committing.answered.picker.is_none() {
            if let (Some(owed), Some(mut b)) = (owed, self.agent(Side::B)) {
                b.acknowledge_unanswered(cx, owed);
            }
            self.bridge().send_bye(cx, Side::B, headers);
            let bye = self.exchanges.iter().find(|exchange| exchange.kind == ExchangeKind::Bye);
            if let Some((bye, b)) = bye.zip(self.view().leg(Side::B)) {
                hurry_unrecorded_bye(cx, bye.request.client(), b.group);
            }
        }
        if is_stored {
            cx.store(self.key(), Record::CallEnded(self.key().id), None);
        }
    }

    /// The last steps of every end: releases resources, counts the call and writes its CDR.
    fn close(&mut self, cx: &mut Cx<'_>, by: EndedBy) {
        self.recordings.end(cx, Scope::of(self.view()), by);
        let media = self.release(cx);
        self.facts.ended(by);
        if self.facts.needs_cdr() {
            match self.facts.is_completed() {
                true => cx.env.stats.completed += 1,
                false => cx.env.stats.failed += 1,
            }
            let (attempts, tried) = self.facts.take_attempts();
            let b = self.phase.b().map(CdrLeg::from).or(tried);
            let cdr = cdr_of(self.view(), cx, by, media, attempts, b);
            cx.event(Event::Cdr(Box::new(cdr)));
        }
        // The call may stay in the table for a while, and needs no SDP there.
        self.a.sdp.end();
        if let Some(b) = self.phase.b_mut() {
            b.sdp.end();
        }
    }

    /// Releases media and permits. Returns the last counters of the media.
    pub(super) fn release(&mut self, cx: &mut Cx<'_>) -> Vec<crate::media::StreamStats> {
        let media = self.media.close_session(cx, &self.a, self.phase.b());
        self.media.end_services(cx);
        self.release_limits(cx);
        media
    }
}

/// Returns the cause if the end of a call that is up has to wait. Without a majority this node may be
/// isolated: the call may have ended only from its point of view, while another node carries it on.
fn waits_for_majority(cx: &Cx<'_>, facts: &Facts, by: EndedBy) -> Option<EndCause> {
    match by {
        EndedBy::Sbc(cause) if cause != EndCause::Operator => {
            may_be_taken_over(facts, cx).then_some(cause)
        }
        EndedBy::Sbc(_) | EndedBy::Caller | EndedBy::Callee => None,
    }
}
