//! The journal of calls that were answered without a commit. No other node knows them, so after a crash only
//! the next run of this node can write their CDRs.
//!
//! The note of a call that is up is `SINCE ANSWERED RECORD`, and a line `@0 NOW` follows every second. `SINCE` and
//! `NOW` count the milliseconds of the run, so that a clock that steps bills nothing. The next run replaces the
//! note with `- RECORD`, which has the end.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

use bytes::Bytes;
use sbc_contract::call_id::CallId;

use super::ledger::{DialogOwner, Doubt, End, Replica};
use super::{UNSETTLED_MAX, millis};
use crate::journal::{self, Journal};
use crate::unfinished;

/// The file in the cluster's data directory.
const FILE: &str = "unprotected";
/// The interval at which the journal says that its calls are still up.
const STAMP_EVERY: Duration = Duration::from_secs(1);
/// A call is written as soon as there is a lease. One that has no dialog after this time has ended elsewhere.
const WRITTEN_WITHIN: Duration = Duration::from_secs(60);

pub(super) struct UnprotectedCalls {
    journal: Journal,
    started: Instant,
    stamp_at: Instant,
    /// The calls of this run, each with the time of its answer or of the last tick without a lease.
    up: BTreeMap<CallId, Instant>,
    /// The CDRs of the calls of earlier runs, until there is a lease.
    left: BTreeMap<CallId, Bytes>,
}

impl UnprotectedCalls {
    /// Reads what earlier runs have left.
    pub(super) fn open(directory: &Path, now: Instant) -> io::Result<UnprotectedCalls> {
        let path = directory.join(FILE);
        let (mut notes, mut last_ms) = (BTreeMap::new(), 0);
        journal::read(&path, |sign, call, rest| match (sign, str::from_utf8(rest)) {
            (b'+', Ok(note)) => _ = notes.insert(call, note.trim_start().to_owned()),
            (b'-', _) => _ = notes.remove(&call),
            (b'@', Ok(time)) => last_ms = time.trim_start().parse().unwrap_or(last_ms),
            _ => {}
        })?;
        let mut journal = Journal::resume(path, notes.keys().copied().collect());
        let mut left = BTreeMap::new();
        for (call, note) in notes {
            let Some(record) = final_record(&note, last_ms) else {
                journal.remove(call);
                continue;
            };
            journal.add(call, format!("- {record}").as_bytes());
            left.insert(call, Bytes::from(record + "\n"));
        }
        Ok(UnprotectedCalls { journal, started: now, stamp_at: now, up: BTreeMap::new(), left })
    }

    /// Notes an answered call. `note` is `ANSWERED RECORD`, as in `unfinished.rs`.
    pub(super) fn add(&mut self, now: Instant, call: CallId, note: &[u8]) {
        if self.up.len() < UNSETTLED_MAX {
            let since = format!("{} ", millis(now - self.started));
            self.journal.add(call, &[since.as_bytes(), note].concat());
            self.up.insert(call, now);
            // The last stamp may be that of an earlier run.
            self.stamp_at = now;
        }
    }

    /// Drops a call whose CDR is taken care of.
    pub(super) fn remove(&mut self, call: CallId) {
        self.up.remove(&call);
        self.left.remove(&call);
        self.journal.remove(call);
    }

    /// Drops the calls that the cluster knows by now. Returns the ends of those that have died with an earlier
    /// run; their notes stay until [`UnprotectedCalls::remove`].
    pub(super) fn tick(&mut self, now: Instant, replica: &impl Replica) -> Vec<End> {
        if !self.up.is_empty() && now >= self.stamp_at {
            self.journal.stamp(millis(now - self.started));
            self.stamp_at = now + STAMP_EVERY;
        }
        if !replica.has_lease() {
            self.up.values_mut().for_each(|since| *since = now);
            return Vec::new();
        }
        let is_known = |call: &CallId| replica.owner(*call) != DialogOwner::Nobody;
        let overdue = self.up.iter().filter(|(_, since)| now >= **since + WRITTEN_WITHIN);
        let known = self.up.keys().chain(self.left.keys()).filter(|call| is_known(call));
        let done: Vec<CallId> = overdue.map(|(call, _)| call).chain(known).copied().collect();
        done.into_iter().for_each(|call| self.remove(call));
        // In doubt: if the commit succeeded after all, another node may have written the CDR.
        let end = |(call, line)| End { call, line, is_final: false, doubt: Doubt::Always };
        std::mem::take(&mut self.left).into_iter().map(end).collect()
    }

