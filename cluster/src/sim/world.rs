//! Time, network and nodes of a run.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;

use super::balance::GroupHistory;
use super::desk::Desk;
use super::disk::{CLUSTER, Disk};
use super::kernel::Kernel;
use super::operator::Operator;
use super::record::Record;
use super::small_mtu::{MTU, MTU_SEEDS};
use super::witness::{FAR_MS, WITNESS_SEEDS};
use super::{Chance, Plant};
use crate::config::Timing;
use crate::raft_node::{Input, Output, RaftNode, RaftNodeConfig, RaftNodeError, is_urgent};
use crate::simulated::LogConnection;
use crate::state::{BATCHES, FORMAT_VERSION, Node, Position, Tables};
use crate::types::{DialogKey, NodeId};

/// The format of this release, and the last one without batches, whose entries differ most.
pub(super) const LATER: u32 = FORMAT_VERSION;
const FORMER: u32 = BATCHES - 1;
const WALL_MS: u64 = 1_700_000_000_000;
const DAY_MS: u64 = 86_400_000;

pub(super) const FAULTS_UNTIL: Duration = Duration::from_secs(20);
pub(super) const ENDS: Duration = Duration::from_secs(45);

pub(super) struct Host {
    pub(super) core: Option<RaftNode>,
    pub(super) disk: Disk,
    /// Offset of the node's own clock, and how many parts per thousand it runs fast or slow.
    offset: Duration,
    drift: i64,
    wall_ms: u64,
    pub(super) paused_until: Duration,
    /// The longest time that a sync takes.
    pub(super) sync_ms_max: u64,
    /// Its disk hangs.
    pub(super) hangs: bool,
    syncing: bool,
    waiting: Vec<Input>,
    wake_at: Duration,
    /// The highest format that its build reads.
    pub(super) format: u32,
    /// Its lease and hand-over delay from the next start on.
    pub(super) timing: Timing,
    pub(super) name: String,
    pub(super) is_witness: bool,
    pub(super) edge: Edge,
    pub(super) kernel: Kernel,
    /// Calls that its process believes it owns.
    pub(super) wrote: BTreeSet<DialogKey>,
    /// Counts the starts of the process, so that events of an earlier one are dropped.
    pub(super) life: u64,
    /// The inputs that wait while the node works, if work takes time.
    pub(super) desk: Option<Desk>,
}

/// The part of a node that holds addresses on devices.
#[derive(Default)]
pub(super) struct Edge {
    /// The addresses that the core wants it to hold.
    pub(super) wanted: BTreeSet<String>,
    /// The addresses on its devices.
    pub(super) held: BTreeSet<String>,
    /// Number of the present drain.
    pub(super) draining: Option<u64>,
    /// The last term whose leader the process knew, and that leader.
    pub(super) leader: Option<(u64, NodeId)>,
}

impl Edge {
    pub(super) fn holds(&self, address: &str) -> bool {
        self.held.contains(address)
    }
}

pub(super) enum Happening {
    Deliver(NodeId, Input),
    Wake(NodeId),
    /// The end of a pause.
    Resume(NodeId),
    Synced(NodeId, u64),
    SnapshotWritten(NodeId, u64, Box<(crate::state::Frozen, Position)>),
    Start(NodeId),
    /// A node has done the work that it took.
    Worked(NodeId, u64),
    /// The edge has dropped these addresses from its devices.
    Dropped(NodeId, u64, Vec<String>),
    /// The edge checks what it must report to the cluster.
    Edge(NodeId, u64),
    Client,
    Operator,
    Fault,
}

/// The longest sync of a sound disk, and of a slow one.
pub(super) const SYNC_MS: u64 = 8;
pub(super) const SLOW_MS: u64 = 400;
/// The time that a message takes on a slow link, one way.
pub(super) const SLOW_LINK_MS: u64 = 20;
/// Time between two attempts on a disk that hangs.
const HANG_MS: u64 = 20;

