//! Turns the files of `<Play>` and `<Say>` into µ-law at 8 kHz.

use media_dsp::{Encoder, Mp3, Rate, read_wav, resampled};
use media_types::AudioCodec;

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
            let read = Mp3::read(bytes, SECONDS_MAX).map(|mp3| (mp3.rate_hz, mp3.samples));
            read.ok_or_else(|| "it has no frame of MP3".to_owned())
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