    /// Brings the changes onto the disk.
    pub(super) fn commit(&mut self) -> io::Result<()> {
        self.journal.commit()
    }
}

/// The record of a call whose run was last seen at `last_ms`; `None` if the note is torn.
fn final_record(note: &str, last_ms: u64) -> Option<String> {
    let (since_ms, rest) = note.split_once(' ')?;
    if since_ms == "-" {
        return serde_json::from_str::<serde::de::IgnoredAny>(rest).ok().map(|_| rest.to_owned());
    }
    let (answered_ms, record) = rest.split_once(' ')?;
    let duration_ms = last_ms.saturating_sub(since_ms.parse().ok()?);
    unfinished::with_end(record, answered_ms.parse().ok()?, duration_ms)
}

#[cfg(test)]
mod tests {
    use super::super::HeldCdr;
    use super::*;

    const CUT_OFF: View = View { has_lease: false, known: None };
    const BACK: View = View { has_lease: true, known: None };

    struct View {
        has_lease: bool,
        /// The call that has a dialog.
        known: Option<u64>,
    }

    impl Replica for View {
        fn has_lease(&self) -> bool {
            self.has_lease
        }

        fn owner(&self, call: CallId) -> DialogOwner {
            if self.known == Some(call.0) { DialogOwner::OtherNode } else { DialogOwner::Nobody }
        }

        fn held(&self) -> Vec<HeldCdr> {
            Vec::new()
        }

        fn held_by(&self, _: CallId, _: u64) -> Option<HeldCdr> {
            None
        }

        fn members_if_successor(&self) -> Option<Vec<u64>> {
            None
        }
    }

    /// A run that answers these calls in its fifth second, and is last seen `seconds` later.
    fn run(directory: &Path, ids: &[u64], seconds: u64, view: &View) -> UnprotectedCalls {
        let start = Instant::now();
        let mut calls = UnprotectedCalls::open(directory, start).unwrap();
        let answered = start + Duration::from_secs(5);
        ids.iter().for_each(|id| calls.add(answered, CallId(*id), b"1000 {}"));
        for second in 0..=seconds {
            calls.tick(answered + Duration::from_secs(second), view);
            calls.commit().unwrap();
        }
        calls
    }

    /// The calls that the next run bills, with their durations.
    fn billed(directory: &Path, view: &View) -> Vec<(u64, u64)> {
        let now = Instant::now();
        let ends = UnprotectedCalls::open(directory, now).unwrap().tick(now, view);
        let duration = |end: &End| {
            let record: serde_json::Value = serde_json::from_slice(&end.line).unwrap();
            record["duration_ms"].as_u64().unwrap()
        };
        ends.iter().map(|end| (end.call.0, duration(end))).collect()
    }

    #[test]
    fn a_call_is_billed_until_its_own_run_was_last_seen() {
        let dir = tempfile::tempdir().unwrap();
        run(dir.path(), &[1], 90, &CUT_OFF);
        run(dir.path(), &[2], 0, &CUT_OFF);
        run(dir.path(), &[3], 7, &CUT_OFF);
        assert_eq!(billed(dir.path(), &CUT_OFF), []);
        assert_eq!(billed(dir.path(), &BACK), [(1, 90_000), (2, 0), (3, 7_000)]);
    }

    #[test]
    fn a_call_that_has_ended_or_that_the_cluster_knows_is_not_billed() {
        let dir = tempfile::tempdir().unwrap();
        let mut calls = run(dir.path(), &[1, 2, 3, 4], 1, &View { known: Some(1), ..BACK });
        calls.remove(CallId(2));
        calls.commit().unwrap();
        assert_eq!(billed(dir.path(), &View { known: Some(3), ..BACK }), [(4, 1_000)]);
    }

    #[test]
    fn the_file_goes_when_no_dialog_has_appeared_for_a_minute_with_a_lease() {
        let dir = tempfile::tempdir().unwrap();
        run(dir.path(), &[1], WRITTEN_WITHIN.as_secs(), &BACK);
        assert!(!dir.path().join(FILE).exists());
    }

    #[test]
    fn a_torn_note_spoils_no_other() {
        let dir = tempfile::tempdir().unwrap();
        let torn = "+0000000000000001 5000 1000 {\"ca\n+0000000000000002 - {\"ca";
        std::fs::write(dir.path().join(FILE), torn).unwrap();
        run(dir.path(), &[3], 2, &CUT_OFF);
        assert_eq!(billed(dir.path(), &BACK), [(3, 2_000)]);
    }
}
