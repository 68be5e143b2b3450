//! The channel between nodes. Each node opens two long-lived streams to each peer and sends on
//! them, with mutual TLS: one for lease confirmations and elections, one for the rest.
//! Snapshots have streams of their own. Only messages of authenticated members reach the core.
//!
//! - `peer.rs`: the sending side
//! - `address_book.rs`, `search.rs`: the addresses of peers, and the search for one that has moved
//! - `server.rs`: the receiving side, and the answers to nodes that join
//! - `services.rs`: connections for services of the edge
//! - `acks.rs`: the timing of acknowledgements
//! - `content.rs`: the permitted content of frames
//! - `snapshot.rs`: the transfer of snapshots
//! - `join.rs`: joining a cluster
//! - `rejoin.rs`: joining again, for a member that cannot run on its files
//! - `discovery.rs`, `etcd.rs`: discovery of members
//! - `bootstrap.rs`: automatic bootstrap of a cluster by nodes without data
//! - `voter.rs`: a node's vote for the founder, on its disk
//! - `lobby.rs`: the server of a node that waits to become a member
//! - `ballot/`: the rules of the vote for a founder
//! - `founding.rs`: a member that has lost its data founds no second cluster
//! - `auth.rs`: mutual authentication of members and joining nodes
//! - `removal.rs`: the refusal of removed nodes, and the proof that it carries
//! - `clones.rs`: refusal of a second process with the data directory of a member
//! - `death.rs`: the notice of a guardian that its node has died
//! - `key.rs`: authentication by the join key
//! - `pki.rs`, `tls.rs`: certificates and their files, TLS
//! - `validity.rs`, `renewal.rs`: the times by which certificates are judged; their renewal

mod acks;
pub(crate) mod address_book;
mod auth;
mod ballot;
pub(crate) mod bootstrap;
mod clones;
pub(crate) mod content;
pub(crate) mod death;
mod discovery;
#[cfg_attr(not(feature = "full"), path = "no_etcd.rs")]
pub(crate) mod etcd;
pub(crate) mod founding;
pub(crate) mod join;
pub(crate) mod key;
mod lobby;
mod peer;
pub(crate) mod pki;
pub(crate) mod rejoin;
pub(crate) mod removal;
mod renewal;
mod search;
mod server;
mod services;
mod snapshot;
#[cfg(test)]
mod tests;
mod tls;
pub(crate) mod validity;
mod voter;

use std::collections::{BTreeSet, HashMap};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use address_book::AddressBook;
use auth::CurrentCertificates;
use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use sbc_proto::cluster::v1 as pb;
use sbc_proto::cluster::v1::command::Op;
use tokio::net::TcpListener;
use tokio::sync::{broadcast, mpsc};

use crate::clock;
use crate::config::Discovery;
use crate::error::{CertificateFault, StartError};
use crate::event::Event;
use crate::join_key::JoinKey;
use crate::mailbox::Mailbox;
use crate::raft_node::{Input, LeaseCell};
use crate::seal::{Keys, SealKeys};
use crate::state::Tables;
use crate::store::Snapshots;
use crate::types::NodeId;

pub use auth::{Caller, Connection};
use clones::Processes;
use peer::{Item, Peer};
use pki::{Files, PkiError, Token};
use removal::{Admission, REMOVED_SEND};
use validity::Faults;

/// The largest frame that is accepted.
const FRAME_BYTES_MAX: usize = 8 * 1024 * 1024;
/// The largest message that is relayed for the edge.
const RELAY_BYTES_MAX: usize = 1024 * 1024;
/// The interval at which the node checks its own row and certificate, and the time of the first check.
pub(crate) const UPKEEP_EVERY: Duration = Duration::from_secs(5);
pub(crate) const FIRST_UPKEEP: Duration = Duration::from_millis(500);

/// State of the connection to a peer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeerStatus {
    pub node: NodeId,
    pub address: String,
    pub connected: bool,
    /// Latest time from sending a frame to its acknowledgement.
    pub rtt_us: u64,
    /// Frames and bytes sent and not acknowledged.
    pub lag_frames: u64,
    pub lag_bytes: u64,
    pub sent_bytes: u64,
    pub received_bytes: u64,
    /// Messages dropped because the queue was full or the stream broke.
    pub dropped: u64,
    pub connects: u64,
    /// Streams of the peer closed for a frame that did not decode.
    pub malformed: u64,
    /// The peer runs an earlier release, which takes no notice of a death.
    pub ignores_guardians: bool,
}