pub(super) struct World {
    pub(super) now: Duration,
    pub(super) chance: Chance,
    pub(super) hosts: BTreeMap<NodeId, Host>,
    queue: BTreeMap<(Duration, u64), Happening>,
    next: u64,
    pub(super) plant: Plant,
    /// No random faults happen.
    pub(super) calm: bool,
    pub(super) has_guardians: bool,
    /// The member that is switched off for most of the run.
    pub(super) absent: Option<NodeId>,
    /// Each start of a process has other times.
    pub(super) mixes_timings: bool,
    /// The time at which the last message from one node to another arrives, as a stream keeps the
    /// order. Urgent messages have a stream of their own.
    arrives: BTreeMap<(NodeId, NodeId, bool), Duration>,
    pub(super) side: BTreeSet<NodeId>,
    /// Links that lose everything in one direction, from the first node to the second.
    pub(super) one_way: BTreeSet<(NodeId, NodeId)>,
    /// Links that lose large packets, from the first node to the second.
    pub(super) narrow_links: BTreeSet<(NodeId, NodeId)>,
    log_connections: BTreeMap<(NodeId, NodeId), LogConnection>,
    /// Some writes are larger than a small MTU, and the random faults include such an MTU.
    pub(super) has_large_writes: bool,
    /// The members that a restored majority has left behind.
    pub(super) diverged: BTreeSet<NodeId>,
    pub(super) loss_percent: u64,
    /// The minimum delay of every message.
    pub(super) link_ms: u64,
    /// The further delay of messages to and from a witness.
    pub(super) witness_ms: u64,
    /// In some seeds it is so low that the few writes of the clients are batched.
    batches_from: u32,
    /// The log growth that triggers a snapshot.
    pub(super) log_bytes: u64,
    pub(super) record: Record,
    /// The number of faults so far.
    pub(super) faults: u64,
    pub(super) operator: Operator,
    pub(super) group_history: GroupHistory,
    pub(super) next_reply: u64,
    fingerprint: u64,
}

impl World {
    pub(super) fn new(seed: u64, nodes: u64, plant: Plant) -> Self {
        let has_witness = seed >= WITNESS_SEEDS && (seed < MTU_SEEDS || seed % 4 < 2);
        let witness = has_witness.then_some(NodeId(1 + seed / 6 % nodes));
        let mut chance = Chance(seed ^ 0x5bc5_bc5b);
        let ids: Vec<NodeId> = (1..=nodes).map(NodeId).collect();
        // In every fourth run the cluster begins with the former release and is updated meanwhile.
        // That release knows no witnesses.
        let old = (seed % 4 == 1 && witness.is_none()) || plant == Plant::AssumesUpdated;
        let format = if old { FORMER } else { LATER };
        let written = if plant == Plant::AssumesUpdated { LATER } else { format };
        let row = |id| Node { witness: witness == Some(id), ..member(id, written) };
        let members: Vec<(NodeId, Node)> = ids.iter().map(|id| (*id, row(*id))).collect();
        let tables = Tables::genesis(CLUSTER, &members);
        let position = Position::genesis(&ids);
        let mut world = World {
            now: Duration::ZERO,
            hosts: BTreeMap::new(),
            queue: BTreeMap::new(),
            next: 0,
            plant,
            calm: false,
            has_guardians: false,
            absent: None,
            mixes_timings: false,
            arrives: BTreeMap::new(),
            side: BTreeSet::new(),
            one_way: BTreeSet::new(),
            narrow_links: BTreeSet::new(),
            log_connections: BTreeMap::new(),
            has_large_writes: false,
            diverged: BTreeSet::new(),
            loss_percent: chance.below(6),
            batches_from: if seed % 7 < 3 { 2 } else { crate::raft_node::BATCHES_FROM },
            // In every fifth run the links are slow.
            link_ms: if seed % 5 == 2 { SLOW_LINK_MS } else { 0 },
            witness_ms: if seed % 4 < 2 { FAR_MS } else { 0 },
            log_bytes: 16 * 1024,
            record: Record::default(),
            faults: 0,
            operator: Operator::new(old),
            group_history: GroupHistory::default(),
            next_reply: 1,
            fingerprint: 0,
            chance,
        };
        for id in ids {
            world.add_host(id, format!("n{id}"), format, Disk::first(&tables, &position));
            world.host(id).is_witness = witness == Some(id);
        }
        world.after_ms(500, Happening::Client);
        world.after_ms(2_000, Happening::Fault);
        world.after_ms(3_000, Happening::Operator);
        world
    }

