//! Ratios and means of call totals, and the charts that show them.

use std::collections::BTreeMap;

use sbc_files::time::unix_ms;
use sbc_proto::admin::v1::{CallSums, CurvePoint, LoadSums, TrunkSums};

use crate::show::chart::{Chart, Series, Step};
use crate::show::inline::{Inline, badge};
use crate::show::tone::Tone;
use crate::show::words::{self, measure, quotient};

/// The load reaches the history in periods of this length, and this long after their end.
const LOAD_PERIOD_MS: u64 = 10_000;
const LOAD_DELAY_MS: u64 = 2_000;
/// Below this MOS people complain. The history counts bad calls by the same limit.
const BAD_MOS: f64 = 3.5;
const GOOD_MOS: f64 = 4.0;

/// The totals of several steps of time.
pub(super) fn total<'a>(all: impl IntoIterator<Item = &'a CallSums>) -> CallSums {
    let mut total = CallSums::default();
    for sums in all {
        macro_rules! add {
            ($($field:ident),*) => { $(total.$field = total.$field.saturating_add(sums.$field);)* };
        }
        add!(attempts, answered, effective, status_3xx, status_4xx, status_5xx, status_6xx);
        add!(delay_ms, delays, duration_ms, score_hundredths, scores, bad_scores);
        add!(packets, lost, jitter_us, jitters, omitted, limited, missing_audio, dropped);
        total.bad_audio = total.bad_audio.saturating_add(bad_audio(sums));
        if let Some(more) = sums.load {
            let load = total.load.get_or_insert_default();
            load.call_ms = load.call_ms.saturating_add(more.call_ms);
            load.until_ms = load.until_ms.max(more.until_ms);
            load.peak_calls = load.peak_calls.max(more.peak_calls);
            load.peak_calls_per_second = load.peak_calls_per_second.max(more.peak_calls_per_second);
        }
    }
    total
}

/// The points of several cells as those of one. Their peaks are added, like those of a cell's nodes.
pub(super) fn together<'a>(points: impl Iterator<Item = &'a CurvePoint>) -> Vec<CurvePoint> {
    let mut steps = BTreeMap::<u64, Vec<&CallSums>>::new();
    for point in points {
        steps.entry(point.at_ms).or_default().extend(&point.sums);
    }
    let point = |(at_ms, cells): (u64, Vec<&CallSums>)| {
        let mut sums = total(cells.iter().copied());
        let peak = |of: fn(LoadSums) -> u64| {
            cells.iter().filter_map(|cell| cell.load).map(of).fold(0, u64::saturating_add)
        };
        if let Some(load) = &mut sums.load {
            load.peak_calls = peak(|load| load.peak_calls);
            load.peak_calls_per_second = peak(|load| load.peak_calls_per_second);
        }
        CurvePoint { at_ms, trunk: String::new(), sums: Some(sums) }
    };
    steps.into_iter().map(point).collect()
}

/// The totals of both directions of a trunk.
pub(super) fn of_trunk(trunk: &TrunkSums) -> CallSums {
    total(trunk.inbound.iter().chain(&trunk.outbound))
}

fn percent(part: u64, whole: u64) -> Option<f64> {
    quotient(part, whole).map(|share| share * 100.0)
}

pub(super) fn failed(sums: &CallSums) -> u64 {
    sums.attempts.saturating_sub(sums.effective)
}

/// The calls with bad audio. Earlier releases have counted only those with a low MOS.
pub(super) fn bad_audio(sums: &CallSums) -> u64 {
    sums.bad_audio.max(sums.bad_scores)
}

pub(super) fn asr(sums: &CallSums) -> Option<f64> {
    percent(sums.answered, sums.attempts)
}

pub(super) fn ner(sums: &CallSums) -> Option<f64> {
    percent(sums.effective, sums.attempts)
}

pub(super) fn delay_ms(sums: &CallSums) -> Option<f64> {
    quotient(sums.delay_ms, sums.delays)
}

