//! The thread between relay threads and the kernel. It batches changes, reads counters and returns
//! the outcomes. It alone owns the [`Offload`] and may block on netlink; no packet passes through
//! it.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use hashbrown::HashMap;

use crate::offload::{FlowChange, FlowCounters, FlowId, FlowOutcome, Offload};
use crate::relay::{Mailbox, Message, thread_of};
use crate::standby::StandbyTable;

/// Maximum number of changes in one transaction.
const BATCH: usize = 2048;

const TICK: Duration = Duration::from_millis(100);

/// Maximum number of standby changes between two batches of our own calls: small, so that our own
/// calls never wait long.
const STANDBY_BATCH: usize = 256;

/// The period in which each standby flow is checked once, to find missing ones.
const STANDBY_EVERY: Duration = Duration::from_secs(60);

/// The kernel driver.
pub(crate) struct Driver {
    offload: Box<dyn Offload>,
    changes: Receiver<Vec<FlowChange>>,
    relays: Vec<Arc<Mailbox>>,
    installed: Installed,
    counters_every: Duration,
    standby_calls: StandbyTable,
    standing_by: Installed,
}

/// The installed flows, in a list for reading their counters in turn.
#[derive(Default)]
struct Installed {
    list: Vec<FlowId>,
    positions: HashMap<FlowId, usize>,
    cursor: usize,
}

impl Driver {
    pub(crate) fn new(
        offload: Box<dyn Offload>,
        changes: Receiver<Vec<FlowChange>>,
        relays: Vec<Arc<Mailbox>>,
        counters_every: Duration,
        standby_calls: StandbyTable,
    ) -> Driver {
        let (installed, standing_by) = (Installed::default(), Installed::default());
        Driver { offload, changes, relays, installed, counters_every, standby_calls, standing_by }
    }

    /// Runs until every relay thread is gone; dropping the offload then clears the kernel.
    pub(crate) fn run(mut self) {
        let mut next_tick = Instant::now() + TICK;
        let mut outcomes = Vec::new();
        let mut more = false;
        loop {
            let wait = match more {
                true => Duration::ZERO,
                false => next_tick.saturating_duration_since(Instant::now()),
            };
            match self.changes.recv_timeout(wait) {
                Ok(first) => {
                    let batch = self.gather(first);
                    self.offload.apply(&batch, &mut outcomes);
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
            // Runs even if changes arrive without a pause.
            if Instant::now() >= next_tick {
                next_tick = Instant::now() + TICK;
                self.offload.poll(&mut outcomes);
                self.read_counters();
            }
            more = self.stand_by(&mut outcomes);
            self.hand_back(&mut outcomes);
        }
    }

    /// Applies changes for standby calls. Returns true if there may be more.
    fn stand_by(&mut self, outcomes: &mut Vec<FlowOutcome>) -> bool {
        let mut changes = Vec::new();
        self.standby_calls.poll(Instant::now(), STANDBY_BATCH, &mut changes);
        if !changes.is_empty() {
            self.offload.apply(&changes, outcomes);
        }
        !changes.is_empty()
    }

    /// Adds the changes that are already waiting, up to [`BATCH`].
    fn gather(&self, mut batch: Vec<FlowChange>) -> Vec<FlowChange> {
        while batch.len() < BATCH {
            match self.changes.try_recv() {
                Ok(more) => batch.extend(more),
                Err(_) => break,
            }
        }
        batch
    }

    fn hand_back(&mut self, outcomes: &mut Vec<FlowOutcome>) {
        let mut by_relay: Vec<Vec<FlowOutcome>> = vec![Vec::new(); self.relays.len()];
        let now = Instant::now();
        for outcome in outcomes.drain(..) {
            let standby = outcome.id().is_standby();
            let list = if standby { &mut self.standing_by } else { &mut self.installed };
            match outcome {
                FlowOutcome::Installed(id) => list.insert(id),
                FlowOutcome::Removed(id, _) | FlowOutcome::Evicted(id, _, _) => list.remove(id),
                FlowOutcome::Refused(..) => {}
            }
            if standby {
                self.standby_calls.outcome(now, &outcome);
                continue;
            }
            let relay = thread_of(outcome.id().session, self.relays.len());
            by_relay[relay].push(outcome);
        }
        for (relay, outcomes) in self.relays.iter().zip(by_relay) {
            if !outcomes.is_empty() {
                relay.post(Message::Outcomes(outcomes));
            }
        }
    }

    /// Reads the counters of a part of the flows, so that each is read once per `counters_every`.
    fn read_counters(&mut self) {
        let standing_by = self.standing_by.part(STANDBY_EVERY);
        let ids = self.installed.part(self.counters_every);
        let mut counters = Vec::with_capacity(ids.len().max(standing_by.len()));
        if !standing_by.is_empty() {
            self.offload.counters(&standing_by, &mut counters);
            counters.clear();
        }
        if ids.is_empty() {
            return;
        }
        self.offload.counters(&ids, &mut counters);
        let mut by_relay: Vec<Vec<(FlowId, FlowCounters)>> = vec![Vec::new(); self.relays.len()];
        for (id, counters) in counters {
            by_relay[thread_of(id.session, self.relays.len())].push((id, counters));
        }
        for (relay, counters) in self.relays.iter().zip(by_relay) {
            if !counters.is_empty() {
                relay.post(Message::Counters(counters));
            }
        }
    }
}

impl Drop for Driver {
    /// Notifies the relay threads, however this thread ends, so that none waits for outcomes.
    fn drop(&mut self) {
        for relay in &self.relays {
            relay.post(Message::KernelGone);
        }
    }
}

impl Installed {
    fn insert(&mut self, id: FlowId) {
        let list = &mut self.list;
        self.positions.entry(id).or_insert_with(|| {
            list.push(id);
            list.len() - 1
        });
    }

    fn remove(&mut self, id: FlowId) {
        let Some(position) = self.positions.remove(&id) else { return };
        self.list.swap_remove(position);
        if let Some(moved) = self.list.get(position) {
            self.positions.insert(*moved, position);
        }
    }

    /// The flows to read in this tick, so that each has its turn once per `every`.
    fn part(&mut self, every: Duration) -> Vec<FlowId> {
        let ticks = (every.as_millis() / TICK.as_millis()).max(1);
        let part = self.list.len().div_ceil(usize::try_from(ticks).unwrap_or(1));
        self.next(part)
    }

    /// The next `count` flows, starting over at the end.
    fn next(&mut self, count: usize) -> Vec<FlowId> {
        let len = self.list.len();
        let count = count.min(len);
        let from = if self.cursor >= len { 0 } else { self.cursor };
        self.cursor = from + count;
        self.list.iter().cycle().skip(from).take(count).copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use media_types::Side;

    use super::*;
    use crate::ids::{Component, SessionId};

    fn flow(n: u64) -> FlowId {
        FlowId { session: SessionId(n), stream: 0, from: Side::A, component: Component::Rtp }
    }

    #[test]
    fn every_installed_flow_is_read_in_turn() {
        let mut installed = Installed::default();
        for n in 0..5 {
            installed.insert(flow(n));
            installed.insert(flow(n));
        }
        installed.remove(flow(1));
        let mut seen: Vec<u64> =
            (0..2).flat_map(|_| installed.next(2)).map(|id| id.session.0).collect();
        seen.sort_unstable();
        assert_eq!(seen, [0, 2, 3, 4]);
        for n in 0..5 {
            installed.remove(flow(n));
        }
        assert!(installed.next(10).is_empty() && installed.positions.is_empty());
    }
}
