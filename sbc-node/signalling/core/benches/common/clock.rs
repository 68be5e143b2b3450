//! The clock of the benchmarks that run on one thread.

use std::time::Duration;

/// CPU time of this thread, which excludes other work on the machine.
pub(crate) fn cpu_time() -> Duration {
    // The kernel updates the figure only at a timer tick, or when the thread yields.
    std::thread::yield_now();
    let stat = std::fs::read_to_string("/proc/thread-self/schedstat").expect("schedstat");
    let ns = stat.split_whitespace().next().and_then(|ns| ns.parse().ok());
    Duration::from_nanos(ns.expect("nanoseconds"))
}
