//! Subscriptions to users: their dialogs, lifetimes and NOTIFYs (RFC 6665).
//!
//! ```text
//! SUBSCRIBE ─▶ Active ── expired, ended by the phone ──▶ Ending ── last NOTIFY answered ──▶ gone
//!                 └──── NOTIFY refused or unanswered ──▶ gone
//! ```
//!
//! One NOTIFY is under way at a time. Changes in the meantime go into the next one, so a phone
//! that is slow gets fewer and the latest.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::resource::{Composed, NotifiedState};
use super::{
    Ask, Due, HeldWatcher, Package, Presence, PresenceReply, Value, WatcherRoute, expires,
};
use crate::dialog::Dialog;
use crate::net::Flow;
use crate::registrar::is_natted;
use crate::sip::{HeaderName, Message};
use crate::timer::TimerKey;
use crate::user_id::UserId;

/// The first NOTIFY leaves this long after the answer to SUBSCRIBE, which another shard sends: some
/// phones ignore a NOTIFY that comes before it.
const FIRST: Duration = Duration::from_millis(10);
/// Time between two NOTIFYs of presence (RFC 3856 §6.10 asks for 5 s, which nobody wants to wait).
const PRESENCE_PACE: Duration = Duration::from_secs(1);
/// A replicated subscription is valid for longer than the subscription itself, so that a node that
/// takes it over can still send the final NOTIFY.
const LINGER: Duration = Duration::from_secs(60);
/// The first NOTIFY after the death of a node waits for this long, so that BLF does not flicker
/// while its calls move.
const SETTLE: Duration = Duration::from_secs(1);
/// The jump of CSeq and version when a subscription moves to another node: beyond everything that
/// the former node may have sent without writing it.
const STEP: u32 = 100_000;
/// The Retry-After for a refused phone in seconds, and its spread between phones.
const RETRY_S: u64 = 5;
const RETRY_SPREAD_S: u64 = 55;

/// The key of a subscription. It becomes invalid when the subscription is removed, even if the slot
/// is reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WatcherKey {
    pub index: u32,
    pub number: u32,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Alarm {
    /// Nobody has renewed the subscription.
    Expired(WatcherKey),
    /// The next NOTIFY may leave.
    Notify(WatcherKey),
}

/// One subscription.
#[derive(Debug)]
pub(super) struct Watcher {
    number: u32,
    aor: Arc<str>,
    pub(super) package: Package,
    /// The subscriber's Event header, which NOTIFYs repeat.
    event: Box<str>,
    dialog: Dialog,
    subscriber: Option<UserId>,
    way: WatcherRoute,
    until: Instant,
    /// Version of the last document.
    version: u32,
    /// This node sends the NOTIFYs.
    pub(super) here: bool,
    /// The state that the watcher was notified of; `None` if it needs the whole document.
    notified: Option<NotifiedState>,
    /// A NOTIFY waits for its answer.
    underway: bool,
    /// Something has changed meanwhile.
    again: bool,
    /// The reason with which the next NOTIFY ends the subscription.
    ends: Option<&'static str>,
    /// The NOTIFY under way is the last one.
    last: bool,
    expiry: Option<TimerKey>,
    /// The next NOTIFY waits for this time.
    pause: Option<TimerKey>,
    /// The time at which the last NOTIFY left.
    sent: Option<Instant>,
}

/// A NOTIFY to send.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Notify {
    pub key: WatcherKey,
    pub aor: Arc<str>,
    /// The dialog, with the CSeq of this request as `local_seq`.
    pub dialog: Dialog,
    pub way: WatcherRoute,
    pub event: Box<str>,
    /// Value of Subscription-State.
    pub state: String,
    pub content_type: Box<str>,
    pub body: Bytes,
}

