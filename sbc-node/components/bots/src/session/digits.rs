//! Reports each DTMF digit of a caller once, whether it comes as an event, as a tone, by INFO, or in several of
//! these forms.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use media_dsp::{DtmfEvent, EventReader, Header, ToneProbe};
use media_types::{AudioCodec, Digit};

/// The same digit in another form is a copy until this time after its end.
const COPY_WITHIN: Duration = Duration::from_millis(500);
/// The digits that are kept to find their copies.
const PRESSES_MAX: usize = 16;

#[derive(Clone, Copy)]
enum Form {
    Event,
    Tone,
    Info,
}

struct Press {
    code: u8,
    /// Whether it has come in each [`Form`].
    forms: [bool; 3],
    /// `None` while the key is down.
    ended: Option<Instant>,
}

#[derive(Default)]
struct Presses {
    recent: VecDeque<Press>,
    /// Whether the last digit in each [`Form`] was a copy.
    is_copy: [bool; 3],
    out: VecDeque<DtmfEvent>,
}

impl Presses {
    fn note(&mut self, now: Instant, form: Form, event: DtmfEvent) {
        let (DtmfEvent::Down(key) | DtmfEvent::Up(key)) = event;
        if key.is_flash() {
            return;
        }
        let form = form as usize;
        match event {
            DtmfEvent::Down(digit) => self.is_copy[form] = !self.press(now, form, digit.code),
            DtmfEvent::Up(_) => {
                for press in self.recent.iter_mut().filter(|press| press.forms[form]) {
                    press.ended.get_or_insert(now);
                }
            }
        }
        if !self.is_copy[form] {
            self.out.push_back(event);
        }
    }

    /// Returns whether the digit is new.
    fn press(&mut self, now: Instant, form: usize, code: u8) -> bool {
        self.recent.retain(|press| press.ended.is_none_or(|at| now < at + COPY_WITHIN));
        if let Some(press) = self.recent.iter_mut().find(|it| it.code == code && !it.forms[form]) {
            press.forms[form] = true;
            return false;
        }
        if self.recent.len() == PRESSES_MAX {
            self.recent.pop_front();
        }
        let forms = std::array::from_fn(|index| index == form);
        self.recent.push_back(Press { code, forms, ended: None });
        true
    }
}

pub(super) struct Digits {
    events: EventReader,
    tones: ToneProbe,
    /// The CSeq of the last INFO, which the core repeats if our response is lost.
    info_seq: Option<u32>,
    presses: Presses,
}

impl Digits {
    pub(super) fn new(now: Instant) -> Digits {
        Digits {
            // A digit that is down already has reached the bot by the former node.
            events: EventReader::after_takeover(8_000, now),
            tones: ToneProbe::default(),
            info_seq: None,
            presses: Presses::default(),
        }
    }

    pub(super) fn read_event(&mut self, now: Instant, header: Header, payload: &[u8]) {
        // A payload that is too short has no digit.
        _ = self.events.read(now, header, payload, |it| self.presses.note(now, Form::Event, it));
    }

    /// Takes the audio in its order. The relay looks for tones only if the caller has no events.
    pub(super) fn read_audio(
        &mut self,
        now: Instant,
        codec: AudioCodec,
        at: (u32, bool),
        payload: &[u8],
    ) {
        _ = self.tones.listen(codec, at, payload, |it| self.presses.note(now, Form::Tone, it));
    }

    /// The caller sends no audio, which ends a tone.
    pub(super) fn pause(&mut self, now: Instant) {
        self.tones.pause(|it| self.presses.note(now, Form::Tone, it));
    }

    pub(super) fn read_info(&mut self, now: Instant, seq: u32, digit: Digit) {
        if self.info_seq.replace(seq) != Some(seq) {
            self.presses.note(now, Form::Info, DtmfEvent::Down(digit));
            self.presses.note(now, Form::Info, DtmfEvent::Up(digit));
        }
    }

    pub(super) fn tick(&mut self, now: Instant) {
        if let Some(event) = self.events.expire(now) {
            self.presses.note(now, Form::Event, event);
        }
    }

    pub(super) fn next_event(&mut self) -> Option<DtmfEvent> {
        self.presses.out.pop_front()
    }
}
