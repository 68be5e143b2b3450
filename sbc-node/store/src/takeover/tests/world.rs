//! Takeover machines on virtual time, with real tables and stand-ins for leases, kernels and shards.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use sbc_cloud::steward::Verdict;
use sbc_cluster::{
    Admission, Command, Event, NodeId, NodeState, ProposeError, Tables, TestTables, Timing,
};
use sbc_contract::call_id::CallId;
use sbc_contract::{Census, Command as CoreCommand, HandOverRound, ReplicatedCall, Written};
use sbc_edge::cluster::config::{FailoverMode, FloatingConfig, OnQuorumLoss};
use sbc_edge::cluster::keys::dialog_key;
use sbc_edge::floating::Mac;
use sbc_edge::shard::delivery::EndElsewhere;
use sbc_edge::transport::tcp::AddressLoss;

use crate::replicated_call::{self, RecordError};
use crate::takeover::{
    DeviceCommand, DeviceReport, Host, Input, Link, Output, OwnVersion, Purpose, Settings, Takeover,
};

/// The cluster's clock, which stands still.
pub(super) const UNIX_MS: u64 = 1_000_000;
const STEP: Duration = Duration::from_millis(5);
const RENEW_EVERY: Duration = Duration::from_millis(100);
/// The lifetime of an address, and the most that the kernel is late.
const KERNEL_KEEPS: Duration = Duration::from_millis(1_250);

pub(super) fn ip(host: u8) -> IpAddr {
    IpAddr::from([192, 0, 2, host])
}

/// Floating addresses, each as its last byte and its group.
pub(super) type List = &'static [(u8, u32)];

/// One node: its machine, and everything around it.
pub(super) struct Node {
    pub(super) id: NodeId,
    pub(super) machine: Takeover,
    pub(super) confirmed_at: Instant,
    term: u64,
    /// It gets no lease, and its proposals time out.
    pub(super) is_cut_off: bool,
    /// Its process does not run.
    pub(super) is_stopped: bool,
    /// Every event is lost.
    pub(super) is_deaf: bool,
    pub(super) has_carrier: bool,
    pub(super) reaches_gateway: bool,
    pub(super) admission: Admission,
    pub(super) own_version: OwnVersion,
    pub(super) cloud: Verdict,
    /// Its kernel refuses every order.
    pub(super) is_broken: bool,
    /// Its shards adopt no call.
    pub(super) drops_calls: bool,
    /// Its time of day minus [`UNIX_MS`].
    pub(super) clock_offset_ms: Option<i64>,
    /// The time that its proposals take.
    pub(super) latency: Duration,
    proposals: VecDeque<(Instant, Purpose, Command)>,
    /// The addresses that were taken, each with the time at which the kernel removes it.
    devices: BTreeMap<IpAddr, Instant>,
    /// The addresses that a former process has left there, and that this one does not refresh.
    left_over: Vec<IpAddr>,
    pub(super) calls: BTreeSet<CallId>,
    pub(super) last_adopted: Option<Box<ReplicatedCall>>,
    /// The calls that its shards had in the last round of the latest hand-over.
    pub(super) handed_over: Option<BTreeSet<CallId>>,
    /// Calls whose rows wait for their deletes.
    pub(super) ended: BTreeSet<CallId>,
    pub(super) ends_elsewhere: BTreeMap<CallId, EndElsewhere>,
    pub(super) is_draining: bool,
    pub(super) commands: Vec<CoreCommand>,
    /// The deadline of its fence.
    pub(super) permit: Option<Instant>,
    /// The number of its probes that nobody has answered.
    pub(super) probes: usize,
    /// The number of its announcements, apart from those with which it takes an address.
    pub(super) announcements: usize,
    /// The addresses at which its shards were told to reset new connections.
    pub(super) early_resets: Vec<IpAddr>,
    settings: Settings,
}

