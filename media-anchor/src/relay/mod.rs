//! The relay thread: it owns sockets, a clock and its share of the sessions.
//!
//! A thread sleeps in epoll. When it has served all waiting datagrams, it rests for
//! `Config::coalesce` before it looks again. Under load one wake-up thus serves many packets, which
//! saves system calls; an idle relay forwards a lone packet at once. The datagrams of steered ports
//! (`steer/`) are received through one socket and sent through another, many per system call. Ports
//! with their own sockets use level-triggered epoll and one `recvfrom` per event.
//! `docs/internals/relay.md` gives the reasons.

mod batch;
mod gateways;
mod mailbox;
mod steered_ports;
#[cfg(test)]
mod tests;

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use media_sockets::{Events, Interest, Poller};
use slab::Slab;

use crate::clock::Clock;
use crate::engine::{At, Bound, Command, Engine, Output, TICK, Token, Verdict};
use crate::events::Sinks;
use crate::ids::{Component, SessionId, rtcp_of};
use crate::offload::FlowChange;
use crate::port_socket;
use crate::record::Recorders;
use crate::services::Services;
use crate::stats::DropReason;
use crate::steer::SteeredSockets;
use crate::workers::Queues;
use batch::{BATCH, Batch, MAX_DATAGRAM, Received, Transmit};
use gateways::{FAX, Gateways};
pub(crate) use mailbox::{Mailbox, Message, NewSide, Sockets};
use steered_ports::SteeredPorts;

const EVENTS: usize = 512;

/// Number of epoll calls before ticks and outputs are handled again.
const ROUNDS: usize = 16;

/// Number of batches taken from the socket of the steered ports before other sockets are served.
const STEERED_ROUNDS: usize = 16;

const WAKER: u64 = u64::MAX;
const STEERED: [u64; 2] = [u64::MAX - 1, u64::MAX - 2];

/// Counters of one relay thread, over all sessions.
#[derive(Debug, Default)]
pub(crate) struct ThreadTotals {
    pub(crate) relayed: AtomicU64,
    pub(crate) bytes: AtomicU64,
    pub(crate) dropped: [AtomicU64; DropReason::COUNT],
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
    wakes: u64,
}

/// A media port and the side it belongs to.
struct Port {
    /// `None` if the port is steered.
    socket: Option<UdpSocket>,
    at: At,
    local: SocketAddr,
    dscp: u8,
}

