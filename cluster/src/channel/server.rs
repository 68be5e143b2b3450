//! The receiving side. It accepts connections, identifies the caller, and serves streams,
//! snapshots, joining nodes and renewals of certificates. A caller that is uncertified or removed is
//! refused before anything it sent is read.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use rustls::ServerConfig;
use sbc_listen::{Limits, Slots};
use sbc_proto::cluster::v1 as pb;
use sbc_proto::cluster::v1::command::Op;
use sbc_proto::cluster::v1::membership_server::{Membership, MembershipServer};
use sbc_proto::cluster::v1::peer_frame::Body;
use sbc_proto::cluster::v1::replication_server::{Replication, ReplicationServer};
use tokio::net::TcpListener;
use tokio::sync::Notify;
use tokio::sync::mpsc::{Sender, channel};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::{Stream, StreamExt as _};
use tonic::transport::server::Connected as _;
use tonic::{Code, Request, Response, Status, Streaming};

use super::acks::Acks;
use super::auth::{Caller, Connection};
use super::clones::Process;
use super::content::{self, Content, UnexpectedFrame};
use super::join::WITNESS_TOO_EARLY;
use super::key::Proof;
use super::pki::{self, Ca};
use super::validity::{Faults, Times};
use super::{FRAME_BYTES_MAX, Local, snapshot};
use crate::clock;
use crate::raft_node::Input;
use crate::seal::{BadKeys, Keys};
use crate::state::WITNESSES;
use crate::types::{CommandResult, NodeId, Rejection};

/// The lifetime of a token made for a holder of the join key: the time that it has to come up.
const KEY_TOKEN_MS: u64 = 60_000;
/// A member has a few connections, and needs only milliseconds for a handshake.
pub(super) const LIMITS: Limits =
    Limits { server: "peers", connections_max: 256, wait_max: Duration::from_secs(5) };

/// Serves until `closed` is notified.
pub(super) async fn serve(
    local: Arc<Local>,
    listener: TcpListener,
    config: ServerConfig,
    services: Sender<Connection>,
    closed: Arc<Notify>,
) {
    let (accepted, incoming) = channel::<std::io::Result<Connection>>(16);
    let acceptor = TlsAcceptor::from(Arc::new(config));
    let key = local.key.clone();
    let (faults, runtime) = (Arc::clone(&local.faults), local.runtime.clone());
    let accept = tokio::spawn(accept(listener, acceptor, key, accepted, faults, runtime));
    let service = Service { local };
    let sorter = service.clone();
    let incoming = ReceiverStream::new(incoming).filter_map(move |accepted| match accepted {
        Ok(connection) if connection.is_for_services() => {
            sorter.pass_on(connection, &services);
            None
        }
        accepted => Some(accepted),
    });
    let replication = ReplicationServer::new(service.clone())
        .max_decoding_message_size(FRAME_BYTES_MAX)
        .max_encoding_message_size(FRAME_BYTES_MAX);
    let membership = MembershipServer::new(service).max_decoding_message_size(64 * 1024);
    let server = tonic::transport::Server::builder()
        .http2_keepalive_interval(Some(Duration::from_secs(1)))
        .http2_keepalive_timeout(Some(Duration::from_secs(2)))
        .max_concurrent_streams(64)
        .initial_stream_window_size(4 * 1024 * 1024)
        .initial_connection_window_size(8 * 1024 * 1024)
        .add_service(replication)
        .add_service(membership)
        .serve_with_incoming(incoming);
    tokio::select! {
        result = server => if let Err(e) = result {
            tracing::error!(error = %super::with_causes(&e), "the server of the peer channel has failed");
        },
        () = closed.notified() => {}
    }
    accept.abort();
}

