//! The quality of the audio from one endpoint: its intervals and their MOS, the round trip to it,
//! silence where audio was due, and an estimate of loss where the kernel only counts packets.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::{Duration, Instant};

use media_dsp::Impairments;
use media_types::{AudioCodec, Interval, Mos, Quality};
use parking_lot::Mutex;

use crate::rtp::Echo;

/// The length of an interval.
pub(crate) const INTERVAL: Duration = Duration::from_secs(10);

/// An interval with fewer packets is joined with the next one: a single loss would ruin its MOS.
const PACKETS_MIN: u64 = 50;

/// A call without a whole interval gets a MOS from this many packets on.
const PACKETS_MIN_ALONE: u64 = 5;

/// Silence counts as one missing packet for each such time.
const SILENT_PACKET_MS: u64 = 20;

/// A longer round trip is treated as a faulty report.
const ROUND_TRIP_MAX: Duration = Duration::from_secs(10);

/// Loss since the beginning of a stream, and its jitter now.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Reading {
    pub(crate) lost: u64,
    /// Received packets that the SBC has dropped although the other side should have heard them.
    pub(crate) discarded: u64,
    pub(crate) jitter_us: u32,
}

/// The intervals of one side. The relay thread writes them, and the signalling shard can compute
/// the MOS of the unfinished one at any time.
#[derive(Debug, Default)]
pub(crate) struct Meter {
    /// Received packets for which the loss between them is known.
    received: AtomicU64,
    /// Unix time of the last packet.
    heard_ms: AtomicU64,
    /// A packet has come since the last call of [`Meter::watch`].
    is_heard: AtomicBool,
    /// The endpoint has announced a pause by comfort noise.
    is_pausing: AtomicBool,
    /// Not locked for each packet.
    history: Mutex<History>,
}

#[derive(Debug, Default)]
struct History {
    codec: Option<AudioCodec>,
    /// The round trip between the SBC and this side's endpoint, and that between both endpoints as
    /// far as it is known.
    round_trip_ms: Option<u32>,
    whole_round_trip_ms: Option<u32>,
    /// Received packets for which the loss between them is not known.
    unmeasured: u64,
    /// The totals at the end of the last finished interval.
    received: u64,
    lost: u64,
    discarded: u64,
    /// The sum of the MOS values of the finished intervals, each weighted by its number of expected
    /// packets, and the sum of these numbers.
    weighted: u64,
    weight: u64,
    silence: Silence,
    worst: Option<Interval>,
}

/// The time in which audio was due and no packet came.
#[derive(Clone, Copy, Debug, Default)]
struct Silence {
    state: Reception,
    /// Unix time of the end of the silence that is counted.
    counted_ms: u64,
    /// The silence of the interval that is not over.
    open_ms: u64,
    /// The packets that finished intervals have missed during the last silence. If it was an outage,
    /// the sequence numbers show them as lost once more when it ends.
    missed: u64,
}

#[derive(Clone, Copy, Debug, Default)]
enum Reception {
    /// No packet has come yet.
    #[default]
    Waiting,
    /// The last time at which a packet came or none was due.
    Heard(Instant),
    /// Silence is counted up to this time.
    Silent(Instant),
}

impl Meter {
    /// Notes that packets have come. `pauses` says that comfort noise was the last of them.
    pub(crate) fn hear(&self, unix_ms: u64, pauses: bool) {
        self.heard_ms.store(unix_ms, Relaxed);
        self.is_heard.store(true, Relaxed);
        self.is_pausing.store(pauses, Relaxed);
    }

    pub(crate) fn receive(&self, packets: u64) {
        self.received.store(self.received.load(Relaxed) + packets, Relaxed);
    }

