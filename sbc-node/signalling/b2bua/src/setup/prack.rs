//! PRACK (RFC 3262). It goes from end to end if both sides support 100rel. Otherwise we send it to the
//! side that does.

use bytes::Bytes;

use crate::call::{
    DialogRef, ExchangeKind, FORK_OVER, OwedPrack, PendingRequest, Phase, Request, Setup,
};
use crate::env::Cx;
use crate::invite_dialog::OwedAck;
use crate::media::Side;
use crate::message::{body, wire};
use crate::offer_answer::passing::Role;
use crate::parts::Bridge;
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
        let is_early = matches!(&*self.phase, Phase::Setup(setup) if setup.committing().is_none());
        let fork = if is_early || dialog.fork == FORK_OVER { dialog.fork } else { 0 };
        let is_ending = matches!(*self.phase, Phase::Ending(_));
        match (body::sdp(&pending.request), owed.b) {
            (Some(offer), _) if owed.offered && !is_ending => {
                self.offer_in_prack(cx, fork, owed, pending, offer);
            }
            (Some(answer), Some(b)) if !is_ending => {
                match self.negotiator(fork).cross_sdp(cx, Side::A, Role::Answer, &answer) {
                    Ok(answer) => {
                        self.offer_answered_by_prack();
                        self.send_prack(cx, fork, b, Some(pending), Some(answer));
                    }
                    Err(refusal) => {
                        // The ACK has to carry the answer instead.
                        if let Some(fork) = self.phase.fork_mut(fork) {
                            fork.offer_answer.acknowledged = false;
                        }
                        self.refuse_prack(cx, fork, owed, &pending, refusal.status);
                    }
                }
            }
            (None, Some(b)) if late.is_none() => self.send_prack(cx, fork, b, Some(pending), None),
            // The PRACK has crossed the 2xx (§3), or repeats a refused one. A ends the call if it
            // fails, so we answer before B does.
            (None, Some(b)) if !is_ending => {
                self.answer(cx, Side::A, &pending, 200, &[]);
                self.send_prack(cx, fork, b, None, None);
            }
            // The response was our own, or only A wanted it to be reliable.
            (_, _) => self.accept_prack(cx, &pending, None),
        }
    }

    /// Passes the offer in a PRACK on like that of an UPDATE, or answers it if B expects no PRACK.
    fn offer_in_prack(
        &mut self,
        cx: &mut Cx<'_>,
        fork: u8,
        owed: OwedPrack,
        pending: PendingRequest,
        offer: Bytes,
    ) {
        if self.phase.has_one_early_dialog() && owed.b.is_none() {
            return self.answer_prack_alone(cx, fork, owed, &pending);
        }
        // RFC 3264 §4: the offer before it must have its answer.
        let is_unanswered = self.phase.fork_mut(fork).is_some_and(|f| !f.offer_answer.described);
        if is_unanswered || self.exchanges.open_offer(Side::A, true).is_some() {
            return self.refuse_prack(cx, fork, owed, &pending, 491);
        }
        let Some(b) = owed.b else { return self.answer_prack_alone(cx, fork, owed, &pending) };
        let sdp = match self.negotiator(fork).begin_offer(cx, Side::A, Some(offer)) {
            Ok(sdp) => sdp,
            Err(refusal) => return self.refuse_prack(cx, fork, owed, &pending, refusal.status),
        };
        // RFC 6337 §2.3: A sends the PRACK again if B refuses this one.
        *self.owed_prack = Some(owed);
        self.send_prack(cx, fork, b, Some(pending), sdp);
        if self.exchanges.open_offer(Side::A, true).is_none() {
            self.negotiator(fork).roll_back(cx);
        }
    }

    /// Answers the offer in a PRACK with B's last SDP, or with our own while A hears only the SBC.
    fn answer_prack_alone(
        &mut self,
        cx: &mut Cx<'_>,
        fork: u8,
        owed: OwedPrack,
        pending: &PendingRequest,
    ) {
        let answer = match body::sdp(&pending.request) {
            Some(offer) if self.phase.has_one_early_dialog() => {
                self.answer_in_one_dialog(cx, &offer)
            }
            Some(offer) if self.hears_only_us() => self.answer_again_alone(cx, &offer),
            Some(offer) if fork != FORK_OVER => self.answer_for_other(cx, Side::A, fork, &offer),
            Some(_) | None => None,
        };
        match answer {
            Some(answer) => self.accept_prack(cx, pending, Some(answer)),
            None => self.refuse_prack(cx, fork, OwedPrack { b: None, ..owed }, pending, 488),
        }
    }

    /// Whether the caller has no answer but the SBC's own.
    fn hears_only_us(&self) -> bool {
        let Phase::Setup(setup) = &*self.phase else { return false };
        (setup.own_dialog.is_some() || self.media.all_services().is_some())
            && setup.committing().is_none()
            && !setup.forks().any(|fork| fork.offer_answer.described)
    }

    /// Answers a further offer of a caller that has only our own answer.
    fn answer_again_alone(&mut self, cx: &mut Cx<'_>, offer: &Bytes) -> Option<Bytes> {
        let target = match &*self.phase {
            Phase::Setup(setup) => setup.current_trunk(),
            Phase::Up(_) | Phase::Ending(_) => None,
        };
        // The target of a transfer is offered the codecs of all the caller's offers.
        self.a.sdp.remember();
        if self.media.all_services().is_some() {
            self.media.answer_alone(cx, self.a, offer, target).ok()
        } else {
            self.media.answer_any_audio(cx, Side::A, self.a, offer, target).ok()
        }
    }

    /// Answers a further offer of a caller with one dialog: for the target that it hears, or else alone.
    fn answer_in_one_dialog(&mut self, cx: &mut Cx<'_>, offer: &Bytes) -> Option<Bytes> {
        // RFC 3264 §4: the offer of the INVITE must have its answer.
        if !self.a.sdp.is_agreed() {
            return None;
        }
        let fork = self.media.fork();
        let is_heard = self.phase.fork_mut(fork).is_some_and(|fork| fork.offer_answer.described);
        let answer = if is_heard { self.answer_for_other(cx, Side::A, fork, offer) } else { None };
        self.replica.outdate();
        answer.or_else(|| self.answer_again_alone(cx, offer))
    }

    /// Answers an UPDATE in the early dialog that the caller has with the SBC alone.
    pub(crate) fn update_own_dialog(&mut self, cx: &mut Cx<'_>, pending: &PendingRequest) {
        let offer = body::sdp(&pending.request);
        let answer = match &offer {
            Some(offer) if self.phase.has_one_early_dialog() => {
                self.answer_in_one_dialog(cx, offer)
            }
            Some(offer) if self.hears_only_us() => self.answer_again_alone(cx, offer),
            Some(_) | None => None,
        };
        if offer.is_some() && answer.is_none() {
            return self.answer(cx, Side::A, pending, 488, &[]);
        }
        let mut out = cx.response(&pending.request, &pending.flow, 200, "", None);
        wire::write_dialog(cx, &mut out, &pending.request, self.a);
        let data = body::finish(out, answer.as_deref());
        cx.respond(self.view().recipient(Side::A), pending.server, 200, data);
    }

    /// Answers an offer that the other side cannot get. Its last SDP suffices if the sender has only
    /// moved its media or removed codecs.
    pub(crate) fn answer_for_other(
        &mut self,
        cx: &mut Cx<'_>,
        side: Side,
        fork: u8,
        offer: &Bytes,
    ) -> Option<Bytes> {
        let answer = self.negotiator(fork).answer_with_known_sdp(cx, side, offer)?;
        if let Some(fork) = self.phase.fork_mut(fork) {
            let state = &mut fork.offer_answer;
            state.is_callee_unaware =
                side == Side::A && (state.is_callee_unaware || !state.changed);
            state.is_caller_unaware = side == Side::B;
            state.changed = true;
        }
        Some(answer)
    }

    /// The offer of a PRACK or UPDATE has crossed, and so has its answer.
    pub(crate) fn offer_answered(&mut self, fork: u8) {
        if let Some(fork) = self.phase.fork_mut(fork) {
            fork.offer_answer.changed = true;
            fork.offer_answer.is_callee_unaware = false;
            fork.offer_answer.is_caller_unaware = false;
        }
        self.media.settle();
    }

    fn accept_prack(&mut self, cx: &mut Cx<'_>, pending: &PendingRequest, answer: Option<Bytes>) {
        let out = cx.response(&pending.request, &pending.flow, 200, "", None);
        let data = body::finish(out, answer.as_deref());
        cx.respond(self.view().recipient(Side::A), pending.server, 200, data);
        // A sends no second PRACK (§4), so the next node must not wait for one.
        self.replica.outdate();
    }

    /// Refuses the SDP in a PRACK. It still acknowledges B's response, so B gets a PRACK without the
    /// SDP, and A may try again.
    fn refuse_prack(
        &mut self,
        cx: &mut Cx<'_>,
        fork: u8,
        owed: OwedPrack,
        pending: &PendingRequest,
        status: u16,
    ) {
        *self.owed_prack = Some(OwedPrack { b: None, ..owed });
        self.answer(cx, Side::A, pending, status, &[]);
        if let Some(b) = owed.b {
            self.send_prack(cx, fork, b, None, None);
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
        // After the PRACK with the answer, any further SDP is an offer (§5).
        let offered =
            setup.offered || setup.fork(fork).is_some_and(|f| f.offer_answer.acknowledged);
        let is_of_fork = !(setup.has_one_dialog && setup.offered);
        let b_rseq = if is_of_fork && let Some(fork) = setup.fork_mut(fork) {
            fork.offer_answer.acknowledged |= has_sdp;
            fork.reliable.filter(|map| map.a_rseq == rseq).map(|map| map.b_rseq)
        } else {
            None
        };
        Some(OwedPrack { a: (rseq, seq), b: b_rseq.zip(b_seq), offered })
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

    /// Takes B's final response to a PRACK with an offer. Returns the answer for A if the response has
    /// one; otherwise the session stays as it was.
    pub(crate) fn prack_answer(
        &mut self,
        cx: &mut Cx<'_>,
        fork: u8,
        message: &Message,
    ) -> Option<Bytes> {
        let is_accepted = message.status().is_some_and(|s| s < 300);
        let sdp = if is_accepted { body::sdp(message) } else { None };
        let mut negotiator = self.negotiator(fork);
        let answer = sdp.and_then(|sdp| negotiator.cross_sdp(cx, Side::B, Role::Answer, &sdp).ok());
        if answer.is_some() {
            *self.owed_prack = None;
            self.offer_answered(fork);
        } else {
            negotiator.roll_back(cx);
        }
        answer
    }

    /// B has accepted a PRACK without answering its offer. A's 2xx must have an answer (§5).
    pub(crate) fn complete_prack(&mut self, cx: &mut Cx<'_>, fork: u8, pending: &PendingRequest) {
        match self.owed_prack.take() {
            Some(owed) => self.answer_prack_alone(cx, fork, owed, pending),
            None => self.answer(cx, Side::A, pending, 488, &[]),
        }
    }
}
