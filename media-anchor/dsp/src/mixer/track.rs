//! The jitter buffer and the decoder of one input of a mixer.
//!
//! The buffer adapts its delay. A packet that comes too late for its frame is concealed and then played, which
//! lengthens the delay. Audio that has waited without need for a while is dropped, which shortens it again. The
//! same two rules absorb the drift of the sender's clock.

use std::collections::VecDeque;

use media_types::AudioCodec;

use crate::codec::{Decoder, packet_ticks};
use crate::packet::{Header, ticks_after};
use crate::signal::Rate;

/// Every codec can conceal a loss of this length.
const CONCEALED_STEP_MS: u32 = 20;
/// After this much concealment the sender counts as silent, and its next packet begins a new talkspurt.
const CONCEALED_MS_MAX: u32 = 60;
/// The most audio that waits. Beyond it, the oldest packet is dropped.
const WAITING_MS_MAX: u32 = 240;
/// A packet is dropped if at least this much audio was left after each frame of a whole period.
const SPARE_MS: u32 = 40;
const PERIOD_FRAMES: u32 = 50;
/// A packet that is further from the position than this shows a jump of the sender's timestamps.
const JUMP_MS: u32 = 1_000;

pub(super) struct Track {
    rate: Rate,
    /// `None` while the sender is silent.
    talkspurt: Option<Talkspurt>,
    /// It outlasts a talkspurt, because the sender's encoder keeps its state too.
    decoder: Option<Decoder>,
    /// Decoded audio that no frame has taken yet.
    samples: Vec<i16>,
}

/// The packets of one source in one codec.
struct Talkspurt {
    ssrc: u32,
    codec: AudioCodec,
    /// In the order of their timestamps.
    waiting: VecDeque<Packet>,
    /// The timestamp that follows the last decoded packet; `None` before the first.
    position: Option<u32>,
    /// The first frame after the first packet is silence, which gives the buffer its initial delay.
    has_waited: bool,
    /// The audio that was concealed since the last decoded packet.
    concealed_ticks: u32,
    /// The frames of the current period, and the least audio that was left after one of them.
    frames: u32,
    least_waiting_ticks: u32,
}

struct Packet {
    timestamp: u32,
    ticks: u32,
    payload: Vec<u8>,
}

/// The source of a talkspurt's next samples.
enum Next {
    Payload(Vec<u8>),
    Concealment,
    Silence,
}

impl Track {
    pub(super) fn new(rate: Rate) -> Track {
        Track { rate, talkspurt: None, decoder: None, samples: Vec::new() }
    }

    pub(super) fn receive(&mut self, codec: AudioCodec, header: Header, payload: &[u8]) {
        let Ok(ticks @ 1..) = packet_ticks(codec, payload) else { return };
        self.talkspurt.take_if(|talkspurt| !talkspurt.is_continued_by(codec, header));
        let talkspurt = self.talkspurt.get_or_insert_with(|| Talkspurt::new(header.ssrc, codec));
        talkspurt.insert(Packet { timestamp: header.timestamp, ticks, payload: payload.to_vec() });
    }

    /// Adds the track's next samples to `sum`.
    pub(super) fn add_frame(&mut self, sum: &mut [i32]) {
        match &mut self.talkspurt {
            Some(talkspurt) if !talkspurt.has_waited => talkspurt.has_waited = true,
            Some(_) => self.decode(sum.len()),
            None => {}
        }
        let taken = self.samples.len().min(sum.len());
        for (total, sample) in sum.iter_mut().zip(self.samples.drain(..taken)) {
            *total += i32::from(sample);
        }
    }

    /// Decodes until `wanted` samples wait, or the talkspurt is over.
    fn decode(&mut self, wanted: usize) {
        let Some(talkspurt) = &mut self.talkspurt else { return };
        let codec = talkspurt.codec;
        self.decoder.take_if(|decoder| decoder.codec() != codec);
        let decoder = self.decoder.get_or_insert_with(|| Decoder::new(codec, self.rate));
        while self.samples.len() < wanted {
            // A damaged payload gives no samples, so the next packet takes its place.
            _ = match talkspurt.next() {
                Next::Payload(payload) => decoder.decode(&payload, &mut self.samples),
                Next::Concealment => {
                    decoder.conceal(talkspurt.ticks(CONCEALED_STEP_MS), &[], &mut self.samples)
                }
                Next::Silence => {
                    self.talkspurt = None;
                    return;
                }
            };
        }
        talkspurt.shorten_delay();
    }
}

impl Talkspurt {
    fn new(ssrc: u32, codec: AudioCodec) -> Talkspurt {
        Talkspurt {
            ssrc,
            codec,
            waiting: VecDeque::new(),
            position: None,
            has_waited: false,
            concealed_ticks: 0,
            frames: 0,
            least_waiting_ticks: u32::MAX,
        }
    }

    fn ticks(&self, ms: u32) -> u32 {
        self.codec.clock_hz() / 1_000 * ms
    }

    fn waiting_ticks(&self) -> u32 {
        self.waiting.iter().map(|packet| packet.ticks).sum()
    }

    fn is_continued_by(&self, codec: AudioCodec, header: Header) -> bool {
        let reference = self.position.or(self.waiting.front().map(|packet| packet.timestamp));
        let distance = reference.map_or(0, |at| ticks_after(header.timestamp, at).abs());
        self.ssrc == header.ssrc && self.codec == codec && distance <= self.ticks(JUMP_MS).into()
    }

    fn insert(&mut self, packet: Packet) {
        let is_late = self.position.is_some_and(|at| ticks_after(packet.timestamp, at) < 0);
        if is_late || self.waiting.iter().any(|known| known.timestamp == packet.timestamp) {
            return;
        }
        let is_earlier = |known: &Packet| ticks_after(packet.timestamp, known.timestamp) > 0;
        self.waiting.insert(self.waiting.partition_point(is_earlier), packet);
        while self.waiting_ticks() > self.ticks(WAITING_MS_MAX) {
            self.take_oldest();
        }
    }

    fn take_oldest(&mut self) -> Option<Packet> {
        let packet = self.waiting.pop_front()?;
        self.position = Some(packet.timestamp.wrapping_add(packet.ticks));
        self.concealed_ticks = 0;
        Some(packet)
    }

    fn next(&mut self) -> Next {
        let step = self.ticks(CONCEALED_STEP_MS);
        // The audio that is missing before the oldest packet. Without a packet, its length is unknown.
        let missing = match (self.waiting.front(), self.position) {
            (Some(oldest), Some(at)) => ticks_after(oldest.timestamp, at),
            (Some(_), None) => 0,
            (None, _) => i64::MAX,
        };
        let concealed = self.concealed_ticks + step;
        if i64::from(concealed) <= missing && concealed <= self.ticks(CONCEALED_MS_MAX) {
            self.concealed_ticks = concealed;
            return Next::Concealment;
        }
        self.take_oldest().map_or(Next::Silence, |packet| Next::Payload(packet.payload))
    }

    /// Call it after each frame.
    fn shorten_delay(&mut self) {
        self.least_waiting_ticks = self.least_waiting_ticks.min(self.waiting_ticks());
        self.frames += 1;
        if self.frames < PERIOD_FRAMES {
            return;
        }
        if self.least_waiting_ticks >= self.ticks(SPARE_MS) {
            self.take_oldest();
        }
        self.frames = 0;
        self.least_waiting_ticks = u32::MAX;
    }
}
