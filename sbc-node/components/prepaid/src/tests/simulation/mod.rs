//! Three chargers, their rows and two charging servers under faults. A seed stands for one run, and takes
//! milliseconds, because the cores and the log are stand-ins. `tests/simulation` has the real ones.
//!
//! No run may charge more than was talked, or leave a row behind. `books.rs` has the servers, and the only ways in
//! which a call may cost less.

mod books;

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};

use sbc_store::table::RowUpdates;

use super::*;
use books::{Account, Report, Server, Trouble};

const USUAL_SEEDS: u64 = 300;
const TICK_MS: u64 = 50;
const NODES: usize = 3;
const CALLS: u64 = 6;
/// The times after the start of a fault at which a node loses its lease, and is declared down.
const LEASE_MS: u64 = 1_000;
const DOWN_MS: u64 = 1_500;
/// A node is troubled for this time after a fault, in which others may still act on it.
const TROUBLED_MS: u64 = 8_000;
const WRITE_WITHIN_MS: u64 = 5_000;

/// Splitmix64, which gives a seed the same run in every release.
struct Dice(u64);

impl Dice {
    fn of(&mut self, range: Range<u64>) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let z = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        range.start + (z ^ (z >> 31)) % (range.end - range.start)
    }

    fn pick<T: Copy>(&mut self, items: &[T]) -> T {
        items[usize::try_from(self.of(0..items.len() as u64)).unwrap()]
    }

    fn percent(&mut self, percent: u64) -> bool {
        self.of(0..100) < percent
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    Kill,
    Stall,
    /// The node reaches the server, but not the log.
    Cut,
    /// Writes take seconds, and may be applied after they have timed out.
    SlowLog,
    Drain,
    /// The shards end, and the process 2 s later.
    Stop,
    ClockStep,
    OfServer(Trouble),
}

use Fault::*;

enum Event {
    Strike(Fault, usize),
    Cure(usize),
    /// With its writer, and whether that still waits.
    Apply(Write, (usize, u32), bool),
    TimeOut(String, (usize, u32)),
    Serve(Box<Report>),
    Answer(Box<Report>, Result<CreditAnswer, Failure>),
    DeleteRecord(CallId),
}

struct Node {
    charger: Charger,
    /// Counts its starts. A process gets nothing that was meant for an earlier one.
    life: u32,
    inputs: Vec<Input>,
    updates: RowUpdates,
    /// The fault, its start and its end.
    fault: Option<(Fault, u64, u64)>,
    /// The calls that other nodes have taken from it, of which it learns at its cure.
    taken: Vec<(CallId, ChargedCall)>,
    wall_error_ms: u64,
    lease_from_ms: u64,
    troubled_until_ms: u64,
    /// The servers that it takes for open.
    peers: Option<[bool; 2]>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum End {
    Final,
    Transferred,
    Moved,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Planned,
    Asking,
    Ringing,
    Up,
    Over,
}

#[derive(Debug)]
struct Call {
    id: CallId,
    node: usize,
    phase: Phase,
    next_ms: u64,
    answered_ms: Option<u64>,
    ended_ms: Option<u64>,
    has_moved: bool,
    account: Account,
}

impl End {
    fn at(self, clock: WallClock) -> CallEnd {
        let (is_transferred, has_moved) = (self == End::Transferred, self == End::Moved);
        CallEnd { at_ms: clock.unix_ms, may_go_on: has_moved, is_transferred, has_moved, status: 0 }
    }
}

struct World {
    dice: Dice,
    began: Instant,
    now_ms: u64,
    events: BTreeMap<(u64, u64), Event>,
    scheduled: u64,
    nodes: Vec<Node>,
    calls: Vec<Call>,
    log: Memory,
    view: View,
    config: PrepaidConfig,
    servers: [Server; 2],
    /// The failover and the failure handling that the servers announce.
    terms: CreditAnswer,
    /// The process that has last written each row.
    writers: BTreeMap<String, (usize, u32)>,
    marks: BTreeMap<&'static str, u64>,
    /// A replay prints what happens.
    is_replay: bool,
}

impl World {
    fn new(seed: u64) -> World {
        let mut dice = Dice(seed);
        let on_failure = dice.pick(&[OnFailure::Terminate, OnFailure::Continue]);
        let config = PrepaidConfig { quota_s: dice.pick(&[2, 4, 10]), on_failure, ..config() };
        let terms = CreditAnswer {
            may_fail_over: dice.pick(&[None, Some(true)]),
            continues: dice.pick(&[None, None, Some(false), Some(true)]),
            ..CreditAnswer::default()
        };
        let call = |number| Call {
            id: CallId(number),
            node: dice.pick(&[0, 0, 1, 2]),
            phase: Phase::Planned,
            next_ms: dice.of(0..8_000),
            answered_ms: None,
            ended_ms: None,
            has_moved: false,
            account: Account::with(dice.pick(&[5, 1_000, 1_000])),
        };
        let mut world = World {
            calls: (0..CALLS).map(call).collect(),
            dice,
            began: Instant::now(),
            now_ms: 0,
            events: BTreeMap::new(),
            scheduled: 0,
            nodes: Vec::new(),
            log: Memory::default(),
            view: View::default(),
            config,
            servers: Default::default(),
            terms,
            writers: BTreeMap::new(),
            marks: BTreeMap::new(),
            is_replay: variable("SEED").is_some(),
        };
        for node in 0..NODES {
            let wall_error_ms = world.dice.pick(&[0, 0, 333, 7_200_000]);
            let started = world.started(node, 0, wall_error_ms);
            world.nodes.push(started);
        }
        for _ in 0..world.dice.of(0..5) {
            let fault = world.dice.pick(&[Kill, Kill, Stall, Cut, SlowLog, Drain, Stop, ClockStep]);
            let (after_ms, node) = (world.dice.of(0..16_000), world.dice.pick(&[0, 0, 1, 2]));
            world.schedule(after_ms, Event::Strike(fault, node));
        }
        for _ in 0..world.dice.of(0..4) {
            let fault = OfServer(world.dice.pick(&Trouble::ALL));
            let (after_ms, server) = (world.dice.of(0..16_000), world.dice.pick(&[0, 0, 1]));
            world.schedule(after_ms, Event::Strike(fault, server));
        }
        world
    }

