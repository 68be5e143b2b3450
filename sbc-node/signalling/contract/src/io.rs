//! The contract between one shard's core and the edge that owns its sockets and clock.
//!
//! ```text
//! core.handle(now, input, &mut anchor);           // one mutation
//! while let Some(output) = core.poll() { … }      // then drain
//! core.deadline()                                 // when to call handle(now, Input::Tick)
//! ```

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use sbc_queue_types::{Address, AgentChange};

use super::{
    AudioEvent, Cdr, CdrAttempt, ComponentCommand, Config, DialogName, JoinMessage, MediaReport,
    MissedTime, PickupMessage, RecordedFile, RecordingEvent, RecordingFault, RefusedRequest,
    Replaced, ReplicatedCall, ReplicatedSubscription, ShardAddress, WatchReport,
};
use crate::call_id::CallId;
use crate::consult::{Reply, ServiceQuery};
use crate::media::{MediaId, Mos, Side, SrtpKeys};
pub use crate::net::{Destination, ResolveQuery, SendError, SendToken, Transmit};
use crate::net::{Flow, InterfaceId, Target, Transport};
use crate::presence;
use crate::registrar::{
    AorRecord, AorState, AskUser, Device, DirectoryReply, Gone, LocatedContact,
};
use crate::routing::{Account, CapacityRequest, PeerProblem};
use crate::servers::Server;
use crate::sip::{Message, Method};

/// The header in which a request to a gateway names its sender. The gateway to SMS repeats the value in
/// the receipt, which then goes only to that sender. An empty value names nobody.
pub const RETURN_PATH_HEADER: &str = "Return-Path";

/// Identifies a resolution, so that [`Input::Resolved`] can refer to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ResolveId(pub u64);

/// Identifies a replicated write, so that [`Input::Stored`] can refer to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct StoreId(pub u64);

