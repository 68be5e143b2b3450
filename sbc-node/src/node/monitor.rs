//! The task that watches a node. Once a second it judges the calls, samples the load and compares
//! the alarms. Each change of an alarm goes to the log, the event stream, history and SNMP.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use sbc_core::routing::{PeerHealth, Trunk};
use sbc_edge::telemetry::metrics::ProcessUse;
use sbc_files::time::unix_ms;
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::trunks_client::TrunksClient;
use tokio::sync::mpsc::Receiver;
use tokio::time::{sleep, timeout};

use super::{Context, NodeState, resources};
use crate::config::Config;
use crate::health::alarm::{Alarm, AlarmKind};
use crate::health::load::{CallLoad, LoadSample, Meter};
use crate::health::log::LoggedAlarm;
use crate::health::observation::{Observation, Observed};
use crate::health::saved::{self, SavedHealth};
use crate::health::traffic::{Condition, TrunkRules};
use crate::store::members;

const LOOK_EVERY: Duration = Duration::from_secs(1);
/// The interval at which the usual ASR is saved. A change of the alarms is saved at once.
const SAVE_EVERY: Duration = Duration::from_secs(300);
/// The interval for disks, and for questions to other nodes.
const SLOW_EVERY: Duration = Duration::from_secs(10);
const ANSWER_WITHIN: Duration = Duration::from_secs(2);
const REPLY_BYTES_MAX: usize = 64 << 20;

/// A component that tells another system of each alarm that begins or ends.
pub(super) trait Notifier: Send + Sync {
    /// Must not wait: the alarms are locked meanwhile.
    fn notify(&self, change: &LoggedAlarm);
    /// The text of an alarm while it cannot reach that system.
    fn problem(&self) -> Option<String>;
}

/// The state of a trunk by its probes and its calls. A disabled trunk is down.
#[derive(Clone, Copy, Debug)]
pub(super) enum TrunkHealth {
    Up,
    Down,
    Failing,
    Unknown,
}

/// The state that the task shares with management.
pub(crate) struct Monitor {
    health: Mutex<SavedHealth>,
    /// The file, locked while it is written. `None` on a node that stores nothing.
    file: Option<Mutex<PathBuf>>,
    /// The last time at which the previous process was known to run, if it did not stop in order.
    crashed_ms: Option<u64>,
    /// Whether the alarms have changed since they were saved.
    is_unsaved: AtomicBool,
    meter: Mutex<Meter>,
    disks: Mutex<Vec<pb::DiskUse>>,
    pub(super) started: Instant,
    /// Whether a majority has confirmed this process so far.
    pub(super) has_had_lease: AtomicBool,
    /// Set at the start of a node that has `[snmp]`.
    pub(super) notifier: OnceLock<Box<dyn Notifier>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Monitor {
    /// Begins with the alarms that the previous process of this node has left.
    pub(crate) fn new(config: &Config) -> Monitor {
        let path = saved::path(config);
        let mut health = SavedHealth::read(path.as_deref(), &config.node.name);
        let has_crashed = std::mem::replace(&mut health.is_running, true);
        Monitor {
            health: Mutex::new(health),
            crashed_ms: path.as_deref().filter(|_| has_crashed).and_then(saved::touched_ms),
            file: path.map(Mutex::new),
            is_unsaved: AtomicBool::new(true),
            meter: Mutex::default(),
            disks: Mutex::default(),
            started: Instant::now(),
            has_had_lease: AtomicBool::new(false),
            notifier: OnceLock::new(),
        }
    }

    pub(super) fn health(&self) -> MutexGuard<'_, SavedHealth> {
        lock(&self.health)
    }

    fn notify(&self, change: &LoggedAlarm) {
        if let Some(notifier) = self.notifier.get() {
            notifier.notify(change);
        }
    }

    /// Writes the file, or without `is_changed` only notes that the node runs. Blocks.
    fn save(&self, is_changed: bool) -> io::Result<()> {
        let Some(path) = self.file.as_ref().map(lock) else { return Ok(()) };
        if !is_changed {
            return saved::touch(&path);
        }
        let health = self.health().clone();
        health.write(&path)
    }

