//! The clock of the benchmarks that run on one thread.

use std::time::Duration;

/// CPU time of this thread, which excludes other work on the machine.
pub(crate) fn cpu_time() -> Duration {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: `time` is a valid place for the result, which is all the call wants.
    unsafe { libc::clock_gettime(libc::CLOCK_THREAD_CPUTIME_ID, &mut time) };
    let nanos = |n: i64| u64::try_from(n).unwrap_or(0);
    Duration::from_secs(nanos(time.tv_sec)) + Duration::from_nanos(nanos(time.tv_nsec))
}
