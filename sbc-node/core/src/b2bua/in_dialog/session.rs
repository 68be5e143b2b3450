//! Offers inside a dialog: re-INVITE (RFC 3261 §14) and UPDATE (RFC 3311), with glare and refusals.
//!
//! Our own refreshes are in `session_timer.rs`.

use bytes::Bytes;
use std::time::Duration;

use super::connected;
use crate::b2bua::answered::wish;
use crate::b2bua::call::{
    Call, CallTimer, DialogRef, Exchange, ExchangeKind, Leg, OkWait, OpenOffer, Peer,
    PendingRequest, Phase, Request, allows, slot,
};
use crate::b2bua::env::{Cx, TIMER_LEFT};
use crate::b2bua::hide::{self, Crossing};
use crate::b2bua::passing::Role;
use crate::b2bua::reason::cause;
use crate::b2bua::{answered, body, demands, wire};
use crate::contract::{EndCause, EndedBy};
use crate::dialog::{self, SessionTimer};
use crate::media::Side;
use crate::sip::{HeaderName, Lines, MAX_FORWARDS, Message, Method};
use crate::transaction::{OkRetransmit, ServerId};

impl Call {
    /// A re-INVITE from one side.
    pub(crate) fn reinvite(&mut self, cx: &mut Cx<'_>, side: Side, pending: PendingRequest) {
        let (Some(writer), Some(reader)) = (self.leg(side), self.leg(side.other())) else {
            return self.answer(cx, side, &pending, 481, &[]);
        };
        let writer = &writer.trunk.config;
        let reader = &reader.trunk.config;
        if let Err(refuse) = demands::carried(&pending.request, writer, reader) {
            return self.answer(cx, side, &pending, refuse.status, &refuse.headers);
        }
        if self.in_glare(cx, side, 0, &pending) || self.interval_too_small(cx, side, 0, &pending) {
            return;
        }
        self.update_peer(cx, side, 0, &pending.request);
        let offer = body::sdp(&pending.request);
        let is_new_identity = self.identify(cx, side, 0, &pending.request);
        if self.is_refresh(side, offer.as_ref()) {
            // The peer may have a new NAT binding.
            self.media.relearn(cx, side);
            self.answer_refresh(cx, side, 0, &pending);
            if is_new_identity {
                self.announce_identity(cx, side, 0, &pending.request);
            }
            return;
        }
        self.pass_offer(cx, side, 0, Method::Invite, pending, offer);
    }

    /// An UPDATE from one side, in a confirmed or an early dialog.
    pub(crate) fn update(&mut self, cx: &mut Cx<'_>, dialog: DialogRef, pending: PendingRequest) {
        let DialogRef { side, fork, .. } = dialog;
        if self.interval_too_small(cx, side, fork, &pending) {
            return;
        }
        let Some(offer) = body::sdp(&pending.request) else {
            // A refresh of the session timer stays on its leg, unless the peer's
            // identity has changed.
            self.update_peer(cx, side, fork, &pending.request);
            self.answer_refresh(cx, side, fork, &pending);
            if self.identify(cx, side, fork, &pending.request) {
                self.announce_identity(cx, side, fork, &pending.request);
            }
            return;
        };
        if self.in_glare(cx, side, fork, &pending) {
            return;
        }
        self.update_peer(cx, side, fork, &pending.request);
        self.identify(cx, side, fork, &pending.request);
        let to = side.other();
        let up = matches!(self.phase, Phase::Up(_));
        let knows = self.leg_at(to, fork).is_some_and(|l| allows(l, &Method::Update));
        match (knows && !self.is_absent(to), up) {
            (true, _) => self.pass_offer(cx, side, fork, Method::Update, pending, Some(offer)),
            // The other side does not support UPDATE, so the offer goes to it by re-INVITE.
            (false, true) => self.pass_offer(cx, side, fork, Method::Invite, pending, Some(offer)),
            (false, false) => self.answer_in_place(cx, side, fork, &pending, &offer),
        }
    }

