//! Legs that lost their connection, alone or together with their node, and how their peers are
//! found again.
//!
//! A peer that opened a connection to us can be reached only by that one. If it is lost, so is
//! the leg, until one of these happens: the peer sends a request in the dialog by another
//! connection; the user registers again (the registrar is asked from time to time); or the trunk's
//! peer sends any request by a new connection. Meanwhile our own re-INVITEs and refreshes wait as
//! long as the session lasts, and a BYE waits for 64·T1. Requests from the other side are refused,
//! but do not end the call.

use std::time::Duration;

use super::peers::find_peer;
use crate::b2bua::call::{Call, CallTimer, Exchange, ExchangeKind, Leg, Phase, slot};
use crate::b2bua::env::{Cx, ResolveFor};
use crate::b2bua::reason::cause;
use crate::b2bua::{secure, users, wire};
use crate::contract::{EndCause, EndedBy, Locate};
use crate::media::Side;
use crate::net::{Flow, Transport};
use crate::registrar::{Device, LocatedContact, Reach};
use crate::sip::{Method, UriRef};

/// The longest wait between two searches for a leg of a call that is up.
const RECOVERY_INTERVAL_MAX: Duration = Duration::from_secs(8);
/// The wait between the first searches, and between those for a BYE.
const RECOVERY_INTERVAL: Duration = Duration::from_secs(1);
/// The number of searches for the leg of a waiting BYE: enough for 64·T1, the time for which a BYE
/// is retransmitted (RFC 3261 §17.1.2).
const BYE_ATTEMPTS: u8 = 32;

impl Leg {
    /// Whether a request can be sent to the peer: by its connection, or to its Contact.
    pub(crate) fn is_reachable(&self) -> bool {
        let config = &self.trunk.config;
        let streams = !matches!(self.hop.target.transport, Transport::Ws | Transport::Wss);
        // A phone does not listen on the port that its connection came from.
        self.hop.lost.is_none() || (streams && !(config.symmetric && config.users))
    }

    /// Whether the peer is, or was, reached by a connection that it opened.
    pub(crate) fn by_connection(&self) -> bool {
        self.hop.lost.is_some() || self.hop.flow.is_some_and(|flow| flow.conn.is_some())
    }

    fn is_overdue(&self, now: std::time::Instant) -> bool {
        let expires = |t: &crate::dialog::SessionTimer| {
            t.since + Duration::from_secs(u64::from(t.expires_s)) <= now
        };
        self.timer.as_ref().is_some_and(expires)
    }
}

impl Call {
    /// The connection that a leg's peer was reached by is gone.
    pub(crate) fn lose_connection(&mut self, cx: &mut Cx<'_>, side: Side) {
        let Some(leg) = self.leg_mut(side) else { return };
        leg.hop.lost.get_or_insert(leg.hop.target.addr.ip());
        if let Some(flow) = leg.hop.flow.take() {
            cx.env.peers.closed(&flow);
        }
        self.follow(cx, side, 0);
        // A leg that is lost again and again does not cause a search each time.
        match self.recovery[slot(side)].attempts {
            0 => self.recover_flow(cx, side),
            _ => self.recover_flow_later(cx, side),
        }
    }

    /// Searches for another flow to a leg's peer.
    pub(crate) fn recover_flow(&mut self, cx: &mut Cx<'_>, side: Side) {
        let recovery = &mut self.recovery[slot(side)];
        cx.disarm(&mut recovery.timer);
        recovery.attempts = recovery.attempts.saturating_add(1);
        let over = recovery.attempts > BYE_ATTEMPTS;
        let Some(leg) = self.leg(side) else { return };
        let Some(host) = leg.hop.lost else { return };
        if matches!(self.phase, Phase::Ending(_)) && (over || self.waiting_bye(side).is_none()) {
            self.exchanges.retain(|e| !is_waiting_bye(e, side));
            return;
        }
        let key = (leg.hop.interface, host);
        let ask = user_of(cx, leg);
        let trunk = !leg.trunk.config.users;
        let peer = trunk.then(|| find_peer(cx, key, (self.key, side))).flatten();
        let whom = ResolveFor::Lost { call: self.key, side };
        let found = ask.and_then(|ask| users::locate(cx, ask, whom)).unwrap_or_default();
        self.recover_flow_later(cx, side);
        match peer {
            Some(flow) => self.rebind(cx, side, flow),
            None => self.contacts_found(cx, side, &found),
        }
    }

