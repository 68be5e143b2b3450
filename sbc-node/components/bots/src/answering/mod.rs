//! Tells a person from an answering machine by the rhythm of the greeting, and finds the beep.
//!
//! ```text
//! Waiting ─ speech ─▶ Greeting ─ it goes on ─▶ Machine ─ silence ─▶ Decided
//!    │                   └─ a pause: a person ───────────────────────▶ │
//!    └─ nobody speaks ───────────────────────────────────────────────▶ │
//! ```
//!
//! A beep or a fax tone decides in any state, and ends the detection. All times are counts of frames.

#[cfg(test)]
mod generated;
mod signal;
#[cfg(test)]
mod tests;

use std::ops::RangeInclusive;

use sbc_bot_types::AnsweredBy;

use self::signal::{Loudness, Tone};

const fn frames(milliseconds: u32) -> u32 {
    milliseconds / 20
}

/// A click is shorter.
const SPEECH_MIN: u32 = frames(60);
const FIRST_WORD_WITHIN: u32 = frames(5_000);
/// A person waits for a reply after the greeting.
const PERSON_PAUSES: u32 = frames(1_000);
const PERSON_GREETS_MAX: u32 = frames(2_800);
const MACHINE_ENDS: u32 = frames(3_000);
const LISTEN_FOR: u32 = frames(60_000);

const BEEP_MIN: u32 = frames(120);
const BEEP_HZ: RangeInclusive<f32> = 380.0..=2_500.0;
/// ITU-T V.25. Its phase may be reversed every 450 ms.
const FAX_HZ: RangeInclusive<f32> = 2_070.0..=2_130.0;
const FAX_MIN: u32 = frames(400);
/// A PBX may answer, and then play its own ringback.
const RINGBACK_HZ: RangeInclusive<f32> = 380.0..=460.0;
const RINGBACK_MIN: u32 = frames(700);

#[derive(Clone, Copy)]
enum State {
    Waiting {
        since: u32,
    },
    Greeting {
        since: u32,
    },
    Machine,
    /// Only a tone can still change the verdict.
    Decided,
    Over,
}

/// Give it each frame of the callee from the answer on.
pub(crate) struct Detector {
    state: State,
    now: u32,
    loudness: Loudness,
    /// The loud frames in a row, and the last frame of speech.
    loud: u32,
    spoke: u32,
    /// The steady tone of the last frames, and their number.
    tone: Option<(Tone, u32)>,
}

impl Detector {
    pub(crate) fn new() -> Detector {
        let (state, loudness) = (State::Waiting { since: 0 }, Loudness::default());
        Detector { state, now: 0, loudness, loud: 0, spoke: 0, tone: None }
    }

    pub(crate) fn is_over(&self) -> bool {
        matches!(self.state, State::Over)
    }

    /// Takes 20 ms at any rate, and returns a new verdict.
    pub(crate) fn hear(&mut self, frame: &[i16]) -> Option<AnsweredBy> {
        if self.is_over() {
            return None;
        }
        self.now += 1;
        self.loud = if self.loudness.is_loud(frame) { self.loud + 1 } else { 0 };
        if self.loud >= SPEECH_MIN {
            self.spoke = self.now;
        }
        if let Some(verdict) = self.follow_tone(Tone::of(frame)) {
            self.state = State::Over;
            return Some(verdict);
        }
        let (state, verdict) = self.follow_speech();
        self.state = state;
        verdict
    }

    /// A beep is reported at its end, where the recording begins.
    fn follow_tone(&mut self, heard: Option<Tone>) -> Option<AnsweredBy> {
        if let (Some((tone, length)), Some(heard)) = (&mut self.tone, heard)
            && tone.goes_on_in(heard)
        {
            *length += 1;
            return (*length >= FAX_MIN && FAX_HZ.contains(&tone.hz)).then_some(AnsweredBy::Fax);
        }
        let (tone, length) = std::mem::replace(&mut self.tone, heard.map(|tone| (tone, 1)))?;
        if length >= RINGBACK_MIN && RINGBACK_HZ.contains(&tone.hz) {
            if matches!(self.state, State::Greeting { .. }) {
                (self.state, self.loud) = (State::Waiting { since: self.now }, 0);
            }
            return None;
        }
        (length >= BEEP_MIN && BEEP_HZ.contains(&tone.hz)).then_some(AnsweredBy::MachineEndBeep)
    }

    fn follow_speech(&self) -> (State, Option<AnsweredBy>) {
        let pause = self.now - self.spoke;
        let is_late = self.now >= LISTEN_FOR;
        match self.state {
            State::Waiting { .. } if self.loud >= SPEECH_MIN => {
                (State::Greeting { since: self.now - SPEECH_MIN }, None)
            }
            State::Waiting { since } if is_late || self.now - since >= FIRST_WORD_WITHIN => {
                (State::Decided, Some(AnsweredBy::Unknown))
            }
            State::Greeting { .. } if pause >= PERSON_PAUSES => {
                (State::Decided, Some(AnsweredBy::Human))
            }
            State::Greeting { since } if self.spoke - since >= PERSON_GREETS_MAX => {
                (State::Machine, Some(AnsweredBy::MachineStart))
            }
            State::Machine if pause >= MACHINE_ENDS => {
                (State::Decided, Some(AnsweredBy::MachineEndSilence))
            }
            State::Machine if is_late => (State::Over, Some(AnsweredBy::MachineEndOther)),
            State::Decided if is_late => (State::Over, None),
            State::Waiting { .. }
            | State::Greeting { .. }
            | State::Machine
            | State::Decided
            | State::Over => (self.state, None),
        }
    }
}
