//! Measures the CPU per completed call of the SBC and of comparable software.
//!
//! Method: the system under test is pinned to core 0, SIPp's caller and callee to core 1. Each rate
//! runs for `BENCH_SECONDS` seconds of offered calls (INVITE with SDP, 180, 200, ACK, hold 1 s,
//! BYE, 200; UDP on loopback). CPU is the user and system time of the whole process tree,
//! read before and after. The table also shows it as a multiple of the CPU of SIPp's own
//! caller, because machines differ. Failed calls and the answer delay come from SIPp. The systems
//! take turns within one run; figures are medians of `ROUNDS` rounds, and the ratio to Kamailio is the
//! median of each round's ratio. `sbc-cluster` is the sum of three nodes, of which one gets the calls.
//! `sbc-proxy` is compared with Kamailio's `tm` and `rr`, and `sbc-stateless` with its `forward()`.
//! A pinned node has one signalling thread; `sbc-shards-N` has N on the same core.
//! `sbc-rtp` relays each call's audio in userspace. It runs only if `SYSTEMS` names it, for `deploy/pgo.sh`.
//!
//! Prints one table. `ROUNDS`, `BENCH_SECONDS`, `RATES` in the environment change the run.

use std::collections::BTreeMap;
use std::convert::identity;
use std::io::Read as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use sbc_tests::load::{
    Pinned, cpu, delays, env, find, median, outcome, pinned, pinned_node, udp_bound,
};
use sbc_tests::usage::threads;
use sbc_tests::{root, wait_for};

/// A small script that runs for each call.
const SCRIPT: &str = "function on_request(req)\n\
    if req.from.user:match('^%+49900') then return req:reject(403) end\n\
    req:set('X-Account', req.from.user)\nend\n";

const SYSTEMS: &str = "sbc,kamailio,siphon,sbc-script,sbc-history,sbc-media,kamailio-rtpengine,sbc-cluster,\
     sbc-proxy,kamailio-tm,sbc-stateless,kamailio-forward";

struct Sut {
    name: String,
    processes: Vec<Pinned>,
}

struct Row {
    cpu_us: f64,
    /// The part of it that the signalling threads of an SBC took.
    shards_us: f64,
    done: u64,
    failed: u64,
    p50_ms: f64,
    p99_ms: f64,
    /// The CPU of SIPp's caller per call, as a measure of the machine's speed.
    caller_us: f64,
}

fn main() {
    let rounds: usize = env("ROUNDS", "3").parse().expect("ROUNDS");
    let seconds: u64 = env("BENCH_SECONDS", "10").parse().expect("SECONDS");
    let rates: Vec<u64> =
        env("RATES", "200,500,1000,2000").split(',').map(|r| r.parse().expect("RATES")).collect();
    let only = env("SYSTEMS", SYSTEMS);
    let dir = tempfile::tempdir().expect("temporary directory");
    let mut table: BTreeMap<(String, u64), Vec<Row>> = BTreeMap::new();
    for _ in 0..rounds {
        for system in only.split(',') {
            let Some(sut) = start(system, dir.path()) else {
                println!("{system}: not installed, left out");
                continue;
            };
            for &rate in &rates {
                let row = load(&sut, rate, seconds, dir.path());
                eprintln!(
                    "{system} {rate}/s: {:.0} us/call, {} done, {} failed, p99 {:.1} ms",
                    row.cpu_us, row.done, row.failed, row.p99_ms
                );
                table.entry((system.to_owned(), rate)).or_default().push(row);
            }
        }
    }
    println!(
        "| system | calls/s | CPU us per call | in the shards | x SIPp's caller | x Kamailio | done | failed | answer p50 ms | p99 ms |"
    );
    println!("|---|---|---|---|---|---|---|---|---|---|");
    for ((system, rate), rows) in &table {
        let peer = match system.as_str() {
            "sbc-media" | "sbc-cluster" | "kamailio-rtpengine" => "kamailio-rtpengine",
            "sbc-proxy" | "kamailio-tm" => "kamailio-tm",
            "sbc-stateless" | "kamailio-forward" => "kamailio-forward",
            _ => "kamailio",
        };
        let ratio = table.get(&(peer.to_owned(), *rate)).map_or_else(String::new, |peer| {
            let rounds = rows.iter().zip(peer);
            format!("{:.2}", median(rounds.map(|(own, peer)| own.cpu_us / peer.cpu_us)))
        });
        println!(
            "| {system} | {rate} | {:.0} | {:.0} | {:.2} | {ratio} | {} | {} | {:.1} | {:.1} |",
            median(rows.iter().map(|r| r.cpu_us)),
            median(rows.iter().map(|r| r.shards_us)),
            median(rows.iter().map(|r| r.cpu_us / r.caller_us)),
            rows.iter().map(|r| r.done).sum::<u64>(),
            rows.iter().map(|r| r.failed).sum::<u64>(),
            median(rows.iter().map(|r| r.p50_ms)),
            median(rows.iter().map(|r| r.p99_ms)),
        );
    }
}

