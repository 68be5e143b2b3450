//! Classifies 20 ms of audio. It shares no code with the SBC's detectors.

use std::f64::consts::TAU;
use std::path::Path;
use std::process::Command;

/// The samples of 20 ms at 8 kHz.
pub(crate) const FRAME: usize = 160;
/// The frequencies that phones and prompts of the tests have.
const TONES_HZ: [u32; 6] = [300, 440, 600, 1_000, 2_000, 2_100];
const ROWS_HZ: [u32; 4] = [697, 770, 852, 941];
const COLUMNS_HZ: [u32; 4] = [1_209, 1_336, 1_477, 1_633];
const KEYPAD: &str = "123A456B789C*0#D";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FrameContent {
    Silence,
    Tone(u32),
    Key(char),
    Other,
}

/// The two frequencies of a DTMF digit.
pub(crate) fn dtmf_hz(key: char) -> [u32; 2] {
    let index = KEYPAD.find(key).expect("a key");
    [ROWS_HZ[index / 4], COLUMNS_HZ[index % 4]]
}

/// Judges samples at 8 kHz.
pub(crate) fn hear(samples: &[i16]) -> FrameContent {
    let count = samples.len() as f64;
    let energy: f64 = samples.iter().map(|sample| f64::from(*sample).powi(2)).sum();
    if energy < 200.0 * 200.0 * count {
        return FrameContent::Silence;
    }
    // The share of the energy at one frequency, by Goertzel's algorithm.
    let share = |hz: u32| {
        let factor = 2.0 * (TAU * f64::from(hz) / 8_000.0).cos();
        let (mut last, mut before) = (0.0, 0.0);
        for sample in samples {
            (last, before) = (f64::from(*sample) + factor * last - before, last);
        }
        2.0 * (last * last + before * before - factor * last * before) / count / energy
    };
    if let Some(hz) = TONES_HZ.into_iter().find(|hz| share(*hz) > 0.8) {
        return FrameContent::Tone(hz);
    }
    let strong = |group: [u32; 4]| group.into_iter().position(|hz| share(hz) > 0.25);
    match (strong(ROWS_HZ), strong(COLUMNS_HZ)) {
        (Some(row), Some(column)) => {
            FrameContent::Key(char::from(KEYPAD.as_bytes()[row * 4 + column]))
        }
        (None, _) | (_, None) => FrameContent::Other,
    }
}

/// Whether the frames have half a second of a tone. Late and lost packets may spoil some of them.
pub(crate) fn has_tone(frames: &[FrameContent], hz: u32) -> bool {
    let is_tone = |frame: &&FrameContent| **frame == FrameContent::Tone(hz);
    frames.windows(32).any(|frames| frames.iter().filter(is_tone).count() >= 25)
}

/// The frames of a WAV file, which a phone may still be writing.
pub(crate) fn frames_of(file: &Path) -> Vec<FrameContent> {
    let raw = ["-t", "raw", "-r", "8000", "-e", "signed", "-b", "16", "-L", "-", "remix", "1"];
    let out = Command::new("sox").arg("--ignore-length").arg(file).args(raw).output().expect("sox");
    let (samples, _) = out.stdout.as_chunks::<2>();
    let samples: Vec<i16> = samples.iter().map(|bytes| i16::from_le_bytes(*bytes)).collect();
    samples.as_chunks::<FRAME>().0.iter().map(|frame| hear(frame)).collect()
}
