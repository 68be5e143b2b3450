//! The life of a subscription to a user (RFC 6665): SUBSCRIBE, refresh, expiry and end.
//!
//! ```text
//! SUBSCRIBE ─▶ Active ── expired, ended by the phone ──▶ Ending ── last NOTIFY answered ──▶ gone
//!                 └──── the phone does not know the subscription ──▶ gone
//! ```

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::appearances::seized_index;
use super::delivery::FIRST_NOTIFY_DELAY;
use super::packed_dialog::PackedDialog;
use super::watchers::{EndReason, Reachability, Watcher};
use super::{
    Alarm, Ask, HeldWatcher, Package, Presence, PresenceReply, Value, WatcherRoute, bad_event,
    expires,
};
use crate::dialog::{Dialog, take_remote_seq};
use crate::net::Flow;
use crate::registrar::is_natted;
use crate::sip::{HeaderName, Message};
use crate::user_id::UserId;

/// The Retry-After for a refused phone in seconds, and its spread between phones.
const RETRY_S: u64 = 5;
const RETRY_SPREAD_S: u64 = 55;

impl Presence {
    /// Begins a subscription. `dialog` is the one that the request makes, `salt` a fresh random
    /// number.
    pub fn subscribe(
        &mut self,
        now: Instant,
        ask: &Ask,
        dialog: Dialog,
        salt: u64,
    ) -> PresenceReply {
        if self.is_sender_revoked(ask) || self.is_list_of_another(&ask.aor, ask.sender.as_deref()) {
            return PresenceReply::new(403, "");
        }
        let is_list = self.members_of(&ask.aor).is_some();
        let package = Package::of(&ask.message).filter(|p| !is_list || p.properties().is_for_lists);
        let Some(package) = package else { return bad_event() };
        let seconds = match expires(&self.policy, &ask.message) {
            Ok(seconds) => seconds,
            Err(answer) => return answer,
        };
        if let Err(answer) = accepts(&ask.message, package, is_list) {
            return answer;
        }
        let is_to_user = package == Package::Presence && !is_list;
        if is_to_user && self.blocks(&ask.aor, ask.sender.as_deref(), &dialog.remote) {
            return PresenceReply::new(403, "");
        }
        // A phone gives no dial tone without its `line-seize` subscription, so only the size of the table
        // limits it. The number of appearances already bounds how many are granted.
        let has_room = if package == Package::LineSeize && seconds > 0 {
            self.watchers.len() < self.policy.subscriptions_max
        } else {
            self.has_room(now, &ask.aor)
        };
        if !has_room {
            self.stats.subscriptions_refused += 1;
            let seconds = RETRY_S + salt % RETRY_SPREAD_S;
            return PresenceReply::new(503, "Too Many Subscriptions")
                .with(HeaderName::RetryAfter, seconds);
        }
        let aor = self.name_of(&ask.aor);
        let held = HeldWatcher {
            package,
            event: ask.message.header(HeaderName::Event).unwrap_or_default().into(),
            seized_index: seized_index(package, &ask.message),
            dialog,
            subscriber: ask.sender.clone().map(UserId::new),
            password: ask.password,
            route: route_of(&ask.message, ask.flow),
            version: 0,
            lifetime_s: seconds,
            until_ms: self.unix_ms(now),
        };
        let Some(index) = self.insert(&aor, &held, true) else {
            return PresenceReply::new(513, "");
        };
        self.bind_to_current_password(index);
        self.begin_list(now, &aor, package);
        let mut answer = self.grant(now, index, seconds);
        if is_list {
            answer = answer.with(HeaderName::Require, "eventlist");
        }
        answer.tag = Some(held.dialog.local_tag);
        answer
    }

    /// Whether one of our tags belongs to a subscription here.
    pub fn has_dialog(&self, tag: &str) -> bool {
        self.watchers.with_tag(tag).is_some()
    }

