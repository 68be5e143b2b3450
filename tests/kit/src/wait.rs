//! Waits for a condition, up to a time limit.

use std::io::ErrorKind;
use std::time::{Duration, Instant};

/// The time limit of a test that names none.
pub const PATIENCE: Duration = Duration::from_secs(20);

/// Polls `condition` until it returns a value; panics with `what` after `limit`. The pause is 20 ms, and
/// up to 200 ms for a slow condition: one that starts a program must not take a whole core.
#[track_caller]
pub fn wait_for<T>(what: &str, limit: Duration, mut condition: impl FnMut() -> Option<T>) -> T {
    let end = Instant::now() + limit;
    loop {
        let began = Instant::now();
        if let Some(value) = condition() {
            return value;
        }
        assert!(Instant::now() < end, "waited {limit:?} in vain for {what}");
        std::thread::sleep(
            began.elapsed().clamp(Duration::from_millis(20), Duration::from_millis(200)),
        );
    }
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
