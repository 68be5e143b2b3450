//! Connects a shard to the rest of the node: CDRs go to the writer, traced messages to the
//! watchers, name lookups to the resolver and replicated records to the store.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bytes::Bytes;
use sbc_cdrs::pending::PendingCdrs;
use sbc_cdrs::writer::CdrSink;
use sbc_core::call_id::CallId;
use sbc_core::consult::Question;
use sbc_core::contract::{
    DialogName, Event, Input, MessageOwner, PickupMessage, Record, RecordingEvent, RefusedRequest,
    Replaced, ResolveId, ShardAddress, StoreId, WallClock,
};
use sbc_core::net::Flow;
use sbc_core::registrar::AskUser;
use sbc_core::routing::{CapacityRequest, RegistrationState};
use sbc_core::sip::reason_phrase;
use sbc_edge::resolve::Request;
use sbc_edge::shard::run::{Forwarding, NodeHandle};
use sbc_edge::telemetry::events::EventHub;
use sbc_edge::telemetry::metrics::CallMetrics;
use sbc_edge::telemetry::refusals::Refusals;
use sbc_edge::telemetry::tap::Tap;
use sbc_edge::telemetry::trace::{Note, TraceHub, Watched};
use sbc_files::time::unix_ms;
use sbc_health::observation::Observer;
use sbc_policy::services::PendingQuestion;
use sbc_policy::users::lookup;
use sbc_runtime::ChangedByUser;
use sbc_runtime::ports::Ports;
use sbc_store::commit::Store;
use tokio::sync::mpsc;

use crate::anchor::{MediaEvent, MediaEvents};

/// The time for which a shard that ends waits for the last files of its calls.
const LAST_FILES_WAIT: Duration = Duration::from_secs(3);

/// The connections of one shard to the rest of the node.
pub(super) struct ShardNodeHandle {
    pub(super) shard: usize,
    pub(super) cdrs: CdrSink,
    pub(super) traces: TraceHub,
    pub(super) calls: Arc<CallMetrics>,
    pub(super) observer: Observer,
    pub(super) resolver: mpsc::Sender<Request>,
    /// `None` without an external system for users.
    pub(super) users: Option<mpsc::Sender<lookup::Question>>,
    pub(super) services: Option<mpsc::Sender<PendingQuestion>>,
    /// Settings that users have changed.
    pub(super) settings: mpsc::Sender<ChangedByUser>,
    pub(super) store: Arc<dyn Store>,
    pub(super) media: MediaEvents,
    pub(super) pending: PendingCdrs,
    pub(super) events: EventHub,
    pub(super) refusals: Refusals,
    /// `None` without HEP and traces.
    pub(super) tap: Option<Tap>,
    pub(super) ports: Arc<Ports>,
}

impl ShardNodeHandle {
    /// Adds a note to all ladders of a call.
    fn note(&self, call: CallId, note: Note) {
        if let Some(tap) = &self.tap {
            tap.note(call, note);
        }
        if self.traces.watched() {
            self.traces.publish(Watched::Note(call, note));
        }
    }

    /// Completes a waiting CDR by an event of the relay, or returns the input for the core.
    fn media_event(&mut self, event: MediaEvent) -> Option<Input> {
        let complete = match event {
            MediaEvent::Input(input) => return Some(input),
            MediaEvent::Dtmf(session, side) => {
                self.note(CallId(session.0), Note::Digit(side));
                return None;
            }
            MediaEvent::Final(session, streams) => {
                self.pending.complete(CallId(session.0), &streams)
            }
            MediaEvent::Recorded(session, file) => {
                let call = CallId(session.0);
                self.events.recorded(call, &file);
                if !self.pending.has(call) {
                    return Some(Input::Recorded { session, file });
                }
                self.pending.recorded(call, &file)
            }
        };
        self.store.ended(complete?, &self.cdrs);
        None
    }
}

