//! Phones that have lost the connection by which they subscribed, alone or together with its node.
//! The registrar knows their new connection.

use crate::b2bua::call::{PendingRequest, Recipient, SubKey};
use crate::b2bua::env::{Cx, ResolveFor, Seeking, Subscription, Subscriptions};
use crate::b2bua::message::wire;
use crate::b2bua::setup::users;
use crate::b2bua::takeover::rebind::{flow_of_device, user_of};
use crate::media::Side;
use crate::registrar::LocatedContact;

/// Requests of one shard that may wait for the registrar; further ones are answered at once.
const SEEKING_MAX: usize = 4_096;

impl Subscription {
    /// Whether a request can be sent to the subscriber or notifier.
    pub(super) fn is_reachable(&self, side: Side) -> bool {
        self.leg(side).is_none_or(|leg| leg.is_reachable())
    }
}

impl Subscriptions {
    /// Looks for the new connection of a phone. Returns the request unless it waits for the answer.
    pub(super) fn seek(
        &mut self,
        cx: &mut Cx<'_>,
        key: SubKey,
        side: Side,
        pending: PendingRequest,
    ) -> Option<PendingRequest> {
        let leg = self.checked(key).filter(|s| !s.is_reachable(side)).and_then(|s| s.leg(side));
        let Some(ask) = leg.and_then(|leg| user_of(cx, leg)) else { return Some(pending) };
        match users::locate(cx, ask, ResolveFor::Subscription { key, side }) {
            Some(found) => self.take_contact(key, side, &found),
            None if self.seeking.len() < SEEKING_MAX => {
                self.seeking.push(Seeking { key, pending });
                return None;
            }
            None => {}
        }
        Some(pending)
    }

    fn take_contact(&mut self, key: SubKey, side: Side, found: &[LocatedContact]) {
        if let Some(leg) = self.checked(key).and_then(|s| s.leg_mut(side))
            && let Some(flow) = flow_of_device(leg, found)
        {
            leg.hop = wire::hop_of_flow(&flow);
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
        self.take_contact(key, side, found);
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