    fn started(&self, node: usize, life: u32, wall_error_ms: u64) -> Node {
        let rows = self.log.rows().map(|(name, value)| (name.to_owned(), Some(value.clone())));
        Node {
            charger: Charger::new(node as u64, self.clock(wall_error_ms)),
            life,
            inputs: vec![Input::Configure(Some(self.config.clone()))],
            updates: RowUpdates { changes: rows.collect(), are_all: true, written: Vec::new() },
            fault: None,
            taken: Vec::new(),
            wall_error_ms,
            lease_from_ms: 0,
            troubled_until_ms: 0,
            peers: None,
        }
    }

    fn clock(&self, error_ms: u64) -> WallClock {
        let at = self.began + Duration::from_millis(self.now_ms);
        let unix_ms = BEGIN_MS + self.now_ms + error_ms;
        WallClock { at, unix_ms, offset_ms: Some(error_ms.cast_signed()) }
    }

    fn schedule(&mut self, after_ms: u64, event: Event) {
        self.scheduled += 1;
        self.events.insert((self.now_ms + after_ms, self.scheduled), event);
    }

    fn mark(&mut self, mark: &'static str) {
        *self.marks.entry(mark).or_default() += 1;
    }

    fn print(&self, node: usize, what: fmt::Arguments<'_>) {
        if self.is_replay {
            println!("{:6} ms, node {node} with {:?}: {what}", self.now_ms, self.nodes[node].fault);
        }
    }

    fn has(&self, node: usize, faults: &[Fault]) -> bool {
        self.nodes[node].fault.is_some_and(|(fault, ..)| faults.contains(&fault))
    }

    /// Whether the node has been out of touch for this time.
    fn is_away(&self, node: usize, for_ms: u64) -> bool {
        let is_long = self.nodes[node].fault.is_some_and(|(_, at, _)| at + for_ms <= self.now_ms);
        is_long && self.has(node, &[Kill, Stall, Cut])
    }

    fn run(&mut self) {
        while !self.is_over() {
            assert!(self.now_ms < 200_000, "sessions or calls are left: {:#?}", self.calls);
            self.now_ms += TICK_MS;
            while let Some(next) = self.events.first_entry().filter(|it| it.key().0 <= self.now_ms)
            {
                let event = next.remove();
                self.happen(event);
            }
            let live = (0..NODES).filter(|node| !self.is_away(*node, DOWN_MS));
            self.view.live_nodes = live.map(|node| node as u64).collect();
            (0..self.calls.len()).for_each(|call| self.advance(call));
            (0..NODES).for_each(|node| self.turn(node));
            (0..self.calls.len()).for_each(|call| self.expose(call));
        }
        (0..self.calls.len()).for_each(|call| self.judge(call));
    }

