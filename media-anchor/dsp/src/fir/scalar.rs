//! The filters for any processor.

use super::Scaling;
use crate::signal::saturated;

/// The result of a filter for a window of samples with the same length.
#[inline(always)]
pub(crate) fn filter(window: &[i16], taps: &[i16], scaling: Scaling) -> i16 {
    let products = window.iter().zip(taps).map(|(it, tap)| i32::from(*it) * i32::from(*tap));
    saturated((products.sum::<i32>() + scaling.rounding) >> scaling.fraction)
}

/// The results of two filters for one window: the two phases of a doubled rate, or the two bands of G.722.
#[inline(always)]
pub(crate) fn filter_twice<const TAPS: usize>(
    window: &[i16; TAPS],
    [first, second]: &[[i16; TAPS]; 2],
    scaling: Scaling,
) -> [i16; 2] {
    [filter(window, first, scaling), filter(window, second, scaling)]
}