    /// The open alarms as of the latest comparison, then the latest ones that have ended.
    pub(crate) fn entries(&self) -> Vec<pb::AlarmEntry> {
        let health = self.health();
        let open = health.log.open();
        open.iter().chain(health.log.ended()).map(|logged| logged.entry(&health.node)).collect()
    }

    pub(super) fn trunk_health(&self, trunk: &Trunk) -> TrunkHealth {
        let answers = trunk.status().peers.iter().any(|(_, health)| *health == PeerHealth::Up);
        let condition = self.health().traffic.condition(unix_ms(), trunk.name());
        match condition {
            _ if !trunk.is_up() => TrunkHealth::Down,
            Condition::Failing => TrunkHealth::Failing,
            Condition::Working => TrunkHealth::Up,
            Condition::Unknown if answers => TrunkHealth::Up,
            Condition::Unknown => TrunkHealth::Unknown,
        }
    }

    /// Adds the state of a trunk, and what its calls show, to its status.
    pub(crate) fn describe(&self, trunk: &Trunk, status: &mut pb::TrunkStatus) {
        let state = match self.trunk_health(trunk) {
            TrunkHealth::Up => "up",
            TrunkHealth::Down => "down",
            TrunkHealth::Failing => "failing",
            TrunkHealth::Unknown => "unknown",
        };
        status.state = state.to_owned();
        status.calls_per_second = Some(lock(&self.meter).calls_per_second(&status.name));
        let health = self.health();
        let passed = health.traffic.passed(unix_ms(), &status.name);
        status.passed_checks = passed.into_iter().map(|check| check.name().to_owned()).collect();
        status.usual_asr = health.traffic.usual_asr(&status.name);
    }
}

/// The counters at the previous sample.
struct Counters {
    at: Instant,
    cpu_seconds: f64,
    /// By shard, because one may not answer.
    attempts: BTreeMap<usize, u64>,
}

impl Context {
    /// The open alarms, the worst first. `answering` is the number of shards that answered just now.
    pub(crate) fn alarms(&self, answering: usize) -> Vec<LoggedAlarm> {
        // The lock keeps the changes in order when several tasks ask at once.
        let mut health = lock(&self.monitor.health);
        // Every node starts without a majority: that is shown, but logged only if it lasts.
        let is_starting = self.awaits_first_lease() && !health.log.has_open(AlarmKind::Quorum);
        let (unlogged, mut reported): (Vec<Alarm>, Vec<Alarm>) = self
            .reported_alarms(answering)
            .into_iter()
            .partition(|alarm| is_starting && alarm.kind == AlarmKind::Quorum);
        reported.extend(health.traffic.alarms());
        let changes = health.log.update(unix_ms(), reported, |open| self.is_undecided(open));
        if !changes.is_empty() {
            self.monitor.is_unsaved.store(true, Ordering::Relaxed);
            self.report_alarms(&health.node, &changes);
        }
        let mut open: Vec<LoggedAlarm> =
            unlogged.into_iter().map(|alarm| health.log.unlogged(alarm, unix_ms())).collect();
        open.extend(health.log.open());
        open
    }

    pub(crate) fn load(&self) -> pb::NodeLoad {
        let ports = self.anchor.totals().ports.into_iter();
        let ports = ports.map(|(interface, address, pairs)| pb::MediaPortUse {
            interface: self.interface_name(interface.0),
            address: address.to_string(),
            pairs: pairs.total as u64,
            used_pairs: pairs.used as u64,
        });
        let (calls_per_second, cpu) = {
            let meter = lock(&self.monitor.meter);
            (meter.calls_per_second(""), meter.cpu())
        };
        let disks = lock(&self.monitor.disks).clone();
        pb::NodeLoad {
            calls_per_second,
            cpu,
            cores: resources::cores(),
            memory_bytes: ProcessUse::resident_bytes(),
            memory_limit_bytes: resources::memory_limit_bytes(),
            disks,
            media_ports: ports.collect(),
        }
    }