    fn is_over(&self) -> bool {
        self.events.is_empty()
            && self.calls.iter().all(|call| call.phase == Phase::Over)
            && self.nodes.iter().all(|node| node.charger.is_idle() && !node.charger.has_calls())
    }

    fn happen(&mut self, event: Event) {
        match event {
            Event::Strike(fault, node) => self.strike(fault, node),
            Event::Cure(node) => self.cure(node),
            Event::Apply(write, writer, is_awaited) => {
                let (name, former) = (write.name.clone(), write.terms.clone());
                self.log.write(0, write);
                let RowUpdates { changes, written, .. } = self.log.updates(0);
                self.print(writer.0, format_args!("the log has changed {changes:?}"));
                if !changes.is_empty()
                    && let Some(last) = self.writers.insert(name, writer).filter(|it| *it != writer)
                {
                    self.note_claim(last.0, &former);
                }
                self.nodes.iter_mut().for_each(|node| node.updates.changes.extend(changes.clone()));
                if let Some(node) = self.process(writer).filter(|_| is_awaited) {
                    node.updates.written.extend(written);
                }
            }
            Event::TimeOut(name, writer) => {
                if let Some(node) = self.process(writer) {
                    node.updates.written.push((name, false));
                }
            }
            Event::Serve(report) => self.serve(report),
            Event::Answer(report, answer) => self.answer(&report, answer),
            Event::DeleteRecord(call) => _ = self.view.records.remove(&call),
        }
    }

    fn process(&mut self, (node, life): (usize, u32)) -> Option<&mut Node> {
        Some(&mut self.nodes[node]).filter(|node| node.life == life)
    }

    fn strike(&mut self, fault: Fault, node: usize) {
        let lasts_ms = self.dice.pick(&[300, 1_200, 2_500, 9_000]);
        self.print(node, format_args!("{fault:?} for {lasts_ms} ms"));
        match fault {
            OfServer(trouble) => self.trouble(node, trouble, lasts_ms),
            _ if self.nodes[node].fault.is_some() => {}
            ClockStep => self.nodes[node].wall_error_ms = self.dice.pick(&[0, 300_000, 3_600_000]),
            Drain => (0..self.calls.len()).for_each(|call| self.take_over(call, node)),
            Stop => {
                self.nodes[node].fault = Some((Stop, self.now_ms, self.now_ms + 2_000));
                self.nodes[node].inputs.push(Input::Stop);
                self.schedule(2_000, Event::Cure(node));
                for call in self.calls.iter_mut().filter(|call| call.node == node) {
                    let is_live = !matches!(call.phase, Phase::Planned | Phase::Over);
                    if is_live && !self.view.records.contains(&call.id) {
                        call.phase = Phase::Over;
                        call.ended_ms = Some(self.now_ms);
                    }
                }
            }
            Kill | Stall | Cut | SlowLog => {
                self.nodes[node].fault = Some((fault, self.now_ms, self.now_ms + lasts_ms));
                self.schedule(lasts_ms, Event::Cure(node));
                for call in self.calls.iter_mut().filter(|call| call.node == node) {
                    let is_live = !matches!(call.phase, Phase::Planned | Phase::Over);
                    if fault == Kill && is_live && !self.view.records.contains(&call.id) {
                        call.phase = Phase::Over;
                        call.ended_ms = Some(self.now_ms);
                    }
                }
            }
        }
    }

    fn is_troubled(&self, node: usize) -> bool {
        self.nodes[node].fault.is_some() || self.now_ms < self.nodes[node].troubled_until_ms
    }

