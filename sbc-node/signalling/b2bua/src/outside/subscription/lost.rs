//! Phones that have lost the connection by which they subscribed, alone or together with its node.
//! The registrar knows their new connection. A new NAT port shows no failure in time, so each NOTIFY to a
//! phone behind NAT over UDP asks the registrar first.

use crate::call::{Leg, PendingRequest, Recipient, SubKey};
use crate::env::{Cx, ResolveFor, Seeking, Subscription, Subscriptions};
use crate::media::Side;
use crate::message::wire;
use crate::net::Flow;
use crate::registrar::{LocatedContact, Reach};
use crate::setup::users;
use crate::sip::UriRef;
use crate::takeover::rebind::{flow_of_device, user_of};

/// Requests of one shard that may wait for the registrar; further ones are answered at once.
const SEEKING_MAX: usize = 4_096;

impl Subscription {
    /// Whether a request can be sent to the subscriber or notifier.
    pub(super) fn is_reachable(&self, side: Side) -> bool {
        self.leg(side).is_none_or(|leg| leg.is_reachable())
    }

    /// The flow of the subscriber's registration, if it is newer than the flow of its SUBSCRIBE.
    fn new_mapping(&self, now_ms: u64, found: &[LocatedContact]) -> Option<Flow> {
        let target = UriRef::parse(&self.a.dialog.target).ok()?;
        let is_target = |uri: UriRef<'_>| {
            (uri.user(), uri.host(), uri.port()) == (target.user(), target.host(), target.port())
        };
        let contact = found.iter().find(|c| UriRef::parse(&c.uri).is_ok_and(is_target))?;
        let Reach::Flow(flow) = contact.reach else { return None };
        // The registrar counts whole seconds.
        let is_newer = u64::from(contact.age_s) <= now_ms.saturating_sub(self.heard_ms) / 1_000 + 1;
        let is_datagram = !flow.transport.is_reliable() && flow.conn.is_none();
        let hop = &self.a.hop;
        // A mapping for another of our addresses, such as that of another node, lets nothing in from this one.
        let is_ours = flow.interface == hop.interface
            && hop.target.local.is_none_or(|local| local == flow.local);
        (is_newer && is_datagram && is_ours && flow.remote != hop.target.addr).then_some(flow)
    }
}

/// Whether a leg leads to a phone by a UDP mapping of its NAT.
fn is_behind_nat(leg: &Leg) -> bool {
    let target = leg.hop.target;
    let is_direct = |uri: UriRef<'_>| uri.ip() == Some(target.addr.ip());
    leg.trunk.config.users
        && !target.transport.is_reliable()
        && leg.dialog.routes.is_empty()
        && !UriRef::parse(&leg.dialog.target).is_ok_and(is_direct)
}

impl Subscriptions {
    /// Looks for the new connection or NAT port of a phone. Returns the request unless it waits for the answer.
    pub(super) fn seek(
        &mut self,
        cx: &mut Cx<'_>,
        key: SubKey,
        side: Side,
        pending: PendingRequest,
    ) -> Option<PendingRequest> {
        let may_have_moved =
            |leg: &&Leg| !leg.is_reachable() || (side == Side::A && is_behind_nat(leg));
        let leg = self.checked(key).and_then(|s| s.leg(side)).filter(may_have_moved);
        let Some(ask) = leg.and_then(|leg| user_of(cx, leg)) else { return Some(pending) };
        match users::locate(cx, ask, ResolveFor::Subscription { key, side }) {
            Some(found) => self.take_contact(cx, key, side, &found),
            None if self.seeking.len() < SEEKING_MAX => {
                self.seeking.push(Seeking { key, pending });
                return None;
            }
            None => {}
        }
        Some(pending)
    }

    /// Moves a leg to the NAT port or connection at which the registrar now knows its phone.
    fn take_contact(&mut self, cx: &mut Cx<'_>, key: SubKey, side: Side, found: &[LocatedContact]) {
        let Some(subscription) = self.checked(key) else { return };
        if side == Side::A && is_behind_nat(&subscription.a) {
            if let Some(flow) = subscription.new_mapping(cx.unix_ms(), found) {
                subscription.a.move_to(wire::hop_of_flow(&flow));
                subscription.moved = true;
                self.keep_moved(cx, key.index);
            }
        } else if let Some(leg) = subscription.leg_mut(side)
            && let Some(flow) = flow_of_device(leg, found)
        {
            leg.move_to(wire::hop_of_flow(&flow));
        }
    }

    /// Takes the result of the lookup for a phone, and sends the requests that have waited for it.
    pub(crate) fn located(
        &mut self,
        cx: &mut Cx<'_>,
        key: SubKey,
        side: Side,
        found: &[LocatedContact],
    ) {
        self.take_contact(cx, key, side, found);
        let waited: Vec<Seeking> = self.seeking.extract_if(.., |s| s.key == key).collect();
        let is_there = self.checked(key).is_some();
        for Seeking { pending, .. } in waited {
            match is_there {
                true => self.send_on(cx, key.index, side.other(), pending, true),
                false => cx.answer_pending(Recipient::none(), &pending, 481, &[]),
            }
        }
    }
}
