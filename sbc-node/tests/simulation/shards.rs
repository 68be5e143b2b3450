//! The real cores of a node, and the stand-in for their run loops and UDP sockets
//! (`sbc_edge::shard`).

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use sbc_cdrs::writer::CdrSink;
use sbc_core::b2bua::WallClock;
use sbc_core::call_id::CallId;
use sbc_core::contract::{
    self, Config, Destination, Event, Input, Output, SendError, SendToken, Transmit,
};
use sbc_core::net::{Flow, Transport};
use sbc_core::shard::Core;
use sbc_edge::shard::Machine;
use sbc_edge::shard::command::Command;
use sbc_edge::shard::queue::{Mailbox, Parcel};
use sbc_edge::shard::run::Forwarding;
use sbc_edge::transport::held_back::HeldBack;
use sbc_files::time::unix_ms;
use sbc_store::commit::Store;

use crate::clock::{self, Dice};
use crate::network::{self, Datagram, Kernel};
use crate::relay::Relay;

/// The parts of a node that its shards use.
pub(crate) struct Parts {
    pub(crate) config: Arc<Config>,
    pub(crate) mailboxes: Vec<Mailbox<Core>>,
    pub(crate) store: Arc<dyn Store>,
    pub(crate) cdrs: CdrSink,
    pub(crate) kernel: Kernel,
    pub(crate) relay: Relay,
}

pub(crate) struct Shards {
    cores: Vec<Core>,
    held_back: Vec<HeldBack>,
    parts: Parts,
    /// The next timer of any core.
    deadline: Option<Instant>,
    /// Whether a core has had an input since `deadline` was read. Most turns are only about Raft.
    has_had_input: bool,
    /// The datagrams that have left.
    pub(crate) sent: Vec<Datagram>,
}

impl Shards {
    pub(crate) fn new(parts: Parts, dice: &mut Dice) -> Shards {
        let clock = WallClock { at: Instant::now(), unix_ms: unix_ms() };
        let count = u32::try_from(parts.mailboxes.len()).expect("a few shards");
        let core = |index| {
            let seed = std::array::from_fn(|_| dice.next().to_le_bytes()[0]);
            let mut core = Core::new(Arc::clone(&parts.config), seed, clock);
            core.set_place(index, count);
            core
        };
        let cores = (0..count).map(core).collect();
        let held_back = (0..count).map(|_| HeldBack::default()).collect();
        Shards { cores, held_back, parts, deadline: None, has_had_input: true, sent: Vec::new() }
    }

    pub(crate) fn config(&self) -> &Config {
        &self.parts.config
    }

    pub(crate) fn configure(&mut self, config: &Arc<Config>) {
        self.parts.config = Arc::clone(config);
        for shard in 0..self.cores.len() {
            self.feed(shard, Input::Configure(Arc::clone(config)));
        }
    }

    pub(crate) fn relay(&self) -> &Relay {
        &self.parts.relay
    }

    pub(crate) fn calls(&self) -> usize {
        self.cores.iter().map(|core| core.calls().count()).sum()
    }

    pub(crate) fn due_in(&self) -> Option<Duration> {
        self.deadline.map(|at| at.saturating_duration_since(Instant::now()))
    }

    fn read_deadline(&mut self) {
        self.deadline = self.cores.iter().filter_map(Core::deadline).min();
    }

    pub(crate) fn receive(&mut self, Datagram { from, to, data }: Datagram) {
        // All addresses of the simulation float.
        if !self.parts.store.has_lease() {
            return;
        }
        let interface = network::interface_of(from.ip());
        let flow =
            Flow { interface, transport: Transport::Udp, local: to, remote: from, conn: None };
        let shard = self.cores[0].owner(&data, self.cores.len()).unwrap_or(0);
        self.feed(shard, Input::Message { flow, data });
    }

    /// Empties the queues and runs the timers. True if the cores have done anything since the last
    /// call. `may_have_mail`: a part that writes to their queues has run.
    pub(crate) fn run(&mut self, may_have_mail: bool) -> bool {
        let is_due = self.due_in() == Some(Duration::ZERO);
        if !may_have_mail && !self.has_had_input && !is_due {
            return false;
        }
        for shard in 0..self.cores.len() {
            while let Some(command) = self.parts.mailboxes[shard].next_command() {
                self.has_had_input = true;
                match command {
                    Command::Input(input) => self.feed(shard, input),
                    Command::Job(job) => {
                        job(&mut self.cores[shard], Instant::now(), &mut self.parts.relay.anchor);
                        self.drain(shard);
                    }
                    other => panic!("the simulation does not model {other:?}"),
                }
            }
            // The other parcels are about connections.
            while let Some(parcel) = self.parts.mailboxes[shard].next_parcel() {
                if let Parcel::Transmit { flow, data, .. } = parcel {
                    self.send_udp(flow.local, flow.remote, data);
                }
            }
            if is_due && self.cores[shard].deadline().is_some_and(|at| at <= Instant::now()) {
                self.feed(shard, Input::Tick);
            }
        }
        if self.has_had_input {
            self.read_deadline();
        }
        std::mem::take(&mut self.has_had_input)
    }

