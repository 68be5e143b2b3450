//! Outages: the gaps between two entries of the clock, in which the cluster saw nothing.
//!
//! Each node derives them from the log, so they need no command and no format version. A snapshot from
//! a member of an earlier release lacks them.

use std::ops::Range;

use sbc_proto::cluster::v1 as pb;

use super::tables::{Rows, Tables};
use crate::types::NodeId;

/// The time between two entries of the clock.
pub(crate) const CLOCK_EVERY_MS: u64 = 1_000;
/// The time that the entry about a failed node may take to its commit.
const LATE_MS: u64 = 250;
/// A shorter gap is an ordinary election.
pub(crate) const GAP_MIN_MS: u64 = 3_000;
const OUTAGES_MAX: usize = 16;
/// The time after an outage within which each of its calls has got a node again.
const ADOPTED_WITHIN_MS: u64 = 60_000;
/// Wall clocks that differ by no more say the same about an outage.
pub(crate) const SAME_WITHIN_MS: u64 = 2_000;

/// The last outages of the cluster. All times are from the cluster's clock.
#[derive(Clone, Debug, Default)]
pub struct Outages {
    /// Oldest first.
    past: Vec<pb::Outage>,
    last_entry_ms: u64,
    /// From the last entry of the clock before it to the first one after it.
    last_election: Range<u64>,
}

/// An outage has turned out longer than the cluster's clock has counted it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Correction {
    /// A moment in the outage. All that happened before it is older by `missed_ms`.
    pub within_ms: u64,
    pub missed_ms: u64,
    /// The time at which that became known.
    pub at_ms: u64,
}

impl Outages {
    /// Like [`Outages::unserved_since`], with `written_ms` and the result in a clock that has this offset.
    pub fn unserved_since_in(&self, offset_ms: i64, written_ms: u64, now_ms: u64) -> Option<u64> {
        let written_ms = written_ms.saturating_add_signed(offset_ms.saturating_neg());
        self.unserved_since(written_ms, now_ms)?.checked_add_signed(offset_ms)
    }

    /// The last moment that the cluster saw of something that gets a node at `now_ms`, and that was last
    /// written at `written_ms`. `None` unless an outage lies between the two, and has only just ended.
    pub fn unserved_since(&self, written_ms: u64, now_ms: u64) -> Option<u64> {
        // A lease may come before the first entry of the clock.
        let open = is_gap(self.last_entry_ms, now_ms).then_some((self.last_entry_ms, now_ms));
        let gaps = self.past.iter().map(|outage| (outage.from_ms, outage.to_ms)).chain(open);
        let mut since_ms = None;
        for (from_ms, to_ms) in gaps.rev().filter(|(from_ms, _)| *from_ms < now_ms) {
            let served_ms = since_ms.unwrap_or(now_ms).saturating_sub(to_ms);
            if written_ms >= to_ms || served_ms > ADOPTED_WITHIN_MS {
                break;
            }
            since_ms = Some(from_ms.max(written_ms));
        }
        since_ms
    }

    /// The time until which a failed node counts as having served, if the leader has missed it since `silent_ms`.
    ///
    /// A new leader that has never heard the node counts from its election at the latest, however long ago the
    /// node has failed. The last entry of the clock before that election applies then.
    pub fn last_served(&self, silent_ms: u64) -> u64 {
        let Range { start, end } = self.last_election;
        let was_never_heard = start != 0 && silent_ms < end.saturating_add(LATE_MS);
        if was_never_heard { start.min(silent_ms) } else { silent_ms }
    }

    /// Oldest first.
    pub fn corrections(&self) -> impl Iterator<Item = Correction> {
        self.past.iter().filter(|outage| outage.missed_ms > 0).map(|outage| Correction {
            within_ms: outage.from_ms.midpoint(outage.to_ms),
            missed_ms: outage.missed_ms,
            at_ms: outage.corrected_at_ms,
        })
    }
}

/// The clock of a new cluster is 0 until its first entry.
fn is_gap(from_ms: u64, to_ms: u64) -> bool {
    from_ms != 0 && to_ms.saturating_sub(from_ms) > GAP_MIN_MS
}

pub(crate) fn offset_of(clocks: &pb::WallClocks, node: NodeId) -> Option<i64> {
    clocks.nodes.iter().find(|clock| clock.node == node.0).map(|clock| clock.offset_ms)
}

fn is_same(a_ms: i64, b_ms: i64) -> bool {
    a_ms.abs_diff(b_ms) <= SAME_WITHIN_MS
}

