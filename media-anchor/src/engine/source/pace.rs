//! The relation of time, timestamps and packets in a source.

use std::time::{Duration, Instant};

use crate::offload::LastPacket;

/// RFC 3551 §4.2.
const PACKET_TIME_DEFAULT: Duration = Duration::from_millis(20);
/// A greater step between two timestamps includes a pause.
const PACKET_TIME_MAX: Duration = Duration::from_millis(120);
const PACKET_TIME_MIN: Duration = Duration::from_millis(5);

#[derive(Clone, Copy, Debug)]
pub(super) struct Pace {
    clock_hz: u32,
    /// The last step between the timestamps of two packets in a row.
    step: u32,
}

impl Default for Pace {
    fn default() -> Pace {
        Pace { clock_hz: 8_000, step: 0 }
    }
}

impl Pace {
    pub(super) fn clock_hz(self) -> u32 {
        self.clock_hz
    }

    pub(super) fn set_clock(&mut self, clock_hz: u32) {
        // A step of the faster clock would pass for a long packet of the slower one.
        if clock_hz < self.clock_hz {
            self.step = 0;
        }
        self.clock_hz = clock_hz.max(1_000);
    }

    pub(super) fn set_packet(&mut self, ticks: u32) {
        self.step = ticks;
    }

    /// The length of one packet; never 0.
    pub(super) fn packet_ticks(self) -> u32 {
        let usual = self.ticks(PACKET_TIME_MIN)..=self.ticks(PACKET_TIME_MAX);
        if usual.contains(&self.step) { self.step } else { self.ticks(PACKET_TIME_DEFAULT) }
    }

    fn packet_time(self) -> Duration {
        Duration::from_secs(self.packet_ticks().into()) / self.clock_hz
    }

    #[expect(clippy::cast_possible_truncation, reason = "timestamps wrap around")]
    pub(super) fn ticks(self, time: Duration) -> u32 {
        (time.as_micros() * u128::from(self.clock_hz) / 1_000_000) as u32
    }

    /// The whole packets in a time.
    pub(super) fn packets(self, time: Duration) -> u64 {
        u64::try_from(time.as_micros() / self.packet_time().as_micros()).unwrap_or(u64::MAX)
    }

    /// The packet after `last`, if it leaves at `at`. It begins a whole number of packets later, so
    /// that jitter leaves no hole in the audio.
    #[expect(clippy::cast_possible_truncation, reason = "timestamps wrap around")]
    pub(super) fn next(self, last: LastPacket, at: Instant) -> LastPacket {
        let elapsed = at.saturating_duration_since(last.at);
        let packets = self.packets(elapsed + self.packet_time() / 2).max(1) as u32;
        let timestamp = last.timestamp.wrapping_add(packets.wrapping_mul(self.packet_ticks()));
        LastPacket { sequence: last.sequence.wrapping_add(1), timestamp, at, ..last }
    }

    /// The packet just before `packet`.
    pub(super) fn previous(self, packet: LastPacket) -> LastPacket {
        LastPacket {
            sequence: packet.sequence.wrapping_sub(1),
            timestamp: packet.timestamp.wrapping_sub(self.packet_ticks()),
            at: packet.at.checked_sub(self.packet_time()).unwrap_or(packet.at),
            ..packet
        }
    }

    /// `last` with the timestamp of a later time.
    pub(super) fn at(self, last: LastPacket, at: Instant) -> LastPacket {
        let ticks = self.ticks(at.saturating_duration_since(last.at));
        LastPacket { timestamp: last.timestamp.wrapping_add(ticks), at, ..last }
    }
}

/// The sequence number that many packets later.
#[expect(clippy::cast_possible_truncation, reason = "sequence numbers wrap around")]
pub(super) fn after(sequence: u16, packets: u64) -> u16 {
    sequence.wrapping_add(packets as u16)
}
