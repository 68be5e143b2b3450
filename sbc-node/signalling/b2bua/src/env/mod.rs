//! The environment of a call: transactions, timers, identifiers, routing, the media anchor and the
//! queue of outputs. Each shard has one [`Env`] and one [`Users`]; operations get them in a [`Cx`].

mod bugs;
mod client_result;
mod dialog_lookups;
mod dialog_table;
mod gate;
mod groups;
mod held_registers;
mod incoming;

pub(crate) mod names;
mod node;
mod peers;
mod pickups;
mod push;

mod registers;
mod relays;
mod tracer;
mod users;
mod waiting;
mod watches;

pub(crate) use bugs::*;
pub use client_result::ClientResult;
pub(crate) use dialog_lookups::*;
pub use gate::Deferred;
pub(crate) use gate::DeferredMessage;
pub(crate) use groups::*;
pub use held_registers::*;
pub use incoming::*;

pub use node::NodeState;
pub(crate) use peers::*;
pub(crate) use pickups::*;
pub(crate) use push::Sleeper;

pub use registers::*;
pub(crate) use relays::*;
pub use tracer::Sighting;
pub(crate) use tracer::Traced;
pub use users::*;
pub(crate) use waiting::*;

use std::any::Any;
use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;

use dialog_table::DialogTable;
use names::{Names, Settings};
use tracer::Tracer;
use watches::Watches;

use super::call::{
    CallKey, CallTimer, PeerPath, PendingRequest, Recipient, RecorderId, SigningId, Step, SubKey,
    swap_in_message,
};
use crate::call_id::CallId;
use crate::contract::{
    Destination, Direction, Event, Input, MessageOwner, Output, Record, ResolveId, ResolveQuery,
    Stats, StoreId, Trace, TraceSide, WallClock,
};
use crate::ids::{Branch, HintKey, Ids};
use crate::media::{Anchor, Side};
use crate::net::{Flow, INTERNAL, InterfaceId, Listener, Target, Transport};
use crate::presence::{FRAGMENTS_TIMEOUT, WatcherRoute};
use crate::routing::{Compression, Routing, Trunk};
use crate::rules::{self, RuleDirection};
use crate::script::Script;
use crate::sip::{HeaderName, Limits, Lines, Message, Method, parse};
use crate::timer::{TimerKey, TimerWheel};
use crate::transaction::{ClientId, ClientRequest, Large, ServerId, TransactionLayer, UDP_LIMIT};

/// The purpose of one of our client transactions, which determines the receiver of its outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// The INVITE of an attempt.
    Invite { call: CallKey, attempt: u16 },
    /// The INVITE to a signing service.
    Signing(CallKey, SigningId),
    /// A request inside a call.
    Exchange { call: CallKey, number: u16 },
    /// A request outside any dialog that we forward.
    Relay { index: u32, number: u32 },
    /// A request in the dialogs of a subscription.
    Subscription { index: u32, number: u32, exchange: u16 },
    /// OPTIONS to a trunk. The number identifies the request to its sender, as in the next three
    /// variants.
    Probe(u64),
    /// Our REGISTER to a trunk.
    Registration(u64),
    /// A phone's REGISTER, passed on to its core registrar.
    ForwardedRegister(u64),
    /// A keepalive to a phone.
    Ping(u64),
    /// A NOTIFY to a phone that watches a user.
    Notify { index: u32, number: u32, is_fragmented: bool },
    /// An MWI NOTIFY to a phone without a subscription.
    UnsolicitedMwi(u64),
    /// A stored message, on its way to its user.
    StoredMessage(u64),
    /// A request to a recorder.
    Recorder(RecorderId),
    /// BYE for a dialog that belongs to no call; its outcome does not matter.
    Stray,
}

/// The transactions of a shard.
pub type Transactions = TransactionLayer<Purpose>;

/// A request to send.
pub(crate) struct Sent {
    pub(crate) method: Method,
    pub(crate) branch: Branch,
    pub(crate) dest: Destination,
    pub(crate) data: Bytes,
    pub(crate) purpose: Purpose,
    /// Replaces timer B or F.
    pub(crate) timeout: Option<Duration>,
}

/// The purpose of a DNS resolution or user lookup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ResolveFor {
    Attempt {
        call: CallKey,
        attempt: u16,
    },
    /// The peer of a signing service is a name.
    Signing {
        call: CallKey,
        id: SigningId,
    },
    /// The next hop of a leg changed to a name.
    Leg {
        call: CallKey,
        side: Side,
    },
    /// Looks for the user of a leg whose connection is gone.
    Lost {
        call: CallKey,
        side: Side,
    },
    Relay {
        index: u32,
        number: u32,
    },
    /// The peer of a recorder is a name.
    Recorder {
        call: CallKey,
    },
    /// The next hop of a subscription's leg is a name.
    Subscription {
        key: SubKey,
        side: Side,
    },
}

