//! Gathers the calls of the last day from all nodes, and has them played through a new configuration.

use std::sync::Arc;
use std::time::{Duration, Instant};

use sbc_files::time::unix_ms;
use sbc_proto::admin::v1 as pb;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::timeout_at;
use tonic::Status;

use super::history;
use crate::config::Config;
use crate::node::Context;
use crate::node::users::add_shared;
use crate::rehearsal::replay::Replay;

const PERIOD_MS: u64 = 86_400_000;
const CALLS_MAX: u32 = 10_000;
/// The time that a replay may take, including its wait for another one.
const TIME_MAX: Duration = Duration::from_secs(20);

/// One replay at a time, because each holds two configurations in memory.
static TURN: Semaphore = Semaphore::const_new(1);

/// Compares the configuration in force with `new`, which must have the users of the cluster.
///
/// # Errors
/// Nothing could be played.
pub(crate) async fn replay(
    context: &Arc<Context>,
    new: Arc<Config>,
) -> Result<pb::ReplayReport, Status> {
    let began = Instant::now();
    let turn = timeout_at((began + TIME_MAX / 2).into(), TURN.acquire()).await;
    let Ok(Ok(turn)) = turn else {
        return Err(Status::unavailable("other replays keep the node busy"));
    };
    let now_ms = unix_ms();
    let (sample, mut gaps) = past_calls(context, now_ms).await;
    let running = context.running.load_full();
    let scripts = Arc::clone(&context.scripts);
    let (done, report) = oneshot::channel();
    // A thread of the runtime would keep the low priority.
    let work = move || {
        let _turn = turn;
        sbc_cluster::lower_priority();
        let replay = Replay {
            old: &running.config,
            new: &new,
            running: &running.core.routing,
            keys: &running.keys,
            scripts: &scripts,
            now_ms,
            deadline: began + TIME_MAX,
        };
        // The client may have given up.
        let _ = done.send(replay.run(&sample));
    };
    let thread = std::thread::Builder::new().name("sbc-replay".to_owned()).spawn(work);
    thread.map_err(|error| Status::unavailable(format!("the replay does not start: {error}")))?;
    let report = report.await.map_err(|_| Status::internal("the replay has failed"))?;
    let mut report = report.map_err(Status::failed_precondition)?;
    gaps.append(&mut report.gaps);
    let elapsed_ms = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX);
    Ok(pb::ReplayReport { gaps, elapsed_ms, ..report })
}

/// The replay for a configuration as it was read from a file. A failure is a gap in the report.
pub(super) async fn replay_file(context: &Arc<Context>, mut new: Config) -> pb::ReplayReport {
    let cluster = context.cluster.clone();
    let completed = tokio::task::spawn_blocking(move || {
        if let Some(cluster) = &cluster {
            add_shared(&mut new, cluster);
        }
        Arc::new(new)
    });
    let report = match completed.await {
        Ok(new) => replay(context, new).await,
        Err(error) => Err(Status::internal(error.to_string())),
    };
    report.unwrap_or_else(|status| pb::ReplayReport {
        gaps: vec![format!("no call was played: {}", status.message())],
        ..pb::ReplayReport::default()
    })
}

/// The calls to play, and sentences about those that are missing.
async fn past_calls(context: &Arc<Context>, now_ms: u64) -> (pb::SampleCallsReply, Vec<String>) {
    let request = pb::SampleCallsRequest {
        local: false,
        from_ms: now_ms.saturating_sub(PERIOD_MS),
        to_ms: 0,
        limit: CALLS_MAX,
    };
    let mut sample = match history::sample(Arc::clone(context), request).await {
        Ok(sample) => sample,
        Err(status) => {
            let gap = format!("no past call was played: {} {}", context.node(), status.message());
            return (pb::SampleCallsReply::default(), vec![gap]);
        }
    };
    let coverage = sample.coverage.take().unwrap_or_default();
    let missing = coverage.missing.iter().map(|pb::UnsearchedNode { node, reason }| {
        format!("calls of {node} may be missing ({reason})")
    });
    let mut gaps: Vec<String> = missing.chain(coverage.problems).collect();
    if coverage.covered_from_ms > 0 {
        gaps.push("the history was read only in part, because that took too long".to_owned());
    }
    if sample.even.is_empty() && sample.covering.is_empty() {
        gaps.push("no past call was played: the history has none of the last day".to_owned());
    }
    (sample, gaps)
}
