//! The events of this node for live watchers: calls, registrations, bans, peers, the cluster.
//!
//! Events go through one bounded broadcast. Without a watcher none is built. A watcher that is too
//! slow learns how many events it missed, and these are counted. For a while after the last watcher
//! has left, events are recorded, so that it can come back and go on where it was.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use sbc_base::metrics::{Sample, Source, samples};
use sbc_contract::registrar::{Change, Changed};
use sbc_contract::{Billing, Cdr, EndedBy, Proxied, Record, RefusedRequest, ReplicatedCall};
use sbc_files::time::unix_ms;
use tokio::sync::broadcast;

/// Maximum number of events that wait for the slowest watcher.
const BACKLOG: usize = 4_096;
const WATCHERS_MAX: usize = 64;
/// Events that are kept for watchers that come back.
const KEPT_MAX: usize = 16_384;
/// The time for which events are recorded after the last watcher has left.
const KEPT_FOR: Duration = Duration::from_secs(120);

/// Every kind of event that a watcher may get, sorted.
pub const KINDS: &[&str] = &[
    "alarm.ended",
    "alarm.raised",
    "ban.added",
    "ban.over",
    "call.answered",
    "call.bad-payload",
    "call.digit",
    "call.ended",
    "call.gathered",
    "call.missed",
    "call.played",
    "call.taken",
    "call.up",
    "certificate.failed",
    "certificate.renewed",
    "cluster.address-released",
    "cluster.address-taken",
    "cluster.calls-given",
    "cluster.calls-taken",
    "cluster.drain",
    "cluster.leader",
    "cluster.members",
    "cluster.quorum-lost",
    "cluster.quorum-regained",
    "cluster.removed",
    "config.version",
    "console.action",
    "missed",
    "peer.down",
    "peer.up",
    "proxy.response",
    "queue.agent",
    "queue.callback",
    "queue.joined",
    "queue.left",
    "recording.failed",
    "recording.finished",
    "recording.paused",
    "recording.resumed",
    "recording.started",
    "recording.stopped",
    "registration.expired",
    "registration.gone",
    "registration.refused",
    "registration.registered",
    "registration.removed",
    "request.refused",
    "resync",
    "trunk.quality-low",
    "trunk.quality-ok",
    "trunk.registration",
];

/// The kinds of events that hold DTMF digits. They are for applications; no console or disk gets them.
pub const WITH_DTMF: [&str; 2] = ["call.digit", "call.gathered"];

/// An event of the node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LiveEvent {
    /// The id of the event, by which a watcher can resume after it.
    pub id: String,
    pub at_ms: u64,
    /// One of [`KINDS`].
    pub kind: &'static str,
    pub subject: String,
    pub details: Vec<(&'static str, String)>,
}

/// An item of a watcher's stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WatchItem {
    Event(Arc<LiveEvent>),
    /// The number of events that the watcher missed because it was too slow.
    Missed(u64),
}

/// Passes events from their sources to the watchers.
#[derive(Clone, Debug)]
pub struct EventHub {
    sender: broadcast::Sender<Arc<LiveEvent>>,
    recent: Arc<Mutex<Recent>>,
    watchers: Arc<AtomicUsize>,
    /// The time until which events are recorded without a watcher, Unix milliseconds.
    until_ms: Arc<AtomicU64>,
    missed: Arc<AtomicU64>,
}

/// The last events, numbered without gaps as long as they are recorded.
#[derive(Debug, Default)]
struct Recent {
    /// Random, so that the ids of another node or of an earlier recording are unknown here.
    recording: u32,
    /// The number of the last event.
    last: u64,
    kept: VecDeque<(u64, Arc<LiveEvent>)>,
}

impl Recent {
    fn begin(&mut self) {
        *self = Recent { recording: rand::random(), ..Recent::default() };
    }

    /// The events after the one with this id; `None` if some of them are not known any more.
    fn after(&self, id: &str) -> Option<VecDeque<Arc<LiveEvent>>> {
        let (recording, number) = id.split_once('-')?;
        let (recording, number) =
            (u32::from_str_radix(recording, 16).ok()?, number.parse::<u64>().ok()?);
        let first = self.last - u64::try_from(self.kept.len()).unwrap_or(0);
        if recording != self.recording || !(first..=self.last).contains(&number) {
            return None;
        }
        let later = self.kept.iter().filter(|(known, _)| *known > number);
        Some(later.map(|(_, event)| Arc::clone(event)).collect())
    }
}

