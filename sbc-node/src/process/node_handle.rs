//! Connects a shard to the rest of the node: CDRs go to the writer, traced messages to the
//! watchers, name lookups to the resolver and replicated records to the store.
//!
//! The kernel's last counters come a moment after the end of a call. Its CDR waits for them, but
//! only for a limited time (`PendingCdrs`).

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bytes::Bytes;
use hashbrown::HashMap;
use sbc_core::call_id::CallId;
use sbc_core::consult::Question;
use sbc_core::contract::{
    Cdr, DialogName, Event, Input, MediaReport, Record, RefusedRequest, Replaced, ResolveId,
    StoreId, Wanted,
};
use sbc_core::media::StreamStats;
use sbc_core::net::Flow;
use sbc_core::registrar::AskUser;
use sbc_core::routing::{RegistrationState, UserLimitKey};
use sbc_core::sip::reason_phrase;
use tokio::sync::mpsc;

use crate::anchor::{MediaEvent, MediaEvents};
use crate::node::ChangedByUser;
use sbc_edge::resolve::Request;
use sbc_edge::shard::commit::Store;
use sbc_edge::shard::run::{Forwarding, NodeHandle};
use sbc_edge::telemetry::cdr::CdrSink;
use sbc_edge::telemetry::events::EventHub;
use sbc_edge::telemetry::metrics::CallMetrics;
use sbc_edge::telemetry::refusals::Refusals;
use sbc_edge::telemetry::tap::Tap;
use sbc_edge::telemetry::trace::{TraceHub, Watched};
use sbc_files::time::unix_ms;
use sbc_policy::services::PendingQuestion;
use sbc_policy::users::lookup;

/// How long a CDR waits for the kernel's last counters.
const FINAL_WAIT: Duration = Duration::from_secs(1);
/// Maximum number of CDRs of one shard that wait for them; further ones are written without.
const PENDING_MAX: usize = 8_192;

/// The connections of one shard to the rest of the node.
pub(super) struct ShardNodeHandle {
    pub(super) shard: usize,
    pub(super) cdrs: CdrSink,
    pub(super) traces: TraceHub,
    pub(super) calls: Arc<CallMetrics>,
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
}