/// The CPU seconds of all children that have ended.
fn reaped() -> f64 {
    use nix::sys::resource::{UsageWho, getrusage};
    use nix::sys::time::TimeValLike;
    let usage = getrusage(UsageWho::RUSAGE_CHILDREN).expect("usage");
    let time = usage.user_time() + usage.system_time();
    time.num_microseconds() as f64 / 1e6
}

/// The CPU seconds of the threads that are named as shards; none in other software.
fn shards_cpu(sut: &Sut) -> f64 {
    let all = sut.processes.iter().flat_map(|child| threads(child.id()));
    let shards = all.filter(|(name, _)| name.starts_with("shard-"));
    let nanoseconds = shards.filter_map(|(_, folder)| {
        let stat = std::fs::read_to_string(folder.join("schedstat")).ok()?;
        stat.split(' ').next()?.parse::<f64>().ok()
    });
    nanoseconds.sum::<f64>() / 1e9
}

fn installed(program: &str) -> bool {
    Command::new(program).arg("-v").stdout(Stdio::null()).stderr(Stdio::null()).status().is_ok()
}

/// Starts a node in `dir`, with a file of `tests/peers` that `edit` changes.
fn start_node(dir: &Path, file: &str, edit: impl FnOnce(String) -> String) -> Pinned {
    let config = std::fs::read_to_string(root().join("tests/peers").join(file));
    pinned_node(None, dir, &edit(config.expect("bench configuration")))
}

fn without_kernel_relay(config: String) -> String {
    config.replace("[media]", "[media]\nkernel = \"off\"")
}

/// Starts three members of a new cluster. The last one gets the calls.
fn start_cluster(dir: &Path) -> Vec<Pinned> {
    let dir = dir.join("cluster");
    drop(std::fs::remove_dir_all(&dir));
    std::fs::create_dir(&dir).expect("a directory");
    let mut key = [0; 32];
    let random = std::fs::File::open("/dev/urandom");
    random.and_then(|mut random| random.read_exact(&mut key)).expect("random bytes");
    let key = key.map(|byte| format!("{byte:02x}")).concat();
    std::fs::write(dir.join("key"), key).expect("write");
    let member = |n: u16| {
        let home = dir.join(format!("n{n}"));
        std::fs::create_dir(&home).expect("a directory");
        start_node(&home, "sbc-media.toml", |config| {
            // Only one process of a machine can have the kernel relay.
            let config = if n == 3 { config } else { without_kernel_relay(config) };
            let config = config.replace("127.0.0.1:5080", &format!("127.0.0.1:{}", 5083 - n));
            format!(
                "{config}[node]\nname = \"n{n}\"\n[cluster]\ndata = \"@DIR@/data\"\n\
                 listen = \"127.0.0.1:718{n}\"\n[cluster.join]\nkey-file = \"@DIR@/../key\"\nbegin = 3\n\
                 seeds = [\"127.0.0.1:7181\", \"127.0.0.1:7182\", \"127.0.0.1:7183\"]\n"
            )
        })
    };
    Vec::from([1, 2, 3].map(member))
}

