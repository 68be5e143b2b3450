//! The position in a prompt that an endpoint hears.

use std::borrow::Cow;
use std::time::{Duration, Instant};

use media_dsp::{SilenceDetector, Sound};
use media_types::{AudioCodec, Play, PlayMode};

/// A prompt that began less than this time ago is played from its beginning.
const FROM_BEGINNING_MS: u64 = 200;

/// After a delay of the relay thread, at most this many late frames are still sent.
const CATCH_UP_FRAMES: u32 = 5;

/// A prompt that has yielded returns after this much silence of the other side.
const HANG_OVER: Duration = Duration::from_secs(1);

/// With [`PlayMode::Until`], the prompt ends after this many audible packets. Gateways send a few
/// packets to open the path, and not all of them are silent.
const AUDIBLE_PACKETS: u8 = 10;

/// A timer cannot be cancelled, so a suspended player's timer is at most this far ahead.
const SUSPENDED_MAX: Duration = Duration::from_secs(5);

pub(super) struct Player {
    pub(super) play: Play,
    sound: Sound,
    /// The position of the next frame, counted over all repeats, and its time.
    at_ms: u64,
    due: Instant,
    pacing: Pacing,
    /// Until this time the endpoint hears the other side instead of the prompt.
    yields_until: Option<Instant>,
    silence: SilenceDetector,
    /// The audible packets of the other side so far.
    audible: u8,
    /// The timestamp of the next frame, if the one before it was sent.
    pub(super) continues: Option<u32>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Pacing {
    EachFrame,
    /// The endpoint receives nothing. The position is not kept up, and only the prompt's end needs a timer.
    Suspended {
        until: Option<Instant>,
    },
}

/// The output of a player for one packet time.
pub(super) enum Frame<'s> {
    Audio {
        due: Instant,
        /// See [`Player::continues`].
        continues: Option<u32>,
        payload: Cow<'s, [u8]>,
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
        Player {
            play,
            sound,
            at_ms,
            due: now,
            pacing: Pacing::EachFrame,
            yields_until: None,
            silence,
            audible: 0,
            continues: None,
        }
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        match self.pacing {
            Pacing::EachFrame => Some(self.due),
            Pacing::Suspended { until } => until,
        }
    }

    pub(super) fn is_suspended(&self) -> bool {
        self.pacing != Pacing::EachFrame
    }

    /// Moves the next frame to `now`, after a time in which none could be numbered.
    pub(super) fn postpone(&mut self, now: Instant) {
        if !self.is_suspended() {
            self.due = self.due.max(now);
        }
    }

    /// Whether the endpoint hears the prompt, and not the other side.
    pub(super) fn is_audible(&self, now: Instant) -> bool {
        self.yields_until.is_none_or(|until| until <= now)
    }

    /// Takes the payload of a packet from the other side. Returns false if the prompt ends with it.
    pub(super) fn hear(&mut self, now: Instant, codec: Option<AudioCodec>, payload: &[u8]) -> bool {
        if self.play.mode == PlayMode::Replace {
            return true;
        }
        let is_silence = payload.is_empty()
            || codec.is_some_and(|codec| self.silence.is_silence(codec, payload));
        if !is_silence {
            self.yields_until = Some(now + HANG_OVER);
            self.audible = self.audible.saturating_add(1);
        }
        self.play.mode == PlayMode::Fill || self.audible < AUDIBLE_PACKETS
    }

    /// Takes the place of [`Player::poll`] while the endpoint receives nothing. The only frame is the
    /// end, at the same time as for a listener.
    pub(super) fn suspend(&mut self, now: Instant, packet_ms: u16) -> Option<Frame<'_>> {
        if now < self.due {
            return None;
        }
        self.continues = None;
        if self.play.repeat {
            self.pacing = Pacing::Suspended { until: None };
            return None;
        }
        let left_ms = self.sound.duration_ms().saturating_sub(self.at_ms);
        let end = self.due + Duration::from_millis(left_ms.next_multiple_of(packet_ms.into()));
        self.pacing = Pacing::Suspended { until: Some(end.min(now + SUSPENDED_MAX)) };
        (end <= now).then_some(Frame::End)
    }

    /// The next frame of `packet_ms`, if it is due.
    pub(super) fn poll(
        &mut self,
        now: Instant,
        codec: AudioCodec,
        packet_ms: u16,
    ) -> Option<Frame<'_>> {
        let packet_time = Duration::from_millis(packet_ms.into());
        let late = now.checked_duration_since(self.due)?;
        if self.is_suspended() {
            // The endpoint gets no frame from the time in which it received nothing.
            self.pacing = Pacing::EachFrame;
            self.skip(late.as_nanos().div_ceil(packet_time.as_nanos()), packet_ms);
        } else if late >= packet_time * (CATCH_UP_FRAMES + 1) {
            let frames = late.as_nanos() / packet_time.as_nanos();
            self.skip(frames - u128::from(CATCH_UP_FRAMES), packet_ms);
        }
        let (at_ms, due, continues) = (self.at_ms, self.due, self.continues);
        if now < due {
            return None;
        }
        self.at_ms += u64::from(packet_ms);
        self.due += packet_time;
        Some(match self.sound.packet(codec, at_ms, packet_ms, self.play.repeat) {
            None => Frame::End,
            Some(payload) if self.is_audible(now) => Frame::Audio { due, continues, payload },
            Some(_) => Frame::Yielded,
        })
    }

    fn skip(&mut self, frames: u128, packet_ms: u16) {
        let ms = u64::from(u32::try_from(frames).unwrap_or(u32::MAX)) * u64::from(packet_ms);
        self.at_ms += ms;
        self.due += Duration::from_millis(ms);
        self.continues = None;
    }
}