/// The index of a service in the shard's list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ServiceId(pub(crate) usize);

/// A timer of the shard's calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timer {
    pub(crate) call: CallKey,
    pub(crate) what: CallTimer,
}

/// The state that all calls of a shard share.
pub struct Env {
    pub config: Settings,
    pub routing: Routing,
    pub node: NodeState,
    pub clock: WallClock,
    pub txn: Transactions,
    pub timers: TimerWheel<Timer>,
    pub out: VecDeque<Output>,
    pub dialogs: DialogTable,
    pub peers: Peers,
    /// Requests and calls that wait for an answer from outside the shard.
    pub waiters: Waiters,
    /// Requests between the calls of transfers.
    pub transfers: VecDeque<Step>,
    pub script: Option<Box<dyn Script>>,
    pub tracer: Tracer,
    pub watches: Watches,
    /// `None` on a node that cannot store captures.
    pub captures: Option<Arc<dyn crate::contract::CaptureRegistry>>,
    /// The services of calls; `None` while one of their hooks runs. Only `service/list.rs` knows the type, because
    /// the hooks take types that are built on this one.
    pub services: Option<Box<dyn Any + Send>>,
    /// Compresses the body of a message; `None` in a build without that part.
    pub compress_body: Option<fn(&Bytes, Compression) -> Option<Bytes>>,
    pub stats: Stats,
    pub bugs: Bugs,
    /// For tests: the kinds of request that have come to the gate. `None` collects nothing.
    pub initiations: Option<Vec<crate::call::Initiation>>,
}

impl Env {
    /// The address that a message to `to` will leave from, if it is that of a listener.
    fn local_of(&self, interface: InterfaceId, to: &Target) -> Option<SocketAddr> {
        let interface = self.config.interfaces.iter().find(|i| i.id == interface)?;
        interface.listener_for(to).map(|l| l.local)
    }

    /// Shows the tracer a message that enters or leaves the shard.
    pub fn tap(
        &mut self,
        now: Instant,
        direction: Direction,
        destination: Destination,
        message: &Message,
    ) {
        let sighting = Sighting::new(now, direction, destination, message.as_written().clone());
        self.tracer.observe(message, sighting, |tag| self.dialogs.traced(tag));
    }

    /// Hands the dialogs that have ended to their watchers and to the tracer. Call it after each input.
    pub fn follow_ended_dialogs(&mut self, now: Instant) {
        self.report_ended_dialogs();
        self.dialogs.report_ended(now, &mut self.tracer);
        self.tracer.expire(now);
    }

    /// The next message that the tracer has found the call of.
    pub fn poll_tracer(&mut self, now: Instant) -> Option<Output> {
        let (traced, sighting) = self.tracer.poll()?;
        Some(self.trace_event(now, traced, sighting))
    }

    /// Reports a message that belongs to no call, under an id of its own.
    pub fn trace_outside(&mut self, id: CallId, sighting: Sighting) {
        let event =
            self.trace_event(sighting.at, Traced { call: id, side: TraceSide::A }, sighting);
        self.out.push_back(event);
    }

    /// Reports a message of the proxy. Side A is the sender of its request.
    pub fn trace_proxied(&mut self, ladder: CallId, is_request: bool, sighting: Sighting) {
        let is_senders = is_request == (sighting.direction == Direction::Received);
        let side = if is_senders { TraceSide::A } else { TraceSide::B };
        let trace = self.trace(sighting.at, Traced { call: ladder, side }, sighting);
        self.out.push_back(Output::Event(Event::ProxiedMessage(trace)));
    }

    fn trace_event(&self, now: Instant, traced: Traced, sighting: Sighting) -> Output {
        Output::Event(Event::Trace(self.trace(now, traced, sighting)))
    }

    fn trace(&self, now: Instant, traced: Traced, sighting: Sighting) -> Box<Trace> {
        let (local, remote, transport) = match sighting.destination {
            Destination::Flow(flow) => (Some(flow.local), flow.remote, flow.transport),
            Destination::Target { interface, target } => {
                (self.local_of(interface, &target), target.addr, target.transport)
            }
        };
        Box::new(Trace {
            call: traced.call,
            side: traced.side,
            direction: sighting.direction,
            local,
            remote,
            transport,
            at_ms: self.clock.unix_ms(sighting.at),
            was_held: sighting.at < now,
            data: sighting.data.into(),
            rules: sighting.rules,
        })
    }
}

