//! CPU clocks of this thread, of other processes' threads, and of ksoftirqd.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

use nix::sched::{CpuSet, sched_setaffinity};
use nix::time::{ClockId, clock_gettime};
use nix::unistd::Pid;

fn read(clock: ClockId) -> Duration {
    let time = clock_gettime(clock).expect("a CPU clock");
    Duration::from(time)
}

/// CPU time of the calling thread.
pub(crate) fn thread() -> Duration {
    read(ClockId::CLOCK_THREAD_CPUTIME_ID)
}

/// CPU time of the thread with this folder in `/proc`.
pub(crate) fn task(folder: &Path) -> Option<Duration> {
    let stat = fs::read_to_string(folder.join("schedstat")).ok()?;
    Some(Duration::from_nanos(stat.split(' ').next()?.parse().ok()?))
}

/// CPU time of those tasks in a folder whose names satisfy `wanted`.
fn named(folder: &str, wanted: impl Fn(&str) -> bool) -> Duration {
    let entries = fs::read_dir(folder).expect("a folder of procfs").flatten();
    let times = entries.filter_map(|entry| {
        let name = fs::read_to_string(entry.path().join("comm")).ok()?;
        wanted(name.trim()).then(|| task(&entry.path()))?
    });
    times.sum()
}

/// CPU time of those threads of a process whose names satisfy `wanted`.
pub(crate) fn threads(pid: u32, wanted: impl Fn(&str) -> bool) -> Duration {
    named(&format!("/proc/{pid}/task"), wanted)
}

/// CPU time of all ksoftirqd threads.
pub(crate) fn softirq() -> Duration {
    named("/proc", |name| name.starts_with("ksoftirqd/"))
}

/// CPU time of the ksoftirqd thread of one CPU. It is cheap to read, also around a short slice.
pub(crate) struct Ksoftirqd {
    schedstat: fs::File,
}

impl Ksoftirqd {
    pub(crate) fn of(cpu: usize) -> Ksoftirqd {
        let wanted = format!("ksoftirqd/{cpu}");
        let found = fs::read_dir("/proc").expect("procfs").flatten().find(|entry| {
            let comm = fs::read_to_string(entry.path().join("comm")).unwrap_or_default();
            comm.trim() == wanted
        });
        let path = found.expect("every CPU has one").path().join("schedstat");
        Ksoftirqd { schedstat: fs::File::open(path).expect("schedstat") }
    }

    pub(crate) fn nanos(&self) -> u64 {
        let mut text = [0; 64];
        let len = self.schedstat.read_at(&mut text, 0).unwrap_or(0);
        let text = std::str::from_utf8(&text[..len]).unwrap_or_default();
        text.split(' ').next().and_then(|n| n.parse().ok()).unwrap_or(0)
    }
}

/// Pins the calling thread to a CPU.
pub(crate) fn pin(cpu: usize) {
    let mut set = CpuSet::new();
    set.set(cpu).expect("a CPU number");
    sched_setaffinity(Pid::from_raw(0), &set).expect("pin");
}

/// The median.
pub(crate) fn median(mut numbers: Vec<f64>) -> f64 {
    numbers.sort_by(f64::total_cmp);
    numbers[numbers.len() / 2]
}

/// The first decile.
pub(crate) fn decile(mut numbers: Vec<f64>) -> f64 {
    numbers.sort_by(f64::total_cmp);
    numbers[numbers.len() / 10]
}

/// The first quartile.
pub(crate) fn quartile(mut numbers: Vec<f64>) -> f64 {
    numbers.sort_by(f64::total_cmp);
    numbers[numbers.len() / 4]
}
