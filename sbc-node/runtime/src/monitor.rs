//! The task that watches a node. Once a second it judges the calls, samples the load and compares
//! the alarms. Each change of an alarm goes to the log, the event stream, history, SNMP and the
//! receivers of `[[notify]]`.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use media_anchor::MediaAnchor;
use parking_lot::Mutex;
use sbc_base::alarm::{Alarm, AlarmKind};
use sbc_base::supervisor::{SUPERVISOR, supervised};
use sbc_contract::Event;
use sbc_contract::routing::{PeerHealth, Trunk};
use sbc_edge::shard::shards::Shards;
use sbc_edge::telemetry::events::EventHub;
use sbc_edge::telemetry::metrics::ProcessUse;
use sbc_files::time::unix_ms;
use sbc_health::load::{CallLoad, LoadSample, Meter};
use sbc_health::log::LoggedAlarm;
use sbc_health::observation::{Observation, Observed, Observer};
use sbc_health::saved::{self, SavedHealth};
use sbc_health::traffic::{Condition, TrunkRules};
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::trunks_client::TrunksClient;
use sbc_record::peers::{PeerKind, without_addresses};
use sbc_store::beat::Beat;
use sbc_store::members;
use tokio::sync::Notify;
use tokio::sync::mpsc::Receiver;
use tokio::time::{sleep, timeout};

use crate::alarms::Reports;
use crate::assembly::Assembly;
use crate::history::{History, LastingAlarms};
use crate::notifications::Notifications;
use crate::replication::Replication;
use crate::resources;

const LOOK_EVERY: Duration = Duration::from_secs(1);
/// The interval at which the usual ASR is saved. A change of the alarms is saved at once.
const SAVE_EVERY: Duration = Duration::from_secs(300);
/// The interval for disks, and for queries to other nodes.
const SLOW_EVERY: Duration = Duration::from_secs(10);
const ANSWER_WITHIN: Duration = Duration::from_secs(2);
const REPLY_BYTES_MAX: usize = 64 << 20;

/// A component that tells another system of each alarm that begins or ends.
pub trait Notifier: Send + Sync {
    /// Must not wait: the alarms are locked meanwhile.
    fn notify(&self, change: &LoggedAlarm);
    /// The alarm while it cannot reach that system.
    fn problem(&self) -> Option<Alarm>;
}

/// The state of a trunk by its probes and its calls. A disabled trunk is down.
#[derive(Clone, Copy, Debug)]
pub enum TrunkHealth {
    Up,
    Down,
    Failing,
    Unknown,
}

/// The alarms that the previous process of this node has left.
struct FormerHealth {
    health: SavedHealth,
    path: Option<PathBuf>,
    /// The last time at which that process was known to run, if it did not stop in order.
    crashed_ms: Option<u64>,
}

/// Reads the alarms of the previous process, and collects the outcomes of calls for the [`Monitor`].
pub fn observe(node: &mut Assembly) -> anyhow::Result<()> {
    let path = node.config.state_file("alarms.json");
    let mut health = SavedHealth::read(path.as_deref(), &node.config.node.name);
    let has_crashed = std::mem::replace(&mut health.is_running, true);
    let crashed_ms = path.as_deref().filter(|_| has_crashed).and_then(saved::touched_ms);
    let open = health.log.open().iter().map(|logged| logged.entry(&health.node)).collect();
    node.put(LastingAlarms(open));
    node.put(FormerHealth { health, path, crashed_ms });
    let (observer, observed) = Observer::new();
    node.put(observed);
    node.on_event(move |event| match event {
        Event::Connected { from, to, others } => observer.connected(from.as_ref(), to, others),
        Event::Cdr(cdr) => observer.ended(cdr),
        _ => {}
    });
    Ok(())
}

/// The monitor collects the alarms of the components of all earlier subsystems, and of no later one.
pub fn assemble(node: &mut Assembly) -> anyhow::Result<()> {
    let former: FormerHealth = node.take()?;
    let reports = Reports {
        components: node.components.clone(),
        running: node.get()?,
        cluster: node.find(),
        unresolved: node.get()?,
        cdrs: node.get()?,
        started: Instant::now(),
        has_had_lease: AtomicBool::new(false),
        unreached: Mutex::default(),
    };
    node.put(Arc::new(Monitor {
        reports,
        beat: node.beat,
        shards: Arc::clone(&node.shards),
        anchor: node.get()?,
        events: node.events.clone(),
        history: node.find(),
        notifications: node.get()?,
        health: Mutex::new(former.health),
        file: former.path.map(Mutex::new),
        crashed_ms: former.crashed_ms,
        unsaved: Notify::new(),
        meter: Mutex::default(),
        disks: Mutex::default(),
        notifier: OnceLock::new(),
    }));
    Ok(())
}

