//! Estimates the time that a new write would wait behind this node's other writes.
//!
//! It is the number of waiting writes over their rate of commits, so it shows any cause: this node's
//! thread, the leader, a disk or a link. It is zero where fewer writes would not help: when few wait,
//! however slow they are, and when none is committed, as in an election.

use std::time::{Duration, Instant};

/// Fewer waiting writes are no backlog.
const WAITING_MIN: u32 = 128;
/// This long without a commit is an outage. An election takes longer.
const OUTAGE: Duration = Duration::from_millis(300);

/// This node's own writes at one moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Backlog {
    pub waiting: usize,
    /// It rises by one for each write that is committed.
    pub committed: u64,
}

/// Turns readings of [`crate::Handle::backlog`] into a delay.
#[derive(Debug)]
pub struct BacklogMeter {
    /// The last reading that showed progress, and its time.
    committed: u64,
    at: Instant,
    /// The last two estimates. The lesser one counts, because a short pause of commits raises only one.
    estimates: [Duration; 2],
}

impl BacklogMeter {
    pub fn new(now: Instant) -> Self {
        BacklogMeter { committed: 0, at: now, estimates: [Duration::ZERO; 2] }
    }

    /// Takes a reading. It must be called several times a second.
    pub fn delay(&mut self, now: Instant, backlog: Backlog) -> Duration {
        let commits = u32::try_from(backlog.committed.saturating_sub(self.committed));
        let waiting = u32::try_from(backlog.waiting).unwrap_or(u32::MAX);
        let elapsed = now.saturating_duration_since(self.at);
        let estimate = elapsed.saturating_mul(waiting).checked_div(commits.unwrap_or(u32::MAX));
        self.estimates = match estimate {
            _ if waiting < WAITING_MIN => [Duration::ZERO; 2],
            Some(estimate) => [self.estimates[1], estimate],
            None if elapsed < OUTAGE => return self.lesser(),
            None => [Duration::ZERO; 2],
        };
        (self.committed, self.at) = (backlog.committed, now);
        self.lesser()
    }

    fn lesser(&self) -> Duration {
        self.estimates[0].min(self.estimates[1])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The delays in milliseconds, for the waiting writes and the new commits of each 100 ms.
    fn delays<const N: usize>(readings: [(usize, u64); N]) -> [u128; N] {
        let mut now = Instant::now();
        let mut meter = BacklogMeter::new(now);
        let mut committed = 0;
        readings.map(|(waiting, commits)| {
            now += Duration::from_millis(100);
            committed += commits;
            meter.delay(now, Backlog { waiting, committed }).as_millis()
        })
    }

    #[test]
    fn a_backlog_counts_from_its_second_reading_and_ends_at_once() {
        let readings = [(500, 500), (1_000, 500), (1_500, 500), (500, 500), (100, 500)];
        assert_eq!(delays(readings), [0, 100, 200, 100, 0]);
    }

    #[test]
    fn slow_commits_of_few_writes_are_no_backlog() {
        assert_eq!(delays([(120, 20); 4]), [0; 4]);
    }

    #[test]
    fn an_election_under_load_is_no_backlog() {
        let lost = [(20, 900), (900, 20), (1_800, 0), (2_700, 0), (3_600, 0), (4_500, 0)];
        let elected = [(5_000, 400), (30, 6_000)];
        let all: [_; 8] = [&lost[..], &elected].concat().try_into().expect("eight readings");
        assert_eq!(delays(all), [0; 8]);
    }

    #[test]
    fn a_backlog_outlasts_a_pause_of_commits_but_not_an_outage() {
        let readings = [(900, 300), (900, 300), (900, 0), (900, 600), (900, 0), (900, 0), (900, 0)];
        assert_eq!(delays(readings), [0, 300, 300, 300, 300, 300, 0]);
    }
}
