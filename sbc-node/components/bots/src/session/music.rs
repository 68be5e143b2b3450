//! The ringback or the music that a caller hears during a transfer, while the bot is silent.

use std::sync::LazyLock;

use media_dsp::Sound;
use media_types::AudioCodec;

use super::audio::Format;

/// ITU-T E.180.
pub(super) static RINGBACK: LazyLock<Sound> = LazyLock::new(|| tones("425/1000,0/4000"));
pub(super) static TUNE: LazyLock<Sound> = LazyLock::new(|| {
    tones("392/400,495/400,590/400,495/400,440/400,525/400,660/400,525/400,0/800")
});

/// The pauses between the bot's words are shorter than this many frames.
const RESUMES_AFTER: u32 = 25;

fn tones(pattern: &str) -> Sound {
    Sound::from_tones(pattern).expect("a fixed pattern")
}

/// Encodes the two sounds, which takes longer than a frame.
pub(crate) fn prepare_sounds() {
    LazyLock::force(&RINGBACK);
    LazyLock::force(&TUNE);
}

pub(super) struct Music {
    sound: Sound,
    format: Format,
    at_ms: u64,
    /// The frames until it goes on.
    paused: u32,
}

impl Music {
    pub(super) fn new(sound: Sound, format: Format) -> Music {
        Music { sound, format, at_ms: 0, paused: 0 }
    }

    /// The payload that takes the place of a frame of the bot.
    pub(super) fn cover(&mut self, frame: &[u8]) -> Option<Vec<u8>> {
        let is_quiet = self.format.is_quiet(frame);
        self.paused = if is_quiet { self.paused.saturating_sub(1) } else { RESUMES_AFTER };
        if self.paused > 0 {
            return None;
        }
        let codec = if self.format == Format::Ulaw { AudioCodec::Pcmu } else { AudioCodec::G722 };
        let payload = self.sound.packet(codec, self.at_ms, 20, true);
        self.at_ms += 20;
        payload.map(Vec::from)
    }
}
