//! `scalar.rs` with SSE2, which every x86-64 processor has. The results are the same.

use std::arch::x86_64::{
    __m128i, _mm_add_epi32, _mm_cvtsi32_si128, _mm_cvtsi128_si32, _mm_madd_epi16, _mm_packs_epi32,
    _mm_set1_epi32, _mm_setzero_si128, _mm_shuffle_epi32, _mm_sra_epi32, _mm_unpackhi_epi32,
    _mm_unpacklo_epi32,
};
use std::mem::transmute;

use super::{LANES, Scaling};

#[inline(always)]
pub(crate) fn filter(window: &[i16], taps: &[i16], scaling: Scaling) -> i16 {
    let sums = partial_sums(window, taps);
    results(sums, sums, scaling)[0]
}

#[inline(always)]
pub(crate) fn filter_twice<const TAPS: usize>(
    window: &[i16; TAPS],
    [first, second]: &[[i16; TAPS]; 2],
    scaling: Scaling,
) -> [i16; 2] {
    results(partial_sums(window, first), partial_sums(window, second), scaling)
}

/// Four numbers of 32 bits, which add up to the sum of all products.
#[inline(always)]
fn partial_sums(window: &[i16], taps: &[i16]) -> __m128i {
    debug_assert!(window.len() == taps.len() && taps.len().is_multiple_of(LANES));
    // SAFETY: this file is compiled only for targets with SSE2, and any bits are a valid vector.
    unsafe {
        let vector = |lanes: &[i16; LANES]| transmute::<[i16; LANES], __m128i>(*lanes);
        let mut sums = _mm_setzero_si128();
        for (samples, taps) in window.as_chunks().0.iter().zip(taps.as_chunks().0) {
            sums = _mm_add_epi32(sums, _mm_madd_epi16(vector(samples), vector(taps)));
        }
        sums
    }
}

/// Adds up the partial sums of two filters, and scales both.
#[inline(always)]
fn results(first: __m128i, second: __m128i, scaling: Scaling) -> [i16; 2] {
    // SAFETY: this file is compiled only for targets with SSE2, and any bits are valid samples.
    unsafe {
        let sums =
            _mm_add_epi32(_mm_unpacklo_epi32(first, second), _mm_unpackhi_epi32(first, second));
        let sums = _mm_add_epi32(sums, _mm_shuffle_epi32::<0b01_00_11_10>(sums));
        let sums = _mm_add_epi32(sums, _mm_set1_epi32(scaling.rounding));
        let results = _mm_sra_epi32(sums, _mm_cvtsi32_si128(scaling.fraction));
        transmute::<i32, [i16; 2]>(_mm_cvtsi128_si32(_mm_packs_epi32(results, results)))
    }
}
