//! The deterministic simulation: real cores on a virtual clock, with these faults:
//!
//! - a network that loses, delays, reorders, duplicates and splits, also in one direction only
//! - disks that forget what was not synced
//! - nodes that crash and sleep, and wall clocks that jump
//!
//! Meanwhile an operator lets nodes join, leave and drain, moves addresses, replaces disks and
//! updates releases. A seed stands for one run, which is the same each time.
//!
//! ```text
//! make test PART=sbc-cluster NAME=sim::   a fixed few seeds
//! make sim                                thousands
//! make sim SEED=17                        one again
//! ```
//!
//! - `world.rs`: time, network and nodes
//! - `../simulated/disk.rs`: the disk
//! - `desk.rs`: nodes whose work takes time
//! - `edge.rs`: the part of a node that holds the addresses
//! - `kernel.rs`: the kernel, which answers for them after its process has stopped
//! - `client.rs`: the clients that write
//! - `operator.rs`, `operations.rs`: the operator's changes
//! - `balance.rs`: whether the leader balances the address groups
//! - `faults.rs`: the injected faults
//! - `guardian.rs`: processes whose guardians report their death
//! - `absence.rs`: the admission of messages, and members that are away for long
//! - `witness.rs`: clusters with a witness
//! - `record.rs`, `checks.rs`: the record of a run, and the invariants
//! - `accidents.rs`: disks that are set back, different leases, late writes of bindings
//! - `restored.rs`: a majority that is restored from backups, and forks the log
//! - `small_mtu.rs`: links that lose large packets
//! - `delays.rs`: short and mixed hand-over delays
//! - `liveness.rs`: the permitted cost of a single fault

mod absence;
mod accidents;
mod balance;
mod checks;
mod client;
mod delays;
mod desk;
mod edge;
mod faults;
mod guardian;
mod kernel;
mod liveness;
mod operations;
mod operator;
mod record;
mod restored;
mod small_mtu;
mod witness;
mod world;

use std::ops::Range;
use std::panic::AssertUnwindSafe;
use std::time::Duration;

use world::{SLOW_LINK_MS, World};

use crate::config::Timing;
use crate::simulated::disk;
use crate::types::NodeId;

/// A bug that is built in on purpose, to check that the simulation finds it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Plant {
    None,
    /// Writes are reported as durable before they are.
    AckBeforePersist,
    /// Addresses are handed on before the lease has run out.
    EarlyHandover,
    /// An address is reported as dropped before it is.
    SaysDroppedTooEarly,
    /// A node that lost its disk comes back under its former id.
    SameIdAfterLoss,
    /// Entries are written in a format that not all members read yet.
    AssumesUpdated,
    /// Lease requests wait behind the log.
    OneQueue,
    /// The leader's balancing moves are undone.
    MovesBack,
    /// Addresses last as long as with the default hand-over delay, whatever the node has.
    NoFence,
    /// A node takes every id that its tables lack for a removed one.
    RefusesNewer,
}

/// The floating addresses, with their groups.
const ADDRESSES: [(&str, u32); 3] = [("192.0.2.1", 1), ("192.0.2.2", 2), ("192.0.2.3", 3)];

/// Splitmix64: the only source of randomness in a run.
#[derive(Clone)]
struct Chance(u64);

impl Chance {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    fn below(&mut self, n: u64) -> u64 {
        self.next() % n.max(1)
    }

    fn range(&mut self, from: u64, to: u64) -> u64 {
        from + self.below(to - from)
    }

    fn pick<T: Copy>(&mut self, list: &[T]) -> T {
        let n = usize::try_from(self.below(list.len() as u64)).expect("an index");
        list[n]
    }

    /// True in `percent` of 100 cases.
    fn percent(&mut self, percent: u64) -> bool {
        self.below(100) < percent
    }
}

/// From this seed on, a crash is that of a process with a guardian.
const GUARDED_SEEDS: u64 = 1_000_000;

/// The number of seeds within which a built-in bug must be found.
const SEEDS_TO_FIND: u64 = 80;

/// Runs one seed. The error says which check failed.
fn run(seed: u64, plant: Plant) -> Result<World, String> {
    let nodes = if seed.is_multiple_of(3) { 5 } else { 3 };
    let result = std::panic::catch_unwind(AssertUnwindSafe(|| {
        let mut world = World::new(seed, nodes, plant);
        let is_absent;
        (world.has_guardians, is_absent) = match seed {
            ..witness::WITNESS_SEEDS => (seed >= GUARDED_SEEDS, seed >= absence::ABSENT_SEEDS),
            witness::WITNESS_SEEDS.. => (seed.is_multiple_of(2), seed % 7 == 1),
        };
        world.has_large_writes = seed >= small_mtu::MTU_SEEDS;
        if is_absent {
            world.absent = Some(NodeId(1 + seed / 3 % nodes));
        }
        world.run().map(|()| world)
    }));
    match result {
        Ok(result) => result,
        Err(panic) => {
            let text = panic.downcast_ref::<String>().cloned();
            Err(text.unwrap_or_else(|| "panic".to_owned()))
        }
    }
}

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok().and_then(|text| text.parse().ok())
}