    /// Starts the tasks, which run as long as the runtime. Must be called inside it.
    pub(crate) fn start_monitor(self: &Arc<Self>, observed: Receiver<Observed>) {
        // A node that starts again at once is never declared down, so it reports its own crash.
        if let Some(crashed_ms) = self.monitor.crashed_ms {
            let mut health = lock(&self.monitor.health);
            let alarm = Alarm::of_node(&health.node, "has started again after a crash");
            let ended = health.log.add_ended(alarm, crashed_ms, unix_ms());
            // Managers show an end only if they have seen its beginning.
            self.monitor.notify(&LoggedAlarm { ended_ms: None, ..ended.clone() });
            self.report_alarms(&health.node, &[ended]);
        }
        tokio::spawn(Arc::clone(self).watch_health(observed));
        // Disks and other nodes may hang, and must not delay an alarm.
        tokio::spawn(Arc::clone(self).save_health());
        tokio::spawn(Arc::clone(self).measure_disks());
        tokio::spawn(Arc::clone(self).end_idle_alarms());
        tokio::spawn(Arc::clone(self).end_alarms_of_removed_nodes());
    }

    /// Saves the alarms of a node that stops in order.
    pub(crate) async fn stop_monitor(self: Arc<Self>) {
        lock(&self.monitor.health).is_running = false;
        // The task that saves has logged a file that cannot be written.
        let saving = tokio::task::spawn_blocking(move || self.monitor.save(true));
        _ = timeout(ANSWER_WITHIN, saving).await;
    }

    async fn watch_health(self: Arc<Self>, mut observed: Receiver<Observed>) {
        let cpu_seconds = ProcessUse::cpu_seconds();
        let mut counters = Counters { at: Instant::now(), cpu_seconds, attempts: BTreeMap::new() };
        loop {
            sleep(LOOK_EVERY).await;
            let shards = self.shards.ask(|core, _, _| (core.stats().calls, core.stats().attempts));
            let shards = shards.await;
            // Shards that end with the node are not an alarm.
            if self.state() == NodeState::Stopping && shards.len() < self.shards.len() {
                return;
            }
            let mut sample = counters.sample(&shards);
            self.judge_calls(&mut observed, &mut sample);
            self.alarms(shards.len());
            let totals = lock(&self.monitor.meter).add(unix_ms(), sample);
            if let Some((history, totals)) = self.history.as_ref().zip(totals) {
                history.add_load(totals.at_ms, totals.trunks.into_iter().collect());
            }
        }
    }

    /// Judges the calls that wait in the queue, and adds the load of the trunks to `sample`.
    fn judge_calls(&self, observed: &mut Receiver<Observed>, sample: &mut LoadSample) {
        let running = self.running.load();
        let routing = &running.core.routing;
        for trunk in routing.trunks().filter(|trunk| trunk.calls() > 0) {
            sample.calls.entry(Arc::clone(trunk.name())).or_default().concurrent =
                trunk.calls().into();
        }
        let (mut health, now_ms) = (lock(&self.monitor.health), unix_ms());
        for _ in 0..observed.len() {
            let Ok((name, seen)) = observed.try_recv() else { break };
            let Some(trunk) = routing.trunk_by_name(&name) else { continue };
            if !matches!(seen, Observation::Audio(_)) {
                sample.calls.entry(Arc::clone(&name)).or_default().new += 1;
            }
            health.traffic.observe(now_ms, &name, rules(trunk), seen);
        }
        health.traffic.retain(|name| routing.trunk_by_name(name).is_some_and(|t| t.is_enabled()));
        let muted = &running.config.muted_alarms;
        health.traffic.judge(now_ms, |name, check| {
            muted.get(name).is_some_and(|checks| checks.contains(&check))
        });
    }

    fn report_alarms(&self, node: &str, changes: &[LoggedAlarm]) {
        changes.iter().for_each(|change| self.monitor.notify(change));
        let alarms: Vec<_> = changes.iter().map(|logged| logged.entry(node)).collect();
        for alarm in &alarms {
            let kind = if alarm.ended_ms == 0 {
                tracing::warn!(id = %alarm.id, "alarm: {}", alarm.text);
                "alarm.raised"
            } else {
                tracing::info!(id = %alarm.id, "alarm has ended: {}", alarm.text);
                "alarm.ended"
            };
            self.events.publish(kind, || {
                let details =
                    vec![("severity", alarm.severity.clone()), ("text", alarm.text.clone())];
                (alarm.id.clone(), details)
            });
        }
        if let Some(history) = &self.history {
            history.add(pb::HistoryCopy { alarms, ..pb::HistoryCopy::default() });
        }
    }

