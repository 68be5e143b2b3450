//! One run: the queue of events, the network, and the course from the first call to the last check.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::path::Path;
use std::time::Duration;

use sbc_cluster::simulated::Packet;
use sbc_core::call_id::CallId;

use crate::call::{CALLER, Call, Protection};
use crate::changes::Changes;
use crate::clock::{self, Dice, ms, now};
use crate::faults::Ailments;
use crate::message::Message;
use crate::network::Datagram;
use crate::node::{self, Arrival, Node};
use crate::plan::{Plan, READY};
use crate::report::{Mark, Report};
use crate::story::tell;
use crate::transactions::TIMEOUT;

/// The time after a fault or its cure by which audio is back.
pub(crate) const GRACE: Duration = ms(2_200);
/// The interval of the checks of audio.
pub(crate) const PROBE_EVERY: Duration = ms(100);
/// The time for which a silence must last. A lost ACK, for example, is repeated by then.
pub(crate) const SILENCE: Duration = ms(600);

pub(crate) enum Event {
    /// A node's timers are due.
    Turn(usize),
    /// The disk of a node has synced its writes.
    Synced(usize),
    Packet {
        from: usize,
        to: usize,
        packet: Packet,
    },
    ToSbc(Datagram),
    ToPhone(Datagram),
    /// A call's timers are due.
    Call(usize),
    /// The users get busy, shortly before a fault.
    Stir,
    /// An episode of the plan begins, or ends.
    Strike(usize),
    Cure(usize),
    /// An action of the plan changes the configuration.
    Change(usize),
    Probe,
}

pub(crate) struct World {
    pub(crate) plan: Plan,
    pub(crate) nodes: Vec<Node>,
    pub(crate) calls: Vec<Call>,
    pub(crate) ailments: Ailments,
    pub(crate) changes: Changes,
    /// The last node to hold each address group.
    pub(crate) holders: BTreeMap<u32, usize>,
    pub(crate) report: Report,
    pub(crate) dice: Dice,
    /// Events by their time, and then in the order in which they were scheduled.
    queue: BTreeMap<(Duration, u64), Event>,
    scheduled: u64,
    /// The times of the `Turn` of each node and the `Call` of each call that count.
    turns: Vec<Duration>,
    call_timers: Vec<Duration>,
    /// The last arrival on each link between nodes, which keeps the order as TCP does.
    arrivals: BTreeMap<(usize, usize), Duration>,
    starts: u16,
}

impl World {
    /// The nodes keep their CDRs in `directory`.
    pub(crate) fn new(plan: Plan, mut dice: Dice, directory: &Path) -> World {
        tell(None, plan.to_string());
        let mut world = World {
            nodes: node::cluster(&plan, directory),
            calls: (0..plan.calls).map(|number| Call::new(number, &plan, dice.fork())).collect(),
            ailments: Ailments::default(),
            changes: Changes::new(),
            holders: BTreeMap::new(),
            report: Report::default(),
            queue: BTreeMap::new(),
            scheduled: 0,
            turns: vec![Duration::MAX; plan.nodes],
            call_timers: vec![Duration::MAX; plan.calls],
            arrivals: BTreeMap::new(),
            starts: 0,
            dice,
            plan,
        };
        (0..world.plan.nodes).for_each(|node| world.start(node));
        (0..world.plan.calls).for_each(|call| world.advance(call));
        for (index, episode) in world.plan.episodes.clone().iter().enumerate() {
            let stirs = episode.begins - world.dice.pick(&[ms(5), ms(20), ms(200)]);
            world.schedule(stirs, Event::Stir);
            world.schedule(episode.begins, Event::Strike(index));
            world.schedule(episode.ends, Event::Cure(index));
        }
        for (id, (at, _)) in world.plan.actions.clone().into_iter().enumerate() {
            world.schedule(at, Event::Change(id));
        }
        world.schedule(READY, Event::Probe);
        world
    }