    /// Counts the time since the last packet as silence once it exceeds `pause_max`. That is `None`
    /// while no audio is due. Call it about once a second.
    pub(crate) fn watch(&self, now: Instant, unix_ms: u64, pause_max: Option<Duration>) {
        let is_heard = self.is_heard.swap(false, Relaxed);
        let is_excused = pause_max.is_none() || self.is_pausing.load(Relaxed);
        let silence = &mut self.history.lock().silence;
        silence.state = match silence.state {
            Reception::Waiting if !is_heard => return,
            Reception::Waiting => Reception::Heard(now),
            Reception::Heard(_) | Reception::Silent(_) if is_heard || is_excused => {
                Reception::Heard(now)
            }
            Reception::Heard(at) if Some(now.saturating_duration_since(at)) <= pause_max => return,
            Reception::Heard(at) | Reception::Silent(at) => {
                let ms = now.saturating_duration_since(at).as_millis();
                silence.open_ms += u64::try_from(ms).unwrap_or(0);
                silence.counted_ms = unix_ms;
                Reception::Silent(now)
            }
        };
    }

    /// Whether the time since the last packet counts as silence.
    pub(crate) fn is_silent(&self) -> bool {
        matches!(self.history.lock().silence.state, Reception::Silent(_))
    }

    /// Notes packets for which there is neither a count nor an estimate of loss.
    pub(crate) fn receive_unmeasured(&self, packets: u64) {
        self.history.lock().unmeasured += packets;
    }

    pub(crate) fn codec(&self) -> Option<AudioCodec> {
        self.history.lock().codec
    }

    pub(crate) fn set_codec(&self, codec: AudioCodec) {
        self.history.lock().codec = Some(codec);
    }

    /// Sets the round trips to this side's endpoint and to the other one. Both delay the audio.
    pub(crate) fn set_round_trips(&self, own_ms: Option<u32>, other_ms: Option<u32>) {
        let mut history = self.history.lock();
        history.round_trip_ms = own_ms;
        history.whole_round_trip_ms = own_ms.into_iter().chain(other_ms).reduce(|a, b| a + b);
    }

    /// Ends the interval, unless it has too few packets.
    pub(crate) fn finish(&self, reading: Reading, unix_ms: u64) -> Option<Interval> {
        self.history.lock().finish(self.received.load(Relaxed), reading, unix_ms, PACKETS_MIN)
    }

    /// The quality so far, as if the interval ended with its last packet or with its silence.
    pub(crate) fn quality(&self, reading: Reading) -> Option<Quality> {
        let mut history = History { ..*self.history.lock() };
        let least = if history.worst.is_some() { PACKETS_MIN } else { PACKETS_MIN_ALONE };
        let at_ms = self.heard_ms.load(Relaxed).max(history.silence.counted_ms);
        history.finish(self.received.load(Relaxed), reading, at_ms, least);
        let weight = history.weight;
        let worst = history.worst?;
        // A clean beginning says nothing about a call whose loss is mostly unknown.
        if worst.loss == 0 && history.unmeasured > weight {
            return None;
        }
        let mean = (history.weighted + weight / 2).checked_div(weight)?;
        Some(Quality {
            mean: Mos(u16::try_from(mean).ok()?),
            weight,
            worst,
            round_trip_ms: history.round_trip_ms,
        })
    }
}

impl History {
    fn finish(&mut self, total: u64, reading: Reading, at_ms: u64, least: u64) -> Option<Interval> {
        let received = total.saturating_sub(self.received);
        let missed = self.silence.open_ms / SILENT_PACKET_MS;
        if received + missed < least {
            return None;
        }
        // A late packet lowers the total; the interval that had missed it keeps its loss.
        let lost = reading.lost.saturating_sub(self.lost);
        let in_silence = lost.min(self.silence.missed + missed);
        let missing = missed + lost - in_silence;
        let discarded = reading.discarded.saturating_sub(self.discarded).min(received);
        let expected = received + missing;
        let loss = u16::try_from((missing + discarded) * 10_000 / expected).unwrap_or(10_000);
        let jitter_us = reading.jitter_us;
        let impairments = Impairments { loss, jitter_us, round_trip_ms: self.whole_round_trip_ms };
        let mos = media_dsp::mos(self.codec, impairments);
        let interval = Interval { at_ms, loss, jitter_us, round_trip_ms: self.round_trip_ms, mos };
        self.received += received;
        self.lost += lost;
        self.discarded = reading.discarded;
        self.silence.open_ms = 0;
        self.silence.missed =
            if missed > 0 { self.silence.missed + missed - in_silence } else { 0 };
        self.weighted += u64::from(mos.0) * expected;
        self.weight += expected;
        if self.worst.is_none_or(|worst| mos < worst.mos) {
            self.worst = Some(interval);
        }
        Some(interval)
    }
}

