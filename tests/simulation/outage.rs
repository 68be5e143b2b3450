//! A loss of power that lasts hours. Its episode is as long as the transactions of the phones need to end,
//! and the rest of the time passes only on the wall clocks.

use std::ops::RangeInclusive;
use std::time::Duration;

use crate::call::{Call, Protection};
use crate::checks::{CLOCK_EVERY, DURATION_WITHIN};
use crate::clock::{self, now};
use crate::connections::Connections;
use crate::faults::Ailments;
use crate::node::Node;
use crate::report::Mark;
use crate::story::tell;
use crate::world::World;

/// The times of the outage of a run.
#[derive(Clone, Copy)]
pub(crate) struct Darkness {
    begins: Duration,
    /// `Duration::MAX` while it lasts.
    ends: Duration,
    /// The difference between the earliest and the latest wall clock at its beginning.
    pub(crate) clock_spread: Duration,
}

impl Darkness {
    /// The time that was skipped between two times of the run.
    pub(crate) fn skipped_within(&self, from: Duration, to: Duration) -> Duration {
        if (from..=to).contains(&self.ends) { clock::skipped() } else { Duration::ZERO }
    }

    /// The durations for which a call may be billed whose phones were gone when the power returned.
    pub(crate) fn billable(&self, call: &Call, ailments: &Ailments) -> RangeInclusive<Duration> {
        let (Protection::Protected { at }, Some(answered)) = (call.protection, call.answered)
        else {
            return Duration::ZERO..=self.begins + DURATION_WITHIN;
        };
        let seen =
            ailments.last_served(call.hang_up.map_or(self.begins, |it| it.at.min(self.begins)));
        let confirmed = call.hang_up.and_then(|it| it.confirmed).unwrap_or(Duration::MAX);
        let latest = confirmed.min(self.begins) + DURATION_WITHIN;
        seen.saturating_sub(answered + CLOCK_EVERY + DURATION_WITHIN)..=latest.saturating_sub(at)
    }
}

impl World {
    pub(crate) fn begin_outage(&mut self) {
        (0..self.nodes.len()).for_each(|node| self.cut_power(node));
        self.membership.lose_admission();
        let errors_ms = || self.nodes.iter().map(Node::wall_error_ms);
        let spread_ms = errors_ms().max().unwrap_or(0).abs_diff(errors_ms().min().unwrap_or(0));
        let clock_spread = Duration::from_millis(spread_ms);
        self.darkness = Some(Darkness { begins: now(), ends: Duration::MAX, clock_spread });
        self.calls.iter_mut().for_each(Call::note_darkness);
    }

    /// Must be called before any machine starts again.
    pub(crate) fn end_outage(&mut self) {
        let (Some(outage), Some(darkness)) = (self.plan.outage, &mut self.darkness) else { return };
        tell(None, format!("=== {outage:?}"));
        darkness.ends = now();
        clock::skip(outage.skipped);
        self.connections = Connections::after(&self.connections);
        for number in 0..self.calls.len() {
            let vanishes = self.dice.percent(outage.vanish_percent);
            self.calls[number].end_darkness(vanishes, &mut self.report);
            self.advance(number);
        }
        self.registrants.iter_mut().for_each(|phone| phone.outlast_binding(&mut self.report));
        if outage.loses_year {
            self.report.mark(Mark::AllInWrongYear);
            self.nodes.iter_mut().for_each(|node| node.year_error_ms = self.plan.year_error_ms);
        }
    }
}
