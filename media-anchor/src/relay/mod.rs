//! The relay thread: it owns sockets, a clock and its share of the sessions.
//!
//! A thread sleeps in epoll. When it has served all waiting datagrams, it rests for most of
//! `Config::coalesce` before it looks again. Under load one wake-up thus serves many packets, which
//! saves system calls; an idle relay forwards a lone packet at once. The datagrams of steered ports
//! (`steer/`) are received through one socket and sent through another, many per system call. Ports
//! with their own sockets use level-triggered epoll and one `recvfrom` per event. Where the eBPF relay
//! works too, most packets pass neither socket (`bypass/`). `docs/internals/relay.md` gives the reasons.

mod batch;
mod bypass;
mod gateways;
mod internal;
mod mailbox;
mod steered_ports;
#[cfg(test)]
mod tests;

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use media_crypto::cache::prefetch;
use media_sockets::{Events, Interest, Poller, RelayQueue};
use slab::Slab;
use smallvec::SmallVec;

use crate::clock::Clock;
use crate::engine::{At, Bound, Command, Engine, Output, TICK, Token, Verdict};
use crate::events::Sinks;
use crate::ids::{Component, SessionId, rtcp_of};
use crate::kernel::silenced;
use crate::load_meter::LoadMeter;
use crate::offload::{FlowChange, Tuple};
use crate::port_socket;
use crate::record::Recorders;
use crate::services::Services;
use crate::stats::DropReason;
use crate::steer::SteeredSockets;
use crate::workers::Queues;
use batch::{BATCH, Batch, MAX_DATAGRAM, Received, Transmit};
pub(crate) use bypass::Bypass;
use bypass::Taken;
pub use bypass::fuzz_frame;
use gateways::{FAX, Gateways};
use internal::INTERNAL;
pub(crate) use mailbox::{Mailbox, Message, NewSide, Sockets};
use steered_ports::SteeredPorts;

const EVENTS: usize = 512;

/// Number of epoll calls before ticks and outputs are handled again.
const ROUNDS: usize = 16;

/// Number of batches taken from the socket of the steered ports before other sockets are served.
const STEERED_ROUNDS: usize = 16;

/// Maximum number of packets taken from the ring before sockets are served. It holds no more.
const RING_PACKETS: usize = 8_192;

const WAKER: u64 = u64::MAX;
const STEERED: [u64; 2] = [u64::MAX - 1, u64::MAX - 2];
const RING: u64 = u64::MAX - 4;

/// Counters of one relay thread, over all sessions.
#[derive(Debug, Default)]
pub(crate) struct ThreadTotals {
    pub(crate) relayed: AtomicU64,
    pub(crate) bytes: AtomicU64,
    pub(crate) dropped: [AtomicU64; DropReason::COUNT],
    pub(crate) bypassed_in: AtomicU64,
    pub(crate) bypassed_out: AtomicU64,
    pub(crate) wakes: AtomicU64,
    pub(crate) sockets: AtomicU64,
    pub(crate) sessions: AtomicU64,
}

/// The thread's own counters, published once per wake-up.
#[derive(Default)]
struct Counts {
    relayed: u64,
    bytes: u64,
    dropped: [u64; DropReason::COUNT],
    bypassed_in: u64,
    bypassed_out: u64,
    wakes: u64,
}

/// A media port and the side it belongs to.
struct Port {
    /// `None` if the port is steered or internal.
    socket: Option<UdpSocket>,
    is_in_process: bool,
    at: At,
    local: SocketAddr,
    dscp: u8,
}

impl Port {
    fn transmit(&self, by: Token, slot: usize, len: usize, to: SocketAddr) -> Transmit {
        Transmit { slot, len, by, from: self.local, to, dscp: self.dscp, is_echoed: false }
    }
}

/// The side that a datagram is counted for; `None` for our own datagrams.
type Relayed = Option<(At, Component)>;

