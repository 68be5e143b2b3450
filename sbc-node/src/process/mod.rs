//! The process `sbc-node run`: starts a node, follows signals, drains and stops.
//!
//! `start.rs` assembles the node from the list in `subsystems.rs`, and `shards.rs` starts the threads of the
//! shards. `node_handle.rs` connects a shard to the subsystems.

mod allocator;
mod last_log;
pub mod node_handle;
mod shards;
mod start;
pub mod subsystems;
mod systemd;
mod waiting;

use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant};

use last_log::LastLog;
use sbc_base::supervisor::SUPERVISOR;
use sbc_config as config;
use sbc_contract::{Command as CoreCommand, Input};
use sbc_edge::shard::command::Command;
use sbc_edge::telemetry::log::{self, LogControl};
use sbc_edge::telemetry::log_lines::print_error;
use sbc_files::{owner, privilege};
use sbc_runtime::audit::Via;
use sbc_runtime::versions::start::{Loaded, from_disk};
use sbc_runtime::{Context, NodeState};
use sbc_support::saved::SavedFiles;
use shards::ShardEnd;
use start::Started;
use systemd::Systemd;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::oneshot;
use waiting::WaitingSocket;

/// Exit code of a node whose configuration is bad.
const EXIT_CONFIG: u8 = 2;
/// Exit code of a node that could not start.
const EXIT_START: u8 = 1;
/// Exit code of a node that lost a shard or its part in the cluster; systemd then restarts the node.
const EXIT_PANIC: u8 = 70;
/// The time that BYEs may take to be answered at the end of the drain time.
const HANGUP_TIME: Duration = Duration::from_secs(5);
/// The time that trunks may take to confirm the removal of this node's registrations, and the disk
/// to store the last recordings.
const WITHDRAW_TIME: Duration = Duration::from_secs(2);
/// The time that the storage may take for the last recordings.
const UPLOAD_TIME: Duration = Duration::from_secs(5);
/// The time that the other nodes of a cluster may take to take over this node's calls before a
/// stop.
const MOVE_TIME: Duration = Duration::from_secs(10);
/// The time that the shards, history, the cluster node and the CDR writer may take to end.
const END_TIME: Duration = Duration::from_secs(7);

/// `sbc-node run`: runs the node until it is asked to stop.
pub fn run(path: &Path) -> ExitCode {
    if let Some(code) = sbc_guardian::init::run_as_child(|| config::has_cluster(path)) {
        return code;
    }
    // Asked before the load, because the address may come in between.
    let awaits_device = config::awaits_device(path);
    let loaded = match from_disk(path) {
        Ok(loaded) => loaded,
        Err(problems) => {
            for problem in problems {
                print_error(&problem.located(path));
            }
            // systemd gives up after a bad configuration, but a device may get its address later.
            return ExitCode::from(if awaits_device { EXIT_START } else { EXIT_CONFIG });
        }
    };
    let config = &loaded.config;
    let format = match config.log.format {
        config::LogFormat::Pretty => log::Format::Pretty,
        config::LogFormat::Json => log::Format::Json,
    };
    let log = match log::init(format, &config.log.level) {
        Ok(log) => log,
        Err(error) => {
            print_error(&format!("{}: {error}", path.display()));
            return ExitCode::from(EXIT_CONFIG);
        }
    };
    for mistake in &config.mistakes {
        tracing::error!("configuration: {}", mistake.located(path));
    }
    let last_log = LastLog::new(&config.admin.socket, log.recent());
    last_log.save_at_panics();
    match start_and_supervise(path, loaded, log) {
        Ok(code) => {
            if code != ExitCode::SUCCESS {
                last_log.save_failure();
            }
            code
        }
        Err(error) => {
            tracing::error!(error = format!("{error:#}"), "cannot start");
            print_error(&format!("sbc-node: {error:#}"));
            last_log.save_failed_start();
            ExitCode::from(EXIT_START)
        }
    }
}

/// Raises the limit of file descriptors to the hard limit: a call needs four sockets.
fn raise_descriptor_limit() {
    use nix::sys::resource::{Resource, getrlimit, setrlimit};
    let raised = getrlimit(Resource::RLIMIT_NOFILE)
        .and_then(|(_, hard)| setrlimit(Resource::RLIMIT_NOFILE, hard, hard).map(|()| hard));
    match raised {
        Ok(limit) => tracing::debug!(limit, "file descriptors"),
        Err(error) => tracing::warn!(%error, "cannot raise the limit of file descriptors"),
    }
}

