//! Measures the concurrent calls that one core carries, as users run a node: with its firewall, CDRs and history.
//!
//! The node has core 0 to itself, and receive packet steering (RPS) makes that core do the kernel's work for the
//! node's packets too. The callers and callees run on core 1, and send 50 packets a second each. The cost of a call
//! is the time in which core 0 is not idle: for the audio, plus the set-up and the end of a call of three minutes.
//! The cost of the idle node is subtracted. The rows take turns, and medians are printed.
//!
//! `SIZING_CALLS`, `ROUNDS` and `BENCH_SECONDS` change the run. `ROWS` chooses rows by the beginnings of their names.
//! Nothing else may run on the machine.

mod idle;
#[path = "../support/peers.rs"]
#[expect(dead_code, reason = "shared with the benchmark `capacity`")]
mod peers;
mod rig;
mod talk;
#[path = "../../../media-anchor/benches/support/voice.rs"]
mod voice;

use std::time::{Duration, Instant};

use idle::idle_time;
use media_types::AudioCodec::{self, Amr, G722, G729, Opus, Pcma, Pcmu};
use media_types::{AmrBand, AmrFormat};
use peers::Peers;
use rig::Rig;
use sbc_tests::can_make_namespaces;
use sbc_tests::load::{env, median, number};
use talk::Talk;

const CALL_SECONDS: f64 = 180.0;
/// The time in which flows enter the kernel, and in which CDRs and history are written.
const SETTLING: Duration = Duration::from_secs(2);

/// One kind of calls. The callees always have PCMA without encryption.
pub(crate) struct Row {
    name: &'static str,
    /// The callers' codec.
    pub(crate) codec: AudioCodec,
    pub(crate) is_encrypted: bool,
    pub(crate) is_recorded: bool,
    /// The row has this fraction of the calls, so that one core carries them.
    one_in: u64,
}

const fn row(name: &'static str, codec: AudioCodec, one_in: u64) -> Row {
    Row { name, codec, is_encrypted: false, is_recorded: false, one_in }
}

const ROWS: [Row; 11] = [
    row("plain RTP", Pcma, 1),
    Row { is_recorded: true, ..row("recorded", Pcma, 1) },
    Row { is_encrypted: true, ..row("SRTP", Pcma, 1) },
    Row { is_encrypted: true, is_recorded: true, ..row("SRTP, recorded", Pcma, 1) },
    row("PCMU", Pcmu, 1),
    row("G.722", G722, 2),
    row("G.729", G729, 5),
    row("Opus", Opus, 7),
    Row { is_encrypted: true, ..row("Opus with SRTP", Opus, 7) },
    row("AMR", Amr(AmrFormat::new(AmrBand::Narrow)), 8),
    row("AMR-WB", Amr(AmrFormat::new(AmrBand::Wide)), 25),
];

struct Round {
    /// Shares of core 0.
    load: f64,
    audio_per_call: f64,
    signalling_per_call: f64,
    lost: f64,
}

/// The wall time of `work`, and the part of it in which core 0 was busy, in seconds.
struct Busy {
    wall: f64,
    busy: f64,
}

impl Busy {
    fn during<T>(work: impl FnOnce() -> T) -> (Busy, T) {
        let idle_before = idle_time();
        let began = Instant::now();
        let result = work();
        let wall = began.elapsed().as_secs_f64();
        (Busy { wall, busy: wall - (idle_time() - idle_before).as_secs_f64() }, result)
    }

    /// The busy seconds beyond those of the idle node.
    fn above(&self, idle: &Busy) -> f64 {
        self.busy - self.wall * idle.busy / idle.wall
    }
}

fn measure(row: &Row, calls: usize, time: Duration) -> Round {
    let rig = Rig::new(row);
    let mut peers = Peers::new(&rig.net);
    peers.offer = talk::offer(row);
    // The first call loads codecs and opens files.
    let first = peers.dial(&[Rig::ADDRESS], 1);
    peers.hang_up(&first);
    std::thread::sleep(SETTLING);
    let (idle, ()) = Busy::during(|| std::thread::sleep(SETTLING));
    assert!(idle.busy < idle.wall / 2.0, "other programs use core 0");

    let (set_up, wave) = Busy::during(|| peers.dial(&[Rig::ADDRESS], calls));
    let mut talk = Talk::new(row, &peers, &wave);
    talk.run(SETTLING);
    let (audio, lost) = Busy::during(|| talk.run(time));
    let (end, ()) = Busy::during(|| {
        peers.hang_up(&wave);
        std::thread::sleep(SETTLING);
    });
    rig.assert_recorded(calls + 1);
    Round {
        load: audio.busy / audio.wall,
        audio_per_call: audio.above(&idle) / audio.wall / calls as f64,
        signalling_per_call: (set_up.above(&idle) + end.above(&idle)) / CALL_SECONDS / calls as f64,
        lost,
    }
}

fn main() {
    if !can_make_namespaces("sizing") {
        return;
    }
    idle::watch_core_0();
    let time = Duration::from_secs(number("BENCH_SECONDS", "4"));
    let calls =
        |row: &Row| usize::try_from(number("SIZING_CALLS", "300") / row.one_in).expect("few");
    let chosen = env("ROWS", "");
    let is_chosen = |row: &&Row| chosen.split(',').any(|name| row.name.starts_with(name));
    let mut rows: Vec<_> = ROWS.iter().filter(is_chosen).map(|row| (row, Vec::new())).collect();
    for _ in 0..number("ROUNDS", "3") {
        for (row, rounds) in &mut rows {
            rounds.push(measure(row, calls(row), time));
        }
    }
    println!("| calls | measured with | load, % | lost, % | signalling, % | calls per core |");
    println!("|---|---|---|---|---|---|");
    for (row, rounds) in rows {
        let of = |figure: fn(&Round) -> f64| median(rounds.iter().map(figure));
        println!(
            "| {} | {} | {:.0} | {:.1} | {:.1} | {:.0} |",
            row.name,
            calls(row),
            of(|it| 100.0 * it.load),
            of(|it| 100.0 * it.lost),
            of(|it| 100.0 * it.signalling_per_call / (it.audio_per_call + it.signalling_per_call)),
            of(|it| 1.0 / (it.audio_per_call + it.signalling_per_call)),
        );
    }
}
