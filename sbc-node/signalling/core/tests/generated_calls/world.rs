//! One core, the model peers and the network between them, on a virtual clock.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::{self, Write};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use sbc_core::contract::{
    AdoptMode, Destination, Dial, Direction, Event, Input, Output, Record, ReplicatedCall,
    ShardCore, Transmit, WallClock,
};
use sbc_core::media::fake::FakeAnchor;
use sbc_core::routing::Table;
use sbc_core::shard::Core;

use crate::bot::Gateway;
use crate::fault::{Checked, ensure, fail};
use crate::ladders::Ladders;
use crate::message::Message;
use crate::monitor::Monitor;
use crate::peer::Peer;
use crate::script::{BOT, Crash, Feature, Party, Step, name};
use crate::sdp::Sdp;
use crate::session::Session;
use crate::shared_lines::{self, Lines};
use crate::{node, overtaking, relay, transports};

const LATENCY_MS: u64 = 10;
/// The SBC is done after this silence: it repeats a request within 4 s of a 491 (RFC 3261 §14.1).
const SILENCE_MS: u64 = 4_500;
/// No step takes longer, or needs more messages.
const STEP_MS_MAX: u64 = 120_000;
const STEP_MESSAGES_MAX: u32 = 400;
/// The time for which a node that is cut off goes on.
const LEASE_MS: u64 = 1_050;

struct Datagram {
    arrives_at: u64,
    party: usize,
    is_for_sbc: bool,
    message: Message,
}

pub(crate) struct World {
    start: Instant,
    /// Milliseconds since the start.
    pub(crate) now: u64,
    parties: Vec<Party>,
    core: Core,
    routing: Arc<Table>,
    nodes: u8,
    pub(crate) relay: FakeAnchor,
    pub(crate) peers: Vec<Peer>,
    /// It takes the place of the peer [`BOT`].
    pub(crate) gateway: Option<Gateway>,
    /// `None` unless a party has a shared line.
    lines: Option<Lines>,
    monitor: Monitor,
    ladders: Ladders,
    wire: VecDeque<Datagram>,
    last_sent_at: u64,
    /// The replicated calls, from which another node goes on.
    records: Vec<ReplicatedCall>,
    /// The number of messages in this step, and the one to lose.
    messages: u32,
    lost: Option<u32>,
    /// The crash of this step, until it begins.
    crash: Option<Crash>,
    /// The times at which the node and its successor end. Until the last one, no write is committed.
    deaths: VecDeque<u64>,
    /// The number of messages so far of each method and status, of `lost` ones, and of `calls`.
    pub(crate) traffic: BTreeMap<String, usize>,
    /// `None` unless the run is to be shown.
    pub(crate) ladder: Option<String>,
}

fn new_core(parties: &[Party], start: Instant, now: u64, node: u8) -> (Core, Arc<Table>) {
    let at = start + Duration::from_millis(now);
    let clock = WallClock::new(at, 1_800_000_000_000 + now);
    let config = node::config(parties, at);
    let routing = Arc::clone(&config.routing);
    let mut core = Core::new(Arc::new(config), [node; 32], clock);
    // The phones register outside the script, with each node.
    for party in (0..parties.len()).filter(|party| parties[*party].has(Feature::Registers)) {
        let data = Bytes::from(node::register(party).to_string());
        let mut inputs = vec![Input::Message { flow: node::flow(party), data }];
        while let Some(input) = inputs.pop() {
            core.handle(at, input, &mut relay::anchor(0));
            inputs.extend(std::iter::from_fn(|| core.poll()).filter_map(overtaking::grant_at_once));
        }
    }
    core.sample(u64::MAX);
    (core, routing)
}

