//! Connects a shard to the rest of the node: events go to the ports, CDRs to the writer, name lookups to
//! the resolver and replicated records to the store.

pub(super) mod telemetry;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bytes::Bytes;
use sbc_cdrs::pending::PendingCdrs;
use sbc_cdrs::writer::CdrSink;
use sbc_contract::call_id::CallId;
use sbc_contract::consult::ServiceQuery;
use sbc_contract::net::Flow;
use sbc_contract::registrar::AskUser;
use sbc_contract::routing::CapacityRequest;
use sbc_contract::{
    DialogName, Event, Input, MessageOwner, PickupMessage, Record, Replaced, ResolveId,
    ShardAddress, StoreId, WallClock,
};
use sbc_edge::resolve::Request;
use sbc_edge::shard::run::{Forwarding, NodeHandle};
use sbc_edge::telemetry::events::EventHub;
use sbc_edge::telemetry::trace::Note;
use sbc_policy::services::PendingQuery;
use sbc_policy::users::lookup;
use sbc_runtime::Assembly;
use sbc_runtime::ports::Ports;
use sbc_store::commit::{Standalone, Store};
use tokio::sync::mpsc;

use self::telemetry::Ladders;
use crate::anchor::{MediaEvent, MediaEvents};

/// The time for which a shard that ends waits for the last files of its calls.
const LAST_FILES_WAIT: Duration = Duration::from_secs(3);

/// The connections of one shard to the rest of the node.
pub struct ShardNodeHandle {
    shard: usize,
    ports: Arc<Ports>,
    store: Arc<dyn Store>,
    cdrs: CdrSink,
    pending: PendingCdrs,
    media: MediaEvents,
    events: EventHub,
    ladders: Ladders,
    resolver: Option<mpsc::Sender<Request>>,
    /// `None` without an external system for users.
    users: Option<mpsc::Sender<lookup::UserQuery>>,
}

impl ShardNodeHandle {
    /// # Errors
    /// The node lacks its ports or its file of CDRs.
    pub fn new(node: &Assembly, shard: usize, media: MediaEvents) -> anyhow::Result<Self> {
        Ok(ShardNodeHandle {
            shard,
            ports: node.get()?,
            store: node.find::<Arc<dyn Store>>().unwrap_or_else(|| Arc::new(Standalone)),
            cdrs: node.get()?,
            pending: PendingCdrs::default(),
            media,
            events: node.events.clone(),
            ladders: node.find().unwrap_or_default(),
            resolver: node.find(),
            users: node.find(),
        })
    }

    /// Completes a waiting CDR by an event of the relay, or returns the input for the core.
    fn media_event(&mut self, event: MediaEvent) -> Option<Input> {
        let complete = match event {
            MediaEvent::Input(input) => return Some(input),
            MediaEvent::Dtmf(session, side) => {
                self.ladders.note(CallId(session.0), Note::Digit(side));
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
            Event::Answered(cdr) => self.cdrs.answered(&cdr),
            Event::Unprotected(cdr) => self.store.answered_unprotected(&cdr, &self.cdrs),
            Event::Cdr(cdr) => {
                self.store.ending(&cdr);
                if let Some(cdr) = self.pending.take(cdr, Instant::now()) {
                    self.store.ended(cdr, &self.cdrs);
                }
            }
            Event::Trace(trace) => self.ladders.message(Arc::from(trace)),
            Event::ProxiedMessage(trace) => self.ladders.proxied(Arc::from(trace)),
            Event::Drained => tracing::info!(shard = self.shard, "drained"),
            _ => {}
        }
    }

    fn store(&mut self, id: StoreId, wait: Option<Duration>, record: Record) -> bool {
        self.events.stored(&record, wait.is_some());
        self.store.write(self.shard, id, wait, record)
    }

    fn resolve(&mut self, request: Request) -> bool {
        self.resolver.as_ref().is_some_and(|resolver| resolver.try_send(request).is_ok())
    }

    fn find_user(&mut self, id: ResolveId, ask: Box<AskUser>) -> bool {
        let query = lookup::UserQuery { shard: self.shard, id, ask };
        self.users.as_ref().is_some_and(|users| users.try_send(query).is_ok())
    }

    fn ask(&mut self, id: ResolveId, query: Box<ServiceQuery>) -> Option<Box<ServiceQuery>> {
        let left = self.ports.ask(PendingQuery { shard: self.shard, id, query })?;
        Some(left.query)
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

    fn lease_term(&self) -> Option<u64> {
        self.store.lease_term()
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
