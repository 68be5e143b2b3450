//! Brings a recording up to date with its call, and decides what a required one means for the call.

use media_types::{RecordingFile, Tap};

use super::parts::Scope;
use super::policy::records_early_media;
use crate::call::{
    CallRecording, CallTimer, FileState, Recorder, RecorderState, Recording, RecordingStage,
    RefreshWrite, Taps,
};
use crate::contract::{
    EndCause, EndedBy, RecordingAction, RecordingFailure, RecordingState, RecordingTarget, StoreId,
};
use crate::env::Cx;
use crate::media::Side;
use crate::routing::RecordMode;
use crate::view::{CallView, FeatureCommand, Progress};

/// The longest time that an answer waits for a recorder. The callee gives up its 2xx after 32 s.
const HOLD_MAX_MS: u64 = 20_000;

/// Whether the audio of a call reaches a destination.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Health {
    /// It reaches at least one, or there is nothing to record.
    Good,
    /// It reaches none, but a recorder has yet to answer.
    Waiting,
    Failed(RecordingFailure),
}

impl CallRecording {
    /// Runs after every event of a call that may be recorded.
    pub(crate) fn update(&mut self, cx: &mut Cx<'_>, call: CallView<'_>) -> Vec<FeatureCommand> {
        let mut commands = Vec::new();
        match call.progress() {
            Progress::Calling => self.follow_early_media(cx, call),
            Progress::Answering | Progress::Up => {}
            Progress::Ending => return commands,
        }
        let Some(recording) = &mut self.current else { return commands };
        if recording.is_connected() {
            recording.update_destinations(cx, call);
        }
        recording.arm(cx, Scope::of(call));
        let taps = recording.taps();
        if taps.as_deref() != call.media.taps() {
            commands.push(FeatureCommand::Tap(taps));
        }
        if recording.is_connected() {
            recording.decide(cx, call, &mut commands);
        } else if recording.stage == RecordingStage::Early
            && std::mem::take(&mut recording.is_changed)
        {
            commands.push(FeatureCommand::Replicate);
        }
        if self.invite_writes().any(|write| *write == RefreshWrite::Due) {
            commands.push(FeatureCommand::Commit);
        }
        commands
    }

    /// Writes a file from the first audio that the caller can hear: that of a callee, ringback, or an
    /// announcement.
    fn follow_early_media(&mut self, cx: &mut Cx<'_>, call: CallView<'_>) {
        let scope = Scope::of(call);
        let policy = self.policy_with(cx, call, call.callee()).filter(records_early_media);
        let media = call.media;
        let has_source = call.callee().is_some_and(|callee| callee.sdp.remote().is_some())
            || media.services(Side::A).is_some_and(|services| services.play.is_some());
        // One file goes on while the call moves from one target to the next.
        let is_heard = !call.is_referred() && (has_source || self.state() == RecordingState::On);
        match (policy, media.audio(Side::A)) {
            (Some(policy), Some((stream, _))) if is_heard => {
                let recording = self.begin(call, policy);
                recording.stage = RecordingStage::Early;
                recording.audio = Ok(stream);
                recording.act(cx, scope, RecordingAction::Start, "policy");
                recording.update_file(cx, scope, Some(stream));
            }
            (Some(_), _) => {
                // Without audio nothing tries the file again, so its deadline must not stay.
                if let Some(recording) = &mut self.current
                    && matches!(recording.file, FileState::Failed { .. })
                {
                    recording.file = FileState::Idle;
                }
            }
            (None, _) => {
                if let Some(recording) = &mut self.current {
                    recording.act(cx, scope, RecordingAction::Stop, "policy");
                }
            }
        }
    }

    /// The call is about to be replicated, with all changes of its recording.
    pub(crate) fn note_replicated(&mut self) {
        if let Some(recording) = &mut self.current {
            recording.is_changed = false;
        }
    }

    /// The writes that re-INVITEs to recorders wait for.
    fn invite_writes(&mut self) -> impl Iterator<Item = &mut RefreshWrite> {
        let recorders = self.current.iter_mut().flat_map(|recording| &mut recording.recorders);
        recorders.filter_map(|recorder| recorder.session_mut()?.before_invite.as_mut())
    }

    /// The call has obeyed [`FeatureCommand::Commit`] by this write, or needs none.
    pub(crate) fn commit_begun(&mut self, store: Option<StoreId>) {
        for write in self.invite_writes().filter(|write| **write == RefreshWrite::Due) {
            *write = store.map_or(RefreshWrite::Over, RefreshWrite::Awaited);
        }
    }

    /// A write is over, even if it has failed. The update that follows sends what has waited for it.
    pub(crate) fn commit_ended(&mut self, store: StoreId) {
        for write in self.invite_writes().filter(|write| **write == RefreshWrite::Awaited(store)) {
            *write = RefreshWrite::Over;
        }
    }

    /// The timer of the recording has run out. The update that follows does what is due.
    pub(crate) fn timer_ran_out(&mut self) {
        if let Some(recording) = &mut self.current {
            recording.timer = None;
        }
    }

    /// Ends the file and the dialogs with recorders, because the call ends.
    pub(crate) fn end(&mut self, cx: &mut Cx<'_>, scope: Scope, by: EndedBy) {
        let stats = &mut cx.env.stats.recording;
        stats.calls_refused += u64::from(by == EndedBy::Sbc(EndCause::NotRecorded));
        stats.calls_ended += u64::from(by == EndedBy::Sbc(EndCause::RecordingLost));
        if let Some(recording) = &mut self.current {
            recording.end_file(cx);
            recording.end_recorders(cx, scope);
            recording.disarm(cx);
        }
    }
}

