//! Loss and jitter of RTP sources, computed as in RFC 3550 §A.1, §A.3 and §A.8.
//!
//! While the kernel relays the packets, both values come from the kernel or from the reports of the
//! far receiver.
//!
//! The code only computes on header fields and arrival times. Signalling does not pass the clock
//! rate of dynamic payload types on, so it is estimated over the first second.

use std::time::{Duration, Instant};

use crate::rtp::{Report, RtpHeader};

const MAX_DROPOUT: u16 = 3000;
const MAX_MISORDER: u16 = 100;
const SEQ_MOD: u32 = 1 << 16;

/// Observation time before the clock rate of a dynamic payload type is estimated.
const ESTIMATE_OVER: Duration = Duration::from_secs(1);

/// Usual clock rates of dynamic payload types, in Hz.
const RATES_HZ: [u32; 6] = [8_000, 16_000, 24_000, 32_000, 48_000, 90_000];

/// Reception statistics of one side of one stream. They restart with each SSRC but keep the losses
/// of earlier ones.
#[derive(Clone, Debug, Default)]
pub(crate) struct Reception {
    current: Option<Source>,
    lost_before: u64,
    /// The gaps that the kernel has counted.
    lost_in_kernel: u64,
    /// The losses that were estimated from the kernel's count of packets, until a report replaces them.
    lost_by_estimate: u64,
    away: Option<Away>,
    direction: Direction,
}

/// Whether SDP lets the side send. Some senders keep counting while it does not, as on hold.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Direction {
    #[default]
    On,
    Off,
    /// On again, but the sequence number has not advanced since then.
    Resuming,
}

/// The state of the current source, for a report block (§6.4.1).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Progress {
    pub(crate) ssrc: u32,
    /// The highest sequence number, with its cycles.
    pub(crate) highest: u32,
    pub(crate) received: u64,
    pub(crate) lost: u64,
    /// In timestamp units.
    pub(crate) jitter: u32,
}

/// The last source that userspace saw before the kernel took over its packets.
#[derive(Clone, Copy, Debug)]
struct Away {
    ssrc: u32,
    rate_hz: Option<u32>,
    jitter_us: u32,
    /// The far receiver has reported on it.
    reported: bool,
}

/// The `source` structure of RFC 3550 §A.1.
#[derive(Clone, Debug)]
struct Source {
    ssrc: u32,
    max_seq: u16,
    cycles: u32,
    /// The gaps minus the late packets and duplicates, counted as in `relay.bpf.c`.
    lost: u64,
    /// The number expected after a large jump. If it arrives, the source has restarted.
    bad_seq: u32,
    received: u64,
    clock: Clock,
    payload_type: u8,
    /// Arrival and timestamp of the last packet.
    last: (Instant, u32),
    /// Jitter in timestamp units times 16, the integer form of §A.8.
    jitter_q4: u32,
    /// The difference between the timestamps of the last two packets in a row; 0 if unknown.
    step: u32,
    /// The timestamp of the last packet was more than a second away from its arrival.
    jumped: bool,
}

#[derive(Clone, Copy, Debug)]
enum Clock {
    Known(u32),
    /// Arrival and timestamp of the first packet.
    Estimating(Instant, u32),
}

impl Reception {
    /// Counts one packet. Returns true if the clock of its source has jumped.
    pub(crate) fn packet(&mut self, now: Instant, header: &RtpHeader) -> bool {
        let counts_gap = self.direction == Direction::On;
        let highest_before = self.highest();
        let jumped = match &mut self.current {
            Some(source) if source.ssrc == header.ssrc => {
                if let Some(lost) = source.packet(now, header, counts_gap) {
                    self.lost_before += lost;
                }
                std::mem::take(&mut source.jumped)
            }
            other => {
                self.lost_before += other.as_ref().map_or(0, Source::lost);
                *other = Some(Source::new(now, header));
                false
            }
        };
        if self.direction == Direction::Resuming && self.highest() != highest_before {
            self.direction = Direction::On;
        }
        jumped
    }

    fn highest(&self) -> Option<u16> {
        self.current.as_ref().map(|source| source.max_seq)
    }

    /// Notes whether SDP lets the side send. A gap within or across a time in which the direction
    /// was off is no loss. The eBPF relay agrees, because it begins a new count with each flow.
    pub(crate) fn set_direction(&mut self, is_on: bool) {
        self.direction = match (self.direction, is_on) {
            (Direction::On | Direction::Off | Direction::Resuming, false) => Direction::Off,
            (Direction::Off | Direction::Resuming, true) => Direction::Resuming,
            (Direction::On, true) => Direction::On,
        };
    }

