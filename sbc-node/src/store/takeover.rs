//! Takes over and gives up floating addresses and calls, as the cluster decides.
//!
//! The replicated log decides which node owns them; this task carries the decisions out in the
//! order of the log. It alone adds and removes floating addresses, so that the two never overlap.
//! It checks the lease before it acts on an event: a node that was suspended must first give its
//! addresses up.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use sbc_cluster::{
    Command, DialogKey, Event, Events, Handle, NodeId, NodeState, SealError, Table, Tables,
};
use sbc_core::contract::{AdoptMode, Command as CoreCommand, Input};
use tokio::time::{Instant, MissedTickBehavior, interval};

use super::cluster::call_of;
use super::delivery::Delivery;
use super::drain_confirmation::{DrainConfirmation, release_requests};
use super::group_moves::PATIENCE;
use super::links::Links;
use super::outage::Outage;
use super::rate_limit::RateLimit;
use super::replicated_call::{self, RecordError};
use super::shard_groups::ShardGroups;
use crate::config::{ClusterConfig, FailoverMode, JoinToken, OnQuorumLoss};
use sbc_edge::floating::{Floating, FloatingError, Lifetime, Placed};

/// The interval at which the lease is checked and addresses are refreshed.
const TICK: Duration = Duration::from_millis(50);
/// The interval at which to check whether the lease has been confirmed again, which extends the
/// lifetime of addresses.
const KEEP: Duration = Duration::from_millis(10);
/// The interval at which the hand-over of an address group takes its steps.
const MOVE_STEP: Duration = Duration::from_millis(5);
/// After this long without a fresh confirmation, an older one is accepted.
const LATE: Duration = Duration::from_millis(400);
/// Calls adopted before events and the lease are checked again.
const BATCH: usize = 256;
/// The time for which a call waits for its SRTP keys, which another member may have.
const KEYS_WITHIN: Duration = Duration::from_secs(2);
/// Delays of the repeated gratuitous ARPs and neighbour advertisements after a takeover, in case a
/// switch misses the first.
const ANNOUNCE_AGAIN: [Duration; 3] =
    [Duration::from_millis(200), Duration::from_secs(1), Duration::from_secs(3)];

/// File in the data directory of a node that was removed from its cluster.
pub const REMOVED: &str = "removed";

/// Counters and states for status and metrics.
#[derive(Debug, Default)]
pub struct TakeoverStats {
    pub adopted: AtomicU64,
    pub lost: AtomicU64,
    /// Records that could not be read.
    pub unreadable: AtomicU64,
    /// Calls that ended because no member has their SRTP keys any more.
    pub keyless: AtomicU64,
    pub addresses_taken: AtomicU64,
    pub addresses_released: AtomicU64,
    pub address_errors: AtomicU64,
    /// Addresses kept or taken although the confirmation of the lease was older than it should be.
    pub address_late: AtomicU64,
    /// 1 while there is no quorum.
    pub no_quorum: AtomicU64,
    /// 1 while a device of a floating address has no carrier.
    pub link_lost: AtomicU64,
    /// Whether this node was removed from the cluster.
    pub removed: AtomicBool,
    /// Whether this node refuses new calls because an operator drains it or it stops. The cluster
    /// must not reopen it then.
    pub closed: AtomicBool,
    /// Whether no other node could take the calls of a drain: this node has them back, and accepts
    /// no new ones.
    pub stranded: AtomicBool,
}

/// A floating address as this node is configured.
struct FloatingAddress {
    placed: Placed,
    group: u32,
    /// The name of the node that its group prefers.
    prefer: Option<String>,
}

