//! Keeps the core's copy of a call's [`BotReport`] current. The other side may hang up at any time, and the
//! CDR is written at once.

use std::time::{Duration, Instant};

use sbc_bot_types::BotReport;

/// Audio that goes on being dropped is not reported more often.
const DROPS_EVERY: Duration = Duration::from_secs(1);
/// The time without a further drop after which the sum is reported.
const DROPS_SETTLE: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(super) struct Reporter {
    pub(super) current: BotReport,
    sent: Option<(BotReport, Instant)>,
    dropped: Duration,
    /// The time at which `current.dropped_ms` has last grown.
    dropped_at: Option<Instant>,
}

impl Reporter {
    pub(super) fn add_dropped(&mut self, audio: Duration) {
        self.dropped += audio;
    }

    /// A transfer may have brought the leg into another call, which has no copy.
    pub(super) fn repeat(&mut self) {
        self.sent = None;
    }

    pub(super) fn due(&mut self, now: Instant) -> Option<BotReport> {
        if self.current.dropped_ms != milliseconds(self.dropped) {
            self.current.dropped_ms = milliseconds(self.dropped);
            self.dropped_at = Some(now);
        }
        let is_dropping = self.dropped_at.is_some_and(|at| now < at + DROPS_SETTLE);
        if let Some((sent, at)) = self.sent {
            let has_updates = BotReport { dropped_ms: sent.dropped_ms, ..self.current } != sent;
            if !has_updates && (self.current == sent || (is_dropping && now < at + DROPS_EVERY)) {
                return None;
            }
        }
        self.sent = Some((self.current, now));
        Some(self.current)
    }
}

pub(super) fn milliseconds(time: Duration) -> u32 {
    u32::try_from(time.as_millis()).unwrap_or(u32::MAX)
}
