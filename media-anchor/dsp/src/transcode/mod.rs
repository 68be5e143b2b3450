//! Transcodes one direction of a stream from one codec to another.

mod clock;
mod numbering;
mod pause;
mod plan;
#[cfg(test)]
mod tests;
mod timestamp;

use std::fmt;

use media_types::Transcoding;
use smallvec::SmallVec;

use self::clock::SenderClock;
use self::numbering::{Numbering, Order};
pub use self::plan::{Tones, TranscodingPlan};
pub use self::timestamp::TimestampScale;
use crate::codec::{
    CONCEALED_MS_MAX, Decoder, Encoder, best_rate, change_law, ends_talkspurt, packet_ticks,
};
use crate::dtmf::{DtmfEvent, ToneFilter};
use crate::packet::{Header, PayloadError, ticks_after};
use crate::signal::{Noise, Rate};

/// A timestamp further than this from the expected one is a jump of the sender's clock.
const CLOCK_JUMP_S: i64 = 10;
/// The most packets that one loss is replaced with: 120 ms in packets of 5 ms. A sender of tiny packets could
/// otherwise make the SBC send hundreds for each of its own.
const CONCEALED_PACKETS_MAX: u16 = 24;

/// One result of a received packet.
#[derive(Debug, PartialEq, Eq)]
pub enum Transcoded<'a> {
    Packet(Header, &'a [u8]),
    Key(DtmfEvent),
}

/// Transcodes the packets that one endpoint sends. Give it each of them, sorted by a
/// [`ReorderBuffer`](crate::ReorderBuffer) if [`TranscodingPlan::needs_order`] says so: audio and comfort noise to
/// [`Transcoder::convert`], all others to [`Transcoder::pass`].
///
/// One received packet becomes one sent packet, with the same SSRC, sequence number and marker, and
/// a scaled timestamp. A lost packet is concealed and sent too. Packets are divided and joined for
/// the receiver's packet time; the stream then gets an SSRC and sequence numbers of its own. It also
/// gets its own SSRC if the sender's clock runs at a wrong rate, which the transcoder corrects.
pub struct Transcoder {
    transcodings: TranscodingPlan,
    source: Option<Source>,
    tones: Option<Box<ToneFilter>>,
    noise: Noise,
    /// The receiver's last [`mode_request`](crate::mode_request).
    mode_request: u8,
}

/// The state for one SSRC.
struct Source {
    numbering: Numbering,
    /// The highest received sequence number.
    sequence: u16,
    clock: SenderClock,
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
    /// The duration of the last packet.
    packet_ticks: u32,
    /// The audio before `expected` that is not sent yet: samples, or frames that need no encoder.
    waiting: Vec<i16>,
    waiting_frames: Vec<u8>,
    /// Whether the waiting audio begins a talkspurt.
    marker: bool,
    /// The sender has announced a pause, which the transcoder fills.
    is_pausing: bool,
}

