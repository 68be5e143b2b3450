//! The queue of a bot's audio, with the orders that wait for the audio before them. Bots send faster than
//! real time, and in pieces of any length.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use media_types::Digit;
use sbc_bot_types::Parameters;

use super::audio::{FRAME_TICKS, Format};

/// Two minutes.
pub(super) const AUDIO_TICKS_MAX: u32 = 120 * 8_000;
pub(super) const CUES_MAX: usize = 1_000;
/// The limit on the text of a cue, and the size with which each cue counts in the [`Budget`].
pub(super) const CUE_BYTES: usize = 1_024;
const NODE_BYTES_MAX: usize = 256 * 1024 * 1024;

/// The bytes in the queues of all calls.
#[derive(Clone, Debug, Default)]
pub(crate) struct Budget(Arc<AtomicUsize>);

impl Budget {
    fn take(&self, bytes: usize) -> bool {
        let add = |used: usize| Some(used + bytes).filter(|sum| *sum <= NODE_BYTES_MAX);
        self.0.fetch_update(Ordering::Relaxed, Ordering::Relaxed, add).is_ok()
    }

    fn give_back(&self, bytes: usize) {
        self.0.fetch_sub(bytes, Ordering::Relaxed);
    }
}

/// An order that is carried out once the audio before it has been played.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Cue {
    Mark(String),
    Keys(Vec<Digit>),
    Transfer { to: String, headers: Parameters },
}

pub(super) struct Playout {
    format: Format,
    audio: VecDeque<u8>,
    /// Each with the count of bytes that must have left the queue before it.
    cues: VecDeque<(usize, Cue)>,
    left: usize,
    /// Whether the last frame was put off, because its rest may come with the next message.
    has_waited: bool,
    budget: Budget,
}

impl Playout {
    pub(super) fn new(format: Format, budget: Budget) -> Playout {
        Playout {
            format,
            audio: VecDeque::new(),
            cues: VecDeque::new(),
            left: 0,
            has_waited: false,
            budget,
        }
    }

    /// False if there is no room.
    pub(super) fn add_audio(&mut self, audio: &[u8]) -> bool {
        let room = self.format.bytes(AUDIO_TICKS_MAX) - self.audio.len();
        let fits = audio.len() <= room && self.budget.take(audio.len());
        if fits {
            self.audio.extend(audio);
        }
        fits
    }

    /// False if there is no room.
    pub(super) fn add_cue(&mut self, cue: Cue) -> bool {
        let fits = self.cues.len() < CUES_MAX && self.budget.take(CUE_BYTES);
        if fits {
            self.cues.push_back((self.left + self.audio.len(), cue));
        }
        fits
    }

    /// Drops the audio, so that all cues are due.
    pub(super) fn clear(&mut self) {
        self.remove(self.audio.len());
    }

    pub(super) fn is_empty(&self) -> bool {
        self.audio.is_empty() && self.cues.is_empty()
    }

    /// The next 20 ms, filled up with silence.
    pub(super) fn next_frame(&mut self) -> Vec<u8> {
        let mut frame = vec![self.format.silence(); self.format.bytes(FRAME_TICKS)];
        // Silence in the middle of a frame would be heard as a click.
        self.has_waited = !self.has_waited && (1..frame.len()).contains(&self.audio.len());
        if !self.has_waited {
            frame.iter_mut().zip(&self.audio).for_each(|(sample, queued)| *sample = *queued);
            self.remove(frame.len().min(self.audio.len()));
        }
        frame
    }

    pub(super) fn next_cue(&mut self) -> Option<Cue> {
        let (_, cue) = self.cues.pop_front_if(|(after, _)| *after <= self.left)?;
        self.budget.give_back(CUE_BYTES);
        Some(cue)
    }

    fn remove(&mut self, bytes: usize) {
        self.audio.drain(..bytes);
        self.left += bytes;
        self.budget.give_back(bytes);
        if self.audio.capacity() > 4 * self.audio.len().max(8_000) {
            self.audio.shrink_to_fit();
        }
    }
}

impl Drop for Playout {
    fn drop(&mut self) {
        self.budget.give_back(self.audio.len() + self.cues.len() * CUE_BYTES);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_queues_share_a_bound_and_give_their_room_back() {
        let budget = Budget::default();
        assert!(budget.take(NODE_BYTES_MAX - 2_000));
        let [mut one, mut other] = [(); 2].map(|()| Playout::new(Format::Ulaw, budget.clone()));
        assert!(one.add_audio(&[1; 900]) && one.add_cue(Cue::Mark(String::new())));
        assert!(!other.add_audio(&[1; 100]));
        one.next_frame();
        assert!(other.add_audio(&[1; 100]));
        drop([one, other]);
        assert_eq!(budget.0.load(Ordering::Relaxed), NODE_BYTES_MAX - 2_000);
    }
}
