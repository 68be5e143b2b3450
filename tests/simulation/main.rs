//! Simulates a cluster with calls under faults, on virtual time. A seed stands for one run, which is
//! the same each time. `docs/internals/testing.md` says how to run it and what it checks.
//!
//! Raft, the tables, the channel's decisions about members and certificates, all of `sbc_store`, and the shards
//! with their loops, transports and SIP cores are the shipped code. So are the subsystems that the node's list
//! marks as `simulated`. These parts are stand-ins:
//!
//! ```text
//! clock                      time and randomness
//! system_calls, sockets      the kernel's UDP, TCP and epoll
//! kernel                     devices, and the fence
//! network, wire, world       the links to phones and between nodes
//! node, process, shards      a machine, and the threads of its process
//! cdr_files                  the copies of CDRs, and the search in them
//! relay                      the media relay
//! sbc_cluster::simulated     the disk of the log, the connections of the channel, and the request to join
//! ```
//!
//! `plan` draws the faults and `faults` causes them. `call`, `phone`, `registrant`, `transactions` and
//! `connections` are the load. They and `checks` find violations, which `report` keeps and `story`
//! explains. `changes` changes the configuration meanwhile, and has the checks of its versions. `queue` has
//! the callers and agents of call queues, and their checks. `membership` is the operator who replaces members,
//! `outage` a loss of power for hours, and `witness` has the checks of witnesses. `prepaid` is a charging server,
//! with the checks of its sums. `addresses` changes the members' addresses, and has the peers' ARP cache.
//! `shared_line` has the phones of a shared line, and `xmpp` an XMPP server, each with its checks.
//! `texts` is a simulation of its own, of SMS.

mod addresses;
mod call;
mod cdr_files;
mod changes;
mod checks;
mod clock;
mod connections;
mod faults;
mod kernel;
mod membership;
#[expect(dead_code, reason = "the generated calls of the core use more of it")]
#[path = "../../sbc-node/signalling/core/tests/generated_calls/message.rs"]
mod message;
mod network;
mod node;
mod outage;
mod phone;
mod plan;
mod prepaid;
mod process;
mod queue;
mod registrant;
mod relay;
mod report;
mod shards;
mod shared_line;
mod sockets;
mod story;
mod system_calls;
mod texts;
mod transactions;
mod wire;
mod witness;
mod world;
mod xmpp;

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::channel;
use std::time::Duration;

use clock::Dice;
use plan::{
    ADDRESS_SEEDS, Bug, CARRIER_SEEDS, CENTRE_SEEDS, LINE_SEEDS, LOG_SEEDS, PREPAID_SEEDS, Plan,
    QUEUE_SEEDS, XMPP_SEEDS,
};
use report::{Kind, Mark, Report, Violation};
use story::Story;
use world::World;

/// The seeds of `make test`.
const USUAL_SEEDS: u64 = 200;
const USUAL_QUEUE_SEEDS: u64 = 16;
const USUAL_CENTRE_SEEDS: u64 = 60;
const USUAL_PREPAID_SEEDS: u64 = 12;
const USUAL_LINE_SEEDS: u64 = 12;
const USUAL_XMPP_SEEDS: u64 = 12;
const USUAL_CARRIER_SEEDS: u64 = 24;
const USUAL_LOG_SEEDS: u64 = 20;
const USUAL_ADDRESS_SEEDS: u64 = 32;

/// Seeds that have found a fault in a long run.
const KEPT_SEEDS: [u64; 11] = [
    21_228,
    305_558,
    9_114_535,
    1_000_300_869,
    1_000_303_202,
    1_000_306_788,
    1_000_306_912,
    2_078_000_226,
    2_078_000_839,
    3_000_021_061,
    3_012_000_362,
];

#[derive(PartialEq, Eq)]
struct Run {
    report: Report,
    story: Story,
}

/// Plays a seed on a thread of its own.
fn play(seed: u64, bug: Option<Bug>) -> Run {
    let directory = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir());
    let directory = directory.expect("a directory");
    let path = directory.path().to_owned();
    let body = move || {
        clock::start(seed);
        story::begin();
        let mut dice = Dice(seed);
        let plan = Plan { bug, ..Plan::draw(seed, &mut dice) };
        let report = std::panic::catch_unwind(AssertUnwindSafe(|| {
            let mut world = World::new(plan, dice, &path);
            world.run();
            std::mem::take(&mut world.report)
        }));
        let mut run =
            Run { report: report.unwrap_or_default(), story: story::end(&path.to_string_lossy()) };
        if let Some(panic) = &run.story.panic {
            run.report.violation(Kind::Panic, None, panic);
        }
        run
    };
    let thread = std::thread::Builder::new().stack_size(16 << 20).spawn(body);
    thread.expect("a thread").join().expect("panics are caught")
}

