//! This node's part in a cluster. It starts with the node and stops after the shards.

mod log_alarms;
mod moving_away;
mod standby_alarm;

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use arc_swap::{ArcSwap, ArcSwapOption};
use parking_lot::Mutex;
use sbc_base::alarm::{Alarm, AlarmKind};
use sbc_base::metrics::{Sample, Source, number, samples};
use sbc_base::supervisor::{SUPERVISOR, supervised};
use sbc_cdrs::ended::{self, EndedCalls, SearchRequest, Settler};
use sbc_cdrs::sinks::Sinks;
use sbc_cloud::steward::MOVE_WITHIN;
use sbc_cluster::{
    Admission, CertificateFault, Command, Config, DiskFault, Handle as ClusterHandle, JoinKey,
    NodeState, ProposeError, Timer,
};
use sbc_config::{ClusterConfig, JoinToken, Keys};
use sbc_contract::digest::NonceKey;
use sbc_contract::ids::HintKey;
use sbc_contract::net::Interface;
use sbc_contract::routing::Table;
use sbc_contract::{Duties, Input, ProxyKey};
use sbc_edge::shard::delivery::Delivery;
use sbc_edge::transport::remote_flow;
use sbc_guardian::{Cover, Guardian, Ward};
use sbc_store::bans::ClusterBans;
use sbc_store::beat::Beat;
use sbc_store::binding::Names;
use sbc_store::cdr_search::CdrSearch;
use sbc_store::cloud::{self, Cloud};
use sbc_store::cluster::{ClusterStore, Parts};
use sbc_store::commit::Store;
use sbc_store::events::publish_all;
use sbc_store::holders::Holders;
use sbc_store::items::ClusterItems;
use sbc_store::journal::Journal;
use sbc_store::link::{Link, LinkStats};
use sbc_store::registrants::{PROBING_SHARD, Registrants};
use sbc_store::shares::{INPUTS_MAX, ShareKeeper, ShareStats};
use sbc_store::stats::StoreStats;
use sbc_store::table_follower::{FollowerStats, TableFollower};
use sbc_store::takeover::{Driver, KernelDevices, OwnVersion, TakeoverHandle, regrouped};
use sbc_store::user_follower::UserFollower;
use sbc_store::versions::ClusterVersions;
use tokio::runtime::Runtime;
use tokio::sync::{Notify, mpsc, oneshot};

use crate::assembly::Assembly;
use crate::component::Component;
use crate::fence::{self, Fencing};
use crate::{membership, peers};

/// The time that a node may take to join its cluster. Not used by one that does not join.
const JOIN_WITHIN: Duration = Duration::from_secs(60);
const LOOK_EVERY: Duration = Duration::from_millis(20);
/// The time that a removed node waits to leave the membership, and the time that the others then
/// have to write that to disk.
const PARTING: Duration = Duration::from_secs(10);
const PARTED: Duration = Duration::from_millis(500);
/// The time that it may take to give up the floating addresses at the end.
const RELEASE_WITHIN: Duration = Duration::from_secs(1);
/// The time that a node that stops waits for the CDRs of its last calls to be safe.
const SETTLE_WITHIN: Duration = Duration::from_secs(2);
/// The time allowed for writing unsettled CDRs to disk: those of calls whose end the cluster does
/// not know.
const FLUSH: Duration = Duration::from_secs(2);
/// The time for which a node that has just joined waits for the tables before it takes calls.
const TABLES_WITHIN: Duration = Duration::from_secs(60);
/// The time in which the cluster changes the group of an address, once the members that have stopped
/// are declared down.
const REGROUP_WITHIN: Duration = Duration::from_secs(5);

