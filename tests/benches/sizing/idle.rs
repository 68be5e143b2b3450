//! Measures the idle time of core 0 with a thread that gets the core only if nothing else wants it.
//!
//! `/proc/stat` would not do: it may count interrupts that wake an idle core as idle time, and the kernel relay runs
//! in those.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use sbc_tests::net::run;
use sbc_tests::usage::run_on;

/// If two readings of the clock are further apart, something else has run between them.
const STEP_MAX: Duration = Duration::from_micros(1);

static IDLE_NS: AtomicU64 = AtomicU64::new(0);

/// Starts the thread, which ends with the process.
pub(crate) fn watch_core_0() {
    std::thread::spawn(|| {
        run_on(&[0]);
        run("chrt", &format!("--idle -p 0 {}", nix::unistd::gettid()));
        let mut idle = Duration::ZERO;
        let mut last = Instant::now();
        loop {
            let now = Instant::now();
            if now - last <= STEP_MAX {
                idle += now - last;
                IDLE_NS.store(u64::try_from(idle.as_nanos()).expect("a short run"), Relaxed);
            }
            last = now;
        }
    });
}

/// The idle time since [`watch_core_0`].
pub(crate) fn idle_time() -> Duration {
    Duration::from_nanos(IDLE_NS.load(Relaxed))
}
