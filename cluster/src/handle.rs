//! The handle by which the rest of the node uses the cluster: writes, reads, events, and the
//! commands of an operator. Cheap to clone and usable from any thread. Only `async` methods need a
//! runtime.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use sbc_proto::cluster::v1 as pb;
use sbc_proto::cluster::v1::command::Op;
use tokio::sync::{broadcast, mpsc, oneshot, watch};
use zeroize::Zeroizing;

use crate::backlog::Backlog;
use crate::channel::{Channel, Connection, PeerStatus, RelayError};
use crate::clock;
use crate::command::Command;
use crate::condition::Condition;
use crate::config::Timing;
use crate::driver::Published;
use crate::error::{CertificateFault, DiskFault};
use crate::event::Event;
use crate::mailbox::Mailbox;
use crate::raft_node::{Committed, Counters, Input, LeaseCell, ProposeError, RaftNodeStatus};
use crate::seal::{SealError, SealKeys};
use crate::state::{Node, NodeState, SEALED, Tables};
use crate::time_of_day::Clock;
use crate::types::{CommandResult, NodeId, Rejection};

/// An operator waits for a join token, so its write may take longer than that of a call.
const TOKEN_WITHIN: Duration = Duration::from_secs(5);

/// The running cluster node. It stops when the last clone is dropped, or by [`Handle::stop`].
#[derive(Clone)]
pub struct Handle {
    pub(crate) shared: Arc<Shared>,
}

pub(crate) struct Shared {
    pub(crate) id: NodeId,
    pub(crate) timing: Timing,
    pub(crate) mailbox: Mailbox,
    pub(crate) tables: Arc<RwLock<Tables>>,
    pub(crate) lease: LeaseCell,
    pub(crate) boot: Arc<AtomicU64>,
    pub(crate) events: broadcast::Sender<Event>,
    /// Subscribed before the node ran, until [`Handle::subscribe_from_start`] takes it.
    pub(crate) first_subscriber: Mutex<Option<broadcast::Receiver<Event>>>,
    pub(crate) changes: broadcast::Sender<Event>,
    pub(crate) relayed: broadcast::Sender<(NodeId, Bytes)>,
    pub(crate) published: Arc<Published>,
    pub(crate) channel: Option<Channel>,
    /// Takes the messages of [`Handle::relay`] in a simulation, which has no channel.
    pub(crate) simulated_relay: Option<std::sync::mpsc::SyncSender<(NodeId, Bytes)>>,
    pub(crate) seal_keys: SealKeys,
    pub(crate) thread: Mutex<Option<JoinHandle<()>>>,
    pub(crate) runtime: Mutex<Option<tokio::runtime::Runtime>>,
}

impl Handle {
    /// This node's id.
    pub fn id(&self) -> NodeId {
        self.shared.id
    }

    /// Writes `command`, waiting at most [`Timing::propose`].
    pub async fn propose(&self, command: Command) -> Result<Committed, ProposeError> {
        self.propose_within(command, self.shared.timing.propose).await
    }

    /// Writes `command`, waiting at most `timeout`. It may still be committed after a timeout.
    pub async fn propose_within(
        &self,
        command: Command,
        timeout: Duration,
    ) -> Result<Committed, ProposeError> {
        let (sender, receiver) = oneshot::channel();
        self.submit(command, timeout, move |result| {
            // The receiver may have been dropped with its future.
            let _ = sender.send(result);
        });
        receiver.await.unwrap_or(Err(ProposeError::Stopped))
    }

    /// Like [`Handle::propose_within`], but does not retry after the timeout. This is for a write that
    /// its author may repeat otherwise at another node, and that must not then overwrite the later one.
    /// A copy that has reached a log may still be committed.
    pub async fn propose_or_withdraw(
        &self,
        command: Command,
        timeout: Duration,
    ) -> Result<Committed, ProposeError> {
        let result = self.propose_within(command.clone(), timeout).await;
        if matches!(result, Err(ProposeError::Timeout | ProposeError::NoQuorum)) {
            // If the mailbox is full, the command is retried as others are.
            self.shared.mailbox.try_input(Input::Withdraw(command.0));
        }
        result
    }

    /// Writes `command` from a thread without a runtime. `done` is called exactly once and must
    /// only hand the result over: it runs on the driver's thread, or on this one if the command is
    /// refused at once.
    pub fn submit(
        &self,
        command: Command,
        timeout: Duration,
        done: impl FnOnce(Result<Committed, ProposeError>) + Send + 'static,
    ) {
        self.shared.mailbox.propose(command.0, timeout, Box::new(done));
    }

