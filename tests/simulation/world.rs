//! One run: the queue of events, the links between nodes, and the course from the first call to the last check.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use sbc_cluster::NodeId;
use sbc_cluster::simulated::Packet;

use crate::addresses::ArpCache;
use crate::call::Call;
use crate::changes::Changes;
use crate::clock::{self, Dice, ms, now};
use crate::connections::Connections;
use crate::faults::Ailments;
use crate::membership::Membership;
use crate::network::Frame;
use crate::node::{self, Node};
use crate::outage::Darkness;
use crate::plan::{Fault, Plan, READY};
use crate::process::Arrival;
use crate::queue::Centre;
use crate::registrant::Registrant;
use crate::report::Report;
use crate::shared_line::SharedLine;
use crate::story::tell;
use crate::transactions::TIMEOUT;
use crate::xmpp::Sender;

/// The time after a fault or its cure by which audio is back.
pub(crate) const GRACE: Duration = ms(2_200);
/// The interval of the checks of audio.
pub(crate) const PROBE_EVERY: Duration = ms(100);
/// The time for which a silence must last. A lost ACK, for example, is repeated by then.
pub(crate) const SILENCE: Duration = ms(600);
/// The time within which the last calls end by themselves. One whose phones have both given up at another node
/// rings for three minutes.
const SETTLE_WITHIN: Duration = ms(200_000);
/// A member looks at its certificate every 5 s. This is the time of two looks.
const RENEWED_WITHIN: Duration = ms(10_000);
/// The time for which a run that ends early follows the sound cluster after its last fault.
const JUDGED_FOR: Duration = ms(2_000);

/// The owner of a timer.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Party {
    Node(usize),
    Call(usize),
    Registrant(usize),
    Connections,
    Centre,
    SharedLine,
    Sender,
}

pub(crate) enum Event {
    /// The timers of a party are due.
    Due(Party),
    /// The disk of a node has synced its writes.
    Synced(usize),
    Packet {
        from: NodeId,
        to: NodeId,
        packet: Packet,
    },
    ToSbc(Frame),
    ToPeer(Frame),
    /// The guardian of a node removes its addresses.
    Guardian(usize),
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
    pub(crate) registrants: Vec<Registrant>,
    pub(crate) centre: Centre,
    pub(crate) shared_line: SharedLine,
    pub(crate) sender: Sender,
    pub(crate) connections: Connections,
    pub(crate) ailments: Ailments,
    pub(crate) arp_cache: ArpCache,
    pub(crate) membership: Membership,
    pub(crate) darkness: Option<Darkness>,
    /// The time since which a witness leads, not counting the time that a takeover may take.
    pub(crate) witness_leads_since: Option<Duration>,
    pub(crate) changes: Changes,
    /// The last node to hold each address group.
    pub(crate) holders: BTreeMap<u32, usize>,
    /// The cluster's clock at the start of the run, once a node has shown it.
    pub(crate) clock_origin: Option<Duration>,
    /// The first time of each datagram on a network that loses some, by its line in the story.
    pub(crate) first_sent: BTreeMap<String, Duration>,
    pub(crate) report: Report,
    pub(crate) dice: Dice,
    /// Events by their time, and then in the order in which they were scheduled.
    queue: BTreeMap<(Duration, u64), Event>,
    scheduled: u64,
    /// The time of the `Due` of each party that counts.
    timers: BTreeMap<Party, Duration>,
    /// The last arrival on each link between nodes, which keeps the order as TCP does.
    arrivals: BTreeMap<(usize, usize), Duration>,
    starts: u16,
}

