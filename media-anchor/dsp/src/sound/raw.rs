//! Reads audio files without a header. Their extensions are those of Asterisk and SoX.

use std::path::Path;

use media_types::AudioCodec;

use super::error::{MINUTES_MAX, SoundError};
use crate::codec::{Decoder, best_rate};

/// The bytes that are decoded at a time: whole frames of every codec.
const PAYLOAD_BYTES: usize = 80;

#[derive(Clone, Copy)]
pub(super) enum RawFormat {
    /// Signed samples of 16 bits, the low byte first.
    Linear { rate_hz: u32 },
    /// RTP payloads, one after the other.
    Coded(AudioCodec),
}

impl RawFormat {
    /// The format that the extension of a file names, in any letter case.
    pub(super) fn of(path: &Path) -> Result<Option<RawFormat>, SoundError> {
        let extension = path.extension().unwrap_or_default().to_string_lossy().to_lowercase();
        let linear = |rate_hz| RawFormat::Linear { rate_hz };
        Ok(Some(match extension.replace("slin", "sln").as_str() {
            "ulaw" | "ul" | "mu" | "ulw" | "pcm" | "pcmu" => RawFormat::Coded(AudioCodec::Pcmu),
            "alaw" | "al" | "alw" | "pcma" => RawFormat::Coded(AudioCodec::Pcma),
            "g722" => RawFormat::Coded(AudioCodec::G722),
            "g729" => RawFormat::Coded(AudioCodec::G729),
            "sln" | "sln8" | "raw" => linear(8_000),
            "sln12" => linear(12_000),
            "sln16" => linear(16_000),
            "sln24" => linear(24_000),
            "sln32" => linear(32_000),
            "sln44" => linear(44_100),
            "sln48" => linear(48_000),
            "sln96" => linear(96_000),
            "sln192" => linear(192_000),
            "gsm" => return Err(SoundError::OtherFormat("GSM 06.10")),
            "ilbc" => return Err(SoundError::OtherFormat("iLBC")),
            "siren7" | "siren14" => return Err(SoundError::OtherFormat("G.722.1")),
            _ => return Ok(None),
        }))
    }

    pub(super) fn rate_hz(self) -> u32 {
        match self {
            RawFormat::Linear { rate_hz } => rate_hz,
            RawFormat::Coded(codec) => best_rate(codec).hz(),
        }
    }

    /// The samples of a file. A last frame that is cut off is left out.
    pub(super) fn samples(self, bytes: &[u8]) -> Result<Vec<i16>, SoundError> {
        let samples_max = MINUTES_MAX * 60 * self.rate_hz() as usize;
        let mut samples = Vec::new();
        match self {
            RawFormat::Linear { .. } => {
                let pairs = bytes.as_chunks().0.iter().take(samples_max + 1);
                samples.extend(pairs.map(|pair| i16::from_le_bytes(*pair)));
            }
            RawFormat::Coded(codec) => {
                let mut decoder = Decoder::new(codec, best_rate(codec));
                for payload in bytes.chunks(PAYLOAD_BYTES) {
                    if samples.len() > samples_max {
                        break;
                    }
                    decoder.decode(payload, &mut samples).ok();
                }
            }
        }
        if samples.len() > samples_max {
            return Err(SoundError::TooLong);
        }
        if samples.is_empty() {
            return Err(SoundError::Empty);
        }
        Ok(samples)
    }
}
