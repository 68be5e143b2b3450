//! Messages of a call as they come in: the rules of their trunk, their traces, and the flow back to
//! their sender.

use super::{secure, wire};
use crate::b2bua::call::{Call, Phase};
use crate::b2bua::env::{Cx, ResolveFor};
use crate::contract::{Destination, Direction, ResolveError};
use crate::media::Side;
use crate::net::{ConnId, Flow, Target};
use crate::rules::Names;
use crate::sip::Message;

impl Call {
    /// If leg A used this connection, its requests now go to its Contact, or wait.
    pub(crate) fn conn_closed(&mut self, cx: &mut Cx<'_>, conn: ConnId) {
        if self.a.hop.flow.is_some_and(|f| f.conn == Some(conn)) {
            self.lose_connection(cx, Side::A);
        }
    }

    /// Notes where a request came from: a peer behind NAT is reached there.
    pub(crate) fn came_by(&mut self, cx: &mut Cx<'_>, side: Side, fork: u8, flow: &Flow) {
        // This datagram came through another node and is answered there. Its sender may still be
        // reachable from here.
        if !flow.transport.is_reliable() && flow.conn.is_some() {
            return;
        }
        let Some(leg) = self.leg_at_mut(side, fork) else { return };
        if !secure::may_go_by(&leg.dialog, flow) {
            return;
        }
        if leg.hop.lost.is_some() && flow.conn.is_some() {
            self.set_flow(cx, side, flow);
        } else if leg.trunk.config.symmetric {
            leg.hop = wire::hop_of_flow(flow);
        }
    }

    /// Sends a leg's requests to its new target: at once if that is an address, after resolution if
    /// it is a name.
    pub(crate) fn follow(&mut self, cx: &mut Cx<'_>, side: Side, fork: u8) {
        let key = self.key;
        let Some(leg) = self.leg_at_mut(side, fork) else { return };
        if let Some(query) = wire::follow_target(cx, leg) {
            cx.resolve(query, ResolveFor::Leg { call: key, side });
        }
    }

    /// Applies the rules for a request of a side, and traces it.
    pub(crate) fn receive(&self, cx: &mut Cx<'_>, side: Side, flow: &Flow, message: &mut Message) {
        let by = self
            .trunk(side)
            .map(|trunk| cx.apply_inbound_rules(trunk, message))
            .unwrap_or_default();
        self.trace_received(cx, side, flow, message, by);
    }

    pub(crate) fn trace_received(
        &self,
        cx: &mut Cx<'_>,
        side: Side,
        flow: &Flow,
        message: &Message,
        rules: Names,
    ) {
        if let Some(whom) = self.traced(side) {
            let dest = Destination::Flow(*flow);
            cx.trace(whom, Direction::Received, &dest, message.as_bytes(), rules);
        }
    }

    /// Applies the rules for a response of a side, and traces it. A response has no flow of its own and is
    /// shown as coming from the leg's next hop.
    pub(crate) fn receive_response(&self, cx: &mut Cx<'_>, side: Side, message: &mut Message) {
        let by = self
            .trunk(side)
            .map(|trunk| cx.apply_inbound_rules(trunk, message))
            .unwrap_or_default();
        let Some(whom) = self.traced(side) else { return };
        let trying = match &self.phase {
            Phase::Setup(setup) => setup.trying().and_then(|trying| {
                let call_id = message.call_id().unwrap_or("");
                let mut legs = trying.attempts.iter().filter_map(|a| a.leg.as_ref());
                legs.find(|leg| *leg.dialog.call_id == *call_id)
            }),
            Phase::Up(_) | Phase::Ending(_) => None,
        };
        if let Some(leg) = self.leg(side).or(trying) {
            let dest = wire::destination(&leg.hop);
            cx.trace(whom, Direction::Received, &dest, message.as_bytes(), by);
        }
    }

    /// The name of a leg's next hop was resolved.
    pub(crate) fn hop_resolved(&mut self, side: Side, result: Result<Vec<Target>, ResolveError>) {
        let first = result.ok().and_then(|targets| targets.first().copied());
        if let (Some(target), Some(leg)) = (first, self.leg_mut(side)) {
            leg.hop.target = Target { local: leg.hop.target.local, ..target };
            leg.hop.flow = None;
        }
    }
}
