//! The run loop of one shard: waits, reads batches, feeds the machine and sends batches.
//!
//! ```text
//! wait ─► sockets, queues ─► machine.handle ─► outputs ─► machine's timers ─► flush ─► wait
//! ```
//!
//! Everything that arrives in one wake-up is handled before anything is sent, so that sends leave
//! in batches too. Under load, messages are gathered for a moment, because a wake-up per packet
//! costs more than the packet's handling.

use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use media_sockets::{Events, Messages, Poller, Ready};
use sbc_contract::consult::ServiceQuery;
use sbc_contract::media::Anchor;
use sbc_contract::net::{Flow, Interface, Transmit};
use sbc_contract::presence::PresenceReply;
use sbc_contract::registrar::{AskUser, DirectoryReply};
use sbc_contract::routing::CapacityRequest;
use sbc_contract::{
    Command as CoreCommand, Destination, DialogName, Event, Input, MessageOwner, Output,
    PickupMessage, Record, Replaced, ResolveId, ShardAddress, StoreId, WallClock,
};

use super::command::Command;
use super::lease::LeaseWatch;
use super::listen::{StreamListener, watch_udp};
use super::pace::Pace;
use super::queue::{Handle, Mailbox, Parcel};
use super::{Machine, Settings};
use crate::resolve::Request;
use crate::resolve::front::Front;
use crate::telemetry::shard_stats::ShardStats;
use crate::transport;
use crate::transport::mmsg::{BATCH, RecvBatch};
use crate::transport::stun;
use crate::transport::tcp::{self, Tcp, TcpEvent};
use crate::transport::udp::{Failure, UdpListener, Unreached};

pub(super) const UDP_TOKEN: u64 = 1 << 62;
pub(super) const TCP_TOKEN: u64 = 1 << 61;
const WAKE_TOKEN: u64 = 0;
/// Descriptors that one wait reports at most; the next one reports the others.
const EVENTS: usize = 256;
/// Batches taken from one socket per wake-up.
const BATCHES_MAX: usize = 8;
/// Items read from each queue per wake-up, so that a queue which never empties
/// does not block the others.
const QUEUE_BUDGET: usize = 512;
/// The time that a stopping shard may take to send what is queued.
const STOP_GRACE: Duration = Duration::from_millis(500);
/// The most time between the start of a turn and its reading of the clock. A longer pause of the thread
/// would look like a step, so such a reading is dropped.
const CLOCK_WITHIN: Duration = Duration::from_millis(10);

/// A shard's connection to the rest of the node. The methods run on the shard's thread and must not
/// block.
pub trait NodeHandle: Send {
    fn event(&mut self, event: Event);
    /// Starts a replicated write; false if it could not be queued.
    fn store(&mut self, id: StoreId, wait: Option<Duration>, record: Record) -> bool;
    /// Starts a name lookup; false if it could not be queued.
    fn resolve(&mut self, request: Request) -> bool;
    /// Starts a lookup of a user; false if it could not be queued or there is no source of users.
    fn find_user(&mut self, id: ResolveId, ask: Box<AskUser>) -> bool {
        let _ = (id, ask);
        false
    }
    /// Asks services outside the node about a call; gives the query back if it could not be
    /// queued.
    fn ask(&mut self, id: ResolveId, query: Box<ServiceQuery>) -> Option<Box<ServiceQuery>> {
        let _ = id;
        Some(query)
    }
    /// Requests capacity in a limit for one more call; false if the request could not be queued.
    fn request_capacity(&mut self, id: ResolveId, request: CapacityRequest) -> bool {
        let _ = (id, request);
        false
    }
    /// Forwards a message to the node that has its dialog or transaction, unless that is this node.
    fn forward(&mut self, wanted: &MessageOwner, flow: &Flow, data: &Bytes) -> Forwarding {
        let _ = (wanted, flow, data);
        Forwarding::Local(None)
    }
    /// Looks up the call of a dialog in the replicated state, whichever node has the call.
    fn find_dialog(&mut self, name: &DialogName) -> Option<Replaced> {
        let _ = name;
        None
    }
    /// Sends a message of a call pickup to a shard of another node, or to all of all other nodes.
    fn send_pickup(&mut self, to: Option<ShardAddress>, message: &PickupMessage) {
        let _ = (to, message);
    }
    /// Sends on a flow of another node; false if that is not possible.
    fn send_on_remote_flow(&mut self, flow: &Flow, data: &Bytes) -> bool {
        let _ = (flow, data);
        false
    }
    /// Has another node send a datagram from an address that it holds; false if that is not possible.
    /// `None` if no other node holds the address.
    fn send_by_holder(&mut self, flow: &Flow, data: &Bytes) -> Option<bool> {
        let _ = (flow, data);
        None
    }
    /// Gives a message to the peer inside the process; false if there is none.
    fn send_internal(&mut self, _: &Flow, _: Bytes) -> bool {
        false
    }
    /// The term of the node's lease, which changes with each lapse; `None` without a lease. A standalone node has
    /// one term for ever.
    fn lease_term(&self) -> Option<u64> {
        Some(0)
    }
    /// The time of day at `now`, which must be the present. With `None`, the shard keeps its last reading.
    fn clock(&self, _now: Instant) -> Option<WallClock> {
        None
    }
    /// The next input from other threads, such as a media event. They wake the shard for it.
    fn next_input(&mut self) -> Option<Input>;
    /// The time at which [`NodeHandle::tick`] is due.
    fn deadline(&self) -> Option<Instant> {
        None
    }
    /// Called when the deadline has passed.
    fn tick(&mut self, now: Instant) {
        let _ = now;
    }
}

