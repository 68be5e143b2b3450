//! Prompts that an application plays to one side of a call, and the DTMF that it collects from it.

use std::sync::Arc;
use std::time::Duration;

use super::dtmf::UNSENT_MAX;
use super::obstacle::Obstacle;
use crate::b2bua::call::{Call, CallTimer, Gathering};
use crate::b2bua::env::Cx;
use crate::contract::{AudioEvent, AudioEventKind, DtmfDigits, Event, GatherEnd};
use crate::media::{Digit, Play, PlayMode, Side};

/// The maximum number of DTMF digits that are collected or sent at once.
pub const DIGITS_MAX: usize = 32;
/// The duration of a DTMF digit that an application sends.
const DIGIT_MS: u16 = 120;
/// The longest wait for the end of a prompt, in case the relay's report is lost.
const PROMPT_MAX: Duration = Duration::from_secs(600);

const _: () = assert!(DIGITS_MAX <= UNSENT_MAX);

/// An application's command for the audio of one side.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Prompt {
    /// The side hears an audio file instead of the other side.
    Play { sound: Arc<str>, repeat: bool },
    /// Collects DTMF digits, which the other side does not get. The first digit ends the prompt.
    Gather { sound: Option<Arc<str>>, count: usize, end_key: Option<char>, timeout: Duration },
    /// Reports each DTMF digit, which the other side gets too.
    Listen,
    /// Sends DTMF to the side.
    Send(DtmfDigits),
    /// Ends the prompt, the collection and the reports.
    Stop,
}

impl Call {
    pub(super) fn prompt(
        &mut self,
        cx: &mut Cx<'_>,
        side: Side,
        prompt: &Prompt,
    ) -> Result<(), Obstacle> {
        if !self.media.open {
            return Err(Obstacle::Unanchored);
        }
        // The relay learns the formats of a plain call only now.
        self.media.services_mut(side);
        self.process_media(cx);
        if self.media.audio(side).is_none() {
            return Err(Obstacle::Unreadable);
        }
        match prompt {
            Prompt::Play { sound, repeat } => self.play(cx, side, sound, *repeat),
            Prompt::Gather { sound, count, end_key, timeout } => {
                self.end_gather(cx, side, GatherEnd::Stopped);
                let keys = DtmfDigits::default();
                let count = (*count).clamp(1, DIGITS_MAX);
                let gathering =
                    Gathering { keys, count, end_key: *end_key, timeout: *timeout, timer: None };
                self.media.services_mut(side).gather = Some(gathering);
                if let Some(sound) = sound {
                    self.play(cx, side, sound, false);
                }
                self.wait_for_digit(cx, side, sound.is_some());
            }
            Prompt::Listen => self.media.services_mut(side).listens = true,
            Prompt::Send(keys) => return self.send_digits(cx, side, keys),
            Prompt::Stop => {
                self.end_gather(cx, side, GatherEnd::Stopped);
                let services = self.media.services_mut(side);
                services.play = None;
                services.listens = false;
            }
        }
        self.store_change(cx);
        Ok(())
    }

    fn play(&mut self, cx: &Cx<'_>, side: Side, sound: &Arc<str>, repeat: bool) {
        let sound = sound.clone();
        let play = Play { sound, began_ms: cx.unix_ms(), repeat, mode: PlayMode::Replace };
        self.media.services_mut(side).play = Some(play);
    }

    fn send_digits(
        &mut self,
        cx: &mut Cx<'_>,
        side: Side,
        keys: &DtmfDigits,
    ) -> Result<(), Obstacle> {
        let digits: Option<Vec<Digit>> = keys.0.chars().map(|k| Digit::new(k, DIGIT_MS)).collect();
        let digits = digits.filter(|digits| (1..=DIGITS_MAX).contains(&digits.len()));
        for digit in digits.ok_or(Obstacle::Keys)? {
            self.send_digit(cx, side, digit);
        }
        Ok(())
    }

    /// The relay has played a side's audio file to its end.
    pub(super) fn played(&mut self, cx: &mut Cx<'_>, side: Side, began_ms: u64) {
        let playing = self.media.services(side).and_then(|services| services.play.as_ref());
        // Another audio file may have replaced it since. Ringback that has ended must not begin
        // again.
        if playing.is_none_or(|play| play.began_ms != began_ms || play.mode == PlayMode::Until) {
            return;
        }
        if self.up().is_none() {
            return self.announced(cx);
        }
        if let Some(play) = self.media.services_mut(side).play.take() {
            self.emit_audio_event(cx, side, AudioEventKind::Played(play.sound));
        }
        self.wait_for_digit(cx, side, false);
        self.store_change(cx);
    }

    /// Starts the timeout for the next DTMF digit, which does not run while the prompt `plays`.
    fn wait_for_digit(&mut self, cx: &mut Cx<'_>, side: Side, plays: bool) {
        let key = self.key;
        let Some(gathering) = &mut self.media.services_mut(side).gather else { return };
        let wait = if plays { PROMPT_MAX } else { gathering.timeout };
        cx.disarm(&mut gathering.timer);
        gathering.timer = Some(cx.arm(cx.now + wait, key, CallTimer::Gather(side)));
    }

    /// Adds a DTMF digit to those that are being collected.
    pub(crate) fn gather_digit(&mut self, cx: &mut Cx<'_>, side: Side, digit: Digit) {
        let services = self.media.services_mut(side);
        let Some(gathering) = &mut services.gather else { return };
        services.play = None;
        if gathering.end_key == Some(digit.key()) {
            return self.finish_gather(cx, side, GatherEnd::EndKey);
        }
        gathering.keys.0.push(digit.key());
        if gathering.keys.0.len() >= gathering.count {
            return self.finish_gather(cx, side, GatherEnd::Complete);
        }
        self.wait_for_digit(cx, side, false);
    }

    /// Ends the collection in a call that goes on.
    pub(crate) fn finish_gather(&mut self, cx: &mut Cx<'_>, side: Side, end: GatherEnd) {
        self.end_gather(cx, side, end);
        self.store_change(cx);
    }

    /// Gives the application the DTMF digits so far, if any are being collected.
    fn end_gather(&mut self, cx: &mut Cx<'_>, side: Side, end: GatherEnd) {
        let Some(mut gathering) = self.media.services_mut(side).gather.take() else { return };
        cx.disarm(&mut gathering.timer);
        self.emit_audio_event(cx, side, AudioEventKind::Gathered { keys: gathering.keys, end });
    }

    /// Ends all services, because the call ends or leaves this node.
    pub(crate) fn end_services(&mut self, cx: &mut Cx<'_>) {
        if self.media.services.is_none() {
            return;
        }
        for side in Side::BOTH {
            self.end_gather(cx, side, GatherEnd::Interrupted);
        }
        self.media.services = None;
    }

    pub(crate) fn emit_audio_event(&self, cx: &mut Cx<'_>, side: Side, what: AudioEventKind) {
        cx.event(Event::Audio(Box::new(AudioEvent { call: self.key.id, side, what })));
    }
}
