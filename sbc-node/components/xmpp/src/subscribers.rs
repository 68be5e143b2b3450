//! The subscriptions of contacts to users (RFC 8048 §5.2, §6.3). The holder keeps a dialog with the core for
//! each. A dialog ends with the connection, and the next holder makes a new one from the row.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use sbc_base::backoff::Backoff;
use sbc_contract::sip::{HeaderName, Message, Method};
use sbc_runtime::timers::Timers;

use crate::address::Pair;
use crate::availability::{Availability, PIDF};
use crate::contract::Request;
use crate::errors::Condition;
use crate::pacer::Pacer;
use crate::rows::{Notice, RemoteDialog, Subscriber, SubscriptionState};
use crate::shared::{STATUS_WITHIN, Shared};
use crate::xml::Element;

/// The dialogs of a holder that has died count against their users' limits for this long.
const EXPIRES_S: u32 = 600;
const EXPIRES_MAX_S: u32 = 86_400;
const OF_CONTACT_MAX: usize = 1_000;
/// The distance between new dialogs, and between those that end with a connection. The core takes 200 a second by default.
const GAP: Duration = Duration::from_millis(10);
const RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(300));
/// The server probes at each login, which renews the row. It tells nobody of a deleted account.
const ROW_TTL: Duration = Duration::from_secs(90 * 86_400);
const RENEW_AFTER_MS: u64 = 86_400_000;

pub(crate) struct Subscribers {
    all: BTreeMap<Pair, Subscription>,
    by_tag: BTreeMap<String, Pair>,
    timers: Timers<Pair>,
    /// The subscriptions that wait for their first dialog, by the time since which they do.
    unstarted: Timers<Pair>,
    pacer: Pacer,
    /// The rows whose writes have failed, by their keys.
    unwritten: Timers<String>,
    /// The subscriptions that have a row. They get it once the core has accepted them.
    by_key: BTreeMap<String, Pair>,
}

struct Subscription {
    attempt: Attempt,
    expires_s: u32,
    /// The attempts that have failed in a row.
    failures: u32,
    /// This holder has sent `subscribed`.
    is_approved: bool,
    /// The presence that the contact has; `None` if that is not known.
    shown: Option<Availability>,
}

/// One dialog.
#[derive(Default)]
struct Attempt {
    tag: String,
    dialog: Option<RemoteDialog>,
    seq: u32,
    remote_seq: u32,
    /// The SUBSCRIBE with `seq` has no response yet.
    is_waiting: bool,
}

impl Subscribers {
    pub(crate) fn new(shared: &mut Shared) -> Subscribers {
        let mut subscribers = Subscribers {
            all: BTreeMap::new(),
            by_tag: BTreeMap::new(),
            timers: Timers::default(),
            unstarted: Timers::default(),
            pacer: Pacer::new(GAP, shared.now),
            unwritten: Timers::default(),
            by_key: BTreeMap::new(),
        };
        let pairs = Vec::from_iter(shared.subscribers.rows().map(|(_, row)| row.pair));
        for pair in pairs {
            if pair.is_allowed(&shared.config) {
                subscribers.by_key.insert(pair.key(), pair.clone());
                subscribers.add(shared, &pair, None);
            } else {
                shared.write(shared.subscribers.delete(&pair.key()));
            }
        }
        subscribers
    }

    /// Takes a `subscribe` or a `probe`. A probe says that the roster has the subscription, so it also brings
    /// back one whose row is lost.
    pub(crate) fn subscribe(&mut self, shared: &mut Shared, pair: &Pair, stanza: &Element) {
        match self.all.get(pair) {
            Some(Subscription { is_approved: true, shown: Some(shown), .. }) => {
                if stanza.attribute("type") == "subscribe" {
                    announce(shared, pair, "subscribed");
                }
                show(shared, pair, shown);
            }
            Some(_) => {}
            None if self.has_room(shared, pair) => {
                self.add(shared, pair, Some(Availability::default()))
            }
            None => return shared.refuse(stanza, Condition::BUSY),
        }
        let key = pair.key();
        let is_old = |row: Subscriber| row.renewed_ms.abs_diff(shared.now_ms) >= RENEW_AFTER_MS;
        if self.by_key.contains_key(&key) && shared.subscribers.get(&key).is_none_or(is_old) {
            self.write(shared, &key);
        }
    }