    /// Packets expected minus packets received over all sources, at least 0 for each (§A.3).
    pub(crate) fn lost(&self) -> u64 {
        let current = self.current.as_ref().map_or(0, Source::lost);
        self.lost_before + self.lost_in_kernel + self.lost_by_estimate + current
    }

    /// `None` while userspace sees no packets.
    pub(crate) fn progress(&self) -> Option<Progress> {
        self.current.as_ref().map(|source| Progress {
            ssrc: source.ssrc,
            highest: source.cycles.wrapping_add(source.max_seq.into()),
            received: source.received,
            lost: source.lost(),
            jitter: source.jitter_q4 >> 4,
        })
    }

    /// Interarrival jitter of the current source in microseconds (§A.8). 0 while the clock rate is
    /// unknown.
    pub(crate) fn jitter_us(&self) -> u32 {
        let away = self.away.map_or(0, |away| away.jitter_us);
        self.current.as_ref().map_or(away, Source::jitter_us)
    }

    /// Forgets sequence numbers and timing, because the kernel takes over or returns the packets.
    /// Keeps the losses.
    pub(crate) fn interrupt(&mut self) {
        if let Some(source) = self.current.take() {
            self.lost_before += source.lost();
            let rate_hz = match source.clock {
                Clock::Known(rate) => Some(rate),
                Clock::Estimating(..) => None,
            };
            let jitter_us = source.jitter_us();
            self.away = Some(Away { ssrc: source.ssrc, rate_hz, jitter_us, reported: false });
        }
    }

    /// The time between two packets of the current source. `clock_hz` is that of its codec.
    pub(crate) fn packet_time(&self, clock_hz: Option<u32>) -> Option<Duration> {
        let source = self.current.as_ref()?;
        let rate = match source.clock {
            Clock::Known(rate) => rate,
            Clock::Estimating(..) => clock_hz?,
        };
        let us = u64::from(source.step) * 1_000_000 / u64::from(rate.max(1));
        (us > 0).then(|| Duration::from_micros(us))
    }

    /// Takes what the kernel has measured: its losses over all installations, and the jitter.
    pub(crate) fn kernel(&mut self, lost: u64, jitter_us: Option<u32>) {
        self.lost_in_kernel = lost;
        // After a takeover, userspace may have seen no source.
        let unseen = Away { ssrc: 0, rate_hz: None, jitter_us: 0, reported: false };
        let away = self.away.get_or_insert(unseen);
        away.jitter_us = jitter_us.unwrap_or(away.jitter_us);
    }

    /// Adds losses that were estimated while the kernel only counts packets.
    pub(crate) fn add_estimate(&mut self, lost: u64) {
        self.lost_by_estimate += lost;
    }

    /// Whether the far receiver reports on the source that the kernel relays.
    pub(crate) fn is_reported(&self) -> bool {
        self.away.is_some_and(|away| away.reported)
    }

    /// Takes loss and jitter from a report of the far receiver, which includes losses before and
    /// behind the SBC. Returns false if the report is not about the interrupted source.
    pub(crate) fn report(&mut self, report: &Report) -> bool {
        let Some(away) = self.away.as_mut().filter(|away| away.ssrc == report.ssrc) else {
            return false;
        };
        if self.current.is_some() {
            return false;
        }
        away.reported = true;
        self.lost_by_estimate = 0;
        self.lost_before = self.lost_before.max(u64::from(report.lost));
        if let Some(rate) = away.rate_hz.filter(|rate| *rate > 0) {
            let us = u64::from(report.jitter) * 1_000_000 / u64::from(rate);
            away.jitter_us = u32::try_from(us).unwrap_or(u32::MAX);
        }
        true
    }
}

impl Source {
    fn new(now: Instant, header: &RtpHeader) -> Source {
        Source {
            ssrc: header.ssrc,
            max_seq: header.sequence,
            cycles: 0,
            lost: 0,
            bad_seq: SEQ_MOD + 1,
            received: 1,
            clock: clock_of(header.payload_type)
                .map_or(Clock::Estimating(now, header.timestamp), Clock::Known),
            payload_type: header.payload_type,
            last: (now, header.timestamp),
            jitter_q4: 0,
            step: 0,
            jumped: false,
        }
    }

