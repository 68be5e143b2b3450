//! The thresholds of the alarms about a trunk's calls.

use hashbrown::HashMap;
use sbc_health::thresholds::AlarmThresholds;
use serde::Deserialize;
use toml::Spanned;

use crate::convert::Context;
use crate::raw;
use crate::value::Span;

/// `[trunk.alarms]`
///
/// Thresholds of the trunk's [call quality alarms](metrics.md#alarms-about-calls).
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "kebab-case")]
pub(super) struct RawAlarms {
    /// Minimum number of failed or bad-audio calls, among the last 40, for an alarm. Default: `10`.
    bad_calls: Option<Spanned<u32>>,
    /// Minimum percentage of failed or bad-audio calls. The alarm clears at half this value.
    /// Default: `50`.
    bad_percent: Option<Spanned<u32>>,
    /// Consecutive calls that reach nobody before an alarm is raised; 40 at most. Default: `30`.
    fruitless_calls: Option<Spanned<u32>>,
    /// Raises an alarm when the ASR falls below this percentage of its usual value; 10 to 90. The
    /// alarm clears halfway between this percentage and 100. Default: `50`.
    asr_percent: Option<Spanned<u32>>,
    /// Time that a threshold must stay exceeded before the alarm is raised. Default: `"10s"`.
    after: Option<Span>,
}

/// The thresholds that differ from the defaults, by the name of their trunk.
pub(super) fn convert(cx: &mut Context<'_>, file: &raw::File) -> HashMap<String, AlarmThresholds> {
    let mut all = HashMap::new();
    for trunk in file.trunk.iter().map(Spanned::get_ref) {
        let own = thresholds(cx, &trunk.alarms);
        if own != AlarmThresholds::default() {
            all.insert(trunk.name.get_ref().clone(), own);
        }
    }
    all
}

fn thresholds(cx: &mut Context<'_>, raw: &RawAlarms) -> AlarmThresholds {
    let default = AlarmThresholds::default();
    let calls = 1..=AlarmThresholds::CALLS;
    AlarmThresholds {
        bad_calls: cx.bounded(raw.bad_calls.as_ref(), default.bad_calls, calls.clone()),
        bad_percent: cx.bounded(raw.bad_percent.as_ref(), default.bad_percent, 1..=100),
        fruitless_calls: cx.bounded(raw.fruitless_calls.as_ref(), default.fruitless_calls, calls),
        asr_percent: cx.bounded(raw.asr_percent.as_ref(), default.asr_percent, 10..=90),
        after: raw.after.map_or(default.after, |after| after.0),
    }
}
