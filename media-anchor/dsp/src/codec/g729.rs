//! G.729 in RTP (RFC 3551 §4.5.6): frames of 10 ms, and perhaps a frame of comfort noise (Annex B)
//! behind them. The encoder sends no comfort noise, which suits peers with and without Annex B.

use std::panic::{AssertUnwindSafe, catch_unwind};

use g729_sys::{FRAME_SAMPLES, VOICE_FRAME_BYTES};

use crate::packet::PayloadError;

const NOISE_FRAME_BYTES: usize = 2;

/// The number of samples in a payload.
pub(super) fn samples(payload: &[u8]) -> Result<usize, PayloadError> {
    match payload.len() % VOICE_FRAME_BYTES {
        0 | NOISE_FRAME_BYTES => Ok(payload.len().div_ceil(VOICE_FRAME_BYTES) * FRAME_SAMPLES),
        _ => Err(PayloadError::Length),
    }
}

/// Whether the last frame of a payload is comfort noise.
pub(super) fn ends_with_noise(payload: &[u8]) -> bool {
    payload.len() % VOICE_FRAME_BYTES == NOISE_FRAME_BYTES
}

#[derive(Default)]
pub(super) struct Decoder(Box<g729_sys::Decoder>);

impl Decoder {
    pub(super) fn decode(
        &mut self,
        payload: &[u8],
        samples: &mut [i16],
    ) -> Result<(), PayloadError> {
        let (rooms, _) = samples.as_chunks_mut::<FRAME_SAMPLES>();
        for (frame, room) in payload.chunks(VOICE_FRAME_BYTES).zip(rooms) {
            *room = self.frame(frame)?;
        }
        Ok(())
    }

    /// Conceals whole lost frames.
    pub(super) fn conceal(&mut self, samples: &mut [i16]) -> Result<(), PayloadError> {
        let (rooms, []) = samples.as_chunks_mut::<FRAME_SAMPLES>() else {
            return Err(PayloadError::Length);
        };
        for room in rooms {
            *room = self.frame(&[])?;
        }
        Ok(())
    }

    /// Decodes a frame; an empty one was lost.
    fn frame(&mut self, frame: &[u8]) -> Result<[i16; FRAME_SAMPLES], PayloadError> {
        let noise = frame.len() == NOISE_FRAME_BYTES;
        // The library indexes its tables with values that it computes from the frame.
        let decode = AssertUnwindSafe(|| self.0.decode(frame, frame.is_empty(), noise, false));
        catch_unwind(decode).map_err(|_| {
            *self = Decoder::default();
            PayloadError::Damaged
        })
    }
}

pub(super) struct Encoder(Box<g729_sys::Encoder>);

impl Default for Encoder {
    fn default() -> Encoder {
        Encoder(Box::new(g729_sys::Encoder::new(false)))
    }
}

impl Encoder {
    pub(super) fn encode(&mut self, samples: &[i16], payload: &mut Vec<u8>) {
        for samples in samples.as_chunks::<FRAME_SAMPLES>().0 {
            let mut frame = [0; VOICE_FRAME_BYTES];
            // The library indexes its tables with values that it computes from the samples.
            if catch_unwind(AssertUnwindSafe(|| self.0.encode_into(samples, &mut frame))).is_err() {
                *self = Encoder::default();
                self.0.encode_into(&[0; FRAME_SAMPLES], &mut frame);
            }
            payload.extend(frame);
        }
    }
}