/// The result of waiting for input.
enum Drained {
    Nothing,
    All,
    MoreWaits,
    Stop,
}

/// One relay thread.
pub(crate) struct Relay {
    engine: Engine,
    ports: Slab<Port>,
    poller: Poller,
    /// The sockets that serve all steered ports. If present, they also send for all other ports.
    steered: Option<SteeredSockets>,
    steered_ports: SteeredPorts,
    internal: Option<RelayQueue>,
    internal_ports: SteeredPorts,
    bypass: Option<Bypass>,
    /// Datagrams for steered ports that are in the batch, and not judged yet.
    arrived: Vec<Received>,
    /// Copies of datagrams from the socket that must wait for earlier ones in the ring.
    behind_ring: Vec<(Received, Box<[u8]>)>,
    transmits: Vec<Transmit>,
    /// Parallel to `transmits`.
    relayed: Vec<Relayed>,
    /// Buffers for the datagrams that the engine generates, allocated on first use.
    made: Option<Batch>,
    workers: Queues,
    recorders: Option<Arc<Recorders>>,
    gateways: Gateways,
    mailbox: Arc<Mailbox>,
    counts: Counts,
    totals: Arc<ThreadTotals>,
    sinks: Sinks,
    /// The queue to the kernel driver, if there is one.
    driver: Option<std::sync::mpsc::Sender<Vec<FlowChange>>>,
    coalesce: Duration,
    /// The time that the thread has waited for input or rested, since its start.
    idle: Duration,
    flow_changes: Vec<FlowChange>,
}

impl Relay {
    pub(crate) fn new(
        engine: Engine,
        mailbox: Arc<Mailbox>,
        totals: Arc<ThreadTotals>,
        driver: Option<std::sync::mpsc::Sender<Vec<FlowChange>>>,
        coalesce: Duration,
        steered: Option<SteeredSockets>,
    ) -> io::Result<Relay> {
        let poller = Poller::new()?;
        poller.add_waker(mailbox.waker(), WAKER)?;
        if let Some(steered) = &steered {
            for (socket, key) in [Some(&steered.v4), steered.v6.as_ref()].iter().zip(STEERED) {
                socket.map_or(Ok(()), |socket| poller.add(socket, key, Interest::READ))?;
            }
        }
        Ok(Relay {
            engine,
            ports: Slab::new(),
            poller,
            steered,
            steered_ports: SteeredPorts::default(),
            internal: None,
            internal_ports: SteeredPorts::default(),
            bypass: None,
            arrived: Vec::with_capacity(BATCH),
            behind_ring: Vec::new(),
            transmits: Vec::with_capacity(BATCH),
            relayed: Vec::with_capacity(BATCH),
            made: None,
            workers: Queues::default(),
            recorders: None,
            gateways: Gateways::default(),
            mailbox,
            counts: Counts::default(),
            totals,
            sinks: Sinks::default(),
            driver,
            coalesce,
            idle: Duration::ZERO,
            flow_changes: Vec::new(),
        })
    }

    /// Sets the workers, the recording writers and the fax gateways.
    pub(crate) fn with_helpers(
        self,
        workers: Queues,
        recorders: Arc<Recorders>,
        services: Arc<Services>,
    ) -> Relay {
        Relay { workers, recorders: Some(recorders), gateways: Gateways::new(services), ..self }
    }

    /// Lets packets bypass the network stack. The thread must have steered sockets.
    pub(crate) fn with_bypass(self, bypass: Option<Bypass>) -> io::Result<Relay> {
        if let Some(bypass) = &bypass {
            self.poller.add(bypass.ring(), RING, Interest::READ)?;
        }
        Ok(Relay { bypass, ..self })
    }

