//! The adaptive predictor of one band: two poles and six zeros (G.722 §3.6).

use super::inner::Zeros;

/// The amount by which one sample changes the coefficient of a zero.
pub(super) const ZERO_STEP: i16 = 128;

#[derive(Clone, Copy, Default)]
pub(super) struct Predictor {
    /// The prediction of the next sample.
    pub(super) estimate: i32,
    /// The share of the zeros in it.
    zero_estimate: i32,
    /// With 14 fractional bits.
    poles: [i32; 2],
    /// Twice the last reconstructed sample.
    doubled: i32,
    /// The signs of the last two samples that the zeros alone have reconstructed, as 0 or -1.
    signs: [i32; 2],
    zeros: Zeros,
}

impl Predictor {
    /// Takes the quantised difference between a sample and its estimate, and estimates the next sample.
    #[inline(always)]
    pub(super) fn adapt(&mut self, difference: i32) {
        let doubled = saturated(2 * (self.estimate + difference));
        self.adapt_poles((self.zero_estimate + difference) >> 31);
        let of_poles = ((self.poles[0] * doubled) >> 15) + ((self.poles[1] * self.doubled) >> 15);
        self.doubled = doubled;
        self.zero_estimate = saturated(self.zeros.adapt(to_i16(difference)));
        self.estimate = saturated(saturated(of_poles) + self.zero_estimate);
    }

    /// The signs are as good as random, so no branch depends on them.
    #[inline(always)]
    fn adapt_poles(&mut self, sign: i32) {
        let [first, second] = self.poles;
        let [flip_1, flip_2] = self.signs.map(|earlier| earlier ^ sign);
        let pull = negated_if(!flip_1, saturated(4 * first)).min(i16::MAX.into()) >> 7;
        let second = pull + negated_if(flip_2, 128) + ((second * 127) >> 7);
        // These limits keep the filter stable.
        let second = second.clamp(-12_288, 12_288);
        let limit = 15_360 - second;
        let first = (negated_if(flip_1, 192) + ((first * 255) >> 8)).min(limit).max(-limit);
        self.poles = [first, second];
        self.signs = [sign, self.signs[0]];
    }
}

/// `mask` is 0 or -1.
fn negated_if(mask: i32, value: i32) -> i32 {
    (value ^ mask) - mask
}

pub(super) fn saturated(value: i32) -> i32 {
    value.clamp(i16::MIN.into(), i16::MAX.into())
}

#[expect(clippy::cast_possible_truncation, reason = "the callers' values fit")]
pub(super) fn to_i16(value: i32) -> i16 {
    value as i16
}
