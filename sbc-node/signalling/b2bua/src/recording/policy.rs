//! The recording policy: which calls are recorded, and start, pause, resume and stop.

use super::file::can_write;
use super::parts::Scope;
use super::recorder::hops;
use super::sides::{preference, preferences, recorded_stream};
use crate::call::{CallRecording, Failure, FileState, Leg, Recording, RecordingStage};
use crate::contract::{
    AttemptCause, Event, Obstacle, RecordingAction, RecordingEvent, RecordingFailure,
    RecordingState,
};
use crate::env::Cx;
use crate::offer_answer::Media;
use crate::routing::{RecordMode, RecordPolicy};
use crate::view::CallView;

/// The reason phrase of the 503 for a call that must be recorded and cannot be.
pub(crate) const UNAVAILABLE: &str = "Recording Unavailable";

/// The recording that a call has if one particular target answers it.
pub(crate) struct RecordingPlan {
    policy: Option<RecordPolicy>,
    /// The state that the next SDP for the caller indicates.
    indication: RecordingState,
}

impl RecordingPlan {
    /// Prepares the media of the call. Call it before the SDP is written.
    pub(crate) fn apply_to(&self, media: &mut Media) {
        if self.policy.is_some() {
            media.recording_expected();
        }
        media.indication_changed(self.policy.is_some().then_some(self.indication));
    }

    /// # Errors
    /// The recording is required and has nowhere to go, so the target must not ring.
    pub(crate) fn check(&self, cx: &Cx<'_>) -> Result<(), Box<Failure>> {
        let required = self.policy.as_ref().filter(|policy| policy.mode == RecordMode::Required);
        let Some(policy) = required else { return Ok(()) };
        has_destination(cx, policy).map_err(|failure| {
            let failure = Failure::own(503, AttemptCause::NotRecorded(failure));
            Box::new(Failure { reason: UNAVAILABLE, retry: true, ..failure })
        })
    }
}

impl CallRecording {
    /// Adds a demand that holds whichever target answers.
    pub(crate) fn demand(&mut self, policy: &RecordPolicy) {
        match &mut self.demanded {
            Some(demanded) => demanded.join(policy),
            None => self.demanded = Some(Box::new(policy.clone())),
        }
    }

    /// Adds the recording policy of a route. It still applies if the call is redirected or an
    /// application chooses its target.
    pub(crate) fn demand_of_route(&mut self, cx: &Cx<'_>, route: &str) {
        if let Some(policy) = cx.env.config.calls.recording.routes.get(route) {
            self.demand(policy);
        }
    }

    /// The policy of the call if `b` answers it.
    pub(super) fn policy_with(
        &mut self,
        cx: &Cx<'_>,
        call: CallView<'_>,
        b: Option<&Leg>,
    ) -> Option<RecordPolicy> {
        // The watched call has the recording, which a whisper must stay out of.
        if call.facts.billing().third_party().is_some() {
            return None;
        }
        self.demand_of_route(cx, &call.facts.billing().route);
        let trunks = [call.a].into_iter().chain(b).flat_map(|leg| &leg.trunk.config.record);
        let mut all = self.demanded.as_deref().into_iter().chain(trunks);
        let mut policy = all.next()?.clone();
        all.for_each(|other| policy.join(other));
        // Nothing refuses or ends an emergency call.
        if call.is_emergency() {
            policy.mode = policy.mode.min(RecordMode::Always);
        }
        Some(policy)
    }

    /// The plan for a target that is about to be called.
    pub(crate) fn plan(&mut self, cx: &Cx<'_>, call: CallView<'_>, b: &Leg) -> RecordingPlan {
        let policy = self.policy_with(cx, call, Some(b));
        let begins = policy.as_ref().is_some_and(records_early_media);
        let indication = if begins { RecordingState::On } else { RecordingState::Off };
        RecordingPlan { policy, indication }
    }

    /// Settles the policy, because `b` has answered.
    pub(crate) fn settle(&mut self, cx: &mut Cx<'_>, call: CallView<'_>, b: &Leg) -> RecordingPlan {
        let policy = self.policy_with(cx, call, Some(b));
        let is_demanded = policy.as_ref().is_some_and(|policy| policy.mode != RecordMode::Offered);
        if !is_demanded && let Some(early) = &mut self.current {
            early.act(cx, Scope::of(call), RecordingAction::Stop, "policy");
            early.stage = RecordingStage::Dropped;
        }
        let Some(settled) = &policy else {
            return RecordingPlan { policy, indication: RecordingState::Off };
        };
        let recording = self.begin(call, settled.clone());
        recording.answered_ms = cx.unix_ms();
        recording.stage =
            if call.is_referred() { RecordingStage::Planned } else { RecordingStage::Answered };
        // A file that failed during early media gets a new chance.
        if matches!(recording.file, FileState::Failed { .. }) {
            recording.file = FileState::Idle;
        }
        let begins = is_demanded || preference(call.a) == Some(RecordingAction::Start);
        let indication = if begins { RecordingState::On } else { RecordingState::Off };
        RecordingPlan { policy, indication }
    }

    /// The recording under this policy. It keeps the parts that it has.
    pub(super) fn begin(&mut self, call: CallView<'_>, policy: RecordPolicy) -> &mut Recording {
        let new = || Box::new(Recording::new(call.key.id, policy.clone()));
        let recording = self.current.get_or_insert_with(new);
        recording.policy = policy;
        recording
    }

    /// Carries out what an application asks for. A call without a policy is recorded to every destination
    /// of the node.
    pub(crate) fn control(
        &mut self,
        cx: &mut Cx<'_>,
        call: CallView<'_>,
        action: RecordingAction,
        by: &str,
    ) -> Result<(), Obstacle> {
        let known = self.live();
        if known.is_some_and(|recording| !recording.is_connected()) {
            return Err(Obstacle::NotUp);
        }
        let state = known.map_or(RecordingState::Off, |recording| recording.state);
        let policy = match known {
            Some(recording) => recording.policy.clone(),
            None => cx.env.config.calls.recording.everywhere(RecordMode::Offered),
        };
        match (action, state) {
            (RecordingAction::Start, RecordingState::Off) => {
                recorded_stream(cx, call).map_err(Obstacle::Unrecordable)?;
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
        let is_new = known.is_none();
        let recording = self.begin(call, policy);
        if is_new {
            recording.stage = RecordingStage::Connected;
            recording.preferences = preferences(call);
        }
        recording.act(cx, Scope::of(call), action, by);
        Ok(())
    }
}

/// Whether a policy puts the audio from before the answer into a file.
pub(super) fn records_early_media(policy: &RecordPolicy) -> bool {
    policy.file && policy.mode != RecordMode::Offered
}

impl Recording {
    /// Whether the two sides of the call talk to each other.
    pub(super) fn is_connected(&self) -> bool {
        matches!(self.stage, RecordingStage::Answered | RecordingStage::Connected)
    }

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
