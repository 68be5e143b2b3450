//! The inner loops with SSE2, which every x86-64 processor has. They give the same results as `scalar.rs`.

use std::arch::x86_64::{
    __m128i, _mm_add_epi16, _mm_add_epi32, _mm_and_si128, _mm_cmpgt_epi16, _mm_cvtsi128_si32,
    _mm_insert_epi16, _mm_madd_epi16, _mm_movemask_epi8, _mm_mulhi_epi16, _mm_mulhi_epu16,
    _mm_mullo_epi16, _mm_or_si128, _mm_packs_epi16, _mm_set1_epi16, _mm_shuffle_epi32,
    _mm_slli_epi16, _mm_slli_si128, _mm_srai_epi16, _mm_srli_epi16, _mm_sub_epi16, _mm_xor_si128,
};

use super::band::LOWER_BOUNDS;
use super::predictor::ZERO_STEP;

/// The six zeros of a predictor, one in each lane. The last two coefficients stay 0.
#[derive(Clone, Copy)]
pub(super) struct Zeros {
    coefficients: __m128i,
    differences: __m128i,
}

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

const fn vector(lanes: [i16; 8]) -> __m128i {
    // SAFETY: any bits are a valid vector.
    unsafe { std::mem::transmute::<[i16; 8], __m128i>(lanes) }
}

impl Default for Zeros {
    fn default() -> Zeros {
        Zeros { coefficients: vector([0; 8]), differences: vector([0; 8]) }
    }
}

impl Zeros {
    #[inline(always)]
    pub(super) fn adapt(&mut self, difference: i16) -> i32 {
        const STEPS: __m128i =
            vector([ZERO_STEP, ZERO_STEP, ZERO_STEP, ZERO_STEP, ZERO_STEP, ZERO_STEP, 0, 0]);
        // SAFETY: this file is compiled only for targets with SSE2.
        unsafe {
            let steps = _mm_and_si128(STEPS, _mm_set1_epi16(-i16::from(difference != 0)));
            let flips =
                _mm_srai_epi16::<15>(_mm_xor_si128(self.differences, _mm_set1_epi16(difference)));
            let steps = _mm_sub_epi16(_mm_xor_si128(steps, flips), flips);
            let leaks = _mm_mulhi_epi16(self.coefficients, _mm_set1_epi16(-256));
            self.coefficients = _mm_add_epi16(_mm_add_epi16(self.coefficients, leaks), steps);
            self.differences =
                _mm_insert_epi16::<0>(_mm_slli_si128::<2>(self.differences), difference.into());

            // Bits 14 to 29 of each product, which hold all of it.
            let high = _mm_mulhi_epi16(self.coefficients, self.differences);
            let low = _mm_mullo_epi16(self.coefficients, self.differences);
            let terms = _mm_or_si128(_mm_slli_epi16::<2>(high), _mm_srli_epi16::<14>(low));
            let sums = _mm_madd_epi16(terms, _mm_set1_epi16(1));
            let sums = _mm_add_epi32(sums, _mm_shuffle_epi32::<0b01_00_11_10>(sums));
            _mm_cvtsi128_si32(_mm_add_epi32(sums, _mm_shuffle_epi32::<0b10_11_00_01>(sums)))
        }
    }
}

/// A comparison with all bounds at once is quicker than a search, whose end the processor cannot predict.
#[inline(always)]
pub(super) fn interval(size: i16, scale: i16) -> usize {
    // SAFETY: this file is compiled only for targets with SSE2.
    let above = unsafe {
        let size = _mm_set1_epi16(size);
        let scale = _mm_set1_epi16(scale);
        let above = |nth: usize| _mm_cmpgt_epi16(_mm_mulhi_epu16(VECTOR_BOUNDS[nth], scale), size);
        let bits = |nth| _mm_movemask_epi8(_mm_packs_epi16(above(nth), above(nth + 1)));
        bits(0) | bits(2) << 16
    };
    (above | 1 << LOWER_BOUNDS.len()).trailing_zeros() as usize
}
