//! The cost of policy: ten million prices, the price of one call, and the signature of one caller.
//!
//! Prints medians of CPU time; `cargo bench -p sbc-node --bench policy`. The cost of a script is
//! measured by `cargo bench -p sbc-tests --bench signalling` (`sbc-script`).

use std::hint::black_box;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256};
use sbc_core::routing::{NumberSet, Price, Rate, RateTable};
use sbc_core::stir::{Attestation, Statement};
use sbc_policy::stir::{Key, KeyConfig};

const PREFIXES: u32 = 10_000_000;
const ROUNDS: usize = 9;

/// CPU time of this thread, which excludes other work on the machine.
fn cpu_time() -> Duration {
    let stat = std::fs::read_to_string("/proc/thread-self/schedstat").expect("schedstat");
    let ns = stat.split_whitespace().next().and_then(|ns| ns.parse().ok());
    Duration::from_nanos(ns.expect("nanoseconds"))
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

fn main() {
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

    let caller = |n: u32| format!("+1{}", 2_000_000_000 + u64::from(n) * 700);
    let list: NumberSet = (0..10_000_000).map(|n| caller(n).parse().expect("a number")).collect();
    let screen = median_us(1_000_000, |n| {
        black_box(list.contains(&caller(n.wrapping_mul(7_919) % 11_000_000)));
    });

    println!("| what | measured | target |");
    println!("|---|---|---|");
    let megabytes = table.memory_bytes() as f64 / 1e6;
    println!("| memory of {} prefixes | {megabytes:.0} MB | 250 MB |", table.len());
    println!("| time to read them | {:.1} s | |", took.as_secs_f64());
    println!("| price of one call | {price:.2} us | 15 us |");
    println!("| search in a list of {} callers | {screen:.2} us | 5 us |", list.len());
    println!("| signature of one caller | {sign:.1} us | 40 us |");
}