impl Default for EventHub {
    fn default() -> Self {
        EventHub {
            sender: broadcast::channel(BACKLOG).0,
            recent: Arc::default(),
            watchers: Arc::default(),
            until_ms: Arc::default(),
            missed: Arc::default(),
        }
    }
}

/// The subscription of a watcher; it ends when dropped.
pub struct Watcher {
    events: broadcast::Receiver<Arc<LiveEvent>>,
    /// Events that happened before the watcher came back.
    earlier: VecDeque<Arc<LiveEvent>>,
    /// Whether the watcher gets everything after the event that it named.
    pub resumed: bool,
    hub: EventHub,
}

impl Watcher {
    /// The next event; `None` when the node stops.
    pub async fn next(&mut self) -> Option<WatchItem> {
        if let Some(event) = self.earlier.pop_front() {
            return Some(WatchItem::Event(event));
        }
        match self.events.recv().await {
            Ok(event) => Some(WatchItem::Event(event)),
            Err(broadcast::error::RecvError::Lagged(count)) => {
                self.hub.missed.fetch_add(count, Ordering::Relaxed);
                Some(WatchItem::Missed(count))
            }
            Err(broadcast::error::RecvError::Closed) => None,
        }
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        let kept_ms = u64::try_from(KEPT_FOR.as_millis()).unwrap_or(0);
        self.hub.until_ms.store(unix_ms() + kept_ms, Ordering::Relaxed);
        self.hub.watchers.fetch_sub(1, Ordering::Relaxed);
    }
}

impl EventHub {
    /// Subscribes to all events from now on, or to those after the event with the id `after`.
    /// `None` when there are too many watchers.
    pub fn watch(&self, after: &str) -> Option<Watcher> {
        let (watcher, others) = self.subscribe(after);
        // A watcher over the limit is dropped here, and its `Drop` corrects the count.
        (others < WATCHERS_MAX).then_some(watcher)
    }

    /// Subscribes a part of the node to all events from now on, however many watchers there are.
    pub fn watch_for_node(&self) -> Watcher {
        self.subscribe("").0
    }

    /// Returns a new watcher, and the number of the others.
    fn subscribe(&self, after: &str) -> (Watcher, usize) {
        let mut recent = self.recent.lock();
        if !self.is_recording() {
            recent.begin();
        }
        let count = self.watchers.fetch_add(1, Ordering::Relaxed);
        let earlier = recent.after(after);
        let watcher = Watcher {
            events: self.sender.subscribe(),
            resumed: earlier.is_some(),
            earlier: earlier.unwrap_or_default(),
            hub: self.clone(),
        };
        (watcher, count)
    }

    fn is_recording(&self) -> bool {
        self.watchers.load(Ordering::Relaxed) > 0
            || match self.until_ms.load(Ordering::Relaxed) {
                0 => false,
                until => unix_ms() < until,
            }
    }

    /// Events that watchers were too slow for.
    pub fn missed(&self) -> u64 {
        self.missed.load(Ordering::Relaxed)
    }

