//! The parts of a recording: what was recorded where and when, and what failed.

use std::time::Duration;

use crate::call::{CallKey, Recording};
use crate::contract::{
    Event, Gap, RecordingEvent, RecordingFailure, RecordingPart, RecordingState, RecordingTarget,
};
use crate::env::Cx;
use crate::ids::ShardHint;
use crate::media::{MediaId, Side};
use crate::view::CallView;

/// Parts that a call keeps; beyond that the oldest one that is over is forgotten.
const PARTS_MAX: usize = 32;
/// Pauses that a part lists; later ones are left out.
const GAPS_MAX: usize = 32;

/// The wait before a file or a recorder that has failed is tried again.
pub(super) const RETRY: Duration = Duration::from_secs(30);

/// The data of a call that its recording needs.
#[derive(Clone, Copy, Debug)]
pub struct Scope {
    pub(super) call: CallKey,
    pub(super) hint: ShardHint,
    pub(super) media: MediaId,
    /// The address group that the call follows to another node.
    pub(super) group: u32,
}

impl Scope {
    pub(crate) fn of(call: CallView<'_>) -> Scope {
        let group = match call.a.group {
            0 => call.leg(Side::B).map_or(0, |b| b.group),
            group => group,
        };
        Scope { call: call.key, hint: call.hint, media: call.media.id(), group }
    }
}

/// The reason why a part could not begin or has broken off.
#[derive(Clone, Copy, Debug)]
pub struct Failed {
    pub(super) failure: RecordingFailure,
    /// The recorder's final response.
    pub(super) status: Option<u16>,
}

impl From<RecordingFailure> for Failed {
    fn from(failure: RecordingFailure) -> Failed {
        Failed { failure, status: None }
    }
}

impl Recording {
    pub(super) fn begin_part(&mut self, cx: &Cx<'_>, target: RecordingTarget) {
        if self.parts.len() >= PARTS_MAX
            && let Some(oldest) = self.parts.iter().position(|part| !part.is_open())
        {
            self.parts.remove(oldest);
        }
        self.parts.push(RecordingPart {
            target,
            node: cx.env.config.calls.recording.node.clone(),
            from_ms: cx.unix_ms(),
            to_ms: None,
            gaps: Vec::new(),
            digest: None,
            failure: None,
            status: None,
        });
        self.is_changed = true;
    }

    /// Ends the open part with this target, and returns it.
    pub(super) fn end_part(
        &mut self,
        cx: &Cx<'_>,
        target: &RecordingTarget,
    ) -> Option<&mut RecordingPart> {
        let part = self.parts.iter_mut().find(|part| part.is_open() && part.target == *target)?;
        if let RecordingState::Paused { since_ms } = self.state {
            add_pause(part, since_ms, cx.unix_ms());
        }
        part.to_ms = Some(cx.unix_ms());
        self.is_changed = true;
        Some(part)
    }

    /// Enters a pause that is over into all open parts.
    pub(super) fn note_pause(&mut self, cx: &Cx<'_>, since_ms: u64) {
        for part in self.parts.iter_mut().filter(|part| part.is_open()) {
            add_pause(part, since_ms, cx.unix_ms());
        }
    }

    /// Ends a part by a failure, or adds one that never began.
    pub(super) fn fail_part(
        &mut self,
        cx: &mut Cx<'_>,
        scope: Scope,
        target: RecordingTarget,
        failed: Failed,
    ) {
        let has_begun = self.parts.iter().any(|part| part.is_open() && part.target == target);
        // Repeated failures of one destination would push all other parts out of the CDR.
        let last = self.parts.iter().rfind(|part| is_same_destination(&part.target, &target));
        let is_known = last.is_some_and(|part| part.failure == Some(failed.failure));
        if !has_begun && !is_known {
            self.begin_part(cx, target.clone());
        }
        if let Some(part) = self.end_part(cx, &target) {
            part.failure = Some(failed.failure);
            part.status = failed.status;
        }
        self.report(cx, scope, target, failed);
    }

    /// Counts a failure and raises its event.
    pub(super) fn report(
        &mut self,
        cx: &mut Cx<'_>,
        scope: Scope,
        target: RecordingTarget,
        Failed { failure, status }: Failed,
    ) {
        self.last_failure = Some(failure);
        if let Some(count) = cx.env.stats.recording.failures.get_mut(failure as usize) {
            *count += 1;
        }
        let event = RecordingEvent::Failed { call: scope.call.id, target, failure, status };
        cx.event(Event::Recording(Box::new(event)));
    }
}

/// Whether two targets differ at most in the dialog with a recorder.
fn is_same_destination(one: &RecordingTarget, other: &RecordingTarget) -> bool {
    match (one, other) {
        (
            RecordingTarget::Recorder { name, trunk, .. },
            RecordingTarget::Recorder { name: other_name, trunk: other_trunk, .. },
        ) => name == other_name && trunk == other_trunk,
        (_, _) => one == other,
    }
}

fn add_pause(part: &mut RecordingPart, since_ms: u64, until_ms: u64) {
    // The part may have begun during the pause.
    let since_ms = since_ms.max(part.from_ms);
    if part.gaps.len() < GAPS_MAX && until_ms > since_ms {
        let at_ms = since_ms - part.from_ms;
        part.gaps.push(Gap { at_ms, duration_ms: until_ms - since_ms, fault: None });
    }
}
