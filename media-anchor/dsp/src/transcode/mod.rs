//! Transcodes one direction of a stream from one codec to another.

mod numbering;
#[cfg(test)]
mod tests;
mod timestamp;

use std::fmt;

use media_types::{AudioCodec, Transcoding};
use smallvec::SmallVec;

use self::numbering::{Numbering, Order};
pub use self::timestamp::TimestampScale;
use crate::codec::{Decoder, Encoder, Law, SENT_MS_MAX, best_rate, change_law, packet_ticks};
use crate::dtmf::{DtmfEvent, ToneFilter};
use crate::packet::{Header, PayloadError, ticks_after};
use crate::signal::{Noise, Rate};

/// A timestamp further than this from the expected one is a jump of the sender's clock.
const CLOCK_JUMP_S: i64 = 10;

/// The transcoding of one direction of a stream.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TranscodingPlan {
    /// One for each payload type of audio. With `tones`, both formats may be the same.
    pub formats: SmallVec<[Transcoding; 1]>,
    /// The payload type of comfort noise (RFC 3389) of the sender, if it has one.
    pub comfort_noise_from: Option<u8>,
    /// The payload type of comfort noise of the receiver, if it has one.
    pub comfort_noise_to: Option<u8>,
    /// The longest packet that the receiver accepts.
    pub max_packet_ms: Option<u16>,
    pub tones: Tones,
}

impl TranscodingPlan {
    /// Whether all codecs are G.711, so that a packet costs less than handing it to another thread.
    pub fn is_light(&self) -> bool {
        self.formats.iter().all(is_g711)
    }

    /// The longest packet to send: a multiple of 10 ms.
    fn packet_ms_max(&self) -> usize {
        let accepted = self.max_packet_ms.map_or(SENT_MS_MAX, usize::from);
        accepted.clamp(10, SENT_MS_MAX) / 10 * 10
    }
}

fn is_g711(transcoding: &Transcoding) -> bool {
    Law::of(transcoding.from.codec).is_some() && Law::of(transcoding.to.codec).is_some()
}

/// The handling of in-band DTMF from the sender.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Tones {
    /// They are audio like any other.
    #[default]
    Pass,
    /// They are reported and stay in the audio.
    Detect,
    /// They are reported and become silence. The audio is delayed by 40 ms, so that the beginning
    /// of a tone is removed too.
    Remove,
}

/// One result of a received packet.
#[derive(Debug, PartialEq, Eq)]
pub enum Transcoded<'a> {
    Packet(Header, &'a [u8]),
    Key(DtmfEvent),
}

/// Transcodes the packets that one endpoint sends. Give it each of them in the order of arrival:
/// audio and comfort noise to [`Transcoder::convert`], all others to [`Transcoder::pass`].
///
/// One received packet becomes one sent packet, with the same SSRC, sequence number and marker, and
/// a scaled timestamp. A gap stays a gap, because the receiver conceals it best. Packets are
/// divided if the receiver accepts only shorter ones, and joined if they are not whole frames of
/// its codec; the stream then gets an SSRC and sequence numbers of its own.
pub struct Transcoder {
    transcodings: TranscodingPlan,
    source: Option<Source>,
    tones: Option<Box<ToneFilter>>,
    noise: Noise,
    /// Buffers for the packet at hand.
    samples: Vec<i16>,
    payload: Vec<u8>,
}

/// The state for one SSRC.
struct Source {
    numbering: Numbering,
    scale: TimestampScale,
    codecs: Option<Codecs>,
}

/// The state for one payload type.
struct Codecs {
    transcoding: Transcoding,
    rate: Rate,
    decoder: Decoder,
    encoder: Encoder,
    /// The received timestamp that continues the audio so far.
    expected: u32,
    /// The samples before `expected` that are not sent yet.
    waiting: Vec<i16>,
    /// Whether the waiting samples begin a talkspurt.
    marker: bool,
}

