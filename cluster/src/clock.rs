//! The only place that asks the operating system for the time and for random bytes.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use nix::time::{ClockId, clock_gettime};
use ring::rand::{SecureRandom as _, SystemRandom};

/// Time since boot, including suspension. So a machine that resumes after its lease has expired
/// notices the expiry.
pub(crate) fn now() -> Duration {
    let time = clock_gettime(ClockId::CLOCK_BOOTTIME).map(Duration::from);
    // The call fails only for a clock that the kernel does not have; every Linux has this one.
    time.unwrap_or(Duration::ZERO)
}

/// The machine's wall clock in Unix milliseconds. It may be wrong, and may step.
pub(crate) fn wall_ms() -> u64 {
    let elapsed = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX)
}

/// [`wall_ms`] and [`now`] of one moment.
pub(crate) fn wall_and_uptime_ms() -> (i64, i64) {
    let signed = |ms: u128| i64::try_from(ms).unwrap_or(i64::MAX);
    let mut before = now();
    let mut wall = wall_ms();
    // A pause of the thread between two readings would look like a step of the wall clock.
    for _ in 0..3 {
        let after = now();
        if after.saturating_sub(before) < Duration::from_millis(2) {
            break;
        }
        before = after;
        wall = wall_ms();
    }
    (signed(wall.into()), signed(before.as_millis()))
}

/// The wall clock minus [`now`], in milliseconds.
pub(crate) fn wall_origin_ms() -> i64 {
    let (wall_ms, uptime_ms) = wall_and_uptime_ms();
    wall_ms - uptime_ms
}

/// Random bytes that cannot be predicted.
pub(crate) fn entropy<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    // getrandom(2) fails only where the kernel lacks it, and then nothing here is safe.
    SystemRandom::new().fill(&mut bytes).expect("the kernel gives random bytes");
    bytes
}
