//! Judges the latest calls by the share of bad ones. The window is a number of calls and not a
//! time, so it suits a trunk with ten calls a day, and it does not empty when calls stop.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

use super::latch::Verdict;
use crate::thresholds::AlarmThresholds;

const CALLS_MAX: usize = AlarmThresholds::CALLS as usize;
/// Fewer good calls than this do not end an alarm.
const GOOD_MIN: usize = 5;
/// After this many good calls in a row, the earlier ones no longer count.
const RECOVERED_AFTER: usize = 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Mark {
    Good,
    Doubtful,
    Bad,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct RecentCalls {
    /// The latest first.
    marks: VecDeque<Mark>,
    /// The reasons of the latest bad call, and of the latest one that was not good.
    bad_reason: String,
    reason: String,
}

impl RecentCalls {
    pub(super) fn good(&mut self) {
        self.push(Mark::Good);
        if self.count(RECOVERED_AFTER, Mark::Good) == RECOVERED_AFTER {
            self.marks.truncate(RECOVERED_AFTER);
        }
    }

    pub(super) fn doubtful(&mut self, reason: String) {
        self.push(Mark::Doubtful);
        self.reason = reason;
    }

    pub(super) fn bad(&mut self, reason: String) {
        self.push(Mark::Bad);
        self.bad_reason.clone_from(&reason);
        self.reason = reason;
    }

    /// Whether more calls were good than bad, however few they are.
    pub(super) fn is_mostly_good(&self) -> bool {
        self.count(CALLS_MAX, Mark::Good) > self.count(CALLS_MAX, Mark::Bad)
    }

    /// Whether the verdict is good, and the latest call too.
    pub(super) fn is_good(&self, thresholds: &AlarmThresholds) -> bool {
        self.marks.front() == Some(&Mark::Good) && self.verdict(thresholds) == Verdict::Good
    }

    /// Bad from the threshold's share of the calls on, and good up to half of that share.
    pub(super) fn verdict(&self, thresholds: &AlarmThresholds) -> Verdict {
        let percent = thresholds.bad_percent as usize;
        let (all, bad) = (self.marks.len(), self.count(CALLS_MAX, Mark::Bad));
        let fruitless = self.marks.iter().take_while(|mark| **mark != Mark::Good).count();
        if bad >= thresholds.bad_calls as usize && bad * 100 >= all * percent {
            Verdict::Bad(format!("{bad} of the last {all}, the latest: {}", self.bad_reason))
        } else if fruitless >= thresholds.fruitless_calls as usize {
            Verdict::Bad(format!("the last {fruitless}, the latest: {}", self.reason))
        } else if self.count(CALLS_MAX, Mark::Good) >= GOOD_MIN && bad * 200 <= all * percent {
            Verdict::Good
        } else {
            Verdict::Unclear
        }
    }

    fn push(&mut self, mark: Mark) {
        self.marks.truncate(CALLS_MAX - 1);
        self.marks.push_front(mark);
    }

    fn count(&self, latest: usize, wanted: Mark) -> usize {
        self.marks.iter().take(latest).filter(|mark| **mark == wanted).count()
    }
}
