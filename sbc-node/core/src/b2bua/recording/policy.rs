//! The recording policy: which calls are recorded, and start, pause, resume and stop.

use super::file::can_write;
use super::parts::Scope;
use super::recorder::hops;
use super::sides::preference;
use crate::b2bua::call::{Call, Failure, Leg, Phase, Recording, RecordingStage};
use crate::b2bua::env::Cx;
use crate::b2bua::in_dialog::obstacle::Obstacle;
use crate::contract::{
    AttemptCause, Event, RecordingAction, RecordingEvent, RecordingFailure, RecordingState,
};
use crate::routing::{RecordMode, RecordPolicy};

/// The reason phrase of the 503 for a call that must be recorded and cannot be.
pub(super) const UNAVAILABLE: &str = "Recording Unavailable";

impl Call {
    /// Adds a demand that holds whichever target answers.
    pub(crate) fn demand_recording(&mut self, policy: &RecordPolicy) {
        match &mut self.recording {
            Some(recording) => recording.policy.join(policy),
            None => self.recording = Some(Box::new(Recording::new(self.key.id, policy.clone()))),
        }
    }

    /// Adds the recording policy of a route. It still applies if the call is redirected or an
    /// application chooses its target.
    pub(crate) fn demand_recording_of_route(&mut self, cx: &Cx<'_>, route: &str) {
        if let Some(policy) = cx.env.config.calls.recording.routes.get(route) {
            self.demand_recording(policy);
        }
    }

    /// The policy of the call if `b` answers it.
    fn record_policy(&mut self, cx: &Cx<'_>, b: &Leg) -> Option<RecordPolicy> {
        if !cx.env.config.calls.recording.routes.is_empty() {
            self.demand_recording_of_route(cx, &self.facts.billing.route.clone());
        }
        let own = self.recording.as_ref().map(|recording| &recording.policy);
        let all = [own, self.a.trunk.config.record.as_ref(), b.trunk.config.record.as_ref()];
        let mut all = all.into_iter().flatten();
        let mut policy = all.next()?.clone();
        all.for_each(|other| policy.join(other));
        // Nothing refuses or ends an emergency call.
        if matches!(&self.phase, Phase::Setup(setup) if setup.plan.emergency) {
            policy.mode = policy.mode.min(RecordMode::Always);
        }
        Some(policy)
    }

    /// Prepares the call for the recording that it will have if `b` answers. Call it before the offer is
    /// written.
    ///
    /// # Errors
    /// The recording is required and has nowhere to go, so the target must not ring.
    pub(crate) fn prepare_recording(
        &mut self,
        cx: &mut Cx<'_>,
        b: &Leg,
    ) -> Result<(), Box<Failure>> {
        let Some(policy) = self.record_policy(cx, b) else { return Ok(()) };
        self.media.may_be_recorded = true;
        if policy.mode != RecordMode::Required {
            return Ok(());
        }
        has_destination(cx, &policy).map_err(|failure| {
            let failure = Failure::own(503, AttemptCause::NotRecorded(failure));
            Box::new(Failure { reason: UNAVAILABLE, retry: true, ..failure })
        })
    }

    /// Settles the policy, because `b` has answered. Call it before the answer is written.
    pub(crate) fn plan_recording(&mut self, cx: &Cx<'_>, b: &Leg) {
        let Some(policy) = self.record_policy(cx, b) else { return };
        let is_wanted = preference(&self.a) == Some(RecordingAction::Start);
        let begins = is_wanted || policy.mode != RecordMode::Offered;
        self.media.may_be_recorded = true;
        self.media.indication = Some(if begins { RecordingState::On } else { RecordingState::Off });
        let mut recording = Recording::new(self.key.id, policy);
        // The target of a transfer has nobody to talk to yet.
        if matches!(&self.phase, Phase::Setup(setup) if setup.referred.is_none()) {
            recording.stage = RecordingStage::Answered;
        }
        self.recording = Some(Box::new(recording));
    }

