//! Decides when a lost bot is tried again, and when it is given up.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// The earliest start of each attempt after a loss, and the least time until the last one ends.
const STARTS: [Duration; 3] = [Duration::ZERO, Duration::from_secs(1), Duration::from_secs(3)];
const WITHIN: Duration = Duration::from_secs(5);
/// A bot that is lost more often in [`FLAPS_WITHIN`] is given up.
const FLAPS_MAX: usize = 5;
const FLAPS_WITHIN: Duration = Duration::from_secs(60);

pub(super) struct Retries {
    within: Duration,
    losses: VecDeque<Instant>,
    attempts: usize,
}

impl Retries {
    /// For a bot that may take `timeout` to accept a WebSocket.
    pub(super) fn new(timeout: Duration) -> Retries {
        Retries { within: WITHIN.max(timeout), losses: VecDeque::new(), attempts: 0 }
    }

    /// The attempts since the last loss.
    pub(super) fn attempts(&self) -> usize {
        self.attempts
    }

    pub(super) fn note_loss(&mut self, now: Instant) {
        self.losses.retain(|at| now - *at < FLAPS_WITHIN);
        self.losses.push_back(now);
        self.attempts = 0;
    }

    /// The start and the end of the next attempt; `None` if the bot is given up.
    pub(super) fn next(&mut self, now: Instant) -> Option<(Instant, Instant)> {
        let lost = *self.losses.back()?;
        let start = now.max(lost + *STARTS.get(self.attempts)?);
        self.attempts += 1;
        let end = lost + self.within;
        (self.losses.len() <= FLAPS_MAX && start < end).then_some((start, end))
    }
}
