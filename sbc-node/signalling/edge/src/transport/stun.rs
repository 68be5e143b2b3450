//! Limits the rate of STUN answers on the SIP ports. The answers are made by `sbc_contract::stun`;
//! `stun_server.rs` is the server on separate ports.

use std::time::Instant;

pub use sbc_contract::stun::{answer, is_response, is_stun};

/// The answers per second of one shard, which may all be sent at once.
#[derive(Debug)]
pub struct Rate {
    per_second: u32,
    left: u32,
    since: Option<Instant>,
}

impl Rate {
    /// A rate of 0 allows no answers.
    pub fn new(per_second: u32) -> Rate {
        Rate { per_second, left: per_second, since: None }
    }

    /// Whether another request may be answered.
    pub fn take(&mut self, now: Instant) -> bool {
        let since = *self.since.get_or_insert(now);
        if now.saturating_duration_since(since).as_secs() >= 1 {
            (self.left, self.since) = (self.per_second, Some(now));
        }
        let passes = self.left > 0;
        self.left = self.left.saturating_sub(1);
        passes
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn the_rate_is_bounded() {
        let start = Instant::now();
        let mut rate = Rate::new(2);
        assert_eq!([rate.take(start), rate.take(start), rate.take(start)], [true, true, false]);
        assert!(rate.take(start + Duration::from_secs(1)));
        assert!(!Rate::new(0).take(start));
    }
}