/// An input from the edge to the core.
#[derive(Debug)]
pub enum Input {
    /// The clock reached [`ShardCore::deadline`](crate::ShardCore::deadline); nothing else happened.
    Tick,
    /// One whole SIP message (a datagram, or a frame cut out of a stream), or a STUN response to a
    /// keepalive.
    Message { flow: Flow, data: Bytes },
    /// A message as in [`Input::Message`] that must be handled on this node: it came back from
    /// [`Output::FindNode`], or another node received it and passed it on.
    Here { flow: Flow, data: Bytes },
    /// Another node refuses an INVITE from an address of this node. The response is sent, unless this node has
    /// taken a retransmission of that INVITE as a new request.
    Refusal { flow: Flow, response: Box<Message> },
    /// A transmission failed.
    SendFailed { token: SendToken, error: SendError },
    /// A connection closed; transactions that wait for it fail over. `flow` is that of the messages
    /// received on it: `conn` is set and `remote` is the far end.
    ConnClosed { flow: Flow },
    /// The answer to [`Output::Resolve`], best target first.
    Resolved { id: ResolveId, result: Result<Vec<Target>, ResolveError> },
    /// Both directions of a session have been silent for its timeout.
    MediaTimeout { session: MediaId },
    /// A remote endpoint was latched or moved, or the RTP numbers that it hears have changed (worth
    /// replicating).
    MediaLatched { session: MediaId },
    /// A DTLS handshake with an endpoint has agreed on SRTP keys (worth replicating).
    MediaSecured { session: MediaId, stream: usize, side: Side, keys: Box<SrtpKeys> },
    /// The media of an endpoint cannot be protected as agreed.
    MediaInsecure { session: MediaId, reason: &'static str },
    /// Something has happened in the audio of a session.
    MediaReport { session: MediaId, report: MediaReport },
    /// The relay has finished a file of a call that goes on.
    Recorded { session: MediaId, file: Box<RecordedFile> },
    /// Audio does not reach the file of a call.
    RecordingLost { session: MediaId, fault: RecordingFault },
    /// The outcome of [`Output::Store`]. `replicated` is false when the bounded wait ran out or
    /// there is no quorum: the call goes on, counted as unreplicated.
    Stored { id: StoreId, replicated: bool },
    /// Like an [`Input::Stored`] that is not `replicated`, for bindings on a node without a lease.
    StoredWithoutLease(StoreId),
    /// Carry on a call of another node that is down or drains.
    Adopt { record: Box<ReplicatedCall>, mode: AdoptMode },
    /// Another process has ended this call, and its BYEs may not have arrived.
    RepeatByes(Box<ReplicatedCall>),
    /// A call of this node cannot be continued from its record, and ends with this CDR.
    Lost(Box<Cdr>),
    /// Carry on a subscription, because a request has come for it and this node has only its record.
    AdoptSubscription(Box<ReplicatedSubscription>),
    /// The last [`Record::Subscription`] with this local tag was not committed.
    SubscriptionUnstored(Box<str>),
    /// The replicated bindings of a user, at start and whenever another node writes them. Goes to
    /// the shard that owns the address of record ([`ShardCore::shard_of_aor`]).
    ///
    /// [`ShardCore::shard_of_aor`]: crate::ShardCore::shard_of_aor
    Bindings(Box<AorState>),
    /// The bindings in the last [`Record::Aor`] of this address of record were refused. The next
    /// refresh writes them.
    BindingsUnstored(Box<str>),
    /// Writes of this address of record have failed, and the cluster takes writes again. `gone` has
    /// the deletions among them.
    RewriteBindings { aor: Box<str>, gone: Vec<Gone> },
    /// Another shard of this node asks where a user is.
    Locate { from: u32, id: ResolveId, ask: Box<Locate> },
    /// The answer to an [`Input::Locate`] sent by [`Output::Shard`]; empty when the user is offline
    /// or the query was lost.
    Located { id: ResolveId, found: Vec<LocatedContact> },
    /// Phones of the users of one shard have registered from other addresses. Goes to every shard.
    PhonesMoved(Arc<[crate::registrar::PhoneMove]>),
    /// Another shard of this node has a request for a user of this one.
    Serve { from: u32, id: ResolveId, ask: Box<presence::Ask> },
    /// The answer to [`Input::Serve`]; 503 if the request was lost.
    Served { id: ResolveId, answer: Box<presence::PresenceReply> },
    /// A presence update about a user, for the shard that owns the address of record.
    PresenceUpdate { aor: Box<str>, update: Box<presence::PresenceUpdate> },
    /// An IMS core has deregistered identities of a device; for the shard that owns the address of record.
    Deregistered { aor: Box<str>, device: u64, identities: Box<[Box<str>]> },
    /// Another shard of this node asks which call a dialog belongs to.
    FindDialog { from: u32, id: ResolveId, name: Box<DialogName> },
    /// The answer to [`Input::FindDialog`]. If it names no call, the edge looks in the replicated
    /// state before it delivers the answer (see [`Output::Shard`]): another node may hold the call.
    DialogFound { id: ResolveId, name: Box<DialogName>, found: Option<Box<Replaced>> },
    /// A transfer on another shard of this node replaces a call of this one that still rings. The
    /// name is that of the dialog with its caller.
    Withdraw(Box<DialogName>),
    /// A message of an attended transfer, from another shard of this node.
    Join(JoinMessage),
    /// A message of a call pickup, from a shard of any node.
    Pickup(Box<PickupMessage>),
    /// A command of a component beside the core.
    Component(Box<ComponentCommand>),
    /// Another shard of this node needs a connection to the peer of a trunk; its own has closed.
    FindPeer { from: u32, interface: InterfaceId, host: IpAddr },
    /// The answer to [`Input::FindPeer`]: a connection that another shard has from the peer.
    PeerFound { flow: Flow },
    /// The registrations with trunks that this node is responsible for. Goes to the shard that
    /// probes ([`Core::probe_trunks`]). A standalone node does all of them and never gets this
    /// input.
    ///
    /// [`Core::probe_trunks`]: crate::shard::Core::probe_trunks
    Duties(Duties),
    /// The answer to [`Output::FindUser`].
    UserFound { id: ResolveId, found: DirectoryReply },
    /// The answer to [`Output::RequestCapacity`]. The decision is already entered in the gate.
    CapacityAnswered { id: ResolveId },
    /// The answer to [`Output::Ask`].
    Answered { id: ResolveId, reply: Reply },
    /// A command of an operator or of the edge.
    Command(Command),
    /// A new configuration; existing calls keep the settings that they began with.
    Configure(Arc<Config>),
}

/// The registrations with trunks that a node is responsible for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Duties {
    pub all: Vec<Duty>,
    /// Remove the contacts of all other registrations from their registrars: no other node carries
    /// them on.
    pub withdraw: bool,
}

