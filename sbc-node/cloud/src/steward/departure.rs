//! The holder's side of a planned move.
//!
//! ```text
//!          the packets reach the successor
//! Serving ─────────────────────────────────▶ Released
//!    └── the successor is gone, or time is up ─▶ Abandoned
//! ```

use std::time::{Duration, Instant};

use super::contract::{Facts, PlannedMove};

/// The time after which a holder gives up a planned move.
pub const MOVE_WITHIN: Duration = Duration::from_secs(30);
/// Without a packet at the successor, the group is released this long after the cloud's confirmation
/// and after the last packet at the holder. Some clouds confirm a move before they make it.
const QUIET_FOR: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// `quiet_since` is `None` until the cloud has confirmed the move.
    Serving {
        quiet_since: Option<Instant>,
    },
    Released,
    Abandoned {
        at: Instant,
    },
}

/// See the [module](self).
#[derive(Debug)]
pub(super) struct Departure {
    pub(super) planned: PlannedMove,
    pub(super) phase: Phase,
    /// Whether the group's packets were known to reach the holder.
    pub(super) is_flowing: bool,
    since: Instant,
}

impl Departure {
    pub(super) fn new(now: Instant, planned: PlannedMove, is_flowing: bool) -> Departure {
        Departure { planned, phase: Phase::Serving { quiet_since: None }, is_flowing, since: now }
    }

    pub(super) fn is_abandoned(&self) -> bool {
        matches!(self.phase, Phase::Abandoned { .. })
    }

    /// A packet for the group has reached the holder.
    pub(super) fn note_packet(&mut self, now: Instant) {
        self.is_flowing = true;
        if let Phase::Serving { quiet_since: Some(since) } = &mut self.phase {
            *since = now;
        }
    }

    pub(super) fn step(&mut self, now: Instant, group: u32, facts: &Facts) {
        let Phase::Serving { quiet_since } = self.phase else { return };
        let PlannedMove { to, asked } = self.planned;
        let Some(successor) = facts.members.get(&to).filter(|member| member.is_up) else {
            tracing::warn!(group, "the successor of an address group is gone: keeping the group");
            self.phase = Phase::Abandoned { at: now };
            return;
        };
        // A successor without a provider never asks the cloud.
        let Some(report) = successor.report.as_ref().filter(|_| !facts.is_hurried) else {
            self.phase = Phase::Released;
            return;
        };
        let report = report.groups.get(&group);
        let is_confirmed = report.is_some_and(|report| report.confirmed == Some(asked));
        let quiet_since = is_confirmed.then(|| quiet_since.unwrap_or(now));
        let has_arrived = report.is_some_and(|report| report.seen == Some(asked))
            || quiet_since.is_some_and(|since| now >= since + QUIET_FOR);
        self.phase = if has_arrived {
            Phase::Released
        } else if now < self.since + MOVE_WITHIN {
            Phase::Serving { quiet_since }
        } else {
            let answer = report.map_or("", |report| &report.answer);
            tracing::warn!(group, to = %successor.name, answer, "the cloud has not moved an address group in time: keeping it");
            Phase::Abandoned { at: now }
        };
    }
}