    fn cure(&mut self, node: usize) {
        let troubled_until_ms = self.now_ms + TROUBLED_MS;
        self.nodes[node].troubled_until_ms = troubled_until_ms;
        if self.has(node, &[Kill, Stop]) {
            (0..self.calls.len()).for_each(|call| self.take_over(call, node));
            let Node { life, wall_error_ms, .. } = self.nodes[node];
            self.nodes[node] = Node {
                lease_from_ms: self.now_ms + 200,
                troubled_until_ms,
                ..self.started(node, life + 1, wall_error_ms)
            };
            // No other node could take these over.
            for number in 0..self.calls.len() {
                let Call { node: own, phase, .. } = self.calls[number];
                if own == node && matches!(phase, Phase::Ringing | Phase::Up) {
                    self.report(number, None);
                }
            }
            return;
        }
        if self.is_away(node, LEASE_MS) {
            self.nodes[node].lease_from_ms = self.now_ms + 200;
        }
        self.nodes[node].fault = None;
        let clock = self.clock(self.nodes[node].wall_error_ms);
        let Node { taken, inputs, .. } = &mut self.nodes[node];
        let end = Some(End::Moved.at(clock));
        inputs.extend(
            taken.drain(..).map(|(id, it)| Input::Call(id, ChargedCall { end, ..it }, clock)),
        );
    }

    /// Moves a call of the node `from` to a sound one, if it has a record.
    fn take_over(&mut self, number: usize, from: usize) {
        let Call { id, node, phase, .. } = self.calls[number];
        let is_sound = |to: &usize| *to != from && self.nodes[*to].fault.is_none();
        let may_move = node == from && phase != Phase::Over && self.view.records.contains(&id);
        let Some(to) = (0..NODES).find(is_sound).filter(|_| may_move) else { return };
        self.note_move(number);
        match self.nodes[from].fault {
            None => self.report(number, Some(End::Moved)),
            Some(_) => {
                let state = self.state(number);
                self.nodes[from].taken.push((id, state));
            }
        }
        self.calls[number].node = to;
        self.calls[number].has_moved = true;
        self.report(number, None);
    }

    fn state(&self, number: usize) -> ChargedCall {
        let call = &self.calls[number];
        let mut tags = [format!("other{}", call.id.0).into(), format!("leg{number}").into()];
        // A transfer has made the callee's leg the caller's.
        tags.rotate_left(usize::from(call.id.0 >= CALLS));
        let begin_ms = BEGIN_MS + self.nodes[call.node].wall_error_ms;
        let answered = call.answered_ms.map(|at_ms| (begin_ms + at_ms, tags));
        ChargedCall { answered, ..ChargedCall::default() }
    }

    /// The core reports a call; with an end for the last time.
    fn report(&mut self, number: usize, end: Option<End>) {
        let Call { id, node, .. } = self.calls[number];
        let clock = self.clock(self.nodes[node].wall_error_ms);
        let end = end.map(|end| end.at(clock));
        let report = ChargedCall { end, ..self.state(number) };
        self.print(node, format_args!("{id} {report:?}"));
        self.nodes[node].inputs.push(Input::Call(id, report, clock));
    }

    fn advance(&mut self, number: usize) {
        let Call { id, node, phase, next_ms, .. } = self.calls[number];
        if self.is_away(node, DOWN_MS) {
            self.take_over(number, node);
        }
        if self.nodes[node].fault.is_some() || self.now_ms < next_ms {
            return;
        }
        self.calls[number].next_ms = self.now_ms + self.dice.pick(&[50, 700, 4_000, 13_050]);
        match phase {
            Phase::Planned => {
                self.calls[number].phase = Phase::Asking;
                self.nodes[node].inputs.push(Input::Credit(ticket(id.0), charge(id.0), 0));
                self.report(number, None);
            }
            Phase::Ringing if self.dice.percent(90) => {
                self.calls[number].phase = Phase::Up;
                self.calls[number].answered_ms = Some(self.now_ms);
                self.view.records.extend(self.dice.percent(95).then_some(id));
                self.report(number, None);
            }
            Phase::Up if id.0 < CALLS && self.dice.percent(20) => {
                self.report(number, Some(End::Transferred));
                self.calls[number].id = CallId(id.0 + CALLS);
                self.view.records.insert(CallId(id.0 + CALLS));
                self.schedule(TICK_MS, Event::DeleteRecord(id));
                self.report(number, None);
            }
            Phase::Ringing | Phase::Up => self.end(number),
            Phase::Asking | Phase::Over => {}
        }
    }