    pub(crate) fn run(&mut self) {
        // Every call that is still up must have audio after the last cure.
        let last_check = self.plan.last_cure() + GRACE + SILENCE + 2 * PROBE_EVERY;
        self.run_until(last_check, |_| false);
        tell(None, "all users hang up".to_owned());
        for call in 0..self.calls.len() {
            self.calls[call].end_soon();
            self.advance(call);
        }
        self.run_until(now() + 4 * TIMEOUT, |world| world.calls.iter().all(Call::is_over));
        self.run_until(now() + GRACE, |world| world.unfinished().is_none());
        // No phone sends audio any more. The real relay would take minutes to report that.
        for node in 0..self.nodes.len() {
            self.operate(node, |process| process.shards.time_media_out());
        }
        // A call whose caller has given up may wait for an ACK, and then for the answers to its BYEs.
        self.run_until(now() + 2 * TIMEOUT + GRACE, |world| world.unfinished().is_none());
        self.check_end();
    }

    fn run_until(&mut self, end: Duration, is_done: impl Fn(&World) -> bool) {
        while let Some(next) = self.queue.first_entry().filter(|next| next.key().0 <= end) {
            let ((at, _), event) = next.remove_entry();
            clock::set(at);
            let is_probe = matches!(event, Event::Probe);
            self.happen(event);
            if is_probe && is_done(self) {
                return;
            }
        }
    }

    pub(crate) fn schedule(&mut self, at: Duration, event: Event) {
        self.scheduled += 1;
        self.queue.insert((at.max(now()), self.scheduled), event);
    }

    fn happen(&mut self, event: Event) {
        match event {
            Event::Turn(node) if self.turns[node] == now() => {
                self.turns[node] = Duration::MAX;
                self.turn(node);
            }
            Event::Call(call) if self.call_timers[call] == now() => {
                self.call_timers[call] = Duration::MAX;
                self.advance(call);
            }
            // An earlier event has taken its place.
            Event::Turn(_) | Event::Call(_) => {}
            Event::Synced(node) => self.arrive(node, Arrival::Synced),
            Event::Packet { from, to, packet } => {
                self.arrive(to, Arrival::Packet(self.nodes[from].id, packet));
            }
            Event::ToSbc(datagram) => {
                if let Some(node) = self.holder_of(datagram.to.ip()) {
                    self.arrive(node, Arrival::Datagram(datagram));
                }
            }
            Event::ToPhone(datagram) => self.reach_phone(&datagram),
            Event::Stir => {
                for call in 0..self.calls.len() {
                    if self.dice.percent(40) {
                        self.calls[call].stir(self.dice.ms(0..20));
                        self.advance(call);
                    }
                }
            }
            Event::Strike(episode) => self.strike(episode),
            Event::Cure(episode) => self.cure(episode),
            Event::Change(id) => self.change(id),
            Event::Probe => {
                self.schedule(now() + PROBE_EVERY, Event::Probe);
                self.look_after_nodes();
                (0..self.nodes.len()).for_each(|node| self.answer_search(node));
                self.check_audio();
                self.check_versions();
            }
        }
    }

    /// The machine that has an address on its device.
    pub(crate) fn holder_of(&self, address: std::net::IpAddr) -> Option<usize> {
        self.nodes.iter().position(|node| node.kernel.has(address))
    }

    /// Answers a node's search for CDRs from the files of all nodes, which stand in for their copies
    /// too. Dropping the request sends the answer.
    fn answer_search(&mut self, node: usize) {
        let process = self.nodes[node].process_mut();
        let Some(mut search) = process.and_then(|process| process.searches.try_recv().ok()) else {
            return;
        };
        let cdrs = self.nodes.iter().flat_map(|other| other.cdrs());
        search.found.extend(cdrs.filter_map(|cdr| cdr["call"].as_str()?.parse::<CallId>().ok()));
    }

    pub(crate) fn start(&mut self, node: usize) {
        self.starts += 1;
        self.nodes[node].start(self.starts, self.dice.fork());
        self.turn(node);
    }

    fn arrive(&mut self, node: usize, arrival: Arrival) {
        if let Some(process) = self.nodes[node].process_mut() {
            process.arrivals.push(arrival);
            self.turn(node);
        }
    }