/// The seeds to play of the kind that begins at `base`. The test of base 0 plays a single seed of any kind.
fn seeds(base: u64, usual: u64) -> Range<u64> {
    if let Some(seed) = number("SEED") {
        return seed..seed + u64::from(base == 0);
    }
    let first = base + number("FIRST_SEED").unwrap_or(0);
    first..first + number("SEEDS").unwrap_or(usual)
}

/// Plays every seed, and lists all that fail.
#[track_caller]
fn assert_seeds_pass<T>(seeds: Range<u64>, play: impl Fn(u64) -> Result<T, String>) {
    let failure = |seed| play(seed).err().map(|why| format!("SEED={seed}: {why}"));
    assert_eq!(seeds.filter_map(failure).collect::<Vec<_>>(), Vec::<String>::new());
}

#[test]
fn invariants_hold_under_faults() {
    let seeds = seeds(0, 8);
    let total = seeds.end - seeds.start;
    let mut failed = Vec::new();
    let (mut acked, mut faults, mut orders) = (0, 0, operator::Tally::default());
    for seed in seeds {
        match run(seed, Plant::None) {
            Ok(world) => {
                acked += world.acked();
                faults += world.faults;
                orders += world.operator.tally;
            }
            Err(reason) => {
                println!("SEED={seed}: {reason}");
                failed.push(seed);
            }
        }
    }
    println!("{total} seeds, {acked} acknowledged writes, {faults} faults, {orders:?}");
    assert_eq!(failed, Vec::<u64>::new(), "seeds that failed");
    // The run is meaningful only if much was written and much went wrong.
    assert!(
        acked > total * 100 && (faults > total * 3 || total == 1),
        "{acked} writes, {faults} faults"
    );
    assert!(total < 100 || orders.each_happened(), "{orders:?}");
}

#[test]
fn invariants_hold_with_mixed_hand_over_delays() {
    assert_seeds_pass(seeds(0, 5), delays::run_mixed);
}

#[test]
fn a_seed_repeats_itself() {
    let one = run(5, Plant::None).expect("holds");
    let two = run(5, Plant::None).expect("holds");
    assert_eq!(one.fingerprint(), two.fingerprint());
}

/// Each built-in bug is found within [`SEEDS_TO_FIND`] seeds, by the check that it violates.
#[test]
fn finds_the_bugs_that_were_put_in() {
    // For each bug the first seed to try, which found it when this was written, and the texts of
    // the checks that may find it.
    let plants: [(Plant, u64, &[&str]); 6] = [
        (
            Plant::AckBeforePersist,
            81,
            &[
                "lost",
                "differs at",
                "earlier state",
                "out of range",
                "has two leaders",
                "ended twice",
            ],
        ),
        (Plant::EarlyHandover, 19, &["held by two"]),
        (Plant::SaysDroppedTooEarly, 58, &["held by two"]),
        (Plant::SameIdAfterLoss, 9, &["lost", "differs at", "earlier state"]),
        (Plant::AssumesUpdated, 0, &["this build reads up to"]),
        (Plant::MovesBack, 0, &["back and forth"]),
    ];
    let mut missed = Vec::new();
    for (plant, first, marks) in plants {
        let found = (first..first + SEEDS_TO_FIND)
            .find_map(|seed| run(seed, plant).err().map(|reason| (seed, reason)));
        println!("{plant:?}: {found:?}");
        let right = |reason: &str| marks.iter().any(|mark| reason.contains(mark));
        if !found.is_some_and(|(_, reason)| right(&reason)) {
            missed.push(plant);
        }
    }
    assert_eq!(missed, [], "planted and not found, or found by something else");
}

/// The death of a node that holds an address costs the hand-over delay, and no more if it was the
/// leader: the election runs meanwhile. Virtual time, a network without loss.
#[test]
fn the_death_of_a_leader_takes_no_longer_than_that_of_another() {
    for seed in 0..6_u64 {
        for leads in [true, false] {
            let nodes = if seed.is_multiple_of(3) { 5 } else { 3 };
            let mut world = World::calm(seed, nodes);
            let gap = world.kill_holder(leads).unwrap_or_else(|e| panic!("seed {seed}: {e}"));
            println!("seed {seed}, {nodes} nodes, leads {leads}: {gap:?}");
            let lease = Timing::DEFAULT.lease;
            assert!(gap > lease, "before the lease ran out: {gap:?}");
            assert!(gap < lease + Duration::from_millis(300), "lease + 300 ms missed: {gap:?}");
        }
    }
}

