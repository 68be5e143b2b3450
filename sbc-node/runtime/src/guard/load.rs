//! The node's load: the queue delay of messages in the sockets, the CPU use, and the delay of commits.

use std::sync::Arc;
use std::time::{Duration, Instant};

use sbc_base::metrics::number;
use sbc_cluster::{BacklogMeter, Handle};
use sbc_edge::telemetry::metrics::ProcessUse;
use sbc_edge::telemetry::shard_stats::ShardStats;

use super::Border;

/// Time between two measurements.
const EVERY: Duration = Duration::from_millis(100);

/// Measures until the task is dropped, and passes the load on to the guard and overload control.
pub(super) async fn measure(
    border: Arc<Border>,
    stats: Vec<Arc<ShardStats>>,
    cluster: Option<Handle>,
) {
    match cluster {
        Some(cluster) => _ = tokio::join!(shards(&border, &stats), commits(&border, &cluster)),
        None => shards(&border, &stats).await,
    }
}

async fn commits(border: &Border, cluster: &Handle) {
    let mut meter = BacklogMeter::default();
    loop {
        let backlog = cluster.backlog();
        let delay = meter.delay(Instant::now(), backlog);
        border.overload().observe_commits(delay, cluster.commit_wait());
        tokio::time::sleep(backlog.next_reading()).await;
    }
}

async fn shards(border: &Border, stats: &[Arc<ShardStats>]) {
    // Delay the first tick: the kernel accounts CPU time in steps of milliseconds, so a shorter
    // span may look busy.
    let mut ticks = tokio::time::interval_at(tokio::time::Instant::now() + EVERY, EVERY);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let cores = number(u64::try_from(cores).unwrap_or(1));
    let mut before = Busy::now();
    loop {
        ticks.tick().await;
        let now = Busy::now();
        let cpu = now.since(&before, cores);
        let delay = stats.iter().map(|s| s.queue_delay_us.get()).max().unwrap_or(0);
        let delay = Duration::from_micros(delay);
        border.overload().observe(delay, cpu);
        border.guard.observe(delay, cpu);
        before = now;
    }
}

struct Busy {
    at: Instant,
    process: f64,
}

impl Busy {
    fn now() -> Busy {
        Busy { at: Instant::now(), process: ProcessUse::cpu_seconds() }
    }

    /// The share of all cores that the process used. A single busy shard among idle ones shows in
    /// the delay of its messages instead.
    fn since(&self, before: &Busy, cores: f64) -> f64 {
        let seconds = (self.at - before.at).as_secs_f64().max(1e-3);
        ((self.process - before.process) / seconds / cores).clamp(0.0, 1.0)
    }
}
