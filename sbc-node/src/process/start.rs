//! Starts the components of a node in order. Anything that can fail is tried before the node takes
//! calls.

use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Instant;

use anyhow::Context as _;
use futures_util::future::BoxFuture;
use sbc_admin as admin;
use sbc_base::supervisor::supervised;
use sbc_cdrs::sinks::{NodeParts, Sinks};
use sbc_cdrs::writer::CdrWriter;
use sbc_config::succession::{Made, core_config};
use sbc_config::{Config, Keys};
use sbc_core::contract::WallClock;
use sbc_core::shard::Core;
use sbc_edge::resolve::{self, DnsAnswer};
use sbc_edge::shard::command::Command;
use sbc_edge::shard::queue::{Handle, mailbox};
use sbc_edge::shard::shards::Shards;
use sbc_edge::telemetry::events::EventHub;
use sbc_edge::telemetry::http;
use sbc_edge::telemetry::log::LogControl;
use sbc_edge::telemetry::media_metrics::KernelMetrics;
use sbc_edge::telemetry::metrics::{CallMetrics, Metrics};
use sbc_edge::telemetry::refusals::Refusals;
use sbc_edge::telemetry::shard_stats::{ShardMetrics, ShardStats};
use sbc_edge::telemetry::tap::Tap;
use sbc_edge::telemetry::trace::TraceHub;
use sbc_edge::transport::stun_server;
use sbc_files::time::unix_ms;
use sbc_health::observation::Observer;
use sbc_policy::script::{LuaSource, Shared, replicate};
use sbc_policy::services::{self, Services};
use sbc_policy::stir::{Key, SignerStats};
use sbc_policy::users::lookup;
use sbc_runtime::assembly::{self, Inputs};
use sbc_runtime::guard::{Border, load};
use sbc_runtime::history::{History, copies};
use sbc_runtime::monitor::FormerHealth;
use sbc_runtime::ports::Ports;
use sbc_runtime::queues::Queues;
use sbc_runtime::recordings::Recordings;
use sbc_runtime::replication::Replication;
use sbc_runtime::users::add_shared;
use sbc_runtime::versions::start::{Loaded, from_cluster};
use sbc_runtime::{Context, Parts, Running, media, membership, replication};
use sbc_store as store;
use sbc_store::commit::{Standalone, Store};
use sbc_store::rows::ClusterRows;
use tokio::runtime::Runtime;
use tokio::sync::mpsc;

use super::archive;
use super::bots::Bots;
use super::shards::{self, ShardEnd, ShardParts};
use crate::Interconnect;
use crate::console;

/// Settings of users that may wait to be stored.
const SETTINGS_MAX: usize = 1_024;

/// A running node.
pub(super) struct Started {
    pub(super) context: Arc<Context>,
    pub(super) cdrs: CdrWriter,
    pub(super) sinks: Arc<Sinks>,
    pub(super) bots: Arc<Bots>,
    pub(super) interconnect: Arc<Interconnect>,
    pub(super) threads: Vec<JoinHandle<()>>,
    pub(super) ends: mpsc::Receiver<ShardEnd>,
}