/// Starts the B2BUA siphon-sip, if `deps.sh bench` has built it.
fn start_siphon(dir: &Path) -> Option<Pinned> {
    let program = root().join("target/siphon/bin/siphon");
    if !program.exists() {
        return None;
    }
    for name in ["siphon.yaml", "siphon_b2bua.py"] {
        std::fs::copy(root().join("tests/peers").join(name), dir.join(name)).expect("copy");
    }
    let python = root().join("target/siphon-python");
    let home = format!("PYTHONHOME={}", python.display());
    let libraries = format!("LD_LIBRARY_PATH={}/lib", python.display());
    let args = [&home, &libraries, &*program.to_string_lossy(), "--config", "siphon.yaml"];
    Some(pinned(0, "env", &args, dir))
}

fn start(system: &str, dir: &Path) -> Option<Sut> {
    let mut processes = Vec::new();
    match system {
        "sbc" => processes.push(start_node(dir, "sbc.toml", identity)),
        _ if let Some(shards) = system.strip_prefix("sbc-shards-") => {
            let edit = |config| format!("{config}[node]\nshards = {shards}\n");
            processes.push(start_node(dir, "sbc.toml", edit));
        }
        "sbc-media" => processes.push(start_node(dir, "sbc-media.toml", identity)),
        "sbc-rtp" => {
            // A second of silence in A-law.
            std::fs::write(dir.join("tone.al"), [0xd5; 8_000]).expect("write");
            processes.push(start_node(dir, "sbc-media.toml", without_kernel_relay));
        }
        "sbc-script" => {
            std::fs::write(dir.join("policy.lua"), SCRIPT).expect("write");
            let edit = |config: String| config + "[script]\nfile = \"policy.lua\"\n";
            processes.push(start_node(dir, "sbc.toml", edit));
        }
        "sbc-history" => {
            // History follows the CDRs from their beginning.
            drop(std::fs::remove_file(dir.join("cdr.jsonl")));
            processes.push(start_node(dir, "sbc.toml", |config| config + "[history]\n"));
        }
        "sbc-cluster" => processes = start_cluster(dir),
        "sbc-proxy" | "sbc-stateless" => {
            let edit = |config: String| {
                let config =
                    config.replace("media = { ports = \"20000-59999\" }", "mode = \"proxy\"");
                format!("{config}proxy = {{ stateless = {} }}\n", system == "sbc-stateless")
            };
            processes.push(start_node(dir, "sbc.toml", edit));
        }
        "kamailio" | "kamailio-rtpengine" | "kamailio-tm" | "kamailio-forward" => {
            if !installed("kamailio") {
                return None;
            }
            let is_plain = matches!(system, "kamailio-tm" | "kamailio-forward");
            let file = if is_plain { "kamailio-proxy.cfg" } else { "kamailio.cfg" };
            let config = root().join("tests/peers").join(file);
            let config = config.to_string_lossy();
            // Use the fast allocator. The default of Debian's build is the debugging one (`qm`),
            // which takes 70 % of the CPU under this load.
            let memory = ["-m", "512", "-M", "16", "-x", "fm", "-X", "fm"];
            let mut args = [&["-f", &config, "-DD"], &memory[..]].concat();
            if system == "kamailio-forward" {
                args.extend(["-A", "STATELESS"]);
            }
            if system == "kamailio-rtpengine" {
                if !installed("rtpengine") {
                    return None;
                }
                args.extend(["-A", "WITH_RTPENGINE"]);
                processes.push(pinned(0, "rtpengine", RTPENGINE, dir));
            }
            processes.push(pinned(0, "kamailio", &args, dir));
        }
        "siphon" => processes.push(start_siphon(dir)?),
        other => panic!("unknown system {other}"),
    }
    let mut sut = Sut { name: system.to_owned(), processes };
    // Members listen once they have joined.
    let ports = if system == "sbc-cluster" { 5080..=5082 } else { 5080..=5080 };
    let is_listening = || ports.clone().all(udp_bound).then_some(());
    wait_for(&format!("{system} to listen"), Duration::from_secs(60), is_listening);
    // The system is ready once a call succeeds.
    wait_for(&format!("{} to carry a call", sut.name), Duration::from_secs(30), || {
        for child in &mut sut.processes {
            let ended = child.exit_status();
            assert!(ended.is_none(), "{} ended at start: {ended:?}", sut.name);
        }
        let row = load(&sut, 1, 1, dir);
        (row.done == 1 && row.failed == 0).then_some(())
    });
    Some(sut)
}