/// One registration with a trunk that this node is responsible for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Duty {
    pub trunk: Arc<str>,
    pub aor: Arc<str>,
    /// The registration as the previous node stored it.
    pub before: Option<HeldRegistration>,
}

/// Our registration at a trunk's registrar, stored so that another node can carry it on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeldRegistration {
    /// URI of the registered Contact.
    pub contact: Box<str>,
    pub call_id: Box<str>,
    /// CSeq of the last request.
    pub cseq: u32,
    /// The expiry of the registration, in Unix milliseconds.
    pub until_ms: u64,
    /// The registrar that accepted it; `None` in records of earlier releases.
    pub server: Option<(Transport, SocketAddr)>,
    /// Its Service-Route (RFC 3608).
    pub routes: Vec<Box<str>>,
}

impl HeldRegistration {
    /// The data that calls of the account need, on any node.
    pub fn account(&self, interface: InterfaceId) -> Option<Account> {
        let (transport, addr) = self.server?;
        Some(Account { server: Server { interface, transport, addr }, routes: self.routes.clone() })
    }
}

/// A query for the current contacts of a user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Locate {
    /// The address of record.
    pub aor: String,
    /// A method that the contact must support.
    pub method: Method,
    pub device: Device,
    /// The call that a push notification to a sleeping `device` names. Without it, none is sent.
    pub call: Option<Box<crate::consult::WakeCall>>,
}

/// The reason why a name did not resolve (RFC 3263).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResolveError {
    /// The name does not exist or has no address.
    NotFound,
    /// The servers did not answer in time.
    Timeout,
}

/// A request from the core to the edge.
#[derive(Debug)]
pub enum Output {
    Transmit(Transmit),
    /// Start a resolution; the answer comes as [`Input::Resolved`]. Never blocks the shard.
    Resolve {
        id: ResolveId,
        query: ResolveQuery,
    },
    /// Keep the connection to a server open until this time: we registered by it, and the server
    /// sends calls by it. All shards send their requests to the server by it too.
    KeepServerConnection {
        interface: InterfaceId,
        target: Target,
        until: Instant,
    },
    /// Keep a connection open until then even if it is silent: a phone is registered on it.
    KeepPhoneConnection {
        flow: Flow,
        until: Instant,
    },
    /// Write a record to the replicated state; answered by [`Input::Stored`] when `wait` is set.
    Store {
        id: StoreId,
        wait: Option<Duration>,
        record: Record,
    },
    /// A message that matches no dialog or transaction here but may belong to another node. The
    /// edge passes it on, or returns it as [`Input::Here`].
    FindNode {
        wanted: MessageOwner,
        flow: Flow,
        data: Bytes,
    },
    /// Hand this input to a shard of this node, possibly the sender itself. If an [`Input::Locate`]
    /// or [`Input::FindDialog`] cannot be delivered, the edge answers that nothing was found, and to
    /// an [`Input::Serve`] with 503. The
    /// edge looks up an [`Input::DialogFound`] without a call in the replicated state before it
    /// delivers it.
    Shard {
        shard: u32,
        input: Box<Input>,
    },
    /// Give a message of a call pickup to a shard of another node, or without `to` to all shards of all
    /// other nodes. It may be lost.
    Pickup {
        to: Option<ShardAddress>,
        message: Box<PickupMessage>,
    },
    /// Look up a user in an external system; always answered by [`Input::UserFound`] within a
    /// bounded time.
    FindUser {
        id: ResolveId,
        ask: Box<AskUser>,
    },
    /// Ask [`Shares`](crate::shares::Shares) for capacity in a limit for one more call; always
    /// answered by [`Input::CapacityAnswered`] within a bounded time.
    RequestCapacity {
        id: ResolveId,
        request: CapacityRequest,
    },
    /// Ask services outside the node about a new call; always answered by [`Input::Answered`] within
    /// a bounded time.
    Ask {
        id: ResolveId,
        query: Box<ServiceQuery>,
    },
    /// Information for observers: CDRs, ladders, alarms.
    Event(Event),
}

