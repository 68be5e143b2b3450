//! Compares the calls in the shards with the dialogs that the tables give this node, and repairs the
//! difference.
//!
//! Calls begin and end during a census, so a difference counts only if a second census confirms it.
//!
//! ```text
//!              a difference               a call is still missing
//! Idle ─▶ Counting ─────▶ Idle ─▶ Counting ──────────────────────▶ Settling ─▶ Idle
//! ```

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use sbc_cluster::{Command, DialogKey, Table, Tables};
use sbc_contract::call_id::CallId;
use sbc_contract::{Census, Command as CoreCommand, Written};
use sbc_edge::cluster::keys::{call_of, dialog_key};

use super::adoptions::{Adoptions, give_up};
use super::contract::{Host, Output, Purpose};
use super::step::Step;
use crate::replicated_call::LostAt;

/// The pause between two audits.
pub(super) const AUDIT_EVERY: Duration = Duration::from_secs(2);
/// This many calls in the cluster add one `AUDIT_EVERY` to the pause, because an audit visits them all.
const CALLS_PER_PAUSE: usize = 25_000;
/// The pause before the census that confirms a difference.
const RECOUNT_AFTER: Duration = Duration::from_millis(250);

/// The calls in which shards and tables differ.
#[derive(Debug, Default)]
struct Difference {
    /// This node owns them, and no shard has them.
    missing: BTreeSet<CallId>,
    /// A shard has them, and another node has taken them over or ended them.
    stray: BTreeSet<CallId>,
}

#[derive(Debug)]
enum Phase {
    /// `suspected` is the result of a first census.
    Idle {
        until: Instant,
        suspected: Option<Difference>,
    },
    Counting {
        suspected: Option<Difference>,
    },
    /// The deletes of calls that have ended may still be on their way through the log. A barrier
    /// follows them, so that no such call is adopted again.
    Settling {
        missing: BTreeSet<CallId>,
    },
}

/// The regular comparison of shards and tables.
pub(super) struct Audit {
    phase: Phase,
    /// The calls that the last audit gave to the shards.
    adopted: BTreeSet<CallId>,
}

impl Audit {
    pub(super) fn new(now: Instant) -> Audit {
        Audit { phase: Phase::Idle { until: now, suspected: None }, adopted: BTreeSet::new() }
    }

    /// Begins the next audit as soon as possible, because events may have been missed.
    pub(super) fn hurry(&mut self, now: Instant) {
        if let Phase::Idle { until, suspected: None } = &mut self.phase {
            *until = now;
        }
    }

    pub(super) fn step(&mut self, step: &mut Step<'_, impl Host>, adoptions: &Adoptions) {
        if !step.facts.has_lease() {
            return self.hurry(step.now);
        }
        match &mut self.phase {
            Phase::Idle { until, suspected } if step.now >= *until && adoptions.is_idle() => {
                self.phase = Phase::Counting { suspected: suspected.take() };
                step.push(Output::Census);
            }
            Phase::Idle { .. } | Phase::Counting { .. } => {}
            Phase::Settling { .. } => _ = step.propose(Purpose::Barrier, Command::set_counts(&[])),
        }
    }

    /// Takes a census. Returns true if the shards have no stray call after it. The calls of the
    /// groups in `passing` are not expected in the shards.
    pub(super) fn note_census(
        &mut self,
        step: &mut Step<'_, impl Host>,
        passing: &BTreeSet<u32>,
        shards: Option<&[Census]>,
    ) -> bool {
        let Phase::Counting { suspected } = &mut self.phase else { return false };
        let suspected = suspected.take();
        self.rest(step);
        let Some(shards) = shards else { return false };
        // Without a lease the tables may be behind.
        if !step.facts.has_lease() {
            return false;
        }
        let found = compare(step, passing, shards);
        self.adopted.retain(|call| found.missing.contains(call));
        let Some(suspected) = suspected else {
            let has_strays = !found.stray.is_empty();
            if has_strays || !found.missing.is_empty() {
                self.phase =
                    Phase::Idle { until: step.now + RECOUNT_AFTER, suspected: Some(found) };
            }
            return !has_strays;
        };
        for call in found.stray.intersection(&suspected.stray) {
            tracing::warn!(%call, "dropping a call that this node no longer owns");
            step.status.repaired += 1;
            step.status.lost += 1;
            step.broadcast(CoreCommand::Forget(*call));
        }
        let missing = &found.missing & &suspected.missing;
        if !missing.is_empty() {
            self.phase = Phase::Settling { missing };
        }
        true
    }

