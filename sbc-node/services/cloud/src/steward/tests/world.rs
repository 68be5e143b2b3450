//! Three nodes with a model of their log, and a slow cloud, on virtual time.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use super::balancer::Balancer;
use crate::provider::{Address, Failure, Group, GroupLocation};
use crate::steward::{
    Facts, Member, Output, Placement, PlannedMove, Reply, Report, Request, Steering, Steward,
    Verdict,
};

pub(super) const NODES: [u64; 3] = [1, 2, 3];
pub(super) const GROUPS: [u32; 2] = [1, 2];
/// One step. A reply and a write to the log take one each.
const STEP_MS: u64 = 20;
const HANDOVER_MS: u64 = 1_280;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    Up,
    Draining,
    Drained,
    Down,
}

pub(super) struct Node {
    pub(super) state: State,
    /// `None` on a node of an earlier release.
    steward: Option<Steward>,
    report: Option<Report>,
    /// The time since which it has had no lease.
    silent_since_ms: Option<u64>,
    is_dead: bool,
    pub(super) is_hurried: bool,
    /// The cloud refuses its assignments.
    pub(super) is_refused: bool,
}

pub(super) struct World {
    begin: Instant,
    pub(super) now_ms: u64,
    pub(super) nodes: BTreeMap<u64, Node>,
    pub(super) log: BTreeMap<u32, Placement>,
    index: u64,
    writes: Vec<(u64, Output)>,
    replies: Vec<(u64, u64, Reply)>,
    /// The node to which the cloud delivers each group.
    pub(super) routes: BTreeMap<u32, u64>,
    /// The accepted requests: the time at which each lands, its group and its node.
    landing: Vec<(u64, u32, u64)>,
    pub(super) delay_ms: u64,
    pub(super) is_api_down: bool,
    pub(super) is_limited: bool,
    pub(super) limits_assignments: bool,
    /// The cloud confirms a move as soon as it has accepted it.
    pub(super) is_hasty: bool,
    pub(super) has_traffic: bool,
    /// The number of coming reads of group 1 that give `stale_location`, wherever the group is.
    pub(super) stale_reads: u32,
    pub(super) stale_location: GroupLocation,
    /// It takes the place of the API.
    pub(super) balancer: Option<Balancer>,
    /// Every request: its time and its node.
    pub(super) requests: Vec<(u64, u64, Request)>,
    /// The time for which the packets of a group have not reached a living holder, summed over groups.
    pub(super) silence_ms: u64,
    pub(super) moves: Vec<Duration>,
}

fn ip(group: u32) -> IpAddr {
    [10, 0, 0, u8::try_from(group).unwrap()].into()
}

impl World {
    /// Node 1 holds group 1 and node 2 group 2, and the cloud has long known that.
    pub(super) fn new(delay_ms: u64) -> World {
        World::settled(delay_ms, None, 2_000)
    }

    pub(super) fn behind(balancer: Balancer) -> World {
        World::settled(0, Some(balancer), 20_000)
    }

    fn settled(delay_ms: u64, balancer: Option<Balancer>, after_ms: u64) -> World {
        let placement = |holder| Placement { holder, planned: None, successors: NODES.to_vec() };
        let mut world = World {
            begin: Instant::now(),
            now_ms: 0,
            nodes: BTreeMap::new(),
            log: GROUPS.map(|group| (group, placement(group.into()))).into(),
            index: 0,
            writes: Vec::new(),
            replies: Vec::new(),
            routes: BTreeMap::new(),
            landing: Vec::new(),
            delay_ms: 0,
            is_api_down: false,
            is_limited: false,
            limits_assignments: false,
            is_hasty: false,
            has_traffic: true,
            stale_reads: 0,
            stale_location: GroupLocation::elsewhere("no node"),
            balancer,
            requests: Vec::new(),
            silence_ms: 0,
            moves: Vec::new(),
        };
        NODES.into_iter().for_each(|id| world.start(id));
        world.run(after_ms);
        (world.delay_ms, world.silence_ms) = (delay_ms, 0);
        world.requests.clear();
        world.moves.clear();
        world
    }

    fn now(&self) -> Instant {
        self.begin + Duration::from_millis(self.now_ms)
    }

    pub(super) fn node(&mut self, id: u64) -> &mut Node {
        self.nodes.get_mut(&id).unwrap()
    }

    pub(super) fn verdict(&self, id: u64) -> Verdict {
        self.nodes[&id].steward.as_ref().map(|s| s.verdict().clone()).unwrap_or_default()
    }

    pub(super) fn report(&self, id: u64) -> &Report {
        self.nodes[&id].report.as_ref().unwrap()
    }

