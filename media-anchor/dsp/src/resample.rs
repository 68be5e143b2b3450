//! Changes the rate of samples with a polyphase filter.
//!
//! The resampler of `audio-codec` computes a table of 24 kB for each stream, where doubling or
//! halving needs 128 bytes. Its filter also has 24 taps at any ratio, too few for music at 48 kHz.

use std::f64::consts::{PI, TAU};

use crate::fir::{LANES, Scaling, filter, filter_twice, with_history};
use crate::signal::to_sample;

/// The length of the filter, in samples of the lower rate.
const SPAN: usize = 32;
/// The frequency at which the filter passes half of the amplitude, as a share of the lower rate:
/// 3,760 of 8,000 Hz.
const CUTOFF: f64 = 0.47;
/// The fractional bits of a coefficient. The sizes of a filter's coefficients add up to less than 3, so the sum of
/// their products with any samples fits 32 bits.
const FRACTION: i32 = 14;
const SCALING: Scaling = Scaling { fraction: FRACTION, rounding: 1 << (FRACTION - 1) };

/// Resamples one stream, which it delays by 16 samples of the lower rate.
pub struct Resampler {
    /// The output has `up` samples for each `down` samples of the input.
    up: usize,
    down: usize,
    taps: usize,
    /// `up` filters of `taps` coefficients each.
    filters: Vec<i16>,
    /// The last `taps - 1` samples of the input.
    history: Vec<i16>,
    /// The start of the next output sample in `history`, in parts of `1 / up` samples.
    position: usize,
}

impl Resampler {
    /// Both rates must be above zero.
    pub fn new(from_hz: u32, to_hz: u32) -> Resampler {
        let common = greatest_common_divisor(from_hz, to_hz);
        let up = (to_hz / common) as usize;
        let down = (from_hz / common) as usize;
        let taps = (SPAN * down.max(up)).div_ceil(up).next_multiple_of(LANES);
        let cutoff = CUTOFF * up.min(down) as f64 / down as f64;
        let mut filters = Vec::with_capacity(up * taps);
        for phase in 0..up {
            let centre = (taps / 2 - 1) as f64 + phase as f64 / up as f64;
            filters.extend((0..taps).map(|tap| coefficient(tap as f64 - centre, cutoff, taps)));
        }
        Resampler { up, down, taps, filters, history: vec![0; taps - 1], position: 0 }
    }

    /// Appends the samples that `samples` become.
    pub fn resample(&mut self, samples: &[i16], out: &mut Vec<i16>) {
        let input = with_history(&mut self.history, samples);
        match *self.filters.as_chunks().0 {
            // Each call between G.711 and G.722 doubles the rate, so that case has code of its own.
            [even, odd] if self.up == 2 && self.down == 1 => double(&input, &[even, odd], out),
            _ => self.resample_at_any_ratio(&input, out),
        }
    }

    fn resample_at_any_ratio(&mut self, input: &[i16], out: &mut Vec<i16>) {
        let taps = self.taps;
        let mut start = self.position / self.up;
        let mut phase = self.position % self.up;
        let whole = self.down / self.up;
        let parts = self.down % self.up;
        while let Some(window) = input.get(start..start + taps) {
            out.push(filter(window, &self.filters[phase * taps..][..taps], SCALING));
            start += whole;
            phase += parts;
            if phase >= self.up {
                phase -= self.up;
                start += 1;
            }
        }
        let new_samples = input.len() - self.history.len();
        self.position = (start - new_samples) * self.up + phase;
    }
}

/// Appends two samples for each window of the input.
fn double(input: &[i16], filters: &[[i16; SPAN]; 2], out: &mut Vec<i16>) {
    let windows = input.array_windows();
    let start = out.len();
    out.resize(start + 2 * windows.len(), 0);
    for (samples, window) in out[start..].as_chunks_mut().0.iter_mut().zip(windows) {
        *samples = filter_twice(window, filters, SCALING);
    }
}

/// A low-pass filter under a Blackman window, `offset` samples from its centre.
fn coefficient(offset: f64, cutoff: f64, taps: usize) -> i16 {
    let ideal =
        if offset == 0.0 { 2.0 * cutoff } else { (TAU * cutoff * offset).sin() / (PI * offset) };
    let angle = TAU * offset / taps as f64;
    let window = 0.42 + 0.5 * angle.cos() + 0.08 * (2.0 * angle).cos();
    to_sample(ideal * window * f64::from(1 << FRACTION))
}

fn greatest_common_divisor(a: u32, b: u32) -> u32 {
    if b == 0 { a } else { greatest_common_divisor(b, a % b) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::signal::testing::{assert_tone, level_at};
    use crate::signal::{Rate, amplitude, power};

    /// One second of a tone, resampled in pieces of this length.
    fn resampled(hz: f64, from_hz: u32, to: Rate, piece: usize) -> Vec<i16> {
        let step = TAU * hz / f64::from(from_hz);
        let peak = amplitude(-10.0);
        let tone: Vec<i16> =
            (0..from_hz).map(|n| to_sample(peak * (step * f64::from(n)).sin())).collect();
        let mut resampler = Resampler::new(from_hz, to.hz());
        let mut out = Vec::new();
        tone.chunks(piece).for_each(|piece| resampler.resample(piece, &mut out));
        out
    }

    #[test]
    fn tones_keep_pitch_level_and_duration_however_the_input_is_cut() {
        for from_hz in [8_000, 11_025, 16_000, 22_050, 44_100, 48_000, 96_000] {
            for to in [Rate::Narrow, Rate::Wide] {
                let out = resampled(3_000.0, from_hz, to, 160);
                assert_eq!(out.len(), to.samples(1_000));
                assert_tone(3_000.0, to, &out, (from_hz, to));
                assert!((level_at(3_000.0, to, &out) + 10.0).abs() < 0.2);
                assert_eq!(out, resampled(3_000.0, from_hz, to, 1));
            }
        }
    }

    #[test]
    fn no_samples_can_overflow_the_sum_of_a_filter() {
        for from_hz in [4_000, 7_999, 8_000, 8_001, 11_025, 16_000, 44_100, 192_000] {
            for to_hz in [8_000, 16_000, 24_000] {
                let Resampler { filters, taps, .. } = Resampler::new(from_hz, to_hz);
                for filter in filters.chunks(taps) {
                    let size: i32 = filter.iter().map(|tap| i32::from(*tap).abs()).sum();
                    assert!(size < 3 << FRACTION, "{size} from {from_hz} to {to_hz} Hz");
                }
            }
        }
    }

    #[test]
    fn what_the_lower_rate_cannot_carry_is_removed() {
        for from_hz in [16_000, 44_100, 48_000] {
            let out = resampled(4_600.0, from_hz, Rate::Narrow, 160);
            assert!(power(&out[100..]) < 25.0, "60 dB below the tone, from {from_hz} Hz");
        }
        let mirrored = level_at(5_000.0, Rate::Wide, &resampled(3_000.0, 8_000, Rate::Wide, 160));
        assert!(mirrored < -65.0, "{mirrored}");
    }
}
