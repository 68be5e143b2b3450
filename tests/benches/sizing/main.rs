//! Measures the concurrent calls that one core carries, as users run a node: with its firewall, CDRs and history.
//!
//! The node has core 0 to itself. The callers and callees run on core 1, and send 50 packets a second each. The cost
//! of a call is its audio, plus the set-up and the end of a call of three minutes. It is the CPU time of the node's
//! process beyond the idle node's, plus the time of the node's kernel for arriving audio. Over veth, the kernel's work
//! counts as the sender's CPU time, so the sender's own cost is measured too and subtracted (`audio.rs`). The delivery
//! of each packet to the receiver's socket counts for the node, in place of a network card's driver.
//!
//! The rows take turns, and medians are printed. If the packet rate is below 100 %, the sender could not keep up.
//!
//! `SIZING_CALLS`, `ROUNDS` and `BENCH_SECONDS` change the run. `ROWS` chooses rows by the beginnings of their names.
//! Nothing else may run on the machine.

mod audio;
#[path = "../../../media-anchor/benches/kernel/clock.rs"]
#[expect(dead_code, reason = "shared with the benchmarks of the relay")]
mod clock;
#[path = "../support/peers.rs"]
#[expect(dead_code, reason = "shared with the benchmark `capacity`")]
mod peers;
mod rig;
#[path = "../../../media-anchor/benches/support/talk.rs"]
mod talk;
#[path = "../../../media-anchor/benches/support/voice.rs"]
mod voice;

use std::time::{Duration, Instant};

use audio::Audio;
use media_types::AudioCodec::{self, Amr, G722, G729, Opus, Pcma, Pcmu};
use media_types::{AmrBand, AmrFormat};
use peers::Peers;
use rig::Rig;
use sbc_tests::can_make_namespaces;
use sbc_tests::load::{env, median, number};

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
    /// False for a node without privileges, which relays everything in userspace with a socket for each port.
    pub(crate) uses_kernel: bool,
    /// The row has this fraction of the calls, so that one core carries them.
    one_in: u64,
}

const fn row(name: &'static str, codec: AudioCodec, one_in: u64) -> Row {
    Row { name, codec, is_encrypted: false, is_recorded: false, uses_kernel: true, one_in }
}

const ROWS: [Row; 13] = [
    row("plain RTP", Pcma, 1),
    Row { is_recorded: true, ..row("recorded", Pcma, 1) },
    Row { is_encrypted: true, ..row("SRTP", Pcma, 1) },
    Row { is_encrypted: true, is_recorded: true, ..row("SRTP, recorded", Pcma, 1) },
    Row { uses_kernel: false, ..row("no kernel relay, plain RTP", Pcma, 1) },
    Row { uses_kernel: false, is_encrypted: true, ..row("no kernel relay, SRTP", Pcma, 1) },
    row("PCMU", Pcmu, 1),
    row("G.722", G722, 2),
    row("G.729", G729, 5),
    row("Opus", Opus, 7),
    Row { is_encrypted: true, ..row("Opus with SRTP", Opus, 7) },
    row("AMR", Amr(AmrFormat::new(AmrBand::Narrow)), 8),
    row("AMR-WB", Amr(AmrFormat::new(AmrBand::Wide)), 25),
];

struct Round {
    /// Shares of a core.
    audio_per_call: f64,
    signalling_per_call: f64,
    /// The part of `audio_per_call` that the node's kernel spends on arriving packets.
    kernel_per_call: f64,
    /// The share of the packets that userspace has relayed.
    in_userspace: f64,
    /// The share of the packets that have bypassed the network stack.
    by_bypass: f64,
    lost_percent: f64,
    /// The packet rate, as a share of the rate of real time.
    rate: f64,
}

impl Round {
    fn per_call(&self) -> f64 {
        self.audio_per_call + self.signalling_per_call
    }
}

/// The wall time of `work`, and the CPU time of the node's process meanwhile, in seconds.
struct Busy {
    wall: f64,
    cpu: f64,
}

