//! Standby calls: calls of other nodes whose flows are already in this node's kernel.
//!
//! ```text
//!            put                    adopted                 taken over by its session
//!   (none) ──────▶ stands by ──────────────────▶ adopted ───────────────────────────────▶ (none)
//!                    │ ▲ retry                     │ not taken over within ADOPTION
//!                    ▼ │ refused, evicted          ▼
//!                   waits                        removed
//! ```
//!
//! The streams come from the replicated record of the call. The same rules as for our own calls
//! decide which flows are installed (`engine/standby.rs`). The kernel entries match only frames
//! addressed to this machine, so no packet is relayed twice.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::{Duration, Instant};

use hashbrown::HashMap;
use smallvec::SmallVec;

use crate::address::Addresses;
use crate::config::OffloadConfig;
use crate::engine::{KernelStats, StandbyStream, standby_flows};
use crate::ids::SessionId;
use crate::offload::{Flow, FlowChange, FlowId, FlowOutcome};

/// Maximum number of requests waiting for the driver.
const REQUESTS_MAX: usize = 8_192;
/// Time before a refused flow is tried again.
const RETRY_AFTER: Duration = Duration::from_secs(5);
/// The session of an adopted call must take over its flows within this time.
const ADOPTION: Duration = Duration::from_secs(10);

/// The driver's queue is full: try again later.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the kernel driver is behind with standby calls")]
pub struct Behind;

pub(crate) enum Request {
    Put { call: SessionId, flows: Vec<Flow> },
    Adopted(SessionId),
    Remove(SessionId),
}

/// The interface of the cluster to standby calls. Each call has the session id that it will have
/// here after a takeover.
pub struct Standby {
    requests: SyncSender<Request>,
    addresses: Arc<Addresses>,
    config: OffloadConfig,
    insight: KernelStats,
}

impl Standby {
    pub(crate) fn new(
        addresses: Arc<Addresses>,
        config: OffloadConfig,
        insight: KernelStats,
    ) -> (Standby, StandbyTable) {
        let (requests, inbox) = sync_channel(REQUESTS_MAX);
        (Standby { requests, addresses, config, insight }, StandbyTable::new(inbox))
    }

    /// Whether the kernel can change RTP numbers. If not, a stream with a
    /// [`crate::StandbySide::source`] needs a dormant session.
    pub fn can_renumber(&self) -> bool {
        self.insight == KernelStats::Packets
    }

    /// Sets the streams (by `m=` line) of a call that another node has. Installs the flows that the
    /// kernel can relay, and removes former flows of the call that no longer apply.
    pub fn put(&self, call: SessionId, streams: &[Option<StandbyStream>]) -> Result<(), Behind> {
        let flows = standby_flows(call, streams, &self.addresses, &self.config, self.insight);
        self.send(Request::Put { call, flows })
    }

    /// This node has taken the call over. Its flows stay until its session takes them over, for at
    /// most ten seconds.
    pub fn adopted(&self, call: SessionId) -> Result<(), Behind> {
        self.send(Request::Adopted(call))
    }

    /// The call has ended.
    pub fn remove(&self, call: SessionId) -> Result<(), Behind> {
        self.send(Request::Remove(call))
    }

    fn send(&self, request: Request) -> Result<(), Behind> {
        self.requests.try_send(request).map_err(|_| Behind)
    }
}

/// The driver's table of standby calls.
pub(crate) struct StandbyTable {
    inbox: Receiver<Request>,
    calls: HashMap<SessionId, SmallVec<Entry, 2>>,
    retries: VecDeque<(Instant, FlowId)>,
    adopted: VecDeque<(Instant, SessionId)>,
}

#[derive(Clone, Copy)]
struct Entry {
    flow: Flow,
    stage: Stage,
    is_adopted: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// Requested or installed.
    Installed,
    /// Refused or evicted; will be tried again.
    Waiting,
    /// Taken over by the call's session, or left to it.
    TakenOver,
}