    /// Reports the media timeout of the calls that were taken over. A call on hold has none, so an
    /// operator ends it. The CDRs show both causes.
    pub(crate) fn time_media_out(&mut self) {
        for session in self.parts.relay.continued() {
            for shard in 0..self.cores.len() {
                self.feed(shard, Input::MediaTimeout { session });
                self.feed(shard, Input::Command(contract::Command::Hangup(CallId(session.0))));
            }
        }
    }

    /// Lets the cores' timers run out, with nothing else running. True if the cores are then empty.
    pub(crate) fn run_out(&mut self) -> bool {
        for _ in 0..1_000 {
            self.read_deadline();
            let Some(wait) = self.due_in() else { break };
            clock::set(clock::now() + wait);
            for core in &mut self.cores {
                core.handle(Instant::now(), Input::Tick, &mut self.parts.relay.anchor);
                while core.poll().is_some() {}
            }
        }
        self.cores.iter().all(Core::is_idle)
    }

    fn feed(&mut self, shard: usize, input: Input) {
        self.handle(shard, input);
        self.drain(shard);
    }

    fn handle(&mut self, shard: usize, input: Input) {
        self.has_had_input = true;
        self.held_back[shard].follow_lease(Instant::now(), self.parts.store.has_lease());
        self.cores[shard].handle(Instant::now(), input, &mut self.parts.relay.anchor);
    }

    fn drain(&mut self, shard: usize) {
        let mut later = Vec::new();
        while let Some(output) = self.cores[shard].poll() {
            match output {
                Output::Transmit(Transmit { dest, data, token }) => {
                    if let (Err(error), Some(token)) =
                        (self.transmit(shard, dest, data, token), token)
                    {
                        later.push((shard, Input::SendFailed { token, error }));
                    }
                }
                Output::Store { id, wait, record } => {
                    if !self.parts.store.write(shard, id, wait, record) && wait.is_some() {
                        self.handle(shard, Input::Stored { id, replicated: false });
                    }
                }
                Output::FindNode { wanted, flow, data } => {
                    if let Forwarding::Local(first) =
                        self.parts.store.forward(&wanted, &flow, &data)
                    {
                        first.into_iter().for_each(|input| self.handle(shard, *input));
                        self.handle(shard, Input::Here { flow, data });
                    }
                }
                Output::Shard { shard, input } => later.push((shard as usize, *input)),
                Output::Event(Event::Cdr(cdr)) => {
                    self.parts.store.ending(&cdr);
                    self.parts.store.ended(cdr, &self.parts.cdrs);
                }
                Output::Event(Event::Refused(refused)) => {
                    tracing::warn!("refused: {}", refused.why)
                }
                Output::Event(_) => {}
                other => panic!("the simulation does not model {other:?}"),
            }
        }
        for (shard, input) in later {
            self.feed(shard, input);
        }
    }

    fn transmit(
        &mut self,
        shard: usize,
        dest: Destination,
        data: Bytes,
        token: Option<SendToken>,
    ) -> Result<(), SendError> {
        let flow = match dest {
            Destination::Flow(flow) => flow,
            Destination::Target { interface, target } => {
                let listener =
                    self.parts.config.interfaces[usize::from(interface.0)].listener_for(&target);
                let local = listener.ok_or(SendError::Unreachable)?.local;
                Flow {
                    interface,
                    transport: target.transport,
                    local,
                    remote: target.addr,
                    conn: None,
                }
            }
        };
        // With UDP only, a connection id stands for a flow of another node.
        if flow.conn.is_some() {
            let is_sent = self.parts.store.send_on_remote_flow(&flow, &data);
            return if is_sent { Ok(()) } else { Err(SendError::Closed) };
        }
        let (now, held_back) = (Instant::now(), &mut self.held_back[shard]);
        let is_elsewhere = || self.parts.store.is_held_elsewhere(flow.local.ip());
        if token.is_some_and(|token| !held_back.may_send(now, token, is_elsewhere)) {
            return Err(SendError::Unreachable);
        }
        let is_sent = self.parts.store.send_by_holder(&flow, &data).unwrap_or_else(|| {
            self.send_udp(flow.local, flow.remote, data)
                || token.is_some_and(|token| self.held_back[shard].add(now, token))
        });
        if is_sent { Ok(()) } else { Err(SendError::Unreachable) }
    }

    /// Linux refuses to send from an address that is on no device.
    fn send_udp(&mut self, from: SocketAddr, to: SocketAddr, data: Bytes) -> bool {
        let has_address = self.parts.kernel.has(from.ip());
        if has_address {
            self.sent.push(Datagram { from, to, data });
        }
        has_address
    }
}