/// Everything that an operation may use while it handles one input.
pub struct Cx<'a> {
    pub now: Instant,
    pub env: &'a mut Env,
    pub users: &'a mut Users,
    pub anchor: &'a mut dyn Anchor,
}

/// The random id of a new call, so that no node needs to ask another.
pub(crate) fn new_call_id(cx: &mut Cx<'_>) -> CallId {
    use rand::Rng;
    CallId(cx.ids().rng().next_u64())
}

/// The id of a call from a peer inside the process, which needs it before the call has begun.
pub fn internal_call_id(key: &HintKey, call_id: &str) -> CallId {
    CallId(key.token(call_id))
}

/// The trunk with the rules for phones, if the request came by the interface on which
/// they register.
pub fn users_trunk<'a>(cx: &'a Cx<'_>, flow: &Flow) -> Option<&'a Arc<Trunk>> {
    users_trunk_on(cx, flow.interface)
}

/// The trunk with the rules for the phones of an interface.
pub(crate) fn users_trunk_on<'a>(cx: &'a Cx<'_>, interface: InterfaceId) -> Option<&'a Arc<Trunk>> {
    let names = &cx.env.config.registrar.as_ref()?.trunks;
    let mut trunks = names.iter().filter_map(|name| cx.env.routing.table().trunk_by_name(name));
    trunks.find(|trunk| trunk.config.interface == interface && trunk.config.users)
}

