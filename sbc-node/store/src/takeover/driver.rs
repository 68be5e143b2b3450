//! Runs the takeover machine as a task. It waits only for the kernel: the addresses expire unless
//! they are refreshed in time.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, TryRecvError, channel};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use sbc_cloud::steward::Verdict;
use sbc_cluster::{
    Admission, Event, Events, Handle, NodeId, NodeState, REMOVED, Signals, Tables, Timer,
};
use sbc_contract::call_id::CallId;
use sbc_contract::{AdoptMode, Census, Input as CoreInput, ReplicatedCall};
use sbc_edge::cluster::config::{ClusterConfig, JoinToken};
use sbc_edge::shard::delivery::{Delivery, EndElsewhere};
use tokio::sync::{Notify, mpsc};

use super::contract::{Host, Input, Link, Output, Settings, Status};
use super::devices::Devices;
use super::machine::Takeover;
use super::version_gate::OwnVersion;
use crate::call_rows::read_to_adopt;
use crate::replicated_call::RecordError;

/// More than there are purposes: a few, and one for each address group. So no answer is dropped.
const PROPOSALS_MAX: usize = 16_384;
/// The time after which inputs are offered again to a shard whose queue was full.
const OFFER_AGAIN: Duration = Duration::from_millis(10);

/// The view that the rest of the node has of the takeover task.
#[derive(Debug, Default)]
pub struct TakeoverHandle {
    status: Mutex<Status>,
    is_removed: AtomicBool,
    admission: Mutex<Admission>,
    drain_undone: Notify,
    own_version: Mutex<OwnVersion>,
    cloud: ArcSwap<Verdict>,
    cloud_changed: Notify,
}

impl TakeoverHandle {
    pub fn status(&self) -> Status {
        self.status.lock().clone()
    }

    /// The input that adopts a call at once, because a message for it has come before its turn. `None` without a
    /// lease, because a node that has just started may own the call only in its old log.
    pub(crate) fn adopt_out_of_turn(
        &self,
        handle: &Handle,
        mut record: Box<ReplicatedCall>,
        mode: AdoptMode,
    ) -> Option<CoreInput> {
        if !handle.lease_valid() {
            return None;
        }
        let now = handle.clock().now();
        let progress = self.status.lock().outage;
        let outages = handle.read(Tables::outages);
        progress.note_in(&mut record, &outages, (now.unix_ms, now.offset_ms), None);
        Some(CoreInput::Adopt { record, mode })
    }

    /// Whether a floating address is on one of this node's devices.
    pub fn is_placed(&self, address: IpAddr) -> bool {
        self.status.lock().placed.contains(&address)
    }

    /// Whether this node was removed from the cluster.
    pub fn is_removed(&self) -> bool {
        self.is_removed.load(Ordering::Relaxed)
    }

    /// Sets whether this node refuses new calls because an operator drains it or it stops. The
    /// cluster reopens a drained node only as the last resort.
    pub fn set_admission(&self, admission: Admission) {
        *self.admission.lock() = admission;
    }

    /// The latest verdict of the steward; empty without a provider.
    pub fn cloud(&self) -> Arc<Verdict> {
        self.cloud.load_full()
    }

    pub fn set_cloud(&self, verdict: Verdict) {
        self.cloud.store(Arc::new(verdict));
        self.cloud_changed.notify_one();
    }

    pub fn own_version(&self) -> OwnVersion {
        *self.own_version.lock()
    }

    pub fn set_own_version(&self, own: OwnVersion) {
        *self.own_version.lock() = own;
    }

    /// Reports that an operator has ended the drain of this node.
    pub fn undo_drain(&self) {
        self.drain_undone.notify_one();
    }
}

/// The node that the machine reads.
struct NodeHost<D> {
    handle: Handle,
    delivery: Arc<Delivery>,
    devices: D,
    shared: Arc<TakeoverHandle>,
}

impl<D: Devices> Host for NodeHost<D> {
    fn lease_age(&self) -> Option<Duration> {
        self.handle.lease_age()
    }

    fn lease_term(&self) -> Option<u64> {
        self.handle.lease_term()
    }

    fn read<R>(&self, look: impl FnOnce(&Tables) -> R) -> R {
        self.handle.read(look)
    }

    fn member_states(&self) -> BTreeMap<NodeId, NodeState> {
        self.handle.member_states()
    }

    fn read_call(&self, value: &[u8]) -> Result<ReplicatedCall, RecordError> {
        read_to_adopt(&self.handle, value)
    }

    fn has_ended(&self, call: CallId) -> bool {
        self.delivery.has_ended(call)
    }

    fn end_elsewhere(&self, call: CallId) -> Option<EndElsewhere> {
        self.delivery.end_elsewhere(call)
    }