    fn end(&mut self, number: usize) {
        self.report(number, Some(End::Final));
        let call = &mut self.calls[number];
        call.phase = Phase::Over;
        call.ended_ms = Some(self.now_ms);
        let (id, after_ms) = (call.id, self.dice.of(0..100));
        self.schedule(after_ms, Event::DeleteRecord(id));
    }

    fn turn(&mut self, node: usize) {
        if self.has(node, &[Kill, Stall]) {
            return;
        }
        let clock = self.clock(self.nodes[node].wall_error_ms);
        self.view.lacks_lease =
            self.is_away(node, LEASE_MS) || self.now_ms < self.nodes[node].lease_from_ms;
        let is_cut = self.has(node, &[Cut]);
        let are_open = self.servers.each_ref().map(|server| server.is_open(self.now_ms));
        let Node { charger, inputs, updates, peers: known, .. } = &mut self.nodes[node];
        if known.replace(are_open) != Some(are_open) {
            inputs.insert(0, peers(are_open));
        }
        let rows = (!is_cut).then(|| Input::Rows(std::mem::take(updates)));
        charger.handle(clock, &self.view, rows.into_iter().chain(inputs.drain(..)));
        while let Some(output) = self.nodes[node].charger.poll() {
            self.carry_out(node, output);
        }
    }

    fn carry_out(&mut self, node: usize, output: Output) {
        let process = (node, self.nodes[node].life);
        self.print(node, format_args!("{output:?}"));
        match output {
            Output::Write(write) => {
                let takes_ms = match self.nodes[node].fault {
                    Some((Cut, _, until_ms)) => until_ms.saturating_sub(self.now_ms),
                    Some((SlowLog, ..)) => self.dice.of(0..7_000),
                    Some(_) | None => self.dice.of(0..80),
                };
                if takes_ms < WRITE_WITHIN_MS {
                    return self.schedule(takes_ms, Event::Apply(write, process, true));
                }
                self.schedule(WRITE_WITHIN_MS, Event::TimeOut(write.name.clone(), process));
                if self.dice.percent(50) {
                    self.mark("late write");
                    self.schedule(takes_ms, Event::Apply(write, process, false));
                }
            }
            Output::Request(request) => self.send(*request, process),
            Output::Unsettled(..) => {}
            Output::Paid(..) => unreachable!("no text is sent"),
            Output::Reply(..) | Output::NoCredit(_) if self.has(node, &[Stop]) => {}
            Output::Reply(Ticket { id: ResolveId(id), .. }, reply) => {
                let number = usize::try_from(id).unwrap();
                self.calls[number].phase = Phase::Ringing;
                match reply {
                    Ok(()) => self.view.records.extend(self.dice.percent(30).then_some(CallId(id))),
                    Err(_) => self.end(number),
                }
            }
            Output::NoCredit(id) => {
                let number = usize::try_from(id.0 % CALLS).unwrap();
                self.calls[number].account.is_cut = true;
                let call = &self.calls[number];
                // A core without a majority ends no call.
                if (call.id, call.node, call.phase) == (id, node, Phase::Up)
                    && !self.has(node, &[Cut])
                {
                    self.mark("no credit");
                    self.end(number);
                }
            }
        }
    }
}

fn variable(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok().filter(|text| !text.is_empty())?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name} is not a number")))
}

#[test]
fn the_sum_that_is_charged_is_the_time_that_was_talked() {
    let first = variable("SEED").or(variable("FIRST_SEED")).unwrap_or(0);
    let count = variable("SEED").map(|_| 1).or(variable("SEEDS")).unwrap_or(USUAL_SEEDS);
    let mut marks: BTreeMap<&str, u64> = BTreeMap::new();
    let mut broken = Vec::new();
    for seed in first..first + count {
        let mut world = World::new(seed);
        if catch_unwind(AssertUnwindSafe(|| world.run())).is_err() {
            println!("SEED={seed}");
            broken.push(seed);
            assert!(broken.len() < 10, "{broken:?}");
        }
        world.marks.into_iter().for_each(|(mark, n)| *marks.entry(mark).or_default() += n);
    }
    println!("{count} seeds of prepaid calls: {marks:?}");
    assert!(broken.is_empty(), "{broken:?}");
    if count >= USUAL_SEEDS {
        assert_eq!(marks.len(), 10, "a situation is never reached");
        let short = marks["short by a lost report"] + marks["short by an unseen end"];
        assert!(marks["exact"] + marks["exact after a move"] > 20 * short);
    }
}