    /// `update_seq` of §A.1 without probation. If the source restarts, returns its losses so far.
    fn packet(&mut self, now: Instant, header: &RtpHeader, counts_gap: bool) -> Option<u64> {
        let delta = header.sequence.wrapping_sub(self.max_seq);
        if delta < MAX_DROPOUT {
            if header.sequence < self.max_seq {
                self.cycles = self.cycles.wrapping_add(SEQ_MOD);
            }
            self.max_seq = header.sequence;
        } else if delta <= u16::MAX - MAX_MISORDER {
            if u32::from(header.sequence) == self.bad_seq {
                let lost = self.lost();
                *self = Source::new(now, header);
                return Some(lost);
            }
            self.bad_seq = u32::from(header.sequence.wrapping_add(1));
            return None;
        }
        self.received += 1;
        if !(1..MAX_DROPOUT).contains(&delta) {
            self.lost = self.lost.saturating_sub(1);
        } else if counts_gap {
            self.lost += u64::from(delta - 1);
        }
        if delta == 1 && header.payload_type == self.payload_type {
            self.step = header.timestamp.wrapping_sub(self.last.1);
        }
        self.arrival(now, header);
        None
    }

    /// Updates the jitter (§A.8). Packets of other payload types are skipped: the timestamp of an
    /// event (RFC 4733) is its start.
    fn arrival(&mut self, now: Instant, header: &RtpHeader) {
        if header.payload_type != self.payload_type {
            return;
        }
        let (last_at, last_timestamp) = self.last;
        self.last = (now, header.timestamp);
        let rate = match self.clock {
            Clock::Known(rate) => rate,
            Clock::Estimating(first_at, first) => {
                let elapsed = now.saturating_duration_since(first_at);
                if elapsed >= ESTIMATE_OVER {
                    self.clock =
                        Clock::Known(nearest_rate(header.timestamp.wrapping_sub(first), elapsed));
                }
                return;
            }
        };
        let elapsed = units(now.saturating_duration_since(last_at), rate);
        let stamped = i64::from(header.timestamp.wrapping_sub(last_timestamp).cast_signed());
        let d = u32::try_from((elapsed - stamped).unsigned_abs().min(u64::from(rate) * 60))
            .unwrap_or(u32::MAX);
        // A jump of more than a second is a gap (silence, hold), not jitter.
        self.jumped = d >= rate;
        if !self.jumped {
            self.jitter_q4 = self.jitter_q4 + d - ((self.jitter_q4 + 8) >> 4);
        }
    }

    fn lost(&self) -> u64 {
        self.lost
    }

    fn jitter_us(&self) -> u32 {
        match self.clock {
            Clock::Known(rate) => {
                let us = u64::from(self.jitter_q4 >> 4) * 1_000_000 / u64::from(rate.max(1));
                u32::try_from(us).unwrap_or(u32::MAX)
            }
            Clock::Estimating(..) => 0,
        }
    }
}

/// The clock rate of a static payload type (RFC 3551 §6); `None` for dynamic ones.
fn clock_of(payload_type: u8) -> Option<u32> {
    match payload_type {
        6 => Some(16_000),
        10 | 11 => Some(44_100),
        16 => Some(11_025),
        17 => Some(22_050),
        14 | 25..=34 => Some(90_000),
        0..=24 => Some(8_000),
        _ => None,
    }
}

fn nearest_rate(timestamps: u32, elapsed: Duration) -> u32 {
    let measured = u128::from(timestamps) * 1_000_000 / elapsed.as_micros().max(1);
    RATES_HZ.into_iter().min_by_key(|rate| measured.abs_diff(u128::from(*rate))).unwrap_or(8_000)
}

