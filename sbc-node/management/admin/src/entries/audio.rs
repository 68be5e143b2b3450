//! Turns an uploaded WAV or MP3 file into the WAV file that a version keeps: one channel of 16 bits at
//! 16 kHz, which is all that a call can carry. So nodes of all releases can play it.

use media_dsp::{Mp3, Rate, SoundError, read_wav, resampled, without_id3};

pub(super) const FILE_BYTES_MAX: usize = 64 << 20;
/// A version holds 16 MiB, and a minute takes nearly 2.
const SECONDS_MAX: usize = 300;
/// The frames of MP3 that may be damaged. A file that was cut begins with some that lack their data.
const BAD_FRAMES_MAX: usize = 10;

/// Each message names the cause for the person who chose the file.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum AudioError {
    #[error("the file is empty")]
    Empty,
    #[error("the file is larger than 64 MiB; save it as MP3")]
    TooLarge,
    #[error("the sound is longer than 5 minutes; shorten it, since music repeats anyway")]
    TooLong,
    #[error("the file is {0}; save it as WAV or MP3")]
    OtherFormat(&'static str),
    #[error("the file does not begin as a WAV or MP3 file does; save it as one of them")]
    Unknown,
    #[error("the MP3 file is damaged, or is joined from parts of different formats; save it again")]
    Damaged,
    #[error(transparent)]
    Wav(SoundError),
}

/// The contents of the file decide, and not its name.
pub(super) fn to_wav(file: &[u8]) -> Result<Vec<u8>, AudioError> {
    if file.is_empty() {
        return Err(AudioError::Empty);
    }
    if file.len() > FILE_BYTES_MAX {
        return Err(AudioError::TooLarge);
    }
    let audio = without_id3(file);
    // Some taggers overwrite a tag with zeros. MP4 begins with fewer.
    let zeros = audio.iter().take_while(|byte| **byte == 0).count();
    let audio = if zeros > 3 { &audio[zeros..] } else { audio };
    let (rate_hz, samples) = match read_wav(audio) {
        Ok(read) => read,
        Err(SoundError::OtherFormat("MP3")) => read_mp3(audio)?,
        Err(SoundError::Encoding(name)) if name == "MP3" => read_mp3(audio)?,
        // Taggers leave padding of any kind between the tag and the first frame.
        Err(SoundError::NotWav) if audio.len() < file.len() => read_mp3(audio)?,
        Err(SoundError::NotWav) => return Err(AudioError::Unknown),
        Err(SoundError::OtherFormat(format)) => return Err(AudioError::OtherFormat(format)),
        Err(SoundError::TooLong) => return Err(AudioError::TooLong),
        Err(error) => return Err(AudioError::Wav(error)),
    };
    if samples.len() > SECONDS_MAX * rate_hz as usize {
        return Err(AudioError::TooLong);
    }
    Ok(wav(&resampled(&samples, rate_hz, Rate::Wide)))
}

fn read_mp3(file: &[u8]) -> Result<(u32, Vec<i16>), AudioError> {
    let mp3 = Mp3::read(file, SECONDS_MAX).filter(|mp3| mp3.bad_frames <= BAD_FRAMES_MAX);
    mp3.map(|mp3| (mp3.rate_hz, mp3.samples)).ok_or(AudioError::Damaged)
}

fn wav(samples: &[i16]) -> Vec<u8> {
    let long = |number: usize| u32::try_from(number).unwrap_or(u32::MAX).to_le_bytes();
    let (bytes, rate_hz) = (size_of_val(samples), Rate::Wide.hz() as usize);
    let mut file = [b"RIFF", &long(36 + bytes), b"WAVE", b"fmt ", &long(16)].map(|it| *it).concat();
    // PCM and one channel; the rates; 2 bytes a block and 16 bits a sample.
    file.extend([[1, 0, 1, 0], long(rate_hz), long(2 * rate_hz), [2, 0, 16, 0]].concat());
    file.extend([*b"data", long(bytes)].concat());
    file.extend(samples.iter().flat_map(|sample| sample.to_le_bytes()));
    file
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Half a second of 440 Hz in both channels at 44.1 kHz, encoded by LAME.
    const TONE: &[u8] = include_bytes!("tone.mp3");

    /// The duration in ms, and the frequency in the middle of the tone.
    fn heard(file: &[u8]) -> (usize, usize) {
        let (rate_hz, samples) = read_wav(&to_wav(file).unwrap()).unwrap();
        assert_eq!(rate_hz, 16_000);
        let rises = samples[2_000..6_000].windows(2).filter(|it| it[0] < 0 && it[1] >= 0).count();
        (samples.len() / 16, rises * 4)
    }

    #[test]
    fn an_mp3_file_sounds_the_same_with_tags_a_picture_and_padding() {
        let (ms, hz) = heard(TONE);
        assert!((500..600).contains(&ms) && hz.abs_diff(440) <= 4, "{ms} ms of {hz} Hz");
        let tagged: [&[u8]; 6] =
            [b"ID3\x03\0\0\0\0\x10\0", &TONE[..2_048], &[0; 100], TONE, b"TAG", &[b' '; 125]];
        assert_eq!(heard(&tagged.concat()), (ms, hz));
        assert_eq!(heard(&[&[0; 512], TONE].concat()), (ms, hz));
        assert_eq!(heard(&to_wav(TONE).unwrap()), (ms, hz));
        assert!(heard(&[TONE, TONE].concat()).0 >= 2 * ms);
    }

    #[test]
    fn a_file_that_cannot_be_played_gets_its_cause() {
        for (file, error) in [
            (Vec::new(), AudioError::Empty),
            (b"<html>".to_vec(), AudioError::Unknown),
            (b"\0\0\0\x20ftypM4A ".to_vec(), AudioError::OtherFormat("MP4 (M4A)")),
            (b"ID3\x04\0\0\0\0\0\0fLaC".to_vec(), AudioError::OtherFormat("FLAC")),
            (TONE[..20].to_vec(), AudioError::Damaged),
            (wav(&vec![0; 301 * 16_000]), AudioError::TooLong),
        ] {
            assert_eq!(to_wav(&file), Err(error));
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]
        #[test]
        fn a_damaged_file_is_refused_or_becomes_a_wav_file(
            changes in prop::collection::vec((0..TONE.len(), any::<u8>()), 1..200),
            length in 0..=TONE.len(),
        ) {
            let mut file = TONE.to_vec();
            changes.into_iter().for_each(|(at, byte)| file[at] = byte);
            prop_assert!(to_wav(&file[..length]).map_or(true, |wav| read_wav(&wav).is_ok()));
        }
    }
}
