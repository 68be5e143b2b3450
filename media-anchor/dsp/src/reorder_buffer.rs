//! Puts the packets of one sender back in order.
//!
//! Unlike a jitter buffer, it has no clock of its own: a packet that comes in order leaves at once.
//! Only the packets behind a gap wait, until the gap is filled or the patience is used up.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// A packet further ahead than this means that the sender began again (RFC 3550 §A.1).
const DROPOUT_MAX: i16 = 3_000;
/// The most packets that wait. One more ends the wait for the first gap.
const HELD_MAX: usize = 32;
/// The patience exceeds the wait that a reordered packet needed by this much.
const MARGIN: Duration = Duration::from_millis(20);
/// Each wait in vain shortens the patience by this much, because it only adds delay.
const DECAY: Duration = Duration::from_millis(2);

/// The limits of a [`ReorderBuffer`].
#[derive(Clone, Copy, Debug)]
pub struct ReorderLimits {
    /// The wait for a missing packet: at first, and the range in which it follows the network.
    pub first_wait: Duration,
    pub shortest_wait: Duration,
    pub longest_wait: Duration,
    /// A packet further behind than this means that the sender began again. At most 127.
    pub misorder: u8,
}

impl ReorderLimits {
    /// For a conversation, which suffers from delay. `misorder` is that of RFC 3550 §A.1.
    pub const SPEECH: ReorderLimits = ReorderLimits {
        first_wait: Duration::from_millis(50),
        shortest_wait: Duration::from_millis(20),
        longest_wait: Duration::from_millis(120),
        misorder: 100,
    };
}

/// A packet that leaves a [`ReorderBuffer`].
#[derive(Debug, PartialEq, Eq)]
pub enum Sorted<T> {
    /// It follows the packets before it, or is the first of its sender.
    Next(T),
    /// The packets directly before it are given up as lost.
    AfterLoss(T),
    /// Later packets have left already.
    Late(T),
}

/// Call [`ReorderBuffer::push`] for each packet, and [`ReorderBuffer::expire`] at [`ReorderBuffer::deadline`].
/// Duplicates are dropped.
#[derive(Debug)]
pub struct ReorderBuffer<T> {
    limits: ReorderLimits,
    patience: Duration,
    ssrc: Option<u32>,
    /// The sequence number that may leave next.
    next: u16,
    /// Bit `n` is set if the packet `n + 1` before `next` has come.
    seen: u128,
    /// The packets behind a gap, in their order.
    held: VecDeque<Held<T>>,
    /// The time at which the last gap that was given up had opened.
    gap_opened_at: Option<Instant>,
}

#[derive(Debug)]
struct Held<T> {
    sequence: u16,
    arrived_at: Instant,
    packet: T,
}

impl<T> ReorderBuffer<T> {
    pub fn new(limits: ReorderLimits) -> ReorderBuffer<T> {
        ReorderBuffer {
            limits,
            patience: limits.first_wait,
            ssrc: None,
            next: 0,
            seen: 0,
            held: VecDeque::new(),
            gap_opened_at: None,
        }
    }

    /// Takes a packet, and calls `out` for each one that may leave.
    pub fn push(
        &mut self,
        now: Instant,
        ssrc: u32,
        sequence: u16,
        packet: T,
        mut out: impl FnMut(Sorted<T>),
    ) {
        if !self.continues(ssrc, sequence) {
            self.flush(&mut out);
            *self = ReorderBuffer {
                ssrc: Some(ssrc),
                next: sequence,
                ..ReorderBuffer::new(self.limits)
            };
        }
        match self.ahead(sequence) {
            0 => {
                self.learn(now, self.waiting_since());
                self.advance(sequence);
                out(Sorted::Next(packet));
                self.drain(&mut out);
            }
            ahead @ 1.. => {
                let position =
                    self.held.binary_search_by_key(&ahead, |held| self.ahead(held.sequence));
                if let Err(index) = position {
                    self.held.insert(index, Held { sequence, arrived_at: now, packet });
                }
                if self.held.len() > HELD_MAX {
                    self.give_up(&mut out);
                }
            }
            behind => {
                let bit = 1_u128.unbounded_shl(u32::from(behind.unsigned_abs()) - 1);
                if self.seen & bit == 0 {
                    self.seen |= bit;
                    self.learn(now, self.gap_opened_at);
                    out(Sorted::Late(packet));
                }
            }
        }
    }

    /// Whether a packet belongs to the sequence so far.
    pub fn continues(&self, ssrc: u32, sequence: u16) -> bool {
        let range = -i16::from(self.limits.misorder)..=DROPOUT_MAX;
        self.ssrc == Some(ssrc) && range.contains(&self.ahead(sequence))
    }

    /// The time at which the wait for a missing packet ends.
    pub fn deadline(&self) -> Option<Instant> {
        Some(self.waiting_since()? + self.patience)
    }

    /// Gives up the missing packets whose time is over.
    pub fn expire(&mut self, now: Instant, mut out: impl FnMut(Sorted<T>)) {
        while self.deadline().is_some_and(|at| at <= now) {
            self.give_up(&mut out);
            self.patience = self.patience.saturating_sub(DECAY).max(self.limits.shortest_wait);
        }
    }

