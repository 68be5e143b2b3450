//! The load of a node and its trunks: the rates of the last seconds, and the totals for history.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use sbc_proto::admin::v1 as pb;

/// The rates are the means of this many samples.
const SAMPLES_MAX: usize = 10;
/// Totals go to history at the end of each such period. It divides a minute.
const TOTALS_EVERY_MS: u64 = 10_000;

/// The calls of the node or of one trunk in a sample.
#[derive(Clone, Copy, Debug, Default)]
pub struct CallLoad {
    /// In progress at its end.
    pub concurrent: u64,
    /// Begun since the previous sample.
    pub new: u64,
}

/// The load since the previous sample.
#[derive(Debug, Default)]
pub struct LoadSample {
    pub lasted_ms: u64,
    pub cpu_seconds: f64,
    /// By trunk, and under `""` for the whole node. Those without calls are left out.
    pub calls: BTreeMap<Arc<str>, CallLoad>,
}

/// The totals of one period, by trunk as in a sample.
#[derive(Debug, Default, PartialEq)]
pub struct LoadTotals {
    pub at_ms: u64,
    pub trunks: BTreeMap<Arc<str>, pb::LoadSums>,
}

#[derive(Debug, Default)]
pub struct Meter {
    /// The latest first.
    samples: VecDeque<LoadSample>,
    totals: LoadTotals,
}

impl Meter {
    /// Returns the totals of a period that has ended, if it had calls.
    pub fn add(&mut self, now_ms: u64, sample: LoadSample) -> Option<LoadTotals> {
        let at_ms = now_ms - now_ms % TOTALS_EVERY_MS;
        let next = LoadTotals { at_ms, trunks: BTreeMap::new() };
        let ended = (at_ms != self.totals.at_ms).then(|| std::mem::replace(&mut self.totals, next));
        // A sample that was cut short must not multiply its calls.
        let lasted_ms = sample.lasted_ms.max(1_000);
        for (trunk, calls) in &sample.calls {
            let sums = self.totals.trunks.entry(Arc::clone(trunk)).or_default();
            sums.samples += 1;
            sums.until_ms = at_ms + TOTALS_EVERY_MS;
            sums.call_ms += calls.concurrent * sample.lasted_ms;
            sums.peak_calls = sums.peak_calls.max(calls.concurrent);
            let rate = (calls.new * 1_000 + lasted_ms / 2) / lasted_ms;
            sums.peak_calls_per_second = sums.peak_calls_per_second.max(rate);
        }
        self.samples.truncate(SAMPLES_MAX - 1);
        self.samples.push_front(sample);
        ended.filter(|totals| !totals.trunks.is_empty())
    }

    /// The new calls of a trunk, or with `""` of the node.
    pub fn calls_per_second(&self, trunk: &str) -> f64 {
        self.per_second(|sample| sample.calls.get(trunk).map_or(0.0, |calls| calls.new as f64))
    }

    /// The CPU time that the process uses; 1 is one core.
    pub fn cpu(&self) -> f64 {
        self.per_second(|sample| sample.cpu_seconds)
    }

    fn per_second(&self, amount: impl Fn(&LoadSample) -> f64) -> f64 {
        let lasted_ms: u64 = self.samples.iter().map(|sample| sample.lasted_ms).sum();
        let amount = self.samples.iter().fold(0.0, |sum, sample| sum + amount(sample));
        amount * 1_000.0 / lasted_ms.max(1) as f64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(lasted_ms: u64, concurrent: u64, new: u64) -> LoadSample {
        let calls = BTreeMap::from([("t".into(), CallLoad { concurrent, new })]);
        LoadSample { lasted_ms, cpu_seconds: 0.5, calls }
    }

    #[test]
    fn a_late_sample_counts_by_its_length_and_totals_leave_when_their_period_ends() {
        let mut meter = Meter::default();
        assert_eq!(meter.add(61_000, sample(1_000, 10, 4)), None);
        assert_eq!(meter.add(64_000, sample(3_000, 2, 6)), None);
        let rates = [meter.calls_per_second("t"), meter.calls_per_second("other"), meter.cpu()];
        assert_eq!(rates, [2.5, 0.0, 0.25]);
        let totals = meter.add(70_000, LoadSample::default()).unwrap();
        let sums = pb::LoadSums {
            samples: 2,
            call_ms: 16_000,
            peak_calls: 10,
            peak_calls_per_second: 4,
            until_ms: 70_000,
        };
        assert_eq!(totals, LoadTotals { at_ms: 60_000, trunks: [("t".into(), sums)].into() });
        assert_eq!(meter.add(80_000, LoadSample::default()), None);
    }
}
