//! Recognises the formats that the SBC cannot play, by the beginning of a file.

/// The frames in a row that prove a stream of MP3 or AAC.
const FRAMES_MIN: usize = 4;

/// The likely format of a file that is not WAV.
pub(super) fn likely(bytes: &[u8]) -> Option<&'static str> {
    Some(match bytes {
        [0xff, 0xf1 | 0xf9, ..] => "AAC",
        [b'I', b'D', b'3', ..] | [0xff, 0xe0..=0xfb, ..] => "MP3",
        [b'O', b'g', b'g', b'S', ..] => "Ogg",
        [b'f', b'L', b'a', b'C', ..] => "FLAC",
        [b'F', b'O', b'R', b'M', ..] => "AIFF",
        [b'.', b's', b'n', b'd', ..] => "Sun AU",
        [b'R', b'F', b'6', b'4', ..] => "RF64",
        [b'R', b'I', b'F', b'X', ..] => "RIFX",
        [b'#', b'!', b'A', b'M', b'R', ..] => "AMR",
        [0x1a, 0x45, 0xdf, 0xa3, ..] => "WebM",
        [0x30, 0x26, 0xb2, 0x75, ..] => "WMA",
        [_, _, _, _, b'f', b't', b'y', b'p', ..] => "MP4 (M4A)",
        _ => return None,
    })
}

/// The format of a file that cannot be raw audio. Quiet raw audio often begins like a frame of MP3.
pub(super) fn certain(bytes: &[u8]) -> Option<&'static str> {
    let is_certain = match bytes {
        [0xff, 0xf1 | 0xf9, ..] => has_frames(bytes, aac_frame_bytes),
        [0xff, ..] => has_frames(bytes, mp3_frame_bytes),
        [b'I', b'D', b'3', rest @ ..] => matches!(rest, [2..=4, 0, ..]),
        // With µ-law in it, only its short header is not raw audio.
        [b'.', b's', b'n', b'd', rest @ ..] => rest.get(8..12) != Some(&[0, 0, 0, 1]),
        _ => true,
    };
    likely(bytes).filter(|_| is_certain)
}

/// Whether the file begins with frames, each of which ends where the next begins.
fn has_frames(mut bytes: &[u8], frame_bytes: fn(&[u8]) -> Option<usize>) -> bool {
    for _ in 0..FRAMES_MIN {
        let Some(rest) = frame_bytes(bytes).and_then(|length| bytes.get(length..)) else {
            return false;
        };
        bytes = rest;
    }
    true
}

/// The length of a frame of Layer III (ISO/IEC 11172-3 §2.4.2.3, and 13818-3 for the lower rates).
fn mp3_frame_bytes(bytes: &[u8]) -> Option<usize> {
    const HIGH_KBPS: [usize; 14] = [32, 40, 48, 56, 64, 80, 96, 112, 128, 160, 192, 224, 256, 320];
    const LOW_KBPS: [usize; 14] = [8, 16, 24, 32, 40, 48, 56, 64, 80, 96, 112, 128, 144, 160];
    let &[0xff, kind, rates, ..] = bytes else { return None };
    let (all_kbps, samples, rate_divisor) = match kind {
        0xfa | 0xfb => (HIGH_KBPS, 1_152, 1),
        0xf2 | 0xf3 => (LOW_KBPS, 576, 2),
        0xe2 | 0xe3 => (LOW_KBPS, 576, 4),
        _ => return None,
    };
    let rates = usize::from(rates);
    let kbps = all_kbps.get((rates >> 4).checked_sub(1)?)?;
    let rate_hz = [44_100, 48_000, 32_000].get((rates >> 2) & 3)? / rate_divisor;
    let padding = (rates >> 1) & 1;
    Some(samples / 8 * kbps * 1_000 / rate_hz + padding)
}

/// The length of a frame of ADTS (ISO/IEC 13818-7 §6.2), which has a header of 7 bytes.
fn aac_frame_bytes(bytes: &[u8]) -> Option<usize> {
    let &[0xff, 0xf1 | 0xf9, rates, high, middle, low, ..] = bytes else { return None };
    let length = (usize::from(high & 3) << 11) | (usize::from(middle) << 3) | usize::from(low >> 5);
    let has_rate = (rates >> 2) & 15 < 13;
    (has_rate && length >= 7).then_some(length)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frames(header: &[u8], length: usize) -> Vec<u8> {
        let mut frame = header.to_vec();
        frame.resize(length, 0x55);
        frame.repeat(FRAMES_MIN)
    }

    #[test]
    fn compressed_files_are_not_raw_audio() {
        for (bytes, format) in [
            (b"ID3\x04\0\0\0\0".to_vec(), "MP3"),
            // 128 kbit/s at 44.1 kHz, with and without padding; 32 kbit/s at 16 kHz; 8 kbit/s at 8 kHz.
            (frames(&[0xff, 0xfb, 0x90], 417), "MP3"),
            (frames(&[0xff, 0xfb, 0x92], 418), "MP3"),
            (frames(&[0xff, 0xf3, 0x48], 144), "MP3"),
            (frames(&[0xff, 0xe3, 0x18], 72), "MP3"),
            (frames(&[0xff, 0xf1, 0x50, 0x80, 0x2e, 0x7f], 371), "AAC"),
            (b"OggS\0\x02".to_vec(), "Ogg"),
            (b"\0\0\0\x20ftypM4A ".to_vec(), "MP4 (M4A)"),
        ] {
            assert_eq!(certain(&bytes), Some(format), "{:x?}", &bytes[..3]);
        }
    }

    #[test]
    fn raw_audio_may_begin_like_a_frame() {
        for (second, third) in (0..=255).flat_map(|one| (0..=255).map(move |other| (one, other))) {
            let mut quiet = [0xff; 2_000];
            quiet[1..3].copy_from_slice(&[second, third]);
            assert_eq!(certain(&quiet), None, "{second:x} {third:x}");
        }
        assert_eq!(certain(b"ID3UUUUU"), None);
        assert_eq!(certain(b".snd\0\0\0\x18\0\0\0\0\0\0\0\x01"), None);
    }
}
