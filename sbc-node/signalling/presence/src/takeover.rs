//! Subscriptions in a cluster: their replicated rows, the copies on other nodes, and the move to
//! another node.
//!
//! A row lasts for several lifetimes of its subscription, so a refresh that changes nothing needs no
//! write. The end of a subscription is always written.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::delivery::FIRST_NOTIFY_DELAY;
use super::watchers::{EndReason, Reachability, Watcher};
use super::{HeldWatcher, Presence, Value};

/// The lifetimes of a subscription for which its row lasts.
const STORED_LIFETIMES: u64 = 8;
/// A row and its copies last this much longer, so that a node that takes the subscription over can
/// still send the final NOTIFY.
const LINGER: Duration = Duration::from_secs(60);
/// The first NOTIFY after the death of a node waits for this long, so that BLF does not flicker
/// while its calls move.
const SETTLE: Duration = Duration::from_secs(1);
/// A shard announces the subscriptions of a dead node one in this time. Each costs a NOTIFY and a write.
const ORPHAN_GAP: Duration = Duration::from_micros(500);
/// The jump of CSeq and version when a subscription moves to another node: beyond everything that
/// the former node may have sent without writing it.
const STEP: u32 = 100_000;
/// A subscription whose CSeq has jumped this far begins again: CSeq stays below 2^31 (RFC 3261 §8.1.1.5).
const CSEQ_MAX: u32 = 1 << 30;

impl Watcher {
    /// Whether this node keeps serving the subscription although another node's `row` has arrived. A takeover
    /// adds [`STEP`] to the version, so a large lead shows that ours came after that row. If we have neither
    /// written the row nor found the phone since, we keep it only as the successor (`is_successor`).
    fn outranks(&self, row: &HeldWatcher, is_successor: bool) -> bool {
        let has_taken_over = self.here && self.version.saturating_sub(row.version) > STEP / 2;
        let has_phone = self.stored_until_ms > 0 || self.reachability == Reachability::Moved;
        has_taken_over && (is_successor || has_phone)
    }
}

impl Presence {
    /// Replicates a subscription, unless another node could continue it from the present row.
    pub(super) fn store_watcher(&mut self, now: Instant, index: u32) {
        let now_ms = self.unix_ms(now);
        let Some(watcher) = self.watchers.get_mut(index) else { return };
        let is_stored = watcher.stored_until_ms >= watcher.until_ms
            && watcher.version.saturating_sub(watcher.stored_version) < STEP / 2;
        if is_stored || !self.policy.replicated || !watcher.here || watcher.ends.is_some() {
            return;
        }
        let ahead_ms = STORED_LIFETIMES * u64::from(watcher.lifetime_s) * 1_000;
        watcher.stored_until_ms = watcher.until_ms.max(now_ms + ahead_ms);
        watcher.stored_version = watcher.version;
        let held = HeldWatcher {
            package: watcher.package,
            subscriber: watcher.dialog.user(),
            password: watcher.password,
            event: watcher.dialog.event().into(),
            seized_index: watcher.seized_index,
            dialog: watcher.dialog.unpack(),
            route: watcher.route,
            version: watcher.version,
            lifetime_s: watcher.lifetime_s,
            until_ms: watcher.stored_until_ms,
        };
        let aor = watcher.aor.clone();
        let tag = held.dialog.local_tag.clone();
        let ttl = Duration::from_millis(held.until_ms - now_ms) + LINGER;
        self.store(&aor, Value::Watcher { tag, held: Some(Box::new(held)) }, Some(ttl));
    }

    /// Takes a subscription back if this node has written its last row. When two nodes take it over at once,
    /// each gives way to the other's row, and neither would serve it.
    pub(super) fn watcher_stored(&mut self, now: Instant, aor: &str, held: &HeldWatcher) {
        let Some(index) = self.watchers.with_tag(&held.dialog.local_tag) else { return };
        // A node that has taken over after our write ignores our row, and keeps serving (`outranks`).
        let is_served = |copy: &Watcher| copy.version.saturating_sub(held.version) > STEP / 2;
        if self.watchers.get(index).is_none_or(|watcher| watcher.here || is_served(watcher)) {
            return;
        }
        self.forget(index);
        let aor = self.name_of(aor);
        let Some(index) = self.insert(&aor, held, false) else { return };
        // With a whole step the row would be written again, and the two nodes might take turns for ever.
        self.serve(now, index, STEP / 4);
        if let Some(watcher) = self.watchers.get_mut(index) {
            watcher.stored_until_ms = held.until_ms;
        }
        self.pause(index, now + FIRST_NOTIFY_DELAY);
    }