    /// Adds a machine with a node, which starts at once.
    pub(super) fn add_host(&mut self, id: NodeId, name: String, format: u32, disk: Disk) {
        let host = Host {
            core: None,
            disk,
            offset: Duration::from_millis(self.chance.below(1_000_000)),
            drift: i64::try_from(self.chance.below(11)).expect("small") - 5,
            wall_ms: WALL_MS,
            paused_until: Duration::ZERO,
            sync_ms_max: SYNC_MS,
            hangs: false,
            syncing: false,
            waiting: Vec::new(),
            wake_at: Duration::MAX,
            format,
            timing: Timing::DEFAULT,
            name,
            is_witness: false,
            edge: Edge::default(),
            kernel: Kernel::default(),
            wrote: BTreeSet::new(),
            life: 0,
            desk: None,
        };
        self.hosts.insert(id, host);
        self.at(self.now, Happening::Start(id));
    }

    /// Removes a machine with its disk.
    pub(super) fn remove_host(&mut self, id: NodeId) {
        self.hosts.remove(&id);
    }

    /// A run on fast links, without faults other than those of the test.
    pub(super) fn calm(seed: u64, nodes: u64) -> Self {
        World { calm: true, loss_percent: 0, link_ms: 0, ..World::new(seed, nodes, Plant::None) }
    }

    pub(super) fn run_until(
        &mut self,
        end: Duration,
        done: impl Fn(&World) -> bool,
    ) -> Result<(), String> {
        while let Some((&(at, n), _)) = self.queue.first_key_value() {
            if at > end || done(self) {
                break;
            }
            self.now = at;
            if let Some(happening) = self.queue.remove(&(at, n)) {
                self.happen(happening)?;
            }
            self.check_holders()?;
            self.check_kernels()?;
        }
        Ok(())
    }

    pub(super) fn acked(&self) -> u64 {
        self.record.acked()
    }

    /// A hash of everything that happened.
    pub(super) fn fingerprint(&self) -> u64 {
        self.fingerprint
    }

    pub(super) fn run(&mut self) -> Result<(), String> {
        while let Some((&(at, n), _)) = self.queue.first_key_value() {
            if at > ENDS {
                break;
            }
            self.now = at;
            self.fingerprint = crate::state::spread(
                self.fingerprint,
                u64::try_from(at.as_nanos()).expect("short runs") ^ n,
            );
            if let Some(happening) = self.queue.remove(&(at, n)) {
                self.happen(happening)?;
            }
            self.check_holders()?;
            self.check_kernels()?;
        }
        self.check_balance()?;
        self.check_node_leads()?;
        self.check_converged()
    }

    pub(super) fn at(&mut self, at: Duration, happening: Happening) {
        self.next += 1;
        self.queue.insert((at, self.next), happening);
    }

    pub(super) fn after_ms(&mut self, ms: u64, happening: Happening) {
        self.at(self.now + Duration::from_millis(ms), happening);
    }

    fn happen(&mut self, happening: Happening) -> Result<(), String> {
        if happening.of().is_some_and(|id| !self.hosts.contains_key(&id)) {
            return Ok(());
        }
        match happening {
            Happening::Deliver(to, input) => {
                if let Input::Message { from, .. } | Input::Snapshot { from, .. } = &input
                    && !self.admits(to, *from)?
                {
                    return Ok(());
                }
                self.give(to, input)
            }
            Happening::Wake(id) => {
                // Ignore a wake-up that an earlier one has superseded.
                let now = self.now;
                if self.host(id).wake_at != now {
                    return Ok(());
                }
                self.host(id).wake_at = Duration::MAX;
                self.give(id, Input::Tick)
            }
            Happening::Resume(id) => self.give(id, Input::Tick),
            Happening::Synced(id, life) => self.synced(id, life),
            Happening::SnapshotWritten(id, life, snapshot) => {
                if self.host(id).life != life {
                    return Ok(());
                }
                if self.host(id).hangs {
                    self.after_ms(HANG_MS, Happening::SnapshotWritten(id, life, snapshot));
                    return Ok(());
                }
                if !self.calm && self.chance.percent(5) {
                    return self.give(id, Input::SnapshotFailed);
                }
                let (rows, position) = *snapshot;
                self.host(id).disk.save(&rows, &position);
                // The real size would make snapshots rare, and a run needs many.
                self.give(id, Input::SnapshotTaken { position, bytes: 0 })
            }
            Happening::Start(id) => self.start(id),
            Happening::Worked(id, life) => self.worked(id, life),
            Happening::Dropped(id, life, addresses) => self.dropped(id, life, &addresses),
            Happening::Edge(id, life) => self.edge_looks(id, life),
            Happening::Client => self.client(),
            Happening::Operator => self.operate(),
            Happening::Fault => {
                if self.calm {
                } else if self.now < FAULTS_UNTIL {
                    self.strike()?;
                    let pause = self.chance.range(200, 1_500);
                    self.after_ms(pause, Happening::Fault);
                } else {
                    self.heal();
                }
                Ok(())
            }
        }
    }

