//! The two connections to one peer: one for lease requests, heartbeats and votes, so that they
//! never queue behind other messages, and one for the rest. Each has a bounded queue, a task that
//! keeps one stream open, and statistics. Messages that do not fit into the queue are dropped and
//! counted; Raft sends them again.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use rustls::ClientConfig;
use rustls_pki_types::ServerName;
use sbc_base::backoff::Backoff;
use sbc_proto::cluster::v1 as pb;
use sbc_proto::cluster::v1::membership_client::MembershipClient;
use sbc_proto::cluster::v1::peer_frame::Body;
use sbc_proto::cluster::v1::replication_client::ReplicationClient;
use tokio::sync::mpsc::{Receiver, Sender, channel};
use tokio::sync::{Notify, watch};
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::{Channel as Http2, Endpoint};
use tonic::{Code, Streaming};

use super::tls::Connector;
use super::{FRAME_BYTES_MAX, Local, PeerStatus, pki};
use crate::clock;
use crate::raft_node::{Input, is_urgent};
use crate::seal::Keys;
use crate::types::NodeId;

const QUEUE_MAX: usize = 8_192;
const BATCH_BYTES_MAX: usize = 256 * 1024;
const CONNECT_WITHIN: Duration = Duration::from_secs(2);
/// The time that a process may take to answer [`ask`]. A member that lost its machine and returns at
/// another address waits this long for the former one (`clones.rs`).
const ANSWER_WITHIN: Duration = Duration::from_secs(1);
const RECONNECT: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(1));

pub(super) enum Item {
    Raft(Bytes),
    Relay(Bytes),
}

#[derive(Default)]
pub(super) struct Metrics {
    connected: AtomicBool,
    rtt_us: AtomicU64,
    lag_frames: AtomicU64,
    lag_bytes: AtomicU64,
    sent_bytes: AtomicU64,
    pub(super) received_bytes: AtomicU64,
    dropped: AtomicU64,
    connects: AtomicU64,
    pub(super) malformed: AtomicU64,
    pub(super) ignores_guardians: AtomicBool,
}

/// Handle of the tasks. They end when the handle is dropped.
pub(super) struct Peer {
    pub(super) address: watch::Sender<String>,
    /// Statistics of the traffic received from the peer.
    pub(super) metrics: Arc<Metrics>,
    /// The channel to the peer's services, with the address that it connects to.
    pub(super) services: Mutex<Option<(String, Http2)>>,
    log: Lane,
    urgent: Lane,
}

/// One of the connections to a peer.
struct Lane {
    queue: Sender<Item>,
    /// Notified when the peer has connected to this node. A task that waits before its next attempt
    /// then tries at once.
    reachable: Arc<Notify>,
    metrics: Arc<Metrics>,
}

impl Lane {
    fn start(node: NodeId, addresses: watch::Receiver<String>, local: &Arc<Local>) -> Self {
        let (queue, items) = channel(QUEUE_MAX);
        let metrics = Arc::new(Metrics::default());
        let reachable = Arc::new(Notify::new());
        let task = Task {
            node,
            addresses,
            reachable: Arc::clone(&reachable),
            items,
            metrics: Arc::clone(&metrics),
            keys: local.seal_keys.subscribe(),
            local: Arc::clone(local),
        };
        local.streams.spawn(task.run());
        Lane { queue, reachable, metrics }
    }

    fn send(&self, item: Item) -> bool {
        let taken = self.queue.try_send(item).is_ok();
        if !taken {
            self.metrics.dropped.fetch_add(1, Ordering::Relaxed);
        }
        taken
    }

    fn is_connected(&self) -> bool {
        self.metrics.connected.load(Ordering::Relaxed)
    }
}

impl Peer {
    pub(super) fn start(node: NodeId, address: String, local: &Arc<Local>) -> Self {
        let (address, addresses) = watch::channel(address);
        Peer {
            address,
            metrics: Arc::default(),
            services: Mutex::default(),
            log: Lane::start(node, addresses.clone(), local),
            urgent: Lane::start(node, addresses, local),
        }
    }

    pub(super) fn send(&self, item: Item) -> bool {
        let urgent = matches!(&item, Item::Raft(message) if is_urgent(message));
        let lane = if urgent && self.urgent.is_connected() { &self.urgent } else { &self.log };
        lane.send(item)
    }

    pub(super) fn is_connected(&self) -> bool {
        self.log.is_connected()
    }

    /// Notes that the peer has connected to this node.
    pub(super) fn note_reachable(&self) {
        self.log.reachable.notify_one();
        self.urgent.reachable.notify_one();
    }