/// The reason why a message was not relayed, or there is no channel to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RelayError {
    #[error("no such peer")]
    NoPeer,
    #[error("the peer is not connected")]
    NotConnected,
    #[error("the queue to the peer is full")]
    Full,
    #[error("more than 1 MiB")]
    TooLarge,
}

/// Everything that the channel needs to start.
pub(crate) struct Setup {
    pub(crate) id: NodeId,
    pub(crate) name: String,
    pub(crate) dir: PathBuf,
    pub(crate) address: String,
    pub(crate) software: String,
    pub(crate) format: u32,
    pub(crate) listen: std::net::SocketAddr,
    pub(crate) key: Option<JoinKey>,
    /// Further addresses at which to look for a peer that does not answer.
    pub(crate) seeds: Option<Discovery>,
    pub(crate) tables: Arc<RwLock<Tables>>,
    pub(crate) mailbox: Mailbox,
    pub(crate) lease: LeaseCell,
    pub(crate) events: broadcast::Sender<Event>,
    pub(crate) relayed: broadcast::Sender<(NodeId, Bytes)>,
    pub(crate) snapshots: Snapshots,
    pub(crate) seal_keys: SealKeys,
    /// For incoming handshakes, certificates and outgoing snapshots, which must not delay a lease.
    pub(crate) runtime: tokio::runtime::Handle,
    /// The driver's runtime, for the streams of Raft's messages.
    pub(crate) streams: tokio::runtime::Handle,
}

/// State that all tasks of the channel share.
struct Local {
    id: NodeId,
    name: String,
    /// The random number by which peers tell this process from others with the same id.
    process: u64,
    processes: Processes,
    address: String,
    software: String,
    format: u32,
    files: Files,
    current: Arc<CurrentCertificates>,
    faults: Arc<Faults>,
    key: Option<Arc<key::Proof>>,
    tables: Arc<RwLock<Tables>>,
    mailbox: Mailbox,
    admission: Admission,
    relayed: broadcast::Sender<(NodeId, Bytes)>,
    snapshots: Snapshots,
    seal_keys: SealKeys,
    runtime: tokio::runtime::Handle,
    streams: tokio::runtime::Handle,
    peers: Mutex<HashMap<NodeId, Peer>>,
    /// Connections for services, until the edge takes the queue.
    service_connections: Mutex<Option<mpsc::Receiver<Connection>>>,
    /// If both are needed, `peers` is locked first.
    book: Mutex<AddressBook>,
    /// Notified when a connection to a peer has failed, which starts the search for that peer.
    connection_failed: Arc<tokio::sync::Notify>,
}

/// The channel's handle.
#[derive(Clone)]
pub(crate) struct Channel {
    local: Arc<Local>,
    closed: Arc<tokio::sync::Notify>,
}

/// An error with its causes, in one line.
fn with_causes(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        // Some errors show their cause as their own text.
        if !text.ends_with(&cause.to_string()) {
            text = format!("{text}: {cause}");
        }
        source = cause.source();
    }
    text
}

impl Channel {
    /// Opens the listening socket and begins to serve, unless this node runs at another address
    /// already. [`Channel::set_peers`] adds the peers.
    pub(crate) fn start(setup: Setup) -> Result<Self, StartError> {
        let failed = |error: PkiError| StartError::Pki(error.to_string());
        let files = Files::new(&setup.dir);
        let loaded = files.load(&tls::provider()).map_err(failed)?;
        let (former, cluster_ms) = {
            let tables = setup.tables.read();
            (tables.node(setup.id).map(|row| row.address.clone()), tables.unix_ms())
        };
        let current = CurrentCertificates::new(loaded, cluster_ms);
        if let Some(former) = former.filter(|former| *former != setup.address) {
            let config = auth::client_config(&current).map_err(|error| failed(error.into()))?;
            let search = clones::find_original(setup.id, former, Arc::new(config));
            if let Some(original) = setup.runtime.block_on(search) {
                return Err(StartError::Copy(original.to_string()));
            }
        }
        let listener =
            setup.streams.block_on(TcpListener::bind(setup.listen)).map_err(|error| {
                StartError::Config(format!("cannot listen at {}: {error}", setup.listen))
            })?;
        Channel::listen(setup, listener, files, current).map_err(failed)
    }