impl World {
    pub(crate) fn new(parties: &[Party], has_ladder: bool) -> World {
        let start = Instant::now();
        let (core, routing) = new_core(parties, start, 0, 1);
        World {
            start,
            now: 0,
            parties: parties.to_vec(),
            core,
            routing,
            nodes: 1,
            relay: relay::anchor(2_002),
            peers: parties.iter().cloned().enumerate().map(|(at, p)| Peer::new(at, p)).collect(),
            gateway: parties[BOT].has(Feature::Bot).then(|| Gateway::new(&parties[BOT])),
            lines: shared_lines::are_among(parties).then(Lines::new),
            monitor: Monitor::default(),
            ladders: Ladders::default(),
            wire: VecDeque::new(),
            last_sent_at: 0,
            records: Vec::new(),
            messages: 0,
            lost: None,
            crash: None,
            deaths: VecDeque::new(),
            traffic: BTreeMap::new(),
            ladder: has_ladder.then(String::new),
        }
    }

    pub(crate) fn note(&mut self, line: fmt::Arguments<'_>) {
        if let Some(ladder) = &mut self.ladder {
            writeln!(ladder, "{:>7} {line}", self.now).expect("a string takes any text");
        }
    }

    /// Counts an event for [`World::traffic`].
    pub(crate) fn count(&mut self, kind: &str) {
        *self.traffic.entry(kind.to_owned()).or_default() += 1;
    }

    /// The bandwidth that the calls of a party's trunk count with.
    pub(crate) fn used_kbps(&self, party: usize) -> u64 {
        let trunk = self.routing.trunk_by_name(&name(party).to_string());
        trunk.expect("a trunk for each party").bandwidth().here_kbps()
    }

    pub(crate) fn begin_step(&mut self, step: &Step) {
        self.messages = 0;
        self.lost = step.lost;
        self.crash = step.crash;
        self.sessions().for_each(Session::begin_step);
    }

    fn sessions(&mut self) -> impl Iterator<Item = &mut Session> {
        self.peers.iter_mut().flat_map(|peer| &mut peer.dialogs).map(|dialog| &mut dialog.session)
    }

    /// Counts an input towards the crash of the step. Returns whether the node is dead by then.
    fn dies_before(&mut self, input: &Input) -> bool {
        if !matches!(input, Input::Message { .. } | Input::Stored { .. }) && !is_of_bot(input) {
            return false;
        }
        let Some(crash) = self.crash.take_if(|crash| crash.after == 0) else {
            self.crash.iter_mut().for_each(|crash| crash.after -= 1);
            return false;
        };
        let first = if crash.is_cut_off { self.now + LEASE_MS } else { self.now };
        self.deaths.push_back(first);
        self.deaths.extend(crash.is_repeated.then_some(first + LEASE_MS));
        self.note(format_args!("no write is committed any more"));
        !crash.is_cut_off
    }

    pub(crate) fn input(&mut self, input: Input) -> Checked {
        let now = self.start + Duration::from_millis(self.now);
        let mut inputs = VecDeque::from([input]);
        while let Some(input) = inputs.pop_front() {
            if self.dies_before(&input) {
                break;
            }
            if let Input::Message { flow, data } | Input::Here { flow, data } = &input
                && (matches!(input, Input::Message { .. }) || is_of_bot(&input))
            {
                self.ladders.on_wire(Direction::Received, flow.remote, data);
            }
            self.core.handle(now, input, &mut self.relay);
            while let Some(output) = self.core.poll() {
                inputs.extend(self.output(output)?);
            }
            if let Some(lines) = self.lines.as_mut().filter(|_| inputs.is_empty()) {
                inputs.extend(lines.turn(now, &self.records, self.deaths.is_empty()));
            }
        }
        self.ladders.check(false)
    }

    /// The SBC calls the user `phone`, and then the party `to` for it.
    pub(crate) fn dial(&mut self, phone: usize, to: usize) -> Checked {
        let now = self.start + Duration::from_millis(self.now);
        let dial = Dial { user: node::number(phone).into(), to: node::number(to).into() };
        let begun = self.core.dial(now, &mut self.relay, &dial);
        ensure!(begun.is_ok(), "the SBC does not begin a call", "{begun:?}");
        self.input(Input::Tick)
    }

