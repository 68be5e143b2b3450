//! This node's history: ended calls, their ladders, alarms, registrations, and what operators did.
//!
//! ```text
//! files of CDRs ─────────▶ keeper.rs ─▶ day files (sbc-history) ─▶ copies.rs ─▶ the next node
//! tap ─▶ ladders.rs ───────────┘
//! ```
//!
//! One thread of low priority does all the writing. Nothing waits for it: it follows the CDRs
//! at its own pace, and everything else reaches it by bounded queues that count what they lose.

pub mod copies;
pub mod events;
mod keeper;
mod ladders;

use std::collections::VecDeque;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::Duration;

use anyhow::Context as _;
use keeper::Keeper;
use ladders::{Ladders, Rung};
use parking_lot::Mutex;
use sbc_base::alarm::{Alarm, AlarmKind};
use sbc_base::metrics::{Sample, Source, samples};
use sbc_base::supervisor::SUPERVISOR;
use sbc_cdrs::writer::CdrSink;
use sbc_cluster::NodeId;
use sbc_config::HistoryConfig;
use sbc_contract::call_id::CallId;
use sbc_edge::telemetry::tap::HistoryFeed;
use sbc_files::time::unix_ms;
use sbc_history::{Erasure, Outgoing, Reader, Receipt};
use sbc_proto::admin::v1 as pb;
use tokio::runtime::Runtime;
use tokio::sync::oneshot;

use crate::assembly::Assembly;
use crate::component::Component;
use crate::replication::Replication;

/// Messages that may wait for the thread: more than two seconds of 2,000 calls a second.
const OBSERVED_MAX: usize = 65_536;
/// Other work that may wait for it.
const JOBS_MAX: usize = 256;
/// Memory for the messages of this node's calls in progress, and for those of other nodes.
const OWN_LADDER_BYTES: usize = 64 << 20;
const HELD_LADDER_BYTES: usize = 64 << 20;
/// The most captured calls that are remembered until their CDR. A call that moves away never has one here.
const CAPTURED_MAX: usize = 1_024;
/// A lag behind the CDRs below this is normal, and is reported as 0.
const USUAL_DELAY_MS: u64 = 2_000;
/// A lag above this raises an alarm.
const ALARMING_DELAY_MS: u64 = 60_000;

/// The history of a running node. Cheap to clone.
#[derive(Clone)]
pub struct History {
    shared: Arc<Shared>,
    jobs: SyncSender<Job>,
}

/// The state that the thread shares with the rest of the node.
struct Shared {
    config: HistoryConfig,
    node: String,
    /// The alarms of the previous process that this one carries on.
    lasting: Vec<pb::AlarmEntry>,
    reader: Mutex<Reader>,
    /// The ladders of this node's calls that are not stored yet. The thread may be kept waiting while it
    /// holds this lock or the next, so no task of the runtime takes them.
    own: Mutex<Ladders>,
    /// The ladders of other nodes' calls in progress, in case these nodes die.
    held: Mutex<Ladders>,
    /// The latest calls with a media capture, whose ladders are stored in any case.
    captured: Mutex<VecDeque<CallId>>,
    /// The reasons why writing and copying fail.
    problems: Mutex<Vec<String>>,
    copy_problem: Mutex<Option<String>>,
    /// Whether the rest of the disk is reserved for the cluster's log.
    no_room: AtomicBool,
    /// All calls that ended before this time are stored.
    complete_until_ms: AtomicU64,
    /// Other nodes have a copy of the calls that ended before this time.
    copied_until_ms: AtomicU64,
    /// The time at which the queue from the shards was last full.
    overflowed_ms: Arc<AtomicU64>,
    calls: AtomicU64,
    ladders: AtomicU64,
    evicted_ladders: AtomicU64,
    ladder_bytes: AtomicU64,
    copies: AtomicU64,
    errors: AtomicU64,
    bytes: AtomicU64,
}

/// Takes the result of a job, or the sentence that says why it failed.
type Reply<T> = oneshot::Sender<Result<T, String>>;

/// Work for the thread.
enum Job {
    /// Entries of this node.
    Add(Box<pb::HistoryCopy>),
    /// The load of this node and its trunks at a time.
    AddLoad(u64, Vec<(Arc<str>, pb::LoadSums)>),
    /// End the alarms of a node that has left the cluster.
    EndAlarms(String),
    /// Entries of another node.
    AddCopy(Box<pb::HistoryCopy>, Reply<()>),
    /// The next entries that these holders do not have yet.
    Outgoing(String, Reply<Option<Outgoing>>),
    Confirm(Receipt, Reply<()>),
    /// One step of an erasure.
    Erase(Box<Erasure>, Reply<Box<Erasure>>),
    /// Store everything at once, because the node stops.
    Flush(Reply<()>),
}

