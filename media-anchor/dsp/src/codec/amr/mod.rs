//! AMR and AMR-WB: payloads of frames, mode requests, and pauses (DTX).

mod opencore;
mod payload;
#[cfg(test)]
mod tests;

use media_types::{AmrFormat, AudioCodec};
use smallvec::SmallVec;

pub use self::opencore::load_amr;
use self::opencore::{FrameDecoder, FrameEncoder};
use self::payload::NO_DATA;
pub(crate) use self::payload::{Frame, pack};
use crate::packet::PayloadError;

/// The samples of a frame, which are also its ticks.
fn frame_samples(format: AmrFormat) -> usize {
    format.band.clock_hz() as usize / 1_000 * usize::from(AmrFormat::FRAME_MS)
}

pub(super) fn ticks(format: AmrFormat, payload: &[u8]) -> Result<usize, PayloadError> {
    Ok(payload::contents(format, payload)?.len() * frame_samples(format))
}

/// Whether the last frame of a payload is comfort noise, after which its sender pauses.
pub(crate) fn ends_with_noise(codec: AudioCodec, payload: &[u8]) -> bool {
    let AudioCodec::Amr(format) = codec else { return false };
    let Ok(entries) = payload::contents(format, payload) else { return false };
    let mut kinds = entries.iter().map(|entry| entry.kind);
    kinds.rfind(|kind| *kind != NO_DATA) == Some(format.band.modes())
}

/// The highest mode that the sender of a payload wants to receive (RFC 4867 §4.3.1). A sender without
/// a wish names one above all. `None` for another codec, and for a request that must be ignored.
pub fn mode_request(codec: AudioCodec, payload: &[u8]) -> Option<u8> {
    let AudioCodec::Amr(format) = codec else { return None };
    payload::contents(format, payload).ok()?;
    let mode = payload.first()? >> 4;
    (mode < format.band.modes() || mode == NO_DATA).then_some(mode)
}

pub(super) struct Decoder {
    format: AmrFormat,
    /// `None` without the library.
    frames: Option<FrameDecoder>,
}

impl Decoder {
    pub(super) fn new(format: AmrFormat) -> Decoder {
        Decoder { format, frames: FrameDecoder::new(format.band) }
    }

    pub(super) fn decode(
        &mut self,
        payload: &[u8],
        samples: &mut [i16],
    ) -> Result<(), PayloadError> {
        self.fill(payload::unpack(self.format, payload)?, samples)
    }

    /// Conceals whole lost frames. In a pause of the sender, they are comfort noise.
    pub(super) fn conceal(&mut self, samples: &mut [i16]) -> Result<(), PayloadError> {
        if !samples.len().is_multiple_of(frame_samples(self.format)) {
            return Err(PayloadError::Length);
        }
        self.fill(std::iter::repeat(Frame::NO_DATA), samples)
    }

    fn fill(
        &mut self,
        frames: impl IntoIterator<Item = Frame>,
        samples: &mut [i16],
    ) -> Result<(), PayloadError> {
        let decoder = self.frames.as_mut().ok_or(PayloadError::UnknownType)?;
        for (room, frame) in samples.chunks_exact_mut(frame_samples(self.format)).zip(frames) {
            decoder.decode(&frame, room);
        }
        Ok(())
    }
}

pub(crate) struct Encoder {
    format: AmrFormat,
    /// `None` without the library.
    frames: Option<FrameEncoder>,
    mode: u8,
    wanted_mode: u8,
    /// The next frame is one of those at which the mode may change.
    may_change: bool,
}

impl Encoder {
    /// It begins with the highest mode of the format.
    pub(crate) fn new(format: AmrFormat) -> Encoder {
        let mode = format.highest_mode();
        let frames = FrameEncoder::new(format.band);
        Encoder { format, frames, mode, wanted_mode: mode, may_change: true }
    }

    /// Follows a [`mode_request`], as far as the format has modes.
    pub(super) fn request_mode(&mut self, highest: u8) {
        let low_enough = self.format.allowed_modes().rfind(|mode| *mode <= highest);
        self.wanted_mode = low_enough.or(self.format.allowed_modes().next()).unwrap_or(self.mode);
    }

    pub(super) fn encode(&mut self, samples: &[i16], payload: &mut Vec<u8>) {
        let frames: SmallVec<Frame, 2> = self.frames(samples).collect();
        pack(self.format, &frames, payload);
    }

    /// Encodes samples at the codec's own rate.
    pub(crate) fn frames(&mut self, samples: &[i16]) -> impl Iterator<Item = Frame> {
        samples.chunks_exact(frame_samples(self.format)).map(|samples| {
            self.approach_wanted_mode();
            let mode = self.mode;
            self.frames.as_mut().map_or(Frame::NO_DATA, |encoder| encoder.encode(mode, samples))
        })
    }

    /// Changes to a neighbouring mode at every second frame. GSM demands that by `mode-change-period`
    /// and `mode-change-neighbor` (RFC 4867 §8.1), and it harms no other receiver.
    fn approach_wanted_mode(&mut self) {
        if self.may_change {
            let mut modes = self.format.allowed_modes();
            let next = if self.wanted_mode < self.mode {
                modes.rfind(|mode| *mode < self.mode)
            } else {
                modes.find(|mode| *mode > self.mode && *mode <= self.wanted_mode)
            };
            self.mode = next.unwrap_or(self.mode);
        }
        self.may_change = !self.may_change;
    }
}
