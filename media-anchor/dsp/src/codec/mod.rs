//! Turns the payloads of each codec into samples at 8 or 16 kHz, and back.

pub(crate) mod amr;
mod conceal;
mod g711;
mod g722;
mod g729;
mod opus;
mod silence;
#[cfg(test)]
mod tests;

use std::fmt;

use media_types::{AmrBand, AmrFormat, AudioCodec, PacketTime};

pub use self::amr::{load_amr, mode_request};
use self::conceal::Concealer;
pub(crate) use self::g711::Law;
pub use self::g711::change_law;
pub use self::opus::OpusSettings;
pub use self::silence::SilenceDetector;
use crate::packet::PayloadError;
use crate::resample::Resampler;
use crate::signal::Rate;

/// The longest packet that is decoded. RFC 3551 §4.2 asks receivers to accept 200 ms.
const RECEIVED_MS_MAX: usize = 240;
/// The longest packet that is encoded.
const SENT_MS_MAX: usize = PacketTime::MAX_MS as usize;
/// The longest loss that is concealed. Every decoder has faded to silence by then.
pub(crate) const CONCEALED_MS_MAX: u32 = 120;

/// The duration of a payload at the codec's RTP clock. Nothing is decoded.
pub fn packet_ticks(codec: AudioCodec, payload: &[u8]) -> Result<u32, PayloadError> {
    let ticks = match codec {
        AudioCodec::Pcmu | AudioCodec::Pcma | AudioCodec::G722 => payload.len(),
        AudioCodec::G729 => g729::samples(payload)?,
        AudioCodec::Opus => opus::ticks(payload)?,
        AudioCodec::Amr(format) => amr::ticks(format, payload)?,
    };
    if ticks == 0 || ticks > RECEIVED_MS_MAX * codec.clock_hz() as usize / 1_000 {
        return Err(PayloadError::Length);
    }
    u32::try_from(ticks).map_err(|_| PayloadError::Length)
}

/// The byte that is one tick of silence for a decoder in any state; `None` if the codec has frames.
pub fn silent_byte(codec: AudioCodec) -> Option<u8> {
    if codec == AudioCodec::G722 { Some(g722::SILENCE) } else { Law::of(codec).map(Law::silence) }
}

/// Whether the sender pauses after a payload, which may then be shorter than its packet time
/// (RFC 3551 §4.5.6).
pub(crate) fn ends_talkspurt(codec: AudioCodec, payload: &[u8]) -> bool {
    codec == AudioCodec::G729 && g729::ends_with_noise(payload)
}

/// One payload with frames that were encoded one by one.
pub(crate) fn join_frames(codec: AudioCodec, frames: &[&[u8]]) -> Vec<u8> {
    if codec != AudioCodec::Opus || frames.len() == 1 {
        return frames.concat();
    }
    let mut payload = Vec::new();
    opus::join(frames, &mut payload);
    payload
}

/// The highest rate that is worth giving to a codec.
pub(crate) fn best_rate(codec: AudioCodec) -> Rate {
    match codec {
        AudioCodec::Pcmu | AudioCodec::Pcma | AudioCodec::G729 => Rate::Narrow,
        AudioCodec::G722 | AudioCodec::Opus => Rate::Wide,
        AudioCodec::Amr(AmrFormat { band: AmrBand::Narrow, .. }) => Rate::Narrow,
        AudioCodec::Amr(AmrFormat { band: AmrBand::Wide, .. }) => Rate::Wide,
    }
}

/// The CPU time of a codec for 20 ms of audio, in microseconds on a core of 2 GHz (`benches/codecs.rs`).
pub(crate) struct Cost {
    pub(crate) decoding: u32,
    pub(crate) encoding: u32,
}

pub(crate) fn cost(codec: AudioCodec) -> Cost {
    let (decoding, encoding) = match codec {
        AudioCodec::Pcmu | AudioCodec::Pcma => (0, 0),
        AudioCodec::G722 => (3, 7),
        AudioCodec::G729 => (12, 50),
        AudioCodec::Opus => (15, 65),
        AudioCodec::Amr(AmrFormat { band: AmrBand::Narrow, .. }) => (30, 100),
        AudioCodec::Amr(AmrFormat { band: AmrBand::Wide, .. }) => (65, 310),
    };
    Cost { decoding, encoding }
}

/// The sample rate at which an encoder runs if the caller uses `rate`. Only Opus has a choice.
fn encoder_rate(codec: AudioCodec, rate: Rate) -> Rate {
    if codec == AudioCodec::Opus { rate } else { best_rate(codec) }
}