impl NodeHandle for ShardNodeHandle {
    fn event(&mut self, event: Event) {
        self.ports.event(self.shard, &event);
        match event {
            Event::Answered(cdr) => {
                self.events.answered(&cdr);
                self.cdrs.answered(&cdr);
            }
            Event::Unprotected(cdr) => self.store.answered_unprotected(&cdr, &self.cdrs),
            Event::Connected { from, to, others } => {
                self.observer.connected(from.as_ref(), &to, &others);
            }
            Event::Cdr(cdr) => {
                let trace_id = self.tap.as_ref().and_then(|tap| tap.trace_id(cdr.call));
                self.calls.ended(&cdr, trace_id);
                self.observer.ended(&cdr);
                if self.traces.watched() {
                    self.traces.publish(Watched::Ended(cdr.call));
                }
                self.events.ended(&cdr);
                if let Some(tap) = &self.tap {
                    tap.ended(&cdr);
                }
                self.store.ending(&cdr);
                if let Some(cdr) = self.pending.take(cdr, Instant::now()) {
                    self.store.ended(cdr, &self.cdrs);
                }
            }
            Event::Trace(trace) => {
                let trace = Arc::from(trace);
                if let Some(tap) = &self.tap {
                    tap.message(&trace);
                }
                if self.traces.watched() {
                    self.traces.publish(Watched::Message(trace));
                }
            }
            Event::TakenOver(call) => self.note(call, Note::TakenOver),
            Event::Registration(changed) => {
                if let Some(tap) = &self.tap {
                    tap.registration(&changed);
                }
                self.events.registration(&changed);
            }
            Event::Watched(_) | Event::Agent { .. } => {}
            Event::UserSettings { aor, settings } => {
                tracing::info!(user = %aor, "a user has changed its settings by a code");
                if let Err(error) = self.settings.try_send((aor, settings)) {
                    tracing::warn!(%error, "settings of a user are lost at the next restart");
                }
            }
            Event::Audio(event) => self.events.audio(&event),
            Event::Quality { trunk, mos, limit } => {
                if let Some(turn) = self.calls.scores.add(unix_ms(), trunk.clone(), mos, limit) {
                    self.events.trunk_quality(&trunk, turn);
                }
            }
            Event::Recording(event) => {
                if let RecordingEvent::Failed { call, failure, .. } = &*event {
                    tracing::warn!(%call, "a recording has failed: {failure}");
                }
                self.events.recording(&event);
            }
            Event::Drained => tracing::info!(shard = self.shard, "drained"),
            Event::Refused(refused) => {
                let RefusedRequest { method, from, source, status, why, left_out, .. } = &*refused;
                let others = match left_out {
                    0 => String::new(),
                    left_out => format!("; {left_out} more refusals were not logged"),
                };
                tracing::warn!(%method, %from, %source, status, "refused: {why}{others}");
                if let Some(tap) = &self.tap {
                    tap.refused(&refused);
                }
                self.refusals.add(&refused);
                self.events.refused(&refused);
            }
            Event::TrunkRegistration { trunk, aor, state, failure, problem } => {
                match state {
                    RegistrationState::Failed => {
                        let status = failure.unwrap_or_default();
                        let why = if problem.is_empty() { reason_phrase(status) } else { &problem };
                        tracing::warn!(%trunk, %aor, status, "not registered with the trunk: {why}");
                    }
                    _ => tracing::info!(%trunk, %aor, state = state.as_str(), "registration"),
                }
                self.events.publish("trunk.registration", || {
                    let mut details =
                        vec![("aor", aor.to_string()), ("state", state.as_str().to_owned())];
                    details.extend(failure.map(|status| ("failure", status.to_string())));
                    details.extend(
                        Some(("problem", problem.to_string())).filter(|(_, p)| !p.is_empty()),
                    );
                    (trunk.to_string(), details)
                });
            }
            Event::Peer { trunk, host, up: true, .. } => {
                tracing::info!(%trunk, %host, "peer is up");
                let peer = || (trunk.to_string(), vec![("host", host.to_string())]);
                self.events.publish("peer.up", peer);
            }
            Event::Peer { trunk, host, up: false, problem } => {
                let why = problem.map_or_else(String::new, |problem| problem.to_string());
                tracing::warn!(%trunk, %host, "peer is down: {why}");
                self.events.publish("peer.down", || {
                    (trunk.to_string(), vec![("host", host.to_string()), ("problem", why)])
                });
            }
        }
    }