/// The owner of a message that belongs to another node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MessageOwner {
    /// The dialog with this Call-ID.
    Dialog(Box<str>),
    /// A transaction of the node with this number.
    Node(u16),
    /// A new call, for the node that holds the address at which its datagram arrived.
    Holder,
}

/// A write to the replicated state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Record {
    /// An answered call, new or changed.
    Call(Box<ReplicatedCall>),
    /// The call has ended; delete its record.
    CallEnded(CallId),
    /// The SBC had ended the call here, but another node has carried it on. That end needs no CDR.
    EndOverruled(CallId),
    /// A subscription outside calls, new or changed.
    Subscription(Box<ReplicatedSubscription>),
    /// The subscription with this [name](ReplicatedSubscription::name) has ended; delete its record.
    SubscriptionEnded(Box<str>),
    /// Changed bindings of one address of record: new, updated or removed.
    Aor(Box<AorRecord>),
    /// A registration with a trunk; `None` deletes it.
    Registration { trunk: Arc<str>, aor: Arc<str>, held: Option<Box<HeldRegistration>> },
    /// A subscription, document or message of a user.
    User(Box<presence::Row>),
}

/// The mode of carrying on a call of another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AdoptMode {
    /// This node took over the addresses of the call: ports stay the same, nothing is sent to the
    /// peers.
    Address,
    /// The old addresses are gone: both legs get a re-INVITE with our Contact and SDP.
    Reinvite,
    /// The call's SRTP keys are lost: both legs get a BYE. The record has no SDP.
    End,
}

/// A command to a shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// No majority of the cluster has confirmed this node since this time, so another node may take over any
    /// committed call. The calls at floating addresses pause. The others go on, but this node defers its own
    /// hang-ups of those that are committed.
    MajorityLost(Instant),
    /// A majority confirms this node in this term of its lease, and [`Command::Forget`] has named all calls that
    /// the node lost before. The edge drops this command if the term is over.
    MajorityBack { term: u64 },
    /// The node knows the cluster's clock now, so the calls that it has taken until then can be written.
    FirstLease,
    /// An outage has turned out longer, so the calls from before it are older.
    MissedTime(MissedTime),
    /// BYE (or CANCEL and 503) on both legs of one call.
    Hangup(CallId),
    /// [`Command::Hangup`] for every call: the end of a drain. The proxy only writes the CDRs of its calls.
    HangupAll,
    /// Another node carries on this call: drop it without a BYE and without a CDR.
    Forget(CallId),
    /// The call has ended on a node that lost it, and has its CDR. That node's BYEs may not have arrived.
    EndedElsewhere(CallId),
    /// A group of floating addresses has come to this node or left it.
    Group { group: u32, change: GroupChange },
    /// This node is taking over addresses and calls of another node. For a while an INVITE may
    /// belong to a call that is in the replicated state but not yet adopted here.
    TakeOver,
    /// While set, new ordinary calls and probes are answered 503; established calls go on.
    Drain(bool),
    /// Emit [`Event::Trace`] for each message of this call, or of every call if `None`.
    Trace { call: Option<CallId>, on: bool },
}

/// The new location of a group of floating addresses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GroupChange {
    /// This node holds it. Its paused calls go on.
    Held,
    /// This node does not hold it, but may get it back. Its calls pause.
    Lost,
    /// Another node holds it. `calls` are those that other nodes have records of, sorted. The group's
    /// other calls end.
    Moved { calls: Arc<[CallId]> },
    /// This node is about to hold it again, and another one may have done so meanwhile. `calls` are those that
    /// have records, sorted. The group's other calls end, and `Held` follows.
    Returned { calls: Arc<[CallId]> },
}

/// A round of [`ShardCore::hand_over`](crate::ShardCore::hand_over).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HandOverRound {
    /// Calls with an exchange or a look-up under way wait for another round.
    Patient,
    /// The addresses leave after this round.
    Last,
    /// The last round of a node that its peers no longer reach: it has lost its link, or a cloud has moved the
    /// addresses. What it has sent lately may be lost.
    CutOff,
}