/// A running cluster node and the tasks around it.
pub struct Replication {
    pub handle: ClusterHandle,
    pub is_witness: bool,
    pub store: Arc<ClusterStore>,
    pub(crate) beat: Beat,
    timing: sbc_cluster::Timing,
    /// The data directory.
    data: PathBuf,
    delivery: Arc<Delivery>,
    holders: Arc<Holders>,
    names: Arc<Names>,
    followed: Arc<FollowerStats>,
    linked: Arc<LinkStats>,
    routing: Arc<ArcSwapOption<Table>>,
    shared: Arc<ShareStats>,
    share_inputs: mpsc::Sender<sbc_contract::shares::Input>,
    /// The other end of `share_inputs`, until the task that adjusts the shares starts.
    requests: Mutex<Option<mpsc::Receiver<sbc_contract::shares::Input>>>,
    interfaces: Arc<ArcSwap<Vec<Interface>>>,
    /// Wakes the task of the registrations with trunks.
    reconfigured: Arc<Notify>,
    /// Set once this node no longer registers with trunks.
    leaving: Arc<AtomicBool>,
    /// Calls that have ended here and are not settled yet.
    pub ended: EndedCalls,
    searches: Mutex<Option<mpsc::Receiver<SearchRequest>>>,
    /// Finds CDRs on other nodes.
    pub cdrs: Arc<CdrSearch>,
    /// Bans of the whole cluster.
    pub bans: ClusterBans,
    /// Small records that all nodes share, such as users and subscriptions.
    pub items: ClusterItems,
    /// The versions of the configuration.
    pub versions: ClusterVersions,
    /// The recent changes of operators and portals.
    pub journal: Journal,
    written: Arc<StoreStats>,
    taken: Arc<TakeoverHandle>,
    cloud: OnceLock<Arc<Cloud>>,
    /// `None` in a simulation.
    guardian: Option<Arc<Guardian>>,
    /// Receives the end of the thread that keeps the floating addresses.
    takeover: Mutex<Option<oneshot::Receiver<()>>>,
}

