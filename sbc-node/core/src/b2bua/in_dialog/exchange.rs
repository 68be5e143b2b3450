//! Transactions inside a call: requests that cross from one leg to the other, and our own. The
//! special rules of a method are in its own file.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::connected;
use crate::b2bua::body::{Body, any_body};
use crate::b2bua::call::{
    Call, DialogRef, Exchange, ExchangeKind, OpenOffer, PendingRequest, Phase, Request,
};
use crate::b2bua::env::{Cx, Purpose, Sent};
use crate::b2bua::hide::{self, Crossing};
use crate::b2bua::hooks::on_local;
use crate::b2bua::reason::cause;
use crate::b2bua::{answered, body, demands, gate, wire};
use crate::contract::{EndCause, EndedBy};
use crate::dialog::Dialog;
use crate::media::Side;
use crate::sip::{Builder, HeaderName, MAX_FORWARDS, Message, Method};

impl Call {
    /// Starts an exchange. `write` adds headers and returns the body. Returns `false` if the
    /// request could not be sent; the caller then answers the peer.
    pub(crate) fn start_exchange(
        &mut self,
        cx: &mut Cx<'_>,
        request: Request,
        write: impl FnOnce(&mut Builder) -> Body,
    ) -> bool {
        let Request { to, fork, method, kind, pending, max_forwards } = request;
        let hint = self.hint;
        let number = self.next_exchange;
        if self.is_absent(to) {
            return false;
        }
        let early_tag = self.early_a_tag(to, fork);
        let Some(leg) = self.leg_at_mut(to, fork).filter(|l| l.is_reachable()) else {
            return false;
        };
        let seq = leg.dialog.next_seq();
        let early = early_tag.map(|tag| Dialog { local_tag: tag, ..leg.dialog.clone() });
        let dialog = early.as_ref().unwrap_or(&leg.dialog);
        let begun = wire::begin_request(cx, hint, dialog, &leg.hop, &method, seq, max_forwards);
        let Some((mut out, branch)) = begun else { return false };
        let dest = wire::destination(&leg.hop);
        let mut data = match write(&mut out) {
            Some((kind, body)) => out.finish_with(&kind, &body),
            None => out.finish(),
        };
        if pending.is_none() {
            data = on_local(&mut cx.env.script, leg.trunk.name(), data);
        }
        let purpose = Purpose::Exchange { call: self.key, number };
        let kept = self.may_be_challenged(to, fork).then(|| data.clone());
        let in_time = pending.as_ref().and_then(|pending| answer_within(cx, pending));
        // A re-INVITE transaction has no such timeout (RFC 3261 §17.1.1.2), so the call runs its
        // own timer.
        let timeout = if method == Method::Invite { None } else { in_time };
        let sent = Sent { method: method.clone(), branch, dest, data, purpose, timeout };
        let Some(client) = cx.send(self.recipient(to), sent) else { return false };
        if method == Method::Invite
            && let Some(after) = in_time
        {
            self.limit_reinvite(cx, to, after);
        }
        self.next_exchange = number.wrapping_add(1);
        self.exchanges.push(Box::new(Exchange {
            number,
            method,
            to,
            fork,
            pending,
            client: Some(client),
            client_seq: seq,
            kind,
            challenges: 0,
            sent: kept,
        }));
        true
    }

    /// The tag by which A knows an early dialog.
    fn early_a_tag(&self, to: Side, fork: u8) -> Option<Arc<str>> {
        let Phase::Setup(setup) = &self.phase else { return None };
        if to != Side::A {
            return None;
        }
        setup.fork(fork).map(|f| f.a_tag.clone())
    }

    /// Passes a request of one leg to the other unchanged: INFO, MESSAGE, NOTIFY and others.
    pub(crate) fn pass_on(&mut self, cx: &mut Cx<'_>, from: DialogRef, pending: PendingRequest) {
        self.pass_on_in(cx, from, pending, Vec::new());
    }

    /// Passes on a request in a confirmed dialog, with `headers` already written for
    /// the other side.
    pub(crate) fn pass_on_with(
        &mut self,
        cx: &mut Cx<'_>,
        side: Side,
        pending: PendingRequest,
        headers: Vec<(HeaderName, String)>,
    ) {
        self.pass_on_in(cx, DialogRef { call: self.key, side, fork: 0 }, pending, headers);
    }

