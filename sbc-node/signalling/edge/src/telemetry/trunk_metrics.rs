//! Counts how calls fare at each trunk that they are sent to: answer-seizure ratio (ASR), network
//! effectiveness ratio (NER), duration and post-dial delay.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::histogram::Histogram;
use sbc_base::metrics::number;
use sbc_contract::{AttemptCause, Cdr, CdrAttempt};

use super::trunk_family::{TrunkFamily, TrunkLabels};

const DELAY_SECONDS: [f64; 9] = [0.1, 0.25, 0.5, 1.0, 2.0, 3.0, 5.0, 8.0, 15.0];

/// The label of a trunk. Only the configuration names trunks, so their number is limited.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(super) struct Trunk {
    trunk: Arc<str>,
}

impl TrunkLabels for Trunk {
    fn trunks(&self) -> impl Iterator<Item = &str> {
        [&*self.trunk].into_iter()
    }
}

/// `metrics.rs` names and describes these.
#[derive(Debug)]
pub(super) struct TrunkMetrics {
    pub(super) attempts: TrunkFamily<Trunk, Counter>,
    pub(super) answered: TrunkFamily<Trunk, Counter>,
    pub(super) effective: TrunkFamily<Trunk, Counter>,
    pub(super) talked_seconds: TrunkFamily<Trunk, Counter<f64, AtomicU64>>,
    pub(super) delay_seconds: TrunkFamily<Trunk, Histogram>,
}

impl Default for TrunkMetrics {
    fn default() -> Self {
        TrunkMetrics {
            attempts: TrunkFamily::default(),
            answered: TrunkFamily::default(),
            effective: TrunkFamily::default(),
            talked_seconds: TrunkFamily::default(),
            delay_seconds: TrunkFamily::new(|| Histogram::new(DELAY_SECONDS)),
        }
    }
}

impl TrunkMetrics {
    /// Makes no series for a trunk that has had no calls.
    pub(super) fn of(&self, trunk: &Arc<str>) -> [(&'static str, f64); 4] {
        let trunk = Trunk { trunk: Arc::clone(trunk) };
        let count = |metric: &TrunkFamily<Trunk, Counter>| {
            metric.family.get(&trunk).map_or(0.0, |counter| number(counter.get()))
        };
        let talked = self.talked_seconds.family.get(&trunk).map_or(0.0, |counter| counter.get());
        [
            ("sbc_trunk_attempts", count(&self.attempts)),
            ("sbc_trunk_answered", count(&self.answered)),
            ("sbc_trunk_effective", count(&self.effective)),
            ("sbc_trunk_talked_seconds", talked),
        ]
    }

    pub(super) fn retain_trunks(&self, is_known: &impl Fn(&str) -> bool) {
        let TrunkMetrics { attempts, answered, effective, talked_seconds, delay_seconds } = self;
        for counter in [attempts, answered, effective] {
            counter.retain_trunks(is_known);
        }
        talked_seconds.retain_trunks(is_known);
        delay_seconds.retain_trunks(is_known);
    }

    pub(super) fn ended(&self, cdr: &Cdr) {
        for attempt in cdr.attempts.iter().filter(|attempt| cdr.counts(attempt)) {
            let trunk = Trunk { trunk: Arc::clone(&attempt.trunk) };
            self.attempts.get_or_create(&trunk).inc();
            // Adding 0 makes the series, so that a trunk without an answer has a ratio too.
            self.answered.get_or_create(&trunk).inc_by(is_answered(attempt).into());
            self.effective.get_or_create(&trunk).inc_by(is_effective(attempt).into());
        }
        let Some(leg) = cdr.leg_to_trunk() else { return };
        let trunk = Trunk { trunk: Arc::clone(&leg.trunk) };
        let seconds =
            |from: u64, to: u64| Duration::from_millis(to.saturating_sub(from)).as_secs_f64();
        if let Some(heard_ms) = cdr.ringing_ms.or(cdr.answered_ms) {
            self.delay_seconds.get_or_create(&trunk).observe(seconds(cdr.started_ms, heard_ms));
        }
        if let Some(answered_ms) = cdr.answered_ms {
            self.talked_seconds.get_or_create(&trunk).inc_by(seconds(answered_ms, cdr.ended_ms));
        }
    }
}

fn is_answered(attempt: &CdrAttempt) -> bool {
    attempt.cause.is_none() && (200..300).contains(&attempt.status)
}

/// Whether the network did its part, and the people at the two ends decided the outcome.
fn is_effective(attempt: &CdrAttempt) -> bool {
    match &attempt.cause {
        None => matches!(attempt.status, 200..300 | 480 | 486 | 487 | 600 | 603 | 607 | 608),
        Some(cause) => matches!(
            cause,
            AttemptCause::NoAnswer
                | AttemptCause::Cancelled
                | AttemptCause::DoNotDisturb
                | AttemptCause::LineBusy
                | AttemptCause::Forwarded
        ),
    }
}

#[cfg(test)]
mod tests {
    use sbc_contract::CdrLeg;

    use super::*;
    use sbc_contract::fixtures::cdr;

    #[test]
    fn a_call_counts_at_each_trunk_that_it_tried() {
        let mut call = cdr(1);
        let answered = call.attempts[0].clone();
        let at = |trunk: &str, status, cause| CdrAttempt {
            trunk: trunk.into(),
            status,
            cause,
            ..answered.clone()
        };
        call.attempts = vec![
            at("silent", 408, Some(AttemptCause::Silent)),
            at("busy", 486, None),
            at("pbx", 200, None),
        ];
        call.b = Some(CdrLeg { trunk: "pbx".into(), ..CdrLeg::default() });
        let metrics = TrunkMetrics::default();
        metrics.ended(&call);
        let counts = |name: &str| {
            let trunk = Trunk { trunk: name.into() };
            [&metrics.attempts, &metrics.answered, &metrics.effective]
                .map(|family| family.get_or_create(&trunk).get())
        };
        assert_eq!(
            [counts("silent"), counts("busy"), counts("pbx")],
            [[1, 0, 0], [1, 0, 1], [1, 1, 1]]
        );
        assert_eq!(metrics.talked_seconds.get_or_create(&Trunk { trunk: "pbx".into() }).get(), 3.0);
    }
}