/// The keys that all nodes of the cluster share. A node that has just joined waits for the tables.
///
/// # Errors
/// If no member has sent the tables in time.
pub fn keys(handle: &ClusterHandle) -> anyhow::Result<Keys> {
    let until = Instant::now() + TABLES_WITHIN;
    loop {
        let secrets =
            ["shard hints", "nonces", "media certificate", "proxy"].map(|l| handle.secret(l));
        if let [Some(hint), Some(nonce), Some(certificate), Some(proxy)] = secrets {
            let node = Some(remote_flow::node_number(handle.id()));
            let (hint, nonce) = (HintKey::derive(&hint), NonceKey(nonce));
            return Ok(Keys { hint, nonce, certificate, proxy: ProxyKey::new(proxy), node });
        }
        if Instant::now() >= until {
            anyhow::bail!("cluster: the members have not sent this node the cluster's state");
        }
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Lets a node act as a later release in tests of updates: `SBC_TEST_FORMAT` is the log format that
/// it can read. Debug builds only.
#[cfg(debug_assertions)]
fn emulated(mut config: Config) -> Config {
    if let Some(format) = std::env::var("SBC_TEST_FORMAT").ok().and_then(|n| n.parse().ok()) {
        config.format = format;
        config.software = format!("{}-format-{format}", config.software);
    }
    config
}

#[cfg(not(debug_assertions))]
fn emulated(config: Config) -> Config {
    config
}

/// Lets a test with little traffic see the log compacted: `SBC_TEST_SNAPSHOT_BYTES` lowers the growth of
/// the log between two snapshots, and the part of the log that is kept behind a snapshot.
fn with_short_log(mut config: Config) -> Config {
    if let Some(bytes) = std::env::var("SBC_TEST_SNAPSHOT_BYTES").ok().and_then(|n| n.parse().ok())
    {
        let limits = &mut config.limits;
        limits.snapshot_log_bytes = limits.snapshot_log_bytes.min(bytes);
        limits.keep_log_bytes = limits.keep_log_bytes.min(bytes / 4);
    }
    config
}

/// Starts the cluster node and the task that carries out its decisions, if the node has a cluster.
///
/// # Errors
/// A data directory that cannot be used, a cluster that cannot be joined, netlink refused.
pub fn join(node: &mut Assembly) -> anyhow::Result<()> {
    let Some(config) = &node.config.cluster else { return Ok(()) };
    let name = &*node.config.node.name;
    let fencing = Fencing::open(name, config);
    let config = &ClusterConfig { timing: fencing.timing(config.timing), ..config.clone() };
    let made = Config {
        origin: membership::origin(config),
        witness: config.witness,
        key: config.join.as_ref().and_then(|join| match &join.token {
            JoinToken::Key(secret) => JoinKey::derive(secret.expose().as_bytes()),
            JoinToken::Text(_) | JoinToken::File(_) => None,
        }),
        join_within: config.join.as_ref().map_or(JOIN_WITHIN, |join| join.within),
        register: config.register.clone(),
        listen: config.listen,
        advertise: config.advertise.clone(),
        software: env!("CARGO_PKG_VERSION").to_owned(),
        timing: config.timing,
        balance: config.balance,
        ..Config::new(&config.data, name)
    };
    let made = with_short_log(emulated(made));
    let handle = membership::start(config, made)?;
    // A node that has just joined has no tables yet.
    let address = config.advertise.clone().or(config.listen.map(|it| it.to_string()));
    keys(&handle).map_err(|error| {
        // The node has no alarms yet.
        for fault in handle.certificate_faults() {
            tracing::error!(%fault, "certificate of the cluster");
        }
        let address = address.unwrap_or_default();
        anyhow::anyhow!(
            "{error}. They must reach it at {address}: check `advertise` and the firewall"
        )
    })?;
    membership::check_role(&handle, config)?;
    tokio::spawn(fence::publish(handle.clone(), name.to_owned(), fencing.obstacle()));
    let (guardian, ward) = Guardian::start(&handle, config).context("guardian")?;
    let takeover = |handle, delivery| start_takeover(handle, delivery, config, fencing, ward);
    let (mut replication, settler) = connect(node, handle, config, takeover)?;
    replication.guardian = Some(guardian);
    settler.spawn().context("the thread for the ends of calls")?;
    await_groups(&replication.handle, config)?;
    let clock = replication.handle.clock().clone();
    sbc_files::time::follow(move || {
        let now = clock.now();
        (now.unix_ms, now.offset_ms)
    });
    media_anchor::follow_time(sbc_files::time::unix_ms);
    replication.add_to(node);
    Ok(())
}

/// Refuses a configuration that gives a floating address another group than the cluster does: a
/// takeover would give calls to another node than their address. The tables may still be behind, and
/// the cluster adopts the new group if all living members have it and no call is up.
fn await_groups(handle: &ClusterHandle, config: &ClusterConfig) -> anyhow::Result<()> {
    let mut until = Instant::now() + TABLES_WITHIN;
    while let Some(conflict) = handle.read(|tables| regrouped(tables, &config.addresses)) {
        if handle.lease_valid() {
            until = until.min(Instant::now() + config.timing.handover + REGROUP_WITHIN);
        }
        if Instant::now() >= until {
            anyhow::bail!(
                "cluster: {conflict}. Start with the former group. To change a group, stop all \
                 nodes so that no call is left, then start them with the new files"
            );
        }
        std::thread::sleep(LOOK_EVERY);
    }
    Ok(())
}

/// The handle of a running takeover task, and the signal of its end.
pub type RunningTakeover = (Arc<TakeoverHandle>, oneshot::Receiver<()>);

/// Connects a running cluster node to the shards. The simulation begins here, with a cluster node
/// and devices of its own. The caller runs the [`Settler`], and calls [`Replication::add_to`].
///
/// # Errors
/// A data directory that cannot be used, or the error of `start_takeover`.
pub fn connect(
    node: &Assembly,
    handle: ClusterHandle,
    config: &ClusterConfig,
    start_takeover: impl FnOnce(ClusterHandle, Arc<Delivery>) -> anyhow::Result<RunningTakeover>,
) -> anyhow::Result<(Replication, Settler)> {
    let delivery = Arc::new(Delivery::new(node.shards.handles.clone()));
    let holders = Arc::new(Holders::default());
    tokio::spawn(supervised("holders of addresses", Arc::clone(&holders).follow(handle.clone())));
    let names = Arc::new(Names::default());
    let linked = Arc::new(LinkStats::default());
    let (ask, requests) = mpsc::channel(INPUTS_MAX);
    let stats = Arc::new(StoreStats::default());
    let (search, searches) = mpsc::channel(1);
    let (ended, settler) = Settler::new(ended::Parts {
        handle: handle.clone(),
        name: &node.config.node.name,
        data: &config.data,
        delivery: Arc::clone(&delivery),
        sink: node.get()?,
        searches: search,
    })
    .context("CDRs that wait for the cluster")?;
    let items = ClusterItems::new(handle.clone());
    let (taken, takeover) = start_takeover(handle.clone(), Arc::clone(&delivery))?;
    let store = ClusterStore::new(Parts {
        ended: ended.clone(),
        nas: node.find::<Arc<Sinks>>().map(|sinks| sinks.nas_address()).unwrap_or_default(),
        node_name: Arc::from(&*node.config.node.name),
        items: items.clone(),
        stats,
        reservations: ask.clone(),
        handle: handle.clone(),
        delivery: Arc::clone(&delivery),
        holders: Arc::clone(&holders),
        takeover: Arc::clone(&taken),
        names: Arc::clone(&names),
        mode: config.failover,
        linked: Arc::clone(&linked),
    });
    let store = Arc::new(store);
    let written = Arc::clone(&store.stats);
    let bans = ClusterBans::new(handle.clone());
    tracing::info!(node = handle.id().0, data = %config.data.display(), "cluster node started");
    let followed = Arc::default();
    let replication = Replication {
        is_witness: config.witness,
        beat: node.beat,
        timing: config.timing,
        data: config.data.clone(),
        ended,
        searches: Mutex::new(Some(searches)),
        delivery,
        holders,
        names,
        followed,
        linked,
        routing: Arc::default(),
        shared: Arc::default(),
        share_inputs: ask,
        requests: Mutex::new(Some(requests)),
        interfaces: Arc::default(),
        reconfigured: Arc::default(),
        leaving: Arc::default(),
        cdrs: Arc::new(CdrSearch::new(handle.clone())),
        versions: ClusterVersions::new(handle.clone()),
        journal: Journal::new(handle.clone(), items.clone()),
        handle,
        store,
        bans,
        items,
        written,
        taken,
        cloud: OnceLock::new(),
        guardian: None,
        takeover: Mutex::new(Some(takeover)),
    };
    Ok((replication, settler))
}

/// Starts the thread that keeps the floating addresses. It has a higher priority than the others and
/// shares its runtime with no other task: the kernel drops an address that is not refreshed in time.
/// The receiver learns of its end.
fn start_takeover(
    handle: ClusterHandle,
    delivery: Arc<Delivery>,
    config: &ClusterConfig,
    fencing: Fencing,
    ward: Ward,
) -> anyhow::Result<RunningTakeover> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let devices = KernelDevices::open(config, handle.clone(), fencing.into_permit())
        .context("floating addresses")?;
    let takeover = Driver::new(handle, delivery, config, devices).with_timer(Timer::new(&runtime)?);
    let taken = takeover.handle();
    let (ended, end) = oneshot::channel();
    std::thread::Builder::new().name("sbc-addresses".to_owned()).spawn(move || {
        let _watch = SUPERVISOR.watch("floating addresses");
        // Without the privilege the thread keeps its priority; the cluster's own thread logs that.
        sbc_cluster::raise_priority();
        ward.run(|| runtime.block_on(takeover.run()));
        // The receiver is gone if the node stops without waiting.
        let _ = ended.send(());
    })?;
    Ok((taken, end))
}

/// Starts the provider of a cloud, and the tasks that need the shards' configuration.
pub fn follow(node: &mut Assembly) -> anyhow::Result<()> {
    let Some(cluster) = node.find::<Arc<Replication>>() else { return Ok(()) };
    let core: Arc<sbc_contract::Config> = node.get()?;
    if let Some(config) = node.config.cluster.as_ref().and_then(|own| own.cloud.as_ref()) {
        let parts = cloud::Parts {
            name: &node.config.node.name,
            handle: cluster.handle.clone(),
            takeover: Arc::clone(&cluster.taken),
            elsewhere: Arc::clone(&core.elsewhere),
            metrics: node.metrics.cloud.clone(),
        };
        let cloud = Cloud::start(config, parts).context("[cluster.cloud]")?;
        cluster.cloud.get_or_init(|| cloud);
    }
    cluster.follow(&core);
    let events = publish_all(cluster.handle.subscribe(), node.events.clone());
    node.spawn("events of the cluster", events);
    Ok(())
}

impl Replication {
    pub fn add_to(self, node: &mut Assembly) {
        node.metrics.register(Arc::clone(&self.ended.stats));
        node.member = (!self.is_witness).then(|| self.handle.clone());
        node.put::<Arc<dyn Store>>(self.store.clone());
        node.add_with_metrics(self);
    }

    /// The cluster as the components get it, by the rule of [`Assembly::member`].
    pub(crate) fn for_components(node: &Assembly) -> Option<Arc<Self>> {
        node.find::<Arc<Self>>().filter(|cluster| !cluster.is_witness)
    }

    pub fn cloud(&self) -> Option<&Cloud> {
        self.cloud.get().map(Arc::as_ref)
    }

    /// The floating addresses that are on this node's devices, and that a cloud has delivered to it.
    pub(crate) fn reachable_addresses(&self) -> Vec<std::net::IpAddr> {
        let (mut placed, cloud) = (self.taken.status().placed, self.taken.cloud());
        let group = |ip: String| self.handle.read(|tables| Some(tables.address(&ip)?.group));
        placed
            .retain(|ip| group(ip.to_string()).is_some_and(|it| !cloud.undelivered.contains(&it)));
        placed
    }

    /// The time that a cloud may add to a planned move.
    pub fn cloud_time(&self) -> Duration {
        if self.cloud().is_some() { MOVE_WITHIN } else { Duration::ZERO }
    }

    /// Whether this node drains, and still serves an address that the cloud has yet to move.
    pub fn awaits_cloud(&self) -> bool {
        let id = self.handle.id();
        self.cloud().is_some()
            && !self.taken.cloud().may_hand_over
            && self.handle.read(|tables| {
                tables.node(id).is_some_and(|node| node.state == NodeState::Draining)
                    && tables.addresses().any(|(_, row)| row.holder == Some(id))
            })
    }

    /// Starts the tasks that need the shared keys, such as the one that gives the
    /// shards what other nodes write.
    fn follow(&self, core: &sbc_contract::Config) {
        self.configured(core);
        if self.is_witness {
            return;
        }
        self.holders.publish_to(&core.elsewhere, &self.handle);
        let follow = TableFollower {
            handle: self.handle.clone(),
            bans: self.bans.clone(),
            delivery: Arc::clone(&self.delivery),
            names: Arc::clone(&self.names),
            hints: core.hint_key,
            stats: Arc::clone(&self.followed),
        };
        tokio::spawn(supervised("tables", follow.run()));
        tokio::spawn(supervised("items", self.items.clone().follow()));
        let users = UserFollower {
            handle: self.handle.clone(),
            items: self.items.clone(),
            delivery: Arc::clone(&self.delivery),
            names: Arc::clone(&self.names),
            hints: core.hint_key,
            stats: Arc::clone(&self.followed),
            live: Mutex::default(),
            shown_calls: Mutex::default(),
        };
        tokio::spawn(supervised("state of users", users.run()));
        let link = Link {
            handle: self.handle.clone(),
            delivery: Arc::clone(&self.delivery),
            names: Arc::clone(&self.names),
            hints: core.hint_key,
            stats: Arc::clone(&self.linked),
            cdrs: Arc::clone(&self.cdrs),
            shares: self.share_inputs.clone(),
            takeover: Arc::clone(&self.taken),
        };
        tokio::spawn(supervised("link between nodes", link.run()));
        if let Some(requests) = self.requests.lock().take() {
            let keeper = ShareKeeper {
                handle: self.handle.clone(),
                timing: self.timing,
                routing: Arc::clone(&self.routing),
                stats: Arc::clone(&self.shared),
                delivery: Arc::clone(&self.delivery),
                guard: core.guard.clone(),
            };
            tokio::spawn(supervised("shares of limits", keeper.run(requests, self.beat)));
        }
        let registrants = Registrants {
            handle: self.handle.clone(),
            routing: Arc::clone(&self.routing),
            interfaces: Arc::clone(&self.interfaces),
            delivery: Arc::clone(&self.delivery),
            reconfigured: Arc::clone(&self.reconfigured),
            leaving: Arc::clone(&self.leaving),
            takeover: Arc::clone(&self.taken),
            has_cloud: self.cloud().is_some(),
        };
        tokio::spawn(supervised("registrations with trunks", registrants.run(self.beat)));
        // The first write of this run shows the other nodes that the previous run has ended.
        self.handle.submit(sbc_cluster::Command::set_counts(&[]), Duration::from_secs(5), |_| {});
    }

    /// Waits for a write, and returns whether it has passed. Then the tables have the whole log.
    pub(crate) async fn catch_up(&self) -> bool {
        // No item has this name.
        let nothing = sbc_cluster::Command::delete_item(sbc_store::users::OWNERS);
        self.items.write(nothing).await.is_ok()
    }

    /// Must be called with each new configuration.
    pub(crate) fn configured(&self, core: &sbc_contract::Config) {
        self.names.set(&core.interfaces);
        self.store.configured(core);
        self.interfaces.store(Arc::new(core.interfaces.clone()));
        core.routing.share_limits();
        self.routing.store(Some(Arc::clone(&core.routing)));
        self.reconfigured.notify_one();
        // A full queue wakes the task too.
        let _ = self.share_inputs.try_send(sbc_contract::shares::Input::Tick);
    }

    /// A removed node keeps voting until the others no longer need its vote: otherwise they might
    /// never have a majority again.
    fn wait_until_left(&self) {
        let id = self.handle.id();
        if self.handle.read(|tables| tables.nodes().next().is_none() || tables.node(id).is_some()) {
            return;
        }
        let until = Instant::now() + PARTING;
        while self.handle.is_leaving() && Instant::now() < until {
            std::thread::sleep(LOOK_EVERY);
        }
        std::thread::sleep(PARTED);
    }

    /// The requests to look for CDRs in the files of all nodes; `None` after the first call.
    pub fn take_searches(&self) -> Option<mpsc::Receiver<SearchRequest>> {
        self.searches.lock().take()
    }

    /// Gives the last calls time to get their CDRs onto two disks. Others wait for the next start.
    fn wait_until_settled(&self) {
        self.ended.release_all();
        let until = Instant::now() + SETTLE_WITHIN;
        while !self.ended.is_settled() && self.handle.lease_valid() && Instant::now() < until {
            std::thread::sleep(LOOK_EVERY);
        }
    }

    /// Removes this node's registrations with trunks, as no other node is left to keep them.
    pub fn withdraw_registrations(&self) {
        self.leaving.store(true, Ordering::Relaxed);
        let duties = Duties { all: Vec::new(), withdraw: true };
        self.delivery.deliver(PROBING_SHARD, Input::Duties(duties));
    }

    /// The reason why this node should get no new calls; `None` if it is ready.
    pub fn unready(&self) -> Option<&'static str> {
        if self.taken.own_version() == OwnVersion::Missing {
            return Some("no configuration");
        }
        if !self.handle.lease_valid() {
            return Some("no lease: no majority confirms this node");
        }
        match self.handle.member_states().get(&self.handle.id()) {
            Some(NodeState::Up) if self.taken.status().is_stranded => Some("draining"),
            Some(NodeState::Up) if self.taken.status().is_behind => {
                Some("applying the configuration")
            }
            Some(NodeState::Up) => None,
            Some(NodeState::Joining) | None => Some("joining the cluster"),
            Some(NodeState::Draining | NodeState::Drained) => Some("draining"),
            Some(NodeState::Down) => Some("declared down"),
        }
    }

    /// The protection of this node's calls against the death of its process.
    pub fn cover(&self) -> Option<Cover> {
        self.guardian.as_ref().map(|guardian| guardian.cover())
    }

    /// Must be called whenever an operator or the stop of the process closes this node to new
    /// calls, or opens it.
    pub fn set_admission(&self, admission: Admission) {
        self.taken.set_admission(admission);
    }

    /// Whether the cluster has this node as draining or drained.
    pub(crate) fn is_out_of_service(&self) -> bool {
        let state = self.handle.read(|tables| tables.node(self.handle.id()).map(|row| row.state));
        matches!(state, Some(NodeState::Draining | NodeState::Drained))
    }

    /// Whether this node serves in spite of an operator's drain, because the others have failed.
    pub(crate) fn is_last_resort(&self) -> bool {
        self.handle.read(|tables| tables.is_last_resort(self.handle.id()))
    }

    /// Must be called whenever the node has applied a configuration, or has failed at a version.
    pub fn set_own_version(&self, own: OwnVersion) {
        self.taken.set_own_version(own);
    }

    /// Undoes a drain, if there is one.
    ///
    /// # Errors
    /// If the cluster cannot commit the change.
    pub async fn take_back_drain(&self) -> Result<(), ProposeError> {
        let id = self.handle.id();
        if self.is_last_resort() {
            self.handle.propose(Command::unmark_drain(id)).await?;
        }
        if self.is_out_of_service() {
            self.handle.propose(Command::drain(id, true)).await?;
        } else {
            // A drain that has timed out may still be committed. This command follows it in the log.
            self.handle.submit(Command::drain(id, true), self.timing.propose, drop);
        }
        self.taken.undo_drain();
        Ok(())
    }
}

