//! Sends CDRs to billing systems: by HTTP, into an SQL database, by RADIUS or Diameter, or to RabbitMQ.
//!
//! ```text
//! cdr.jsonl, cdr.jsonl.20261221T… ─▶ Follower ─ batch ─▶ target: HTTP, SQL, RADIUS, Rf, AMQP
//!                                      ├ cdr.jsonl.sink-NAME: its position
//!                                      └ cdr.jsonl.sink-NAME.refused: records that wait
//! ```
//!
//! The CDR files are the spool: a system that was unreachable gets its records later,
//! as long as the rotated files are kept. Each sink stores its position in a file, so that a
//! restart neither repeats nor skips a record. After a crash the last batch is sent again, under
//! the same key.
//!
//! A sink of events has files of its own (`spool.rs`), and is otherwise the same.

mod accounting;
mod broker;
mod deliver;
mod follow;
mod http;
mod refused;
mod spool;
mod sql;
mod target;

use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use deliver::Delivery;
use parking_lot::{Mutex, MutexGuard};
use sbc_base::alarm::{Alarm, AlarmKind};
use sbc_base::supervisor::supervised;
use tokio::sync::watch;
use tokio::task::JoinSet;

use accounting::Starts;
pub use accounting::{AccountingConfig, RfConfig};
pub use broker::AmqpConfig;
pub use follow::{Batch, Follower};
use refused::Refused;
use sbc_base::metrics::{Sample, Source, samples};
use sbc_edge::shard::shards::Shards;
use sbc_edge::telemetry::events::EventHub;
use spool::Spool;
pub use sql::{SqlConfig, Statement};
pub use target::{Fault, Opening, SameValue, Target, TargetConfig};

/// The time that the disk may take for the last events at a stop.
const LAST_EVENTS_WITHIN: Duration = Duration::from_secs(1);

/// `[[cdr.sink]]`; values only.
#[derive(Clone, Debug)]
pub struct SinkConfig {
    pub name: Arc<str>,
    pub target: Arc<dyn TargetConfig>,
}

impl PartialEq for SinkConfig {
    fn eq(&self, other: &SinkConfig) -> bool {
        self.name == other.name && SameValue::is_same(&*self.target, &*other.target)
    }
}

impl Eq for SinkConfig {}

/// The address by which this node is known in RADIUS, once a sink uses it.
pub type NasAddress = Arc<ArcSwapOption<IpAddr>>;

#[derive(Debug, Default)]
struct SinkStats {
    delivered: AtomicU64,
    /// Records that the system refused.
    refused: AtomicU64,
    /// Files that were removed before all of their records had been delivered.
    lost_files: AtomicU64,
}

/// The state of a sink that does not depend on its kind of target.
struct Sink {
    name: Arc<str>,
    stats: SinkStats,
    /// `None` if it gets CDRs.
    spool: Option<Arc<Spool>>,
    follower: Mutex<Follower>,
    refused: Mutex<Refused>,
    starts: Arc<Starts>,
    /// The reason why records wait; empty if they do not.
    waits_for: Mutex<String>,
    /// The reason that the system gave for its latest refusal.
    refusal: Mutex<String>,
}

fn count(records: usize) -> u64 {
    u64::try_from(records).unwrap_or(u64::MAX)
}

impl Sink {
    fn open(cdrs: &Path, config: &SinkConfig) -> io::Result<Sink> {
        let name = &config.name;
        let mut spool = None;
        if !config.target.events().is_empty() {
            spool = Some(Arc::new(Spool::open(cdrs, name)?));
        }
        let file = spool.as_ref().map_or(cdrs, |spool| &spool.file);
        let follower = Follower::open(file, name)?;
        let mut refused = file.as_os_str().to_owned();
        refused.push(format!(".sink-{name}.refused"));
        Ok(Sink {
            name: Arc::clone(name),
            stats: SinkStats::default(),
            spool,
            follower: Mutex::new(follower),
            refused: Mutex::new(Refused::open(refused.into())?),
            starts: Arc::default(),
            waits_for: Mutex::default(),
            refusal: Mutex::default(),
        })
    }

    /// The next records; blocks for the disk.
    fn next(&self) -> io::Result<Option<Batch>> {
        let mut follower = self.follower.lock();
        let batch = follower.next_batch();
        self.stats.lost_files.store(follower.lost_files, Relaxed);
        batch
    }