/// The sample rate at which a decoder runs. G.722 at 8 kHz decodes only its lower band.
fn decoder_rate(codec: AudioCodec, rate: Rate) -> Rate {
    if codec == AudioCodec::G722 { rate } else { encoder_rate(codec, rate) }
}

fn resampler(from: Rate, to: Rate) -> Option<Box<Resampler>> {
    (from != to).then(|| Box::new(Resampler::new(from.hz(), to.hz())))
}

/// Decodes the payloads of one stream, in their order.
pub struct Decoder {
    codec: AudioCodec,
    rate: Rate,
    state: Decoding,
    resampler: Option<Box<Resampler>>,
}

enum Decoding {
    G711(Law, Concealer),
    G722(Box<g722::Decoder>, Concealer),
    G729(g729::Decoder),
    Opus(opus::Decoder),
    Amr(amr::Decoder),
}

impl Decoder {
    /// A decoder that gives samples at `rate`.
    pub fn new(codec: AudioCodec, rate: Rate) -> Decoder {
        let state = match codec {
            AudioCodec::Pcmu => Decoding::G711(Law::Mu, Concealer::new(Rate::Narrow)),
            AudioCodec::Pcma => Decoding::G711(Law::A, Concealer::new(Rate::Narrow)),
            AudioCodec::G722 => {
                Decoding::G722(Box::new(g722::Decoder::new(rate)), Concealer::new(rate))
            }
            AudioCodec::G729 => Decoding::G729(g729::Decoder::default()),
            AudioCodec::Opus => Decoding::Opus(opus::Decoder::new(rate)),
            AudioCodec::Amr(format) => Decoding::Amr(amr::Decoder::new(format)),
        };
        Decoder { codec, rate, state, resampler: resampler(decoder_rate(codec, rate), rate) }
    }

    pub fn codec(&self) -> AudioCodec {
        self.codec
    }

    /// Appends the samples of a payload; after an error, none.
    pub fn decode(&mut self, payload: &[u8], samples: &mut Vec<i16>) -> Result<(), PayloadError> {
        let ticks = packet_ticks(self.codec, payload)?;
        self.produce(ticks, samples, |state, room| state.decode(payload, room))
    }

    /// Appends a substitute for `ticks` of lost audio; after an error, none. `next` is the payload
    /// that follows the loss, or empty. It is still to be decoded.
    pub(crate) fn conceal(
        &mut self,
        ticks: u32,
        next: &[u8],
        samples: &mut Vec<i16>,
    ) -> Result<(), PayloadError> {
        self.produce(ticks, samples, |state, room| state.conceal(next, room))
    }

    /// Advances the state over `ticks` of audio that were lost and are not replaced.
    pub(crate) fn skip(&mut self, ticks: u32) {
        let ticks_per_ms = self.codec.clock_hz() / 1_000;
        let ms = (ticks / ticks_per_ms).min(CONCEALED_MS_MAX) / 10 * 10;
        if ms > 0 {
            // The samples are not used, so a failure changes nothing.
            self.conceal(ms * ticks_per_ms, &[], &mut Vec::new()).ok();
        }
    }

    /// Appends the samples of `ticks`, which `fill` writes at the codec's own rate.
    fn produce(
        &mut self,
        ticks: u32,
        samples: &mut Vec<i16>,
        fill: impl FnOnce(&mut Decoding, &mut [i16]) -> Result<(), PayloadError>,
    ) -> Result<(), PayloadError> {
        let count = decoder_rate(self.codec, self.rate).samples_in(ticks, self.codec.clock_hz());
        let Some(resampler) = &mut self.resampler else {
            return append(samples, count, |room| fill(&mut self.state, room));
        };
        let mut own = vec![0; count];
        fill(&mut self.state, &mut own)?;
        resampler.resample(&own, samples);
        Ok(())
    }
}

/// Appends `count` samples that `fill` writes; none if it fails.
fn append(
    samples: &mut Vec<i16>,
    count: usize,
    fill: impl FnOnce(&mut [i16]) -> Result<(), PayloadError>,
) -> Result<(), PayloadError> {
    let start = samples.len();
    samples.resize(start + count, 0);
    fill(&mut samples[start..]).inspect_err(|_| samples.truncate(start))
}

impl Decoding {
    /// `samples` has exactly the room for the payload.
    fn decode(&mut self, payload: &[u8], samples: &mut [i16]) -> Result<(), PayloadError> {
        match self {
            Decoding::G711(law, concealer) => {
                law.decode(payload, samples);
                concealer.receive(samples);
                Ok(())
            }
            Decoding::G722(decoder, concealer) => {
                decoder.decode(payload, samples);
                concealer.receive(samples);
                Ok(())
            }
            Decoding::G729(decoder) => decoder.decode(payload, samples),
            Decoding::Opus(decoder) => decoder.decode(payload, samples),
            Decoding::Amr(decoder) => decoder.decode(payload, samples),
        }
    }