fn start_and_supervise(path: &Path, loaded: Loaded, log: LogControl) -> anyhow::Result<ExitCode> {
    raise_descriptor_limit();
    if loaded.config.cluster.is_some() {
        allocator::keep_freed_memory();
    }
    if let Err(error) = privilege::raise() {
        tracing::warn!(%error, "cannot put the permitted capabilities into effect");
    }
    // The service must be able to go on with the data of a node that root has run by hand.
    owner::create_files_for(&loaded.config.data_paths())?;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .thread_name("slow")
        .enable_all()
        .build()?;
    let signals = {
        let _inside = runtime.enter();
        Signals::new()?
    };
    let (up, is_up) = oneshot::channel();
    let early = runtime.spawn(signals.leave_early(is_up));
    let cluster = loaded.config.cluster.as_ref();
    let waiting = cluster.and_then(|_| WaitingSocket::open(&loaded.config.admin.socket, &runtime));
    let Started { context, threads, ends } = start::start(path, loaded, log, &runtime)?;
    drop(waiting);
    drop(up);
    let signals = runtime.block_on(early)?;
    let systemd = Systemd::of_environment();
    systemd.ready();
    let saved = SavedFiles::of_socket(&context.running.load().config.admin.socket);
    runtime.spawn(last_log::delete_expired(saved));
    runtime.spawn(systemd.clone().feed(Arc::clone(&context)));
    let code = runtime.block_on(supervise(Arc::clone(&context), ends, &systemd, signals));
    SUPERVISOR.stop();
    if code == ExitCode::SUCCESS {
        runtime.block_on(Arc::clone(&context.monitor).stop());
    } else if let Some(cluster) = &context.cluster {
        // The other nodes take over now, and not after the orderly end of all other parts.
        cluster.handle.stop();
    }
    for handle in &context.shards.handles {
        // A shard that has already ended needs no command.
        let _ = handle.command(Command::Stop);
    }
    for thread in threads {
        if thread.join().is_err() {
            tracing::error!("a shard ended by a panic");
        }
    }
    context.stop(&runtime);
    runtime.shutdown_timeout(Duration::from_millis(200));
    tracing::info!("stopped");
    Ok(code)
}

/// The process's signals, registered for its whole life: a signal that arrives while
/// nothing waits for it is kept.
struct Signals {
    stop: StopSignals,
    hup: Signal,
}

/// SIGTERM and SIGINT, which stop the node.
struct StopSignals {
    term: Signal,
    int: Signal,
}

/// The kind of stop that a signal asks for.
#[derive(Clone, Copy)]
enum Stop {
    /// SIGTERM.
    Patient,
    /// SIGINT, which systemd sends for a restart.
    Prompt,
}

impl StopSignals {
    async fn recv(&mut self) -> Stop {
        tokio::select! {
            _ = self.term.recv() => Stop::Patient,
            _ = self.int.recv() => Stop::Prompt,
        }
    }
}

impl Signals {
    /// Must be called inside a runtime.
    fn new() -> std::io::Result<Self> {
        let term = signal(SignalKind::terminate())?;
        let int = signal(SignalKind::interrupt())?;
        Ok(Signals { stop: StopSignals { term, int }, hup: signal(SignalKind::hangup())? })
    }

    /// Ends the process at once on SIGTERM or SIGINT, until the node is up: it has no calls yet
    /// while it waits to join its cluster. Without a handler the first process of a container
    /// would ignore these signals.
    async fn leave_early(mut self, is_up: oneshot::Receiver<()>) -> Self {
        tokio::select! {
            _ = self.stop.recv() => {
                tracing::info!("stopped while starting");
                std::process::exit(0);
            }
            _ = is_up => self,
        }
    }
}

/// Waits for signals, and for the end of a shard or of the cluster node.
async fn supervise(
    context: Arc<Context>,
    mut ends: tokio::sync::mpsc::Receiver<ShardEnd>,
    systemd: &Systemd,
    mut signals: Signals,
) -> ExitCode {
    let kind = loop {
        tokio::select! {
            kind = signals.stop.recv() => break kind,
            _ = signals.hup.recv() => {
                systemd.reloading();
                context.cdrs.reopen();
                context.reloader.reload_for(Via::Signal, "SIGHUP".to_owned()).await;
                systemd.ready();
            }
            Some(end) = ends.recv() => return lost_shard(&end),
            reason = cluster_failure(&context) => return lost_cluster(&reason),
        }
    };
    let drain = context.running.load().config.node.drain_time;
    let cloud_time = context.cluster.as_ref().map(|c| c.cloud_time()).unwrap_or_default();
    let move_time = drain.min(MOVE_TIME) + cloud_time;
    systemd.stopping(2 * move_time + drain + HANGUP_TIME + WITHDRAW_TIME + END_TIME);
    tokio::select! {
        () = stop(&context, kind) => ExitCode::SUCCESS,
        Some(end) = ends.recv() => lost_shard(&end),
        _ = signals.stop.recv() => {
            tracing::warn!("second signal: not waiting any longer");
            ExitCode::SUCCESS
        }
    }
}