/// The result of [`NodeHandle::forward`] for a message that matches no call of this shard.
#[derive(Debug)]
pub enum Forwarding {
    /// The message was forwarded. It may be lost, like a datagram.
    Forwarded,
    /// The message is handled here. The input, if any, is handled first and adopts the message's
    /// call or subscription.
    Local(Option<Box<Input>>),
}

/// The parts of a [`Shard`].
pub struct Parts<M> {
    pub index: usize,
    pub machine: M,
    pub anchor: Box<dyn Anchor + Send>,
    pub node: Box<dyn NodeHandle>,
    pub mailbox: Mailbox<M>,
    /// The queues of every shard, this one included.
    pub shards: Vec<Handle<M>>,
    pub interfaces: Arc<[Interface]>,
    pub settings: Settings,
    pub transport: transport::Settings,
    pub stats: Arc<ShardStats>,
    /// Seeds the random choice among DNS records, and the ids of connections.
    pub seed: u64,
}

/// A shard and its sockets.
pub struct Shard<M: Machine> {
    pub(super) index: usize,
    pub(super) machine: M,
    pub(super) anchor: Box<dyn Anchor + Send>,
    pub(super) node: Box<dyn NodeHandle>,
    pub(super) mailbox: Mailbox<M>,
    pub(super) shards: Vec<Handle<M>>,
    pub(super) interfaces: Arc<[Interface]>,
    pub(super) settings: Settings,
    pub(super) transport: transport::Settings,
    pub(super) stats: Arc<ShardStats>,
    pub(super) poller: Poller,
    pub(super) udp: Vec<Option<UdpListener>>,
    pub(super) tcp: Tcp,
    /// The open listeners for connections.
    pub(super) tcp_listeners: Vec<StreamListener>,
    pub(super) front: Front,
    pub(super) recv: RecvBatch,
    pub(super) send: Messages,
    stun_rate: stun::Rate,
    /// STUN answers to one batch of datagrams.
    stun_answers: Vec<(std::net::SocketAddr, Bytes)>,
    pub(super) failures: Vec<Failure>,
    pub(super) lease: LeaseWatch,
    /// ICMP errors about messages that another shard sent.
    pub(super) unmatched: Vec<Unreached>,
    /// Messages received in this wake-up and not yet handled.
    pub(super) inbox: Vec<(Flow, Bytes)>,
    /// Items found by this wake-up on sockets and in queues.
    taken: usize,
    /// Shards that got an item in this wake-up, one bit each.
    pub(super) to_wake: u64,
    pub(super) pace: Pace,
    /// Whether this turn left items unread.
    left_over: bool,
    /// The time since which every turn has left items unread.
    waiting_since: Option<Instant>,
    pub(super) stopping: Option<Instant>,
}

