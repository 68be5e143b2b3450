//! CPU seconds per million packets relayed in userspace, compared with rtpengine in the same run.
//!
//! ```text
//! cargo bench -p media-anchor --bench relay [-- seconds=6 rounds=3 calls=250,500,1000 only=ours
//!     coalesce_us=2000 threads=2 own-sockets=0]
//! ```
//!
//! Each call has two streams of 50 packets/s of 172 bytes on loopback. The CPU time is that of the
//! relay's threads (`/proc/…/schedstat`), without the load generator. The relays take turns, and
//! the medians of the rounds are printed. In the rows with `srtp`, the relay decrypts and encrypts the
//! packets of one side of each call, as between a browser and a trunk. `memory=5000` prints the memory
//! per established call instead.

#[path = "../kernel/clock.rs"]
#[expect(dead_code, reason = "shared with the benchmark of the kernel relays")]
mod clock;
#[path = "../support/footprint.rs"]
mod footprint;
mod load;
mod memory;
mod ours;
#[path = "../support/rtpengine.rs"]
mod rtpengine;
mod theirs;

use std::time::Duration;

use load::{Call, Load, LoadResult};

/// A relay under test.
pub(crate) trait Relay {
    /// Sets up a call between two endpoints. Returns the relay's address for each of them.
    fn call(&mut self, index: usize, a: std::net::SocketAddr, b: std::net::SocketAddr) -> Call;
    /// CPU time of the relay's threads so far.
    fn cpu(&self) -> Duration;
}

struct Options {
    time: Duration,
    rounds: usize,
    calls: Vec<usize>,
    only: Option<String>,
    coalesce: Duration,
    threads: usize,
    memory: Option<usize>,
    own_sockets: bool,
}

fn options() -> Options {
    let mut options = Options {
        time: Duration::from_secs(6),
        rounds: 3,
        calls: vec![250, 500, 1000],
        only: None,
        coalesce: Duration::from_millis(2),
        memory: None,
        own_sockets: false,
        threads: std::thread::available_parallelism().map_or(1, usize::from),
    };
    for arg in std::env::args().skip(1) {
        let Some((key, value)) = arg.split_once('=') else { continue };
        let number = || value.parse::<u64>().expect("a number");
        match key {
            "seconds" => options.time = Duration::from_secs(number()),
            "rounds" => options.rounds = usize::try_from(number()).expect("fits"),
            "coalesce_us" => options.coalesce = Duration::from_micros(number()),
            "threads" => options.threads = usize::try_from(number()).expect("fits"),
            "own-sockets" => options.own_sockets = number() != 0,
            "memory" => options.memory = usize::try_from(number()).ok(),
            "only" => options.only = Some(value.to_owned()),
            "calls" => {
                let parse = |n: &str| n.parse().expect("a number");
                options.calls = value.split(',').map(parse).collect();
            }
            _ => panic!("unknown option {key}"),
        }
    }
    options
}

fn start(name: &str, options: &Options) -> Option<Box<dyn Relay>> {
    match name {
        "ours" | "srtp" => {
            let steer = !options.own_sockets;
            let mut ours = ours::Ours::start(options.coalesce, options.threads, steer);
            ours.encrypts = name == "srtp";
            Some(Box::new(ours))
        }
        _ => theirs::start(name == "rtpengine-srtp").map(|relay| Box::new(relay) as Box<dyn Relay>),
    }
}

fn main() {
    let options = options();
    if let Some(calls) = options.memory {
        memory::run(calls);
        return;
    }
    println!(
        "userspace relay, {} s, {} rounds, coalesce {:?}; CPU-s per million packets relayed",
        options.time.as_secs(),
        options.rounds,
        options.coalesce
    );
    println!(
        "{:>6} {:14} {:>9} {:>8} {:>9} {:>9} {:>9}",
        "calls", "relay", "CPU-s/M", "lost %", "p50 us", "p99 us", "packets"
    );
    for &calls in &options.calls {
        let mut medians = Vec::new();
        for name in ["ours", "rtpengine", "srtp", "rtpengine-srtp"] {
            if options.only.as_ref().is_some_and(|only| only != name) {
                continue;
            }
            medians.push((name, Vec::new()));
        }
        for _ in 0..options.rounds {
            for (name, outcomes) in &mut medians {
                match start(name, &options) {
                    Some(mut relay) => {
                        outcomes.push(Load::run(relay.as_mut(), calls, options.time))
                    }
                    None => println!("{calls:>6} {name:14} not installed"),
                }
            }
        }
        let costs: Vec<f64> = medians
            .iter_mut()
            .filter_map(|(name, outcomes)| report(calls, name, outcomes))
            .collect();
        if let [ours, theirs, srtp, their_srtp] = costs[..] {
            println!("{calls:>6} ours / rtpengine = {:.2}", ours / theirs);
            println!("{calls:>6} srtp / rtpengine-srtp = {:.2}", srtp / their_srtp);
            // 100 packets a second.
            println!("{calls:>6} srtp: {:.0} calls per core", 1e4 / srtp);
        }
    }
}

/// Prints the round with the median cost.
fn report(calls: usize, name: &str, outcomes: &mut [LoadResult]) -> Option<f64> {
    outcomes.sort_by(|a, b| a.cpu_per_million().total_cmp(&b.cpu_per_million()));
    let median = outcomes.get(outcomes.len() / 2)?;
    println!(
        "{calls:>6} {name:14} {:>9.2} {:>8.3} {:>9} {:>9} {:>9}",
        median.cpu_per_million(),
        median.lost_percent(),
        median.latency_us(50),
        median.latency_us(99),
        median.received,
    );
    Some(median.cpu_per_million())
}
