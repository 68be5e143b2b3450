//! Detects in-band DTMF in audio at 8 kHz, within the limits of ITU-T Q.24 (Table A-1).
//!
//! | | accepted | refused |
//! |---|---|---|
//! | error of a frequency | up to 1.5 % | from 3.5 % |
//! | duration | from 40 ms | up to 23 ms |
//! | level of the high tone against the low one | -8 to +4 dB | |
//! | pause between digits | from 40 ms | up to 10 ms |
//!
//! Every 5 ms, eight Goertzel filters look at the last 16 ms. A window so short cannot tell
//! frequencies 3.5 % apart by their levels, but the advance of a filter's phase between two windows
//! can. Speech is refused because the two tones must be steady and have most of the energy.

use std::f32::consts::{PI, TAU};
use std::sync::LazyLock;

use media_types::Digit;

use super::keypad::{DtmfEvent, FREQUENCIES_HZ, KEYPAD};
use crate::signal::{amplitude, to_single};

const RATE_HZ: f32 = 8_000.0;
const WINDOW: usize = 128;
/// The samples between two windows.
const HOP: usize = 40;
const HOP_MS: u16 = 5;

/// Windows in a row that begin a digit. A tone of 23 ms fills at most four, one of 40 ms six.
const HITS: u16 = 5;
/// Windows in a row that end a digit. A break of 10 ms spoils at most five, one of 40 ms seven.
const MISSES: u16 = 6;
/// The silence that ends any digit.
pub(super) const RELEASE_MS: u32 = 50;

/// The quietest tone. Q.24 accepts from -25 dBm0 and refuses below -55.
const LEVEL_MIN_DBM0: f64 = -38.0;
const FREQUENCY_ERROR_MAX: f32 = 0.024;
/// The power of the high tone over that of the low one: -9.5 to +5.5 dB.
const TWIST: std::ops::RangeInclusive<f32> = 0.112..=3.55;
/// The share of the energy that both tones must have to begin a digit.
const PURITY_TO_BEGIN: f32 = 0.85;
/// The share of the energy that both tones must have for a digit to continue.
const PURITY_TO_HOLD: f32 = 0.5;

struct Tables {
    /// A Hann window.
    window: [f32; WINDOW],
    /// The angle by which each frequency advances in one sample, and its cosine and sine.
    step: [f32; 8],
    cos: [f32; 8],
    sin: [f32; 8],
    energy_min: f32,
}

static TABLES: LazyLock<Tables> = LazyLock::new(|| {
    let step = FREQUENCIES_HZ.map(|hz| TAU * to_single(hz) / RATE_HZ);
    Tables {
        window: std::array::from_fn(|n| (PI * (n as f32 + 0.5) / WINDOW as f32).sin().powi(2)),
        step,
        cos: step.map(f32::cos),
        sin: step.map(f32::sin),
        // The squares of the window have a mean of 3/8, those of a sine wave one of 1/2.
        energy_min: to_single(amplitude(LEVEL_MIN_DBM0)).powi(2) * WINDOW as f32 * 3.0 / 16.0,
    }
});

/// The output of the eight filters for one window.
#[derive(Clone, Copy, Default)]
struct Spectrum {
    real: [f32; 8],
    imaginary: [f32; 8],
    /// The energy of the whole window.
    total: f32,
}

impl Spectrum {
    fn of(samples: &[f32; WINDOW]) -> Spectrum {
        let tables = &*TABLES;
        let factors = tables.cos.map(|cos| 2.0 * cos);
        let mut last = [0.0; 8];
        let mut before = [0.0; 8];
        let mut total = 0.0;
        for (sample, weight) in samples.iter().zip(&tables.window) {
            let value = sample * weight;
            total += value * value;
            let next = std::array::from_fn(|i| factors[i] * last[i] + (value - before[i]));
            before = last;
            last = next;
        }
        Spectrum {
            real: std::array::from_fn(|i| last[i] - tables.cos[i] * before[i]),
            imaginary: std::array::from_fn(|i| tables.sin[i] * before[i]),
            total,
        }
    }

    /// The part of `total` that a tone at exactly a filter's frequency explains.
    fn energy(&self, filter: usize) -> f32 {
        (self.real[filter].powi(2) + self.imaginary[filter].powi(2)) * 3.0 / WINDOW as f32
    }

    /// The strongest of the four filters from `first`.
    fn strongest(&self, first: usize) -> usize {
        let stronger = |a: &usize, b: &usize| self.energy(*a).total_cmp(&self.energy(*b));
        (first..first + 4).max_by(stronger).unwrap_or(first)
    }

