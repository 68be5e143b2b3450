//! Reads WAV files. The crate `hound` does not read A-law and µ-law, in which prompts for
//! telephones are usually kept.

use super::error::{MINUTES_MAX, SoundError};
use crate::codec::Law;
use crate::signal::{FULL_SCALE, to_sample};

/// The format tag that refers to another one in the extension of the `fmt ` chunk.
const EXTENSIBLE: u16 = 0xfffe;

/// The sample format of the `data` chunk.
struct Format {
    encoding: Encoding,
    channels: usize,
    rate_hz: u32,
    sample_bytes: usize,
}

#[derive(Clone, Copy)]
enum Encoding {
    Integer,
    Float,
    G711(Law),
}

pub(super) fn is_wav(bytes: &[u8]) -> bool {
    matches!(bytes, [b'R', b'I', b'F', b'F', _, _, _, _, b'W', b'A', b'V', b'E', ..])
}

/// The rate and the samples of a file, with its channels mixed.
pub fn read(bytes: &[u8]) -> Result<(u32, Vec<i16>), SoundError> {
    let [b'R', b'I', b'F', b'F', _, _, _, _, b'W', b'A', b'V', b'E', chunks @ ..] = bytes else {
        return Err(
            super::signature::likely(bytes).map_or(SoundError::NotWav, SoundError::OtherFormat)
        );
    };
    let format = chunk(chunks, b"fmt ").ok_or(SoundError::Damaged("it has no `fmt ` chunk"))?;
    let format = Format::parse(format)?;
    let data = chunk(chunks, b"data").ok_or(SoundError::Damaged("it has no `data` chunk"))?;
    let blocks = data.chunks_exact(format.channels * format.sample_bytes);
    if blocks.len() == 0 {
        return Err(SoundError::Empty);
    }
    if blocks.len() > MINUTES_MAX * 60 * format.rate_hz as usize {
        return Err(SoundError::TooLong);
    }
    let mixed = blocks.map(|block| {
        let samples = block.chunks_exact(format.sample_bytes);
        let sum: f64 = samples.map(|sample| format.encoding.value(sample)).sum();
        to_sample(sum / format.channels as f64)
    });
    Ok((format.rate_hz, mixed.collect()))
}

/// The content of the first chunk with this name.
fn chunk<'a>(mut chunks: &'a [u8], name: &[u8; 4]) -> Option<&'a [u8]> {
    loop {
        let (id, rest) = chunks.split_first_chunk::<4>()?;
        let (len, rest) = rest.split_first_chunk::<4>()?;
        let len = u32::from_le_bytes(*len) as usize;
        if id == name {
            // A program that streams, or is stopped while it writes, leaves the length 0.
            if len == 0 && !is_chunks(rest) {
                return Some(rest);
            }
            // A program that writes to a pipe cannot go back, and leaves a length that is too big.
            return Some(rest.get(..len).unwrap_or(rest));
        }
        // A chunk of odd length is followed by a byte of padding.
        chunks = rest.get(len.checked_next_multiple_of(2)?..)?;
    }
}

/// Whether the bytes are whole chunks, as behind a chunk that is really empty.
fn is_chunks(mut bytes: &[u8]) -> bool {
    while let Some((&[a, b, c, d, len @ ..], rest)) = bytes.split_first_chunk::<8>() {
        let len = u32::from_le_bytes(len) as usize;
        let is_name = [a, b, c, d].iter().all(|byte| byte.is_ascii_alphanumeric() || *byte == b' ');
        if !is_name || len > rest.len() {
            return false;
        }
        bytes = rest.get(len.next_multiple_of(2)..).unwrap_or_default();
    }
    bytes.is_empty()
}

impl Format {
    fn parse(chunk: &[u8]) -> Result<Format, SoundError> {
        let number = |at: usize| match chunk.get(at..at + 2) {
            Some(&[low, high]) => Ok(u16::from_le_bytes([low, high])),
            Some(_) | None => Err(SoundError::Damaged("its `fmt ` chunk is too short")),
        };
        let tag = match number(0)? {
            EXTENSIBLE => number(24)?,
            tag => tag,
        };
        let channels = usize::from(number(2)?);
        let rate_hz = u32::from(number(4)?) | u32::from(number(6)?) << 16;
        let bits = number(14)?;
        let unsupported = |name: &str| Err(SoundError::Encoding(name.to_owned()));
        let encoding = match (tag, bits) {
            (1, 8..=32) => Encoding::Integer,
            (3, 32 | 64) => Encoding::Float,
            (6, 8) => Encoding::G711(Law::A),
            (7, 8) => Encoding::G711(Law::Mu),
            (1 | 3 | 6 | 7, _) => return unsupported(&format!("samples of {bits} bits")),
            (0x02 | 0x11, _) => return unsupported("ADPCM"),
            (0x31, _) => return unsupported("GSM 06.10"),
            (0x50 | 0x55, _) => return unsupported("MP3"),
            (0x65 | 0x28f, _) => return unsupported("G.722"),
            _ => return unsupported(&format!("format {tag:#06x}")),
        };
        if channels == 0 {
            return Err(SoundError::Damaged("it has no channels"));
        }
        if !(4_000..=192_000).contains(&rate_hz) {
            return Err(SoundError::Rate(rate_hz));
        }
        Ok(Format { encoding, channels, rate_hz, sample_bytes: usize::from(bits.div_ceil(8)) })
    }
}

impl Encoding {
    /// The value of a sample, on the scale of 16 bits.
    fn value(self, sample: &[u8]) -> f64 {
        match (self, sample) {
            // Only samples of one byte have no sign.
            (Encoding::Integer, &[byte]) => (f64::from(byte) - 128.0) * 256.0,
            (Encoding::Integer, &[.., low, high]) => f64::from(i16::from_le_bytes([low, high])),
            (Encoding::Float, &[a, b, c, d]) => {
                f64::from(f32::from_le_bytes([a, b, c, d])) * FULL_SCALE
            }
            (Encoding::Float, _) => sample.try_into().map_or(0.0, f64::from_le_bytes) * FULL_SCALE,
            (Encoding::G711(law), &[byte]) => {
                let mut value = [0];
                law.decode(&[byte], &mut value);
                f64::from(value[0])
            }
            (Encoding::Integer | Encoding::G711(_), _) => 0.0,
        }
    }
}