    /// Does nothing without a gateway.
    pub(crate) fn with_gateway(
        &mut self,
        act: impl FnOnce(&mut Gateway, Instant, &mut Core) -> Checked,
    ) -> Checked {
        let Some(gateway) = &mut self.gateway else { return Ok(()) };
        let now = self.start + Duration::from_millis(self.now);
        act(gateway, now, &mut self.core)?;
        for order in gateway.orders.drain(..) {
            self.core.handle(now, Input::Component(Box::new(order)), &mut self.relay);
        }
        self.peers[BOT].txn.outbox.append(&mut gateway.outbox);
        Ok(())
    }

    /// A tick for each frame would take most of the time, so they are rare while no message is under way.
    fn tick_of_gateway(&self) -> Option<u64> {
        let gateway = self.gateway.as_ref().filter(|gateway| gateway.calls() > 0)?;
        let pause_ms = match self.now - self.last_sent_at {
            ..1_000 => 250,
            1_000..15_000 => 1_200,
            15_000.. => 15_000,
        };
        Some(gateway.ticked_at + pause_ms)
    }

    /// Does the edge's part. Returns its answer to the core.
    fn output(&mut self, output: Output) -> Checked<Option<Input>> {
        if self.lines.as_mut().is_some_and(|lines| lines.takes(&output)) {
            return Ok(None);
        }
        match output {
            Output::Transmit(transmit) => self.transmit(transmit)?,
            Output::Store { .. } if !self.deaths.is_empty() => {}
            Output::Store { id, wait, record } => {
                if let Record::Call(call) = record {
                    if call.streams.iter().any(|stream| stream.is_plain) {
                        let orders = sbc_b2bua::standby_settings(&call);
                        let is_default = orders.iter().all(|orders| *orders == Default::default());
                        assert!(is_default, "a record of plain streams demands {orders:?}");
                    }
                    self.records.retain(|known| known.id != call.id);
                    self.records.push(*call);
                } else if let Record::CallEnded(id) = record {
                    self.records.retain(|known| known.id != id);
                }
                return Ok(wait.map(|_| Input::Stored { id, replicated: true }));
            }
            Output::Shard { input, .. } => return Ok(Some(*input)),
            Output::Resolve { id, .. } if self.parties[1].has(Feature::RegistersAtCaller) => {
                return Ok(Some(overtaking::resolved(id)));
            }
            Output::FindNode { flow, data, .. } => return Ok(Some(Input::Here { flow, data })),
            Output::Event(Event::Cdr(_)) => self.count("calls"),
            Output::Event(Event::Trace(trace)) => self.ladders.reported(&trace)?,
            Output::Event(_) => {}
            other => fail!("the core asks for a service that is not configured", "{other:?}"),
        }
        Ok(None)
    }

    fn transmit(&mut self, Transmit { dest, data, .. }: Transmit) -> Checked {
        let address = match dest {
            Destination::Flow(flow) => flow.remote,
            Destination::Target { target, .. } => target.addr,
        };
        self.ladders.on_wire(Direction::Sent, address, &data);
        let Some(party) =
            (0..self.peers.len()).find(|at| node::peer_address(*at).ip() == address.ip())
        else {
            fail!("a message goes to no peer", "{address}");
        };
        // A TLS peer that names no port for it listens at the usual one.
        let has_port = address.port() == 5060 || self.parties[party].has(Feature::TrunkTls);
        ensure!(has_port, "a message goes to no peer", "{address}");
        let Some(message) = str::from_utf8(&data).ok().and_then(Message::read) else {
            fail!("a message is malformed", "{data:?}");
        };
        let checked = self.monitor.sbc_sends(party, &message);
        let checked = checked.and(transports::check(&self.parties[party], &dest));
        let checked = checked.and(crate::dialects::check(&self.parties[party], &message));
        let checked = checked.and(crate::no_reinvite::check(&self.parties[party], &message));
        let checked = checked.and(crate::mobile::check(&self.parties, party, &message));
        self.send(party, false, message)?;
        checked
    }