    fn listen(
        setup: Setup,
        listener: TcpListener,
        files: Files,
        current: Arc<CurrentCertificates>,
    ) -> Result<Self, PkiError> {
        let key = setup.key.as_ref().map(key::Proof::new).transpose()?.map(Arc::new);
        let server = auth::server_config(&current, Arc::clone(&setup.tables), key.clone())?;
        let (services, service_connections) = mpsc::channel(services::WAITING_MAX);
        let local = Arc::new(Local {
            id: setup.id,
            name: setup.name,
            process: u64::from_be_bytes(clock::entropy()),
            processes: Processes::default(),
            book: Mutex::new(AddressBook::new(setup.id, setup.address.clone())),
            address: setup.address,
            software: setup.software,
            format: setup.format,
            files,
            current,
            faults: Arc::default(),
            key,
            tables: setup.tables,
            mailbox: setup.mailbox,
            admission: Admission::new(setup.id, setup.events, setup.lease),
            relayed: setup.relayed,
            snapshots: setup.snapshots,
            seal_keys: setup.seal_keys,
            runtime: setup.runtime.clone(),
            streams: setup.streams.clone(),
            peers: Mutex::default(),
            service_connections: Mutex::new(Some(service_connections)),
            connection_failed: Arc::default(),
        });
        let closed = Arc::new(tokio::sync::Notify::new());
        let serve =
            server::serve(Arc::clone(&local), listener, server, services, Arc::clone(&closed));
        setup.streams.spawn(serve);
        setup.runtime.spawn(upkeep(Arc::clone(&local)));
        let failed = Arc::clone(&local.connection_failed);
        setup.runtime.spawn(search::run(Arc::downgrade(&local), failed, setup.seeds));
        Ok(Channel { local, closed })
    }

    fn with_peer<R>(&self, node: NodeId, act: impl FnOnce(&Peer) -> R) -> Option<R> {
        let peers = self.local.peers.lock();
        peers.get(&node).map(act)
    }

    /// Queues a Raft message. If the queue is full the message is lost, and Raft is informed.
    pub(crate) fn send(&self, to: NodeId, bytes: Bytes) {
        let taken = self.with_peer(to, |peer| peer.send(Item::Raft(bytes)));
        if taken != Some(true) {
            self.local.mailbox.try_input(Input::Unreachable(to));
        }
    }

    pub(crate) fn relay(&self, to: NodeId, data: Bytes) -> Result<(), RelayError> {
        if data.len() > RELAY_BYTES_MAX {
            return Err(RelayError::TooLarge);
        }
        self.with_peer(to, |peer| {
            if !peer.is_connected() {
                Err(RelayError::NotConnected)
            } else if peer.send(Item::Relay(data)) {
                Ok(())
            } else {
                Err(RelayError::Full)
            }
        })
        .unwrap_or(Err(RelayError::NoPeer))
    }

    pub(crate) fn send_snapshot(&self, to: NodeId, message: Bytes, index: u64) {
        let local = Arc::clone(&self.local);
        let address = self.with_peer(to, |peer| peer.address.borrow().clone());
        self.local.runtime.spawn(async move {
            let ok = match address {
                Some(address) => snapshot::send(&local, to, address, message, index).await,
                None => Err("no such peer".to_owned()),
            };
            if let Err(reason) = &ok {
                tracing::warn!(peer = %to, %reason, "snapshot not sent");
            }
            local.mailbox.snapshot_sent(to, ok.is_ok()).await;
        });
    }

    /// Updates the peers to match the nodes table. Removed nodes in `leaving` are kept as long as
    /// they count in majorities.
    pub(crate) fn set_peers(&self, tables: &Tables, leaving: BTreeSet<NodeId>) {
        if tables.members().next().is_none() {
            return;
        }
        self.local.admission.follow(tables, leaving);
        let removed = {
            let peers = self.local.peers.lock();
            peers.keys().any(|id| self.local.admission.is_removed(*id, tables))
        };
        if removed {
            self.local.runtime.spawn(drop_removed_peers(Arc::clone(&self.local)));
        }
        let changed = self.local.book.lock().changed_rows(tables);
        for (id, address) in changed {
            self.local.learn(id, &address);
        }
    }

    /// Adds the members listed in the join response as peers. The nodes table replaces them once it
    /// has been replicated to this node.
    pub(crate) fn add_peers(&self, seeds: &join::Seeds) {
        for (id, address) in seeds {
            self.local.learn(*id, address);
        }
    }

    /// Notes an address that discovery reports for a member. It may be that of a machine which the
    /// member has replaced under the same name.
    pub(crate) fn discovered(&self, name: &str, address: &str) {
        let node = {
            let tables = self.local.tables.read();
            tables.members().find(|(_, row)| row.name == name).map(|(id, _)| id)
        };
        if let Some(node) = node {
            self.local.learn(node, address);
        }
    }

    pub(crate) async fn answers(&self, node: NodeId) -> bool {
        self.local.answers(node).await
    }