/// The handshakes run on `runtime`.
pub(super) async fn accept(
    listener: TcpListener,
    acceptor: TlsAcceptor,
    key: Option<Arc<Proof>>,
    accepted: Sender<std::io::Result<Connection>>,
    faults: Arc<Faults>,
    runtime: tokio::runtime::Handle,
) {
    let mut slots = Slots::new(LIMITS);
    // The handshakes end with this task.
    let mut handshakes = JoinSet::new();
    loop {
        let (tcp, _, slot) = slots.accept(&listener).await;
        while handshakes.try_join_next().is_some() {}
        let (acceptor, key, accepted) = (acceptor.clone(), key.clone(), accepted.clone());
        let faults = Arc::clone(&faults);
        let handshake = async move {
            let secured = slot.handshake(acceptor.accept(tcp)).await;
            match secured.map(|stream| Connection::new(stream, slot, key.as_deref())) {
                // The server may have ended meanwhile.
                Ok(connection) => drop(accepted.send(Ok(connection)).await),
                Err(e) => {
                    tracing::debug!(error = %e, "peer refused in handshake");
                    faults.note_handshake(&e);
                }
            }
        };
        handshakes.spawn_on(handshake, &runtime);
    }
}

#[derive(Clone)]
struct Service {
    local: Arc<Local>,
}

fn caller<T>(request: &Request<T>) -> Option<NodeId> {
    request.extensions().get::<Caller>().and_then(|caller| caller.node)
}

fn holds_key<T>(request: &Request<T>) -> bool {
    request.extensions().get::<Caller>().is_some_and(|caller| caller.by_key)
}

impl Service {
    /// Identifies the caller, which the CA must have certified, and which must not have been removed.
    fn member<T>(&self, request: &Request<T>) -> Result<NodeId, Status> {
        let node = caller(request).ok_or_else(|| Status::unauthenticated("no certificate"))?;
        self.check_member(node)?;
        Ok(node)
    }

    fn check_member(&self, node: NodeId) -> Result<(), Status> {
        self.local.admission.check_caller(node, &self.local.tables.read())
    }

    /// Passes a member's connection to the edge. Closes the connection of any other caller.
    fn pass_on(&self, connection: Connection, services: &Sender<Connection>) {
        let caller = connection.connect_info().node;
        if caller.is_none_or(|node| self.check_member(node).is_err()) {
            tracing::debug!("a caller of services is not a member");
        } else if services.try_send(connection).is_err() {
            tracing::debug!("the edge takes no further connection for its services");
        }
    }

    async fn receive_hello(
        &self,
        from: NodeId,
        frame: Option<pb::PeerFrame>,
    ) -> Result<Arc<Process>, Status> {
        let Some(Body::Hello(hello)) = frame.and_then(|frame| frame.body) else {
            return Err(Status::invalid_argument("hello expected"));
        };
        let own = self.local.hello(&Keys::default());
        if hello.node != from.0 || hello.cluster_id != own.cluster_id {
            return Err(Status::permission_denied("another cluster or another node"));
        }
        let process = self.local.admit(from, &hello).await?;
        if hello.version > self.local.format {
            tracing::info!(peer = %from, version = hello.version, "peer of a later release");
        }
        let keys = self.local.seal_keys.learn(hello.keys);
        keys.map_err(|BadKeys| Status::invalid_argument("bad keys"))?;
        self.local.learn(from, &hello.address);
        self.local.peer_connected(from, hello.takes_death_notices);
        Ok(process)
    }

    fn receive_frame(&self, from: NodeId, frame: pb::PeerFrame) -> Result<(), Status> {
        match content::parse(frame) {
            Ok(Content::Raft(messages)) => {
                for bytes in messages {
                    // A full queue loses messages, as a network would.
                    self.local.mailbox.try_input(Input::Message { from, bytes });
                }
                Ok(())
            }
            Ok(Content::Relay(data)) => {
                // Sending fails only if nobody subscribes.
                let _ = self.local.relayed.send((from, data));
                Ok(())
            }
            Ok(Content::Keys(keys)) => {
                let learned = self.local.seal_keys.learn(keys);
                learned.map_err(|BadKeys| Status::invalid_argument("bad keys"))
            }
            Err(UnexpectedFrame) => Err(Status::invalid_argument("frame out of place")),
        }
    }

    fn count(&self, from: NodeId, bytes: u64, malformed: bool) {
        let peers = self.local.peers.lock();
        if let Some(peer) = peers.get(&from) {
            peer.metrics.received_bytes.fetch_add(bytes, Ordering::Relaxed);
            peer.metrics.malformed.fetch_add(u64::from(malformed), Ordering::Relaxed);
        }
    }