impl<M: Machine> Shard<M> {
    /// Opens the sockets.
    ///
    /// # Errors
    /// If an address cannot be bound.
    pub fn new(parts: Parts<M>) -> io::Result<Shard<M>> {
        let poller = Poller::new()?;
        poller.add_waker(&parts.mailbox, WAKE_TOKEN)?;
        let stun_per_second = parts.transport.stun_per_second;
        let mut shard = Shard {
            index: parts.index,
            machine: parts.machine,
            anchor: parts.anchor,
            node: parts.node,
            mailbox: parts.mailbox,
            shards: parts.shards,
            interfaces: Arc::from([]),
            pace: Pace::new(&parts.settings),
            settings: parts.settings,
            tcp: Tcp::new(parts.index, parts.transport.clone(), parts.seed),
            transport: parts.transport,
            stats: parts.stats,
            poller,
            udp: Vec::new(),
            tcp_listeners: Vec::new(),
            front: Front::new(parts.seed),
            recv: RecvBatch::default(),
            send: Messages::new(BATCH, 0),
            stun_rate: stun::Rate::new(stun_per_second),
            stun_answers: Vec::new(),
            failures: Vec::new(),
            lease: LeaseWatch::default(),
            unmatched: Vec::new(),
            inbox: Vec::new(),
            taken: 0,
            to_wake: 0,
            left_over: false,
            waiting_since: None,
            stopping: None,
        };
        shard.listen(parts.interfaces)?;
        Ok(shard)
    }

    /// Runs until [`Command::Stop`].
    ///
    /// # Errors
    /// If the poller itself fails.
    pub fn run(mut self) -> io::Result<()> {
        let mut events = Events::new(EVENTS);
        while self.turn(&mut events)?.is_continue() {}
        Ok(())
    }

    /// Waits for work and does it, once. Breaks when the shard has stopped. A simulation calls this
    /// instead of [`Shard::run`].
    ///
    /// # Errors
    /// If the poller itself fails.
    pub fn turn(&mut self, events: &mut Events) -> io::Result<ControlFlow<()>> {
        // Sleep before the wait, not after its first message, which would cost two wake-ups.
        if self.waiting_since.is_none()
            && let Some(pause) = self.pace.pause(Instant::now())
        {
            std::thread::sleep(pause);
        }
        let timeout = self.timeout(Instant::now());
        self.poller.wait(events, timeout)?;
        self.stats.turns.add(1);
        let now = Instant::now();
        self.follow_clock(now);
        self.follow_lease(now);
        self.take(events, now);
        self.pace.took(now, std::mem::take(&mut self.taken));
        self.settle(now);
        let busy = now.elapsed().as_micros();
        self.stats.busy_us.add(u64::try_from(busy).unwrap_or(0));
        self.measure_delay(now);
        if let Some(since) = self.stopping
            && (self.sent() || now.saturating_duration_since(since) > STOP_GRACE)
        {
            self.tcp.close_all(&self.stats);
            return Ok(ControlFlow::Break(()));
        }
        Ok(ControlFlow::Continue(()))
    }

    pub fn machine(&self) -> &M {
        &self.machine
    }

    pub fn anchor(&self) -> &dyn Anchor {
        &*self.anchor
    }

    pub fn anchor_mut(&mut self) -> &mut dyn Anchor {
        &mut *self.anchor
    }

    fn follow_clock(&mut self, now: Instant) {
        if let Some(reading) = self.node.clock(now)
            && now.elapsed() < CLOCK_WITHIN
        {
            self.machine.follow_clock(reading);
        }
    }

    fn follow_lease(&mut self, now: Instant) {
        if self.lease.follow(now, self.node.lease_term()) {
            self.feed(Input::Command(CoreCommand::MajorityLost(now)), now);
        }
    }

    /// Measures the queue delay. Unread items arrived after the sockets were last found empty, so
    /// the time since then is an upper bound.
    fn measure_delay(&mut self, now: Instant) {
        let since = if std::mem::take(&mut self.left_over) {
            *self.waiting_since.get_or_insert(now)
        } else {
            self.waiting_since = None;
            now
        };
        let delay = since.elapsed().as_micros();
        self.stats.queue_delay_us.set(u64::try_from(delay).unwrap_or(u64::MAX));
    }

    /// The time after which the shard has work without any input.
    pub fn timeout(&self, now: Instant) -> Option<Duration> {
        let stop = self.stopping.map(|_| now + Duration::from_millis(10));
        let next = [self.machine.deadline(), self.tcp.deadline(), self.node.deadline(), stop]
            .into_iter()
            .flatten()
            .min();
        next.map(|at| at.saturating_duration_since(now))
    }

    fn sent(&self) -> bool {
        self.tcp.idle() && self.udp.iter().flatten().all(|u| u.queued() == 0)
    }

