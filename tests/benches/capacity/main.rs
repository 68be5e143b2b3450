//! Measures what a call with audio costs on a full machine: a node alone, and each node of a cluster.
//!
//! At a moderate rate, CPU time mostly counts wake-ups. A machine at its limit has few, because each thread
//! finds a full queue. To make that state, all processes share one core, on which a thread that wakes up
//! does not preempt another, and calls come in waves. A call is INVITE, 180, 200, ACK, three packets each
//! way, BYE and 200, with a CDR.
//!
//! Two systems take turns of 8 s. What a node uses in the turn of the other system is its idle cost, which
//! is subtracted. A ratio is the median of `ROUNDS` ratios, after a warm-up. It is an upper bound for
//! machines with many cores, because it leaves out their locks and caches.
//!
//! | `PARTS` | compares |
//! |---|---|
//! | `three`, `one` | a node alone with a cluster of three or one active nodes |
//! | `standing` | two clusters, one of which has `STANDING` calls up |
//! | `audio` | as `three`, for calls of three minutes. They are relayed in userspace, because the kernel's relay is counted for no process |

#[path = "../support/peers.rs"]
mod peers;
mod system;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use sbc_tests::can_make_namespaces;
use sbc_tests::load::{env, median, number};
use sbc_tests::net::run;
use sbc_tests::usage::{ENDED, Usage};
use system::{Relay, System};

/// Transactions end 32 s after their call, and thus in a turn of their own system.
const TURN: Duration = Duration::from_secs(8);
/// The part of a turn in which calls begin. In the rest, their CDRs are written and copied.
const LOAD: Duration = Duration::from_secs(5);
/// After these rounds, as many transactions end as begin.
const WARM_UP: usize = 2;
/// The packets of a call of three minutes.
const PACKETS: f64 = 2.0 * 50.0 * 180.0;

/// The use of one system in one round, node by node.
struct Cost {
    /// Microseconds for each call or packet of the whole system.
    each: Vec<Usage>,
    /// Percent of a core.
    idle: Vec<f64>,
}

impl Cost {
    fn busiest(&self) -> f64 {
        self.each.iter().map(Usage::all).fold(0.0, f64::max)
    }

    /// The busiest thread that exists only once, however many cores a node has.
    fn serial(&self) -> f64 {
        let is_parallel =
            |name: &str| name == "shard" || name.starts_with("media") || name == ENDED;
        let threads = self.each.iter().flat_map(|node| &node.threads);
        threads.filter(|(name, _)| !is_parallel(name)).map(|(_, us)| *us).fold(0.0, f64::max)
    }

    fn idle_member(&self) -> f64 {
        median(self.idle.iter().copied())
    }
}

/// The costs of two systems in each round.
struct Rounds(Vec<[Cost; 2]>);

impl Rounds {
    fn measure(systems: &mut [System; 2], load: fn(&mut System, Instant) -> u64) -> Rounds {
        let count = WARM_UP + usize::try_from(number("ROUNDS", "5")).expect("few");
        let rounds: Vec<[Cost; 2]> = (0..count).map(|_| round(systems, load)).collect();
        Rounds(rounds.into_iter().skip(WARM_UP).collect())
    }

    fn median(&self, value: impl Fn(&[Cost; 2]) -> f64) -> f64 {
        median(self.0.iter().map(value))
    }

    /// Prints the microseconds of each thread of each node.
    fn print(&self, systems: &[System; 2], unit: &str) {
        let nodes = |system: usize| (0..self.0[0][system].each.len()).map(move |n| (system, n));
        let columns: Vec<(usize, usize)> = (0..2).flat_map(nodes).collect();
        let row = |name: &str, cell: &dyn Fn(usize, usize) -> String| {
            let cells: Vec<String> = columns.iter().map(|(system, n)| cell(*system, *n)).collect();
            println!("| {name} | {} |", cells.join(" | "));
        };
        let figures = |name: &str, value: &dyn Fn(&Cost, usize) -> f64| {
            row(name, &|system, n| format!("{:.1}", self.median(|all| value(&all[system], n))));
        };
        println!();
        row(&format!("µs per {unit}"), &|system, n| {
            format!("{}: n{}", systems[system].name, n + 1)
        });
        println!("|---|{}", "---|".repeat(columns.len()));
        let nodes = self.0.iter().flatten().flat_map(|cost| &cost.each);
        let threads = nodes.flat_map(|node| &node.threads).filter(|(_, us)| **us >= 1.0);
        for name in threads.map(|(name, _)| name).collect::<BTreeSet<_>>() {
            figures(name, &|cost, n| cost.each[n].threads.get(name).copied().unwrap_or(0.0));
        }
        figures("all", &|cost, n| cost.each[n].all());
        figures("idle, % of a core", &|cost, n| cost.idle[n]);
    }
}

