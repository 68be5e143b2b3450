//! Shared by the benchmarks: pinned processes, CPU and memory of process trees, and SIPp's results.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use nix::time::ClockId;
use nix::unistd::Pid;
use sbc_kit::command::{in_namespace, stdout};
use sbc_kit::node::write_config;
use sbc_kit::until;

use crate::{binary, root};

/// An environment variable or its default.
pub fn env(name: &str, default: &str) -> String {
    std::env::var(name).unwrap_or_else(|_| default.to_owned())
}

/// An environment variable or its default, as a number.
pub fn number(name: &str, default: &str) -> u64 {
    env(name, default).parse().unwrap_or_else(|_| panic!("{name} is no number"))
}

/// The median; NaN without values.
pub fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or(f64::NAN)
}

/// A program on one core. Dropping this value ends the program, so that a failed benchmark cannot disturb the next.
pub struct Pinned(Child);

impl Pinned {
    pub fn id(&self) -> u32 {
        self.0.id()
    }

    /// Waits until the program ends by itself.
    pub fn wait(&mut self) {
        self.0.wait().expect("our own child");
    }

    /// `None` while the program runs.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.0.try_wait().expect("our own child")
    }

    /// Sends SIGTERM, and SIGKILL after five seconds.
    pub fn end(&mut self) {
        if self.exit_status().is_some() {
            return;
        }
        let pid = Pid::from_raw(i32::try_from(self.id()).expect("pid"));
        // The process may have ended just now.
        let _ = nix::sys::signal::kill(pid, nix::sys::signal::Signal::SIGTERM);
        let limit = Instant::now() + Duration::from_secs(5);
        while self.exit_status().is_none() {
            if Instant::now() > limit {
                drop(self.0.kill());
            }
            std::thread::sleep(Duration::from_millis(20));
        }
    }
}

impl Drop for Pinned {
    fn drop(&mut self) {
        self.end();
    }
}

/// Starts a program on one core and discards its output.
pub fn pinned(core: u32, program: &str, args: &[&str], dir: &Path) -> Pinned {
    Command::new("taskset")
        .args(["-c", &core.to_string(), program])
        .args(args)
        .current_dir(dir)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .map_or_else(|e| panic!("{program}: {e}"), Pinned)
}

/// Starts a node on core 0, in the namespace `ns` if there is one. See [`write_config`].
pub fn pinned_node(ns: Option<&str>, dir: &Path, config: &str) -> Pinned {
    let (node, file) = (binary("sbc-node"), write_config(dir, config));
    let (node, file) = (node.to_string_lossy(), file.to_string_lossy());
    match ns {
        Some(ns) => pinned(0, "ip", &["netns", "exec", ns, &node, "run", "--config", &file], dir),
        None => pinned(0, &node, &["run", "--config", &file], dir),
    }
}

/// The IPv4 UDP sockets of a namespace, as `/proc/net/udp` lists them.
pub fn udp_sockets(ns: &str) -> String {
    stdout(in_namespace(ns, "cat").arg("/proc/net/udp"))
}

/// Makes `cps` calls a second for `seconds` through port 5080 on the loopback of a namespace, from
/// core 1. `more` are further options of the calling SIPp. Returns how many calls succeeded, how many
/// failed, and the caller's pid, which names its trace files.
pub fn calls_in(ns: &str, dir: &Path, cps: u64, seconds: u64, more: &str) -> (u64, u64, u32) {
    let sipp = |name: &str, words: &str| {
        let file = root().join("tests/scenarios").join(name);
        let file = file.to_string_lossy();
        let mut args = vec!["netns", "exec", ns, "sipp", "-sf", &file];
        args.extend("-i 127.0.0.1 -nostdin -skip_rlimit -buff_size 4194304".split(' '));
        args.extend(words.split_whitespace());
        pinned(1, "ip", &args, dir)
    };
    let mut uas = sipp("uas-answer.xml", "-p 7070");
    until("the callee to listen", Duration::from_secs(10), || udp_sockets(ns).contains(":1B9E "));
    let stat = dir.join("stat.csv");
    drop(std::fs::remove_file(&stat));
    let (calls, limit) = (cps * seconds, seconds + 40);
    let words = format!(
        "-p 6060 -s 1000 -r {cps} -m {calls} -d 1000 -default_behaviors all,-abortunexp \
         -trace_stat -stf stat.csv -fd 1 -timeout_error -timeout {limit}s {more} 127.0.0.1:5080"
    );
    let mut uac = sipp("uac-load.xml", &words);
    uac.wait();
    uas.end();
    let (done, failed) = outcome(&stat);
    (done, failed, uac.id())
}