impl Codecs {
    fn new(transcoding: Transcoding, timestamp: u32) -> Codecs {
        let Transcoding { from, to } = transcoding;
        let rate = match best_rate(from.codec) {
            Rate::Narrow => Rate::Narrow,
            Rate::Wide => best_rate(to.codec),
        };
        Codecs {
            transcoding,
            rate,
            decoder: Decoder::new(from.codec, rate),
            encoder: Encoder::new(to.codec, rate),
            expected: timestamp,
            waiting: Vec::new(),
            marker: false,
        }
    }

    fn clock_hz(&self) -> u32 {
        self.transcoding.from.codec.clock_hz()
    }

    /// Whether a packet belongs to the audio that the codecs have seen.
    fn continues(&self, transcoding: Transcoding, header: Header) -> bool {
        let distance = ticks_after(header.timestamp, self.expected).abs();
        transcoding == self.transcoding && distance <= CLOCK_JUMP_S * i64::from(self.clock_hz())
    }

    /// The ticks between the audio so far and a packet.
    fn missing_before(&self, header: Header) -> u32 {
        u32::try_from(ticks_after(header.timestamp, self.expected)).unwrap_or(0)
    }
}

impl Source {
    fn new(ssrc: u32, transcoding: Option<&Transcoding>) -> Source {
        let (from_hz, to_hz) =
            transcoding.map_or((1, 1), |c| (c.from.codec.clock_hz(), c.to.codec.clock_hz()));
        let scale = TimestampScale::new(from_hz, to_hz);
        Source { numbering: Numbering::new(ssrc), scale, codecs: None }
    }

    /// The header of the one packet that a received one becomes.
    fn header(&mut self, header: Header, payload_type: u8) -> Header {
        let timestamp = self.scale.scale(header.timestamp);
        Header { payload_type, timestamp, ..self.numbering.number(header, 1) }
    }

    /// Takes the codecs for a packet: fresh ones, unless it continues the audio so far.
    fn take_codecs(&mut self, transcoding: Transcoding, header: Header, order: Order) -> Codecs {
        self.scale.set_rates(transcoding.from.codec.clock_hz(), transcoding.to.codec.clock_hz());
        match self.codecs.take() {
            Some(codecs) if order != Order::First && codecs.continues(transcoding, header) => {
                codecs
            }
            Some(_) | None => Codecs::new(transcoding, header.timestamp),
        }
    }
}

impl Transcoder {
    /// The codecs are created with the first packet.
    pub fn new(transcodings: TranscodingPlan) -> Transcoder {
        let tones = match transcodings.tones {
            Tones::Pass => None,
            Tones::Detect => Some(Box::new(ToneFilter::detecting())),
            Tones::Remove => Some(Box::new(ToneFilter::removing())),
        };
        Transcoder {
            transcodings,
            source: None,
            tones,
            noise: Noise::default(),
            samples: Vec::new(),
            payload: Vec::new(),
        }
    }

    pub fn transcodings(&self) -> &TranscodingPlan {
        &self.transcodings
    }