pub(super) fn duration_s(sums: &CallSums) -> Option<f64> {
    quotient(sums.duration_ms, sums.answered).map(|ms| ms / 1_000.0)
}

pub(super) fn mos(sums: &CallSums) -> Option<f64> {
    quotient(sums.score_hundredths, sums.scores).map(|hundredths| hundredths / 100.0)
}

pub(super) fn loss(sums: &CallSums) -> Option<f64> {
    percent(sums.lost, sums.packets.saturating_add(sums.lost))
}

pub(super) fn jitter_ms(sums: &CallSums) -> Option<f64> {
    quotient(sums.jitter_us, sums.jitters).map(|us| us / 1_000.0)
}

pub(super) fn mos_tone(score: f64) -> Tone {
    match score {
        GOOD_MOS.. => Tone::Good,
        BAD_MOS.. => Tone::Warn,
        _ => Tone::Bad,
    }
}

pub(super) fn mos_badge(score: Option<f64>) -> Inline {
    score.map(|own| badge(mos_tone(own), measure(score, 1, ""))).unwrap_or_default()
}

/// The number of the calls that a limit has refused, before `suffix`; empty if there are none.
pub(super) fn limited_badge(sums: &CallSums, suffix: &str) -> Inline {
    if sums.limited == 0 {
        return Inline::default();
    }
    badge(Tone::Warn, words::count(sums.limited) + suffix)
}

pub(super) fn series(
    name: &'static str,
    tone: Tone,
    curve: &[CallSums],
    value: impl Fn(&CallSums) -> Option<f64>,
) -> Series {
    Series { name, tone, values: curve.iter().map(value).collect() }
}

/// Steps without calls have no value.
pub(super) fn counts(
    name: &'static str,
    tone: Tone,
    curve: &[CallSums],
    count: impl Fn(&CallSums) -> u64,
) -> Series {
    series(name, tone, curve, |sums| {
        (sums.attempts > 0 || sums.status_3xx > 0).then(|| count(sums) as f64)
    })
}

pub(super) fn calls_chart(step_name: &str, steps: Vec<Step>, curve: &[CallSums]) -> Chart {
    let series = vec![
        counts("answered", Tone::Good, curve, |sums| sums.answered),
        counts("missed", Tone::Plain, curve, |sums| sums.effective.saturating_sub(sums.answered)),
        counts("failed", Tone::Bad, curve, failed),
    ];
    Chart::bars(format!("Calls per {step_name}"), steps, series)
}

pub(super) fn ratios_chart(steps: Vec<Step>, curve: &[CallSums]) -> Chart {
    let series = vec![
        series("reached (NER)", Tone::Info, curve, ner),
        series("answered (ASR)", Tone::Good, curve, asr),
    ];
    Chart::lines("Ratios", "%", 100.0, steps, series)
}

/// The charts of concurrent calls and of new calls a second. `spans` has the beginning and the end
/// of each step.
pub(super) fn load_charts(
    steps: impl Fn() -> Vec<Step>,
    spans: &[(u64, u64)],
    curve: &[CallSums],
) -> [Chart; 2] {
    let now_ms = unix_ms();
    // The lines begin with the first call, because the history may be younger than the period.
    let first = curve.iter().position(|sums| sums.attempts > 0 || sums.load.is_some());
    let chart = |title, of_step: fn(&CallSums, (u64, u64), u64) -> Option<StepLoad>| {
        let mut loads = Vec::new();
        for (index, (sums, span)) in curve.iter().zip(spans).enumerate() {
            let has_begun = first.is_some_and(|first| index >= first);
            loads.push(if has_begun { of_step(sums, *span, now_ms) } else { None });
        }
        let peaks = loads.iter().map(|load| load.as_ref()?.peak).collect();
        let means = loads.iter().map(|load| Some(load.as_ref()?.mean)).collect();
        let series = vec![
            Series { name: "peak", tone: Tone::Plain, values: peaks },
            Series { name: "mean", tone: Tone::Info, values: means },
        ];
        Chart::lines(title, "", 2.0, steps(), series)
    };
    [chart("Concurrent calls", concurrent_calls), chart("Calls a second", call_rate)]
}

