//! Keeps the kernel consistent with the flows after changes of routes and devices, loss of the
//! table, missing or leftover elements, and loss of the whole kernel relay.
//!
//! `relay.rs` handles the requested changes.

use std::time::Instant;

use super::apply::Tx;
use super::backend::{Fault, Op};
use super::element::{Counters, Element, Key};
use super::network::Changes;
use super::plan::{self, Reason};
use super::relay::{Installed, Relay, reason_of};
use crate::offload::{Flow, FlowId, FlowOutcome};

/// Number of listing parts read in one poll.
const PIECES_PER_POLL: usize = 8;

impl Relay {
    /// The periodic work between changes.
    pub(super) fn maintain(&mut self, now: Instant) {
        let changes = self.network.poll();
        if let Some(since) = self.down_since {
            if now.duration_since(since) >= self.settings.retry_after {
                self.come_up(now);
            }
            return;
        }
        if !changes.is_empty() {
            if changes.all || changes.devices {
                self.sync_devices();
            }
            if changes.all || !changes.prefixes.is_empty() {
                self.replan(&changes);
            }
        }
        self.review(now);
        self.attach_for_intakes();
        if now.duration_since(self.checked_at) >= self.settings.check_every {
            self.checked_at = now;
            match self.backend.stands() {
                Ok(true) => {}
                Ok(false) => self.rebuild(),
                Err(Fault::Permission) => self.go_down(),
                Err(fault) => tracing::warn!(%fault, "kernel table can't be checked"),
            }
        }
        if self.auditing || now.duration_since(self.audited_at) >= self.settings.audit_every {
            self.auditing = true;
            self.audit(now);
        }
    }

    /// Attaches the devices on which relay threads expect packets. `sync_devices` keeps them attached.
    fn attach_for_intakes(&mut self) {
        for index in self.backend.intake_devices() {
            if let Some((device, _)) = self.network.device(index)
                && !self.wanted.contains(&device.name)
            {
                // `look_at` logs the reason if it fails.
                let _logged = self.look_at(&device);
            }
        }
    }

    /// Attaches devices that have appeared, and forgets those that have disappeared.
    pub(super) fn sync_devices(&mut self) {
        let wanted: Vec<String> = self.wanted.iter().cloned().collect();
        for name in wanted {
            match self.network.named(&name) {
                // `look_at` logs the reason if it fails.
                Some((device, _)) => drop(self.look_at(&device)),
                None => {
                    if self.attached.remove(&name).is_some()
                        && let Err(fault) = self.backend.detach(&name)
                    {
                        tracing::debug!(device = name, %fault, "device not detached");
                    }
                }
            }
        }
    }

    /// Plans the flows again whose routes may have changed.
    fn replan(&mut self, changes: &Changes) {
        let flows = self.flows.values().map(|installed| installed.flow);
        let touched: Vec<Flow> =
            flows.filter(|flow| changes.touch(flow.leaves.dst.ip().to_canonical())).collect();
        let desired = touched.iter().map(|flow| (flow.id, self.plan(flow))).collect();
        self.move_flows(desired);
    }

    /// Gives flows their new elements, or returns them to userspace.
    pub(super) fn move_flows(&mut self, desired: Vec<(FlowId, Result<Element, Reason>)>) {
        let mut moves = Vec::new();
        for (id, desired) in desired {
            let Some(installed) = self.flows.get(&id) else { continue };
            let ops = plan::diff(Some(&installed.element), desired.as_ref().ok());
            if !ops.is_empty() {
                moves.push((id, desired, Tx::from_vec(ops)));
            }
        }
        self.commit_moves(moves);
    }

    fn commit_moves(&mut self, moves: Vec<(FlowId, Result<Element, Reason>, Tx)>) {
        let txs: Vec<Tx> = moves.iter().map(|(_, _, tx)| tx.clone()).collect();
        let results = self.applier.run(self.backend.as_mut(), &txs);
        if results.iter().any(|r| matches!(r, Err(Fault::TableGone | Fault::Permission))) {
            // The new table gets the flows as they are planned now.
            for (id, desired, _) in moves {
                match (desired, self.flows.get_mut(&id)) {
                    (Ok(element), Some(installed)) => installed.element = element,
                    (Ok(_), None) => {}
                    (Err(reason), _) => self.evict(id, reason),
                }
            }
            self.rebuild();
            return;
        }
        for ((id, desired, _), result) in moves.into_iter().zip(results) {
            let Some(installed) = self.flows.get_mut(&id) else { continue };
            match (desired, result) {
                (Ok(element), Ok(done)) => {
                    installed.settle(done.first().copied().flatten());
                    installed.element = element;
                    self.totals.replanned += 1;
                }
                (Err(reason), Ok(done)) => {
                    installed.settle(done.first().copied().flatten());
                    self.evict(id, reason);
                }
                (_, Err(fault)) => {
                    let key = installed.element.key;
                    let counted = self.delete_alone(key);
                    if let Some(installed) = self.flows.get_mut(&id) {
                        installed.settle(counted);
                    }
                    self.evict(id, reason_of(fault));
                }
            }
        }
    }

    /// Forgets a flow whose element is no longer in the kernel, and reports it.
    fn evict(&mut self, id: FlowId, reason: Reason) {
        let Some(gone) = self.forget(id) else { return };
        self.totals.evicted += 1;
        self.refused[reason.index()] += 1;
        tracing::debug!(?id, %reason, "flow went back to userspace");
        self.backlog.push(FlowOutcome::Evicted(id, reason.userspace_reason(), gone.counters()));
    }