/// The direction of a traced message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Direction {
    Received,
    Sent,
}

/// The party at the other end of a traced message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum TraceSide {
    A,
    B,
    /// A SIPREC recorder.
    Recorder,
}

impl TraceSide {
    pub fn letter(self) -> &'static str {
        match self {
            TraceSide::A => "A",
            TraceSide::B => "B",
            TraceSide::Recorder => "R",
        }
    }
}

impl From<Side> for TraceSide {
    fn from(side: Side) -> TraceSide {
        match side {
            Side::A => TraceSide::A,
            Side::B => TraceSide::B,
        }
    }
}

/// One message of a traced call, as it was on the wire.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Trace {
    pub call: CallId,
    pub side: TraceSide,
    pub direction: Direction,
    /// Our address; `None` where the edge chooses the socket.
    pub local: Option<SocketAddr>,
    pub remote: SocketAddr,
    pub transport: Transport,
    /// Unix milliseconds.
    pub at_ms: u64,
    /// It came before its call was known, and is reported later than `at_ms`.
    pub was_held: bool,
    pub data: super::TracedMessage,
    /// The rules that have changed the message: before it was sent, or after it was received.
    pub rules: crate::rules::Names,
}

/// Something that happened, for observers. The core itself never needs it.
#[derive(Clone, Debug)]
pub enum Event {
    /// A call was answered on a standalone node. The record is kept in case the process ends before
    /// the call does.
    Answered(Box<Cdr>),
    /// The same for a call in a cluster whose answer has left without a commit.
    Unprotected(Box<Cdr>),
    /// A call was answered, on any kind of node.
    Connected {
        /// The caller's trunk; `None` for a transfer, which is not a new call from it.
        from: Option<Arc<str>>,
        to: Arc<str>,
        /// The attempts at other trunks than `to`.
        others: Vec<CdrAttempt>,
    },
    /// A call attempt has ended.
    Cdr(Box<Cdr>),
    /// A message of a traced call was sent or received.
    Trace(Box<Trace>),
    /// A traced call of another node goes on here.
    TakenOver(CallId),
    /// A request was refused that leaves no CDR.
    Refused(Box<RefusedRequest>),
    /// An INVITE through the proxy has its final response.
    Proxied(Box<super::Proxied>),
    /// A traced message of the proxy. Its ladder belongs to no call, so no CDR ends it.
    ProxiedMessage(Box<Trace>),
    /// A DTMF digit came, playback has ended, or audio cannot be decoded.
    Audio(Box<AudioEvent>),
    /// The MOS of 10 s of audio that a trunk has sent in one call, and the trunk's limit.
    Quality { trunk: Arc<str>, mos: Mos, limit: Mos },
    /// The recording of a call has changed its state, or has failed.
    Recording(Box<RecordingEvent>),
    /// The shard drains and has no calls left.
    Drained,
    /// A user's bindings appeared, disappeared or moved.
    Registration(crate::registrar::Changed),
    /// A user has changed its settings by a feature code. They are in force on this node already.
    UserSettings { aor: Box<str>, settings: Box<crate::registrar::UserSettings> },
    /// A call or a dialog that a component watches has changed.
    Watched(Box<WatchReport>),
    /// An agent has dialled a feature code.
    Agent { agent: Address, change: AgentChange },
    /// A step of a third party, for the audit log. A feature code may be refused before any `call` is found.
    Supervision { call: Option<CallId>, entry: Box<crate::SupervisionEntry> },
    /// Probes found that a peer of a trunk went up or down.
    Peer {
        trunk: Arc<str>,
        host: Arc<str>,
        up: bool,
        /// The problem that the last probe found, if the peer went down.
        problem: Option<PeerProblem>,
    },
    /// A registration with a trunk changed its state; `failure` is the status of the last failure.
    TrunkRegistration {
        trunk: Arc<str>,
        aor: Arc<str>,
        state: crate::routing::RegistrationState,
        failure: Option<u16>,
        /// The reason for the failure, as a phrase for operators; empty if the status says it.
        problem: Box<str>,
    },
}
