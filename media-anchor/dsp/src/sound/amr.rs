//! A prompt in one mode of AMR. There are 17 modes, and most nodes use none, so each part of the prompt
//! is encoded when its first listener comes to it.

use std::sync::OnceLock;

use media_types::{AmrFormat, AudioCodec};
use parking_lot::Mutex;

use super::{FILL_FRAMES, Track};
use crate::codec::amr::{Encoder, Frame};
use crate::codec::{Decoder, best_rate};

/// The frames that are encoded together. A relay thread waits for them, so they are few.
const PART_FRAMES: usize = 10;

type Part = Box<[Frame]>;

pub(super) struct AmrTrack {
    parts: Box<[OnceLock<Part>]>,
    codecs: Mutex<Codecs>,
}

/// The codecs from the source track to AMR.
struct Codecs {
    decoder: Decoder,
    encoder: Encoder,
    /// The part that continues their state.
    next_part: usize,
}

impl AmrTrack {
    /// The track in the highest mode of `format`, for a prompt of so many frames of AMR.
    pub(super) fn new(format: AmrFormat, source: &Track, frames: usize) -> AmrTrack {
        let decoder = Decoder::new(source.codec, best_rate(AudioCodec::Amr(format)));
        let parts = (frames + FILL_FRAMES).div_ceil(PART_FRAMES);
        AmrTrack {
            parts: std::iter::repeat_with(OnceLock::new).take(parts).collect(),
            codecs: Mutex::new(Codecs { decoder, encoder: Encoder::new(format), next_part: 0 }),
        }
    }

    pub(super) fn frame(&self, source: &Track, index: usize) -> Frame {
        let number = index / PART_FRAMES;
        let Some(part) = self.parts.get(number) else { return Frame::NO_DATA };
        let part = part.get_or_init(|| {
            let mut codecs = self.codecs.lock();
            // After a jump, the part before brings the codecs near to the state of a listener's decoder.
            if number != codecs.next_part && number > 0 {
                codecs.encode(source, number - 1);
            }
            codecs.encode(source, number)
        });
        part.get(index % PART_FRAMES).copied().unwrap_or(Frame::NO_DATA)
    }
}

impl Codecs {
    fn encode(&mut self, source: &Track, part: usize) -> Part {
        let mut samples = Vec::new();
        // A frame of AMR lasts as long as two of the source.
        let indexes = 2 * part * PART_FRAMES..2 * (part + 1) * PART_FRAMES;
        for payload in indexes.map_while(|index| source.frame(index)) {
            let decoded = self.decoder.decode(payload, &mut samples);
            debug_assert!(decoded.is_ok(), "the SBC has encoded the source");
        }
        self.next_part = part + 1;
        self.encoder.frames(&samples).collect()
    }
}
