//! Gathers the calls of the last day from all nodes, and has them played through a new configuration.

use std::sync::Arc;
use std::time::{Duration, Instant};

use sbc_config as config;
use sbc_config::Config;
use sbc_files::time::unix_ms;
use sbc_proto::admin::v1 as pb;
use sbc_runtime::Context;
use sbc_runtime::replay::{Replay, UNFINISHED};
use sbc_runtime::versions::queue::{ChangeOptions, ReplayScope};
use tokio::sync::{Semaphore, oneshot};
use tokio::time::timeout_at;
use tonic::{Code, Status};

use crate::history;

const PERIOD_MS: u64 = 86_400_000;
const CALLS_MAX: u32 = 10_000;
/// The time that a replay may take, including its wait for another one.
const TIME_MAX: Duration = Duration::from_secs(20);
/// The time for emergency calls that cannot refuse their change. An operator may be mending an outage.
const REPORT_TIME_MAX: Duration = Duration::from_secs(2);
/// The maximum number of readings of the history for one replay.
const READINGS_MAX: usize = 5;

/// One replay of past calls at a time, because each holds two configurations in memory. The others
/// are bounded by the queues of changes, and must not wait for a plan.
static TURN: Semaphore = Semaphore::const_new(1);

/// Compares the configuration in force with `new`, which must have the users of the cluster. `None`
/// if a scope of emergency calls has none.
///
/// # Errors
/// Nothing could be played.
pub(crate) async fn replay(
    context: &Arc<Context>,
    new: Arc<Config>,
    options: &ChangeOptions,
) -> Result<Option<pb::ReplayReport>, Status> {
    let (began, now_ms, scope) = (Instant::now(), unix_ms(), options.replay);
    let (mut turn, mut time, mut past) = (None, TIME_MAX, Past::default());
    if scope == ReplayScope::All {
        let waited = timeout_at((began + TIME_MAX / 2).into(), TURN.acquire()).await;
        let Ok(Ok(own)) = waited else {
            return Err(Status::unavailable("other replays keep the node busy"));
        };
        turn = Some(own);
        past = read_whole(began + TIME_MAX / 2, || past_calls(context, now_ms)).await;
    } else if options.accept_losses {
        time = REPORT_TIME_MAX;
    }
    let Past { sample, mut gaps, is_cut_short } = past;
    let running = context.running.load_full();
    let has_numbers = |config: &Config| !config.routing.admission.emergency.is_empty();
    if scope != ReplayScope::All && !has_numbers(&running.config) && !has_numbers(&new) {
        return Ok(None);
    }
    let scripts = Arc::clone(&context.scripts);
    let replayer = context.replayer;
    let (done, report) = oneshot::channel();
    // A thread of the runtime would keep the low priority.
    let work = move || {
        if turn.is_some() {
            sbc_cluster::lower_priority();
        }
        let is_provisioned = scope == ReplayScope::Provisioned;
        let edited = is_provisioned.then(|| config::changed_entries(&running.config, &new));
        let replay = Replay {
            old: &running.config,
            new: &new,
            running: &running.core.routing,
            keys: &running.keys,
            scripts: &scripts,
            edited: edited.as_ref(),
            now_ms,
            deadline: began + time,
        };
        let report = replayer(&replay, &sample);
        // The change goes on with the only reference to its configuration.
        drop((new, turn));
        // The client may have given up.
        let _ = done.send(report);
    };
    let thread = std::thread::Builder::new().name("sbc-replay".to_owned()).spawn(work);
    thread.map_err(|error| Status::unavailable(format!("the replay does not start: {error}")))?;
    let report = report.await.map_err(|_| Status::internal("the replay has failed"))?;
    let mut report = report.map_err(Status::failed_precondition)?;
    if is_cut_short && !report.losses.iter().any(|loss| loss == UNFINISHED) {
        report.losses.push(UNFINISHED.to_owned());
    }
    gaps.append(&mut report.gaps);
    let elapsed_ms = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX);
    Ok(Some(pb::ReplayReport { gaps, elapsed_ms, ..report }))
}

/// The report of a replay that could not play anything.
pub(crate) fn failed(status: &Status) -> pb::ReplayReport {
    pb::ReplayReport {
        gaps: vec![format!("no call was played: {}", status.message())],
        losses: vec![UNFINISHED.to_owned()],
        ..pb::ReplayReport::default()
    }
}

/// The replay for a configuration as it was read from a file. A failure is a loss in the report.
pub(crate) async fn replay_file(context: &Arc<Context>, new: Config) -> pb::ReplayReport {
    let report = replay(context, Arc::new(new), &ChangeOptions::default()).await;
    report.map_or_else(|status| failed(&status), Option::unwrap_or_default)
}

/// The calls of the history.
#[derive(Default)]
struct Past {
    sample: pb::SampleCallsReply,
    /// Sentences about the calls that are missing.
    gaps: Vec<String>,
    /// The reading has not come to its end. A node that is down or keeps no history does not count,
    /// because it would stop every change.
    is_cut_short: bool,
}

/// Repeats a reading that was cut short, up to `until`.
///
/// A query of the history has far less time than a replay, so a cold disk or a brief stall would refuse the change.
/// The next reading finds the files in the page cache.
async fn read_whole<F: Future<Output = Past>>(until: Instant, mut read: impl FnMut() -> F) -> Past {
    let mut past = read().await;
    for _ in 1..READINGS_MAX {
        if !past.is_cut_short || Instant::now() >= until {
            break;
        }
        past = read().await;
    }
    past
}

async fn past_calls(context: &Arc<Context>, now_ms: u64) -> Past {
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
            let is_cut_short = status.code() != Code::FailedPrecondition;
            return Past { gaps: vec![gap], is_cut_short, ..Past::default() };
        }
    };
    let coverage = sample.coverage.take().unwrap_or_default();
    let missing = coverage.missing.iter().map(|pb::UnsearchedNode { node, reason }| {
        format!("calls of {node} may be missing ({reason})")
    });
    let mut gaps: Vec<String> = missing.chain(coverage.problems).collect();
    let is_cut_short = coverage.covered_from_ms > 0;
    if is_cut_short {
        gaps.push("the history was read only in part, because that took too long".to_owned());
    }
    if sample.even.is_empty() && sample.covering.is_empty() {
        gaps.push("no past call was played: the history has none of the last day".to_owned());
    }
    Past { sample, gaps, is_cut_short }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    /// Returns the number of readings, and whether the result is cut short.
    fn readings(until: Instant, cut_short: usize) -> (usize, bool) {
        let mut count = 0;
        let reading = read_whole(until, || {
            count += 1;
            std::future::ready(Past { is_cut_short: count <= cut_short, ..Past::default() })
        });
        let past = reading.now_or_never().expect("no reading waits");
        (count, past.is_cut_short)
    }

    #[test]
    fn a_reading_of_the_history_that_was_cut_short_is_repeated_within_limits() {
        let later = Instant::now() + Duration::from_hours(1);
        assert_eq!(readings(later, 0), (1, false));
        assert_eq!(readings(later, 2), (3, false));
        assert_eq!(readings(later, usize::MAX), (READINGS_MAX, true));
        assert_eq!(readings(Instant::now(), 2), (1, true));
    }
}
