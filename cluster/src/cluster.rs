//! Builds a node from its parts: directory, core, writer, channel, driver.

use std::collections::HashMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::Runtime;
use tokio::sync::broadcast;

use crate::channel::bootstrap::{self, BootstrapResult};
use crate::channel::join::{self, Seeds};
use crate::channel::pki::{Ca, Files, PkiError, Request, SECRET};
use crate::channel::rejoin::Unusable;
use crate::channel::validity::Times;
use crate::channel::{Channel, Setup, etcd, founding, rejoin};
use crate::config::{Config, Discovery, Origin};
use crate::driver::{Driver, Published, Reopen, Repair};
use crate::error::StartError;
use crate::handle::{Events, Handle, Shared};
use crate::mailbox::Mailbox;
use crate::priority::raise_priority;
use crate::raft_node::{LeaseCell, RaftNode, RaftNodeConfig};
use crate::seal::SealKeys;
use crate::state::{Node, Position, Tables};
use crate::store::{self, Identity, Log, Opened, Room, Scrubber, Snapshots, StoreError, Writer};
use crate::timer::Timer;
use crate::types::NodeId;
use crate::{clock, recover};

/// Events kept for a slow subscriber.
const EVENTS_MAX: usize = 8_192;
/// Changed rows kept for a slow subscriber.
const CHANGES_MAX: usize = 32_768;

/// The time for which all nodes must be up before the leader balances the address groups.
const BALANCE_AFTER: Duration = Duration::from_secs(60);

/// Entry point of the crate.
pub struct Cluster;

impl Cluster {
    /// Starts a node on threads of its own. Opens its directory, or creates it as
    /// [`Config::origin`] says. Blocks while the node joins, a minute at most.
    pub fn start(config: Config) -> Result<Handle, StartError> {
        config.check()?;
        // Start on a separate thread: the caller may be inside a runtime, where it cannot block on
        // ours.
        let starter = std::thread::Builder::new()
            .name("sbc-start".to_owned())
            .spawn(move || start(&config))?;
        match starter.join() {
            Ok(result) => result,
            Err(_) => Err(StartError::RaftNode("starting panicked".to_owned())),
        }
    }

    /// Creates the node's directory as [`Config::origin`] says, without running the node: a new
    /// cluster with its CA, or a membership in an existing one. Blocks as [`Cluster::start`] does.
    ///
    /// # Errors
    /// If the directory already holds a node, and wherever [`Cluster::start`] fails.
    pub fn make(config: Config) -> Result<NodeId, StartError> {
        config.check()?;
        if let Some(opened) = open(&config)? {
            let node = opened.identity.node;
            return Err(StartError::Config(format!("the directory holds node {node} already")));
        }
        let maker = std::thread::Builder::new().name("sbc-make".to_owned()).spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            create_directory(&config, &runtime)?;
            forget_joining(&config)?;
            let made = Identity::read(&config.dir)?;
            made.map(|made| made.node).ok_or_else(vanished)
        })?;
        match maker.join() {
            Ok(result) => result,
            Err(_) => Err(StartError::RaftNode("making the node panicked".to_owned())),
        }
    }

    /// Whether `dir` holds a node, so that a start would neither found nor join a cluster.
    ///
    /// # Errors
    /// If it has a log, and the identity of its node is not known.
    pub fn is_made(dir: &Path) -> Result<bool, StartError> {
        let _lock = store::lock_directory(dir);
        recover::settle(dir)?;
        Ok(Identity::read(dir)?.is_some())
    }

    /// Whether another process runs a node on `dir`.
    pub fn is_running(dir: &Path) -> bool {
        let _lock = store::lock_directory(dir);
        store::is_in_use(dir)
    }
}

fn vanished() -> StartError {
    StartError::RaftNode("the directory vanished".to_owned())
}

/// Opens the node's directory; `None` if it holds no node. Everything read from it is durable.
fn open(config: &Config) -> Result<Option<Opened>, StartError> {
    let _lock = store::lock_directory(&config.dir);
    recover::settle(&config.dir)?;
    store::check_not_outdated(&config.dir)?;
    store::prepare(&config.dir, config.format)?;
    Ok(store::open(&config.dir, config.format)?)
}

