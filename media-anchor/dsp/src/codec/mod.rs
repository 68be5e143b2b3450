//! Turns the payloads of each codec into samples at 8 or 16 kHz, and back.

mod g711;
mod g729;
mod opus;
mod silence;
#[cfg(test)]
mod tests;

use std::fmt;

use audio_codec::g722::{G722Decoder, G722Encoder};
use media_types::AudioCodec;

pub(crate) use self::g711::Law;
pub use self::g711::change_law;
pub use self::silence::SilenceDetector;
use crate::packet::PayloadError;
use crate::resample::Resampler;
use crate::signal::Rate;

/// The longest packet that is decoded. RFC 3551 §4.2 asks receivers to accept 200 ms.
const RECEIVED_MS_MAX: usize = 240;
/// The longest packet that is encoded: the limit of Opus (RFC 6716 §3.2.5).
pub(crate) const SENT_MS_MAX: usize = 120;

/// The duration of a payload at the codec's RTP clock. Nothing is decoded.
pub fn packet_ticks(codec: AudioCodec, payload: &[u8]) -> Result<u32, PayloadError> {
    let ticks = match codec {
        AudioCodec::Pcmu | AudioCodec::Pcma | AudioCodec::G722 => payload.len(),
        AudioCodec::G729 => g729::samples(payload)?,
        AudioCodec::Opus => opus::ticks(payload)?,
    };
    if ticks == 0 || ticks > RECEIVED_MS_MAX * codec.clock_hz() as usize / 1_000 {
        return Err(PayloadError::Length);
    }
    u32::try_from(ticks).map_err(|_| PayloadError::Length)
}

/// The highest rate that is worth giving to a codec.
pub(crate) fn best_rate(codec: AudioCodec) -> Rate {
    match codec {
        AudioCodec::Pcmu | AudioCodec::Pcma | AudioCodec::G729 => Rate::Narrow,
        AudioCodec::G722 | AudioCodec::Opus => Rate::Wide,
    }
}

/// The sample rate at which a codec runs if the caller uses `rate`. Only Opus has a choice.
fn own_rate(codec: AudioCodec, rate: Rate) -> Rate {
    if codec == AudioCodec::Opus { rate } else { best_rate(codec) }
}

/// Changes the rate of samples, with a buffer for them at the codec's own rate.
struct RateChange {
    resampler: Resampler,
    own: Vec<i16>,
}

impl RateChange {
    fn between(from: Rate, to: Rate) -> Option<RateChange> {
        (from != to)
            .then(|| RateChange { resampler: Resampler::new(from.hz(), to.hz()), own: Vec::new() })
    }
}

/// Decodes the payloads of one stream, in their order.
pub struct Decoder {
    codec: AudioCodec,
    rate: Rate,
    state: Decoding,
    change: Option<RateChange>,
}

enum Decoding {
    G711(Law),
    G722(Box<G722Decoder>),
    G729(g729::Decoder),
    Opus(opus::Decoder),
}

impl Decoder {
    /// A decoder that gives samples at `rate`.
    pub fn new(codec: AudioCodec, rate: Rate) -> Decoder {
        let state = match codec {
            AudioCodec::Pcmu => Decoding::G711(Law::Mu),
            AudioCodec::Pcma => Decoding::G711(Law::A),
            AudioCodec::G722 => Decoding::G722(Box::default()),
            AudioCodec::G729 => Decoding::G729(g729::Decoder::default()),
            AudioCodec::Opus => Decoding::Opus(opus::Decoder::new(rate)),
        };
        Decoder { codec, rate, state, change: RateChange::between(own_rate(codec, rate), rate) }
    }

    pub fn codec(&self) -> AudioCodec {
        self.codec
    }

    /// Appends the samples of a payload; after an error, none.
    pub fn decode(&mut self, payload: &[u8], samples: &mut Vec<i16>) -> Result<(), PayloadError> {
        let ticks = packet_ticks(self.codec, payload)?;
        let count = own_rate(self.codec, self.rate).samples_in(ticks, self.codec.clock_hz());
        let Some(change) = &mut self.change else {
            return append(samples, count, |room| self.state.decode(payload, room));
        };
        change.own.clear();
        append(&mut change.own, count, |room| self.state.decode(payload, room))?;
        change.resampler.resample(&change.own, samples);
        Ok(())
    }

