//! Batches proposals. A sync, a frame and a wake-up on each node cost more than an entry, so under
//! load the entries of a few milliseconds share them.

use std::time::Duration;

use raft::eraftpb::{Entry, Message};

use super::{RaftNode, Time, late_binding};
use crate::state::batch;
use crate::types::NodeId;

/// The batching delay at the rate at which batches begin. It grows with the rate, to twice as much.
pub(super) const WAIT: Duration = Duration::from_millis(4);
/// The size of a full batch: the delay is at most the time in which this many proposals arrive.
const FULL: u32 = 64;
/// A batch is sent at once if the forwarded proposals in it exceed this size.
const BYTES_MAX: usize = 256 * 1024;
/// The time over which proposals are counted.
const WINDOW: Duration = Duration::from_millis(100);
/// The usual number of proposals in a window from which they are batched. At a lower rate a batch would
/// be too small to be worth its delay.
pub(crate) const BATCHES_FROM: u32 = 100;

#[derive(Default)]
pub(super) struct Gather {
    batches_from: u32,
    /// The proposals since the last batch.
    count: usize,
    /// The end of the current window, and the proposals in it and in the one before it.
    window_ends: Time,
    in_window: u32,
    in_last_window: u32,
    /// The time at which the next batch may leave.
    next_at: Time,
    /// As a leader: the entries of other nodes that wait, the proposals in them, and their size.
    entries: Vec<Entry>,
    forwarded: usize,
    bytes: usize,
}

impl Gather {
    pub(super) fn new(batches_from: u32) -> Gather {
        Gather { batches_from, ..Gather::default() }
    }

    /// Counts a proposal.
    pub(super) fn note(&mut self, now: Time) {
        if now >= self.window_ends {
            self.in_last_window = self.per_window(now);
            (self.window_ends, self.in_window) = (now + WINDOW, 0);
        }
        self.in_window = self.in_window.saturating_add(1);
        self.count += 1;
    }

    /// The rate of proposals. It rises at once, and falls after a window.
    fn per_window(&self, now: Time) -> u32 {
        if now < self.window_ends {
            self.in_window.max(self.in_last_window)
        } else if now < self.window_ends + WINDOW {
            self.in_window
        } else {
            0
        }
    }

    /// Ends a batch, and begins the delay before the next one.
    fn end_batch(&mut self, now: Time) {
        let rate = self.per_window(now);
        if std::mem::take(&mut self.count) > 0 && rate >= self.batches_from {
            let longest = WAIT * rate.min(2 * self.batches_from) / self.batches_from;
            self.next_at = now + longest.min(WINDOW * FULL / rate);
        }
    }

    /// Load begins at a third of the rate for batches.
    pub(super) fn is_loaded(&self, now: Time) -> bool {
        self.per_window(now) >= self.batches_from.div_ceil(3)
    }
}

impl RaftNode {
    /// As a leader: takes proposals that another node has passed on.
    pub(super) fn take_proposals(&mut self, from: NodeId, mut message: Message) {
        let tables = self.tables.read();
        for mut entry in message.take_entries() {
            if let Some(data) = late_binding::fenced(&tables, &entry.data) {
                entry.data = data;
            }
            let proposals = batch::commands_in(entry.data.clone());
            (0..proposals).for_each(|_| self.gather.note(self.now));
            self.gather.forwarded += proposals;
            self.gather.bytes += entry.data.len();
            self.gather.entries.push(entry);
        }
        self.feed.note_proposer(self.now, from);
    }

    /// Sends the batch of proposals, unless its delay is still running.
    pub(super) fn send_gathered(&mut self) {
        if self.now >= self.gather.next_at || self.gather.bytes > BYTES_MAX {
            let has_own = self.gather.count > std::mem::take(&mut self.gather.forwarded);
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
        let mut gather = Gather::new(BATCHES_FROM);
        let mut now = Time::from_secs(9);
        for _ in 0..200 {
            now += between;
            (0..count).for_each(|_| gather.note(now));
            gather.end_batch(now);
        }
        assert!(!gather.is_loaded(now + 2 * WINDOW), "the load is over");
        gather.next_at.saturating_sub(now)
    }

    #[test]
    fn proposals_wait_only_if_they_come_close_together() {
        assert_eq!(delay(MS * 3 / 2, 1), Duration::ZERO, "a writer that waits for each commit");
        assert_eq!(delay(40 * MS, 20), Duration::ZERO, "the ends of calls at a low rate");
        assert_eq!(delay(MS, 1), WAIT);
        assert_eq!(delay(4 * MS, 24), 2 * WAIT, "many proposals, which come in bursts");
        // The higher the rate, the sooner a batch is full.
        let full = delay(MS, 50);
        assert!(full > MS && full < 2 * MS, "{full:?}");
    }
}
