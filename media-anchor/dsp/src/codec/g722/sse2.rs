//! `scalar.rs` with SSE2, which every x86-64 processor has. The results are the same.
//!
//! A vector has eight lanes of 16 bits: the six zeros of the predictor in lanes 0 to 5, and its two poles in lanes 6
//! and 7. Zeros and poles adapt by nearly the same rule, so most instructions serve all eight.

use std::arch::x86_64::{
    __m128i, _mm_add_epi16, _mm_add_epi32, _mm_adds_epi16, _mm_and_si128, _mm_andnot_si128,
    _mm_cmpeq_epi16, _mm_cmpgt_epi16, _mm_cvtsi128_si32, _mm_madd_epi16, _mm_max_epi16,
    _mm_min_epi16, _mm_movemask_epi8, _mm_mulhi_epi16, _mm_mulhi_epu16, _mm_mullo_epi16,
    _mm_or_si128, _mm_packs_epi16, _mm_packs_epi32, _mm_set1_epi16, _mm_shuffle_epi32,
    _mm_slli_si128, _mm_srai_epi16, _mm_srli_epi16, _mm_srli_si128, _mm_sub_epi16, _mm_subs_epi16,
    _mm_xor_si128,
};

use super::band::LOWER_BOUNDS;

/// A vector with one value for all zeros, and one for each pole.
const fn lanes(zeros: i16, first_pole: i16, second_pole: i16) -> __m128i {
    let lanes = [zeros, zeros, zeros, zeros, zeros, zeros, first_pole, second_pole];
    // SAFETY: any bits are a valid vector.
    unsafe { std::mem::transmute::<[i16; 8], __m128i>(lanes) }
}

const NONE: __m128i = lanes(0, 0, 0);
const POLES: __m128i = lanes(0, -1, -1);
const FIRST_POLE: __m128i = lanes(0, -1, 0);
/// The lanes of the first zero and the first pole, which hold the newest values.
// SAFETY: any bits are a valid vector.
const NEWEST: __m128i =
    unsafe { std::mem::transmute::<[i16; 8], __m128i>([-1, 0, 0, 0, 0, 0, -1, 0]) };

/// [`LOWER_BOUNDS`] for a scale of 65,536, and zeros behind them.
const VECTOR_BOUNDS: [__m128i; 4] = {
    let mut bounds = [0; 32];
    let mut index = 0;
    while index < LOWER_BOUNDS.len() {
        bounds[index] = LOWER_BOUNDS[index] * 16;
        index += 1;
    }
    // SAFETY: any bits are valid vectors.
    unsafe { std::mem::transmute::<[u16; 32], [__m128i; 4]>(bounds) }
};

#[derive(Clone, Copy)]
pub(super) struct Predictor {
    coefficients: __m128i,
    /// The values that the coefficients multiply: twice the last differences and reconstructed samples.
    inputs: __m128i,
    /// The values whose signs adapt the coefficients: the last differences, and the last samples that the zeros
    /// alone have reconstructed.
    signs: __m128i,
    /// The same in all lanes.
    estimate: __m128i,
    /// The share of the zeros in the estimate, in all lanes.
    zero_estimate: __m128i,
}

impl Default for Predictor {
    fn default() -> Predictor {
        Predictor {
            coefficients: NONE,
            inputs: NONE,
            signs: NONE,
            estimate: NONE,
            zero_estimate: NONE,
        }
    }
}

impl Predictor {
    #[inline(always)]
    pub(super) fn estimate(&self) -> i32 {
        // SAFETY: this file is compiled only for targets with SSE2.
        unsafe { _mm_cvtsi128_si32(self.estimate) >> 16 }
    }

    /// A comparison with all bounds at once is quicker than a search, whose end the processor cannot predict.
    #[inline(always)]
    pub(super) fn quantise(&self, sample: i16, scale: i16) -> (usize, bool) {
        // SAFETY: this file is compiled only for targets with SSE2.
        unsafe {
            let difference = _mm_subs_epi16(_mm_set1_epi16(sample), self.estimate);
            let size = _mm_xor_si128(difference, _mm_srai_epi16::<15>(difference));
            let bounds = VECTOR_BOUNDS.map(|bounds| _mm_mulhi_epu16(bounds, _mm_set1_epi16(scale)));
            let above = |nth: usize| _mm_cmpgt_epi16(bounds[nth], size);
            let bits = |nth| _mm_movemask_epi8(_mm_packs_epi16(above(nth), above(nth + 1)));
            let interval = (bits(0) | bits(2) << 16 | 1 << LOWER_BOUNDS.len()).trailing_zeros();
            (interval as usize, _mm_cvtsi128_si32(difference) < 0)
        }
    }

