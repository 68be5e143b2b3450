//! The rows for the hand-over delay: faults of a whole machine with the default and with a short delay,
//! and false takeovers with several delays on a busy machine.

use std::io::Write as _;
use std::path::Path;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use sbc_tests::load::number;
use sbc_tests::net::ip;
use sbc_tests::three::{LONG, Plan, Three, until_new_calls};
use sbc_tests::wait_for;

use crate::{Fault, Row, finish, load, place_leader, row_with};

/// These rows run only if `FAULTS` names them. `false takeovers (300 ms)` chooses one.
pub(crate) const FALSE_TAKEOVERS: &str = "false takeovers";

type Edit = fn(&Path, String) -> String;

fn with_handover<const MS: u64>(_: &Path, config: String) -> String {
    config.replace("\nfailover =", &format!("\nhandover = \"{MS}ms\"\nfailover ="))
}

const DEFAULT: (&str, Edit) = ("default", |_, config| config);
const SHORT: (&str, Edit) = ("300 ms", with_handover::<300>);
const DELAYS: [(&str, Edit); 5] = [
    DEFAULT,
    ("800 ms", with_handover::<800>),
    ("500 ms", with_handover::<500>),
    SHORT,
    ("200 ms", with_handover::<200>),
];

const FAULTS: [(&str, Fault); 6] = [
    ("machine dies", |three, calls| strike(three, calls, false, Failure::Power)),
    ("machine dies, leader", |three, calls| strike(three, calls, true, Failure::Power)),
    ("machine hangs", |three, calls| strike(three, calls, false, Failure::Hang)),
    ("machine hangs, leader", |three, calls| strike(three, calls, true, Failure::Hang)),
    ("machine cut off", |three, calls| strike(three, calls, false, Failure::Cut)),
    ("machine cut off, leader", |three, calls| strike(three, calls, true, Failure::Cut)),
];

#[derive(Clone, Copy)]
enum Failure {
    /// Nothing leaves the machine any more.
    Power,
    /// The process stands still, and its kernel goes on.
    Hang,
    /// The process runs, and reaches no network.
    Cut,
}

/// Prints the chosen rows of faults; returns how many have failed.
pub(crate) fn run(chosen: impl Fn(&str) -> bool, calls: u64) -> u32 {
    let mut failed = 0;
    for (fault_name, fault) in FAULTS {
        for (delay, edit) in [DEFAULT, SHORT] {
            let name = format!("{fault_name} ({delay})");
            if chosen(&name) {
                let plan = Plan { edit, ..Plan::default() };
                failed += u32::from(!row_with(&name, plan, calls, fault));
            }
        }
    }
    failed
}

/// Takes a node's port out of a switch, or puts it back. The node keeps its carrier.
fn plug(three: &Three, node: usize, switch: &str, is_in: bool) {
    let master = if is_in { "master br0" } else { "nomaster" };
    ip(&format!("-n {} link set to-n{node} {master}", three.net.ns(switch)));
}

fn strike(three: &mut Three, calls: u64, leads: bool, failure: Failure) -> Row {
    let owner = three.holder();
    place_leader(three, owner, leads);
    let load = load(three, calls);
    // A delay that was shortened counts only after the former one.
    let since = Instant::now();
    wait_for("the delay to count", LONG, || (since.elapsed().as_secs() >= 2).then_some(()));
    load.mark();
    // The silence begins first, so that the time between the steps counts against the cluster.
    let switches: &[&str] = match failure {
        Failure::Power | Failure::Cut => &["swo", "swc", "swi"],
        Failure::Hang => &[],
    };
    for switch in switches {
        plug(three, owner, switch, false);
    }
    match failure {
        Failure::Power => three.kill(owner),
        Failure::Hang => three.node(owner).proc.signal(Signal::SIGSTOP),
        Failure::Cut => {}
    }
    let new_calls = until_new_calls(three);
    three.wait_carried(&[three.survivor(owner)], calls);
    load.heard_again();
    for switch in switches {
        plug(three, owner, switch, true);
    }
    match failure {
        Failure::Power => three.restart(owner),
        Failure::Hang => three.node(owner).proc.signal(Signal::SIGCONT),
        Failure::Cut => {}
    }
    three.wait_up(3);
    finish(three, load, Some(new_calls), String::new())
}

/// The number of times that a member was declared down.
fn declared_down(three: &Three) -> u64 {
    let status = wait_for("the status", LONG, || three.any().try_ctl("cluster status"));
    let nodes = status["nodes"].as_array().expect("members");
    nodes.iter().filter_map(|node| node["epoch"].as_u64()).sum()
}

fn lapses(three: &Three) -> u64 {
    (1..=3).map(|n| three.node(n).metric("sbc_cluster_lease_lapses_total", "")).sum()
}

/// Keeps every processor busy twice over, and the disk of `dir` with writes and syncs.
fn keep_busy(dir: &Path, time: Duration) {
    let threads = 2 * std::thread::available_parallelism().map_or(1, usize::from);
    sbc_kit::while_repeating(threads, std::hint::spin_loop, || {
        let began = Instant::now();
        let block = vec![0x5b; 64 << 20];
        while began.elapsed() < time {
            let mut file = std::fs::File::create(dir.join("busy")).expect("a file");
            file.write_all(&block).and_then(|()| file.sync_all()).expect("the disk takes writes");
        }
    });
}

/// Runs a cluster for each chosen delay, all at once, without any fault. Returns whether the default
/// delay has caused no takeover.
pub(crate) fn false_takeovers(chosen: impl Fn(&str) -> bool) -> bool {
    let seconds = number("FAULTS_SECONDS", "1200");
    let name_of = |delay: &str| format!("{FALSE_TAKEOVERS} ({delay})");
    let clusters: Vec<(&str, Three)> = DELAYS
        .into_iter()
        .filter(|(delay, _)| chosen(&name_of(delay)))
        .map(|(delay, edit)| (delay, Three::with(Plan { edit, ..Plan::default() })))
        .collect();
    let before: Vec<(u64, u64)> =
        clusters.iter().map(|(_, three)| (declared_down(three), lapses(three))).collect();
    let (_, first) = clusters.first().expect("FAULTS names one of the delays");
    keep_busy(first.dir.path(), Duration::from_secs(seconds));
    let mut has_passed = true;
    for ((delay, three), (down, lapsed)) in clusters.iter().zip(before) {
        let (down, lapsed) = (declared_down(three) - down, lapses(three) - lapsed);
        let gap = |n| three.node(n).stat("sbc_cluster_lease_gap_max_seconds", "");
        let gap_ms = (1..=3).map(gap).fold(0.0, f64::max) * 1e3;
        let name = name_of(delay);
        println!(
            "{name:36} in {seconds} s: {down} false takeovers, {lapsed} lapsed leases, longest gap \
             between confirmations {gap_ms:.0} ms"
        );
        has_passed &= down == 0 || *delay != DEFAULT.0;
    }
    has_passed
}