    async fn serve_stream(
        self,
        from: NodeId,
        _admitted: Arc<Process>,
        mut frames: Streaming<pb::PeerFrame>,
        acks: Sender<Result<pb::PeerAck, Status>>,
    ) {
        let mut removed_since = None;
        let mut owed = Acks::default();
        loop {
            let next = match owed.due() {
                None => frames.message().await,
                Some(due) => {
                    let wait = due.saturating_sub(clock::now());
                    let Ok(next) = timeout(wait, frames.message()).await else {
                        if !send_ack(&acks, owed.take(clock::now())).await {
                            return;
                        }
                        continue;
                    };
                    next
                }
            };
            let frame = match next {
                Ok(Some(frame)) => frame,
                Ok(None) => return,
                Err(status) => {
                    let malformed = matches!(status.code(), Code::Internal | Code::OutOfRange);
                    self.count(from, 0, malformed);
                    return;
                }
            };
            let admission = &self.local.admission;
            let checked =
                admission.check_frame(from, &self.local.tables.read(), &mut removed_since);
            // The end of the stream tells the sender of its removal.
            if let Err(status) = checked {
                let _ = acks.send(Err(status)).await;
                return;
            }
            let seq = frame.seq;
            self.count(from, prost::Message::encoded_len(&frame) as u64, false);
            if let Err(status) = self.receive_frame(from, frame) {
                self.count(from, 0, true);
                // The caller may be gone already.
                let _ = acks.send(Err(status)).await;
                return;
            }
            if !send_ack(&acks, owed.note(clock::now(), seq)).await {
                return;
            }
        }
    }

    fn sign(&self, csr: &[u8], node: NodeId) -> Result<(String, String), Status> {
        let (ca, times) = {
            let tables = self.local.tables.read();
            (Ca::from_tables(&tables), Times::now(tables.unix_ms()))
        };
        let ca = ca.map_err(|e| Status::unavailable(e.to_string()))?;
        let certificate = ca.sign(csr, node, times);
        let certificate = certificate.map_err(|e| Status::invalid_argument(e.to_string()))?;
        Ok((certificate, ca.certificate))
    }

    /// Creates a token for a node that holds the join key. The hash is derived from the request, so
    /// that a retry does not admit the same node twice.
    async fn put_token(&self, hash: [u8; 32]) -> Result<(), Status> {
        let known = {
            let tables = self.local.tables.read();
            tables.has_token(&hash)
        };
        if known {
            return Ok(());
        }
        let hash = bytes::Bytes::copy_from_slice(&hash);
        match self.commit(Op::PutToken(pb::PutToken { hash, ttl_ms: KEY_TOKEN_MS })).await? {
            CommandResult::Done { .. } => Ok(()),
            CommandResult::Rejected(why) => Err(Status::failed_precondition(why.to_string())),
            CommandResult::Node(_) => Err(Status::internal("no token was made")),
        }
    }

    async fn commit(&self, op: Op) -> Result<CommandResult, Status> {
        self.local.propose(op).await.map_err(|e| Status::unavailable(e.to_string()))
    }
}

/// Sends an acknowledgement, if there is one. False if the caller is gone.
async fn send_ack(acks: &Sender<Result<pb::PeerAck, Status>>, seq: Option<u64>) -> bool {
    match seq {
        Some(seq) => acks.send(Ok(pb::PeerAck { seq })).await.is_ok(),
        None => true,
    }
}

type AckStream = Pin<Box<dyn Stream<Item = Result<pb::PeerAck, Status>> + Send>>;

#[tonic::async_trait]
impl Replication for Service {
    type StreamStream = AckStream;

