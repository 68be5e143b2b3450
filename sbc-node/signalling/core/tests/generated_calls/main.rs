//! Calls that are generated from a seed and played against the core, on virtual time.
//!
//! | file | |
//! |---|---|
//! | `script.rs` | the parties and steps of a call: generated, and shrunk if it fails |
//! | `play.rs` | plays each step, and knows whether it must succeed |
//! | `world.rs`, `node.rs` | the core with its configuration, the network and the clock |
//! | `peer.rs`, `dialog.rs`, `transactions.rs`, `session_timer.rs`, `session.rs`, `preconditions.rs` | a model peer |
//! | `bot.rs`, `bot_steps.rs` | the gateway to bots as a party, and the steps of its calls |
//! | `failover.rs`, `one_dialog.rs`, `new_contact.rs`, `transports.rs` | targets that fail, callers like browsers, a phone that registers again, TCP and TLS |
//! | `dialects.rs`, `no_reinvite.rs`, `overtaking.rs` | peers that are untidy, have a dialect, take no re-INVITE, or call before their 200 to a REGISTER |
//! | `mobile.rs`, `early_media.rs`, `charging_vector.rs`, `bandwidth.rs`, `media_end.rs` | mobile networks: their headers, bandwidth, our RTCP and our choice of a codec |
//! | `chat.rs`, `early_offers.rs` | MSRP; offers of a ringing callee that the caller cannot get |
//! | `shared_lines.rs` | the switchboard, and the lights of users with a shared line |
//! | `message.rs`, `sdp.rs` | the peers' own readers and writers |
//! | `monitor.rs` | the order of the SBC's messages: CSeq, RSeq, `o=` |
//! | `ladders.rs` | the ladders that the core reports are the messages on the wire |
//! | `relay.rs`, `media.rs` | the orders for the relay, and the packets that follow from them |
//! | `reported.rs`, `found.rs` | fixed scripts of faults from the field, and of those that rare seeds have found |
//! | `coverage.rs` | the pairings of steps and features that must happen |
//!
//! `CALL_SEED=n` plays one call and prints its ladder. `CALL_SEEDS=n` plays n calls on all cores, from
//! `CALL_FIRST_SEED` on, and prints the counts of all pairings.

mod bandwidth;
mod bot;
mod bot_steps;
mod bundle;
mod charging_vector;
mod chat;
mod coverage;
mod dialects;
mod dialog;
mod early_media;
mod early_offers;
mod failover;
mod fault;
mod found;
mod ladders;
mod media;
mod media_end;
mod message;
mod mobile;
mod monitor;
mod new_contact;
mod no_reinvite;
mod node;
mod one_dialog;
mod overtaking;
mod peer;
mod play;
mod preconditions;
mod relay;
mod reported;
mod script;
mod sdp;
mod session;
mod session_timer;
mod shared_lines;
mod transactions;
mod transports;
mod world;

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZero;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc;
use std::thread;

use coverage::Coverage;
use play::{Ending, Played, Run, play};
use script::{Action, BOT_ACTIONS, Change, Script};

/// These scripts make about 2,000 calls, with their consultations and transfers.
const SEEDS: u64 = 1_300;

/// These have about as many crashes.
const CRASH_SEEDS: u64 = 400;

const TRANSPORT_SEEDS: u64 = 100;
const DIALECT_SEEDS: u64 = 100;
const NO_REINVITE_SEEDS: u64 = 200;
const MOBILE_SEEDS: u64 = 200;
const CHAT_SEEDS: u64 = 60;
const EARLY_OFFER_SEEDS: u64 = 100;
const OVERTAKING_SEEDS: u64 = 30;
const SHARED_LINE_SEEDS: u64 = 200;
const BOT_SEEDS: u64 = 200;
const INTERCONNECT_SEEDS: u64 = 400;

type Generator = fn(u64) -> Script;

fn variable(name: &str) -> Option<u64> {
    let value = std::env::var(name).ok()?;
    Some(value.parse().unwrap_or_else(|_| panic!("{name} must be a number")))
}

/// The shortest script that breaks the same rule as that of a seed, with its ladder.
fn explain(generate: Generator, seed: u64, rule: &str) -> String {
    let fails = |script: &Script| play(script, false).fault.is_some_and(|(f, _)| f.rule == rule);
    let script = generate(seed).shrink(fails);
    let run = play(&script, true);
    let detail = run.fault.map(|(fault, _)| fault.detail).unwrap_or_default();
    format!("CALL_SEED={seed}: {rule}: {detail}\n{script}\n{}", run.ladder)
}

