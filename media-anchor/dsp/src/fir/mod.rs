//! FIR filters with coefficients of 16 bits. The sum of a filter's products with any samples must fit 32 bits.
//!
//! The compiler's own vector code for these loops is several times slower than `sse2.rs`.

#[cfg(any(test, not(target_arch = "x86_64")))]
mod scalar;
#[cfg(target_arch = "x86_64")]
mod sse2;

#[cfg(not(target_arch = "x86_64"))]
pub(crate) use self::scalar::{filter, filter_twice};
#[cfg(target_arch = "x86_64")]
pub(crate) use self::sse2::{filter, filter_twice};

/// The coefficients in one vector register. The length of a filter must be a multiple of this number.
pub(crate) const LANES: usize = 8;

/// The conversion of a sum of products to a sample, which saturates.
#[derive(Clone, Copy)]
pub(crate) struct Scaling {
    /// The fractional bits of the coefficients.
    pub(crate) fraction: i32,
    /// Added to the sum before its fractional bits are cut off.
    pub(crate) rounding: i32,
}

/// Returns the filter's delay line (`history`) followed by the new samples, and advances the delay line past them.
pub(crate) fn with_history(history: &mut [i16], samples: &[i16]) -> Vec<i16> {
    let input = [&*history, samples].concat();
    history.copy_from_slice(&input[samples.len()..]);
    input
}

#[cfg(all(test, target_arch = "x86_64"))]
mod tests {
    use proptest::array::{uniform2, uniform24};
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn vectors_give_the_same_results_as_scalars(
            filters in uniform2(uniform24(-2_000..=2_000_i16)),
            window in uniform24(prop_oneof![any::<i16>(), Just(i16::MIN), Just(i16::MAX)]),
            fraction in 11..=14,
            rounding in 0..=8_192,
        ) {
            let scaling = Scaling { fraction, rounding };
            let expected = scalar::filter_twice(&window, &filters, scaling);
            prop_assert_eq!(sse2::filter_twice(&window, &filters, scaling), expected);
            prop_assert_eq!(sse2::filter(&window, &filters[0], scaling), expected[0]);
        }
    }
}