    /// Answers an UPDATE in an early dialog whose other side does not support UPDATE, with that
    /// side's last SDP. This suffices if the sender has only moved its media or removed codecs. The
    /// other side gets the change with the 2xx.
    fn answer_in_place(
        &mut self,
        cx: &mut Cx<'_>,
        side: Side,
        fork: u8,
        pending: &PendingRequest,
        offer: &Bytes,
    ) {
        let answer = self.answer_with_known_sdp(cx, side, fork, offer);
        let (Some(answer), Some(leg)) = (answer, self.leg_at(side, fork)) else {
            return self.answer(cx, side, pending, 488, &[]);
        };
        let mut out = cx.response(&pending.request, &pending.flow, 200, "", None);
        wire::write_dialog(cx, &mut out, &pending.request, &leg.hop, leg.dialog.secure);
        let data = out.finish_with("application/sdp", &answer);
        if let Some(fork) = self.fork_mut(fork) {
            fork.offer_answer.changed = true;
        }
        cx.respond(self.recipient(side), &pending.flow, pending.server, 200, data);
        self.store_change(cx);
    }

    /// Refuses an offer while another one is open. Returns whether it did.
    fn in_glare(
        &mut self,
        cx: &mut Cx<'_>,
        side: Side,
        fork: u8,
        pending: &PendingRequest,
    ) -> bool {
        let open = self.unanswered_invite(side, fork).or_else(|| self.pending_offer(side, true));
        open.inspect(|open| self.refuse_offer_now(cx, side, pending, *open)).is_some()
    }

    /// Answers an offer that crosses another one: 491 or 500 (RFC 3261 §14.2, RFC 3311 §5.2).
    pub(crate) fn refuse_offer_now(
        &self,
        cx: &mut Cx<'_>,
        side: Side,
        pending: &PendingRequest,
        open: OpenOffer,
    ) {
        use rand::RngExt;
        match open {
            OpenOffer::Ours => self.answer(cx, side, pending, 491, &[]),
            OpenOffer::Theirs => {
                let wait = cx.ids().rng().random_range(0..=10u32).to_string();
                self.answer(cx, side, pending, 500, &[(HeaderName::RetryAfter, wait)]);
            }
        }
    }

    /// The sender of the INVITE's offer, if the offer has no answer yet in an early dialog. An
    /// answer in an unreliable response suffices, because both sides act on it.
    fn unanswered_invite(&self, side: Side, fork: u8) -> Option<OpenOffer> {
        let Phase::Setup(setup) = &self.phase else { return None };
        if setup.committing().is_some() {
            // The 2xx is held back. The session is settled once A has it.
            return Some(OpenOffer::Ours);
        }
        let offer_answer = setup.fork(fork)?.offer_answer;
        match setup.offered {
            true => (!offer_answer.described).then(|| OpenOffer::of(Side::A, side)),
            false => (!offer_answer.acknowledged).then(|| OpenOffer::of(Side::B, side)),
        }
    }

    /// Answers 422 if the session interval is below our minimum (RFC 4028 §9). Returns
    /// whether it did.
    fn interval_too_small(
        &mut self,
        cx: &mut Cx<'_>,
        side: Side,
        fork: u8,
        pending: &PendingRequest,
    ) -> bool {
        let Some(leg) = self.leg_at(side, fork) else { return false };
        let Some(wish) = wish(&leg.trunk.config.session_timer) else { return false };
        let knows = pending.request.lists(HeaderName::Supported, "timer");
        match dialog::answer(wish, knows, wire::session_expires(&pending.request), None) {
            Ok(_) => false,
            Err(small) => {
                self.answer(
                    cx,
                    side,
                    pending,
                    422,
                    &[(HeaderName::MinSe, small.min_s.to_string())],
                );
                true
            }
        }
    }

    /// Updates the remote target and the capabilities of a peer from its request
    /// (RFC 3261 §12.2.2).
    fn update_peer(&mut self, cx: &mut Cx<'_>, side: Side, fork: u8, request: &Message) {
        if let Some(leg) = self.leg_at_mut(side, fork) {
            wire::read_peer(request, &mut leg.peer);
            if wire::refresh_target(request, leg) {
                self.follow(cx, side, fork);
            }
        }
    }

    /// Answers a refresh without involving the other side, because each leg has its own
    /// session timer.
    fn answer_refresh(&mut self, cx: &mut Cx<'_>, side: Side, fork: u8, pending: &PendingRequest) {
        self.refreshed_by_peer(cx, side, &pending.request);
        let is_invite = pending.request.method() == Some(&Method::Invite);
        let Some(leg) = self.leg_at(side, fork) else {
            return self.answer(cx, side, pending, 481, &[]);
        };
        let mut out = cx.response(&pending.request, &pending.flow, 200, "", None);
        wire::write_dialog(cx, &mut out, &pending.request, &leg.hop, leg.dialog.secure);
        let other = self.leg_at(side.other(), fork).map_or_else(Peer::default, |leg| leg.peer);
        out.header(HeaderName::Allow, wire::Allow { to: &leg.trunk.config, other: &other });
        out.header(HeaderName::Supported, connected::SUPPORTED);
        answered::write_session_expires(&mut out, leg.timer.as_ref(), leg.peer.timer);
        let data = match self.media.repeated(cx, leg).filter(|_| is_invite) {
            Some(sdp) => out.finish_with("application/sdp", &sdp),
            None => out.finish(),
        };
        if is_invite {
            self.await_ack(cx, side, pending, 200, data.clone(), None, false);
        }
        cx.respond(self.recipient(side), &pending.flow, pending.server, 200, data);
    }

