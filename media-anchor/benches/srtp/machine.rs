//! The CPU time of all threads of the machine. `/proc/stat` would not do: the kernel samples it at its
//! tick, and the load sends in step with that tick.

use std::collections::HashMap;
use std::path::PathBuf;
use std::time::Duration;

use crate::clock;

/// The CPU time of each thread so far, by its folder.
pub(crate) struct Snapshot(HashMap<PathBuf, Duration>);

impl Snapshot {
    pub(crate) fn take() -> Snapshot {
        let list = |folder: PathBuf| std::fs::read_dir(folder).into_iter().flatten().flatten();
        let processes = list("/proc".into()).filter(|entry| !entry.path().is_symlink());
        let threads = processes.flat_map(|process| list(process.path().join("task")));
        Snapshot(threads.filter_map(|it| Some((it.path(), clock::task(&it.path())?))).collect())
    }

    /// Threads that have ended meanwhile are missed.
    pub(crate) fn cpu_since(&self) -> Duration {
        let before = |thread| self.0.get(thread).copied().unwrap_or_default();
        Snapshot::take().0.iter().map(|(thread, time)| time.saturating_sub(before(thread))).sum()
    }
}
