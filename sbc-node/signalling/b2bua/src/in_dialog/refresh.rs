//! Our own re-INVITE and UPDATE: they refresh the session (RFC 4028), or tell a peer of a new
//! address, SDP or identity.

use std::time::Duration;

use super::commit;
use crate::call::{
    Exchange, ExchangeKind, Phase, Request, SessionFailure, allows, method_bit, slot,
};
use crate::contract::EndCause;
use crate::env::Cx;
use crate::media::Side;
use crate::message::body;
use crate::message::reason::cause;
use crate::offer_answer::in_dialog::own_offer;
use crate::offer_answer::release;
use crate::parts::Bridge;
use crate::sip::{HeaderName, Message, Method};

/// The limits of the wait after a Retry-After. The call has no audio meanwhile.
const RETRY_MIN: Duration = Duration::from_millis(500);
const RETRY_MAX: Duration = Duration::from_secs(10);

impl Bridge<'_> {
    /// Sends our own refresh, now or once no offer is open: an UPDATE if that is enough and the peer
    /// supports it, or else a re-INVITE.
    pub(crate) fn refresh(&mut self, cx: &mut Cx<'_>, side: Side, fork: u8) {
        if matches!(*self.phase, Phase::Ending(_)) {
            return;
        }
        let is_blocked =
            self.phase.up().is_some() && self.view().pending_offer(side, false).is_some();
        let Some(mut agent) = self.agent(side, fork) else { return };
        if is_blocked {
            return agent.back_off(cx);
        }
        if agent.leg.sdp.is_fixed() {
            return self.omit_refresh(cx, side, fork);
        }
        agent.leg.dialog.begin_refresh();
        let has_offer = agent.leg.moved || agent.leg.sdp.has_trial();
        let by_update = allows(agent.leg, &Method::Update) && !has_offer;
        // For a move, the record says already that our offer is due.
        if !by_update && !agent.leg.moved && commit::hold_refresh(self, cx, side) {
            return;
        }
        self.exchanges.before_refresh[slot(side)] = None;
        self.send_refresh(cx, side, fork, if by_update { Method::Update } else { Method::Invite });
    }

    /// Goes on without the refresh for a peer that takes none. Its session has not changed.
    fn omit_refresh(&mut self, cx: &mut Cx<'_>, side: Side, fork: u8) {
        let Some(leg) = self.leg_at_mut(side, fork) else { return };
        leg.dialog.begin_refresh();
        if std::mem::take(&mut leg.moved) {
            self.negotiator(fork).return_to_fixed(cx, side);
        }
        self.parties(fork).identity_announced(side);
    }

    /// Reviews the session once no offer is open.
    #[must_use]
    pub(crate) fn review_if_due(&mut self, cx: &Cx<'_>) -> Option<SessionFailure> {
        if !self.media.needs_review() || self.phase.up().is_none_or(|up| up.transfer.is_some()) {
            return None;
        }
        if Side::BOTH.into_iter().any(|side| self.view().pending_offer(side, true).is_some()) {
            return None;
        }
        let refusal = self.negotiator(0).review_session(cx).err()?;
        Some(SessionFailure { cause: EndCause::Media, reason: cause(refusal.status) })
    }

    /// Begins or ends direct media, once no offer, review or transfer is under way.
    pub(crate) fn place_media_if_due(&mut self, cx: &mut Cx<'_>) {
        let Some(up) = self.phase.up() else { return };
        if !release::is_concerned(self.media, self.a, &up.b) {
            return;
        }
        let is_in_transfer =
            up.transfer.is_some() || up.joining.is_some() || self.a.sdp.is_stand_in();
        let is_busy = is_in_transfer || self.media.needs_review();
        if !is_busy
            && Side::BOTH.into_iter().all(|side| self.view().pending_offer(side, true).is_none())
        {
            self.negotiator(0).place_media(cx);
        }
    }

    /// Announces a new identity to the other side.
    pub(crate) fn announce_identity(
        &mut self,
        cx: &mut Cx<'_>,
        side: Side,
        fork: u8,
        request: &Message,
    ) {
        self.parties(fork).identity_changed(side, request);
        let to = side.other();
        let updates = self.leg_at(to, fork).is_some_and(|leg| allows(leg, &Method::Update));
        match *self.phase {
            Phase::Up(_) => self.refresh(cx, to, 0),
            Phase::Setup(_) if updates => self.refresh(cx, to, fork),
            // Announced once the dialog is confirmed.
            Phase::Setup(_) | Phase::Ending(_) => {}
        }
    }

    /// Announces to each side an identity change that was deferred until the call was answered.
    pub(crate) fn announce_identities(&mut self, cx: &mut Cx<'_>) {
        for side in [Side::A, Side::B] {
            if self.view().identity(side).unannounced.is_some() {
                self.refresh(cx, side.other(), 0);
            }
        }
    }

    /// Sends our own refresh by the given method. Only an INVITE has an offer.
    pub(super) fn send_refresh(&mut self, cx: &mut Cx<'_>, side: Side, fork: u8, method: Method) {
        let may_send = !self.phase.is_absent(side);
        let Some(leg) = self.leg_at_mut(side, fork) else { return };
        let has_offer = method == Method::Invite && may_send && leg.is_reachable();
        let sdp = if has_offer { own_offer(leg) } else { None };
        // An identity that is still unannounced at the answer is announced after the ACK.
        let is_up = self.phase.up().is_some();
        let identity = self.view().identity(side.other()).unannounced.clone();
        let own = Request::own(side, method, ExchangeKind::Refresh);
        let request = Request { fork, crossing: identity.as_ref(), ..own };
        if !self.start_exchange(cx, request, |_| body::of_sdp(sdp))
            && is_up
            && let Some(leg) = self.leg_mut(side)
        {
            leg.dialog.refresh_failed(cx.now);
        }
    }

    /// Handles the final response to our own refresh.
    pub(super) fn refresh_final(
        &mut self,
        cx: &mut Cx<'_>,
        exchange: &Exchange,
        message: &Message,
    ) {
        let side = exchange.to;
        let status = message.status().unwrap_or(500);
        let is_up = self.phase.up().is_some();
        let is_invite = exchange.request.is_invite();
        if is_invite && self.refuses_joining(cx, side, message) {
            return;
        }
        let names_identity = self.view().identity(side.other()).unannounced.is_some();
        let Some(mut agent) = self.agent(side, exchange.fork) else { return };
        match status {
            200..=299 => {
                agent.refresh_peer(cx, message);
                agent.leg.refreshed_by_us(message, cx.now);
                if is_invite {
                    cx.env.stats.legs_moved += u64::from(std::mem::take(&mut agent.leg.moved));
                    agent.acknowledge(cx, exchange.request.seq(), None);
                    if self.phase.b().is_some() {
                        self.negotiator(0).take_answer(cx, side, message);
                    }
                }
                self.parties(0).identity_announced(side);
            }
            491 if is_up => agent.back_off(cx),
            491 => {}
            // RFC 3261 §14.2: the peer still works on a re-INVITE of the node before us.
            500 if is_up && agent.leg.moved && message.header(HeaderName::RetryAfter).is_some() => {
                let wait = message.retry_after().unwrap_or(RETRY_MAX);
                agent.leg.dialog.refresh_at(cx.now + wait.clamp(RETRY_MIN, RETRY_MAX));
            }
            405 | 501 if !is_invite => {
                agent.leg.peer.allow &= !method_bit(&Method::Update);
                if is_up {
                    agent.leg.dialog.refresh_at(cx.now);
                }
            }
            _ => {
                let is_withdrawn = is_invite && agent.leg.sdp.withdraw();
                agent.leg.moved &= !is_withdrawn;
                cx.env.stats.move_refusals += u64::from(agent.leg.moved);
                // A refresh that only announced an identity or a proposal is not retried.
                let is_needed = agent.leg.moved || agent.leg.dialog.needs_refresh(cx.now);
                if is_up && (is_needed || !(is_withdrawn || names_identity)) {
                    agent.leg.dialog.refresh_failed(cx.now);
                }
                self.parties(0).identity_announced(side);
            }
        }
    }
}