    /// Renews or ends a subscription by a SUBSCRIBE in its dialog. `None` if there is none.
    pub fn refresh(
        &mut self,
        now: Instant,
        message: &Message,
        flow: &Flow,
    ) -> Option<PresenceReply> {
        let index = self.watchers.with_tag(message.to_tag()?)?;
        // A refresh is not challenged, so it is valid only as long as the password of the first SUBSCRIBE.
        self.end_if_revoked(now, index);
        let watcher = self.watchers.get_mut(index)?;
        // A subscription that is ending cannot be renewed, although its last NOTIFY is not answered yet.
        let is_revoked = watcher.ends.is_some_and(|reason| reason != EndReason::Timeout);
        if is_revoked || !watcher.dialog.is(message.call_id().ok()?, message.from_tag()) {
            return None;
        }
        let seq = message.cseq().map_or(0, |c| c.number);
        if take_remote_seq(&mut watcher.dialog.remote_seq, seq).is_err() {
            return Some(PresenceReply::new(500, "CSeq Out Of Order"));
        }
        let seconds = match expires(&self.policy, message) {
            Ok(seconds) => seconds,
            Err(answer) => return Some(answer),
        };
        let contact = message.contact().ok().flatten().filter(|c| c.uri().is_ok());
        watcher.reroute(route_of(message, *flow), contact.map(|contact| contact.uri_str));
        if watcher.reachability == Reachability::Lost {
            watcher.reachability = Reachability::Answering;
        }
        // A phone that renews gets the whole state again (RFC 6665 §4.2.1.2).
        watcher.notified = None;
        // The phone may have been served by another node until now.
        if !watcher.here {
            self.take_over(now, index);
        }
        Some(self.grant(now, index, seconds))
    }

    /// Gives a subscription its lifetime, and schedules the NOTIFY that follows the answer.
    fn grant(&mut self, now: Instant, index: u32, seconds: u32) -> PresenceReply {
        if seconds == 0 {
            // The subscriber wants the present state only.
            self.end(index, EndReason::Timeout);
        } else {
            // The replicated row contains the lifetime, so a new lifetime needs a new write.
            if let Some(watcher) = self.watchers.get_mut(index)
                && std::mem::replace(&mut watcher.lifetime_s, seconds) != seconds
            {
                watcher.stored_until_ms = 0;
            }
            self.expire_at(index, now + Duration::from_secs(seconds.into()));
            self.store_watcher(now, index);
        }
        self.pause(index, now + FIRST_NOTIFY_DELAY);
        PresenceReply::new(200, "").with(HeaderName::Expires, seconds)
    }

    /// Sets the expiry of a subscription.
    pub(super) fn expire_at(&mut self, index: u32, at: Instant) {
        let until_ms = self.unix_ms(at);
        let Some(watcher) = self.watchers.get_mut(index) else { return };
        watcher.until_ms = until_ms;
        if let Some(timer) = watcher.expiry.take() {
            self.wheel.cancel(timer);
        }
        watcher.expiry = Some(self.wheel.insert(at, Alarm::Expired(index)));
        self.renew_seizure(index);
    }

    /// Nobody has renewed a subscription.
    pub(super) fn expired(&mut self, now: Instant, index: u32) {
        let Some(watcher) = self.watchers.get_mut(index) else { return };
        watcher.expiry = None;
        if !watcher.here || watcher.ends.is_some() {
            return self.remove(index);
        }
        self.stats.subscriptions_expired += 1;
        self.revoke(now, index, EndReason::Timeout);
    }

    /// Ends a subscription with a last NOTIFY. One that another node serves is only forgotten, so that
    /// its phone cannot renew it here.
    pub(super) fn revoke(&mut self, now: Instant, index: u32, reason: EndReason) {
        let Some(watcher) = self.watchers.get(index) else { return };
        if !watcher.here || watcher.reachability == Reachability::Lost {
            return self.remove(index);
        }
        self.end(index, reason);
        self.touch(now, index);
    }

    /// Whether another subscription may begin. After a power cut, all phones subscribe at once.
    fn has_room(&mut self, now: Instant, aor: &str) -> bool {
        // The rate limit allows a burst of one second's subscriptions.
        let begin = self.admitted.max(now.checked_sub(Duration::from_secs(1)).unwrap_or(now));
        if begin > now {
            return false;
        }
        let watchers = self.resources.get(aor).map_or(&[][..], |r| &r.watchers);
        if self.watchers.len() >= self.policy.subscriptions_max
            || watchers.len() >= self.policy.watchers_max
        {
            // A phone that is here takes precedence over one that may come back.
            let is_lost = |at: &u32| {
                self.suspended.contains(at)
                    || self.watchers.get(*at).is_some_and(|w| w.reachability == Reachability::Lost)
            };
            let Some(lost) = watchers.iter().copied().find(is_lost) else { return false };
            self.remove(lost);
        }
        self.admitted = begin + Duration::from_secs(1) / self.policy.subscriptions_per_s.max(1);
        true
    }