    pub(super) fn host(&mut self, id: NodeId) -> &mut Host {
        self.hosts.get_mut(&id).expect("a host")
    }

    /// The node that leads.
    pub(super) fn leader(&self) -> Option<NodeId> {
        let leads = |host: &Host| host.core.as_ref().is_some_and(|core| core.progress().is_leader);
        self.hosts.iter().find(|(_, host)| leads(host)).map(|(id, _)| *id)
    }

    pub(super) fn ids(&self) -> Vec<NodeId> {
        self.hosts.keys().copied().collect()
    }

    pub(super) fn start_after(&mut self, id: NodeId, ms: u64) {
        self.after_ms(ms, Happening::Start(id));
    }

    fn start(&mut self, id: NodeId) -> Result<(), String> {
        if self.is_away(id) {
            return Ok(());
        }
        let now = self.now;
        let early = self.plant == Plant::EarlyHandover;
        let log_bytes = self.log_bytes;
        let Some(host) = self.hosts.get_mut(&id) else {
            return Ok(());
        };
        if host.core.is_some() {
            return Ok(());
        }
        if self.mixes_timings {
            host.timing = super::delays::any_timing(&mut self.chance);
        }
        let tick = host.timing.heartbeat / 4;
        let election_ticks = host.timing.election.as_nanos() / tick.as_nanos();
        let lease = host.kernel.start(match self.plant {
            Plant::NoFence => Timing::DEFAULT.handover,
            _ => host.timing.handover,
        });
        let recovered = host.disk.recover(host.format);
        host.edge = Edge::default();
        let local = host.local(now);
        let config = RaftNodeConfig {
            id,
            boot: host.disk.boot,
            format: host.format,
            tick,
            heartbeat_ticks: 4,
            election_ticks: usize::try_from(election_ticks).expect("small"),
            lease: host.timing.lease,
            handover: match early {
                true => Duration::from_millis(500),
                false => host.timing.handover,
            },
            balance_after: Some(super::balance::AFTER),
            wall_origin_ms: host.wall_ms.cast_signed(),
            snapshot_log_bytes: log_bytes,
            keep_log_bytes: log_bytes / 4,
            pending_max: 4_096,
            batches_from: self.batches_from,
        };
        let core = RaftNode::new(config, recovered, lease, local);
        host.core = Some(core.map_err(|e| e.to_string())?);
        host.wake_at = Duration::MAX;
        let life = host.life;
        self.after_ms(200, Happening::Edge(id, life));
        self.give(id, Input::Tick)
    }

    pub(super) fn crash(&mut self, id: NodeId) {
        let mut chance = self.chance.clone();
        let host = self.host(id);
        host.core = None;
        host.life += 1;
        host.wrote.clear();
        host.syncing = false;
        host.waiting.clear();
        host.paused_until = Duration::ZERO;
        host.disk.crash(|unsynced| chance.below(unsynced + 1));
        // The wall clock may have been set while the node was down.
        host.wall_ms = WALL_MS - DAY_MS + chance.below(DAY_MS * 3);
        self.chance = chance;
    }