    /// Restarts the session timer of a leg after the 2xx to its peer's INVITE or UPDATE.
    fn refreshed_by_peer(&mut self, cx: &mut Cx<'_>, side: Side, request: &Message) {
        if !matches!(self.phase, Phase::Up(_)) {
            return;
        }
        let now = cx.now;
        let Some(leg) = self.leg_mut(side) else { return };
        let Some(wish) = wish(&leg.trunk.config.session_timer) else { return };
        let min = request.number(HeaderName::MinSe).ok().flatten();
        let wanted = wire::session_expires(request);
        let sent = dialog::answer(wish, leg.peer.timer, wanted, min).unwrap_or(None);
        leg.timer = SessionTimer::of_uas(sent, now);
        self.arm_session(cx, side);
    }

    /// Passes an offer, or a request for one, to the other side.
    fn pass_offer(
        &mut self,
        cx: &mut Cx<'_>,
        from: Side,
        fork: u8,
        method: Method,
        pending: PendingRequest,
        offer: Option<Bytes>,
    ) {
        let to = from.other();
        let forwards = pending.request.max_forwards().ok().flatten();
        let Some(forwards) = forwards.unwrap_or(MAX_FORWARDS).checked_sub(1) else {
            return self.answer(cx, from, &pending, 483, &[]);
        };
        let (Some(writer), Some(reader)) = (self.leg_at(from, fork), self.leg_at(to, fork)) else {
            return self.answer(cx, from, &pending, 481, &[]);
        };
        let peer = writer.peer;
        let timer = reader.timer;
        let writer = writer.trunk.clone();
        let reader = reader.trunk.clone();
        let offered = offer.is_some();
        let sdp = match self.begin_offer(cx, from, fork, offer) {
            Ok(sdp) => sdp,
            Err(refusal) => {
                let seconds = cx.env.config.calls.retry_after_s.to_string();
                let retry: &[_] = &[(HeaderName::RetryAfter, seconds)];
                let headers = if refusal.retry { retry } else { &[] };
                return self.answer(cx, from, &pending, refusal.status, headers);
            }
        };
        let message = pending.request.clone();
        let again = pending.again();
        let private = self.is_private(from);
        let host = cx.listener(&self.hop_of(to, fork)).map(|l| l.advertise_host.clone());
        let request = Request {
            to,
            fork,
            method,
            kind: ExchangeKind::Session { offered },
            pending: Some(pending),
            max_forwards: forwards,
        };
        let sent = self.start_exchange(cx, request, |out| {
            out.header(HeaderName::Allow, wire::Allow { to: &reader.config, other: &peer });
            out.header(HeaderName::Supported, connected::SUPPORTED);
            if let Some(timer) = timer {
                super::session_timer::write_wanted_interval(out, &timer);
            }
            if let Some(host) = &host {
                let from = &writer.config;
                let to = &reader.config;
                let asserted = connected::asserted_user(&message, from, to);
                let pai_user = asserted.as_deref();
                let way = Crossing { pai_user, private, ..Crossing::new(from, to, host) };
                hide::cross(out, &message, &way);
            }
            sdp.map(|sdp| ("application/sdp".to_owned(), sdp))
        });
        if !sent {
            self.roll_back(cx, fork);
            let status = if self.is_absent(to) { 491 } else { 503 };
            self.answer(cx, from, &again, status, &[]);
        }
    }

