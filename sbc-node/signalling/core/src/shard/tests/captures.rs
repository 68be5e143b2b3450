//! The capture of a call's media: by an operator, by a standing order, and after a takeover or a transfer.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};

use media_types::CapturedPacket;

use super::basic::*;
use super::recording::{call_id, record, to_files};
use super::session::hang_up;
use super::transfers::target_answers;
use super::world::*;
use crate::call_id::CallId;
use crate::contract::{
    AdoptMode, CaptureCandidate, CaptureContent, CaptureRefusal, CaptureRegistry, CaptureSettings,
    CaptureSink, Control, Input, Obstacle, RecordingAction,
};
use crate::routing::{RecordMode, Transfers};

#[derive(Debug)]
struct Sink {
    call: CallId,
    content: CaptureContent,
    is_closed: AtomicBool,
}

impl CaptureSink for Sink {
    fn packet(&self, _: CapturedPacket) {}

    fn note(&self, _: String) {}

    fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Relaxed)
    }
}

/// A node that begins one capture, and continues any number.
#[derive(Default)]
pub(super) struct Registry {
    /// A standing order selects the calls of this trunk.
    trunk: Option<&'static str>,
    sinks: Mutex<Vec<Weak<Sink>>>,
    comparisons: AtomicU64,
}

impl Registry {
    pub(super) fn of(w: &mut World, trunk: Option<&'static str>) -> Arc<Registry> {
        let registry = Arc::new(Registry { trunk, ..Registry::default() });
        w.core.set_captures(registry.clone());
        registry
    }

    fn held(&self) -> Vec<Arc<Sink>> {
        self.sinks.lock().unwrap().iter().filter_map(Weak::upgrade).collect()
    }

    /// The captures that calls hold now.
    pub(super) fn captures(&self) -> Vec<(CallId, CaptureContent)> {
        self.held().iter().map(|sink| (sink.call, sink.content)).collect()
    }

    fn is_capturing(&self) -> bool {
        !self.held().is_empty()
    }
}

impl CaptureRegistry for Registry {
    fn orders_since_ms(&self) -> u64 {
        if self.trunk.is_some() { 0 } else { u64::MAX }
    }

    fn begin_if_ordered(
        &self,
        call: &CaptureCandidate<'_>,
    ) -> Option<(CaptureContent, Arc<dyn CaptureSink>)> {
        self.comparisons.fetch_add(1, Ordering::Relaxed);
        let content = CaptureContent::Headers;
        let is_selected = call.trunks.contains(&self.trunk?);
        is_selected.then(|| (content, self.begin(call, content, false).unwrap()))
    }

    fn begin(
        &self,
        call: &CaptureCandidate<'_>,
        content: CaptureContent,
        continues: bool,
    ) -> Result<Arc<dyn CaptureSink>, CaptureRefusal> {
        let mut sinks = self.sinks.lock().unwrap();
        if !sinks.is_empty() && !continues {
            return Err(CaptureRefusal::TooMany(1));
        }
        let sink = Arc::new(Sink { call: call.call, content, is_closed: AtomicBool::default() });
        sinks.push(Arc::downgrade(&sink));
        Ok(sink)
    }
}

fn node(settings: Settings, trunk: Option<&'static str>) -> (World, Arc<Registry>) {
    let mut w = settings.begin();
    let registry = Registry::of(&mut w, trunk);
    (w, registry)
}

pub(super) fn capture(w: &mut World, content: Option<CaptureContent>) -> Result<(), Obstacle> {
    w.control(call_id(w), &Control::Capture(content))
}

fn settings(w: &World) -> Option<CaptureSettings> {
    w.anchor.captures.values().next()?.clone()
}

#[test]
fn without_an_order_no_call_is_compared_and_the_relay_gets_no_command() {
    let (mut w, registry) = node(Settings::new(), None);
    let call = set_up(&mut w, "", "");
    hang_up(&mut w, &call);
    assert_eq!((registry.comparisons.load(Ordering::Relaxed), w.anchor.captures.len()), (0, 0));
}

