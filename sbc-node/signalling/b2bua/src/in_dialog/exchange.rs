//! Requests that cross a call unchanged, and the responses to all requests of a call. The special
//! rules of a method are in its own file.

use bytes::Bytes;

use super::commit;
use crate::call::{
    DialogRef, Exchange, ExchangeKind, PendingRequest, Phase, Request, SessionFailure,
};
use crate::contract::{EndCause, EndedBy, Written};
use crate::dialogs::SUPPORTED;
use crate::env::{Cx, Purpose};
use crate::inbound::demands;
use crate::media::Side;
use crate::message::reason::cause;
use crate::message::{body, early_media, gate, hide, wire};
use crate::parts::Bridge;
use crate::sip::{HeaderName, Message, Method};

impl Bridge<'_> {
    /// Passes a request of one leg to the other: INFO, MESSAGE, NOTIFY and others. `headers` are
    /// written for the other side already. Returns whether the request was sent.
    pub(crate) fn pass_on(
        &mut self,
        cx: &mut Cx<'_>,
        DialogRef { side, fork, .. }: DialogRef,
        pending: PendingRequest,
        headers: &[(HeaderName, String)],
    ) -> bool {
        if self.exchanges.len() >= cx.env.config.calls.max_exchanges {
            let retry = (HeaderName::RetryAfter, cx.env.config.calls.retry_after_s.to_string());
            self.answer(cx, side, &pending, 503, &[retry]);
            return false;
        }
        let message = &pending.request;
        let crossing = self.crossing(cx, side.other(), fork);
        if let Some(Err(refuse)) =
            crossing.map(|crossing| demands::carried(message, crossing.from, crossing.to))
        {
            self.answer(cx, side, &pending, refuse.status, &refuse.headers);
            return false;
        }
        let method = message.method().cloned().unwrap_or(Method::Info);
        let event = self.mapped_event(side, message);
        let body = body::mapped_body(message).or_else(|| body::any_body(message));
        let own = Request::own(side.other(), method, ExchangeKind::Plain);
        self.start_exchange(cx, Request { fork, pending: Some(pending), ..own }, |out| {
            if let Some(event) = &event {
                out.remove(HeaderName::Event).header(HeaderName::Event, event);
            }
            for (name, value) in headers {
                out.header(*name, value);
            }
            body
        })
    }

    /// Answers an INFO or MESSAGE that has been passed on, before the other side does.
    pub(crate) fn answer_locally(&mut self, cx: &mut Cx<'_>, number: u16) {
        let Some(mut exchange) = self.exchanges.take(number) else { return };
        if let Some(pending) = exchange.pending.take() {
            // RFC 3428 §4: 202 does not claim that the message was delivered.
            let status = if pending.request.method() == Some(&Method::Message) { 202 } else { 200 };
            self.answer(cx, exchange.to.other(), &pending, status, &[]);
        }
        self.exchanges.push(exchange);
    }

    /// Handles a response to the request of an exchange.
    #[must_use]
    pub(crate) fn exchange_response(
        &mut self,
        cx: &mut Cx<'_>,
        mut exchange: Box<Exchange>,
        message: &Message,
    ) -> Option<SessionFailure> {
        let status = message.status().unwrap_or(500);
        let to = exchange.to;
        let is_invite = exchange.request.is_invite();
        let is_ending = matches!(*self.phase, Phase::Ending(_));
        let purpose = Purpose::Exchange { call: self.key, number: exchange.number };
        let mut is_open = status < 200;
        // A hang-up by the SBC does not count if another node has carried the call on.
        let is_final_bye = matches!(exchange.kind, ExchangeKind::Bye)
            && matches!(self.facts.ended_by(), Some(EndedBy::Caller | EndedBy::Callee))
            && self.facts.written() != Written::Never;
        if let Some(mut agent) = self.agent(to, exchange.fork) {
            agent.leg.confirm_hop();
            early_media::read(message, &mut agent.leg.peer);
            // A request that our BYE has overtaken is of no use any more.
            let is_outdated = is_ending && status == 500;
            if !is_outdated && agent.retry(cx, &mut exchange.request, message, purpose) {
                is_open = true;
                exchange.conn = agent.leg.connection();
            }
            // RFC 3261 §12.2.2: the peer keeps its dialog if another node has overtaken this BYE.
            if is_outdated && is_final_bye {
                agent.repeat_outdated_bye(cx);
            }
            if is_invite && status < 200 {
                // A re-INVITE may take as long as a phone may ring.
                let ring = agent.leg.trunk.config.ring_timeout;
                exchange.request.limit(cx.now + ring.unwrap_or(cx.env.config.calls.ring_timeout));
            }
            if is_invite && is_ending && (200..300).contains(&status) {
                // The 2xx crossed our CANCEL or BYE, and still needs its ACK (RFC 3261 §13.2.2.4).
                agent.acknowledge(cx, exchange.request.seq(), None);
            }
        }
        if is_ending {
            // The response shows that the peer can be reached again.
            self.send_held_bye(cx, to);
        }
        if is_open {
            if let Some(pending) = &exchange.pending
                && pending.is_invite()
                && (101..200).contains(&status)
            {
                self.answer(cx, to.other(), pending, status, &[]);
            }
            self.exchanges.push(exchange);
            return None;
        }
        match exchange.kind {
            _ if is_invite && is_ending => {}
            ExchangeKind::Bye => {}
            ExchangeKind::Plain => {
                if let (200..300, Some(up), Some(pending)) =
                    (status, self.phase.up_mut(), &exchange.pending)
                {
                    up.request_accepted(cx, to.other(), &pending.request);
                }
                self.relay_final(cx, &exchange, message, None);
            }
            ExchangeKind::Session { offered } => {
                let failure = self.session_final(cx, &exchange, offered, message);
                return failure.or_else(|| self.check_alive(&exchange, status));
            }
            ExchangeKind::KeyFrame => self.key_frame_final(to, status),
            ExchangeKind::Refresh => self.refresh_final(cx, &exchange, message),
            ExchangeKind::Prack { offered } => self.prack_final(cx, &exchange, offered, message),
        }
        self.check_alive(&exchange, status)
    }

    /// Handles the final response to a PRACK, which with `has_sdp` had an offer or an answer.
    fn prack_final(
        &mut self,
        cx: &mut Cx<'_>,
        exchange: &Exchange,
        has_sdp: bool,
        message: &Message,
    ) {
        let Some(pending) = &exchange.pending else { return };
        let had_offer = has_sdp && self.media.is_renegotiating();
        let answer = if had_offer { self.prack_answer(cx, exchange.fork, message) } else { None };
        if had_offer && answer.is_none() && message.status().is_some_and(|status| status < 300) {
            self.complete_prack(cx, exchange.fork, pending);
        } else {
            self.relay_final(cx, exchange, message, answer);
        }
        self.replica.outdate();
    }

    /// The request of an exchange got no answer or could not be sent.
    #[must_use]
    pub(crate) fn exchange_failed(
        &mut self,
        cx: &mut Cx<'_>,
        number: u16,
        status: u16,
    ) -> Option<SessionFailure> {
        let mut exchange = self.exchanges.take(number)?;
        if status == 503 && self.reroute(cx, &mut exchange) {
            self.exchanges.push(exchange);
            return None;
        }
        let to = exchange.to;
        let is_offer = matches!(exchange.kind, ExchangeKind::Session { .. });
        if let Some(pending) = &exchange.pending {
            self.answer(cx, to.other(), pending, pending.relayed_status(status), &[]);
        }
        if is_offer || exchange.kind == (ExchangeKind::Prack { offered: true }) {
            self.negotiator(exchange.fork).roll_back(cx);
        }
        let is_answered = !matches!(*self.phase, Phase::Setup(_));
        let is_ending = matches!(*self.phase, Phase::Ending(_));
        // No other node knows a call without a record, so this node keeps the BYE and tries again.
        if exchange.kind == ExchangeKind::Bye
            && is_ending
            && (status, self.facts.written()) == (503, Written::Never)
            && let Some(leg) = self.leg_mut(to).filter(|leg| leg.group != 0)
        {
            leg.recovery.hold_bye(cx.now);
        }
        let is_rebound = self.leg(to).is_some_and(|leg| leg.is_rebound_since(exchange.conn));
        // A peer that has lost its connection may come back by another one.
        let lost = self.agent(to, 0).filter(|agent| {
            let leg = &agent.leg;
            let was_lost = status == 503 || is_rebound || leg.hop.lost.is_some();
            is_answered && leg.by_connection() && was_lost
        });
        let Some(mut agent) = lost else {
            if status != 408 || !self.view().excuses_silence(cx) {
                return self.check_alive(&exchange, status);
            } else if exchange.kind == ExchangeKind::Refresh
                && let Some(leg) = self.leg_mut(to)
            {
                leg.dialog.refresh_failed(cx.now);
            }
            return None;
        };
        if status == 503 {
            // If the call is not ending, the BYE was for another early dialog.
            if exchange.kind == ExchangeKind::Bye && is_ending {
                agent.leg.recovery.hold_bye(cx.now);
            }
            if !is_rebound {
                agent.lose_connection(cx);
            }
        }
        if exchange.kind == ExchangeKind::Refresh {
            agent.leg.dialog.refresh_failed(cx.now);
        }
        if is_rebound {
            self.send_held_bye(cx, to);
        }
        None
    }

    /// Sends a request by another path, if it has failed because its connection had ended unnoticed.
    fn reroute(&mut self, cx: &mut Cx<'_>, exchange: &mut Exchange) -> bool {
        let was_paused = std::mem::take(&mut exchange.was_paused);
        if (exchange.conn.is_none() && !was_paused) || matches!(*self.phase, Phase::Setup(_)) {
            return false;
        }
        if exchange.conn.is_some()
            && let Some(mut agent) = self.agent(exchange.to, 0)
            && agent.leg.connection() == exchange.conn
        {
            agent.lose_connection(cx);
        }
        self.resend(cx, exchange)
    }

    fn resend(&mut self, cx: &mut Cx<'_>, exchange: &mut Exchange) -> bool {
        let purpose = Purpose::Exchange { call: self.key, number: exchange.number };
        let Some(mut agent) = self.agent(exchange.to, 0) else { return false };
        let is_sent = agent.resend(cx, &mut exchange.request, purpose);
        if is_sent {
            exchange.conn = agent.leg.connection();
        }
        is_sent
    }

    /// Repeats the open requests whose connections have ended while their address was gone. The request or
    /// its response may be lost, and no timer repeats either (RFC 3261 §17.1). A connection that is still
    /// open loses nothing, so it only gets a probe. If the connection turns out to be closed after all,
    /// [`Self::reroute`] sends the request again.
    pub(crate) fn resend_over_connections(&mut self, cx: &mut Cx<'_>) {
        for mut exchange in self.exchanges.take_all() {
            if let Some(leg) = self.leg(exchange.to)
                && leg.hop.target.transport.is_reliable()
            {
                exchange.was_paused = true;
                if leg.is_rebound_since(exchange.conn)
                    || !cx.env.txn.probe_connection(exchange.request.client())
                {
                    self.resend(cx, &mut exchange);
                }
            }
            self.exchanges.push(exchange);
        }
    }

    /// The call ends if a peer has lost its dialog or does not answer (RFC 3261 §12.2.1.2). Any
    /// other failure concerns only its transaction (RFC 5057 §5.1). That peer gets a BYE too,
    /// because the response may come from a proxy while the peer still has the dialog.
    fn check_alive(&self, exchange: &Exchange, status: u16) -> Option<SessionFailure> {
        let ends = matches!(
            (exchange.request.method(), status),
            (Method::Invite | Method::Update, 408 | 481) | (Method::Info, 481)
        );
        let is_gone = ends && self.phase.up().is_some() && !self.phase.has_left(exchange.to);
        is_gone.then(|| SessionFailure { cause: EndCause::PeerGone, reason: cause(status) })
    }

    /// Relays a final response to the side that sent the request, if one did.
    pub(super) fn relay_final(
        &mut self,
        cx: &mut Cx<'_>,
        exchange: &Exchange,
        message: &Message,
        sdp: Option<Bytes>,
    ) {
        let Some(pending) = &exchange.pending else { return };
        let Exchange { to, fork, .. } = *exchange;
        let from = to.other();
        let status = pending.relayed_status(message.status().unwrap_or(500));
        let method = exchange.request.method();
        let is_refresh = matches!(method, Method::Invite | Method::Update) && status < 300;
        if is_refresh
            && matches!(*self.phase, Phase::Up(_))
            && let Some(leg) = self.leg_mut(from)
        {
            leg.refreshed_by_peer(&pending.request, cx.now);
        }
        let (Some(crossing), Some(leg), Some(other)) =
            (self.crossing(cx, from, fork), self.leg_at(from, fork), self.leg_at(to, fork))
        else {
            // The early dialog has ended. Its PRACK still succeeds.
            let status = if *method == Method::Prack { status } else { 481 };
            return self.answer(cx, from, pending, status, &[]);
        };
        let status = match status {
            // The sender has no credentials for the other side's realm.
            401 | 407 if !gate::challenges_pass(crossing.from, crossing.to) => 403,
            // Each leg has its own session interval, so the sender cannot help.
            422 => 500,
            status => status,
        };
        let mut out = cx.response(&pending.request, &pending.flow, status, "", None);
        if wire::has_contact(method) && status < 300 {
            wire::write_dialog(cx, &mut out, &pending.request, leg);
            out.header(HeaderName::Allow, wire::Allow { to: crossing.to, other: &other.peer });
        }
        if is_refresh {
            out.header(HeaderName::Supported, SUPPORTED);
            leg.dialog.write_session_response(&mut out, leg.peer.timer);
        }
        hide::cross(&mut out, message, &crossing);
        self.authorise_early_media(&mut out, message, from, fork);
        // SDPs cross only after the relay has rewritten them.
        let is_plain = exchange.kind == ExchangeKind::Plain;
        let data = match if is_plain { body::any_body(message) } else { None } {
            Some((kind, body)) => out.finish_with(&kind, &body),
            None => body::finish(out, sdp.as_deref()),
        };
        let is_change = matches!(exchange.kind, ExchangeKind::Session { .. });
        if is_change && status < 300 && commit::is_needed(self, cx) {
            commit::hold_answer(self, cx, from, pending.again(), (status, data));
        } else if let Some(mut agent) = self.agent(from, fork) {
            agent.respond(cx, pending, status, data);
        }
    }

    /// An ACK from `side`. It is relayed end to end, because it may carry an answer (RFC 3261
    /// §13.2.2.4).
    #[must_use]
    pub(crate) fn ack(
        &mut self,
        cx: &mut Cx<'_>,
        side: Side,
        message: &Message,
    ) -> Option<SessionFailure> {
        let seq = message.cseq().map_or(0, |cseq| cseq.number);
        let leg = self.leg_mut(side)?;
        let is_for_fixed = leg.sdp.is_fixed() && leg.dialog.unacknowledged_ok(seq).is_some();
        let Some(invite) = leg.dialog.ack_received(seq) else {
            // The 2xx was another node's, and no re-INVITE can ask this peer for its answer again.
            if is_for_fixed && self.phase.up().is_some() {
                self.negotiator(0).take_answer(cx, side, message);
            }
            return None;
        };
        let Some(owed) = self.leg(side.other()).and_then(|leg| leg.dialog.owed_ack()) else {
            // We have answered the INVITE without the other side.
            if invite.is_offerless && self.phase.up().is_some() && !self.phase.has_left(side) {
                self.negotiator(0).take_answer(cx, side, message);
            }
            return None;
        };
        let answer = match (owed.needs_answer, body::sdp(message)) {
            (true, Some(sdp)) => self.negotiator(0).late_answer(cx, side, &sdp),
            (true, None) => Err(()),
            (false, _) => Ok(None),
        };
        // The offer of a PRACK or an early UPDATE may still be open.
        let has_offer = |exchange: &Exchange| {
            use ExchangeKind::{Prack, Session};
            matches!(exchange.kind, Prack { offered: true } | Session { offered: true })
                && exchange.pending.is_some()
        };
        if !(self.media.is_renegotiating() && self.exchanges.iter().any(has_offer)) {
            self.media.settle();
            self.media.free_spares(cx);
        }
        let is_complete = answer.is_ok();
        if let Some(mut agent) = self.agent(side.other(), 0) {
            agent.acknowledge(cx, owed.seq, answer.unwrap_or(None));
        }
        if !is_complete {
            // Without the answer that is due in the ACK, the session ends (RFC 3261 §13.2.1).
            return Some(SessionFailure { cause: EndCause::Media, reason: "SIP;cause=488".into() });
        }
        self.announce_identities(cx);
        None
    }
}