    /// Moves the position past the last batch.
    fn done(&self) {
        let mut follower = self.follower.lock();
        if let Err(error) = follower.done() {
            tracing::error!(sink = %self.name, %error, "cannot store the position of a sink");
        } else if self.spool.is_some()
            && let Err(error) = follower.remove_read_files()
        {
            tracing::error!(sink = %self.name, %error, "cannot remove delivered events");
        }
    }

    /// The word for its records in alarms and logs.
    fn records(&self) -> &'static str {
        if self.spool.is_some() { "events" } else { "CDRs" }
    }

    fn refused(&self) -> MutexGuard<'_, Refused> {
        self.refused.lock()
    }

    fn refusal(&self) -> MutexGuard<'_, String> {
        self.refusal.lock()
    }

    /// Notes why records wait; with an empty text, that they do not.
    fn wait_for(&self, why: &str) {
        let mut known = self.waits_for.lock();
        if !why.is_empty() && *known != why {
            tracing::warn!(sink = %self.name, error = why, "{} wait for a sink", self.records());
        }
        why.clone_into(&mut known);
    }

    /// `problems` are those of its system.
    fn alarms(&self, mut problems: Vec<String>) -> Vec<Alarm> {
        let waits_for = self.waits_for.lock();
        if !waits_for.is_empty() {
            problems.push(format!("{} wait: {waits_for}", self.records()));
        }
        if let Some(fault) = self.spool.as_ref().and_then(|spool| spool.fault.lock().clone()) {
            problems.push(format!("events cannot be stored: {fault}"));
        }
        let refused = self.refused();
        if refused.len() > 0 {
            let (count, records, path) = (refused.len(), self.records(), refused.path().display());
            problems.push(format!("{count} refused {records} wait in {path}: {}", self.refusal()));
        }
        if self.stats.lost_files.load(Relaxed) > 0 {
            problems.push("files were removed before their records were sent".to_owned());
        }
        let subject = format!("cdr sink {}", self.name);
        problems.iter().map(|problem| Alarm::new(AlarmKind::Billing, &subject, problem)).collect()
    }
}

/// A sink with its system. Dropping it ends its deliveries.
struct Running {
    sink: Arc<Sink>,
    config: SinkConfig,
    target: Arc<dyn Target>,
    _tasks: JoinSet<()>,
    /// The task that fills its spool. It outlasts a change of the system, so that no event is missed.
    spooling: JoinSet<()>,
}

/// The parts of the node that deliveries need.
pub struct NodeParts {
    pub name: Arc<str>,
    pub events: EventHub,
    pub shards: Arc<Shards>,
}

/// The sinks of a node.
#[derive(Default)]
pub struct Sinks {
    /// The file of CDRs.
    file: Option<PathBuf>,
    node_name: String,
    running: Mutex<Vec<Running>>,
    /// Set when the node has started.
    node: OnceLock<NodeParts>,
    nas: NasAddress,
    stops: watch::Sender<bool>,
}

/// The opened sinks, before their deliveries start.
#[derive(Default)]
pub struct Ready {
    /// The sinks that are new or have changed.
    opened: Vec<(Arc<Sink>, SinkConfig, Arc<dyn Target>)>,
    /// The names of all configured sinks.
    names: Vec<Arc<str>>,
    nas: Option<IpAddr>,
}

impl Sinks {
    /// Opens the sinks of the records in `file`.
    ///
    /// # Errors
    /// A target cannot be used as configured, or the place of a sink cannot be read.
    pub fn open(
        node: &str,
        file: Option<&PathBuf>,
        configs: &[SinkConfig],
    ) -> anyhow::Result<(Sinks, Ready)> {
        let sinks = Sinks { file: file.cloned(), node_name: node.to_owned(), ..Sinks::default() };
        let ready = sinks.prepare(configs)?;
        sinks.nas.store(ready.nas.map(Arc::new));
        Ok((sinks, ready))
    }

    /// The address by which this node is known in RADIUS.
    pub fn nas_address(&self) -> NasAddress {
        Arc::clone(&self.nas)
    }

