//! The time of day on a member: its own wall clock, unless most members disagree with that.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use crate::clock;

/// A wall clock that is further from the agreed time is wrong.
const APART_MAX_MS: i64 = 1_000;
const UNKNOWN: i64 = i64::MIN;

/// One reading of a [`Clock`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimeOfDay {
    pub unix_ms: u64,
    /// `unix_ms` minus the cluster's clock, which never steps. Subtract it to compare times of different
    /// nodes, or from before and after a step. `None` until the node's first lease, and
    /// while it has known only leaders of earlier releases.
    pub offset_ms: Option<i64>,
    /// The machine's wall clock minus the agreed time.
    pub ahead_ms: i64,
}

impl TimeOfDay {
    /// Whether the machine's wall clock is wrong, so that `unix_ms` is the agreed time instead.
    pub fn is_corrected(&self) -> bool {
        is_wrong(self.ahead_ms)
    }

    /// The cluster's clock, of which the tables have only the last entry.
    pub fn cluster_ms(&self) -> Option<u64> {
        self.unix_ms.checked_add_signed(self.offset_ms?.checked_neg()?)
    }

    fn new(wall_ms: i64, uptime_ms: i64, origins: Option<Origins>) -> TimeOfDay {
        let now_from = |origin_ms: i64| origin_ms.saturating_add(uptime_ms);
        let agreed_ms = origins.and_then(|origins| origins.day_ms).map_or(wall_ms, now_from);
        let ahead_ms = wall_ms.saturating_sub(agreed_ms);
        let unix_ms = if is_wrong(ahead_ms) { agreed_ms } else { wall_ms };
        let offset_ms = origins.map(|origins| unix_ms.saturating_sub(now_from(origins.cluster_ms)));
        TimeOfDay { unix_ms: u64::try_from(unix_ms).unwrap_or(0), offset_ms, ahead_ms }
    }
}

fn is_wrong(ahead_ms: i64) -> bool {
    ahead_ms.saturating_abs() > APART_MAX_MS
}

/// The readings that two clocks had when this machine booted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Origins {
    pub(crate) cluster_ms: i64,
    /// Of the agreed time of day; `None` under a leader of an earlier release.
    pub(crate) day_ms: Option<i64>,
}

/// The source of the time of day. Any thread reads it without a lock. While the node has no lease, it
/// runs on as it was last set.
#[derive(Clone, Debug)]
pub struct Clock(Arc<[AtomicI64; 2]>);

impl Default for Clock {
    fn default() -> Clock {
        Clock(Arc::new([UNKNOWN, UNKNOWN].map(AtomicI64::new)))
    }
}

impl Clock {
    pub fn now(&self) -> TimeOfDay {
        let [cluster_ms, day_ms] = self.0.each_ref().map(|origin| {
            Some(origin.load(Ordering::Relaxed)).filter(|origin_ms| *origin_ms != UNKNOWN)
        });
        let origins = cluster_ms.map(|cluster_ms| Origins { cluster_ms, day_ms });
        let (wall_ms, uptime_ms) = clock::wall_and_uptime_ms();
        TimeOfDay::new(wall_ms, uptime_ms, origins)
    }

    pub(crate) fn follow(&self, origins: Option<Origins>) {
        let Some(origins) = origins else { return };
        let [cluster, day] = &*self.0;
        cluster.store(origins.cluster_ms, Ordering::Relaxed);
        day.store(origins.day_ms.unwrap_or(UNKNOWN), Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_wrong_wall_clock_is_replaced() {
        let origins = Some(Origins { cluster_ms: 5_000, day_ms: Some(9_000) });
        let read = |wall_ms| {
            let time = TimeOfDay::new(wall_ms, 1_000, origins);
            (time.unix_ms, time.offset_ms, time.is_corrected())
        };
        assert_eq!(read(10_900), (10_900, Some(4_900), false));
        assert_eq!(read(11_001), (10_000, Some(4_000), true));
        assert_eq!(read(2_000), (10_000, Some(4_000), true));
        let alone = TimeOfDay { unix_ms: 2_000, offset_ms: None, ahead_ms: 0 };
        assert_eq!(TimeOfDay::new(2_000, 1_000, None), alone);
    }
}