    /// Starts a node, or starts it again. It then serves, also after a drain.
    pub(super) fn start(&mut self, id: u64) {
        let group = |number| {
            let (device, route_tables) = (String::new(), Vec::new());
            let address = Address { ip: ip(number), device, advertise: None, route_tables };
            Group { number, addresses: vec![address] }
        };
        let steering = if self.balancer.is_some() { Steering::Probes } else { Steering::Requests };
        let node = Node {
            state: State::Up,
            steward: Some(Steward::new(id, &GROUPS.map(group), steering, self.now(), id)),
            report: self.nodes.remove(&id).and_then(|node| node.report),
            silent_since_ms: None,
            is_dead: false,
            is_hurried: false,
            is_refused: false,
        };
        self.nodes.insert(id, node);
        self.replies.retain(|(node, _, _)| *node != id);
    }

    pub(super) fn downgrade(&mut self, id: u64) {
        (self.node(id).steward, self.node(id).report) = (None, None);
    }

    pub(super) fn kill(&mut self, id: u64) {
        self.cut_off(id);
        self.node(id).is_dead = true;
    }

    pub(super) fn cut_off(&mut self, id: u64) {
        let now_ms = self.now_ms;
        self.node(id).silent_since_ms.get_or_insert(now_ms);
    }

    pub(super) fn reconnect(&mut self, id: u64) {
        let node = self.node(id);
        if !node.is_dead {
            node.silent_since_ms = None;
            if node.state == State::Down {
                node.state = State::Up;
            }
        }
    }

    pub(super) fn drain(&mut self, id: u64) {
        if self.node(id).state == State::Up {
            self.node(id).state = State::Draining;
        }
    }

    pub(super) fn request_move(&mut self, group: u32, to: u64) {
        self.index += 1;
        let placement = self.log.get_mut(&group).unwrap();
        if self.nodes[&to].state == State::Up {
            placement.planned =
                (placement.holder != to).then_some(PlannedMove { to, asked: self.index });
        }
    }

    pub(super) fn holder(&self, group: u32) -> u64 {
        self.log[&group].holder
    }

    pub(super) fn times_of(&self, node: u64, request: Request) -> Vec<u64> {
        let own = self.requests.iter().filter(|(_, by, what)| (*by, *what) == (node, request));
        own.map(|(at_ms, _, _)| *at_ms).collect()
    }

    pub(super) fn run(&mut self, time_ms: u64) {
        for _ in 0..time_ms / STEP_MS {
            self.now_ms += STEP_MS;
            self.step_cloud();
            self.step_log();
            NODES.into_iter().for_each(|id| self.step_node(id));
            let is_heard = |(group, placement): &(&u32, &Placement)| {
                let holder = self.nodes.get(&placement.holder);
                self.routes.get(*group) == Some(&placement.holder)
                    && holder.is_some_and(|node| node.silent_since_ms.is_none())
            };
            let silent = GROUPS.len() - self.log.iter().filter(is_heard).count();
            self.silence_ms += STEP_MS * u64::try_from(silent).unwrap();
        }
    }

    fn step_cloud(&mut self) {
        let now_ms = self.now_ms;
        for (_, group, node) in self.landing.extract_if(.., |(at_ms, _, _)| *at_ms <= now_ms) {
            self.routes.insert(group, node);
        }
        let Some(mut balancer) = self.balancer.take() else { return };
        let is_alive = |id| self.nodes[&id].silent_since_ms.is_none();
        balancer
            .probe(now_ms, |id, group| is_alive(id) && self.verdict(id).wanted.contains(&group));
        balancer.steer(&mut self.routes);
        self.balancer = Some(balancer);
    }

    fn step_log(&mut self) {
        for (id, write) in std::mem::take(&mut self.writes) {
            match write {
                Output::Publish(report) => self.node(id).report = Some(report),
                Output::Move { group, to } => self.request_move(group, to),
                Output::Request { .. } | Output::Moved(_) => unreachable!(),
            }
        }
        for id in NODES {
            match self.nodes[&id].silent_since_ms {
                None => self.take_over(id),
                Some(at_ms) if self.now_ms >= at_ms + HANDOVER_MS => {
                    self.node(id).state = State::Down
                }
                Some(_) => {}
            }
        }
        let is_gone = |id: &u64| matches!(self.nodes[id].state, State::Down | State::Drained);
        let up = NODES.into_iter().rfind(|id| self.nodes[id].state == State::Up);
        for placement in self.log.values_mut() {
            placement.planned.take_if(|planned| is_gone(&planned.to));
            if let Some(up) = up.filter(|_| is_gone(&placement.holder)) {
                (placement.holder, placement.planned) = (up, None);
            }
        }
    }

