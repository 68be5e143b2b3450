//! Former entry points of the features, until their callers have moved.

use super::call::Call;
use super::env::Cx;
use super::recording::Scope;
use crate::contract::{EndedBy, RecordingPart};

impl Call {
    /// Delete the call: `replica.rs` decides.
    pub(crate) fn store_change(&mut self, _: &mut Cx<'_>) {}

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