    /// Runs until a `Stop` message arrives. Reports the thread's load in percent every second.
    pub(crate) fn run(mut self, report_load: impl Fn(u64)) {
        let began = Instant::now();
        let mut meter = LoadMeter::new(began);
        let mut events = Events::new(EVENTS);
        let mut batch = Batch::new(BATCH);
        let mut next_tick = Instant::now() + TICK;
        loop {
            let now = Instant::now();
            if now >= next_tick {
                self.engine.set_clock(Clock::now());
                self.engine.tick(now);
                self.sinks.retry();
                self.gateways.tick(now);
                if let Some(percent) = meter.read(now, (now - began).saturating_sub(self.idle)) {
                    report_load(percent);
                }
                next_tick = now + TICK;
            }
            self.engine.pace(now);
            self.outputs();
            self.publish();
            let wake_at = self.engine.deadline().map_or(next_tick, |at| at.min(next_tick));
            let idle_for = wake_at.saturating_duration_since(now);
            match self.drain(&mut events, &mut batch, idle_for) {
                Drained::Nothing | Drained::MoreWaits => {}
                // Sessions that were closed last may have files to finish.
                Drained::Stop => return self.outputs(),
                Drained::All => {
                    self.outputs();
                    // A packet also waits for the timer, which is late, and for the rest of its batch.
                    let rest_began = Instant::now();
                    std::thread::sleep(self.coalesce * 3 / 4);
                    self.idle += rest_began.elapsed();
                }
            }
            self.counts.wakes += 1;
        }
    }

    /// Waits for input and serves it. The number of rounds is bounded, so that ticks run even
    /// during a flood.
    fn drain(&mut self, events: &mut Events, batch: &mut Batch, idle_for: Duration) -> Drained {
        let mut timeout = self.mailbox.sleep(idle_for);
        for round in 0..ROUNDS {
            let wait_began = (!timeout.is_zero()).then(Instant::now);
            if let Err(error) = self.poller.wait(events, Some(timeout)) {
                tracing::error!(%error, "media relay cannot poll its sockets");
            }
            self.mailbox.awake();
            let now = Instant::now();
            self.idle += wait_began.map_or(Duration::ZERO, |began| now - began);
            // Read messages first, so that no packet overtakes an earlier command.
            if self.messages(now) {
                return Drained::Stop;
            }
            if events.is_empty() {
                return if round == 0 { Drained::Nothing } else { Drained::All };
            }
            self.serve(now, events, batch);
            timeout = Duration::ZERO;
        }
        Drained::MoreWaits
    }

    /// Serves epoll events; whatever remains is reported again. All datagrams of a round are
    /// received before any is sent, which keeps the kernel's code for each in the cache.
    fn serve(&mut self, now: Instant, events: &Events, batch: &mut Batch) {
        // A flow leaves the ring for the socket when its clearance ends.
        self.receive_from_ring(now, batch);
        let mut more_waits = false;
        for event in events.iter() {
            match STEERED.iter().position(|key| *key == event.token) {
                Some(family) => more_waits |= self.receive_steered(now, family, batch),
                None if event.token == WAKER || event.token == RING => {}
                None if event.token == FAX => self.gateways.receive(now, &mut self.engine),
                None if event.token == INTERNAL => self.receive_internal(now, batch),
                None => self.receive(now, event.token, batch),
            }
        }
        self.judge_behind_ring(now, batch);
        // A flow returns to the ring behind the last of its datagrams in the socket.
        if !more_waits && self.bypass.as_mut().is_some_and(|bypass| bypass.clear_earned(now)) {
            for family in 0..STEERED.len() {
                self.receive_steered(now, family, batch);
            }
            self.judge_behind_ring(now, batch);
        }
        self.send(batch);
    }

    /// Reads the ring again, and then judges the datagrams that have waited for it. If the thread was preempted
    /// after its first read, a flow may have filled the ring and gone on in the socket.
    fn judge_behind_ring(&mut self, now: Instant, batch: &mut Batch) {
        if self.behind_ring.is_empty() {
            return;
        }
        self.receive_from_ring(now, batch);
        for (received, data) in std::mem::take(&mut self.behind_ring) {
            self.make_room(now, batch);
            self.arrived.extend(batch.put(&data).map(|(slot, _)| Received { slot, ..received }));
        }
        self.judge_arrived(now, batch);
    }

