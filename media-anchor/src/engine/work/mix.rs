//! The audio for an endpoint that hears voices of other sessions beside the other side of its stream.
//!
//! ```text
//! the other side, after its lane ─┐
//! voices (`voices.rs`) ───────────┴▶ a job for each packet time ─▶ worker: decode, add, encode ─▶ outlet
//! ```
//!
//! The mix has a clock of its own, so it goes on while any of its inputs is silent or on hold.

use std::sync::Arc;
use std::time::{Duration, Instant};

use media_dsp::{Header, MixFormat, Mixer, OpusSettings};
use media_types::{AudioCodec, Processing, Side, VoiceId};
use parking_lot::Mutex;

use super::context::StreamContext;
use super::lane::Job;
use crate::rtp;
use crate::voices::{Listener, VoicePacket, WAITING_MAX};
use crate::worker_share::WorkerShare;

/// The jobs of a mix have this bit in their lane's number, which tells their results from an inlet's.
pub(super) const MIX_LANE: u32 = 1 << 30;
/// After a delay of the relay thread, at most this many late frames are still made.
const CATCH_UP_FRAMES: u32 = 5;
/// The codec in which a file gets the voices.
pub(super) const RECORDED_AS: AudioCodec = AudioCodec::Pcma;

/// All that decides about a mix. Any change begins a new one, with empty buffers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct MixPlan {
    format: MixFormat,
    payload_type: u8,
    voices: Vec<VoiceId>,
    is_recorded: bool,
}

impl MixPlan {
    /// `None` unless the endpoint hears voices, and has a codec for them.
    pub(super) fn of(processing: &Processing) -> Option<MixPlan> {
        let mixing = processing.mixing.as_deref().filter(|mixing| !mixing.hears.is_empty())?;
        let to = processing.formats.first()?;
        let opus = OpusSettings { bit_rate: processing.opus_bit_rate, fec: processing.opus_fec };
        Some(MixPlan {
            format: MixFormat { codec: to.codec, packet_ms: processing.own_packet_ms(), opus },
            payload_type: to.payload_type,
            voices: mixing.hears.to_vec(),
            is_recorded: mixing.is_recorded,
        })
    }
}

pub(super) struct Mix {
    pub(super) plan: MixPlan,
    /// Distinguishes this mix from former ones, whose frames may still come back from the worker.
    pub(super) number: u32,
    listeners: Vec<Listener>,
    /// The packets of the other side since the last frame.
    relayed: Vec<Vec<u8>>,
    /// Only the worker ever locks them.
    mixers: Arc<Mutex<Mixers>>,
    share: WorkerShare,
    due: Instant,
    /// The time and the timestamp of the next frame, if the one before it was sent.
    continues: Option<(Instant, u32)>,
}

#[derive(Debug)]
struct Mixers {
    /// Its tracks are the voices, and then the other side.
    heard: Mixer,
    /// The voices alone. The file has the other side already.
    recorded: Option<Mixer>,
}

/// The packets for one frame, each with its track.
#[derive(Debug)]
pub(super) struct MixTask {
    mixers: Arc<Mutex<Mixers>>,
    packets: Vec<(usize, VoicePacket)>,
    due: Instant,
}

/// The result of a [`MixTask`].
#[derive(Debug, PartialEq, Eq)]
pub(super) struct MixedFrame {
    pub(super) due: Instant,
    heard: Vec<u8>,
    pub(super) recorded: Option<Vec<u8>>,
}

impl Mix {
    pub(super) fn new(context: &StreamContext, plan: MixPlan, number: u32) -> Mix {
        let voices = plan.voices.len();
        let recorded = MixFormat { codec: RECORDED_AS, ..plan.format };
        let mixers = Mixers {
            heard: Mixer::new(plan.format, voices + 1),
            recorded: plan.is_recorded.then(|| Mixer::new(recorded, voices)),
        };
        Mix {
            number: number | MIX_LANE,
            listeners: plan.voices.iter().map(|id| context.services.voices.listen(*id)).collect(),
            relayed: Vec::new(),
            mixers: Arc::new(Mutex::new(mixers)),
            // Each endpoint of a call with a third party hears two tracks.
            share: context.services.shares.assign(plan.format.cost(2)),
            due: context.now,
            continues: None,
            plan,
        }
    }

    pub(super) fn deadline(&self) -> Instant {
        self.due
    }

    fn packet_time(&self) -> Duration {
        Duration::from_millis(self.plan.format.packet_ms.into())
    }

    /// Takes a packet of the other side, in a format of the endpoint.
    pub(super) fn add_relayed(&mut self, packet: Vec<u8>) {
        if self.relayed.len() < WAITING_MAX {
            self.relayed.push(packet);
        }
    }

    /// Gives the worker a job for each frame that is due.
    pub(super) fn pace(&mut self, context: &mut StreamContext, side: Side, to: &Processing) {
        if context.now > self.due + self.packet_time() * CATCH_UP_FRAMES {
            self.due = context.now;
        }
        while self.due <= context.now {
            let packets = self.take_packets(to);
            let task = MixTask { mixers: self.mixers.clone(), packets, due: self.due };
            Job::queue_mix(context, side, self.number, self.share.worker(), task);
            self.due += self.packet_time();
        }
    }

    fn take_packets(&mut self, to: &Processing) -> Vec<(usize, VoicePacket)> {
        let mut packets = Vec::new();
        for (track, listener) in self.listeners.iter().enumerate() {
            packets.extend(listener.take().map(|packet| (track, packet)));
        }
        for packet in self.relayed.drain(..) {
            // Comfort noise has no codec, and counts as silence.
            if let Some((header, payload)) = Header::split(&packet)
                && let Some(codec) = rtp::codec_of(&to.formats, header.payload_type)
            {
                let packet = VoicePacket { codec, header, payload: payload.to_vec() };
                packets.push((self.listeners.len(), packet));
            }
        }
        packets
    }

    /// Sends a frame to the endpoint of a side.
    pub(super) fn send(&mut self, context: &mut StreamContext, side: Side, frame: &MixedFrame) {
        let Some(source) = context.source(side) else { return };
        let continued = self.continues.take().filter(|(due, _)| *due == frame.due);
        let timestamp = continued.map_or_else(|| source.timestamp(frame.due), |(_, next)| next);
        let header = Header {
            marker: continued.is_none(),
            payload_type: self.plan.payload_type,
            timestamp,
            ..Header::default()
        };
        let MixFormat { codec, packet_ms, .. } = self.plan.format;
        let ticks = codec.clock_hz() / 1_000 * u32::from(packet_ms);
        if context.write(side, (frame.due, ticks), header, &frame.heard) {
            self.continues = Some((frame.due + self.packet_time(), timestamp.wrapping_add(ticks)));
        }
    }
}

impl MixTask {
    pub(super) fn run(self) -> MixedFrame {
        let Mixers { heard, recorded } = &mut *self.mixers.lock();
        for (track, VoicePacket { codec, header, payload }) in self.packets {
            heard.receive(track, codec, header, &payload);
            if let Some(recorded) = recorded {
                recorded.receive(track, codec, header, &payload);
            }
        }
        MixedFrame {
            due: self.due,
            heard: heard.next_payload(),
            recorded: recorded.as_mut().map(Mixer::next_payload),
        }
    }
}