    /// Gives an input to a node. A node that is down does not get it; one that is asleep gets it
    /// later.
    pub(super) fn give(&mut self, id: NodeId, input: Input) -> Result<(), String> {
        let now = self.now;
        let Some(host) = self.hosts.get_mut(&id) else {
            return Ok(());
        };
        let Some(core) = &mut host.core else {
            return Ok(());
        };
        if host.paused_until > now {
            if host.waiting.is_empty() {
                let until = host.paused_until;
                self.at(until, Happening::Resume(id));
            }
            self.host(id).waiting.push(input);
            return Ok(());
        }
        if host.desk.is_some() {
            return self.put_on_desk(id, input);
        }
        let local = local(host.offset, host.drift, now);
        for input in std::mem::take(&mut host.waiting).into_iter().chain([input]) {
            core.handle(local, input).map_err(|e| e.to_string())?;
        }
        if let Err(e) = core.flush() {
            let tables = core.tables();
            let member = tables.read().node(id).is_some();
            if member || !matches!(e, RaftNodeError::Unsupported(_)) {
                return Err(e.to_string());
            }
            // A removed node of an old release need not read what the others write now.
            host.core = None;
            return Ok(());
        }
        self.drain(id)?;
        self.check_digest(id)?;
        self.check_divergence(id)?;
        self.check_bounds(id)?;
        self.check_leader(id)?;
        self.check_witness(id)?;
        self.schedule_wake(id);
        Ok(())
    }

    pub(super) fn schedule_wake(&mut self, id: NodeId) {
        let now = self.now;
        let host = self.host(id);
        let Some(core) = &host.core else {
            return;
        };
        let wait = core.deadline().saturating_sub(host.local(now));
        let wake_at = now + wait + Duration::from_micros(200);
        if wake_at < host.wake_at {
            host.wake_at = wake_at;
            self.at(wake_at, Happening::Wake(id));
        }
    }

    pub(super) fn drain(&mut self, id: NodeId) -> Result<(), String> {
        loop {
            let host = self.host(id);
            let Some(output) = host.core.as_mut().and_then(RaftNode::poll) else {
                return Ok(());
            };
            match output {
                Output::Send { to, bytes } => self.transmit(id, to, bytes),
                Output::SendSnapshot { to, message, index } => {
                    self.transmit_snapshot(id, to, message, index)?;
                }
                Output::Persist(persist) => {
                    let number = persist.number;
                    host.disk.cache(persist);
                    self.begin_sync(id);
                    if self.plant == Plant::AckBeforePersist {
                        self.at(self.now, Happening::Deliver(id, Input::Persisted(number)));
                    }
                }
                Output::TakeSnapshot { rows, position } => {
                    let life = host.life;
                    let ms = self.chance.range(5, 300);
                    let snapshot = Box::new((rows, position));
                    self.after_ms(ms, Happening::SnapshotWritten(id, life, snapshot));
                }
                Output::Compact { snapshot, entries } => {
                    if let Some(number) = host.disk.compact(snapshot, entries) {
                        let input = Input::Persisted(number);
                        self.at(self.now, Happening::Deliver(id, input));
                    }
                }
                Output::Reply { id: reply, result } => {
                    self.operator.answered(reply, &result);
                    self.record.answered(self.now, id, reply, result)?;
                }
                Output::Event(event) => self.edge_event(id, event),
            }
        }
    }

    fn begin_sync(&mut self, id: NodeId) {
        let ms_max = self.host(id).sync_ms_max;
        let us = self.chance.range(200, ms_max * 1_000);
        let host = self.host(id);
        if !host.syncing {
            host.syncing = true;
            let life = host.life;
            let at = self.now + Duration::from_micros(us);
            self.at(at, Happening::Synced(id, life));
        }
    }

    fn synced(&mut self, id: NodeId, life: u64) -> Result<(), String> {
        let host = self.host(id);
        if host.life != life {
            return Ok(());
        }
        if host.hangs {
            self.after_ms(HANG_MS, Happening::Synced(id, life));
            return Ok(());
        }
        host.syncing = false;
        match host.disk.sync() {
            Some(number) => self.give(id, Input::Persisted(number)),
            None => Ok(()),
        }
    }