/// Plays seeds on all processors, and hands each run to `judge`.
fn play_all(seeds: &[u64], mut judge: impl FnMut(u64, Run)) {
    let next = &AtomicUsize::new(0);
    let (finished, runs) = channel();
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
            let finished = finished.clone();
            let mut seeds = std::iter::from_fn(move || {
                seeds.get(next.fetch_add(1, Ordering::Relaxed)).copied()
            });
            scope.spawn(move || {
                seeds.try_for_each(|seed| finished.send((seed, play(seed, None))).ok())
            });
        }
        drop(finished);
        runs.into_iter().for_each(|(seed, run)| judge(seed, run));
    });
}

fn variable(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok().filter(|text| !text.is_empty())?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name} is not a number")))
}

/// The violation, after the story of the cluster and of the call concerned.
fn explain(seed: u64, story: &Story, violation: &Violation) -> String {
    let Violation { kind, call, text, .. } = violation;
    let story = story.text(|other| call.is_none_or(|call| call == other));
    format!("{story}\nSEED={seed}: {kind:?}: {text}")
}

#[test]
fn calls_survive_faults() {
    if let Some(seed) = variable("SEED") {
        let Run { report, story } = play(seed, None);
        for violation in &report.violations {
            println!("{}\n", explain(seed, &story, violation));
        }
        if report.violations.is_empty() {
            println!("{}", story.text(|_| true));
        }
        return assert_eq!(report.violations, []);
    }
    let count = variable("SEEDS").unwrap_or(USUAL_SEEDS);
    let marks = play_without_violations(variable("FIRST_SEED").unwrap_or(0), count);
    if count >= USUAL_SEEDS {
        assert_reached(&marks, &Mark::ALL);
        assert!(marks[&Mark::TrueCdr] > 8 * count, "few calls were judged to their end");
    }
}

#[test]
fn calls_survive_faults_in_a_queue_and_keep_their_order() {
    // The test above plays a single seed, of any kind.
    if variable("SEED").is_some() {
        return;
    }
    let count = variable("SEEDS").unwrap_or(USUAL_QUEUE_SEEDS);
    let marks = play_without_violations(QUEUE_SEEDS + variable("FIRST_SEED").unwrap_or(0), count);
    if count >= USUAL_QUEUE_SEEDS {
        assert_reached(&marks, &Mark::OF_QUEUES);
        assert!(marks[&Mark::Served] > 2 * count, "few callers have reached an agent");
    }
}

#[test]
fn no_agent_idles_beside_a_caller_whom_it_could_serve() {
    if variable("SEED").is_some() {
        return;
    }
    let count = variable("SEEDS").unwrap_or(USUAL_CENTRE_SEEDS);
    let marks = play_without_violations(CENTRE_SEEDS + variable("FIRST_SEED").unwrap_or(0), count);
    if count >= USUAL_CENTRE_SEEDS {
        assert_reached(&marks, &Mark::OF_CENTRES);
        assert!(marks[&Mark::Served] > count, "few callers have reached an agent");
    }
}

#[test]
fn calls_survive_faults_with_credit_and_no_second_is_charged_twice() {
    if variable("SEED").is_some() {
        return;
    }
    let count = variable("SEEDS").unwrap_or(USUAL_PREPAID_SEEDS);
    let marks = play_without_violations(PREPAID_SEEDS + variable("FIRST_SEED").unwrap_or(0), count);
    if count >= USUAL_PREPAID_SEEDS {
        assert_reached(&marks, &Mark::OF_PREPAID);
        let others = marks.get(&Mark::ChargeOfFault).unwrap_or(&0);
        assert!(marks[&Mark::TrueCharge] > 3 * others, "few calls have their true charge");
    }
}

#[test]
fn an_appearance_has_one_holder_and_is_idle_after_its_call() {
    if variable("SEED").is_some() {
        return;
    }
    let count = variable("SEEDS").unwrap_or(USUAL_LINE_SEEDS);
    let marks = play_without_violations(LINE_SEEDS + variable("FIRST_SEED").unwrap_or(0), count);
    if count >= USUAL_LINE_SEEDS {
        assert_reached(&marks, &Mark::OF_LINES);
    }
}

#[test]
fn one_node_has_the_xmpp_connection_and_delivers_each_accepted_message() {
    if variable("SEED").is_some() {
        return;
    }
    let count = variable("SEEDS").unwrap_or(USUAL_XMPP_SEEDS);
    let marks = play_without_violations(XMPP_SEEDS + variable("FIRST_SEED").unwrap_or(0), count);
    if count >= USUAL_XMPP_SEEDS {
        assert_reached(&marks, &Mark::OF_XMPP);
        assert!(marks[&Mark::MessageDelivered] > 8 * count, "few messages were accepted");
    }
}

#[test]
fn calls_survive_faults_of_links_and_no_node_stays_drained() {
    if variable("SEED").is_some() {
        return;
    }
    let count = variable("SEEDS").unwrap_or(USUAL_CARRIER_SEEDS);
    let marks = play_without_violations(CARRIER_SEEDS + variable("FIRST_SEED").unwrap_or(0), count);
    if count >= USUAL_CARRIER_SEEDS {
        assert_reached(&marks, &Mark::OF_CARRIERS);
    }
}