/// Starts all components. When this returns, the node takes calls.
pub(super) fn start(
    path: &Path,
    mut loaded: Loaded,
    log: LogControl,
    runtime: &Runtime,
) -> anyhow::Result<Started> {
    let config = &loaded.config;
    // Finds errors in the routing before anything is started.
    built(config, &Keys::drawn(), Made::default())?;
    if let Some(cluster) = &config.cluster {
        membership::check_not_running(cluster)?;
    }
    let _inside = runtime.enter();
    let name = &Arc::clone(&config.node.name);
    let calls = Arc::new(CallMetrics::default());
    let metrics = Metrics::new(&calls);
    let traces = metrics.with(TraceHub::default());
    let events = metrics.with(EventHub::default());
    let refusals = Refusals::default();

    let cdrs = CdrWriter::start(config.cdr_settings(), name).context("CDR file")?;
    metrics.register(Arc::clone(&cdrs.sink().stats));
    let cdr = config.cdr.as_ref();
    let sinks = cdr.map_or(&[][..], |cdr| &cdr.sinks);
    let (sinks, deliveries) =
        Sinks::open(&config.node.name, cdr.map(|cdr| &cdr.file), sinks).context("CDR sinks")?;
    let sinks = metrics.with(Arc::new(sinks));
    let kernel = media::open_kernel(config)?;
    metrics.register(KernelMetrics(Arc::clone(&kernel.report)));
    let health = FormerHealth::read(config);
    let (observer, observed) = Observer::new();
    let history = config.history.as_ref().zip(cdrs.sink().file()).map(|(history, records)| {
        History::start(history, name, &records, config.cluster.is_some(), health.open_alarms())
            .context("history")
    });
    let (history, feed) = history.transpose()?.unzip();
    let history = history.map(|history| metrics.with(history));
    let tap = Tap::start(name, config.hep.as_ref(), config.trace.as_ref(), feed)
        .context("HEP and traces")?;
    if let Some(tap) = &tap {
        metrics.register(Arc::clone(&tap.stats));
    }

    let queues: Vec<_> = (0..config.node.shards).map(|_| mailbox()).collect::<Result<_, _>>()?;
    let (handles, mailboxes): (Vec<_>, Vec<_>) = queues.into_iter().unzip();
    let stats: Vec<Arc<ShardStats>> = handles.iter().map(|_| Arc::default()).collect();
    metrics.register(ShardMetrics(stats.clone()));
    let cluster = match &config.cluster {
        Some(cluster) => {
            let cluster = replication::start(
                name,
                cluster,
                &handles,
                cdrs.sink(),
                sinks.nas_address(),
                runtime,
            )?;
            let clock = cluster.handle.clock().clone();
            sbc_files::time::follow(move || {
                let now = clock.now();
                (now.unix_ms, now.offset_ms)
            });
            media_anchor::follow_time(unix_ms);
            Some(Arc::new(cluster))
        }
        None => None,
    };
    // Everything above depends only on the machine's part of the configuration.
    if let Some(cluster) = &cluster {
        loaded = from_cluster(path, loaded, cluster).map_err(|problems| {
            let located: Vec<String> = problems.iter().map(|each| each.located(path)).collect();
            anyhow::anyhow!(located.join("; "))
        })?;
        cluster.set_own_version(loaded.sources.own_version(0));
    }
    let Loaded { mut config, sources, problems } = loaded;
    let recordings = metrics.with(Recordings::new(&config, cdrs.sink())?);
    let user_lookup = config.lookup.as_ref().map(lookup::Lookup::new).transpose()?.map(Arc::new);
    let users = user_lookup.as_ref().map(|own| lookup::start(own, handles.clone(), &metrics));
    if let Some(cluster) = &cluster {
        add_shared(&mut config, cluster);
        history.iter().for_each(|history| copies::start(history, &cluster.handle));
    }
    let archive = archive::start(&config, &cdrs.sink(), cluster.as_deref(), runtime);
    let archive = archive.map(|archive| metrics.with(archive));
    let keys = match &cluster {
        Some(cluster) => replication::keys(&cluster.handle)?,
        None => Keys::drawn(),
    };
    let mut anchor = media::start(&config, &keys, kernel.offload)?;
    let standby = anchor.take_standby();
    let anchor = Arc::new(anchor);
    let bans = cluster.as_ref().map(|c| c.bans.clone());
    let border = Border::start(&config, bans, events.clone()).context("guard")?;
    let border = metrics.with(Arc::new(border));
    let scripts: Arc<Shared> = metrics.with(Arc::default());
    let script = config.script.clone().map(|config| {
        Arc::new(LuaSource::new(config, Arc::clone(&scripts))) as Arc<dyn sbc_core::script::Source>
    });
    let signatures: Arc<SignerStats> = metrics.with(Arc::default());
    let key = config.signer.as_ref().map(|key| Key::read(key, Arc::clone(&signatures)));
    let signer = key.transpose()?.map(|key| Arc::new(key) as Arc<dyn sbc_core::stir::Signer>);
    let mut core = built(&config, &keys, Made { script, signer })?;
    border.configure_core(&mut core);
    let core = Arc::new(core);
    let rows = cluster.as_ref().map(|cluster| {
        let rows = ClusterRows::load(cluster.handle.clone(), core.routing.rows().clone());
        runtime.spawn(supervised("numbers", Arc::clone(&rows).follow(cluster.items.clone())));
        metrics.with(rows)
    });
    let store: Arc<dyn Store> = match &cluster {
        Some(cluster) => {
            if let Some(cloud) = config.cluster.as_ref().and_then(|own| own.cloud.as_ref()) {
                cluster.start_cloud(&config.node.name, cloud, &core, metrics.cloud.clone())?;
            }
            cluster.follow(&core, runtime);
            metrics.register(Arc::clone(cluster));
            metrics.register(Arc::clone(&cluster.ended.stats));
            Arc::clone(&cluster.store) as Arc<dyn Store>
        }
        None => Arc::new(Standalone),
    };
    let transport = config.transport_settings();
    if let Some(stun) = &config.stun {
        stun_server::start(stun, &transport, &metrics)?;
    }
    let dns = resolve::client(&config.dns)?;
    let services = Services::new(&config.services, Arc::clone(&dns)).context("services")?;
    let services = metrics.with(Arc::new(services));
    let (resolver, unresolved) = resolve::start(Arc::clone(&dns), deliver_names(handles.clone()));
    let policies = Arc::clone(&transport.policies);
    let peer_certificates = transport.certificates.clone();
    let (settings, changed_settings) = mpsc::channel(SETTINGS_MAX);
    let shards = Arc::new(Shards { handles: handles.clone(), stats: stats.clone() });
    let bots = metrics.with(Bots::start(&shards, &config)?);
    let member = cluster.clone().and_then(Replication::for_components).map(|it| it.handle.clone());
    let interconnect = metrics.with(Interconnect::new(&config, &shards, member.clone())?);
    let queues = Queues::new(&config, Arc::clone(&shards), member.clone(), events.clone());
    let queues = metrics.with(Arc::new(queues));
    let ports = Ports::new(&config, vec![bots.clone(), interconnect.clone(), queues.clone()]);
    let ports = Arc::new(ports);
    let shared = ShardParts {
        core: Arc::clone(&core),
        clock: WallClock::new(Instant::now(), unix_ms()),
        transport,
        anchor: Arc::clone(&anchor),
        handles: handles.clone(),
        stats: stats.clone(),
        store,
        cdrs: cdrs.sink(),
        calls: Arc::clone(&calls),
        observer,
        traces: traces.clone(),
        events: events.clone(),
        refusals: refusals.clone(),
        tap,
        resolver,
        users,
        services: services::start(&services, handles),
        settings,
        ports: Arc::clone(&ports),
    };
    let built = shared.build(mailboxes)?;
    drop(shared);
    if let Some(cluster) = &cluster {
        runtime.spawn(supervised(
            "events of the cluster",
            store::events::publish_all(cluster.handle.subscribe(), events.clone()),
        ));
    }
    if let Some(member) = member.clone() {
        let variables = replicate(Arc::clone(&scripts), member);
        runtime.spawn(supervised("variables of the script", variables));
    }
    let node =
        NodeParts { name: Arc::clone(name), events: events.clone(), shards: Arc::clone(&shards) };
    sinks.start(deliveries, node);
    runtime.spawn(supervised("load", load::measure(Arc::clone(&border), stats, member)));
    let parts = Parts {
        shards,
        anchor,
        kernel: kernel.report,
        traces,
        events,
        refusals,
        unresolved,
        cdrs: cdrs.sink(),
        archive,
        history,
        recordings,
        scripts,
        log,
        peer_certificates,
        cluster,
        rows,
        border,
        bots: bots.clone(),
        queues,
        metrics,
    };
    let (path, loaded_ms) = (path.to_owned(), unix_ms());
    let inputs = Inputs {
        running: Running { path, loaded_ms, config, core, keys, retiring: Vec::new(), sources },
        problems,
        health,
        sinks: Arc::clone(&sinks),
        services,
        user_lookup,
        signatures,
        policies,
        dns,
        standby,
        changed_settings,
        interconnect: interconnect.clone(),
        ports,
    };
    let context = assembly::start(parts, inputs);
    #[cfg(feature = "full")]
    admin::snmp::start(&context, calls);
    serve(&context, runtime)?;
    let (threads, ends) = shards::spawn(built)?;
    context.monitor.start(observed);
    tracing::info!(
        node = %context.node(),
        shards = threads.len(),
        interfaces = context.running.load().core.interfaces.len(),
        "running"
    );
    Ok(Started { context, cdrs, sinks, bots, interconnect, threads, ends })
}

