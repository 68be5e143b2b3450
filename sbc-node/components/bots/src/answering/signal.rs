//! The measures of one frame of 20 ms: whether it stands out from the line's noise, and whether it is one tone.

use std::collections::VecDeque;
use std::f32::consts::TAU;

const FRAMES_A_SECOND: f32 = 50.0;
/// Levels are in dB below full scale. Below this one a frame stands for lost or suppressed packets.
const NO_SIGNAL_DB: f32 = -75.0;
const ALWAYS_QUIET_DB: f32 = -52.0;
const ALWAYS_LOUD_DB: f32 = -30.0;
const ABOVE_NOISE_DB: f32 = 8.0;
/// Speech has a dip within this many frames.
const NOISE_FRAMES: usize = 75;
const TONE_MIN_DB: f32 = -45.0;
/// The share of a frame's power that its strongest frequency must have. A vowel has more in its harmonics.
const TONE_PURITY: f32 = 0.85;

fn power(frame: &[i16]) -> f32 {
    frame.iter().map(|&sample| f32::from(sample).powi(2)).sum::<f32>() / frame.len().max(1) as f32
}

fn decibels(power: f32) -> f32 {
    10.0 * (power / 32_768f32.powi(2)).log10()
}

/// The levels of the last frames. The lowest is that of the noise.
#[derive(Default)]
pub(super) struct Loudness(VecDeque<f32>);

impl Loudness {
    pub(super) fn is_loud(&mut self, frame: &[i16]) -> bool {
        let level = decibels(power(frame));
        if level < NO_SIGNAL_DB {
            return false;
        }
        if self.0.len() == NOISE_FRAMES {
            self.0.pop_front();
        }
        self.0.push_back(level);
        let noise = self.0.iter().copied().fold(level, f32::min);
        level > (noise + ABOVE_NOISE_DB).clamp(ALWAYS_QUIET_DB, ALWAYS_LOUD_DB)
    }
}

#[derive(Clone, Copy)]
pub(super) struct Tone {
    pub(super) hz: f32,
    level_db: f32,
}

impl Tone {
    pub(super) fn of(frame: &[i16]) -> Option<Tone> {
        let power = power(frame);
        let level_db = decibels(power);
        if level_db < TONE_MIN_DB {
            return None;
        }
        // The count is off by at most one, which is 25 Hz.
        let guess = swings(frame, power.sqrt() / 2.0) * FRAMES_A_SECOND / 2.0;
        let near = [-25.0, -12.5, 0.0, 12.5, 25.0, 37.5].map(|offset| guess + offset);
        let powers = near.into_iter().map(|hz| (hz, power_at(frame, hz)));
        let (hz, strongest) = powers.max_by(|one, other| one.1.total_cmp(&other.1))?;
        (strongest >= TONE_PURITY * power).then_some(Tone { hz, level_db })
    }

    /// A voice does not hold both its pitch and its level.
    pub(super) fn goes_on_in(self, later: Tone) -> bool {
        (self.hz - later.hz).abs() <= 25.0 && (self.level_db - later.level_db).abs() <= 2.0
    }
}

/// Counts the changes between `threshold` and its negative. Noise would add to a count of zero crossings.
fn swings(frame: &[i16], threshold: f32) -> f32 {
    let (mut count, mut was_above) = (0.0, None);
    for sample in frame.iter().map(|&sample| f32::from(sample)) {
        let is_above = sample > 0.0;
        if sample.abs() > threshold && was_above.replace(is_above) == Some(!is_above) {
            count += 1.0;
        }
    }
    count
}

/// Goertzel's algorithm.
fn power_at(frame: &[i16], hz: f32) -> f32 {
    let length = frame.len() as f32;
    let factor = 2.0 * (TAU * hz / (length * FRAMES_A_SECOND)).cos();
    let (mut last, mut before) = (0.0, 0.0);
    for &sample in frame {
        (last, before) = (f32::from(sample) + factor * last - before, last);
    }
    2.0 * (last * last + before * before - factor * last * before) / (length * length)
}
