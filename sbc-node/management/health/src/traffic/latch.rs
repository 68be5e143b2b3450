//! Turns verdicts into an alarm that does not flap.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The time from good calls to the end of the alarm, by the number of relapses before it.
const END_AFTER_MS: [u64; 4] = [15_000, 120_000, 600_000, 1_800_000];
/// An alarm that returns within this time is a relapse.
const RELAPSE_WITHIN_MS: u64 = 3_600_000;

/// The judgement of the latest calls. Without further calls it stays as it is.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Verdict {
    /// With the facts, as a phrase for operators.
    Bad(String),
    /// There are too few calls, or they are between the two limits.
    #[default]
    Unclear,
    Good,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Latch {
    /// The facts of the last bad verdict, while the alarm is raised.
    raised: Option<String>,
    /// The time since which the verdicts contradict the state.
    turning_ms: Option<u64>,
    ended_ms: Option<u64>,
    relapses: usize,
}

impl Latch {
    pub(super) fn raised(&self) -> Option<&str> {
        self.raised.as_deref()
    }

    /// Whether the alarm is raised, or about to be.
    pub(super) fn is_troubled(&self) -> bool {
        self.raised.is_some() || self.turning_ms.is_some()
    }

    /// The calls must be bad for `raise_after` before the alarm is raised.
    pub(super) fn follow(&mut self, now_ms: u64, verdict: Verdict, raise_after: Duration) {
        match (self.raised.is_some(), verdict) {
            (false, Verdict::Bad(facts)) => {
                let wait_ms = u64::try_from(raise_after.as_millis()).unwrap_or(u64::MAX);
                if self.has_turned(now_ms, wait_ms) {
                    self.raise(now_ms, facts);
                }
            }
            (false, Verdict::Unclear | Verdict::Good) => self.turning_ms = None,
            (true, Verdict::Bad(facts)) => (self.raised, self.turning_ms) = (Some(facts), None),
            (true, Verdict::Unclear) => {}
            (true, Verdict::Good) => {
                let wait_ms = END_AFTER_MS[self.relapses.min(END_AFTER_MS.len() - 1)];
                if self.has_turned(now_ms, wait_ms) {
                    self.end(now_ms);
                }
            }
        }
    }

    pub(super) fn end(&mut self, now_ms: u64) {
        (self.raised, self.turning_ms, self.ended_ms) = (None, None, Some(now_ms));
    }

    fn raise(&mut self, now_ms: u64, facts: String) {
        let is_relapse =
            self.ended_ms.is_some_and(|ended_ms| now_ms.abs_diff(ended_ms) < RELAPSE_WITHIN_MS);
        self.relapses = if is_relapse { self.relapses.saturating_add(1) } else { 0 };
        (self.raised, self.turning_ms) = (Some(facts), None);
    }

    fn has_turned(&mut self, now_ms: u64, wait_ms: u64) -> bool {
        // The clock may have been set back.
        let since_ms = self.turning_ms.map_or(now_ms, |since_ms| since_ms.min(now_ms));
        self.turning_ms = Some(since_ms);
        now_ms - since_ms >= wait_ms
    }
}