    fn conceal(&mut self, next: &[u8], samples: &mut [i16]) -> Result<(), PayloadError> {
        match self {
            Decoding::G711(law, concealer) => {
                let mut behind = vec![0; next.len()];
                law.decode(next, &mut behind);
                concealer.conceal(samples, &behind);
                Ok(())
            }
            Decoding::G722(decoder, concealer) => {
                concealer.conceal(samples, &[]);
                decoder.resume_after(concealer.recent(decoder.delay()));
                Ok(())
            }
            Decoding::G729(decoder) => decoder.conceal(samples),
            Decoding::Opus(decoder) => decoder.conceal(next, samples),
            Decoding::Amr(decoder) => decoder.conceal(samples),
        }
    }
}

/// Encodes the payloads of one stream.
pub struct Encoder {
    codec: AudioCodec,
    rate: Rate,
    state: Encoding,
    resampler: Option<Box<Resampler>>,
}

enum Encoding {
    G711(Law),
    G722(Box<g722::Encoder>),
    G729(g729::Encoder),
    Opus(opus::Encoder),
    Amr(amr::Encoder),
}

impl Encoder {
    /// An encoder for speech that takes samples at `rate`.
    pub fn new(codec: AudioCodec, rate: Rate) -> Encoder {
        Encoder::for_speech(codec, rate, OpusSettings::default())
    }

    pub(crate) fn for_speech(codec: AudioCodec, rate: Rate, settings: OpusSettings) -> Encoder {
        Encoder::with(codec, rate, opus::Content::Speech(settings))
    }

    /// An encoder for prompts, which may be music.
    pub(crate) fn for_music(codec: AudioCodec, rate: Rate) -> Encoder {
        Encoder::with(codec, rate, opus::Content::Music)
    }

    fn with(codec: AudioCodec, rate: Rate, content: opus::Content) -> Encoder {
        let state = match codec {
            AudioCodec::Pcmu => Encoding::G711(Law::Mu),
            AudioCodec::Pcma => Encoding::G711(Law::A),
            AudioCodec::G722 => Encoding::G722(Box::default()),
            AudioCodec::G729 => Encoding::G729(g729::Encoder::default()),
            AudioCodec::Opus => Encoding::Opus(opus::Encoder::new(rate, content)),
            AudioCodec::Amr(format) => Encoding::Amr(amr::Encoder::new(format)),
        };
        Encoder { codec, rate, state, resampler: resampler(rate, encoder_rate(codec, rate)) }
    }

    /// The samples of a payload are a multiple of this number: 10 ms for G.729 and Opus, 20 ms for AMR.
    pub fn step(&self) -> usize {
        match self.codec {
            AudioCodec::Pcmu | AudioCodec::Pcma | AudioCodec::G722 => self.rate.samples(1) / 8,
            AudioCodec::G729 | AudioCodec::Opus => self.rate.samples(10),
            AudioCodec::Amr(_) => self.rate.samples(AmrFormat::FRAME_MS.into()),
        }
    }

    /// Follows the receiver's [`mode_request`].
    pub(crate) fn request_mode(&mut self, highest: u8) {
        if let Encoding::Amr(encoder) = &mut self.state {
            encoder.request_mode(highest);
        }
    }

    /// Appends one payload for the samples: a multiple of [`Encoder::step`], at most 120 ms.
    pub fn encode(&mut self, samples: &[i16], payload: &mut Vec<u8>) {
        debug_assert!(samples.len().is_multiple_of(self.step()));
        debug_assert!(samples.len() <= self.rate.samples(SENT_MS_MAX));
        let mut resampled = Vec::new();
        let samples = match &mut self.resampler {
            Some(resampler) => {
                resampler.resample(samples, &mut resampled);
                &resampled
            }
            None => samples,
        };
        match &mut self.state {
            Encoding::G711(law) => law.encode(samples, payload),
            Encoding::G722(encoder) => encoder.encode(samples, payload),
            Encoding::G729(encoder) => encoder.encode(samples, payload),
            Encoding::Opus(encoder) => encoder.encode(samples, payload),
            Encoding::Amr(encoder) => encoder.encode(samples, payload),
        }
    }
}

impl fmt::Debug for Decoder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Decoder").field(&self.codec).field(&self.rate).finish()
    }
}

impl fmt::Debug for Encoder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Encoder").field(&self.codec).field(&self.rate).finish()
    }
}