/// The round trip between the SBC and an endpoint, from the other side's sender reports and the
/// endpoint's answers to them (RFC 3550 §6.4.1).
#[derive(Debug, Default)]
pub(crate) struct RoundTrip {
    /// The last two reports that passed, because an answer may cross the next report.
    passed: [Option<(u32, Instant)>; 2],
    pub(crate) ms: Option<u32>,
}

impl RoundTrip {
    /// A sender report passes on its way to the endpoint.
    pub(crate) fn report(&mut self, now: Instant, stamp: u32) {
        let [last, _] = self.passed;
        self.passed = [Some((stamp, now)), last];
    }

    /// Reads a report block of the endpoint. Returns true if it gave a round trip.
    pub(crate) fn echo(&mut self, now: Instant, echo: Echo) -> bool {
        let mut passed = self.passed.iter().flatten();
        let Some((_, sent)) = passed.find(|(stamp, _)| *stamp == echo.stamp) else { return false };
        let round_trip = now.saturating_duration_since(*sent).saturating_sub(echo.delay);
        if round_trip > ROUND_TRIP_MAX {
            return false;
        }
        self.ms = u32::try_from(round_trip.as_millis()).ok();
        true
    }
}

/// Estimates loss from the number of packets alone: an endpoint that sends one every 20 ms should
/// have sent 250 in 5 s.
#[derive(Debug)]
pub(crate) struct Estimate {
    packet_time: Duration,
    since: Instant,
    received: u64,
    lost: u64,
    /// The endpoint has paused, so that its count says nothing.
    has_paused: bool,
}

impl Estimate {
    /// Jitter and the timing of a reading can change the count by this many packets.
    const TOLERANCE: u64 = 3;

    pub(crate) fn new(now: Instant, packet_time: Duration) -> Estimate {
        Estimate { packet_time, since: now, received: 0, lost: 0, has_paused: false }
    }

    /// Begins again after a time without any packet, which was no pause between words.
    pub(crate) fn restart(&mut self, now: Instant) {
        *self = Estimate::new(now, self.packet_time);
    }

    /// Adds `packets` received packets and returns the newly estimated losses. `None` once more
    /// than a fifth was missing: silence suppression looks the same, so the count says nothing about
    /// loss.
    pub(crate) fn lost(&mut self, now: Instant, packets: u64) -> Option<u64> {
        let elapsed = now.saturating_duration_since(self.since);
        let expected = elapsed.as_micros().checked_div(self.packet_time.as_micros())?;
        self.received += packets;
        let known = self.received + self.lost + Estimate::TOLERANCE;
        let lost = u64::try_from(expected).ok()?.saturating_sub(known);
        self.lost += lost;
        self.has_paused |= lost * 4 > packets;
        (!self.has_paused).then_some(lost)
    }

    /// The losses among the last `packets` of a flow, at the rate so far. Their time is unknown,
    /// because the endpoint may have stopped sending long before the final reading.
    pub(crate) fn lost_at_end(&self, packets: u64) -> Option<u64> {
        if self.has_paused {
            return None;
        }
        (packets * self.lost).checked_div(self.received)
    }
}
