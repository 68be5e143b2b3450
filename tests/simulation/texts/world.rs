//! The nodes with their gateways, and all between them.
//!
//! The log keeps to what the cluster promises. A node learns of entries late, and its own writes stay in their
//! order. A write without an answer may be applied or not. A lease ends before its node is declared down.
//! The disk of a node without a cluster is such a log too: a kill may lose the writes that it has not confirmed.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use bytes::Bytes;
use sbc_config::interconnect::SmscConfig;
use sbc_contract::consult::Payer;
use sbc_contract::net::{Flow, INTERNAL, InterfaceId, Transport};
use sbc_contract::sip::{self, Limits, parse};
use sbc_contract::{RETURN_PATH_HEADER, SmscTarget, TEXT_SENDER_HEADER, TextSender, WallClock};
use sbc_runtime::text_credit::TextDebit;
use sbc_sms::{Gateway, Input, Line, NodeMembership, Origin, Output};
use sbc_store::feed::WRITE_WITHIN;
use sbc_store::table::{Memory, RowUpdates, Write};

use super::ledger::{Ledger, Mark, body_of, recipient_of};
use super::plan::{Act, Bug, Fault, Plan};
use super::smsc::{self, Smsc};
use crate::clock::{Dice, ms};

const LEASE: Duration = ms(600);
const DOWN_AFTER: Duration = ms(1_000);
/// A run that has not come to rest by then is stuck. It is longer than the wait for missing parts.
const END: Duration = ms(1_500_000);

#[derive(Debug)]
enum Event {
    Act(Act),
    Start(usize),
    Heal(usize),
    /// The lease or the timer of a node may have ended, or the log has grown.
    Turn(usize),
    DeclareDown(usize),
    /// The oldest write of a node reaches the leader.
    Commit(usize),
    /// For one run of a node.
    Written(usize, u64, String, bool),
    Answer(usize, u64, Input),
    ToNode(u64, Input),
    ToCentre(u64, Option<Bytes>),
    CentreSends(usize),
    SlowResponse(u64, Bytes),
}

/// The gateway of one machine to one SMSC. The faults of a machine strike all its gateways.
#[derive(Default)]
struct Node {
    machine: usize,
    smsc: usize,
    gateway: Option<Gateway>,
    run: u64,
    inputs: Vec<Input>,
    /// The entries that its gateway has; `None` if that needs all rows.
    applied: Option<usize>,
    /// Its writes on their way to the log, each with its run and the time of its timeout.
    writes: VecDeque<(Write, u64, Duration)>,
    /// Those that reach the log only when the node is back, also after their timeout.
    late: Vec<Write>,
    written: Vec<(String, bool)>,
    /// The time since which the others have heard nothing of it.
    absent_since: Option<Duration>,
    is_down: bool,
    is_cut: bool,
    stalled_until: Duration,
    /// The members that are up, as it has last heard.
    live_nodes: Vec<u64>,
    turn_at: Option<Duration>,
    connections: BTreeMap<Line, u64>,
    clock_error_ms: u64,
}

/// A connection, until the SMSC has noticed its end.
struct Connection {
    smsc: usize,
    line: Line,
    is_dead: bool,
    /// The last arrivals at the node and at the SMSC. Later bytes do not overtake them.
    arrivals: [Duration; 2],
}

pub(super) struct World {
    dice: Dice,
    bug: Option<Bug>,
    tells_story: bool,
    is_alone: bool,
    configs: Vec<SmscConfig>,
    origin: Instant,
    now: Duration,
    events: BTreeMap<(Duration, u64), Event>,
    serial: u64,
    nodes: Vec<Node>,
    rows: Memory,
    log: Vec<(String, Option<Bytes>)>,
    connections: BTreeMap<u64, Connection>,
    smscs: Vec<Smsc>,
    /// By SMSC.
    last_holders: BTreeMap<usize, usize>,
    ledger: Ledger,
}

fn of_core(data: Bytes) -> Input {
    let (interface, transport) = (InterfaceId(0), Transport::Udp);
    let flow = Flow { interface, transport, local: INTERNAL, remote: INTERNAL, conn: None };
    Input::Sip(Origin { shard: 0, flow }, data)
}

