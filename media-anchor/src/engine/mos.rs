//! Feeds the meters of audio streams from packets, RTCP and the kernel's counters, and reports
//! their intervals.

use std::time::{Duration, Instant};

use media_types::{AudioCodec, AudioFormat, Side, StreamKind};

use super::Output;
use super::session::{Session, Stream};
use crate::events::Event;
use crate::ids::Component;
use crate::offload::FlowCounters;
use crate::quality::{Estimate, INTERVAL};
use crate::rtp::{self, RtpHeader};

/// A longer time without a packet is silence. Shorter ones are the pauses of an endpoint that
/// suppresses silence without comfort noise.
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// The kernel's packets are seen only when its counters are read, every 5 s.
const KERNEL_PAUSE_MAX: Duration = Duration::from_secs(8);

/// The payload type of comfort noise at 8 kHz (RFC 3389 §4).
const COMFORT_NOISE: u8 = 13;
const HEADER_BYTES: usize = 12;
/// Comfort noise is shorter than this, with its RTP header, and 20 ms of any codec are not.
const AUDIO_BYTES_MIN: u64 = 32;

/// The statistics that a kernel relay has for a flow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KernelStats {
    /// The number of its packets.
    Counts,
    /// Loss and jitter of audio as well. It can also copy packets for recordings.
    Packets,
}

impl Stream {
    /// Counts an RTP packet in userspace. Returns true if its sender's clock has jumped.
    pub(super) fn receive(
        &mut self,
        now: Instant,
        unix_ms: u64,
        side: Side,
        header: &RtpHeader,
        len: usize,
    ) -> bool {
        let from = self.side_mut(side);
        if from.flow(Component::Rtp).is_installed() {
            // The kernel has the numbers of this flow, but a packet that it passes up is no silence.
            self.cell.side(side).meter.hear(unix_ms, is_comfort_noise(header.payload_type, len));
            return false;
        }
        let jumped = from.reception.packet(now, header);
        let former_type = from.payload_type.replace(header.payload_type);
        self.publish_reception(side, header.ssrc);
        if self.kind != StreamKind::Audio {
            return false;
        }
        let meter = &self.cell.side(side).meter;
        meter.hear(unix_ms, is_comfort_noise(header.payload_type, len));
        meter.receive(1);
        if former_type != Some(header.payload_type) {
            let formats = self.work.as_ref().map_or(&[][..], |work| work.formats(side));
            if let Some(codec) = rtp::codec_of(formats, header.payload_type) {
                meter.set_codec(codec);
            }
        }
        jumped
    }

    /// Tells the loss statistics which directions are on. Call it after each change of a `Remote`.
    pub(super) fn note_directions(&mut self) {
        for side in Side::BOTH {
            let is_on = self.side(side).sends_to(self.side(side.other()));
            self.side_mut(side).reception.set_direction(is_on);
        }
    }

    /// Sets the codec for a side's MOS from its formats. Until a packet is seen, the first format
    /// is assumed.
    pub(super) fn name_codec(&self, side: Side, formats: &[AudioFormat]) {
        let codec = match self.side(side).payload_type {
            Some(payload_type) => rtp::codec_of(formats, payload_type),
            None => formats.first().map(|format| format.codec),
        };
        if let Some(codec) = codec {
            self.cell.side(side).meter.set_codec(codec);
        }
    }

    fn publish_reception(&self, side: Side, ssrc: u32) {
        let reception = &self.side(side).reception;
        self.cell.side(side).reception(reception.lost(), reception.jitter_us(), ssrc);
    }

    /// Whether the kernel's jitter is right for the audio of a side. The kernel assumes a clock of
    /// 8 kHz for static payload types, and of 48 kHz for dynamic ones.
    fn has_kernel_clock(&self, side: Side) -> bool {
        let is_static = self.side(side).payload_type.is_some_and(|known| known < 96);
        is_static || self.cell.side(side).meter.codec().is_some()
    }

    /// The kernel has taken over the RTP of a side. Call it before its reception is interrupted.
    pub(super) fn enter_kernel(&mut self, now: Instant, side: Side, insight: KernelStats) {
        if self.kind != StreamKind::Audio || insight == KernelStats::Packets {
            return;
        }
        let codec = self.cell.side(side).meter.codec();
        let from = self.side_mut(side);
        let packet_time = from.reception.packet_time(codec.map(AudioCodec::clock_hz));
        from.estimate = packet_time.map(|time| Box::new(Estimate::new(now, time)));
    }

