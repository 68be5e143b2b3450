//! Session timers (RFC 4028): our own refreshes, and the end of sessions that nobody refreshes.

use rand::RngExt;
use std::time::Duration;

use super::connected;
use crate::b2bua::body::Body;
use crate::b2bua::call::{
    Call, CallTimer, Exchange, ExchangeKind, Leg, Peer, Request, allows, slot,
};
use crate::b2bua::env::{Cx, TIMER_LEFT};
use crate::b2bua::{call, wire};
use crate::contract::{EndCause, EndedBy};
use crate::dialog::SessionTimer;
use crate::media::Side;
use crate::sip::{Builder, HeaderName, Message, Method};

/// The wait after a refresh that failed for a reason that may be temporary.
const RETRY: Duration = Duration::from_secs(10);

impl Call {
    /// Arms a leg's timer for its next refresh or its expiry.
    pub(crate) fn arm_session(&mut self, cx: &mut Cx<'_>, side: Side) {
        let due = self.leg(side).and_then(|l| l.timer.as_ref()).map(SessionTimer::due);
        self.arm_session_at(cx, side, due);
    }

    fn arm_session_at(&mut self, cx: &mut Cx<'_>, side: Side, due: Option<std::time::Instant>) {
        let key = self.key;
        let Some(up) = self.up_mut() else { return };
        let timer = &mut up.timers.session[slot(side)];
        cx.disarm(timer);
        *timer = due.map(|at| cx.arm(at, key, CallTimer::Session(side)));
    }

    /// A refresh is due, or the peer's refresh did not come in time.
    pub(crate) fn session_timer(&mut self, cx: &mut Cx<'_>, side: Side) {
        let Some(up) = self.up_mut() else { return cx.bug(TIMER_LEFT) };
        up.timers.session[slot(side)] = None;
        let Some(timer) = self.leg(side).and_then(|l| l.timer) else { return };
        if !timer.we_refresh {
            cx.env.stats.session_timeouts += 1;
            let reason = "SIP;cause=408;text=\"Session timer expired\"";
            return self.end(cx, EndedBy::Sbc(EndCause::SessionExpired), None, Some(reason));
        }
        if self.pending_offer(side, false).is_some() {
            let at = cx.now + RETRY;
            return self.arm_session_at(cx, side, Some(at));
        }
        self.refresh(cx, side, 0);
    }

    /// Sends our own refresh: an UPDATE if the peer supports it, or else a re-INVITE with our last
    /// SDP.
    pub(crate) fn refresh(&mut self, cx: &mut Cx<'_>, side: Side, fork: u8) {
        let Some(leg) = self.leg_at(side, fork) else { return };
        let by_update = allows(leg, &Method::Update) && !leg.moved;
        let method = if by_update { Method::Update } else { Method::Invite };
        self.refresh_by(cx, side, fork, method);
    }

    /// Sends our own refresh by the given method. An INVITE repeats the SDP in force.
    pub(crate) fn refresh_by(&mut self, cx: &mut Cx<'_>, side: Side, fork: u8, method: Method) {
        let Some(leg) = self.leg_at(side, fork) else { return };
        let timer = leg.timer;
        let sdp = leg.sdp.local().cloned().filter(|_| method == Method::Invite);
        let request = Request { fork, ..Request::own(side, method, ExchangeKind::Refresh) };
        let trunk = leg.trunk.clone();
        let other = self.leg_at(side.other(), fork);
        let other = other.map_or_else(Peer::default, |leg| leg.peer);
        let identity = self
            .unannounced_identity(side)
            .map(|identity| self.cross_to(cx, side, fork, &identity));
        let sent = self.start_exchange(cx, request, |out| {
            out.header(HeaderName::Allow, wire::Allow { to: &trunk.config, other: &other });
            out.header(HeaderName::Supported, connected::SUPPORTED);
            if let Some(identity) = &identity {
                identity.write(out);
            }
            if let Some(timer) = &timer {
                write_wanted_interval(out, timer);
            }
            sdp.map(|sdp| -> (String, bytes::Bytes) { ("application/sdp".to_owned(), sdp) }) as Body
        });
        if !sent {
            self.refresh_later(cx, side);
        }
    }

    /// Repeats our own request on a leg after [`RETRY`].
    pub(crate) fn retry_later(&mut self, cx: &mut Cx<'_>, side: Side) {
        self.retry_after(cx, side, RETRY);
    }