    /// Reads everything that is ready, once.
    fn take(&mut self, events: &Events, now: Instant) {
        for event in events.iter() {
            let flags = (event.read, event.write, event.error);
            if event.token & tcp::CONN_TOKEN != 0 {
                let conn = tcp::token_conn(event.token);
                self.tcp.ready(conn, flags, now, &self.poller, &self.stats);
                self.take_tcp(now);
            } else if event.token & UDP_TOKEN != 0 {
                let index = usize::try_from(event.token & !UDP_TOKEN).unwrap_or(usize::MAX);
                self.take_udp(index, event, now);
            } else if event.token & TCP_TOKEN != 0 {
                let index = usize::try_from(event.token & !TCP_TOKEN).unwrap_or(usize::MAX);
                let machine = &self.machine;
                let accepts = |flow: &Flow| machine.accepts_connection(now, flow);
                self.tcp.accept(index, now, &self.poller, &self.stats, &accepts);
            } else {
                self.take_queues(now);
            }
        }
        self.take_inbox(now);
    }

    fn take_udp(&mut self, index: usize, event: Ready, now: Instant) {
        let Some(socket) = self.udp.get_mut(index).and_then(Option::as_mut) else { return };
        if event.error {
            let count =
                socket.drain_errors(&mut self.recv, &mut self.failures, &mut self.unmatched);
            self.stats.icmp_errors.add(count);
        }
        if event.write && socket.blocked {
            socket.blocked = false;
            watch_udp(&self.poller, socket, index);
        }
        let before = self.inbox.len();
        let (stats, inbox, machine) = (&self.stats, &mut self.inbox, &self.machine);
        let stun_answers = &mut self.stun_answers;
        let rate = &mut self.stun_rate;
        let mut more = true;
        for _ in 0..BATCHES_MAX {
            let taken = socket.receive(&mut self.recv, |flow, data| {
                stats.udp_in_bytes.add(u64::try_from(data.len()).unwrap_or(0));
                if !machine.accepts_data(now, &flow) {
                    // Dropped without a copy.
                } else if is_keepalive(data) {
                    stats.keepalives.add(1);
                } else if stun::is_stun(data) && !stun::is_response(data) {
                    match stun::answer(data, flow.remote).filter(|_| rate.take(now)) {
                        Some(reply) => {
                            stun_answers.push((flow.remote, Bytes::from(reply.into_bytes())))
                        }
                        None => stats.stun_dropped.add(1),
                    }
                } else {
                    inbox.push((flow, Bytes::copy_from_slice(data)));
                }
            });
            for (to, answer) in stun_answers.drain(..) {
                match socket.send(to, answer, None) {
                    true => stats.stun_answered.add(1),
                    false => stats.udp_queue_full.add(1),
                }
            }
            match taken {
                Ok((count, dropped)) => {
                    self.taken += count;
                    stats.udp_in.add(u64::try_from(count).unwrap_or(0));
                    stats.udp_kernel_drops.add(u64::from(dropped));
                    more = count == BATCH;
                    if !more {
                        break;
                    }
                }
                // An ICMP error is pending on the socket; its details are in the error queue.
                Err(_) => {
                    let count = socket.drain_errors(
                        &mut self.recv,
                        &mut self.failures,
                        &mut self.unmatched,
                    );
                    stats.icmp_errors.add(count);
                }
            }
        }
        // Without a lease the node has no floating address, so these datagrams may have waited through
        // a stall. Their senders repeat them to the holder, which may have answered already.
        if socket.is_floating() && self.node.lease_term().is_none() {
            self.inbox.truncate(before);
        }
        self.left_over |= more;
        self.hand_over_errors();
        if self.shards.len() > 1 {
            let mut inbox = std::mem::take(&mut self.inbox);
            let mut index = 0;
            inbox.retain(|(flow, data)| {
                index += 1;
                index <= before || !self.handed_over(flow, data, now)
            });
            self.inbox = inbox;
        }
    }

    fn take_tcp(&mut self, now: Instant) {
        while let Some(event) = self.tcp.next_event() {
            match event {
                TcpEvent::Message { flow, data } => {
                    self.taken += 1;
                    if self.machine.accepts_data(now, &flow) {
                        // Hand over at once, so that the other shard learns
                        // when the connection closes.
                        if !self.handed_over(&flow, &data, now) {
                            self.inbox.push((flow, data));
                        }
                    } else if let Some(conn) = flow.conn {
                        self.tcp.refuse(conn, &self.stats);
                    }
                }
                // Messages that arrived before the end of a connection are handled first.
                TcpEvent::SendFailed { token, error } => {
                    self.take_inbox(now);
                    self.send_failed(token, error, now);
                }
                TcpEvent::Closed { flow, users } => {
                    self.take_inbox(now);
                    self.conn_closed(flow, users, now);
                }
            }
        }
    }

