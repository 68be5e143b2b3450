//! One call between G.711 in RTP and T.38 in UDPTL, without sockets or clocks.

#[cfg(test)]
mod machine;
#[cfg(test)]
mod tests;
mod training;

use media_dsp::{Decoder, Encoder, Header, Rate};
use media_types::AudioCodec;

use self::training::is_false_training;
use crate::message::{Input, Output, Settings};
use crate::spandsp::{Modems, Packet};
use crate::udptl::{Receiver, Sender};

/// The samples between two calls of [`Gateway::tick`]: 20 ms.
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
    receiver: Receiver,
    sender: Sender,
    /// The header that continues the received audio.
    expected: Option<Header>,
    quiet_ticks: u32,
}

impl Gateway {
    /// `None` without spandsp.
    pub(crate) fn new(settings: Settings) -> Option<Gateway> {
        let codec =
            if settings.codec == AudioCodec::Pcma { settings.codec } else { AudioCodec::Pcmu };
        Some(Gateway {
            modems: Modems::new(settings.t38.max_bit_rate)?,
            packets: Vec::new(),
            encoder: Encoder::new(codec, Rate::Narrow),
            receiver: Receiver::default(),
            sender: Sender::new(settings.t38.max_datagram),
            expected: None,
            quiet_ticks: 0,
        })
    }

    pub(crate) fn handle(&mut self, input: Input<'_>, out: &mut impl FnMut(Output<'_>)) {
        match input {
            Input::Open => {}
            Input::Audio(codec, header, payload) => self.audio(codec, header, payload),
            Input::Udptl(datagram) => {
                let modems = &mut self.modems;
                // The client has refused and counted bad datagrams.
                self.receiver.receive(datagram, |n, packet| modems.receive(n, packet)).ok();
            }
        }
        self.send_packets(out);
    }

    /// Sends the next 20 ms of audio.
    pub(crate) fn tick(&mut self, out: &mut impl FnMut(Output<'_>)) {
        self.quiet_ticks = self.quiet_ticks.saturating_add(1);
        if self.quiet_ticks > QUIET_TICKS {
            self.expected = None;
            self.modems.hear(&mut [0; FRAME]);
        }
        let mut samples = [0; FRAME];
        self.modems.speak(&mut samples);
        let mut payload = Vec::with_capacity(FRAME);
        self.encoder.encode(&samples, &mut payload);
        out(Output::Audio(&payload));
        self.send_packets(out);
    }

    /// Passes audio to the modems without gaps or duplicates, because they measure time in samples.
    fn audio(&mut self, codec: AudioCodec, header: Header, payload: &[u8]) {
        let mut samples = Vec::new();
        if Decoder::new(codec, Rate::Narrow).decode(payload, &mut samples).is_err() {
            return;
        }
        if let Some(expected) = self.expected.filter(|expected| expected.ssrc == header.ssrc) {
            let gap = header.timestamp.wrapping_sub(expected.timestamp).cast_signed();
            let is_in_sequence = header.sequence == expected.sequence;
            match gap {
                // The sender has left out silence.
                1.. if is_in_sequence => self.hear(&mut vec![0; gap.min(GAP_MAX) as usize]),
                1..=GAP_MAX => self.modems.skip(gap as usize),
                // A duplicate, or a packet whose place is already filled.
                ..=-1 if !is_in_sequence && gap >= -GAP_MAX => return,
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
        for packet in self.packets.drain(..).chain(self.modems.packets()) {
            let datagram = self.sender.send(&packet.bytes);
            (0..packet.times).for_each(|_| out(Output::Udptl(&datagram)));
        }
    }
}
