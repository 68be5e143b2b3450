//! The adaptive predictor of one band (G.722 §3.6) and the quantiser of the lower band, for any processor.

use super::band::LOWER_BOUNDS;
use crate::signal::saturated;

/// A filter with two poles and six zeros. All coefficients have 14 fractional bits.
#[derive(Clone, Copy, Default)]
pub(super) struct Predictor {
    estimate: i32,
    /// The share of the zeros in the estimate.
    zero_estimate: i32,
    poles: [i32; 2],
    /// Twice the last reconstructed sample.
    doubled: i32,
    /// The signs of the last two samples that the zeros alone have reconstructed, as 0 or -1.
    signs: [i32; 2],
    /// Their leak of 1/256 keeps them within 16 bits.
    zeros: [i32; 6],
    /// The newest first.
    differences: [i32; 6],
}

impl Predictor {
    /// The prediction of the next sample.
    pub(super) fn estimate(&self) -> i32 {
        self.estimate
    }

    /// The interval of the lower band's quantiser that contains a sample's difference from the estimate, and
    /// whether the difference is negative.
    #[inline(always)]
    pub(super) fn quantise(&self, sample: i16, scale: i16) -> (usize, bool) {
        let difference = i32::from(saturated(i32::from(sample) - self.estimate));
        let size = difference ^ (difference >> 31);
        let is_reached = |bound: &u16| (i32::from(*bound) * i32::from(scale)) >> 12 <= size;
        (LOWER_BOUNDS.partition_point(is_reached), difference < 0)
    }

    /// Takes the quantised difference between a sample and its estimate, and estimates the next sample.
    #[inline(always)]
    pub(super) fn adapt(&mut self, difference: i16) {
        let difference = i32::from(difference);
        let doubled = saturated(2 * (self.estimate + difference)).into();
        self.adapt_poles((self.zero_estimate + difference) >> 31);
        let of_poles = ((self.poles[0] * doubled) >> 15) + ((self.poles[1] * self.doubled) >> 15);
        self.doubled = doubled;
        self.adapt_zeros(difference);
        let of_zeros = self.zeros.iter().zip(self.differences).map(|(b, d)| (b * d) >> 14).sum();
        self.zero_estimate = saturated(of_zeros).into();
        self.estimate = saturated(i32::from(saturated(of_poles)) + self.zero_estimate).into();
    }

    /// The signs are as good as random, so no branch depends on them.
    #[inline(always)]
    fn adapt_poles(&mut self, sign: i32) {
        let [first, second] = self.poles;
        let [flip_1, flip_2] = self.signs.map(|earlier| earlier ^ sign);
        let pull = negated_if(!flip_1, saturated(4 * first).into()).min(i16::MAX.into()) >> 7;
        let second = pull + negated_if(flip_2, 128) + ((second * 127) >> 7);
        // These limits keep the filter stable.
        let second = second.clamp(-12_288, 12_288);
        let limit = 15_360 - second;
        let first = (negated_if(flip_1, 192) + ((first * 255) >> 8)).min(limit).max(-limit);
        self.poles = [first, second];
        self.signs = [sign, self.signs[0]];
    }

    #[inline(always)]
    fn adapt_zeros(&mut self, difference: i32) {
        let step = if difference == 0 { 0 } else { 128 };
        for (zero, earlier) in self.zeros.iter_mut().zip(self.differences) {
            *zero = ((*zero * 255) >> 8) + negated_if((earlier ^ difference) >> 31, step);
        }
        self.differences.copy_within(..5, 1);
        self.differences[0] = difference;
    }
}

/// `mask` is 0 or -1.
fn negated_if(mask: i32, value: i32) -> i32 {
    (value ^ mask) - mask
}
