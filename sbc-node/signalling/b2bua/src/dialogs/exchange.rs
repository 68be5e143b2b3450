//! Sends the requests of a call: those that cross from one leg to the other, and our own. Their
//! responses are handled in `in_dialog`.

use std::time::Duration;

use super::agent::UserAgent;
use crate::call::{
    DialogRef, Exchange, ExchangeKind, FORK_OVER, HeldStep, Leg, Peer, PendingRequest, Phase,
    Request, Transfer,
};
use crate::dialog::{OutOfOrder, take_remote_seq};
use crate::env::{Cx, Purpose};
use crate::invite_dialog::OpenOffer;
use crate::media::Side;
use crate::message::body::{Body, finish_with_body};
use crate::message::hide::{self, Crossing};
use crate::message::identity::are_apart;
use crate::message::local::on_local;
use crate::message::{early_media, numbers, wire};
use crate::parts::Bridge;
use crate::sip::{Builder, HeaderName, Lines, MAX_FORWARDS, Message, Method};
use crate::view::CallView;

/// The value of Supported in requests and responses inside a dialog.
pub(crate) const SUPPORTED: &str = "timer, from-change";

impl Bridge<'_> {
    /// The user agent on the leg of a side; see `CallView::leg_at`.
    pub(crate) fn agent(&mut self, side: Side, fork: u8) -> Option<UserAgent<'_>> {
        let call_side = (self.key, side);
        let hint = self.hint;
        Some(UserAgent::of_call(self.leg_at_mut(side, fork)?, hint, call_side))
    }

    /// Checks the CSeq of a peer's request and remembers it.
    pub(crate) fn take_seq(&mut self, dialog: &DialogRef, seq: u32) -> Result<(), OutOfOrder> {
        if dialog.fork == FORK_OVER {
            return Ok(());
        }
        // Before the answer, each early dialog with the caller has its own CSeq.
        let early = dialog.side == Side::A && self.phase.b().is_none();
        if early && let Some(fork) = self.phase.fork_mut(dialog.fork) {
            return take_remote_seq(&mut fork.a_seq, seq);
        }
        match self.leg_at_mut(dialog.side, dialog.fork) {
            Some(leg) => leg.dialog.take_remote_seq(seq),
            None => Ok(()),
        }
    }

    /// The rules for headers that cross from the other side to `to`.
    pub(crate) fn crossing<'a>(
        &'a self,
        cx: &'a Cx<'_>,
        to: Side,
        fork: u8,
    ) -> Option<Crossing<'a>> {
        let writer = self.leg_at(to.other(), fork)?;
        let reader = self.leg_at(to, fork)?;
        let host = &cx.listener(&reader.hop)?.advertise_host;
        let private = self.view().is_private(to.other());
        Some(Crossing {
            private,
            screened_as: writer.screened_as,
            is_apart: are_apart(cx, writer.user.as_ref(), reader.user.as_ref()),
            ..Crossing::new(&writer.trunk.config, &reader.trunk.config, host)
        })
    }

    /// Writes P-Early-Media (RFC 5009) for the caller when the callee asks for early media in an UPDATE or
    /// response of its early dialog. An untrusted callee is granted only part of what it asks for.
    pub(crate) fn authorise_early_media(
        &self,
        out: &mut Builder,
        message: &Message,
        to: Side,
        fork: u8,
    ) {
        if let (Phase::Setup(setup), Side::A) = (&*self.phase, to)
            && early_media::requested(message).is_some()
            && !setup.is_emergency()
            && let Some(b) = self.leg_at(Side::B, fork)
        {
            early_media::authorise(out, setup.invite(), self.a, b, message);
        }
    }

    /// Sends a request. `write` adds headers and returns the body. Returns `false` if the request
    /// could not be sent; a peer that waits for it has its response then.
    pub(crate) fn start_exchange(
        &mut self,
        cx: &mut Cx<'_>,
        request: Request<'_>,
        write: impl FnOnce(&mut Builder) -> Body,
    ) -> bool {
        let Request { to, fork, method, kind, pending, crossing } = request;
        let relayed = pending.as_ref().map(|pending| &pending.request);
        let number = self.exchanges.next_number();
        let sent = 'sent: {
            // A request without Max-Forwards counts as having the default value (RFC 3261 §16.6).
            let received = relayed.map(|m| m.max_forwards().ok().flatten().unwrap_or(MAX_FORWARDS));
            let Some(forwards) = received.map_or(Some(MAX_FORWARDS), |n| n.checked_sub(1)) else {
                break 'sent Err(483);
            };
            if self.phase.is_absent(to) {
                break 'sent Err(491);
            }
            let early_tag = self.phase.early_tag(to, fork);
            let other = self.leg_at(to.other(), fork).map_or_else(Peer::default, |leg| leg.peer);
            let is_refresh = matches!(method, Method::Invite | Method::Update);
            let Some(mut agent) = self.agent(to, fork) else { break 'sent Err(481) };
            if !agent.leg.is_reachable() {
                break 'sent Err(503);
            }
            let Some((mut out, unsent)) = agent.begin(cx, method, forwards, early_tag) else {
                break 'sent Err(503);
            };
            if is_refresh {
                let allow = wire::Allow { to: &agent.leg.trunk.config, other: &other };
                out.header(HeaderName::Allow, allow).header(HeaderName::Supported, SUPPORTED);
                agent.leg.dialog.write_session_request(&mut out);
            }
            // Copy the headers that topology hiding allows, with the asserted identity in the format of the
            // receiving trunk.
            if let Some(message) = relayed.or(crossing)
                && let Some(trunk_crossing) = self.crossing(cx, to, fork)
            {
                let introduced = &self.view().identity(to.other()).introduced;
                let claimed = match trunk_crossing.screened_as {
                    None => numbers::asserted_user(message, trunk_crossing.from, trunk_crossing.to),
                    Some(_) => None,
                };
                let asserted = claimed.or_else(|| introduced.clone());
                hide::cross(
                    &mut out,
                    message,
                    &Crossing { pai_user: asserted.as_deref(), ..trunk_crossing },
                );
                self.authorise_early_media(&mut out, message, to, fork);
            }
            let body = write(&mut out);
            let mut data = finish_with_body(out, body);
            let purpose = Purpose::Exchange { call: self.key, number };
            let Some(mut agent) = self.agent(to, fork) else { break 'sent Err(481) };
            // Only a request that the SBC itself originates passes the script's hook for local requests.
            if pending.is_none() {
                data = on_local(&mut cx.env.script, agent.leg.trunk.name(), data);
            }
            let limit = pending.as_ref().and_then(|pending| answer_within(cx, pending));
            agent.send(cx, unsent, data, purpose, limit).ok_or(503)
        };
        match sent {
            Ok(request) => {
                let conn = self.leg_at(to, fork).and_then(Leg::connection);
                self.exchanges.push(Box::new(Exchange {
                    number,
                    to,
                    fork,
                    kind,
                    pending,
                    request,
                    conn,
                    was_paused: false,
                }));
                true
            }
            Err(status) => {
                if let Some(pending) = &pending {
                    self.answer(cx, to.other(), pending, status, &[]);
                }
                false
            }
        }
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
        cx.answer_pending(self.view().recipient(side), pending, status, headers);
    }

    /// Sends 487 to the requests of an ending dialog that wait for the other side (RFC 3261
    /// §15.1.2). BYE transactions continue. So does an INVITE until its final response, because a
    /// 2xx that crosses our CANCEL needs an ACK. A 2xx that waits for its commit is sent now.
    pub(crate) fn refuse_pending(&mut self, cx: &mut Cx<'_>, ends: impl Fn(&Exchange) -> bool) {
        if let Some(held) = self.exchanges.held.take()
            && let Some(mut agent) = self.agent(held.from, 0)
        {
            match held.step {
                HeldStep::Offer { .. } => agent.answer(cx, &held.pending, 487, &[]),
                HeldStep::Answer { status, data } => agent.respond(cx, &held.pending, status, data),
            }
        }
        for mut exchange in self.exchanges.take_all() {
            if ends(&exchange) {
                if let Some(pending) = exchange.pending.take() {
                    self.answer(cx, exchange.to.other(), &pending, 487, &[]);
                }
                if exchange.request.is_invite() {
                    cx.cancel(Some(exchange.request.cancel()), Lines::default());
                } else if exchange.kind != ExchangeKind::Bye {
                    continue;
                }
            }
            self.exchanges.push(exchange);
        }
    }
}