    /// Does what a node's takeover machine does with the verdict.
    fn take_over(&mut self, id: u64) {
        let (verdict, has_provider) = (self.verdict(id), self.nodes[&id].steward.is_some());
        let others_serve = NODES.iter().any(|n| *n != id && self.nodes[n].state == State::Up);
        for (group, placement) in self.log.iter_mut().filter(|(_, p)| p.holder == id) {
            let is_released = |planned: &mut PlannedMove| {
                !has_provider || verdict.released.get(group) == Some(&planned.asked)
            };
            if let Some(PlannedMove { to, .. }) = placement.planned.take_if(is_released)
                && self.nodes[&to].state == State::Up
            {
                placement.holder = to;
            }
        }
        let node = self.node(id);
        match node.state {
            State::Draining if others_serve && (verdict.may_hand_over || !has_provider) => {
                node.state = State::Drained;
            }
            State::Up if others_serve && verdict.is_refused => node.state = State::Draining,
            State::Up | State::Draining | State::Drained | State::Down => {}
        }
    }

    fn facts(&self, id: u64) -> Facts {
        let member = |node: &Node| Member {
            name: String::new(),
            is_up: node.state == State::Up,
            report: node.report.clone(),
        };
        Facts {
            has_lease: self.nodes[&id].silent_since_ms.is_none(),
            is_draining: self.nodes[&id].state == State::Draining,
            is_hurried: self.nodes[&id].is_hurried,
            members: self.nodes.iter().map(|(id, node)| (*id, member(node))).collect(),
            groups: self.log.clone(),
        }
    }

    fn step_node(&mut self, id: u64) {
        let (now, facts) = (self.now(), self.facts(id));
        let node = self.nodes.get_mut(&id).unwrap();
        let Some(steward) = node.steward.as_mut().filter(|_| !node.is_dead) else { return };
        for (_, request, reply) in self.replies.extract_if(.., |(node, _, _)| *node == id) {
            steward.note_reply(now, request, reply);
        }
        for group in GROUPS {
            let has_calls = self.has_traffic && self.routes.get(&group) == Some(&id);
            let has_new_flows =
                self.balancer.as_ref().is_some_and(|b| b.sends_new_flows(id, group));
            if (has_calls || has_new_flows) && steward.verdict().watched.contains(&ip(group)) {
                steward.note_packet(now, ip(group));
            }
        }
        steward.step(now, &facts);
        for output in std::iter::from_fn(|| steward.poll()).collect::<Vec<_>>() {
            match output {
                Output::Request { id: number, request } => {
                    let reply = self.answer(id, request, &facts);
                    self.replies.push((id, number, reply));
                }
                Output::Moved(took) => self.moves.push(took),
                write @ (Output::Publish(_) | Output::Move { .. }) => self.writes.push((id, write)),
            }
        }
    }

    fn answer(&mut self, id: u64, request: Request, facts: &Facts) -> Reply {
        self.requests.push((self.now_ms, id, request));
        if let Request::Assign(group) = request {
            let Placement { holder, planned, .. } = &self.log[&group];
            assert!(facts.has_lease, "node {id} asks without a lease");
            assert!(*holder == id || planned.is_some_and(|p| p.to == id), "node {id} has no right");
        }
        if let Some(balancer) = &self.balancer {
            return Ok(match request {
                Request::Locate(group) => Some(balancer.locate_group(self.now_ms, id, group)),
                Request::Assign(_) | Request::Check => None,
            });
        }
        match request {
            _ if self.is_api_down => Err(Failure::new("status 503")),
            _ if self.is_limited => Err(Failure::new("status 429").limit_if(true)),
            Request::Assign(_) if self.limits_assignments => {
                Err(Failure::new("429").limit_if(true))
            }
            Request::Check => Ok(None),
            Request::Assign(_) if self.nodes[&id].is_refused => Err(Failure::new("status 403")),
            Request::Assign(group) => {
                self.landing.push((self.now_ms + self.delay_ms, group, id));
                Ok(None)
            }
            Request::Locate(1) if self.stale_reads > 0 => {
                self.stale_reads -= 1;
                Ok(Some(self.stale_location.clone()))
            }
            Request::Locate(group) => {
                let promised = self.landing.iter().rfind(|(_, g, _)| self.is_hasty && *g == group);
                Ok(Some(match promised.map(|(_, _, node)| node).or(self.routes.get(&group)) {
                    Some(node) if *node == id => GroupLocation::Here,
                    Some(node) => GroupLocation::elsewhere(&format!("n{node}")),
                    None => GroupLocation::elsewhere("no node"),
                }))
            }
        }
    }
}
