//! Compares the ASR of a trunk with its usual one.
//!
//! Calls are judged in batches. The lower the usual ASR, the more calls a batch needs before a fall
//! to the threshold cannot be chance. Only batches without a fall become part of the usual ASR.

use serde::{Deserialize, Serialize};

use super::latch::Verdict;
use crate::thresholds::AlarmThresholds;

/// A low batch is at least this many standard deviations below the usual ASR.
const DEVIATIONS: f64 = 4.0;
const BATCH_CALLS_MIN: f64 = 30.0;
/// A trunk that would need larger batches answers too few calls to be judged.
const BATCH_CALLS_MAX: f64 = 10_000.0;
const BATCH_MIN_MS: u64 = 20_000;
/// A batch that takes longer is dropped: at night, few calls are answered without any fault.
const BATCH_MAX_MS: u64 = 3_600_000;
/// The usual ASR is known when it has the calls of this many batches.
const KNOWN_AFTER_BATCHES: f64 = 3.0;
/// Low batches must go on for this long. When traffic stops, its last results are those of the
/// calls that ring until their timeout.
const LOW_FOR_MS: u64 = 120_000;
/// The weight of a call in the usual ASR halves in this much time with traffic.
const HALF_LIFE_MS: f64 = 86_400_000.0;

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
struct Counts {
    calls: f64,
    answered: f64,
}

impl Counts {
    fn asr(self) -> f64 {
        self.answered / self.calls.max(1.0)
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Asr {
    usual: Counts,
    batch: Counts,
    batch_began_ms: u64,
    /// The end of the first of the low batches that have come in a row.
    low_since_ms: Option<u64>,
    verdict: Verdict,
}

impl Asr {
    pub(super) fn add(&mut self, now_ms: u64, is_answered: bool) {
        if self.batch.calls == 0.0 {
            // A low batch from before a long pause and one after it are not in a row.
            if now_ms.abs_diff(self.batch_began_ms) > BATCH_MAX_MS {
                self.low_since_ms = None;
            }
            self.batch_began_ms = now_ms;
        }
        self.batch.calls += 1.0;
        self.batch.answered += f64::from(u8::from(is_answered));
    }

    /// Drops the calls that are not judged yet.
    pub(super) fn drop_batch(&mut self) {
        self.batch = Counts::default();
    }

    /// Drops everything but the usual ASR.
    pub(super) fn reset(&mut self) {
        *self = Asr { usual: self.usual, ..Asr::default() };
    }

    /// The usual share of answered calls, once it is known.
    pub(super) fn usual(&self, thresholds: &AlarmThresholds) -> Option<f64> {
        let size = self.batch_size(thresholds)?;
        (self.usual.calls >= KNOWN_AFTER_BATCHES * size).then(|| self.usual.asr())
    }

    pub(super) fn is_good(&self) -> bool {
        self.verdict == Verdict::Good
    }

    /// Judges the batch if it is complete.
    pub(super) fn verdict(
        &mut self,
        now_ms: u64,
        is_raised: bool,
        thresholds: &AlarmThresholds,
    ) -> Verdict {
        let lasted_ms = now_ms.abs_diff(self.batch_began_ms);
        let size = self.usual(thresholds).and(self.batch_size(thresholds));
        let size = size.unwrap_or(BATCH_CALLS_MIN);
        if self.batch.calls > 0.0 && lasted_ms > BATCH_MAX_MS && !is_raised {
            self.reset();
        } else if self.batch.calls >= size && lasted_ms >= BATCH_MIN_MS {
            let batch = std::mem::take(&mut self.batch);
            self.verdict = self.judge(now_ms, batch, thresholds);
            if self.low_since_ms.is_none() && !is_raised {
                self.learn(batch, lasted_ms);
            }
        }
        self.verdict.clone()
    }

    fn judge(&mut self, now_ms: u64, batch: Counts, thresholds: &AlarmThresholds) -> Verdict {
        let Some(usual) = self.usual(thresholds) else { return Verdict::Unclear };
        let low = low_share(thresholds);
        if batch.asr() >= usual * low {
            let good = f64::midpoint(low, 1.0);
            self.low_since_ms = None;
            return if batch.asr() >= usual * good { Verdict::Good } else { Verdict::Unclear };
        }
        if now_ms.abs_diff(*self.low_since_ms.get_or_insert(now_ms)) < LOW_FOR_MS {
            return Verdict::Unclear;
        }
        let (asr, usual) = (batch.asr() * 100.0, usual * 100.0);
        Verdict::Bad(format!(
            "{asr:.0} % of the last {:.0} calls, usually {usual:.0} %",
            batch.calls
        ))
    }

    fn learn(&mut self, batch: Counts, lasted_ms: u64) {
        let weight = 0.5_f64.powf(lasted_ms as f64 / HALF_LIFE_MS);
        self.usual.calls = self.usual.calls * weight + batch.calls;
        self.usual.answered = self.usual.answered * weight + batch.answered;
    }

    /// The calls that a batch needs, by the variance of the binomial distribution.
    fn batch_size(&self, thresholds: &AlarmThresholds) -> Option<f64> {
        let usual = self.usual.asr();
        let size = (DEVIATIONS / (1.0 - low_share(thresholds))).powi(2) * (1.0 - usual) / usual;
        (size <= BATCH_CALLS_MAX).then(|| size.max(BATCH_CALLS_MIN))
    }
}

/// A batch below this share of the usual ASR is low.
fn low_share(thresholds: &AlarmThresholds) -> f64 {
    f64::from(thresholds.asr_percent) / 100.0
}