impl NodeHandle for ShardNodeHandle {
    fn event(&mut self, event: Event) {
        match event {
            Event::Answered(cdr) => {
                self.events.answered(&cdr);
                self.cdrs.answered(&cdr);
            }
            Event::Cdr(cdr) => {
                let trace_id = self.tap.as_ref().and_then(|tap| tap.trace_id(cdr.call));
                self.calls.ended(&cdr, trace_id);
                if self.traces.watched() {
                    self.traces.publish(Watched::Ended(cdr.call));
                }
                self.events.ended(&cdr);
                if let Some(tap) = &self.tap {
                    tap.ended(&cdr);
                }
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
            Event::Registration(changed) => {
                if let Some(tap) = &self.tap {
                    tap.registration(&changed);
                }
                self.events.registration(&changed);
            }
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
        let pending = PendingQuestion { shard: self.shard, id, question };
        services.try_send(pending).err().map(|error| error.into_inner().question)
    }

    fn request_capacity(&mut self, id: ResolveId, place: UserLimitKey) -> bool {
        self.store.request_capacity(self.shard, id, place)
    }

    fn forward(&mut self, wanted: &Wanted, flow: &Flow, data: &Bytes) -> Forwarding {
        self.store.forward(wanted, flow, data)
    }

    fn find_dialog(&mut self, name: &DialogName) -> Option<Replaced> {
        self.store.find_dialog(name)
    }

    fn send_on_remote_flow(&mut self, flow: &Flow, data: &Bytes) -> bool {
        self.store.send_on_remote_flow(flow, data)
    }

    fn send_by_holder(&mut self, flow: &Flow, data: &Bytes) -> Option<bool> {
        self.store.send_by_holder(flow, data)
    }

    fn next_input(&mut self) -> Option<Input> {
        loop {
            match self.media.next_event()? {
                MediaEvent::Input(input) => {
                    if let Some(tap) = &self.tap
                        && let Input::MediaReport { session, report } = &input
                        && let MediaReport::Digit { side, .. } = report
                    {
                        tap.digit(CallId(session.0), *side);
                    }
                    return Some(input);
                }
                MediaEvent::Final(session, streams) => {
                    if let Some(cdr) = self.pending.complete(CallId(session.0), &streams) {
                        self.store.ended(cdr, &self.cdrs);
                    }
                }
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
        for cdr in self.pending.due(None) {
            self.cdrs.stats.incomplete.fetch_add(1, Ordering::Relaxed);
            self.store.ended(cdr, &self.cdrs);
        }
    }
}

/// CDRs that wait for the kernel's last counters.
#[derive(Debug, Default)]
pub(super) struct PendingCdrs {
    cdrs: HashMap<CallId, Box<Cdr>>,
    /// Deadlines in order. Those of records that are gone are skipped.
    times: VecDeque<(Instant, CallId)>,
}

impl PendingCdrs {
    /// Holds a CDR that lacks the kernel's last counters. Returns a complete one, and any if too
    /// many wait.
    fn take(&mut self, cdr: Box<Cdr>, now: Instant) -> Option<Box<Cdr>> {
        if !cdr.media.iter().any(|stream| stream.kernel) || self.times.len() >= PENDING_MAX {
            return Some(cdr);
        }
        self.times.push_back((now + FINAL_WAIT, cdr.call));
        self.cdrs.insert(cdr.call, cdr);
        None
    }

    /// Puts a call's last counters into its record and returns it.
    fn complete(&mut self, call: CallId, streams: &[StreamStats]) -> Option<Box<Cdr>> {
        let mut cdr = self.cdrs.remove(&call)?;
        while self.times.front().is_some_and(|(_, call)| !self.cdrs.contains_key(call)) {
            self.times.pop_front();
        }
        for (shown, last) in cdr.media.iter_mut().zip(streams) {
            for (shown, last) in [(&mut shown.a, &last.a), (&mut shown.b, &last.b)] {
                shown.packets = shown.packets.max(last.packets);
                shown.bytes = shown.bytes.max(last.bytes);
                shown.dropped = shown.dropped.max(last.dropped);
            }
        }
        Some(cdr)
    }

    fn deadline(&self) -> Option<Instant> {
        self.times.front().map(|(at, _)| *at)
    }

    /// Removes the records whose time is up; without `now`, all of them.
    #[expect(clippy::vec_box, reason = "each is given on as the box it is")]
    fn due(&mut self, now: Option<Instant>) -> Vec<Box<Cdr>> {
        let mut due = Vec::new();
        while let Some((_, call)) =
            self.times.pop_front_if(|(at, _)| now.is_none_or(|now| *at <= now))
        {
            due.extend(self.cdrs.remove(&call));
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use sbc_core::contract::{Billing, CdrLeg, EndedBy, Written};

    use super::*;

    fn cdr(call: u64, kernel: bool) -> Box<Cdr> {
        let mut media = StreamStats { kernel, ..StreamStats::default() };
        media.a.packets = 10;
        Box::new(Cdr {
            call: CallId(call),
            started_ms: 1_000,
            ringing_ms: None,
            answered_ms: Some(2_000),
            ended_ms: 5_000,
            dialled: String::new(),
            from: String::new(),
            to: String::new(),
            a: CdrLeg::default(),
            b: None,
            attempts: Vec::new(),
            status: 200,
            reason: "OK".to_owned(),
            ended_by: EndedBy::Caller,
            end_reason: None,
            codecs: Vec::new(),
            media: vec![media],
            replicated: false,
            written: Written::Never,
            billing: Billing::default(),
            refused: None,
        })
    }

    #[test]
    fn only_a_record_of_a_call_in_the_kernel_waits_for_counters() {
        let now = Instant::now();
        let mut pending = PendingCdrs::default();
        assert!(pending.take(cdr(1, false), now).is_some(), "nothing was in the kernel");
        assert!(pending.take(cdr(2, true), now).is_none());
        assert!(pending.take(cdr(3, true), now + FINAL_WAIT / 2).is_none());
        let mut last = StreamStats::default();
        (last.a.packets, last.a.bytes) = (250, 43_000);
        let completed = pending.complete(CallId(2), &[last]).unwrap();
        assert_eq!((completed.media[0].a.packets, completed.media[0].a.bytes), (250, 43_000));
        assert!(completed.media[0].kernel, "it still says that the kernel relayed it");
        assert_eq!(pending.complete(CallId(2), &[last]), None);
        // The last counters of the other call never come.
        assert_eq!(pending.deadline(), Some(now + FINAL_WAIT / 2 + FINAL_WAIT));
        assert!(pending.due(Some(now + FINAL_WAIT)).is_empty());
        let late = pending.due(Some(now + FINAL_WAIT * 2));
        assert_eq!(late.iter().map(|c| c.media[0].a.packets).collect::<Vec<_>>(), [10]);
        assert_eq!(pending.deadline(), None);
    }

    #[test]
    fn waiting_records_are_bounded_and_written_at_the_end() {
        let now = Instant::now();
        let mut pending = PendingCdrs::default();
        let taken = |n: usize| u64::try_from(n).unwrap();
        for n in 0..PENDING_MAX {
            assert!(pending.take(cdr(taken(n), true), now).is_none());
        }
        assert!(pending.take(cdr(taken(PENDING_MAX), true), now).is_some());
        assert_eq!(pending.due(None).len(), PENDING_MAX);
    }
}
