//! The frames of a call's audio, in the format of its bot and as RTP payloads.

use std::time::Duration;

use media_dsp::{Decoder, Encoder, Rate, change_law};
use media_types::AudioCodec;
use sbc_bot_types::BotProtocol;

pub(super) const FRAME: Duration = Duration::from_millis(20);
/// G.711 and G.722 have a clock of 8 kHz, and one byte for each tick (RFC 3551 §4.5.2).
pub(super) const FRAME_TICKS: u32 = 160;

/// The samples that a bot sends and gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Format {
    /// At 8 kHz.
    Ulaw,
    /// 16 bits at 16 kHz, little-endian.
    Linear,
}

impl Format {
    pub(super) fn of(protocol: BotProtocol) -> Format {
        match protocol {
            BotProtocol::Twilio => Format::Ulaw,
            BotProtocol::Vonage => Format::Linear,
        }
    }

    /// The size of this many ticks.
    pub(super) fn bytes(self, ticks: u32) -> usize {
        match self {
            Format::Ulaw => ticks as usize,
            Format::Linear => 4 * ticks as usize,
        }
    }

    pub(super) fn milliseconds(self, bytes: usize) -> u32 {
        u32::try_from(bytes / self.bytes(8)).unwrap_or(u32::MAX)
    }

    /// The value of each byte of silence.
    pub(super) fn silence(self) -> u8 {
        match self {
            Format::Ulaw => 0xff,
            Format::Linear => 0,
        }
    }
}

/// Turns the payloads of a track into the bot's format, in their order.
pub(super) struct ToBot(Option<Decoder>);

impl ToBot {
    pub(super) fn new(format: Format) -> ToBot {
        ToBot((format == Format::Linear).then(|| Decoder::new(AudioCodec::G722, Rate::Wide)))
    }

    /// `None` for a payload that is not audio in an agreed codec.
    pub(super) fn convert(&mut self, payload_type: u8, mut payload: Vec<u8>) -> Option<Vec<u8>> {
        let has_type = |codec: &AudioCodec| codec.static_payload_type() == Some(payload_type);
        match (AudioCodec::BUILT_IN.into_iter().find(has_type)?, &mut self.0) {
            (AudioCodec::Pcmu, None) => Some(payload),
            (AudioCodec::Pcma, None) => {
                change_law(AudioCodec::Pcma, AudioCodec::Pcmu, &mut payload);
                Some(payload)
            }
            (AudioCodec::G722, Some(decoder)) => {
                let mut samples = Vec::new();
                decoder.decode(&payload, &mut samples).ok()?;
                Some(samples.into_iter().flat_map(i16::to_le_bytes).collect())
            }
            (_, _) => None,
        }
    }
}

/// Turns the bot's frames into payloads.
pub(super) struct FromBot(Option<Encoder>);

impl FromBot {
    pub(super) fn new(format: Format) -> FromBot {
        FromBot((format == Format::Linear).then(|| Encoder::new(AudioCodec::G722, Rate::Wide)))
    }

    pub(super) fn payload_type(&self) -> u8 {
        let codec = if self.0.is_some() { AudioCodec::G722 } else { AudioCodec::Pcmu };
        codec.static_payload_type().unwrap_or_default()
    }

    pub(super) fn convert(&mut self, frame: Vec<u8>) -> Vec<u8> {
        let Some(encoder) = &mut self.0 else { return frame };
        let (samples, _) = frame.as_chunks();
        let samples: Vec<i16> = samples.iter().copied().map(i16::from_le_bytes).collect();
        let mut payload = Vec::new();
        encoder.encode(&samples, &mut payload);
        payload
    }
}
