//! The node's load: the queue delay of messages in the sockets, the CPU use, and the delay of commits.
//!
//! A thread of its own measures it. That costs one wake-up each time, and a timer of the shared runtime three.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use sbc_base::metrics::number;
use sbc_base::supervisor::SUPERVISOR;
use sbc_cluster::{BacklogMeter, Handle};
use sbc_edge::telemetry::metrics::ProcessUse;
use sbc_edge::telemetry::shard_stats::ShardStats;
use tokio::runtime::Runtime;

use super::Border;
use crate::component::Component;

/// Time between two measurements. The kernel accounts CPU time in steps of milliseconds, so a much
/// shorter span may look busy.
const EVERY: Duration = Duration::from_millis(100);

/// Measures the load, and passes it on to the guard and overload control.
pub(super) struct LoadWatch {
    /// The thread begins with the first message, and ends with the sender.
    thread: Mutex<Option<(Sender<()>, JoinHandle<()>)>>,
}

impl LoadWatch {
    pub(super) fn new(
        border: Arc<Border>,
        stats: Vec<Arc<ShardStats>>,
        cluster: Option<Handle>,
    ) -> io::Result<LoadWatch> {
        let (orders, ordered) = channel();
        let thread = std::thread::Builder::new().name("load".to_owned()).spawn(move || {
            if ordered.recv().is_ok() {
                let _watch = SUPERVISOR.watch("load");
                measure(&border, &stats, cluster.as_ref(), &ordered);
            }
        })?;
        Ok(LoadWatch { thread: Mutex::new(Some((orders, thread))) })
    }
}

impl Component for LoadWatch {
    fn start(self: Arc<Self>) {
        if let Some((orders, _)) = &*self.thread.lock() {
            // Only a panic ends the thread early, and the supervisor reports that.
            let _ = orders.send(());
        }
    }

    fn stop(&self, _: &Runtime) {
        let Some((orders, thread)) = self.thread.lock().take() else { return };
        drop(orders);
        let _ = thread.join();
    }
}

fn measure(
    border: &Border,
    stats: &[Arc<ShardStats>],
    cluster: Option<&Handle>,
    end: &Receiver<()>,
) {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let cores = number(u64::try_from(cores).unwrap_or(1));
    let mut meter = BacklogMeter::default();
    let mut before = Busy::now();
    loop {
        if before.at.elapsed() >= EVERY {
            let now = Busy::now();
            let cpu = now.since(&before, cores);
            let delay = stats.iter().map(|s| s.queue_delay_us.get()).max().unwrap_or(0);
            let delay = Duration::from_micros(delay);
            border.overload().observe(delay, cpu);
            border.guard.observe(delay, cpu);
            before = now;
        }
        let mut pause = EVERY.saturating_sub(before.at.elapsed());
        if let Some(cluster) = cluster {
            let backlog = cluster.backlog();
            let delay = meter.delay(Instant::now(), backlog);
            border.overload().observe_commits(delay, cluster.commit_wait());
            pause = pause.min(backlog.next_reading());
        }
        if end.recv_timeout(pause) != Err(RecvTimeoutError::Timeout) {
            return;
        }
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
