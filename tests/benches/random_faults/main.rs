//! Random faults against three real nodes, while phones call, hold, resume and hang up over UDP, TCP
//! and TLS with SRTP, and talk with a voice bot. Prints the faults and each broken promise;
//! `make faults` runs it on a release build.
//!
//! ```text
//! FAULTS_SEED=1       the first seed; it chooses the faults, the kind of failover and the relay
//! FAULTS_SEEDS=6      the number of runs; any six in a row have each failover with each relay
//! FAULTS_SECONDS=40   the time with faults in each run
//! ```

mod audio;
mod config;
mod line;
mod message;
mod phone;
mod schedule;
mod transport;

use std::fs::File;
use std::io::{Read as _, Seek as _};
use std::panic::catch_unwind;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use line::{Line, Report, Shared};
use sbc_tests::load::number;
use sbc_tests::net::inside;
use sbc_tests::three::{LONG, Three};
use sbc_tests::{bots, can_make_namespaces};
use schedule::Schedule;
use serde_json::Value;

/// The difference that a CDR's duration may have from what the phones saw.
const BILLING_TOLERANCE: Duration = Duration::from_secs(1);

fn main() {
    if !can_make_namespaces("random faults") {
        return;
    }
    let Some(python) = bots::python("random faults") else { return };
    let first = number("FAULTS_SEED", "1");
    let seeds = first..first + number("FAULTS_SEEDS", "6");
    let failed: Vec<u64> =
        seeds.filter(|seed| !catch_unwind(|| run(*seed, &python)).unwrap_or(false)).collect();
    assert!(failed.is_empty(), "seeds that failed: {failed:?}");
}

/// Whether all promises held.
fn run(seed: u64, python: &Path) -> bool {
    let (plan, relay) = config::plan(seed);
    println!("seed {seed}: failover by {}, kernel relay {relay}", plan.failover);
    let mut three = Three::with(plan);
    let floats = plan.failover == "address";
    if floats {
        three.holder();
    }
    assert_eq!(three.any().ctl("status")["kernel_way"], relay, "the relay of this seed");
    let _bot = bots::start_echo(python, &three.net.ns("in"), three.dir.path(), config::BOT_HOST);
    let shared = Shared::new(floats);
    let lines = Line::all(&three, seed);
    let routes: Vec<File> = (1..=3).map(|node| local_routes(&three.ns(node))).collect();

    let (mut report, mut broken) = (Report::default(), Vec::new());
    std::thread::scope(|scope| {
        let shared = &shared;
        let watch = scope.spawn(move || two_holders(routes, &shared.is_over));
        let calling: Vec<_> =
            lines.into_iter().map(|line| scope.spawn(move || line.run(shared))).collect();
        // The other threads must end also if a node does not start again.
        let end = SetOnDrop(&shared.is_over);
        let time = Duration::from_secs(number("FAULTS_SECONDS", "40"));
        Schedule::new(&mut three, shared, seed).run(time);
        drop(end);
        broken.extend(watch.join().expect("the watch of addresses"));
        for line in calling {
            report.add(line.join().expect("a line"));
        }
    });
    broken.append(&mut report.broken);
    broken.extend(leftovers(&three));
    broken.extend(wrong_cdrs(&three, &report));
    if report.calls.is_empty() {
        broken.push("no call was answered".to_owned());
    }
    for promise in &broken {
        println!("  BROKEN {promise}");
    }
    println!(
        "  {} calls answered, {} not; {} holds; longest silence {} ms; {} promises broken",
        report.calls.len(),
        report.unanswered,
        report.holds,
        report.longest_silence.as_millis(),
        broken.len()
    );
    if !broken.is_empty() {
        three.dir.disable_cleanup(true);
        println!("  logs, CDRs and the SIP messages of each line: {}", three.dir.path().display());
    }
    broken.is_empty()
}

struct SetOnDrop<'a>(&'a AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// The kernel's list of a namespace's routes, which has its local addresses.
fn local_routes(ns: &str) -> File {
    inside(ns, || File::open("/proc/thread-self/net/fib_trie")).expect("the routes")
}

/// Looks for the floating address on two nodes at once, until the run is over.
fn two_holders(mut routes: Vec<File>, is_over: &AtomicBool) -> Option<String> {
    let holds = |file: &mut File| {
        let mut text = String::new();
        file.rewind().and_then(|()| file.read_to_string(&mut text)).expect("the routes");
        text.contains(" 10.1.0.100\n")
    };
    while !is_over.load(Ordering::Relaxed) {
        let holders: Vec<usize> = (0..3).filter(|node| holds(&mut routes[*node])).collect();
        // The address may have moved between two reads, so the first holder must still have it.
        if holders.len() > 1 && holds(&mut routes[holders[0]]) {
            return Some(format!("two-holders: n{} and n{}", holders[0] + 1, holders[1] + 1));
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    None
}

/// Waits until no node has a call, a replicated dialog or a connection to the bot.
fn leftovers(three: &Three) -> Option<String> {
    let left = || {
        (1..=3).find_map(|number| {
            let dialogs = three.node(number).ctl("cluster status")["dialogs"].clone();
            let calls = three.calls(number);
            let bots = three.node(number).metric("sbc_bot_connections", "");
            (calls != 0 || dialogs != 0 || bots != 0).then(|| {
                format!(
                    "leftover: n{number} has {calls} calls, {dialogs} dialogs, {bots} WebSockets"
                )
            })
        })
    };
    let end = Instant::now() + LONG;
    while Instant::now() < end && left().is_some() {
        std::thread::sleep(Duration::from_millis(200));
    }
    left()
}

/// Each answered call has one CDR in the cluster, with the duration that its phones saw.
fn wrong_cdrs(three: &Three, report: &Report) -> Vec<String> {
    let mut cdrs: Vec<Value> = (1..=3).flat_map(|number| three.node(number).cdrs()).collect();
    cdrs.retain(|cdr| cdr["status"] == 200);
    let mut wrong = Vec::new();
    for call in &report.calls {
        let number = &call.number;
        let of_call: Vec<&Value> =
            cdrs.iter().filter(|cdr| cdr["dialled_number"] == **number).collect();
        let [cdr] = of_call[..] else {
            wrong.push(format!("cdrs: call {number} has {}", of_call.len()));
            continue;
        };
        let billed = Duration::from_millis(cdr["duration_ms"].as_u64().unwrap_or(0));
        if billed + BILLING_TOLERANCE < call.shortest || billed > call.longest + BILLING_TOLERANCE {
            let (shortest, longest) = (call.shortest, call.longest);
            wrong.push(format!(
                "duration: call {number} has {billed:?}, and took {shortest:?} to {longest:?}"
            ));
        }
    }
    wrong
}
