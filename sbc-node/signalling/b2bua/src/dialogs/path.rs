//! The next hop of a leg: its peer moves, or loses the connection by which it was reached.
//! `takeover/rebind.rs` searches for a new one.

use std::time::{Duration, Instant};

use super::agent::UserAgent;
use crate::call::{FlowRecovery, Leg, PeerPath};
use crate::contract::ResolveError;
use crate::env::{Cx, ResolveFor};
use crate::message::wire;
use crate::net::{Flow, Target, Transport};
use crate::sip::Message;

/// The longest wait between two searches for a leg of a call that is up.
const RECOVERY_INTERVAL_MAX: Duration = Duration::from_secs(8);
/// The wait between the first searches, and between those for a BYE.
const RECOVERY_INTERVAL: Duration = Duration::from_secs(1);

impl FlowRecovery {
    /// Plans the next search.
    pub(crate) fn search_later(&mut self, now: Instant) {
        let steps = if self.holds_bye { 1 } else { u32::from(self.attempts).max(1) };
        self.search_at = Some(now + RECOVERY_INTERVAL_MAX.min(RECOVERY_INTERVAL * steps));
    }

    /// Keeps a BYE until the peer can be reached again. The count of searches is reset only the first
    /// time, so a BYE that keeps failing is given up.
    pub(crate) fn hold_bye(&mut self, now: Instant) {
        if !self.holds_bye {
            if !self.has_held_bye {
                self.attempts = 0;
            }
            self.holds_bye = true;
            self.has_held_bye = true;
            self.search_later(now);
        }
    }
}

impl Leg {
    /// Whether a request can be sent to the peer: by its connection, or to its Contact.
    pub(crate) fn is_reachable(&self) -> bool {
        let config = &self.trunk.config;
        // A WebSocket client accepts no connections (RFC 7118 §5).
        let streams = !matches!(self.hop.target.transport, Transport::Ws | Transport::Wss);
        // A phone does not listen on the port that its connection came from.
        self.hop.lost.is_none() || (streams && !(config.symmetric && config.users))
    }

    /// The peer has answered, so the next hop is right.
    pub(crate) fn confirm_hop(&mut self) {
        if self.recovery.attempts > 0 {
            self.hop.lost = None;
            self.recovery.attempts = 0;
            self.recovery.search_at = None;
        }
    }

    /// Takes the peer's new connection; `false` if the leg may not use it.
    pub(crate) fn set_flow(&mut self, cx: &mut Cx<'_>, flow: &Flow) -> bool {
        if !self.move_to(wire::hop_of_flow(flow)) {
            return false;
        }
        self.recovery.search_at = None;
        cx.env.stats.legs_rebound += 1;
        true
    }

    /// Notes where a request came from: a peer behind NAT is reached there.
    pub(crate) fn came_by(&mut self, cx: &mut Cx<'_>, flow: &Flow) {
        // This datagram came through another node and is answered there. Its sender may still be
        // reachable from here.
        let is_forwarded = !flow.transport.is_reliable() && flow.conn.is_some();
        let is_closed = flow.transport.is_reliable() && flow.conn.is_none();
        if is_forwarded || is_closed {
            return;
        }
        if self.hop.lost.is_some() && flow.conn.is_some() {
            self.set_flow(cx, flow);
        } else if self.trunk.config.symmetric {
            self.move_to(wire::hop_of_flow(flow));
        }
    }

    /// The name of the next hop was resolved.
    pub(crate) fn hop_resolved(&mut self, result: Result<Vec<Target>, ResolveError>) {
        let found = result.unwrap_or_default();
        if wire::keeps_working_path(self, &found) {
            return;
        }
        for target in found {
            let target = Target { local: self.hop.target.local, ..target };
            if self.move_to(PeerPath { target, flow: None, ..self.hop }) {
                return;
            }
        }
    }
}

impl UserAgent<'_> {
    /// Takes the capabilities and the Contact in a target refresh of the peer, or in its 2xx to ours
    /// (RFC 3261 §12.2).
    pub(crate) fn refresh_peer(&mut self, cx: &mut Cx<'_>, message: &Message) {
        wire::read_peer(message, &mut self.leg.peer);
        if wire::refresh_target(message, self.leg) {
            self.follow(cx);
        }
    }

    /// Sends further requests to the dialog's next hop: at once if that is an address, after
    /// resolution if it is a name. A recorder with a name stays at the address that has answered.
    pub(crate) fn follow(&mut self, cx: &mut Cx<'_>) {
        if let (Some(query), Some((call, side))) =
            (wire::follow_target(cx, self.leg), self.call_side)
        {
            cx.resolve(query, ResolveFor::Leg { call, side });
        }
    }

    /// The connection by which the peer was reached is gone.
    pub(crate) fn lose_connection(&mut self, cx: &mut Cx<'_>) {
        let hop = &mut self.leg.hop;
        hop.lost.get_or_insert(hop.target.addr.ip());
        if let Some(flow) = hop.flow.take() {
            cx.env.peers.closed(&flow);
        }
        self.follow(cx);
        // A leg that is lost again and again does not cause a search each time.
        match self.leg.recovery.attempts {
            0 => self.leg.recovery.search_at = Some(cx.now),
            _ => self.leg.recovery.search_later(cx.now),
        }
    }
}
