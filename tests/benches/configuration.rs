//! Measures changes of a large configuration on three nodes, while calls run.
//!
//! `TRUNKS` customers are provisioned by HTTP, and `NUMBERS` numbers are imported. SIPp then makes
//! `RATE` calls a second that the table of numbers routes, and each kind of change is made `CHANGES`
//! times, on the nodes in turn. Its time is that of the `sbcctl` command, which returns when all
//! nodes run the change; for `apply`, without the replay. At last, `plan` replays `REPLAYED` calls.

use std::fmt::Write as _;
use std::path::Path;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use sbc_kit::http;
use sbc_tests::load::{median, number, outcome, resident_kib};
use sbc_tests::net::stream_in;
use sbc_tests::node::Node;
use sbc_tests::sipp::Sipp;
use sbc_tests::three::{LONG, Plan, Three};
use sbc_tests::{can_make_namespaces, wait_for};
use serde_json::{Value, json};

const TOKEN: &str = "the-token-of-the-benchmark";
/// The most edits that one request may have.
const EDITS_MAX: usize = 1_000;
const CALLED: &str = "+4989000";

const CUSTOMERS: &str = r#"
[[class]]
name = "customers"
interface = "core"
max-calls = 10
translate-in = { match = '^0(\d+)$', replace = "+49$1" }

[[route]]
source = "customers"
target = "outside"

[[route]]
source = "outside"
numbers = true

"#;

fn configured(_: &Path, config: String) -> String {
    let config = config.replace("[node]\n", "[node]\nconfiguration = \"cluster\"\n");
    let control =
        format!("[control]\nlisten = \"127.0.0.1:8088\"\nprovision-token = \"{TOKEN}\"\n");
    format!("{config}\n{control}\n[history]\nrate = 0\n")
}

fn post_changes(three: &Three, changes: &[Value]) {
    let body = json!({ "changes": changes }).to_string();
    let stream = stream_in(&three.ns(1), "127.0.0.1:8088");
    stream.set_read_timeout(Some(LONG)).expect("timeout");
    let headers = [&http::bearer(TOKEN), "Content-Type: application/json"];
    let answer = http::ask(stream, "POST /v1/changes", &headers, &body).expect("an answer");
    assert!(answer.starts_with("HTTP/1.1 20"), "{answer}");
}

fn provision(three: &Three, trunks: u64, numbers: u64) {
    let began = Instant::now();
    let changes: Vec<Value> = (0..trunks)
        .map(|n| {
            let peer = format!("10.{}.{}.{}", 100 + (n >> 16), (n >> 8) % 256, n % 256);
            let value = json!({ "class": "customers", "peers": peer });
            json!({ "kind": "trunk", "name": format!("c{n}"), "value": value })
        })
        .collect();
    changes.chunks(EDITS_MAX).for_each(|chunk| post_changes(three, chunk));
    println!("configuration.provision {} ms for {trunks} trunks", began.elapsed().as_millis());

    let mut table = format!("number,to\n{CALLED},inside\n");
    for n in 1..numbers {
        writeln!(table, "+4930{n:08},c{}", n % trunks).expect("a line");
    }
    let file = three.dir.path().join("numbers.csv");
    std::fs::write(&file, table).expect("the numbers");
    let (time, _) = timed(three.node(1), &format!("numbers import {}", file.display()));
    println!("configuration.import {time:.0} ms for {numbers} numbers");
}

/// The milliseconds that a command takes, and its answer.
fn timed(node: &Node, words: &str) -> (f64, Value) {
    let began = Instant::now();
    let out = node.run_ctl(words);
    let time = began.elapsed().as_secs_f64() * 1_000.0;
    assert!(out.status.success(), "sbcctl {words}: {}", String::from_utf8_lossy(&out.stderr));
    (time, serde_json::from_slice(&out.stdout).unwrap_or_default())
}

/// A number of an answer; JSON for protobuf may have it as a text.
fn figure(value: &Value) -> f64 {
    value.as_f64().or_else(|| value.as_str()?.parse().ok()).expect("a number")
}