impl Codecs {
    fn new(plan: &TranscodingPlan, transcoding: Transcoding, timestamp: u32) -> Codecs {
        let Transcoding { from, to } = transcoding;
        let rate = match best_rate(from.codec) {
            Rate::Narrow => Rate::Narrow,
            Rate::Wide => best_rate(to.codec),
        };
        Codecs {
            transcoding,
            rate,
            decoder: Decoder::new(from.codec, rate),
            encoder: Encoder::for_speech(to.codec, rate, plan.opus),
            expected: timestamp,
            packet_ticks: 0,
            waiting: Vec::new(),
            waiting_frames: Vec::new(),
            marker: false,
            is_pausing: false,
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

    /// Notes a packet of `ticks`. The waiting audio is dropped unless the packet continues it.
    fn advance(&mut self, header: Header, ticks: u32) {
        if header.timestamp != self.expected {
            self.waiting.clear();
            self.waiting_frames.clear();
            self.marker = false;
        }
        self.expected = header.timestamp.wrapping_add(ticks);
        self.packet_ticks = ticks;
    }
}

impl Source {
    fn new(ssrc: u32, transcoding: Option<&Transcoding>) -> Source {
        let (from_hz, to_hz) =
            transcoding.map_or((1, 1), |c| (c.from.codec.clock_hz(), c.to.codec.clock_hz()));
        let scale = TimestampScale::new(from_hz, to_hz);
        let clock = SenderClock::default();
        Source { numbering: Numbering::new(ssrc), sequence: 0, clock, scale, codecs: None }
    }

    /// A received header with its corrected timestamp. A node that takes the call over does not
    /// know the correction so far, so such a stream gets an SSRC that the next node will not choose.
    fn retime(&mut self, header: Header, timestamp: u32) -> Header {
        if timestamp != header.timestamp {
            self.numbering.depart(header);
        }
        Header { timestamp, ..header }
    }

    fn receive(&mut self, header: Header) -> Order {
        let order = self.numbering.receive(header.sequence);
        if order != Order::Late {
            self.sequence = header.sequence;
        }
        order
    }

    /// The headers of the `count` packets of `ticks` each that a received one completes. The first
    /// begins `waited` ticks before it.
    fn headers(
        &mut self,
        codecs: &mut Codecs,
        header: Header,
        waited: u32,
        count: usize,
        ticks: u32,
    ) -> impl Iterator<Item = Header> + use<> {
        if count != 1 {
            self.numbering.depart(header);
        }
        codecs.marker |= header.marker;
        let first = Header {
            marker: count > 0 && std::mem::take(&mut codecs.marker),
            payload_type: codecs.transcoding.to.payload_type,
            timestamp: self.scale.scale(header.timestamp.wrapping_sub(waited)),
            ..self.numbering.number(header, u16::try_from(count).unwrap_or(u16::MAX))
        };
        let next = move |last: &Header| {
            let sequence = last.sequence.wrapping_add(1);
            let timestamp = last.timestamp.wrapping_add(ticks);
            Some(Header { marker: false, sequence, timestamp, ..*last })
        };
        std::iter::successors(Some(first), next).take(count)
    }

    /// The header of the one packet that a received one becomes.
    fn header(&mut self, header: Header, payload_type: u8) -> Header {
        let timestamp = self.scale.scale(header.timestamp);
        Header { payload_type, timestamp, ..self.numbering.number(header, 1) }
    }

    /// Takes the codecs for a packet: fresh ones, unless it continues the audio so far.
    fn take_codecs(
        &mut self,
        plan: &TranscodingPlan,
        transcoding: Transcoding,
        header: Header,
        order: Order,
    ) -> Codecs {
        self.scale.set_rates(transcoding.from.codec.clock_hz(), transcoding.to.codec.clock_hz());
        match self.codecs.take() {
            Some(codecs) if order != Order::First && codecs.continues(transcoding, header) => {
                codecs
            }
            Some(_) | None => Codecs::new(plan, transcoding, header.timestamp),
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
            mode_request: u8::MAX,
        }
    }

    pub fn transcodings(&self) -> &TranscodingPlan {
        &self.transcodings
    }

    /// Follows the receiver's [`mode_request`](crate::mode_request) from the next packet on.
    pub fn request_mode(&mut self, highest: u8) {
        self.mode_request = highest;
    }

    /// Transcodes a packet of audio or comfort noise, and calls `out` for each result.
    ///
    /// A late packet gives no result if a codec has already processed later audio. A packet after a
    /// loss also gives the lost ones.
    pub fn convert(
        &mut self,
        header: Header,
        payload: &[u8],
        mut out: impl FnMut(Transcoded<'_>),
    ) -> Result<(), PayloadError> {
        let transcoding = self.transcodings.transcoding(header.payload_type);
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
        let timestamp = source.clock.event(header);
        let header = source.retime(header, timestamp);
        if source.receive(header) == Order::First {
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
        let ticks = packet_ticks(transcoding.from.codec, payload)?;
        let is_last = ends_talkspurt(transcoding.from.codec, payload);
        let timestamp = source.clock.audio(header, ticks, is_last);
        let header = source.retime(header, timestamp);
        let lost = header.sequence.wrapping_sub(source.sequence).wrapping_sub(1);
        let order = source.receive(header);
        let copies =
            source.numbering.is_unchanged() && self.transcodings.can_copy(transcoding, payload);
        if order == Order::Late {
            if copies {
                Self::copy(source, transcoding, header, payload, out);
            }
            return Ok(());
        }
        let frame_bytes = self.transcodings.frame_bytes(transcoding);
        let encodes = !copies && frame_bytes.is_none();
        let mut codecs = source.take_codecs(&self.transcodings, transcoding, header, order);
        let was_pausing = codecs.is_pausing;
        codecs.is_pausing = self.transcodings.fills_pause_after(header.payload_type, payload);
        if was_pausing && order == Order::Next {
            self.fill_until(source, &mut codecs, header, out);
        }
        if was_pausing && codecs.is_past(header, ticks) {
            // Comfort noise has taken the place of this packet, but the decoder needs it.
            let decoded = codecs.decoder.decode(payload, &mut Vec::new());
            codecs.is_pausing = true;
            source.numbering.number(header, 0);
            source.codecs = Some(codecs);
            return decoded;
        }
        match (order, &mut self.tones) {
            (Order::AfterLoss, _) if encodes => {
                self.conceal(source, &mut codecs, lost, header, payload, out);
            }
            // The sender has left out silence, which may be the pause between two DTMF digits.
            (Order::First | Order::Next, Some(tones)) => {
                let silence_ms = codecs.missing_before(header) / (codecs.clock_hz() / 1_000);
                tones.silence(silence_ms, |key| out(Transcoded::Key(key)));
            }
            (_, _) => {}
        }
        let filled = if was_pausing && encodes { codecs.filled_of(header, ticks) } else { 0 };
        // No buffer is kept for the next packet: in 20 ms it would leave the processor's caches, whereas the
        // allocator returns memory that was just in use.
        let mut samples = Vec::new();
        if encodes || self.tones.is_some() {
            if let Err(error) = codecs.decoder.decode(payload, &mut samples) {
                source.codecs = Some(codecs);
                return Err(error);
            }
            samples.drain(..samples.len() * filled as usize / ticks.max(1) as usize);
            self.listen(codecs.rate, &mut samples, out);
        }
        let header = Header { timestamp: header.timestamp.wrapping_add(filled), ..header };
        codecs.advance(header, ticks - filled);
        match frame_bytes {
            _ if copies => Self::copy(source, transcoding, header, payload, out),
            Some(bytes) => self.cut(source, &mut codecs, header, payload, bytes, out),
            None => self.encode(source, &mut codecs, header, samples, is_last, out),
        }
        source.codecs = Some(codecs);
        Ok(())
    }

    /// Sends a payload that needs no encoder.
    fn copy(
        source: &mut Source,
        Transcoding { from, to }: Transcoding,
        header: Header,
        payload: &[u8],
        out: &mut dyn FnMut(Transcoded<'_>),
    ) {
        let mut payload = SmallVec::<u8, 320>::from(payload);
        change_law(from.codec, to.codec, &mut payload);
        out(Transcoded::Packet(source.header(header, to.payload_type), &payload));
    }

    /// Sends substitutes for the `lost` packets before a packet, under their sequence numbers. The
    /// receiver could conceal a gap too, but its decoder would lose step with our encoder.
    fn conceal(
        &mut self,
        source: &mut Source,
        codecs: &mut Codecs,
        lost: u16,
        header: Header,
        payload: &[u8],
        out: &mut dyn FnMut(Transcoded<'_>),
    ) {
        let missing = codecs.missing_before(header);
        let ticks = codecs.packet_ticks;
        let count = missing.checked_div(ticks).and_then(|count| u16::try_from(count).ok());
        let count = count.unwrap_or(0);
        // A gap that the lost packets do not fill includes a pause of the sender, or DTMF.
        let is_loss =
            (1..=lost.min(CONCEALED_PACKETS_MAX)).contains(&count) && missing.is_multiple_of(ticks);
        if !is_loss || missing > CONCEALED_MS_MAX * (codecs.clock_hz() / 1_000) {
            return codecs.decoder.skip(missing);
        }
        let mut concealed = Vec::new();
        if codecs.decoder.conceal(missing, payload, &mut concealed).is_err() {
            return;
        }
        let packets = concealed.chunks((concealed.len() / usize::from(count)).max(1));
        for (before, samples) in (1..=count).rev().zip(packets) {
            let sequence = header.sequence.wrapping_sub(before);
            let substitute =
                Header { marker: false, sequence, timestamp: codecs.expected, ..header };
            let mut samples = samples.to_vec();
            self.listen(codecs.rate, &mut samples, out);
            codecs.advance(substitute, ticks);
            self.encode(source, codecs, substitute, samples, false, out);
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
        let timestamp = source.clock.event(header);
        let header = source.retime(header, timestamp);
        let order = source.receive(header);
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
        let mut codecs = source.take_codecs(&self.transcodings, transcoding, header, order);
        let count = codecs.rate.samples(self.transcodings.packet_time.own_ms().into());
        let mut samples = Vec::new();
        // Some senders write 0, the loudest level, when they mean none.
        self.noise.fill(-f64::from(level.max(30)), count, &mut samples);
        self.listen(codecs.rate, &mut samples, out);
        codecs.advance(header, codecs.rate.ticks_in(count, codecs.clock_hz()));
        self.encode(source, &mut codecs, header, samples, false, out);
        source.codecs = Some(codecs);
        Ok(())
    }

    /// Looks for DTMF digits in the samples of a packet.
    fn listen(&mut self, rate: Rate, samples: &mut [i16], out: &mut dyn FnMut(Transcoded<'_>)) {
        if let Some(tones) = &mut self.tones {
            tones.filter(rate, samples, |key| out(Transcoded::Key(key)));
        }
    }

    /// Sends the samples of a packet, behind those that were waiting. After the last packet of a
    /// talkspurt, no frame waits.
    fn encode(
        &self,
        source: &mut Source,
        codecs: &mut Codecs,
        header: Header,
        mut samples: Vec<i16>,
        is_last: bool,
        out: &mut dyn FnMut(Transcoded<'_>),
    ) {
        let rate = codecs.rate;
        let waited = rate.ticks_in(codecs.waiting.len(), codecs.clock_hz());
        samples.splice(..0, std::mem::take(&mut codecs.waiting));
        codecs.encoder.request_mode(self.mode_request);
        let step = codecs.encoder.step();
        let size = self.transcodings.packet_len(samples.len(), rate.samples(10), step);
        let unit = if is_last { step } else { size };
        let sent = samples.len() / unit * unit;
        let ticks = rate.ticks_in(size, codecs.transcoding.to.codec.clock_hz());
        if sent < samples.len() {
            source.numbering.depart(header);
        }
        let headers = source.headers(codecs, header, waited, sent.div_ceil(size), ticks);
        for (header, samples) in headers.zip(samples[..sent].chunks(size)) {
            let mut payload = Vec::new();
            codecs.encoder.encode(samples, &mut payload);
            out(Transcoded::Packet(header, &payload));
        }
        codecs.waiting = samples[sent..].to_vec();
    }

    /// Sends the frames of a payload in packets of another length. `frame_bytes` last 10 ms.
    fn cut(
        &self,
        source: &mut Source,
        codecs: &mut Codecs,
        header: Header,
        payload: &[u8],
        frame_bytes: usize,
        out: &mut dyn FnMut(Transcoded<'_>),
    ) {
        let frame_ticks = codecs.clock_hz() as usize / 100;
        let ticks = |bytes: usize| u32::try_from(bytes * frame_ticks / frame_bytes).unwrap_or(0);
        let waited = ticks(codecs.waiting_frames.len());
        codecs.waiting_frames.extend_from_slice(payload);
        let len = codecs.waiting_frames.len();
        let size = self.transcodings.packet_len(len, frame_bytes, frame_bytes);
        let is_last = ends_talkspurt(codecs.transcoding.from.codec, payload);
        let sent = if is_last { len } else { len / size * size };
        if sent < len {
            source.numbering.depart(header);
        }
        let headers = source.headers(codecs, header, waited, sent.div_ceil(size), ticks(size));
        for (header, frames) in headers.zip(codecs.waiting_frames[..sent].chunks(size)) {
            out(Transcoded::Packet(header, frames));
        }
        codecs.waiting_frames.drain(..sent);
    }
}

impl fmt::Debug for Transcoder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Converter").field("conversions", &self.transcodings).finish_non_exhaustive()
    }
}