/// Deletes the key that the node joined with. Its identity is on disk, so it need not join again.
fn forget_joining(config: &Config) -> Result<(), StartError> {
    Files::new(&config.dir).joined().map_err(|e| StartError::Pki(e.to_string()))
}

/// Creates the directory of a node that has none. Returns the members to expect.
fn create_directory(config: &Config, runtime: &Runtime) -> Result<Seeds, StartError> {
    match &config.origin {
        Origin::New => begin_cluster(config).map(|()| Seeds::new()),
        Origin::First => {
            runtime.block_on(founding::check_not_expected(config))?;
            begin_cluster(config).map(|()| Seeds::new())
        }
        Origin::Join { token, seeds } => {
            if config.listen.is_none() {
                return Err(StartError::Config("a joining node must listen".to_owned()));
            }
            runtime.block_on(join::join(config, token, seeds))
        }
        Origin::Bootstrap { begin, seeds } => {
            let missing = || StartError::Config("no join key".to_owned());
            let key = config.key.as_ref().ok_or_else(missing)?;
            match runtime.block_on(bootstrap::bootstrap(config, key, *begin, seeds))? {
                BootstrapResult::Begin => begin_cluster(config).map(|()| Seeds::new()),
                BootstrapResult::Joined(found) => Ok(found),
            }
        }
    }
}

fn start(config: &Config) -> Result<Handle, StartError> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .thread_name("sbc-channel")
        .on_thread_start(|| _ = raise_priority())
        .enable_all()
        .build()?;
    if let Some(Discovery::Etcd(etcd)) = &config.register {
        // Registered before the node is a member, as nodes without data find each other this way.
        runtime.spawn(etcd::register(etcd.clone(), config.name.clone(), config.address()));
    }
    let (opened, seeds) = open_or_join(config, &runtime)?;
    // An earlier process may have ended after it joined and before it deleted the key.
    forget_joining(config)?;
    run(config, opened, runtime, &seeds)
}

/// Opens the node's directory, after making or replacing it if need be. Also returns the members that a
/// new node expects.
fn open_or_join(config: &Config, runtime: &Runtime) -> Result<(Opened, Seeds), StartError> {
    let seeds = if is_removed(config)? {
        rejoin(config, runtime, Unusable::Removed)?
    } else {
        match open(config) {
            Ok(Some(opened)) if rejoin::has_lapsed(config, &opened) => {
                drop(opened);
                rejoin(config, runtime, Unusable::Lapsed)?
            }
            // Without the nodes table it could tell nobody that its address has changed.
            Ok(Some(opened)) if opened.recovered.snapshot.index == 0 => {
                return Ok((opened, Files::new(&config.dir).first_members()));
            }
            Ok(Some(opened)) => return Ok((opened, Seeds::new())),
            Ok(None) => create_directory(config, runtime)?,
            Err(StartError::Store(StoreError::Outdated)) => {
                rejoin(config, runtime, Unusable::Outdated)?
            }
            Err(StartError::Store(error)) if error.is_damage() => {
                rejoin(config, runtime, Unusable::Damaged(error))?
            }
            Err(error) => return Err(error),
        }
    };
    Ok((store::open(&config.dir, config.format)?.ok_or_else(vanished)?, seeds))
}

/// Whether the directory holds a removed node that can join again by itself.
fn is_removed(config: &Config) -> Result<bool, StartError> {
    let is_marked = config.dir.join(store::REMOVED).exists();
    Ok(is_marked && config.key.is_some() && Cluster::is_made(&config.dir)?)
}

/// Replaces the directory's state with that of a new member, if the node has a join key. The files stay
/// in place until a majority has committed the new id.
/// The former id is never used again, because its votes may be lost.
fn rejoin(config: &Config, runtime: &Runtime, cause: Unusable) -> Result<Seeds, StartError> {
    let (Origin::Bootstrap { seeds, .. }, Some(key)) = (&config.origin, &config.key) else {
        return Err(cause.without_key());
    };
    tracing::warn!(%cause, "this node joins again by itself if a majority admits it");
    let (request, answer) = match runtime.block_on(rejoin::ask(config, key, seeds, &cause)) {
        Ok(admitted) => admitted,
        Err(error) => {
            tracing::error!(%error, "no majority has admitted this node: its files stay in place");
            return Err(cause.not_admitted(&error.to_string()));
        }
    };
    let former = Identity::read(&config.dir)?;
    let kept = recover::set_aside(&config.dir)?;
    if former.is_some_and(|former| former.cluster_id != answer.cluster_id) {
        tracing::error!("another cluster has admitted this node: keep its former files");
    }
    tracing::warn!(former = %kept.display(), "the former files are set aside: joined as a new node");
    join::create_directory(config, &request, answer)
}