    /// Handles the final response to an offer that we passed on.
    pub(crate) fn session_final(
        &mut self,
        cx: &mut Cx<'_>,
        exchange: &Exchange,
        offered: bool,
        message: &Message,
    ) {
        let status = message.status().unwrap_or(500);
        // The early dialog may have ended in the meantime.
        let there = |side| self.leg_at(side, exchange.fork).is_some();
        if status >= 300 || !(there(Side::A) && there(Side::B)) {
            self.roll_back(cx, exchange.fork);
            self.relay_final(cx, exchange, message, None);
            return self.check_alive(cx, exchange, status);
        }
        let Some(pending) = &exchange.pending else {
            // This 2xx crossed our CANCEL. We offer the session in force again.
            self.send_ack(cx, exchange.to, exchange.client_seq, None);
            return self.refresh_by(cx, exchange.to, 0, Method::Invite);
        };
        let to = exchange.to;
        let from = exchange.to.other();
        self.answered_by_peer(cx, to, exchange.fork, message);
        let role = if offered { Role::Answer } else { Role::Offer };
        let sdp = body::sdp(message).map(|sdp| self.cross_sdp(cx, to, exchange.fork, role, &sdp));
        let by_invite = exchange.method == Method::Invite;
        match (sdp.transpose(), by_invite) {
            (Ok(sdp), true) => {
                self.relay_reinvite_ok(cx, exchange, pending, message, sdp, !offered);
            }
            (Ok(sdp), false) => {
                if let Some(fork) = self.fork_mut(exchange.fork) {
                    fork.offer_answer.changed = true;
                }
                self.media.settle();
                self.refreshed_by_peer(cx, from, &pending.request);
                self.relay_final(cx, exchange, message, sdp);
                self.store_change(cx);
            }
            // The peer's answer is in force on its side but cannot be relayed, so the call ends.
            (Err(refusal), _) => {
                if by_invite {
                    self.send_ack(cx, to, exchange.client_seq, None);
                }
                self.answer(cx, from, pending, refusal.status, &[]);
                self.end(cx, EndedBy::Sbc(EndCause::Media), None, Some(&cause(488)));
            }
        }
    }

    /// Relays the 2xx of a re-INVITE and waits for its ACK. If the re-INVITE was sent in place of
    /// an UPDATE, no ACK will come and the exchange is over at once.
    fn relay_reinvite_ok(
        &mut self,
        cx: &mut Cx<'_>,
        exchange: &Exchange,
        pending: &PendingRequest,
        message: &Message,
        sdp: Option<Bytes>,
        offer_in_ok: bool,
    ) {
        let status = message.status().unwrap_or(200);
        let from = exchange.to.other();
        self.refreshed_by_peer(cx, from, &pending.request);
        let Some(data) = self.final_text(cx, exchange, pending, status, message, sdp) else {
            self.send_ack(cx, exchange.to, exchange.client_seq, None);
            return self.answer(cx, from, pending, 500, &[]);
        };
        if pending.request.method() == Some(&Method::Invite) {
            let seq = Some(exchange.client_seq);
            self.await_ack(cx, from, pending, status, data.clone(), seq, offer_in_ok);
        } else {
            self.media.settle();
            self.send_ack(cx, exchange.to, exchange.client_seq, None);
            self.store_change(cx);
        }
        cx.respond(self.recipient(from), &pending.flow, pending.server, status, data);
    }

    /// Updates what we know of a peer from its 2xx to our INVITE or UPDATE.
    pub(crate) fn answered_by_peer(
        &mut self,
        cx: &mut Cx<'_>,
        side: Side,
        fork: u8,
        message: &Message,
    ) {
        let now = cx.now;
        if let Some(leg) = self.leg_at_mut(side, fork) {
            wire::read_peer(message, &mut leg.peer);
            let moved = wire::refresh_target(message, leg);
            if let Some(wish) = wish(&leg.trunk.config.session_timer) {
                leg.timer = SessionTimer::of_uac(wish, wire::session_expires(message), now);
            }
            if moved {
                self.follow(cx, side, fork);
            }
        }
        if matches!(self.phase, Phase::Up(_)) {
            self.arm_session(cx, side);
        }
    }

    /// Retransmits our 2xx to an INVITE until its ACK comes.
    #[expect(clippy::too_many_arguments, reason = "the fields of an OkWait")]
    fn await_ack(
        &mut self,
        cx: &mut Cx<'_>,
        side: Side,
        pending: &PendingRequest,
        status: u16,
        ok: Bytes,
        client_seq: Option<u32>,
        offer_in_ok: bool,
    ) {
        let key = self.key;
        let Some(up) = self.up_mut() else {
            return cx.bug("a re-INVITE was accepted in a call that is not up");
        };
        let schedule = OkRetransmit::new(cx.now, &cx.env.txn.config().timers);
        let timer = cx.arm(schedule.deadline(), key, CallTimer::Ok);
        up.ok_wait = Some(Box::new(OkWait {
            side,
            server: pending.server,
            flow: pending.flow,
            status,
            server_seq: pending.request.cseq().map_or(0, |c| c.number),
            client_seq,
            ok,
            schedule,
            timer,
            offer_in_ok,
            in_dialog: true,
        }));
    }

