//! A timer of the kernel, for a task that sleeps for tens of milliseconds again and again.
//!
//! The runtime's own timers wake their thread once more at each multiple of 64 ms, to sort them, and
//! setting one costs a write to the runtime's waker and another poll.

use std::io;
use std::os::fd::{AsFd as _, AsRawFd, RawFd};
use std::time::{Duration, Instant};

use nix::sys::timerfd::{ClockId, Expiration, TimerFd, TimerFlags, TimerSetTimeFlags};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::runtime::Runtime;

use crate::clock;

/// Wakes one task, once for each deadline. Its waits are safe to cancel.
pub struct Timer {
    descriptor: AsyncFd<Descriptor>,
    /// The deadline that the kernel has, by [`clock::now`].
    set_to: Option<Duration>,
}

struct Descriptor(TimerFd);

impl AsRawFd for Descriptor {
    fn as_raw_fd(&self) -> RawFd {
        self.0.as_fd().as_raw_fd()
    }
}

impl Timer {
    /// A timer for a task of `runtime`.
    ///
    /// # Errors
    /// The process has no descriptor left.
    pub fn new(runtime: &Runtime) -> io::Result<Timer> {
        let _inside = runtime.enter();
        let flags = TimerFlags::TFD_CLOEXEC | TimerFlags::TFD_NONBLOCK;
        let timer = Descriptor(TimerFd::new(ClockId::CLOCK_BOOTTIME, flags)?);
        // SAFETY: `Descriptor` owns its descriptor, and never replaces it.
        let descriptor = unsafe { AsyncFd::register_with_interest(timer, Interest::READABLE) }?;
        Ok(Timer { descriptor, set_to: None })
    }

    /// Returns at once if the deadline has passed.
    pub async fn sleep_until(&mut self, deadline: Instant) {
        let wait = deadline.saturating_duration_since(Instant::now());
        self.sleep_until_uptime(clock::now() + wait).await;
    }

    /// A further wait for the same deadline needs no system call.
    pub(crate) async fn sleep_until_uptime(&mut self, deadline: Duration) {
        if let Err(error) = self.wait_in_kernel(deadline).await {
            tracing::debug!(%error, "the kernel's timer has failed: using that of the runtime");
            tokio::time::sleep(deadline.saturating_sub(clock::now())).await;
        }
    }

    async fn wait_in_kernel(&mut self, deadline: Duration) -> io::Result<()> {
        // The descriptor needs no read: each expiry is an event of its own, and the clock tells which.
        loop {
            let wait = deadline.saturating_sub(clock::now());
            if wait.is_zero() {
                return Ok(());
            }
            if self.set_to != Some(deadline) {
                let once = Expiration::OneShot(wait.into());
                self.descriptor.get_ref().0.set(once, TimerSetTimeFlags::empty())?;
                self.set_to = Some(deadline);
            }
            self.descriptor.readable().await?.clear_ready();
            // An event before the deadline must not be the last one.
            self.set_to = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn a_wait_ends_at_its_own_deadline_whatever_the_waits_before_it() {
        // Without the runtime's timers, a wait that needed them would panic.
        let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build().unwrap();
        let mut timer = Timer::new(&runtime).unwrap();
        runtime.block_on(async {
            for cancelled_ms in [1, 3_600_000, 0, 3] {
                let began = clock::now();
                let cancelled = began + Duration::from_millis(cancelled_ms);
                timer.sleep_until_uptime(cancelled).now_or_never();
                let deadline = began + Duration::from_millis(3);
                timer.sleep_until_uptime(deadline).await;
                assert!(clock::now() >= deadline, "after a wait of {cancelled_ms} ms");
            }
            assert!(timer.sleep_until(Instant::now()).now_or_never().is_some());
        });
    }
}