/// The port that a datagram is sent from, and the side that it is counted for.
struct Outgoing {
    by: Token,
    /// `None` for our own datagrams.
    relayed: Option<(At, Component)>,
}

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
    transmits: Vec<Transmit>,
    /// Parallel to `transmits`.
    outgoing: Vec<Outgoing>,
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
            transmits: Vec::with_capacity(BATCH),
            outgoing: Vec::with_capacity(BATCH),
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

    /// Runs until a `Stop` message arrives.
    pub(crate) fn run(mut self) {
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
                    std::thread::sleep(self.coalesce);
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
            if let Err(error) = self.poller.wait(events, Some(timeout)) {
                tracing::error!(%error, "media relay cannot poll its sockets");
            }
            self.mailbox.awake();
            let now = Instant::now();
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
        for event in events.iter() {
            match STEERED.iter().position(|key| *key == event.token) {
                Some(family) => self.receive_steered(now, family, batch),
                None if event.token == WAKER => {}
                None if event.token == FAX => self.gateways.receive(now, &mut self.engine),
                None => self.receive(now, event.token, batch),
            }
        }
        self.send(batch);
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

    /// Receives the waiting datagrams of the steered ports of one address family.
    fn receive_steered(&mut self, now: Instant, family: usize, batch: &mut Batch) {
        for _ in 0..STEERED_ROUNDS {
            if batch.is_full() {
                self.send(batch);
            }
            let steered = self.steered.as_ref();
            let socket =
                steered.and_then(|e| if family == 0 { Some(&e.v4) } else { e.v6.as_ref() });
            let Some(Ok((slots, more))) = socket.map(|socket| batch.receive(socket)) else {
                return;
            };
            self.judge_steered(now, slots, batch);
            if !more {
                return;
            }
        }
    }

    fn judge_steered(&mut self, now: Instant, slots: Range<usize>, batch: &mut Batch) {
        for slot in slots {
            let Some(received) = batch.received(slot) else { continue };
            match received.to.and_then(|to| self.steered_ports.get(to)) {
                Some(token) => self.judge(now, token, received, batch),
                // The call ended while the datagram was waiting.
                None => self.count_drop(DropReason::NoPeer),
            }
        }
    }

    /// Passes a datagram that arrived at port `token` to the engine.
    fn judge(&mut self, now: Instant, token: Token, received: Received, batch: &mut Batch) {
        let slot = received.slot;
        let Some(at) = self.ports.get(token as usize).map(|port| port.at) else {
            return self.count_drop(DropReason::NoPeer);
        };
        let Some(buffer) = batch.buffer(slot).filter(|_| received.len <= MAX_DATAGRAM) else {
            self.engine.oversize(at);
            self.count_drop(DropReason::Oversize);
            return;
        };
        let (by, to, len, relayed) =
            match self.engine.packet(now, at, received.from, buffer, received.len) {
                Verdict::Relay { by, to, component, len } => (by, to, len, Some((at, component))),
                Verdict::Answer { len } => (token, received.from, len, None),
                Verdict::Consumed => return,
                Verdict::Drop(reason) => return self.count_drop(reason),
            };
        let Some(port) = self.ports.get(by as usize) else { return };
        self.transmits.push(Transmit { slot, len, from: port.local, to, dscp: port.dscp });
        self.outgoing.push(Outgoing { by, relayed });
    }

    fn send(&mut self, batch: &mut Batch) {
        let mut failed = Vec::new();
        match &self.steered {
            Some(steered) => batch.send(&steered.raw, &self.transmits, |nth| failed.push(nth)),
            None => {
                for (nth, (transmit, outgoing)) in
                    self.transmits.iter().zip(&self.outgoing).enumerate()
                {
                    let port = self.ports.get(outgoing.by as usize);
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
            self.transmits.iter().zip(&self.outgoing).filter(|(_, o)| o.relayed.is_some())
        {
            self.counts.relayed += 1;
            self.counts.bytes += transmit.len as u64;
        }
        for nth in failed {
            self.unsent(nth);
        }
        self.transmits.clear();
        self.outgoing.clear();
        batch.clear();
    }

    /// Corrects the counters for a datagram that the kernel refused to send.
    fn unsent(&mut self, nth: usize) {
        let Some((transmit, outgoing)) = self.transmits.get(nth).zip(self.outgoing.get(nth)) else {
            return;
        };
        if let Some((at, component)) = outgoing.relayed {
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
        let port = |component, socket, local| Port { socket, at: at(component), local, dscp };
        let (rtp, rtcp) = match new.sockets {
            Sockets::Own { rtp, rtcp } => (Some(rtp), Some(rtcp)),
            Sockets::Steered => (None, None),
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
            None => self.steered_ports.insert(port.local, token),
        }
        entry.insert(port);
        Some(token)
    }

    /// Closes a port. Closing its socket also removes it from epoll.
    fn unwatch(&mut self, token: Token) {
        let port = self.ports.try_remove(token as usize);
        if let Some(port) = port.filter(|port| port.socket.is_none()) {
            self.steered_ports.remove(port.local, token);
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
            Output::Send { by, to, data } => self.queue(to, &data, Outgoing { by, relayed: None }),
            Output::Relay { at, by, to, data } => {
                self.queue(to, &data, Outgoing { by, relayed: Some((at, Component::Rtp)) });
            }
            Output::Dropped(reason) => self.count_drop(reason),
            Output::Job(job) => self.workers.push(job),
            Output::Fax(order) => self.gateways.order(order, &self.poller),
            Output::Record(order) => {
                if let Some(recorders) = &self.recorders {
                    recorders.order(order);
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
    fn queue(&mut self, to: SocketAddr, data: &[u8], outgoing: Outgoing) {
        if self.transmits.len() >= BATCH {
            self.send_made();
        }
        let Some(port) = self.ports.get(outgoing.by as usize) else { return };
        let batch = self.made.get_or_insert_with(|| Batch::new(BATCH));
        let Some((slot, len)) = batch.put(data) else {
            return self.count_drop(DropReason::Oversize);
        };
        self.transmits.push(Transmit { slot, len, from: port.local, to, dscp: port.dscp });
        self.outgoing.push(outgoing);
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
