//! Judges each trunk by its calls.
//!
//! Only calls change a verdict. An alarm therefore lasts while there are no calls, until good ones
//! come, here or on another node.

mod asr;
mod latch;
mod recent;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use asr::Asr;
use latch::Latch;
use recent::RecentCalls;
use sbc_base::alarm::{Alarm, AlarmKind};
use sbc_contract::LegAudio;
use sbc_contract::media::Mos;
use serde::{Deserialize, Serialize};

use crate::observation::{Observation, TrunkOutcome};
use crate::thresholds::{AlarmThresholds, CallCheck};

/// A check without a call for this long is idle: the calls may have moved to another node.
const IDLE_AFTER_MS: u64 = 300_000;
/// The time for which a good call shows that its trunk is up.
const UP_FOR_MS: u64 = 3_600_000;

fn alarm_of(check: CallCheck, trunk: &str, facts: &str) -> Alarm {
    let alarm = |kind, what| Alarm::of_trunk(kind, trunk, &format!("{what}: {facts}"));
    match check {
        CallCheck::CallsTo => alarm(AlarmKind::Calls, "calls to it fail").part(check.name()),
        CallCheck::CallsFrom => alarm(AlarmKind::Calls, "calls from it fail").part(check.name()),
        CallCheck::Asr => alarm(AlarmKind::Asr, "its ASR has fallen"),
        CallCheck::Mos => alarm(AlarmKind::Mos, "calls have bad audio from it"),
        CallCheck::NoAudio => alarm(AlarmKind::NoAudio, "calls have no audio from it"),
    }
}

/// The part of a trunk's configuration that the judgement needs.
#[derive(Clone, Copy, Debug)]
pub struct TrunkRules {
    pub min_mos: Mos,
    /// Whether it takes calls from any address, so that calls without a route may be a scanner's.
    pub is_public: bool,
}

/// The state of a trunk by its calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    Failing,
    Unknown,
    Working,
}

