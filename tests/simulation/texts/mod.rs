//! Texts through the gateways of one or several nodes to one or two SMSCs and back, under faults.
//!
//! Only the gateways (`sbc-sms`) and the rules for writes (`sbc-table`) are the shipped code, so that a seed takes
//! milliseconds. `world.rs` stands in for the log, the leases, the connections and the phones, `centre.rs` for the
//! SMSCs. `plan.rs` draws a run from its seed, and `ledger.rs` has the checks.

mod ledger;
mod plan;
mod smsc;
mod world;

use std::collections::BTreeMap;

use ledger::{Ledger, Mark};
use plan::Bug;
use world::World;

use crate::variable;

const USUAL_SEEDS: u64 = 200;

fn play(seed: u64, bug: Option<Bug>, tells_story: bool) -> Ledger {
    let run = std::panic::catch_unwind(|| World::new(seed, bug, tells_story).run());
    run.unwrap_or_else(|_| panic!("SEED={seed} has broken an invariant"))
}

#[test]
fn no_accepted_text_is_lost() {
    if let Some(seed) = variable("SEED") {
        return assert_eq!(play(seed, None, true).violations, [""; 0]);
    }
    let first = variable("FIRST_SEED").unwrap_or(0);
    let count = variable("SEEDS").unwrap_or(USUAL_SEEDS);
    let mut marks: BTreeMap<Mark, u64> = BTreeMap::new();
    let mut broken = 0;
    for seed in first..first + count {
        let ledger = play(seed, None, false);
        ledger.violations.iter().for_each(|violation| println!("SEED={seed}: {violation}"));
        broken += u64::from(!ledger.violations.is_empty());
        ledger.marks.into_iter().for_each(|(mark, n)| *marks.entry(mark).or_default() += n);
    }
    println!("{count} seeds: {marks:?}");
    assert_eq!(broken, 0, "seeds with violations");
    let missed: Vec<_> = Mark::ALL.iter().filter(|mark| !marks.contains_key(mark)).collect();
    assert!(count < USUAL_SEEDS || missed.is_empty(), "no run has reached {missed:?}");
}

#[test]
fn a_seed_repeats_itself() {
    for seed in 0..5 {
        assert!(play(seed, None, false) == play(seed, None, false), "seed {seed}");
    }
}

#[test]
fn the_checks_find_planted_bugs() {
    for (bug, mut missing) in [
        (
            Bug::ConfirmsLostWrites,
            vec!["to the centre is lost", "from the centre is lost", "is not reported"],
        ),
        (Bug::EndlessLease, vec!["is bound after it was declared down"]),
    ] {
        let mut violations = (0..2_000).flat_map(|seed| play(seed, Some(bug), false).violations);
        let are_found = violations.any(|violation| {
            missing.retain(|words| !violation.contains(words));
            missing.is_empty()
        });
        assert!(are_found, "{bug:?} leads to no {missing:?}");
    }
}