/// Creates the first node of a new cluster, with its CA.
fn begin_cluster(config: &Config) -> Result<(), StartError> {
    let cluster_id: [u8; 16] = clock::entropy();
    let identity = Identity { cluster_id: cluster_id.to_vec(), node: NodeId(1) };
    let mut node = Node::founder(config.name.clone(), config.address(), config.format);
    node.software.clone_from(&config.software);
    let mut tables = Tables::genesis(&cluster_id, &[(identity.node, node)]);
    let certify = || -> Result<Ca, PkiError> {
        let ca = Ca::create(&cluster_id)?;
        let request = Request::new()?;
        let certificate = ca.sign(&request.csr, identity.node, Times::now(0))?;
        Files::new(&config.dir).save(&request, &certificate, &ca.certificate)?;
        Ok(ca)
    };
    std::fs::create_dir_all(&config.dir)?;
    let ca = certify().map_err(|e| StartError::Pki(e.to_string()))?;
    for (key, value) in ca.settings() {
        tables.preset(key, value);
    }
    let secret: [u8; 32] = clock::entropy();
    tables.preset(SECRET, &secret);
    let position = Position::genesis(&[identity.node]);
    store::create(&config.dir, &identity, Some((&tables, &position)))?;
    Ok(())
}

pub(crate) fn core_config(config: &Config, id: NodeId, boot: u64) -> RaftNodeConfig {
    let tick = config.timing.heartbeat / 4;
    let ticks = |duration: Duration| {
        let ticks = duration.as_nanos() / tick.as_nanos().max(1);
        usize::try_from(ticks).unwrap_or(usize::MAX).max(1)
    };
    RaftNodeConfig {
        id,
        boot,
        format: config.format,
        tick,
        heartbeat_ticks: ticks(config.timing.heartbeat),
        election_ticks: ticks(config.timing.election),
        lease: config.timing.lease,
        handover: config.timing.handover,
        balance_after: config.balance.then_some(BALANCE_AFTER),
        wall_origin_ms: clock::wall_origin_ms(),
        snapshot_log_bytes: config.limits.snapshot_log_bytes,
        keep_log_bytes: config.limits.keep_log_bytes,
        pending_max: config.limits.pending,
        batches_from: crate::raft_node::BATCHES_FROM,
    }
}

