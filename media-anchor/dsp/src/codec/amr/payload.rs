//! The two RTP payload formats of AMR (RFC 4867 §4.3 and §4.4).
//!
//! ```text
//! mode request (4 bits) │ for each frame: more follow (1), type (4), sound (1) │ the bits of each frame
//! ```
//!
//! The octet-aligned format pads each of these parts to whole bytes.

use media_types::{AmrBand, AmrFormat};
use smallvec::SmallVec;

use crate::packet::PayloadError;

/// The bytes of the highest mode of AMR-WB.
pub(super) const FRAME_BYTES_MAX: usize = 60;
/// The frames of the longest packet that is decoded.
const FRAMES_MAX: usize = 12;
/// The type of a frame without bits, and the mode request that asks for no mode.
pub(super) const NO_DATA: u8 = 15;
/// The type of a frame of AMR-WB that was lost before it got into RTP.
const SPEECH_LOST: u8 = 14;

/// The bits of a frame by its type: each mode, and then comfort noise (3GPP TS 26.101 and 26.201).
const NARROW_BITS: [usize; 9] = [95, 103, 118, 134, 148, 159, 204, 244, 39];
const WIDE_BITS: [usize; 10] = [132, 177, 253, 285, 317, 365, 397, 461, 477, 40];

/// 20 ms of audio.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Frame {
    /// The frame type: a mode, comfort noise, or no data.
    pub(super) kind: u8,
    pub(super) bits: [u8; FRAME_BYTES_MAX],
}

impl Frame {
    pub(crate) const NO_DATA: Frame = Frame { kind: NO_DATA, bits: [0; FRAME_BYTES_MAX] };
}

/// `None` for a type whose packet is to be discarded (RFC 4867 §4.3.2).
fn bits_of(band: AmrBand, kind: u8) -> Option<usize> {
    match (band, kind) {
        (_, NO_DATA) | (AmrBand::Wide, SPEECH_LOST) => Some(0),
        (AmrBand::Narrow, _) => NARROW_BITS.get(usize::from(kind)).copied(),
        (AmrBand::Wide, _) => WIDE_BITS.get(usize::from(kind)).copied(),
    }
}

/// The room that a part of so many bits takes.
fn room(format: AmrFormat, bits: usize) -> usize {
    if format.is_octet_aligned { bits.next_multiple_of(8) } else { bits }
}

/// The eight bits from a position on. Those behind the end are 0.
fn byte_at(payload: &[u8], at: usize) -> u8 {
    let byte = |index| payload.get(index).copied().unwrap_or(0);
    (u16::from_be_bytes([byte(at / 8), byte(at / 8 + 1)]) << (at % 8)).to_be_bytes()[0]
}

/// A byte whose first `count` bits are set.
fn first_bits(count: usize) -> u8 {
    if count >= 8 { 0xff } else { !(0xff >> count) }
}

/// A frame in the table of contents.
pub(super) struct Entry {
    pub(super) kind: u8,
    is_sound: bool,
    bits: usize,
}

/// The table of contents. A payload whose length differs from it is refused (RFC 4867 §4.5.1).
pub(super) fn contents(
    format: AmrFormat,
    payload: &[u8],
) -> Result<SmallVec<Entry, 4>, PayloadError> {
    let mut entries = SmallVec::<Entry, 4>::new();
    let mut at = room(format, 4);
    let mut has_more = true;
    while has_more {
        if entries.len() == FRAMES_MAX {
            return Err(PayloadError::Length);
        }
        let byte = byte_at(payload, at);
        let kind = (byte >> 3) & 0x0f;
        let bits = bits_of(format.band, kind).ok_or(PayloadError::Damaged)?;
        entries.push(Entry { kind, is_sound: byte & 0x04 != 0, bits });
        has_more = byte & 0x80 != 0;
        at += room(format, 6);
    }
    at += entries.iter().map(|entry| room(format, entry.bits)).sum::<usize>();
    if at.div_ceil(8) == payload.len() { Ok(entries) } else { Err(PayloadError::Length) }
}

/// The frames of a payload. One that the radio has damaged counts as lost.
pub(super) fn unpack(
    format: AmrFormat,
    payload: &[u8],
) -> Result<SmallVec<Frame, 2>, PayloadError> {
    let entries = contents(format, payload)?;
    let mut at = room(format, 4) + entries.len() * room(format, 6);
    let mut frames = SmallVec::new();
    for Entry { kind, is_sound, bits } in entries {
        let mut frame = Frame::NO_DATA;
        if is_sound {
            frame.kind = kind;
            for (byte, done) in frame.bits.iter_mut().zip((0..bits).step_by(8)) {
                *byte = byte_at(payload, at + done) & first_bits(bits - done);
            }
        }
        frames.push(frame);
        at += room(format, bits);
    }
    Ok(frames)
}

/// Appends a payload with these frames. It asks for no mode.
pub(crate) fn pack(format: AmrFormat, frames: &[Frame], payload: &mut Vec<u8>) {
    let mut at = payload.len() * 8;
    let mut append = |part: &[u8], bits: usize| {
        payload.resize((at + room(format, bits)).div_ceil(8), 0);
        for (byte, done) in part.iter().zip((0..bits).step_by(8)) {
            let byte = byte & first_bits(bits - done);
            let spread = (u16::from_be_bytes([byte, 0]) >> (at % 8)).to_be_bytes();
            let slot = payload[(at + done) / 8..].iter_mut();
            slot.zip(spread).for_each(|(slot, bits)| *slot |= bits);
        }
        at += room(format, bits);
    };
    append(&[NO_DATA << 4], 4);
    for (index, frame) in frames.iter().enumerate() {
        let has_more = u8::from(index + 1 < frames.len());
        append(&[(has_more << 7) | (frame.kind << 3) | 0x04], 6);
    }
    for frame in frames {
        append(&frame.bits, bits_of(format.band, frame.kind).unwrap_or(0));
    }
}
