//! The end of a call: final failures to the caller, BYE on both legs, and cleaning up.

use crate::b2bua::call::{
    Call, Ending, Established, EstablishedTimers, Exchange, ExchangeKind, Facts, Phase, PutOff,
    Request,
};
use crate::b2bua::encryption::note_encryptions;
use crate::b2bua::env::Cx;
use crate::b2bua::processing::note_transcodings;
use crate::b2bua::reason::EndHeaders;
use crate::b2bua::wire;
use crate::contract::{Cdr, CdrAttempt, CdrLeg, EndCause, EndedBy, Event, Record, Written};
use crate::media::Side;
use crate::redact;
use crate::sip::{HeaderName, Lines, Message, Method};
use crate::transaction::OkDue;

impl Established {
    /// Stops the timers that belong to this phase. Returns what the ending call still needs.
    fn end(mut self, cx: &mut Cx<'_>) -> Ending {
        self.timers.disarm(cx);
        if let Some(repeat) = self.repeat {
            cx.env.timers.cancel(repeat.timer);
        }
        let Established { b, ok_wait, transfer, .. } = self;
        Ending { b: Some(b), ok_wait, transfer, request: None }
    }
}

impl EstablishedTimers {
    fn disarm(&mut self, cx: &mut Cx<'_>) {
        let EstablishedTimers { session, retry, duration, reinvite } = self;
        for timer in session.iter_mut().chain(retry).chain(reinvite).chain([duration]) {
            cx.disarm(timer);
        }
    }
}

impl Call {
    /// Changes a call that is up to the ending phase.
    fn end_established(&mut self, cx: &mut Cx<'_>) {
        let ending = Phase::Ending(Box::default());
        match (std::mem::replace(&mut self.phase, ending), &mut self.phase) {
            (Phase::Up(up), Phase::Ending(ending)) => **ending = up.end(cx),
            (_, _) => cx.bug("a call that is not up ended as one that is"),
        }
        cx.env.stats.calls_up = cx.env.stats.calls_up.saturating_sub(1);
    }

    /// Ends a call by our own decision. The side `gone` needs no BYE.
    pub(crate) fn end(
        &mut self,
        cx: &mut Cx<'_>,
        by: EndedBy,
        gone: Option<Side>,
        reason: Option<&str>,
    ) {
        self.end_with(cx, by, gone, EndHeaders { reason, request: None });
    }