#[test]
fn a_capture_changes_nothing_for_the_peers_and_continues_on_the_next_node() {
    let (mut w, _) = node(Settings::new(), None);
    let call = set_up(&mut w, "", "");
    capture(&mut w, Some(CaptureContent::Audio)).unwrap();
    w.nothing(Who::A);
    w.nothing(Who::B);
    assert!(!settings(&w).unwrap().streams[0].formats[0].is_empty());

    let (mut next, registry) = node(Settings { seed: 2, ..Settings::new() }, None);
    let record = Box::new(w.records.last().unwrap().clone());
    next.input(Input::Adopt { record, mode: AdoptMode::Address });
    assert!(registry.is_capturing());
    assert_eq!(settings(&next), settings(&w));
    next.b_sends(&call.invite, "bobtag", "BYE", 1, "");
    assert!(!registry.is_capturing(), "the capture ends before the BYE is answered");
}

#[test]
fn an_order_for_the_called_trunk_captures_from_the_invite_until_an_operator_stops_it() {
    let (mut w, registry) = node(Settings::new(), Some("one"));
    let invite = w.a_calls(&sdp(SDP_A));
    assert_eq!(settings(&w).unwrap().content, CaptureContent::Headers);
    w.answer(Who::B, &invite, 200, "bobtag", &sdp(SDP_B));
    w.a_confirms();
    assert_eq!(w.records[0].billing.capture, Some(CaptureContent::Headers));

    capture(&mut w, None).unwrap();
    assert_eq!((settings(&w), registry.is_capturing()), (None, false));
    assert_eq!(w.records.last().unwrap().billing.capture, None);
    assert_eq!(capture(&mut w, None), Err(Obstacle::NotCaptured));
    let refused = capture(&mut w, Some(CaptureContent::Headers));
    assert_eq!(refused, Err(Obstacle::Uncapturable(CaptureRefusal::TooMany(1))));
}

#[test]
fn the_pause_of_a_recording_pauses_the_audio_of_a_capture() {
    let (mut w, _) = node(to_files(Some(RecordMode::Always)), None);
    set_up(&mut w, "", "");
    capture(&mut w, Some(CaptureContent::Audio)).unwrap();
    for (action, is_paused) in [(RecordingAction::Pause, true), (RecordingAction::Resume, false)] {
        record(&mut w, action).unwrap();
        assert_eq!(settings(&w).unwrap().is_paused, is_paused);
    }
}

fn with_transfers(mut settings: Settings) -> Settings {
    settings.pbx.transfers = Transfers::CarryOut;
    settings
}

#[test]
fn a_capture_follows_a_transfer_without_using_another_call_of_its_order() {
    let (mut w, registry) = node(with_transfers(Settings::new()), Some("one"));
    let call = set_up(&mut w, "", "");
    let first = call_id(&w);
    let comparisons = registry.comparisons.load(Ordering::Relaxed);
    target_answers(&mut w, &call, 102, SDP_B);
    let next = w.records.iter().find(|record| record.billing.transfer_of == Some(first)).unwrap();
    assert_eq!(next.billing.capture, Some(CaptureContent::Headers));
    assert_eq!(registry.captures(), [(next.id, CaptureContent::Headers)]);
    assert_eq!(registry.comparisons.load(Ordering::Relaxed), comparisons);
}

#[test]
fn a_capture_that_a_limit_or_an_erasure_has_ended_does_not_follow_a_transfer() {
    let (mut w, registry) = node(with_transfers(Settings::new()), None);
    let call = set_up(&mut w, "", "");
    capture(&mut w, Some(CaptureContent::Audio)).unwrap();
    registry.held()[0].is_closed.store(true, Ordering::Relaxed);
    target_answers(&mut w, &call, 102, SDP_B);
    assert!(!registry.is_capturing());
}

#[test]
fn audio_stays_paused_through_a_transfer() {
    let (mut w, registry) = node(with_transfers(to_files(Some(RecordMode::Always))), None);
    let call = set_up(&mut w, "", "");
    capture(&mut w, Some(CaptureContent::Audio)).unwrap();
    record(&mut w, RecordingAction::Pause).unwrap();
    target_answers(&mut w, &call, 102, SDP_B);
    let paused = Vec::from_iter(w.anchor.captures.values().flatten().map(|it| it.is_paused));
    assert_eq!((paused, registry.captures().len()), (vec![true; 2], 1));
}