    /// Reads the tables as they are on this node. No log entry can be applied until `look` returns,
    /// so copy what you need and return.
    pub fn read<R>(&self, look: impl FnOnce(&Tables) -> R) -> R {
        look(&self.shared.tables.read())
    }

    /// Number of this run of the node. Bindings record the run that wrote them.
    pub fn boot(&self) -> u64 {
        self.shared.boot.load(Ordering::Relaxed)
    }

    /// A key that all nodes of the cluster share, one for each `label`. It is derived (HMAC-SHA256)
    /// from a secret that was drawn when the cluster was made and is replicated only in the log.
    /// `None` until this node has the tables.
    pub fn secret(&self, label: &str) -> Option<[u8; 32]> {
        self.read(|tables| {
            let secret = tables.reserved_setting(crate::channel::pki::SECRET)?;
            let key = ring::hmac::Key::new(ring::hmac::HMAC_SHA256, secret);
            ring::hmac::sign(&key, label.as_bytes()).as_ref().try_into().ok()
        })
    }

    /// Encrypts a value for the tables under a key that exists only in the members' memory. Whoever
    /// opens it must give the same `context`. `None` while a member runs a release that cannot open
    /// it.
    pub fn seal(&self, context: &[u8], value: Vec<u8>) -> Option<Vec<u8>> {
        let (format, clock_ms) = self.read(|tables| (tables.format(), tables.clock_ms()));
        // The clock of a new cluster is 0 until its first tick. A key of that time would count as expired.
        let now_ms = if clock_ms == 0 { clock::wall_ms() } else { clock_ms };
        (format >= SEALED).then(|| self.shared.seal_keys.seal(now_ms, context, value))
    }

    /// Decrypts what [`Handle::seal`] returned on any member.
    ///
    /// # Errors
    /// When no member that has run since then has the key, or the value is not for this `context`.
    pub fn open(&self, context: &[u8], sealed: &[u8]) -> Result<Zeroizing<Vec<u8>>, SealError> {
        self.shared.seal_keys.open(context, sealed)
    }

    /// Changes of bindings and bans from now on, in the order of the log. They are separate from
    /// [`Handle::subscribe`] because there may be many.
    pub fn changes(&self) -> Events {
        Events(self.shared.changes.subscribe())
    }

    /// Events from now on.
    pub fn subscribe(&self) -> Events {
        Events(self.shared.events.subscribe())
    }

    /// All events since the node started, for the one task that must miss none: a restarted node
    /// may report its calls to adopt before its caller runs again. Later calls of this method get
    /// the events from now on.
    pub fn subscribe_from_start(&self) -> Events {
        let first = self.shared.first_subscriber.lock().take();
        first.map_or_else(|| self.subscribe(), Events)
    }

    /// Whether a majority has confirmed this node within the lease. Ask this before using a
    /// floating address. It costs one atomic load and a clock read, cheap enough for every packet.
    pub fn lease_valid(&self) -> bool {
        self.shared.lease.is_valid(clock::now())
    }

    /// The number of the current *term* of the lease, which ends with each lapse; `None` without a lease. A thread
    /// that was stalled compares two readings to learn whether other nodes may have taken over meanwhile.
    pub fn lease_term(&self) -> Option<u64> {
        self.shared.lease.term(clock::now())
    }

    /// Sets the condition that this node reports to the leader from now on.
    pub fn set_condition(&self, condition: Condition) {
        self.shared.lease.set_condition(condition);
    }

    /// Whether a majority has confirmed this running process yet. Until then the tables may lack
    /// what the process before it wrote last.
    pub fn has_had_lease(&self) -> bool {
        self.shared.lease.was_granted()
    }

    /// The time since proposals of this node last left for a leader. No other node knows one that was made since.
    pub fn proposed_ago(&self) -> Duration {
        self.shared.lease.proposed_ago(clock::now())
    }

    /// An upper bound on the part of the hand-over delay that has elapsed since the latest
    /// confirmation; `None` without a lease. Other nodes take nothing over before the whole delay
    /// has elapsed. On slow links the delay starts some time after the confirmation was requested.
    pub fn lease_age(&self) -> Option<Duration> {
        self.shared.lease.age(clock::now())
    }

    /// The source of the time of day, which most members agree on.
    pub fn clock(&self) -> &Clock {
        &self.shared.published.clock
    }

    /// The time of day in Unix milliseconds, by [`Handle::clock`].
    pub fn unix_ms(&self) -> u64 {
        self.clock().now().unix_ms
    }

