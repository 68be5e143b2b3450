//! Ended calls whose dialog stays in the replicated state until the SBC's BYE has its response.
//!
//! Their CDRs wait here, before the ledger. If the node dies meanwhile, the next one makes the CDR
//! from the call's last record. A CDR that has to go to the disk enters the ledger at once, and then the
//! delete of its dialog waits instead.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use sbc_contract::call_id::CallId;

use super::ledger::End;

/// The longest time for which a call is kept under a lease. A BYE over UDP is sent four times by then
/// (RFC 3261 §17.1.2.2). It also bounds the table. Without a lease, a call stays until the core releases it.
const KEEP_MAX: Duration = Duration::from_secs(4);

/// The step that waits for the release of a call.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum KeptStep {
    End(End),
    Delete(CallId),
}

struct KeptCall {
    until: Instant,
    /// Its end may enter the ledger.
    is_urgent: bool,
    waiting: Option<KeptStep>,
}

#[derive(Default)]
pub(super) struct KeptCalls(BTreeMap<CallId, KeptCall>);

impl KeptCalls {
    /// Without a lease, the end of the call goes to the disk at once, and only its dialog waits.
    pub(super) fn keep(&mut self, now: Instant, call: CallId, has_lease: bool) {
        let kept = KeptCall { until: now + KEEP_MAX, is_urgent: !has_lease, waiting: None };
        self.0.entry(call).or_insert(kept);
    }

    /// Returns the end unless it has to wait.
    pub(super) fn pass(&mut self, end: End) -> Option<End> {
        let Some(kept) = self.0.get_mut(&end.call).filter(|kept| !kept.is_urgent) else {
            return Some(end);
        };
        kept.waiting.get_or_insert(KeptStep::End(end));
        None
    }

    /// Returns whether the delete of a dialog has to wait.
    pub(super) fn defers_delete(&mut self, call: CallId) -> bool {
        let Some(kept) = self.0.get_mut(&call).filter(|kept| kept.waiting.is_none()) else {
            return false;
        };
        (kept.is_urgent, kept.waiting) = (true, Some(KeptStep::Delete(call)));
        true
    }

    /// Returns the ends that have waited, and lets later ones of these calls pass. Their dialogs stay.
    pub(super) fn take_ends(&mut self) -> Vec<KeptStep> {
        let is_end = |waiting: &mut KeptStep| matches!(waiting, KeptStep::End(_));
        self.0.values_mut().for_each(|kept| kept.is_urgent = true);
        self.0.values_mut().filter_map(|kept| kept.waiting.take_if(is_end)).collect()
    }

    /// Starts the time of all calls again, because no BYE leaves a floating address without a lease.
    pub(super) fn prolong(&mut self, now: Instant) {
        self.0.values_mut().for_each(|kept| kept.until = now + KEEP_MAX);
    }

    pub(super) fn release(&mut self, call: CallId) -> Option<KeptStep> {
        self.0.remove(&call)?.waiting
    }

    pub(super) fn release_overdue(&mut self, now: Instant) -> Vec<KeptStep> {
        let overdue = self.0.extract_if(.., |_, kept| kept.until <= now);
        overdue.filter_map(|(_, kept)| kept.waiting).collect()
    }

    pub(super) fn release_all(&mut self) -> Vec<KeptStep> {
        std::mem::take(&mut self.0).into_values().filter_map(|kept| kept.waiting).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::super::ledger::Doubt;
    use super::*;

    fn end(call: u64) -> End {
        End { call: CallId(call), line: "cdr".into(), is_final: true, doubt: Doubt::Never }
    }

    #[test]
    fn an_end_waits_for_its_release_or_its_time() {
        let now = Instant::now();
        let mut kept = KeptCalls::default();
        for call in [1, 2] {
            kept.keep(now, CallId(call), true);
            assert_eq!(kept.pass(end(call)), None);
        }
        assert_eq!(kept.release_overdue(now), []);
        assert_eq!(kept.release(CallId(1)), Some(KeptStep::End(end(1))));
        assert_eq!(kept.release_overdue(now + KEEP_MAX), [KeptStep::End(end(2))]);
        assert_eq!(kept.release_all(), []);
    }

    #[test]
    fn the_dialog_of_an_end_that_has_gone_to_the_disk_stays_until_a_lease_has_lasted() {
        let now = Instant::now();
        let mut kept = KeptCalls::default();
        kept.keep(now, CallId(1), true);
        assert_eq!(kept.pass(end(1)), None);
        assert_eq!(kept.take_ends(), [KeptStep::End(end(1))]);
        kept.prolong(now + KEEP_MAX);
        assert!(kept.defers_delete(CallId(1)) && !kept.defers_delete(CallId(2)));
        assert_eq!((kept.take_ends(), kept.release_overdue(now + KEEP_MAX)), (vec![], vec![]));
        assert_eq!(kept.release_overdue(now + 2 * KEEP_MAX), [KeptStep::Delete(CallId(1))]);
    }

    #[test]
    fn a_call_that_ends_without_a_lease_keeps_its_dialog_until_its_release() {
        let mut kept = KeptCalls::default();
        kept.keep(Instant::now(), CallId(1), false);
        assert_eq!(kept.pass(end(1)), Some(end(1)));
        assert!(kept.defers_delete(CallId(1)));
        assert_eq!(kept.release(CallId(1)), Some(KeptStep::Delete(CallId(1))));
    }

    #[test]
    fn an_end_that_comes_after_its_release_does_not_wait() {
        let mut kept = KeptCalls::default();
        kept.keep(Instant::now(), CallId(1), true);
        assert_eq!(kept.release(CallId(1)), None);
        assert_eq!(kept.pass(end(1)), Some(end(1)));
    }
}