    fn send(&mut self, party: usize, is_for_sbc: bool, message: Message) -> Checked {
        let is_lost = self.lost == Some(self.messages);
        self.messages += 1;
        self.last_sent_at = self.now;
        ensure!(self.messages < STEP_MESSAGES_MAX, "the messages of a step do not end");
        let sender = if is_for_sbc { "to the SBC" } else { "from the SBC" };
        let kind = match (is_lost, message.status()) {
            (true, _) => format!("lost {sender}"),
            (false, Some(status)) => format!("{status} {sender}"),
            (false, None) => format!("{} {sender}", message.method()),
        };
        *self.traffic.entry(kind).or_default() += 1;
        if self.ladder.is_some() {
            let rung = rung(party, is_for_sbc, &message);
            self.note(format_args!("{rung}{}", if is_lost { "  LOST" } else { "" }));
        }
        if !is_lost {
            self.wire.push_back(Datagram {
                arrives_at: self.now + LATENCY_MS,
                party,
                is_for_sbc,
                message,
            });
        }
        Ok(())
    }

    fn send_for_peers(&mut self) -> Checked {
        for party in 0..self.peers.len() {
            for message in std::mem::take(&mut self.peers[party].txn.outbox) {
                self.monitor.peer_sends(party, &message);
                self.send(party, true, message)?;
            }
        }
        Ok(())
    }

    fn set_clock(&mut self, now: u64) {
        self.now = self.now.max(now);
        self.peers.iter_mut().for_each(|peer| peer.txn.now = self.now);
    }

    /// Handles the next event, if it is due by `end`.
    fn step(&mut self, end: u64) -> Checked<bool> {
        self.send_for_peers()?;
        let arrival = self.wire.front().map(|datagram| datagram.arrives_at);
        let lines = self.lines.as_ref().and_then(Lines::deadline);
        let core = self.core.deadline().into_iter().chain(lines).min().map(|at| {
            let micros = at.saturating_duration_since(self.start).as_micros();
            u64::try_from(micros.div_ceil(1000)).expect("a call of minutes")
        });
        let peers = self.peers.iter().filter_map(Peer::deadline).min();
        let gateway = self.tick_of_gateway();
        let next = [arrival, core, peers, gateway, self.deaths.front().copied()];
        let next = next.into_iter().flatten().min();
        let Some(next) = next.filter(|next| *next <= end) else { return Ok(false) };
        self.set_clock(next);
        if self.deaths.pop_front_if(|at| *at <= next).is_some() {
            self.count("crashes");
            self.sessions().for_each(Session::lose_node);
            self.replace_node(AdoptMode::Address)?;
        } else if let Some(datagram) =
            self.wire.pop_front_if(|datagram| datagram.arrives_at <= next)
        {
            self.deliver(&datagram)?;
        } else if core == Some(next) {
            self.input(Input::Tick)?;
        } else if gateway == Some(next) {
            let ticked_at = self.now;
            self.with_gateway(|gateway, now, _| {
                gateway.ticked_at = ticked_at;
                gateway.tick(now)
            })?;
        } else {
            self.peers.iter_mut().try_for_each(Peer::tick)?;
        }
        self.send_for_peers()?;
        Ok(true)
    }

    fn deliver(&mut self, Datagram { party, is_for_sbc, message, .. }: &Datagram) -> Checked {
        let data = || Bytes::from(message.to_string());
        match (is_for_sbc, *party == BOT && self.gateway.is_some()) {
            (true, false) => {
                let message = crate::dialects::written(&self.parties[*party], message);
                let message = crate::mobile::written(&self.parties[*party], message);
                self.input(transports::arrival(*party, &self.parties[*party], &message))
            }
            (true, true) => self.input(Input::Here { flow: node::flow_of_bot(), data: data() }),
            (false, false) => self.peers[*party].receive(message),
            (false, true) => self.with_gateway(|gateway, now, _| gateway.receive(now, message)),
        }
    }

