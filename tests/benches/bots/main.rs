//! The cost and the delays of calls to a voice bot, and the pause when their node is killed.
//!
//! The node runs on core 0. This program has the callers and the bot, on one thread on core 1, so both read
//! one clock. Callers send PCMU without a pause, and the bot speaks Twilio's messages without TLS. In turns
//! of 2 s the bot sends 2 s of audio in one message, and `clear` one second later. In the last row, four bots
//! flood and read nothing; its delays are those of the other calls.
//!
//! ```text
//! BOT_CALLS=100,200,600   the numbers of simultaneous calls, unless the node refuses one before
//! BENCH_SECONDS=20        the time of each measurement
//! BOT_KILLS=5             kills of the node that carries 100 calls, in a cluster of three on both cores
//! ```

mod parties;

use std::time::{Duration, Instant};

use parties::{Parties, Samples};
use sbc_tests::bed::{Bed, V4};
use sbc_tests::load::{env, number, resident_kib};
use sbc_tests::net::run;
use sbc_tests::three::{LONG, Plan, Three};
use sbc_tests::usage::{Usage, run_on};
use sbc_tests::{can_make_namespaces, wait_for};

const BOT: &str = r#"
[[trunk]]
name = "assistant"
bot = { url = "ws://10.2.0.10:8080/" }

[[route]]
ruri = "2"
target = "assistant"
"#;
const BAD_BOTS: usize = 4;
const KILLED_CALLS: usize = 100;

fn main() {
    if !can_make_namespaces("bots") {
        return;
    }
    println!(
        "| calls | cores | of these, the gateway | MB | to the bot | to the caller | `clear` | frames lost |"
    );
    println!("|---|---|---|---|---|---|---|---|");
    for calls in env("BOT_CALLS", "100,200,600").split(',') {
        steady(calls.parse().expect("BOT_CALLS has numbers"), 0);
    }
    steady(100, BAD_BOTS);
    let pauses: Vec<String> = (0..number("BOT_KILLS", "5")).map(|_| kill()).collect();
    println!(
        "Delays are p50 / p99 in ms.\nFrom a kill until the bot hears the last caller: {pauses:?} ms"
    );
}

fn quantiles(times: &mut [Duration]) -> String {
    times.sort();
    let at = |percent| times.get(times.len() * percent / 100).map_or(0, Duration::as_millis);
    format!("{} / {}", at(50), at(99))
}

fn steady(calls: usize, bad_bots: usize) {
    // The node inherits the core.
    run_on(&[0]);
    let bed = Bed::prepared(V4, "udp", |_, config| {
        config.replacen("[[route]]", &format!("{BOT}[[route]]"), 1)
    });
    run_on(&[1]);
    // Translating the advertised address would cost the callers' core more than their packets.
    run("ip", &format!("netns exec {} nft flush ruleset", bed.net.ns("out")));
    let parties = Parties::start(&bed.net, V4.sbc_out, calls, bad_bots);
    std::thread::sleep(Duration::from_secs(3));
    let time = Duration::from_secs(number("BENCH_SECONDS", "20"));
    let before = Usage::of(bed.node());
    parties.take_samples();
    std::thread::sleep(time);
    let Samples { mut to_bot, mut to_caller, mut clear, sent } = parties.take_samples();
    let cores = Usage::of(bed.node()).since(&before, time.as_secs_f64() * 1e6);
    let megabytes = resident_kib(bed.node().proc.pid().as_raw().cast_unsigned()) / 1_000;
    let lost = 100.0 * sent.saturating_sub(to_bot.len()) as f64 / sent as f64;
    println!(
        "| {} | {:.2} | {:.2} | {megabytes} | {} | {} | {} | {lost:.1} % |",
        parties.calls,
        cores.all(),
        cores.threads["bots"],
        quantiles(&mut to_bot),
        quantiles(&mut to_caller),
        quantiles(&mut clear),
    );
}

fn kill() -> String {
    run_on(&[0, 1]);
    let mut three = Three::with(Plan { routes: BOT, ..Plan::default() });
    let holder = three.holder();
    let parties = Parties::start(&three.net, "10.1.0.100", KILLED_CALLS, 0);
    std::thread::sleep(Duration::from_secs(3));
    let killed = Instant::now();
    three.kill(holder);
    let last = wait_for("the bot to hear all callers", LONG, || {
        let heard = parties.heard_again();
        heard.iter().max().copied().filter(|_| heard.len() == parties.calls)
    });
    (last - killed).as_millis().to_string()
}