    /// Signals each confirmation of the lease from now on.
    pub fn confirmations(&self) -> Signals {
        Signals(self.shared.lease.renewals())
    }

    /// Signals each change of the tables from now on.
    pub fn writes(&self) -> Signals {
        Signals(self.shared.published.written.subscribe())
    }

    /// The floating addresses that this node holds now.
    pub fn owned_addresses(&self) -> Vec<String> {
        if !self.lease_valid() {
            return Vec::new();
        }
        self.read(|tables| {
            tables
                .addresses()
                .filter(|(_, row)| row.is_held_by(self.shared.id))
                .map(|(address, _)| address.to_owned())
                .collect()
        })
    }

    pub fn status(&self) -> Status {
        let core = RaftNodeStatus::clone(&self.shared.published.status.load());
        let peers = self.shared.channel.as_ref().map(Channel::status).unwrap_or_default();
        let (nodes, digest) = self.read(|tables| {
            let nodes = tables.members().map(|(id, node)| (id, node.clone())).collect();
            (nodes, tables.digest())
        });
        Status {
            lease_valid: self.lease_valid(),
            core,
            counters: **self.shared.published.counters.load(),
            peers,
            nodes,
            digest,
        }
    }

    /// This node's waiting and committed writes, for a [`crate::BacklogMeter`].
    pub fn backlog(&self) -> Backlog {
        let status = self.shared.published.status.load();
        let waiting = status.pending + self.shared.mailbox.proposals();
        Backlog { waiting, committed: status.done_seq }
    }

    /// The time for which [`Handle::propose`] waits.
    pub fn commit_wait(&self) -> Duration {
        self.shared.timing.propose
    }

    /// The present fault of the disk that has the node's directory.
    pub fn disk_fault(&self) -> Option<DiskFault> {
        self.shared.published.disk_fault.lock().clone()
    }

    /// The present faults of the certificates by which members know each other.
    pub fn certificate_faults(&self) -> Vec<CertificateFault> {
        let Some(channel) = &self.shared.channel else { return Vec::new() };
        channel.certificate_faults(self.lease_valid())
    }

    /// The number of times that this node has found its log or snapshot damaged while it ran.
    pub fn damages_found(&self) -> u64 {
        self.shared.published.damages_found.load(Ordering::Relaxed)
    }

    /// Hands the leadership to `to`, if this node leads.
    pub fn transfer_leader(&self, to: NodeId) {
        self.shared.mailbox.input(Input::TransferLeader(to));
    }

    /// Writes a snapshot now and shortens the log.
    pub fn take_snapshot(&self) {
        self.shared.mailbox.input(Input::TakeSnapshot);
    }

    /// Creates a token with which one node may join until `ttl` has passed. It contains the hash of
    /// the cluster's CA, by which the joiner recognises the cluster.
    pub async fn create_join_token(&self, ttl: Duration) -> Result<String, JoinTokenError> {
        let channel = self.shared.channel.as_ref().ok_or(JoinTokenError::NoChannel)?;
        let (token, hash) = channel.new_token();
        let ttl_ms = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
        let hash = Bytes::copy_from_slice(&hash);
        let command = Command::new(Op::PutToken(pb::PutToken { hash, ttl_ms }));
        match self.propose_within(command, TOKEN_WITHIN).await?.outcome {
            CommandResult::Done { .. } => Ok(token),
            CommandResult::Node(_) => Err(Rejection::Malformed.into()),
            CommandResult::Rejected(why) => Err(why.into()),
        }
    }

    /// Messages that other nodes send with [`Handle::relay`], from now on. A reader that falls
    /// behind by thousands loses the oldest.
    pub fn relayed(&self) -> Relayed {
        Relayed(self.shared.relayed.subscribe())
    }

    /// Sends bytes to another node, which receives them from [`Handle::relayed`]: in order, each at
    /// most once.
    pub fn relay(&self, to: NodeId, data: Bytes) -> Result<(), RelayError> {
        match (&self.shared.channel, &self.shared.simulated_relay) {
            (Some(channel), _) => channel.relay(to, data),
            (None, Some(queue)) => queue.try_send((to, data)).map_err(|_| RelayError::Full),
            (None, None) => Err(RelayError::NoPeer),
        }
    }

    /// Whether another member answers a new connection within a second. The tables and [`Handle::status`] show
    /// a member as alive for a while after its machine has died. True in a simulation, which has no channel.
    pub async fn answers(&self, member: NodeId) -> bool {
        match &self.shared.channel {
            Some(channel) => channel.answers(member).await,
            None => true,
        }
    }