    fn take_queues(&mut self, now: Instant) {
        self.mailbox.open();
        let (mut commands, mut inputs, mut parcels) = (0, 0, 0);
        while commands < QUEUE_BUDGET
            && let Some(command) = self.mailbox.next_command()
        {
            commands += 1;
            self.command(command, now);
        }
        while inputs < QUEUE_BUDGET
            && let Some(input) = self.node.next_input()
        {
            inputs += 1;
            self.feed(input, now);
        }
        while parcels < QUEUE_BUDGET
            && let Some(parcel) = self.mailbox.next_parcel()
        {
            parcels += 1;
            match parcel {
                Parcel::Received { flow, data } => self.inbox.push((flow, data)),
                Parcel::Transmit { flow, data, token, from } => {
                    self.transmit_for(flow, data, token, usize::from(from));
                }
                Parcel::Closed(flow) => {
                    self.take_inbox(now);
                    self.feed(Input::ConnClosed { flow }, now);
                }
                Parcel::KeepOpen { conn, until } => self.tcp.keep_open(conn, until),
                Parcel::Unreached(error) => self.unreached(&error),
                Parcel::Disconnect { addresses, loss, done } => {
                    self.disconnect(&addresses, loss, now);
                    drop(done);
                }
            }
        }
        self.taken += commands + inputs + parcels;
        if commands.max(inputs).max(parcels) == QUEUE_BUDGET {
            self.left_over = true;
            self.mailbox.again();
        }
    }

    fn command(&mut self, command: Command<M>, now: Instant) {
        match command {
            Command::Input(input @ Input::Command(CoreCommand::MajorityBack { term })) => {
                self.lease.confirm(term);
                if self.node.lease_term() == Some(term) {
                    self.feed(input, now);
                } else {
                    self.follow_lease(now);
                }
            }
            Command::Input(input) => self.feed(input, now),
            Command::Reset(addresses) => {
                self.disconnect(&addresses, tcp::AddressLoss::Certain, now)
            }
            Command::Resolved(answer) => self.resolved(answer, now),
            Command::Job(job) => {
                job(&mut self.machine, now, &mut *self.anchor);
                self.drain(now);
            }
            Command::Listeners { interfaces, opened } => self.take_listeners(interfaces, opened),
            Command::Watch => {
                if let Err(error) = self.watch_listeners() {
                    tracing::error!(shard = self.index, %error, "cannot watch a listener");
                }
            }
            Command::Stop => self.stopping = Some(now),
        }
    }

    /// Gives the received messages to the machine together.
    fn take_inbox(&mut self, now: Instant) {
        if self.inbox.is_empty() {
            return;
        }
        let mut inbox = std::mem::take(&mut self.inbox);
        self.machine.handle_messages(now, &mut inbox, &mut *self.anchor);
        self.inbox = inbox;
        self.drain(now);
    }

    /// Passes a received message to its shard; false if that is this one.
    fn handed_over(&mut self, flow: &Flow, data: &Bytes, now: Instant) -> bool {
        if self.shards.len() <= 1 {
            return false;
        }
        let owner = self.machine.owner(flow, data, self.shards.len()).unwrap_or(self.index);
        if owner == self.index {
            return false;
        }
        if let Some(conn) = flow.conn {
            self.tcp.used_by(conn, owner);
        }
        let Some(handle) = self.shards.get(owner) else { return true };
        match handle.parcel(Parcel::Received { flow: *flow, data: data.clone() }) {
            Ok(()) => {
                self.stats.handed_over.add(1);
                self.to_wake |= 1 << owner;
            }
            Err(_) => {
                self.stats.handover_full.add(1);
                if let Some(answer) = M::overloaded(data) {
                    self.transmit(Destination::Flow(*flow), answer, None, now);
                }
            }
        }
        true
    }

    pub(super) fn feed(&mut self, input: Input, now: Instant) {
        self.machine.handle(now, input, &mut *self.anchor);
        self.drain(now);
    }

