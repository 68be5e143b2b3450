//! Samples: their rates and levels, sine waves and noise.

use std::f64::consts::TAU;

/// The rate of samples between a decoder and an encoder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rate {
    /// 8 kHz.
    Narrow,
    /// 16 kHz.
    Wide,
}

impl Rate {
    pub fn hz(self) -> u32 {
        match self {
            Rate::Narrow => 8_000,
            Rate::Wide => 16_000,
        }
    }

    /// The number of samples in `ms` milliseconds.
    pub fn samples(self, ms: usize) -> usize {
        ms * (self.hz() as usize / 1_000)
    }

    /// The number of samples that last as long as `ticks` of an RTP clock.
    pub(crate) fn samples_in(self, ticks: u32, clock_hz: u32) -> usize {
        let samples = u64::from(ticks) * u64::from(self.hz()) / u64::from(clock_hz);
        usize::try_from(samples).unwrap_or(usize::MAX)
    }

    /// The ticks of an RTP clock that last as long as `samples`.
    pub(crate) fn ticks_in(self, samples: usize, clock_hz: u32) -> u32 {
        let ticks = samples as u64 * u64::from(clock_hz) / u64::from(self.hz());
        u32::try_from(ticks).unwrap_or(u32::MAX)
    }
}

/// The value of the overload point, 0 dBov.
pub(crate) const FULL_SCALE: f64 = 32_768.0;

/// The nearest sample; values beyond the range are clipped.
#[expect(clippy::cast_possible_truncation, reason = "the cast saturates")]
pub(crate) fn to_sample(value: f64) -> i16 {
    (value + 0.5_f64.copysign(value)) as i16
}

/// The nearest sample to an integer.
#[cfg(any(test, not(target_arch = "x86_64")))]
#[expect(clippy::cast_possible_truncation, reason = "the value is clamped")]
pub(crate) fn saturated(value: i32) -> i16 {
    value.clamp(i16::MIN.into(), i16::MAX.into()) as i16
}

/// A value in the precision of filters.
#[expect(clippy::cast_possible_truncation, reason = "24 bits are enough for audio of 16")]
pub(crate) fn to_single(value: f64) -> f32 {
    value as f32
}

/// The level of a sine wave at full scale, between the values of A-law and µ-law (G.711 §4).
const FULL_SCALE_DBM0: f64 = 3.15;

/// The amplitude of a sine wave at this level.
pub(crate) fn amplitude(dbm0: f64) -> f64 {
    FULL_SCALE * 10_f64.powf((dbm0 - FULL_SCALE_DBM0) / 20.0)
}

/// The mean of the squares of the samples.
pub(crate) fn power(samples: &[i16]) -> f64 {
    let sum: i64 = samples.iter().map(|sample| i64::from(*sample).pow(2)).sum();
    sum as f64 / samples.len().max(1) as f64
}

/// An endless sine wave. Each value follows from the two before it, without trigonometry.
#[derive(Clone, Debug)]
pub(crate) struct Sine {
    factor: f64,
    previous: f64,
    current: f64,
}

impl Sine {
    pub(crate) fn new(hz: f64, dbm0: f64, rate: Rate) -> Sine {
        let step = TAU * hz / f64::from(rate.hz());
        Sine { factor: 2.0 * step.cos(), previous: -amplitude(dbm0) * step.sin(), current: 0.0 }
    }

    fn advance(&mut self) -> f64 {
        let value = self.current;
        self.current = self.factor * value - self.previous;
        self.previous = value;
        value
    }
}

/// Appends `count` samples of the sum of the waves; without waves, silence.
pub(crate) fn mix(waves: &mut [Sine], count: usize, samples: &mut Vec<i16>) {
    samples.extend((0..count).map(|_| to_sample(waves.iter_mut().map(Sine::advance).sum())));
}

/// White noise from a linear congruential generator.
#[derive(Debug, Default)]
pub(crate) struct Noise(u32);

impl Noise {
    /// Appends `count` samples at a level in dBov.
    pub(crate) fn fill(&mut self, dbov: f64, count: usize, samples: &mut Vec<i16>) {
        // The peak of evenly distributed values is √3 times their root mean square.
        let peak = FULL_SCALE * 10_f64.powf(dbov / 20.0) * 3_f64.sqrt();
        samples.extend((0..count).map(|_| to_sample(peak * self.advance())));
    }

    /// The next value, between -1 and 1.
    pub(crate) fn advance(&mut self) -> f64 {
        self.0 = self.0.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        f64::from(self.0.cast_signed()) / f64::from(i32::MAX)
    }
}

/// Signals and measurements for the tests of this crate.
#[cfg(test)]
pub(crate) mod testing {
    use super::*;

    /// A tone of -10 dBm0.
    pub(crate) fn tone(hz: f64, rate: Rate, ms: usize) -> Vec<i16> {
        let mut samples = Vec::new();
        mix(&mut [Sine::new(hz, -10.0, rate)], rate.samples(ms), &mut samples);
        samples
    }

    /// The level in dBm0 of one frequency, as the mean power in pieces of 50 ms.
    pub(crate) fn level_at(hz: f64, rate: Rate, samples: &[i16]) -> f64 {
        let step = TAU * hz / f64::from(rate.hz());
        let pieces = samples.chunks_exact(rate.samples(50));
        let count = pieces.len() as f64;
        let squares = pieces.map(|piece| {
            let part = |wave: fn(f64) -> f64| -> f64 {
                (0..).zip(piece).map(|(n, x)| f64::from(*x) * wave(step * f64::from(n))).sum()
            };
            (2.0 * part(f64::sin).hypot(part(f64::cos)) / piece.len() as f64).powi(2)
        });
        10.0 * (squares.sum::<f64>() / count / amplitude(0.0).powi(2)).log10()
    }

    /// Asserts that the samples are the [`tone`] of this frequency, and little else.
    #[track_caller]
    pub(crate) fn assert_tone(hz: f64, rate: Rate, samples: &[i16], what: impl std::fmt::Debug) {
        let level = level_at(hz, rate, samples);
        let total = 10.0 * (2.0 * power(samples) / amplitude(0.0).powi(2)).log10();
        assert!((level + 10.0).abs() < 3.0, "{what:?}: {hz} Hz has {level:.1} dBm0");
        assert!(total - level < 1.0, "{what:?}: {level:.1} of {total:.1} dBm0 are the tone");
    }
}