fn replay(generate: Generator, seed: u64) {
    let script = generate(seed);
    let run = play(&script, true);
    println!("{script}\n{}", run.ladder);
    if let Some((fault, _)) = run.fault {
        panic!("{}", explain(generate, seed, fault.rule));
    }
}

/// Plays the scripts of `seeds` seeds, and passes each run to `take`, in any order.
fn play_each(generate: Generator, seeds: u64, mut take: impl FnMut(u64, Script, Run)) {
    let first = variable("CALL_FIRST_SEED").unwrap_or(0);
    // The usual run shares the machine with the other tests.
    let threads = match variable("CALL_SEEDS") {
        Some(_) => thread::available_parallelism().map_or(1, NonZero::get),
        None => 1,
    };
    let next = &AtomicU64::new(first);
    let (sender, runs) = mpsc::sync_channel(threads * 16);
    thread::scope(|scope| {
        for sender in vec![sender; threads] {
            scope.spawn(move || {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= first + seeds {
                        return;
                    }
                    let script = generate(seed);
                    let run = play(&script, false);
                    sender.send((seed, script, run)).expect("the test takes every run");
                }
            });
        }
        runs.into_iter().for_each(|(seed, script, run)| take(seed, script, run));
    });
}

/// Plays the scripts of `seeds` seeds, none of which may break a rule.
fn play_all(generate: Generator, seeds: u64) -> Coverage {
    let mut coverage = Coverage::default();
    let mut failures: BTreeMap<&str, BTreeMap<Action, BTreeSet<u64>>> = BTreeMap::new();
    play_each(generate, seeds, |seed, script, run| {
        coverage.add(&script, &run);
        if let Some((fault, action)) = run.fault {
            failures.entry(fault.rule).or_default().entry(action).or_default().insert(seed);
        }
    });
    for (rule, actions) in &failures {
        println!("\n### {rule}");
        for (action, seeds) in actions {
            let some: Vec<_> = seeds.iter().take(8).collect();
            println!("{} in {action:?}, seeds {some:?}", seeds.len());
        }
        let first = actions.values().flatten().min().expect("a seed for each rule");
        println!("{}", explain(generate, *first, rule));
    }
    if variable("CALL_SEEDS").is_some() {
        coverage.counts().iter().for_each(|(pairing, count)| println!("{count:>7} {pairing}"));
    }
    assert!(failures.is_empty(), "broken rules: {:#?}", failures.keys());
    coverage
}

#[test]
fn generated_calls_keep_the_rules_of_sip_and_sdp_and_have_audio() {
    play::catch_panics();
    if let Some(seed) = variable("CALL_SEED") {
        return replay(Script::generate, seed);
    }
    let seeds = variable("CALL_SEEDS").unwrap_or(SEEDS);
    let counts = play_all(Script::generate, seeds).counts();
    if seeds >= SEEDS {
        let missing: Vec<_> = counts.iter().filter(|(_, count)| *count == 0).collect();
        assert!(missing.is_empty(), "these have never happened: {missing:#?}");
    }
}

#[test]
fn generated_calls_survive_a_crash_within_a_transaction() {
    play::catch_panics();
    if let Some(seed) = variable("CALL_SEED") {
        return replay(Script::with_crashes, seed);
    }
    let seeds = variable("CALL_SEEDS").unwrap_or(CRASH_SEEDS);
    let crashes = play_all(Script::with_crashes, seeds).count("crashes");
    assert!(u64::try_from(crashes).is_ok_and(|crashes| crashes >= seeds / 2), "{crashes} crashes");
}

#[test]
fn generated_calls_with_a_bot_keep_the_rules_and_its_connection() {
    play::catch_panics();
    if let Some(seed) = variable("CALL_SEED") {
        return replay(Script::with_bot, seed);
    }
    let seeds = variable("CALL_SEEDS").unwrap_or(BOT_SEEDS);
    let coverage = play_all(Script::with_bot, seeds);
    let actions =
        BOT_ACTIONS.iter().map(|(action, _)| *action).chain([Action::Call, Action::BotCalls]);
    // A bot refuses each fax.
    let missing = actions.filter(|it| !coverage.has(*it) && *it != Action::Invite(Change::Fax));
    let missing = Vec::from_iter(missing);
    assert!(seeds < BOT_SEEDS || missing.is_empty(), "these have never succeeded: {missing:?}");
}

#[test]
fn generated_calls_with_preconditions_and_direct_media_keep_the_rules() {
    play::catch_panics();
    if let Some(seed) = variable("CALL_SEED") {
        return replay(Script::with_interconnect, seed);
    }
    let seeds = variable("CALL_SEEDS").unwrap_or(INTERCONNECT_SEEDS);
    let coverage = play_all(Script::with_interconnect, seeds);
    for kind in ["420 to the SBC", "421 to the SBC", "steps with direct media"] {
        assert!(seeds < INTERCONNECT_SEEDS || coverage.count(kind) >= 20, "too few of {kind}");
    }
}