    /// Adds a subscription without a timer. `None` if its headers are too long.
    pub(super) fn insert(&mut self, aor: &Arc<str>, held: &HeldWatcher, here: bool) -> Option<u32> {
        let subscriber = held.subscriber.as_ref().map(UserId::aor);
        let index = self.watchers.insert(Watcher {
            aor: aor.clone(),
            package: held.package,
            seized_index: held.seized_index,
            dialog: PackedDialog::new(&held.dialog, &held.event, subscriber)?,
            password: held.password,
            route: held.route,
            reachability: if here { Reachability::Untried } else { Reachability::Answering },
            until_ms: held.until_ms,
            lifetime_s: held.lifetime_s,
            version: held.version,
            here,
            stored_until_ms: 0,
            stored_version: held.version,
            notified: None,
            sent_ms: 0,
            underway: None,
            ends: None,
            expiry: None,
            pause: None,
            is_queued: false,
            retries: 0,
        });
        self.resources.entry(aor.clone()).or_default().watchers.push(index);
        self.stats.subscriptions += u64::from(here);
        self.note_watcher(aor, held.package);
        Some(index)
    }

    /// The next NOTIFY ends the subscription.
    pub(super) fn end(&mut self, index: u32, reason: EndReason) {
        self.end_seizure(index);
        if let Some(watcher) = self.watchers.get_mut(index) {
            watcher.ends = Some(reason);
            watcher.notified = None;
        }
    }

    /// Removes a subscription. If this node serves it, all nodes do.
    pub(super) fn remove(&mut self, index: u32) {
        self.end_seizure(index);
        let Some(gone) = self.watchers.remove(index) else { return };
        self.suspended.remove(&index);
        for timer in [gone.expiry, gone.pause].into_iter().flatten() {
            self.wheel.cancel(timer);
        }
        if let Some(resource) = self.resources.get_mut(&*gone.aor) {
            resource.watchers.retain(|known| *known != index);
        }
        if gone.here {
            self.stats.subscriptions -= 1;
            let tag = gone.dialog.local_tag().into();
            self.store(&gone.aor, Value::Watcher { tag, held: None }, None);
        } else {
            self.share_calls(&gone.aor);
        }
        self.note_watcher(&gone.aor, gone.package);
        if gone.package == Package::Reg {
            self.contacts_unwatched(&gone.aor);
        }
        self.tidy(&gone.aor);
    }
}

impl Watcher {
    /// Sets the route to the phone, and its remote target if one is given. A route with TLS gives way only
    /// to another one.
    pub(super) fn reroute(&mut self, route: WatcherRoute, target: Option<&str>) {
        if !self.route.flow.transport.may_change_to(route.flow.transport) {
            return;
        }
        let has_new_target = target.is_some_and(|target| self.dialog.retarget(target));
        if has_new_target || self.route != route {
            self.route = route;
            self.stored_until_ms = 0;
            // The next NOTIFY does not wait until one on the former route has timed out.
            self.underway = None;
        }
    }
}

fn route_of(message: &Message, flow: Flow) -> WatcherRoute {
    let contact = message.contact().ok().flatten().and_then(|c| c.uri().ok());
    let via = message.via().ok();
    let natted = via.zip(contact).is_none_or(|(via, contact)| is_natted(&flow, &via, &contact));
    WatcherRoute { flow, natted }
}

/// Checks that the subscriber accepts the media type of our documents.
fn accepts(message: &Message, package: Package, is_list: bool) -> Result<(), PresenceReply> {
    if is_list && !message.lists(HeaderName::Supported, "eventlist") {
        return Err(PresenceReply::new(421, "").with(HeaderName::Require, "eventlist"));
    }
    if package.media_type().is_empty() {
        return Ok(());
    }
    let mut named = message.values(HeaderName::Accept).peekable();
    let reads = |value: &str| {
        let kind = value.split(';').next().unwrap_or_default().trim();
        let wild = kind == "*/*" || kind.eq_ignore_ascii_case("application/*");
        wild || kind.eq_ignore_ascii_case(package.media_type())
    };
    match named.peek().is_none() || named.any(reads) {
        true => Ok(()),
        false => Err(PresenceReply::new(406, "").with(HeaderName::Accept, package.media_type())),
    }
}
