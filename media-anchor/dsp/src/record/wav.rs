//! The layout of a recording: WAV with two channels of G.711 at 8 kHz.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use ring::digest::{Context, SHA256};

use super::medium::{Medium, PartFile};
use crate::codec::Law;

pub(super) const HEADER_BYTES: usize = 58;
/// A frame is one sample of each channel.
pub(super) const FRAME_BYTES: usize = 2;
pub(super) const FRAMES_PER_MS: u64 = 8;
/// The lengths in the header have 32 bits, which is enough for 74 hours.
pub(super) const FRAMES_MAX: u64 = (u32::MAX as u64 - HEADER_BYTES as u64) / FRAME_BYTES as u64;

/// The position of a frame in the file.
pub(super) fn offset(frame: u64) -> u64 {
    HEADER_BYTES as u64 + frame * FRAME_BYTES as u64
}

pub(super) fn header(law: Law, frames: u64) -> Vec<u8> {
    let long = |number: u64| u32::try_from(number).unwrap_or(u32::MAX).to_le_bytes();
    let short = u16::to_le_bytes;
    let tag = match law {
        Law::A => 6,
        Law::Mu => 7,
    };
    let fields: [&[u8]; 16] = [
        b"RIFF",
        &long(offset(frames) - 8),
        b"WAVEfmt ",
        &long(18),
        &short(tag),
        // Channels, frames and bytes per second, bytes per frame, bits per sample, no extension.
        &short(2),
        &long(8_000),
        &long(16_000),
        &short(2),
        &short(8),
        &short(0),
        // Formats other than PCM must give their number of frames.
        b"fact",
        &long(4),
        &long(frames),
        b"data",
        &long(frames * FRAME_BYTES as u64),
    ];
    fields.concat()
}

/// The law of a file with this header; `None` if the file is not a recording.
pub(super) fn law(bytes: &[u8; HEADER_BYTES]) -> Option<Law> {
    // From `WAVE` to the length of the `fact` chunk, no field depends on the number of frames.
    [Law::A, Law::Mu].into_iter().find(|law| header(*law, 0)[8..46] == bytes[8..46])
}

impl PartFile {
    /// Whether a file has exactly the header and the length of a complete recording.
    pub fn is_finished(file: &File) -> io::Result<bool> {
        let Some(data) = file.metadata()?.len().checked_sub(HEADER_BYTES as u64) else {
            return Ok(false);
        };
        let mut bytes = [0; HEADER_BYTES];
        file.read_exact_at(&mut bytes, 0)?;
        let frames = data / FRAME_BYTES as u64;
        let is_whole = data.is_multiple_of(FRAME_BYTES as u64);
        Ok(is_whole && law(&bytes).is_some_and(|law| header(law, frames) == bytes))
    }
}

/// Completes a file with this many frames, and returns its SHA-256.
pub(super) fn complete(medium: &mut impl Medium, law: Law, frames: u64) -> io::Result<[u8; 32]> {
    medium.write_at(0, &header(law, frames))?;
    // The header comes first and is known last, so the digest needs a second pass.
    let len = offset(frames);
    let mut context = Context::new(&SHA256);
    let mut buffer = vec![0; 64 * 1024];
    for at in (0..len).step_by(buffer.len()) {
        let size = usize::try_from(len - at).unwrap_or(usize::MAX).min(buffer.len());
        medium.read_at(at, &mut buffer[..size])?;
        context.update(&buffer[..size]);
    }
    medium.complete(len)?;
    context.finish().as_ref().try_into().map_err(io::Error::other)
}