    /// Limits the time of a re-INVITE to a side, unless a limit is set already.
    pub(crate) fn limit_reinvite(&mut self, cx: &mut Cx<'_>, side: Side, after: Duration) {
        let key = self.key;
        if let Some(up) = self.up_mut() {
            up.timers.reinvite[slot(side)]
                .get_or_insert_with(|| cx.arm(cx.now + after, key, CallTimer::Reinvite(side)));
        }
    }

    /// Ends the time limit of a re-INVITE, which has its final response.
    pub(crate) fn disarm_reinvite(&mut self, cx: &mut Cx<'_>, side: Side) {
        if let Some(up) = self.up_mut() {
            cx.disarm(&mut up.timers.reinvite[slot(side)]);
        }
    }

    /// A re-INVITE has had no final response in time, so it is cancelled (RFC 3261 §9.1). If it was
    /// sent in place of an UPDATE, the UPDATE is answered now, because its sender will not wait
    /// longer.
    pub(crate) fn reinvite_timer(&mut self, cx: &mut Cx<'_>, side: Side) {
        let Some(up) = self.up_mut() else { return cx.bug(TIMER_LEFT) };
        up.timers.reinvite[slot(side)] = None;
        let waits = |e: &&mut Box<Exchange>| e.method == Method::Invite && e.to == side;
        let Some(exchange) = self.exchanges.iter_mut().find(waits) else { return };
        let by_update =
            |pending: &mut PendingRequest| pending.request.method() != Some(&Method::Invite);
        let client = exchange.client;
        let pending = exchange.pending.take_if(by_update);
        if let Some(pending) = pending {
            self.roll_back(cx, 0);
            self.answer(cx, side.other(), &pending, 504, &[]);
        }
        cx.cancel(client, Lines::default());
    }

    /// A provisional response of a side to the re-INVITE of an exchange.
    pub(crate) fn reinvite_progress(
        &mut self,
        cx: &mut Cx<'_>,
        side: Side,
        number: u16,
        status: u16,
    ) {
        if matches!(self.phase, Phase::Up(_)) {
            // The limit is the time that a phone may ring.
            let ring = self.leg(side).and_then(|leg| leg.trunk.config.ring_timeout);
            self.limit_reinvite(cx, side, ring.unwrap_or(cx.env.config.calls.ring_timeout));
        }
        let exchange = self.exchanges.iter().find(|exchange| exchange.number == number);
        let pending = exchange.and_then(|exchange| exchange.pending.as_ref());
        let by_invite = |p: &&PendingRequest| p.request.method() == Some(&Method::Invite);
        if let Some(pending) = pending.filter(by_invite).filter(|_| status > 100) {
            self.answer(cx, side.other(), pending, status, &[]);
        }
    }

    /// A re-INVITE was cancelled. The side that sent it gets its 487 at once, and the session stays
    /// as it was. A 2xx of the other side may already be under way; see [`Call::session_final`].
    pub(crate) fn reinvite_cancelled(
        &mut self,
        cx: &mut Cx<'_>,
        server: ServerId,
        message: &Message,
    ) {
        let serves = |e: &Exchange| e.pending.as_ref().is_some_and(|a| a.server == server);
        let Some(exchange) = self.exchanges.iter_mut().find(|e| serves(e)) else { return };
        let to = exchange.to;
        let client = exchange.client;
        let pending = exchange.pending.take();
        let why = self.cross_to(cx, to, 0, message).lines();
        cx.cancel(client, why);
        if let Some(pending) = pending {
            self.roll_back(cx, 0);
            self.answer(cx, to.other(), &pending, 487, &[]);
        }
    }

    /// A retransmitted 2xx to our re-INVITE: its ACK was lost, or is not due yet.
    pub(crate) fn reinvite_ok_again(&mut self, cx: &mut Cx<'_>, message: &Message) {
        let call_id = message.call_id().unwrap_or("");
        let is = |leg: Option<&Leg>| leg.is_some_and(|l| *l.dialog.call_id == *call_id);
        if is(self.phase.b()) {
            self.ok_again(cx, Side::B, message);
        } else if is(Some(&self.a)) {
            self.ok_again(cx, Side::A, message);
        }
    }
}