    pub(super) fn status(&self, node: NodeId) -> PeerStatus {
        let get = |number: &AtomicU64| number.load(Ordering::Relaxed);
        let (log, urgent) = (&self.log.metrics, &self.urgent.metrics);
        PeerStatus {
            node,
            address: self.address.borrow().clone(),
            connected: self.is_connected(),
            rtt_us: get(&urgent.rtt_us),
            lag_frames: get(&log.lag_frames),
            lag_bytes: get(&log.lag_bytes),
            sent_bytes: get(&log.sent_bytes) + get(&urgent.sent_bytes),
            received_bytes: get(&self.metrics.received_bytes),
            dropped: get(&log.dropped) + get(&urgent.dropped),
            connects: get(&log.connects),
            malformed: get(&self.metrics.malformed),
            ignores_guardians: self.metrics.ignores_guardians.load(Ordering::Relaxed),
        }
    }
}

/// Connects to a node, which must prove by its certificate that it is `node`.
pub(super) async fn connect(
    node: NodeId,
    address: String,
    config: Arc<ClientConfig>,
) -> Result<Http2, String> {
    let name = ServerName::try_from(pki::name(node)).map_err(|e| e.to_string())?;
    dial(Connector { address, name, config }).await
}

/// The reply of the process at an address, if it answers with the certificate of `node`.
pub(super) async fn ask(
    node: NodeId,
    address: &str,
    config: Arc<ClientConfig>,
) -> Option<pb::AskReply> {
    let ask = async {
        let channel = connect(node, address.to_owned(), config).await.ok()?;
        let reply = MembershipClient::new(channel).ask(pb::AskRequest::default()).await.ok()?;
        Some(reply.into_inner())
    };
    timeout(ANSWER_WITHIN, ask).await.ok().flatten()
}

pub(super) async fn dial(connector: Connector) -> Result<Http2, String> {
    let endpoint = Endpoint::from_static("http://peer.sbc-cluster")
        .http2_keep_alive_interval(Duration::from_secs(1))
        .keep_alive_timeout(Duration::from_secs(2))
        .keep_alive_while_idle(true)
        .initial_stream_window_size(4 * 1024 * 1024)
        .initial_connection_window_size(8 * 1024 * 1024);
    match timeout(CONNECT_WITHIN, endpoint.connect_with_connector(connector)).await {
        Ok(Ok(channel)) => Ok(channel),
        Ok(Err(e)) => Err(super::with_causes(&e)),
        Err(_) => Err("timeout".to_owned()),
    }
}

struct Task {
    node: NodeId,
    addresses: watch::Receiver<String>,
    reachable: Arc<Notify>,
    items: Receiver<Item>,
    metrics: Arc<Metrics>,
    /// The keys for sealed values, and whether the peer has them all.
    keys: watch::Receiver<Keys>,
    local: Arc<Local>,
}

enum Ended {
    /// The peer was removed from the table.
    Over,
    Lost(String),
}

/// The reason why a wait between two attempts to connect ended.
#[derive(Debug, PartialEq)]
pub(super) enum Wake {
    Timer,
    /// The peer is reachable, or has another address.
    Changed,
    Removed,
}

/// Waits between two attempts to connect. The wait ends early when the peer connects to this node.
/// Otherwise a node that was away for long might be elected while others still wait to reach it,
/// and those would lose their lease.
pub(super) async fn wait_to_reconnect(
    pause: Duration,
    addresses: &mut watch::Receiver<String>,
    reachable: &Notify,
) -> Wake {
    tokio::select! {
        () = tokio::time::sleep(pause) => Wake::Timer,
        () = reachable.notified() => Wake::Changed,
        changed = addresses.changed() => match changed {
            Ok(()) => Wake::Changed,
            Err(_) => Wake::Removed,
        },
    }
}

impl Task {
    async fn run(mut self) {
        let mut backoff = RECONNECT.first;
        loop {
            let before = self.metrics.connects.load(Ordering::Relaxed);
            let ended = self.stream().await;
            self.metrics.connected.store(false, Ordering::Relaxed);
            match ended {
                Ended::Over => return,
                Ended::Lost(reason) => {
                    tracing::debug!(peer = %self.node, %reason, "stream to peer lost");
                }
            }
            if self.metrics.connects.load(Ordering::Relaxed) > before {
                backoff = RECONNECT.first;
            }
            self.local.mailbox.try_input(Input::Unreachable(self.node));
            self.local.connection_failed.notify_one();
            // Messages that waited for this connection are out of date when the next one is open.
            loop {
                match self.items.try_recv() {
                    Ok(_) => self.metrics.dropped.fetch_add(1, Ordering::Relaxed),
                    Err(tokio::sync::mpsc::error::TryRecvError::Empty) => break,
                    Err(tokio::sync::mpsc::error::TryRecvError::Disconnected) => return,
                };
            }
            match wait_to_reconnect(backoff, &mut self.addresses, &self.reachable).await {
                Wake::Timer => backoff = RECONNECT.after(backoff),
                Wake::Changed => backoff = RECONNECT.first,
                Wake::Removed => return,
            }
        }
    }