impl CallView<'_> {
    /// Whether a transfer changes this call, or has yet to complete it.
    pub(crate) fn is_in_transfer(self) -> bool {
        self.phase.up().is_some_and(|up| up.transfer.is_some() || up.joining.is_some())
    }

    /// Whether a transfer or an offer is under way.
    pub(crate) fn is_changing(self) -> bool {
        self.is_in_transfer() || self.pending_offer(Side::A, true).is_some()
    }

    /// The sender of a pending offer that keeps `side` from making one. An offer that the SBC
    /// itself has sent on the other leg is ignored unless `crosses` is set.
    pub(crate) fn pending_offer(self, side: Side, crosses: bool) -> Option<OpenOffer> {
        // During a transfer, the next offer is left to the call that takes over the leg.
        let blocked = self.phase.transfer().is_some_and(Transfer::hands_over);
        if blocked { Some(OpenOffer::Ours) } else { self.open_offer(side, crosses) }
    }

    /// The sender of an offer or INVITE that is pending on the leg of `side`. An offer that the SBC
    /// itself has sent on the other leg is ignored unless `crosses` is set.
    pub(crate) fn open_offer(self, side: Side, crosses: bool) -> Option<OpenOffer> {
        if let Some(open) = self.exchanges.open_offer(side, crosses) {
            return Some(open);
        }
        let up = self.phase.up()?;
        let (ours, other) = match side {
            Side::A => (&self.a.dialog, &up.b.dialog),
            Side::B => (&up.b.dialog, &self.a.dialog),
        };
        // An INVITE is open until its ACK (RFC 3261 §14.1).
        if ours.awaits_ack() {
            return Some(OpenOffer::Theirs);
        }
        (ours.owed_ack().is_some() || (crosses && other.awaits_ack())).then_some(OpenOffer::Ours)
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
