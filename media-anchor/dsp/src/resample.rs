//! Changes the rate of samples with a polyphase filter.
//!
//! The resampler of `audio-codec` computes a table of 24 kB for each stream, where doubling or
//! halving needs 256 bytes. Its filter also has 24 taps at any ratio, too few for music at 48 kHz.

use std::f64::consts::{PI, TAU};

use crate::signal::{to_sample, to_single};

/// The length of the filter, in samples of the lower rate.
const SPAN: usize = 32;
/// The frequency at which the filter passes half of the amplitude, as a share of the lower rate:
/// 3,760 of 8,000 Hz.
const CUTOFF: f64 = 0.47;
/// Products that are summed side by side, so that the compiler can use vector instructions.
const LANES: usize = 8;

/// Resamples one stream, which it delays by 16 samples of the lower rate.
pub struct Resampler {
    /// The output has `up` samples for each `down` samples of the input.
    up: usize,
    down: usize,
    taps: usize,
    /// `up` filters of `taps` coefficients each.
    filters: Vec<f32>,
    input: Vec<f32>,
    /// The start of the next output sample in `input`, in parts of `1 / up` samples.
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
        Resampler { up, down, taps, filters, input: vec![0.0; taps - 1], position: 0 }
    }

    /// Appends the samples that `samples` become.
    pub fn resample(&mut self, samples: &[i16], out: &mut Vec<i16>) {
        self.input.extend(samples.iter().map(|sample| f32::from(*sample)));
        let mut start = self.position / self.up;
        let mut phase = self.position % self.up;
        let (whole, parts) = (self.down / self.up, self.down % self.up);
        while let Some(window) = self.input.get(start..start + self.taps) {
            let filter = &self.filters[phase * self.taps..][..self.taps];
            out.push(to_sample(f64::from(dot_product(window, filter))));
            start += whole;
            phase += parts;
            if phase >= self.up {
                phase -= self.up;
                start += 1;
            }
        }
        self.input.drain(..samples.len());
        self.position = (start - samples.len()) * self.up + phase;
    }
}

/// A low-pass filter under a Blackman window, `offset` samples from its centre.
fn coefficient(offset: f64, cutoff: f64, taps: usize) -> f32 {
    let ideal =
        if offset == 0.0 { 2.0 * cutoff } else { (TAU * cutoff * offset).sin() / (PI * offset) };
    let angle = TAU * offset / taps as f64;
    to_single(ideal * (0.42 + 0.5 * angle.cos() + 0.08 * (2.0 * angle).cos()))
}

fn dot_product(left: &[f32], right: &[f32]) -> f32 {
    let mut sums = [0.0; LANES];
    for (left, right) in left.as_chunks::<LANES>().0.iter().zip(right.as_chunks::<LANES>().0) {
        for lane in 0..LANES {
            sums[lane] += left[lane] * right[lane];
        }
    }
    sums.iter().sum()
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
    fn what_the_lower_rate_cannot_carry_is_removed() {
        for from_hz in [16_000, 44_100, 48_000] {
            let out = resampled(4_600.0, from_hz, Rate::Narrow, 160);
            assert!(power(&out[100..]) < 25.0, "60 dB below the tone, from {from_hz} Hz");
        }
        let mirrored = level_at(5_000.0, Rate::Wide, &resampled(3_000.0, 8_000, Rate::Wide, 160));
        assert!(mirrored < -65.0, "{mirrored}");
    }
}