fn lost_shard(end: &ShardEnd) -> ExitCode {
    tracing::error!(shard = end.shard, reason = %end.reason, "a shard died: the process ends");
    print_error(&format!("sbc-node: shard {} died: {}", end.shard, end.reason));
    ExitCode::from(EXIT_PANIC)
}

/// Waits until the cluster node has stopped by itself; for ever without a cluster.
async fn cluster_failure(context: &Context) -> String {
    match &context.cluster {
        Some(cluster) => cluster.handle.failure().await,
        None => std::future::pending().await,
    }
}

/// The calls get no BYE, because other nodes continue them.
fn lost_cluster(reason: &str) -> ExitCode {
    tracing::error!(reason, "this node cannot take part in its cluster: the process ends");
    print_error(&format!("sbc-node: cluster: {reason}"));
    ExitCode::from(EXIT_PANIC)
}

/// Refuses new calls, moves what it can to other nodes, waits for the remaining calls to
/// end, and finally hangs up.
async fn stop(context: &Context, kind: Stop) {
    let config::NodeConfig { drain_time, prompt_drain_time, .. } =
        context.running.load().config.node;
    // While a node waits that no other one stands in for, nobody can call.
    let mut drain = match kind {
        Stop::Patient => drain_time,
        Stop::Prompt => prompt_drain_time,
    };
    tracing::info!(drain_s = drain.as_secs(), "stopping: new calls get 503");
    context.set_state(NodeState::Stopping);
    SUPERVISOR.stop();
    // A call that begins before the hand-over moves with the others.
    let move_time = drain_time.min(MOVE_TIME);
    let mut unmoved = None;
    if let Some(cluster) = &context.cluster {
        let moved = cluster.move_away(move_time).await;
        tracing::info!(moved, "hand-over of calls and addresses to the other nodes");
        if moved {
            drain = drain_time;
        } else {
            cluster.withdraw_registrations();
            unmoved = Some(cluster);
        }
    }
    context.shards.broadcast(|| Input::Command(CoreCommand::Drain(true))).await;
    let mut drained_by = Instant::now() + drain;
    if let Some(cluster) = unmoved {
        tokio::select! {
            _ = context.shards.calls_gone(drained_by) => {}
            () = cluster.await_successor() => {
                let moved = cluster.move_away(move_time).await;
                tracing::info!(moved, "second hand-over of calls and addresses");
                if moved {
                    // The shards drop these calls a moment later, and must not hang them up.
                    drained_by = drained_by.max(Instant::now() + move_time);
                }
            }
        }
    }
    if !context.shards.calls_gone(drained_by).await {
        let left = context.shards.call_count().await;
        tracing::warn!(calls = left, "drain time over: hanging up");
        context.shards.broadcast(|| Input::Command(CoreCommand::HangupAll)).await;
        if !context.shards.calls_gone(Instant::now() + HANGUP_TIME).await {
            tracing::error!(calls = context.shards.call_count().await, "calls left behind");
        }
    } else {
        // The calls of the proxy go on without this node, but their open CDRs must be written now.
        context.shards.broadcast(|| Input::Command(CoreCommand::HangupAll)).await;
    }
    let until = Instant::now() + WITHDRAW_TIME;
    if !context.shards.registrations_gone(until).await {
        tracing::warn!(
            "trunks did not confirm in time that our registrations are removed: they will expire"
        );
    }
    finish_recordings(context, until).await;
    if tokio::time::timeout(UPLOAD_TIME, context.recordings.keeper.flush()).await.is_err() {
        tracing::warn!("recordings were not moved in time: they stay in their directory");
    }
    if let Some(cluster) = &context.cluster {
        cluster.give_up_vote().await;
    }
}

/// Waits for the last files of recordings, so that their CDRs get the digests.
async fn finish_recordings(context: &Context, until: Instant) {
    let mut look = tokio::time::interval(Duration::from_millis(50));
    look.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    look.tick().await;
    loop {
        let is_done = context.anchor.service_totals().recordings_open == 0;
        // The report of a file reaches its shard a moment after the file is closed.
        look.tick().await;
        if is_done || Instant::now() >= until {
            return;
        }
    }
}
