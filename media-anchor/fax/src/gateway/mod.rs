//! One call between G.711 in RTP and T.38 in UDPTL, without sockets or clocks.

#[cfg(test)]
mod machine;
mod progress;
#[cfg(test)]
mod tests;
mod training;

use std::time::{Duration, Instant};

use media_dsp::{Decoder, Encoder, Header, Rate, ReorderBuffer, ReorderLimits, Sorted};
use media_types::{AudioCodec, PacketTime};

use self::progress::Progress;
use self::training::is_false_training;
use crate::message::{Input, Output, Settings};
use crate::spandsp::{Modems, Packet};
use crate::udptl::{REORDER_LIMITS, Receiver, Sender};

/// The time between two calls of [`Gateway::tick`], and its samples.
pub(crate) const TICK: Duration = Duration::from_millis(20);
const FRAME: usize = 160;
/// The most samples that are made up for a gap. Beyond that, the sender's clock has jumped.
const GAP_MAX: i32 = 4_000;
/// After this many ticks without audio the modems get silence, or they would not notice the end of
/// a signal from a sender that suppresses silence.
const QUIET_TICKS: u32 = 25;

/// Call [`Gateway::handle`] for each input, and [`Gateway::tick`] every 20 ms.
pub(crate) struct Gateway {
    modems: Modems,
    /// The packets that the modems have produced and that are not sent yet.
    packets: Vec<Packet>,
    encoder: Encoder,
    /// The audio that does not fill a packet yet, and the bytes of one.
    unsent: Vec<u8>,
    packet_len: usize,
    /// The time of the last tick, which is exact enough for the wait for a missing packet.
    now: Instant,
    reorder_buffer: ReorderBuffer<(Header, Vec<i16>)>,
    progress: Progress,
    receiver: Receiver,
    sender: Sender,
    /// The header that continues the received audio.
    expected: Option<Header>,
    quiet_ticks: u32,
}

impl Gateway {
    /// `None` without spandsp.
    pub(crate) fn new(now: Instant, settings: Settings) -> Option<Gateway> {
        let codec =
            if settings.codec == AudioCodec::Pcma { settings.codec } else { AudioCodec::Pcmu };
        Some(Gateway {
            modems: Modems::new(settings.t38.max_bit_rate)?,
            packets: Vec::new(),
            encoder: Encoder::new(codec, Rate::Narrow),
            unsent: Vec::new(),
            packet_len: Rate::Narrow
                .samples(PacketTime::new(Some(settings.packet_ms), None).own_ms().into()),
            now,
            reorder_buffer: ReorderBuffer::new(ReorderLimits {
                misorder: ReorderLimits::SPEECH.misorder,
                ..REORDER_LIMITS
            }),
            progress: Progress::default(),
            receiver: Receiver::default(),
            sender: Sender::new(settings.t38.max_datagram),
            expected: None,
            quiet_ticks: 0,
        })
    }

    pub(crate) fn handle(&mut self, input: Input<'_>, out: &mut impl FnMut(Output<'_>)) {
        match input {
            Input::Open => {}
            Input::Audio(codec, header, payload) => self.sort(codec, header, payload),
            Input::Udptl(datagram) => {
                let receive = receiving(&mut self.modems, &mut self.progress);
                // The client has refused and counted bad datagrams.
                self.receiver.receive(self.now, datagram, receive).ok();
            }
        }
        self.send_packets(out);
    }

    /// Ends the waits for missing packets, and makes the next 20 ms of audio.
    pub(crate) fn tick(&mut self, out: &mut impl FnMut(Output<'_>)) {
        self.now += TICK;
        self.receiver.expire(self.now, receiving(&mut self.modems, &mut self.progress));
        let mut ready = Vec::new();
        self.reorder_buffer.expire(self.now, |sorted| ready.push(sorted));
        ready.into_iter().for_each(|sorted| self.audio(sorted));
        self.quiet_ticks = self.quiet_ticks.saturating_add(1);
        if self.quiet_ticks > QUIET_TICKS {
            self.expected = None;
            self.modems.hear(&mut [0; FRAME]);
        }
        let mut samples = [0; FRAME];
        self.modems.speak(&mut samples);
        self.encoder.encode(&samples, &mut self.unsent);
        while let Some(payload) = self.unsent.get(..self.packet_len) {
            out(Output::Audio(payload));
            self.unsent.drain(..self.packet_len);
        }
        self.send_packets(out);
    }

    fn sort(&mut self, codec: AudioCodec, header: Header, payload: &[u8]) {
        let mut samples = Vec::new();
        if Decoder::new(codec, Rate::Narrow).decode(payload, &mut samples).is_err() {
            return;
        }
        let mut ready = Vec::new();
        let packet = (header, samples);
        self.reorder_buffer
            .push(self.now, header.ssrc, header.sequence, packet, |sorted| ready.push(sorted));
        ready.into_iter().for_each(|sorted| self.audio(sorted));
    }

    /// Passes audio to the modems without gaps, because they measure time in samples.
    fn audio(&mut self, sorted: Sorted<(Header, Vec<i16>)>) {
        let (Sorted::Next((header, mut samples)) | Sorted::AfterLoss((header, mut samples))) =
            sorted
        else {
            return;
        };
        if let Some(expected) = self.expected.filter(|expected| expected.ssrc == header.ssrc) {
            let gap = header.timestamp.wrapping_sub(expected.timestamp).cast_signed();
            let is_in_sequence = header.sequence == expected.sequence;
            match gap {
                // The sender has left out silence.
                1.. if is_in_sequence => self.hear(&mut vec![0; gap.min(GAP_MAX) as usize]),
                1..=GAP_MAX => self.modems.skip(gap as usize),
                _ => {}
            }
        }
        self.expected = Some(Header {
            sequence: header.sequence.wrapping_add(1),
            timestamp: header.timestamp.wrapping_add(u32::try_from(samples.len()).unwrap_or(0)),
            ..header
        });
        self.quiet_ticks = 0;
        self.hear(&mut samples);
    }

    /// Feeds the modems one frame at a time. They change state only between calls into spandsp, so
    /// one such call must not span two signals.
    fn hear(&mut self, samples: &mut [i16]) {
        for frame in samples.chunks_mut(FRAME) {
            self.modems.hear(frame);
            let packets = self.modems.packets();
            if packets.iter().any(|packet| is_false_training(&packet.bytes, frame)) {
                // The preamble lasts a second, so the control message after it is not missed.
                self.modems.listen_again();
            } else {
                self.packets.extend(packets);
            }
        }
    }

    fn send_packets(&mut self, out: &mut impl FnMut(Output<'_>)) {
        let before = self.progress.report();
        self.modems.frames().iter().for_each(|frame| self.progress.frame(frame));
        if self.progress.report() != before {
            out(Output::Report(self.progress.report()));
        }
        for packet in self.packets.drain(..).chain(self.modems.packets()) {
            self.progress.packet(&packet.bytes);
            let datagram = self.sender.send(&packet.bytes);
            (0..packet.times).for_each(|_| out(Output::Udptl(&datagram)));
        }
    }
}

/// The taker of received IFP packets.
fn receiving(modems: &mut Modems, progress: &mut Progress) -> impl FnMut(u16, &[u8]) {
    |number, packet| {
        progress.packet(packet);
        modems.receive(number, packet);
    }
}