    async fn stream(&mut self) -> Ended {
        let address = self.addresses.borrow_and_update().clone();
        let config = self.local.client_config();
        let channel = match connect(self.node, address, config).await {
            Ok(channel) => channel,
            Err(reason) => return Ended::Lost(reason),
        };
        let mut client = ReplicationClient::new(channel)
            .max_decoding_message_size(FRAME_BYTES_MAX)
            .max_encoding_message_size(FRAME_BYTES_MAX);
        let (frames, stream) = channel_of_frames();
        let hello = self.local.hello(&self.keys.borrow_and_update());
        let hello = pb::PeerFrame { seq: 0, body: Some(Body::Hello(hello)) };
        if frames.send(hello).await.is_err() {
            return Ended::Lost("closed".to_owned());
        }
        match client.stream(stream).await {
            Ok(answer) => self.pump(frames, answer.into_inner()).await,
            Err(status) => self.refused(&status),
        }
    }

    fn refused(&self, status: &tonic::Status) -> Ended {
        self.local.admission.note_refusal(status);
        if status.code() == Code::AlreadyExists {
            self.local.mailbox.refused(status.message().to_owned());
        }
        Ended::Lost(status.to_string())
    }

    async fn pump(
        &mut self,
        frames: Sender<pb::PeerFrame>,
        mut acks: Streaming<pb::PeerAck>,
    ) -> Ended {
        self.metrics.connected.store(true, Ordering::Relaxed);
        self.metrics.connects.fetch_add(1, Ordering::Relaxed);
        self.metrics.lag_bytes.store(0, Ordering::Relaxed);
        let mut unacked: VecDeque<(u64, u64, Duration)> = VecDeque::new();
        let mut seq = 0;
        loop {
            let first = tokio::select! {
                item = self.items.recv() => match item {
                    Some(item) => Some(item),
                    None => return Ended::Over,
                },
                // The sender lives as long as `local`.
                _ = self.keys.changed() => {
                    self.keys.mark_changed();
                    None
                }
                ack = acks.message() => match ack {
                    Ok(Some(ack)) => {
                        self.note_ack(&mut unacked, ack.seq);
                        continue;
                    }
                    Ok(None) => return Ended::Lost("closed".to_owned()),
                    Err(status) => return self.refused(&status),
                },
                changed = self.addresses.changed() => match changed {
                    Ok(()) => return Ended::Lost("address changed".to_owned()),
                    Err(_) => return Ended::Over,
                },
            };
            let mut bodies = first.map(|first| self.gather(first)).unwrap_or_default();
            // Send new keys before the batch, whose values may be sealed with them.
            if self.keys.has_changed().unwrap_or(false) {
                let keys = self.keys.borrow_and_update().to_pb();
                bodies.insert(0, (Body::SealKeys(pb::SealKeys { keys }), 0));
            }
            for (body, bytes) in bodies {
                seq += 1;
                unacked.push_back((seq, bytes, clock::now()));
                self.metrics.sent_bytes.fetch_add(bytes, Ordering::Relaxed);
                self.metrics.lag_bytes.fetch_add(bytes, Ordering::Relaxed);
                let body = Some(body);
                if frames.send(pb::PeerFrame { seq, body }).await.is_err() {
                    return Ended::Lost("closed".to_owned());
                }
            }
            self.metrics.lag_frames.store(unacked.len() as u64, Ordering::Relaxed);
        }
    }

    /// Takes a batch of waiting messages. A relayed message ends the batch, to keep the order.
    fn gather(&mut self, first: Item) -> Vec<(Body, u64)> {
        let mut messages = Vec::new();
        let mut bytes = 0;
        let mut relay = None;
        let mut next = Some(first);
        while let Some(item) = next.take() {
            match item {
                Item::Raft(message) => {
                    bytes += message.len();
                    messages.push(message);
                    if bytes < BATCH_BYTES_MAX {
                        next = self.items.try_recv().ok();
                    }
                }
                Item::Relay(data) => relay = Some(data),
            }
        }
        let mut bodies = Vec::new();
        if !messages.is_empty() {
            bodies.push((Body::Raft(pb::RaftBatch { messages }), bytes as u64));
        }
        if let Some(data) = relay {
            let bytes = data.len() as u64;
            bodies.push((Body::Relay(data), bytes));
        }
        bodies
    }

    fn note_ack(&self, unacked: &mut VecDeque<(u64, u64, Duration)>, seq: u64) {
        while let Some(&(oldest, bytes, sent)) = unacked.front() {
            if oldest > seq {
                break;
            }
            unacked.pop_front();
            let rtt = clock::now().saturating_sub(sent).as_micros();
            let rtt = u64::try_from(rtt).unwrap_or(u64::MAX);
            self.metrics.rtt_us.store(rtt, Ordering::Relaxed);
            self.metrics.lag_bytes.fetch_sub(bytes, Ordering::Relaxed);
        }
        self.metrics.lag_frames.store(unacked.len() as u64, Ordering::Relaxed);
    }
}

fn channel_of_frames() -> (Sender<pb::PeerFrame>, ReceiverStream<pb::PeerFrame>) {
    let (frames, stream) = channel(16);
    (frames, ReceiverStream::new(stream))
}
