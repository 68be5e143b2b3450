//! The effect of a small MTU on the two connections from one member to another.

use std::time::Duration;

/// The time after which keepalives have closed a connection that is stuck, and a new one is open.
const STUCK_FOR: Duration = Duration::from_secs(3);

/// One direction of a link.
#[derive(Default)]
pub struct LogConnection {
    stuck_until: Duration,
}

impl LogConnection {
    /// Whether a message of the log is lost. TCP delivers nothing behind a segment that never arrives.
    /// `mtu` is `None` on a sound link.
    pub fn loses(&mut self, now: Duration, bytes: usize, mtu: Option<usize>) -> bool {
        if mtu.is_some_and(|mtu| bytes > mtu) && now >= self.stuck_until {
            self.stuck_until = now + STUCK_FOR;
        }
        now < self.stuck_until
    }
}