impl Component for Replication {
    /// Stops the cluster node and gives up the floating addresses; all accepted commands are then
    /// on disk. Blocks for seconds if calls have just ended, or this node has just been removed.
    fn stop(&self, runtime: &Runtime) {
        self.wait_until_left();
        self.wait_until_settled();
        self.handle.stop();
        self.ended.flush(FLUSH);
        let end = self.takeover.lock().take();
        let Some(end) = end else { return };
        // The timeout is created inside the future, because it needs the runtime's clock.
        let ended = runtime.block_on(async { tokio::time::timeout(RELEASE_WITHIN, end).await });
        if ended.is_err() {
            tracing::error!("floating addresses were not given up in time: the kernel will");
        }
    }

    fn alarms(&self) -> Vec<Alarm> {
        let mut alarms: Vec<Alarm> = self.ended.alarm().into_iter().collect();
        let (core, has_lease) = (self.handle.status().core, self.handle.lease_valid());
        alarms.extend(self.handle.read(|tables| log_alarms::check(tables, &core, has_lease)));
        if has_lease {
            let (id, voters) = (self.handle.id(), core.voters);
            alarms.extend(self.handle.read(|tables| standby_alarm::check(tables, id, &voters)));
        } else {
            let problem = "calls are unprotected, floating addresses are given up";
            alarms.push(Alarm::new(AlarmKind::Quorum, "no quorum", problem));
        }
        if let Some(fault) = self.handle.disk_fault() {
            let disk = format!("disk of {}", self.data.display());
            let kind = match fault {
                DiskFault::Damaged(_) => AlarmKind::Disk,
                DiskFault::Full | DiskFault::Failed(_) | DiskFault::Hung => AlarmKind::Quorum,
            };
            alarms.push(Alarm::new(kind, disk, fault));
        }
        for fault in self.handle.certificate_faults() {
            let kind = match fault {
                CertificateFault::OwnRefused | CertificateFault::PeerRefused => AlarmKind::Clock,
                CertificateFault::NotRenewed(_) => AlarmKind::Certificate,
            };
            alarms.push(Alarm::new(kind, "certificate of the cluster", fault));
        }
        let time = self.handle.clock().now();
        if time.is_corrected() {
            let relation = if time.ahead_ms > 0 { "ahead of" } else { "behind" };
            let seconds = time.ahead_ms.unsigned_abs().saturating_add(500) / 1_000;
            let problem = format!(
                "the clock is {seconds} s {relation} the cluster's time, which this node uses"
            );
            alarms.push(Alarm::of_kind(AlarmKind::Clock, problem));
        }
        let status = self.taken.status();
        let links = status.link_faults.iter().filter(|_| status.is_link_lost);
        let mut faults: Vec<String> = links.map(ToString::to_string).collect();
        for gateway in &status.lost_gateways {
            faults
                .push(format!("gateway {} does not answer on {}", gateway.address, gateway.device));
        }
        if !faults.is_empty() {
            alarms.push(Alarm::of_kind(AlarmKind::Link, faults.join("; ")));
        }
        let problems = status.address_problems.iter();
        alarms.extend(problems.map(|problem| Alarm::of_kind(AlarmKind::Address, problem)));
        alarms.extend(self.taken.cloud().alarms.clone());
        alarms
    }
}

