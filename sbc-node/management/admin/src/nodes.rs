//! `Node`: status, counters, live figures, log level, drain.

use std::sync::Arc;
use std::time::{Duration, Instant};

use sbc_base::metrics::number;
use sbc_contract::{Command as CoreCommand, Input};
use sbc_edge::telemetry::exposition::without_exemplar;
use sbc_edge::telemetry::metrics::ProcessUse;
use sbc_files::time::unix_ms;
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::node_server::Node;
use sbc_runtime::{Context, NodeState};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use crate::service::{Replies, service};
use crate::{peers, reach, trunks};

/// The interval at which a drain looks whether the cloud has moved the addresses.
const CLOUD_LOOK_EVERY: Duration = Duration::from_millis(100);

service! {
    Node {
        type TopStream = Replies<pb::TopSample>;
        fn status(pb::StatusRequest) -> pb::StatusReply = view() => Denied;
        fn stats(pb::StatsRequest) -> pb::StatsReply = view() => Denied;
        fn top(pb::TopRequest) -> Replies<pb::TopSample> = view() => Denied;
        fn log_level(pb::LogLevelRequest) -> pb::LogLevelReply =
            operate(done, ByRequest(|_, _| Some(LOG_LEVEL_NOTE.to_owned())))
                .only_asks_if(|request| request.level.is_empty()) => Denied;
        fn drain(pb::DrainRequest) -> pb::DrainReply =
            operate(done, ByRequest(|_, request| reach::of_drain(request.undo))) => Denied;
        fn refusals(pb::RefusalsRequest) -> pb::RefusalsReply = view() => Denied;
    }
}

const LOG_LEVEL_NOTE: &str = "This holds on this node only, until it stops. `log.level` lasts.";

async fn refusals(
    context: Arc<Context>,
    request: pb::RefusalsRequest,
) -> Result<pb::RefusalsReply, Status> {
    let names = peers::names(&context);
    let refusals = context.refusals.list(&request.filter).into_iter().map(|refusal| {
        let latest = refusal.latest();
        pb::Refusal {
            at_ms: latest.at_ms,
            method: refusal.request.method.into(),
            from: peers::text(&refusal.request.from),
            source: names.address("", refusal.request.source),
            status: refusal.request.status.into(),
            reason: latest.why.into(),
            times: latest.times,
            first_ms: refusal.first_ms,
        }
    });
    Ok(pb::RefusalsReply { refusals: refusals.collect() })
}