    async fn save_health(self: Arc<Self>) {
        let (mut written, mut touched) = (Instant::now(), Instant::now());
        let mut is_failing = false;
        loop {
            sleep(if is_failing { SLOW_EVERY } else { LOOK_EVERY }).await;
            let is_unsaved = self.monitor.is_unsaved.swap(false, Ordering::Relaxed);
            let is_changed = is_unsaved || is_failing || written.elapsed() >= SAVE_EVERY;
            if !is_changed && touched.elapsed() < SLOW_EVERY {
                continue;
            }
            let context = Arc::clone(&self);
            let saving = tokio::task::spawn_blocking(move || context.monitor.save(is_changed));
            let Ok(result) = saving.await else { return };
            if let (Err(error), false) = (&result, is_failing) {
                tracing::warn!(%error, "cannot write alarms.json: a restart would end the alarms");
            }
            (touched, is_failing) = (Instant::now(), result.is_err());
            if is_changed {
                written = touched;
            }
        }
    }

    async fn measure_disks(self: Arc<Self>) {
        loop {
            let running = self.running.load_full();
            let disks = tokio::task::spawn_blocking(move || resources::disks(&running.config));
            let Ok(disks) = disks.await else { return };
            *lock(&self.monitor.disks) = disks;
            sleep(SLOW_EVERY).await;
        }
    }

    /// A node that was removed cannot end the alarms that it has left in the copies of its history.
    async fn end_alarms_of_removed_nodes(self: Arc<Self>) {
        let (Some(cluster), Some(history)) = (&self.cluster, &self.history) else { return };
        let mut before = BTreeSet::new();
        loop {
            let names: BTreeSet<String> = cluster
                .handle
                .read(|tables| tables.nodes().map(|(_, row)| row.name.clone()).collect());
            for name in before.difference(&names).filter(|name| ***name != *self.node()) {
                history.end_alarms_of(name);
            }
            before = names;
            sleep(SLOW_EVERY).await;
        }
    }

    /// The calls of a trunk may move to another node with a floating address. Only that node can
    /// then see that the cause of an alarm has ended.
    async fn end_idle_alarms(self: Arc<Self>) {
        let Some(cluster) = &self.cluster else { return };
        loop {
            sleep(SLOW_EVERY).await;
            if !lock(&self.monitor.health).traffic.has_idle_alarm(unix_ms()) {
                continue;
            }
            for channel in members::others(&cluster.handle).into_iter().flat_map(|m| m.channel) {
                let mut client =
                    TrunksClient::new(channel).max_decoding_message_size(REPLY_BYTES_MAX);
                let reply = timeout(ANSWER_WITHIN, client.list(pb::ListTrunksRequest {})).await;
                let Ok(Ok(reply)) = reply else { continue };
                let mut health = lock(&self.monitor.health);
                for trunk in reply.into_inner().trunks {
                    health.traffic.passed_elsewhere(unix_ms(), &trunk.name, &trunk.passed_checks);
                }
            }
        }
    }
}

impl Counters {
    /// The load of the whole node, from the calls and attempts that each shard has counted.
    fn sample(&mut self, shards: &[(usize, (u64, u64))]) -> LoadSample {
        let mut calls = CallLoad::default();
        for (shard, (concurrent, attempts)) in shards {
            let before = self.attempts.insert(*shard, *attempts).unwrap_or(0);
            calls.concurrent += concurrent;
            calls.new += attempts.saturating_sub(before);
        }
        let (at, cpu_seconds) = (Instant::now(), ProcessUse::cpu_seconds());
        let has_calls = calls.concurrent + calls.new > 0;
        let sample = LoadSample {
            lasted_ms: u64::try_from((at - self.at).as_millis()).unwrap_or(0),
            cpu_seconds: cpu_seconds - self.cpu_seconds,
            calls: has_calls.then(|| ("".into(), calls)).into_iter().collect(),
        };
        (self.at, self.cpu_seconds) = (at, cpu_seconds);
        sample
    }
}

fn rules(trunk: &Trunk) -> TrunkRules {
    let is_public = trunk.config.sources.iter().any(|source| source.net.addr().is_unspecified());
    TrunkRules { min_mos: trunk.config.audio.min_mos, is_public }
}