fn round(systems: &mut [System; 2], load: fn(&mut System, Instant) -> u64) -> [Cost; 2] {
    let turns = [0, 1].map(|active| {
        let began = Instant::now();
        let before = systems.each_ref().map(System::usage);
        let units = load(&mut systems[active], began + LOAD);
        std::thread::sleep(TURN.saturating_sub(began.elapsed()));
        let seconds = began.elapsed().as_secs_f64();
        let per_second = [0, 1].map(|system| {
            let nodes = systems[system].usage().into_iter().zip(&before[system]);
            nodes.map(|(node, was)| node.since(was, seconds)).collect::<Vec<Usage>>()
        });
        (units as f64 / seconds, per_second)
    });
    [0, 1].map(|system| {
        let ((rate, busy), (_, idle)) = (&turns[system], &turns[1 - system]);
        let nodes = busy[system].iter().zip(&idle[system]);
        Cost {
            each: nodes.map(|(busy, idle)| busy.clone().since(idle, *rate)).collect(),
            idle: idle[system].iter().map(|node| node.all() / 1e4).collect(),
        }
    })
}

fn calls(systems: &mut [System; 2]) -> Rounds {
    let rounds = Rounds::measure(systems, System::call);
    rounds.print(systems, "call");
    println!("\n{}", systems[1].shortfalls());
    rounds
}

fn three_active() -> Vec<(&'static str, f64)> {
    let mut systems = [System::alone(Relay::Kernel), System::cluster(Relay::Kernel, 3)];
    let rounds = calls(&mut systems);
    let gain = rounds.median(|[alone, three]| alone.busiest() / three.busiest());
    let serial = rounds.median(|[alone, three]| three.serial() / alone.busiest());
    vec![
        ("call rate of three active nodes / one alone", gain),
        ("busiest serial thread / one node alone", serial),
        ("log for a call with audio, kB", systems[1].log_per_call() / 1e3),
        ("an idle member, % of a core", rounds.median(|[_, three]| three.idle_member())),
    ]
}

fn one_active() -> Vec<(&'static str, f64)> {
    let rounds = calls(&mut [System::alone(Relay::Kernel), System::cluster(Relay::Kernel, 1)]);
    let share = |n: usize| rounds.median(|[alone, one]| one.each[n].all() / alone.busiest());
    vec![
        ("one active node / one alone", share(0)),
        ("its follower / one alone", share(1).max(share(2))),
    ]
}

fn standing() -> Vec<(&'static str, f64)> {
    let mut systems = [3, 3].map(|active| System::cluster(Relay::Kernel, active));
    systems[1].fill(number("STANDING", "100000"));
    let rounds = calls(&mut systems);
    let ratio = rounds.median(|[empty, full]| full.busiest() / empty.busiest());
    vec![
        ("CPU per call with standing calls / without", ratio),
        (
            "a member with standing calls, % of a core",
            rounds.median(|[_, full]| full.idle_member()),
        ),
    ]
}

fn audio() -> Vec<(&'static str, f64)> {
    let mut systems = [System::alone(Relay::Userspace), System::cluster(Relay::Userspace, 3)];
    let set_up = calls(&mut systems);
    let packets = Rounds::measure(&mut systems, System::talk);
    packets.print(&systems, "packet");
    let set_up = [0, 1].map(|system| set_up.median(|costs| costs[system].busiest()));
    let call =
        |costs: &[Cost; 2], system: usize| set_up[system] + PACKETS * costs[system].busiest();
    let gain = packets.median(|costs| call(costs, 0) / call(costs, 1));
    vec![("calls with audio of three active nodes / one alone", gain)]
}

/// Puts this process, and thus all that it starts, on one core. The priority is that of `sbc-raft`, which
/// would otherwise run before its batch is complete.
fn share_one_core() {
    let pid = std::process::id();
    run("taskset", &format!("--cpu-list --pid 0 {pid}"));
    run("chrt", &format!("--batch --pid 0 {pid}"));
    run("renice", &format!("-15 --pid {pid}"));
}

fn main() {
    if !can_make_namespaces("capacity") {
        return;
    }
    share_one_core();
    let mut results = Vec::new();
    for part in env("PARTS", "three,one,standing,audio").split(',') {
        results.extend(match part {
            "three" => three_active(),
            "one" => one_active(),
            "standing" => standing(),
            "audio" => audio(),
            other => panic!("PARTS has three, one, standing or audio, not {other}"),
        });
    }
    println!("\n| in the same run | |\n|---|---|");
    for (name, value) in results {
        println!("| {name} | {value:.2} |");
    }
}