fn run(
    config: &Config,
    opened: Opened,
    runtime: Runtime,
    seeds: &Seeds,
) -> Result<Handle, StartError> {
    let (id, boot) = (opened.identity.node, opened.boot);
    let core_config = core_config(config, id, opened.boot);
    let lease = LeaseCell::default();
    let core = std::panic::catch_unwind(|| {
        RaftNode::new(core_config, opened.recovered, lease.clone(), clock::now())
    });
    let core = match core {
        Ok(core) => core.map_err(|e| StartError::RaftNode(e.to_string()))?,
        Err(_) => return Err(StartError::RaftNode("the log contradicts itself".to_owned())),
    };
    let streams = tokio::runtime::Builder::new_current_thread()
        .thread_name("sbc-channel")
        .enable_all()
        .build()?;
    let timer = Timer::new(&streams)?;
    let (mailbox, inbox) = Mailbox::new();
    let (events, first_subscriber) = broadcast::channel(EVENTS_MAX);
    let (changes, _) = broadcast::channel(CHANGES_MAX);
    let (relayed, _) = broadcast::channel(EVENTS_MAX);
    let published = Arc::new(Published::default());
    published.status.store(Arc::new(core.progress()));
    let tables = core.tables();
    let seal_keys = SealKeys::default();
    let channel = match config.listen {
        None => None,
        Some(listen) => {
            let channel = Channel::start(Setup {
                id,
                name: config.name.clone(),
                dir: config.dir.clone(),
                address: config.address(),
                software: config.software.clone(),
                format: config.format,
                listen,
                key: config.key.clone(),
                seeds: config.origin.seeds().cloned(),
                tables: Arc::clone(&tables),
                mailbox: mailbox.clone(),
                lease: lease.clone(),
                events: events.clone(),
                relayed: relayed.clone(),
                snapshots: opened.snapshots.clone(),
                seal_keys: seal_keys.clone(),
                runtime: runtime.handle().clone(),
                streams: streams.handle().clone(),
            })?;
            let leaving = core.leaving();
            channel.set_peers(&tables.read(), leaving);
            channel.add_peers(seeds);
            Some(channel)
        }
    };
    if let (Some(Discovery::Etcd(etcd)), Some(channel)) = (&config.register, &channel) {
        let channel = channel.clone();
        let report = move |name: String, address: String| channel.discovered(&name, &address);
        runtime.spawn(etcd::follow(etcd.clone(), report));
    }
    runtime.spawn(recover::mark_lost_majority(config.dir.clone(), Events(events.subscribe())));
    let (writer, scrubber) = start_disk(config, opened.log, opened.snapshots, &mailbox)?;
    let boots = Arc::new(AtomicU64::new(boot));
    let reopen = reopener(config.clone(), lease.clone(), mailbox.clone(), Arc::clone(&boots));
    let driver = Driver {
        core,
        dir: config.dir.clone(),
        inbox,
        timer,
        writer,
        scrubber,
        repair: Repair::default(),
        channel: channel.clone(),
        events: events.clone(),
        changes: changes.clone(),
        published: Arc::clone(&published),
        lease: lease.clone(),
        replies: HashMap::new(),
        next_reply: 1,
        reopen,
    };
    let thread = std::thread::Builder::new()
        .name("sbc-raft".to_owned())
        .spawn(move || driver.run(streams))?;
    Ok(Handle {
        shared: Arc::new(Shared {
            id,
            timing: config.timing,
            mailbox,
            tables,
            lease,
            boot: boots,
            events,
            first_subscriber: Mutex::new(Some(first_subscriber)),
            changes,
            relayed,
            published,
            channel,
            simulated_relay: None,
            seal_keys,
            thread: Mutex::new(Some(thread)),
            runtime: Mutex::new(Some(runtime)),
        }),
    })
}

/// Starts the threads that write and check the log.
fn start_disk(
    config: &Config,
    log: Log,
    snapshots: Snapshots,
    mailbox: &Mailbox,
) -> std::io::Result<(Writer, Scrubber)> {
    let mailbox = mailbox.clone();
    let report = move |done| mailbox.report(done);
    let scrubber =
        Scrubber::start(&config.dir, &log, snapshots.clone(), config.scrub_every, report.clone())?;
    Ok((Writer::start(log, snapshots, report)?, scrubber))
}

/// The free bytes needed on a disk that was full before the node uses it again.
const FREE_BYTES_MIN: usize = 8 * 1024 * 1024;

/// Returns the function that reopens the directory of a node whose disk had failed, in the same
/// process.
fn reopener(config: Config, lease: LeaseCell, mailbox: Mailbox, boots: Arc<AtomicU64>) -> Reopen {
    Arc::new(move || {
        if let Some(room) = Room::of(&config.dir) {
            room.use_reserve();
        }
        let probe = config.dir.join("room.tmp");
        let written = std::fs::write(&probe, vec![0; FREE_BYTES_MIN]);
        // Delete the file even if it was written only in part. It may not exist at all.
        let _ = std::fs::remove_file(&probe);
        written.map_err(|e| StoreError::io(&probe, e))?;
        let opened = open(&config)?.ok_or_else(vanished)?;
        let made = core_config(&config, opened.identity.node, opened.boot);
        let core = RaftNode::new(made, opened.recovered, lease.clone(), clock::now());
        let core = core.map_err(|e| StartError::RaftNode(e.to_string()))?;
        let (writer, scrubber) = start_disk(&config, opened.log, opened.snapshots, &mailbox)?;
        boots.store(opened.boot, Ordering::Relaxed);
        Ok((core, writer, scrubber))
    })
}