struct NodeHost<'a> {
    now: Instant,
    tables: &'a Tables,
    confirmed_at: Instant,
    term: u64,
    has_carrier: bool,
    connected: &'a [NodeId],
    admission: Admission,
    own_version: OwnVersion,
    cloud: &'a Verdict,
    ended: &'a BTreeSet<CallId>,
    ends_elsewhere: &'a BTreeMap<CallId, EndElsewhere>,
    record: &'a ReplicatedCall,
    clock_offset_ms: Option<i64>,
}

impl Host for NodeHost<'_> {
    fn lease_age(&self) -> Option<Duration> {
        Some(self.now - self.confirmed_at).filter(|age| *age < Timing::DEFAULT.lease)
    }

    fn lease_term(&self) -> Option<u64> {
        self.lease_age().map(|_| self.term)
    }

    fn read<R>(&self, look: impl FnOnce(&Tables) -> R) -> R {
        look(self.tables)
    }

    fn read_call(&self, value: &[u8]) -> Result<ReplicatedCall, RecordError> {
        let id = value.try_into().map_err(|_| RecordError::Missing("id"))?;
        Ok(ReplicatedCall { id: CallId(u64::from_be_bytes(id)), ..self.record.clone() })
    }

    fn has_ended(&self, call: CallId) -> bool {
        self.ended.contains(&call)
    }

    fn end_elsewhere(&self, call: CallId) -> Option<EndElsewhere> {
        self.ends_elsewhere.get(&call).copied()
    }

    fn link(&self, _: &str) -> Link {
        if self.has_carrier { Link::Up } else { Link::NoCarrier }
    }

    fn is_connected(&self, node: NodeId) -> bool {
        self.connected.contains(&node)
    }

    fn admission(&self) -> Admission {
        self.admission
    }

    fn cloud(&self) -> Arc<Verdict> {
        Arc::new(self.cloud.clone())
    }

    fn own_version(&self) -> OwnVersion {
        self.own_version
    }

    fn unix_ms(&self) -> u64 {
        UNIX_MS.saturating_add_signed(self.clock_offset_ms.unwrap_or(0))
    }

    fn clock_offset_ms(&self) -> Option<i64> {
        self.clock_offset_ms
    }
}

/// A cluster. Its nodes are numbered from 1, and `n1` is preferred for every address.
pub(super) struct World {
    pub(super) now: Instant,
    pub(super) log: TestTables,
    pub(super) nodes: Vec<Node>,
    pub(super) record: ReplicatedCall,
    has_cloud: bool,
    /// The addresses that a machine outside the cluster answers for.
    pub(super) foreign: BTreeSet<IpAddr>,
}

impl World {
    /// A cluster that has settled, with a node for each list.
    pub(super) fn new(lists: &[List]) -> World {
        World::with(lists, false)
    }

    /// The same with a provider. The test sets the verdicts.
    pub(super) fn in_cloud(lists: &[List]) -> World {
        World::with(lists, true)
    }

    fn with(lists: &[List], has_cloud: bool) -> World {
        let now = Instant::now();
        let mut world = World {
            now,
            log: TestTables::new(u64::try_from(lists.len()).expect("few")),
            nodes: (1..)
                .zip(lists)
                .map(|(n, list)| Node::new(NodeId(n), list, has_cloud, now))
                .collect(),
            record: ReplicatedCall { written_ms: Some(1), ..replicated_call::tests::some_call() },
            has_cloud,
            foreign: BTreeSet::new(),
        };
        world.run_ms(2_000);
        world
    }

    pub(super) fn node(&mut self, n: usize) -> &mut Node {
        &mut self.nodes[n - 1]
    }

    /// Replaces the process of a node. Its addresses stay until the kernel removes them.
    pub(super) fn restart(&mut self, n: usize, list: List) {
        let (now, has_cloud) = (self.now, self.has_cloud);
        let old = self.node(n);
        let devices = std::mem::take(&mut old.devices);
        let left_over = devices.keys().copied().collect();
        let confirmed_at = old.confirmed_at;
        *old = Node { devices, left_over, confirmed_at, ..Node::new(old.id, list, has_cloud, now) };
    }