impl Source for Replication {
    fn samples(&self, out: &mut Vec<Sample>) {
        peers::samples(&self.handle, out);
        fence::samples(&self.handle, out);
        let (written, taken, bans) = (&self.written, self.taken.status(), self.bans.stats());
        let ahead_ms = self.handle.clock().now().ahead_ms;
        let sign = if ahead_ms < 0 { -1.0 } else { 1.0 };
        let clock_offset_s = sign * number(ahead_ms.unsigned_abs()) / 1e3;
        samples! { out;
            /// 1 while this node is in contact with a majority; alert at 0.
            gauge "sbc_cluster_quorum" = self.handle.lease_valid();
            /// This machine's wall clock minus the time on which most nodes agree.
            gauge "sbc_cluster_clock_offset_seconds" = clock_offset_s;
            /// Corruptions found and rewritten in the Raft log or snapshot; replace the disk.
            counter "sbc_cluster_disk_damages" = self.handle.damages_found();
            /// Call state writes committed to the cluster.
            counter "sbc_cluster_writes_committed" = &written.committed;
            /// Call state writes not committed in time; those calls lack failover protection.
            counter "sbc_cluster_writes_failed" = &written.failed;
            /// Call state writes rejected because another node now owns the call.
            counter "sbc_cluster_writes_fenced" = &written.fenced;
            /// Bytes of replicated call state written.
            counter "sbc_cluster_record_bytes" = &written.bytes;
            /// Calls taken over from another node.
            counter "sbc_cluster_calls_adopted" = taken.adopted;
            /// Calls given to another node.
            counter "sbc_cluster_calls_lost" = taken.lost;
            /// Calls corrected by the periodic consistency check: missing on this node, or no
            /// longer owned by it.
            counter "sbc_cluster_calls_repaired" = taken.repaired;
            /// Replicated calls whose state could not be read; alert above 0.
            counter "sbc_cluster_records_unreadable" = taken.unreadable;
            /// Calls ended at a takeover because their SRTP keys were lost, as after a full cluster
            /// restart.
            counter "sbc_cluster_keys_lost" = taken.keyless;
            /// Registration bindings written to or deleted from the cluster.
            counter "sbc_cluster_bindings_written" = &written.bindings;
            /// Bindings not committed in time; the write is retried.
            counter "sbc_cluster_bindings_failed" = &written.bindings_failed;
            /// Subscriptions written to or deleted from the cluster.
            counter "sbc_cluster_subscriptions_written" = &written.subscriptions;
            /// Subscriptions not committed in time. Until refreshed, they do not survive a node
            /// failure.
            counter "sbc_cluster_subscriptions_failed" = &written.subscriptions_failed;
            /// Users whose bindings this node updated after another node changed them.
            counter "sbc_cluster_bindings_followed" = &self.followed.users;
            /// Replicated bindings that are unusable here: from a newer release, or on an unknown
            /// interface.
            counter "sbc_cluster_bindings_unreadable" = &self.followed.unreadable;
            /// Updates of this node's share of cluster-wide limits.
            counter "sbc_cluster_shares_written" = &self.shared.written;
            /// Updates of this node's share of cluster-wide limits that were not committed in time.
            counter "sbc_cluster_shares_failed" = &self.shared.failed;
            /// SIP messages passed on to the node that owns their dialog, transaction or
            /// connection.
            counter "sbc_cluster_relayed_out" = &self.linked.sent;
            /// SIP messages that another node passed on to this one.
            counter "sbc_cluster_relayed_in" = &self.linked.received;
            /// SIP messages lost between nodes: not connected, queue full, unreadable.
            counter "sbc_cluster_relay_failures" = &self.linked.failed;
            /// Active bans, cluster-wide.
            gauge "sbc_cluster_bans" = self.handle.read(|tables| tables.bans().count());
            /// Bans and unbans that this node wrote to the cluster.
            counter "sbc_cluster_bans_proposed" = &bans.written;
            /// Bans that were not committed in time, or found the table full.
            counter "sbc_cluster_bans_failed" = &bans.failed;
            /// Bans not replicated or applied because they cover a trusted network.
            counter "sbc_cluster_bans_trusted" = &bans.trusted;
            /// Small replicated items, such as subscriptions, users and stored messages.
            gauge "sbc_cluster_items" = self.handle.read(|tables| tables.len(sbc_cluster::Table::Items));
            /// Small replicated items that this node wrote or deleted.
            counter "sbc_cluster_items_written" = &self.items.stats().written;
            /// Small replicated items not written in time, or rejected by a full table.
            counter "sbc_cluster_items_failed" = &self.items.stats().failed;
            /// Virtual IPs claimed.
            counter "sbc_cluster_addresses_taken" = taken.addresses_taken;
            /// Virtual IPs released.
            counter "sbc_cluster_addresses_released" = taken.addresses_released;
            /// 1 while a virtual IP's network device has no link. Other nodes then take over.
            gauge "sbc_cluster_link_lost" = taken.is_link_lost;
            /// Failures to claim, refresh or release a virtual IP; alert above 0.
            counter "sbc_cluster_address_errors" = taken.address_errors;
            /// Virtual IPs claimed or refreshed while the last lease renewal was already old. If
            /// the node hangs at that moment, it could keep the address beyond `handover`. If this
            /// keeps rising, raise `handover`.
            counter "sbc_cluster_address_late" = taken.address_late;
        }
    }
}