    async fn stream(
        &self,
        request: Request<Streaming<pb::PeerFrame>>,
    ) -> Result<Response<AckStream>, Status> {
        let from = self.member(&request)?;
        let mut frames = request.into_inner();
        let first = timeout(LIMITS.wait_max, frames.message()).await;
        let first = first.map_err(|_| Status::deadline_exceeded("no hello"))??;
        let process = self.receive_hello(from, first).await?;
        let (acks, stream) = channel(64);
        tokio::spawn(self.clone().serve_stream(from, process, frames, acks));
        Ok(Response::new(Box::pin(ReceiverStream::new(stream))))
    }

    async fn install_snapshot(
        &self,
        request: Request<Streaming<pb::SnapshotChunk>>,
    ) -> Result<Response<pb::SnapshotDone>, Status> {
        let from = self.member(&request)?;
        snapshot::receive(&self.local, from, request.into_inner()).await?;
        Ok(Response::new(pb::SnapshotDone {}))
    }
}

#[tonic::async_trait]
impl Membership for Service {
    async fn join(
        &self,
        request: Request<pb::JoinRequest>,
    ) -> Result<Response<pb::JoinResponse>, Status> {
        let by_key = holds_key(&request);
        let join = request.into_inner();
        // Check the request before its token is used up.
        let joiner = pki::joiner(&join.csr);
        let joiner = joiner.map_err(|e| Status::invalid_argument(e.to_string()))?;
        if join.witness && self.local.tables.read().format() < WITNESSES {
            return Err(Status::unimplemented(WITNESS_TOO_EARLY));
        }
        let token = if by_key { pki::sha256(&join.csr) } else { pki::sha256(&join.token) };
        if by_key {
            self.put_token(token).await?;
        }
        let add = pb::AddNode {
            name: join.name,
            address: join.address,
            voter: !join.learner,
            witness: join.witness,
            token: bytes::Bytes::copy_from_slice(&token),
            format: join.format,
            joiner: bytes::Bytes::copy_from_slice(&joiner),
        };
        let id = match self.commit(Op::AddNode(add)).await? {
            CommandResult::Node(id) => id,
            CommandResult::Rejected(Rejection::Token) => {
                return Err(Status::permission_denied("token"));
            }
            CommandResult::Rejected(why @ Rejection::Format) => {
                return Err(Status::unimplemented(why.to_string()));
            }
            CommandResult::Rejected(why) => {
                return Err(Status::failed_precondition(why.to_string()));
            }
            CommandResult::Done { .. } => return Err(Status::internal("no id was given")),
        };
        let (certificate, ca) = self.sign(&join.csr, id)?;
        let tables = self.local.tables.read();
        Ok(Response::new(pb::JoinResponse {
            id: id.0,
            cluster_id: bytes::Bytes::copy_from_slice(tables.cluster_id()),
            certificate,
            ca,
            nodes: tables.members().map(|(id, node)| node.to_pb(id)).collect(),
        }))
    }

    async fn ask(
        &self,
        request: Request<pb::AskRequest>,
    ) -> Result<Response<pb::AskReply>, Status> {
        if !holds_key(&request) && caller(&request).is_none() {
            return Err(Status::permission_denied("unknown caller"));
        }
        let process = self.local.process;
        let name = self.local.name.clone();
        let is_member = self.member(&request).is_ok();
        let peer_addresses = if is_member { self.local.working_addresses() } else { Vec::new() };
        Ok(Response::new(pb::AskReply { name, process, peer_addresses, ..pb::AskReply::default() }))
    }

    async fn died(
        &self,
        request: Request<pb::DeathNotice>,
    ) -> Result<Response<pb::DiedReply>, Status> {
        let node = self.member(&request)?;
        let notice = request.into_inner();
        if notice.node != node.0 {
            return Err(Status::permission_denied("the notice is about another node"));
        }
        if !self.local.mailbox.try_input(Input::Death(notice)) {
            return Err(Status::unavailable("this node is overloaded"));
        }
        Ok(Response::new(pb::DiedReply {}))
    }

    async fn renew(
        &self,
        request: Request<pb::RenewRequest>,
    ) -> Result<Response<pb::RenewResponse>, Status> {
        let node = self.member(&request)?;
        let (certificate, ca) = self.sign(&request.get_ref().csr, node)?;
        Ok(Response::new(pb::RenewResponse { certificate, ca }))
    }
}