/// The alarms and the load of a node.
pub struct Monitor {
    reports: Reports,
    beat: Beat,
    shards: Arc<Shards>,
    anchor: Arc<MediaAnchor>,
    events: EventHub,
    history: Option<History>,
    notifications: Arc<dyn Notifications>,
    health: Mutex<SavedHealth>,
    /// The file, locked while it is written. `None` on a node that stores nothing.
    file: Option<Mutex<PathBuf>>,
    crashed_ms: Option<u64>,
    /// Signals that the alarms have changed since they were saved.
    unsaved: Notify,
    meter: Mutex<Meter>,
    disks: Mutex<Vec<pb::DiskUse>>,
    /// Set at the start of a node that has `[snmp]`.
    pub notifier: OnceLock<Box<dyn Notifier>>,
}

impl Monitor {
    pub fn uptime(&self) -> Duration {
        self.reports.started.elapsed()
    }

    /// The open alarms as of the latest comparison.
    pub fn open_alarms(&self) -> Vec<LoggedAlarm> {
        self.health.lock().log.open()
    }

    fn notify(&self, change: &LoggedAlarm) {
        if let Some(notifier) = self.notifier.get() {
            notifier.notify(change);
        }
    }

    /// Writes the file, or without `is_changed` only notes that the node runs. Blocks.
    fn save(&self, is_changed: bool) -> io::Result<()> {
        let Some(path) = self.file.as_ref().map(Mutex::lock) else { return Ok(()) };
        if !is_changed {
            return saved::touch(&path);
        }
        let health = self.health.lock().clone();
        health.write(&path)
    }

    /// The open alarms as of the latest comparison, then the latest ones that have ended.
    pub fn entries(&self) -> Vec<pb::AlarmEntry> {
        let health = self.health.lock();
        let open = health.log.open();
        open.iter().chain(health.log.ended()).map(|logged| logged.entry(&health.node)).collect()
    }

    pub fn trunk_health(&self, trunk: &Trunk) -> TrunkHealth {
        let answers = trunk.status().peers.iter().any(|(_, health)| *health == PeerHealth::Up);
        let condition = self.health.lock().traffic.condition(unix_ms(), trunk.name());
        // A gateway has an alarm if its last attempt has failed. That to an SMSC connects by itself, and
        // that to a bot for each call.
        let kind =
            self.reports.running.load().config.peer_names.gateway(trunk.name()).map(|it| it.kind);
        let has_worked = match kind {
            Some(PeerKind::Smsc | PeerKind::Xmpp) => true,
            Some(PeerKind::Bot) => {
                trunk.calls() > 0 || self.health.lock().traffic.is_in_use(unix_ms(), trunk.name())
            }
            Some(PeerKind::Queue | PeerKind::Slot | PeerKind::Mixer) | None => false,
        };
        match condition {
            _ if !trunk.is_up() => TrunkHealth::Down,
            _ if self.gateway_problem(trunk).is_some() => TrunkHealth::Failing,
            Condition::Failing => TrunkHealth::Failing,
            Condition::Working => TrunkHealth::Up,
            Condition::Unknown if answers || has_worked => TrunkHealth::Up,
            Condition::Unknown => TrunkHealth::Unknown,
        }
    }

    /// The cause in the alarm of a trunk's bot or SMSC.
    pub fn gateway_problem(&self, trunk: &Trunk) -> Option<String> {
        let subject = self.reports.running.load().config.peer_names.gateway(trunk.name())?.title();
        self.health.lock().log.problem_of(&subject).map(str::to_owned)
    }

    /// Adds the state of a trunk, and what its calls show, to its status.
    pub fn describe(&self, trunk: &Trunk, status: &mut pb::TrunkStatus) {
        let state = match self.trunk_health(trunk) {
            TrunkHealth::Up => "up",
            TrunkHealth::Down => "down",
            TrunkHealth::Failing => "failing",
            TrunkHealth::Unknown => "unknown",
        };
        status.state = state.to_owned();
        status.calls_per_second = Some(self.meter.lock().calls_per_second(&status.name));
        let health = self.health.lock();
        let passed = health.traffic.passed(unix_ms(), &status.name);
        status.passed_checks = passed.into_iter().map(|check| check.name().to_owned()).collect();
        status.usual_asr = health.traffic.usual_asr(&status.name);
    }

