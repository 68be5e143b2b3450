//! The inner loops of the ADPCM, for any processor.

use super::band::LOWER_BOUNDS;
use super::predictor::ZERO_STEP;

/// The six zeros of a predictor.
#[derive(Clone, Copy, Default)]
pub(super) struct Zeros {
    /// With 14 fractional bits. Their leak of 1/256 keeps them within 16 bits.
    coefficients: [i32; 6],
    /// The newest first.
    differences: [i32; 6],
}

impl Zeros {
    /// Takes a quantised difference, and returns the share of the zeros in the next estimate.
    #[inline(always)]
    pub(super) fn adapt(&mut self, difference: i16) -> i32 {
        let difference = i32::from(difference);
        let step = if difference == 0 { 0 } else { i32::from(ZERO_STEP) };
        for (coefficient, earlier) in self.coefficients.iter_mut().zip(self.differences) {
            let agrees = (earlier < 0) == (difference < 0);
            *coefficient = ((*coefficient * 255) >> 8) + if agrees { step } else { -step };
        }
        self.differences.copy_within(..5, 1);
        self.differences[0] = difference;
        self.coefficients.iter().zip(self.differences).map(|(b, d)| (b * d) >> 14).sum()
    }
}

/// The interval of the lower band's quantiser that contains a difference of this size.
#[inline(always)]
pub(super) fn interval(size: i16, scale: i16) -> usize {
    LOWER_BOUNDS
        .partition_point(|bound| (i32::from(*bound) * i32::from(scale)) >> 12 <= i32::from(size))
}
