//! Turns the files of `<Play>` and `<Say>` into µ-law at 8 kHz.

use std::io::Cursor;

use media_dsp::{Encoder, Rate, read_wav, resampled};
use media_types::AudioCodec;
use symphonia_bundle_mp3::{MpaDecoder, MpaReader};
use symphonia_core::codecs::audio::well_known::CODEC_ID_MP3;
use symphonia_core::codecs::audio::{AudioCodecParameters, AudioDecoder as _};
use symphonia_core::errors::Error;
use symphonia_core::formats::FormatReader as _;
use symphonia_core::io::MediaSourceStream;

use super::fault::SourceError;

pub(crate) const FILE_BYTES_MAX: usize = 8 * 1024 * 1024;
/// The queue of a call holds this much. The rest of a file is left out.
const SECONDS_MAX: usize = 120;
/// An encoder takes the samples of one packet at a time.
const FRAME_SAMPLES: usize = 160;

/// `kind` is the Content-Type, by which only raw µ-law is known. It takes processor time.
pub(crate) fn decode(bytes: &[u8], kind: &str) -> Result<Vec<u8>, SourceError> {
    let is_raw =
        ["audio/ulaw", "audio/basic", "audio/x-mulaw"].iter().any(|it| kind.starts_with(it));
    let decoded = match bytes {
        [b'R', b'I', b'F', b'F', ..] => read_wav(bytes).map_err(|error| error.to_string()),
        [_, ..] if is_raw => return Ok(bytes[..bytes.len().min(SECONDS_MAX * 8_000)].to_vec()),
        [b'I', b'D', b'3', ..] | [0xff, 0xe0..=0xff, ..] => {
            read_mp3(behind_tag(bytes)).map_err(|error| error.to_string())
        }
        _ => Err("its first bytes are unknown".to_owned()),
    };
    let (rate_hz, mut samples) = decoded.map_err(SourceError::NoAudio)?;
    samples.truncate(SECONDS_MAX * rate_hz as usize);
    let mut samples = resampled(&samples, rate_hz, Rate::Narrow);
    samples.truncate(SECONDS_MAX * 8_000);
    if samples.is_empty() {
        return Err(SourceError::NoAudio("it has no samples".to_owned()));
    }
    let (mut encoder, mut ulaw) = (Encoder::new(AudioCodec::Pcmu, Rate::Narrow), Vec::new());
    samples.chunks(FRAME_SAMPLES).for_each(|frame| encoder.encode(frame, &mut ulaw));
    Ok(ulaw)
}

/// A picture in an ID3v2 tag may look like frames. The tag's size has seven bits in each byte.
fn behind_tag(bytes: &[u8]) -> &[u8] {
    let [b'I', b'D', b'3', _, _, _, a, b, c, d, rest @ ..] = bytes else { return bytes };
    let size = [a, b, c, d].into_iter().fold(0, |size, byte| size << 7 | usize::from(byte & 0x7f));
    rest.get(size..).unwrap_or_default()
}

fn read_mp3(bytes: &[u8]) -> Result<(u32, Vec<i16>), Error> {
    let source = MediaSourceStream::new(Box::new(Cursor::new(bytes)), Default::default());
    let mut reader = MpaReader::try_new(source, Default::default())?;
    let mut parameters = AudioCodecParameters::new();
    let mut decoder = MpaDecoder::try_new(parameters.for_codec(CODEC_ID_MP3), &Default::default())?;
    let (mut rate_hz, mut samples, mut frame) = (8_000, Vec::new(), Vec::<i16>::new());
    while samples.len() < SECONDS_MAX * rate_hz as usize
        && let Ok(Some(packet)) = reader.next_packet()
    {
        // A damaged frame is left out.
        let Ok(audio) = decoder.decode(&packet) else { continue };
        rate_hz = audio.spec().rate();
        audio.copy_to_vec_interleaved(&mut frame);
        let blocks = frame.chunks(audio.num_planes().max(1));
        samples.extend(blocks.map(|block| match *block {
            [left, right] => left.midpoint(right),
            _ => block[0],
        }));
    }
    Ok((rate_hz, samples))
}

#[cfg(test)]
pub(crate) mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Silence of 16 bits at 16 kHz, with the lengths that a program writes into a pipe.
    pub(crate) fn wav(milliseconds: usize) -> Vec<u8> {
        let format = b"fmt \x10\0\0\0\x01\0\x01\0\x80\x3e\0\0\0\x7d\0\0\x02\0\x10\0";
        let samples = vec![0; 32 * milliseconds];
        [&b"RIFF\xff\xff\xff\x7fWAVE"[..], format, b"data\xff\xff\xff\x7f", &samples].concat()
    }

    /// A tag, and silent stereo frames of 24 ms at 48 kHz and 32 kbit/s.
    fn mp3(frames: usize) -> Vec<u8> {
        let frame = [&b"\xff\xfb\x14\x00"[..], &[0; 92]].concat();
        [&b"ID3\x04\0\0\0\0\0\x04\xff\xfb\x90\x00"[..], &frame.repeat(frames)].concat()
    }

    #[test]
    fn each_format_keeps_its_duration() {
        assert_eq!(decode(&wav(240), ""), Ok(vec![0xff; 1_920]));
        assert_eq!(decode(&mp3(10), "text/plain"), Ok(vec![0xff; 1_920]));
        assert_eq!(decode(&[0xff; 1_920], "audio/ulaw"), Ok(vec![0xff; 1_920]));
        assert_eq!(decode(&vec![1; 1 << 20], "audio/ulaw").unwrap().len(), 120 * 8_000);
        for other in [&b""[..], b"<html>", &wav(0), &mp3(0)] {
            assert!(matches!(decode(other, "audio/mpeg"), Err(SourceError::NoAudio(_))));
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn no_damaged_file_panics(
            edits in prop::collection::vec(any::<(prop::sample::Index, u8)>(), 1..40),
        ) {
            let mut file = mp3(3);
            for (at, byte) in edits {
                *at.get_mut(&mut file) = byte;
            }
            crate::fuzz::fuzz_input(&file);
        }
    }
}
