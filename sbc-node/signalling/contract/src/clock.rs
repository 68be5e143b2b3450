//! The time of day in the core, and the correction of times that were read from a clock before it stepped.

use std::time::{Duration, Instant};

use super::{Billing, RecordingPart, RecordingState, ReplicatedCall};

/// Clocks that differ by less count as one.
const STEP_MIN_MS: u64 = 50;

/// Maps the core's monotonic clock to the time of day, for CDRs and records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WallClock {
    /// `at` and `unix_ms` are the same moment; `unix_ms` is in Unix milliseconds.
    pub at: Instant,
    pub unix_ms: u64,
    /// This clock minus the cluster's clock, which never steps; `None` if that is not known.
    pub offset_ms: Option<i64>,
}

impl WallClock {
    /// The clock of a standalone node.
    pub fn new(at: Instant, unix_ms: u64) -> WallClock {
        WallClock { at, unix_ms, offset_ms: None }
    }

    /// Unix time of `now`, milliseconds.
    pub fn unix_ms(&self, now: Instant) -> u64 {
        let millis = |d: Duration| u64::try_from(d.as_millis()).unwrap_or(u64::MAX);
        match now.checked_duration_since(self.at) {
            Some(after) => self.unix_ms.saturating_add(millis(after)),
            None => self.unix_ms.saturating_sub(millis(self.at - now)),
        }
    }

    /// Takes a new reading. Returns the step, if the clock has made one.
    pub fn follow(&mut self, reading: WallClock) -> Option<ClockStep> {
        let ahead_ms = reading.unix_ms.wrapping_sub(self.unix_ms(reading.at)).cast_signed();
        let step = ClockStep::of(ahead_ms);
        match step {
            Some(_) => *self = reading,
            None => self.offset_ms = reading.offset_ms.map(|ms| ms.saturating_sub(ahead_ms)),
        }
        step
    }
}

/// A part of an outage that the cluster's clock has not counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MissedTime {
    /// A moment in that outage, by the cluster's clock.
    pub within_ms: u64,
    pub ms: u64,
}

/// The difference between two clocks, or between one clock after and before it was set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClockStep {
    ms: i64,
    /// Later times stay as they are.
    until_ms: u64,
}

impl ClockStep {
    fn of(ms: i64) -> Option<ClockStep> {
        (ms.unsigned_abs() >= STEP_MIN_MS).then_some(ClockStep { ms, until_ms: u64::MAX })
    }

    /// The step that moves the times from before an outage back, in a clock with this offset.
    pub fn of_missed(missed: MissedTime, offset_ms: Option<i64>) -> Option<ClockStep> {
        let until_ms = missed.within_ms.checked_add_signed(offset_ms?)?;
        Some(ClockStep { ms: -i64::try_from(missed.ms).ok()?, until_ms })
    }

    /// The step between two clocks with these [offsets](WallClock::offset_ms), if they differ.
    pub fn between(from_ms: Option<i64>, to_ms: Option<i64>) -> Option<ClockStep> {
        ClockStep::of(to_ms?.saturating_sub(from_ms?))
    }

    /// Corrects a Unix time. Zero stands for no time, and stays.
    pub fn apply(self, time_ms: &mut u64) {
        if (1..=self.until_ms).contains(time_ms) {
            *time_ms = time_ms.saturating_add_signed(self.ms).max(1);
        }
    }

    pub fn apply_to_all<'t>(self, times_ms: impl IntoIterator<Item = &'t mut u64>) {
        times_ms.into_iter().for_each(|time_ms| self.apply(time_ms));
    }

    pub fn apply_to_billing(self, billing: &mut Billing) {
        self.apply_to_all(&mut billing.takeovers);
        self.apply_to_all(&mut billing.silent_since_ms);
        let position = billing.queue.as_mut().and_then(|entry| entry.inherited.as_mut());
        self.apply_to_all(position.map(|position| &mut position.since_ms));
    }

    pub fn apply_to_recording(self, state: &mut RecordingState, parts: &mut [RecordingPart]) {
        if let RecordingState::Paused { since_ms } = state {
            self.apply(since_ms);
        }
        for part in parts {
            self.apply(&mut part.from_ms);
            self.apply_to_all(&mut part.to_ms);
        }
    }
}

impl ReplicatedCall {
    /// Converts the times from the writer's clock to one with this [offset](WallClock::offset_ms).
    pub fn convert_times(&mut self, offset_ms: Option<i64>) {
        if let Some(step) = ClockStep::between(self.clock_offset_ms, offset_ms) {
            self.step_clock(step);
            self.clock_offset_ms = offset_ms;
        }
    }

    /// Corrects a record that was written before the missed time became known.
    pub fn add_missed_time(&mut self, missed: MissedTime) {
        if let Some(step) = ClockStep::of_missed(missed, self.clock_offset_ms) {
            self.step_clock(step);
        }
    }

    /// Corrects the times from which durations and positions are computed. Those that recorders have
    /// got stay as they are.
    fn step_clock(&mut self, step: ClockStep) {
        step.apply_to_all([&mut self.started_ms, &mut self.answered_ms]);
        step.apply_to_all(self.ends_by_ms.iter_mut().chain(&mut self.written_ms));
        step.apply_to_all(&mut self.served_ms);
        step.apply_to_billing(&mut self.billing);
        step.apply_to_all(self.early.iter_mut().flat_map(|early| &mut early.ringing_ms));
        let group = self.early.as_mut().and_then(|early| early.group.as_mut());
        step.apply_to_all(group.and_then(|group| group.rings_until_ms.as_mut()));
        let ends = self.sides.iter_mut().flat_map(|side| &mut side.end);
        step.apply_to_all(ends.map(|end| &mut end.at_ms));
        let plays = self.services.sides.iter_mut().flat_map(|side| &mut side.play);
        step.apply_to_all(plays.map(|play| &mut play.began_ms));
        let sides = self.streams.iter_mut().flat_map(|stream| [&mut stream.a, &mut stream.b]);
        step.apply_to_all(
            sides.flat_map(|side| &mut side.source).map(|source| &mut source.unix_ms),
        );
        if let Some(recording) = &mut self.recording {
            step.apply_to_recording(&mut recording.state, &mut recording.parts);
        }
    }
}