    /// Receives the packets that have bypassed the stack.
    fn receive_from_ring(&mut self, now: Instant, batch: &mut Batch) {
        let Some(bypass) = &mut self.bypass else { return };
        bypass.obey_firewall(now);
        let silenced = silenced(now);
        for _ in 0..RING_PACKETS {
            self.make_room(now, batch);
            let taken = self.bypass.as_mut().and_then(|bypass| bypass.receive(batch, &silenced));
            match taken {
                None => break,
                Some(Taken::Fenced) => {}
                Some(Taken::Damaged(to)) => {
                    self.count_drop(DropReason::Garbage);
                    let token = to.and_then(|to| self.steered_ports.get(to));
                    if let Some((bypass, token)) = self.bypass.as_mut().zip(token) {
                        bypass.damaged(token);
                    }
                }
                Some(Taken::Datagram(received)) => {
                    self.counts.bypassed_in += 1;
                    self.arrived.push(received);
                }
            }
        }
        self.judge_arrived(now, batch);
    }

    /// Judges and sends the datagrams of a full batch.
    fn make_room(&mut self, now: Instant, batch: &mut Batch) {
        if batch.is_full() {
            self.judge_arrived(now, batch);
            self.send(batch);
        }
    }

    /// Receives one datagram from a port's own socket.
    fn receive(&mut self, now: Instant, key: u64, batch: &mut Batch) {
        if batch.is_full() {
            self.send(batch);
        }
        let Some(port) = usize::try_from(key).ok().and_then(|key| self.ports.get(key)) else {
            return;
        };
        let (Some(socket), Ok(token)) = (&port.socket, Token::try_from(key)) else { return };
        if let Some(received) = batch.receive_one(socket) {
            self.judge(now, token, received, batch);
        }
    }

    /// Receives the waiting datagrams of the steered ports of one address family. Returns whether
    /// more may wait.
    fn receive_steered(&mut self, now: Instant, family: usize, batch: &mut Batch) -> bool {
        for _ in 0..STEERED_ROUNDS {
            if batch.is_full() {
                self.send(batch);
            }
            let steered = self.steered.as_ref();
            let socket =
                steered.and_then(|e| if family == 0 { Some(&e.v4) } else { e.v6.as_ref() });
            let Some(Ok((slots, more))) = socket.map(|socket| batch.receive(socket)) else {
                return false;
            };
            self.arrived.extend(slots.filter_map(|slot| batch.received(slot)));
            if let Some(bypass) = self.bypass.as_mut().filter(|bypass| bypass.is_in_use()) {
                self.arrived.retain(|received| {
                    let Some((dst, device)) = received.to.zip(batch.device(received.slot)) else {
                        return true;
                    };
                    let Some(token) = self.steered_ports.get(dst) else { return true };
                    let flow = Tuple { src: received.from, dst };
                    bypass.delivered(now, token, flow, device);
                    let may_overtake = bypass.may_be_in_ring(now, token, flow);
                    if may_overtake {
                        let data = batch.payload(received.slot, received.len).unwrap_or_default();
                        self.behind_ring.push((*received, data.into()));
                    }
                    !may_overtake
                });
            }
            self.judge_arrived(now, batch);
            if !more {
                return false;
            }
        }
        true
    }

