//! Reliable provisional responses (RFC 3262). PRACK goes from end to end if both sides support
//! 100rel. Otherwise we send it to the side that does.

use crate::b2bua::body;
use crate::b2bua::call::{
    Call, CallTimer, DialogRef, Exchange, ExchangeKind, OwedPrack, PendingRequest, Phase, Request,
};
use crate::b2bua::env::{Cx, TIMER_LEFT};
use crate::b2bua::hide::{self, Crossing};
use crate::b2bua::passing::Role;
use crate::b2bua::reason::EndHeaders;
use crate::contract::{EndCause, EndedBy};
use crate::media::Side;
use crate::sip::value::RAck;
use crate::sip::{CSeq, HeaderName, Message, Method};
use bytes::Bytes;

impl Call {
    /// PRACKs a reliable provisional response of B because A does not do 100rel.
    pub(crate) fn own_prack(&mut self, cx: &mut Cx<'_>, fork: u8, rseq: u32, message: &Message) {
        let Ok(cseq) = message.cseq() else { return };
        let rack = RAck { rseq, cseq: CSeq { number: cseq.number, method: "INVITE" } };
        self.send_prack(cx, fork, None, &rack, None);
    }

    /// Handles a PRACK. Only A can send one, because we never answer a re-INVITE reliably.
    pub(crate) fn prack(&mut self, cx: &mut Cx<'_>, dialog: DialogRef, pending: PendingRequest) {
        let Ok(Some(rack)) = pending.request.first::<RAck<'_>>(HeaderName::RAck) else {
            return self.answer(cx, dialog.side, &pending, 400, &[]);
        };
        let rseq = rack.rseq;
        let seq = rack.cseq.number;
        if dialog.side != Side::A || rack.cseq.method != "INVITE" {
            return self.answer(cx, dialog.side, &pending, 481, &[]);
        }
        if let Some(owed) = self.owed_prack.take_if(|owed| owed.a == (rseq, seq)) {
            return self.late_prack(cx, owed, pending);
        }
        let repeat = self.up().and_then(|up| up.repeat.as_ref());
        if repeat.is_some_and(|repeat| repeat.is_of(seq)) {
            // It acknowledges a response of the node that had the call before us.
            return self.answer(cx, dialog.side, &pending, 200, &[]);
        }
        let waiting = self.setup_mut().filter(|s| s.seq == seq);
        let Some(acknowledged) = waiting.and_then(|s| s.reliable.acknowledge(rseq)) else {
            return self.answer(cx, dialog.side, &pending, 481, &[]);
        };
        if let Phase::Setup(setup) = &mut self.phase {
            cx.disarm(&mut setup.reliable_timer);
        }
        let fork = self.fork_mut(dialog.fork);
        let mapped = fork.and_then(|fork| {
            fork.offer_answer.acknowledged |= acknowledged.described;
            fork.reliable.filter(|map| map.a_rseq == rseq)
        });
        let Some(map) = mapped else {
            // B's response was not reliable; only A wanted it to be.
            return self.answer(cx, dialog.side, &pending, 200, &[]);
        };
        let offered = self.setup_mut().is_some_and(|s| s.offered);
        let Some(b_seq) = self.invite_seq(dialog.fork) else {
            return self.answer(cx, dialog.side, &pending, 200, &[]);
        };
        let rack = RAck { rseq: map.b_rseq, cseq: CSeq { number: b_seq, method: "INVITE" } };
        let description = match self.prack_body(cx, dialog.fork, offered, &pending.request) {
            Ok(body) => body,
            Err(status) => {
                let owed = OwedPrack { a: (rseq, seq), b: None, offered };
                return self.refuse_prack(cx, dialog.fork, &pending, status, &rack, owed);
            }
        };
        let again = pending.again();
        if !self.send_prack(cx, dialog.fork, Some(pending), &rack, description) {
            self.answer(cx, dialog.side, &again, 503, &[]);
        }
    }

    /// A PRACK that crossed the 2xx (RFC 3262 §3). A ends the call if it gets no answer, so we
    /// answer before B does, unless the PRACK has an SDP for B.
    fn late_prack(&mut self, cx: &mut Cx<'_>, owed: OwedPrack, pending: PendingRequest) {
        let rack = |(rseq, number)| RAck { rseq, cseq: CSeq { number, method: "INVITE" } };
        let b = owed.b.filter(|_| !matches!(self.phase, Phase::Ending(_)));
        match (b, body::sdp(&pending.request).is_some()) {
            (None, _) => self.answer(cx, Side::A, &pending, 200, &[]),
            (Some(b), false) => {
                self.answer(cx, Side::A, &pending, 200, &[]);
                self.send_prack(cx, 0, None, &rack(b), None);
            }
            (Some(b), true) => {
                let again = pending.again();
                let sent = match self.prack_body(cx, 0, owed.offered, &pending.request) {
                    Ok(description) => {
                        self.ack_needs_no_answer();
                        self.send_prack(cx, 0, Some(pending), &rack(b), description)
                    }
                    Err(status) => {
                        let owed = OwedPrack { b: None, ..owed };
                        return self.refuse_prack(cx, 0, &pending, status, &rack(b), owed);
                    }
                };
                if !sent {
                    self.answer(cx, Side::A, &again, 503, &[]);
                }
            }
        }
    }

    /// Refuses a PRACK whose SDP cannot be relayed. It still acknowledges B's response, so B gets a
    /// PRACK without the SDP, and A gets a 200 if it tries again.
    fn refuse_prack(
        &mut self,
        cx: &mut Cx<'_>,
        fork: u8,
        pending: &PendingRequest,
        status: u16,
        rack: &RAck<'_>,
        owed: OwedPrack,
    ) {
        self.owed_prack = Some(owed);
        self.answer(cx, Side::A, pending, status, &[]);
        self.send_prack(cx, fork, None, rack, None);
    }

    /// The offer of a reliable response has its answer, so the ACK need not carry one.
    fn ack_needs_no_answer(&mut self) {
        let offer_in_ok = match &mut self.phase {
            Phase::Setup(setup) => setup.committing_mut().map(|c| &mut c.answered.offer_in_ok),
            Phase::Up(up) => up.ok_wait.as_mut().map(|wait| &mut wait.offer_in_ok),
            Phase::Ending(_) => None,
        };
        if let Some(offer_in_ok) = offer_in_ok {
            *offer_in_ok = false;
        }
    }

    /// The CSeq of the INVITE that created a fork.
    fn invite_seq(&mut self, fork: u8) -> Option<u32> {
        let attempts = &self.setup_mut()?.trying()?.attempts;
        let attempt = attempts.iter().find(|a| a.forks.iter().any(|f| f.number == fork))?;
        attempt.leg.as_ref().map(|l| l.dialog.local_seq)
    }

    /// Sends a PRACK in a fork's dialog. `false` when it could not be sent.
    fn send_prack(
        &mut self,
        cx: &mut Cx<'_>,
        fork: u8,
        pending: Option<PendingRequest>,
        rack: &RAck<'_>,
        sdp: Option<Bytes>,
    ) -> bool {
        let kind = ExchangeKind::Prack { offered: sdp.is_some() };
        let host = cx.listener(&self.hop_of(Side::B, fork)).map(|l| l.advertise_host.clone());
        let from = self.a.trunk.clone();
        let to = self.leg_at(Side::B, fork).map(|l| l.trunk.clone());
        let message = pending.as_ref().map(|a| a.request.clone());
        let private = self.is_private(Side::A);
        let request = Request { fork, pending, ..Request::own(Side::B, Method::Prack, kind) };
        self.start_exchange(cx, request, |out| {
            out.header(HeaderName::RAck, rack);
            if let (Some(message), Some(host), Some(to)) = (&message, &host, &to) {
                let from = &from.config;
                let to = &to.config;
                hide::cross(out, message, &Crossing { private, ..Crossing::new(from, to, host) });
            }
            sdp.map(|sdp| ("application/sdp".to_owned(), sdp))
        })
    }

    /// The final response to a PRACK, whether passed on or our own.
    pub(crate) fn prack_final(
        &mut self,
        cx: &mut Cx<'_>,
        exchange: &Exchange,
        offered: bool,
        message: &Message,
    ) {
        let Some(pending) = &exchange.pending else { return };
        let sdp = body::sdp(message)
            .filter(|_| offered)
            .and_then(|sdp| self.cross_sdp(cx, Side::B, exchange.fork, Role::Answer, &sdp).ok());
        if let Some(fork) = self.fork_mut(exchange.fork) {
            fork.offer_answer.changed |= sdp.is_some();
        }
        let status = pending.relayed_status(message.status().unwrap_or(500));
        let data =
            self.final_text(cx, exchange, pending, status, message, sdp).unwrap_or_else(|| {
                // The early dialog has ended, but its PRACK still needs a response.
                cx.response(&pending.request, &pending.flow, status, "", None).finish()
            });
        cx.respond(self.recipient(Side::A), &pending.flow, pending.server, status, data);
        self.store_early(cx);
    }

    /// The reliable provisional response is due for retransmission, or its PRACK did not come
    /// within 64·T1. In that case the INVITE fails with a 5xx (RFC 3262 §3).
    pub(crate) fn reliable_timer(&mut self, cx: &mut Cx<'_>) {
        let key = self.key;
        let Phase::Setup(setup) = &mut self.phase else { return cx.bug(TIMER_LEFT) };
        setup.reliable_timer = None;
        let Some(waiting) = &mut setup.reliable.waiting else { return cx.bug(TIMER_LEFT) };
        if cx.now >= waiting.give_up {
            self.abandon(cx, EndHeaders::default());
            return self.fail(cx, 504, "", None, None, EndedBy::Sbc(EndCause::NoAck));
        }
        waiting.interval *= 2;
        let status = waiting.status;
        let data = waiting.response.clone();
        let at = (cx.now + waiting.interval).min(waiting.give_up);
        let flow = setup.flow;
        let server = setup.server;
        setup.reliable_timer = Some(cx.arm(at, key, CallTimer::Reliable));
        cx.respond(self.recipient(Side::A), &flow, server, status, data);
    }
}
