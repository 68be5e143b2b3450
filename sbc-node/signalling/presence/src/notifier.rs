//! The NOTIFYs of subscriptions (RFC 6665 §4.2.2).
//!
//! One NOTIFY of a subscription is under way at a time. Changes in the meantime go into the next
//! one, so a phone that is slow gets fewer and the latest.

use std::time::{Duration, Instant};

use bytes::Bytes;

use super::composed::{Composed, Withheld};
use super::delivery::{NotifyResult, RETRIES_MAX, retry_delay};
use super::resource::Subject;
use super::view::View;
use super::watchers::{EndReason, Reachability, Underway, Watcher};
use super::{Alarm, Due, Presence, WatcherRoute};
use crate::dialog::Dialog;

/// A NOTIFY that could not be sent is tried again after this time.
const RETRY: Duration = Duration::from_secs(10);
/// The largest body that leaves room for the headers in a datagram.
const DATAGRAM_BODY_MAX: usize = 60_000;

/// Identifies a NOTIFY. Its result is ignored if the subscription has ended or moved since.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WatcherKey {
    pub index: u32,
    pub number: u32,
}

/// A NOTIFY to send.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Notify {
    /// The dialog, with the CSeq of this request as `local_seq`.
    pub dialog: Dialog,
    pub route: WatcherRoute,
    pub event: Box<str>,
    /// Value of Subscription-State.
    pub state: String,
    pub call_info: Option<String>,
    pub content_type: Box<str>,
    /// Empty if the NOTIFY has no document.
    pub body: Bytes,
}

impl Presence {
    /// Notes that the watched state has changed. The watcher gets a NOTIFY as soon as pacing
    /// allows.
    pub(super) fn touch(&mut self, now: Instant, index: u32) {
        let now_ms = self.unix_ms(now);
        let Some(watcher) = self.watchers.get(index).filter(|w| w.here) else { return };
        if watcher.is_queued {
            return self.leave_queue(now, index);
        }
        if watcher.pause.is_some() {
            return;
        }
        let next_ms = match watcher.package.properties().pace_ms {
            pace_ms if pace_ms > 0 && watcher.sent_ms > 0 => watcher.sent_ms + pace_ms,
            _ => now_ms,
        };
        if next_ms > now_ms {
            self.pause(index, self.instant(next_ms));
        } else {
            self.notify(now, index);
        }
    }

    /// Sends the next NOTIFY at this time.
    pub(super) fn pause(&mut self, index: u32, at: Instant) {
        let Some(watcher) = self.watchers.get_mut(index) else { return };
        watcher.is_queued = false;
        if let Some(before) = watcher.pause.replace(self.wheel.insert(at, Alarm::Notify(index))) {
            self.wheel.cancel(before);
        }
    }

    pub(super) fn pause_is_over(&mut self, now: Instant, index: u32) {
        let Some(watcher) = self.watchers.get_mut(index) else { return };
        watcher.pause = None;
        watcher.is_queued = false;
        self.notify(now, index);
    }

    /// Sends a NOTIFY if the watcher has not seen the present state.
    fn notify(&mut self, now: Instant, index: u32) {
        let Some(watcher) = self.watchers.get_mut(index) else { return };
        // Only one NOTIFY is outstanding at a time. The change follows after its response.
        if let Some(underway) = &mut watcher.underway {
            underway.has_changed = true;
            return;
        }
        if watcher.reachability == Reachability::Lost {
            return;
        }
        let composed = self.watchers.get(index).and_then(|watcher| self.compose(now, watcher));
        let Some(mut composed) = composed else { return };
        let now_ms = self.unix_ms(now);
        let Some(watcher) = self.watchers.get_mut(index) else { return };
        if composed.body.len() > DATAGRAM_BODY_MAX && !watcher.route.flow.transport.is_reliable() {
            let aor = &*watcher.aor;
            let bytes = composed.body.len();
            tracing::warn!(aor, bytes, "a NOTIFY is too large for UDP: its subscription ends");
            watcher.ends.get_or_insert(EndReason::TooLarge);
            composed.body = Bytes::new();
        }
        if composed.withheld == Some(Withheld::Rejected) {
            watcher.ends = Some(EndReason::Rejected);
        }
        if watcher.ends == Some(EndReason::Rejected) {
            // The subscriber is no longer entitled to the current state.
            composed.body = Bytes::new();
            composed.content_type = Box::default();
            composed.call_info = None;
        }
        let watcher_status = if composed.withheld.is_some() { "pending" } else { "active" };
        let state = match watcher.ends {
            Some(reason) => reason.state().to_owned(),
            None => {
                format!(
                    "{watcher_status};expires={}",
                    watcher.until_ms.saturating_sub(now_ms) / 1_000
                )
            }
        };
        self.last = self.last.wrapping_add(1);
        let is_last = watcher.ends.is_some();
        watcher.underway = Some(Underway {
            number: self.last,
            has_changed: false,
            has_more: composed.has_more,
            is_last,
        });
        watcher.notified = Some(composed.notified);
        watcher.version = watcher.version.saturating_add(1);
        watcher.dialog.local_seq = watcher.dialog.local_seq.saturating_add(1);
        watcher.sent_ms = now_ms;
        let notify = Notify {
            dialog: watcher.dialog.unpack(),
            route: watcher.route,
            event: watcher.dialog.event().into(),
            state,
            call_info: composed.call_info,
            content_type: composed.content_type,
            body: composed.body,
        };
        self.stats.notifies += 1;
        self.due.push_back(Due::Notify(WatcherKey { index, number: self.last }, Box::new(notify)));
        self.store_watcher(now, index);
    }