    /// Passes the datagrams of `arrived` to the engine. Each step looks at all of them, so that the
    /// processor waits for their memory at once.
    fn judge_arrived(&mut self, now: Instant, batch: &mut Batch) {
        let mut arrived = std::mem::take(&mut self.arrived);
        let tokens = arrived.iter().map(|received| self.steered_ports.get(received.to?));
        let tokens: SmallVec<Option<Token>, BATCH> = tokens.collect();
        let ports = tokens.iter().flatten().filter_map(|token| self.ports.get(*token as usize));
        let ports: SmallVec<At, BATCH> = ports.map(|port| port.at).collect();
        self.engine.prefetch(&ports, |by| {
            self.ports.get(by as usize).into_iter().for_each(prefetch);
            self.bypass.iter().for_each(|bypass| bypass.prefetch(by));
        });
        for (received, token) in arrived.drain(..).zip(tokens) {
            match token {
                Some(token) => self.judge(now, token, received, batch),
                // The call ended while the datagram was waiting.
                None => self.count_drop(DropReason::NoPeer),
            }
        }
        self.arrived = arrived;
    }

    /// Passes a datagram that arrived at port `token` to the engine.
    fn judge(&mut self, now: Instant, token: Token, received: Received, batch: &mut Batch) {
        let slot = received.slot;
        let Some(mut at) = self.ports.get(token as usize).map(|port| port.at) else {
            return self.count_drop(DropReason::NoPeer);
        };
        let Some(buffer) = batch.buffer(slot).filter(|_| received.len <= MAX_DATAGRAM) else {
            self.engine.oversize(at);
            self.count_drop(DropReason::Oversize);
            return;
        };
        let (by, to, len, relayed) =
            match self.engine.packet(now, &mut at, received.from, buffer, received.len) {
                Verdict::Relay { by, to, component, len } => (by, to, len, Some((at, component))),
                Verdict::Answer { len } => (token, received.from, len, None),
                Verdict::Consumed => return,
                Verdict::Drop(reason) => return self.count_drop(reason),
            };
        let Some(port) = self.ports.get(by as usize) else { return };
        if port.is_in_process {
            let data = batch.payload(slot, len).unwrap_or_default();
            return self.send_internal(port.local, to, data, relayed);
        }
        self.transmits.push(port.transmit(by, slot, len, to));
        self.relayed.push(relayed);
    }

    fn send(&mut self, batch: &mut Batch) {
        let mut failed = Vec::new();
        let fail = |nth| failed.push(nth);
        match (&self.steered, &mut self.bypass) {
            (Some(steered), Some(bypass)) => {
                self.counts.bypassed_out += bypass.send(batch, &steered.raw, &self.transmits, fail);
            }
            (Some(steered), None) => batch.send(&steered.raw, &self.transmits, fail),
            (None, _) => {
                for (nth, transmit) in self.transmits.iter().enumerate() {
                    let port = self.ports.get(transmit.by as usize);
                    let socket = port.and_then(|port| port.socket.as_ref());
                    let data = batch.payload(transmit.slot, transmit.len);
                    let sent = socket
                        .zip(data)
                        .is_some_and(|(socket, data)| socket.send_to(data, transmit.to).is_ok());
                    if !sent {
                        failed.push(nth);
                    }
                }
            }
        }
        for (transmit, _) in
            self.transmits.iter().zip(&self.relayed).filter(|(_, side)| side.is_some())
        {
            self.counts.relayed += 1;
            self.counts.bytes += transmit.len as u64;
        }
        for nth in failed {
            self.unsent(nth);
        }
        self.transmits.clear();
        self.relayed.clear();
        batch.clear();
    }

    /// Corrects the counters for a datagram that the kernel refused to send.
    fn unsent(&mut self, nth: usize) {
        let Some((transmit, relayed)) = self.transmits.get(nth).zip(self.relayed.get(nth)) else {
            return;
        };
        if let Some((at, component)) = *relayed {
            self.engine.unsent(at, component, transmit.len);
            self.counts.relayed -= 1;
            self.counts.bytes -= transmit.len as u64;
        }
        self.count_drop(DropReason::Send);
    }