#[test]
fn calls_survive_a_small_mtu_and_a_forked_log() {
    if variable("SEED").is_some() {
        return;
    }
    let count = variable("SEEDS").unwrap_or(USUAL_LOG_SEEDS);
    let marks = play_without_violations(LOG_SEEDS + variable("FIRST_SEED").unwrap_or(0), count);
    if count >= USUAL_LOG_SEEDS {
        assert_reached(&marks, &Mark::OF_LOGS);
    }
}

#[test]
fn calls_survive_changed_addresses_and_long_arp_caches() {
    if variable("SEED").is_some() {
        return;
    }
    let count = variable("SEEDS").unwrap_or(USUAL_ADDRESS_SEEDS);
    let marks = play_without_violations(ADDRESS_SEEDS + variable("FIRST_SEED").unwrap_or(0), count);
    if count >= USUAL_ADDRESS_SEEDS {
        assert_reached(&marks, &Mark::OF_ADDRESSES);
    }
}

fn assert_reached(marks: &BTreeMap<Mark, u64>, wanted: &[Mark]) {
    let missed: Vec<_> = wanted.iter().filter(|mark| !marks.contains_key(mark)).collect();
    assert!(missed.is_empty(), "no run has reached {missed:?}");
}

/// Returns how often the runs have reached each situation.
fn play_without_violations(first: u64, count: u64) -> BTreeMap<Mark, u64> {
    let mut marks: BTreeMap<Mark, u64> = BTreeMap::new();
    let mut broken: BTreeMap<Kind, u64> = BTreeMap::new();
    let mut first_story = None;
    let mut fingerprint = 0;
    let mut played = Duration::ZERO;
    let seeds = Vec::from_iter(first..first + count);
    play_all(&seeds, |seed, Run { report, story }| {
        fingerprint ^= report.fingerprint;
        played += report.length;
        report.marks.into_iter().for_each(|(mark, n)| *marks.entry(mark).or_default() += n);
        for violation in &report.violations {
            println!("SEED={seed}: {:?}: {}", violation.kind, violation.text);
            *broken.entry(violation.kind).or_default() += 1;
            first_story.get_or_insert_with(|| explain(seed, &story, violation));
        }
    });
    let played_s = played.as_secs();
    println!("{count} seeds, fingerprint {fingerprint:016x}, {played_s} s played: {marks:?}");
    assert!(broken.is_empty(), "{broken:?}\n{}", first_story.unwrap_or_default());
    marks
}

#[test]
fn seeds_that_have_found_a_fault_pass() {
    play_all(&KEPT_SEEDS, |seed, run| assert_eq!(run.report.violations, [], "seed {seed}"));
}

#[test]
fn a_seed_repeats_itself() {
    for seed in (0..8).chain([QUEUE_SEEDS, CENTRE_SEEDS, PREPAID_SEEDS, LINE_SEEDS, XMPP_SEEDS]) {
        let [one, other] = [(); 2].map(|()| play(seed, None));
        let [text, other_text] = [&one, &other].map(|run| run.story.text(|_| true));
        let difference = text.lines().zip(other_text.lines()).find(|(one, other)| one != other);
        assert_eq!(difference, None, "seed {seed}");
        assert!(one == other, "seed {seed}: the SIP messages differ");
        assert_ne!(one.report.fingerprint, 0, "seed {seed} has no SIP");
    }
}

#[test]
fn the_checks_find_planted_bugs() {
    for (bug, kind) in [
        (Bug::LongLifetime, Kind::TwoHolders),
        (Bug::OpenFence, Kind::TwoHolders),
        (Bug::BlockedPorts, Kind::Silence),
        (Bug::LosesCdrs, Kind::NoCdr),
        (Bug::DoublesCdrs, Kind::TwoCdrs),
    ] {
        let mut violations = (0..60).flat_map(|seed| play(seed, Some(bug)).report.violations);
        assert!(violations.any(|violation| violation.kind == kind), "{bug:?} is not found");
    }
    for (bug, first, mut missing) in [
        (Bug::BlockedPorts, QUEUE_SEEDS, vec![Kind::CallerLost]),
        (Bug::QueueOfEachNode, QUEUE_SEEDS, vec![Kind::Overtaken, Kind::ConnectedTwice]),
        (Bug::IdleTier, CENTRE_SEEDS, vec![Kind::AgentIdles]),
        (Bug::LineOfEachNode, LINE_SEEDS, vec![Kind::AppearanceShared]),
        (Bug::AnnouncesOnce, ADDRESS_SEEDS, vec![Kind::Silence]),
    ] {
        let seeds = first..first + 200;
        let mut violations = seeds.flat_map(|seed| play(seed, Some(bug)).report.violations);
        let are_found = violations.any(|violation| {
            missing.retain(|kind| *kind != violation.kind);
            missing.is_empty()
        });
        assert!(are_found, "{bug:?} leads to no {missing:?}");
    }
}