    /// Sends the event that `make` builds, if somebody watches or may come back.
    pub fn publish(
        &self,
        kind: &'static str,
        make: impl FnOnce() -> (String, Vec<(&'static str, String)>),
    ) {
        debug_assert!(KINDS.contains(&kind), "{kind} is missing in KINDS");
        if !self.is_recording() {
            return;
        }
        let (subject, details) = make();
        let mut recent = self.recent.lock();
        recent.last += 1;
        let number = recent.last;
        let id = format!("{:08x}-{number}", recent.recording);
        let event = Arc::new(LiveEvent { id, at_ms: unix_ms(), kind, subject, details });
        recent.kept.push_back((number, Arc::clone(&event)));
        if recent.kept.len() > KEPT_MAX {
            recent.kept.pop_front();
        }
        // Sent under the lock, so that the events keep their order. The last watcher may have gone.
        let _ = self.sender.send(event);
    }

    /// A call attempt has ended.
    pub fn ended(&self, cdr: &Cdr) {
        self.publish("call.ended", || {
            let by = match cdr.ended_by {
                EndedBy::Caller => "caller",
                EndedBy::Callee => "callee",
                EndedBy::Sbc(cause) => cause.as_str(),
            };
            let answered = cdr.answered_ms.map_or(0, |at| cdr.ended_ms.saturating_sub(at));
            let mut details = vec![
                ("status", cdr.status.to_string()),
                ("ended-by", by.to_owned()),
                ("talked-ms", answered.to_string()),
                ("hangup", cdr.hangup()),
                ("trunk-a", cdr.a.trunk.to_string()),
                ("from", cdr.from.clone()),
                ("dialled", cdr.dialled.clone()),
            ];
            details.extend(users(&cdr.billing));
            details.extend(cdr.b.as_ref().map(|b| ("trunk-b", b.trunk.to_string())));
            if let Some((entry, wait_ms)) = cdr.queue() {
                details.push(("queue", entry.queue.to_string()));
                details.push(("queue-outcome", entry.outcome.as_str().to_owned()));
                details.push(("wait-ms", wait_ms.to_string()));
            }
            let transferred = cdr.billing.transfer_of;
            details.extend(transferred.map(|call| ("transfer-of", call.to_string())));
            (cdr.call.to_string(), details)
        });
        if let Some(user) = cdr.billing.called_user.as_ref().filter(|_| cdr.answered_ms.is_none()) {
            self.publish("call.missed", || {
                let mut details = vec![
                    ("call", cdr.call.to_string()),
                    ("from", cdr.from.clone()),
                    ("dialled", cdr.dialled.clone()),
                    ("status", cdr.status.to_string()),
                    ("trunk-a", cdr.a.trunk.to_string()),
                ];
                details.extend(users(&cdr.billing));
                (user.to_string(), details)
            });
        }
    }

    /// An INVITE through the proxy has its final response.
    pub fn proxied(&self, invite: &Proxied) {
        self.publish("proxy.response", || {
            let mut details = vec![
                ("status", invite.status.to_string()),
                ("from", invite.from.to_string()),
                ("to", invite.to.to_string()),
                ("trunk-a", invite.source.to_string()),
            ];
            details.extend(invite.target.as_ref().map(|trunk| ("trunk-b", trunk.to_string())));
            details.extend(invite.route.as_ref().map(|route| ("route", route.to_string())));
            (invite.call_id.to_string(), details)
        });
    }

    /// A call was answered.
    pub fn answered(&self, cdr: &Cdr) {
        self.publish("call.answered", || {
            let to = cdr.b.as_ref().map_or("", |b| &b.trunk);
            let parties = (&*cdr.from, &*cdr.dialled);
            let invite = (&*cdr.a.call_id, cdr.started_ms);
            (cdr.call.to_string(), answered(invite, parties, (&cdr.a.trunk, to), &cdr.billing))
        });
    }

    /// Reports a call as answered if its first 2xx waits for the commit of this record.
    pub fn stored(&self, record: &Record, is_waited_for: bool) {
        match record {
            Record::Call(call) if is_waited_for && call.early.is_none() && !call.is_changing() => {
                self.committed(call);
            }
            Record::Aor(_)
            | Record::Call(_)
            | Record::CallEnded(_)
            | Record::EndOverruled(_)
            | Record::Subscription(_)
            | Record::SubscriptionEnded(_)
            | Record::Registration { .. }
            | Record::User(_) => {}
        }
    }

    fn committed(&self, call: &ReplicatedCall) {
        self.publish("call.answered", || {
            let from =
                call.a.dialog.remote.trim_start_matches(|c| c != '<').trim_matches(['<', '>']);
            let trunks = (&*call.a.trunk, &*call.b.trunk);
            let invite = (&*call.a.dialog.call_id, call.started_ms);
            (call.id.to_string(), answered(invite, (from, &call.dialled), trunks, &call.billing))
        });
    }

    /// Reports a refused request that left no CDR.
    pub fn refused(&self, refused: &RefusedRequest) {
        let kind = match &*refused.method {
            "REGISTER" => "registration.refused",
            _ => "request.refused",
        };
        self.publish(kind, || {
            let details = vec![
                ("method", refused.method.to_string()),
                ("source", refused.source.to_string()),
                ("status", refused.status.to_string()),
                ("reason", refused.why.to_string()),
            ];
            (refused.from.to_string(), details)
        });
    }

    /// Reports that a user came, went or moved, but no refreshes.
    pub fn registration(&self, changed: &Changed) {
        let kind = match changed.how {
            Change::Registered => "registration.registered",
            Change::Removed => "registration.removed",
            Change::Expired => "registration.expired",
            Change::Gone => "registration.gone",
        };
        let contacts = || vec![("contacts", changed.contacts.to_string())];
        self.publish(kind, || (changed.aor.to_string(), contacts()));
    }
}

/// The details of a call that was answered.
fn answered(
    (call_id, started_ms): (&str, u64),
    (from, dialled): (&str, &str),
    (a, b): (&str, &str),
    billing: &Billing,
) -> Vec<(&'static str, String)> {
    let mut details = vec![
        // The record of a call has its URIs as the caller sent them.
        ("from", sbc_contract::redact::uri(from).into_owned()),
        ("dialled", sbc_contract::redact::uri(dialled).into_owned()),
        ("trunk-a", a.to_owned()),
        ("trunk-b", b.to_owned()),
        ("call-id", call_id.to_owned()),
        ("started-ms", started_ms.to_string()),
    ];
    if let Some(vector) = &billing.vector {
        let values = [
            ("icid", Some(&*vector.icid)),
            ("orig-ioi", vector.orig_ioi.as_deref()),
            ("term-ioi", vector.term_ioi.as_deref()),
            ("transit-ioi", vector.transit_ioi.as_deref()),
        ];
        let known = values.into_iter().filter_map(|(key, value)| Some((key, value?.to_owned())));
        details.extend(known);
    }
    details.extend(users(billing));
    details.extend(billing.queue.as_ref().map(|entry| ("queue", entry.queue.to_string())));
    details.extend(billing.transfer_of.map(|call| ("transfer-of", call.to_string())));
    details
}

/// The details that name the registered users of a call, and the caller's request for privacy.
fn users(billing: &Billing) -> impl Iterator<Item = (&'static str, String)> {
    let users = [("user", &billing.user), ("called-user", &billing.called_user)];
    let users = users.into_iter().filter_map(|(key, user)| Some((key, user.as_ref()?.to_string())));
    users.chain(billing.is_withheld.then(|| ("withheld", "true".to_owned())))
}

impl Source for EventHub {
    fn samples(&self, out: &mut Vec<Sample>) {
        samples! { out;
            /// Events dropped because a subscriber read too slowly.
            counter "sbc_events_missed" = self.missed();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn number(event: Option<WatchItem>) -> String {
        match event {
            Some(WatchItem::Event(event)) => event.subject.clone(),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn an_answered_call_is_reported_without_the_secrets_of_its_uris() {
        let parties = ("sip:a:pw@h", "sip:b@h;pn-prid=token");
        let details = answered(("id", 0), parties, ("in", "out"), &Billing::default());
        assert_eq!((&*details[0].1, &*details[1].1), ("sip:a:xx@h", "sip:b@h;pn-prid=xxxxx"));
    }

    #[tokio::test]
    async fn without_watchers_no_event_is_built() {
        let hub = EventHub::default();
        hub.publish("ban.added", || panic!("made for nobody"));
        let mut watcher = hub.watch("").expect("a free place for a watcher");
        hub.publish("peer.up", || ("carrier".to_owned(), vec![]));
        let Some(WatchItem::Event(seen)) = watcher.next().await else { panic!("no event") };
        assert_eq!((seen.kind, seen.subject.as_str()), ("peer.up", "carrier"));
        let many: Vec<_> = (1..WATCHERS_MAX).filter_map(|_| hub.watch("")).collect();
        assert_eq!(many.len(), WATCHERS_MAX - 1);
        assert!(hub.watch("").is_none(), "bounded");
        drop(many);
        assert!(hub.watch("").is_some(), "places are given back");
    }

    #[tokio::test]
    async fn a_slow_watcher_learns_how_many_events_it_missed() {
        let hub = EventHub::default();
        let mut watcher = hub.watch("").expect("a free place for a watcher");
        for n in 0..BACKLOG + 7 {
            hub.publish("ban.added", || (n.to_string(), vec![]));
        }
        assert_eq!(watcher.next().await, Some(WatchItem::Missed(7)));
        assert_eq!(hub.missed(), 7);
    }

    #[tokio::test]
    async fn a_returning_watcher_resumes_after_its_last_event() {
        let hub = EventHub::default();
        let mut watcher = hub.watch("").expect("a free place for a watcher");
        assert!(!watcher.resumed);
        hub.publish("ban.added", || ("1".to_owned(), vec![]));
        let Some(WatchItem::Event(first)) = watcher.next().await else { panic!("no event") };
        drop(watcher);
        hub.publish("ban.added", || ("2".to_owned(), vec![]));
        let mut watcher = hub.watch(&first.id).expect("a free place for a watcher");
        assert!(watcher.resumed);
        hub.publish("ban.added", || ("3".to_owned(), vec![]));
        assert_eq!(number(watcher.next().await), "2");
        assert_eq!(number(watcher.next().await), "3");
        // A watcher cannot resume on another node, or here after too many later events.
        assert!(!EventHub::default().watch(&first.id).expect("a free place for a watcher").resumed);
        for _ in 0..KEPT_MAX {
            hub.publish("ban.added", || (String::new(), vec![]));
        }
        assert!(!hub.watch(&first.id).expect("a free place for a watcher").resumed);
    }
}