/// The judgement of all trunks that have had calls.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Traffic(BTreeMap<String, TrunkTraffic>);

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct TrunkTraffic {
    calls_to: RecentCalls,
    calls_from: RecentCalls,
    asr: Asr,
    audio: RecentCalls,
    /// Whether audio came at all.
    audio_arrival: RecentCalls,
    /// The first four of [`CallCheck::ALL`]. Saved files have exactly that many.
    checks: [CheckState; 4],
    no_audio_check: CheckState,
    /// Those of the latest judgement.
    #[serde(skip)]
    thresholds: AlarmThresholds,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct CheckState {
    latch: Latch,
    last_call_ms: u64,
}

impl CheckState {
    fn has_call_within(&self, now_ms: u64, span_ms: u64) -> bool {
        now_ms.abs_diff(self.last_call_ms) < span_ms
    }
}

impl Traffic {
    pub fn observe(&mut self, now_ms: u64, trunk: &str, rules: TrunkRules, seen: Observation) {
        match self.0.get_mut(trunk) {
            Some(known) => known.observe(now_ms, rules, seen),
            None => self.0.entry(trunk.to_owned()).or_default().observe(now_ms, rules, seen),
        }
    }

    /// Raises and ends alarms. Must be called about once a second.
    pub fn judge(
        &mut self,
        now_ms: u64,
        thresholds: impl Fn(&str) -> AlarmThresholds,
        is_muted: impl Fn(&str, CallCheck) -> bool,
    ) {
        for (name, trunk) in &mut self.0 {
            trunk.thresholds = thresholds(name);
            trunk.judge(now_ms, |check| is_muted(name.as_str(), check));
        }
    }

    /// Forgets the other trunks, with their alarms and their usual ASR.
    pub fn retain(&mut self, is_kept: impl Fn(&str) -> bool) {
        self.0.retain(|name, _| is_kept(name));
    }

    pub fn alarms(&self) -> Vec<Alarm> {
        let alarms = self.0.iter().flat_map(|(name, trunk)| {
            let raised = move |check: CallCheck| {
                Some(alarm_of(check, name, trunk.check(check).latch.raised()?))
            };
            CallCheck::ALL.into_iter().filter_map(raised)
        });
        alarms.collect()
    }

    pub fn condition(&self, now_ms: u64, trunk: &str) -> Condition {
        let Some(trunk) = self.0.get(trunk) else { return Condition::Unknown };
        let directions = [CallCheck::CallsTo, CallCheck::CallsFrom];
        if directions.iter().any(|check| trunk.check(*check).latch.raised().is_some()) {
            return Condition::Failing;
        }
        // Calls from a trunk do not show that calls to it arrive, so they count only without those.
        let is_recent = |check| trunk.check(check).has_call_within(now_ms, UP_FOR_MS);
        let is_working = if is_recent(CallCheck::CallsTo) {
            trunk.calls_to.is_mostly_good()
        } else {
            is_recent(CallCheck::CallsFrom) && trunk.calls_from.is_mostly_good()
        };
        if is_working { Condition::Working } else { Condition::Unknown }
    }

    /// Whether a call to the trunk has ended recently, however it went.
    pub fn is_in_use(&self, now_ms: u64, trunk: &str) -> bool {
        let calls = self.0.get(trunk).map(|trunk| trunk.check(CallCheck::CallsTo));
        calls.is_some_and(|calls| calls.has_call_within(now_ms, UP_FOR_MS))
    }

    pub fn usual_asr(&self, trunk: &str) -> Option<f64> {
        let trunk = self.0.get(trunk)?;
        trunk.asr.usual(&trunk.thresholds)
    }

    /// The checks that the trunk passes by recent calls of this node.
    pub fn passed(&self, now_ms: u64, trunk: &str) -> Vec<CallCheck> {
        let Some(trunk) = self.0.get(trunk) else { return Vec::new() };
        CallCheck::ALL.into_iter().filter(|check| trunk.passes(now_ms, *check)).collect()
    }

    /// Whether an alarm waits for calls that no longer come to this node.
    pub fn has_idle_alarm(&self, now_ms: u64) -> bool {
        let mut trunks = self.0.values();
        trunks.any(|trunk| CallCheck::ALL.iter().any(|check| trunk.has_idle_alarm(now_ms, *check)))
    }

    /// Ends the idle alarms of a trunk whose checks, given by name, it passes on another node.
    pub fn passed_elsewhere(&mut self, now_ms: u64, trunk: &str, passed: &[String]) {
        let Some(trunk) = self.0.get_mut(trunk) else { return };
        for check in CallCheck::ALL {
            if trunk.has_idle_alarm(now_ms, check) && passed.iter().any(|name| name == check.name())
            {
                trunk.end(now_ms, check);
            }
        }
    }
}

impl TrunkTraffic {
    fn check(&self, check: CallCheck) -> &CheckState {
        self.checks.get(check as usize).unwrap_or(&self.no_audio_check)
    }

    fn check_mut(&mut self, check: CallCheck) -> &mut CheckState {
        self.checks.get_mut(check as usize).unwrap_or(&mut self.no_audio_check)
    }

    fn observe(&mut self, now_ms: u64, rules: TrunkRules, seen: Observation) {
        let check = match seen {
            Observation::CallTo(TrunkOutcome::Irrelevant)
            | Observation::CallFrom(TrunkOutcome::Irrelevant) => {
                return;
            }
            Observation::CallFrom(TrunkOutcome::Doubtful(_)) if rules.is_public => return,
            Observation::CallFrom(trunk_outcome) => {
                mark(&mut self.calls_from, trunk_outcome);
                CallCheck::CallsFrom
            }
            Observation::CallTo(trunk_outcome) => {
                if trunk_outcome != TrunkOutcome::Passed {
                    self.asr.add(now_ms, trunk_outcome == TrunkOutcome::Answered);
                    self.check_mut(CallCheck::Asr).last_call_ms = now_ms;
                }
                mark(&mut self.calls_to, trunk_outcome);
                CallCheck::CallsTo
            }
            Observation::Audio(LegAudio::Missing) => {
                self.audio_arrival.bad("no RTP from it was relayed".to_owned());
                CallCheck::NoAudio
            }
            Observation::Audio(LegAudio::Heard(mos)) => {
                self.audio_arrival.good();
                self.check_mut(CallCheck::NoAudio).last_call_ms = now_ms;
                if mos < rules.min_mos {
                    let (mos, limit) = (mos.value(), rules.min_mos.value());
                    self.audio.bad(format!("MOS {mos:.2}, below {limit:.2}"));
                } else {
                    self.audio.good();
                }
                CallCheck::Mos
            }
        };
        self.check_mut(check).last_call_ms = now_ms;
    }

    fn judge(&mut self, now_ms: u64, is_muted: impl Fn(CallCheck) -> bool) {
        let thresholds = self.thresholds;
        for check in CallCheck::ALL {
            let verdict = match check {
                CallCheck::CallsTo => self.calls_to.verdict(&thresholds),
                CallCheck::CallsFrom => self.calls_from.verdict(&thresholds),
                CallCheck::Mos => self.audio.verdict(&thresholds),
                CallCheck::NoAudio => self.audio_arrival.verdict(&thresholds),
                CallCheck::Asr => {
                    // Failing calls have an alarm of their own, and must not become usual.
                    if self.check(CallCheck::CallsTo).latch.is_troubled() {
                        self.asr.drop_batch();
                    }
                    let is_raised = self.check(check).latch.raised().is_some();
                    self.asr.verdict(now_ms, is_raised, &thresholds)
                }
            };
            let latch = &mut self.check_mut(check).latch;
            if is_muted(check) {
                *latch = Latch::default();
            } else {
                latch.follow(now_ms, verdict, thresholds.after);
            }
        }
    }

    fn passes(&self, now_ms: u64, check: CallCheck) -> bool {
        let is_good = match check {
            CallCheck::CallsTo => self.calls_to.is_good(&self.thresholds),
            CallCheck::CallsFrom => self.calls_from.is_good(&self.thresholds),
            CallCheck::Asr => self.asr.is_good(),
            CallCheck::Mos => self.audio.is_good(&self.thresholds),
            CallCheck::NoAudio => self.audio_arrival.is_good(&self.thresholds),
        };
        let state = self.check(check);
        is_good && !state.latch.is_troubled() && state.has_call_within(now_ms, IDLE_AFTER_MS)
    }

    fn has_idle_alarm(&self, now_ms: u64, check: CallCheck) -> bool {
        let state = self.check(check);
        state.latch.raised().is_some() && !state.has_call_within(now_ms, IDLE_AFTER_MS)
    }

    fn end(&mut self, now_ms: u64, check: CallCheck) {
        match check {
            CallCheck::CallsTo => self.calls_to = RecentCalls::default(),
            CallCheck::CallsFrom => self.calls_from = RecentCalls::default(),
            CallCheck::Asr => self.asr.reset(),
            CallCheck::Mos => self.audio = RecentCalls::default(),
            CallCheck::NoAudio => self.audio_arrival = RecentCalls::default(),
        }
        self.check_mut(check).latch.end(now_ms);
    }
}

fn mark(calls: &mut RecentCalls, trunk_outcome: TrunkOutcome) {
    match trunk_outcome {
        TrunkOutcome::Answered | TrunkOutcome::Missed | TrunkOutcome::Passed => calls.good(),
        TrunkOutcome::Doubtful(reason) => calls.doubtful(reason),
        TrunkOutcome::Failed(reason) => calls.bad(reason),
        TrunkOutcome::Irrelevant => {}
    }
}