    #[inline(always)]
    pub(super) fn adapt(&mut self, difference: i16) {
        // SAFETY: this file is compiled only for targets with SSE2.
        unsafe {
            let difference = _mm_set1_epi16(difference);
            let sign = _mm_adds_epi16(difference, _mm_and_si128(self.zero_estimate, POLES));
            let flips = _mm_srai_epi16::<15>(_mm_xor_si128(self.signs, sign));
            self.coefficients = stabilised(adapted(self.coefficients, flips, difference));
            self.signs = shifted(self.signs, sign);
            let input = _mm_adds_epi16(difference, _mm_and_si128(self.estimate, POLES));
            self.inputs = shifted(self.inputs, _mm_adds_epi16(input, input));
        }
        self.predict();
    }

    #[inline(always)]
    fn predict(&mut self) {
        // SAFETY: this file is compiled only for targets with SSE2.
        unsafe {
            // Bits 15 to 30 of each product. The doubling never saturates, but compiles to better code than a shift.
            let high = _mm_mulhi_epi16(self.coefficients, self.inputs);
            let low = _mm_mullo_epi16(self.coefficients, self.inputs);
            let terms = _mm_or_si128(_mm_adds_epi16(high, high), _mm_srli_epi16::<15>(low));
            // Four sums of 32 bits: three for the zeros, and one for the poles.
            let sums = _mm_madd_epi16(terms, _mm_set1_epi16(1));
            let of_zeros = _mm_add_epi32(
                _mm_add_epi32(_mm_shuffle_epi32::<0x00>(sums), _mm_shuffle_epi32::<0x55>(sums)),
                _mm_shuffle_epi32::<0xaa>(sums),
            );
            let of_poles = _mm_shuffle_epi32::<0xff>(sums);
            self.zero_estimate = _mm_packs_epi32(of_zeros, of_zeros);
            self.estimate = _mm_adds_epi16(_mm_packs_epi32(of_poles, of_poles), self.zero_estimate);
        }
    }
}

/// The coefficients after one sample. `flips` is -1 in the lanes whose sign differs from the newest sign.
#[inline(always)]
fn adapted(coefficients: __m128i, flips: __m128i, difference: __m128i) -> __m128i {
    // SAFETY: this file is compiled only for targets with SSE2.
    unsafe {
        let leaks = _mm_mulhi_epi16(coefficients, const { lanes(-256, -256, -512) });
        // A difference of 0 does not move the zeros.
        let unmoved = _mm_and_si128(_mm_cmpeq_epi16(difference, NONE), const { lanes(128, 0, 0) });
        let steps = _mm_sub_epi16(const { lanes(128, 192, 128) }, unmoved);
        let steps = _mm_sub_epi16(_mm_xor_si128(steps, flips), flips);
        // Four times the first pole, negated unless its sign flips, pulls at the second pole.
        let first = _mm_and_si128(coefficients, FIRST_POLE);
        let twice = _mm_adds_epi16(first, first);
        let pull = _mm_subs_epi16(flips, _mm_xor_si128(_mm_adds_epi16(twice, twice), flips));
        let pull = _mm_slli_si128::<2>(_mm_srai_epi16::<7>(pull));
        _mm_add_epi16(_mm_add_epi16(_mm_add_epi16(coefficients, leaks), steps), pull)
    }
}

/// Limits the second pole to ±12,288, and the first pole to ±(15,360 - the second pole).
#[inline(always)]
fn stabilised(coefficients: __m128i) -> __m128i {
    // SAFETY: this file is compiled only for targets with SSE2.
    unsafe {
        let within = |value, min, max| _mm_max_epi16(_mm_min_epi16(value, max), min);
        let second = _mm_srli_si128::<2>(coefficients);
        let second = within(second, const { lanes(0, -12_288, 0) }, const { lanes(0, 12_288, 0) });
        let min = _mm_add_epi16(const { lanes(i16::MIN, -15_360, -12_288) }, second);
        let max = _mm_sub_epi16(const { lanes(i16::MAX, 15_360, 12_288) }, second);
        within(coefficients, min, max)
    }
}

/// Moves the values of the zeros and of the poles on by one lane, and takes the newest values from `new`.
#[inline(always)]
fn shifted(history: __m128i, new: __m128i) -> __m128i {
    // SAFETY: this file is compiled only for targets with SSE2.
    unsafe {
        let older = _mm_andnot_si128(NEWEST, _mm_slli_si128::<2>(history));
        _mm_or_si128(older, _mm_and_si128(new, NEWEST))
    }
}
