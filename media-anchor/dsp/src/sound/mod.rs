//! Prompts (announcements, music on hold and ringback tones), encoded in advance so that playing
//! them costs nothing.

mod amr;
mod error;
mod mp3;
mod pattern;
mod raw;
mod signature;
#[cfg(test)]
mod tests;
mod wav;

use std::borrow::Cow;
use std::fmt;
use std::ops::Range;
use std::path::Path;
use std::sync::{Arc, OnceLock};

use media_types::{AmrBand, AmrFormat, AudioCodec, PacketTime};

use self::amr::AmrTrack;
pub use self::error::SoundError;
pub use self::mp3::{Mp3, without_id3};
pub use self::wav::read as read_wav;
use crate::codec::amr::pack;
use crate::codec::{Encoder, best_rate, join_frames};
use crate::resample::Resampler;
use crate::signal::Rate;

/// The duration of a frame. Every packet time is a multiple of it.
const FRAME_MS: usize = 10;
/// The frames of silence behind a prompt, which fill its last packet.
const FILL_FRAMES: usize = PacketTime::MAX_MS as usize / FRAME_MS - 1;

/// A prompt as frames in every codec. One second of it takes about 30 kB. Clones share the frames.
#[derive(Clone)]
pub struct Sound(Arc<Tracks>);

struct Tracks {
    built_in: [Track; AudioCodec::BUILT_IN.len()],
    /// By band and mode.
    amr: [[OnceLock<AmrTrack>; AmrBand::Wide.modes() as usize]; 2],
}

impl PartialEq for Sound {
    fn eq(&self, other: &Sound) -> bool {
        self.0.built_in == other.0.built_in
    }
}

impl Eq for Sound {}

/// The frames in one codec.
#[derive(PartialEq, Eq)]
struct Track {
    codec: AudioCodec,
    bytes: Box<[u8]>,
    /// The offset of each frame in `bytes`, and the end of the last one.
    bounds: Box<[u32]>,
}

impl Sound {
    /// The prompt in a file. A file without a header is known by its extension, as in Asterisk.
    pub fn from_file(path: &Path, bytes: &[u8]) -> Result<Sound, SoundError> {
        match raw::RawFormat::of(path)? {
            // A WAV file may have been saved under any name.
            Some(format) if !wav::is_wav(bytes) => {
                Ok(Sound::encode(format.rate_hz(), &format.samples(bytes)?))
            }
            Some(_) | None => Sound::from_wav(bytes),
        }
    }

    /// The reason why a file that [`Sound::from_file`] has read as raw audio plays as noise.
    pub fn misnamed(bytes: &[u8]) -> Option<SoundError> {
        signature::certain(bytes).map(SoundError::OtherFormat)
    }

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
    fn frames(&self) -> usize {
        self.0.built_in[0].bounds.len() - 1 - FILL_FRAMES
    }

    pub fn duration_ms(&self) -> u64 {
        (self.frames() * FRAME_MS) as u64
    }

    /// The bytes of memory that the frames take.
    pub fn size(&self) -> usize {
        self.0.built_in.iter().map(|track| track.bytes.len() + size_of_val(&*track.bounds)).sum()
    }

    /// The payload of a packet of `packet_ms` that begins `at_ms` into the prompt; `None` behind its
    /// end. The last packet is filled with silence, or with the beginning if the prompt repeats.
    pub fn packet(
        &self,
        codec: AudioCodec,
        at_ms: u64,
        packet_ms: u16,
        repeat: bool,
    ) -> Option<Cow<'_, [u8]>> {
        let first = usize::try_from(at_ms).ok()? / FRAME_MS;
        if first >= self.frames() && !repeat {
            return None;
        }
        let count = (usize::from(packet_ms) / FRAME_MS).clamp(1, FILL_FRAMES + 1);
        if let AudioCodec::Amr(format) = codec {
            return self.amr_packet(format, first / 2, count.div_ceil(2), repeat).map(Cow::Owned);
        }
        let track = self.track(codec)?;
        let first = first % self.frames();
        // Only Opus has a table before its frames. Other payloads are a part of the track.
        if codec != AudioCodec::Opus && (!repeat || first + count <= self.frames()) {
            return track.frames(first..first + count).map(Cow::Borrowed);
        }
        let frame = |index| track.frame(if repeat { index % self.frames() } else { index });
        let frames: Vec<&[u8]> = (first..first + count).map(frame).collect::<Option<_>>()?;
        Some(Cow::Owned(join_frames(codec, &frames)))
    }

    fn track(&self, codec: AudioCodec) -> Option<&Track> {
        self.0.built_in.iter().find(|track| track.codec == codec)
    }

    /// `first` and `count` are in frames of AMR.
    fn amr_packet(
        &self,
        format: AmrFormat,
        first: usize,
        count: usize,
        repeat: bool,
    ) -> Option<Vec<u8>> {
        let source = match format.band {
            AmrBand::Narrow => self.track(AudioCodec::Pcma)?,
            AmrBand::Wide => self.track(AudioCodec::G722)?,
        };
        let length = self.frames().div_ceil(2);
        let track = self.0.amr[format.band as usize].get(usize::from(format.highest_mode()))?;
        let track = track.get_or_init(|| AmrTrack::new(format, source, length));
        let frame = |index| track.frame(source, if repeat { index % length } else { index });
        let mut payload = Vec::new();
        pack(format, &Vec::from_iter((first..first + count).map(frame)), &mut payload);
        Some(payload)
    }

    fn encode(rate_hz: u32, samples: &[i16]) -> Sound {
        let frames = (samples.len() * 1_000).div_ceil(rate_hz as usize * FRAME_MS).max(1);
        let at = |rate: Rate| {
            let mut samples = resampled(samples, rate_hz, rate);
            samples.resize((frames + FILL_FRAMES) * rate.samples(FRAME_MS), 0);
            samples
        };
        let narrow = at(Rate::Narrow);
        let wide = at(Rate::Wide);
        let built_in = AudioCodec::BUILT_IN.map(|codec| match best_rate(codec) {
            Rate::Narrow => Track::encode(codec, Rate::Narrow, &narrow),
            Rate::Wide => Track::encode(codec, Rate::Wide, &wide),
        });
        Sound(Arc::new(Tracks { built_in, amr: Default::default() }))
    }
}

/// A whole recording at another rate. `from_hz` must be above zero.
pub fn resampled(samples: &[i16], from_hz: u32, to: Rate) -> Vec<i16> {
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
    fn frame(&self, index: usize) -> Option<&[u8]> {
        self.frames(index..index + 1)
    }

    fn frames(&self, indexes: Range<usize>) -> Option<&[u8]> {
        let (start, end) = (self.bounds.get(indexes.start)?, self.bounds.get(indexes.end)?);
        self.bytes.get(*start as usize..*end as usize)
    }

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