#[test]
fn generated_calls_stay_on_the_transports_of_their_trunks() {
    play::catch_panics();
    if let Some(seed) = variable("CALL_SEED") {
        return replay(transports::script, seed);
    }
    play_all(transports::script, variable("CALL_SEEDS").unwrap_or(TRANSPORT_SEEDS));
}

#[test]
fn generated_calls_keep_the_dialects_of_their_trunks() {
    play::catch_panics();
    if let Some(seed) = variable("CALL_SEED") {
        return replay(dialects::script, seed);
    }
    play_all(dialects::script, variable("CALL_SEEDS").unwrap_or(DIALECT_SEEDS));
}

#[test]
fn generated_calls_need_no_reinvite_for_peers_that_take_none() {
    play::catch_panics();
    if let Some(seed) = variable("CALL_SEED") {
        return replay(no_reinvite::script, seed);
    }
    play_all(no_reinvite::script, variable("CALL_SEEDS").unwrap_or(NO_REINVITE_SEEDS));
}

#[test]
fn generated_calls_among_mobile_networks_keep_their_rules() {
    play::catch_panics();
    if let Some(seed) = variable("CALL_SEED") {
        return replay(mobile::script, seed);
    }
    let seeds = variable("CALL_SEEDS").unwrap_or(MOBILE_SEEDS);
    let limited = play_all(mobile::script, seeds).count("calls with too much video");
    assert!(seeds < MOBILE_SEEDS || limited > 0);
}

#[test]
fn generated_calls_keep_their_chats() {
    play::catch_panics();
    if let Some(seed) = variable("CALL_SEED") {
        return replay(chat::script, seed);
    }
    let seeds = variable("CALL_SEEDS").unwrap_or(CHAT_SEEDS);
    let steps = play_all(chat::script, seeds).count("steps with a chat");
    assert!(seeds < CHAT_SEEDS || steps >= 20, "{steps} steps with a chat");
}

#[test]
fn generated_calls_keep_their_answer_after_an_early_offer() {
    play::catch_panics();
    if let Some(seed) = variable("CALL_SEED") {
        return replay(early_offers::script, seed);
    }
    let seeds = variable("CALL_SEEDS").unwrap_or(EARLY_OFFER_SEEDS);
    let coverage = play_all(early_offers::script, seeds);
    assert!(seeds < EARLY_OFFER_SEEDS || coverage.has(Action::CallWithEarlyUpdate));
}

#[test]
fn generated_calls_may_overtake_the_200_to_a_register() {
    play::catch_panics();
    if let Some(seed) = variable("CALL_SEED") {
        return replay(overtaking::script, seed);
    }
    let seeds = variable("CALL_SEEDS").unwrap_or(OVERTAKING_SEEDS);
    let coverage = play_all(overtaking::script, seeds);
    assert!(seeds < OVERTAKING_SEEDS || coverage.has(Action::CallBeforeRegistered));
}

#[test]
fn generated_calls_light_the_keys_of_shared_lines_and_leave_none_lit() {
    play::catch_panics();
    if let Some(seed) = variable("CALL_SEED") {
        return replay(shared_lines::script, seed);
    }
    let seeds = variable("CALL_SEEDS").unwrap_or(SHARED_LINE_SEEDS);
    let coverage = play_all(shared_lines::script, seeds);
    for kind in ["active lights", "held lights", "crashes"] {
        assert!(seeds < SHARED_LINE_SEEDS || coverage.count(kind) >= 20, "too few of {kind}");
    }
}

/// Plays fixed scripts. None may break a rule, and each step must end in a way that `is_right`.
fn play_fixed(scripts: Vec<(&str, Script)>, is_right: fn(&Played) -> bool) {
    let mut failed = Vec::new();
    for (subject, script) in scripts {
        let run = play(&script, true);
        if run.fault.is_some() || !run.steps.iter().all(is_right) {
            println!("{subject}: {:?}\n{script}\n{}", run.fault, run.ladder);
            failed.push(subject);
        }
    }
    assert!(failed.is_empty(), "{failed:#?}");
}

#[test]
fn every_step_of_the_reported_calls_succeeds() {
    play_fixed(reported::scripts(), |step| step.ending == Ending::Done);
}

#[test]
fn the_scripts_of_rare_faults_keep_the_rules() {
    play_fixed(found::scripts(), |step| {
        step.ending != Ending::Skipped || step.action == Action::HangUp
    });
}
