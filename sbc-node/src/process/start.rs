//! Assembles a node and starts it. Anything that can fail is tried before the node takes calls.

use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;

use anyhow::Context as _;
use sbc_admin as admin;
use sbc_base::supervisor::supervised;
use sbc_config::Keys;
use sbc_config::succession::{Made, core_config};
use sbc_edge::shard::queue::mailbox;
use sbc_edge::shard::shards::Shards;
use sbc_edge::telemetry::http;
use sbc_edge::telemetry::log::LogControl;
use sbc_edge::telemetry::shard_stats::{ShardMetrics, ShardStats};
use sbc_runtime::versions::start::Loaded;
use sbc_runtime::{Assembly, Context, membership};
use tokio::runtime::Runtime;
use tokio::sync::mpsc;

use super::shards::{self, ShardEnd};
use super::subsystems::SUBSYSTEMS;
use crate::console;

/// A running node.
pub(super) struct Started {
    pub(super) context: Arc<Context>,
    pub(super) threads: Vec<JoinHandle<()>>,
    pub(super) ends: mpsc::Receiver<ShardEnd>,
}

/// When this returns, the node takes calls.
pub(super) fn start(
    path: &Path,
    loaded: Loaded,
    log: LogControl,
    runtime: &Runtime,
) -> anyhow::Result<Started> {
    let config = loaded.config.clone();
    // Finds errors in the routing before anything is started.
    core_config(&config, None, &Keys::drawn(), Made::default())
        .map_err(|errors| anyhow::anyhow!(errors.join("; ")))?;
    if let Some(cluster) = &config.cluster {
        membership::check_not_running(cluster)?;
    }
    let _inside = runtime.enter();
    let queues: Vec<_> = (0..config.node.shards).map(|_| mailbox()).collect::<Result<_, _>>()?;
    let (handles, mailboxes): (Vec<_>, Vec<_>) = queues.into_iter().unzip();
    let stats: Vec<Arc<ShardStats>> = handles.iter().map(|_| Arc::default()).collect();
    let mut node = Assembly::new(path.to_owned(), config, Arc::new(Shards { handles, stats }));
    node.metrics.register(ShardMetrics(node.shards.stats.clone()));
    node.put(loaded);
    node.put(log);
    for subsystem in SUBSYSTEMS {
        tracing::debug!(subsystem = subsystem.name, "assembling");
        (subsystem.assemble)(&mut node)?;
    }
    let opened = shards::open(&node, mailboxes)?;
    node.start();
    let observed = node.take()?;
    let context = Arc::new(Context::new(node)?);
    serve(&context, runtime)?;
    let (threads, ends) = shards::spawn(opened)?;
    context.monitor.start(observed);
    tracing::info!(
        node = %context.node(),
        shards = threads.len(),
        interfaces = context.running.load().core.interfaces.len(),
        "running"
    );
    Ok(Started { context, threads, ends })
}

/// Starts the servers of management, which use the whole node.
fn serve(context: &Arc<Context>, runtime: &Runtime) -> anyhow::Result<()> {
    #[cfg(feature = "full")]
    admin::snmp::start(context);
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
