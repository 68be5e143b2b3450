//! The CPU of transcoded and recorded calls, beside its limit and rtpengine in the same run.
//!
//! ```text
//! cargo bench -p media-anchor --bench services [-- calls=200 seconds=3 rounds=3 only=G.722,Opus], as root
//! ```
//!
//! Two network namespaces talk through a third one. Each endpoint sends 50 packets per second of a
//! signal like speech. The CPU time is that of all threads of the relay, per packet that arrives;
//! 100 packets are one second of a call. The rows take turns, and medians are printed.
//!
//! The *limit* is the userspace relay without processing, for the same number of calls, plus the codecs alone in a
//! hot loop. A row with an expensive codec has only a part of the `calls`, so that two cores can carry it.
//!
//! The eBPF relay runs on the sender's clock. Its row therefore includes all time that the load
//! generator spends in `send`, and understates the calls per core.

#[path = "../kernel/clock.rs"]
#[expect(dead_code, reason = "shared with the benchmark of the kernel relays")]
mod clock;
mod codecs;
#[path = "../../../sbc-node/src/global_allocator.rs"]
mod global_allocator;
mod load;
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
#[path = "../support/talk.rs"]
mod talk;
#[path = "../support/voice.rs"]
mod voice;

use std::time::Duration;

use load::LoadResult;
use media_types::AudioCodec::{self, Amr, G722, G729, Opus, Pcma, Pcmu};
use media_types::{AmrBand, AmrFormat};
use netns::Net;
use options::{number, text};
use relays::Start;

/// The processing of the calls of a row. Side B speaks A-law.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Service {
    Plain,
    /// Side A speaks this codec.
    Transcode(AudioCodec),
    Record,
    RecordInKernel,
}

struct Row {
    name: &'static str,
    service: Service,
    /// The row has this fraction of the calls.
    one_in: usize,
}

const fn row(name: &'static str, service: Service, one_in: usize) -> Row {
    Row { name, service, one_in }
}

const ROWS: [Row; 9] = [
    row("plain, userspace", Service::Plain, 1),
    row("PCMU and PCMA", Service::Transcode(Pcmu), 1),
    row("G.722 and PCMA", Service::Transcode(G722), 2),
    row("G.729 and PCMA", Service::Transcode(G729), 3),
    row("Opus and PCMA", Service::Transcode(Opus), 3),
    row("AMR and PCMA", Service::Transcode(Amr(AmrFormat::new(AmrBand::Narrow))), 4),
    row("AMR-WB and PCMA", Service::Transcode(Amr(AmrFormat::new(AmrBand::Wide))), 6),
    row("recorded, userspace", Service::Record, 1),
    row("recorded, eBPF", Service::RecordInKernel, 1),
];

/// One round of a row.
struct Round {
    ours: LoadResult,
    relay_us: f64,
    codecs_us: f64,
    theirs: Option<LoadResult>,
}

impl Service {
    /// The codecs of sides A and B.
    pub(crate) fn codecs(self) -> [AudioCodec; 2] {
        match self {
            Service::Transcode(codec) => [codec, Pcma],
            Service::Plain | Service::Record | Service::RecordInKernel => [Pcma; 2],
        }
    }
}

impl Row {
    /// `None` if this machine lacks the codec or eBPF.
    fn measure(&self, net: &Net, calls: usize, time: Duration) -> Option<Round> {
        let run = |start, service| load::run(net, start, service, calls, time);
        let ours = run(relays::ours as Start, self.service)?;
        let relay = match self.service {
            Service::Plain => ours,
            _ => run(relays::ours, Service::Plain)?,
        };
        Some(Round {
            ours,
            relay_us: relay.us_per_packet,
            codecs_us: codecs::us_per_packet(self.service.codecs()),
            theirs: run(relays::theirs, self.service),
        })
    }

    fn print(&self, calls: usize, rounds: &[Round]) {
        let of = |figure: fn(&Round) -> Option<f64>, digits: usize| {
            let figures: Vec<f64> = rounds.iter().filter_map(figure).collect();
            if figures.is_empty() {
                return "-".to_owned();
            }
            format!("{:.digits$}", clock::median(figures))
        };
        let cells = [
            of(|it| Some(it.ours.us_per_packet), 1),
            of(|it| Some(it.relay_us), 1),
            of(|it| Some(it.codecs_us), 1),
            of(|it| Some(it.ours.us_per_packet / (it.relay_us + it.codecs_us)), 2),
            of(|it| Some(it.ours.us_per_packet / it.theirs?.us_per_packet), 2),
            of(|it| Some(it.ours.lost_percent), 1),
            of(|it| Some(it.theirs?.lost_percent), 1),
        ];
        println!("| {} | {calls} | {} |", self.name, cells.join(" | "));
    }
}

fn main() {
    // `cargo test --benches` only checks that the benchmark builds.
    if !std::env::args().any(|arg| arg == "--bench") || !netns::available("bench") {
        return;
    }
    media_dsp::load_amr();
    let time = Duration::from_secs(number("seconds", 3) as u64);
    let calls = |row: &Row| number("calls", 200) / row.one_in;
    let is_chosen = |row: &&Row| {
        text("only").is_none_or(|list| list.split(',').any(|name| row.name.starts_with(name)))
    };
    let mut rows: Vec<_> = ROWS.iter().filter(is_chosen).map(|row| (row, Vec::new())).collect();
    let net = Net::new();
    for _ in 0..number("rounds", 3) {
        for (row, rounds) in &mut rows {
            rounds.extend(row.measure(&net, calls(row), time));
        }
    }
    println!(
        "| | calls | µs a packet | relay alone | codecs alone | / limit | / rtpengine | lost, % | rtpengine lost, % |"
    );
    println!("|---|---|---|---|---|---|---|---|---|");
    for (row, rounds) in &rows {
        row.print(calls(row), rounds);
    }
}