const RTPENGINE: &[&str] = &[
    "--foreground",
    "--table=-1",
    "--interface=127.0.0.1",
    "--listen-ng=127.0.0.1:2223",
    "--port-min=20000",
    "--port-max=60000",
    "--log-stderr",
    "--log-level=2",
    "--no-fallback",
];

/// Offers `rate` calls per second for `seconds`; returns the measurements.
fn load(sut: &Sut, rate: u64, seconds: u64, dir: &Path) -> Row {
    let scenarios = root().join("tests/scenarios");
    let uas_file = scenarios.join("uas-answer.xml");
    let uas_file = uas_file.to_string_lossy();
    let mut uas = pinned(
        1,
        "sipp",
        &[
            "-sf",
            &uas_file,
            "-i",
            "127.0.0.1",
            "-p",
            "7070",
            "-rtp_echo",
            "-nostdin",
            "-skip_rlimit",
            "-buff_size",
            "4194304",
        ],
        dir,
    );
    wait_for("the callee to listen", Duration::from_secs(5), || udp_bound(7070).then_some(()));
    let calls = rate * seconds;
    let uac_name = if sut.name == "sbc-rtp" { "uac-call-rtp" } else { "uac-load" };
    let uac_file = scenarios.join(format!("{uac_name}.xml"));
    let (before, caller_before) = (cpu(&sut.processes), reaped());
    let shards_before = shards_cpu(sut);
    let begin = Instant::now();
    let mut uac = pinned(
        1,
        "sipp",
        &[
            "-sf",
            &uac_file.to_string_lossy(),
            "-i",
            "127.0.0.1",
            "-p",
            "6060",
            "-s",
            "1000",
            "-r",
            &rate.to_string(),
            "-m",
            &calls.to_string(),
            "-l",
            "20000",
            "-d",
            "1000",
            "-nostdin",
            // Do not abort a call when a 180 arrives after the 200, as it may
            // from Kamailio's processes.
            "-default_behaviors",
            "all,-abortunexp",
            "-skip_rlimit",
            "-buff_size",
            "4194304",
            "-trace_stat",
            "-stf",
            "stat.csv",
            "-fd",
            "1",
            "-trace_rtt",
            "-rtt_freq",
            "1",
            "-timeout_error",
            "-timeout",
            &format!("{}s", seconds + 40),
            "127.0.0.1:5080",
        ],
        dir,
    );
    let pid = uac.id();
    uac.wait();
    let (spent, caller) = (cpu(&sut.processes) - before, reaped() - caller_before);
    let in_shards = shards_cpu(sut) - shards_before;
    eprintln!("  ({} calls in {:.1} s)", calls, begin.elapsed().as_secs_f64());
    uas.end();
    let (done, failed) = outcome(&dir.join("stat.csv"));
    let rtt = format!("{uac_name}_{pid}_rtt.csv");
    let (p50_ms, p99_ms) = delays(&find(dir, &rtt).unwrap_or_else(|| dir.join(rtt)));
    drop(std::fs::remove_file(dir.join("stat.csv")));
    let per_call = |seconds: f64| seconds * 1e6 / done.max(1) as f64;
    let (cpu_us, caller_us) = (per_call(spent), per_call(caller));
    Row { cpu_us, shards_us: per_call(in_shards), done, failed, p50_ms, p99_ms, caller_us }
}