impl Tables {
    pub fn outages(&self) -> Outages {
        let Rows { outages, clock_ms, last_election, .. } = &self.rows;
        Outages {
            past: outages.clone(),
            last_entry_ms: *clock_ms,
            last_election: last_election.clone(),
        }
    }

    /// Whether an entry of the clock with this time would end an outage.
    pub(crate) fn ends_outage(&self, now_ms: u64) -> bool {
        is_gap(self.rows.clock_ms, now_ms)
    }

    pub(crate) fn outage_until(&self, to_ms: u64) -> Option<&pb::Outage> {
        self.rows.outages.iter().find(|outage| outage.to_ms == to_ms)
    }

    /// Must be called with the first entry of each leader.
    pub(crate) fn note_election(&mut self) {
        let Range { start, end } = self.rows.last_election;
        // A leader that was replaced at once has had no time to miss a node.
        let is_in_a_row = self.rows.clock_ms < end.saturating_add(CLOCK_EVERY_MS) && start != 0;
        self.rows.last_election = if is_in_a_row { start } else { self.rows.clock_ms }..u64::MAX;
    }

    /// Must be called with an entry of the clock before the tables take its values.
    pub(super) fn note_outages(&mut self, entry: &pb::Clock) {
        let (from_ms, to_ms) = (self.rows.clock_ms, entry.now_ms);
        self.rows.last_election.end = self.rows.last_election.end.min(to_ms);
        if is_gap(from_ms, to_ms) {
            let doubt = entry.wall_clocks.as_ref().and_then(|clocks| self.doubt(clocks));
            let outages = &mut self.rows.outages;
            outages.drain(..outages.len().saturating_sub(OUTAGES_MAX - 1));
            outages.push(pb::Outage { from_ms, to_ms, doubt, ..pb::Outage::default() });
        }
        let Some(clocks) = &entry.wall_clocks else { return };
        self.rows.outages.iter_mut().for_each(|outage| settle(outage, clocks, to_ms));
    }

    /// The claim of the wall clock that is furthest ahead, among those that have gained in an outage.
    fn doubt(&self, after: &pb::WallClocks) -> Option<pb::OutageDoubt> {
        let before = self.wall_clocks()?;
        let agreed_ms = before.agreed_ms;
        let claim_of = |clock: &pb::WallClock| {
            let (node, claimed_ms) = (clock.node, clock.offset_ms);
            let before_ms = self.wall_offset_ms(NodeId(node)).unwrap_or(agreed_ms);
            let untrusted = untrusted_for(claimed_ms, before);
            let has_gained =
                claimed_ms > before_ms.max(agreed_ms).saturating_add_unsigned(SAME_WITHIN_MS);
            let counts = has_gained && !untrusted.contains(&node);
            counts.then_some(pb::OutageDoubt { agreed_ms, claimed_ms, untrusted })
        };
        after.nodes.iter().filter_map(claim_of).max_by_key(|doubt| doubt.claimed_ms)
    }
}

/// The members that cannot confirm a claim. If a clock had the claimed offset before the outage, the others may
/// only have been set to it. In that case only clocks that agreed before the outage count.
fn untrusted_for(claimed_ms: i64, before: &pb::WallClocks) -> Vec<u64> {
    let had_it = |clock: &pb::WallClock| is_same(clock.offset_ms, claimed_ms);
    if !before.nodes.iter().any(had_it) {
        return Vec::new();
    }
    let is_apart = |it: &&pb::WallClock| had_it(it) || !is_same(it.offset_ms, before.agreed_ms);
    before.nodes.iter().filter(is_apart).map(|clock| clock.node).collect()
}