/// The load in one step of time. Its mean is never above its peak.
#[derive(Debug, PartialEq)]
struct StepLoad {
    peak: Option<f64>,
    mean: f64,
}

/// The length of the part of a step whose samples are in the history; `None` if there is none yet.
fn sampled_ms(load: &LoadSums, (from_ms, to_ms): (u64, u64), now_ms: u64) -> Option<u64> {
    let due_ms = now_ms.saturating_sub(LOAD_DELAY_MS) / LOAD_PERIOD_MS * LOAD_PERIOD_MS;
    // Samples may arrive before they are due, and a period without calls has none.
    due_ms.max(load.until_ms).min(to_ms).checked_sub(from_ms).filter(|ms| *ms > 0)
}

fn concurrent_calls(sums: &CallSums, span: (u64, u64), now_ms: u64) -> Option<StepLoad> {
    let load = load(sums)?;
    let mean = quotient(load.call_ms, sampled_ms(&load, span, now_ms)?)?;
    let peak = load.peak_calls as f64;
    // The first sample of a step also covers the end of the step before.
    Some(StepLoad { peak: Some(peak), mean: mean.min(peak) })
}

fn call_rate(sums: &CallSums, span: (u64, u64), now_ms: u64) -> Option<StepLoad> {
    let (from_ms, to_ms) = span;
    // One call in the first moment of a step is not many calls a second.
    let lasted_ms = now_ms.min(to_ms).checked_sub(from_ms)?.max(1_000);
    let mean = quotient(sums.attempts.saturating_mul(1_000), lasted_ms)?;
    let sampled = load(sums).filter(|load| sampled_ms(load, span, now_ms).is_some());
    // Calls are counted before their samples arrive, and some second had at least the mean.
    let peak = sampled.map(|load| mean.max(load.peak_calls_per_second as f64));
    Some(StepLoad { peak, mean })
}

/// `None` for calls that an earlier release has counted without their load.
fn load(sums: &CallSums) -> Option<LoadSums> {
    sums.load.or_else(|| (sums.attempts == 0).then(LoadSums::default))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const MINUTE: (u64, u64) = (60_000, 120_000);

    #[test]
    fn steady_calls_are_their_own_mean_also_when_samples_arrive_early() {
        for now_ms in (70_000..130_000).step_by(250) {
            let until_ms = (now_ms - now_ms % LOAD_PERIOD_MS).min(MINUTE.1);
            let call_ms = 5 * (until_ms - MINUTE.0);
            let load = LoadSums { call_ms, peak_calls: 9, until_ms, ..LoadSums::default() };
            let sums = CallSums { load: Some(load), ..CallSums::default() };
            let expected = StepLoad { peak: Some(9.0), mean: 5.0 };
            assert_eq!(concurrent_calls(&sums, MINUTE, now_ms), Some(expected), "at {now_ms}");
        }
    }

    proptest! {
        #[test]
        fn no_mean_is_above_its_peak(
            (attempts, call_ms, peak) in (0..500_u64, 0..900_000_u64, 0..9_u64),
            (until_ms, now_ms) in (0..130_000_u64, 50_000..130_000_u64),
        ) {
            let load = LoadSums { samples: 1, call_ms, peak_calls: peak, peak_calls_per_second: peak, until_ms };
            let sums = CallSums { attempts, load: Some(load), ..CallSums::default() };
            let both = [concurrent_calls(&sums, MINUTE, now_ms), call_rate(&sums, MINUTE, now_ms)];
            for own in both.into_iter().flatten() {
                prop_assert!(own.peak.is_none_or(|peak| own.mean <= peak), "{own:?}");
            }
        }
    }
}
