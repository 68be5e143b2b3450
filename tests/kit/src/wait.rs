//! Waits for a condition, up to a time limit.

use std::cell::Cell;
use std::io::ErrorKind;
use std::time::{Duration, Instant};

use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike as _;

use crate::guest::is_guest;

/// An emulated machine gets this multiple of each time limit.
const EMULATION_FACTOR: u32 = 10;

/// The time limit of a test that names none.
pub const PATIENCE: Duration = Duration::from_secs(20);

thread_local! {
    /// The time that nodes have taken for the gRPC requests of this thread.
    static IN_REQUESTS: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

/// A time limit on this machine. Under emulation, a busy host may pass only a few packets a second.
pub fn scaled(limit: Duration) -> Duration {
    if is_guest() { limit * EMULATION_FACTOR } else { limit }
}

/// Polls `condition` until it returns a value; panics with `what` after `limit`.
#[track_caller]
pub fn wait_for<T>(what: &str, limit: Duration, mut condition: impl FnMut() -> Option<T>) -> T {
    let limit = scaled(limit);
    let start = Instant::now();
    loop {
        let began = Instant::now();
        let used_before = processor_time();
        if let Some(value) = condition() {
            return value;
        }
        let waited = start.elapsed();
        assert!(waited < limit, "waited {limit:?} in vain for {what}");
        let used = processor_time().saturating_sub(used_before);
        std::thread::sleep(pause(began.elapsed(), used, waited));
    }
}

/// The pause after a poll that `took` this long and `used` this much processor time.
///
/// Polls shall leave the processors to the nodes, so the pause is 20 times that time. It stays
/// within 200 ms, or a tenth of a longer wait, because tests also measure how long they `waited`.
fn pause(took: Duration, used: Duration, waited: Duration) -> Duration {
    let longest = (waited / 10).clamp(Duration::from_millis(200), Duration::from_millis(500));
    let least = took.clamp(Duration::from_millis(20), Duration::from_millis(200));
    (used * 20).clamp(least, longest)
}

/// Counts a request as processor time, which the node has spent on it.
pub(crate) fn count_request(took: Duration) {
    IN_REQUESTS.set(IN_REQUESTS.get() + took);
}

/// The processor time of this thread's requests, and of the programs that this process has run to
/// their end.
fn processor_time() -> Duration {
    let usage = getrusage(UsageWho::RUSAGE_CHILDREN).expect("getrusage");
    let micros = (usage.user_time() + usage.system_time()).num_microseconds();
    Duration::from_micros(micros.unsigned_abs()) + IN_REQUESTS.get()
}

/// [`wait_for`] with the limit [`PATIENCE`].
#[track_caller]
pub fn eventually<T>(what: &str, condition: impl FnMut() -> Option<T>) -> T {
    wait_for(what, PATIENCE, condition)
}

/// [`wait_for`] for a condition without a value.
#[track_caller]
pub fn until(what: &str, limit: Duration, mut is_met: impl FnMut() -> bool) {
    wait_for(what, limit, || is_met().then_some(()));
}

/// Repeats a read that a signal interrupts. For a socket with a time limit, the kernel does not.
pub fn again<T>(mut read: impl FnMut() -> std::io::Result<T>) -> std::io::Result<T> {
    loop {
        match read() {
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            done => return done,
        }
    }
}
