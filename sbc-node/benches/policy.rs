//! The cost of policy: a screening list of ten million numbers, ten million prices, the price of one
//! call, and the signature of one caller.
//!
//! Prints medians of CPU time; `cargo bench -p sbc-node --bench policy`. The cost of a script is
//! measured by `cargo bench -p sbc-tests --bench signalling` (`sbc-script`).

use std::hint::black_box;
use std::io::{BufWriter, Write as _};
use std::sync::Arc;
use std::time::{Duration, Instant};

use nix::time::ClockId;
use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256};
use sbc_contract::routing::{Price, Rate, RateTable, RouteQuery, Routing, Table};
use sbc_contract::stir::{Attestation, Statement};
use sbc_policy::stir::{Key, KeyConfig};

const PREFIXES: u32 = 10_000_000;
const CALLERS: u32 = 10_000_000;
const ROUNDS: usize = 9;

/// One route and two screening rules: that of the trunk `short` has no list.
const SCREENING: &str = r#"
[[interface]]
name = "sip"
listen = "udp://192.0.2.10"
media = { ports = "20000-29999" }

[[trunk]]
name = "short"
interface = "sip"
peers = "192.0.2.20"

[[trunk]]
name = "long"
interface = "sip"
peers = "192.0.2.21"

[[route]]
source = "long"
target = "short"

[[screen]]
source = "short"
caller = "+1900"
then = "refuse"

[[screen]]
source = "long"
list = "dno.csv"
then = "refuse"
"#;

/// CPU time of this thread, which excludes other work on the machine.
fn cpu_time() -> Duration {
    ClockId::CLOCK_THREAD_CPUTIME_ID.now().expect("a CPU clock").into()
}

/// Microseconds of one run of `f`: the median of several rounds with `n` runs each.
fn median_us(n: u32, mut f: impl FnMut(u32)) -> f64 {
    let mut rounds: Vec<Duration> = (0..ROUNDS)
        .map(|_| {
            let start = cpu_time();
            (0..n).for_each(&mut f);
            cpu_time() - start
        })
        .collect();
    rounds.sort();
    rounds[ROUNDS / 2].as_secs_f64() * 1e6 / f64::from(n)
}

/// A number that is spread over the range by multiplication with an odd constant.
fn number(n: u32) -> String {
    (10_000_000_000 + u64::from(n.wrapping_mul(2_654_435_761)) * 9).to_string()
}

/// A figure of `/proc/self/status`, in megabytes.
fn memory_mb(name: &str) -> f64 {
    let status = std::fs::read_to_string("/proc/self/status").expect("status");
    let line = status.lines().find_map(|line| line.strip_prefix(name)).expect("the figure");
    let kibibytes: f64 = line.trim().trim_end_matches(" kB").parse().expect("a number");
    kibibytes * 1024.0 / 1e6
}

/// Prints the cost of a screening list: to load it as a node does, and for one call.
fn screening() {
    let caller = |n: u32| format!("+1{}", 2_000_000_000 + u64::from(n) * 700);
    let dir = tempfile::tempdir().expect("a directory");
    let mut file =
        BufWriter::new(std::fs::File::create(dir.path().join("dno.csv")).expect("a file"));
    for n in 0..CALLERS {
        writeln!(file, "{}", caller(n)).expect("a row");
    }
    file.flush().expect("the list");

    let before_mb = memory_mb("VmRSS:");
    let began = cpu_time();
    let config = sbc_config::check(SCREENING, dir.path()).expect("the configuration");
    let took = cpu_time() - began;
    let kept_mb = memory_mb("VmRSS:") - before_mb;
    let peak_mb = memory_mb("VmHWM:") - before_mb;

    let now = Instant::now();
    let table = Arc::new(Table::build(config.routing, None, now).expect("the table"));
    let short = table.trunk_by_name("short").expect("a trunk");
    let long = table.trunk_by_name("long").expect("a trunk");
    assert!(table.screening_rule_for(&long.config, None, &caller(CALLERS - 1)).is_some());
    // The callers are spread over the list, so few searches find their memory in the cache.
    let callers: Vec<String> = (0..1_000_000).map(|n| caller(n * 11)).collect();
    let [without_list, with_list] = [short, long].map(|source| {
        median_us(1_000_000, |n| {
            black_box(table.screening_rule_for(&source.config, None, &callers[n as usize]));
        })
    });
    let mut routing = Routing::new(Arc::clone(&table), 1);
    let route = median_us(1_000_000, |n| {
        let from_user = callers[n as usize].as_str();
        let query = RouteQuery { ruri_user: "+13035550123", from_user, ..RouteQuery::default() };
        assert!(black_box(routing.route(now, long, &query)).is_ok());
    });

    println!(
        "| memory of a list of {CALLERS} callers | {kept_mb:.0} MB, {peak_mb:.0} MB at the peak | |"
    );
    println!("| time to load it | {:.1} s | |", took.as_secs_f64());
    println!("| screening one caller without a list | {without_list:.2} us | |");
    println!("| screening one caller with the list | {with_list:.2} us | 5 us |");
    println!("| routing one call | {route:.2} us | |");
    println!(
        "| added by the list, relative to routing | {:.2} | |",
        (with_list - without_list) / route
    );
}

fn main() {
    println!("| what | measured | target |");
    println!("|---|---|---|");
    // This comes first, because the peak of the memory is that of the whole process.
    screening();

    // Ten digits distinguish all of these numbers; carriers have a few hundred prices.
    let lines = (0..PREFIXES).map(|n| {
        let price = Price::Millionths(u64::from(n % 500) * 100);
        (n as usize + 1, number(n)[..10].to_owned(), Rate::always(price))
    });
    let began = Instant::now();
    let table = RateTable::from_lines(
        lines
            .scan(hashbrown::HashSet::new(), |seen, line| {
                Some(seen.insert(line.1.clone()).then_some(line))
            })
            .flatten(),
    )
    .expect("no prefix twice");
    let took = began.elapsed();
    let price = median_us(1_000_000, |n| {
        black_box(table.price(&number(n.wrapping_mul(7)), 0));
    });

    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("key.pem");
    let pair = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).expect("a key");
    std::fs::write(&path, pair.serialize_pem()).expect("the key");
    let url = "https://certs.example/sp.pem".to_owned();
    let key = Key::read(&KeyConfig { path, url }, Arc::default()).expect("the key");
    let sign = median_us(2_000, |n| {
        let statement = Statement::Caller {
            attestation: Attestation::Full,
            caller: "4930100",
            called: "4930200",
            origid: "123e4567-e89b-42d3-8456-426614174000",
        };
        black_box(key.sign(u64::from(n), &statement));
    });

    let megabytes = table.memory_bytes() as f64 / 1e6;
    println!("| memory of {} prefixes | {megabytes:.0} MB | 250 MB |", table.len());
    println!("| time to read them | {:.1} s | |", took.as_secs_f64());
    println!("| price of one call | {price:.2} us | 15 us |");
    println!("| signature of one caller | {sign:.1} us | 40 us |");
}