    /// Lets a node work, and sends what it has sent.
    pub(crate) fn turn(&mut self, node: usize) {
        let Some(process) = self.nodes[node].process_mut().filter(|p| !p.is_stalled) else {
            return;
        };
        let turn = process.turn();
        if turn.next < self.turns[node] {
            self.turns[node] = turn.next;
            self.schedule(turn.next, Event::Turn(node));
        }
        if turn.begins_sync {
            let takes = self.dice.ms(0..6);
            self.schedule(now() + takes, Event::Synced(node));
        }
        for (to, packet) in turn.packets {
            let to = self.nodes.iter().position(|other| other.id == to).expect("a member");
            if !self.ailments.is_cut(node, to) {
                let last = self.arrivals.entry((node, to)).or_default();
                let at = (now() + self.dice.ms(0..2)).max(*last);
                *last = at;
                self.schedule(at, Event::Packet { from: node, to, packet });
            }
        }
        turn.datagrams.into_iter().for_each(|datagram| self.leave_sbc(node, datagram));
        self.check_holders(node);
    }

    fn leave_sbc(&mut self, node: usize, datagram: Datagram) {
        let mut hasher = DefaultHasher::new();
        (self.report.fingerprint, &datagram.data).hash(&mut hasher);
        self.report.fingerprint = hasher.finish();
        let message = read(&datagram);
        let found = self.phone_of(&message);
        if let Some((call, CALLER)) = found
            && self.calls[call].protection == Protection::Unanswered
            && (message.status(), message.method()) == (Some(200), "INVITE")
        {
            let call_id = message.value("Call-ID");
            let callee =
                self.nodes.iter().find_map(|node| node.process()?.committed_callee(call_id));
            self.calls[call].note_answer(callee.as_deref());
            self.report.mark(if callee.is_some() {
                Mark::ProtectedCall
            } else {
                Mark::UnprotectedCall
            });
        }
        let name = found.map_or("pbx", |(call, phone)| &self.calls[call].phones[phone].name);
        let text = format!("{name} <- n{}  {}", node + 1, title(&message));
        let call = found.map(|(call, _)| call).or(Call::number_in(&message));
        self.travel(call, text, Event::ToPhone(datagram));
    }

    /// Puts a SIP message on the network, which may lose it or let the next one overtake it.
    fn travel(&mut self, call: Option<usize>, text: String, arrival: Event) {
        if self.dice.percent(self.plan.loss_percent) {
            return tell(call, text + " (lost)");
        }
        tell(call, text);
        let takes = if self.plan.loss_percent == 0 { ms(2) } else { self.dice.ms(1..8) };
        self.schedule(now() + takes, arrival);
    }

    fn phone_of(&self, message: &Message) -> Option<(usize, usize)> {
        let call_id = message.value("Call-ID");
        self.calls.iter().find_map(|call| {
            Some((call.number, call.phones.iter().position(|phone| phone.call_id == call_id)?))
        })
    }

    fn reach_phone(&mut self, datagram: &Datagram) {
        let message = read(datagram);
        if let Some((call, phone)) = self.phone_of(&message) {
            self.calls[call].phones[phone].receive(&message);
            self.advance(call);
        } else if let Some(call) =
            Call::number_in(&message).filter(|_| message.method() == "INVITE")
        {
            self.calls[call].ring(&message, datagram.from);
            self.advance(call);
        }
    }

    /// Lets the users and phones of a call act, and sends what they have sent.
    fn advance(&mut self, call: usize) {
        self.calls[call].advance(&mut self.report);
        for index in 0..self.calls[call].phones.len() {
            for message in std::mem::take(&mut self.calls[call].phones[index].transactions.sent) {
                let phone = &self.calls[call].phones[index];
                let text = format!("{} -> {}  {}", phone.name, phone.sbc.ip(), title(&message));
                let data = message.to_string().into();
                let datagram = Datagram { from: phone.address, to: phone.sbc, data };
                self.travel(Some(call), text, Event::ToSbc(datagram));
            }
        }
        if let Some(at) = self.calls[call].deadline().map(|at| at.max(now()))
            && at < self.call_timers[call]
        {
            self.call_timers[call] = at;
            self.schedule(at, Event::Call(call));
        }
    }
}

fn read(datagram: &Datagram) -> Message {
    let text = std::str::from_utf8(&datagram.data).ok();
    text.and_then(Message::read).expect("the SBC sends SIP")
}

/// A message as the story shows it: with the direction of its SDP, or the status that it reports.
fn title(message: &Message) -> String {
    let is_telling = |line: &&str| {
        ["a=send", "a=recv", "a=inactive", "SIP/2.0"].iter().any(|start| line.starts_with(start))
    };
    let detail = message.body.lines().find(is_telling).or(message.header("Reason"));
    format!("{} {}", message.title(), detail.unwrap_or_default())
}
