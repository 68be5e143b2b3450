//! Estimates the time that a new write would wait behind this node's other writes.
//!
//! It is the number of waiting writes over their rate of commits, so it shows any cause: this node's
//! thread, the leader, a disk or a link. It is zero where fewer writes would not help: when few wait,
//! however slow they are, and when none is committed, as in an election.
//!
//! A full log commits in bursts, and the pauses between them look like the start of an election. So the
//! meter first needs proof of an overload: writes wait long although commits go on. For some time after
//! that, pauses count too.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// Fewer waiting writes are no backlog.
const WAITING_MIN: u32 = 128;
/// The rate of commits is that of this span. Without any commit in it, the log is out of service.
const SPAN: Duration = Duration::from_secs(1);
/// The wait from which a reading is a sign of overload.
const SLOW: Duration = Duration::from_millis(100);
/// Two signs within this time are proof, if the backlog has grown. An election takes longer.
const PROOF_WITHIN: Duration = Duration::from_millis(350);
/// The time for which proof holds after the last sign.
const PROOF_HOLDS: Duration = Duration::from_secs(5);

/// This node's own writes at one moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Backlog {
    pub waiting: usize,
    /// It rises by one for each write that is committed.
    pub committed: u64,
}

impl Backlog {
    /// The time until the next reading. It is short while a backlog builds up, because each call that is
    /// admitted meanwhile adds to it.
    pub fn next_reading(self) -> Duration {
        let is_busy = self.waiting >= WAITING_MIN as usize / 4;
        Duration::from_millis(if is_busy { 20 } else { 100 })
    }
}

/// A reading at which writes had been committed, and the others had a long wait ahead.
#[derive(Clone, Copy, Debug)]
struct Sign {
    at: Instant,
    waiting: usize,
}

/// Turns readings of [`crate::Handle::backlog`] into a delay.
#[derive(Debug, Default)]
pub struct BacklogMeter {
    /// The count of commits at each reading of the last [`SPAN`], oldest first.
    readings: VecDeque<(Instant, u64)>,
    last_sign: Option<Sign>,
    is_proven: bool,
}

impl BacklogMeter {
    /// Takes a reading. The next one is due after [`Backlog::next_reading`].
    pub fn delay(&mut self, now: Instant, backlog: Backlog) -> Duration {
        let has_progress = self.readings.back().is_some_and(|last| last.1 < backlog.committed);
        self.readings.retain(|(at, _)| now - *at <= SPAN);
        let wait = self.estimate(now, backlog).unwrap_or_default();
        self.readings.push_back((now, backlog.committed));

        self.is_proven &= self.last_sign.is_some_and(|sign| now - sign.at <= PROOF_HOLDS);
        if has_progress && wait >= SLOW {
            let earlier = self.last_sign.replace(Sign { at: now, waiting: backlog.waiting });
            // The backlog that an election leaves behind only shrinks.
            self.is_proven |= earlier.is_some_and(|sign| {
                now - sign.at <= PROOF_WITHIN && sign.waiting < backlog.waiting
            });
        }
        if self.is_proven { wait } else { Duration::ZERO }
    }

    fn estimate(&self, now: Instant, backlog: Backlog) -> Option<Duration> {
        let (since, committed) = *self.readings.front()?;
        let commits = u32::try_from(backlog.committed.saturating_sub(committed)).ok()?;
        let waiting = u32::try_from(backlog.waiting).ok().filter(|count| *count >= WAITING_MIN)?;
        (now - since).saturating_mul(waiting).checked_div(commits)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A second at 2,000 writes a second.
    const CALM: [(usize, u64); 10] = [(20, 200); 10];
    /// The log takes half of 4,000 writes a second.
    const OVERLOAD: [(usize, u64); 2] = [(220, 200), (420, 200)];

    /// The delays in milliseconds after `before`, for the waiting writes and the new commits of each 100 ms.
    fn delays(before: &[&[(usize, u64)]], readings: &[(usize, u64)]) -> Vec<u128> {
        let mut now = Instant::now();
        let mut meter = BacklogMeter::default();
        let mut committed = 0;
        let mut read = |&(waiting, commits): &(usize, u64)| {
            now += Duration::from_millis(100);
            committed += commits;
            meter.delay(now, Backlog { waiting, committed }).as_millis()
        };
        before.concat().iter().for_each(|reading| _ = read(reading));
        readings.iter().map(read).collect()
    }

    #[test]
    fn a_backlog_counts_from_its_second_reading_and_ends_at_once() {
        let readings = [(220, 200), (420, 200), (600, 200), (400, 200), (100, 200)];
        assert_eq!(delays(&[&CALM], &readings), [0, 210, 300, 200, 0]);
    }

    #[test]
    fn slow_commits_of_few_writes_are_no_backlog() {
        assert_eq!(delays(&[], &[(100, 20), (110, 20), (120, 20), (127, 20)]), [0; 4]);
    }

    #[test]
    fn an_election_under_load_is_no_backlog() {
        let lost = [(210, 10), (410, 0), (610, 0), (810, 0), (1_010, 0)];
        let elected = [(1_150, 60), (900, 450), (500, 600), (20, 680)];
        assert_eq!(delays(&[&CALM], &[&lost[..], &elected].concat()), [0; 9]);
    }

    #[test]
    fn in_an_overload_a_pause_of_commits_counts_until_it_is_an_outage() {
        let paused = delays(&[&CALM, &OVERLOAD], &[(400, 0); 10]);
        assert_eq!(paused, [222, 250, 285, 333, 400, 500, 666, 1_000, 2_000, 0]);
    }

    #[test]
    fn the_next_burst_of_an_overload_counts_at_once_but_not_a_much_later_one() {
        let burst = [(450, 0)];
        assert_eq!(delays(&[&CALM, &OVERLOAD, &CALM], &burst), [250]);
        assert_eq!(delays(&[&CALM, &OVERLOAD, &CALM.repeat(5)], &burst), [0]);
    }
}
