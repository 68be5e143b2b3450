//! The times of the eBPF program. It uses the same clock as `Instant`, but an `Instant` cannot be
//! built from a number.

use std::time::{Duration, Instant};

use nix::time::{ClockId, clock_gettime};

/// One moment in both forms.
#[derive(Clone, Copy)]
pub(super) struct KernelClock {
    at: Instant,
    monotonic: Duration,
}

impl KernelClock {
    pub(super) fn now() -> Option<KernelClock> {
        let monotonic = clock_gettime(ClockId::CLOCK_MONOTONIC).ok()?.into();
        Some(KernelClock { at: Instant::now(), monotonic })
    }

    /// The moment of an earlier result of `bpf_ktime_get_ns`.
    pub(super) fn instant(self, ns: u64) -> Instant {
        let age = self.monotonic.saturating_sub(Duration::from_nanos(ns));
        self.at.checked_sub(age).unwrap_or(self.at)
    }
}