impl StandbyTable {
    fn new(inbox: Receiver<Request>) -> StandbyTable {
        let (retries, adopted) = (VecDeque::new(), VecDeque::new());
        StandbyTable { inbox, calls: HashMap::new(), retries, adopted }
    }

    /// Appends the kernel changes that are due, about `max` of them.
    pub(crate) fn poll(&mut self, now: Instant, max: usize, changes: &mut Vec<FlowChange>) {
        while let Some((_, id)) = self.retries.pop_front_if(|(at, _)| *at <= now) {
            let Some(entry) = self.entry_mut(id).filter(|e| e.stage == Stage::Waiting) else {
                continue;
            };
            // The session installs its own flow, and the call may have ended since.
            if entry.is_adopted {
                entry.stage = Stage::TakenOver;
            } else {
                entry.stage = Stage::Installed;
                changes.push(FlowChange::Install(entry.flow));
            }
        }
        while let Some((_, call)) = self.adopted.pop_front_if(|(at, _)| *at <= now) {
            self.remove(call, changes);
        }
        while changes.len() < max {
            let Ok(request) = self.inbox.try_recv() else { return };
            match request {
                Request::Put { call, flows } => self.put(call, &flows, changes),
                Request::Remove(call) => self.remove(call, changes),
                Request::Adopted(call) => {
                    if let Some(entries) = self.calls.get_mut(&call) {
                        entries.iter_mut().for_each(|entry| entry.is_adopted = true);
                        self.adopted.push_back((now + ADOPTION, call));
                    }
                }
            }
        }
    }

    fn put(&mut self, call: SessionId, flows: &[Flow], changes: &mut Vec<FlowChange>) {
        // Another node has the call (again), so forget a recorded adoption.
        self.adopted.retain(|(_, adopted)| *adopted != call);
        let old = self.calls.remove(&call).unwrap_or_default();
        let kept = |flow: &Flow| {
            old.iter().find(|e| e.flow == *flow && e.stage != Stage::TakenOver).map(|e| e.stage)
        };
        let gone = old.iter().filter(|e| e.stage == Stage::Installed && !flows.contains(&e.flow));
        changes.extend(gone.map(|e| FlowChange::Remove(e.flow.id)));
        let mut entries = SmallVec::new();
        for flow in flows {
            let stage = kept(flow).unwrap_or_else(|| {
                changes.push(FlowChange::Install(*flow));
                Stage::Installed
            });
            entries.push(Entry { flow: *flow, stage, is_adopted: false });
        }
        if !entries.is_empty() {
            self.calls.insert(call, entries);
        }
    }

    fn remove(&mut self, call: SessionId, changes: &mut Vec<FlowChange>) {
        let entries = self.calls.remove(&call).unwrap_or_default();
        let there = entries.iter().filter(|e| e.stage == Stage::Installed);
        changes.extend(there.map(|e| FlowChange::Remove(e.flow.id)));
    }

    /// Handles the outcome of a change to a standby flow.
    pub(crate) fn outcome(&mut self, now: Instant, outcome: &FlowOutcome) {
        let id = outcome.id();
        let Some(entry) = self.entry_mut(id) else { return };
        entry.stage = match outcome {
            FlowOutcome::Installed(_) => Stage::Installed,
            FlowOutcome::Removed(..) => Stage::TakenOver,
            FlowOutcome::Refused(..) | FlowOutcome::Evicted(..) => Stage::Waiting,
        };
        if entry.stage == Stage::Waiting {
            self.retries.push_back((now + RETRY_AFTER, id));
        }
    }

    fn entry_mut(&mut self, id: FlowId) -> Option<&mut Entry> {
        self.calls.get_mut(&id.session)?.iter_mut().find(|e| e.flow.id == id)
    }
}

#[cfg(test)]
#[path = "standby_tests.rs"]
mod tests;
