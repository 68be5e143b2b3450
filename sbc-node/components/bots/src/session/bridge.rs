//! A `<Dial>` whose script goes on. A transfer would take the call from the gateway, and so from its script
//! and its streams. The target therefore gets a second session, like a consultation call, and the two pass their
//! audio to each other in their notes.

use std::time::Duration;

use media_dsp::DtmfEvent;

use super::consultation::{Note, Word};
use super::playout::Cue;
use super::{Output, Session, voice};

/// Audio beyond this delay is dropped.
const QUEUED_MAX: Duration = Duration::from_millis(400);

/// The addresses of the notes to the other session.
pub(super) struct Bridge {
    to: String,
    from: String,
    number: u64,
}

impl Bridge {
    pub(super) fn to_sender_of(note: &Note) -> Bridge {
        Bridge { to: note.from.clone(), from: note.to.clone(), number: note.number }
    }

    fn note(&self, word: Word) -> Output {
        let (to, from) = (self.to.clone(), self.from.clone());
        Output::Note(Box::new(Note { to, from, number: self.number, word }))
    }

    pub(super) fn audio(&self, frame: &[u8]) -> Output {
        self.note(Word::Audio(frame.to_vec()))
    }

    pub(super) fn dtmf(&self, event: DtmfEvent) -> Option<Output> {
        let DtmfEvent::Down(digit) = event else { return None };
        Some(self.note(Word::Key(digit.key())))
    }
}

impl Session {
    fn takes_from_bridge(&self, number: u64) -> bool {
        self.bridge.as_ref().is_some_and(|bridge| bridge.number == number) && !self.is_held()
    }

    pub(super) fn play_bridged(&mut self, number: u64, frame: &[u8]) {
        if !self.takes_from_bridge(number) {
            return;
        }
        if self.playout.queued() < QUEUED_MAX {
            self.queue_audio(frame);
        } else {
            self.reporter.add_dropped(self.format.duration(frame.len()));
        }
    }

    pub(super) fn press_bridged(&mut self, number: u64, key: char) {
        if let (true, Some(keys)) = (self.takes_from_bridge(number), voice::keys(&key.to_string()))
        {
            self.playout.add_cue(Cue::Keys(keys));
        }
    }
}
