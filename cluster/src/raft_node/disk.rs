//! Handles a hang of this node's own disk.
//!
//! A slow disk costs nothing: a majority commits without it, even if it is the leader's, and
//! `ready.rs` applies committed entries without waiting for the local write.
//!
//! A disk that has not finished a write within [`HUNG`] counts as dead. The node then stands aside:
//! it gives up the leadership and stops renewing its lease, so that other nodes take over its
//! addresses and calls as if it had died. It does so only if the others can commit without it,
//! because otherwise no takeover is possible.

use std::collections::VecDeque;
use std::time::Duration;

use super::{RaftNode, Time};

/// A write that takes longer than this is not expected to finish. Longer than the lease, and longer
/// than a sync on a disk with 20 writes a second.
const HUNG: Duration = Duration::from_secs(2);
/// The time for which all writes must be quick before a disk that hung is trusted again.
const TRUSTED: Duration = Duration::from_secs(5);
/// The time within which a cluster that can commit does so. The leader appends an entry every second.
const COMMITS_WITHIN: Duration = Duration::from_millis(1_200);
/// The most time that is counted between two inputs, so that a suspended process does not look like
/// a hung disk.
const STEP_MAX: Duration = Duration::from_millis(100);
/// The time that a leadership transfer may take before this node steps down.
const TRANSFER_WITHIN: Duration = Duration::from_secs(1);

pub(super) struct Disk {
    /// The time for which this process has been running, without the time that it slept.
    awake: Duration,
    /// Numbers of the writes that are not on disk yet, oldest first, each with the value of `awake`
    /// when it was requested.
    writing: VecDeque<(u64, Duration)>,
    /// The time until which a disk that hung is not trusted, in terms of `awake`.
    suspected: Option<Duration>,
    /// This node stands aside until its disk is trusted again.
    aside: bool,
    /// The time since which this node has been trying to hand the leadership on.
    transferring_since: Option<Time>,
}

impl Disk {
    pub(super) fn new() -> Self {
        Disk {
            awake: Duration::ZERO,
            writing: VecDeque::new(),
            suspected: None,
            aside: false,
            transferring_since: None,
        }
    }

    pub(super) fn requested(&mut self, number: u64) {
        self.writing.push_back((number, self.awake));
    }

    pub(super) fn written(&mut self, number: u64) {
        while self.writing.front().is_some_and(|(first, _)| *first <= number) {
            self.writing.pop_front();
        }
    }

    /// Advances the clock and checks whether the oldest pending write hangs.
    pub(super) fn advance(&mut self, elapsed: Duration) {
        self.awake += elapsed.min(STEP_MAX);
        let oldest = self.writing.front().map(|(_, since)| self.awake.saturating_sub(*since));
        if oldest.is_some_and(|age| age > HUNG) {
            self.suspected = Some(self.awake + TRUSTED);
        } else if self.suspected.is_some_and(|until| self.awake >= until) {
            self.suspected = None;
        }
    }

    /// The number of writes that are not on disk yet.
    pub(super) fn pending(&self) -> usize {
        self.writing.len()
    }

    /// Whether the disk hangs, or did so within [`TRUSTED`].
    fn is_suspected(&self) -> bool {
        self.suspected.is_some()
    }
}

impl RaftNode {
    /// Whether the disk hangs, or is not trusted again yet.
    pub(crate) fn is_disk_hung(&self) -> bool {
        self.disk.is_suspected()
    }

    /// Whether this node stands aside: its disk hangs and the others commit without it. This lasts
    /// until the disk is trusted again.
    pub(super) fn stands_aside(&self) -> bool {
        self.disk.aside
    }

    /// Gives up the leadership if this node stands aside, or if it is the leader but gets no lease.
    /// It transfers the leadership to the most up-to-date voter, and steps down if the transfer
    /// does not complete within [`TRANSFER_WITHIN`].
    pub(super) fn check_disk(&mut self) {
        let log = &self.raft.raft.raft_log;
        let others = self.conf.voters.len() > 1;
        // If all disks hang, the last commit may also have come without this one.
        let is_advancing = self.now < self.applied_at + COMMITS_WITHIN;
        let spared = others && is_advancing && log.committed > log.persisted;
        self.disk.aside = self.disk.is_suspected() && (self.disk.aside || spared);
        if !self.is_leader() || !(self.disk.aside || (others && self.leads_without_lease())) {
            self.disk.transferring_since = None;
            return;
        }
        let since = *self.disk.transferring_since.get_or_insert(self.now);
        if self.now.saturating_sub(since) < TRANSFER_WITHIN {
            self.transfer_leadership();
        } else {
            self.disk.transferring_since = None;
            self.step_down();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn advance(disk: &mut Disk, time: Duration) {
        for _ in 0..time.as_millis() / 100 {
            disk.advance(Duration::from_millis(100));
        }
    }

    #[test]
    fn a_disk_is_suspected_while_a_write_hangs_and_some_time_after() {
        let mut disk = Disk::new();
        for number in 1..=100 {
            disk.requested(number);
            advance(&mut disk, HUNG);
            assert!(!disk.is_suspected(), "slow is not hung");
            disk.written(number);
        }
        disk.requested(101);
        disk.requested(102);
        advance(&mut disk, HUNG + STEP_MAX);
        assert!(disk.is_suspected());
        disk.written(102);
        advance(&mut disk, TRUSTED - STEP_MAX);
        assert!(disk.is_suspected());
        advance(&mut disk, STEP_MAX);
        assert!(!disk.is_suspected());
    }

    #[test]
    fn a_process_that_slept_does_not_blame_its_disk() {
        let mut disk = Disk::new();
        disk.requested(1);
        disk.advance(Duration::from_secs(60));
        assert!(!disk.is_suspected());
    }
}