    pub(crate) fn status(&self) -> Vec<PeerStatus> {
        let peers = self.local.peers.lock();
        let mut list: Vec<_> = peers.iter().map(|(id, peer)| peer.status(*id)).collect();
        list.sort_by_key(|status| status.node);
        list
    }

    pub(crate) fn certificate_faults(&self, has_lease: bool) -> Vec<CertificateFault> {
        self.local.faults.list(has_lease)
    }

    /// Creates a token. Returns it as text for people, and as the hash that is replicated.
    pub(crate) fn new_token(&self) -> (String, [u8; 32]) {
        let token = Token::new(&self.local.current.loaded.load().ca);
        (token.print(), pki::sha256(&token.secret))
    }

    pub(crate) fn close(&self) {
        self.closed.notify_waiters();
        self.local.peers.lock().clear();
    }
}

impl Local {
    fn client_config(&self) -> Arc<rustls::ClientConfig> {
        match auth::client_config(&self.current) {
            Ok(config) => Arc::new(config),
            Err(e) => {
                // The same certificate was valid when it was loaded.
                tracing::error!(error = %e, "no TLS configuration for the connections to peers");
                Arc::new(
                    auth::joiner_config([0; 32])
                        .expect("a configuration without certificates always builds"),
                )
            }
        }
    }

    fn hello(&self, keys: &Keys) -> pb::Hello {
        let tables = self.tables.read();
        pb::Hello {
            version: self.format,
            cluster_id: Bytes::copy_from_slice(tables.cluster_id()),
            node: self.id.0,
            address: self.address.clone(),
            keys: keys.to_pb(),
            process: self.process,
            takes_death_notices: true,
        }
    }

    /// Notes an address for a peer. Returns true if the peer is called there from now on; one that is
    /// connected keeps its address.
    fn learn(self: &Arc<Self>, node: NodeId, address: &str) -> bool {
        let mut peers = self.peers.lock();
        let is_connected = peers.get(&node).is_some_and(Peer::is_connected);
        if !self.book.lock().offer(node, address, is_connected) {
            return false;
        }
        match peers.get(&node) {
            Some(peer) => {
                peer.address.send_replace(address.to_owned());
            }
            None => {
                peers.insert(node, Peer::start(node, address.to_owned(), self));
            }
        }
        true
    }

    /// Notes that a peer has opened its stream to this node, so that it can be reached.
    fn peer_connected(&self, node: NodeId, takes_death_notices: bool) {
        let peers = self.peers.lock();
        if let Some(peer) = peers.get(&node) {
            peer.note_reachable();
            peer.metrics.ignores_guardians.store(!takes_death_notices, Ordering::Relaxed);
        }
    }

    /// Proposes a command of the channel itself.
    async fn propose(&self, op: Op) -> Result<crate::CommandResult, crate::ProposeError> {
        let (sender, receiver) = tokio::sync::oneshot::channel();
        let command = pb::Command { op: Some(op) };
        let reply = Box::new(move |result| {
            // Sending fails if the caller no longer waits.
            let _ = sender.send(result);
        });
        self.mailbox.propose(command, Duration::from_secs(5), reply);
        let committed = receiver.await.unwrap_or(Err(crate::ProposeError::Stopped))?;
        Ok(committed.outcome)
    }

    /// Corrects this node's row in the nodes table.
    async fn update_own_row(&self) {
        let wrong = {
            let tables = self.tables.read();
            tables
                .node(self.id)
                .is_some_and(|row| row.address != self.address || row.software != self.software)
        };
        if wrong {
            let op = Op::UpdateNode(pb::UpdateNode {
                id: self.id.0,
                address: self.address.clone(),
                software: self.software.clone(),
            });
            if let Err(e) = self.propose(op).await {
                tracing::debug!(error = %e, "own address not written yet");
            }
        }
    }
}

/// Drops the streams to removed nodes, after the time in which they can learn of their removal.
async fn drop_removed_peers(local: Arc<Local>) {
    tokio::time::sleep(REMOVED_SEND).await;
    let tables = local.tables.read();
    let mut peers = local.peers.lock();
    peers.retain(|id, _| !local.admission.is_removed(*id, &tables));
    local.book.lock().retain(|id| peers.contains_key(&id));
}

async fn upkeep(local: Arc<Local>) {
    let weak = Arc::downgrade(&local);
    drop(local);
    let mut pause = FIRST_UPKEEP;
    loop {
        tokio::time::sleep(pause).await;
        pause = UPKEEP_EVERY;
        let Some(local) = weak.upgrade() else {
            return;
        };
        local.keep_certificate_valid().await;
        local.update_own_row().await;
        local.admission.forget_report();
    }
}