/// Finds a trace file of SIPp, which writes them next to the scenario.
pub fn find(dir: &Path, suffix: &str) -> Option<PathBuf> {
    for place in [dir.to_path_buf(), root().join("tests/scenarios")] {
        let path = place.join(suffix);
        if path.exists() {
            return Some(path);
        }
    }
    None
}

/// Whether a UDP port of this namespace is bound (IPv4).
pub fn udp_bound(port: u16) -> bool {
    let local = format!(":{port:04X}");
    // The second column is the local address; the third is the peer's.
    let at = |line: &str| line.split_whitespace().nth(1).is_some_and(|at| at.ends_with(&local));
    std::fs::read_to_string("/proc/net/udp").unwrap_or_default().lines().any(at)
}

/// Resident memory of a process in KiB.
pub fn resident_kib(pid: u32) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).expect("status");
    let line = status.lines().find(|l| l.starts_with("VmRSS:")).expect("VmRSS");
    line.split_whitespace().nth(1).and_then(|n| n.parse().ok()).expect("a number")
}

/// The CPU seconds used by the process trees so far, including ended children.
pub fn cpu(processes: &[Pinned]) -> f64 {
    let roots: Vec<u32> = processes.iter().map(Pinned::id).collect();
    let mut parents: BTreeMap<u32, (u32, f64)> = BTreeMap::new();
    for entry in std::fs::read_dir("/proc").expect("proc").flatten() {
        let Ok(pid) = entry.file_name().to_string_lossy().parse::<u32>() else { continue };
        let Ok(stat) = std::fs::read_to_string(entry.path().join("stat")) else { continue };
        let Some((_, rest)) = stat.rsplit_once(')') else { continue };
        let field: Vec<u64> = rest.split_whitespace().map(|f| f.parse().unwrap_or(0)).collect();
        // `stat` counts in steps of 10 ms, which is too coarse for the process's own time in a short run.
        let clock = ClockId::pid_cpu_clock_id(Pid::from_raw(pid.cast_signed()));
        let Ok(own) = clock.and_then(ClockId::now) else { continue };
        let ended_children = (field[13] + field[14]) as f64 / 100.0;
        let seconds = Duration::from(own).as_secs_f64() + ended_children;
        parents.insert(pid, (u32::try_from(field[1]).unwrap_or(0), seconds));
    }
    let mut sum = 0.0;
    for (&pid, &(_, seconds)) in &parents {
        let mut at = pid;
        while at > 1 && !roots.contains(&at) {
            at = parents.get(&at).map_or(0, |p| p.0);
        }
        if roots.contains(&at) {
            sum += seconds;
        }
    }
    sum
}

/// The numbers of successful and failed calls in SIPp's statistics.
pub fn outcome(file: &Path) -> (u64, u64) {
    let text = std::fs::read_to_string(file).unwrap_or_default();
    let mut lines = text.lines();
    let (Some(head), Some(last)) = (lines.next(), lines.last()) else { return (0, 0) };
    let column = |name: &str| {
        head.split(';')
            .position(|h| h == name)
            .and_then(|i| last.split(';').nth(i)?.parse().ok())
            .unwrap_or(0)
    };
    (column("SuccessfulCall(C)"), column("FailedCall(C)"))
}

/// Median and 99th percentile of the time from INVITE to 200, in milliseconds.
pub fn delays(file: &Path) -> (f64, f64) {
    let text = std::fs::read_to_string(file).unwrap_or_default();
    drop(std::fs::remove_file(file));
    let mut values: Vec<f64> =
        text.lines().skip(1).filter_map(|l| l.split(';').nth(1)?.parse().ok()).collect();
    values.sort_by(f64::total_cmp);
    let at = |q: usize| values.get(values.len() * q / 100).copied().unwrap_or(f64::NAN);
    (at(50), at(99))
}
