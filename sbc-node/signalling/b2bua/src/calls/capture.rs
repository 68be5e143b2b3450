//! Captures the media of a call that an operator or a standing order has selected.
//!
//! `Billing::capture` marks a captured call. The mark is in the call's record, so the node that takes the call
//! over continues the capture. In a transfer, it goes with the leg that moves to the new call.

use std::hash::BuildHasher;
use std::sync::Arc;

use hashbrown::DefaultHashBuilder;

use super::call::Call;
use crate::contract::{
    Capture, CaptureCandidate, CaptureContent, CaptureRefusal, CaptureSettings, CaptureSink,
    Obstacle, RecordingState,
};
use crate::env::Cx;
use crate::offer_answer::capture::captured_streams;
use crate::view::{CallView, Progress};

impl Call {
    /// Whether [`Call::follow_capture`] has anything to do. This is all that other calls pay for captures.
    pub(super) fn may_be_captured(&self, cx: &Cx<'_>) -> bool {
        let Some(registry) = &cx.env.captures else { return false };
        self.facts.billing().capture.is_some()
            || self.capture.is_unreplicated
            || registry.orders_since_ms() <= self.facts.started_ms()
    }

    /// Begins the capture if it is due, and gives the relay its settings. It runs after each event.
    pub(super) fn follow_capture(&mut self, cx: &mut Cx<'_>, hasher: &DefaultHashBuilder) {
        let Some(registry) = &cx.env.captures else { return };
        let progress = self.view().progress();
        if progress == Progress::Ending {
            self.capture.sink = None;
            return;
        }
        match self.facts.billing().capture {
            Some(_) if self.capture.sink.is_some() => {}
            // The mark has come from another node, or with a transferred leg.
            Some(content) => {
                self.capture.sink = registry.begin(&candidate(self.view()), content, true).ok();
            }
            None if self.capture.ignores_orders => {}
            None => {
                // Forwarding and failover bring further users and trunks.
                let names = candidate(self.view());
                let digest = hasher.hash_one(&names);
                let is_new = digest != self.capture.compared;
                let ordered = if is_new { registry.begin_if_ordered(&names) } else { None };
                self.capture.compared = digest;
                if ordered.is_some() {
                    self.mark_captured(ordered);
                }
            }
        }
        // The record that is being committed was made before the change, so another one must follow it.
        if progress != Progress::Answering
            && std::mem::take(&mut self.capture.is_unreplicated)
            && self.replica.revision() > 0
        {
            self.replica.outdate();
        }
        self.configure_capture(cx);
    }

    /// Begins the capture for an operator, or ends it if `content` is `None`.
    pub(super) fn control_capture(
        &mut self,
        cx: &mut Cx<'_>,
        content: Option<CaptureContent>,
    ) -> Result<(), Obstacle> {
        if self.view().progress() == Progress::Ending {
            return Err(Obstacle::Unknown);
        }
        if cx.env.node.lacks_majority() {
            return Err(Obstacle::NoMajority);
        }
        let Some(content) = content else {
            self.facts.billing().capture.ok_or(Obstacle::NotCaptured)?;
            self.mark_captured(None);
            self.capture.ignores_orders = true;
            cx.anchor.capture(self.media.id(), None);
            return Ok(());
        };
        let running = self.running_capture();
        if running == Some(content) {
            return Ok(());
        }
        let registry = cx.env.captures.as_ref().ok_or(CaptureRefusal::NoDirectory)?;
        let sink = registry.begin(&candidate(self.view()), content, running.is_some())?;
        self.mark_captured(Some((content, sink)));
        Ok(())
    }

    /// The content of the capture, unless a limit or an erasure has ended it.
    pub(super) fn running_capture(&self) -> Option<CaptureContent> {
        if self.capture.sink.as_ref()?.is_closed() {
            return None;
        }
        self.facts.billing().capture
    }

    /// The capture that goes with a leg which this call hands over. The file of this call says so.
    pub(super) fn hand_over_capture(&self) -> Option<CaptureContent> {
        let content = self.running_capture()?;
        let sink = self.capture.sink.as_ref()?;
        sink.note("The call is transferred. The capture continues in the new call".to_owned());
        Some(content)
    }

    /// Continues the capture of a call that has handed a leg over. Of several captures, one with audio wins.
    pub(super) fn inherit_capture(&mut self, content: Option<CaptureContent>) {
        let own = self.facts.billing().capture;
        if content.is_none() || own == content || own == Some(CaptureContent::Audio) {
            return;
        }
        self.facts.capture_changed(content);
        // `follow_capture` begins the part.
        self.capture.sink = None;
    }

    fn mark_captured(&mut self, capture: Option<(CaptureContent, Arc<dyn CaptureSink>)>) {
        let (content, sink) = capture.unzip();
        self.facts.capture_changed(content);
        self.capture.sink = sink;
        self.capture.is_unreplicated = true;
    }

    fn configure_capture(&self, cx: &mut Cx<'_>) {
        let Some((sink, content)) = self.capture.sink.clone().zip(self.facts.billing().capture)
        else {
            return;
        };
        if !self.media.is_open() {
            return;
        }
        let settings = CaptureSettings {
            content,
            is_paused: matches!(self.recordings.state(), RecordingState::Paused { .. }),
            streams: captured_streams(&self.a, self.view().callee(), self.media.streams().len()),
        };
        cx.anchor.capture(self.media.id(), Some(Capture { sink, settings: Arc::new(settings) }));
    }
}

fn candidate(call: CallView<'_>) -> CaptureCandidate<'_> {
    let billing = call.facts.billing();
    let invited = call.invitations().map(|invitation| invitation.leg);
    let legs: Vec<_> = [call.a].into_iter().chain(call.phase.b()).chain(invited).collect();
    let of_legs = legs.iter().filter_map(|leg| Some(leg.user.as_ref()?.aor()));
    let billed = [&billing.user, &billing.called_user].into_iter().filter_map(Option::as_deref);
    CaptureCandidate {
        call: call.key.id,
        started_ms: call.facts.started_ms(),
        from: call.a.parties().0,
        dialled: call.facts.dialled(),
        number: &billing.number,
        users: billed.chain(of_legs).collect(),
        trunks: legs.iter().map(|leg| &**leg.trunk.name()).collect(),
    }
}
