//! Batches proposals. A sync, a frame and a wake-up on each node cost more than an entry, so under
//! load the entries of a few milliseconds share them.

use std::time::Duration;

use raft::eraftpb::{Entry, Message};

use super::{RaftNode, Time};
use crate::types::NodeId;

/// The longest batching delay. It applies only if proposals arrive at shorter intervals than this.
const WAIT: Duration = Duration::from_millis(3);
/// The size of a full batch: the delay is at most the time in which this many proposals arrive.
const FULL: u32 = 64;
/// A batch is sent at once if the forwarded proposals in it exceed this size.
const BYTES_MAX: usize = 256 * 1024;
/// The weight of the earlier proposals in the average time between two.
const MEMORY: u32 = 16;

pub(super) struct Gather {
    /// The proposals since the last batch.
    count: u32,
    /// The time of the last batch, and the moving average of the time between two proposals.
    sent_at: Time,
    between: Duration,
    /// The time at which the next batch may leave.
    next_at: Time,
    /// As a leader: the proposals of other nodes that wait, and their size.
    entries: Vec<Entry>,
    bytes: usize,
}

impl Default for Gather {
    fn default() -> Gather {
        Gather {
            count: 0,
            sent_at: Time::ZERO,
            between: WAIT * MEMORY,
            next_at: Time::ZERO,
            entries: Vec::new(),
            bytes: 0,
        }
    }
}

impl Gather {
    /// Counts a proposal.
    pub(super) fn note(&mut self) {
        self.count = self.count.saturating_add(1);
    }

    /// Ends a batch, and begins the delay before the next one.
    fn end_batch(&mut self, now: Time) {
        let count = std::mem::take(&mut self.count);
        if count == 0 {
            return;
        }
        let since = now.saturating_sub(self.sent_at).min(Duration::from_secs(1));
        self.between = (self.between * MEMORY + since) / MEMORY.saturating_add(count);
        self.sent_at = now;
        if self.is_loaded(now) {
            self.next_at = now + WAIT.min(self.between * FULL);
        }
    }

    /// Whether proposals come so close together that they are batched.
    pub(super) fn is_loaded(&self, now: Time) -> bool {
        self.between < WAIT && now.saturating_sub(self.sent_at) <= WAIT * MEMORY
    }
}

impl RaftNode {
    /// As a leader: takes proposals that another node has passed on.
    pub(super) fn take_proposals(&mut self, from: NodeId, mut message: Message) {
        for entry in message.take_entries() {
            self.gather.note();
            self.gather.bytes += entry.data.len();
            self.gather.entries.push(entry);
        }
        self.feed.note_proposer(self.now, from);
    }

    /// Sends the batch of proposals, unless its delay is still running.
    pub(super) fn send_gathered(&mut self) {
        if self.now >= self.gather.next_at || self.gather.bytes > BYTES_MAX {
            let has_own = self.gather.count as usize > self.gather.entries.len();
            self.gather.end_batch(self.now);
            // The proposals of a single node are batched already.
            if !has_own && self.feed.proposers(self.now) == 1 {
                self.gather.next_at = self.now;
            }
            self.gather.bytes = 0;
            let entries = std::mem::take(&mut self.gather.entries);
            self.send_proposals(entries);
        }
    }

    /// The end of the batching delay, while it runs. No proposal leaves earlier, so the caller need not
    /// hand one in before [`RaftNode::deadline`].
    pub(crate) fn gathers_until(&self) -> Option<Time> {
        (self.gather.next_at > self.now).then_some(self.gather.next_at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// The delay after 200 batches of `count` proposals, `between` apart.
    fn delay(between: Duration, count: u32) -> Duration {
        let mut gather = Gather::default();
        let mut now = Time::from_secs(9);
        for _ in 0..200 {
            now += between;
            (0..count).for_each(|_| gather.note());
            gather.end_batch(now);
        }
        assert!(!gather.is_loaded(now + WAIT * 20), "the load is over");
        gather.next_at.saturating_sub(now)
    }

    #[test]
    fn proposals_wait_only_if_they_come_close_together() {
        assert_eq!(delay(WAIT + MS, 1), Duration::ZERO);
        assert_eq!(delay(WAIT - MS, 1), WAIT);
        assert_eq!(delay(4 * MS, 24), WAIT, "proposals that come in bursts");
        // The higher the rate, the sooner a batch is full.
        let full = delay(MS, 50);
        assert!(full > MS && full < 2 * MS, "{full:?}");
    }
}