    pub(crate) fn run_for(&mut self, ms: u64) -> Checked {
        let end = self.now + ms;
        while self.step(end)? {}
        self.set_clock(end);
        Ok(())
    }

    /// Runs until no transaction is open, and nobody has a request to repeat.
    pub(crate) fn settle(&mut self) -> Checked {
        let limit = self.now + STEP_MS_MAX;
        self.last_sent_at = self.now;
        loop {
            self.run_for(SILENCE_MS.saturating_sub(self.now - self.last_sent_at).max(500))?;
            let is_silent = self.now - self.last_sent_at >= SILENCE_MS;
            if is_silent && self.peers.iter().all(Peer::is_idle) {
                self.check_appearances()?;
                return self.ladders.check(true);
            }
            ensure!(self.now < limit, "a step does not come to rest");
        }
    }

    fn check_appearances(&mut self) -> Checked {
        let Some(lines) = self.lines.as_ref().filter(|_| self.deaths.is_empty()) else {
            return Ok(());
        };
        for state in lines.check(&self.core)? {
            self.count(&format!("{state} lights"));
        }
        Ok(())
    }

    /// The node dies, and another one goes on from the replicated calls.
    pub(crate) fn take_over(&mut self, mode: AdoptMode) -> Checked {
        self.replace_node(mode)?;
        self.settle()
    }

    fn replace_node(&mut self, mode: AdoptMode) -> Checked {
        self.note(format_args!("another node takes over"));
        self.nodes += 1;
        if let Some(gateway) = &mut self.gateway {
            gateway.die();
            self.wire.retain(|datagram| datagram.party != BOT);
        }
        self.monitor.take_over();
        self.ladders.take_over();
        self.lines.iter_mut().for_each(|lines| lines.take_over(self.nodes));
        (self.core, self.routing) = new_core(&self.parties, self.start, self.now, self.nodes);
        self.relay = relay::anchor(self.relay.next_port);
        for record in self.records.clone() {
            self.input(Input::Adopt { record: Box::new(record), mode })?;
        }
        Ok(())
    }

    /// After the last call and its timers, nothing may be left.
    pub(crate) fn check_empty(&mut self) -> Checked {
        self.run_for(70_000)?;
        ensure!(self.core.calls().count() == 0, "a call is left");
        ensure!(self.relay.sessions.is_empty(), "a media session is left");
        ensure!(self.relay.msrp.iter().all(BTreeMap::is_empty), "a chat is left");
        ensure!(
            (0..self.peers.len()).all(|at| self.used_kbps(at) == 0),
            "bandwidth is left in use"
        );
        ensure!(self.records.is_empty(), "a replicated call is left");
        ensure!(self.lines.as_ref().is_none_or(Lines::is_idle), "a light is left lit");
        ensure!(self.core.is_idle(), "the core is not idle", "{:?}", self.core.transaction_stats());
        Ok(())
    }
}

fn is_of_bot(input: &Input) -> bool {
    matches!(input, Input::Here { flow, .. } if *flow == node::flow_of_bot())
}

/// One line of the ladder.
fn rung(party: usize, is_for_sbc: bool, message: &Message) -> String {
    let arrow = if is_for_sbc { "->" } else { "<-" };
    let mut line = format!("{:1$}{2} {arrow} {3}", "", 4 * party, name(party), message.title());
    for header in
        ["RSeq", "Session-Expires", "Min-SE", "Retry-After", "Replaces", "Reason", "Warning"]
    {
        if let Some(value) = message.header(header) {
            line.push_str(&format!(" [{header}: {value}]"));
        }
    }
    if !is_for_sbc && message.status() >= Some(400) {
        line.push_str(&format!(" {}", message.reason()));
    }
    match message.sdp().map(Sdp::read) {
        Some(Ok(sdp)) => format!("{line}  {sdp}"),
        Some(Err(_)) => format!("{line}\n{}", message.body),
        None => format!("{line}  {}", message.body.lines().next().unwrap_or_default()),
    }
}