    /// RFC 8048 §5.2.3
    pub(crate) fn unsubscribe(&mut self, shared: &mut Shared, pair: &Pair) {
        if let Some(subscription) = self.all.get_mut(pair) {
            if let Some(request) = subscription.last_request(shared, pair) {
                shared.request(request);
            }
            self.cancel(shared, pair);
        }
    }

    /// Returns the status of the response.
    pub(crate) fn notified(&mut self, shared: &mut Shared, notice: Notice) -> u16 {
        let Some((pair, subscription)) = self.find(&notice.tag) else { return 481 };
        let attempt = &mut subscription.attempt;
        // RFC 6665 §4.1.2.4: a NOTIFY may come before the response. That of a second notifier is refused.
        if *attempt.dialog.get_or_insert_with(|| notice.dialog.clone()) != notice.dialog {
            return 481;
        }
        if notice.seq < attempt.remote_seq {
            return 500;
        }
        attempt.remote_seq = notice.seq;
        let is_waiting = attempt.is_waiting;
        match notice.state {
            SubscriptionState::Active(availability) => {
                if !std::mem::replace(&mut subscription.is_approved, true) {
                    announce(shared, &pair, "subscribed");
                    subscription.shown = None;
                }
                subscription.show(shared, &pair, availability);
            }
            SubscriptionState::Pending => subscription.hide(shared, &pair),
            SubscriptionState::Rejected => {
                self.cancel(shared, &pair);
                return 200;
            }
            SubscriptionState::NoResource => {
                self.give_up(shared, &pair, Condition::NOT_FOUND);
                return 200;
            }
            SubscriptionState::Interrupted => {
                self.restart(shared, &pair, notice.seconds);
                return 200;
            }
        }
        if let Some(seconds) = notice.seconds.filter(|_| !is_waiting) {
            self.timers.set_by(&pair, shared.now + until_refresh(seconds));
        }
        self.store(shared, &pair);
        200
    }

    pub(crate) fn take_response(&mut self, shared: &mut Shared, response: &Message, status: u16) {
        let Some((pair, subscription)) = self.find(response.from_tag()) else { return };
        let attempt = &mut subscription.attempt;
        if !attempt.is_waiting || response.cseq().is_ok_and(|it| it.number != attempt.seq) {
            return;
        }
        attempt.is_waiting = false;
        let number = |name| response.number(name).ok().flatten();
        match status {
            ..300 => {
                let call_id = response.call_id().unwrap_or("").to_owned();
                let tag = response.to_tag().unwrap_or("").to_owned();
                attempt.dialog.get_or_insert(RemoteDialog { call_id, tag });
                if attempt.seq > 1 {
                    subscription.failures = 0;
                }
                let seconds = number(HeaderName::Expires).unwrap_or(subscription.expires_s);
                self.timers.set(&pair, shared.now + until_refresh(seconds));
                self.store(shared, &pair);
            }
            // RFC 8048 §5.2.2
            403 | 489 | 603 => self.cancel(shared, &pair),
            404 | 410 | 484 | 604 => self.give_up(shared, &pair, Condition::of_status(status)),
            _ => {
                let least = number(HeaderName::MinExpires).unwrap_or(0).min(EXPIRES_MAX_S);
                subscription.expires_s = subscription.expires_s.max(least);
                let pause = response.retry_after().and_then(|it| it.as_secs().try_into().ok());
                self.restart(shared, &pair, pause);
            }
        }
    }

    /// The write of a row has failed.
    pub(crate) fn write_again(&mut self, key: &str, at: Instant) {
        self.unwritten.set(key, at);
    }

