//! PRACK (RFC 3262). It goes from end to end if both sides support 100rel. Otherwise we send it to the
//! side that does.

use bytes::Bytes;

use crate::b2bua::call::{
    DialogRef, Exchange, ExchangeKind, OwedPrack, PendingRequest, Phase, Request, Setup,
};
use crate::b2bua::env::Cx;
use crate::b2bua::message::body;
use crate::b2bua::offer_answer::passing::Role;
use crate::b2bua::parts::Bridge;
use crate::invite_dialog::OwedAck;
use crate::media::Side;
use crate::sip::value::RAck;
use crate::sip::{CSeq, HeaderName, Message, Method};

impl Bridge<'_> {
    /// Handles a PRACK. Only A can send one, because we never answer a re-INVITE reliably.
    pub(crate) fn prack(&mut self, cx: &mut Cx<'_>, dialog: DialogRef, pending: PendingRequest) {
        let Ok(Some(rack)) = pending.request.first::<RAck<'_>>(HeaderName::RAck) else {
            return self.answer(cx, dialog.side, &pending, 400, &[]);
        };
        if dialog.side != Side::A || rack.cseq.method != "INVITE" {
            return self.answer(cx, dialog.side, &pending, 481, &[]);
        }
        let a = (rack.rseq, rack.cseq.number);
        let late = self.owed_prack.take_if(|owed| owed.a == a);
        let Some(owed) = late.or_else(|| self.take_prack(dialog.fork, a)) else {
            // It may acknowledge a response of the node that had the call before us.
            let status = if self.a.dialog.has_inherited_ok(a.1) { 200 } else { 481 };
            return self.answer(cx, Side::A, &pending, status, &[]);
        };
        let Some(b) = owed.b.filter(|_| !matches!(*self.phase, Phase::Ending(_))) else {
            // The response was our own, or only A wanted it to be reliable.
            self.answer(cx, Side::A, &pending, 200, &[]);
            // A sends no second PRACK (§4), so the next node must not wait for one.
            return self.replica.outdate();
        };
        let fork = if late.is_some() { 0 } else { dialog.fork };
        match self.negotiator(fork).prack_body(cx, owed.offered, &pending.request) {
            // The PRACK has crossed the 2xx (§3). A ends the call if it gets no response, so we
            // answer before B does.
            Ok(None) if late.is_some() => {
                self.answer(cx, Side::A, &pending, 200, &[]);
                self.send_prack(cx, fork, b, None, None);
            }
            Ok(sdp) => {
                if late.is_some() {
                    self.offer_answered_by_prack();
                }
                self.send_prack(cx, fork, b, Some(pending), sdp);
            }
            // It still acknowledges B's response, so B gets a PRACK without the SDP, and A gets a 200
            // if it tries again.
            Err(status) => {
                *self.owed_prack = Some(OwedPrack { b: None, ..owed });
                self.answer(cx, Side::A, &pending, status, &[]);
                self.send_prack(cx, fork, b, None, None);
            }
        }
    }

    /// Takes the caller's PRACK in the early dialog of a fork. `None` if no response on leg A with
    /// this RSeq and CSeq waits for one.
    fn take_prack(&mut self, fork: u8, (rseq, seq): (u32, u32)) -> Option<OwedPrack> {
        let setup = self.phase.setup_mut()?;
        if seq != setup.seq {
            return None;
        }
        let has_sdp = self.a.dialog.prack_received(rseq)?;
        let mut attempts = setup.attempts();
        let attempt = attempts.find(|attempt| attempt.forks.iter().any(|f| f.number == fork));
        let b_seq = attempt.and_then(|attempt| attempt.leg.as_ref()).map(|b| b.dialog.local_seq);
        drop(attempts);
        let b_rseq = setup.fork_mut(fork).and_then(|fork| {
            fork.offer_answer.acknowledged |= has_sdp;
            fork.reliable.filter(|map| map.a_rseq == rseq).map(|map| map.b_rseq)
        });
        Some(OwedPrack { a: (rseq, seq), b: b_rseq.zip(b_seq), offered: setup.offered })
    }

    /// The offer of a reliable response has its answer, so the ACK need not carry one.
    fn offer_answered_by_prack(&mut self) {
        if let Some(committing) = self.phase.setup_mut().and_then(Setup::committing_mut) {
            committing.answered.offer_in_ok = false;
        } else if let Some(b) = self.leg_mut(Side::B)
            && let Some(owed) = b.dialog.owed_ack()
        {
            b.dialog.owe_ack(OwedAck { needs_answer: false, ..owed });
        }
    }

    /// Sends the PRACK for a fork's response `rseq` to our INVITE `seq`: that of A, or our own.
    pub(crate) fn send_prack(
        &mut self,
        cx: &mut Cx<'_>,
        fork: u8,
        (rseq, seq): (u32, u32),
        pending: Option<PendingRequest>,
        sdp: Option<Bytes>,
    ) {
        let kind = ExchangeKind::Prack { offered: sdp.is_some() };
        let request = Request { fork, pending, ..Request::own(Side::B, Method::Prack, kind) };
        self.start_exchange(cx, request, |out| {
            out.header(
                HeaderName::RAck,
                RAck { rseq, cseq: CSeq { number: seq, method: "INVITE" } },
            );
            body::of_sdp(sdp)
        });
    }

    /// The answer in B's response to a PRACK with an offer, written for A.
    pub(crate) fn prack_answer(
        &mut self,
        cx: &mut Cx<'_>,
        exchange: &Exchange,
        offered: bool,
        message: &Message,
    ) -> Option<Bytes> {
        let sdp = body::sdp(message).filter(|_| offered)?;
        let answer =
            self.negotiator(exchange.fork).cross_sdp(cx, Side::B, Role::Answer, &sdp).ok()?;
        if let Some(fork) = self.phase.fork_mut(exchange.fork) {
            fork.offer_answer.changed = true;
        }
        Some(answer)
    }
}