    /// The kernel's total for the RTP of a side has grown from `before`.
    pub(super) fn read_kernel(
        &mut self,
        now: Instant,
        unix_ms: u64,
        side: Side,
        before: FlowCounters,
        insight: KernelStats,
    ) {
        let total = self.side(side).flow(Component::Rtp).total();
        let packets = total.packets.saturating_sub(before.packets);
        if self.kind != StreamKind::Audio || packets == 0 {
            return;
        }
        let cell = self.cell.clone();
        let cell = cell.side(side);
        let was_silent = cell.meter.is_silent();
        let bytes = total.bytes.saturating_sub(before.bytes);
        cell.meter.hear(unix_ms, may_include_noise(cell.meter.codec(), packets, bytes));
        let jitter_us = self.has_kernel_clock(side).then_some(total.jitter_us);
        let from = self.side_mut(side);
        if insight == KernelStats::Packets {
            from.reception.kernel(total.lost, jitter_us);
            self.publish_reception(side, cell.ssrc());
        } else if !from.reception.is_reported() {
            let relaying = from.flow(Component::Rtp).is_installed();
            let Some(estimate) = from.estimate.as_mut() else { return };
            if was_silent {
                return estimate.restart(now);
            }
            let lost =
                if relaying { estimate.lost(now, packets) } else { estimate.lost_at_end(packets) };
            let Some(lost) = lost else {
                if relaying {
                    cell.meter.receive_unmeasured(packets);
                }
                return;
            };
            from.reception.add_estimate(lost);
            self.publish_reception(side, cell.ssrc());
        }
        cell.meter.receive(packets);
    }

    /// The longest pause in the audio of a side that is not silence; `None` while none is due.
    fn pause_max(&self, side: Side) -> Option<Duration> {
        let (from, to) = (self.side(side), self.side(side.other()));
        // A side that holds the call may send nothing, although its SDP says `sendonly`.
        let is_two_way = from.sends_to(to) && to.sends_to(from);
        let is_fax = self.work.as_ref().is_some_and(|work| work.is_fax());
        if self.kind != StreamKind::Audio || !is_two_way || is_fax {
            return None;
        }
        Some(if from.flow(Component::Rtp).is_installed() { KERNEL_PAUSE_MAX } else { PAUSE_MAX })
    }

    /// Reads an RTCP packet that the endpoint of `side` has sent.
    pub(super) fn read_rtcp(
        &mut self,
        now: Instant,
        side: Side,
        data: &[u8],
        insight: KernelStats,
    ) {
        self.read_reports(side.other(), data, insight);
        if self.kind != StreamKind::Audio {
            return;
        }
        if let Some(stamp) = rtp::sender_stamp(data) {
            self.side_mut(side.other()).round_trip.get_or_insert_default().report(now, stamp);
        }
        let Some(round_trip) = &mut self.side_mut(side).round_trip else { return };
        if rtp::echoes(data).any(|echo| round_trip.echo(now, echo)) {
            let ms = |side| self.side(side).round_trip.as_ref().and_then(|known| known.ms);
            for side in Side::BOTH {
                self.cell.side(side).meter.set_round_trips(ms(side), ms(side.other()));
            }
        }
    }

    /// Reads loss and jitter of the RTP of `side` from the far end's RTCP reports, as far as the
    /// kernel does not measure them.
    fn read_reports(&mut self, side: Side, data: &[u8], insight: KernelStats) {
        if !self.side(side).flow(Component::Rtp).is_installed() {
            return;
        }
        let measured = insight == KernelStats::Packets && self.kind == StreamKind::Audio;
        if measured && self.has_kernel_clock(side) {
            return;
        }
        for mut report in rtp::reports(data) {
            if measured {
                report.lost = 0;
            }
            if self.side_mut(side).reception.report(&report) {
                return self.publish_reception(side, report.ssrc);
            }
        }
    }
}

/// Whether a packet of `len` bytes announces a pause. G.729 ends its last payload with 2 bytes of
/// comfort noise (RFC 3551 §4.5.6). Opus goes on sending during pauses.
fn is_comfort_noise(payload_type: u8, len: usize) -> bool {
    let is_g729 = Some(payload_type) == AudioCodec::G729.static_payload_type();
    payload_type == COMFORT_NOISE || (is_g729 && len.saturating_sub(HEADER_BYTES) % 10 == 2)
}

/// Whether the packets that the kernel has counted may include comfort noise. Only their total size
/// is known. With a fixed bit rate, comfort noise makes the sizes uneven or the mean small.
fn may_include_noise(codec: Option<AudioCodec>, packets: u64, bytes: u64) -> bool {
    let is_uneven = !bytes.is_multiple_of(packets) || bytes / packets < AUDIO_BYTES_MIN;
    is_uneven && codec != Some(AudioCodec::Opus)
}

impl Session {
    /// Looks for silence in the audio streams. Ends their intervals if it is time, and reports them.
    pub(super) fn score(&mut self, now: Instant, unix_ms: u64, outputs: &mut impl Extend<Output>) {
        if self.closing {
            return;
        }
        for (_, stream) in self.indexed().filter(|(_, stream)| !stream.dropped) {
            for side in Side::BOTH {
                stream.cell.side(side).meter.watch(now, unix_ms, stream.pause_max(side));
            }
        }
        if now < self.mos_at {
            return;
        }
        self.mos_at = (self.mos_at + INTERVAL).max(now + INTERVAL / 2);
        for (index, stream) in self.indexed().filter(|(_, stream)| !stream.dropped) {
            let [a, b] = Side::BOTH.map(|side| stream.cell.side(side).finish_interval(unix_ms));
            if a.is_some() || b.is_some() {
                let event = Event::Quality { session: self.id, stream: index.into(), a, b };
                outputs.extend([Output::Event { shard: self.shard, event }]);
            }
        }
    }
}