/// Converts a duration to timestamp units.
fn units(elapsed: Duration, rate: u32) -> i64 {
    i64::try_from(elapsed.as_micros() * u128::from(rate) / 1_000_000).unwrap_or(i64::MAX / 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header(sequence: u16, timestamp: u32) -> RtpHeader {
        RtpHeader { payload_type: 0, sequence, timestamp, ssrc: 1 }
    }

    fn ms(n: u64) -> Duration {
        Duration::from_millis(n)
    }

    #[test]
    fn lost_is_expected_minus_received_a3() {
        let start = Instant::now();
        let mut reception = Reception::default();
        for sequence in [10, 11, 13, 14, 17] {
            reception.packet(start, &header(sequence, 0));
        }
        assert_eq!(reception.lost(), 3);
        reception.packet(start, &header(12, 0));
        assert_eq!(reception.lost(), 2, "late is not lost");
        reception.packet(start, &header(12, 0));
        reception.packet(start, &header(12, 0));
        reception.packet(start, &header(12, 0));
        assert_eq!(reception.lost(), 0, "duplicates never make it negative");
    }

    #[test]
    fn sequence_numbers_wrap_a1() {
        let start = Instant::now();
        let mut reception = Reception::default();
        for sequence in [65534, 65535, 0, 2] {
            reception.packet(start, &header(sequence, 0));
        }
        assert_eq!(reception.lost(), 1);
    }

    #[test]
    fn a_jump_restarts_the_source_after_two_in_a_row_a1() {
        let start = Instant::now();
        let mut reception = Reception::default();
        for sequence in [1, 2, 4, 30_000] {
            reception.packet(start, &header(sequence, 0));
        }
        assert_eq!(reception.lost(), 1, "one packet far away is not believed");
        reception.packet(start, &header(30_001, 0));
        reception.packet(start, &header(30_003, 0));
        assert_eq!(reception.lost(), 2);
    }

    fn receive(reception: &mut Reception, sequences: &[u16]) {
        for sequence in sequences {
            reception.packet(Instant::now(), &header(*sequence, 0));
        }
    }

    #[test]
    fn a_gap_within_or_across_a_hold_is_no_loss() {
        for on_hold in [&[][..], &[5, 6], &[5, 300, 399]] {
            let mut reception = Reception::default();
            receive(&mut reception, &[1, 2, 4]);
            reception.set_direction(false);
            receive(&mut reception, on_hold);
            reception.set_direction(true);
            receive(&mut reception, &[404, 405]);
            assert_eq!(reception.lost(), 1, "{on_hold:?}");
            reception.set_direction(true);
            receive(&mut reception, &[408]);
            assert_eq!(reception.lost(), 3, "an offer without a hold excuses nothing");
        }
    }

    #[test]
    fn earlier_duplicates_do_not_hide_a_later_loss() {
        let mut reception = Reception::default();
        receive(&mut reception, &[1, 1, 1, 2, 5]);
        assert_eq!(reception.lost(), 2);
    }

    #[test]
    fn a_new_ssrc_keeps_the_losses_of_the_old_one() {
        let start = Instant::now();
        let mut reception = Reception::default();
        reception.packet(start, &header(1, 0));
        reception.packet(start, &header(3, 0));
        reception.packet(start, &RtpHeader { ssrc: 2, ..header(900, 0) });
        reception.packet(start, &RtpHeader { ssrc: 2, ..header(902, 0) });
        assert_eq!(reception.lost(), 2);
        reception.interrupt();
        reception.packet(start, &RtpHeader { ssrc: 2, ..header(990, 0) });
        assert_eq!(reception.lost(), 2, "what the kernel relayed is not lost");
    }

    #[test]
    fn even_arrivals_have_no_jitter_a8() {
        let start = Instant::now();
        let mut reception = Reception::default();
        for n in 0..100u16 {
            reception.packet(start + ms(20) * u32::from(n), &header(n, u32::from(n) * 160));
        }
        assert_eq!(reception.jitter_us(), 0);
    }

    #[test]
    fn jitter_follows_the_reference_filter_a8() {
        let start = Instant::now();
        let mut reception = Reception::default();
        let (mut jitter, mut last) = (0.0f64, 0i64);
        let mut at = start;
        for n in 0..200u16 {
            let late = i64::from(n % 2) * 10;
            at = start + ms(20) * u32::from(n) + ms(late.unsigned_abs());
            reception.packet(at, &header(n, u32::from(n) * 160));
            if n > 0 {
                let d = ((late - last) * 8).unsigned_abs();
                #[expect(clippy::cast_precision_loss, reason = "small test values")]
                let d = d as f64;
                jitter += (d - jitter) / 16.0;
            }
            last = late;
        }
        assert!(at > start);
        let reference_us = jitter / 8000.0 * 1e6;
        let ours = f64::from(reception.jitter_us());
        assert!((ours - reference_us).abs() < 400.0, "{ours} against {reference_us}");
    }

    #[test]
    fn the_clock_of_a_dynamic_payload_type_is_estimated() {
        let start = Instant::now();
        let mut reception = Reception::default();
        for n in 0..200u16 {
            let late = ms(u64::from(n % 2) * 5);
            let header = RtpHeader { payload_type: 111, ..header(n, u32::from(n) * 960) };
            reception.packet(start + ms(20) * u32::from(n) + late, &header);
        }
        let jitter = reception.jitter_us();
        assert!((4000..=5100).contains(&jitter), "{jitter}");
    }
}