/// Writes the first node's file with another limit for all customers; returns its path.
fn with_limit(three: &Three, max_calls: u64) -> String {
    let text = std::fs::read_to_string(three.node(1).dir.join("sbc.toml")).expect("the file");
    let file = three.dir.path().join("changed.toml");
    let text = text.replace("max-calls = 10\n", &format!("max-calls = {max_calls}\n"));
    std::fs::write(&file, text).expect("the changed file");
    file.display().to_string()
}

fn change(three: &Three, rounds: u64) {
    let mut times = ["trunk", "number", "apply", "rollback"].map(|kind| (kind, Vec::new()));
    for (round, node) in (0..rounds).zip((1..=3).map(|n| three.node(n)).cycle()) {
        let peer = format!("10.99.{}.{}", round >> 8, round % 256);
        let (trunk, _) =
            timed(node, &format!("trunks set new{round} class=customers peers={peer}"));
        let (number, _) = timed(node, &format!("numbers set +4940{round:04}* --to new{round}"));
        // On a slow machine, the replay may not finish beside the calls. Its time is subtracted anyway.
        let file = with_limit(three, 11);
        let (apply, applied) = timed(node, &format!("config apply {file} --accept-losses"));
        let apply = apply - figure(&applied["replay"]["elapsed_ms"]);
        let before = figure(&applied["version"]) - 1.0;
        let (rollback, _) = timed(node, &format!("config rollback {before}"));
        for ((_, times), time) in times.iter_mut().zip([trunk, number, apply, rollback]) {
            times.push(time);
        }
    }
    for (kind, times) in times {
        println!("configuration.{kind}.median {:.0} ms", median(times.iter().copied()));
        println!("configuration.{kind}.max {:.0} ms", times.into_iter().fold(0.0, f64::max));
    }
}

fn main() {
    if !can_make_namespaces("configuration") {
        return;
    }
    let (trunks, numbers) = (number("TRUNKS", "10000").max(1), number("NUMBERS", "1000000"));
    let (rate, replayed) = (number("RATE", "500").max(1), number("REPLAYED", "10000"));
    let three = Three::with(Plan { routes: CUSTOMERS, edit: configured, ..Plan::default() });
    three.holder();
    provision(&three, trunks, numbers);

    let _callee = three.callee("uas-answer.xml", "-buff_size 4194304");
    let statistics = three.dir.path().join("calls.csv");
    let args = format!(
        "-i 10.1.0.10 -p 5060 -s {CALLED} -r {rate} -l 20000 -d 1000 -buff_size 4194304 \
         -trace_stat -stf {} -fd 1 10.1.0.100:5060",
        statistics.display()
    );
    let caller =
        Sipp::start(&three.net.ns("out"), three.dir.path(), "caller", "uac-load.xml", &args);
    let made = |count: u64| {
        let limit = LONG + Duration::from_secs(count / rate);
        wait_for("calls", limit, || (outcome(&statistics).0 >= count).then_some(()));
    };
    made(rate);
    change(&three, number("CHANGES", "6"));
    made(replayed);
    // SIPp makes no further calls, and ends with its last one.
    caller.proc.signal(Signal::SIGUSR1);
    caller.end(LONG);
    let (answered, failed) = outcome(&statistics);
    println!("configuration.calls {answered} at {rate} a second");
    println!("configuration.failed {failed} calls");

    let (plan, planned) = timed(three.node(1), &format!("config plan {}", with_limit(&three, 12)));
    let replay = &planned["replay"];
    let (time, calls) = (figure(&replay["elapsed_ms"]), figure(&replay["calls"]));
    println!("configuration.replay {time} ms for {calls} calls");
    println!("configuration.plan {plan:.0} ms");
    let pids = (1..=3).map(|n| three.node(n).proc.pid().as_raw().unsigned_abs());
    println!("configuration.memory {} MiB", pids.map(resident_kib).max().unwrap_or(0) / 1_024);
}