    /// Repeats our own request on a leg. During the set-up this does nothing: an identity that is still
    /// unannounced then is announced after the ACK.
    pub(crate) fn retry_after(&mut self, cx: &mut Cx<'_>, side: Side, wait: Duration) {
        let at = cx.now + wait;
        let key = self.key;
        if let Some(up) = self.up_mut() {
            let timer = &mut up.timers.retry[slot(side)];
            cx.disarm(timer);
            *timer = Some(cx.arm(at, key, CallTimer::Retry(side)));
        }
    }

    /// Handles the final response to our own refresh.
    pub(crate) fn refresh_final(
        &mut self,
        cx: &mut Cx<'_>,
        exchange: Box<Exchange>,
        message: &Message,
    ) {
        let side = exchange.to;
        let status = message.status().unwrap_or(500);
        match status {
            200..=299 => {
                self.identity_announced(side);
                self.answered_by_peer(cx, side, exchange.fork, message);
                if let Some(leg) = self.leg_mut(side)
                    && std::mem::take(&mut leg.moved)
                {
                    cx.env.stats.legs_moved += 1;
                }
                if exchange.method == Method::Invite {
                    self.take_answer(cx, side, message);
                    self.send_ack(cx, side, exchange.client_seq, None);
                }
                self.store_change(cx);
            }
            422 => self.longer_interval(cx, side, message),
            491 => self.retry_after_glare(cx, side),
            405 | 501 if exchange.method == Method::Update => {
                if let Some(leg) = self.leg_mut(side) {
                    leg.peer.allow &= !call::method_bit(&Method::Update);
                }
                self.retry_reinvite(cx, side);
            }
            _ => {
                if self.leg(side).is_some_and(|leg| leg.moved) {
                    cx.env.stats.move_refusals += 1;
                }
                let named = self.unannounced_identity(side).is_some();
                self.identity_announced(side);
                self.check_alive(cx, &exchange, status);
                // A refresh that only announced a new identity is not retried after a refusal.
                if !named || self.leg(side).is_some_and(|leg| leg.moved || is_due(cx, leg)) {
                    self.refresh_later(cx, side);
                }
            }
        }
    }

    /// Repeats a refresh after a 422, with the interval that the peer wants (RFC 4028 §7.4).
    fn longer_interval(&mut self, cx: &mut Cx<'_>, side: Side, message: &Message) {
        let min = message.number(HeaderName::MinSe).ok().flatten();
        let Some(leg) = self.leg_mut(side) else { return };
        match (&mut leg.timer, min) {
            (Some(timer), Some(min)) if min > timer.expires_s => {
                timer.expires_s = min;
                self.refresh(cx, side, 0);
            }
            (_, _) => self.retry_later(cx, side),
        }
    }

    /// Repeats a request after a 491. The wait depends on who chose the Call-ID (RFC 3261 §14.1).
    fn retry_after_glare(&mut self, cx: &mut Cx<'_>, side: Side) {
        let rng = cx.ids().rng();
        let ms = match side {
            Side::A => rng.random_range(0..=2000),
            Side::B => rng.random_range(2100..=4000),
        };
        self.retry_after(cx, side, Duration::from_millis(ms));
    }

    /// Repeats our own request once its wait is over.
    pub(crate) fn retry_reinvite(&mut self, cx: &mut Cx<'_>, side: Side) {
        let Some(up) = self.up_mut() else { return };
        cx.disarm(&mut up.timers.retry[slot(side)]);
        if self.pending_offer(side, false).is_some() {
            return self.retry_after_glare(cx, side);
        }
        self.refresh(cx, side, 0);
    }
}

/// Whether our refresh of a session is due.
fn is_due(cx: &Cx<'_>, leg: &Leg) -> bool {
    leg.timer.is_some_and(|timer| timer.we_refresh && timer.due() <= cx.now)
}

/// Writes Session-Expires of our own request. The refresher stays the same (RFC 4028 §7.4).
pub(crate) fn write_wanted_interval(out: &mut Builder, timer: &SessionTimer) {
    let refresher = if timer.we_refresh { "uac" } else { "uas" };
    out.header(HeaderName::SessionExpires, (timer.expires_s, ";refresher=", refresher));
}
