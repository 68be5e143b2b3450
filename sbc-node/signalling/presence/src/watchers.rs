//! The table of a shard's subscriptions, found by our tag and by the user that has subscribed.

use std::collections::BTreeSet;
use std::sync::Arc;

use slab::Slab;

use super::composed::{NotifiedState, fingerprint};
use super::packed_dialog::PackedDialog;
use super::{Package, WatcherRoute};
use crate::registrar::PasswordId;
use crate::timer::TimerKey;

/// Subscriptions for which address space is reserved at the start, because the shard waits while a
/// table grows.
pub(super) const RESERVED_MAX: usize = 1 << 20;

/// One subscription. Times are Unix milliseconds.
#[derive(Debug)]
pub(super) struct Watcher {
    pub(super) aor: Arc<str>,
    pub(super) package: Package,
    /// See [`HeldWatcher::seized_index`](super::HeldWatcher::seized_index).
    pub(super) seized_index: u8,
    pub(super) dialog: PackedDialog,
    /// The password of the subscriber. A change of it ends the subscription.
    pub(super) password: Option<PasswordId>,
    pub(super) route: WatcherRoute,
    pub(super) reachability: Reachability,
    pub(super) until_ms: u64,
    /// The seconds granted by the last SUBSCRIBE.
    pub(super) lifetime_s: u32,
    /// Version of the next document.
    pub(super) version: u32,
    /// This node sends the NOTIFYs. Otherwise this is the copy of a subscription of another node.
    pub(super) here: bool,
    /// The expiry of the replicated row; 0 if the row is missing or outdated.
    pub(super) stored_until_ms: u64,
    /// The version in the replicated row.
    pub(super) stored_version: u32,
    /// The state that the watcher was notified of; `None` if it needs the whole document.
    pub(super) notified: Option<NotifiedState>,
    /// The time at which the last NOTIFY left; 0 before the first, and after one that was not accepted.
    pub(super) sent_ms: u64,
    /// The NOTIFY that waits for its answer.
    pub(super) underway: Option<Underway>,
    /// The next NOTIFY ends the subscription.
    pub(super) ends: Option<EndReason>,
    pub(super) expiry: Option<TimerKey>,
    /// The next NOTIFY waits for this timer.
    pub(super) pause: Option<TimerKey>,
    /// The pause only spreads routine NOTIFYs or delays a retry, so a change of the state cuts it short.
    pub(super) is_queued: bool,
    /// The NOTIFYs that were refused or lost in fragments since the watcher last accepted the whole state.
    pub(super) retries: u8,
}

impl Watcher {
    /// The state that the next document may build on. The last NOTIFY has the whole state.
    pub(super) fn known_state(&self) -> Option<&NotifiedState> {
        if self.ends.is_some() { None } else { self.notified.as_ref() }
    }
}

/// A NOTIFY that waits for its answer.
#[derive(Clone, Copy, Debug)]
pub(super) struct Underway {
    /// See [`WatcherKey`](super::WatcherKey).
    pub(super) number: u32,
    /// The state has changed since it was written.
    pub(super) has_changed: bool,
    /// It contains only a part of the state, and further parts follow.
    pub(super) has_more: bool,
    /// It ends the subscription.
    pub(super) is_last: bool,
}

/// The knowledge about the route to a watcher.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reachability {
    /// The watcher has never answered a NOTIFY.
    Untried,
    Answering,
    /// The route is that of a registration, and no NOTIFY has been answered on it yet.
    Moved,
    /// The route has failed. NOTIFYs wait until the phone registers or refreshes.
    Lost,
}

/// The reason why a subscription ends (RFC 6665 §4.1.3).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum EndReason {
    Timeout,
    /// The subscriber has lost its login, or the watched user has blocked it.
    Rejected,
    /// The watched user or list was removed.
    NoResource,
    /// The phone should subscribe again at once.
    Deactivated,
    /// The document does not fit into a datagram.
    TooLarge,
}