    /// Gives up all missing packets.
    pub fn flush(&mut self, out: &mut impl FnMut(Sorted<T>)) {
        while !self.held.is_empty() {
            self.give_up(out);
        }
    }

    fn ahead(&self, sequence: u16) -> i16 {
        sequence.wrapping_sub(self.next).cast_signed()
    }

    fn waiting_since(&self) -> Option<Instant> {
        self.held.iter().map(|held| held.arrived_at).min()
    }

    /// Lengthens the patience so that it covers a packet that was overtaken at this time.
    fn learn(&mut self, now: Instant, overtaken_at: Option<Instant>) {
        if let Some(at) = overtaken_at {
            let needed = now.saturating_duration_since(at) + MARGIN;
            self.patience = self.patience.max(needed).min(self.limits.longest_wait);
        }
    }

    fn advance(&mut self, sequence: u16) {
        let steps = u32::from(sequence.wrapping_sub(self.next)) + 1;
        self.seen = self.seen.unbounded_shl(steps) | 1;
        self.next = sequence.wrapping_add(1);
    }

    /// Skips the first gap.
    fn give_up(&mut self, out: &mut impl FnMut(Sorted<T>)) {
        self.gap_opened_at = self.waiting_since();
        if let Some(held) = self.held.pop_front() {
            self.advance(held.sequence);
            out(Sorted::AfterLoss(held.packet));
            self.drain(out);
        }
    }

    fn drain(&mut self, out: &mut impl FnMut(Sorted<T>)) {
        while let Some(held) = self.held.pop_front_if(|held| held.sequence == self.next) {
            self.advance(held.sequence);
            out(Sorted::Next(held.packet));
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::Sorted::{AfterLoss, Late, Next};
    use super::*;

    /// Sorts packets that are given as time of arrival in ms and sequence number. Returns each
    /// result with its time.
    fn sorted(arrivals: &[(u64, u16)]) -> Vec<(u64, Sorted<u16>)> {
        let began = Instant::now();
        let mut reorder_buffer = ReorderBuffer::new(ReorderLimits::SPEECH);
        let mut results = Vec::new();
        for ms in 0..arrivals.iter().map(|(ms, _)| ms + 200).max().unwrap_or(0) {
            let now = began + Duration::from_millis(ms);
            for (_, sequence) in arrivals.iter().filter(|(at, _)| *at == ms) {
                reorder_buffer
                    .push(now, 1, *sequence, *sequence, |result| results.push((ms, result)));
            }
            reorder_buffer.expire(now, |result| results.push((ms, result)));
        }
        results
    }

    #[test]
    fn only_packets_behind_a_gap_wait() {
        let results = sorted(&[(0, 65_535), (40, 1), (45, 0), (60, 2)]);
        assert_eq!(results, [(0, Next(65_535)), (45, Next(0)), (45, Next(1)), (60, Next(2))]);
    }

    #[test]
    fn a_late_packet_is_reported_once_and_the_next_one_is_waited_for() {
        let results = sorted(&[(0, 0), (40, 2), (110, 1), (111, 1), (112, 2), (200, 4), (280, 3)]);
        let expected = [(90, AfterLoss(2)), (110, Late(1)), (280, Next(3)), (280, Next(4))];
        assert_eq!(results[1..], expected);
    }

    #[test]
    fn a_path_that_only_loses_packets_gets_the_shortest_wait() {
        let results = sorted(&Vec::from_iter((0..20).map(|n| (u64::from(n) * 100, n * 2))));
        assert_eq!((&results[1], &results[19]), (&(150, AfterLoss(2)), &(1_920, AfterLoss(38))));
    }

    #[test]
    fn rfc3550_a_1_a_sender_that_begins_again_is_not_waited_for() {
        for first in [9_000, 60_000] {
            let results = sorted(&[(0, 0), (20, 2), (30, first)]);
            assert_eq!(results[1..], [(30, AfterLoss(2)), (30, Next(first))]);
        }
    }

    #[test]
    fn a_burst_behind_a_gap_is_not_held_without_bound() {
        let burst = (0..40).filter(|n| *n != 1).map(|n| (0, n));
        assert!(sorted(&Vec::from_iter(burst)).iter().all(|(ms, _)| *ms == 0));
    }

    proptest! {
        #[test]
        fn jitter_of_60_ms_and_duplicates_change_nothing(
            first: u16,
            delays in vec(vec(0..=60_u64, 1..3), 1..40),
        ) {
            let mut arrivals = vec![(0, first)];
            for (nth, delays) in (1..).zip(&delays) {
                let arrival = |delay| (u64::from(nth) * 20 + delay, first.wrapping_add(nth));
                arrivals.extend(delays.iter().map(arrival));
            }
            let results = Vec::from_iter(sorted(&arrivals).into_iter().map(|(_, result)| result));
            let expected = (0..).take(delays.len() + 1).map(|nth| Next(first.wrapping_add(nth)));
            prop_assert_eq!(results, Vec::from_iter(expected));
        }
    }
}