    /// Carries out what an application asks for. A call without a policy is recorded to every destination
    /// of the node.
    pub(crate) fn control_recording(
        &mut self,
        cx: &mut Cx<'_>,
        action: RecordingAction,
        by: &str,
    ) -> Result<(), Obstacle> {
        let scope = Scope::of(self);
        let known = self.recording.as_deref();
        if known.is_some_and(|recording| recording.stage == RecordingStage::Planned) {
            return Err(Obstacle::NotUp);
        }
        let state = known.map_or(RecordingState::Off, |recording| recording.state);
        let policy = match known {
            Some(recording) => recording.policy.clone(),
            None => cx.env.config.calls.recording.everywhere(RecordMode::Offered),
        };
        match (action, state) {
            (RecordingAction::Start, RecordingState::Off) => {
                self.recorded_stream(cx).map_err(Obstacle::Unrecordable)?;
                has_destination(cx, &policy).map_err(Obstacle::Unrecordable)?;
            }
            (RecordingAction::Stop, RecordingState::Off) => return Ok(()),
            (RecordingAction::Pause | RecordingAction::Resume, RecordingState::Off) => {
                return Err(Obstacle::NotRecorded);
            }
            (RecordingAction::Stop, _) if policy.mode == RecordMode::Required => {
                return Err(Obstacle::RecordingRequired);
            }
            (_, RecordingState::On | RecordingState::Paused { .. }) => {}
        }
        let preferences = self.preferences();
        self.media.may_be_recorded = true;
        let recording = self.recording.get_or_insert_with(|| {
            let stage = RecordingStage::Connected;
            Box::new(Recording { stage, preferences, ..Recording::new(scope.call.id, policy) })
        });
        recording.act(cx, scope, action, by);
        Ok(())
    }
}

impl Recording {
    /// Changes the state and raises the event, unless the recording is in that state already. The
    /// next update does the rest.
    pub(super) fn act(&mut self, cx: &mut Cx<'_>, scope: Scope, action: RecordingAction, by: &str) {
        use RecordingAction::{Pause, Resume, Start, Stop};
        let action = match (action, self.state) {
            (Start, RecordingState::Off) => {
                if self.began_ms == 0 {
                    self.began_ms = cx.unix_ms();
                }
                self.state = RecordingState::On;
                Start
            }
            (Pause, RecordingState::On) => {
                self.state = RecordingState::Paused { since_ms: cx.unix_ms() };
                Pause
            }
            (Start | Resume, RecordingState::Paused { since_ms }) => {
                self.note_pause(cx, since_ms);
                self.state = RecordingState::On;
                Resume
            }
            (Stop, RecordingState::On | RecordingState::Paused { .. }) => {
                self.end_file(cx);
                self.end_recorders(cx, scope);
                self.state = RecordingState::Off;
                self.last_failure = None;
                Stop
            }
            (Pause | Resume | Stop, RecordingState::Off)
            | (Start | Resume, RecordingState::On)
            | (Pause, RecordingState::Paused { .. }) => return,
        };
        self.is_changed = true;
        let event = RecordingEvent::Changed { call: scope.call.id, action, by: by.into() };
        cx.event(Event::Recording(Box::new(event)));
    }
}

/// Whether at least one destination of a policy can take a recording, as far as is known without asking.
fn has_destination(cx: &Cx<'_>, policy: &RecordPolicy) -> Result<(), RecordingFailure> {
    if !cx.env.config.calls.anchor_media {
        return Err(RecordingFailure::Unanchored);
    }
    if policy.recorders.iter().any(|name| !hops(cx, name).is_empty()) {
        return Ok(());
    }
    match (policy.file, policy.recorders.is_empty()) {
        (true, _) => can_write(cx),
        (false, false) => Err(RecordingFailure::RecorderUnreachable),
        (false, true) => Err(RecordingFailure::NoDestination),
    }
}
