//! The thread that owns the log. One synchronous write has all that gathered during the write
//! before (group commit). Snapshots are written and deleted by threads of their own, so that they delay no
//! write.

use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::{JoinHandle, Scope};

use raft::eraftpb::Entry;

use super::{LogStore, Snapshots, StoreError};
use crate::priority::{raise_priority, usual_priority};
use crate::raft_node::Persist;
use crate::state::{Frozen, Position};

/// Work for the disk.
pub(crate) enum Job {
    Persist(Persist),
    Snapshot {
        rows: Frozen,
        position: Position,
    },
    /// The snapshot is on disk: delete the entries up to `entries`.
    Compact {
        snapshot: u64,
        entries: u64,
    },
    /// Replace the files of the log. These are all entries after the snapshot.
    Rewrite(Vec<Entry>),
}

/// The result of a job.
pub(crate) enum Done {
    Persisted(u64),
    SnapshotTaken {
        position: Position,
        bytes: u64,
    },
    SnapshotFailed(StoreError),
    /// The files of the log are large, however small its entries are, or room is short.
    SnapshotWanted,
    /// A start would fail for this reason. It is not new if the last check has found it too.
    Damaged {
        fault: String,
        is_new: bool,
    },
    /// The log cannot be written, and the thread has ended.
    Failed(StoreError),
}

/// Handle of the writing thread. When it is dropped, the thread writes what is queued and ends.
pub(crate) struct Writer {
    jobs: Option<Sender<Job>>,
    thread: Option<JoinHandle<()>>,
}

const BATCH_MAX: usize = 256;

impl Writer {
    /// Starts the thread. `report` is called on the writer's threads. The queue of jobs has no
    /// limit of its own: proposals in flight are limited, and a follower takes no entries while too
    /// many wait for its disk.
    pub(crate) fn start(
        mut log: impl LogStore + 'static,
        snapshots: Snapshots,
        report: impl Fn(Done) + Clone + Send + 'static,
    ) -> std::io::Result<Self> {
        let (jobs, queue) = channel();
        let thread = std::thread::Builder::new().name("sbc-log".to_owned()).spawn(move || {
            // A vote must be on disk before it counts, and a write that waits for a processor would
            // look like a disk that hangs.
            raise_priority();
            // The log keeps other processes out until the last deletion has ended.
            std::thread::scope(|scope| run(&mut log, &snapshots, &queue, report, scope));
        })?;
        Ok(Writer { jobs: Some(jobs), thread: Some(thread) })
    }

    pub(crate) fn submit(&self, job: Job) {
        if let Some(jobs) = &self.jobs {
            // Sending fails only after the writer has reported its failure.
            let _ = jobs.send(job);
        }
    }
}

impl Writer {
    /// Waits until the thread has written what is queued, or has failed.
    pub(crate) fn close(&mut self) {
        self.jobs = None;
        if let Some(thread) = self.thread.take() {
            // A panic of the writer changes nothing at this point.
            let _ = thread.join();
        }
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.close();
    }
}

fn run<'scope>(
    log: &mut impl LogStore,
    snapshots: &'scope Snapshots,
    queue: &Receiver<Job>,
    report: impl Fn(Done) + Clone + Send + 'static,
    scope: &'scope Scope<'scope, '_>,
) {
    let mut batch: Vec<Persist> = Vec::new();
    while let Ok(first) = queue.recv() {
        let mut next = Some(first);
        while let Some(job) = next.take() {
            match job {
                Job::Persist(persist) => {
                    batch.push(persist);
                    if batch.len() < BATCH_MAX {
                        next = queue.try_recv().ok();
                    }
                }
                Job::Snapshot { rows, position } => {
                    let (snapshots, report) = (snapshots.clone(), report.clone());
                    write_snapshot(snapshots, rows, position, report);
                    next = queue.try_recv().ok();
                }
                Job::Compact { snapshot, entries } => {
                    if !commit(log, &mut batch, &report) {
                        return;
                    }
                    if let Err(e) = log.compact(snapshot, entries) {
                        report(Done::Failed(e));
                        return;
                    }
                    let thread = std::thread::Builder::new().name("sbc-snapshot".to_owned());
                    // Without a thread, the next snapshot deletes them.
                    let _ = thread.spawn_scoped(scope, move || snapshots.clean(snapshot));
                    next = queue.try_recv().ok();
                }
                Job::Rewrite(entries) => {
                    if !commit(log, &mut batch, &report) {
                        return;
                    }
                    if let Err(e) = log.rewrite(entries) {
                        report(Done::Failed(e));
                        return;
                    }
                }
            }
        }
        if !commit(log, &mut batch, &report) {
            return;
        }
    }
}

fn commit(log: &mut impl LogStore, batch: &mut Vec<Persist>, report: &impl Fn(Done)) -> bool {
    let Some(last) = batch.last().map(|persist| persist.number) else {
        return true;
    };
    match log.write(batch) {
        Ok(()) => {
            batch.clear();
            report(Done::Persisted(last));
            if log.take_wants_snapshot() {
                report(Done::SnapshotWanted);
            }
            true
        }
        Err(e) => {
            report(Done::Failed(e));
            false
        }
    }
}

fn write_snapshot(
    snapshots: Snapshots,
    rows: Frozen,
    position: Position,
    report: impl Fn(Done) + Send + Clone + 'static,
) {
    let failed = report.clone();
    let spawned = std::thread::Builder::new().name("sbc-snapshot".to_owned()).spawn(move || {
        usual_priority();
        match snapshots.save(&rows, &position) {
            Ok(bytes) => report(Done::SnapshotTaken { position, bytes }),
            Err(e) => report(Done::SnapshotFailed(e)),
        }
    });
    if let Err(e) = spawned {
        failed(Done::SnapshotFailed(StoreError::io(std::path::Path::new("snapshots"), e)));
    }
}
