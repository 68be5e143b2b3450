//! The frames of a call's audio, in the format of its bot and as RTP payloads.

use std::time::Duration;

use media_dsp::{Decoder, Encoder, Rate, Resampler, change_law};
use media_types::AudioCodec;
use sbc_bot_types::{BotProtocol, BotSettings};

pub(super) const FRAME: Duration = Duration::from_millis(20);
/// G.711 and G.722 have a clock of 8 kHz, and one byte for each tick (RFC 3551 §4.5.2).
pub(super) const FRAME_TICKS: u32 = 160;
pub(super) const TICK: Duration = Duration::from_micros(125);
/// Samples below this are silence: -42 dBov.
const QUIET: u16 = 256;

/// The samples that a bot sends and gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Format {
    /// At 8 kHz.
    Ulaw,
    /// 16 bits, little-endian, at a multiple of 8 kHz.
    Linear { hz: u32 },
}

impl Format {
    pub(super) fn of(settings: &BotSettings) -> Format {
        match settings.protocol {
            BotProtocol::Twilio => Format::Ulaw,
            BotProtocol::Vonage => Format::Linear { hz: settings.sample_rate_hz },
        }
    }

    /// The size of this many ticks.
    pub(super) fn bytes(self, ticks: u32) -> usize {
        match self {
            Format::Ulaw => ticks as usize,
            Format::Linear { hz } => (hz / 4_000) as usize * ticks as usize,
        }
    }

    pub(super) fn duration(self, bytes: usize) -> Duration {
        TICK * u32::try_from(bytes / self.bytes(1)).unwrap_or(u32::MAX)
    }

    pub(super) fn is_quiet(self, audio: &[u8]) -> bool {
        match self {
            // µ-law inverts its bits, so the small magnitudes have the high codes.
            Format::Ulaw => audio.iter().all(|code| code & 0x7f >= 0x68),
            Format::Linear { .. } => samples(audio).iter().all(|it| it.unsigned_abs() < QUIET),
        }
    }

    /// The value of each byte of silence.
    pub(super) fn silence(self) -> u8 {
        match self {
            Format::Ulaw => 0xff,
            Format::Linear { .. } => 0,
        }
    }
}

pub(super) fn samples(linear: &[u8]) -> Vec<i16> {
    linear.as_chunks().0.iter().copied().map(i16::from_le_bytes).collect()
}

/// The codec of a payload type that is audio.
pub(super) fn codec_of(payload_type: u8) -> Option<AudioCodec> {
    let has_type = |codec: &AudioCodec| codec.static_payload_type() == Some(payload_type);
    AudioCodec::BUILT_IN.into_iter().find(has_type)
}

/// The step between the rate of G.722 and that of a bot, if they differ.
struct RateChange(Option<Resampler>);

impl RateChange {
    fn new(from_hz: u32, to_hz: u32) -> RateChange {
        RateChange((from_hz != to_hz).then(|| Resampler::new(from_hz, to_hz)))
    }

    fn apply(&mut self, samples: Vec<i16>) -> Vec<i16> {
        let Some(resampler) = &mut self.0 else { return samples };
        let mut changed = Vec::new();
        resampler.resample(&samples, &mut changed);
        changed
    }
}

/// Turns the payloads of a track into the bot's format, in their order.
pub(super) struct ToBot(Option<(Decoder, RateChange)>);

impl ToBot {
    pub(super) fn new(format: Format) -> ToBot {
        let Format::Linear { hz } = format else { return ToBot(None) };
        let decoder = Decoder::new(AudioCodec::G722, Rate::Wide);
        ToBot(Some((decoder, RateChange::new(Rate::Wide.hz(), hz))))
    }

    /// `None` for a payload that is not in an agreed codec.
    pub(super) fn convert(&mut self, codec: AudioCodec, mut payload: Vec<u8>) -> Option<Vec<u8>> {
        match (codec, &mut self.0) {
            (AudioCodec::Pcmu, None) => Some(payload),
            (AudioCodec::Pcma, None) => {
                change_law(AudioCodec::Pcma, AudioCodec::Pcmu, &mut payload);
                Some(payload)
            }
            (AudioCodec::G722, Some((decoder, change))) => {
                let mut samples = Vec::new();
                decoder.decode(&payload, &mut samples).ok()?;
                Some(change.apply(samples).into_iter().flat_map(i16::to_le_bytes).collect())
            }
            (_, _) => None,
        }
    }
}

/// Turns the bot's frames into payloads.
pub(super) struct FromBot(Option<(Encoder, RateChange)>);

impl FromBot {
    pub(super) fn new(format: Format) -> FromBot {
        let Format::Linear { hz } = format else { return FromBot(None) };
        let encoder = Encoder::new(AudioCodec::G722, Rate::Wide);
        FromBot(Some((encoder, RateChange::new(hz, Rate::Wide.hz()))))
    }

    pub(super) fn payload_type(&self) -> u8 {
        let codec = if self.0.is_some() { AudioCodec::G722 } else { AudioCodec::Pcmu };
        codec.static_payload_type().unwrap_or_default()
    }

    pub(super) fn convert(&mut self, frame: Vec<u8>) -> Vec<u8> {
        let Some((encoder, change)) = &mut self.0 else { return frame };
        let mut payload = Vec::new();
        encoder.encode(&change.apply(samples(&frame)), &mut payload);
        payload
    }
}