    /// Opens the sinks that are new or have changed. Those in force are not disturbed.
    ///
    /// # Errors
    /// As for [`Sinks::open`].
    pub fn prepare(&self, configs: &[SinkConfig]) -> anyhow::Result<Ready> {
        let mut opened = Vec::new();
        let Some(file) = &self.file else { return Ok(Ready::default()) };
        let nas = configs.iter().find_map(|config| config.target.nas_address());
        let running = self.running.lock();
        for config in configs {
            let known = running.iter().find(|known| known.sink.name == config.name);
            if known.is_some_and(|known| known.config == *config) {
                continue;
            }
            let has_events = !config.target.events().is_empty();
            let sink = match known {
                Some(known) if known.sink.spool.is_some() == has_events => Arc::clone(&known.sink),
                Some(_) | None => Arc::new(Sink::open(file, config)?),
            };
            let opening =
                Opening { sink: &sink.name, node: &self.node_name, nas, starts: &sink.starts };
            let target = config.target.open(opening)?;
            opened.push((sink, config.clone(), target));
        }
        let names = configs.iter().map(|config| Arc::clone(&config.name)).collect();
        Ok(Ready { opened, names, nas })
    }

    /// Starts the deliveries on the current runtime.
    pub fn start(&self, ready: Ready, node: NodeParts) {
        self.run(ready, self.node.get_or_init(|| node));
    }

    fn run(&self, ready: Ready, node: &NodeParts) {
        let mut running = self.running.lock();
        for (sink, config, target) in ready.opened {
            if let Some(spool) = &sink.spool {
                *spool.kinds.lock() = config.target.events().to_vec();
            }
            // The deliveries to the former system end here. The last batch is sent again.
            let former = running.extract_if(.., |known| known.sink.name == sink.name).next();
            let spooling = match former {
                Some(former) if Arc::ptr_eq(&former.sink, &sink) => former.spooling,
                Some(_) | None => self.begin_spooling(&sink, node),
            };
            let mut tasks = JoinSet::new();
            if let Some(following) = Arc::clone(&target).follow_calls(node) {
                tasks.spawn(supervised("accounting", following));
            }
            let delivery = Delivery::new(Arc::clone(&sink), Arc::clone(&target));
            tasks.spawn(supervised("CDR sink", delivery.run()));
            running.push(Running { sink, config, target, _tasks: tasks, spooling });
        }
    }

    fn begin_spooling(&self, sink: &Sink, node: &NodeParts) -> JoinSet<()> {
        let mut task = JoinSet::new();
        if let Some(spool) = &sink.spool {
            let watcher = node.events.watch_for_node();
            let fill =
                Arc::clone(spool).fill(watcher, Arc::clone(&node.name), self.stops.subscribe());
            task.spawn(supervised("spool of events", fill));
        }
        task
    }

    /// Ends the deliveries, and stores the last events for the next start.
    pub async fn stop(&self) {
        self.stops.send_replace(true);
        let running = std::mem::take(&mut *self.running.lock());
        let stored =
            futures_util::future::join_all(running.into_iter().map(|own| own.spooling.join_all()));
        if tokio::time::timeout(LAST_EVENTS_WITHIN, stored).await.is_err() {
            tracing::error!("the last events were not stored in time");
        }
    }

    /// Replaces the sinks. One whose configuration stays is not disturbed.
    pub fn replace(&self, ready: Ready) {
        self.nas.store(ready.nas.map(Arc::new));
        let Some(node) = self.node.get() else { return };
        self.running.lock().retain(|known| ready.names.contains(&known.sink.name));
        self.run(ready, node);
    }

    /// Problems that an operator should know about.
    pub fn alarms(&self) -> Vec<Alarm> {
        self.running.lock().iter().flat_map(|own| own.sink.alarms(own.target.faults())).collect()
    }
}

impl Source for Sinks {
    fn samples(&self, out: &mut Vec<Sample>) {
        for Running { sink, .. } in self.running.lock().iter() {
            let (name, stats) = (&sink.name, &sink.stats);
            for (result, count) in [("delivered", &stats.delivered), ("refused", &stats.refused)] {
                samples! { out;
                    /// CDRs or events that a `[[cdr.sink]]` accepted or rejected.
                    counter "sbc_cdr_sink_records" {sink: name, result} = count;
                }
            }
            samples! { out;
                /// Files deleted before all their CDRs reached a `[[cdr.sink]]`.
                counter "sbc_cdr_sink_lost_files" {sink: name} = &stats.lost_files;
            }
        }
    }
}