/// Brings the answers of the resolver to the shards that asked.
fn deliver_names(
    shards: Vec<Handle<Core>>,
) -> impl Fn(usize, DnsAnswer) -> BoxFuture<'static, ()> + Clone + Send + 'static {
    move |shard, answer| {
        let handle = shards.get(shard).cloned();
        Box::pin(async move {
            if let Some(handle) = handle {
                // Calls wait for this answer, so it must not be dropped.
                handle.put(Command::Resolved(answer)).await;
            }
        })
    }
}

fn built(config: &Config, keys: &Keys, made: Made) -> anyhow::Result<sbc_core::contract::Config> {
    core_config(config, None, keys, made).map_err(|e| anyhow::anyhow!(e.join("; ")))
}

/// Starts the management server, the console and the metrics page.
fn serve(context: &Arc<Context>, runtime: &Runtime) -> anyhow::Result<()> {
    let running = context.running.load_full();
    if let Some(address) = running.config.metrics {
        let listener = runtime
            .block_on(tokio::net::TcpListener::bind(address))
            .with_context(|| format!("metrics on {address}"))?;
        runtime.spawn(supervised("metrics", http::serve(listener, Arc::clone(context))));
    }
    if let Some(control) = &running.config.control {
        admin::web::start(context, control, runtime)?;
    }
    if let Some(config) = &running.config.console {
        console::start(context, config, runtime)?;
    }
    admin::server::start(context, &running.config.admin, runtime)
}