    fn store(&mut self, id: StoreId, wait: Option<Duration>, record: Record) -> bool {
        self.events.stored(&record, wait.is_some());
        self.store.write(self.shard, id, wait, record)
    }

    fn resolve(&mut self, request: Request) -> bool {
        self.resolver.try_send(request).is_ok()
    }

    fn find_user(&mut self, id: ResolveId, ask: Box<AskUser>) -> bool {
        let question = lookup::Question { shard: self.shard, id, ask };
        self.users.as_ref().is_some_and(|users| users.try_send(question).is_ok())
    }

    fn ask(&mut self, id: ResolveId, question: Box<Question>) -> Option<Box<Question>> {
        let Some(services) = &self.services else { return Some(question) };
        let pending = self.ports.ask(PendingQuestion { shard: self.shard, id, question })?;
        services.try_send(pending).err().map(|error| error.into_inner().question)
    }

    fn request_capacity(&mut self, id: ResolveId, request: CapacityRequest) -> bool {
        self.store.request_capacity(self.shard, id, request)
    }

    fn forward(&mut self, wanted: &MessageOwner, flow: &Flow, data: &Bytes) -> Forwarding {
        self.store.forward(wanted, flow, data)
    }

    fn find_dialog(&mut self, name: &DialogName) -> Option<Replaced> {
        self.store.find_dialog(name)
    }

    fn send_pickup(&mut self, to: Option<ShardAddress>, message: &PickupMessage) {
        self.store.send_pickup(to, message);
    }

    fn send_on_remote_flow(&mut self, flow: &Flow, data: &Bytes) -> bool {
        self.store.send_on_remote_flow(flow, data)
    }

    fn send_by_holder(&mut self, flow: &Flow, data: &Bytes) -> Option<bool> {
        self.store.send_by_holder(flow, data)
    }

    fn send_internal(&mut self, flow: &Flow, data: Bytes) -> bool {
        self.ports.send(self.shard, flow, data)
    }

    fn is_held_elsewhere(&self, address: IpAddr) -> bool {
        self.store.is_held_elsewhere(address)
    }

    fn has_lease(&self) -> bool {
        self.store.has_lease()
    }

    fn clock(&self, now: Instant) -> Option<WallClock> {
        Some(self.store.clock(now))
    }

    fn next_input(&mut self) -> Option<Input> {
        loop {
            let event = self.media.next_event()?;
            if let Some(input) = self.media_event(event) {
                return Some(input);
            }
        }
    }

    fn deadline(&self) -> Option<Instant> {
        self.pending.deadline()
    }

    fn tick(&mut self, now: Instant) {
        for cdr in self.pending.due(Some(now)) {
            self.cdrs.stats.incomplete.fetch_add(1, Ordering::Relaxed);
            self.store.ended(cdr, &self.cdrs);
        }
    }
}

impl Drop for ShardNodeHandle {
    /// Writes the waiting CDRs, also when the shard panics.
    fn drop(&mut self) {
        let until = Instant::now() + LAST_FILES_WAIT;
        while self.pending.awaits_files()
            && let Some(left) = until.checked_duration_since(Instant::now())
            && let Some(event) = self.media.wait(left)
        {
            // The core takes no more inputs.
            drop(self.media_event(event));
        }
        for cdr in self.pending.due(None) {
            self.cdrs.stats.incomplete.fetch_add(1, Ordering::Relaxed);
            self.store.ended(cdr, &self.cdrs);
        }
    }
}
