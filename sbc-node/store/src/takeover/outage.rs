//! The time for which nobody served the calls that this node takes over.

use std::time::Duration;

use sbc_cluster::{Correction, NodeId, NodeState, Outages, Tables};
use sbc_contract::{Command, MissedTime, ReplicatedCall};

use super::contract::Host;
use super::step::Step;
use crate::row_clock::RowClock;

/// The outage of the node whose calls came last.
pub(super) struct Outage {
    /// The time for which a node is silent before the cluster declares it down.
    detection_ms: u64,
    /// The beginning of the gap; `None` until calls come. The time of day may step before their turn.
    began: Option<Reading>,
    /// The last node whose guardian has reported its death, and the time of that report.
    death: Option<(NodeId, Reading)>,
    progress: OutageProgress,
}

impl Outage {
    pub(super) fn new(detection: Duration) -> Outage {
        let detection_ms = u64::try_from(detection.as_millis()).unwrap_or(0);
        Outage { detection_ms, began: None, death: None, progress: OutageProgress::default() }
    }

    pub(super) fn note_death(&mut self, step: &Step<'_, impl Host>, node: NodeId) {
        self.death = Some((node, now_of(step)));
    }

    /// The cluster has given this node the calls of `from`. `others_wait` if earlier ones are not adopted yet.
    pub(super) fn begin(&mut self, step: &Step<'_, impl Host>, from: NodeId, others_wait: bool) {
        let (unix_ms, offset_ms) = now_of(step);
        let now_ms = cluster_ms(unix_ms, offset_ms);
        let outages = step.host.read(Tables::outages);
        let is_new_outage = now_ms.is_some_and(|now| outages.unserved_since(0, now).is_some());
        if is_new_outage || !others_wait {
            self.progress.came_ms = now_ms;
        }
        let state = step.host.read(|tables| tables.node(from).map(|node| node.state));
        // Another living node serves its calls until it hands them over.
        let is_alive =
            matches!(state, Some(NodeState::Up | NodeState::Draining | NodeState::Drained));
        let unserved_ms = match now_ms {
            _ if is_alive && from != step.id => 0,
            Some(now_ms) => now_ms - outages.last_served(now_ms.saturating_sub(self.detection_ms)),
            None => self.detection_ms,
        };
        let death = self.death.filter(|(node, _)| *node == from);
        let died_ms = death.map_or(0, |(_, at)| in_clock(at, offset_ms));
        self.began = Some((died_ms.max(unix_ms.saturating_sub(unserved_ms)), offset_ms));
    }

    /// Like [`OutageProgress::unserved_since`], for a call that has its turn now.
    pub(super) fn unserved_since(
        &self,
        step: &Step<'_, impl Host>,
        written: Reading,
    ) -> Option<u64> {
        self.progress.unserved_since(&step.host.read(Tables::outages), written, now_of(step))
    }

    /// Enters the outage into a call that has its turn now.
    pub(super) fn note_in(&self, step: &Step<'_, impl Host>, call: &mut ReplicatedCall) {
        let outages = step.host.read(Tables::outages);
        self.progress.note_in(call, &outages, now_of(step), self.began);
    }

    pub(super) fn progress(&self, calls_wait: bool) -> OutageProgress {
        OutageProgress { came_ms: self.progress.came_ms.filter(|_| calls_wait), ..self.progress }
    }

    /// Corrects the calls that the shards have. [`OutageProgress::note_in`] corrects those that come later.
    pub(super) fn follow_corrections(&mut self, step: &mut Step<'_, impl Host>) {
        for correction in step.host.read(Tables::outages).corrections() {
            if correction.at_ms > self.progress.corrected_at_ms {
                self.progress.corrected_at_ms = correction.at_ms;
                step.broadcast(Command::MissedTime(missed_time(correction)));
            }
        }
    }
}

/// A Unix time, and its clock minus the cluster's clock.
type Reading = (u64, Option<i64>);

fn now_of(step: &Step<'_, impl Host>) -> Reading {
    (step.host.unix_ms(), step.host.clock_offset_ms())
}

/// The time of a reading in a clock with this offset.
fn in_clock((time_ms, own_offset_ms): Reading, offset_ms: Option<i64>) -> u64 {
    RowClock { offset_ms }.read(time_ms, own_offset_ms)
}

/// The takeover's knowledge of the cluster's outages. A message that adopts a call before its turn uses a copy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OutageProgress {
    /// The cluster's clock when the first of the waiting calls came.
    came_ms: Option<u64>,
    /// The time of the last correction of an outage that the shards know, by the cluster's clock.
    corrected_at_ms: u64,
}

impl OutageProgress {
    /// The last moment that the cluster saw of a call, if an outage of the cluster has followed the write of
    /// its record. The result is in the record's clock.
    fn unserved_since(self, outages: &Outages, written: Reading, now: Reading) -> Option<u64> {
        let ((written_ms, offset_ms), (now_ms, own_offset_ms)) = (written, now);
        let offset_ms = offset_ms.or(own_offset_ms)?;
        let since_ms = |at_ms| outages.unserved_since_in(offset_ms, written_ms, at_ms);
        self.came_ms.and_then(since_ms).or_else(|| since_ms(cluster_ms(now_ms, own_offset_ms)?))
    }