    /// The connections that members open with [`Handle::service_channel`], for a gRPC server of the
    /// edge. A connection may outlive its caller's membership. `None` after the first call, and on a
    /// node that does not listen.
    pub fn service_connections(&self) -> Option<mpsc::Receiver<Connection>> {
        self.shared.channel.as_ref()?.service_connections()
    }

    /// A channel to the gRPC services of another member, on a connection that Raft does not use. A
    /// node of an earlier release answers `Unimplemented`. Must be called inside the runtime that
    /// is to carry the connection.
    pub fn service_channel(&self, to: NodeId) -> Result<tonic::transport::Channel, RelayError> {
        self.shared.channel.as_ref().ok_or(RelayError::NoPeer)?.service_channel(to)
    }

    /// The states of the members as operators see them. The tables have a new member as up shortly
    /// before it gets its vote. Until then it protects no majority, and counts as joining.
    pub fn member_states(&self) -> BTreeMap<NodeId, NodeState> {
        let status = self.shared.published.status.load();
        let state = |(id, node): (NodeId, &Node)| match node.state {
            NodeState::Up if node.voter && !status.voters.contains(&id) => (id, NodeState::Joining),
            state => (id, state),
        };
        self.read(|tables| tables.members().map(state).collect())
    }

    /// Whether this node was removed but the others still need its vote. It must not stop then, or
    /// they might never have a majority again.
    pub fn is_leaving(&self) -> bool {
        self.shared.published.status.load().leaving.contains(&self.shared.id)
    }

    /// Waits until the node has stopped by itself, and returns the reason. It never takes part in the
    /// cluster again, so its process should end.
    pub async fn failure(&self) -> String {
        let mut events = self.subscribe();
        loop {
            if let Some(reason) = self.shared.published.failure.get() {
                return reason.clone();
            }
            // The events do not end while this handle exists.
            events.next().await;
        }
    }

    /// Stops and waits until what was accepted is on disk. Blocks for a few milliseconds.
    pub fn stop(&self) {
        self.shared.stop();
    }
}

impl Shared {
    fn stop(&self) {
        let thread = self.thread.lock().take();
        if let Some(thread) = thread {
            self.mailbox.stop();
            // A panic of the driver was reported as an event.
            let _ = thread.join();
        }
        if let Some(channel) = &self.channel {
            channel.close();
        }
        if let Some(runtime) = self.runtime.lock().take() {
            runtime.shutdown_background();
        }
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        self.stop();
    }
}

/// The reason why no token was created.
#[derive(Debug, thiserror::Error)]
pub enum JoinTokenError {
    #[error("this node has no peer channel: set `listen`")]
    NoChannel,
    #[error(transparent)]
    Propose(#[from] ProposeError),
    #[error(transparent)]
    Rejected(#[from] Rejection),
}

/// The state that `sbcctl cluster status` shows.
#[derive(Clone, Debug)]
pub struct Status {
    pub lease_valid: bool,
    pub core: RaftNodeStatus,
    pub counters: Counters,
    pub peers: Vec<PeerStatus>,
    pub nodes: Vec<(NodeId, Node)>,
    /// Equal on nodes whose `core.applied` is equal, except while one catches up after a failure of its disk.
    pub digest: u128,
}

/// Messages of other nodes, in the order in which they arrive.
pub struct Relayed(broadcast::Receiver<(NodeId, Bytes)>);

impl Relayed {
    /// The next message; `None` once the node has stopped.
    pub async fn next(&mut self) -> Option<(NodeId, Bytes)> {
        loop {
            match self.0.recv().await {
                Ok(item) => return Some(item),
                Err(broadcast::error::RecvError::Lagged(_)) => {}
                Err(broadcast::error::RecvError::Closed) => return None,
            }
        }
    }
}

/// Wakes one task. Signals that come while it does not wait count as one.
pub struct Signals(watch::Receiver<()>);

impl Signals {
    /// Waits for the next signal, or for ever if the node is gone.
    pub async fn next(&mut self) {
        if self.0.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

/// Events in their order. A subscriber that falls behind by thousands gets [`Event::Reloaded`]
/// instead of the events it missed, and must read the tables again.
pub struct Events(pub(crate) broadcast::Receiver<Event>);

impl Events {
    /// The next event; `None` once the node and all its handles are gone. Works on any async runtime.
    pub async fn next(&mut self) -> Option<Event> {
        match self.0.recv().await {
            Ok(event) => Some(event),
            Err(broadcast::error::RecvError::Lagged(_)) => Some(Event::Reloaded),
            Err(broadcast::error::RecvError::Closed) => None,
        }
    }
}
