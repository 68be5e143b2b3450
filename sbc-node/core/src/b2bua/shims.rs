//! Former entry points of the features, until their callers have moved.

use super::call::{Call, Failure, Leg, Recording};
use super::env::Cx;
use super::recording::Scope;
use crate::contract::{EndedBy, RecordingPart};
use crate::media::Side;
use crate::routing::RecordPolicy;

impl Call {
    /// Delete the call: `replica.rs` decides.
    pub(crate) fn store_change(&mut self, _: &mut Cx<'_>) {}

    pub(crate) fn demand_recording(&mut self, policy: &RecordPolicy) {
        self.recordings.demand(policy);
    }

    pub(crate) fn demand_recording_of_route(&mut self, cx: &Cx<'_>, route: &str) {
        self.recordings.demand_of_route(cx, route);
    }

    pub(crate) fn prepare_recording(
        &mut self,
        cx: &mut Cx<'_>,
        b: &Leg,
    ) -> Result<(), Box<Failure>> {
        let plan = self.with_recording(|recording, call| recording.plan(cx, call, b));
        plan.apply_to(&mut self.media);
        plan.check(cx)
    }

    pub(crate) fn plan_recording(&mut self, cx: &mut Cx<'_>, b: &Leg) {
        let plan = self.with_recording(|recording, call| recording.settle(cx, call, b));
        plan.apply_to(&mut self.media);
    }

    pub(crate) fn hand_over_recording(
        &mut self,
        cx: &mut Cx<'_>,
        stays: Side,
    ) -> Option<Box<Recording>> {
        self.recordings.hand_over(cx, stays)
    }

    pub(crate) fn take_recording(&mut self, cx: &mut Cx<'_>, carried: Option<Box<Recording>>) {
        self.with_recording(|recording, call| recording.take_over(cx, call, carried));
    }

    pub(crate) fn end_recording(&mut self, cx: &mut Cx<'_>, by: EndedBy) {
        self.recordings.end(cx, Scope::of(self.view()), by);
    }

    pub(crate) fn leave_recording(&mut self, cx: &mut Cx<'_>) {
        self.recordings.leave(cx);
    }

    pub(crate) fn recording_parts(&self) -> Vec<RecordingPart> {
        self.recordings.parts()
    }

    pub(crate) fn end_services(&mut self, cx: &mut Cx<'_>) {
        self.media.end_services(cx);
    }
}