    fn pass_on_in(
        &mut self,
        cx: &mut Cx<'_>,
        DialogRef { side: from, fork, .. }: DialogRef,
        pending: PendingRequest,
        headers: Vec<(HeaderName, String)>,
    ) {
        if self.exchanges.len() >= cx.env.config.calls.max_exchanges {
            let retry = (HeaderName::RetryAfter, cx.env.config.calls.retry_after_s.to_string());
            return self.answer(cx, from, &pending, 503, &[retry]);
        }
        let to = from.other();
        let Some(reader) = self.leg_at(to, fork) else {
            return self.answer(cx, from, &pending, 481, &[]);
        };
        let Some(writer) = self.leg_at(from, fork) else {
            return self.answer(cx, from, &pending, 481, &[]);
        };
        let from_trunk = writer.trunk.clone();
        let to_trunk = reader.trunk.clone();
        let carried = demands::carried(&pending.request, &from_trunk.config, &to_trunk.config);
        if let Err(refuse) = carried {
            return self.answer(cx, from, &pending, refuse.status, &refuse.headers);
        }
        let Some(host) = cx.listener(&reader.hop).map(|l| l.advertise_host.clone()) else {
            return self.answer(cx, from, &pending, 481, &[]);
        };
        // A request without Max-Forwards is treated as having the default value (RFC 3261 §16.6).
        let received = pending.request.max_forwards().ok().flatten();
        let Some(max_forwards) = received.unwrap_or(MAX_FORWARDS).checked_sub(1) else {
            return self.answer(cx, from, &pending, 483, &[]);
        };
        let message = pending.request.clone();
        let method = message.method().cloned().unwrap_or(Method::Info);
        let event = self.mapped_event(from, &message);
        let body = match body::mapped_body(&message) {
            Some(body) => Some(body),
            None => any_body(&message),
        };
        let again = pending.again();
        let private = self.is_private(from);
        let kind = ExchangeKind::Plain;
        let request = Request { to, fork, method, kind, pending: Some(pending), max_forwards };
        let sent = self.start_exchange(cx, request, |out| {
            let way =
                Crossing { private, ..Crossing::new(&from_trunk.config, &to_trunk.config, &host) };
            match &event {
                Some(event) => {
                    hide::cross_but(out, &message, &way, HeaderName::Event);
                    out.header(HeaderName::Event, event);
                }
                None => hide::cross(out, &message, &way),
            }
            for (name, value) in &headers {
                out.header(*name, value);
            }
            body
        });
        if !sent {
            let status = if self.is_absent(to) { 491 } else { 503 };
            self.answer(cx, from, &again, status, &[]);
        }
    }

    /// Handles a response to the request of an exchange.
    pub(crate) fn exchange_response(&mut self, cx: &mut Cx<'_>, number: u16, message: &Message) {
        // A late response finds no exchange.
        let Some(at) = self.exchanges.iter().position(|e| e.number == number) else { return };
        let Some(exchange) = self.exchanges.get(at) else { return };
        let to = exchange.to;
        let is_invite = exchange.method == Method::Invite;
        let status = message.status().unwrap_or(500);
        self.confirm_hop(cx, to);
        if status < 200 {
            if is_invite {
                self.reinvite_progress(cx, to, number, status);
            }
            return;
        }
        let mut exchange = self.exchanges.swap_remove(at);
        if is_invite && matches!(self.phase, Phase::Ending(_)) {
            // The response crossed our CANCEL or BYE. A 2xx still needs its ACK
            // (RFC 3261 §13.2.2.4).
            if status < 300 {
                self.send_ack(cx, to, exchange.client_seq, None);
            }
            return;
        }
        if matches!(status, 401 | 407) {
            exchange = match self.authorize_exchange(cx, exchange, message) {
                None => return,
                Some(back) => back,
            };
        }
        // The time limit also covers a request repeated with credentials, so it is disarmed only
        // now.
        if is_invite {
            self.disarm_reinvite(cx, to);
        }
        match exchange.kind.clone() {
            ExchangeKind::Bye => {}
            ExchangeKind::Plain => {
                self.relay_final(cx, &exchange, message, None);
                self.check_alive(cx, &exchange, status);
            }
            ExchangeKind::Session { offered } => {
                self.session_final(cx, &exchange, offered, message);
            }
            ExchangeKind::Refresh => {
                self.refresh_final(cx, exchange, message);
            }
            ExchangeKind::Prack { offered } => self.prack_final(cx, &exchange, offered, message),
        }
    }