impl Shared {
    fn new(config: HistoryConfig, node: &str, lasting: Vec<pb::AlarmEntry>) -> Shared {
        Shared {
            node: node.to_owned(),
            lasting,
            reader: Mutex::new(Reader::new(config.directory.clone())),
            config,
            own: Mutex::new(Ladders::new(OWN_LADDER_BYTES)),
            held: Mutex::new(Ladders::new(HELD_LADDER_BYTES)),
            captured: Mutex::default(),
            problems: Mutex::default(),
            copy_problem: Mutex::default(),
            no_room: AtomicBool::new(false),
            complete_until_ms: AtomicU64::new(unix_ms()),
            copied_until_ms: AtomicU64::default(),
            overflowed_ms: Arc::default(),
            calls: AtomicU64::default(),
            ladders: AtomicU64::default(),
            evicted_ladders: AtomicU64::default(),
            ladder_bytes: AtomicU64::default(),
            copies: AtomicU64::default(),
            errors: AtomicU64::default(),
            bytes: AtomicU64::default(),
        }
    }
}

impl History {
    /// Starts the thread, which follows the CDRs in `records`. A directory that cannot be used
    /// raises an alarm, and is tried again. This node's stored alarms end unless they are `lasting`.
    ///
    /// # Errors
    /// If the system has no thread left.
    pub fn start(
        config: &HistoryConfig,
        node: &str,
        records: &Path,
        in_cluster: bool,
        lasting: Vec<pb::AlarmEntry>,
    ) -> io::Result<(History, HistoryFeed)> {
        let mut config = config.clone();
        if !in_cluster {
            config.copies = 1;
        }
        let (queue, observed) = sync_channel(OBSERVED_MAX);
        let ladders = config.ladders.is_some();
        let shared = Arc::new(Shared::new(config, node, lasting));
        let feed = HistoryFeed { queue, ladders, overflowed_ms: Arc::clone(&shared.overflowed_ms) };
        let (jobs, waiting) = sync_channel(JOBS_MAX);
        let keeper = Keeper::new(Arc::clone(&shared), records, observed);
        std::thread::Builder::new().name("history".to_owned()).spawn(move || {
            let _watch = SUPERVISOR.watch("history");
            sbc_cluster::lower_priority();
            keeper.run(&waiting);
        })?;
        Ok((History { shared, jobs }, feed))
    }

    /// Reads the files. Its methods block.
    pub fn reader(&self) -> Reader {
        self.shared.reader.lock().clone()
    }

    /// Stores alarms, registrations or actions of operators, soon. A full queue loses them.
    pub fn add(&self, entries: pb::HistoryCopy) {
        self.offer(Job::Add(Box::new(entries)));
    }

    /// Stores the load of each trunk at a time, and under `""` that of the node.
    pub(crate) fn add_load(&self, at_ms: u64, trunks: Vec<(Arc<str>, pb::LoadSums)>) {
        self.offer(Job::AddLoad(at_ms, trunks));
    }

    /// Ends the open alarms in the copies from a node.
    pub(crate) fn end_alarms_of(&self, node: &str) {
        self.offer(Job::EndAlarms(node.to_owned()));
    }

    fn offer(&self, job: Job) {
        if self.jobs.try_send(job).is_err() {
            self.shared.errors.fetch_add(1, Ordering::Relaxed);
            tracing::warn!("history is too busy: an entry is lost");
        }
    }

    /// Stores what another node has added to its history.
    ///
    /// # Errors
    /// The reason why it is not stored.
    pub async fn add_copy(&self, copy: pb::HistoryCopy) -> Result<(), String> {
        self.ask(|reply| Job::AddCopy(Box::new(copy), reply)).await
    }

    /// Erases a person's rows. Between two days, the thread does its other work.
    ///
    /// # Errors
    /// The reason why the erasure has stopped.
    pub async fn erase(&self, erasure: Erasure) -> Result<pb::NodeErasure, String> {
        let mut erasure = Box::new(erasure);
        while !erasure.is_done() {
            erasure = self.ask(|reply| Job::Erase(erasure, reply)).await?;
        }
        Ok(erasure.report)
    }

    async fn ask<T>(&self, job: impl FnOnce(Reply<T>) -> Job) -> Result<T, String> {
        let (reply, result) = oneshot::channel();
        self.jobs.try_send(job(reply)).map_err(|_| "its history is too busy")?;
        result.await.map_err(|_| "its history has stopped")?
    }