impl World {
    /// The nodes keep their CDRs in `directory`.
    pub(crate) fn new(plan: Plan, mut dice: Dice, directory: &Path) -> World {
        tell(None, plan.to_string());
        crate::prepaid::begin(Dice(dice.0 ^ 1));
        let mut world = World {
            nodes: node::cluster(&plan, directory),
            calls: (0..plan.calls).map(|number| Call::new(number, &plan, dice.fork())).collect(),
            registrants: (0..plan.registrants)
                .map(|n| Registrant::new(n, &plan, dice.fork()))
                .collect(),
            centre: Centre::new(&plan, Dice(!dice.0)),
            shared_line: SharedLine::new(&plan, Dice(dice.0 ^ 3)),
            sender: Sender::new(&plan, Dice(dice.0 ^ 4)),
            connections: Connections::default(),
            clock_origin: None,
            first_sent: BTreeMap::new(),
            ailments: Ailments::default(),
            arp_cache: ArpCache::default(),
            membership: Membership::default(),
            darkness: None,
            witness_leads_since: None,
            changes: Changes::new(),
            holders: BTreeMap::new(),
            report: Report::default(),
            queue: BTreeMap::new(),
            scheduled: 0,
            timers: BTreeMap::new(),
            arrivals: BTreeMap::new(),
            starts: 0,
            dice,
            plan,
        };
        (0..world.plan.founders).for_each(|node| world.start(node));
        (0..world.plan.calls).for_each(|call| world.advance(call));
        (0..world.plan.registrants).for_each(|number| world.advance_registrant(number));
        world.advance_centre();
        world.advance_shared_line();
        world.advance_sender();
        for (index, episode) in world.plan.episodes.clone().iter().enumerate() {
            let stirs = episode.begins - world.dice.pick(&[ms(5), ms(20), ms(200)]);
            world.schedule(stirs, Event::Stir);
            world.schedule(episode.begins, Event::Strike(index));
            // An absence ends with its rotation.
            if episode.fault != Fault::Absence {
                world.schedule(episode.ends, Event::Cure(index));
            }
        }
        for (id, (at, _)) in world.plan.actions.clone().into_iter().enumerate() {
            world.schedule(at, Event::Change(id));
        }
        world.schedule(READY, Event::Probe);
        world
    }

    pub(crate) fn run(&mut self) {
        if !self.plan.runs_out {
            self.run_until(self.plan.last_cure() + GRACE + JUDGED_FOR, World::is_centre_served);
            self.report.length = now();
            return;
        }
        // Every call that is still up must have audio after the last cure.
        self.run_until(self.plan.last_cure() + GRACE, |_| false);
        if self.membership.is_rotating() {
            self.run_until(now() + 2 * TIMEOUT, |world| !world.membership.is_rotating());
        }
        self.run_until(now() + TIMEOUT, World::must_serve);
        self.run_until(now() + SILENCE + 2 * PROBE_EVERY, |_| false);
        // An agent that declines many callers rests for up to a minute each time, so a line may move slowly.
        let mut pairs = None;
        while !self.is_centre_served() && pairs < Some(self.centre.refused_pairs()) {
            pairs = Some(self.centre.refused_pairs());
            self.run_until(now() + SETTLE_WITHIN, World::is_centre_served);
        }
        self.check_served();
        tell(None, "all users hang up".to_owned());
        self.close_queue();
        self.close_shared_line();
        for call in 0..self.calls.len() {
            self.calls[call].end_soon();
            self.advance(call);
        }
        self.run_until(now() + 4 * TIMEOUT, World::is_quiet);
        self.run_until(now() + GRACE, |world| world.unfinished().is_none());
        // No phone sends audio any more. The real relay would take minutes to report that.
        for node in 0..self.nodes.len() {
            let all = self.ailments.had_long_outage || !self.plan.floats();
            self.operate(node, |process| process.shards.time_media_out(all));
        }
        // A call whose caller has given up may wait for an ACK, and then for the answers to its BYEs.
        self.run_until(now() + SETTLE_WITHIN, |world| world.unfinished().is_none());
        self.send_last_message();
        for number in 0..self.registrants.len() {
            self.registrants[number].ask_all_groups();
            self.advance_registrant(number);
        }
        self.run_until(now() + 2 * TIMEOUT, |world| {
            world.is_quiet() && world.unfinished().is_none()
        });
        self.run_until(now() + RENEWED_WITHIN, |world| {
            world.old_certificate().is_none() && world.unfinished().is_none()
        });
        self.report.length = now();
        self.check_end();
    }

