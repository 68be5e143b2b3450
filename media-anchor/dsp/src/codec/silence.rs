//! Detects silence in audio.

use media_types::AudioCodec;

use super::{Decoder, best_rate};
use crate::signal::{FULL_SCALE, power};

/// The power of -50 dBov. Speech is about 25 dB above it, and the noise of a line below.
const SILENCE_POWER: f64 = FULL_SCALE * FULL_SCALE / 100_000.0;

/// Detects silence in the packets of one stream. Codecs other than G.711 cost the time to decode
/// them.
#[derive(Debug, Default)]
pub struct SilenceDetector {
    decoder: Option<Decoder>,
}

impl SilenceDetector {
    pub fn new() -> SilenceDetector {
        SilenceDetector::default()
    }

    /// Whether a payload is quieter than -50 dBov. A damaged one is silence too.
    pub fn is_silence(&mut self, codec: AudioCodec, payload: &[u8]) -> bool {
        self.decoder.take_if(|decoder| decoder.codec() != codec);
        let decoder = self.decoder.get_or_insert_with(|| Decoder::new(codec, best_rate(codec)));
        let mut samples = Vec::new();
        decoder.decode(payload, &mut samples).is_err() || power(&samples) < SILENCE_POWER
    }
}
