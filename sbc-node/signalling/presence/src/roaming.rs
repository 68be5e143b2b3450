//! Subscriptions follow their phones to a new connection, NAT port or node.
//!
//! A phone that has moved registers again at once, but keeps its subscriptions until their next
//! refresh. These are on the shards of the users that it watches. So the shard of the phone's own
//! user announces it to all shards, and on the node of the registration they take its flow.
//!
//! ```text
//! REGISTER by a new flow ───────────────▶ shard of the subscriber ─ Whereabouts ─▶ every shard
//! NOTIFY unanswered or unsent ── Seek ──▶
//! ```

use std::time::{Duration, Instant};

use super::delivery::FIRST_NOTIFY_DELAY;
use super::watchers::{Reachability, Watcher};
use super::{Due, Presence, PresenceUpdate, WatcherRoute};
use crate::registrar::{Arrival, Phone};
use crate::sip::UriRef;

/// A shard announces phones at most once in this time, or when it has this many. After a power cut
/// all of them arrive together.
const BATCH_TIME: Duration = Duration::from_millis(50);
const BATCH_MAX: usize = 1_024;

/// The phones of a user who may have subscriptions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Whereabouts {
    pub subscriber: Box<str>,
    pub phones: Vec<Phone>,
    /// The REGISTER that is the cause of the announcement; `None` if a subscription has asked for it.
    pub arrival: Option<Arrival>,
}

impl Whereabouts {
    /// The phone to which a subscription moves; `None` if it stays.
    fn destination(&self, watcher: &Watcher) -> Option<&Phone> {
        let flow = watcher.route.flow;
        let is_lost = watcher.reachability == Reachability::Lost;
        // Behind a proxy, the flow is not the phone's own.
        if watcher.dialog.has_routes() {
            return None;
        }
        // A working route is replaced only by the flow of the REGISTER that caused this announcement.
        let has_arrived =
            |phone: &Phone| self.arrival.as_ref().is_some_and(|a| a.flow == phone.flow);
        let candidates = self.phones.iter().filter(|phone| {
            let is_secure_enough = flow.transport.may_change_to(phone.flow.transport);
            let is_usable = phone.is_here && phone.path.is_empty() && is_secure_enough;
            is_usable && (is_lost || has_arrived(phone))
        });
        let is_abandoned = is_lost || !self.phones.iter().any(|phone| watcher.is_of(phone));
        let replaced = self.arrival.as_ref().and_then(|arrival| arrival.replaces);
        let target = watcher.dialog.target();
        // Find the same device among the user's phones: by the flow that its REGISTER replaces, or by its
        // Contact.
        let is_device = |phone: &&Phone| {
            if has_arrived(phone) && replaced == Some(flow.remote) {
                return true;
            }
            // Without NAT and connections, NOTIFYs go to the Contact whatever the flow is.
            if !phone.by_flow && !is_lost {
                return false;
            }
            match compare(target, &phone.contact) {
                Likeness::SameAddress => true,
                // A phone may write the port of its new connection or mapping into its Contact.
                Likeness::SameHost => is_abandoned && phone.flow.remote.ip() == flow.remote.ip(),
                Likeness::None => false,
            }
        };
        // The ids of connections in the copy of a subscription are those of another node.
        let is_present =
            |phone: &Phone| phone.flow == flow && (watcher.here || flow.conn.is_none());
        // A failed route gets a second try only if the phone has no other.
        let found = candidates.filter(is_device).min_by_key(|phone| is_present(phone))?;
        (is_lost || !is_present(found)).then_some(found)
    }
}

/// The parts that two contact URIs have in common. Their parameters differ between REGISTER and SUBSCRIBE.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Likeness {
    /// User, host and port.
    SameAddress,
    /// User and host.
    SameHost,
    None,
}

fn compare(a: &str, b: &str) -> Likeness {
    let (Ok(a), Ok(b)) = (UriRef::parse(a), UriRef::parse(b)) else { return Likeness::None };
    if a.user() != b.user() || !a.host().eq_ignore_ascii_case(b.host()) {
        Likeness::None
    } else if a.port() == b.port() {
        Likeness::SameAddress
    } else {
        Likeness::SameHost
    }
}

impl Watcher {
    /// Whether the subscription is one of this phone, as far as addresses can tell.
    pub(super) fn is_of(&self, phone: &Phone) -> bool {
        // Behind a proxy, many phones have the same flow.
        (phone.path.is_empty() && self.route.flow.remote == phone.flow.remote)
            || compare(self.dialog.target(), &phone.contact) == Likeness::SameAddress
    }
}

impl Presence {
    /// Queues the phones of a user for all shards.
    pub fn announce(&mut self, now: Instant, whereabouts: Whereabouts) {
        self.announcements.push(whereabouts);
        self.send_announcements(now);
    }

    pub(super) fn send_announcements(&mut self, now: Instant) {
        let is_due = now >= self.next_announcement || self.announcements.len() >= BATCH_MAX;
        if is_due && !self.announcements.is_empty() {
            let batch = std::mem::take(&mut self.announcements).into();
            self.due.push_back(Due::Broadcast(PresenceUpdate::Whereabouts(batch)));
            self.next_announcement = now + BATCH_TIME;
        }
    }

    /// Moves the subscriptions of a user's phones, and sends them the whole state at the new place.
    pub(super) fn follow_phones(&mut self, now: Instant, whereabouts: &Whereabouts) {
        for index in self.watchers.of_subscriber(&whereabouts.subscriber) {
            let Some(watcher) = self.watchers.get_mut(index) else { continue };
            let Some(phone) = whereabouts.destination(watcher) else { continue };
            let is_known =
                compare(watcher.dialog.target(), &phone.contact) == Likeness::SameAddress;
            let target = (!is_known).then_some(&*phone.contact);
            watcher.reroute(WatcherRoute { flow: phone.flow, natted: phone.by_flow }, target);
            watcher.reachability = Reachability::Moved;
            watcher.notified = None;
            if !watcher.here {
                self.take_over(now, index);
            }
            self.pause(index, now + FIRST_NOTIFY_DELAY);
        }
    }

    /// A NOTIFY was not answered, or its connection is gone. The subscription waits for its phone
    /// until it expires.
    pub(super) fn route_failed(&mut self, index: u32) {
        let Some(watcher) = self.watchers.get_mut(index) else { return };
        let before = std::mem::replace(&mut watcher.reachability, Reachability::Lost);
        let may_return = watcher.dialog.subscriber().is_some() && watcher.ends.is_none();
        match before {
            Reachability::Answering if may_return => {
                self.stats.subscriptions_lost += 1;
                self.seek(index);
            }
            // The registrar has named this route, so it is not asked again.
            Reachability::Moved | Reachability::Lost if may_return => {}
            Reachability::Untried
            | Reachability::Answering
            | Reachability::Moved
            | Reachability::Lost => {
                self.stats.subscriptions_lost += 1;
                self.remove(index);
            }
        }
    }

    /// Asks the shard of the subscriber for its phones.
    pub(super) fn seek(&mut self, index: u32) {
        if let Some(aor) = self.watchers.get(index).and_then(|w| w.dialog.subscriber()) {
            self.due.push_back(Due::SendUpdate { aor: aor.into(), update: PresenceUpdate::Seek });
        }
    }
}
