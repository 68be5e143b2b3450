//! Batches proposals. A sync, a frame and a wake-up on each node cost more than an entry, so under
//! load all entries of up to 4 ms share them.
//!
//! The leader also skips the separate broadcast of the commit index, which the next entries carry
//! anyway. Only nodes that wait for their own entries get the commit index at once.

use std::collections::BTreeMap;
use std::time::Duration;

use raft::eraftpb::{Entry, Message};

use super::{RaftNode, Time};
use crate::types::NodeId;

/// The longest batching delay. It applies only if proposals arrive at shorter intervals than this.
const WAIT: Duration = Duration::from_millis(4);
/// The size of a full batch: the delay is at most the time in which this many proposals arrive.
const FULL: u32 = 16;
/// A batch is sent at once if the forwarded proposals in it exceed this size.
const BYTES_MAX: usize = 256 * 1024;
/// A node that has proposed nothing for this long is assumed to have no proposals pending.
const ANSWERED: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Gather {
    /// The time at which the latest proposal came, and the moving average of the time between two.
    last_at: Time,
    between: Duration,
    /// The time at which the next proposals may leave.
    next_at: Time,
    /// As a leader: the proposals of other nodes that wait, and their size.
    entries: Vec<Entry>,
    bytes: usize,
    /// The time at which each other node last proposed something.
    proposers: BTreeMap<NodeId, Time>,
    /// Whether the commit broadcast is skipped, so that followers get the commit index with the
    /// next entries.
    spares: bool,
    /// The commit index last sent to all followers, and the one last sent to the proposers.
    commit_sent: u64,
    commit_sent_to_proposers: u64,
}

impl Gather {
    /// Notes a proposal.
    pub(super) fn note(&mut self, now: Time) {
        let since = now.saturating_sub(self.last_at).min(Duration::from_secs(1));
        self.between = (self.between * 15 + since) / 16;
        self.last_at = now;
    }

    /// The delay between the batch that is sent now and the next one.
    fn pause(&self, now: Time) -> Duration {
        let quiet = now.saturating_sub(self.last_at) > WAIT * 16;
        if quiet || self.between >= WAIT { Duration::ZERO } else { WAIT.min(self.between * FULL) }
    }
}

impl RaftNode {
    /// As a leader: takes proposals that another node has passed on.
    pub(super) fn take_proposals(&mut self, from: NodeId, mut message: Message) {
        for entry in message.take_entries() {
            self.gather.note(self.now);
            self.gather.bytes += entry.data.len();
            self.gather.entries.push(entry);
        }
        self.gather.proposers.insert(from, self.now);
    }

    /// Sends the batch of proposals, unless its delay is still running.
    pub(super) fn send_gathered(&mut self) {
        if self.now >= self.gather.next_at || self.gather.bytes > BYTES_MAX {
            let pause = self.gather.pause(self.now);
            self.gather.next_at = self.now + pause;
            self.gather.bytes = 0;
            let entries = std::mem::take(&mut self.gather.entries);
            let appended = self.send_proposals(entries);
            self.send_commit_to_followers(appended);
            self.gather.spares = !pause.is_zero();
            self.raft.skip_bcast_commit(self.gather.spares);
        } else {
            self.tell_proposers();
        }
    }

    /// The time at which [`RaftNode::send_gathered`] has something to do, if no message comes
    /// before.
    pub(super) fn gathered_at(&self) -> Option<Time> {
        let waits =
            !self.gather.entries.is_empty() || self.has_unsent() || self.has_unsent_commit();
        (waits && self.gather.next_at > self.now).then_some(self.gather.next_at)
    }

    fn has_unsent_commit(&self) -> bool {
        self.gather.spares
            && self.is_leader()
            && self.gather.commit_sent < self.raft.raft.raft_log.committed
    }

    /// Sends the commit index to all followers, unless entries were just `appended` and carry it.
    fn send_commit_to_followers(&mut self, appended: bool) {
        if self.has_unsent_commit() && !appended {
            self.raft.raft.bcast_append();
        }
        self.gather.commit_sent = self.raft.raft.raft_log.committed;
        self.gather.commit_sent_to_proposers = self.gather.commit_sent;
    }

    fn tell_proposers(&mut self) {
        let committed = self.raft.raft.raft_log.committed;
        if !self.has_unsent_commit() || self.gather.commit_sent_to_proposers >= committed {
            return;
        }
        self.gather.commit_sent_to_proposers = committed;
        let now = self.now;
        self.gather.proposers.retain(|_, at| now.saturating_sub(*at) < ANSWERED);
        for node in self.gather.proposers.keys() {
            if self.raft.raft.prs().get(node.0).is_some() {
                self.raft.raft.send_append(node.0);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// The pause after 200 proposals, `between` apart.
    fn pause(between: Duration) -> Duration {
        let mut gather = Gather::default();
        let mut now = Time::from_secs(9);
        for _ in 0..200 {
            now += between;
            gather.note(now);
        }
        assert_eq!(gather.pause(now + WAIT * 20), Duration::ZERO, "the load is over");
        gather.pause(now)
    }

    #[test]
    fn proposals_wait_only_if_they_come_close_together() {
        assert_eq!(pause(5 * MS), Duration::ZERO);
        assert_eq!(pause(3 * MS), WAIT);
        assert_eq!(pause(MS), WAIT);
        // The higher the rate, the sooner a batch is full.
        let full = pause(MS / 10);
        assert!(full > MS && full < 2 * MS, "{full:?}");
    }
}
