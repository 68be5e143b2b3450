//! Brings a recording up to date with its call, and decides what a required one means for the call.

use media_types::{PayloadMapping, RecorderCopy, RecordingFile, Tap};

use super::parts::Scope;
use super::policy::UNAVAILABLE;
use super::sdp::copy_stream;
use crate::b2bua::call::{
    Call, CallTimer, Committing, FileState, Phase, Recorder, RecorderState, Recording,
    RecordingStage, Taps,
};
use crate::b2bua::env::Cx;
use crate::b2bua::reason::EndHeaders;
use crate::contract::{
    EndCause, EndedBy, RecordingAction, RecordingFailure, RecordingPart, RecordingState,
    RecordingTarget,
};
use crate::media::Side;
use crate::routing::RecordMode;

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

impl Call {
    /// Runs after every event of a call.
    pub(crate) fn update_recording(&mut self, cx: &mut Cx<'_>) {
        let is_over = matches!(self.phase, Phase::Ending(_));
        let runs =
            |recording: &mut Box<Recording>| !is_over && recording.stage != RecordingStage::Planned;
        let Some(mut recording) = self.recording.take_if(runs) else { return };
        self.update_destinations(cx, &mut recording);
        let health = recording.health();
        let is_required = recording.policy.mode == RecordMode::Required;
        let is_overdue = cx.unix_ms() >= recording.began_ms.saturating_add(HOLD_MAX_MS);
        let indication = match health {
            Health::Good | Health::Waiting => recording.state,
            Health::Failed(_) => RecordingState::Off,
        };
        let taps = recording.taps();
        self.recording = Some(recording);
        self.media.indication = Some(indication);
        if taps != self.media.taps {
            self.media.taps = taps;
            self.media.stale = true;
            // Update the relay now, so that the file is begun even if the call ends below.
            self.process_media(cx);
        }
        match (&self.phase, health) {
            (Phase::Setup(_), Health::Failed(_)) if is_required => self.refuse_unrecorded(cx),
            (Phase::Setup(_), Health::Waiting) if is_required => {
                if is_overdue {
                    self.refuse_unrecorded(cx);
                }
            }
            (Phase::Setup(_), _) => self.release_answer(cx),
            (Phase::Up(_), Health::Failed(_)) if is_required => {
                let reason = "SIP;cause=503;text=\"Recording failed\"";
                self.end(cx, EndedBy::Sbc(EndCause::RecordingLost), None, Some(reason));
            }
            (Phase::Up(_), _) => {
                self.indicate(cx, indication);
                if self.take_recording_change() {
                    self.store_change(cx);
                }
            }
            (Phase::Ending(_), _) => {}
        }
    }

    fn update_destinations(&self, cx: &mut Cx<'_>, recording: &mut Recording) {
        let scope = Scope::of(self);
        let is_new = recording.stage == RecordingStage::Answered;
        recording.stage = RecordingStage::Connected;
        if is_new
            && recording.policy.mode != RecordMode::Offered
            && recording.state == RecordingState::Off
        {
            recording.act(cx, scope, RecordingAction::Start, "policy");
        }
        // While an offer is open, the SDPs of the legs are not those in force.
        if !self.media.is_renegotiating() {
            self.follow_preferences(cx, recording);
        }
        if recording.state == RecordingState::Off {
            return recording.arm(cx, scope);
        }
        if !self.media.is_renegotiating() {
            let before = recording.audio;
            self.read_sides(cx, recording);
            if let Err(failure) = recording.audio
                && (before.is_ok() || recording.last_failure.is_none())
            {
                recording.fail_part(cx, scope, RecordingTarget::Nowhere, failure.into());
            }
        }
        // The stream of a late offer runs only after the ACK.
        let is_running =
            |index: &usize| self.media.streams.get(*index).is_some_and(|s| s.is_running());
        let stream =
            if recording.policy.file { recording.audio.ok().filter(is_running) } else { None };
        recording.update_file(cx, scope, stream);
        recording.update_recorders(cx, scope);
        recording.arm(cx, scope);
    }

    fn take_recording_change(&mut self) -> bool {
        self.recording.as_mut().is_some_and(|recording| std::mem::take(&mut recording.is_changed))
    }

    /// Commits the answer that has waited for the recording to begin.
    fn release_answer(&mut self, cx: &mut Cx<'_>) {
        let Some(setup) = self.setup_mut() else { return };
        let held = setup.committing.take_if(|committing| committing.store.is_none());
        let Some(Committing { b, answered, .. }) = held else { return };
        self.take_recording_change();
        self.commit(cx, b, answered);
    }

    /// Refuses a call that the callee has answered already.
    fn refuse_unrecorded(&mut self, cx: &mut Cx<'_>) {
        self.abandon(cx, EndHeaders::reason("SIP;cause=503;text=\"Recording failed\""));
        let retry = Some(cx.env.config.calls.retry_after_s);
        self.fail(cx, 503, UNAVAILABLE, None, retry, EndedBy::Sbc(EndCause::NotRecorded));
    }

    /// The timer of the recording has run out. The update that follows does what is due.
    pub(crate) fn recording_timer(&mut self) {
        if let Some(recording) = &mut self.recording {
            recording.timer = None;
        }
    }

    /// Ends the file and the dialogs with recorders, because the call ends.
    pub(crate) fn end_recording(&mut self, cx: &mut Cx<'_>, by: EndedBy) {
        let stats = &mut cx.env.stats.recording;
        stats.calls_refused += u64::from(by == EndedBy::Sbc(EndCause::NotRecorded));
        stats.calls_ended += u64::from(by == EndedBy::Sbc(EndCause::RecordingLost));
        let scope = Scope::of(self);
        if let Some(recording) = &mut self.recording {
            recording.end(cx, scope);
        }
    }

    /// The parts of the recording, for the CDR.
    pub(crate) fn recording_parts(&self) -> Vec<RecordingPart> {
        self.recording.as_ref().map_or_else(Vec::new, |recording| recording.parts.clone())
    }
}

impl Recording {
    pub(super) fn end(&mut self, cx: &mut Cx<'_>, scope: Scope) {
        self.end_file(cx);
        self.end_recorders(cx, scope);
        self.disarm(cx);
    }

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
            let takes = |recorder: &&Recorder| {
                let remote = recorder.confirmed().and_then(|session| session.streams[track].remote);
                !paused && remote.is_some_and(|remote| remote.receives)
            };
            let copies = self.recorders.iter().filter(takes).map(|r| copy_stream(r.place, track));
            let copies = copies.flat_map(u8::try_from).map(|stream| RecorderCopy {
                stream,
                accepted: (0..128).map(|from| PayloadMapping { from, to: from }).collect(),
                ..RecorderCopy::default()
            });
            Tap { file: file.clone(), copies: copies.collect() }
        });
        Some(Box::new(Taps { stream, sides }))
    }

    /// Sets the timer for what is due next.
    fn arm(&mut self, cx: &mut Cx<'_>, scope: Scope) {
        let file = match self.file {
            FileState::Failed { retry_at } => Some(retry_at),
            FileState::Idle | FileState::Writing { .. } => None,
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
