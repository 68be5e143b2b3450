//! Events about the audio of calls: DTMF and announcements for applications, and the quality of
//! trunks.

use std::sync::Arc;

use hashbrown::HashMap;
use parking_lot::Mutex;
use sbc_contract::media::{AudioCodec, Mos, Side};
use sbc_contract::{AudioEvent, AudioEventKind};

use super::events::EventHub;

/// The MOS of a trunk is averaged over this time.
const WINDOW_MS: u64 = 60_000;
/// Reloads may keep adding trunk names. From this number on, trunks without a recent MOS are
/// dropped.
const TRUNKS_MAX: usize = 10_000;

impl EventHub {
    /// A DTMF digit was received, an announcement has ended, or audio cannot be decoded. DTMF is
    /// never logged.
    pub fn audio(&self, event: &AudioEvent) {
        let (kind, mut details) = match &event.what {
            AudioEventKind::Digit(digit) => (
                "call.digit",
                vec![("key", digit.key().into()), ("duration-ms", digit.duration_ms.to_string())],
            ),
            AudioEventKind::Played(sound) => ("call.played", vec![("sound", sound.to_string())]),
            AudioEventKind::Gathered { keys, end } => {
                ("call.gathered", vec![("keys", keys.0.clone()), ("end", end.as_str().into())])
            }
            AudioEventKind::BadPayload(codec) => {
                let codec = codec.map_or("unknown", AudioCodec::name);
                tracing::warn!(call = %event.call, codec, "audio cannot be decoded");
                ("call.bad-payload", vec![("codec", codec.into())])
            }
        };
        let side = match event.side {
            Side::A => "caller",
            Side::B => "callee",
        };
        details.push(("side", side.into()));
        self.publish(kind, || (event.call.to_string(), details));
    }

    /// The mean MOS of a trunk has crossed its limit.
    pub fn trunk_quality(&self, trunk: &str, turn: QualityTurn) {
        let mos = format!("{:.2}", turn.mean.value());
        if turn.is_low {
            tracing::warn!(%trunk, %mos, "the audio from the trunk has been bad for a minute");
        }
        let kind = if turn.is_low { "trunk.quality-low" } else { "trunk.quality-ok" };
        self.publish(kind, || (trunk.to_owned(), vec![("mos", mos)]));
    }
}

/// The mean MOS of a trunk in a minute in which that mean has crossed the limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QualityTurn {
    pub mean: Mos,
    pub is_low: bool,
}

/// The MOS values of each trunk in the current minute, from all shards.
#[derive(Debug, Default)]
pub struct TrunkMos(Mutex<HashMap<Arc<str>, Window>>);

#[derive(Debug, Default)]
struct Window {
    began_ms: u64,
    last_ms: u64,
    sum: u64,
    count: u64,
    is_low: bool,
}

impl TrunkMos {
    /// Adds the MOS of 10 s of one call.
    pub fn add(&self, now_ms: u64, trunk: Arc<str>, mos: Mos, limit: Mos) -> Option<QualityTurn> {
        let mut trunks = self.0.lock();
        if trunks.len() >= TRUNKS_MAX {
            trunks.retain(|_, window| window.last_ms + WINDOW_MS > now_ms);
        }
        let window = trunks.entry(trunk).or_default();
        // Start a new window after a pause, so that one bad value is not taken for a minute's mean.
        if window.count == 0 || now_ms.saturating_sub(window.last_ms) > WINDOW_MS {
            *window = Window { began_ms: now_ms, is_low: window.is_low, ..Window::default() };
        }
        window.last_ms = now_ms;
        window.sum += u64::from(mos.0);
        window.count += 1;
        if now_ms.saturating_sub(window.began_ms) < WINDOW_MS {
            return None;
        }
        let mean = Mos(u16::try_from(window.sum / window.count).unwrap_or(u16::MAX));
        window.count = 0;
        let is_low = mean < limit;
        let was_low = std::mem::replace(&mut window.is_low, is_low);
        (was_low != is_low).then_some(QualityTurn { mean, is_low })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bad_minute_is_reported_once_and_so_is_its_end() {
        let scores = TrunkMos::default();
        let mut turns = Vec::new();
        for second in (0..400).step_by(10) {
            let mos = if (70..210).contains(&second) { Mos(250) } else { Mos(440) };
            turns.extend(scores.add(second * 1_000, "carrier".into(), mos, Mos(350)));
            assert_eq!(scores.add(second * 1_000, "pbx".into(), Mos(440), Mos(350)), None);
        }
        let low = QualityTurn { mean: Mos(250), is_low: true };
        assert_eq!(turns, [low, QualityTurn { mean: Mos(440), is_low: false }]);
    }

    #[test]
    fn bad_intervals_that_are_hours_apart_are_no_bad_minute() {
        let scores = TrunkMos::default();
        for hour in 1..4 {
            assert_eq!(scores.add(hour * 3_600_000, "carrier".into(), Mos(100), Mos(350)), None);
        }
    }
}