    fn link(&self, device: &str) -> Link {
        self.devices.link(device)
    }

    fn is_connected(&self, node: NodeId) -> bool {
        self.handle.status().peers.iter().any(|peer| peer.node == node && peer.connected)
    }

    fn admission(&self) -> Admission {
        *self.shared.admission.lock()
    }

    fn cloud(&self) -> Arc<Verdict> {
        self.shared.cloud()
    }

    fn own_version(&self) -> OwnVersion {
        self.shared.own_version()
    }

    fn unix_ms(&self) -> u64 {
        self.handle.unix_ms()
    }

    fn clock_offset_ms(&self) -> Option<i64> {
        self.handle.clock().now().offset_ms
    }
}

/// The task that takes over and gives up addresses and calls.
pub struct Driver<D> {
    machine: Takeover,
    host: NodeHost<D>,
    events: Events,
    confirmations: Signals,
    /// `None` in a simulation, whose time only the runtime knows.
    timer: Option<Timer>,
    propose_within: Duration,
    /// The answers to proposals. The machine has one under way for each purpose at most.
    proposed: (mpsc::Sender<Input>, mpsc::Receiver<Input>),
    /// The shards' answers to a step of a hand-over, with its number.
    hand_over: Option<(u64, ShardAnswers<usize>)>,
    census: Option<ShardAnswers<Census>>,
    /// The file that marks this node as removed, if the node can rejoin by itself.
    removed_mark: Option<PathBuf>,
}

impl<D: Devices> Driver<D> {
    pub fn new(
        handle: Handle,
        delivery: Arc<Delivery>,
        config: &ClusterConfig,
        devices: D,
    ) -> Driver<D> {
        Driver {
            machine: Takeover::new(handle.id(), &Settings::of(config), Instant::now()),
            events: handle.subscribe_from_start(),
            confirmations: handle.confirmations(),
            timer: None,
            host: NodeHost { handle, delivery, devices, shared: Arc::default() },
            propose_within: config.timing.propose,
            proposed: mpsc::channel(PROPOSALS_MAX),
            hand_over: None,
            census: None,
            removed_mark: config.join.as_ref().and_then(|join| match join.token {
                JoinToken::Key(_) => Some(config.data.join(REMOVED)),
                JoinToken::Text(_) | JoinToken::File(_) => None,
            }),
        }
    }

    #[must_use]
    pub fn with_timer(self, timer: Timer) -> Driver<D> {
        Driver { timer: Some(timer), ..self }
    }

    pub fn handle(&self) -> Arc<TakeoverHandle> {
        Arc::clone(&self.host.shared)
    }

    /// Runs until the cluster node has stopped and the floating addresses are released.
    pub async fn run(mut self) {
        loop {
            let input = self.next_input().await;
            if matches!(input, Input::Event(Event::Removed)) {
                self.mark_removed();
            }
            let is_last = matches!(input, Input::Event(Event::Stopped { .. }));
            self.step(input).await;
            if is_last {
                return;
            }
        }
    }

    async fn next_input(&mut self) -> Input {
        self.host.delivery.flush();
        if let Some(answer) = self.shards_answer() {
            return answer;
        }
        let mut deadline = self.machine.deadline();
        if self.host.delivery.waiting() > 0 {
            deadline = deadline.min(Instant::now() + OFFER_AGAIN);
        }
        tokio::select! {
            biased;
            event = self.events.next() => {
                Input::Event(event.unwrap_or(Event::Stopped { reason: String::new() }))
            }
            Some(answer) = self.proposed.1.recv() => answer,
            () = self.host.shared.drain_undone.notified() => Input::DrainUndone,
            () = self.confirmations.next() => Input::Tick,
            () = self.host.shared.cloud_changed.notified() => Input::Tick,
            () = wait_until(deadline, self.timer.as_mut()) => {
                self.shards_answer().unwrap_or(Input::Tick)
            }
        }
    }

    fn shards_answer(&mut self) -> Option<Input> {
        if let Some((step, answers)) = &mut self.hand_over
            && let Some(waiting) = answers.complete()
        {
            let answer = Input::Answered { step: *step, waiting: waiting.iter().sum() };
            self.hand_over = None;
            return Some(answer);
        }
        let shards = self.census.as_mut()?.complete()?;
        self.census = None;
        Some(Input::Census((shards.len() == self.host.delivery.shards()).then_some(shards)))
    }

    async fn step(&mut self, input: Input) {
        self.machine.handle(Instant::now(), &self.host, input);
        while let Some(output) = self.machine.poll() {
            if let Some(answer) = self.carry_out(output).await {
                self.machine.handle(Instant::now(), &self.host, answer);
            }
        }
        self.host.handle.set_condition(self.machine.status().condition);
        let mut status = self.host.shared.status.lock();
        status.clone_from(self.machine.status());
    }

