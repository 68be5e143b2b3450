//! The process of a node. One turn stands for all its threads.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use sbc_cdrs::ended::{HeldCdr, SearchRequest, Settler};
use sbc_cdrs::writer::{CdrSink, Writer};
use sbc_cluster::simulated::{Member, Packet, Volume};
use sbc_cluster::{Admission, Handle, NodeId, NodeState};
use sbc_config::succession::{Made, core_config};
use sbc_config::{Config, documents};
use sbc_contract::ReplicatedCall;
use sbc_edge::cluster::keys::lookup;
use sbc_edge::shard::queue::mailbox_with;
use sbc_edge::shard::shards::Shards as ShardHandles;
use sbc_node::process::subsystems::{SUBSYSTEMS, Subsystem};
use sbc_prepaid::Prepaid;
use sbc_runtime::Assembly;
use sbc_runtime::lines::Lines;
use sbc_runtime::queues::Queues;
use sbc_runtime::replication::{self, Replication};
use sbc_store::replicated_call;
use sbc_store::takeover::Driver;
use sbc_store::versions::ClusterVersions;
use tokio::runtime::Runtime;
use tokio::sync::mpsc;
use tokio::task::{JoinHandle, yield_now};

use crate::clock::{Dice, ms, now};
use crate::kernel::{Kernel, Netlink};
use crate::network;
use crate::node::File;
use crate::plan::Bug;
use crate::relay::Relay;
use crate::shards::{self, Shards};

/// Tokio does not tell when its next timer is due, so the tasks run at least this often.
const TASKS_EVERY: Duration = ms(20);
/// The interval at which CDRs reach the disk. A crash loses those that wait.
const CDRS_EVERY: Duration = ms(100);
const QUEUE_MAX: usize = 128;
/// The time that a node which stops has to move its calls away.
const MOVE_WITHIN: Duration = ms(5_000);
/// The time for which a node that has joined waits for the cluster's state.
const STATE_WITHIN: Duration = ms(60_000);
/// A turn with more rounds than this has parts that keep each other busy for ever.
const ROUNDS_MAX: usize = 1_000;

pub(crate) enum Arrival {
    Packet(NodeId, Packet),
    Synced,
}

/// The results of a turn.
pub(crate) struct Turn {
    pub(crate) packets: Vec<(NodeId, Packet)>,
    /// The disk is to report `Arrival::Synced`.
    pub(crate) begins_sync: bool,
    /// The time of its next turn, unless something arrives before.
    pub(crate) next: Duration,
}