/// On links with a round trip of 40 ms a takeover takes three round trips longer at most.
#[test]
fn a_takeover_over_slow_links_takes_three_round_trips_longer() {
    for seed in 0..3_u64 {
        for leads in [true, false] {
            let mut world = World::calm(seed, 3);
            world.link_ms = SLOW_LINK_MS;
            let gap = world.kill_holder(leads).unwrap_or_else(|e| panic!("seed {seed}: {e}"));
            println!("seed {seed}, leads {leads}: {gap:?}");
            let lease = Timing::DEFAULT.lease;
            assert!(gap > lease, "before the lease ran out: {gap:?}");
            let round_trips = Duration::from_millis(3 * 2 * SLOW_LINK_MS);
            assert!(gap < lease + Duration::from_millis(300) + round_trips, "{gap:?}");
        }
    }
}

/// A link that fails in one direction: the requests of the node that holds an address still arrive
/// and the answers do not, or the other way round.
#[test]
fn a_node_that_is_cut_off_in_one_direction_loses_its_address_to_another() {
    for (seed, leads, deaf) in
        [(0, true, true), (1, true, false), (2, false, true), (3, false, false)]
    {
        let case = format!("leads {leads}, deaf {deaf}");
        let cost = World::calm(seed, 3).cut_holder_one_way(leads, deaf);
        let cost = cost.unwrap_or_else(|e| panic!("{case}: {e}"));
        println!("{case}: {cost:?}");
        assert_eq!(cost.moves, 1, "{case}");
        // A leader that receives nothing notices this only after two election timeouts. Until then
        // the others seem to confirm its leases.
        let most = if leads && deaf { 2 * Timing::DEFAULT.election } else { Duration::ZERO };
        assert!(cost.unheld < most + Duration::from_millis(900), "{case}: {cost:?}");
    }
}

/// All phones register at once, as after a power cut. Each registration costs twenty times as much as
/// on an idle machine, so that the storm outlasts a lease on every node.
#[test]
fn a_storm_of_registrations_takes_no_lease() {
    for plant in [Plant::None, Plant::OneQueue] {
        let mut world = World::calm(1, 3);
        world.log_bytes = 1 << 26;
        world.plant = plant;
        let storm = world.register_at_once(30_000, 400).unwrap_or_else(|e| panic!("{e}"));
        println!("{plant:?}: {storm:?}");
        if plant == Plant::OneQueue {
            assert!(!storm.lapsed.is_empty(), "the storm is too small: {storm:?}");
        } else {
            assert!(storm.lapsed.is_empty() && storm.stayed, "{storm:?}");
        }
    }
}

/// The disk that fails: `leads` says whether the leader also holds the address, `of_leader` whether
/// it is the leader's disk.
const SPOILED: [(bool, bool); 3] = [(true, true), (false, true), (false, false)];

fn each_spoiled(mut judge: impl FnMut(&str, World, bool, bool)) {
    for (seed, nodes) in [(0, 5), (1, 3), (2, 3)] {
        let (leads, of_leader) = SPOILED[usize::try_from(seed).expect("small")];
        judge(
            &format!("{nodes} nodes, both on one: {leads}"),
            World::calm(seed, nodes),
            leads,
            of_leader,
        );
        if nodes == 3 {
            let world = World::calm(seed + 10, nodes);
            judge("3 nodes, leader and holder", world, true, true);
        }
    }
}

#[test]
fn a_disk_that_hangs_costs_no_more_than_the_death_of_its_node() {
    each_spoiled(|case, mut world, leads, of_leader| {
        let cost =
            world.spoil_disk(leads, of_leader, None).unwrap_or_else(|e| panic!("{case}: {e}"));
        println!("{case}: {cost:?}");
        let holds = leads || !of_leader;
        assert_eq!(cost.moves, u32::from(holds), "{case}");
        assert!(cost.unheld < Duration::from_millis(600), "{case}: {cost:?}");
        assert!(cost.silent < Duration::from_millis(600), "{case}: {cost:?}");
        assert!(cost.slow < Duration::from_millis(60), "{case}: {cost:?}");
        // Once its disk writes again the node is a normal member.
        if leads {
            world.run().unwrap_or_else(|e| panic!("{case}, healed: {e}"));
        }
    });
}

#[test]
fn a_slow_disk_moves_no_address_and_slows_no_write() {
    each_spoiled(|case, mut world, leads, of_leader| {
        let cost = world.spoil_disk(leads, of_leader, Some(1_000));
        let cost = cost.unwrap_or_else(|e| panic!("{case}: {e}"));
        println!("{case}: {cost:?}");
        assert_eq!(cost.moves, 0, "{case}");
        assert!(cost.unheld < Duration::from_millis(50), "{case}: {cost:?}");
        assert!(cost.slow < Duration::from_millis(60), "{case}: {cost:?}");
    });
}

#[test]
fn the_last_of_two_goes_on_when_the_other_leaves_and_is_switched_off() {
    for seed in 0..8 {
        let mut world = World::calm(seed, 2);
        let alone = world.shrink_to_one(seed.is_multiple_of(2));
        assert_eq!(alone, Ok(true), "seed {seed}");
    }
}
