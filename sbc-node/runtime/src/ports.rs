//! The one path from the shards to the components: events, queries, and the messages for the peers inside
//! the process. Commands go back by a [`Driver`](crate::driver::Driver).

use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use sbc_contract::call_id::CallId;
use sbc_contract::media::{MediaId, MsrpStream, MsrpTerms};
use sbc_contract::net::{Flow, INTERNAL, InterfaceId, Transport};
use sbc_contract::{Event, Input, InternalCall};
use sbc_edge::shard::command::Command;
use sbc_edge::shard::shards::Shards;
use sbc_policy::services::PendingQuery;

/// The calls that one component may watch.
const WATCHED_MAX: usize = 1_000_000;

/// A component as the shards see it. The methods run on the thread of a shard, so they must not wait. Each
/// does nothing unless the component needs it.
pub trait Port: Send + Sync {
    /// Takes a SIP message if the component plays the internal peer at the flow's remote address.
    fn receive(&self, _shard: usize, _: &Flow, _: &Bytes) -> bool {
        false
    }

    fn event(&self, _shard: usize, _: &Event) {}

    /// Takes a query that it will answer, and gives any other back.
    fn ask(&self, query: PendingQuery) -> Option<PendingQuery> {
        Some(query)
    }

    /// `None` unless it relays MSRP.
    fn msrp_terms(&self) -> Option<MsrpTerms> {
        None
    }

    /// Replaces the MSRP streams of a call.
    fn relay_msrp(&self, _: MediaId, _: &[MsrpStream]) {}
}

/// The ports of a node, in the order of its subsystems.
pub struct Ports {
    pub(crate) all: Vec<Arc<dyn Port>>,
}

impl Ports {
    /// Offers a message for the peer at `flow.remote` to the last port first; `false` if none takes it.
    pub fn send(&self, shard: usize, flow: &Flow, data: Bytes) -> bool {
        self.all.iter().rev().any(|port| port.receive(shard, flow, &data))
    }

    pub fn event(&self, shard: usize, event: &Event) {
        self.all.iter().for_each(|port| port.event(shard, event));
    }

    /// Asks the last port first, and gives the query back if none takes it.
    pub fn ask(&self, query: PendingQuery) -> Option<PendingQuery> {
        self.all.iter().rev().try_fold(query, |query, port| port.ask(query))
    }

    pub fn msrp_terms(&self) -> Option<MsrpTerms> {
        self.all.iter().find_map(|port| port.msrp_terms())
    }

    pub fn relay_msrp(&self, id: MediaId, streams: &[MsrpStream]) {
        self.all.iter().for_each(|port| port.relay_msrp(id, streams));
    }
}

/// The way back for an internal peer's response.
#[derive(Clone, Copy, Debug)]
pub struct Origin {
    pub shard: usize,
    pub flow: Flow,
}

/// The flow on which the internal peer with this address speaks to the core.
pub fn flow_of(interface: InterfaceId, peer: SocketAddr) -> Flow {
    Flow { interface, transport: Transport::Udp, local: INTERNAL, remote: peer, conn: None }
}

/// Gives a shard the message of an internal peer. With a full queue it is lost, like a datagram.
pub fn send_to_core(shards: &Shards, shard: usize, flow: Flow, data: Bytes) {
    if let Some(shard) = shards.handles.get(shard) {
        let _ = shard.command(Command::Input(Input::Here { flow, data }));
    }
}

/// Names a call or a request that an internal peer is about to begin, and the shard that will take it.
pub async fn name_call(shards: &Shards) -> Option<(usize, InternalCall)> {
    let call = shards.ask_any(|core, _, _| core.name_internal_call()).await??;
    Some((usize::try_from(call.shard).ok()?, call))
}

/// The reports of calls on their way to a component's task.
///
/// A call has one slot, in which a later report replaces an earlier one. It keeps that slot until the task
/// has taken its last report. At the bound further calls get no slot, so a call that has one never loses
/// its end.
pub struct WatchedCalls<R> {
    slots: Mutex<ReportSlots<R>>,
    calls_max: usize,
}

struct ReportSlots<R> {
    shard_of: HashMap<CallId, usize>,
    /// Each report, and whether it is the last.
    waiting: BTreeMap<CallId, (R, bool)>,
}

impl<R> ReportSlots<R> {
    fn admit(&mut self, shard: usize, call: CallId, calls_max: usize) -> bool {
        let has_slot = self.shard_of.len() < calls_max || self.shard_of.contains_key(&call);
        if has_slot {
            self.shard_of.insert(call, shard);
        }
        has_slot
    }
}

impl<R> Default for WatchedCalls<R> {
    fn default() -> WatchedCalls<R> {
        let slots = ReportSlots { shard_of: HashMap::new(), waiting: BTreeMap::new() };
        WatchedCalls { slots: Mutex::new(slots), calls_max: WATCHED_MAX }
    }
}

impl<R> WatchedCalls<R> {
    /// Gives a call its slot before its first report; `false` at the bound.
    pub fn admit(&self, shard: usize, call: CallId) -> bool {
        self.slots.lock().admit(shard, call, self.calls_max)
    }

    pub fn report(&self, shard: usize, call: CallId, report: R, is_last: bool) {
        let mut slots = self.slots.lock();
        if slots.admit(shard, call, self.calls_max) {
            slots.waiting.insert(call, (report, is_last));
        }
    }

    /// The latest report of each call that has changed.
    pub fn take(&self) -> Vec<(CallId, R)> {
        let ReportSlots { shard_of, waiting } = &mut *self.slots.lock();
        let take = |(call, (report, is_last))| {
            if is_last {
                shard_of.remove(&call);
            }
            (call, report)
        };
        std::mem::take(waiting).into_iter().map(take).collect()
    }

    /// The shard of a call, until its last report is taken.
    pub fn shard_of(&self, call: CallId) -> Option<usize> {
        self.slots.lock().shard_of.get(&call).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_queue_refuses_further_calls_and_keeps_the_end_of_each_that_it_has() {
        let calls = WatchedCalls { calls_max: 2, ..WatchedCalls::default() };
        calls.report(0, CallId(1), "rings", false);
        assert_eq!(calls.take(), [(CallId(1), "rings")]);
        calls.report(0, CallId(2), "rings", false);
        assert!(!calls.admit(0, CallId(3)));
        calls.report(0, CallId(3), "rings", false);
        calls.report(0, CallId(1), "is up", false);
        calls.report(0, CallId(1), "has ended", true);
        assert_eq!(calls.take(), [(CallId(1), "has ended"), (CallId(2), "rings")]);
        calls.report(0, CallId(3), "is up", false);
        assert_eq!(calls.take(), [(CallId(3), "is up")]);
    }
}
