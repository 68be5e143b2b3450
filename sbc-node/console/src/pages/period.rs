//! The period that a page looks back over, divided into the steps of its charts.

use sbc_files::time::unix_ms;
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::history_client::HistoryClient;

use super::totals;
use crate::ask::{Ask, rpc};
use crate::show::address;
use crate::show::chart::Step;
use crate::show::table::{Choice, Choices};
use crate::show::time::Time;

pub(super) const MINUTE_MS: u64 = 60_000;
const HOUR_MS: u64 = 60 * MINUTE_MS;
const DAY_MS: u64 = 24 * HOUR_MS;

#[derive(Clone, Copy)]
struct Length {
    /// The name of the period in URLs.
    key: &'static str,
    label: &'static str,
    step_ms: u64,
    step_name: &'static str,
    steps: u64,
    /// Steps from one label on the axis to the next.
    mark_every: u64,
}

const HOUR: Length = Length::new("1h", "1 hour", MINUTE_MS, "minute", 60, 15);
const LENGTHS: [Length; 6] = [
    Length::new("15m", "15 minutes", MINUTE_MS, "minute", 15, 5),
    HOUR,
    Length::new("6h", "6 hours", 5 * MINUTE_MS, "5 minutes", 72, 12),
    Length::new("24h", "24 hours", HOUR_MS, "hour", 24, 6),
    Length::new("7d", "7 days", 3 * HOUR_MS, "3 hours", 56, 16),
    Length::new("30d", "30 days", DAY_MS, "day (UTC)", 30, 7),
];

impl Length {
    const fn new(
        key: &'static str,
        label: &'static str,
        step_ms: u64,
        step_name: &'static str,
        steps: u64,
        mark_every: u64,
    ) -> Length {
        Length { key, label, step_ms, step_name, steps, mark_every }
    }
}

/// Its last step is the one that is running now.
#[derive(Clone, Copy)]
pub(super) struct Period {
    length: Length,
    pub(super) from_ms: u64,
    pub(super) to_ms: u64,
}

impl Period {
    /// An unknown key means an hour.
    pub(super) fn new(key: &str) -> Period {
        let length = LENGTHS.into_iter().find(|length| length.key == key).unwrap_or(HOUR);
        let to_ms = (unix_ms() / length.step_ms + 1) * length.step_ms;
        Period { length, from_ms: to_ms.saturating_sub(length.steps * length.step_ms), to_ms }
    }

    pub(super) fn key(&self) -> &'static str {
        self.length.key
    }

    pub(super) fn label(&self) -> &'static str {
        self.length.label
    }

    pub(super) fn step_name(&self) -> &'static str {
        self.length.step_name
    }

    /// Links to the page at `path` with each period, which keep its `filters`.
    pub(super) fn choices(&self, path: &str, filters: &[(&str, &str)]) -> Choices {
        let choices = LENGTHS.iter().map(|length| Choice {
            label: length.label.to_owned(),
            address: address::with_query(path, &[filters, &[("period", length.key)]].concat()),
            is_current: length.key == self.key(),
        });
        Choices { name: "Period", choices: choices.collect() }
    }

    /// The search for the calls of this period.
    pub(super) fn search(&self, filters: &[(&str, &str)]) -> String {
        address::search(&[filters, &[("from", &address::minute(self.from_ms))]].concat())
    }

    /// The columns of a chart. Each leads to those of its calls that fit `filters`.
    pub(super) fn steps(&self, filters: &[(&str, &str)]) -> Vec<Step> {
        let step = |index| {
            let at_ms = self.from_ms + index * self.length.step_ms;
            let from = address::minute(at_ms);
            let to = address::minute(at_ms + self.length.step_ms);
            let is_long = self.length.step_ms > HOUR_MS;
            Step {
                label: if is_long { Time::day(at_ms) } else { Time::minute(at_ms) },
                is_marked: (at_ms / self.length.step_ms).is_multiple_of(self.length.mark_every),
                address: address::search(&[filters, &[("from", &from), ("to", &to)]].concat()),
            }
        };
        (0..self.length.steps).map(step).collect()
    }

    /// Asks for the points of this period. `request` says which trunks.
    pub(super) async fn points(
        &self,
        ask: &Ask,
        request: pb::CurvesRequest,
    ) -> Vec<pb::CurvePoint> {
        let fits = |step_ms: &u64| self.length.step_ms.is_multiple_of(*step_ms);
        let step_ms = [DAY_MS, HOUR_MS].into_iter().find(fits).unwrap_or(MINUTE_MS);
        let request =
            pb::CurvesRequest { from_ms: self.from_ms, to_ms: self.to_ms, step_ms, ..request };
        let reply = ask.history(rpc!(HistoryClient.curves(request))).await;
        reply.map(|reply| reply.points).unwrap_or_default()
    }

    /// The totals of each step, from the points of one trunk; `""` stands for all calls.
    pub(super) fn curve(&self, points: &[pb::CurvePoint], trunk: &str) -> Vec<pb::CallSums> {
        let mut curve: Vec<_> = (0..self.length.steps).map(|_| pb::CallSums::default()).collect();
        for point in points.iter().filter(|point| trunk.is_empty() || point.trunk == trunk) {
            let index = point.at_ms.checked_sub(self.from_ms).map(|ms| ms / self.length.step_ms);
            let step = index.and_then(|index| curve.get_mut(usize::try_from(index).ok()?));
            if let (Some(step), Some(more)) = (step, &point.sums) {
                *step = totals::total([&*step, more]);
            }
        }
        curve
    }

    pub(super) async fn trunk_sums(&self, ask: &Ask, trunk: &str) -> Option<pb::TrunkSumsReply> {
        let request = pb::TrunkSumsRequest {
            from_ms: self.from_ms,
            to_ms: self.to_ms,
            trunk: trunk.to_owned(),
            ..Default::default()
        };
        ask.history(rpc!(HistoryClient.trunks(request))).await
    }
}