pub(crate) struct Process {
    pub(crate) shards: Shards,
    /// The input that waits for the next turn.
    pub(crate) arrivals: Vec<Arrival>,
    pub(crate) is_stalled: bool,
    /// Whether the shards are the first threads to run in the next turn, as they may be after a stall.
    pub(crate) wakes_shards_first: bool,
    /// Its requests to look for CDRs in the files of all nodes.
    pub(crate) searches: mpsc::Receiver<SearchRequest>,
    pub(crate) versions: ClusterVersions,
    /// `None` until the start is finished.
    pub(crate) queues: Option<Arc<Queues>>,
    pub(crate) prepaid: Option<Arc<Prepaid>>,
    pub(crate) lines: Option<Arc<Lines>>,
    /// The version that the shards have; 0 for the node's file.
    running_version: u64,
    file: Arc<File>,
    kernel: Kernel,
    /// The node that waits for its tables, and the subsystems that it still lacks.
    starting: Option<(Assembly, &'static [Subsystem])>,
    member: Member,
    replication: Arc<Replication>,
    settler: Settler,
    cdr_writer: Writer,
    cdrs: CdrSink,
    runtime: Runtime,
    started_at: Duration,
    /// The task that SIGTERM has started.
    moving_away: Option<JoinHandle<bool>>,
    /// The stop of the prepaid calls, which begins once the shards are empty.
    last_reports: Option<JoinHandle<()>>,
    is_syncing: bool,
    /// Whether the last round may have left work.
    is_busy: bool,
    tasks_at: Duration,
    cdrs_at: Duration,
}

/// Runs a line of the node's list, or its stand-in.
fn assemble(node: &mut Assembly, subsystem: &Subsystem, kernel: &Kernel, bug: Option<Bug>) {
    match subsystem.name {
        "CDR file" => {
            let opened = Writer::open(node.config.cdr_settings(), &node.config.node.name);
            let (sink, writer) = opened.expect("the CDR file");
            node.put(sink);
            node.put(writer);
        }
        "cluster" => join(node, kernel, bug),
        "transport" => node.put(node.config.transport_settings()),
        name if shares_no_rows(name, bug) => {
            let member = node.member.take();
            (subsystem.assemble)(node).expect(name);
            node.member = member;
        }
        "XMPP" => {
            node.put(crate::xmpp::CONNECT);
            (subsystem.assemble)(node).expect("XMPP");
        }
        // A witness has no users, and most seeds have no shared line.
        "shared lines" if node.config.presence.is_none() => {}
        // Its task would change the runs of all other seeds.
        "prepaid calls" if node.config.interconnect.prepaid.is_none() => {}
        "prepaid calls" => {
            node.put(crate::prepaid::connect());
            (subsystem.assemble)(node).expect("prepaid calls");
        }
        name if subsystem.is_simulated => (subsystem.assemble)(node).expect(name),
        _ => {}
    }
}

fn shares_no_rows(subsystem: &str, bug: Option<Bug>) -> bool {
    matches!(
        (subsystem, bug),
        ("queues", Some(Bug::QueueOfEachNode)) | ("shared lines", Some(Bug::LineOfEachNode))
    )
}

/// Starts a member on the simulated disk and devices.
fn join(node: &mut Assembly, kernel: &Kernel, bug: Option<Bug>) {
    let volume: Volume = node.take().expect("a disk");
    let settings = node.config.cluster.as_ref().expect("a cluster");
    let mut raft = sbc_cluster::Config::new(&settings.data, &*node.config.node.name);
    raft.timing = settings.timing;
    raft.limits.keep_log_bytes = 0;
    let member = Member::start(&raft, volume);
    let devices = Netlink::new(kernel.clone(), settings.timing.handover, bug);
    let takeover = |handle, delivery| {
        let driver = Driver::new(handle, delivery, settings, devices);
        let shared = driver.handle();
        tokio::spawn(driver.run());
        Ok((shared, tokio::sync::oneshot::channel().1))
    };
    let connected = replication::connect(node, member.handle().clone(), settings, takeover);
    let (replication, settler) = connected.expect("the node starts");
    replication.add_to(node);
    node.put(member);
    node.put(settler);
}

impl Process {
    /// Assembles the node as far as it can without its tables. [`Process::finish_start`] does the rest.
    pub(crate) fn start(
        file: &Arc<File>,
        volume: Volume,
        kernel: &Kernel,
        relay: Relay,
        dice: Dice,
    ) -> Process {
        let config = &file.config;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
        let runtime = runtime.expect("a runtime");
        let inside = runtime.enter();
        let mailboxes =
            (0..config.node.shards).map(|_| mailbox_with(QUEUE_MAX, QUEUE_MAX).expect("queues"));
        let (handles, mailboxes): (Vec<_>, Vec<_>) = mailboxes.unzip();
        let of_shards = Arc::new(ShardHandles { handles: handles.clone(), stats: Vec::new() });
        let mut node = Assembly::new(file.home.join("sbc.toml"), config.clone(), of_shards);
        node.put(volume);
        let mut rest = SUBSYSTEMS.iter();
        for subsystem in rest.by_ref().take_while(|subsystem| subsystem.name != "version") {
            assemble(&mut node, subsystem, kernel, relay.bug);
        }
        drop(inside);
        let replication: Arc<Replication> = node.get().expect("a cluster");
        replication.ended.stats.copied_mark.store(0, Ordering::Relaxed);
        Process {
            shards: Shards::new(shards::Parts { handles, mailboxes, relay, dice }),
            arrivals: Vec::new(),
            is_stalled: false,
            wakes_shards_first: false,
            searches: replication.take_searches().expect("nobody else takes them"),
            versions: ClusterVersions::new(replication.handle.clone()),
            queues: None,
            prepaid: None,
            lines: None,
            running_version: 0,
            file: Arc::clone(file),
            kernel: kernel.clone(),
            member: node.take().expect("a cluster"),
            replication,
            settler: node.take().expect("a cluster"),
            cdr_writer: node.take().expect("a CDR file"),
            cdrs: node.get().expect("a CDR file"),
            starting: Some((node, rest.as_slice())),
            runtime,
            started_at: now(),
            moving_away: None,
            last_reports: None,
            is_syncing: false,
            is_busy: false,
            tasks_at: now(),
            cdrs_at: now(),
        }
    }

