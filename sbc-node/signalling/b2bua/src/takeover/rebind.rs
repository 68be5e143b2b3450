//! Legs that lost their connection, alone or together with their node, and how their peers are
//! found again.
//!
//! A peer that opened a connection to us can be reached only by that one. If it is lost, so is
//! the leg, until one of these happens: the peer sends a request in the dialog by another
//! connection; the user registers again (the registrar is asked from time to time); or the trunk's
//! peer sends any request by a new connection. Meanwhile our own re-INVITEs and refreshes wait as
//! long as the session lasts, and a BYE waits for 64·T1. Requests from the other side are refused,
//! but do not end the call.

use super::peers::find_peer;
use crate::call::{CallKey, Leg};
use crate::contract::Locate;
use crate::env::{Cx, ResolveFor};
use crate::media::Side;
use crate::message::wire;
use crate::net::Flow;
use crate::parts::Bridge;
use crate::registrar::{Device, LocatedContact, Reach};
use crate::setup::users;
use crate::sip::{Method, UriRef};

/// The number of searches for the leg of a waiting BYE: enough for 64·T1, the time for which a BYE
/// is retransmitted (RFC 3261 §17.1.2).
const BYE_ATTEMPTS: u8 = 32;

impl Leg {
    /// Searches for another flow to the peer, if that is due. Other shards may answer later.
    pub(crate) fn search_flow(
        &mut self,
        cx: &mut Cx<'_>,
        (call, side): (CallKey, Side),
        is_ending: bool,
    ) -> Option<Flow> {
        let recovery = &mut self.recovery;
        recovery.search_at.take_if(|at| *at <= cx.now)?;
        recovery.attempts = recovery.attempts.saturating_add(1);
        // A call that has ended needs the leg only for its BYE.
        let is_wanted = !is_ending || (recovery.holds_bye && recovery.attempts <= BYE_ATTEMPTS);
        if !is_wanted {
            recovery.holds_bye = false;
            return None;
        }
        let host = self.hop.lost?;
        recovery.search_later(cx.now);
        // A trunk's peer is found by its latest connection, and a phone by its registration.
        let peer = match self.trunk.config.users {
            true => None,
            false => find_peer(cx, (self.hop.interface, host), (call, side)),
        };
        let whom = ResolveFor::Lost { call, side };
        let found = user_of(cx, self).and_then(|ask| users::locate(cx, ask, whom));
        peer.or_else(|| flow_of_device(self, &found?))
    }
}

impl Bridge<'_> {
    /// Gives a lost leg the flow that `find` returns for it, and sends what has waited.
    pub(crate) fn rebind(
        &mut self,
        cx: &mut Cx<'_>,
        side: Side,
        find: impl FnOnce(&Leg) -> Option<Flow>,
    ) {
        let is_up = self.phase.up().is_some();
        let Some(leg) = self.leg_mut(side) else { return };
        let Some(flow) = find(leg) else { return };
        if is_at_another_group(cx, leg, &flow) || !leg.set_flow(cx, &flow) {
            return;
        }
        if is_up && leg.moved {
            leg.dialog.refresh_at(cx.now);
        }
        self.send_held_bye(cx, side);
    }
}

/// Whether a trunk's connection is at a floating address that may move without the leg. The leg would
/// not notice its end, so it opens one from its own address if it can.
fn is_at_another_group(cx: &Cx<'_>, leg: &Leg, flow: &Flow) -> bool {
    let group = cx.group_of_flow(flow);
    group != 0 && group != leg.group && !leg.trunk.config.users && leg.is_reachable()
}

/// A new connection of a trunk's peer, if a lost leg waits for that peer.
pub(crate) fn flow_of_peer(leg: &Leg, flow: Flow) -> Option<Flow> {
    let waits = leg.hop.lost == Some(flow.remote.ip()) && leg.hop.interface == flow.interface;
    waits.then_some(flow)
}

/// The new connection of the device that a lost leg belongs to, among the contacts of its user. The
/// user's other devices do not know the dialog.
pub(crate) fn flow_of_device(leg: &Leg, found: &[LocatedContact]) -> Option<Flow> {
    let host = leg.hop.lost?;
    found.iter().find_map(|contact| match contact.reach {
        Reach::Flow(flow) => {
            let may = flow.conn.is_some()
                && flow.interface == leg.hop.interface
                && leg.hop.target.transport.may_change_to(flow.transport);
            let device = *contact.uri == *leg.dialog.target || flow.remote.ip() == host;
            (may && device).then_some(flow)
        }
        Reach::Uri(_) => None,
    })
}

/// The user whose registration shows where a leg's peer is now.
pub(crate) fn user_of(cx: &Cx<'_>, leg: &Leg) -> Option<Locate> {
    if !leg.trunk.config.users {
        return None;
    }
    let registrar = cx.users.registrar.as_ref()?;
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
    Some(Locate { aor, method: Method::Bye, device, call: None })
}