    /// The open alarms, the worst first. `answering` is the number of shards that answered just now.
    pub fn alarms(&self, answering: usize) -> Vec<LoggedAlarm> {
        // The lock keeps the changes in order when several tasks ask at once.
        let mut health = self.health.lock();
        // Every node starts without a majority: that is shown, but logged only if it lasts.
        let is_starting =
            self.reports.awaits_first_lease() && !health.log.has_open(AlarmKind::Quorum);
        let (unlogged, mut reported): (Vec<Alarm>, Vec<Alarm>) = self
            .reports
            .collect()
            .into_iter()
            .partition(|alarm| is_starting && alarm.kind == AlarmKind::Quorum);
        reported.extend(health.traffic.alarms());
        reported.extend(self.notifier.get().and_then(|notifier| notifier.problem()));
        if answering < self.shards.len() {
            reported.push(Alarm::of_kind(AlarmKind::Shard, "shard-not-answering"));
        }
        let changes =
            health.log.update(unix_ms(), reported, |open| self.reports.is_undecided(open));
        if !changes.is_empty() {
            self.unsaved.notify_one();
            self.report_alarms(&health.node, &changes);
        }
        let logged = health.log.open();
        self.notifications.alarms_compared(&changes, &logged);
        let mut open: Vec<LoggedAlarm> =
            unlogged.into_iter().map(|alarm| health.log.unlogged(alarm, unix_ms())).collect();
        open.extend(logged);
        open
    }

