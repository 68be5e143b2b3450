//! CPU and delay of calls between SRTP and RTP, beside rtpengine in userspace and beside the limit:
//! `ip_forward` plus the cipher alone.
//!
//! ```text
//! cargo bench -p media-anchor --bench srtp [-- calls=1000 seconds=4 rounds=3 threads=2 suite=gcm
//!     coalesce_us=2000 only=sbc], as root
//! ```
//!
//! Two network namespaces talk through a third one, over veth. Each endpoint sends 50 packets of
//! G.711 a second, and side A of each call is encrypted. The rows take turns, and medians are printed.
//!
//! The load sends prepared frames, and the receivers discard them before IP. Its cost is that of a run
//! in which the relay's namespace discards them too, and is subtracted from each row. What remains is
//! counted in two ways:
//!
//! - `machine`: every thread of the machine, also the kernel's. It needs a calm machine, and no
//!   container.
//! - `threads`: the relay's threads, ksoftirqd, and the sender, on whose clock veth receives.
//!
//! An interrupt counts for the thread that it interrupts, so one that wakes an idle core is missed. A
//! kernel with `CONFIG_IRQ_TIME_ACCOUNTING` counts none for a thread, and is not fit for this benchmark.
//!
//! The row `sbc-firewall` has the ruleset of `sbc-node firewall`. `SBC_BIN` names the folder of that program.
//!
//! The delay is from the send of an encrypted packet to the kernel's time of its arrival at side B.

#[path = "../kernel/clock.rs"]
#[expect(dead_code, reason = "shared with the benchmark of the kernel relays")]
mod clock;
mod frames;
#[path = "../../../sbc-node/src/global_allocator.rs"]
mod global_allocator;
mod load;
mod machine;
#[path = "../../tests/kernel/netns.rs"]
#[expect(dead_code, reason = "shared with the tests")]
mod netns;
#[path = "../support/options.rs"]
mod options;
mod relays;
#[path = "../support/rtpengine.rs"]
mod rtpengine;
#[path = "../support/sides.rs"]
mod sides;

use std::time::Duration;

use load::LoadResult;
use media_crypto::Suite;
use options::{number, text};
use relays::RelayKind;

const SUITES: [(&str, Suite); 2] =
    [("cm", Suite::AesCm128HmacSha1_80), ("gcm", Suite::AeadAes128Gcm)];

const RELAYS: [(&str, RelayKind); 4] = [
    ("sbc", RelayKind::Ours),
    ("sbc-firewall", RelayKind::OursWithFirewall),
    ("sbc-sockets", RelayKind::OursBySockets),
    ("rtpengine", RelayKind::Rtpengine),
];

pub(crate) struct Options {
    pub(crate) calls: usize,
    pub(crate) time: Duration,
    /// Our relay threads. A node has one for each core.
    pub(crate) threads: usize,
    pub(crate) coalesce: Option<Duration>,
}

/// The rounds of one suite.
struct Table {
    suite: Suite,
    cipher_ns: Vec<f64>,
    rows: Vec<(&'static str, RelayKind, Vec<LoadResult>)>,
}

fn is_chosen(option: &str, name: &str) -> bool {
    text(option).is_none_or(|list| list.split(',').any(|chosen| chosen == name))
}

fn main() {
    // `cargo test --benches` only checks that the benchmark builds.
    if !std::env::args().any(|arg| arg == "--bench") || !netns::available("bench") {
        return;
    }
    let options = Options {
        calls: number("calls", 1_000),
        time: Duration::from_secs(number("seconds", 4) as u64),
        threads: number("threads", std::thread::available_parallelism().map_or(1, usize::from)),
        coalesce: text("coalesce_us")
            .map(|us| Duration::from_micros(us.parse().expect("a number"))),
    };
    let rounds = number("rounds", 3);
    let suites = SUITES.into_iter().filter(|(name, _)| is_chosen("suite", name));
    let mut tables: Vec<Table> = suites.map(|(_, suite)| Table::new(suite)).collect();
    let mut forwarded = Vec::new();
    for _ in 0..rounds {
        let run = |backend, suite| load::run(backend, suite, &options);
        let base = run(RelayKind::Discard, Suite::AesCm128HmacSha1_80).expect("needs no relay");
        forwarded
            .extend(run(RelayKind::Forward, Suite::AesCm128HmacSha1_80).map(|row| row.less(&base)));
        for table in &mut tables {
            table.cipher_ns.push(load::cipher_ns(table.suite, options.calls));
            for (_, backend, outcomes) in &mut table.rows {
                outcomes.extend(run(*backend, table.suite).map(|row| row.less(&base)));
            }
        }
    }
    println!(
        "{} calls, {} s, {rounds} rounds, {} relay threads; CPU in ns per packet, delay in us",
        options.calls,
        options.time.as_secs(),
        options.threads
    );
    let forwarded = LoadResult::median(&forwarded).expect("the kernel forwards");
    tables.iter().for_each(|table| table.print(forwarded));
}

impl Table {
    fn new(suite: Suite) -> Table {
        let relays = RELAYS.into_iter().filter(|(name, _)| is_chosen("only", name));
        let rows = relays.map(|(name, backend)| (name, backend, Vec::new())).collect();
        Table { suite, cipher_ns: Vec::new(), rows }
    }

    fn median(&self, kind: RelayKind) -> Option<LoadResult> {
        LoadResult::median(&self.rows.iter().find(|(_, backend, _)| *backend == kind)?.2)
    }

    fn print(&self, forwarded: LoadResult) {
        let cipher_ns = clock::median(self.cipher_ns.clone());
        let limit = LoadResult { cpu_ns: forwarded.cpu_ns.map(|ns| ns + cipher_ns), ..forwarded };
        let theirs = self.median(RelayKind::Rtpengine);
        println!("\n{}: the cipher alone takes {cipher_ns:.0} ns", self.suite.name());
        print!("{:15}", "");
        for count in ["machine", "threads"] {
            print!(" | {count:>7} {:>7} {:>11}", "/ limit", "/ rtpengine");
        }
        println!(" | {:>6} {:>6} {:>6}", "lost %", "p50", "p99");
        let relays =
            self.rows.iter().map(|(name, _, outcomes)| (*name, LoadResult::median(outcomes)));
        let bounds = [("ip_forward", Some(forwarded)), ("limit", Some(limit))];
        for (name, row) in bounds.into_iter().chain(relays) {
            let Some(row) = row else {
                println!("{name:15} | not measured");
                continue;
            };
            print!("{name:15}");
            for (count, ns) in row.cpu_ns.into_iter().enumerate() {
                let ratio = theirs.map(|theirs| format!("{:.2}", ns / theirs.cpu_ns[count]));
                let ratio = ratio.unwrap_or_default();
                print!(" | {ns:>7.0} {:>7.2} {ratio:>11}", ns / limit.cpu_ns[count]);
            }
            let [p50, p99] = row.delay_us;
            println!(" | {:>6.2} {p50:>6.0} {p99:>6.0}", 100.0 * (1.0 - row.arrived).max(0.0));
        }
        if let (Some(with), Some(without)) =
            (self.median(RelayKind::OursWithFirewall), self.median(RelayKind::Ours))
        {
            let [machine, threads] = [0, 1].map(|count| with.cpu_ns[count] / without.cpu_ns[count]);
            println!(
                "sbc-firewall / sbc: {machine:.3} of the machine, {threads:.3} of the threads"
            );
        }
    }
}