impl Cx<'_> {
    /// Starts a client transaction. `None` when the table is full (counted by the layer).
    pub(crate) fn send(&mut self, whom: Recipient<'_>, sent: Sent) -> Option<ClientId> {
        self.start_client(whom, sent, false)
    }

    /// Sends a NOTIFY or MESSAGE of the SBC itself to a phone, by the policy in `presence/src/delivery.rs`.
    pub(crate) fn send_to_phone(
        &mut self,
        whom: Recipient<'_>,
        mut sent: Sent,
        route: &WatcherRoute,
    ) -> Option<ClientId> {
        if route.needs_fragments(&sent.data) {
            sent.timeout = Some(FRAGMENTS_TIMEOUT);
        }
        self.start_client(whom, sent, !route.natted)
    }

    /// With `takes_connections`, a large request may switch to TCP although its peer is a phone.
    fn start_client(
        &mut self,
        whom: Recipient<'_>,
        mut sent: Sent,
        takes_connections: bool,
    ) -> Option<ClientId> {
        self.finish(whom, &mut sent.data);
        let large = self.large(&sent.dest, &sent.data, takes_connections);
        let request = ClientRequest {
            owner: sent.purpose,
            branch: sent.branch,
            method: sent.method,
            dest: sent.dest,
            data: sent.data,
            timeout: sent.timeout,
            large,
        };
        self.env.txn.send_request(self.now, request).ok()
    }

    /// Whether a request is sent by TCP because it is too large for UDP.
    fn large(&self, dest: &Destination, data: &Bytes, takes_connections: bool) -> Large {
        let Destination::Target { interface, target } = *dest else { return Large::Udp };
        if target.transport != Transport::Udp || data.len() <= UDP_LIMIT {
            return Large::Udp;
        }
        // A phone is reachable only by the flow that it has opened.
        let destination = Flow {
            interface,
            transport: Transport::Udp,
            local: target.addr,
            remote: target.addr,
            conn: None,
        };
        let is_phone = self.env.routing.identify(&destination).is_none()
            && users_trunk(self, &destination).is_some();
        if is_phone && !takes_connections {
            return Large::Udp;
        }
        let target = Target { transport: Transport::Tcp, ..target };
        let interface = self.env.config.interfaces.get(usize::from(interface.0));
        match interface.filter(|i| i.large_by_tcp).and_then(|i| i.listener_for(&target)) {
            Some(tcp) => Large::Tcp {
                sent_by: format!("{}:{}", tcp.advertise_host, tcp.advertise_port).into(),
            },
            None => Large::Udp,
        }
    }

    /// Answers a server transaction.
    pub fn respond(
        &mut self,
        whom: Recipient<'_>,
        server: ServerId,
        mut status: u16,
        mut data: Bytes,
    ) {
        if let Some(changed) = self.finish(whom, &mut data) {
            status = changed;
        }
        if self.env.txn.respond(self.now, server, status, data).is_err() {
            self.env.stats.late_responses += 1;
        }
    }

    /// Answers a request without a body, and without asking the other side.
    pub(crate) fn answer_pending(
        &mut self,
        whom: Recipient<'_>,
        pending: &PendingRequest,
        status: u16,
        headers: &[(HeaderName, String)],
    ) {
        let mut out = self.response(&pending.request, &pending.flow, status, "", None);
        for (name, value) in headers {
            out.header(*name, value);
        }
        self.respond(whom, pending.server, status, out.finish());
    }

    /// Sends outside any transaction: the ACK of a 2xx.
    pub(crate) fn transmit(&mut self, whom: Recipient<'_>, dest: Destination, mut data: Bytes) {
        self.finish(whom, &mut data);
        self.env.txn.transmit(dest, data);
    }

    /// Gives a message that is about to leave the form that its receiver's trunk asks for. Returns the status of a
    /// response that was changed.
    fn finish(&mut self, whom: Recipient<'_>, data: &mut Bytes) -> Option<u16> {
        let status = self.apply_outbound_rules(whom, data);
        if let Some(coding) = whom.trunk.and_then(|trunk| trunk.config.compression)
            && let Some(compressed) = self.env.compress_body.and_then(|it| it(data, coding))
        {
            *data = compressed;
        }
        status
    }

    fn apply_outbound_rules(&mut self, whom: Recipient<'_>, data: &mut Bytes) -> Option<u16> {
        if let Some(positions) = whom.swapped_lines
            && let Ok(message) = parse(data.clone(), &Limits::NONE)
            && let Some(swapped) = swap_in_message(&message, positions)
        {
            *data = swapped.as_bytes().clone();
        }
        let rules = self.env.config.rules.of(whom.trunk?.name(), RuleDirection::Out);
        if rules.is_empty() {
            return None;
        }
        let changed = rules::apply(rules, &parse(data.clone(), &Limits::NONE).ok()?)?;
        *data = changed.message.as_bytes().clone();
        self.env.tracer.note_outbound_rules(&changed.message, changed.by);
        changed.message.status()
    }

    /// Applies the rules of a trunk to a message that has come from it.
    pub(crate) fn apply_inbound_rules(&mut self, trunk: &Trunk, message: &mut Message) {
        let rules = self.env.config.rules.of(trunk.name(), RuleDirection::In);
        if let Some(changed) = rules::apply(rules, message) {
            self.env.tracer.note_inbound_rules(message, changed.by);
            *message = changed.message;
        }
    }

    /// Sets the owner of a server transaction.
    pub(crate) fn own_server(&mut self, server: ServerId, purpose: Purpose) {
        self.env.txn.set_owner(server, purpose);
    }

    /// Cancels our INVITE, if there is one, with the headers `why` in the CANCEL.
    pub(crate) fn cancel(&mut self, client: Option<ClientId>, why: Lines) {
        if let Some(client) = client {
            self.env.txn.cancel(self.now, client, why);
        }
    }

    pub fn ids(&mut self) -> &mut Ids {
        self.env.txn.ids()
    }

    /// A session id for `o=`: random, and at most 31 bits for peers that read 32.
    pub(crate) fn sdp_session(&mut self) -> u64 {
        use rand::Rng;
        u64::from(self.ids().rng().next_u32() >> 1)
    }

    /// Begins a response with the headers that all our responses have.
    pub fn response(
        &self,
        request: &Message,
        flow: &Flow,
        status: u16,
        reason: &str,
        tag: Option<&str>,
    ) -> crate::sip::Builder {
        let mut out = crate::sip::response(request, status, reason, tag, Some(flow.remote));
        if status > 100 && !self.env.config.product.is_empty() {
            out.header(HeaderName::Server, &*self.env.config.product);
        }
        out
    }

    pub(crate) fn listener(&self, dest: &PeerPath) -> Option<&Listener> {
        let interface = self.env.config.interfaces.get(usize::from(dest.interface.0))?;
        interface.listener_for(&dest.target)
    }

    /// Whether the peer is a part of this node, such as a bot's gateway.
    pub(crate) fn is_internal(&self, dest: &PeerPath) -> bool {
        self.listener(dest).is_some_and(|listener| listener.local == INTERNAL)
    }

    /// Whether a service takes the calls to this address: a ring group, a queue or a park slot.
    pub(crate) fn is_service_address(&self, aor: &str) -> bool {
        self.env.config.registrar.as_ref().is_some_and(|config| config.is_service_address(aor))
    }

    pub(crate) fn is_park_slot(&self, aor: &str) -> bool {
        self.env.config.registrar.as_ref().is_some_and(|config| config.is_park_slot(aor))
    }

    /// The state of the address group at whose address a message arrived.
    pub(crate) fn group_state(&self, flow: &Flow) -> GroupState {
        match self.env.node.groups.state(self.group_of_flow(flow)) {
            // A wildcard listener also receives at the addresses that this node still has.
            GroupState::Absent if flow.local.ip().is_unspecified() => GroupState::Here,
            state => state,
        }
    }

    /// The address group of a flow's listener; 0 if its address does not float.
    pub(crate) fn group_of_flow(&self, flow: &Flow) -> u32 {
        let interface = self.env.config.interfaces.get(usize::from(flow.interface.0));
        let listener = interface.and_then(|i| i.listeners.iter().find(|l| l.local == flow.local));
        listener.map_or(0, |listener| listener.group)
    }

    /// Our Via and Contact at the listener that [`Cx::listener`] returned for this hop.
    pub(crate) fn names(&self, dest: &PeerPath, listener: &Listener) -> Option<&Names> {
        self.env.config.names(dest.interface, listener)
    }

    pub(crate) fn store(
        &mut self,
        call: CallKey,
        record: Record,
        wait: Option<Duration>,
    ) -> StoreId {
        let id = StoreId(self.next_id());
        if wait.is_some() {
            self.env.waiters.write_begun(id, call);
        }
        self.env.out.push_back(Output::Store { id, wait, record });
        id
    }

    /// A write that no call waits for.
    pub fn store_at_once(&mut self, record: Record) {
        let id = StoreId(self.next_id());
        self.env.out.push_back(Output::Store { id, wait: None, record });
    }

    pub(crate) fn resolve(&mut self, query: ResolveQuery, whom: ResolveFor) -> ResolveId {
        let id = self.wait(Waiter::Address(whom));
        self.env.out.push_back(Output::Resolve { id, query });
        id
    }

    pub(crate) fn arm(&mut self, at: Instant, call: CallKey, what: CallTimer) -> TimerKey {
        self.env.timers.insert(at, Timer { call, what })
    }

    pub(crate) fn disarm(&mut self, key: &mut Option<TimerKey>) {
        if let Some(key) = key.take() {
            self.env.timers.cancel(key);
        }
    }

    pub fn unix_ms(&self) -> u64 {
        self.env.clock.unix_ms(self.now)
    }

    /// The time at which one more call that has moved here may send its re-INVITEs.
    pub(crate) fn move_turn(&mut self) -> Instant {
        self.env.node.next_turn(self.now, self.env.config.calls.reinvite_rate)
    }

    /// Whether another node may know a dialog that this one does not know.
    pub fn may_be_on_another_node(&self) -> bool {
        self.env.config.node.is_some() && !self.env.node.is_sent_here
    }

    /// Asks which node has the dialog of a message.
    pub fn find_node_of_dialog(&mut self, flow: Flow, message: &Message) {
        let call_id = message.call_id().unwrap_or("").into();
        self.find_node(MessageOwner::Dialog(call_id), flow, message);
    }

    pub fn find_node(&mut self, wanted: MessageOwner, flow: Flow, message: &Message) {
        self.env.tracer.take_back(message);
        let data = message.as_written().clone();
        self.env.out.push_back(Output::FindNode { wanted, flow, data });
    }

    /// Passes an input to a shard of this node, which may be this one.
    pub fn send_to_shard(&mut self, shard: u32, input: Input) {
        self.env.out.push_back(Output::Shard { shard, input: Box::new(input) });
    }

    pub fn event(&mut self, event: Event) {
        if let Some(script) = &mut self.env.script {
            script.observe(&event);
        }
        self.env.out.push_back(Output::Event(event));
    }

    pub(crate) fn next_id(&mut self) -> u64 {
        self.env.waiters.next_id()
    }

    /// Reports a broken invariant. Tests and debug builds fail. In production the log names the location,
    /// `sbc_bugs` counts it, and the call that is being handled ends.
    #[cold]
    #[track_caller]
    pub(crate) fn bug(&mut self, what: &str) {
        debug_assert!(false, "{what}");
        self.record_bug(what, std::panic::Location::caller());
    }

    pub(crate) fn record_bug(
        &mut self,
        what: &str,
        location: &'static std::panic::Location<'static>,
    ) {
        self.env.stats.bugs += 1;
        self.env.bugs.found(what, location);
    }
}