    fn recover_flow_later(&mut self, cx: &mut Cx<'_>, side: Side) {
        let recovery = &mut self.recovery[slot(side)];
        let attempts = u32::from(recovery.attempts);
        let wait = match self.phase {
            Phase::Ending(_) => RECOVERY_INTERVAL,
            Phase::Setup(_) | Phase::Up(_) => {
                RECOVERY_INTERVAL_MAX.min(RECOVERY_INTERVAL * attempts.max(1))
            }
        };
        cx.disarm(&mut recovery.timer);
        recovery.timer = Some(cx.arm(cx.now + wait, self.key, CallTimer::FlowRecovery(side)));
    }

    /// Recovers a lost leg by a contact under which its user is registered now.
    pub(crate) fn contacts_found(&mut self, cx: &mut Cx<'_>, side: Side, found: &[LocatedContact]) {
        if let Some(flow) = self.leg(side).and_then(|leg| flow_of_device(leg, found)) {
            self.rebind(cx, side, flow);
        }
    }

    /// Another shard has a connection from the peer of a lost leg.
    pub(crate) fn flow_found(&mut self, cx: &mut Cx<'_>, side: Side, flow: Flow) {
        let waits = |leg: &Leg| {
            leg.hop.lost == Some(flow.remote.ip()) && leg.hop.interface == flow.interface
        };
        if self.leg(side).is_some_and(waits) {
            self.rebind(cx, side, flow);
        }
    }

    /// The peer of a lost leg can be reached again. Sends what has waited for it.
    fn rebind(&mut self, cx: &mut Cx<'_>, side: Side, flow: Flow) {
        if self.leg(side).is_some_and(|leg| !secure::may_go_by(&leg.dialog, &flow)) {
            return;
        }
        self.set_flow(cx, side, &flow);
        match self.phase {
            Phase::Up(_) => {
                if self.leg(side).is_some_and(|leg| leg.moved) {
                    self.retry_reinvite(cx, side);
                }
                self.store_change(cx);
            }
            Phase::Setup(_) | Phase::Ending(_) => {}
        }
        self.bye_again(cx, side);
    }

    /// Gives a leg its new connection.
    pub(crate) fn set_flow(&mut self, cx: &mut Cx<'_>, side: Side, flow: &Flow) {
        cx.disarm(&mut self.recovery[slot(side)].timer);
        if let Some(leg) = self.leg_mut(side) {
            leg.hop = wire::hop_of_flow(flow);
            cx.env.stats.legs_rebound += 1;
        }
    }

    /// The peer of a leg has answered, so its next hop is right.
    pub(crate) fn confirm_hop(&mut self, cx: &mut Cx<'_>, side: Side) {
        if self.recovery[slot(side)].attempts > 0
            && let Some(leg) = self.leg_mut(side)
        {
            leg.hop.lost = None;
            let recovery = &mut self.recovery[slot(side)];
            recovery.attempts = 0;
            cx.disarm(&mut recovery.timer);
        }
    }

    /// A request to a leg without its connection failed with `status`.
    pub(crate) fn lost_failed(&mut self, cx: &mut Cx<'_>, exchange: &Exchange, status: u16) {
        let side = exchange.to;
        // If the call is not ending, the BYE was for another early dialog.
        let ends = matches!(self.phase, Phase::Ending(_));
        match exchange.kind {
            ExchangeKind::Bye if status == 503 && ends => self.hold_bye(cx, side),
            ExchangeKind::Refresh => self.refresh_later(cx, side),
            ExchangeKind::Bye
            | ExchangeKind::Plain
            | ExchangeKind::Session { .. }
            | ExchangeKind::Prack { .. } => {}
        }
        if status == 503 {
            self.lose_connection(cx, side);
        }
    }

