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

    /// The result of `bpf_ktime_get_ns` at a moment that is not in the past.
    pub(super) fn ns(self, at: Instant) -> u64 {
        let monotonic = self.monotonic + at.saturating_duration_since(self.at);
        u64::try_from(monotonic.as_nanos()).unwrap_or(0)
    }

    /// The moment of an earlier result of `bpf_ktime_get_ns`.
    pub(super) fn instant(self, ns: u64) -> Instant {
        let age = self.monotonic.saturating_sub(Duration::from_nanos(ns));
        self.at.checked_sub(age).unwrap_or(self.at)
    }
}
