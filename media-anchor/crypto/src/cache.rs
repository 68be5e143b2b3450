//! Loads memory into the processor's caches before its use.
//!
//! A call's state leaves the caches between two of its packets. If a relay asks for that of a whole batch
//! first, it waits for all of it at once.

/// Begins to load a value, and returns at once. It does nothing on other processors than x86-64.
#[inline]
pub fn prefetch<T>(value: &T) {
    #[cfg(target_arch = "x86_64")]
    {
        use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
        const LINE: usize = 64;
        let start = std::ptr::from_ref(value).cast::<i8>();
        // A value need not begin with a line, so its last byte may be in one more.
        let last = size_of::<T>().saturating_sub(1);
        for offset in (0..last).step_by(LINE).chain([last]) {
            // SAFETY: each x86-64 has SSE, and a prefetch neither faults nor changes anything.
            unsafe { _mm_prefetch::<_MM_HINT_T0>(start.wrapping_add(offset)) };
        }
    }
    #[cfg(not(target_arch = "x86_64"))]
    let _ = value;
}