    pub(crate) fn work(&mut self, shared: &mut Shared) {
        while let Some(key) = self.unwritten.pop_due(shared.now) {
            self.write(shared, &key);
        }
        while let Some(pair) = self.pacer.take(shared.now, || self.unstarted.pop_due(shared.now)) {
            self.timers.set(&pair, shared.now);
        }
        while let Some(pair) = self.timers.pop_due(shared.now) {
            let Some(subscription) = self.all.get_mut(&pair) else { continue };
            if subscription.attempt.is_waiting {
                self.restart(shared, &pair, None);
                continue;
            }
            let request = subscription.attempt.request(shared, &pair, subscription.expires_s);
            shared.request(request);
            self.timers.set(&pair, shared.now + STATUS_WITHIN);
        }
    }

    pub(crate) fn close(mut self, shared: &Shared, farewells: &mut Farewells) {
        let all = self.all.iter_mut().filter_map(|(pair, it)| it.last_request(shared, pair));
        // The dialogs of an earlier connection that are still left expire by themselves.
        let requests = VecDeque::from_iter(all);
        if !requests.is_empty() {
            farewells.requests = requests;
        }
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        let start = self.pacer.delay(self.unstarted.deadline());
        [self.timers.deadline(), self.unwritten.deadline(), start].into_iter().flatten().min()
    }

    fn find(&mut self, tag: &str) -> Option<(Pair, &mut Subscription)> {
        let pair = self.by_tag.get(tag)?;
        Some((pair.clone(), self.all.get_mut(pair)?))
    }

    fn has_room(&self, shared: &Shared, pair: &Pair) -> bool {
        let from = self.all.range(pair.first_of_contact()..);
        let of_contact = from.take_while(|(own, _)| own.contact == pair.contact).count();
        let rows_max = shared.subscribers.len() + shared.subscribers.room();
        of_contact < OF_CONTACT_MAX && self.all.len() < rows_max
    }

    fn add(&mut self, shared: &mut Shared, pair: &Pair, shown: Option<Availability>) {
        let attempt = Attempt { tag: shared.new_tag(), ..Attempt::default() };
        self.by_tag.insert(attempt.tag.clone(), pair.clone());
        let subscription =
            Subscription { attempt, expires_s: EXPIRES_S, failures: 0, is_approved: false, shown };
        self.all.insert(pair.clone(), subscription);
        self.unstarted.set(pair, shared.now);
    }

    /// Begins a new dialog after a pause. The contact notices only the second failure in a row.
    fn restart(&mut self, shared: &mut Shared, pair: &Pair, retry_after_s: Option<u32>) {
        let Some(subscription) = self.all.get_mut(pair) else { return };
        self.by_tag.remove(&subscription.attempt.tag);
        subscription.attempt = Attempt { tag: shared.new_tag(), ..Attempt::default() };
        self.by_tag.insert(subscription.attempt.tag.clone(), pair.clone());
        if subscription.failures > 0 {
            subscription.hide(shared, pair);
        }
        let wanted = Duration::from_secs(retry_after_s.unwrap_or(0).min(EXPIRES_MAX_S).into());
        self.timers.set(pair, shared.now + RETRY.nth(subscription.failures).max(wanted));
        subscription.failures = subscription.failures.saturating_add(1);
    }

    /// Ends a subscription in the contact's roster too.
    fn cancel(&mut self, shared: &mut Shared, pair: &Pair) {
        if let Some(subscription) = self.all.get_mut(pair) {
            subscription.hide(shared, pair);
        }
        announce(shared, pair, "unsubscribed");
        self.remove(shared, pair);
    }

    /// The user does not exist, perhaps only for now. The roster keeps its entry, so the next login tries again.
    fn give_up(&mut self, shared: &mut Shared, pair: &Pair, condition: Condition) {
        if let Some(subscription) = self.all.get_mut(pair) {
            subscription.hide(shared, pair);
        }
        shared.send(&condition.into_error(pair.stanza("presence", &shared.config)));
        self.remove(shared, pair);
    }

