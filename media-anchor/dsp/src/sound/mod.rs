//! Prompts (announcements, music on hold and ringback tones), encoded in advance so that playing
//! them costs nothing.

mod error;
mod pattern;
#[cfg(test)]
mod tests;
mod wav;

use std::fmt;
use std::sync::Arc;

use media_types::AudioCodec;

pub use self::error::SoundError;
use crate::codec::{Encoder, best_rate};
use crate::resample::Resampler;
use crate::signal::Rate;

/// A prompt as payloads of 20 ms in every codec. One second of it takes about 30 kB. Clones share
/// the payloads.
#[derive(Clone, PartialEq, Eq)]
pub struct Sound(Arc<[Track; AudioCodec::ALL.len()]>);

/// The payloads in one codec.
#[derive(PartialEq, Eq)]
struct Track {
    codec: AudioCodec,
    bytes: Box<[u8]>,
    /// The offset of each payload in `bytes`, and the end of the last one.
    bounds: Box<[u32]>,
}

impl Sound {
    /// The duration of a frame.
    pub const FRAME_MS: u64 = FRAME_MS as u64;

    /// The prompt in a WAV file: PCM of 8 to 32 bits, floating point, A-law or µ-law, at any usual
    /// rate. Channels are mixed into one.
    pub fn from_wav(bytes: &[u8]) -> Result<Sound, SoundError> {
        let (rate_hz, samples) = wav::read(bytes)?;
        Ok(Sound::encode(rate_hz, &samples))
    }

    /// The prompt of a pattern such as `440+480/2000,0/4000`: parts with frequencies in Hz and a
    /// duration in ms. The frequency 0 is silence.
    pub fn from_tones(pattern: &str) -> Result<Sound, SoundError> {
        Ok(Sound::encode(Rate::Wide.hz(), &pattern::samples(pattern, Rate::Wide)?))
    }

    /// The number of frames; at least one. Silence fills the last one.
    pub fn frames(&self) -> u64 {
        self.0[0].bounds.len() as u64 - 1
    }

    pub fn duration_ms(&self) -> u64 {
        self.frames() * Sound::FRAME_MS
    }

    /// The bytes of memory that the payloads take.
    pub fn size(&self) -> usize {
        self.0.iter().map(|track| track.bytes.len() + size_of_val(&*track.bounds)).sum()
    }

    /// The payload of a frame; `None` behind the last one.
    pub fn frame(&self, codec: AudioCodec, index: u64) -> Option<&[u8]> {
        let track = self.0.iter().find(|track| track.codec == codec)?;
        let [start, end] = track.bounds.get(usize::try_from(index).ok()?..)?.first_chunk()?;
        track.bytes.get(*start as usize..*end as usize)
    }

    fn encode(rate_hz: u32, samples: &[i16]) -> Sound {
        let frames = (samples.len() as u64 * 1_000).div_ceil(u64::from(rate_hz) * Sound::FRAME_MS);
        let at = |rate: Rate| {
            let mut samples = resampled(samples, rate_hz, rate);
            samples.resize(usize::try_from(frames).unwrap_or(0) * rate.samples(FRAME_MS), 0);
            samples
        };
        let narrow = at(Rate::Narrow);
        let wide = at(Rate::Wide);
        Sound(Arc::new(AudioCodec::ALL.map(|codec| match best_rate(codec) {
            Rate::Narrow => Track::encode(codec, Rate::Narrow, &narrow),
            Rate::Wide => Track::encode(codec, Rate::Wide, &wide),
        })))
    }
}

const FRAME_MS: usize = 20;

fn resampled(samples: &[i16], from_hz: u32, to: Rate) -> Vec<i16> {
    if from_hz == to.hz() {
        return samples.to_vec();
    }
    let mut resampler = Resampler::new(from_hz, to.hz());
    let mut out = Vec::new();
    // In pieces, because the resampler copies its input.
    samples.chunks(4_096).for_each(|piece| resampler.resample(piece, &mut out));
    out
}

impl Track {
    fn encode(codec: AudioCodec, rate: Rate, samples: &[i16]) -> Track {
        let mut encoder = Encoder::for_music(codec, rate);
        let mut bytes = Vec::new();
        let mut bounds = vec![0];
        for frame in samples.chunks_exact(rate.samples(FRAME_MS)) {
            encoder.encode(frame, &mut bytes);
            bounds.push(u32::try_from(bytes.len()).unwrap_or(u32::MAX));
        }
        Track { codec, bytes: bytes.into(), bounds: bounds.into() }
    }
}

impl fmt::Debug for Sound {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sound").field("duration_ms", &self.duration_ms()).finish_non_exhaustive()
    }
}