    /// Holds messages of another node's calls until [`copies`] knows what became of them. Blocks.
    pub fn hold_ladders(&self, node: NodeId, ladders: Vec<pb::StoredLadder>) {
        let mut held = self.shared.held.lock();
        for ladder in ladders {
            let Ok(call) = ladder.call.parse() else { continue };
            for event in ladder.events {
                held.push(unix_ms(), call, Rung::Event(Box::new(event)));
            }
            held.set_origin(call, node);
        }
    }

    /// The messages of a call that are still in memory: it is in progress, or has just ended. Blocks.
    pub fn unstored_ladder(&self, call: CallId) -> Vec<pb::TraceEvent> {
        let own = self.shared.own.lock().rungs(call);
        let held = self.shared.held.lock().rungs(call);
        own.iter().chain(&held).map(Rung::event).collect()
    }

    /// The lag of history behind the CDRs; 0 if it keeps up.
    pub fn behind_ms(&self) -> u64 {
        let until_ms = self.shared.complete_until_ms.load(Ordering::Relaxed);
        match unix_ms().saturating_sub(until_ms) {
            0..USUAL_DELAY_MS => 0,
            behind_ms => behind_ms,
        }
    }

    /// Stores the ladder of a call when it ends, even if the call has no fault. Does not wait.
    pub(crate) fn keep_ladder(&self, call: CallId) {
        let mut captured = self.shared.captured.lock();
        if captured.len() >= CAPTURED_MAX {
            captured.pop_front();
        }
        captured.push_back(call);
    }

    pub(crate) fn has_no_room(&self) -> bool {
        self.shared.no_room.load(Ordering::Relaxed)
    }

    /// While this is set, nothing is stored, as on a full disk.
    pub(crate) fn set_no_room(&self, no_room: bool) {
        self.shared.no_room.store(no_room, Ordering::Relaxed);
    }
}

/// The alarms that are still open when the node starts.
pub(crate) struct LastingAlarms(pub(crate) Vec<pb::AlarmEntry>);

pub fn assemble(node: &mut Assembly) -> anyhow::Result<()> {
    let LastingAlarms(lasting) = node.take()?;
    let cdrs: CdrSink = node.get()?;
    let Some((config, records)) = node.config.history.as_ref().zip(cdrs.file()) else {
        return Ok(());
    };
    let cluster = node.find::<Arc<Replication>>().map(|cluster| cluster.handle.clone());
    let started =
        History::start(config, &node.config.node.name, &records, cluster.is_some(), lasting);
    let (history, feed) = started.context("history")?;
    if let Some(cluster) = &cluster {
        copies::start(&history, cluster);
    }
    node.put(feed);
    node.put(node.metrics.with(history.clone()));
    node.add(RunningHistory { history, cluster });
    Ok(())
}

struct RunningHistory {
    history: History,
    cluster: Option<sbc_cluster::Handle>,
}

impl Component for RunningHistory {
    fn alarms(&self) -> Vec<Alarm> {
        let mut problems = self.history.shared.problems.lock().clone();
        problems.extend(self.history.shared.copy_problem.lock().clone());
        let behind_ms = self.history.behind_ms();
        if behind_ms >= ALARMING_DELAY_MS {
            problems.push(format!("{} min behind the CDRs", behind_ms / 60_000));
        }
        problems
            .into_iter()
            .map(|problem| Alarm::new(AlarmKind::History, "history", problem))
            .collect()
    }

    fn stop(&self, runtime: &Runtime) {
        runtime.block_on(copies::flush(&self.history, self.cluster.as_ref()));
    }
}

impl Source for History {
    fn samples(&self, out: &mut Vec<Sample>) {
        let shared = &self.shared;
        let copied_until =
            Duration::from_millis(shared.copied_until_ms.load(Ordering::Relaxed)).as_secs_f64();
        samples! { out;
            /// CDRs read into the history.
            counter "sbc_history_calls" = &shared.calls;
            /// SIP ladders stored in the history.
            counter "sbc_history_ladders" = &shared.ladders;
            /// SIP ladders of ongoing calls dropped for lack of memory.
            counter "sbc_history_evicted_ladders" = &shared.evicted_ladders;
            /// Memory used by SIP ladders of ongoing calls.
            gauge "sbc_history_ladder_bytes" = &shared.ladder_bytes;
            /// Batches of history that other nodes have confirmed.
            counter "sbc_history_copies" = &shared.copies;
            /// Unix time up to which this node's history is copied to other nodes; 0 if nothing was
            /// copied.
            gauge "sbc_history_copied_until_seconds" = copied_until;
            /// Failed reads of CDRs, writes of history and copies to other nodes.
            counter "sbc_history_errors" = &shared.errors;
            /// Size of the history files.
            gauge "sbc_history_bytes" = &shared.bytes;
            /// The lag of history behind the CDRs; 0 below 2 s.
            gauge "sbc_history_lag_seconds" = self.behind_ms() / 1_000;
        }
    }
}
