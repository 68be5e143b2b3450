//! The RTP stream that the caller gets: one packet every 20 ms, of audio or of a DTMF digit.

use std::collections::VecDeque;
use std::time::Instant;

use media_dsp::{DtmfWriter, Header};
use media_types::{Digit, EventFormat};

use super::audio::{FRAME_TICKS, Format, FromBot};
use super::music::Music;
use super::playout::Playout;

const DIGIT_MS: u16 = 120;
const KEYS_MAX: usize = 64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Key {
    Digit(Digit),
    Pause { frames: u8 },
}

/// Reads digits with Twilio's pauses: `w` is half a second, and `W` a whole one.
pub(super) fn keys(text: &str) -> Option<Vec<Key>> {
    if text.len() > KEYS_MAX {
        return None;
    }
    let key = |key| match key {
        'w' => Some(Key::Pause { frames: 25 }),
        'W' => Some(Key::Pause { frames: 50 }),
        _ => Digit::new(key, DIGIT_MS).map(Key::Digit),
    };
    text.chars().map(key).collect()
}

pub(super) struct Voice {
    /// The header of the next packet of audio.
    header: Header,
    converter: FromBot,
    keys: VecDeque<Key>,
    writer: Option<DtmfWriter>,
    pub(super) music: Option<Music>,
}

impl Voice {
    pub(super) fn new(ssrc: u32, format: Format) -> Voice {
        let converter = FromBot::new(format);
        let payload_type = converter.payload_type();
        let header = Header { marker: true, payload_type, ssrc, ..Header::default() };
        Voice { header, converter, keys: VecDeque::new(), writer: None, music: None }
    }

    /// Must not be called while it [is dialling](Voice::is_dialling).
    pub(super) fn press(&mut self, keys: Vec<Key>) {
        self.keys = keys.into();
    }

    /// Gives up the keys that are not sent yet.
    pub(super) fn release(&mut self) {
        self.keys.clear();
        self.writer = None;
    }

    /// Whether digits are being sent. The audio behind them waits.
    pub(super) fn is_dialling(&self) -> bool {
        self.writer.is_some() || !self.keys.is_empty()
    }

    /// Leaves out frames that are not sent.
    pub(super) fn skip(&mut self, frames: u32) {
        self.header.timestamp =
            self.header.timestamp.wrapping_add(FRAME_TICKS.wrapping_mul(frames));
    }

    /// The packet of the frame that begins `at`. There is none at the end of a digit's pause.
    pub(super) fn next_packet(
        &mut self,
        at: Instant,
        playout: &mut Playout,
        events: Option<EventFormat>,
    ) -> Option<Vec<u8>> {
        let header = self.header;
        self.skip(1);
        let frame = if self.is_dialling() {
            playout.pause();
            playout.silence()
        } else {
            playout.next_frame()
        };
        if self.writer.is_none() {
            match (self.keys.pop_front(), events) {
                (Some(Key::Digit(digit)), Some(events)) => {
                    self.writer.insert(DtmfWriter::events(events)).press(at, digit);
                }
                (Some(Key::Pause { frames: frames @ 2.. }), _) => {
                    self.keys.push_front(Key::Pause { frames: frames - 1 });
                }
                (_, _) => {}
            }
        }
        let packet = match &mut self.writer {
            Some(writer) => writer.poll(at, header.timestamp).map(|digit| {
                let (marker, payload_type) = (digit.marker, digit.payload_type);
                let header = Header { marker, payload_type, timestamp: digit.timestamp, ..header };
                header.packet(digit.payload, 0)
            }),
            None => {
                let music = self.music.as_mut().and_then(|music| music.cover(&frame));
                Some(header.packet(&music.unwrap_or_else(|| self.converter.convert(frame)), 0))
            }
        };
        self.writer.take_if(|writer| !writer.is_busy());
        self.header.marker = false;
        self.header.sequence = header.sequence.wrapping_add(packet.is_some().into());
        packet
    }
}