impl EndReason {
    /// The value of Subscription-State.
    pub(super) fn state(self) -> &'static str {
        match self {
            EndReason::Timeout => "terminated;reason=timeout",
            EndReason::Rejected => "terminated;reason=rejected",
            EndReason::NoResource => "terminated;reason=noresource",
            EndReason::Deactivated => "terminated;reason=deactivated",
            EndReason::TooLarge => "terminated;reason=probation;retry-after=600",
        }
    }
}

/// Slots by the hash of a text. A tree grows without a pause, and many equal texts do not slow it.
#[derive(Default)]
struct Index(BTreeSet<(u32, u32)>);

impl Index {
    fn hash(text: &str) -> u32 {
        u32::try_from(fingerprint(text) >> 32).unwrap_or(0)
    }

    fn insert(&mut self, text: &str, index: u32) {
        self.0.insert((Self::hash(text), index));
    }

    fn remove(&mut self, text: &str, index: u32) {
        self.0.remove(&(Self::hash(text), index));
    }

    /// The slots with this text, and with others of the same hash.
    fn candidates(&self, text: &str) -> impl Iterator<Item = u32> + use<'_> {
        let hash = Self::hash(text);
        self.0.range((hash, 0)..=(hash, u32::MAX)).map(|(_, index)| *index)
    }
}

/// The subscriptions to the users of one shard, those of other nodes included.
pub(super) struct Watchers {
    slots: Slab<Watcher>,
    by_tag: Index,
    by_subscriber: Index,
}

impl Watchers {
    pub(super) fn new(max: usize) -> Watchers {
        Watchers {
            slots: Slab::with_capacity(max.min(RESERVED_MAX)),
            by_tag: Index::default(),
            by_subscriber: Index::default(),
        }
    }

    pub(super) fn len(&self) -> usize {
        self.slots.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    pub(super) fn get(&self, index: u32) -> Option<&Watcher> {
        self.slots.get(index as usize)
    }

    pub(super) fn get_mut(&mut self, index: u32) -> Option<&mut Watcher> {
        self.slots.get_mut(index as usize)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (u32, &Watcher)> {
        self.slots.iter().filter_map(|(index, watcher)| Some((u32::try_from(index).ok()?, watcher)))
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Watcher> {
        self.slots.iter_mut().map(|(_, watcher)| watcher)
    }

    pub(super) fn with_tag(&self, tag: &str) -> Option<u32> {
        let has_tag = |index: &u32| self.get(*index).is_some_and(|w| w.dialog.local_tag() == tag);
        self.by_tag.candidates(tag).find(has_tag)
    }

    pub(super) fn of_subscriber(&self, aor: &str) -> Vec<u32> {
        let is_of = |at: &u32| self.get(*at).is_some_and(|w| w.dialog.subscriber() == Some(aor));
        self.by_subscriber.candidates(aor).filter(is_of).collect()
    }

    pub(super) fn insert(&mut self, watcher: Watcher) -> u32 {
        let index = u32::try_from(self.slots.vacant_key()).unwrap_or(u32::MAX);
        self.by_tag.insert(watcher.dialog.local_tag(), index);
        if let Some(subscriber) = watcher.dialog.subscriber() {
            self.by_subscriber.insert(subscriber, index);
        }
        self.slots.insert(watcher);
        index
    }

    pub(super) fn remove(&mut self, index: u32) -> Option<Watcher> {
        let watcher = self.slots.try_remove(index as usize)?;
        self.by_tag.remove(watcher.dialog.local_tag(), index);
        if let Some(subscriber) = watcher.dialog.subscriber() {
            self.by_subscriber.remove(subscriber, index);
        }
        Some(watcher)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_subscription_stays_small() {
        assert!(size_of::<Watcher>() <= 272, "{}", size_of::<Watcher>());
    }
}