async fn status(context: Arc<Context>, _: pb::StatusRequest) -> Result<pb::StatusReply, Status> {
    let answers = context
        .shards
        .ask(|core, _, _| {
            let txn = core.transaction_stats();
            (core.stats().calls, txn.clients + txn.servers)
        })
        .await;
    let running = context.running.load_full();
    let listeners = running.core.interfaces.iter().flat_map(|interface| {
        interface.sockets().map(|l| pb::ListenerStatus {
            interface: interface.name.to_string(),
            realm: interface.realm.to_string(),
            transport: l.transport.to_string(),
            local: l.local.to_string(),
            advertise: format!("{}:{}", l.advertise_host, l.advertise_port),
            retired: l.retired,
        })
    });
    let kernel = context.kernel.status();
    let alarms = context.monitor.alarms(answers.len()).into_iter().map(|alarm| alarm.text());
    let handovers = context.cluster.as_ref().map(|own| sbc_runtime::fence::handovers(&own.handle));
    let cover = context.cluster.as_ref().and_then(|cluster| cluster.cover());
    let userspace = context.anchor.userspace_path();
    Ok(pb::StatusReply {
        guardian: cover.as_ref().map(ToString::to_string).unwrap_or_default(),
        guardian_pid: cover.and_then(|cover| cover.pid()).unwrap_or(0),
        handovers: handovers.unwrap_or_default(),
        node: context.node().to_string(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        uptime_ms: unix_ms().saturating_sub(context.started_ms),
        state: context.shown_state().as_str().to_owned(),
        shards: u32::try_from(context.shards.len()).unwrap_or(0),
        calls: answers.iter().map(|(_, (calls, _))| calls).sum(),
        transactions: answers.iter().map(|(_, (_, txns))| u64::try_from(*txns).unwrap_or(0)).sum(),
        media_sessions: context.anchor.totals().sessions,
        connections: context.shards.stats.iter().map(|s| s.connections.get()).sum(),
        listeners: listeners.collect(),
        config_loaded_ms: running.loaded_ms,
        config_path: running.path.display().to_string(),
        alarms: alarms.collect(),
        routing_warnings: context.route_check.warnings(),
        kernel_way: kernel.backend.to_owned(),
        kernel_reason: match kernel.obstacle {
            Some(obstacle) => {
                format!("{}; some streams stay in userspace, because {obstacle}", kernel.reason)
            }
            None => kernel.reason,
        },
        kernel_flows: kernel.flows,
        kernel_standby_flows: kernel.standby,
        kernel_devices: kernel.devices,
        own_media_sockets: context.anchor.own_sockets().unwrap_or_default().to_owned(),
        userspace_way: userspace.backend.to_owned(),
        userspace_reason: userspace.reason,
        load: Some(context.monitor.load()),
        config_version: running.sources.version(),
    })
}

async fn stats(context: Arc<Context>, request: pb::StatsRequest) -> Result<pb::StatsReply, Status> {
    let filter = request.filter;
    let text = context.metrics_text().await;
    let stats = text.lines().filter_map(stat).filter(|s| s.name.contains(&filter));
    Ok(pb::StatsReply { stats: stats.collect() })
}

async fn top(
    context: Arc<Context>,
    request: pb::TopRequest,
) -> Result<Replies<pb::TopSample>, Status> {
    let requested = Duration::from_millis(request.interval_ms);
    let interval = requested.clamp(Duration::from_millis(200), Duration::from_secs(60));
    let (sender, receiver) = mpsc::channel(4);
    tokio::spawn(async move {
        let mut before = Figures::now(&context).await;
        let mut ticks = tokio::time::interval(interval);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        ticks.tick().await;
        loop {
            tokio::select! {
                _ = ticks.tick() => {}
                () = sender.closed() => return,
            }
            let now = Figures::now(&context).await;
            let sample = now.since(&before, &context);
            before = now;
            if sender.send(Ok(sample)).await.is_err() {
                return;
            }
        }
    });
    Ok(Box::pin(ReceiverStream::new(receiver)))
}

async fn log_level(
    context: Arc<Context>,
    request: pb::LogLevelRequest,
) -> Result<pb::LogLevelReply, Status> {
    let level = request.level;
    if !level.is_empty() {
        context.log.set(&level).map_err(|e| Status::invalid_argument(e.to_string()))?;
        tracing::info!(%level, "log level set");
    }
    Ok(pb::LogLevelReply { level: context.log.level() })
}

async fn drain(context: Arc<Context>, request: pb::DrainRequest) -> Result<pb::DrainReply, Status> {
    let undo = request.undo;
    if context.state() == NodeState::Stopping {
        return Err(Status::failed_precondition("the node is stopping"));
    }
    if undo && let Some(cluster) = &context.cluster {
        let taken_back = cluster.take_back_drain().await;
        taken_back.map_err(|error| Status::unavailable(error.to_string()))?;
    }
    context.set_state(if undo { NodeState::Running } else { NodeState::Draining });
    if !undo
        && request.will_stop
        && let Some(cluster) = &context.cluster
    {
        cluster.set_admission(sbc_cluster::Admission::Stopping);
    }
    if !undo && awaits_cloud(&context) {
        tokio::spawn(close_after_cloud(Arc::clone(&context)));
    } else {
        context.shards.broadcast(|| Input::Command(CoreCommand::Drain(!undo))).await;
    }
    tracing::info!(undo, "drain by an operator");
    let calls = context.shards.call_count().await;
    Ok(pb::DrainReply { state: context.state().as_str().to_owned(), calls })
}

pub(crate) fn awaits_cloud(context: &Context) -> bool {
    context.cluster.as_ref().is_some_and(|cluster| cluster.awaits_cloud())
}

/// Until the cloud has moved this node's addresses, their new calls can reach no other node.
async fn close_after_cloud(context: Arc<Context>) {
    while awaits_cloud(&context) {
        tokio::time::sleep(CLOUD_LOOK_EVERY).await;
    }
    if context.state() != NodeState::Running {
        context.shards.broadcast(|| Input::Command(CoreCommand::Drain(true))).await;
    }
}

/// One line of metrics text: `name{labels} value`.
fn stat(line: &str) -> Option<pb::Stat> {
    if line.starts_with('#') {
        return None;
    }
    let (key, value) = without_exemplar(line).rsplit_once(' ')?;
    let (name, labels) = key.split_once('{').unwrap_or((key, ""));
    Some(pb::Stat {
        name: name.to_owned(),
        labels: labels.trim_end_matches('}').to_owned(),
        value: value.parse().ok()?,
    })
}

/// The figures that `top` compares between two samples.
struct Figures {
    at: Instant,
    calls: u64,
    attempts: u64,
    messages_in: u64,
    messages_out: u64,
    dropped: u64,
    process: ProcessUse,
}

impl Figures {
    async fn now(context: &Context) -> Figures {
        let answers = context
            .shards
            .ask(|core, _, _| {
                let stats = core.stats();
                (stats.calls, stats.attempts)
            })
            .await;
        let sum = |f: &dyn Fn(&sbc_edge::telemetry::shard_stats::ShardStats) -> u64| -> u64 {
            context.shards.stats.iter().map(|s| f(s)).sum()
        };
        Figures {
            at: Instant::now(),
            calls: answers.iter().map(|(_, (calls, _))| calls).sum(),
            attempts: answers.iter().map(|(_, (_, attempts))| attempts).sum(),
            messages_in: sum(&|s| s.udp_in.get() + s.stream_in.get()),
            messages_out: sum(&|s| s.udp_out.get() + s.stream_out.get()),
            dropped: sum(&|s| {
                s.udp_kernel_drops.get() + s.handover_full.get() + s.udp_queue_full.get()
            }),
            process: ProcessUse::now(),
        }
    }

    fn since(&self, before: &Figures, context: &Context) -> pb::TopSample {
        let seconds = self.at.duration_since(before.at).as_secs_f64().max(0.001);
        let rate = |now: u64, then: u64| number(now.saturating_sub(then)) / seconds;
        pb::TopSample {
            at_ms: unix_ms(),
            calls: self.calls,
            calls_per_second: rate(self.attempts, before.attempts),
            messages_in_per_second: rate(self.messages_in, before.messages_in),
            messages_out_per_second: rate(self.messages_out, before.messages_out),
            dropped_per_second: rate(self.dropped, before.dropped),
            cpu: (self.process.cpu_seconds - before.process.cpu_seconds) / seconds,
            memory_bytes: self.process.resident_bytes,
            media_sessions: context.anchor.totals().sessions,
            trunks: trunks::all(context),
        }
    }
}
