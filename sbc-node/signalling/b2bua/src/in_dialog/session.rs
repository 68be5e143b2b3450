//! The transactions of a peer's re-INVITE (RFC 3261 §14) and UPDATE (RFC 3311): glare, refusals, and
//! their way to the other side and back. `offer_answer/in_dialog.rs` decides about their SDP.

use bytes::Bytes;

use super::commit;
use crate::call::{
    DialogRef, Exchange, ExchangeKind, Leg, Peer, PendingRequest, Phase, Request, SessionFailure,
    allows,
};
use crate::contract::EndCause;
use crate::dialogs::SUPPORTED;
use crate::env::Cx;
use crate::inbound::demands;
use crate::invite_dialog::{OpenOffer, OwedAck, interval_too_small};
use crate::media::Side;
use crate::message::reason::cause;
use crate::message::{body, early_media, hide, wire};
use crate::offer_answer::passing::Role;
use crate::parts::Bridge;
use crate::service::{self, ServedCall};
use crate::sip::{HeaderName, Message, Method};

impl Bridge<'_> {
    /// A re-INVITE or UPDATE from one side, in a confirmed or an early dialog.
    pub(crate) fn change_session(
        &mut self,
        cx: &mut Cx<'_>,
        dialog: DialogRef,
        pending: PendingRequest,
    ) {
        let DialogRef { side, fork, .. } = dialog;
        let request = &pending.request;
        let is_invite = pending.is_invite();
        let is_up = self.phase.up().is_some();
        if is_invite
            && is_up
            && let Some(crossing) = self.crossing(cx, side.other(), fork)
            && let Err(refuse) = demands::carried(request, crossing.from, crossing.to)
        {
            return self.answer(cx, side, &pending, refuse.status, &refuse.headers);
        }
        let offer = body::sdp(request);
        let negotiates = is_invite || offer.is_some();
        let is_ahead = side == Side::B && !is_invite && self.negotiator(fork).is_callee_ahead(cx);
        let open = if is_ahead { None } else { self.phase.open_invite(side, fork, is_invite) };
        let open = open.or_else(|| self.view().pending_offer(side, true));
        let is_outdated = offer.as_ref().is_some_and(|offer| self.refreshes_former(side, offer));
        let open = open.or(is_outdated.then_some(OpenOffer::Ours));
        let Some(mut agent) = self.agent(side, fork) else {
            return self.answer(cx, side, &pending, 481, &[]);
        };
        if negotiates && let Some(open) = open {
            return agent.refuse_offer(cx, &pending, open);
        }
        if let Some(min_se) = interval_too_small(&agent.leg.trunk.config.session_timer, request) {
            return agent.answer(cx, &pending, 422, &[(HeaderName::MinSe, min_se.to_string())]);
        }
        agent.refresh_peer(cx, request);
        let call = ServedCall(self.view());
        service::each_of_calls(cx, |service, cx| service.session_request(cx, call, side, request));
        let is_new_identity = self.parties(fork).identify(cx, side, request);

        // Each leg has its own session timer, so a refresh does not cross.
        let known = self.leg(side).map(|leg| [leg.sdp.remote().cloned(), leg.sdp.local().cloned()]);
        let mut absorbed = match negotiates {
            true if is_up => self.negotiator(fork).absorb_offer(cx, side, offer.as_ref()),
            true | false => None,
        };
        let is_fixed = |side| is_up && self.leg(side).is_some_and(|leg| leg.sdp.is_fixed());
        // An offer of the other side could be lost in a takeover, after the peer has accepted it. And the
        // offer of a peer that does not know of its hold must not end that of the other side.
        let is_held = self.leg(side).is_some_and(|leg| leg.sdp.history().is_held_untold);
        let stays_here = (offer.is_none() || is_held) && is_fixed(side);
        let is_for_fixed = is_fixed(side.other()) || stays_here;
        if negotiates && absorbed.is_none() && is_for_fixed {
            match self.negotiator(fork).answer_for_fixed(cx, side, offer.as_ref()) {
                Ok(sdp) => absorbed = Some(sdp),
                Err(refusal) => return self.answer(cx, side, &pending, refusal.status, &[]),
            }
        }
        if !negotiates && side == Side::B && self.is_authorising(fork, request) {
            self.pass_on(cx, dialog, pending, &[]);
            return;
        }
        if !negotiates || absorbed.is_some() {
            let is_change = negotiates && known != Some([offer, absorbed.clone()]);
            self.accept_alone(cx, dialog, &pending, absorbed, is_change);
            if is_new_identity {
                self.announce_identity(cx, side, fork, request);
            }
            return;
        }
        if is_ahead {
            return self.answer_callee_alone(cx, dialog, &pending);
        }
        let to = side.other();
        let knows_update = self.leg_at(to, fork).is_some_and(|leg| allows(leg, &Method::Update));
        // The caller's one early dialog takes no offer of a target.
        let is_open = !self.phase.is_absent(to) && !self.phase.has_one_early_dialog();
        let by_update = !is_invite && knows_update && is_open;
        let method = if by_update { Method::Update } else { Method::Invite };
        if commit::is_needed(self, cx) {
            return commit::hold_offer(self, cx, side, pending, (method, offer));
        }
        // RFC 3311 §5.1: a side without a reliable answer may refuse the UPDATE, so that is the last resort.
        // Without the relay, nothing else brings it a new address.
        let is_unreliable = match to {
            Side::A => !self.a.peer.rel100,
            // Only we have made the callee's answer reliable. Nothing else would end a hold there.
            Side::B if self.media.is_held() => false,
            Side::B => self.phase.fork_mut(fork).is_some_and(|fork| {
                fork.offer_answer.acknowledged && fork.leg.dialog.remote_rseq().is_none()
            }),
        };
        let may_refuse = is_unreliable && !self.media.is_direct();
        if is_up || (by_update && !may_refuse) {
            return self.pass_offer(cx, dialog, method, pending, offer);
        }
        // The other side of an early dialog cannot get a re-INVITE.
        match offer.as_ref().and_then(|sdp| self.answer_for_other(cx, side, fork, sdp)) {
            Some(answer) => self.accept_alone(cx, dialog, &pending, Some(answer), true),
            None if by_update => self.pass_offer(cx, dialog, method, pending, offer),
            None => self.answer(cx, side, &pending, 488, &[]),
        }
    }

    /// Whether an UPDATE of the callee has a request for early media that the caller must get (RFC 5009 §8).
    fn is_authorising(&self, fork: u8, update: &Message) -> bool {
        let Phase::Setup(setup) = &*self.phase else { return false };
        // The caller of a group gets neither the early media nor the dialogs of its members.
        let has_dialog =
            setup.search.redirections.member_ring.is_none() && !self.phase.is_absent(Side::A);
        let crosses = |b: &Leg| early_media::crosses(setup.invite(), self.a, b);
        has_dialog
            && update.has(HeaderName::PEarlyMedia)
            && self.a.peer.rel100
            && allows(self.a, &Method::Update)
            && self.leg_at(Side::B, fork).is_some_and(crosses)
    }

    /// Answers the early UPDATE of a callee that has answered our own offer. The caller gets the outcome
    /// as the offer in its 2xx.
    fn answer_callee_alone(
        &mut self,
        cx: &mut Cx<'_>,
        dialog: DialogRef,
        pending: &PendingRequest,
    ) {
        let offer = body::sdp(&pending.request);
        let answer = offer.and_then(|sdp| self.negotiator(dialog.fork).answer_callee(cx, &sdp));
        if answer.is_none() {
            return self.answer(cx, Side::B, pending, 488, &[]);
        }
        if let Some(fork) = self.phase.fork_mut(dialog.fork) {
            fork.offer_answer.changed = true;
        }
        self.accept_alone(cx, dialog, pending, answer, true);
    }

    /// Answers a re-INVITE or UPDATE with 200, without the other side. Only a change waits for a commit.
    fn accept_alone(
        &mut self,
        cx: &mut Cx<'_>,
        DialogRef { side, fork, .. }: DialogRef,
        pending: &PendingRequest,
        sdp: Option<Bytes>,
        is_change: bool,
    ) {
        let is_up = self.phase.up().is_some();
        let waits = is_change && commit::is_needed(self, cx);
        let other = self.leg_at(side.other(), fork).map_or_else(Peer::default, |leg| leg.peer);
        let Some(mut agent) = self.agent(side, fork) else { return };
        let leg = &mut *agent.leg;
        if is_up {
            leg.refreshed_by_peer(&pending.request, cx.now);
        }
        let mut out = cx.response(&pending.request, &pending.flow, 200, "", None);
        wire::write_dialog(cx, &mut out, &pending.request, leg);
        out.header(HeaderName::Allow, wire::Allow { to: &leg.trunk.config, other: &other });
        out.header(HeaderName::Supported, SUPPORTED);
        leg.dialog.write_session_response(&mut out, leg.peer.timer);
        let data = body::finish(out, sdp.as_deref());
        if waits {
            commit::hold_own_answer(self, cx, side, pending.again(), data);
        } else {
            agent.respond(cx, pending, 200, data);
        }
    }

    /// Passes an offer, or a request for one, to the other side.
    pub(super) fn pass_offer(
        &mut self,
        cx: &mut Cx<'_>,
        DialogRef { side, fork, .. }: DialogRef,
        method: Method,
        pending: PendingRequest,
        offer: Option<Bytes>,
    ) {
        let own =
            Request::own(side.other(), method, ExchangeKind::Session { offered: offer.is_some() });
        let sdp = match self.negotiator(fork).begin_offer(cx, side, offer) {
            Ok(sdp) => sdp,
            Err(refusal) => {
                let seconds = cx.env.config.calls.retry_after_s;
                let retry = refusal.retry.then(|| (HeaderName::RetryAfter, seconds.to_string()));
                return self.answer(cx, side, &pending, refusal.status, retry.as_slice());
            }
        };
        let request = Request { fork, pending: Some(pending), ..own };
        if !self.start_exchange(cx, request, |_| body::of_sdp(sdp)) {
            self.negotiator(fork).roll_back(cx);
        }
    }

    /// Handles the final response to an offer that we passed on.
    pub(super) fn session_final(
        &mut self,
        cx: &mut Cx<'_>,
        exchange: &Exchange,
        offered: bool,
        message: &Message,
    ) -> Option<SessionFailure> {
        let Exchange { to, fork, .. } = *exchange;
        let status = message.status().unwrap_or(500);
        let seq = exchange.request.seq();
        let by_invite = exchange.request.is_invite();
        // The early dialog may have ended in the meantime, whichever side made the offer.
        let is_accepted = status < 300 && self.leg_at(Side::B, fork).is_some();
        let agent = if is_accepted { self.agent(to, fork) } else { None };
        let Some(mut agent) = agent else {
            self.negotiator(fork).roll_back(cx);
            self.relay_final(cx, exchange, message, None);
            return None;
        };
        let Some(pending) = &exchange.pending else {
            // This 2xx crossed our CANCEL. We offer the session in force again.
            agent.acknowledge(cx, seq, None);
            self.send_refresh(cx, to, 0, Method::Invite);
            return None;
        };
        agent.refresh_peer(cx, message);
        agent.leg.refreshed_by_us(message, cx.now);
        let role = if offered { Role::Answer } else { Role::Offer };
        let sdp = body::sdp(message)
            .map(|sdp| self.negotiator(fork).cross_sdp(cx, to, role, &sdp))
            .transpose();
        // No ACK will come for a re-INVITE that was sent in place of an UPDATE.
        let awaits_ack = pending.is_invite() && sdp.is_ok();
        if by_invite && let Some(mut agent) = self.agent(to, fork) {
            match awaits_ack {
                true => agent.leg.dialog.owe_ack(OwedAck { seq, needs_answer: !offered }),
                false => agent.acknowledge(cx, seq, None),
            }
        }
        let sdp = match sdp {
            Ok(sdp) => sdp,
            // The peer's answer is in force on its side but cannot be relayed, so the call ends.
            Err(refusal) => {
                self.answer(cx, to.other(), pending, refusal.status, &[]);
                return Some(SessionFailure { cause: EndCause::Media, reason: cause(488) });
            }
        };
        // A 2xx that lacks its answer leaves the session as it was.
        if offered && sdp.is_none() {
            self.negotiator(fork).roll_back(cx);
            self.relay_final(cx, exchange, message, None);
            return None;
        }
        self.relay_final(cx, exchange, message, sdp);
        if !awaits_ack {
            self.offer_answered(fork);
        }
        None
    }

    /// Cancels our re-INVITE (RFC 3261 §9.1), for the `cancel` of the other side or because its time
    /// is up. The session stays as it was, but a 2xx may be under way; see [`Bridge::session_final`].
    pub(crate) fn cancel_reinvite(
        &mut self,
        cx: &mut Cx<'_>,
        number: u16,
        cancel: Option<&Message>,
    ) {
        let Some(mut exchange) = self.exchanges.take(number) else { return };
        let crossing = self.crossing(cx, exchange.to, 0);
        let why =
            cancel.zip(crossing).map(|(cancel, crossing)| hide::cancel_headers(cancel, &crossing));
        // The sender of an UPDATE does not wait any longer. That of a re-INVITE gets the response to
        // our CANCEL, unless it has cancelled itself.
        let pending = exchange.pending.take_if(|pending| cancel.is_some() || !pending.is_invite());
        cx.cancel(Some(exchange.request.cancel()), why.unwrap_or_default());
        if let Some(pending) = pending {
            self.negotiator(0).roll_back(cx);
            let status = if cancel.is_some() { 487 } else { 504 };
            self.answer(cx, exchange.to.other(), &pending, status, &[]);
        }
        self.exchanges.push(exchange);
    }
}