/// The task that takes over and gives up addresses and calls.
pub struct Takeover {
    handle: Handle,
    events: Events,
    delivery: Arc<Delivery>,
    floating: Option<Floating>,
    groups: ShardGroups,
    /// Maximum age of the lease confirmation by which addresses are kept or taken.
    fresh: Duration,
    /// `kept` is the time at which addresses were last refreshed or first wanted. `kept_by` is the
    /// time at which the lease confirmation for that refresh was requested.
    kept: Instant,
    kept_by: Instant,
    /// Addresses that this node owns and will take at the next fresh confirmation.
    wanted: Vec<String>,
    places: HashMap<String, FloatingAddress>,
    /// Whether the cluster knows the floating addresses and the nodes that they prefer.
    declared: bool,
    mode: FailoverMode,
    on_quorum_loss: OnQuorumLoss,
    /// Dialogs that came with addresses and have not yet been given to their shards, oldest first.
    adoptions: VecDeque<DialogKey>,
    /// Dialogs that wait for their re-INVITE, oldest first.
    reinvites: VecDeque<DialogKey>,
    /// Dialogs whose record cannot be opened, each with the deadline for another member to bring
    /// the key.
    keyless: VecDeque<(Instant, DialogKey, AdoptMode)>,
    keyless_rate: RateLimit,
    outage: Outage,
    reinvite_rate: RateLimit,
    announce_at: Vec<Instant>,
    held: bool,
    drain_confirmation: DrainConfirmation,
    /// A drain that waits for another node that can take the calls and addresses.
    undrained: Option<u64>,
    links: Links,
    /// The last known state of each node.
    states: BTreeMap<NodeId, NodeState>,
    /// Whether this node drains because of a lost link, rather than on request.
    drains_for_link: bool,
    /// Whether the shards refuse new calls because the node drains.
    draining: bool,
    /// Set until the first lease: the node's state in the tables is still that of its previous run.
    reborn: bool,
    /// The file that marks this node as removed, if the node can rejoin by itself.
    removed: Option<std::path::PathBuf>,
    pub stats: Arc<TakeoverStats>,
}

impl Takeover {
    /// Must be called inside a tokio runtime.
    ///
    /// # Errors
    /// If netlink cannot be opened although addresses are to float.
    pub fn new(
        handle: Handle,
        delivery: Arc<Delivery>,
        config: &ClusterConfig,
    ) -> Result<Takeover, FloatingError> {
        let lifetime = Lifetime::within(config.timing.handover);
        let lifetime = lifetime.unwrap_or(Lifetime { seconds: 1, fresh: Duration::ZERO });
        let floating = match config.failover {
            FailoverMode::Address => Some(Floating::new(lifetime.seconds)?),
            FailoverMode::None | FailoverMode::Reinvite => None,
        };
        let places = config.addresses.iter().map(|a| {
            let placed = Placed { address: a.address, device: a.device.clone() };
            (
                a.address.to_string(),
                FloatingAddress { placed, group: a.group, prefer: a.prefer.clone() },
            )
        });
        Ok(Takeover {
            events: handle.subscribe_from_start(),
            groups: ShardGroups::new(handle.clone(), Arc::clone(&delivery), &config.addresses),
            handle,
            delivery,
            floating,
            fresh: lifetime.fresh,
            kept: Instant::now(),
            kept_by: Instant::now(),
            wanted: Vec::new(),
            places: places.collect(),
            declared: config.addresses.is_empty(),
            mode: config.failover,
            on_quorum_loss: config.on_quorum_loss,
            adoptions: VecDeque::new(),
            reinvites: VecDeque::new(),
            keyless: VecDeque::new(),
            keyless_rate: RateLimit::new(config.reinvite_rate),
            outage: Outage::new(config.timing.handover),
            reinvite_rate: RateLimit::new(config.reinvite_rate),
            announce_at: Vec::new(),
            held: false,
            drain_confirmation: DrainConfirmation::default(),
            undrained: None,
            links: Links::new(config.addresses.iter().map(|a| a.device.clone())),
            states: BTreeMap::new(),
            drains_for_link: false,
            draining: false,
            reborn: true,
            removed: config.join.as_ref().and_then(|join| match join.token {
                JoinToken::Key(_) => Some(config.data.join(REMOVED)),
                JoinToken::Text(_) | JoinToken::File(_) => None,
            }),
            stats: Arc::default(),
        })
    }