    pub fn load(&self) -> pb::NodeLoad {
        let ports = self.anchor.totals().ports.into_iter();
        let ports = ports.map(|(interface, address, pairs)| pb::MediaPortUse {
            interface: self.reports.running.interface_name(interface.0),
            address: without_addresses(&address.to_string()).into_owned(),
            pairs: pairs.total as u64,
            used_pairs: pairs.used as u64,
        });
        let (calls_per_second, cpu) = {
            let meter = self.meter.lock();
            (meter.calls_per_second(""), meter.cpu())
        };
        let disks = self.disks.lock().clone();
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

    /// Starts the tasks, which run as long as the runtime. Call it inside that, once the shards run.
    pub fn start(self: &Arc<Self>, observed: Receiver<Observed>) {
        // A node that starts again at once is never declared down, so it reports its own crash.
        if let Some(crashed_ms) = self.crashed_ms {
            let mut health = self.health.lock();
            let alarm = Alarm::of_node(&health.node, "has started again after a crash");
            let ended = health.log.add_ended(alarm, crashed_ms, unix_ms());
            // Managers show an end only if they have seen its beginning.
            let begun = LoggedAlarm { ended_ms: None, ..ended.clone() };
            self.notify(&begun);
            self.notifications.alarms_compared(&[begun, ended.clone()], &health.log.open());
            self.report_alarms(&health.node, &[ended]);
        }
        tokio::spawn(supervised("alarms", Arc::clone(self).watch_health(observed)));
        // Disks and other nodes may hang, and must not delay an alarm.
        tokio::spawn(supervised("file of alarms", Arc::clone(self).save_health()));
        tokio::spawn(supervised("disks", Arc::clone(self).measure_disks()));
        let Some(cluster) = &self.reports.cluster else { return };
        let idle = Arc::clone(self).end_idle_alarms(Arc::clone(cluster));
        tokio::spawn(supervised("idle alarms", idle));
        if let Some(history) = self.history.clone() {
            let removed =
                Arc::clone(self).end_alarms_of_removed_nodes(Arc::clone(cluster), history);
            tokio::spawn(supervised("alarms of removed nodes", removed));
        }
    }

    /// Saves the alarms of a node that stops in order.
    pub async fn stop(self: Arc<Self>) {
        self.health.lock().is_running = false;
        // The task that saves has logged a file that cannot be written.
        let saving = tokio::task::spawn_blocking(move || self.save(true));
        _ = timeout(ANSWER_WITHIN, saving).await;
    }

    async fn watch_health(self: Arc<Self>, mut observed: Receiver<Observed>) {
        let cpu_seconds = ProcessUse::cpu_seconds();
        let mut counters = Counters { at: Instant::now(), cpu_seconds, attempts: BTreeMap::new() };
        sleep(LOOK_EVERY).await;
        loop {
            let shards = self.shards.ask(|core, _, _| (core.stats().calls, core.stats().attempts));
            let shards = shards.await;
            // Shards that end with the node are not an alarm.
            if SUPERVISOR.is_stopping() && shards.len() < self.shards.len() {
                return;
            }
            let mut sample = counters.sample(&shards);
            self.judge_calls(&mut observed, &mut sample);
            self.alarms(shards.len());
            let totals = self.meter.lock().add(unix_ms(), sample);
            if let Some((history, totals)) = self.history.as_ref().zip(totals) {
                history.add_load(totals.at_ms, totals.trunks.into_iter().collect());
            }
            self.beat.next(LOOK_EVERY).await;
        }
    }

    /// Judges the calls that wait in the queue, and adds the load of the trunks to `sample`.
    fn judge_calls(&self, observed: &mut Receiver<Observed>, sample: &mut LoadSample) {
        let running = self.reports.running.load();
        let routing = &running.core.routing;
        for trunk in routing.trunks().filter(|trunk| trunk.calls() > 0) {
            sample.calls.entry(Arc::clone(trunk.name())).or_default().concurrent =
                trunk.calls().into();
        }
        let (mut health, now_ms) = (self.health.lock(), unix_ms());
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
        let set = &running.config.alarm_thresholds;
        let thresholds = |name: &str| set.get(name).copied().unwrap_or_default();
        health.traffic.judge(now_ms, thresholds, |name, check| {
            muted.get(name).is_some_and(|checks| checks.contains(&check))
        });
    }

    fn report_alarms(&self, node: &str, changes: &[LoggedAlarm]) {
        changes.iter().for_each(|change| self.notify(change));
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
        let mut written = Instant::now();
        self.unsaved.notify_one();
        let mut is_failing = false;
        loop {
            let pause = if is_failing { SLOW_EVERY } else { LOOK_EVERY };
            sleep(pause).await;
            let is_unsaved = timeout(SLOW_EVERY - pause, self.unsaved.notified()).await.is_ok();
            let is_changed = is_unsaved || is_failing || written.elapsed() >= SAVE_EVERY;
            let monitor = Arc::clone(&self);
            let saving = tokio::task::spawn_blocking(move || monitor.save(is_changed));
            let Ok(result) = saving.await else { return };
            if let (Err(error), false) = (&result, is_failing) {
                tracing::warn!(%error, "cannot write alarms.json: a restart would end the alarms");
            }
            is_failing = result.is_err();
            if is_changed {
                written = Instant::now();
            }
        }
    }

    async fn measure_disks(self: Arc<Self>) {
        loop {
            let running = self.reports.running.load_full();
            let disks = tokio::task::spawn_blocking(move || resources::disks(&running.config));
            let Ok(disks) = disks.await else { return };
            *self.disks.lock() = disks;
            sleep(SLOW_EVERY).await;
        }
    }

    /// A node that was removed cannot end the alarms that it has left in the copies of its history.
    async fn end_alarms_of_removed_nodes(
        self: Arc<Self>,
        cluster: Arc<Replication>,
        history: History,
    ) {
        let mut before = BTreeSet::new();
        loop {
            let names: BTreeSet<String> = cluster
                .handle
                .read(|tables| tables.members().map(|(_, row)| row.name.clone()).collect());
            for name in
                before.difference(&names).filter(|name| ***name != *self.reports.running.node())
            {
                history.end_alarms_of(name);
            }
            before = names;
            sleep(SLOW_EVERY).await;
        }
    }

    /// The calls of a trunk may move to another node with a floating address. Only that node can
    /// then see that the cause of an alarm has ended.
    async fn end_idle_alarms(self: Arc<Self>, cluster: Arc<Replication>) {
        loop {
            sleep(SLOW_EVERY).await;
            if !self.health.lock().traffic.has_idle_alarm(unix_ms()) {
                continue;
            }
            for channel in members::others(&cluster.handle).into_iter().flat_map(|m| m.channel) {
                let mut client =
                    TrunksClient::new(channel).max_decoding_message_size(REPLY_BYTES_MAX);
                let reply = timeout(ANSWER_WITHIN, client.list(pb::ListTrunksRequest {})).await;
                let Ok(Ok(reply)) = reply else { continue };
                let mut health = self.health.lock();
                for trunk in reply.into_inner().trunks {
                    health.traffic.passed_elsewhere(unix_ms(), &trunk.name, &trunk.passed_checks);
                }
            }
        }
    }
}

/// The counters at the previous sample.
struct Counters {
    at: Instant,
    cpu_seconds: f64,
    /// By shard, because one may not answer.
    attempts: BTreeMap<usize, u64>,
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