    /// Ends a call by the BYE or CANCEL of a peer.
    pub(crate) fn end_by_peer(&mut self, cx: &mut Cx<'_>, side: Side, request: &Message) {
        let headers =
            EndHeaders { reason: request.header(HeaderName::Reason), request: Some(request) };
        self.end_with(cx, EndedBy::side(side), Some(side), headers);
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
                self.facts.end_reason = headers.reason.map(Into::into);
                self.abandon(cx, headers);
                self.fail(cx, status, "", None, None, by);
                self.keep_request(headers);
            }
            Phase::Up(up) => {
                if let Some(cause) = waits_for_majority(cx, &self.facts, by) {
                    let reason = headers.reason.map(Into::into);
                    up.put_off.get_or_insert_with(|| Box::new(PutOff { cause, gone, reason }));
                    return;
                }
                self.hang_up(cx, by, gone, headers);
            }
        }
    }

    /// Ends a call that is up. The side `gone` gets no BYE.
    pub(crate) fn hang_up(
        &mut self,
        cx: &mut Cx<'_>,
        by: EndedBy,
        gone: Option<Side>,
        headers: EndHeaders<'_>,
    ) {
        self.facts.end_reason = headers.reason.map(Into::into);
        self.abandon_transfer(cx);
        self.refuse_pending(cx, |_| true);
        self.ack_before_bye(cx, gone, headers.request.is_some());
        for side in [Side::A, Side::B] {
            if gone != Some(side) {
                self.send_bye(cx, side, headers);
            }
        }
        self.end_established(cx);
        self.keep_request(headers);
        self.close(cx, by);
        if cx.env.config.calls.commit_wait.is_some() {
            cx.store(self.key, Record::CallEnded(self.key.id), None);
        }
    }

    /// Keeps the peer's BYE or CANCEL for a BYE that has to be sent again.
    fn keep_request(&mut self, headers: EndHeaders<'_>) {
        if let Phase::Ending(ending) = &mut self.phase {
            ending.request = headers.request.cloned();
        }
    }

    /// Ends a call taken over from another node whose SRTP keys are lost.
    pub(crate) fn end_keyless(&mut self, cx: &mut Cx<'_>, early: bool) {
        let by = EndedBy::Sbc(EndCause::MediaSecurity);
        let reason = "SIP;cause=500;text=\"the keys of the media are lost\"";
        if !early {
            return self.end(cx, by, None, Some(reason));
        }
        // The call is unanswered, and its transactions were lost with the other node.
        self.facts.answered_ms = None;
        self.facts.status = 500;
        self.facts.reason = crate::sip::reason_phrase(500).into();
        self.facts.end_reason = Some(reason.into());
        self.end_established(cx);
        self.close(cx, by);
    }

    /// Carries out a deferred hang-up, now that a majority confirms this node again. A deferred
    /// media timeout is dropped: media may be back, and the anchor reports the timeout again if
    /// not.
    pub(crate) fn end_put_off(&mut self, cx: &mut Cx<'_>) {
        let Some(put_off) = self.up_mut().and_then(|up| up.put_off.take()) else { return };
        let PutOff { cause, gone, reason } = *put_off;
        if cause == EndCause::MediaTimeout {
            return;
        }
        self.end(cx, EndedBy::Sbc(cause), gone, reason.as_deref());
    }

    /// Sends the ACK that one side still needs before its BYE, because the other side has not sent
    /// its ACK. Our 2xx to that other side may have been lost. It is retransmitted even after the
    /// call ends, because an INVITE transaction without a final response never ends (RFC 3261
    /// §13.3.1.4).
    pub(super) fn ack_before_bye(&mut self, cx: &mut Cx<'_>, gone: Option<Side>, by_peer: bool) {
        let timers = cx.env.txn.config().timers;
        let Some(wait) = self.up_mut().and_then(|up| up.ok_wait.as_mut()) else { return };
        let side = wait.side;
        let seq = wait.client_seq.take();
        let offer_in_ok = wait.offer_in_ok;
        let given_up = { wait.schedule }.due(cx.now, &timers) == OkDue::GiveUp;
        // A peer that ends the dialog has received the 2xx to its initial INVITE.
        let has_it = gone == Some(side) && !(by_peer && wait.in_dialog);
        if given_up || has_it {
            self.drop_ok_wait(cx);
        }
        if let Some(seq) = seq {
            // An offer in the 2xx needs an answer even so (RFC 3261 §13.2.2.4).
            let known = self.leg(side.other()).and_then(|leg| leg.sdp.local().cloned());
            self.send_ack(cx, side.other(), seq, known.filter(|_| offer_in_ok));
        }
    }

    /// Sends 487 to the requests of an ending dialog that wait for the other side (RFC 3261
    /// §15.1.2). BYE transactions continue. So does an INVITE until its final response, because a
    /// 2xx that crosses our CANCEL needs an ACK.
    pub(crate) fn refuse_pending(&mut self, cx: &mut Cx<'_>, ends: impl Fn(&Exchange) -> bool) {
        for mut exchange in std::mem::take(&mut self.exchanges) {
            if !ends(&exchange) {
                self.exchanges.push(exchange);
                continue;
            }
            if let Some(pending) = exchange.pending.take() {
                self.answer(cx, exchange.to.other(), &pending, 487, &[]);
            }
            let invite = exchange.method == Method::Invite;
            if invite {
                cx.cancel(exchange.client, Lines::default());
            }
            if invite || exchange.kind == ExchangeKind::Bye {
                self.exchanges.push(exchange);
            }
        }
    }

    pub(crate) fn send_bye(&mut self, cx: &mut Cx<'_>, side: Side, headers: EndHeaders<'_>) {
        if self.leg(side).is_some_and(|leg| !leg.is_reachable()) {
            return self.hold_bye(cx, side);
        }
        let theirs = headers.request.map(|message| self.cross_to(cx, side, 0, message));
        self.start_exchange(cx, Request::own(side, Method::Bye, ExchangeKind::Bye), |out| {
            match (&theirs, headers.reason) {
                (Some(theirs), _) => theirs.write(out),
                (None, Some(reason)) => {
                    out.header(HeaderName::Reason, reason);
                }
                (None, None) => {}
            }
            None
        });
    }

    /// Sends a BYE again that could not be sent before.
    pub(crate) fn repeat_bye(&mut self, cx: &mut Cx<'_>, side: Side) {
        let reason = self.facts.end_reason.clone();
        let request = match &self.phase {
            Phase::Ending(ending) => ending.request.clone(),
            Phase::Setup(_) | Phase::Up(_) => None,
        };
        let headers = EndHeaders { reason: reason.as_deref(), request: request.as_ref() };
        self.send_bye(cx, side, headers);
    }

    /// The last steps of every end: releases resources, counts the call and writes its CDR.
    pub(super) fn close(&mut self, cx: &mut Cx<'_>, by: EndedBy) {
        self.end_recording(cx, by);
        let media = self.release(cx);
        self.facts.ended_by = Some(by);
        if matches!(self.facts.status, 401 | 407) && self.facts.written == Written::Never {
            // The phone answers the challenge with a new INVITE, so only that INVITE is counted and
            // gets a CDR.
            return self.forget_sdp();
        }
        match self.facts.answered_ms.filter(|_| self.facts.status < 300) {
            Some(_) => cx.env.stats.completed += 1,
            None => cx.env.stats.failed += 1,
        }
        let cdr = self.cdr(cx, by, media);
        cx.event(Event::Cdr(Box::new(cdr)));
        self.forget_sdp();
    }

    /// Frees the memory of the SDPs. The call may stay in the table for a while.
    fn forget_sdp(&mut self) {
        self.a.sdp.end();
        if let Some(b) = self.phase.b_mut() {
            b.sdp.end();
        }
    }

    /// Gives up a call that another node carries on, without BYE and CDR. Requests that wait for an
    /// answer are refused, so that no transaction is left.
    pub(crate) fn leave(&mut self, cx: &mut Cx<'_>) {
        self.leave_recording(cx);
        match &self.phase {
            Phase::Setup(_) => return self.leave_early(cx),
            Phase::Ending(_) => return,
            Phase::Up(_) => {}
        }
        self.abandon_transfer(cx);
        self.refuse_pending(cx, |_| true);
        self.drop_ok_wait(cx);
        self.end_established(cx);
        self.release(cx);
        self.forget_sdp();
        // Our re-INVITE may keep the call here for a while, but its new requests are
        // for the other node.
        self.forget_tags(cx);
    }

    /// Releases media and permits. Returns the last counters of the media.
    pub(crate) fn release(&mut self, cx: &mut Cx<'_>) -> Vec<crate::media::StreamStats> {
        let mut media = if self.media.open { cx.anchor.close(self.media.id) } else { Vec::new() };
        note_encryptions(&self.encryptions(), &mut media);
        note_transcodings(self.media.transcodings(), &mut media);
        self.end_services(cx);
        self.media.open = false;
        self.media.streams.clear();
        self.permits.clear();
        for fraud_entry in std::mem::take(&mut self.fraud_entries) {
            let Some(guard) = &cx.env.guard else { break };
            let talked = self.facts.answered_ms.map_or(0, |at| cx.unix_ms().saturating_sub(at));
            let talked = std::time::Duration::from_millis(talked);
            guard.call_ended(cx.now, &fraud_entry.user, &fraud_entry.number, talked);
        }
        media
    }

    /// Removes the call from the shard's tables. This is its last step.
    pub(crate) fn forget(&mut self, cx: &mut Cx<'_>) {
        self.recovery.iter_mut().for_each(|recovery| cx.disarm(&mut recovery.timer));
        if let Some(conn) = self.conn
            && let Some(calls) = cx.env.conns.get_mut(&conn)
        {
            calls.retain(|key| *key != self.key);
            if calls.is_empty() {
                cx.env.conns.remove(&conn);
            }
        }
        self.forget_tags(cx);
    }

    fn forget_tags(&self, cx: &mut Cx<'_>) {
        let legs = [Some(&self.a), self.phase.b()].into_iter().flatten();
        for tag in legs.map(|leg| &leg.dialog.local_tag).chain(&self.early_tags) {
            self.forget_tag(cx, tag);
        }
    }

    /// Removes a tag from the shard's table if it still belongs to this call, which may have left and
    /// come back under another key.
    pub(crate) fn forget_tag(&self, cx: &mut Cx<'_>, tag: &str) {
        if cx.env.tags.get(tag).is_some_and(|dialog| dialog.call == self.key) {
            cx.env.tags.remove(tag);
        }
    }

    /// Reports a call that was just answered, with the CDR to be written if this process dies.
    pub(crate) fn report_answered(&mut self, cx: &mut Cx<'_>) {
        let attempts = self.facts.attempts.to_vec();
        let b = self.phase.b().map(CdrLeg::of);
        let crash = EndedBy::Sbc(EndCause::Crash);
        let cdr = self.build_cdr(cx, crash, Vec::new(), attempts, b);
        cx.event(Event::Answered(Box::new(cdr)));
    }

    fn cdr(&mut self, cx: &Cx<'_>, by: EndedBy, media: Vec<crate::media::StreamStats>) -> Cdr {
        let attempts = std::mem::take(&mut self.facts.attempts).into_vec();
        let b = self.phase.b().map(CdrLeg::of).or(self.facts.tried.take());
        self.build_cdr(cx, by, media, attempts, b)
    }

    fn build_cdr(
        &self,
        cx: &Cx<'_>,
        by: EndedBy,
        media: Vec<crate::media::StreamStats>,
        attempts: Vec<CdrAttempt>,
        b: Option<CdrLeg>,
    ) -> Cdr {
        let facts = &*self.facts;
        let answered_ms = facts.answered_ms.filter(|_| facts.status < 300);
        let (from, to) = self.parties();
        Cdr {
            call: self.key.id,
            started_ms: facts.started_ms,
            ringing_ms: facts.ringing_ms,
            answered_ms,
            ended_ms: cx.unix_ms(),
            dialled: redact::uri(&facts.dialled).into_owned(),
            from: redact::uri(from).into_owned(),
            to: redact::uri(to).into_owned(),
            from_name: self.caller_name(),
            a: CdrLeg::of(&self.a),
            b,
            attempts,
            status: facts.status,
            reason: str::to_owned(&facts.reason),
            ended_by: by,
            end_reason: facts.end_reason.as_deref().map(str::to_owned),
            codecs: self.media.codecs(self.a.sdp.local()),
            recordings: self.recording_parts(),
            media,
            replicated: facts.replicated,
            written: facts.written,
            billing: facts.billing.clone(),
            refused: facts.refused.as_deref().cloned(),
        }
    }

    /// The URIs in From and To of the caller's INVITE.
    pub(crate) fn parties(&self) -> (&str, &str) {
        (wire::uri_of(&self.a.dialog.remote), wire::uri_of(&self.a.dialog.local))
    }

    /// The display name in From of the caller's INVITE.
    pub(crate) fn caller_name(&self) -> String {
        wire::display_name_of(&self.a.dialog.remote)
    }

    /// The listener that a side's peer uses.
    pub(crate) fn listener_of<'c>(
        &self,
        cx: &'c Cx<'_>,
        side: Side,
    ) -> Option<&'c crate::net::Listener> {
        cx.listener(&self.leg(side)?.hop)
    }
}

/// Returns the cause if the end of a call that is up has to wait. Without a majority this node may be
/// isolated: the call may have ended only from its point of view, while another node carries it on.
fn waits_for_majority(cx: &Cx<'_>, facts: &Facts, by: EndedBy) -> Option<EndCause> {
    match by {
        EndedBy::Sbc(cause) if cause != EndCause::Operator => {
            (cx.env.no_majority && facts.written == Written::Committed).then_some(cause)
        }
        EndedBy::Sbc(_) | EndedBy::Caller | EndedBy::Callee => None,
    }
}
