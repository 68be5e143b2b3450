//! Measures the memory of the SBC per established call with media.
//!
//! Method: one node gets calls at `RATE` per second and holds them. The process's resident
//! memory is read before the first call and once all are up; the difference is divided by the
//! number of calls. Then all calls are hung up and the memory is read once more. There are
//! two rows of `CALLS` calls (50,000), without media and with. One address has too few ports
//! for so many calls with media, so they are spread over lanes, each with an interface for
//! callers and one for callees.

use std::fmt::Write as _;
use std::time::Duration;

use sbc_kit::command::stdout;
use sbc_kit::node::sbcctl;
use sbc_tests::load::{Pinned, env, pinned, pinned_node, resident_kib, udp_bound};
use sbc_tests::{root, wait_for};

/// In lane n, the caller at port 6060 + n uses the SBC's port 5080 + n.
const LANES: u64 = 4;

fn main() {
    let calls: u64 = env("CALLS", "50000").parse().expect("CALLS");
    let rate: u64 = env("RATE", "1000").parse().expect("RATE");
    let read = |name| std::fs::read_to_string(root().join("tests/peers").join(name));
    println!("| calls | up | resident before | with all up | after | KiB per call |");
    println!("|---|---|---|---|---|---|");
    measure("without media", &read("sbc.toml").expect("config"), 1, calls, rate);
    let mut config = read("sbc-memory.toml").expect("config");
    (0..LANES).for_each(|lane| add_lane(&mut config, lane));
    measure("with media", &config, LANES, calls, rate);
}

/// Adds the interfaces, trunks and route of one lane. Its media ports are below the kernel's
/// range of ephemeral ports.
fn add_lane(config: &mut String, lane: u64) {
    for (side, sip, net, peer) in
        [("caller", 5080 + lane, 1, 6060 + lane), ("callee", 5090 + lane, 2, 7070)]
    {
        write!(
            config,
            r#"
[[interface]]
name = "{side}-{lane}"
listen = "udp://127.0.0.1:{sip}"
media = {{ ports = "1024-32767", address = "127.0.{net}.{host}" }}

[[trunk]]
name = "{side}-{lane}"
interface = "{side}-{lane}"
peers = "127.0.0.1:{peer}"
sources = "127.0.0.1:{peer}"
"#,
            host = lane + 1
        )
        .expect("text");
    }
    let route = format!("\n[[route]]\nsource = \"caller-{lane}\"\ntarget = \"callee-{lane}\"\n");
    config.push_str(&route);
}

/// Holds `calls` calls and prints a row.
fn measure(name: &str, config: &str, lanes: u64, calls: u64, rate: u64) {
    let dir = tempfile::tempdir().expect("temporary directory");
    let mut node = pinned_node(None, dir.path(), config);
    wait_for("the node to listen", Duration::from_secs(20), || udp_bound(5080).then_some(()));
    let scenarios = root().join("tests/scenarios");
    let sipp = |name: &str, words: &str| {
        let file = scenarios.join(name);
        let mut args = vec!["-sf".to_owned(), file.to_string_lossy().into_owned()];
        args.extend(words.split_whitespace().map(str::to_owned));
        let args: Vec<&str> = args.iter().map(String::as_str).collect();
        pinned(1, "sipp", &args, dir.path())
    };
    let common = "-i 127.0.0.1 -nostdin -skip_rlimit -buff_size 4194304";
    let mut uas = sipp("uas-answer.xml", &format!("{common} -p 7070"));
    wait_for("the callee to listen", Duration::from_secs(5), || udp_bound(7070).then_some(()));
    let before = resident_kib(node.id());
    let hold = (calls / rate + 30) * 1000;
    let (rate_each, calls_each) = (rate / lanes, calls / lanes);
    let mut callers: Vec<Pinned> = (0..lanes)
        .map(|lane| {
            let load = format!("-s 1000 -r {rate_each} -m {calls_each} -l {calls_each} -d {hold}");
            let ports = format!("-p {} 127.0.0.1:{}", 6060 + lane, 5080 + lane);
            sipp("uac-load.xml", &format!("{common} {load} {ports}"))
        })
        .collect();
    let up = || {
        let out = stdout(&mut sbcctl(dir.path(), "--output json status"));
        let status: serde_json::Value = serde_json::from_str(&out).unwrap_or_default();
        status["calls"].as_u64().unwrap_or(0)
    };
    wait_for("all calls to be up", Duration::from_secs(calls / rate + 60), || {
        (up() >= calls_each * lanes).then_some(())
    });
    let full = resident_kib(node.id());
    for caller in &mut callers {
        caller.wait();
    }
    wait_for("all calls to be over", Duration::from_secs(60), || (up() == 0).then_some(()));
    let after = resident_kib(node.id());
    uas.end();
    node.end();
    println!(
        "| {name} | {calls} | {before} KiB | {full} KiB | {after} KiB | {:.1} |",
        (full - before) as f64 / calls as f64
    );
}