    /// Gives a node a new machine with this hand-over delay. The cluster's own times stay.
    pub(super) fn set_handover(&mut self, n: usize, handover: Duration) {
        let now = self.now;
        let node = self.node(n);
        node.settings.handover = handover;
        node.machine = Takeover::new(node.id, &node.settings, now);
    }

    /// Gives a node a new machine that checks a gateway.
    pub(super) fn check_gateway(&mut self, n: usize) {
        let now = self.now;
        let node = self.node(n);
        node.settings.addresses[0].gateway = Some(ip(254));
        node.machine = Takeover::new(node.id, &node.settings, now);
        self.give(n, Input::Tick);
    }

    /// The lease of a node has lapsed, and is back already.
    pub(super) fn lapse(&mut self, n: usize) {
        self.node(n).term += 1;
        self.give(n, Input::Tick);
    }

    /// Writes a command as node `n`.
    pub(super) fn write(&mut self, n: usize, command: Command) {
        self.log.write(self.nodes[n - 1].id, command);
    }

    /// Gives node `n` an answered call.
    pub(super) fn answer(&mut self, n: usize, call: u64, group: u32) -> CallId {
        let value = Bytes::copy_from_slice(&call.to_be_bytes());
        self.write(n, Command::put_dialog(dialog_key(CallId(call)), group, &[], value));
        self.node(n).calls.insert(CallId(call));
        CallId(call)
    }

    pub(super) fn state(&self, n: usize) -> NodeState {
        self.log.tables().node(self.nodes[n - 1].id).expect("a member").state
    }

    /// The node that has an address on its device. Fails if there are two.
    pub(super) fn holder(&self, host: u8) -> Option<usize> {
        let has_it = |node: &Node| node.devices.get(&ip(host)).is_some_and(|end| *end > self.now);
        let mut holders = (1..).zip(&self.nodes).filter(|(_, node)| has_it(node)).map(|(n, _)| n);
        let first = holders.next();
        assert_eq!(holders.next(), None, "{} is also on node {first:?}", ip(host));
        first
    }

    /// The nodes whose shards have a call.
    pub(super) fn carriers(&self, call: CallId) -> Vec<usize> {
        (1..)
            .zip(&self.nodes)
            .filter(|(_, node)| node.calls.contains(&call))
            .map(|(n, _)| n)
            .collect()
    }

    /// Lets time pass, and checks all the while that no address is on two nodes.
    pub(super) fn run_ms(&mut self, ms: u64) {
        let until = self.now + Duration::from_millis(ms);
        while self.now < until {
            self.now += STEP;
            self.review_conditions();
            for n in 1..=self.nodes.len() {
                self.renew_lease(n);
                self.commit(n);
                self.report_moves();
                if self.node(n).machine.deadline() <= self.now {
                    self.give(n, Input::Tick);
                }
                for host in 1..=3 {
                    self.holder(host);
                }
            }
        }
    }

    /// Acts as the leader, which knows the conditions of the nodes that reach it.
    fn review_conditions(&mut self) {
        let in_contact = self.nodes.iter().filter(|node| !node.is_stopped && !node.is_cut_off);
        self.log.review_conditions(in_contact.map(|it| (it.id, it.machine.status().condition)));
    }

    fn renew_lease(&mut self, n: usize) {
        let now = self.now;
        let node = &mut self.nodes[n - 1];
        let age = now - node.confirmed_at;
        if node.is_cut_off || node.is_stopped {
            if age >= Timing::DEFAULT.handover {
                self.log.declare_down(node.id);
            }
        } else if age >= RENEW_EVERY {
            node.confirmed_at = now;
            node.term += u64::from(age >= Timing::DEFAULT.lease);
            self.log.declare_up(node.id);
            self.report_moves();
            if age >= Timing::DEFAULT.lease {
                self.report(n, Event::QuorumRegained);
            }
            self.give(n, Input::Tick);
        }
    }