    /// The row of a subscription was not written. Its next refresh or NOTIFY repeats the write.
    pub(super) fn watcher_unstored(&mut self, tag: &str) {
        if let Some(index) = self.watchers.with_tag(tag)
            && let Some(watcher) = self.watchers.get_mut(index)
        {
            watcher.stored_until_ms = 0;
        }
    }

    /// Takes over a subscription: from now on, this node sends its NOTIFYs. The first of them also
    /// writes the row.
    pub(super) fn take_over(&mut self, now: Instant, index: u32) {
        self.serve(now, index, STEP);
    }

    /// Makes the copy of a subscription ours, with a jump of its CSeq and version.
    fn serve(&mut self, now: Instant, index: u32, step: u32) {
        let now_ms = self.unix_ms(now);
        let is_revoked = self.watchers.get(index).is_some_and(|watcher| self.is_revoked(watcher));
        self.suspended.remove(&index);
        self.bind_to_current_password(index);
        let Some(watcher) = self.watchers.get_mut(index) else { return };
        watcher.here = true;
        watcher.notified = None;
        watcher.stored_until_ms = 0;
        watcher.version = watcher.version.saturating_add(step);
        watcher.dialog.local_seq = watcher.dialog.local_seq.saturating_add(step);
        if is_revoked {
            watcher.ends = Some(EndReason::Rejected);
        } else if watcher.dialog.local_seq > CSEQ_MAX {
            watcher.ends = Some(EndReason::Deactivated);
        }
        // The row does not tell the time of the last refresh, so the subscription gets a whole lifetime.
        let until_ms = match watcher.lifetime_s {
            0 => watcher.until_ms,
            seconds => watcher.until_ms.min(now_ms + u64::from(seconds) * 1_000),
        };
        let aor = watcher.aor.clone();
        let package = watcher.package;
        self.stats.subscriptions += 1;
        self.stats.subscriptions_adopted += 1;
        self.expire_at(index, self.instant(until_ms));
        self.share_calls(&aor);
        self.begin_list(now, &aor, package);
    }

    /// Another node has written or deleted a subscription. `orphan`: that node is gone, and this
    /// one is its successor.
    pub(super) fn watcher_written(
        &mut self,
        now: Instant,
        aor: &str,
        tag: &Arc<str>,
        held: Option<Box<HeldWatcher>>,
        orphan: bool,
    ) {
        if let Some(index) = self.watchers.with_tag(tag) {
            let known = self.watchers.get(index).zip(held.as_deref());
            if known.is_some_and(|(watcher, held)| watcher.outranks(held, orphan)) {
                // This node has taken over already, and its own row has yet to replace this one.
                return;
            }
            // The subscription has ended, has gone to another node, or that node has changed it.
            self.forget(index);
        }
        let Some(held) = held else { return };
        if self.watchers.len() >= self.policy.subscriptions_max {
            return;
        }
        let aor = self.name_of(aor);
        let Some(index) = self.insert(&aor, &held, false) else { return };
        // A subscription without a connection can be served from here at once. If its password is unknown here,
        // it is suspended instead.
        let inherits = orphan && held.route.flow.conn.is_none();
        if inherits && !self.watchers.get(index).is_some_and(|watcher| self.is_revoked(watcher)) {
            return self.inherit(now, index);
        }
        self.expire_at(index, self.instant(held.until_ms) + LINGER);
        self.share_calls(&aor);
        if inherits {
            self.suspended.insert(index);
        } else if orphan {
            // The connection has ended with its node. The node at which the phone registers takes over.
            if let Some(watcher) = self.watchers.get_mut(index) {
                watcher.reachability = Reachability::Lost;
            }
            self.seek(index);
        }
    }

    /// Takes over a subscription of a node that is gone, and queues its NOTIFY behind those of the others.
    pub(super) fn inherit(&mut self, now: Instant, index: u32) {
        self.take_over(now, index);
        self.next_orphan = (self.next_orphan + ORPHAN_GAP).max(now + SETTLE);
        self.pause(index, self.next_orphan);
        if let Some(watcher) = self.watchers.get_mut(index) {
            watcher.is_queued = self.next_orphan > now + 2 * SETTLE;
        }
    }

    /// Moves an inherited subscription whose state has changed to a second queue, which is usually empty.
    /// It is paced too: after a restart, the states of all users arrive as changes.
    pub(super) fn leave_queue(&mut self, now: Instant, index: u32) {
        self.next_changed_orphan = (self.next_changed_orphan + ORPHAN_GAP).max(now + SETTLE);
        self.pause(index, self.next_changed_orphan);
    }

    /// Removes a subscription on this node only.
    fn forget(&mut self, index: u32) {
        if let Some(watcher) = self.watchers.get_mut(index) {
            self.stats.subscriptions -= u64::from(std::mem::take(&mut watcher.here));
        }
        self.remove(index);
    }
}