    /// The barrier is applied: adopts the calls that are still missing.
    pub(super) fn note_barrier(
        &mut self,
        step: &mut Step<'_, impl Host>,
        adoptions: &mut Adoptions,
    ) {
        let Phase::Settling { missing } = &mut self.phase else { return };
        let mut missing = std::mem::take(missing);
        self.rest(step);
        // These calls may be among those that have come since. The next audit decides.
        if !adoptions.is_idle() {
            return;
        }
        let is_ours = |tables: &Tables, call: CallId| {
            tables.dialog(&dialog_key(call)).is_some_and(|row| row.owner == step.id)
        };
        step.host.read(|tables| missing.retain(|call| is_ours(tables, *call)));
        missing.retain(|call| !step.host.has_ended(*call));
        for call in missing.intersection(&self.adopted) {
            tracing::error!(%call, "no shard continues a call of this node: it ends without a BYE");
            give_up(step, dialog_key(*call), LostAt::LastWrite);
        }
        self.adopted = &missing - &self.adopted;
        if self.adopted.is_empty() {
            return;
        }
        tracing::warn!(calls = self.adopted.len(), "adopting calls of this node that no shard has");
        step.status.repaired += u64::try_from(self.adopted.len()).unwrap_or(0);
        adoptions.add(step, step.id, self.adopted.iter().copied().map(dialog_key).collect());
    }

    fn rest(&mut self, step: &Step<'_, impl Host>) {
        let calls = step.host.read(|tables| tables.len(Table::Dialogs));
        let pause = AUDIT_EVERY * u32::try_from(1 + calls / CALLS_PER_PAUSE).unwrap_or(1);
        self.phase = Phase::Idle { until: step.now + pause, suspected: None };
    }
}

fn compare(step: &Step<'_, impl Host>, passing: &BTreeSet<u32>, shards: &[Census]) -> Difference {
    let living = || shards.iter().flat_map(|shard| shard.living.iter().copied());
    let ending = shards.iter().flat_map(|shard| shard.ending.iter().copied());
    let mut present: Vec<CallId> = living().map(|(call, _)| call).chain(ending).collect();
    present.sort_unstable();
    // No log entry is applied during a read, so the rows are only copied there.
    let mut owned: Vec<(DialogKey, u32)> = step
        .host
        .read(|tables| tables.dialogs_of(step.id).map(|(key, row)| (*key, row.group)).collect());
    owned.sort_unstable();

    let expected = owned.iter().filter(|(_, group)| !passing.contains(group));
    let missing = expected
        .map(|(key, _)| call_of(*key))
        .filter(|call| present.binary_search(call).is_err() && !step.host.has_ended(*call));
    let is_owned = |call| owned.binary_search_by_key(&dialog_key(call), |(key, _)| *key).is_ok();
    let stray = living()
        .filter(|(call, written)| *written != Written::Never && !is_owned(*call))
        .filter(|(call, written)| {
            match step.host.read(|tables| tables.dialog(&dialog_key(*call)).map(|row| row.owner)) {
                Some(owner) => owner != step.id,
                // The first write of a call that is not committed may still come.
                None => *written == Written::Committed,
            }
        });
    Difference { missing: missing.collect(), stray: stray.map(|(call, _)| call).collect() }
}