    fn commit(&mut self, n: usize) {
        let now = self.now;
        let node = &mut self.nodes[n - 1];
        if node.is_stopped || node.proposals.front().is_none_or(|(at, ..)| *at > now) {
            return;
        }
        let (_, purpose, command) = node.proposals.pop_front().expect("due");
        let result = match node.is_cut_off {
            true => Err(ProposeError::Timeout),
            false => Ok(self.log.write(node.id, command)),
        };
        self.give(n, Input::Proposed(purpose, result));
    }

    fn report_moves(&mut self) {
        let number = |id: NodeId| usize::try_from(id.0).expect("small");
        for (from, to, dialogs) in self.log.take_moves() {
            self.report(number(from), Event::DialogsLost { to, dialogs: dialogs.clone() });
            self.report(number(to), Event::AdoptDialogs { from, dialogs });
        }
    }

    fn report(&mut self, n: usize, event: Event) {
        if !self.node(n).is_deaf && !self.node(n).is_cut_off {
            self.give(n, Input::Event(event));
        }
    }

    /// Gives a node an input, and carries out what follows.
    pub(super) fn give(&mut self, n: usize, input: Input) {
        let connected = self.nodes.iter().filter(|node| !node.is_stopped && !node.is_cut_off);
        let connected: Vec<NodeId> = connected.map(|node| node.id).collect();
        let node = &mut self.nodes[n - 1];
        if node.is_stopped {
            return;
        }
        let mut inputs = VecDeque::from([input]);
        while let Some(input) = inputs.pop_front() {
            let host = NodeHost {
                now: self.now,
                tables: self.log.tables(),
                confirmed_at: node.confirmed_at,
                term: node.term,
                has_carrier: node.has_carrier,
                connected: &connected,
                admission: node.admission,
                own_version: node.own_version,
                clock_offset_ms: node.clock_offset_ms,
                cloud: &node.cloud,
                ended: &node.ended,
                ends_elsewhere: &node.ends_elsewhere,
                record: &self.record,
            };
            node.machine.handle(self.now, &host, input);
            while let Some(output) = node.machine.poll() {
                inputs.extend(node.carry_out(self.now, output, &self.foreign));
            }
        }
    }
}

impl Node {
    fn new(id: NodeId, list: List, has_cloud: bool, now: Instant) -> Node {
        let floating = |(host, group): &(u8, u32)| FloatingConfig {
            address: ip(*host),
            device: "eth0".to_owned(),
            group: *group,
            prefer: Some("n1".to_owned()),
            gateway: None,
        };
        let settings = Settings {
            addresses: list.iter().map(floating).collect(),
            failover: FailoverMode::Address,
            on_quorum_loss: OnQuorumLoss::Reject,
            reinvite_rate: 100,
            handover: Timing::DEFAULT.handover,
            has_cloud,
            probes_addresses: !has_cloud,
        };
        Node {
            id,
            machine: Takeover::new(id, &settings, now),
            settings,
            permit: None,
            probes: 0,
            announcements: 0,
            early_resets: Vec::new(),
            confirmed_at: now,
            term: 0,
            is_cut_off: false,
            is_stopped: false,
            is_deaf: false,
            has_carrier: true,
            reaches_gateway: true,
            admission: Admission::Open,
            own_version: OwnVersion::Independent,
            cloud: Verdict::default(),
            is_broken: false,
            drops_calls: false,
            clock_offset_ms: None,
            latency: Duration::ZERO,
            proposals: VecDeque::new(),
            devices: BTreeMap::new(),
            left_over: Vec::new(),
            calls: BTreeSet::new(),
            last_adopted: None,
            handed_over: None,
            ended: BTreeSet::new(),
            ends_elsewhere: BTreeMap::new(),
            is_draining: false,
            commands: Vec::new(),
        }
    }

