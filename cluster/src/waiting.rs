//! The reason why this process is not a member of its cluster yet, for the log and for operators.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use parking_lot::Mutex;

/// The time after which the log repeats a reason.
const REPEAT_EVERY: Duration = Duration::from_secs(60);
/// The reasons that are logged within that time.
const LOGGED_MAX: usize = 16;

static REASON: Mutex<Option<String>> = Mutex::new(None);

/// The reason why the latest attempt to join has failed; `None` before and after the attempts.
pub fn reason() -> Option<String> {
    REASON.lock().clone()
}

/// The socket at which a starting node says what it waits for, until it opens its admin socket.
pub fn socket_beside(admin_socket: &Path) -> PathBuf {
    admin_socket.with_added_extension("wait")
}

/// A series of attempts to join.
pub(crate) struct Wait {
    logged: BTreeSet<String>,
    logged_since: Duration,
}

impl Wait {
    pub(crate) fn new(now: Duration) -> Wait {
        Wait { logged: BTreeSet::new(), logged_since: now }
    }

    /// Notes the failure of an attempt.
    pub(crate) fn note(&mut self, now: Duration, meanwhile: &str, reason: &str) {
        *REASON.lock() = Some(format!("{meanwhile}: {reason}"));
        if self.is_new(now, reason) {
            tracing::info!(reason, "{meanwhile}");
        }
    }

    fn is_new(&mut self, now: Duration, reason: &str) -> bool {
        if now >= self.logged_since + REPEAT_EVERY {
            self.logged.clear();
            self.logged_since = now;
        }
        self.logged.len() < LOGGED_MAX && self.logged.insert(reason.to_owned())
    }
}

impl Drop for Wait {
    fn drop(&mut self) {
        *REASON.lock() = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reasons_that_take_turns_are_logged_once_a_minute() {
        let began = Duration::ZERO;
        let mut wait = Wait::new(began);
        let attempts = (0..240_u32).filter(|attempt| {
            let now = began + Duration::from_millis(500) * *attempt;
            wait.is_new(now, if attempt % 2 == 0 { "refused" } else { "timeout" })
        });
        assert_eq!(attempts.collect::<Vec<_>>(), [0, 1, 120, 121]);
    }

    #[test]
    fn reasons_that_always_differ_do_not_fill_the_log() {
        let now = Duration::ZERO;
        let mut wait = Wait::new(now);
        assert_eq!((0..100).filter(|n| wait.is_new(now, &n.to_string())).count(), LOGGED_MAX);
    }
}