    /// Loses everything that others send to this node, or that it sends to them.
    pub(super) fn cut_one_way(&mut self, id: NodeId, to_it: bool) {
        let others = self.ids().into_iter().filter(|other| *other != id);
        self.one_way = others.map(|other| if to_it { (other, id) } else { (id, other) }).collect();
    }

    fn cut(&self, from: NodeId, to: NodeId) -> bool {
        self.side.contains(&from) != self.side.contains(&to) || self.one_way.contains(&(from, to))
    }

    fn transmit(&mut self, from: NodeId, to: NodeId, bytes: Bytes) {
        let has_small_mtu = self.narrow_links.contains(&(from, to));
        let connection = self.log_connections.entry((from, to)).or_default();
        if !is_urgent(&bytes)
            && connection.loses(self.now, bytes.len(), has_small_mtu.then_some(MTU))
        {
            return;
        }
        let copies = if self.chance.percent(2) { 2 } else { 1 };
        for _ in 0..copies {
            if self.cut(from, to) || self.chance.percent(self.loss_percent) {
                continue;
            }
            let us = if !self.calm && self.chance.percent(3) {
                self.chance.range(10_000, 800_000)
            } else {
                self.chance.range(300, 8_000)
            };
            let urgent = is_urgent(&bytes);
            let input = Input::Message { from, bytes: bytes.clone() };
            let is_far = self.is_witness(from) || self.is_witness(to);
            let link_ms = self.link_ms + if is_far { self.witness_ms } else { 0 };
            let mut at = self.now + Duration::from_micros(us + link_ms * 1_000);
            if self.calm {
                let last = self.arrives.entry((from, to, urgent)).or_default();
                at = at.max(*last);
                *last = at;
            }
            self.at(at, Happening::Deliver(to, input));
        }
    }

    fn transmit_snapshot(
        &mut self,
        from: NodeId,
        to: NodeId,
        message: Bytes,
        index: u64,
    ) -> Result<(), String> {
        let ms = self.chance.range(20, 400);
        let file = self.host(from).disk.snapshots.get(&index).cloned();
        let is_narrow = self.narrow_links.contains(&(from, to));
        let lost = self.cut(from, to) || is_narrow || self.chance.percent(20);
        let ok = match file {
            Some(file) if !lost && self.hosts.get(&to).is_some_and(|h| h.core.is_some()) => {
                let reads = self.host(to).format;
                let restored = Tables::restore(&mut file.as_slice(), reads);
                let (tables, position) = restored.map_err(|e| e.to_string())?;
                self.host(to).disk.snapshots.insert(position.index, file);
                let input = Input::Snapshot { from, message, tables: Box::new(tables), position };
                self.after_ms(ms, Happening::Deliver(to, input));
                true
            }
            Some(_) | None => false,
        };
        self.after_ms(ms, Happening::Deliver(from, Input::SnapshotSent { to, ok }));
        Ok(())
    }
}

impl Host {
    pub(super) fn local(&self, now: Duration) -> Duration {
        local(self.offset, self.drift, now)
    }
}

/// The time on a clock that has an offset, and runs up to half a percent fast or slow.
fn local(offset: Duration, drift: i64, now: Duration) -> Duration {
    let skew = i64::try_from(now.as_nanos()).expect("short runs") / 1_000 * drift;
    let nanos = i64::try_from(now.as_nanos()).expect("short runs") + skew;
    offset + Duration::from_nanos(u64::try_from(nanos).expect("drift is small"))
}

fn member(id: NodeId, format: u32) -> Node {
    Node::founder(format!("n{id}"), format!("n{id}:1"), format)
}

impl Happening {
    /// The node that the event belongs to.
    fn of(&self) -> Option<NodeId> {
        match self {
            Happening::Deliver(id, _)
            | Happening::Wake(id)
            | Happening::Resume(id)
            | Happening::Synced(id, _)
            | Happening::SnapshotWritten(id, _, _)
            | Happening::Start(id)
            | Happening::Worked(id, _)
            | Happening::Dropped(id, _, _)
            | Happening::Edge(id, _) => Some(*id),
            Happening::Client | Happening::Operator | Happening::Fault => None,
        }
    }
}
