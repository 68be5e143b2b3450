//! Adds several RTP streams to one, which runs on the mixer's own clock.

#[cfg(test)]
mod tests;
mod track;

use media_types::AudioCodec;

use crate::codec::{Encoder, OpusSettings, best_rate, cost};
use crate::packet::Header;
use track::Track;

/// The factor by which the limiter's gain recovers with each frame: from a half to one in 0.3 s.
const RELEASE: f32 = 1.05;

/// The stream that a [`Mixer`] makes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MixFormat {
    pub codec: AudioCodec,
    /// A length that the codec can encode.
    pub packet_ms: u16,
    pub opus: OpusSettings,
}

impl MixFormat {
    /// An estimate of the CPU time for 20 ms of this many tracks, comparable to
    /// [`TranscodingPlan::cost`](crate::TranscodingPlan::cost). It assumes that they have the output's codec.
    pub fn cost(self, tracks: u32) -> u32 {
        let codec = cost(self.codec);
        codec.encoding + tracks * (codec.decoding + 1)
    }
}

/// Call [`Mixer::receive`] for each packet of a track, and [`Mixer::next_payload`] once for each packet time.
pub struct Mixer {
    tracks: Vec<Track>,
    frame_samples: usize,
    encoder: Encoder,
    /// The limiter's gain, at most 1.
    gain: f32,
}

impl Mixer {
    pub fn new(format: MixFormat, tracks: usize) -> Mixer {
        let rate = best_rate(format.codec);
        Mixer {
            tracks: (0..tracks).map(|_| Track::new(rate)).collect(),
            frame_samples: rate.samples(format.packet_ms.into()),
            encoder: Encoder::for_speech(format.codec, rate, format.opus),
            gain: 1.0,
        }
    }

    /// Takes a packet of audio. One that is damaged, late or repeated is dropped.
    pub fn receive(&mut self, track: usize, codec: AudioCodec, header: Header, payload: &[u8]) {
        if let Some(track) = self.tracks.get_mut(track) {
            track.receive(codec, header, payload);
        }
    }

    /// The next frame of all tracks together. A track without audio counts as silence.
    pub fn next_payload(&mut self) -> Vec<u8> {
        let mut sum = vec![0_i32; self.frame_samples];
        for track in &mut self.tracks {
            track.add_frame(&mut sum);
        }
        let samples = self.limit(&sum);
        let mut payload = Vec::new();
        self.encoder.encode(&samples, &mut payload);
        payload
    }

    /// Lowers the level of a frame that would clip.
    #[expect(clippy::cast_possible_truncation, reason = "the gain keeps each sample in range")]
    fn limit(&mut self, sum: &[i32]) -> Vec<i16> {
        let peak = sum.iter().map(|sample| sample.unsigned_abs()).max().unwrap_or(0).max(1);
        self.gain = (self.gain * RELEASE).min(f32::from(i16::MAX) / peak as f32).min(1.0);
        sum.iter().map(|sample| (*sample as f32 * self.gain) as i16).collect()
    }
}

impl std::fmt::Debug for Mixer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Mixer").field("tracks", &self.tracks.len()).finish_non_exhaustive()
    }
}