    /// Handles all messages. Returns true if one of them was `Stop`.
    fn messages(&mut self, now: Instant) -> bool {
        let messages = self.mailbox.take();
        if messages.is_empty() {
            return false;
        }
        for message in messages {
            match message {
                Message::Command(command) => self.engine.command(now, command),
                Message::Bind(side) => self.bind(now, *side),
                Message::Sink { shard, sink } => self.sinks.set(shard, sink),
                Message::Outcomes(outcomes) => {
                    for outcome in &outcomes {
                        self.engine.outcome(now, outcome);
                    }
                }
                Message::Counters(counters) => {
                    for (id, counters) in counters {
                        self.engine.counters(now, id, counters);
                    }
                }
                Message::Done(results) => {
                    for done in results {
                        self.engine.done(now, done);
                    }
                }
                Message::Event { shard, event } => self.sinks.push(shard, event),
                Message::KernelGone => self.kernel_gone(now),
                Message::Stop => return true,
            }
        }
        // Close the ports of ended sessions before the next datagram: a new session may have their
        // slot in the engine by now.
        self.outputs();
        false
    }

    /// Takes over the port pair of a side.
    fn bind(&mut self, now: Instant, new: NewSide) {
        let Some(slot) = self.engine.slot(new.id) else { return };
        let at = |component| At { slot, stream: new.stream, side: new.side, component };
        let dscp = new.dscp.unwrap_or(0);
        let is_in_process = matches!(new.sockets, Sockets::Internal);
        let port = |component, socket, local| Port {
            socket,
            is_in_process,
            at: at(component),
            local,
            dscp,
        };
        let (rtp, rtcp) = match new.sockets {
            Sockets::Own { rtp, rtcp } => (Some(rtp), Some(rtcp)),
            Sockets::Steered | Sockets::Internal => (None, None),
        };
        let Some(rtp_token) = self.watch(port(Component::Rtp, rtp, new.rtp)) else { return };
        let rtcp_token = self.watch(port(Component::Rtcp, rtcp, rtcp_of(new.rtp)));
        let bound = Bound { rtp: new.rtp, dscp: new.dscp, rtp_token, rtcp_token };
        self.engine.command(
            now,
            Command::Bind {
                id: new.id,
                stream: new.stream,
                kind: new.kind,
                side: new.side,
                bound,
                cell: new.cell,
            },
        );
        if new.taken {
            self.engine.command(now, Command::Inherit { id: new.id, stream: new.stream });
        }
    }

    fn watch(&mut self, port: Port) -> Option<Token> {
        let entry = self.ports.vacant_entry();
        let token = Token::try_from(entry.key()).ok()?;
        match &port.socket {
            Some(socket) => {
                if let Err(error) = self.poller.add(socket, u64::from(token), Interest::READ) {
                    tracing::error!(%error, "media relay cannot watch a socket");
                    return None;
                }
            }
            None if port.is_in_process => self.internal_ports.insert(port.local, token),
            None => self.steered_ports.insert(port.local, token),
        }
        entry.insert(port);
        Some(token)
    }

    /// Closes a port. Closing its socket also removes it from epoll.
    fn unwatch(&mut self, token: Token) {
        if let Some(bypass) = &mut self.bypass {
            bypass.close(token);
        }
        let port = self.ports.try_remove(token as usize);
        if let Some(port) = port.filter(|port| port.socket.is_none()) {
            self.steered_ports.remove(port.local, token);
            self.internal_ports.remove(port.local, token);
        }
    }

    /// Executes the outputs of the engine.
    fn outputs(&mut self) {
        while let Some(output) = self.engine.poll() {
            self.output(output);
        }
        self.send_made();
        for job in self.workers.flush() {
            self.engine.done(job.queued, job.refuse());
        }
        self.sinks.flush();
        if !self.flow_changes.is_empty() {
            self.send_flow_changes();
        }
    }

