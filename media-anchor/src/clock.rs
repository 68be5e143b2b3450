//! Translates the anchor's monotonic time into Unix time.

use std::sync::OnceLock;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

static SOURCE: OnceLock<fn() -> u64> = OnceLock::new();

/// Makes all anchors of this process read Unix milliseconds from `source` instead of the machine's
/// clock. Only the first call counts.
pub fn follow_time(source: fn() -> u64) {
    SOURCE.get_or_init(|| source);
}

fn machine_ms() -> u64 {
    let unix = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(unix.as_millis()).unwrap_or(u64::MAX)
}

/// One moment on both clocks. Times that are computed from it never step back.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock {
    pub(crate) at: Instant,
    pub(crate) unix_ms: u64,
}

impl Clock {
    pub(crate) fn now() -> Clock {
        let unix_ms = SOURCE.get().map_or_else(machine_ms, |source| source());
        Clock { at: Instant::now(), unix_ms }
    }

    /// The Unix time of an earlier or later moment.
    pub(crate) fn unix_ms_at(self, at: Instant) -> u64 {
        let later = self.unix_ms.saturating_add(ms_between(self.at, at));
        later.saturating_sub(ms_between(at, self.at))
    }

    /// The moment of a Unix time; the present for one in the future.
    pub(crate) fn instant_of(self, unix_ms: u64, now: Instant) -> Instant {
        let age = Duration::from_millis(self.unix_ms_at(now).saturating_sub(unix_ms));
        now.checked_sub(age).unwrap_or(now)
    }
}

/// The milliseconds from `from` to `to`; 0 if `to` is earlier.
pub(crate) fn ms_between(from: Instant, to: Instant) -> u64 {
    u64::try_from(to.saturating_duration_since(from).as_millis()).unwrap_or(u64::MAX)
}