    /// Creates the table again with all its elements. Userspace handles packets meanwhile. Counts
    /// since the last reading are lost with the old table.
    pub(super) fn rebuild(&mut self) {
        self.totals.rebuilt += 1;
        self.auditing = false;
        tracing::warn!(flows = self.flows.len(), "kernel table is gone, made again");
        self.attached.clear();
        if let Err(fault) = self.backend.reset() {
            tracing::warn!(%fault, "kernel table can't be made");
            self.go_down();
            return;
        }
        self.sync_devices();
        let mut ids = Vec::with_capacity(self.flows.len());
        let mut txs = Vec::with_capacity(self.flows.len());
        for (id, installed) in &mut self.flows {
            installed.settle(None);
            ids.push(*id);
            txs.push(Tx::from_iter([Op::Add(installed.element)]));
        }
        let results = self.applier.run(self.backend.as_mut(), &txs);
        if results.iter().any(|r| matches!(r, Err(Fault::TableGone | Fault::Permission))) {
            self.go_down();
            return;
        }
        for (id, result) in ids.into_iter().zip(results) {
            if let Err(fault) = result {
                self.evict(id, reason_of(fault));
            }
        }
    }

    /// Suspends the kernel relay. All flows return to userspace.
    pub(super) fn go_down(&mut self) {
        if self.down_since.is_some() {
            return;
        }
        tracing::error!(way = self.backend.name(), "kernel relay lost, relaying in userspace");
        self.down_since = Some(Instant::now());
        // The kernel may still relay its flows: read the counters if possible, then remove the
        // elements.
        let ids: Vec<FlowId> = self.flows.keys().copied().collect();
        self.read_counters(&ids);
        self.backend.remove();
        self.attached.clear();
        for id in ids {
            self.evict(id, Reason::Down);
        }
        let backend = self.backend.name();
        self.report.update(|status| {
            status.backend = "off";
            status.reason = format!("{backend} was lost; it is tried again");
        });
    }

    fn come_up(&mut self, now: Instant) {
        self.down_since = Some(now);
        if let Err(fault) = self.backend.reset() {
            tracing::debug!(%fault, "kernel relay still lost");
            return;
        }
        self.down_since = None;
        self.sync_devices();
        let backend = self.backend.name();
        tracing::info!(way = backend, "kernel relay is back");
        self.report.update(|status| {
            status.backend = backend;
            status.reason = format!("{backend} came back");
        });
    }

    /// Reads the counters of flows, and adds missing elements again.
    pub(super) fn read_counters(&mut self, ids: &[FlowId]) {
        let known: Vec<(FlowId, Key)> =
            ids.iter().filter_map(|id| Some((*id, self.flows.get(id)?.element.key))).collect();
        let keys: Vec<Key> = known.iter().map(|(_, key)| *key).collect();
        let mut readings = Vec::with_capacity(keys.len());
        match self.backend.read(&keys, &mut readings) {
            Ok(()) => {}
            Err(Fault::TableGone) => {
                if self.down_since.is_none() {
                    self.rebuild();
                }
                return;
            }
            Err(fault) => {
                tracing::warn!(%fault, "kernel counters can't be read");
                return;
            }
        }
        let mut missing = Vec::new();
        for ((id, _), reading) in known.into_iter().zip(readings) {
            match (self.flows.get_mut(&id), reading) {
                (Some(installed), Some(counters)) => installed.last = counters,
                (Some(_), None) => missing.push(id),
                (None, _) => {}
            }
        }
        if self.down_since.is_none() {
            self.put_back(&missing);
        }
    }

    fn put_back(&mut self, ids: &[FlowId]) {
        if ids.is_empty() {
            return;
        }
        tracing::warn!(elements = ids.len(), "elements were missing in the kernel");
        let add = |installed: &mut Installed| {
            installed.settle(None);
            Tx::from_iter([Op::Add(installed.element)])
        };
        let txs: Vec<Tx> = ids.iter().filter_map(|id| self.flows.get_mut(id).map(add)).collect();
        self.totals.missing += u64::try_from(txs.len()).unwrap_or(0);
        let results = self.applier.run(self.backend.as_mut(), &txs);
        for (id, result) in ids.iter().zip(results) {
            match result {
                Ok(_) => {}
                Err(Fault::TableGone) => return self.rebuild(),
                Err(fault) => self.evict(*id, reason_of(fault)),
            }
        }
    }

    /// Compares a part of the kernel's listing with the flows. A listing may contain elements that
    /// were deleted meanwhile, so each suspect is looked up before it is deleted.
    fn audit(&mut self, now: Instant) {
        let mut keys = Vec::new();
        for _ in 0..PIECES_PER_POLL {
            match self.backend.list(&mut keys) {
                Ok(false) => {}
                Ok(true) => {
                    self.auditing = false;
                    self.audited_at = now;
                    break;
                }
                Err(fault) => {
                    tracing::debug!(%fault, "kernel listing broke off");
                    self.auditing = false;
                    self.audited_at = now;
                    break;
                }
            }
        }
        keys.retain(|key| !self.by_key.contains_key(key));
        let mut readings: Vec<Option<Counters>> = Vec::new();
        if keys.is_empty() || self.backend.read(&keys, &mut readings).is_err() {
            return;
        }
        for (key, reading) in keys.into_iter().zip(readings) {
            if reading.is_some() {
                tracing::warn!(?key, "element of no flow deleted from the kernel");
                self.totals.leaked += 1;
                self.delete_alone(key);
            }
        }
    }
}
