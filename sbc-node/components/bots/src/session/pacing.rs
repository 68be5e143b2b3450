//! The adaptive part of the playout buffer, for bots that send in real time.
//!
//! Each utterance waits for a lead, which bridges late messages. A hole in the middle of a sound lengthens the
//! lead, and it shrinks while there is none. A delay beyond the lead is made up for in the bot's next pause.

use std::time::Duration;

use super::audio::FRAME;

/// The lead in frames: at first, at least, and at most.
pub(super) const FIRST_LEAD: u32 = 3;
const LEAD_MIN: u32 = 1;
const LEAD_MAX: u32 = 20;
/// The frames by which the lead grows beyond the length of a hole.
const MARGIN: u32 = 2;
/// The lead shrinks by a frame each time that this many have been played without a hole.
const SHRINK_EVERY: u32 = 150;
/// More frames without audio are a pause between utterances.
const HOLE_MAX: u32 = 25;
/// A bot that has sent this much does not send in real time, and waits for no lead.
const AHEAD: Duration = Duration::from_secs(1);
/// The frames over which the bot's pace is measured.
const WINDOW: u32 = 50;
/// The frames of each pause that are played in any case.
const PAUSE_MIN: u32 = 5;

#[derive(Clone, Copy)]
enum Flow {
    /// The queue has lacked a whole frame for this many.
    Dry(u32),
    /// The audio waits for this many more frames.
    Filling(u32),
    Playing,
}

/// The last frames, up to a [`WINDOW`].
struct Window {
    frames: u32,
    arrived: Duration,
    lowest: Duration,
}

impl Window {
    const NEW: Window = Window { frames: 0, arrived: Duration::ZERO, lowest: Duration::MAX };
}

/// For each frame call either [`Pacing::pause`], or [`Pacing::plays`] and then [`Pacing::played`].
pub(super) struct Pacing {
    flow: Flow,
    lead: u32,
    /// The frames that were played since the lead has changed.
    steady: u32,
    /// The quiet frames in a row that were played last.
    quiet: u32,
    has_arrived: bool,
    /// The present utterance has been [`AHEAD`], so the gap after it is the wait for the next sentence.
    was_ahead: bool,
    window: Window,
    /// The audio of a bot in real time that has stayed in the queue, beyond the lead, for a whole window.
    surplus: Duration,
}

impl Pacing {
    pub(super) fn new() -> Pacing {
        Pacing {
            flow: Flow::Dry(u32::MAX),
            lead: FIRST_LEAD,
            steady: 0,
            quiet: 0,
            has_arrived: false,
            was_ahead: false,
            window: Window::NEW,
            surplus: Duration::ZERO,
        }
    }

    pub(super) fn arrived(&mut self, audio: Duration) {
        self.has_arrived = true;
        self.window.arrived += audio;
    }

    /// The queue has been emptied, so the next audio is a new utterance.
    pub(super) fn cleared(&mut self) {
        *self = Pacing { lead: self.lead, ..Pacing::new() };
    }

    /// The frame passes without the bot's audio, and that is not the bot's fault.
    pub(super) fn pause(&mut self, queued: Duration) {
        self.measure(queued);
        if let Flow::Dry(frames) = &mut self.flow {
            *frames = u32::MAX;
        }
    }

    /// Whether this frame takes audio from the queue.
    pub(super) fn plays(&mut self, queued: Duration) -> bool {
        self.measure(queued);
        let has_arrived = std::mem::take(&mut self.has_arrived);
        self.flow = match self.flow {
            Flow::Playing if queued >= FRAME => Flow::Playing,
            Flow::Playing => Flow::Dry(1),
            Flow::Dry(frames) if has_arrived => Flow::Filling(self.wait_after(frames)),
            Flow::Dry(frames) => Flow::Dry(frames.saturating_add(1)),
            Flow::Filling(frames) => Flow::Filling(frames.saturating_sub(1)),
        };
        self.was_ahead |= queued >= AHEAD;
        match self.flow {
            Flow::Filling(1..) if queued < AHEAD => false,
            Flow::Filling(_) | Flow::Playing => {
                self.flow = Flow::Playing;
                true
            }
            // Silence in the middle of a frame would be heard as a click, so its rest may come a frame late.
            Flow::Dry(frames) => frames > 1 && !queued.is_zero(),
        }
    }

    /// The frames for which audio waits that comes after `dry` frames without any.
    fn wait_after(&mut self, dry: u32) -> u32 {
        let was_ahead = std::mem::take(&mut self.was_ahead);
        // A gap in a pause of the speech is not heard.
        if was_ahead || dry > HOLE_MAX || self.quiet > 0 {
            return self.lead;
        }
        self.lead = LEAD_MAX.min(self.lead + dry + MARGIN);
        self.steady = 0;
        MARGIN
    }

    pub(super) fn played(&mut self, is_quiet: bool) {
        self.quiet = if is_quiet { self.quiet.saturating_add(1) } else { 0 };
        self.steady += 1;
        if self.steady == SHRINK_EVERY {
            self.steady = 0;
            self.lead = LEAD_MIN.max(self.lead - 1);
        }
    }

    /// Whether a quiet frame at the head of the queue is to be left out. If so, it counts as left out.
    pub(super) fn skips(&mut self, queued: Duration) -> bool {
        let skips =
            self.quiet >= PAUSE_MIN && self.surplus >= FRAME && queued >= self.needed() + FRAME;
        if skips {
            self.surplus -= FRAME;
        }
        skips
    }

    /// The lead, and the frame that is played next.
    fn needed(&self) -> Duration {
        FRAME * (self.lead + 1)
    }

    fn measure(&mut self, queued: Duration) {
        self.window.frames += 1;
        self.window.lowest = self.window.lowest.min(queued);
        if self.window.frames < WINDOW {
            return;
        }
        let Window { arrived, lowest, .. } = std::mem::replace(&mut self.window, Window::NEW);
        let real_time = FRAME * WINDOW;
        let is_real_time = arrived.abs_diff(real_time) <= real_time / 10;
        self.surplus =
            if is_real_time { lowest.saturating_sub(self.needed()) } else { Duration::ZERO };
    }
}
