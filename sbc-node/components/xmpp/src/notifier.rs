//! Sends the NOTIFYs for the phones that watch contacts (RFC 8048 §5.3).
//!
//! A subscription is served by the node that has had its latest SUBSCRIBE, and by the holder while that node
//! is down. CSeq follows the cluster's clock, so any node can go on without a write for each NOTIFY.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use sbc_contract::sip::{HeaderName, Method};
use sbc_runtime::timers::Timers;

use crate::availability::{Clients, PIDF, pidf};
use crate::contract::Request;
use crate::rows::{Contact, EndReason, Watcher};
use crate::shared::{STATUS_WITHIN, Shared};

const CSEQ_TICK_MS: u64 = 100;
/// The wait before each NOTIFY. It keeps CSeq behind the clock, and the NOTIFY behind the response.
const PACE: Duration = Duration::from_millis(CSEQ_TICK_MS);
/// The distance between the NOTIFYs of a change that concerns all subscriptions.
const GAP: Duration = Duration::from_millis(1);
const RETRY_AFTER: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(crate) struct Notifier {
    /// By tag, as the timers are.
    served: BTreeMap<String, Served>,
    timers: Timers<String>,
    /// The key of a contact's row, with each tag that shows it.
    by_contact: BTreeSet<(String, String)>,
}

struct Served {
    contact: String,
    seq: u32,
    /// The NOTIFY with `seq` has no response yet.
    is_waiting: bool,
    has_changed: bool,
}

impl Notifier {
    pub(crate) fn watcher_changed(&mut self, shared: &Shared, tag: &str) {
        self.review(shared, tag, shared.now + PACE, true);
    }

    pub(crate) fn contact_changed(&mut self, shared: &Shared, key: &str) {
        let from = self.by_contact.range((key.to_owned(), String::new())..);
        let tags = from.take_while(|(contact, _)| contact == key).map(|(_, tag)| tag.clone());
        for tag in Vec::from_iter(tags) {
            self.touch(&tag, shared.now + PACE);
        }
    }

    /// Decides again which subscriptions this node serves. `has_changed` notifies all of them.
    pub(crate) fn review_all(&mut self, shared: &Shared, has_changed: bool) {
        let mut at = shared.now + PACE;
        for tag in shared.watchers.keys_from("") {
            self.review(shared, tag, at, has_changed);
            at += GAP;
        }
    }

    pub(crate) fn take_response(&mut self, shared: &mut Shared, tag: &str, seq: u32, status: u16) {
        let served = self.served.get_mut(tag).filter(|it| it.is_waiting && it.seq == seq);
        let Some(served) = served else { return };
        served.is_waiting = false;
        let has_changed = served.has_changed;
        self.timers.cancel(tag);
        match status {
            // The core answers so for every subscription that its phone has given up.
            481 => self.end(shared, tag),
            408 | 500..600 => self.touch(tag, shared.now + RETRY_AFTER),
            _ if has_changed => self.touch(tag, shared.now + PACE),
            _ => {
                let until_ms = shared.watchers.get(tag).map_or(0, |it| it.until_ms);
                self.timers.set(tag, shared.now + rest(shared, until_ms));
            }
        }
    }

    pub(crate) fn work(&mut self, shared: &mut Shared) {
        while let Some(tag) = self.timers.pop_due(shared.now) {
            match shared.watchers.get(&tag) {
                _ if !shared.membership.has_lease => {
                    self.timers.set(&tag, shared.now + RETRY_AFTER)
                }
                // Its SUBSCRIBE has no response yet.
                _ if shared.is_open(&shared.watchers.name(&tag)) => {
                    self.timers.set(&tag, shared.now + PACE);
                }
                Some(watcher) => self.notify(shared, &tag, watcher),
                None => self.forget(&tag),
            }
        }
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.timers.deadline()
    }

