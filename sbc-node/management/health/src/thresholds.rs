//! The settings by which a trunk's calls are judged.

use std::time::Duration;

use serde::Deserialize;

/// The points at which the calls of a trunk raise an alarm.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AlarmThresholds {
    /// The least number and share of bad calls among the latest ones.
    pub bad_calls: u32,
    pub bad_percent: u32,
    /// The least number of calls in a row without a good one.
    pub fruitless_calls: u32,
    /// The share of the usual ASR below which the ASR has fallen.
    pub asr_percent: u32,
    /// The time for which the calls must be bad.
    pub after: Duration,
}

impl AlarmThresholds {
    /// The number of the latest calls that are judged.
    pub const CALLS: u32 = 40;
}

impl Default for AlarmThresholds {
    fn default() -> AlarmThresholds {
        AlarmThresholds {
            bad_calls: 10,
            bad_percent: 50,
            fruitless_calls: 30,
            asr_percent: 50,
            after: Duration::from_secs(10),
        }
    }
}

/// One way in which a trunk is judged by its calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum CallCheck {
    CallsTo,
    CallsFrom,
    Asr,
    Mos,
    NoAudio,
}

impl CallCheck {
    pub const ALL: [CallCheck; 5] = [
        CallCheck::CallsTo,
        CallCheck::CallsFrom,
        CallCheck::Asr,
        CallCheck::Mos,
        CallCheck::NoAudio,
    ];

    /// Its name in the file, between nodes, and in the id of its alarm.
    pub fn name(self) -> &'static str {
        match self {
            CallCheck::CallsTo => "calls-to",
            CallCheck::CallsFrom => "calls-from",
            CallCheck::Asr => "asr",
            CallCheck::Mos => "mos",
            CallCheck::NoAudio => "no-audio",
        }
    }
}