    /// Runs until the cluster node stops, then removes the floating addresses.
    pub async fn run(mut self) {
        let mut tick = interval(TICK);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut keep = interval(KEEP);
        keep.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut step = interval(MOVE_STEP);
        step.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                biased;
                event = self.events.next() => {
                    let Some(event) = event else { break };
                    self.fence().await;
                    if matches!(event, Event::Stopped { .. }) {
                        self.report_majority_lost(true);
                        break;
                    }
                    self.follow_groups().await;
                    self.event(event).await;
                }
                _ = keep.tick(), if self.holds_or_wants() => self.keep().await,
                _ = step.tick(), if self.groups.is_busy() => {
                    self.follow_groups().await;
                    if !self.groups.is_busy() && self.handle.lease_valid() {
                        self.hand_over().await;
                        self.confirm_releases().await;
                    }
                }
                _ = tick.tick() => {
                    self.fence().await;
                    self.follow_groups().await;
                    self.delivery.flush();
                    self.reinvite_some();
                    self.try_keyless();
                    if self.handle.lease_valid() {
                        if self.reborn {
                            self.reborn = !self.end_old_drain().await;
                        }
                        if !self.declared {
                            self.declared = self.declare().await;
                        }
                        self.watch_links().await;
                        self.hand_over().await;
                        self.take_back().await;
                        self.confirm_releases().await;
                    }
                }
                () = tokio::task::yield_now(), if self.may_adopt() => {
                    for _ in 0..BATCH {
                        let Some(key) = self.adoptions.pop_front() else { break };
                        self.adopt_one(&key, AdoptMode::Address);
                    }
                    self.fence().await;
                }
            }
        }
        self.drop_addresses("the cluster node has stopped").await;
    }

    /// Gives up all addresses if the lease has run out; otherwise keeps and announces them.
    async fn fence(&mut self) {
        if !self.handle.lease_valid() {
            if self.held {
                self.drop_addresses("the lease ran out").await;
            }
            return;
        }
        self.keep().await;
        let Some(floating) = &mut self.floating else { return };
        if self.held {
            let now = Instant::now();
            let due = self.announce_at.iter().filter(|at| **at <= now).count();
            if due > 0 {
                self.announce_at.retain(|at| *at > now);
                for error in floating.announce_held() {
                    tracing::warn!(%error, "a floating address could not be announced");
                }
            }
        }
    }

    /// Informs the shards of this node's address groups, and hands over the groups whose release is
    /// requested.
    async fn follow_groups(&mut self) {
        // Without a link, no exchange that is under way can end.
        let has_link = self.stats.link_lost.load(Ordering::Relaxed) == 0;
        let patience = if has_link { PATIENCE } else { Duration::ZERO };
        let retake = self.groups.step(self.hands_over(), patience);
        self.add(retake).await;
    }

    fn holds_or_wants(&self) -> bool {
        self.held || !self.wanted.is_empty()
    }

    /// Calls are adopted only after the addresses are taken: thousands of adoptions keep every
    /// processor busy, and no message can reach the calls without the addresses.
    fn may_adopt(&self) -> bool {
        self.wanted.is_empty() && !self.adoptions.is_empty()
    }

    /// Extends the lifetime of the held addresses and takes the wanted ones, once for each fresh
    /// confirmation of the lease: see [`Lifetime`].
    async fn keep(&mut self) {
        if self.floating.is_none() || !self.holds_or_wants() {
            return;
        }
        let Some(age) = self.handle.lease_age() else { return };
        let now = Instant::now();
        let requested = now.checked_sub(age).unwrap_or(now);
        let late = age > self.fresh;
        let again = requested.saturating_duration_since(self.kept_by) < Duration::from_millis(1);
        if (again && self.wanted.is_empty()) || (late && now - self.kept < LATE) {
            return;
        }
        (self.kept, self.kept_by) = (now, requested);
        if late {
            self.stats.address_late.fetch_add(1, Ordering::Relaxed);
            tracing::debug!(?age, "floating addresses are kept by an old confirmation");
        }
        if !self.wanted.is_empty() {
            let wanted = std::mem::take(&mut self.wanted);
            self.take(wanted).await;
        }
        let Some(floating) = self.floating.as_mut().filter(|_| self.held) else { return };
        let refreshed = floating.refresh().await;
        for error in refreshed.failed {
            self.stats.address_errors.fetch_add(1, Ordering::Relaxed);
            tracing::error!(%error, "a floating address could not be refreshed: trying again");
        }
        for placed in &refreshed.back {
            self.took(placed);
        }
    }

    fn took(&mut self, placed: &Placed) {
        self.stats.addresses_taken.fetch_add(1, Ordering::Relaxed);
        tracing::info!(address = %placed.address, device = %placed.device, "took a floating address");
        let now = Instant::now();
        self.announce_at = ANNOUNCE_AGAIN.iter().map(|after| now + *after).collect();
    }

    /// Declares the floating addresses to the cluster, with the nodes that they prefer. Repeating it
    /// changes nothing.
    async fn declare(&self) -> bool {
        for (address, FloatingAddress { group, prefer, .. }) in &self.places {
            let (known, prefer) = self.handle.read(|tables| {
                let named =
                    |(_, node): &(NodeId, &sbc_cluster::Node)| Some(&node.name) == prefer.as_ref();
                let prefer = tables.nodes().find(named).map(|(id, _)| id);
                let row = tables.address(address);
                // An address keeps its group until it is deleted.
                (row.is_some_and(|row| row.prefer == prefer || row.group != *group), prefer)
            });
            if !known
                && let Err(error) =
                    self.handle.propose(Command::put_address(address, *group, prefer)).await
            {
                tracing::debug!(%address, %error, "a floating address is not declared yet: trying again");
                return false;
            }
        }
        true
    }

    async fn event(&mut self, event: Event) {
        match event {
            Event::OwnedAddresses { add, remove } => {
                self.remove(remove).await;
                if !add.is_empty() {
                    self.delivery.broadcast(|| Input::Command(CoreCommand::TakeOver));
                }
                self.add(add).await;
            }
            Event::AdoptDialogs { from, dialogs } => {
                tracing::warn!(
                    from = from.0,
                    calls = dialogs.len(),
                    "taking over calls of another node"
                );
                self.outage.begin(&self.handle, from);
                self.adopt(dialogs);
            }
            Event::DialogsLost { to, dialogs } => {
                tracing::warn!(
                    to = to.0,
                    calls = dialogs.len(),
                    "another node has taken over calls of this node"
                );
                self.stats
                    .lost
                    .fetch_add(u64::try_from(dialogs.len()).unwrap_or(0), Ordering::Relaxed);
                self.forget(&dialogs);
            }
            Event::QuorumLost => {
                self.stats.no_quorum.store(1, Ordering::Relaxed);
                tracing::error!("no quorum: calls are unprotected from here on");
                self.report_majority_lost(true);
                self.drop_addresses("there is no quorum").await;
                if self.on_quorum_loss == OnQuorumLoss::Reject {
                    self.delivery.broadcast(|| Input::Command(CoreCommand::Drain(true)));
                }
            }
            Event::QuorumRegained => {
                self.stats.no_quorum.store(0, Ordering::Relaxed);
                tracing::info!("quorum regained");
                if self.on_quorum_loss == OnQuorumLoss::Reject {
                    self.reopen();
                }
                self.reconcile().await;
                // By now the calls that moved to other nodes have been dropped.
                self.report_majority_lost(false);
            }
            Event::Reloaded => {
                self.reconcile().await;
                self.note_state();
            }
            Event::TableChanged(Table::Nodes) => self.note_state(),
            Event::DrainRequested { drain } => self.drain(drain).await,
            Event::LeaderChanged { leader, term } => {
                tracing::info!(leader = leader.map(|l| l.0), term, "cluster leader");
            }
            Event::Removed => self.removed(),
            Event::TableChanged(_)
            | Event::SettingChanged(_)
            | Event::BanChanged { .. }
            | Event::BindingChanged { .. }
            | Event::MembersChanged
            | Event::Stopped { .. } => {}
        }
    }

    /// Informs the shards whether this node is cut off from the majority. While it is, it does not
    /// end calls that another node may have taken over.
    fn report_majority_lost(&self, lost: bool) {
        self.delivery.broadcast(|| Input::Command(CoreCommand::NoMajority(lost)));
    }

    /// Lets the shards take new calls again, unless there is another reason to refuse them.
    fn reopen(&self) {
        if !self.draining && !self.stats.closed.load(Ordering::Relaxed) {
            self.delivery.broadcast(|| Input::Command(CoreCommand::Drain(false)));
        }
    }

    async fn add(&mut self, addresses: Vec<String>) {
        if self.floating.is_none() || addresses.is_empty() {
            return;
        }
        if !self.holds_or_wants() {
            self.kept = Instant::now();
        }
        self.wanted.extend(addresses);
        self.keep().await;
    }

    async fn take(&mut self, addresses: Vec<String>) {
        for address in addresses {
            let Some(floating) = &mut self.floating else { return };
            // Other nodes' configurations may have addresses that this one lacks.
            let Some(placed) = self.places.get(&address).map(|p| p.placed.clone()) else {
                continue;
            };
            // Checked again for each address: the lease may have run out, or the cluster may have
            // requested the address back in the meantime.
            if !self.handle.owns_address(&address) {
                continue;
            }
            // Set even if taking the address fails, so that each refresh tries again.
            self.held = true;
            match floating.take(&placed).await {
                Ok(()) => self.took(&placed),
                Err(error) => {
                    self.stats.address_errors.fetch_add(1, Ordering::Relaxed);
                    tracing::error!(%address, %error, "could not take a floating address: trying again");
                }
            }
        }
    }

    /// Gives up addresses at once, except those that a move asks for: they stay until their calls are
    /// handed over.
    async fn remove(&mut self, mut addresses: Vec<String>) {
        let id = self.handle.id();
        if self.handle.lease_valid() {
            self.handle.read(|tables| {
                addresses.retain(|a| tables.address(a).is_none_or(|row| row.holder != Some(id)));
            });
        }
        self.off(&addresses).await;
        self.confirm_releases().await;
    }

    /// Removes addresses from their devices; true if none of them is left there.
    async fn off(&mut self, addresses: &[String]) -> bool {
        self.wanted.retain(|address| !addresses.contains(address));
        let Some(floating) = &mut self.floating else { return true };
        let mut all = true;
        for address in addresses {
            let Some(FloatingAddress { placed, .. }) = self.places.get(address) else { continue };
            match floating.release(placed).await {
                Ok(true) => {
                    self.stats.addresses_released.fetch_add(1, Ordering::Relaxed);
                    tracing::info!(%address, "released a floating address");
                }
                Ok(false) => {}
                Err(error) => {
                    all = false;
                    self.stats.address_errors.fetch_add(1, Ordering::Relaxed);
                    tracing::error!(%address, %error, "could not release a floating address");
                }
            }
        }
        all
    }

    /// Releases the addresses that the cluster requests, and confirms that. Reads the tables
    /// instead of the events, which may lag: the confirmation names a request, and must be true for
    /// that one.
    async fn confirm_releases(&mut self) {
        let id = self.handle.id();
        for request in self.handle.read(|tables| release_requests(tables.addresses(), id)) {
            if self.groups.may_release(&request.addresses)
                && self.off(&request.addresses).await
                && let Err(error) = self.handle.addresses_dropped(request.group, request.at).await
            {
                tracing::warn!(group = request.group, %error, "the release of addresses was not confirmed: trying again");
            }
            // A confirmation may take half a second, in which the other addresses age.
            self.keep().await;
        }
        self.drain_confirmation.send(&self.handle).await;
    }

    /// Removes all floating addresses from their devices.
    async fn drop_addresses(&mut self, why: &str) {
        self.held = false;
        self.wanted.clear();
        self.announce_at.clear();
        let Some(floating) = &mut self.floating else { return };
        tracing::warn!(why, "giving up the floating addresses");
        for error in floating.release_all().await {
            self.stats.address_errors.fetch_add(1, Ordering::Relaxed);
            tracing::error!(%error, "could not release a floating address");
        }
    }

    /// Takes and gives up addresses as the tables say, after events may have been missed.
    async fn reconcile(&mut self) {
        let owned = self.handle.owned_addresses();
        let others: Vec<String> =
            self.places.keys().filter(|a| !owned.contains(a)).cloned().collect();
        self.remove(others).await;
        self.add(owned).await;
    }

    fn adopt(&mut self, dialogs: Vec<DialogKey>) {
        match self.mode {
            FailoverMode::Address => self.adoptions.extend(dialogs),
            FailoverMode::None | FailoverMode::Reinvite => self.reinvites.extend(dialogs),
        }
    }

    /// Adopts calls that wait for their re-INVITE, as many as the pace allows in one tick.
    fn reinvite_some(&mut self) {
        for _ in 0..self.reinvite_rate.due(Instant::now(), self.reinvites.len()) {
            let Some(key) = self.reinvites.pop_front() else { return };
            self.adopt_one(&key, AdoptMode::Reinvite);
        }
    }

    fn adopt_one(&mut self, key: &DialogKey, mode: AdoptMode) {
        self.adopt_until(Instant::now() + KEYS_WITHIN, key, mode);
    }

    /// Retries records whose key was missing. This is paced like re-INVITEs, because a call ends if
    /// its key is still missing at its deadline.
    fn try_keyless(&mut self) {
        for _ in 0..self.keyless_rate.due(Instant::now(), self.keyless.len()) {
            let Some((until, key, mode)) = self.keyless.pop_front() else { return };
            self.adopt_until(until, &key, mode);
        }
    }

    /// Gives a call to its shard. If its SRTP keys are still missing at `until`, it ends.
    fn adopt_until(&mut self, until: Instant, key: &DialogKey, mode: AdoptMode) {
        let id = self.handle.id();
        // Since the event was written, the call may have ended or moved to another node.
        let row = self.handle.read(|tables| tables.dialog(key).filter(|d| d.owner == id).cloned());
        let Some(row) = row else { return };
        let (mut record, mode) = match replicated_call::read(&self.handle, row.value()) {
            Ok(record) => (Box::new(record), mode),
            Err(RecordError::Sealed { why: SealError::NoKey, .. }) if Instant::now() < until => {
                self.keyless.push_back((until, *key, mode));
                return;
            }
            Err(RecordError::Sealed { why, rest }) => {
                self.stats.keyless.fetch_add(1, Ordering::Relaxed);
                tracing::error!(call = %call_of(*key), %why, "a call ends: its SRTP keys are lost");
                (rest, AdoptMode::End)
            }
            Err(error) => {
                self.stats.unreadable.fetch_add(1, Ordering::Relaxed);
                tracing::error!(call = %call_of(*key), %error, "cannot take over a call: its record is unreadable");
                return;
            }
        };
        self.outage.note_in(&mut record);
        self.stats.adopted.fetch_add(1, Ordering::Relaxed);
        let shard = self.delivery.shard_of(record.shard_hash);
        self.delivery.deliver(shard, Input::Adopt { record, mode });
    }

    /// Drops calls that another node has taken over, without sending anything to the endpoints. All
    /// shards get the command, as this task does not know which of them has a call.
    fn forget(&self, dialogs: &[DialogKey]) {
        for key in dialogs {
            let call = call_of(*key);
            self.delivery.broadcast(|| Input::Command(CoreCommand::Forget(call)));
        }
    }

    /// Marks this node as removed. If it can rejoin by itself, it stops, and joins as a new node at
    /// its next start, when `node/replication.rs` finds the mark.
    fn removed(&self) {
        self.stats.removed.store(true, Ordering::Relaxed);
        tracing::error!("this node was removed from the cluster");
        let Some(mark) = &self.removed else { return };
        if let Err(error) = std::fs::write(mark, "removed from the cluster\n") {
            tracing::error!(%error, "cannot mark the data as that of a removed node");
            return;
        }
        tracing::warn!("stopping: the next start joins the cluster as a new node");
        if let Err(error) = nix::sys::signal::raise(nix::sys::signal::Signal::SIGTERM) {
            tracing::error!(%error, "cannot stop");
        }
    }

    fn state(&self) -> Option<NodeState> {
        let id = self.handle.id();
        self.handle.read(|tables| tables.node(id).map(|node| node.state))
    }

    /// Ends a drain that was requested before this process started: a restarted node serves again.
    /// False if it has to be tried again.
    async fn end_old_drain(&self) -> bool {
        if !matches!(self.state(), Some(NodeState::Draining | NodeState::Drained)) {
            return true;
        }
        let undone = self.handle.propose(Command::drain(self.handle.id(), true)).await;
        if undone.is_ok() {
            tracing::info!("the drain before the restart is over");
        }
        undone.is_ok()
    }

    /// Logs changes of the nodes' states, and accepts calls again after a drain was undone.
    fn note_state(&mut self) {
        let now: BTreeMap<NodeId, NodeState> =
            self.handle.read(|tables| tables.nodes().map(|(id, row)| (id, row.state)).collect());
        super::members::log_changes(&self.states, &now);
        if !now.keys().eq(self.states.keys()) {
            // A node that an address group prefers may have joined, or rejoined under its name.
            self.declared = self.places.is_empty();
        }
        let serves = now.get(&self.handle.id()) == Some(&NodeState::Up);
        self.states = now;
        if self.draining && serves && !self.stats.stranded.load(Ordering::Relaxed) {
            self.draining = false;
            tracing::info!("no longer draining");
            self.reopen();
        }
    }

    /// Drains this node while a link of the floating addresses is lost, if another node can take
    /// over.
    async fn watch_links(&mut self) {
        let Some(lost) = self.links.look(Instant::now()) else { return };
        let known = self.stats.link_lost.swap(lost.into(), Ordering::Relaxed) == u64::from(lost);
        let id = self.handle.id();
        let command = if lost {
            let others = self.handle.read(|tables| others_serve(tables, id));
            if !others || self.state() != Some(NodeState::Up) {
                if !known {
                    tracing::error!(
                        "a link of the floating addresses is lost, and no other node can take them"
                    );
                }
                // Try again: another node may become available.
                self.links.forget();
                return;
            }
            tracing::error!("a link of the floating addresses is lost: other nodes take over");
            Command::drain(id, false)
        } else if self.drains_for_link {
            tracing::info!("the links of the floating addresses are back");
            Command::drain(id, true)
        } else {
            return;
        };
        match self.handle.propose(command).await {
            Ok(_) => self.drains_for_link = lost,
            Err(error) => {
                tracing::warn!(%error, "the cluster was not informed of a link: trying again");
                self.links.forget();
            }
        }
    }

    /// Moves all calls and addresses of this running node to the others.
    async fn drain(&mut self, drain: u64) {
        tracing::warn!("draining: calls and addresses go to the other nodes");
        self.draining = true;
        self.undrained = Some(drain);
        self.stats.stranded.store(false, Ordering::Relaxed);
        // Do this before refusing new calls, so that no call at an address that is about to move is
        // refused.
        self.follow_groups().await;
        self.delivery.broadcast(|| Input::Command(CoreCommand::Drain(true)));
        self.hand_over().await;
        if self.undrained.is_some() && !self.hands_over() {
            tracing::warn!(
                "no other node can take the calls: they stay here until one can, or until they end"
            );
        }
    }

    /// Hands calls and addresses over for a drain once another node can take them. When all nodes
    /// stop at once none can, and this node keeps the addresses: without them it could not even
    /// send a BYE.
    async fn hand_over(&mut self) {
        let Some(drain) = self.undrained else { return };
        let id = self.handle.id();
        let own = self.handle.read(|tables| tables.node(id).map(|node| (node.state, node.drains)));
        let due = own == Some((NodeState::Draining, drain));
        if due && !(self.hands_over() && self.groups.may_release(self.places.keys())) {
            return;
        }
        self.undrained = None;
        if due {
            self.drop_addresses("this node drains").await;
            self.drain_confirmation.begin(drain);
            self.drain_confirmation.send(&self.handle).await;
        }
    }

    /// Whether a drain releases all addresses now: they are dropped already, another node can take
    /// them, or no call needs them.
    fn hands_over(&self) -> bool {
        if !self.draining || self.state() != Some(NodeState::Draining) {
            return false;
        }
        let id = self.handle.id();
        let is_idle = |tables: &Tables| tables.dialogs_of(id).next().is_none();
        self.undrained.is_none() || self.handle.read(|t| others_serve(t, id) || is_idle(t))
    }

    /// Undoes a drain that left calls without a node, because the other nodes began to drain during
    /// the hand-over. This node keeps the calls and their addresses until the calls end.
    async fn take_back(&mut self) {
        let id = self.handle.id();
        let lost = self.handle.read(|tables| {
            let drained = tables.node(id).is_some_and(|n| n.state == NodeState::Drained);
            drained && !others_serve(tables, id) && tables.dialogs_of(id).next().is_some()
        });
        if !lost {
            return;
        }
        self.stats.stranded.store(true, Ordering::Relaxed);
        match self.handle.propose(Command::drain(id, true)).await {
            Ok(_) => {
                tracing::warn!("no other node took the calls that were handed over: they stay here")
            }
            Err(error) => {
                tracing::warn!(%error, "the drain is not undone yet, and no other node took the calls: trying again")
            }
        }
    }
}

/// Whether a node other than `id` can take over calls and addresses.
fn others_serve(tables: &Tables, id: NodeId) -> bool {
    tables.nodes().any(|(other, node)| other != id && node.state.is_eligible())
}

/// Whether this node has finished draining and has no calls left.
pub fn drained(handle: &Handle) -> bool {
    let id = handle.id();
    handle.read(|tables| {
        let done = tables.node(id).is_some_and(|node| node.state == NodeState::Drained);
        done && tables.dialogs_of(id).next().is_none()
    })
}

#[cfg(test)]
#[path = "takeover_tests.rs"]
mod tests;
