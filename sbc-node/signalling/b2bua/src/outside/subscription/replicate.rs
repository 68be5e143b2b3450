//! Subscriptions in the replicated state.
//!
//! A row is written when a subscription is accepted, when a peer moves, and when a renewal outlives
//! the row. Requests alone cause no write: a node that has only the row advances CSeq by the time
//! elapsed. For the same reason an idle subscription needs no memory besides its row: most phones
//! watch dozens of extensions that seldom change. Nodes do not scan for each other's subscriptions.
//! A node that gets a request in an unknown dialog finds the row by our tag, and takes over both
//! dialogs.

use super::{LIFETIME_MAX_S, LINGER, REST, revocation};
use crate::call::CallKey;
use crate::call_id::CallId;
use crate::contract::{Record, ReplicatedSubscription};
use crate::env::{Cx, Subscriptions};
use crate::ids::ShardHint;
use crate::invite_dialog::InviteDialog;
use crate::media::Side;
use crate::restore::{leg_record, restored_leg};

/// If the number of requests sent is unknown, CSeq is advanced by one for each such interval.
const CSEQ_TICK_MS: u64 = 100;
/// The minimum increase of CSeq, which allows for clocks that differ.
const CSEQ_STEP: u32 = 100;

impl Subscriptions {
    /// Writes a subscription that was accepted or renewed for `seconds`. The row lasts twice that
    /// long, so that every second renewal needs no write.
    pub(super) fn keep(&mut self, cx: &mut Cx<'_>, index: u32, seconds: u32) {
        let replicates = cx.env.config.node.is_some() && cx.env.config.calls.commit_wait.is_some();
        let now_ms = cx.unix_ms();
        let linger_ms = u64::try_from(LINGER.as_millis()).unwrap_or(0);
        let life_ms = u64::from(seconds.min(LIFETIME_MAX_S)) * 1_000;
        let Some(subscription) = self.get(index) else { return };
        let lasts = subscription.row_until_ms >= now_ms + life_ms + linger_ms;
        // A REFER is over within minutes.
        if !replicates || seconds == 0 || subscription.refer.is_some() || subscription.over {
            return;
        }
        if lasts && !subscription.moved {
            return;
        }
        let until_ms = subscription.row_until_ms.max(now_ms + 2 * life_ms + linger_ms);
        subscription.row_until_ms = until_ms;
        subscription.moved = false;
        self.write(cx, index);
        self.wait(cx, index);
    }

    /// Evicts an idle subscription from memory. The next request restores it from its row.
    pub(super) fn rest(&mut self, cx: &mut Cx<'_>, index: u32) {
        let waits = self.seeking.iter().any(|seeking| seeking.key.index == index);
        let Some(subscription) = self.slots.get(index as usize) else { return };
        let tag = subscription.b.as_ref().map(|b| &b.dialog.local_tag);
        // Forks share a tag with the first one, so it does not identify them.
        let alone = subscription.forks.is_empty()
            && tag.and_then(|tag| self.tags.get(tag)) == Some(&(index, Side::B));
        let silent = subscription.exchanges.is_empty() && cx.now >= subscription.used + REST;
        if subscription.row_until_ms == 0 || subscription.moved || waits || !alone || !silent {
            return self.wait(cx, index);
        }
        if let Some(subscription) = self.get(index) {
            // The row stays.
            subscription.row_until_ms = 0;
        }
        self.remove(cx, index);
    }

    /// A row was not written. The subscription stays in memory, and its next renewal is written.
    pub fn unstored(&mut self, tag: &str) {
        if let Some(&(index, _)) = self.tags.get(tag)
            && let Some(subscription) = self.get(index)
        {
            subscription.row_until_ms = 0;
        }
    }

    /// Writes a subscription again if one of its peers has moved.
    pub(super) fn keep_moved(&mut self, cx: &mut Cx<'_>, index: u32) {
        if self.get(index).is_some_and(|s| s.row_until_ms > 0 && std::mem::take(&mut s.moved)) {
            self.write(cx, index);
        }
    }

    fn write(&mut self, cx: &mut Cx<'_>, index: u32) {
        let Some(subscription) = self.slots.get(index as usize) else { return };
        let Some(b) = &subscription.b else { return };
        let record = ReplicatedSubscription {
            shard_hash: subscription.hint.0,
            a: leg_record(cx, &subscription.a),
            b: leg_record(cx, b),
            password: subscription.password,
            written_ms: cx.unix_ms(),
            until_ms: subscription.row_until_ms,
        };
        let key = CallKey { index, id: CallId(u64::from(subscription.number)) };
        cx.store(key, Record::Subscription(Box::new(record)), None);
    }

    /// Deletes the row of a subscription that its peers have ended. The row of an expired
    /// subscription is left to expire, because another node may have renewed it.
    pub(super) fn delete_row(cx: &mut Cx<'_>, key: CallKey, tag: &str) {
        if let Some(name) = ReplicatedSubscription::name_of(tag) {
            cx.store(key, Record::SubscriptionEnded(name.into()), None);
        }
    }

    /// Carries on a subscription of another node, or of this one before its restart.
    pub fn adopt(&mut self, cx: &mut Cx<'_>, record: &ReplicatedSubscription) {
        let now_ms = cx.unix_ms();
        if self.tags.contains_key(&*record.a.dialog.local_tag) || record.until_ms <= now_ms {
            return;
        }
        if self.slots.len() >= cx.env.config.calls.max_subscriptions {
            cx.env.stats.subscriptions_refused += 1;
            return;
        }
        let legs = (restored_leg(cx, &record.a), restored_leg(cx, &record.b));
        let (Some(mut a), Some(mut b)) = legs else {
            // An interface is not configured here.
            cx.env.stats.adopt_failed += 1;
            return;
        };
        // The row is left to expire, because this node may not have the latest users yet.
        if revocation::is_revoked(cx, &a, record.password) {
            return;
        }
        let password = record.password.or_else(|| revocation::current_password(cx, &a));
        // The row does not count the requests sent since it was written, so our CSeq jumps by its age.
        let ticks = now_ms.saturating_sub(record.written_ms) / CSEQ_TICK_MS;
        let step = u32::try_from(ticks).unwrap_or(u32::MAX).saturating_add(CSEQ_STEP);
        a.dialog = InviteDialog::restored(&record.a.dialog, step, None, cx.now);
        b.dialog = InviteDialog::restored(&record.b.dialog, step, None, cx.now);
        let a_tag = a.dialog.local_tag.clone();
        let b_tag = b.dialog.local_tag.clone();
        let key = self.insert(cx, ShardHint(record.shard_hash), a, password, None);
        let Some(subscription) = self.get(key.index) else { return };
        subscription.b = Some(b);
        subscription.row_until_ms = record.until_ms;
        // The row of an earlier release is written again, with the password.
        subscription.moved = password != record.password;
        subscription.heard_ms = record.written_ms;
        self.tags.insert(a_tag, (key.index, Side::A));
        self.tags.entry(b_tag).or_insert((key.index, Side::B));
        let left_s = (record.until_ms - now_ms) / 1_000;
        self.lives(cx, key.index, u32::try_from(left_s).unwrap_or(LIFETIME_MAX_S));
        // The connection of a trunk's peer is gone, but the peer may be reachable at its Contact.
        for side in [Side::A, Side::B] {
            self.follow(cx, key.index, side);
        }
        cx.env.stats.subscriptions_adopted += 1;
    }
}