    fn carry_out(
        &mut self,
        now: Instant,
        output: Output,
        foreign: &BTreeSet<IpAddr>,
    ) -> Option<Input> {
        match output {
            Output::Probe(placed) if foreign.contains(&placed.address) => {
                return Some(Input::InUse(placed.address, Mac([2, 0, 0, 0, 0, 9])));
            }
            Output::Probe(_) => self.probes += 1,
            Output::ReadClaims(placed) if foreign.contains(&placed.address) => {
                return Some(Input::Claimed(placed.address, Mac([2, 0, 0, 0, 0, 9])));
            }
            Output::AskGateway(gateway) => {
                return Some(Input::Gateway(gateway, self.reaches_gateway));
            }
            Output::EndProbe(_) | Output::ReadClaims(_) | Output::EndClaims(_) => {}
            Output::Device(command) => {
                return Some(Input::Device(self.change_device(now, command)));
            }
            Output::Propose(purpose, command) => {
                self.proposals.push_back((now + self.latency, purpose, command));
            }
            Output::Broadcast(command) => {
                if let CoreCommand::Forget(call) = &command {
                    self.calls.remove(call);
                } else if let CoreCommand::Drain(on) = &command {
                    self.is_draining = *on;
                }
                self.commands.push(command);
            }
            Output::Lost(cdr) => assert!(self.ended.insert(cdr.call), "a second CDR"),
            Output::Adopt { .. } if self.drops_calls => {}
            Output::Adopt { record, .. } => {
                self.calls.insert(record.id);
                self.last_adopted = Some(record);
            }
            Output::RepeatByes(record) => {
                self.commands.push(CoreCommand::EndedElsewhere(record.id));
            }
            Output::HandOver {
                step, round: HandOverRound::Last | HandOverRound::CutOff, ..
            } => {
                self.handed_over = Some(self.calls.clone());
                return Some(Input::Answered { step, waiting: 0 });
            }
            Output::HandOver { step, .. } | Output::Disconnect { step: Some(step), .. } => {
                return Some(Input::Answered { step, waiting: 0 });
            }
            Output::Disconnect { addresses, loss: AddressLoss::Fresh, .. } => {
                let is_there = addresses.iter().any(|ip| self.devices.contains_key(ip));
                assert!(!is_there, "a fence could drop the resets");
                self.early_resets.extend(addresses.iter());
            }
            Output::Disconnect { step: None, .. } => {}
            Output::Census => {
                let living = self.calls.iter().map(|call| (*call, Written::Committed)).collect();
                let census = Census { living, ending: Vec::new(), is_draining: self.is_draining };
                return Some(Input::Census(Some(vec![census])));
            }
        }
        None
    }

    fn change_device(&mut self, now: Instant, command: DeviceCommand) -> DeviceReport {
        let mut report = DeviceReport::default();
        if let DeviceCommand::Take(placed) = &command {
            self.left_over.retain(|address| *address != placed.address);
        }
        match command {
            DeviceCommand::Take(placed) if self.is_broken => {
                self.devices.entry(placed.address).or_insert(now);
                report.failing.push(placed.address);
            }
            DeviceCommand::Release(placed) if self.is_broken => report.failing.push(placed.address),
            DeviceCommand::Refresh if self.is_broken => report.failing.extend(self.devices.keys()),
            DeviceCommand::Take(placed) => {
                _ = self.devices.insert(placed.address, now + KERNEL_KEEPS)
            }
            DeviceCommand::Release(placed) => _ = self.devices.remove(&placed.address),
            DeviceCommand::Refresh => {
                let taken = self.devices.iter_mut().filter(|(ip, _)| !self.left_over.contains(ip));
                taken.for_each(|(_, end)| *end = now + KERNEL_KEEPS);
            }
            DeviceCommand::Permit(until) => self.permit = Some(until),
            DeviceCommand::Announce => self.announcements += 1,
        }
        report
    }
}