/// The result of a NOTIFY or a delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NotifyResult {
    /// The final status.
    Answered(u16),
    /// No answer in time.
    Silent,
    /// It could not be sent.
    Unsent,
}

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
        let is_list = self.policy.lists.contains_key(&ask.aor);
        let package = Package::of(&ask.message).filter(|p| !is_list || *p != Package::Summary);
        let Some(package) = package else { return bad_event() };
        let seconds = match expires(&self.policy, &ask.message) {
            Ok(seconds) => seconds,
            Err(answer) => return answer,
        };
        if let Err(answer) = accepts(&ask.message, package, is_list) {
            return answer;
        }
        if !self.has_room(now, &ask.aor) {
            self.stats.subscriptions_refused += 1;
            let seconds = RETRY_S + salt % RETRY_SPREAD_S;
            return PresenceReply::new(503, "Too Many Subscriptions")
                .with(HeaderName::RetryAfter, seconds);
        }
        let aor = self.name_of(&ask.aor);
        let tag = dialog.local_tag.clone();
        let until = now + Duration::from_secs(seconds.into());
        let held = HeldWatcher {
            package,
            event: ask.message.header(HeaderName::Event).unwrap_or_default().into(),
            dialog,
            subscriber: ask.sender.clone().map(UserId::new),
            way: way_of(&ask.message, ask.flow),
            version: 0,
            until_ms: self.unix_ms(until),
        };
        let index = self.insert(&aor, held, true);
        self.begin_list(now, &aor, package);
        match seconds {
            // The subscriber wants the present state only.
            0 => self.end(index, "timeout"),
            _ => self.renew(now, index, until),
        }
        self.pause(index, now + FIRST);
        let mut answer = PresenceReply::new(200, "").with(HeaderName::Expires, seconds);
        if is_list {
            answer = answer.with(HeaderName::Require, "eventlist");
        }
        answer.tag = Some(tag);
        answer
    }

    /// Whether one of our tags belongs to a subscription here.
    pub fn has_dialog(&self, tag: &str) -> bool {
        self.tags.contains_key(tag)
    }

    /// Renews or ends a subscription by a SUBSCRIBE in its dialog. `None` if there is none.
    pub fn refresh(
        &mut self,
        now: Instant,
        message: &Message,
        flow: &Flow,
    ) -> Option<PresenceReply> {
        let index = *self.tags.get(message.to_tag()?)?;
        let watcher = self.watchers.get_mut(index as usize)?;
        // A subscription that is ending cannot be renewed, although its last NOTIFY is not answered yet.
        let is_revoked = watcher.ends.is_some_and(|reason| reason != "timeout");
        if is_revoked || !watcher.dialog.is(message.call_id().ok()?, message.from_tag()) {
            return None;
        }
        let seq = message.cseq().map_or(0, |c| c.number);
        if watcher.dialog.take_remote_seq(seq).is_err() {
            return Some(PresenceReply::new(500, "CSeq Out Of Order"));
        }
        let seconds = match expires(&self.policy, message) {
            Ok(seconds) => seconds,
            Err(answer) => return Some(answer),
        };
        watcher.way = way_of(message, *flow);
        if let Some(contact) = message.contact().ok().flatten().filter(|c| c.uri().is_ok()) {
            watcher.dialog.target = contact.uri_str.into();
        }
        // The phone may have been served by another node until now.
        if !watcher.here {
            self.take_over(now, index);
        }
        if let Some(watcher) = self.watchers.get_mut(index as usize) {
            // A phone that renews gets the whole state again (RFC 6665 §4.2.1.2).
            watcher.notified = None;
        }
        let until = now + Duration::from_secs(seconds.into());
        match seconds {
            0 => self.end(index, "timeout"),
            _ => self.renew(now, index, until),
        }
        self.pause(index, now + FIRST);
        Some(PresenceReply::new(200, "").with(HeaderName::Expires, seconds))
    }

    /// Handles the result of a NOTIFY.
    pub fn notified(&mut self, now: Instant, key: WatcherKey, outcome: NotifyResult) {
        let Some(watcher) = self.watchers.get_mut(key.index as usize) else { return };
        if watcher.number != key.number {
            return;
        }
        watcher.underway = false;
        let over = watcher.last;
        // These statuses say that the phone does not know the subscription (RFC 6665 §4.2.2).
        let lost = match outcome {
            NotifyResult::Answered(status) => {
                matches!(status, 404 | 405 | 410 | 416 | 480..=485 | 489 | 501 | 604)
            }
            NotifyResult::Silent => true,
            // The connection is gone. The phone will open another one and subscribe again.
            NotifyResult::Unsent => watcher.way.flow.conn.is_some(),
        };
        if over || lost {
            self.stats.subscriptions_lost += u64::from(lost && !over);
            return self.remove(key.index);
        }
        if !matches!(outcome, NotifyResult::Answered(200..=299)) {
            watcher.notified = None;
        }
        if std::mem::take(&mut watcher.again) {
            self.touch(now, key.index);
        }
    }

    pub(super) fn alarm(&mut self, now: Instant, alarm: Alarm) {
        match alarm {
            Alarm::Expired(key) => {
                let Some(watcher) = self.checked(key) else { return };
                watcher.expiry = None;
                if !watcher.here || watcher.ends.is_some() {
                    return self.remove(key.index);
                }
                self.stats.subscriptions_expired += 1;
                self.end(key.index, "timeout");
                self.touch(now, key.index);
            }
            Alarm::Notify(key) => {
                let Some(watcher) = self.checked(key) else { return };
                watcher.pause = None;
                self.notify(now, key.index);
            }
        }
    }

    /// Ends the subscriptions of the phones for whose user or From `is_removed` holds.
    pub fn reject_subscribers(
        &mut self,
        now: Instant,
        is_removed: impl Fn(Option<&UserId>, &str) -> bool,
    ) {
        let is_gone = |w: &Watcher| is_removed(w.subscriber.as_ref(), &w.dialog.remote);
        let gone = self.watchers.iter().filter(|(_, watcher)| is_gone(watcher));
        let gone: Vec<u32> = gone.filter_map(|(index, _)| u32::try_from(index).ok()).collect();
        for index in gone {
            self.revoke(now, index, "rejected");
        }
    }

    /// Ends the subscription with one of our tags if `is_removed` holds for its user.
    pub fn check_subscriber(
        &mut self,
        now: Instant,
        tag: &str,
        is_removed: impl Fn(&UserId) -> bool,
    ) {
        let Some(&index) = self.tags.get(tag) else { return };
        let Some(watcher) = self.watchers.get(index as usize) else { return };
        if watcher.subscriber.as_ref().is_some_and(is_removed) {
            self.revoke(now, index, "rejected");
        }
    }

    /// Ends a subscription for a reason of RFC 6665 §4.1.3. One that another node serves is only forgotten,
    /// so that its phone cannot renew it here.
    pub(super) fn revoke(&mut self, now: Instant, index: u32, reason: &'static str) {
        match self.watchers.get(index as usize).map(|watcher| watcher.here) {
            Some(true) => {
                self.end(index, reason);
                self.touch(now, index);
            }
            Some(false) => self.forget(index),
            None => {}
        }
    }

    fn checked(&mut self, key: WatcherKey) -> Option<&mut Watcher> {
        self.watchers.get_mut(key.index as usize).filter(|w| w.number == key.number)
    }

    /// Notes that the watched state has changed. The watcher gets a NOTIFY as soon as pacing
    /// allows.
    pub(super) fn touch(&mut self, now: Instant, index: u32) {
        let Some(watcher) = self.watchers.get_mut(index as usize).filter(|w| w.here) else {
            return;
        };
        if watcher.underway {
            watcher.again = true;
            return;
        }
        if watcher.pause.is_some() {
            return;
        }
        let pace = match watcher.package {
            Package::Presence => PRESENCE_PACE,
            Package::Dialog | Package::Summary => Duration::ZERO,
        };
        match watcher.sent.map(|sent| sent + pace).filter(|next| *next > now) {
            Some(next) => self.pause(index, next),
            None => self.notify(now, index),
        }
    }

    /// Sends a NOTIFY if the watcher has not seen the present state.
    fn notify(&mut self, now: Instant, index: u32) {
        let Some(watcher) = self.watchers.get_mut(index as usize) else { return };
        if watcher.underway {
            watcher.again = true;
            return;
        }
        let Some(resource) = self.resources.get(&*watcher.aor) else { return };
        // The last NOTIFY has the whole state.
        let notified = watcher.notified.as_ref().filter(|_| watcher.ends.is_none());
        let composed = if self.policy.lists.contains_key(&*watcher.aor) {
            resource.list(&watcher.aor, watcher.package, watcher.version, notified)
        } else {
            resource.document(&watcher.aor, watcher.package, watcher.version, notified)
        };
        let Some(Composed { content_type, body, notified }) = composed else { return };
        let left = watcher.until.saturating_duration_since(now).as_secs();
        let state = match watcher.ends {
            Some(reason) => format!("terminated;reason={reason}"),
            None => format!("active;expires={left}"),
        };
        watcher.notified = Some(notified);
        watcher.last = watcher.ends.is_some();
        watcher.version += 1;
        watcher.dialog.next_seq();
        watcher.underway = true;
        watcher.sent = Some(now);
        self.stats.notifies += 1;
        self.due.push_back(Due::Notify(Box::new(Notify {
            key: WatcherKey { index, number: watcher.number },
            aor: watcher.aor.clone(),
            dialog: watcher.dialog.clone(),
            way: watcher.way,
            event: watcher.event.clone(),
            state,
            content_type,
            body,
        })));
    }

    /// Whether another subscription may begin. After a power cut, all phones subscribe at once.
    fn has_room(&mut self, now: Instant, aor: &str) -> bool {
        let watchers = self.resources.get(aor).map_or(0, |r| r.watchers.len());
        if self.watchers.len() >= self.policy.subscriptions_max
            || watchers >= self.policy.watchers_max
        {
            return false;
        }
        // The rate limit allows a burst of one second's subscriptions.
        let begin = self.admitted.max(now.checked_sub(Duration::from_secs(1)).unwrap_or(now));
        if begin > now {
            return false;
        }
        self.admitted = begin + Duration::from_secs(1) / self.policy.subscriptions_per_s.max(1);
        true
    }

    fn insert(&mut self, aor: &Arc<str>, held: HeldWatcher, here: bool) -> u32 {
        self.last = self.last.wrapping_add(1);
        let tag = held.dialog.local_tag.clone();
        let until = self.instant(held.until_ms);
        let index = self.watchers.insert(Watcher {
            number: self.last,
            aor: aor.clone(),
            package: held.package,
            event: held.event,
            dialog: held.dialog,
            subscriber: held.subscriber,
            way: held.way,
            until,
            version: held.version,
            here,
            notified: None,
            underway: false,
            again: false,
            ends: None,
            last: false,
            expiry: None,
            pause: None,
            sent: None,
        });
        let index = u32::try_from(index).unwrap_or(u32::MAX);
        self.tags.insert(tag, index);
        self.resources.entry(aor.clone()).or_default().watchers.push(index);
        self.stats.subscriptions += u64::from(here);
        index
    }

    /// Sets the expiry of a subscription, and replicates the subscription.
    fn renew(&mut self, now: Instant, index: u32, until: Instant) {
        let Some(watcher) = self.watchers.get_mut(index as usize) else { return };
        watcher.until = until;
        if let Some(key) = watcher.expiry.take() {
            self.wheel.cancel(key);
        }
        let key = WatcherKey { index, number: watcher.number };
        // Another node expires the subscriptions that it serves, so our copy lasts longer.
        let at = if watcher.here { until } else { until + LINGER };
        watcher.expiry = Some(self.wheel.insert(at, Alarm::Expired(key)));
        self.store_watcher(now, index);
    }

    fn store_watcher(&mut self, now: Instant, index: u32) {
        let Some(watcher) = self.watchers.get(index as usize) else { return };
        if !watcher.here || watcher.ends.is_some() {
            return;
        }
        let held = HeldWatcher {
            package: watcher.package,
            subscriber: watcher.subscriber.clone(),
            event: watcher.event.clone(),
            dialog: watcher.dialog.clone(),
            way: watcher.way,
            version: watcher.version,
            until_ms: self.unix_ms(watcher.until),
        };
        let aor = watcher.aor.clone();
        let tag = watcher.dialog.local_tag.clone();
        let ttl = watcher.until.saturating_duration_since(now) + LINGER;
        self.store(&aor, Value::Watcher { tag, held: Some(Box::new(held)) }, Some(ttl));
    }

    /// The next NOTIFY ends the subscription.
    fn end(&mut self, index: u32, reason: &'static str) {
        if let Some(watcher) = self.watchers.get_mut(index as usize) {
            watcher.ends = Some(reason);
            watcher.notified = None;
        }
    }

    /// Sends the next NOTIFY at this time.
    fn pause(&mut self, index: u32, at: Instant) {
        let Some(watcher) = self.watchers.get_mut(index as usize) else { return };
        let key = WatcherKey { index, number: watcher.number };
        let before = watcher.pause.replace(self.wheel.insert(at, Alarm::Notify(key)));
        if let Some(before) = before {
            self.wheel.cancel(before);
        }
    }

    fn remove(&mut self, index: u32) {
        let Some(gone) = self.watchers.try_remove(index as usize) else { return };
        for timer in [gone.expiry, gone.pause].into_iter().flatten() {
            self.wheel.cancel(timer);
        }
        let tag = gone.dialog.local_tag;
        self.tags.remove(&tag);
        if let Some(resource) = self.resources.get_mut(&*gone.aor) {
            resource.watchers.retain(|known| *known != index);
        }
        if gone.here {
            self.stats.subscriptions -= 1;
            self.store(&gone.aor, Value::Watcher { tag, held: None }, None);
        } else {
            self.share_calls(&gone.aor);
        }
        self.tidy(&gone.aor);
    }

    /// Takes over a subscription: from now on, this node sends its NOTIFYs.
    fn take_over(&mut self, now: Instant, index: u32) {
        let Some(watcher) = self.watchers.get_mut(index as usize) else { return };
        watcher.here = true;
        watcher.notified = None;
        watcher.version = watcher.version.saturating_add(STEP);
        watcher.dialog.local_seq = watcher.dialog.local_seq.saturating_add(STEP);
        let (aor, package, until) = (watcher.aor.clone(), watcher.package, watcher.until);
        self.stats.subscriptions += 1;
        self.stats.subscriptions_adopted += 1;
        self.renew(now, index, until);
        self.share_calls(&aor);
        self.begin_list(now, &aor, package);
    }

    /// Another node has written or deleted a subscription. `orphan`: that node is gone, and this
    /// one carries the subscription on.
    pub(super) fn watcher_written(
        &mut self,
        now: Instant,
        aor: &Arc<str>,
        tag: &Arc<str>,
        held: Option<Box<HeldWatcher>>,
        orphan: bool,
    ) {
        let known = self.tags.get(tag).copied();
        let Some(held) = held else {
            if let Some(index) = known {
                self.forget(index);
            }
            return;
        };
        let until = self.instant(held.until_ms);
        let index = match known {
            Some(index) => {
                // The phone has gone to another node, or that node has renewed its subscription.
                self.forget(index);
                self.insert(aor, *held, false)
            }
            None if self.watchers.len() >= self.policy.subscriptions_max => return,
            None => self.insert(aor, *held, false),
        };
        match orphan {
            true => {
                self.take_over(now, index);
                self.pause(index, now + SETTLE);
            }
            false => {
                self.renew(now, index, until);
                self.share_calls(aor);
            }
        }
    }

    /// Removes a subscription that another node serves or has ended.
    fn forget(&mut self, index: u32) {
        if let Some(watcher) = self.watchers.get_mut(index as usize) {
            self.stats.subscriptions -= u64::from(std::mem::take(&mut watcher.here));
        }
        self.remove(index);
    }
}

fn way_of(message: &Message, flow: Flow) -> WatcherRoute {
    let contact = message.contact().ok().flatten().and_then(|c| c.uri().ok());
    let via = message.via().ok();
    let natted = via.zip(contact).is_none_or(|(via, contact)| is_natted(&flow, &via, &contact));
    WatcherRoute { flow, natted }
}

pub(super) fn bad_event() -> PresenceReply {
    PresenceReply::new(489, "").with(HeaderName::AllowEvents, "dialog, presence, message-summary")
}

/// Checks that the subscriber accepts the media type of our documents.
fn accepts(message: &Message, package: Package, is_list: bool) -> Result<(), PresenceReply> {
    if is_list && !message.lists(HeaderName::Supported, "eventlist") {
        return Err(PresenceReply::new(421, "").with(HeaderName::Require, "eventlist"));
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
