//! The sequence numbers and timestamps of the RTP sources that an endpoint receives.

use std::time::{Duration, Instant};

use media_dsp::Header;

/// The time of one of our own packets.
pub(super) const PACKET_TIME: Duration = Duration::from_millis(20);

/// A packet further behind than this means that its source began again (RFC 3550 §A.1).
const MISORDER_MAX: i16 = 100;

/// The RTP source of the other side, into which DTMF digits are inserted and from which packets are
/// removed. Gaps in the received sequence numbers are preserved.
#[derive(Debug)]
pub(super) struct Relayed {
    pub(super) ssrc: u32,
    /// The highest received sequence number.
    highest: u16,
    /// Sent minus received sequence numbers.
    shift: i32,
    /// The received sequence number after which `shift` last changed. Earlier packets can no longer
    /// be numbered.
    splice: Option<u16>,
    /// The timestamp of the last audio, and when it came.
    audio: (u32, Instant),
}

impl Relayed {
    /// A source whose first packet has this header.
    pub(super) fn new(now: Instant, first: Header) -> Relayed {
        Relayed {
            ssrc: first.ssrc,
            highest: first.sequence.wrapping_sub(1),
            shift: 0,
            splice: None,
            audio: (first.timestamp, now),
        }
    }

    /// Whether more packets were inserted than removed. The kernel cannot take over such a source,
    /// because its numbers would go back.
    pub(super) fn is_ahead(&self) -> bool {
        self.shift > 0
    }

    /// Returns to the received sequence numbers, unless the sent ones would go back.
    pub(super) fn reopen_gaps(&mut self) {
        self.shift = self.shift.max(0);
    }

    pub(super) fn note_audio(&mut self, now: Instant, timestamp: u32) {
        self.audio = (timestamp, now);
    }

    /// The timestamp of a packet that follows the last audio now.
    pub(super) fn timestamp(&self, now: Instant, clock_hz: u32) -> u32 {
        let (timestamp, at) = self.audio;
        let packets = now.saturating_duration_since(at).as_micros() / PACKET_TIME.as_micros() + 1;
        timestamp.wrapping_add(ticks(PACKET_TIME.as_micros() * packets, clock_hz))
    }

    /// The outgoing sequence number of a received packet; `None` if the packet is too late to get
    /// one.
    pub(super) fn forward(&mut self, sequence: u16) -> Option<u16> {
        self.receive(sequence);
        let after_splice = self.splice.map(|splice| sequence.wrapping_sub(splice).cast_signed());
        match after_splice {
            Some(after) if (-MISORDER_MAX..=0).contains(&after) => return None,
            Some(1..=MISORDER_MAX) | None => {}
            Some(_) => self.splice = None,
        }
        Some(self.shifted(sequence))
    }

    /// Notes a received packet that is not forwarded. Its sequence number compensates for an
    /// inserted packet if there is one. Otherwise it leaves a gap, unless `closes_gap` is set.
    pub(super) fn remove(&mut self, sequence: u16, closes_gap: bool) {
        if self.receive(sequence) && (closes_gap || self.is_ahead()) {
            self.shift = self.shift.saturating_sub(1);
            self.splice = Some(sequence);
        }
    }

    /// The sequence number for a packet that we insert.
    pub(super) fn insert(&mut self) -> u16 {
        self.shift = self.shift.saturating_add(1);
        self.splice = Some(self.highest);
        self.shifted(self.highest)
    }

    /// Returns true if the packet is the newest one.
    fn receive(&mut self, sequence: u16) -> bool {
        let ahead = sequence.wrapping_sub(self.highest).cast_signed();
        let is_newest = !(-MISORDER_MAX..=0).contains(&ahead);
        if is_newest {
            self.highest = sequence;
        }
        is_newest
    }

    #[expect(clippy::cast_possible_truncation, reason = "sequence numbers wrap around")]
    fn shifted(&self, sequence: u16) -> u16 {
        sequence.wrapping_add_signed(self.shift as i16)
    }
}

/// The source of our own prompts. Its numbers go on from one prompt to the next.
#[derive(Debug)]
pub(super) struct Own {
    pub(super) ssrc: u32,
    sequence: u16,
    /// The first timestamp, and its time.
    origin: (u32, Instant),
}

impl Own {
    /// A source whose SSRC and first numbers are random (RFC 3550 §5.1).
    pub(super) fn new(now: Instant, random: u64) -> Own {
        let [a, b, c, d, e, f, g, h] = random.to_be_bytes();
        Own {
            ssrc: u32::from_be_bytes([a, b, c, d]),
            // Start in the lower half: SRTP receivers may miss a rollover within the first packets.
            sequence: u16::from_be_bytes([e & 0x7f, f]),
            origin: (u32::from_be_bytes([0, g, h, 0]), now),
        }
    }

    pub(super) fn next_sequence(&mut self) -> u16 {
        self.sequence = self.sequence.wrapping_add(1);
        self.sequence
    }

    pub(super) fn timestamp(&self, at: Instant, clock_hz: u32) -> u32 {
        let (first, began) = self.origin;
        first.wrapping_add(ticks(at.saturating_duration_since(began).as_micros(), clock_hz))
    }
}

#[expect(clippy::cast_possible_truncation, reason = "timestamps wrap around")]
fn ticks(us: u128, clock_hz: u32) -> u32 {
    (us * u128::from(clock_hz) / 1_000_000) as u32
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// Whatever is inserted, removed, lost or late: two packets never leave under one number.
        #[test]
        fn no_number_is_used_twice(
            first: u16,
            closes_gaps: bool,
            steps in proptest::collection::vec((0..4u8, 0..6u16), 0..80),
        ) {
            let header =
                Header { marker: false, payload_type: 0, sequence: first, timestamp: 0, ssrc: 1 };
            let mut source = Relayed::new(Instant::now(), header);
            let mut received = std::collections::HashSet::new();
            let mut sent = std::collections::HashSet::new();
            for (nth, (step, early)) in (0..).zip(steps) {
                let sequence = first.wrapping_add(nth).wrapping_add(early);
                let number = match step {
                    0 => Some(source.insert()),
                    _ if !received.insert(sequence) => None,
                    1 => {
                        source.remove(sequence, closes_gaps);
                        None
                    }
                    _ => source.forward(sequence),
                };
                prop_assert!(number.is_none_or(|number| sent.insert(number)));
            }
        }
    }
}
