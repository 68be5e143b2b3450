//! Keeps threads busy while a test runs.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::{AtomicBool, Ordering};

/// Runs `test` while `threads` other threads repeat `step`.
///
/// The threads also end if `test` panics. Otherwise a failed assertion would wait for them for ever.
pub fn while_repeating<T>(threads: usize, step: impl Fn() + Sync, test: impl FnOnce() -> T) -> T {
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                while !is_over.load(Ordering::Relaxed) {
                    step();
                }
            });
        }
        let result = catch_unwind(AssertUnwindSafe(test));
        is_over.store(true, Ordering::Relaxed);
        result.unwrap_or_else(|panic| resume_unwind(panic))
    })
}
