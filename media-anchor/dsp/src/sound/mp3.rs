//! Reads MP3 files.

use std::io::Cursor;

use symphonia_bundle_mp3::{MpaDecoder, MpaReader};
use symphonia_core::codecs::audio::well_known::CODEC_ID_MP3;
use symphonia_core::codecs::audio::{AudioCodecParameters, AudioDecoder as _, AudioDecoderOptions};
use symphonia_core::formats::{FormatOptions, FormatReader as _};
use symphonia_core::io::{MediaSourceStream, MediaSourceStreamOptions};

/// The audio of a file, with its channels mixed.
#[derive(Debug, Default)]
pub struct Mp3 {
    pub rate_hz: u32,
    pub samples: Vec<i16>,
    /// The frames that are left out. Those at another rate than the first are among them.
    pub bad_frames: usize,
}

impl Mp3 {
    /// Reads up to the first frame behind `seconds_max`. `None` if no frame can be read.
    pub fn read(file: &[u8], seconds_max: usize) -> Option<Mp3> {
        let source = Box::new(Cursor::new(without_id3(file)));
        let stream = MediaSourceStream::new(source, MediaSourceStreamOptions::default());
        let mut reader = MpaReader::try_new(stream, FormatOptions::default()).ok()?;
        // The length in a header is wrong for files that were joined, and a guess for those without one.
        let options = AudioDecoderOptions::default().gapless(false);
        let mut parameters = AudioCodecParameters::new();
        let mut decoder = MpaDecoder::try_new(parameters.for_codec(CODEC_ID_MP3), &options).ok()?;
        let mut mp3 = Mp3::default();
        let mut frame: Vec<i16> = Vec::new();
        while mp3.samples.len() <= seconds_max * mp3.rate_hz as usize
            && let Ok(Some(packet)) = reader.next_packet()
        {
            let Ok(audio) = decoder.decode(&packet) else {
                mp3.bad_frames += 1;
                continue;
            };
            mp3.rate_hz = audio.spec().rate();
            audio.copy_to_vec_interleaved(&mut frame);
            mp3.samples.extend(frame.chunks(audio.num_planes().max(1)).map(|block| match *block {
                [left, right] => left.midpoint(right),
                _ => block.first().copied().unwrap_or(0),
            }));
        }
        (!mp3.samples.is_empty()).then_some(mp3)
    }
}

/// A file without the tags of ID3v2 at its beginning. The picture in one may look like frames.
pub fn without_id3(mut file: &[u8]) -> &[u8] {
    while let &[b'I', b'D', b'3', _, _, flags, a, b, c, d, ref rest @ ..] = file {
        // The size has seven bits in each byte, and does not count a footer.
        let digits = [a, b, c, d].map(|byte| usize::from(byte & 0x7f));
        let bytes = digits.into_iter().fold(0_usize, |size, digit| size << 7 | digit);
        let footer = if flags & 0x10 == 0 { 0 } else { 10 };
        file = rest.get(bytes + footer..).unwrap_or_default();
    }
    file
}