impl Busy {
    fn during<T>(rig: &Rig, work: impl FnOnce() -> T) -> (Busy, T) {
        let cpu_before = rig.cpu();
        let began = Instant::now();
        let result = work();
        (Busy { wall: began.elapsed().as_secs_f64(), cpu: rig.cpu() - cpu_before }, result)
    }

    /// The CPU seconds beyond the idle node's.
    fn above(&self, idle: &Busy) -> f64 {
        self.cpu - self.wall * idle.cpu / idle.wall
    }
}

fn measure(row: &Row, calls: usize, time: Duration) -> Round {
    let rig = Rig::new(row);
    let sinks = rig.sinks();
    let mut peers = Peers::new(&rig.net);
    peers.offer = audio::offer(row);
    // The first call loads codecs and opens files.
    let first = peers.dial(&[Rig::ADDRESS], 1);
    peers.hang_up(&first);
    std::thread::sleep(SETTLING);
    let (idle, ()) = Busy::during(&rig, || std::thread::sleep(SETTLING));

    let (set_up, wave) = Busy::during(&rig, || peers.dial(&[Rig::ADDRESS], calls));
    let [relayed_before, bypassed_before] = rig.packets_in_userspace();
    let mut audio = Audio::new(row, &peers, &wave, &sinks);
    let warm_up = audio.run(SETTLING);
    let (talking, counts) = Busy::during(&rig, || audio.run(time));
    let [relayed, bypassed] = rig.packets_in_userspace();
    let sent = (warm_up.sent + counts.sent) as f64;
    let (end, ()) = Busy::during(&rig, || {
        peers.hang_up(&wave);
        std::thread::sleep(SETTLING);
    });
    rig.assert_recorded(calls + 1);
    let call_seconds = time.as_secs_f64() * calls as f64;
    let kernel = counts.sending.as_secs_f64();
    Round {
        audio_per_call: (talking.above(&idle) + kernel) / call_seconds,
        signalling_per_call: (set_up.above(&idle) + end.above(&idle)) / CALL_SECONDS / calls as f64,
        kernel_per_call: kernel / call_seconds,
        in_userspace: (relayed - relayed_before) / sent,
        by_bypass: (bypassed - bypassed_before) / sent,
        lost_percent: counts.lost_percent(),
        rate: time.as_secs_f64() / talking.wall,
    }
}

fn main() {
    if !can_make_namespaces("sizing") {
        return;
    }
    let time = Duration::from_secs(number("BENCH_SECONDS", "3"));
    let calls =
        |row: &Row| usize::try_from(number("SIZING_CALLS", "200") / row.one_in).expect("few");
    let chosen = env("ROWS", "");
    let is_chosen = |row: &&Row| chosen.split(',').any(|name| row.name.starts_with(name));
    let mut rows: Vec<_> = ROWS.iter().filter(is_chosen).map(|row| (row, Vec::new())).collect();
    for _ in 0..number("ROUNDS", "3") {
        for (row, rounds) in &mut rows {
            rounds.push(measure(row, calls(row), time));
        }
    }
    println!(
        "| calls | measured with | packet rate, % | in userspace, % | by the bypass, % | lost, % | \
         receiving in the kernel, % | signalling, % | calls per core |"
    );
    println!("|---|---|---|---|---|---|---|---|---|");
    for (row, rounds) in rows {
        let of = |figure: fn(&Round) -> f64| median(rounds.iter().map(figure));
        println!(
            "| {} | {} | {:.0} | {:.0} | {:.0} | {:.1} | {:.0} | {:.1} | {:.0} |",
            row.name,
            calls(row),
            of(|it| 100.0 * it.rate),
            of(|it| 100.0 * it.in_userspace),
            of(|it| 100.0 * it.by_bypass),
            of(|it| it.lost_percent),
            of(|it| 100.0 * it.kernel_per_call / it.per_call()),
            of(|it| 100.0 * it.signalling_per_call / it.per_call()),
            of(|it| 1.0 / it.per_call()),
        );
    }
}