    /// The energy of the tone in a filter, if its frequency is right.
    fn tone(&self, previous: &Spectrum, filter: usize) -> Option<f32> {
        let phase = |spectrum: &Spectrum| spectrum.imaginary[filter].atan2(spectrum.real[filter]);
        let step = TABLES.step[filter];
        let ahead = phase(self) - phase(previous) - step * HOP as f32;
        let error = ((ahead + PI).rem_euclid(TAU) - PI) / HOP as f32;
        if error.abs() > FREQUENCY_ERROR_MAX * step {
            return None;
        }
        // The window attenuates a tone that is off the filter's frequency. A bell curve
        // approximates the loss.
        let bins = error * WINDOW as f32 / TAU;
        Some(self.energy(filter) * (1.3 * bins * bins).exp())
    }
}

/// The DTMF digit found in one window.
#[derive(Clone, Copy)]
struct Detection {
    code: u8,
    /// Whether both frequencies are right.
    tuned: bool,
    /// Whether the tones meet all limits. Otherwise they can continue a digit, but not begin one.
    clear: bool,
}

/// A digit that is down.
#[derive(Clone, Copy)]
struct Held {
    digit: Digit,
    misses: u16,
}

/// Detects in-band DTMF in one stream.
pub(super) struct Detector {
    samples: [f32; WINDOW],
    /// The number of samples collected for the next window.
    filled: usize,
    previous: Spectrum,
    /// The digit code that the latest windows showed, and the number of these windows.
    candidate: Option<(u8, u16)>,
    held: Option<Held>,
    trace: Option<u8>,
}

impl Detector {
    pub(super) fn new() -> Detector {
        Detector {
            samples: [0.0; WINDOW],
            filled: WINDOW - HOP,
            previous: Spectrum::default(),
            candidate: None,
            held: None,
            trace: None,
        }
    }

    pub(super) fn is_key_down(&self) -> bool {
        self.held.is_some()
    }

    /// The code of a digit whose two tones any window has shown since the last call.
    pub(super) fn take_trace(&mut self) -> Option<u8> {
        self.trace.take()
    }

    /// The number of samples until the detector decides again.
    pub(super) fn wanted(&self) -> usize {
        WINDOW - self.filled
    }

    /// Takes at most [`Detector::wanted`] samples.
    pub(super) fn push(
        &mut self,
        samples: impl Iterator<Item = f32>,
        out: &mut impl FnMut(DtmfEvent),
    ) {
        for (slot, sample) in self.samples[self.filled..].iter_mut().zip(samples) {
            *slot = sample;
            self.filled += 1;
        }
        if self.filled < WINDOW {
            return;
        }
        let spectrum = Spectrum::of(&self.samples);
        let detection = detect(&spectrum, &self.previous);
        self.previous = spectrum;
        self.samples.copy_within(HOP.., 0);
        self.filled = WINDOW - HOP;
        if let Some(Detection { code, tuned, .. }) = detection
            && (tuned || self.held.is_some_and(|held| held.digit.code == code))
        {
            self.trace = Some(code);
        }
        self.hold(detection, out);
        self.begin(detection, out);
    }

    /// Lengthens or ends the digit that is down.
    fn hold(&mut self, detection: Option<Detection>, out: &mut impl FnMut(DtmfEvent)) {
        let Some(held) = &mut self.held else { return };
        if detection.is_some_and(|detection| detection.code == held.digit.code) {
            let more_ms = (held.misses + 1) * HOP_MS;
            held.digit.duration_ms = held.digit.duration_ms.saturating_add(more_ms);
            held.misses = 0;
            return;
        }
        held.misses += 1;
        if held.misses == MISSES {
            out(DtmfEvent::Up(held.digit));
            self.held = None;
        }
    }

    /// Counts the windows that show the same digit, and begins it when they are enough.
    fn begin(&mut self, detection: Option<Detection>, out: &mut impl FnMut(DtmfEvent)) {
        let Some(Detection { code, clear: true, .. }) = detection else {
            self.candidate = None;
            return;
        };
        let hits = match self.candidate {
            Some((candidate, hits)) if candidate == code => hits.saturating_add(1),
            Some(_) | None => 1,
        };
        self.candidate = Some((code, hits));
        if hits >= HITS && self.held.is_none() {
            let digit = Digit { code, duration_ms: (hits + 1) * HOP_MS };
            self.held = Some(Held { digit, misses: 0 });
            out(DtmfEvent::Down(digit));
        }
    }
}

fn detect(spectrum: &Spectrum, previous: &Spectrum) -> Option<Detection> {
    let row = spectrum.strongest(0);
    let column = spectrum.strongest(4);
    let (low, high) = (spectrum.energy(row), spectrum.energy(column));
    if low.min(high) < TABLES.energy_min || low + high < PURITY_TO_HOLD * spectrum.total {
        return None;
    }
    let tones = spectrum.tone(previous, row).zip(spectrum.tone(previous, column));
    let clear = tones.is_some_and(|(low, high)| {
        TWIST.contains(&(high / low)) && low + high >= PURITY_TO_BEGIN * spectrum.total
    });
    Some(Detection { code: KEYPAD[row][column - 4], tuned: tones.is_some(), clear })
}