    /// The document for a watcher; `None` if it has the present state.
    fn compose(&self, now: Instant, watcher: &Watcher) -> Option<Composed> {
        let resource = self.resources.get(&*watcher.aor)?;
        let notified = watcher.known_state();
        if resource.is_list() || self.personal_list(&watcher.aor).is_some() {
            return resource.list(self, watcher, notified);
        }
        let view = View::of_subscription(&watcher.aor, watcher.dialog.local(), &self.outside);
        let subject =
            Subject { resource, view, version: watcher.version, now, watcher: Some(watcher) };
        let composed = (watcher.package.properties().write)(self, &subject);
        let composed = self.apply_rules(watcher, &subject.view.name, composed);
        (notified != Some(&composed.notified)).then_some(composed)
    }

    /// Handles the result of a NOTIFY.
    pub fn notified(&mut self, now: Instant, key: WatcherKey, outcome: NotifyResult) {
        let index = key.index;
        let Some(watcher) = self.watchers.get_mut(index) else { return };
        let Some(underway) = watcher.underway.take_if(|u| u.number == key.number) else { return };
        if underway.is_last {
            return self.remove(index);
        }
        // Only an accepted NOTIFY counts for pacing. Below, `notified = None` makes the next NOTIFY carry the
        // full state.
        if !matches!(outcome, NotifyResult::Answered(..300)) {
            watcher.sent_ms = 0;
        }
        match outcome {
            // These statuses say that the phone does not know the subscription (RFC 6665 §4.2.2).
            NotifyResult::Answered(404 | 405 | 410 | 416 | 480..=485 | 489 | 501 | 604) => {
                self.stats.subscriptions_lost += 1;
                self.remove(index);
            }
            NotifyResult::Answered(..300) => {
                watcher.reachability = Reachability::Answering;
                // A retry begins with the first part again, so only the last part ends the count.
                if !underway.has_more {
                    watcher.retries = 0;
                }
                if underway.has_changed || underway.has_more {
                    self.touch(now, index);
                }
            }
            NotifyResult::Answered(_) => {
                watcher.reachability = Reachability::Answering;
                watcher.notified = None;
                // The phone still lacks the parts after the one that it has refused.
                let begins_again = underway.has_more && watcher.retries < RETRIES_MAX;
                watcher.retries = if begins_again { watcher.retries + 1 } else { 0 };
                if begins_again || underway.has_changed {
                    self.pause(index, now + RETRY);
                }
            }
            NotifyResult::Busy(retry_after) => {
                watcher.reachability = Reachability::Answering;
                watcher.notified = None;
                self.retry(now, index, retry_after, underway.has_changed);
            }
            // The phone has answered before, and the next document may fit into a datagram.
            NotifyResult::FragmentsLost
                if watcher.reachability == Reachability::Answering
                    && watcher.retries < RETRIES_MAX =>
            {
                watcher.retries += 1;
                watcher.notified = None;
                if underway.has_changed || underway.has_more {
                    self.touch(now, index);
                }
            }
            NotifyResult::Unsent if watcher.route.flow.conn.is_none() => {
                watcher.notified = None;
                self.pause(index, now + RETRY);
            }
            NotifyResult::Silent | NotifyResult::FragmentsLost | NotifyResult::Unsent => {
                self.route_failed(index);
            }
        }
    }

    /// Sends the present state again after a 500 or 503. A change of the state does not wait for that.
    fn retry(
        &mut self,
        now: Instant,
        index: u32,
        retry_after: Option<Duration>,
        has_changed: bool,
    ) {
        let Some(watcher) = self.watchers.get_mut(index) else { return };
        let Some(delay) = retry_delay(watcher.retries, retry_after) else {
            // The next change or refresh gets its own retries.
            watcher.retries = 0;
            if has_changed {
                self.pause(index, now + RETRY);
            }
            return;
        };
        watcher.retries += 1;
        if watcher.pause.is_some() {
            return;
        }
        self.pause(index, now + delay);
        if let Some(watcher) = self.watchers.get_mut(index) {
            watcher.is_queued = true;
        }
        if has_changed {
            self.touch(now, index);
        }
    }
}