    fn output(&mut self, output: Output) {
        match output {
            Output::Event { shard, event } => self.sinks.push(shard, event),
            Output::Flow(change) => self.flow_changes.push(change),
            Output::Release(token) => {
                self.send_made();
                self.unwatch(token);
            }
            Output::SetDscp(token, dscp) => self.set_dscp(token, dscp),
            Output::Reassign(token, stream) => {
                if let Some(port) = self.ports.get_mut(token as usize) {
                    port.at.stream = stream;
                }
            }
            Output::Send { by, to, data } => self.queue(by, to, &data, None),
            Output::Relay { at, by, to, data } => {
                self.queue(by, to, &data, Some((at, Component::Rtp)));
            }
            Output::Dropped(reason) => self.count_drop(reason),
            Output::Job(job) => self.workers.push(job),
            Output::Fax(command) => self.gateways.command(command, &self.poller),
            Output::Record(command) => {
                if let Some(recorders) = &self.recorders {
                    recorders.command(command);
                }
            }
        }
    }

    /// Changes the DSCP of what leaves from a port.
    fn set_dscp(&mut self, token: Token, dscp: Option<u8>) {
        let Some(port) = self.ports.get_mut(token as usize) else { return };
        port.dscp = dscp.unwrap_or(0);
        if let Some(socket) = &port.socket
            && let Err(error) = port_socket::set_dscp(socket, port.local, port.dscp)
        {
            tracing::debug!(%error, "the DSCP of media cannot be changed");
        }
    }

    /// Adds a datagram that the engine has generated to the next batch.
    fn queue(&mut self, by: Token, to: SocketAddr, data: &[u8], relayed: Relayed) {
        if self.transmits.len() >= BATCH {
            self.send_made();
        }
        let Some(port) = self.ports.get(by as usize) else { return };
        if port.is_in_process {
            return self.send_internal(port.local, to, data, relayed);
        }
        let batch = self.made.get_or_insert_with(|| Batch::new(BATCH));
        let Some((slot, len)) = batch.put(data) else {
            return self.count_drop(DropReason::Oversize);
        };
        self.transmits.push(port.transmit(by, slot, len, to));
        self.relayed.push(relayed);
    }

    /// Sends the datagrams that the engine has made.
    fn send_made(&mut self) {
        if !self.transmits.is_empty()
            && let Some(mut batch) = self.made.take()
        {
            self.send(&mut batch);
            self.made = Some(batch);
        }
    }

    /// Sends the collected flow changes to the driver.
    fn send_flow_changes(&mut self) {
        let changes = std::mem::take(&mut self.flow_changes);
        let sent = self.driver.as_ref().is_some_and(|driver| driver.send(changes).is_ok());
        if !sent {
            self.kernel_gone(Instant::now());
        }
    }

    /// The driver has ended and its kernel state is gone, so no session may wait for it.
    fn kernel_gone(&mut self, now: Instant) {
        if self.driver.take().is_some() {
            tracing::error!("the kernel driver is gone: media stays in userspace");
        }
        self.engine.kernel_gone(now);
    }

    fn publish(&self) {
        let (counts, totals) = (&self.counts, &self.totals);
        totals.relayed.store(counts.relayed, Ordering::Relaxed);
        totals.bytes.store(counts.bytes, Ordering::Relaxed);
        totals.bypassed_in.store(counts.bypassed_in, Ordering::Relaxed);
        totals.bypassed_out.store(counts.bypassed_out, Ordering::Relaxed);
        totals.wakes.store(counts.wakes, Ordering::Relaxed);
        totals.sockets.store(self.ports.len() as u64, Ordering::Relaxed);
        totals.sessions.store(self.engine.len() as u64, Ordering::Relaxed);
        for (cell, count) in totals.dropped.iter().zip(counts.dropped) {
            cell.store(count, Ordering::Relaxed);
        }
    }

    fn count_drop(&mut self, reason: DropReason) {
        if let Some(count) = self.counts.dropped.get_mut(reason.index()) {
            *count += 1;
        }
    }
}

/// The index of a session's relay thread.
pub(crate) fn thread_of(session: SessionId, threads: usize) -> usize {
    let mixed = (session.0.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32) as usize;
    mixed % threads.max(1)
}