    /// Returns the answer, if it comes at once.
    async fn carry_out(&mut self, output: Output) -> Option<Input> {
        let delivery = &self.host.delivery;
        match output {
            Output::Device(command) => {
                return Some(Input::Device(self.host.devices.execute(command).await));
            }
            Output::Probe(placed) => {
                let answer = self.host.devices.probe(&placed);
                return answer.map(|mac| Input::InUse(placed.address, mac));
            }
            Output::EndProbe(address) => self.host.devices.end_probe(address),
            Output::ReadClaims(placed) => {
                let claimant = self.host.devices.read_claims(&placed);
                return claimant.map(|mac| Input::Claimed(placed.address, mac));
            }
            Output::EndClaims(address) => self.host.devices.end_claims(address),
            Output::AskGateway(gateway) => {
                let has_answered = self.host.devices.ask_gateway(&gateway);
                return Some(Input::Gateway(gateway, has_answered));
            }
            Output::Propose(purpose, command) => {
                let proposed = self.proposed.0.clone();
                self.host.handle.submit(command, self.propose_within, move |result| {
                    // The task may have ended.
                    let _ = proposed.try_send(Input::Proposed(purpose, result.map(|c| c.outcome)));
                });
            }
            Output::Broadcast(command) => {
                delivery.broadcast(|| CoreInput::Command(command.clone()))
            }
            Output::Adopt { record, mode } => {
                let shard = delivery.shard_of(record.shard_hash);
                delivery.deliver(shard, CoreInput::Adopt { record, mode });
            }
            Output::RepeatByes(record) => {
                delivery
                    .deliver(delivery.shard_of(record.shard_hash), CoreInput::RepeatByes(record));
            }
            Output::Lost(cdr) => delivery.deliver(0, CoreInput::Lost(cdr)),
            Output::HandOver { step, groups, round } => {
                let (done, answers) = channel();
                delivery.hand_over(&groups, round, &done);
                self.hand_over = Some((step, ShardAnswers::new(answers)));
            }
            Output::Disconnect { step, addresses, loss } => {
                let (done, answers) = channel();
                delivery.disconnect(&addresses, loss, &done);
                if let Some(step) = step {
                    self.hand_over = Some((step, ShardAnswers::new(answers)));
                }
            }
            Output::Census => {
                let (done, answers) = channel();
                delivery.census(&done);
                self.census = Some(ShardAnswers::new(answers));
            }
        }
        None
    }

    /// Marks this node as removed. If it can rejoin by itself, it stops, and joins as a new node at
    /// its next start, when `Cluster::start` finds the mark.
    fn mark_removed(&self) {
        self.host.shared.is_removed.store(true, Ordering::Relaxed);
        tracing::error!("this node was removed from the cluster");
        let Some(mark) = &self.removed_mark else { return };
        if let Err(error) = std::fs::write(mark, "removed from the cluster\n") {
            tracing::error!(%error, "cannot mark the data as that of a removed node");
            return;
        }
        tracing::warn!("stopping: the next start joins the cluster as a new node");
        if let Err(error) = nix::sys::signal::raise(nix::sys::signal::Signal::SIGTERM) {
            tracing::error!(%error, "cannot stop");
        }
    }
}

/// The runtime's timer rounds up to the next millisecond, which would slow the adoption of many calls.
async fn wait_until(deadline: Instant, timer: Option<&mut Timer>) {
    if deadline <= Instant::now() {
        tokio::task::yield_now().await;
    } else if let Some(timer) = timer {
        timer.sleep_until(deadline).await;
    } else {
        tokio::time::sleep_until(deadline.into()).await;
    }
}

/// The answers of the shards to one command.
struct ShardAnswers<T> {
    receiver: Receiver<T>,
    received: Vec<T>,
}

impl<T> ShardAnswers<T> {
    fn new(receiver: Receiver<T>) -> ShardAnswers<T> {
        ShardAnswers { receiver, received: Vec::new() }
    }

    /// All answers, once every shard has dropped its sender.
    fn complete(&mut self) -> Option<Vec<T>> {
        loop {
            match self.receiver.try_recv() {
                Ok(answer) => self.received.push(answer),
                Err(TryRecvError::Empty) => return None,
                Err(TryRecvError::Disconnected) => return Some(std::mem::take(&mut self.received)),
            }
        }
    }
}

/// Whether this node has finished draining and has no calls left.
pub fn drained(handle: &Handle) -> bool {
    let id = handle.id();
    handle.read(|tables| {
        let done = tables.node(id).is_some_and(|node| node.state == NodeState::Drained);
        done && tables.dialogs_of(id).next().is_none()
    })
}
