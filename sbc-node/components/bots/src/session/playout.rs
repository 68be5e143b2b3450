//! The queue of a bot's audio, with the commands that wait for the audio before them. Bots send in pieces of any
//! length, and most faster than real time. `pacing.rs` serves the others.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use super::audio::{FRAME_TICKS, Format};
use super::pacing::Pacing;
use super::voice::Key;
use crate::protocol::Transfer;

/// Two minutes.
pub(super) const AUDIO_TICKS_MAX: u32 = 120 * 8_000;
/// Room for a mark after each 20 ms of a full queue. All of them fit into the link's outbox after a `clear`.
pub(super) const CUES_BYTES_MAX: usize = 1_536 * 1024;
pub(super) const MARK_BYTES_MAX: usize = 1_024;
/// The size of the message in which a mark returns, without its name.
pub(super) const MARK_COST_BYTES: usize = 128;
const NODE_BYTES_MAX: usize = 256 * 1024 * 1024;

/// The bytes in the queues of all calls.
#[derive(Clone, Debug, Default)]
pub(crate) struct Budget(Arc<AtomicUsize>);

impl Budget {
    fn take(&self, bytes: usize) -> bool {
        let add = |used: usize| Some(used + bytes).filter(|sum| *sum <= NODE_BYTES_MAX);
        self.0.try_update(Ordering::Relaxed, Ordering::Relaxed, add).is_ok()
    }

    fn give_back(&self, bytes: usize) {
        self.0.fetch_sub(bytes, Ordering::Relaxed);
    }
}

/// A command that is carried out once the audio before it has been played.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Cue {
    Mark(String),
    Keys(Vec<Key>),
    Transfer(Box<Transfer>),
    Accept,
}

impl Cue {
    /// The size with which it counts in the limits.
    fn cost(&self) -> usize {
        match self {
            Cue::Mark(name) => MARK_COST_BYTES + name.len(),
            Cue::Keys(_) | Cue::Transfer(_) | Cue::Accept => 2 * MARK_BYTES_MAX,
        }
    }
}

pub(super) struct Playout {
    format: Format,
    audio: VecDeque<u8>,
    /// Each with the count of bytes that must have left the queue before it.
    cues: VecDeque<(usize, Cue)>,
    left: usize,
    cue_bytes: usize,
    pacing: Pacing,
    budget: Budget,
}

impl Playout {
    pub(super) fn new(format: Format, budget: Budget) -> Playout {
        Playout {
            format,
            audio: VecDeque::new(),
            cues: VecDeque::new(),
            left: 0,
            cue_bytes: 0,
            pacing: Pacing::new(),
            budget,
        }
    }

    /// False if there is no room.
    pub(super) fn add_audio(&mut self, audio: &[u8]) -> bool {
        let room = self.format.bytes(AUDIO_TICKS_MAX) - self.audio.len();
        let fits = audio.len() <= room && self.budget.take(audio.len());
        if fits {
            self.audio.extend(audio);
            self.pacing.arrived(self.format.duration(audio.len()));
        }
        fits
    }

    /// False if there is no room.
    pub(super) fn add_cue(&mut self, cue: Cue) -> bool {
        let fits = self.cue_bytes + cue.cost() <= CUES_BYTES_MAX && self.budget.take(cue.cost());
        if fits {
            self.cue_bytes += cue.cost();
            self.cues.push_back((self.left + self.audio.len(), cue));
        }
        fits
    }

    /// Drops the audio, so that all cues are due.
    pub(super) fn clear(&mut self) {
        self.remove(self.audio.len());
        self.pacing.cleared();
    }

    /// Drops the audio and the cues, and returns the duration of that audio.
    pub(super) fn discard(&mut self) -> Duration {
        let queued = self.queued();
        self.clear();
        while self.next_cue().is_some() {}
        queued
    }

    /// Drops the transfers that wait, and returns their number.
    pub(super) fn drop_transfers(&mut self) -> usize {
        let before = self.cues.len();
        self.cues.retain(|(_, cue)| {
            let is_transfer = matches!(cue, Cue::Transfer(_));
            if is_transfer {
                self.cue_bytes -= cue.cost();
                self.budget.give_back(cue.cost());
            }
            !is_transfer
        });
        before - self.cues.len()
    }

    pub(super) fn queued(&self) -> Duration {
        self.format.duration(self.audio.len())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.audio.is_empty() && self.cues.is_empty()
    }

    /// Takes the place of [`Playout::next_frame`] while the caller cannot get the audio.
    pub(super) fn pause(&mut self) {
        self.pacing.pause(self.queued());
    }

    /// The next 20 ms, filled up with silence.
    pub(super) fn next_frame(&mut self) -> Vec<u8> {
        if !self.pacing.plays(self.queued()) {
            return self.silence();
        }
        let mut frame = self.head();
        let mut is_quiet = self.format.is_quiet(&frame);
        while is_quiet && self.pacing.skips(self.queued()) {
            self.remove(frame.len());
            frame = self.head();
            is_quiet = self.format.is_quiet(&frame);
        }
        self.remove(frame.len().min(self.audio.len()));
        self.pacing.played(is_quiet);
        frame
    }

    /// A frame without sound.
    pub(super) fn silence(&self) -> Vec<u8> {
        vec![self.format.silence(); self.format.bytes(FRAME_TICKS)]
    }

    fn head(&self) -> Vec<u8> {
        let mut frame = self.silence();
        frame.iter_mut().zip(&self.audio).for_each(|(sample, queued)| *sample = *queued);
        frame
    }

    pub(super) fn next_cue(&mut self) -> Option<Cue> {
        let (_, cue) = self.cues.pop_front_if(|(after, _)| *after <= self.left)?;
        self.cue_bytes -= cue.cost();
        self.budget.give_back(cue.cost());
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
        self.budget.give_back(self.audio.len() + self.cue_bytes);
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
        assert!(one.add_audio(&[1; 1_800]) && one.add_cue(Cue::Mark(String::new())));
        assert!(!other.add_audio(&[1; 100]));
        (0..5).for_each(|_| _ = one.next_frame());
        assert!(other.add_audio(&[1; 100]));
        drop([one, other]);
        assert_eq!(budget.0.load(Ordering::Relaxed), NODE_BYTES_MAX - 2_000);
    }
}