    /// Repeats our own request later, as long as the session lasts.
    pub(crate) fn refresh_later(&mut self, cx: &mut Cx<'_>, side: Side) {
        if !matches!(self.phase, Phase::Up(_)) {
            return;
        }
        if self.leg(side).is_some_and(|leg| leg.is_overdue(cx.now)) {
            let reason = cause(408);
            return self.end(cx, EndedBy::Sbc(EndCause::PeerGone), Some(side), Some(&reason));
        }
        self.retry_later(cx, side);
    }

    /// Keeps a BYE until its peer can be reached again.
    pub(crate) fn hold_bye(&mut self, cx: &mut Cx<'_>, side: Side) {
        if self.waiting_bye(side).is_some() {
            return;
        }
        let number = self.next_exchange;
        self.next_exchange = number.wrapping_add(1);
        self.exchanges.push(Box::new(Exchange {
            number,
            method: Method::Bye,
            to: side,
            fork: 0,
            pending: None,
            client: None,
            client_seq: 0,
            kind: ExchangeKind::Bye,
            challenges: 0,
            sent: None,
        }));
        self.recovery[slot(side)].attempts = 0;
        self.recover_flow_later(cx, side);
    }

    fn waiting_bye(&self, side: Side) -> Option<usize> {
        self.exchanges.iter().position(|e| is_waiting_bye(e, side))
    }

    /// Sends a BYE that has waited.
    pub(crate) fn bye_again(&mut self, cx: &mut Cx<'_>, side: Side) {
        let Some(at) = self.waiting_bye(side) else { return };
        self.exchanges.swap_remove(at);
        self.repeat_bye(cx, side);
    }

    /// The peer has hung up by itself, so it needs no BYE from us.
    pub(crate) fn drop_waiting_bye(&mut self, side: Side) {
        self.exchanges.retain(|e| !is_waiting_bye(e, side));
    }
}

fn is_waiting_bye(exchange: &Exchange, side: Side) -> bool {
    exchange.to == side && exchange.kind == ExchangeKind::Bye && exchange.client.is_none()
}

/// The new connection of the device that a lost leg belongs to, among the contacts of its user. The
/// user's other devices do not know the dialog.
pub(crate) fn flow_of_device(leg: &Leg, found: &[LocatedContact]) -> Option<Flow> {
    let host = leg.hop.lost?;
    found.iter().find_map(|contact| match contact.reach {
        Reach::Flow(flow) => {
            let may = flow.conn.is_some()
                && flow.interface == leg.hop.interface
                && secure::may_go_by(&leg.dialog, &flow);
            let device = *contact.uri == *leg.dialog.target || flow.remote.ip() == host;
            (may && device).then_some(flow)
        }
        Reach::Uri(_) => None,
    })
}

/// The user whose registration shows where a leg's peer is now.
pub(crate) fn user_of(cx: &Cx<'_>, leg: &Leg) -> Option<Locate> {
    let registrar = cx.env.registrar.as_ref().filter(|_| leg.trunk.config.users)?;
    let users = &cx.env.config.registrar.as_ref()?.users;
    let uri = UriRef::parse(wire::uri_of(&leg.dialog.remote)).ok()?;
    let (aor, device) = registrar.named(&uri.user_decoded(), &uri).ok()?;
    // The dialog's remote URI may be the user's address at which this phone registers, and is then
    // used. It belongs to somebody else if the phone calls anonymously, or if the call was
    // forwarded to the phone.
    let (aor, device) = match &leg.user {
        Some(user) if users.main_address(user.aor()) != users.main_address(&aor) => {
            (user.aor().to_owned(), Device::Any)
        }
        Some(_) | None => (aor, device),
    };
    Some(Locate { aor, method: Method::Bye, device })
}