    /// Enters the outages of the cluster into a call that goes on now. `failed` is the failure of its
    /// former node. The call's gap begins there if the cluster has had no outage.
    pub(super) fn note_in(
        self,
        call: &mut ReplicatedCall,
        outages: &Outages,
        now: Reading,
        failed: Option<Reading>,
    ) {
        let since_ms = self.unserved_since(outages, (written_ms(call), call.clock_offset_ms), now);
        // The gap has times of the record's clock.
        let (_, own_offset_ms) = now;
        let in_record = |(time_ms, offset_ms): Reading| {
            in_clock((time_ms, offset_ms.or(own_offset_ms)), call.clock_offset_ms.or(own_offset_ms))
        };
        let now_ms = in_record(now);
        // A write is a sign of life too.
        let failed_ms = failed.map(|at| in_record(at).max(written_ms(call).min(now_ms)));
        match (since_ms, failed_ms) {
            (Some(since_ms), _) => note_cluster_outage(call, since_ms, now_ms),
            (None, Some(failed_ms)) => note_gap(call, failed_ms, now_ms),
            (None, None) => {}
        }
        note_corrections(call, outages, self.corrected_at_ms);
    }
}

/// Applies the corrections that the shards have had until `until_ms`, and that the record lacks.
fn note_corrections(call: &mut ReplicatedCall, outages: &Outages, until_ms: u64) {
    let written_ms = cluster_ms(written_ms(call), call.clock_offset_ms).unwrap_or(u64::MAX);
    for correction in outages.corrections() {
        if written_ms < correction.at_ms && correction.at_ms <= until_ms {
            call.add_missed_time(missed_time(correction));
        }
    }
}

fn written_ms(call: &ReplicatedCall) -> u64 {
    call.written_ms.unwrap_or(call.answered_ms)
}

/// Like [`note_gap`], but an answered call must then show that it is still up.
fn note_cluster_outage(call: &mut ReplicatedCall, from_ms: u64, to_ms: u64) {
    if call.early.is_none() && call.end().is_none() {
        call.billing.silent_since_ms.get_or_insert(from_ms);
    }
    note_gap(call, from_ms, to_ms);
}

/// Nobody has served the call between these times of its record's clock.
fn note_gap(call: &mut ReplicatedCall, from_ms: u64, to_ms: u64) {
    call.served_ms = Some(from_ms);
    if let Some(recording) = &mut call.recording {
        recording.note_outage(from_ms, to_ms);
    }
}

fn missed_time(correction: Correction) -> MissedTime {
    MissedTime { within_ms: correction.within_ms, ms: correction.missed_ms }
}

/// A time of a clock with this offset, on the cluster's clock.
fn cluster_ms(unix_ms: u64, offset_ms: Option<i64>) -> Option<u64> {
    unix_ms.checked_add_signed(offset_ms?.checked_neg()?)
}

#[cfg(test)]
mod tests {
    use sbc_cluster::TestTables;

    use super::*;
    use crate::replicated_call::tests::some_call;

    const HOUR_MS: u64 = 3_600_000;

    #[test]
    fn a_call_that_is_adopted_before_its_turn_is_silent_since_the_outage() {
        let mut call = ReplicatedCall { early: None, sides: Default::default(), ..some_call() };
        call.billing.silent_since_ms = None;
        let mut log = TestTables::new(3);
        let after = (HOUR_MS..=HOUR_MS + 90_000).step_by(1_000);
        for now_ms in [7_000, 9_000].into_iter().chain(after) {
            log.move_clock(now_ms, &[0; 3], 0);
        }
        let (soon_ms, late_ms) = (HOUR_MS + 200, HOUR_MS + 90_000);
        // This node's clock is 40 ms ahead of the cluster's.
        for (written_ms, clock_offset_ms, came_ms, now_ms, since_ms) in [
            (8_000, Some(500), None, soon_ms, Some(9_500)),
            (8_000, None, None, soon_ms, Some(9_040)),
            (HOUR_MS + 600, Some(500), None, soon_ms, None),
            (8_000, Some(500), None, late_ms, None),
            (8_000, Some(500), Some(soon_ms), late_ms, Some(9_500)),
        ] {
            let written_ms = Some(written_ms);
            let mut call = ReplicatedCall { written_ms, clock_offset_ms, ..call.clone() };
            let progress = OutageProgress { came_ms, corrected_at_ms: 0 };
            progress.note_in(&mut call, &log.tables().outages(), (now_ms + 40, Some(40)), None);
            assert_eq!((call.billing.silent_since_ms, call.served_ms), (since_ms, since_ms));
        }
    }

    #[test]
    fn a_call_was_served_at_least_until_its_last_write() {
        for (written_ms, served_ms) in [(8_000, 9_000), (9_600, 9_600)] {
            let written_ms = Some(written_ms);
            let mut call = ReplicatedCall { written_ms, clock_offset_ms: Some(0), ..some_call() };
            let (now, failed) = ((11_000, Some(0)), (9_000, Some(0)));
            OutageProgress::default().note_in(&mut call, &Outages::default(), now, Some(failed));
            assert_eq!(call.served_ms, Some(served_ms));
        }
    }
}
