//! The threads that run codecs. A relay thread hands them packets and never waits for them.
//!
//! All packets of one direction of a stream go to the same worker, so they keep their order.
//! `worker_share.rs` chooses that worker.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, TrySendError, sync_channel};
use std::time::{Duration, Instant};

use crate::engine::{Done, Job};
use crate::load_meter::{LOAD_PERIOD, LoadMeter};
use crate::services::Services;

/// Maximum number of batches that wait for a worker. A relay thread sends one per wake-up.
const BATCHES_MAX: usize = 256;

/// A packet that has waited this long would come too late for its receiver.
const WAIT_MAX: Duration = Duration::from_millis(100);

/// Added to the workers' nice value: a relay thread gets three times their share of a busy core.
const NICENESS: i32 = 5;

/// Jobs of one relay thread.
struct Batch {
    relay: usize,
    jobs: Vec<Job>,
}

/// The queues of all workers, as one relay thread holds them.
#[derive(Default)]
pub(crate) struct Queues {
    relay: usize,
    /// Each queue with the jobs that were not sent yet.
    queues: Vec<(SyncSender<Batch>, Vec<Job>)>,
}

impl Queues {
    /// The same queues for the relay thread with this index.
    pub(crate) fn for_relay(&self, relay: usize) -> Queues {
        let queues = self.queues.iter().map(|(queue, _)| (queue.clone(), Vec::new())).collect();
        Queues { relay, queues }
    }

    /// Collects a job until the next `flush`.
    pub(crate) fn push(&mut self, job: Job) {
        if let Some((_, jobs)) = self.queues.get_mut(job.worker) {
            jobs.push(job);
        }
    }

    /// Sends the collected jobs. Returns those whose worker has no room.
    pub(crate) fn flush(&mut self) -> Vec<Job> {
        let mut refused = Vec::new();
        for (queue, jobs) in self.queues.iter_mut().filter(|(_, jobs)| !jobs.is_empty()) {
            let batch = Batch { relay: self.relay, jobs: std::mem::take(jobs) };
            if let Err(TrySendError::Full(batch) | TrySendError::Disconnected(batch)) =
                queue.try_send(batch)
            {
                refused.extend(batch.jobs);
            }
        }
        refused
    }
}

/// One worker.
pub(crate) struct Worker {
    index: usize,
    queue: Receiver<Batch>,
    services: Arc<Services>,
}

/// Creates the workers, one for each load in `services`, and their queues.
pub(crate) fn workers(services: &Arc<Services>) -> (Queues, Vec<Worker>) {
    let mut queues = Queues::default();
    let mut workers = Vec::new();
    for index in 0..services.worker_loads.len() {
        let (sender, queue) = sync_channel(BATCHES_MAX);
        queues.queues.push((sender, Vec::new()));
        workers.push(Worker { index, queue, services: services.clone() });
    }
    (queues, workers)
}

impl Worker {
    /// Runs until all relay threads are gone. `hand_back` brings results to the relay thread with
    /// the given index.
    pub(crate) fn run(self, hand_back: impl Fn(usize, Vec<Done>)) {
        lower_priority();
        let mut meter = LoadMeter::new(Instant::now());
        let mut busy = Duration::ZERO;
        loop {
            match self.queue.recv_timeout(LOAD_PERIOD) {
                Ok(Batch { relay, jobs }) => {
                    let began = Instant::now();
                    hand_back(relay, jobs.into_iter().map(work).collect());
                    busy += began.elapsed();
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
            if let Some(percent) = meter.read(Instant::now(), busy) {
                self.services.worker_loads[self.index].set(percent);
            }
        }
    }
}

fn work(job: Job) -> Done {
    if job.is_audio() && job.queued.elapsed() > WAIT_MAX { job.skip() } else { job.run() }
}

/// Lowers the priority of the calling thread; on Linux, `nice` leaves other threads alone.
fn lower_priority() {
    // SAFETY: the call takes a number and touches no memory. Raising the nice value cannot fail.
    unsafe { libc::nice(NICENESS) };
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;

    fn services(workers: usize) -> Arc<Services> {
        Arc::new(Services::new(&Config {
            workers,
            relay_threads: workers,
            ..Config::new(Vec::new())
        }))
    }

    #[test]
    fn a_full_queue_returns_its_jobs_at_once() {
        let (mut queues, _workers) = workers(&services(1));
        for nth in 0..=BATCHES_MAX {
            queues.push(Job::example(Instant::now()));
            assert_eq!(queues.flush().len(), usize::from(nth == BATCHES_MAX));
        }
    }

    #[test]
    fn a_packet_that_has_waited_too_long_is_not_converted() {
        let now = Instant::now();
        assert!(work(Job::example(now - WAIT_MAX * 2)).is_late());
        assert!(!work(Job::example(now + Duration::from_secs(3_600))).is_late());
    }

    #[test]
    fn each_job_goes_to_the_queue_of_its_worker() {
        let (mut queues, _workers) = workers(&services(4));
        for worker in [3, 1, 3] {
            let mut job = Job::example(Instant::now());
            job.worker = worker;
            queues.push(job);
        }
        let lengths: Vec<usize> = queues.queues.iter().map(|(_, jobs)| jobs.len()).collect();
        assert_eq!(lengths, [0, 1, 0, 2]);
    }

    #[test]
    fn no_call_is_converted_above_a_mean_load_of_80_percent() {
        let services = services(2);
        for loads in [&services.worker_loads, &services.relay_loads] {
            loads[0].set(100);
            for (load, can_transcode) in [(62, false), (60, true)] {
                loads[1].set(load);
                assert_eq!(services.can_transcode(), can_transcode);
            }
        }
    }
}