    /// The request of an exchange got no answer or could not be sent.
    pub(crate) fn exchange_failed(&mut self, cx: &mut Cx<'_>, number: u16, status: u16) {
        let Some(at) = self.exchanges.iter().position(|e| e.number == number) else { return };
        let exchange = self.exchanges.swap_remove(at);
        if exchange.method == Method::Invite {
            self.disarm_reinvite(cx, exchange.to);
        }
        if let Some(pending) = &exchange.pending {
            let from = exchange.to.other();
            self.answer(cx, from, pending, pending.relayed_status(status), &[]);
        }
        if matches!(exchange.kind, ExchangeKind::Session { .. }) {
            self.roll_back(cx, exchange.fork);
        }
        if self.has_lost_connection(exchange.to, status) {
            self.lost_failed(cx, &exchange, status);
        } else if exchange.kind != ExchangeKind::Bye {
            self.check_alive(cx, &exchange, status);
        }
    }

    /// Whether a request failed because the connection of an answered leg is gone.
    fn has_lost_connection(&self, side: Side, status: u16) -> bool {
        if matches!(self.phase, Phase::Setup(_)) {
            return false;
        }
        let Some(leg) = self.leg(side) else { return false };
        leg.by_connection() && (status == 503 || leg.hop.lost.is_some())
    }

    /// Ends the call if a peer has lost its dialog or does not answer (RFC 3261 §12.2.1.2). Any
    /// other failure concerns only its transaction (RFC 5057 §5.1). That peer gets a BYE too,
    /// because the response may come from a proxy while the peer still has the dialog.
    pub(crate) fn check_alive(&mut self, cx: &mut Cx<'_>, exchange: &Exchange, status: u16) {
        let ends = matches!(
            (&exchange.method, status),
            (Method::Invite | Method::Update, 408 | 481) | (Method::Info, 481)
        );
        if ends && matches!(self.phase, Phase::Up(_)) && !self.has_left(exchange.to) {
            self.end(cx, EndedBy::Sbc(EndCause::PeerGone), None, Some(&cause(status)));
        }
    }

    /// Relays a final response to the side that sent the request.
    pub(crate) fn relay_final(
        &mut self,
        cx: &mut Cx<'_>,
        exchange: &Exchange,
        message: &Message,
        sdp: Option<Bytes>,
    ) {
        let Some(pending) = &exchange.pending else { return };
        let from = exchange.to.other();
        let status = message.status().unwrap_or(500);
        let status = if matches!(status, 401 | 407) && !self.challenges_pass(exchange) {
            // The sender has no credentials for the other side's realm.
            403
        } else {
            pending.relayed_status(status)
        };
        match self.final_text(cx, exchange, pending, status, message, sdp) {
            Some(data) => {
                cx.respond(self.recipient(from), &pending.flow, pending.server, status, data)
            }
            // The request's early dialog has ended.
            None => self.answer(cx, from, pending, 481, &[]),
        }
    }

    /// Whether the sender of the request gets challenges of the other side.
    fn challenges_pass(&self, exchange: &Exchange) -> bool {
        let Some(far) = self.leg_at(exchange.to, exchange.fork) else { return false };
        let Some(near) = self.leg_at(exchange.to.other(), exchange.fork) else { return false };
        gate::challenges_pass(&far.trunk.config, &near.trunk.config)
    }