/// Ends the doubt about an outage, if the members have confirmed the claim or no longer can.
fn settle(outage: &mut pb::Outage, clocks: &pb::WallClocks, now_ms: u64) {
    let Some(pb::OutageDoubt { agreed_ms, claimed_ms, ref untrusted }) = outage.doubt else {
        return;
    };
    let trusted = clocks.nodes.iter().filter(|clock| !untrusted.contains(&clock.node));
    let claims = trusted.filter(|clock| is_same(clock.offset_ms, claimed_ms)).count();
    // The median alone confirms nothing: of three clocks that all differ, it is the opinion of one.
    if is_same(clocks.agreed_ms, claimed_ms) && claims > clocks.nodes.len() / 2 {
        outage.missed_ms = clocks.agreed_ms.abs_diff(agreed_ms);
        outage.corrected_at_ms = now_ms;
        outage.doubt = None;
    } else if clocks.is_complete || claims == 0 {
        outage.doubt = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::TestTables;

    const HOUR_MS: u64 = 3_600_000;
    const AHEAD_MS: i64 = 7_200_000;

    /// A cluster whose clock has an entry each second in these periods.
    fn running(periods: &[(u64, u64)]) -> TestTables {
        let mut cluster = TestTables::new(3);
        for now_ms in periods.iter().flat_map(|(from, to)| (*from..=*to).step_by(1_000)) {
            cluster.move_clock(now_ms, &[0; 3], 0);
        }
        cluster
    }

    fn since(periods: &[(u64, u64)], written_ms: u64, now_ms: u64) -> Option<u64> {
        running(periods).tables().outages().unserved_since(written_ms, now_ms)
    }

    #[test]
    fn an_outage_begins_with_the_last_entry_of_the_clock_or_a_later_write() {
        let periods = [(5_000, 9_000), (HOUR_MS, HOUR_MS + 2_000)];
        assert_eq!(since(&periods, 6_000, HOUR_MS + 2_500), Some(9_000));
        assert_eq!(since(&periods, 9_400, HOUR_MS + 2_500), Some(9_400));
        assert_eq!(since(&periods[..1], 6_000, HOUR_MS), Some(9_000), "before the next entry");
    }

    #[test]
    fn an_election_is_no_outage_and_one_that_is_long_over_explains_nothing() {
        assert_eq!(since(&[(5_000, 9_000), (11_500, 12_500)], 6_000, 13_000), None);
        let periods = [(5_000, 9_000), (HOUR_MS, HOUR_MS + 70_000)];
        assert_eq!(since(&periods, 6_000, HOUR_MS + 70_000), None);
        assert_eq!(since(&periods[..], HOUR_MS + 1, HOUR_MS + 2_000), None, "written since");
    }

    #[test]
    fn a_node_that_a_new_leader_has_never_heard_has_served_until_the_last_entry_before_it() {
        let served = |terms: &[(u64, u64)], silent_ms| {
            let mut tables = Tables::new(b"test");
            for (from_ms, to_ms) in terms {
                tables.note_election();
                for now_ms in (*from_ms..=*to_ms).step_by(1_000) {
                    tables.note_outages(&pb::Clock { now_ms, wall_clocks: None });
                    tables.rows.clock_ms = now_ms;
                }
            }
            tables.outages().last_served(silent_ms)
        };
        let one = [(5_000, 9_000), (10_100, 14_100)];
        assert_eq!([8_700, 10_120, 11_400].map(|ms| served(&one, ms)), [8_700, 9_000, 11_400]);
        let in_a_row = [(5_000, 9_000), (11_000, 11_000), (13_000, 14_000)];
        assert_eq!(served(&in_a_row, 13_000), 9_000);
        let apart = [(5_000, 9_000), (11_000, 13_000), (15_000, 16_000)];
        assert_eq!(served(&apart, 15_000), 13_000);
        assert_eq!(served(&[(5_000, 9_000)], 5_100), 5_100, "the first leader");
    }

    #[test]
    fn outages_in_a_row_count_as_one_unless_a_write_lies_between_them() {
        let periods = [(5_000, 9_000), (HOUR_MS, HOUR_MS + 2_000), (2 * HOUR_MS, 2 * HOUR_MS)];
        assert_eq!(since(&periods, 6_000, 2 * HOUR_MS), Some(9_000));
        assert_eq!(since(&periods, HOUR_MS + 500, 2 * HOUR_MS), Some(HOUR_MS + 2_000));
    }

    #[test]
    fn a_later_outage_does_not_change_the_answer_for_an_earlier_moment() {
        let periods = [(5_000, 9_000), (HOUR_MS, HOUR_MS + 70_000), (2 * HOUR_MS, 2 * HOUR_MS)];
        assert_eq!(since(&periods, 6_000, HOUR_MS + 2_000), Some(9_000));
        assert_eq!(since(&periods, 6_000, 8_000), None);
    }

    #[test]
    fn only_a_majority_for_the_later_guess_makes_an_outage_longer() {
        let corrections = |later: &[([i64; 3], i64)]| {
            let mut cluster = running(&[(5_000, 9_000)]);
            cluster.move_clock(HOUR_MS, &[AHEAD_MS, 0, 0], 0);
            for (second, (offsets_ms, agreed_ms)) in (1..).zip(later) {
                cluster.move_clock(HOUR_MS + second * 1_000, offsets_ms, *agreed_ms);
            }
            Vec::from_iter(cluster.tables().outages().corrections().map(|it| it.missed_ms))
        };
        let confirmed = ([AHEAD_MS, 0, AHEAD_MS], AHEAD_MS);
        assert_eq!(corrections(&[]), [0; 0]);
        assert_eq!(corrections(&[confirmed, confirmed]), [2 * HOUR_MS]);
        assert_eq!(corrections(&[([0; 3], 0), confirmed]), [0; 0], "a step after its withdrawal");
        let all_differ = ([AHEAD_MS, 0, 9 * AHEAD_MS], AHEAD_MS);
        assert_eq!(corrections(&[all_differ]), [0; 0], "the claim is only the median");
    }

    #[test]
    fn a_wrong_clock_that_is_set_during_an_outage_does_not_make_it_longer() {
        let before_ms = [-50 * AHEAD_MS, AHEAD_MS, 0];
        for set in [&[0][..], &[2], &[0, 2]] {
            let mut cluster = TestTables::new(3);
            cluster.move_clock(9_000, &before_ms, 0);
            let mut after_ms = before_ms;
            set.iter().for_each(|node| after_ms[*node] = AHEAD_MS);
            for now_ms in [HOUR_MS, HOUR_MS + 1_000] {
                cluster.move_clock(now_ms, &after_ms, AHEAD_MS);
            }
            assert_eq!(cluster.tables().outages().corrections().count(), 0, "{set:?}");
        }
    }

    #[test]
    fn the_guess_of_a_fast_clock_that_was_set_right_yields_to_a_majority_of_right_clocks() {
        let missed_ms = |before_ms: &[i64], later: &[&[i64]]| {
            let mut cluster = TestTables::new(before_ms.len() as u64);
            cluster.move_clock(9_000, before_ms, 0);
            for (second, offsets_ms) in (0..).zip(later) {
                cluster.move_clock(HOUR_MS + second * 1_000, offsets_ms, AHEAD_MS);
            }
            cluster.tables().outages().corrections().map(|it| it.missed_ms).sum::<u64>()
        };
        let before_ms = [0, AHEAD_MS, 0];
        let one_is_back = [AHEAD_MS, AHEAD_MS, 0];
        assert_eq!(missed_ms(&before_ms, &[&[AHEAD_MS; 3]]), 2 * HOUR_MS);
        assert_eq!(missed_ms(&before_ms, &[&one_is_back, &[AHEAD_MS; 3]]), 2 * HOUR_MS);
        assert_eq!(missed_ms(&before_ms, &[&one_is_back, &one_is_back]), 0, "two wrong clocks");
        let of_five = [AHEAD_MS, AHEAD_MS, AHEAD_MS, AHEAD_MS, -AHEAD_MS];
        assert_eq!(missed_ms(&[0, 0, 0, AHEAD_MS, -2 * AHEAD_MS], &[&of_five]), 2 * HOUR_MS);
    }

    #[test]
    fn a_clock_that_has_not_moved_confirms_no_claim() {
        let mut cluster = TestTables::new(3);
        cluster.move_clock(9_000, &[0, 1_500, 0], 0);
        cluster.move_clock(HOUR_MS, &[3_000, 1_500, 0], 1_500);
        assert_eq!(cluster.tables().outages().corrections().count(), 0);
    }

    #[test]
    fn missed_time_counts_once_if_it_is_confirmed_after_a_second_outage() {
        let mut cluster = running(&[(5_000, 9_000)]);
        cluster.move_clock(HOUR_MS, &[AHEAD_MS, 0, 0], 0);
        cluster.move_clock(2 * HOUR_MS, &[AHEAD_MS, AHEAD_MS, 0], AHEAD_MS);
        let missed_ms =
            cluster.tables().outages().corrections().map(|it| it.missed_ms).sum::<u64>();
        assert_eq!(missed_ms, 2 * HOUR_MS);
    }

    #[test]
    fn outages_are_bounded_and_not_in_the_digest() {
        let periods = Vec::from_iter((1..40).map(|n| (n * HOUR_MS, n * HOUR_MS)));
        let mut tables = Tables::new(b"test");
        tables.rows = running(&periods).tables().rows.clone();
        assert_eq!(tables.rows.outages.len(), OUTAGES_MAX);
        let digest = tables.digest();
        tables.rows.outages.clear();
        assert_eq!(tables.digest(), digest);
    }
}