    fn store(&mut self, shared: &mut Shared, pair: &Pair) {
        if self.by_key.insert(pair.key(), pair.clone()).is_none() {
            self.write(shared, &pair.key());
        }
    }

    fn remove(&mut self, shared: &mut Shared, pair: &Pair) {
        if let Some(subscription) = self.all.remove(pair) {
            self.by_tag.remove(&subscription.attempt.tag);
        }
        self.timers.cancel(pair);
        self.unstarted.cancel(pair);
        if self.by_key.remove(&pair.key()).is_some() {
            self.write(shared, &pair.key());
        }
    }

    /// Makes a row say whether its subscription exists.
    fn write(&self, shared: &mut Shared, key: &str) {
        let row = |pair: &Pair| Subscriber { pair: pair.clone(), renewed_ms: shared.now_ms };
        let write = match self.by_key.get(key).map(row) {
            Some(row) => shared.subscribers.put(key, &row, Some(ROW_TTL)),
            None => shared.subscribers.delete(key),
        };
        shared.write(write);
    }
}

impl Subscription {
    fn show(&mut self, shared: &mut Shared, pair: &Pair, availability: Availability) {
        if self.shown.as_ref() != Some(&availability) {
            show(shared, pair, self.shown.insert(availability));
        }
    }

    fn hide(&mut self, shared: &mut Shared, pair: &Pair) {
        self.show(shared, pair, Availability::default());
    }

    /// The SUBSCRIBE that ends its dialog.
    fn last_request(&mut self, shared: &Shared, pair: &Pair) -> Option<Request> {
        self.attempt.dialog.is_some().then(|| self.attempt.request(shared, pair, 0))
    }
}

/// Ends the dialogs of a connection that is gone. With a server that comes and goes, they would soon fill the
/// users' limits.
pub(crate) struct Farewells {
    requests: VecDeque<Request>,
    pacer: Pacer,
}

impl Farewells {
    pub(crate) fn new(now: Instant) -> Farewells {
        Farewells { requests: VecDeque::new(), pacer: Pacer::new(GAP, now) }
    }

    pub(crate) fn work(&mut self, shared: &mut Shared) {
        while let Some(request) = self.pacer.take(shared.now, || self.requests.pop_front()) {
            shared.request(request);
        }
    }

    pub(crate) fn deadline(&self, now: Instant) -> Option<Instant> {
        self.pacer.delay((!self.requests.is_empty()).then_some(now))
    }
}

impl Attempt {
    fn request(&mut self, shared: &Shared, pair: &Pair, expires_s: u32) -> Request {
        self.seq += 1;
        self.is_waiting = true;
        Request {
            method: Method::Subscribe,
            from: pair.contact_uri(),
            to: pair.user_uri(&shared.config),
            tag: self.tag.clone(),
            seq: self.seq,
            dialog: self.dialog.clone(),
            headers: vec![
                (HeaderName::Event, "presence".to_owned()),
                (HeaderName::Accept, PIDF.to_owned()),
                (HeaderName::Expires, expires_s.to_string()),
            ],
            body: None,
        }
    }
}

fn until_refresh(expires_s: u32) -> Duration {
    Duration::from_secs(expires_s.clamp(2, EXPIRES_MAX_S).into()) * 4 / 5
}

fn announce(shared: &mut Shared, pair: &Pair, kind: &str) {
    shared.send(&pair.stanza("presence", &shared.config).with("type", kind));
}

/// Clients keep presence by resource, so the user always has the same one.
fn show(shared: &mut Shared, pair: &Pair, availability: &Availability) {
    let from = format!("{}@{}/sip", pair.user, shared.config.component);
    let presence = Element::new("presence").with("from", &from).with("to", &pair.contact);
    shared.send(&availability.fill(presence));
}
