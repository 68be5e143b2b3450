//! Decides when to acknowledge frames. The sender uses acknowledgements only to measure lag and
//! round-trip time, so one covers many frames. It is sent when a frame arrives, which keeps the
//! round-trip time accurate. Only on a stream that has fallen silent does a timer send it.

use std::time::Duration;

use crate::raft_node::Time;

/// The most frames that share an acknowledgement.
const FRAMES_MAX: u32 = 128;
/// The shortest time between two acknowledgements, unless there are many frames.
const EVERY: Duration = Duration::from_millis(250);

#[derive(Default)]
pub(super) struct Acks {
    /// The time at which the last acknowledgement left.
    last_at: Time,
    /// The latest frame that is not acknowledged, and how many there are.
    owed: Option<(u64, u32)>,
}

impl Acks {
    /// Records a received frame. Returns the sequence number to acknowledge now, if any.
    /// Acknowledgements are cumulative.
    pub(super) fn note(&mut self, now: Time, seq: u64) -> Option<u64> {
        let frames = self.owed.map_or(0, |(_, frames)| frames) + 1;
        self.owed = Some((seq, frames));
        let due = frames >= FRAMES_MAX || now >= self.last_at + EVERY;
        if due { self.take(now) } else { None }
    }

    /// The time at which the pending acknowledgement is due.
    pub(super) fn due(&self) -> Option<Time> {
        self.owed.map(|_| self.last_at + 2 * EVERY)
    }

    pub(super) fn take(&mut self, now: Time) -> Option<u64> {
        let (seq, _) = self.owed.take()?;
        self.last_at = now;
        Some(seq)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_acknowledgement_serves_many_frames() {
        let at = |ms| Time::from_secs(5) + Duration::from_millis(ms);
        let mut acks = Acks::default();
        assert_eq!(acks.note(at(0), 1), Some(1), "a single frame");
        assert_eq!(acks.due(), None);
        assert_eq!([2, 3].map(|seq| acks.note(at(seq), seq)), [None; 2]);
        assert_eq!(acks.due(), Some(at(500)));
        assert_eq!(acks.take(at(500)), Some(3));
        let all: Vec<u64> = (4..=300).filter_map(|seq| acks.note(at(501), seq)).collect();
        assert_eq!(all, [131, 259]);
        assert_eq!(acks.note(at(751), 301), Some(301));
    }
}