    /// Transcodes a packet of audio or comfort noise, and calls `out` for each result.
    ///
    /// A late packet gives no result if a codec has already processed later audio. After a loss, an
    /// Opus packet with in-band FEC also gives the lost packet.
    pub fn convert(
        &mut self,
        header: Header,
        payload: &[u8],
        mut out: impl FnMut(Transcoded<'_>),
    ) -> Result<(), PayloadError> {
        let formats = &self.transcodings.formats;
        let transcoding = formats.iter().find(|c| c.from.payload_type == header.payload_type);
        let transcoding = transcoding.copied();
        // A bad packet is refused before it changes any state.
        match transcoding {
            Some(transcoding) => drop(packet_ticks(transcoding.from.codec, payload)?),
            None if Some(header.payload_type) == self.transcodings.comfort_noise_from => {}
            None => return Err(PayloadError::UnknownType),
        }
        let mut source = self.take_source(header);
        let result = match transcoding {
            Some(transcoding) => self.audio(&mut source, transcoding, header, payload, &mut out),
            None => self.comfort_noise(&mut source, header, payload, &mut out),
        };
        self.source = Some(source);
        result
    }

    /// The header for a packet of the stream that is not transcoded, such as a telephone event. Its
    /// payload type stays.
    pub fn pass(&mut self, header: Header) -> Header {
        let mut source = self.take_source(header);
        if source.numbering.receive(header.sequence) == Order::First {
            source.codecs = None;
        }
        let sent = source.header(header, header.payload_type);
        self.source = Some(source);
        sent
    }

    fn take_source(&mut self, header: Header) -> Source {
        match self.source.take() {
            Some(source) if source.numbering.received_ssrc() == header.ssrc => source,
            Some(_) | None => Source::new(header.ssrc, self.transcodings.formats.first()),
        }
    }

    fn audio(
        &mut self,
        source: &mut Source,
        transcoding: Transcoding,
        header: Header,
        payload: &[u8],
        out: &mut dyn FnMut(Transcoded<'_>),
    ) -> Result<(), PayloadError> {
        let order = source.numbering.receive(header.sequence);
        if order == Order::Late {
            if self.needs_no_encoder(source, transcoding, payload) {
                self.copy(source, transcoding, header, payload, out);
            }
            return Ok(());
        }
        let mut codecs = source.take_codecs(transcoding, header, order);
        if order == Order::AfterLoss {
            self.after_loss(source, &mut codecs, header, payload, out);
        } else if let Some(tones) = &mut self.tones {
            // The sender has left out silence, which may be the pause between two DTMF digits.
            let silence_ms = codecs.missing_before(header) / (codecs.clock_hz() / 1_000);
            tones.silence(silence_ms, |key| out(Transcoded::Key(key)));
        }
        self.samples.clear();
        let decoded = codecs.decoder.decode(payload, &mut self.samples);
        if decoded.is_ok() && self.needs_no_encoder(source, transcoding, payload) {
            self.listen(&mut codecs, header, out);
            self.copy(source, transcoding, header, payload, out);
        } else if decoded.is_ok() {
            self.encode(source, &mut codecs, header, out);
        }
        source.codecs = Some(codecs);
        decoded
    }

    /// Whether the receiver can have a payload as it is, or with only its law changed.
    fn needs_no_encoder(&self, source: &Source, transcoding: Transcoding, payload: &[u8]) -> bool {
        let from = transcoding.from.codec;
        let ticks_max = self.transcodings.packet_ms_max() * from.clock_hz() as usize / 1_000;
        (from == transcoding.to.codec || is_g711(&transcoding))
            && self.transcodings.tones != Tones::Remove
            && source.numbering.is_unchanged()
            && packet_ticks(from, payload).is_ok_and(|ticks| ticks as usize <= ticks_max)
    }

    /// Sends a payload that needs no encoder.
    fn copy(
        &mut self,
        source: &mut Source,
        Transcoding { from, to }: Transcoding,
        header: Header,
        payload: &[u8],
        out: &mut dyn FnMut(Transcoded<'_>),
    ) {
        self.payload.clear();
        self.payload.extend_from_slice(payload);
        change_law(from.codec, to.codec, &mut self.payload);
        out(Transcoded::Packet(source.header(header, to.payload_type), &self.payload));
    }

    /// Advances the decoder over the gap before a packet, and sends the lost audio that the packet
    /// carries as FEC.
    fn after_loss(
        &mut self,
        source: &mut Source,
        codecs: &mut Codecs,
        header: Header,
        payload: &[u8],
        out: &mut dyn FnMut(Transcoded<'_>),
    ) {
        let missing = codecs.missing_before(header);
        let repeated = match codecs.decoder.repeated_ticks(payload) {
            // A receiver of Opus decodes the FEC itself.
            Some(ticks) if ticks <= missing && codecs.transcoding.to.codec != AudioCodec::Opus => {
                ticks
            }
            Some(_) | None => return codecs.decoder.skip(missing),
        };
        codecs.decoder.skip(missing - repeated);
        self.samples.clear();
        if codecs.decoder.restore(payload, &mut self.samples).is_ok() {
            let lost = Header {
                marker: false,
                sequence: header.sequence.wrapping_sub(1),
                timestamp: header.timestamp.wrapping_sub(repeated),
                ..header
            };
            self.encode(source, codecs, lost, out);
        }
    }

    /// Passes comfort noise on, or sends one packet of noise at its level (RFC 3389 §3.1).
    fn comfort_noise(
        &mut self,
        source: &mut Source,
        header: Header,
        payload: &[u8],
        out: &mut dyn FnMut(Transcoded<'_>),
    ) -> Result<(), PayloadError> {
        let level = payload.first().ok_or(PayloadError::Length)? & 0x7f;
        let current = source.codecs.as_ref().map(|codecs| &codecs.transcoding);
        let transcoding = current.or(self.transcodings.formats.first());
        let transcoding = *transcoding.ok_or(PayloadError::UnknownType)?;
        let order = source.numbering.receive(header.sequence);
        if order == Order::Late {
            return Ok(());
        }
        if let Some(tones) = &mut self.tones {
            tones.silence(u32::MAX, |key| out(Transcoded::Key(key)));
        }
        if let Some(payload_type) = self.transcodings.comfort_noise_to {
            out(Transcoded::Packet(source.header(header, payload_type), payload));
            return Ok(());
        }
        let mut codecs = source.take_codecs(transcoding, header, order);
        let count = codecs.rate.samples(self.transcodings.packet_ms_max().min(20));
        self.samples.clear();
        // Some senders write 0, the loudest level, when they mean none.
        self.noise.fill(-f64::from(level.max(30)), count, &mut self.samples);
        self.encode(source, &mut codecs, header, out);
        source.codecs = Some(codecs);
        Ok(())
    }

    /// Notes the end of the samples of a packet, and looks for DTMF digits in them.
    fn listen(&mut self, codecs: &mut Codecs, header: Header, out: &mut dyn FnMut(Transcoded<'_>)) {
        let ticks = codecs.rate.ticks_in(self.samples.len(), codecs.clock_hz());
        codecs.expected = header.timestamp.wrapping_add(ticks);
        if let Some(tones) = &mut self.tones {
            tones.filter(codecs.rate, &mut self.samples, |key| out(Transcoded::Key(key)));
        }
    }

    /// Sends the samples of a packet, behind those that were waiting.
    fn encode(
        &mut self,
        source: &mut Source,
        codecs: &mut Codecs,
        header: Header,
        out: &mut dyn FnMut(Transcoded<'_>),
    ) {
        if header.timestamp != codecs.expected {
            codecs.waiting.clear();
        }
        let waited = codecs.rate.ticks_in(codecs.waiting.len(), codecs.clock_hz());
        self.listen(codecs, header, out);
        codecs.waiting.extend_from_slice(&self.samples);
        codecs.marker |= header.marker;

        let step = codecs.encoder.step();
        let longest = codecs.rate.samples(self.transcodings.packet_ms_max());
        let size = (codecs.waiting.len() / step * step).clamp(step, longest);
        let count = codecs.waiting.len() / size;
        if size != codecs.waiting.len() {
            source.numbering.depart(header);
        }
        let to = codecs.transcoding.to;
        let mut sent = Header {
            payload_type: to.payload_type,
            timestamp: source.scale.scale(header.timestamp.wrapping_sub(waited)),
            ..source.numbering.number(header, u16::try_from(count).unwrap_or(u16::MAX))
        };
        for samples in codecs.waiting.chunks_exact(size) {
            self.payload.clear();
            codecs.encoder.encode(samples, &mut self.payload);
            sent.marker = std::mem::take(&mut codecs.marker);
            out(Transcoded::Packet(sent, &self.payload));
            sent.sequence = sent.sequence.wrapping_add(1);
            sent.timestamp =
                sent.timestamp.wrapping_add(codecs.rate.ticks_in(size, to.codec.clock_hz()));
        }
        codecs.waiting.drain(..count * size);
    }
}

impl fmt::Debug for Transcoder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Converter").field("conversions", &self.transcodings).finish_non_exhaustive()
    }
}