    pub(crate) fn crash(self, kept: impl FnOnce(u64) -> u64) -> Volume {
        self.member.crash(kept)
    }

    pub(crate) fn write_cdrs(&mut self) {
        self.settler.step();
        self.cdr_writer.step();
    }

    pub(crate) fn turn(&mut self) -> Turn {
        if std::mem::take(&mut self.wakes_shards_first) {
            self.is_busy |= self.shards.run();
        }
        for arrival in std::mem::take(&mut self.arrivals) {
            match arrival {
                Arrival::Packet(from, packet) => self.member.receive(from, packet),
                Arrival::Synced => {
                    self.is_syncing = false;
                    self.member.sync();
                }
            }
        }
        if self.cdrs_at <= now() {
            self.cdrs_at = now() + CDRS_EVERY;
            self.cdr_writer.step();
        }
        let mut packets = Vec::new();
        let rests = (0..ROUNDS_MAX).any(|_| !self.round(&mut packets));
        assert!(rests, "the process never comes to rest");
        let begins_sync = self.member.needs_sync() && !self.is_syncing;
        self.is_syncing |= begins_sync;
        let due = (now() + self.member.due_in()).min(self.shards.due());
        let next = self.tasks_at.min(due.max(now() + Duration::from_micros(100)));
        Turn { packets, begins_sync, next }
    }

    /// Runs each part once. True if one may have left work for another.
    fn round(&mut self, packets: &mut Vec<(NodeId, Packet)>) -> bool {
        if self.is_busy {
            self.settler.step();
        }
        let runs_tasks = self.member.run(packets) || self.tasks_at <= now();
        if runs_tasks {
            self.tasks_at = now() + TASKS_EVERY;
            self.finish_start();
            self.run_version_in_force();
            // The runtime fires its timers in the first pause, and runs their tasks in the second.
            self.runtime.block_on(async {
                yield_now().await;
                yield_now().await;
            });
        }
        self.is_busy = self.shards.run() || runs_tasks;
        self.is_busy
    }

    fn finish_start(&mut self) {
        let has_tables = |_: &mut _| self.member.handle().secret("").is_some();
        let Some((mut node, rest)) = self.starting.take_if(has_tables) else { return };
        let _inside = self.runtime.enter();
        for subsystem in rest {
            assemble(&mut node, subsystem, &self.kernel, self.shards.relay().bug);
        }
        self.shards.open(&node);
        node.start();
        self.queues = node.find();
        self.prepaid = node.find();
        self.lines = node.find();
    }

    fn core_config(&self, config: &Config) -> Arc<sbc_contract::Config> {
        let keys = replication::keys(self.handle()).expect("the tables have the secret");
        Arc::new(core_config(config, self.shards.config(), &keys, Made::default()).expect("a core"))
    }

    /// Stands in for the task that follows the versions, which needs the node's sockets and files.
    fn run_version_in_force(&mut self) {
        if self.replication.is_witness {
            return;
        }
        let versions = self.versions.read();
        let Some(version) = versions.in_force().filter(|it| it.number != self.running_version)
        else {
            return;
        };
        let bundle = sbc_versions::fetch(&versions, &version.manifest).expect("a whole version");
        let sbc_versions::Bundle { document, provisioned, files } = &bundle;
        let contents = documents::Version { document, provisioned, files };
        let config = documents::load(&self.file.text, &self.file.home, &contents, &[]);
        let config = config.unwrap_or_else(|problems| panic!("{problems:?}"));
        let core = self.core_config(&config);
        self.shards.configure(&core);
        self.running_version = version.number;
        tracing::info!(version = version.number, "runs a version");
    }