/// Any node may claim the bind, and accept a text of which no part is sent.
fn is_put_of_holder(write: &Write) -> bool {
    let value = write.value.as_deref().map(String::from_utf8_lossy);
    let is_new_text =
        |value: &str| value.contains(r#""parts_unwatched":null"#) && !value.contains("moves");
    !write.name.starts_with("sms/bind/") && value.is_some_and(|value| !is_new_text(&value))
}

impl World {
    pub(super) fn new(seed: u64, bug: Option<Bug>, tells_story: bool) -> World {
        let mut dice = Dice(seed);
        let Plan { machines, smscs, acts, ledger } = Plan::draw(&mut dice, bug);
        let count = smscs.len();
        let node = |index| Node { machine: index / count, smsc: index % count, ..Node::default() };
        let mut world = World {
            dice,
            bug,
            tells_story,
            is_alone: machines == 1,
            configs: smscs,
            origin: Instant::now(),
            now: Duration::ZERO,
            events: BTreeMap::new(),
            serial: 0,
            nodes: (0..machines * count).map(node).collect(),
            rows: Memory::default(),
            log: Vec::new(),
            connections: BTreeMap::new(),
            smscs: (0..count).map(Smsc::new).collect(),
            last_holders: BTreeMap::new(),
            ledger,
        };
        (0..world.nodes.len()).for_each(|node| world.at(Duration::ZERO, Event::Start(node)));
        acts.into_iter().for_each(|(at, act)| world.at(at, Event::Act(act)));
        world
    }

    pub(super) fn run(mut self) -> Ledger {
        while let Some(((at, _), event)) = self.events.pop_first() {
            if matches!(event, Event::Turn(_)) && at > self.now + ms(2_000) && self.is_at_rest() {
                break;
            }
            self.now = at;
            if at > END {
                break;
            }
            self.tell(format_args!("{event:?}"));
            self.handle(event);
        }
        if !self.is_at_rest() {
            let rows: Vec<_> = self.rows.rows().map(|(name, _)| name).collect();
            self.ledger.violation(format!("it never comes to rest: {rows:?}"));
        }
        self.ledger.judge();
        self.ledger
    }

    /// Rows that wait for a receipt may stay, as may the parts that the SMSC has repeated.
    fn is_at_rest(&self) -> bool {
        let waits = |name: &str| {
            ["sms/out/", "sms/in/", "sms/receipts/", "sms/unmatched/"]
                .iter()
                .any(|it| name.starts_with(it))
        };
        self.smscs.iter().all(|smsc| smsc.is_idle() && !smsc.bound.is_empty())
            && self.events.values().all(|event| matches!(event, Event::Turn(_)))
            && !self.rows.rows().any(|(name, _)| waits(name))
    }

    fn tell(&self, text: std::fmt::Arguments) {
        if self.tells_story {
            println!("{:9.4} {text}", self.now.as_secs_f64());
        }
    }

    fn at(&mut self, at: Duration, event: Event) {
        self.serial += 1;
        self.events.insert((at, self.serial), event);
    }

    fn within(&mut self, range_ms: std::ops::Range<u64>, event: Event) {
        let at = self.now + self.dice.ms(range_ms);
        self.at(at, event);
    }

    fn handle(&mut self, event: Event) {
        match event {
            Event::Act(Act::Text(text)) => {
                let machine = self.dice.index(self.nodes.len() / self.smscs.len());
                self.write(machine * self.smscs.len(), text);
            }
            Event::Act(Act::TextOfMobile(text)) => {
                let smsc = self.dice.index(self.smscs.len());
                self.smscs[smsc].write(text, self.ledger.came[text].parts, &mut self.dice);
                self.handle(Event::CentreSends(smsc));
            }
            Event::Act(Act::Fault(fault)) => self.strike(fault),
            Event::Start(node) => self.start(node),
            Event::Heal(node) => {
                self.nodes[node].is_cut = false;
                self.come_back(node);
            }
            Event::Turn(node) => {
                if self.nodes[node].turn_at.take_if(|at| *at <= self.now).is_some() {
                    self.turn(node);
                }
            }
            Event::DeclareDown(node) => {
                if self.nodes[node].absent_since.is_some_and(|since| since + DOWN_AFTER <= self.now)
                {
                    self.nodes[node].is_down = true;
                    self.wake_all();
                }
            }
            Event::Commit(node) => self.commit(node),
            Event::Written(node, run, name, is_applied) if self.nodes[node].run == run => {
                self.nodes[node].written.push((name, is_applied));
                self.turn(node);
            }
            Event::Answer(node, run, input) if self.nodes[node].run == run => {
                self.give(node, input)
            }
            Event::Written(..) | Event::Answer(..) => {}
            Event::ToNode(connection, input) => {
                let has_it = |node: &Node| node.connections.values().any(|it| *it == connection);
                if let Some(node) = self.nodes.iter().position(has_it) {
                    self.give(node, input);
                }
            }
            Event::ToCentre(connection, Some(data)) => self.at_centre(connection, &data),
            Event::ToCentre(connection, None) => self.end_connection(connection),
            Event::CentreSends(smsc) => {
                let data = self.smscs[smsc].due();
                if let Some(connection) = self.smscs[smsc].bound.last().copied() {
                    self.send_to_node(connection, data.into());
                }
            }
            Event::SlowResponse(connection, data) => {
                self.ledger.mark(Mark::SlowResponse);
                self.send_to_node(connection, data);
            }
        }
    }

    /// Plays the core, whose route has all SMSCs in their order.
    fn write(&mut self, node: usize, text: usize) {
        let (from, to) = ("+4930100".to_owned(), format!("+491510{}", recipient_of(text)));
        let target = |smsc: &SmscConfig| SmscTarget {
            smsc: smsc.peer.ip().to_string(),
            from: from.clone(),
            to: to.clone(),
        };
        let sender = TextSender {
            user: format!("{}@h", recipient_of(text)),
            call_id: text.to_string(),
            payer: Some(Payer::default()),
            has_next: self.nodes[node].smsc + 1 < self.smscs.len(),
            targets: self.configs.iter().map(target).collect(),
            ..TextSender::default()
        };
        let request = format!(
            "MESSAGE sip:{to}@h SIP/2.0\r\nVia: SIP/2.0/UDP h;branch=z9hG4bK{text}\r\nFrom: <sip:{from}@h>;tag=1\r\n\
             To: <sip:{to}@h>\r\nCall-ID: {text}\r\nCSeq: 1 MESSAGE\r\n{RETURN_PATH_HEADER}: phones:{text}\r\n\
             {TEXT_SENDER_HEADER}: {sender}\r\nContent-Type: text/plain\r\n\r\n{}",
            body_of(text, self.ledger.sent[text].parts)
        );
        self.give(node, of_core(request.into()));
    }

    fn strike(&mut self, fault: Fault) {
        let smsc = if self.dice.percent(70) { 0 } else { self.smscs.len() - 1 };
        let holder = self.nodes.iter().position(|it| it.smsc == smsc && !it.connections.is_empty());
        let any = self.dice.index(self.nodes.len());
        let node = holder.filter(|_| self.dice.percent(80)).unwrap_or(any);
        let is_of_centre = matches!(fault, Fault::CentreDown | Fault::FailingCentre);
        let longest_ms = self.dice.pick(&[500, 3_000, if is_of_centre { 120_000 } else { 12_000 }]);
        let end = self.now + self.dice.ms(50..longest_ms);
        let connection = self.nodes[node].connections.values().next().copied();
        let machine = self.nodes[node].machine;
        self.tell(format_args!("strikes node {node} or centre {smsc} until {end:?}"));
        for index in 0..self.nodes.len() {
            if self.nodes[index].machine == machine || fault == Fault::KillAll {
                self.strike_node(index, fault, end);
            }
        }
        match fault {
            Fault::LostConnection => connection.into_iter().for_each(|it| self.reset(it)),
            Fault::DeadConnection => {
                if let Some(connection) = connection.and_then(|it| self.connections.get_mut(&it)) {
                    connection.is_dead = true;
                }
            }
            Fault::CentreDown => {
                self.smscs[smsc].down_until = end;
                let own = self.connections.iter().filter(|(_, it)| it.smsc == smsc);
                Vec::from_iter(own.map(|(id, _)| *id)).into_iter().for_each(|it| self.reset(it));
            }
            Fault::SlowCentre => self.smscs[smsc].slow_until = end,
            Fault::FailingCentre => self.smscs[smsc].failing_until = end,
            _ => {}
        }
    }

    fn strike_node(&mut self, index: usize, fault: Fault, end: Duration) {
        match fault {
            Fault::Kill | Fault::KillAll => self.kill(index, end),
            Fault::Stop => self.give(index, Input::Stop),
            Fault::Reload => {
                let config = self.configs[self.nodes[index].smsc].clone();
                self.give(index, Input::Configure(Box::new(config)));
            }
            Fault::Cut | Fault::Stall => {
                match fault {
                    Fault::Cut => self.nodes[index].is_cut = true,
                    _ => self.nodes[index].stalled_until = end,
                }
                if !self.is_alone {
                    self.go_away(index);
                }
                self.at(end, Event::Heal(index));
            }
            _ => {}
        }
    }

    fn start(&mut self, index: usize) {
        self.nodes[index].clock_error_ms = self.dice.next() % 20;
        let Node { machine, smsc, run, .. } = self.nodes[index];
        if self.is_alone && run > 0 && self.has_outgoing_rows() {
            self.ledger.mark(Mark::RestartedAloneWithTexts);
        }
        let config = self.configs[smsc].clone();
        let gateway = Gateway::new(config, machine as u64, self.clock(index), self.dice.next());
        self.nodes[index].gateway = Some(gateway);
        self.come_back(index);
    }

    fn has_outgoing_rows(&self) -> bool {
        self.rows.rows().any(|(name, _)| name.starts_with("sms/out/"))
    }

    fn kill(&mut self, index: usize, until: Duration) {
        let node = &mut self.nodes[index];
        if node.gateway.take().is_none() {
            return;
        }
        node.run += 1;
        node.applied = None;
        node.inputs.clear();
        node.written.clear();
        node.late.clear();
        if !node.connections.is_empty() && self.has_outgoing_rows() {
            self.ledger.mark(Mark::KilledWithSubmits);
        }
        self.close(index);
        self.go_away(index);
        self.at(until, Event::Start(index));
    }

    fn go_away(&mut self, index: usize) {
        if self.nodes[index].absent_since.is_none() {
            self.nodes[index].absent_since = Some(self.now);
            self.wake(index, self.now + LEASE);
            self.at(self.now + DOWN_AFTER, Event::DeclareDown(index));
        }
    }

    fn come_back(&mut self, index: usize) {
        let node = &mut self.nodes[index];
        if node.is_cut || node.gateway.is_none() || node.stalled_until > self.now {
            return;
        }
        node.absent_since = None;
        // It may have got a snapshot.
        if std::mem::take(&mut node.is_down)
            && self.dice.percent(50)
            && node.applied.take().is_some()
        {
            self.ledger.mark(Mark::AllRowsAgain);
        }
        for write in std::mem::take(&mut self.nodes[index].late) {
            self.ledger.mark(Mark::LateWrite);
            self.apply(write);
        }
        self.wake_all();
    }

    fn clock(&self, index: usize) -> WallClock {
        let error_ms = self.nodes[index].clock_error_ms;
        let unix_ms = 1_800_000_000_000 + self.now_ms() + error_ms;
        WallClock { at: self.origin + self.now, unix_ms, offset_ms: Some(error_ms.cast_signed()) }
    }

    fn now_ms(&self) -> u64 {
        u64::try_from(self.now.as_millis()).expect("a short run")
    }

    fn wake(&mut self, index: usize, at: Duration) {
        if self.nodes[index].turn_at.is_none_or(|known| at < known) {
            self.nodes[index].turn_at = Some(at);
            self.at(at, Event::Turn(index));
        }
    }

    /// A node that does not hold the bind may lag further, which also makes a seed cheaper.
    fn wake_all(&mut self) {
        for index in 0..self.nodes.len() {
            let lag_ms = if self.nodes[index].connections.is_empty() { 200 } else { 8 };
            let at = self.now + self.dice.ms(0..lag_ms);
            self.wake(index, at);
        }
    }

    fn give(&mut self, index: usize, input: Input) {
        if self.nodes[index].gateway.is_some() {
            self.nodes[index].inputs.push(input);
            self.turn(index);
        }
    }

    fn commit(&mut self, index: usize) {
        let Some((write, run, timeout)) = self.nodes[index].writes.pop_front() else { return };
        let name = write.name.clone();
        if self.nodes[index].absent_since.is_none() {
            let is_applied = self.apply(write);
            return self.within(0..4, Event::Written(index, run, name, is_applied));
        }
        match self.dice.index(3) {
            0 if self.nodes[index].late.is_empty() => _ = self.apply(write),
            1 if self.nodes[index].run == run => self.nodes[index].late.push(write),
            _ => {}
        }
        self.at(
            timeout,
            Event::Written(index, run, name, self.bug == Some(Bug::ConfirmsLostWrites)),
        );
    }

    fn apply(&mut self, write: Write) -> bool {
        self.rows.write(self.now_ms(), write);
        let updates = self.rows.updates(self.now_ms());
        self.log.extend(updates.changes);
        self.wake_all();
        updates.written.iter().all(|(_, is_applied)| *is_applied)
    }

    /// The news of a node. One that is cut off learns only of the ends of its writes.
    fn updates(&mut self, index: usize) -> RowUpdates {
        let node = &mut self.nodes[index];
        let mut updates =
            RowUpdates { written: std::mem::take(&mut node.written), ..RowUpdates::default() };
        let is_confirmed = updates.written.iter().any(|(_, is_applied)| *is_applied);
        match node.applied {
            Some(_) if node.is_cut && !is_confirmed => return updates,
            Some(applied) => updates.changes = self.log[applied..].to_vec(),
            None => {
                let rows =
                    self.rows.rows().map(|(name, value)| (name.to_owned(), Some(value.clone())));
                updates.changes = rows.collect();
                updates.are_all = true;
            }
        }
        node.applied = Some(self.log.len());
        let live = self.nodes.iter().filter(|node| !node.is_down && !self.is_alone);
        let live = live.map(|node| node.machine as u64);
        self.nodes[index].live_nodes = live.collect();
        updates
    }

    fn turn(&mut self, index: usize) {
        let Node { stalled_until, absent_since, .. } = self.nodes[index];
        if stalled_until > self.now {
            return self.wake(index, stalled_until);
        }
        let Some(mut gateway) = self.nodes[index].gateway.take() else { return };
        let lease_end = absent_since.map(|since| since + LEASE);
        let has_lease =
            lease_end.is_none_or(|end| end > self.now) || self.bug == Some(Bug::EndlessLease);
        let mut inputs = vec![Input::Rows(self.updates(index))];
        inputs.append(&mut self.nodes[index].inputs);
        let membership =
            NodeMembership { has_lease, live_nodes: self.nodes[index].live_nodes.clone() };
        gateway.handle(self.clock(index), &membership, inputs);
        while let Some(output) = gateway.poll() {
            self.tell(format_args!("    node {index}: {output:?}"));
            if !has_lease && matches!(&output, Output::Write(write) if is_put_of_holder(write)) {
                self.ledger.violation(format!("node {index} writes without a lease: {output:?}"));
            }
            self.carry_out(index, output);
        }
        if self.nodes[index].is_down && gateway.status().is_bound {
            self.ledger.violation(format!("node {index} is bound after it was declared down"));
        }
        let deadline = gateway.deadline().map(|at| at - self.origin);
        let next = deadline.into_iter().chain(lease_end.filter(|end| *end > self.now)).min();
        next.into_iter().for_each(|at| self.wake(index, at));
        let is_stopped = gateway.is_stopped();
        self.nodes[index].gateway = Some(gateway);
        if is_stopped {
            self.kill(index, self.now + ms(2_000));
        }
    }

    fn carry_out(&mut self, index: usize, output: Output) {
        let run = self.nodes[index].run;
        match output {
            Output::Write(write) => {
                let is_text = write.name.starts_with("sms/out/") && write.value.is_some();
                let smsc = self.configs[self.nodes[index].smsc].peer.ip().to_string();
                if is_text && !write.name.contains(&smsc) {
                    self.ledger.mark(Mark::Moved);
                }
                self.nodes[index].writes.push_back((write, run, self.now + WRITE_WITHIN));
                self.within(1..10, Event::Commit(index));
            }
            Output::Response(_, data) => {
                let response = parse(data, &Limits::NONE).expect("a response");
                let text: usize = response.call_id().expect("a Call-ID").parse().expect("a number");
                let is_accepted = response.status() == Some(202);
                self.ledger.sent[text].is_accepted = is_accepted;
                self.ledger.mark(if is_accepted { Mark::Accepted } else { Mark::Unavailable });
                if !is_accepted && self.nodes[index].smsc + 1 < self.smscs.len() {
                    self.ledger.mark(Mark::NextTarget);
                    self.write(index + 1, text);
                }
            }
            Output::Request(request) => {
                let request = parse(request.encode("c"), &Limits::NONE).expect("a request");
                let status = if self.dice.percent(3) { 486 } else { 200 };
                if status == 200 {
                    let body = str::from_utf8(request.body()).expect("a text");
                    self.ledger.read(body, request.other(RETURN_PATH_HEADER));
                }
                let response = sip::response(&request, status, "", Some("phone"), None).finish();
                self.within(1..40, Event::Answer(index, run, of_core(response)));
            }
            Output::Connect(line) => self.connect(index, line),
            Output::Send(line, data) => {
                self.send_to_centre(self.nodes[index].connections[&line], Some(data))
            }
            Output::Close => self.close(index),
            Output::Debit(branch, charge) => {
                let text = branch.trim_start_matches("z9hG4bK");
                self.ledger.sent[text.parse::<usize>().expect("a number")].paid +=
                    charge.parts as usize;
                let debit =
                    TextDebit { id: text.to_owned(), parts: charge.parts, ..TextDebit::default() };
                self.within(
                    1..15,
                    Event::Answer(index, run, Input::Debited(branch, Ok(Some(debit)))),
                );
            }
            Output::Refund(debit, parts) => {
                self.ledger.sent[debit.id.parse::<usize>().expect("a number")].refunded +=
                    parts as usize;
            }
            Output::Record(cdr) => self.ledger.record(&cdr),
        }
    }

    fn connect(&mut self, node: usize, line: Line) {
        self.serial += 1;
        let (id, smsc) = (self.serial, self.nodes[node].smsc);
        assert_eq!(self.nodes[node].connections.insert(line, id), None, "two connections");
        if self.now < self.smscs[smsc].down_until {
            return self.within(1..5, Event::ToNode(id, Input::Closed("refused".to_owned())));
        }
        if self.last_holders.insert(smsc, node).is_some_and(|last| last != node) {
            self.ledger.mark(Mark::NewHolder);
        }
        self.connections
            .insert(id, Connection { smsc, line, is_dead: false, arrivals: [self.now; 2] });
        self.send(id, 0, Event::ToNode(id, Input::Connected(line)));
    }

    fn close(&mut self, node: usize) {
        for connection in std::mem::take(&mut self.nodes[node].connections).into_values() {
            self.send_to_centre(connection, None);
        }
    }

    fn send_to_node(&mut self, id: u64, data: Bytes) {
        let connection = self.connections.get(&id).filter(|it| !it.is_dead && !data.is_empty());
        if let Some(line) = connection.map(|connection| connection.line) {
            self.send(id, 0, Event::ToNode(id, Input::Received(line, data)));
        }
    }

    /// The SMSC notices the end of a dead connection too.
    fn send_to_centre(&mut self, id: u64, data: Option<Bytes>) {
        if self.connections.get(&id).is_some_and(|connection| !connection.is_dead || data.is_none())
        {
            self.send(id, 1, Event::ToCentre(id, data));
        }
    }

    fn send(&mut self, id: u64, direction: usize, event: Event) {
        let arrival = &mut self.connections.get_mut(&id).expect("a connection").arrivals[direction];
        *arrival = (*arrival).max(self.now + self.dice.ms(1..10));
        let at = *arrival;
        self.at(at, event);
    }

    fn at_centre(&mut self, connection: u64, data: &[u8]) {
        let Some(smsc) = self.connections.get(&connection).map(|it| it.smsc) else { return };
        let mut responses = Vec::new();
        for request in smsc::frames(data) {
            let ledger = (&mut self.ledger, self.now);
            match self.smscs[smsc].receive(connection, request, ledger, &mut self.dice) {
                Some((response, Duration::ZERO)) => responses.extend(response),
                Some((response, delay)) => {
                    self.at(self.now + delay, Event::SlowResponse(connection, response.into()))
                }
                None => {}
            }
        }
        // A receipt may overtake the response.
        match self.dice.percent(20) {
            true => self.handle(Event::CentreSends(smsc)),
            false => self.within(0..100, Event::CentreSends(smsc)),
        }
        self.send_to_node(connection, responses.into());
    }

    fn reset(&mut self, connection: u64) {
        self.end_connection(connection);
        self.within(0..5, Event::ToNode(connection, Input::Closed("reset".to_owned())));
    }

    fn end_connection(&mut self, connection: u64) {
        let Some(Connection { smsc, .. }) = self.connections.remove(&connection) else { return };
        self.smscs[smsc].bound.remove(&connection);
        self.within(0..100, Event::CentreSends(smsc));
    }
}
