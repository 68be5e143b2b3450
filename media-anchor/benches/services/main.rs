//! Calls per core that are transcoded or recorded, beside plain calls and rtpengine in the same
//! run.
//!
//! ```text
//! cargo bench -p media-anchor --bench services [-- calls=50 seconds=4 rounds=3], as root
//! ```
//!
//! Two network namespaces talk through a third one. Each endpoint sends 50 packets per second of a
//! signal like speech. The CPU time is that of all threads of the relay, per packet that arrives;
//! 100 packets are one second of a call. The rows take turns, and medians are printed.
//!
//! The eBPF relay runs on the sender's clock. Its row therefore includes all time that the load
//! generator spends in `send`, and understates the calls per core.

#[path = "../kernel/clock.rs"]
#[expect(dead_code, reason = "shared with the benchmark of the kernel relays")]
mod clock;
mod load;
#[path = "../../tests/kernel/netns.rs"]
#[expect(dead_code, reason = "shared with the tests")]
mod netns;
mod relays;
#[path = "../support/rtpengine.rs"]
mod rtpengine;
#[path = "../support/sides.rs"]
mod sides;

use std::time::Duration;

use media_types::AudioCodec::{self, Amr, G722, G729, Opus, Pcma, Pcmu};
use media_types::{AmrBand, AmrFormat};

/// The processing of the calls of a row. Side B speaks A-law.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Service {
    Plain,
    /// Side A speaks this codec.
    Transcode(AudioCodec),
    Record,
    RecordInKernel,
}

const ROWS: [(&str, Service); 9] = [
    ("plain, userspace", Service::Plain),
    ("PCMU and PCMA", Service::Transcode(Pcmu)),
    ("G.722 and PCMA", Service::Transcode(G722)),
    ("G.729 and PCMA", Service::Transcode(G729)),
    ("Opus and PCMA", Service::Transcode(Opus)),
    ("AMR and PCMA", Service::Transcode(Amr(AmrFormat::new(AmrBand::Narrow)))),
    ("AMR-WB and PCMA", Service::Transcode(Amr(AmrFormat::new(AmrBand::Wide)))),
    ("recorded, userspace", Service::Record),
    ("recorded, eBPF", Service::RecordInKernel),
];

impl Service {
    /// The codecs of sides A and B.
    pub(crate) fn codecs(self) -> [AudioCodec; 2] {
        match self {
            Service::Transcode(codec) => [codec, Pcma],
            Service::Plain | Service::Record | Service::RecordInKernel => [Pcma; 2],
        }
    }
}

fn option(name: &str, default: usize) -> usize {
    let value = |arg: String| arg.strip_prefix(name)?.strip_prefix('=')?.parse().ok();
    std::env::args().find_map(value).unwrap_or(default)
}

fn median(mut outcomes: Vec<load::LoadResult>) -> Option<load::LoadResult> {
    outcomes.sort_by(|a, b| a.us_per_call_second.total_cmp(&b.us_per_call_second));
    outcomes.get(outcomes.len() / 2).copied()
}

fn main() {
    // `cargo test --benches` only checks that the benchmark builds.
    if !std::env::args().any(|arg| arg == "--bench") || !netns::available("bench") {
        return;
    }
    let (calls, rounds) = (option("calls", 50), option("rounds", 3));
    let time = Duration::from_secs(option("seconds", 4) as u64);
    let net = netns::Net::new();
    let mut results = ROWS.map(|_| [Vec::new(), Vec::new()]);
    for _ in 0..rounds {
        for ((_, service), results) in ROWS.into_iter().zip(&mut results) {
            for (start, results) in [relays::ours, relays::theirs].into_iter().zip(results) {
                results.extend(load::run(&net, start, service, calls, time));
            }
        }
    }
    println!("{calls} calls, {} s, {rounds} rounds", time.as_secs());
    println!(
        "{:20} {:>10} {:>8} {:>7} | {:>10} {:>7} {:>15}",
        "", "calls/core", "/ plain", "lost %", "rtpengine", "lost %", "CPU / rtpengine"
    );
    let results = results.map(|results| results.map(median));
    let plain = results[0][0].expect("plain calls are relayed").us_per_call_second;
    for ((name, _), [ours, theirs]) in ROWS.into_iter().zip(results) {
        let Some(ours) = ours else {
            println!("{name:20} not measured");
            continue;
        };
        let cost = ours.us_per_call_second;
        print!(
            "{name:20} {:>10.0} {:>8.2} {:>7.1} | ",
            1e6 / cost,
            cost / plain,
            ours.lost_percent
        );
        match theirs {
            Some(load::LoadResult { us_per_call_second: theirs, lost_percent }) => {
                println!("{:>10.0} {lost_percent:>7.1} {:>15.2}", 1e6 / theirs, cost / theirs);
            }
            None => println!("{:>10}", "-"),
        }
    }
}
