//! The position in a prompt that an endpoint hears.

use std::time::{Duration, Instant};

use media_dsp::{SilenceDetector, Sound};
use media_types::{AudioCodec, Play, PlayMode};

/// A prompt that began less than this time ago is played from its beginning.
const FROM_BEGINNING_MS: u64 = 200;

/// After a delay of the relay thread, at most this many late frames are still sent.
const CATCH_UP_FRAMES: u32 = 5;

/// With [`PlayMode::Fill`], the prompt returns after this much silence of the other side.
const HANG_OVER: Duration = Duration::from_secs(1);

pub(super) struct Player {
    pub(super) play: Play,
    sound: Sound,
    /// The position of the next frame, counted over all repeats, and its time.
    at_ms: u64,
    due: Instant,
    /// Until this time the endpoint hears the other side instead of the prompt.
    yields_until: Option<Instant>,
    silence: SilenceDetector,
    /// The frame before the next one was sent.
    pub(super) continues: bool,
}

/// The output of a player for one packet time.
pub(super) enum Frame {
    Audio {
        due: Instant,
        payload: Vec<u8>,
    },
    /// The other side is heard instead.
    Yielded,
    End,
}

impl Player {
    /// A player at the position that the clock gives.
    pub(super) fn new(now: Instant, unix_ms: u64, play: Play, sound: Sound) -> Player {
        let late_ms = unix_ms.saturating_sub(play.began_ms);
        let at_ms = if late_ms < FROM_BEGINNING_MS { 0 } else { late_ms };
        let silence = SilenceDetector::new();
        Player { play, sound, at_ms, due: now, yields_until: None, silence, continues: false }
    }

    pub(super) fn deadline(&self) -> Instant {
        self.due
    }

    /// Whether the endpoint hears the prompt, and not the other side.
    pub(super) fn is_audible(&self, now: Instant) -> bool {
        self.yields_until.is_none_or(|until| until <= now)
    }

    /// Takes the payload of a packet from the other side. Returns false if the prompt ends with it.
    pub(super) fn hear(&mut self, now: Instant, codec: Option<AudioCodec>, payload: &[u8]) -> bool {
        match self.play.mode {
            PlayMode::Replace => true,
            PlayMode::Until => false,
            PlayMode::Fill => {
                let is_silence = payload.is_empty()
                    || codec.is_some_and(|codec| self.silence.is_silence(codec, payload));
                if !is_silence {
                    self.yields_until = Some(now + HANG_OVER);
                }
                true
            }
        }
    }

    /// The next frame of `packet_ms`, if it is due.
    pub(super) fn poll(
        &mut self,
        now: Instant,
        codec: AudioCodec,
        packet_ms: u16,
    ) -> Option<Frame> {
        let packet_time = Duration::from_millis(packet_ms.into());
        let late = now.checked_duration_since(self.due)?.as_micros() / packet_time.as_micros();
        let skipped = u32::try_from(late).unwrap_or(u32::MAX).saturating_sub(CATCH_UP_FRAMES);
        self.continues &= skipped == 0;
        let at_ms = self.at_ms + u64::from(skipped) * u64::from(packet_ms);
        let due = self.due + packet_time * skipped;
        self.at_ms = at_ms + u64::from(packet_ms);
        self.due = due + packet_time;
        Some(match self.sound.packet(codec, at_ms, packet_ms, self.play.repeat) {
            None => Frame::End,
            Some(payload) if self.is_audible(now) => Frame::Audio { due, payload },
            Some(_) => Frame::Yielded,
        })
    }
}