    fn is_quiet(&self) -> bool {
        self.centre.is_over()
            && self.shared_line.is_over()
            && self.sender.is_over()
            && self.calls.iter().all(Call::is_over)
            && self.registrants.iter().all(Registrant::is_over)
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

    /// Makes sure that a party acts no later than `at`.
    pub(crate) fn wake(&mut self, party: Party, at: Option<Duration>) {
        let Some(at) = at.map(|at| at.max(now())) else { return };
        if self.timers.get(&party).is_none_or(|known| at < *known) {
            self.timers.insert(party, at);
            self.schedule(at, Event::Due(party));
        }
    }

    fn happen(&mut self, event: Event) {
        match event {
            // An earlier event has taken its place.
            Event::Due(party) if self.timers.get(&party) != Some(&now()) => {}
            Event::Due(party) => {
                self.timers.remove(&party);
                match party {
                    Party::Node(node) => self.turn(node),
                    Party::Call(call) => self.advance(call),
                    Party::Registrant(number) => self.advance_registrant(number),
                    Party::Connections => self.send_segments(),
                    Party::Centre => self.advance_centre(),
                    Party::SharedLine => self.advance_shared_line(),
                    Party::Sender => self.advance_sender(),
                }
            }
            Event::Synced(node) => self.arrive(node, Arrival::Synced),
            Event::Packet { from, to, packet } => {
                if let Some(node) = self.node_with(to) {
                    self.arrive(node, Arrival::Packet(from, packet));
                }
            }
            Event::ToSbc(frame) => self.reach_sbc(frame),
            Event::ToPeer(frame) => self.reach_peer(frame),
            Event::Guardian(node) => self.nodes[node].kernel.clear(),
            Event::Stir => {
                for call in 0..self.calls.len() {
                    if self.dice.percent(40) {
                        self.calls[call].stir(self.dice.ms(0..20));
                        self.advance(call);
                    }
                }
                for number in 0..self.registrants.len() {
                    self.registrants[number].stir(self.dice.ms(0..20));
                    self.advance_registrant(number);
                }
            }
            Event::Strike(episode) => self.strike(episode),
            Event::Cure(episode) => self.cure(episode),
            Event::Change(id) => self.change(id),
            Event::Probe => {
                self.schedule(now() + PROBE_EVERY, Event::Probe);
                self.change_members();
                self.look_after_nodes();
                self.set_needed_clocks();
                self.watch_outage();
                for node in 0..self.nodes.len() {
                    self.copy_cdrs(node);
                    self.answer_search(node);
                }
                self.check_cluster_clock();
                self.check_witnesses();
                self.check_readiness();
                self.check_audio();
                self.check_queue();
                self.check_appearances();
                self.check_versions();
            }
        }
    }

    /// The machine that answers for an address.
    pub(crate) fn holder_of(&self, address: std::net::IpAddr) -> Option<usize> {
        self.nodes.iter().position(|node| node.kernel.answers(address))
    }

    fn node_with(&self, id: NodeId) -> Option<usize> {
        self.nodes.iter().position(|node| node.id == Some(id))
    }

    pub(crate) fn start(&mut self, node: usize) {
        self.starts += 1;
        self.nodes[node].start(&self.plan, self.starts, self.dice.fork());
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
        let (from, turn) = (process.handle().id(), process.turn());
        self.wake(Party::Node(node), Some(turn.next));
        if turn.begins_sync {
            let takes = self.dice.ms(0..6);
            self.schedule(now() + takes, Event::Synced(node));
        }
        for (to, packet) in turn.packets {
            if let Some(other) =
                self.node_with(to).filter(|other| !self.ailments.is_cut(node, *other))
                && packet.reaches(&self.nodes[other].address)
                && !self.ailments.loses(node, other, &packet)
            {
                let is_far = self.nodes[node].is_witness || self.nodes[other].is_witness;
                let latency = if is_far { self.plan.witness_latency } else { Duration::ZERO };
                let last = self.arrivals.entry((node, other)).or_default();
                let at = (now() + latency + self.dice.ms(0..2)).max(*last);
                *last = at;
                self.schedule(at, Event::Packet { from, to, packet });
            }
        }
        self.deliver_announcements(node);
        self.send_frames(node);
        self.check_holders(node);
    }
}