    /// The final response to an exchange, written for the side that sent the request.
    pub(crate) fn final_text(
        &self,
        cx: &Cx<'_>,
        exchange: &Exchange,
        pending: &PendingRequest,
        status: u16,
        message: &Message,
        sdp: Option<Bytes>,
    ) -> Option<Bytes> {
        let from = exchange.to.other();
        let leg = self.leg_at(from, exchange.fork)?;
        let other = self.leg_at(exchange.to, exchange.fork)?;
        let mut out = cx.response(&pending.request, &pending.flow, status, "", None);
        let listener = cx.listener(&leg.hop)?;
        if wire::has_contact(&exchange.method) && status < 300 {
            wire::write_dialog(cx, &mut out, &pending.request, &leg.hop, leg.dialog.secure);
            let allow = wire::Allow { to: &leg.trunk.config, other: &other.peer };
            out.header(HeaderName::Allow, allow);
        }
        if matches!(exchange.method, Method::Invite | Method::Update) && status < 300 {
            out.header(HeaderName::Supported, connected::SUPPORTED);
            let timer = leg.timer.as_ref().filter(|_| leg.peer.timer);
            answered::write_session_expires(&mut out, timer, leg.peer.timer);
        }
        let way = Crossing {
            private: self.is_private(exchange.to),
            ..Crossing::new(&other.trunk.config, &leg.trunk.config, &listener.advertise_host)
        };
        hide::cross(&mut out, message, &way);
        if let Some(sdp) = sdp {
            return Some(out.finish_with("application/sdp", &sdp));
        }
        // SDPs cross only after the relay has rewritten them.
        let body = if exchange.kind == ExchangeKind::Plain { any_body(message) } else { None };
        Some(match body {
            Some((kind, body)) => out.finish_with(&kind, &body),
            None => out.finish(),
        })
    }

    /// Answers a request in the call without asking the other side.
    pub(crate) fn answer(
        &self,
        cx: &mut Cx<'_>,
        side: Side,
        pending: &PendingRequest,
        status: u16,
        headers: &[(HeaderName, String)],
    ) {
        cx.answer_pending(self.recipient(side), pending, status, headers);
    }

    /// The sender of a pending offer that keeps `side` from making one. An offer that the SBC
    /// itself has sent on the other leg is ignored unless `crosses` is set.
    pub(crate) fn pending_offer(&self, side: Side, crosses: bool) -> Option<OpenOffer> {
        // During a transfer, the next offer is left to the call that takes over the leg.
        let blocked = self.hands_over().then_some(OpenOffer::Ours);
        blocked.or_else(|| self.open_offer(side, crosses))
    }

    /// The sender of an offer or INVITE that is pending on the leg of `side`. An offer that the SBC
    /// itself has sent on the other leg is ignored unless `crosses` is set.
    pub(crate) fn open_offer(&self, side: Side, crosses: bool) -> Option<OpenOffer> {
        if let Some(exchange) = self.exchanges.iter().find(|e| e.is_open_offer(side, crosses)) {
            let theirs = exchange.pending.is_some() && exchange.to != side;
            return Some(if theirs { OpenOffer::Theirs } else { OpenOffer::Ours });
        }
        // The side that sent the INVITE may not send another one before its ACK (RFC 3261 §14.1).
        let wait = self.up()?.ok_wait.as_ref()?;
        if wait.side == side {
            return Some(OpenOffer::Theirs);
        }
        let reaches = wait.client_seq.is_some() || crosses;
        reaches.then_some(OpenOffer::Ours)
    }
}

impl Exchange {
    /// Whether the request holds an offer or INVITE open on the leg of `side`.
    fn is_open_offer(&self, side: Side, crosses: bool) -> bool {
        match self.kind {
            ExchangeKind::Session { .. } => self.pending.is_some() || self.to == side || crosses,
            // Our own UPDATE carries no SDP.
            ExchangeKind::Refresh => self.method == Method::Invite && (self.to == side || crosses),
            ExchangeKind::Prack { offered } => offered,
            ExchangeKind::Plain | ExchangeKind::Bye => false,
        }
    }
}

/// The timeout for a response that a peer waits for: shorter than that of the peer, which gives up
/// after timer F (RFC 3261 §17.1.2.2). An INVITE may take longer.
fn answer_within(cx: &Cx<'_>, pending: &PendingRequest) -> Option<Duration> {
    if pending.request.method() == Some(&Method::Invite) {
        return None;
    }
    let timers = cx.env.txn.config().timers;
    Some(timers.f.saturating_sub(timers.t1 * 2))
}