    /// Advances the state over `ticks` of audio that were lost.
    pub(crate) fn skip(&mut self, ticks: u32) {
        // At most `SENT_MS_MAX` is concealed: the decoder has faded to silence by then.
        let ms = (ticks / (self.codec.clock_hz() / 1_000)) as usize;
        let frames = ms.min(SENT_MS_MAX) / 10;
        match &mut self.state {
            Decoding::G711(_) | Decoding::G722(_) => {}
            Decoding::G729(decoder) => (0..frames).for_each(|_| decoder.skip_frame()),
            Decoding::Opus(decoder) => decoder.skip(self.rate.samples(frames * 10)),
        }
    }

    /// The duration, in ticks, of the earlier audio that a payload carries as forward error
    /// correction (FEC).
    pub(crate) fn repeated_ticks(&self, payload: &[u8]) -> Option<u32> {
        if self.codec == AudioCodec::Opus { opus::repeated_ticks(payload) } else { None }
    }

    /// Appends the lost audio that a payload carries as FEC. Call it before [`Decoder::decode`].
    pub(crate) fn restore(
        &mut self,
        payload: &[u8],
        samples: &mut Vec<i16>,
    ) -> Result<(), PayloadError> {
        let (Some(ticks), Decoding::Opus(decoder)) =
            (self.repeated_ticks(payload), &mut self.state)
        else {
            return Err(PayloadError::Damaged);
        };
        let count = self.rate.samples_in(ticks, self.codec.clock_hz());
        append(samples, count, |room| decoder.restore(payload, room))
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
            Decoding::G711(law) => {
                law.decode(payload, samples);
                Ok(())
            }
            Decoding::G722(decoder) => match decoder.decode_frame_into(payload, samples) {
                Ok(_) => Ok(()),
                Err(_) => Err(PayloadError::Length),
            },
            Decoding::G729(decoder) => decoder.decode(payload, samples),
            Decoding::Opus(decoder) => decoder.decode(payload, samples),
        }
    }
}

/// Encodes the payloads of one stream.
pub struct Encoder {
    codec: AudioCodec,
    rate: Rate,
    state: Encoding,
    change: Option<RateChange>,
}

enum Encoding {
    G711(Law),
    G722(Box<G722Encoder>),
    G729(g729::Encoder),
    Opus(opus::Encoder),
}

impl Encoder {
    /// An encoder for speech that takes samples at `rate`.
    pub fn new(codec: AudioCodec, rate: Rate) -> Encoder {
        Encoder::with(codec, rate, opus::Content::Speech)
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
        };
        Encoder { codec, rate, state, change: RateChange::between(rate, own_rate(codec, rate)) }
    }

    /// The samples of a payload are a multiple of this number: 10 ms for G.729 and Opus.
    pub fn step(&self) -> usize {
        match self.codec {
            AudioCodec::Pcmu | AudioCodec::Pcma | AudioCodec::G722 => self.rate.samples(1) / 8,
            AudioCodec::G729 | AudioCodec::Opus => self.rate.samples(10),
        }
    }

    /// Appends one payload for the samples: a multiple of [`Encoder::step`], at most 120 ms.
    pub fn encode(&mut self, samples: &[i16], payload: &mut Vec<u8>) {
        debug_assert!(samples.len().is_multiple_of(self.step()));
        debug_assert!(samples.len() <= self.rate.samples(SENT_MS_MAX));
        let samples = match &mut self.change {
            Some(change) => {
                change.own.clear();
                change.resampler.resample(samples, &mut change.own);
                &change.own
            }
            None => samples,
        };
        match &mut self.state {
            Encoding::G711(law) => law.encode(samples, payload),
            Encoding::G722(encoder) => {
                let start = payload.len();
                payload.resize(start + samples.len() / 2, 0);
                let encoded = audio_codec::Encoder::encode_into(
                    &mut **encoder,
                    samples,
                    &mut payload[start..],
                );
                debug_assert!(encoded.is_ok(), "two samples make one byte");
            }
            Encoding::G729(encoder) => encoder.encode(samples, payload),
            Encoding::Opus(encoder) => encoder.encode(samples, payload),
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

#[cfg(test)]
impl Encoder {
    /// Enables in-band FEC: each Opus packet also carries the audio of the one before it.
    pub(crate) fn expect_loss(&mut self) {
        if let Encoding::Opus(encoder) = &mut self.state {
            encoder.expect_loss();
        }
    }
}