    pub(crate) fn running_version(&self) -> u64 {
        self.running_version
    }

    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.runtime.spawn(task);
    }

    pub(crate) fn member(&self) -> &Member {
        &self.member
    }

    pub(crate) fn term(&self) -> u64 {
        self.member.term()
    }

    pub(crate) fn handle(&self) -> &Handle {
        self.member.handle()
    }

    /// Whether `/readyz` would succeed although this member is a learner.
    pub(crate) fn is_ready_without_vote(&self) -> bool {
        !self.member.voters().contains(&self.handle().id()) && self.replication.unready().is_none()
    }

    pub(crate) fn death_notice(&self) -> Option<Packet> {
        self.member.death_notice(network::all_floating().map(|ip| ip.to_string()).collect())
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.member.is_leader()
    }

    pub(crate) fn can_vote(&self) -> bool {
        self.member.can_vote()
    }

    pub(crate) fn set_room(&mut self, has_room: bool) {
        self.member.set_room(has_room);
    }

    /// The state of this node in its own tables.
    pub(crate) fn state(&self) -> NodeState {
        let id = self.handle().id();
        self.handle().read(|tables| tables.node(id).map_or(NodeState::Joining, |row| row.state))
    }

    pub(crate) fn is_drained_automatically(&self) -> bool {
        let id = self.handle().id();
        self.handle().read(|tables| tables.automatic_drain(id).is_some())
    }

    pub(crate) fn synced_mark(&self) -> u64 {
        self.cdrs.stats.synced_mark.load(Ordering::Relaxed)
    }

    pub(crate) fn set_copied_mark(&self, mark: u64) {
        self.replication.ended.stats.copied_mark.store(mark, Ordering::Relaxed);
    }

    /// The answered call with this Call-ID, if the tables have it.
    pub(crate) fn committed_call(&self, call_id: &str) -> Option<ReplicatedCall> {
        let row =
            self.handle().read(|tables| Some(tables.find_dialog(lookup(call_id))?.1.clone()))?;
        let call = replicated_call::read(self.handle(), row.value()).expect("a readable record");
        call.early.is_none().then_some(call)
    }

    pub(crate) fn has_pending_cdrs(&self) -> bool {
        !self.replication.ended.is_settled() || !self.handle().read(HeldCdr::all).is_empty()
    }

    /// Whether the CDRs of its own calls are safe, as a process that stops waits for.
    pub(crate) fn is_settled(&self) -> bool {
        self.replication.ended.is_settled() || !self.handle().lease_valid()
    }

    pub(crate) fn undo_drain(&mut self) {
        let replication = Arc::clone(&self.replication);
        self.runtime.spawn(async move { replication.take_back_drain().await });
    }

    pub(crate) fn terminate(&mut self) {
        let replication = Arc::clone(&self.replication);
        replication.set_admission(Admission::Stopping);
        let moving = self.runtime.spawn(async move {
            let moved = replication.move_away(MOVE_WITHIN).await;
            replication.give_up_vote().await;
            moved
        });
        self.moving_away = Some(moving);
    }

    /// Whether a real process would have given up its start, because no member has sent it the state.
    pub(crate) fn has_failed_to_start(&self) -> bool {
        now() >= self.started_at + STATE_WITHIN
            && self.handle().read(|tables| tables.members().next().is_none())
    }

    pub(crate) fn is_terminating(&self) -> bool {
        self.moving_away.is_some()
    }

    /// Goes on with what the process does after SIGTERM, and returns whether it may exit. If it could not move
    /// its calls, a real one would hang up. This one is killed instead, so that the calls must survive.
    pub(crate) fn follow_termination(&mut self) -> bool {
        if !self.moving_away.as_ref().is_some_and(JoinHandle::is_finished) {
            return false;
        }
        if self.shards.call_count() > 0 {
            return self.state() != NodeState::Drained;
        }
        let Some(prepaid) = self.prepaid.clone() else { return true };
        let report = || self.runtime.spawn(async move { prepaid.report_last_calls().await });
        self.last_reports.get_or_insert_with(report).is_finished()
    }
}