impl Recording {
    /// Starts the recording if its policy says so, reads the formats and participants of both sides, and
    /// updates the file and the recorders. The sides are read only while no offer is open.
    fn update_destinations(&mut self, cx: &mut Cx<'_>, call: CallView<'_>) {
        let scope = Scope::of(call);
        let is_new = self.stage == RecordingStage::Answered;
        self.stage = RecordingStage::Connected;
        if is_new && self.policy.mode != RecordMode::Offered && self.state == RecordingState::Off {
            self.act(cx, scope, RecordingAction::Start, "policy");
        }
        if !call.has_open_offer() {
            self.follow_preferences(cx, call);
        }
        if self.state == RecordingState::Off {
            return;
        }
        if !call.has_open_offer() {
            let before = self.audio;
            self.read_sides(cx, call);
            if let Err(failure) = self.audio
                && (before.is_ok() || self.last_failure.is_none())
            {
                self.fail_part(cx, scope, RecordingTarget::Nowhere, failure.into());
            }
        }
        // The stream of a late offer runs only after the ACK.
        let is_running =
            |index: &usize| call.media.streams().get(*index).is_some_and(|s| s.is_running());
        let stream = if self.policy.file { self.audio.ok().filter(is_running) } else { None };
        self.update_file(cx, scope, stream);
        self.update_recorders(cx, scope);
    }

    /// Decides what the health of the recording means for its call.
    fn decide(&mut self, cx: &Cx<'_>, call: CallView<'_>, commands: &mut Vec<FeatureCommand>) {
        let health = self.health();
        let is_required = self.policy.mode == RecordMode::Required;
        let is_up = call.progress() == Progress::Up;
        match health {
            Health::Failed(_) if is_required => {
                commands.push(FeatureCommand::EndUnrecorded);
                return;
            }
            // A required recording holds back the call's 2xx until a recorder has accepted, for a limited time.
            Health::Waiting if is_required && !is_up => {
                if cx.unix_ms() >= self.answered_ms.saturating_add(HOLD_MAX_MS) {
                    commands.push(FeatureCommand::EndUnrecorded);
                }
                return;
            }
            Health::Failed(_) => commands.push(FeatureCommand::Indicate(RecordingState::Off)),
            Health::Good | Health::Waiting => commands.push(FeatureCommand::Indicate(self.state)),
        }
        if !is_up {
            commands.push(FeatureCommand::ReleaseAnswer);
        } else if std::mem::take(&mut self.is_changed) {
            commands.push(FeatureCommand::Replicate);
        }
    }

    /// Whether the audio reaches at least one destination: the file or a recorder.
    fn health(&self) -> Health {
        match (self.state, self.audio) {
            (RecordingState::Off, _) | (_, Err(RecordingFailure::NoAudio)) => return Health::Good,
            (_, Err(failure)) => return Health::Failed(failure),
            (RecordingState::On | RecordingState::Paused { .. }, Ok(_)) => {}
        }
        let is_written = match self.file {
            FileState::Idle => self.policy.file,
            FileState::Writing { is_lost, .. } => !is_lost,
            FileState::Failed { .. } => false,
        };
        let has_failed =
            |recorder: &Recorder| matches!(recorder.state, RecorderState::Failed { .. });
        if is_written || self.recorders.iter().any(|recorder| recorder.confirmed().is_some()) {
            Health::Good
        } else if self.recorders.iter().all(has_failed) {
            Health::Failed(self.last_failure.unwrap_or(RecordingFailure::NoDestination))
        } else {
            Health::Waiting
        }
    }

    /// The destinations to which the relay is to send copies.
    fn taps(&self) -> Option<Box<Taps>> {
        if self.state == RecordingState::Off {
            return None;
        }
        let stream = self.audio.ok()?;
        let paused = self.state != RecordingState::On;
        let file = match &self.file {
            FileState::Writing { name, .. } => Some(RecordingFile { name: name.clone(), paused }),
            FileState::Idle | FileState::Failed { .. } => None,
        };
        let sides = Side::BOTH.map(|side| {
            let track = self.track_of(side);
            // A pause takes effect at once, without waiting for a recorder to accept it.
            let copies = self.recorders.iter().filter_map(|recorder| {
                let session = recorder.confirmed()?;
                if paused || !session.streams[track].remote?.receives {
                    return None;
                }
                session.copy(recorder.copy_slot, track, &self.tracks[track])
            });
            Tap { file: file.clone(), copies: copies.collect() }
        });
        Some(Box::new(Taps { stream, sides }))
    }

    /// Sets the timer for what is due next.
    fn arm(&mut self, cx: &mut Cx<'_>, scope: Scope) {
        let file = match self.file {
            FileState::Failed { retry_at } => Some(retry_at),
            FileState::Writing { until, .. } => Some(until),
            FileState::Idle => None,
        };
        let due = self.recorders.iter().filter_map(Recorder::deadline).chain(file).min();
        if due != self.timer.map(|(at, _)| at) {
            self.disarm(cx);
            self.timer = due.map(|at| (at, cx.arm(at, scope.call, CallTimer::Recording)));
        }
    }

    pub(super) fn disarm(&mut self, cx: &mut Cx<'_>) {
        cx.disarm(&mut self.timer.take().map(|(_, timer)| timer));
    }
}