    fn drain(&mut self, now: Instant) {
        while let Some(output) = self.machine.poll() {
            match output {
                Output::Transmit(Transmit { dest, data, token }) => {
                    self.transmit(dest, data, token, now)
                }
                Output::Resolve { id, query } => self.resolve(id, &query, now),
                Output::KeepServerConnection { interface, target, until } => {
                    self.keep(interface, target, until);
                }
                Output::KeepPhoneConnection { flow, until } => self.keep_open(&flow, until),
                Output::Store { id, wait, record } => {
                    if !self.node.store(id, wait, record) {
                        self.stats.unstored.add(1);
                        if wait.is_some() {
                            let input = Input::Stored { id, replicated: false };
                            self.machine.handle(now, input, &mut *self.anchor);
                        }
                    }
                }
                Output::FindNode { wanted, flow, data } => {
                    if let Forwarding::Local(first) = self.node.forward(&wanted, &flow, &data) {
                        if let Some(input) = first {
                            self.machine.handle(now, *input, &mut *self.anchor);
                        }
                        self.machine.handle(now, Input::Here { flow, data }, &mut *self.anchor);
                    }
                }
                Output::FindUser { id, ask } => {
                    if !self.node.find_user(id, ask) {
                        let input = Input::UserFound { id, found: DirectoryReply::Unavailable };
                        self.machine.handle(now, input, &mut *self.anchor);
                    }
                }
                Output::Ask { id, query } => {
                    if let Some(query) = self.node.ask(id, query) {
                        let input = Input::Answered { id, reply: query.unanswered() };
                        self.machine.handle(now, input, &mut *self.anchor);
                    }
                }
                Output::RequestCapacity { id, request } => {
                    if !self.node.request_capacity(id, request) {
                        self.machine.handle(now, Input::CapacityAnswered { id }, &mut *self.anchor);
                    }
                }
                Output::Shard { shard, input } => self.hand_over(shard, *input, now),
                Output::Pickup { to, message } => self.node.send_pickup(to, &message),
                Output::Event(event) => self.node.event(event),
            }
        }
    }

    /// Passes an input to the machine of another shard. If a query cannot be
    /// delivered, it is answered here.
    fn hand_over(&mut self, shard: u32, input: Input, now: Instant) {
        let input = self.complete(input);
        let lost = match &input {
            Input::Locate { id, .. } => Some(Input::Located { id: *id, found: Vec::new() }),
            Input::FindDialog { id, name, .. } => {
                Some(Input::DialogFound { id: *id, name: name.clone(), found: None })
            }
            Input::Serve { id, .. } => {
                let answer = Box::new(PresenceReply::new(503, ""));
                Some(Input::Served { id: *id, answer })
            }
            _ => None,
        };
        let index = usize::try_from(shard).unwrap_or(usize::MAX);
        if index == self.index {
            return self.machine.handle(now, input, &mut *self.anchor);
        }
        let handle = self.shards.get(index);
        let taken = handle.is_some_and(|h| h.command(Command::Input(input)).is_ok());
        if let (false, Some(answer)) = (taken, lost) {
            self.stats.handover_full.add(1);
            let answer = self.complete(answer);
            self.machine.handle(now, answer, &mut *self.anchor);
        }
    }

    /// If no shard has the dialog in question, looks it up in the replicated state.
    fn complete(&mut self, input: Input) -> Input {
        match input {
            Input::DialogFound { id, name, found: None } => {
                let found = self.node.find_dialog(&name).map(Box::new);
                Input::DialogFound { id, name, found }
            }
            input => input,
        }
    }

    /// The end of a wake-up: runs timers and timeouts, and sends everything queued.
    fn settle(&mut self, now: Instant) {
        self.tcp.sweep(now, &self.poller, &self.stats);
        if self.node.deadline().is_some_and(|at| at <= now) {
            self.node.tick(now);
        }
        if self.machine.deadline().is_some_and(|at| at <= now) {
            self.feed(Input::Tick, now);
        }
        // Failed sends may make the machine send again: flush that as well,
        // a bounded number of times.
        for _ in 0..4 {
            self.flush(now);
            self.take_tcp(now);
            self.take_inbox(now);
            if self.failures.is_empty() {
                break;
            }
            for (token, error) in std::mem::take(&mut self.failures) {
                self.send_failed(token, error, now);
            }
        }
        while self.to_wake != 0 {
            let index = self.to_wake.trailing_zeros();
            self.to_wake &= self.to_wake - 1;
            if let Some(handle) = self.shards.get(usize::try_from(index).unwrap_or(usize::MAX)) {
                handle.wake();
            }
        }
    }

    /// The settings of the run loop, for tests and status.
    pub fn settings(&self) -> &Settings {
        &self.settings
    }
}

/// Whether a datagram has only CR, LF, NUL or spaces, which clients send
/// to keep a NAT binding open.
fn is_keepalive(data: &[u8]) -> bool {
    data.len() <= 16 && data.iter().all(|b| matches!(b, b'\r' | b'\n' | 0 | b' '))
}