    fn review(&mut self, shared: &Shared, tag: &str, at: Instant, has_changed: bool) {
        let is_successor = shared.holder() == Some(shared.node);
        let is_own = |it: &Watcher| {
            it.node == shared.node
                || (is_successor && !shared.membership.live_nodes.contains(&it.node))
        };
        let Some(watcher) = shared.watchers.get(tag).filter(is_own) else {
            return self.forget(tag);
        };
        if !self.served.contains_key(tag) {
            let contact = watcher.pair.key();
            self.by_contact.insert((contact.clone(), tag.to_owned()));
            let served = Served { contact, seq: 0, is_waiting: false, has_changed: true };
            self.served.insert(tag.to_owned(), served);
        } else if !has_changed {
            return;
        }
        self.touch(tag, at);
    }

    /// Lets a NOTIFY follow by this time, or after the open one.
    fn touch(&mut self, tag: &str, at: Instant) {
        let Some(served) = self.served.get_mut(tag) else { return };
        served.has_changed = true;
        if !served.is_waiting {
            self.timers.set_by(tag, at);
        }
    }

    fn notify(&mut self, shared: &mut Shared, tag: &str, watcher: Watcher) {
        let Some(served) = self.served.get_mut(tag) else { return };
        let contact = shared.contacts.get(&served.contact);
        let left = rest(shared, watcher.until_ms);
        if watcher.is_poll && contact.is_none() && !left.is_zero() {
            return self.timers.set(tag, shared.now + left);
        }
        let is_over = left.as_secs() == 0 || watcher.is_poll;
        let state = subscription_state(contact.as_ref(), is_over, left);
        let is_last = state.starts_with("terminated");
        let body = match contact {
            // Without a server, the last state would stay on the phone for any time.
            Some(Contact::Approved(_)) if shared.is_down => Some(Clients::new()),
            Some(Contact::Approved(clients)) => Some(clients),
            Some(Contact::Refused(_)) | None => None,
        };
        let ticks = shared.now_ms.saturating_sub(watcher.began_ms) / CSEQ_TICK_MS;
        served.seq = u32::try_from(ticks).unwrap_or(0).max(served.seq + 1);
        served.is_waiting = true;
        served.has_changed = false;
        shared.request(Request {
            method: Method::Notify,
            from: watcher.local,
            to: watcher.remote,
            tag: tag.to_owned(),
            seq: served.seq,
            dialog: Some(watcher.dialog),
            headers: vec![
                (HeaderName::Event, watcher.event),
                (HeaderName::SubscriptionState, state),
            ],
            body: body.map(|clients| (PIDF, pidf(&watcher.entity, &clients))),
        });
        if is_last {
            return self.end(shared, tag);
        }
        self.timers.set(tag, shared.now + STATUS_WITHIN);
    }

    fn end(&mut self, shared: &mut Shared, tag: &str) {
        shared.write(shared.watchers.delete(tag));
        self.forget(tag);
    }

    fn forget(&mut self, tag: &str) {
        if let Some(Served { contact, .. }) = self.served.remove(tag) {
            self.by_contact.remove(&(contact, tag.to_owned()));
        }
        self.timers.cancel(tag);
    }
}

fn rest(shared: &Shared, until_ms: u64) -> Duration {
    Duration::from_millis(until_ms.saturating_sub(shared.now_ms))
}

fn subscription_state(contact: Option<&Contact>, is_over: bool, left: Duration) -> String {
    let reason = match contact {
        Some(Contact::Refused(EndReason::Rejected)) => "rejected",
        Some(Contact::Refused(EndReason::NoResource)) => "noresource",
        Some(Contact::Refused(EndReason::Probation)) => "probation;retry-after=300",
        _ if is_over => "timeout",
        Some(Contact::Approved(_)) => return format!("active;expires={}", left.as_secs()),
        None => return format!("pending;expires={}", left.as_secs()),
    };
    format!("terminated;reason={reason}")
}
