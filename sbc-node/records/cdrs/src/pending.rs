//! CDRs that wait for the relay: for the kernel's last counters, and for the digests of files.
//!
//! Both come a moment after the end of a call. A record waits only for a limited time.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use hashbrown::HashMap;
use sbc_contract::call_id::CallId;
use sbc_contract::media::StreamStats;
use sbc_contract::{Cdr, RecordedFile, RecordingPart};

/// The time for which a CDR waits for the kernel's last counters.
const FINAL_WAIT: Duration = Duration::from_secs(1);
/// The time for which a CDR waits for its files, which have to reach the disk first.
const FILE_WAIT: Duration = Duration::from_secs(10);
/// Maximum number of CDRs of one shard that wait; further ones are written as they are.
const PENDING_MAX: usize = 8_192;

#[derive(Debug, Default)]
pub struct PendingCdrs {
    cdrs: HashMap<CallId, PendingCdr>,
    deadlines: BTreeSet<(Instant, CallId)>,
}

#[derive(Debug)]
struct PendingCdr {
    cdr: Box<Cdr>,
    deadline: Instant,
    awaits_counters: bool,
}

fn awaits_files(cdr: &Cdr) -> bool {
    cdr.recordings.iter().any(RecordingPart::awaits_file)
}

impl PendingCdrs {
    /// Holds a CDR that awaits counters or files. Returns it instead if it is complete, or if too
    /// many are waiting.
    pub fn take(&mut self, cdr: Box<Cdr>, now: Instant) -> Option<Box<Cdr>> {
        let awaits_counters = cdr.media.iter().any(|stream| stream.kernel);
        let wait = match (awaits_files(&cdr), awaits_counters) {
            (true, _) => FILE_WAIT,
            (false, true) => FINAL_WAIT,
            (false, false) => return Some(cdr),
        };
        if self.cdrs.len() >= PENDING_MAX || self.has(cdr.call) {
            return Some(cdr);
        }
        let deadline = now + wait;
        self.deadlines.insert((deadline, cdr.call));
        self.cdrs.insert(cdr.call, PendingCdr { cdr, deadline, awaits_counters });
        None
    }

    pub fn has(&self, call: CallId) -> bool {
        self.cdrs.contains_key(&call)
    }

    /// Whether any record waits for a file.
    pub fn awaits_files(&self) -> bool {
        self.cdrs.values().any(|pending| awaits_files(&pending.cdr))
    }

    /// Puts a call's last counters into its record, and returns that if it is complete.
    pub fn complete(&mut self, call: CallId, streams: &[StreamStats]) -> Option<Box<Cdr>> {
        let pending = self.cdrs.get_mut(&call)?;
        pending.awaits_counters = false;
        for (shown, last) in pending.cdr.media.iter_mut().zip(streams) {
            for (shown, last) in [(&mut shown.a, &last.a), (&mut shown.b, &last.b)] {
                shown.packets = shown.packets.max(last.packets);
                shown.bytes = shown.bytes.max(last.bytes);
                shown.dropped = shown.dropped.max(last.dropped);
            }
        }
        self.remove_complete(call)
    }

    /// Puts a finished file into the record of its call, and returns that if it is complete.
    pub fn recorded(&mut self, call: CallId, file: &RecordedFile) -> Option<Box<Cdr>> {
        for part in &mut self.cdrs.get_mut(&call)?.cdr.recordings {
            part.finish(file);
        }
        self.remove_complete(call)
    }

    fn remove_complete(&mut self, call: CallId) -> Option<Box<Cdr>> {
        let pending = self.cdrs.get(&call)?;
        if pending.awaits_counters || awaits_files(&pending.cdr) {
            return None;
        }
        self.deadlines.remove(&(pending.deadline, call));
        self.cdrs.remove(&call).map(|pending| pending.cdr)
    }

    pub fn deadline(&self) -> Option<Instant> {
        self.deadlines.first().map(|(at, _)| *at)
    }

    /// Removes the records whose time is up; without `now`, all of them.
    pub fn due(&mut self, now: Option<Instant>) -> Vec<Box<Cdr>> {
        let mut due = Vec::new();
        while self.deadline().is_some_and(|at| now.is_none_or(|now| at <= now))
            && let Some((_, call)) = self.deadlines.pop_first()
        {
            due.extend(self.cdrs.remove(&call).map(|pending| pending.cdr));
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use sbc_contract::RecordingTarget;

    use super::*;

    fn cdr(call: u64, kernel: bool) -> Box<Cdr> {
        let mut media = StreamStats { kernel, ..StreamStats::default() };
        media.a.packets = 10;
        Box::new(Cdr { media: vec![media], ..*crate::tests::cdr(call) })
    }

    #[test]
    fn only_a_record_of_a_call_in_the_kernel_waits_for_counters() {
        let now = Instant::now();
        let mut pending = PendingCdrs::default();
        assert!(pending.take(cdr(1, false), now).is_some(), "nothing was in the kernel");
        assert!(pending.take(cdr(2, true), now).is_none());
        assert!(pending.take(cdr(3, true), now + FINAL_WAIT / 2).is_none());
        let mut last = StreamStats::default();
        (last.a.packets, last.a.bytes) = (250, 43_000);
        let completed = pending.complete(CallId(2), &[last]).unwrap();
        assert_eq!((completed.media[0].a.packets, completed.media[0].a.bytes), (250, 43_000));
        assert!(completed.media[0].kernel, "it still says that the kernel relayed it");
        assert_eq!(pending.complete(CallId(2), &[last]), None);
        // The last counters of the other call never come.
        assert_eq!(pending.deadline(), Some(now + FINAL_WAIT / 2 + FINAL_WAIT));
        assert!(pending.due(Some(now + FINAL_WAIT)).is_empty());
        let late = pending.due(Some(now + FINAL_WAIT * 2));
        assert_eq!(late.iter().map(|c| c.media[0].a.packets).collect::<Vec<_>>(), [10]);
        assert_eq!(pending.deadline(), None);
    }

    #[test]
    fn a_record_waits_for_its_files_and_for_the_counters() {
        let now = Instant::now();
        let with_file = |call| {
            let mut cdr = cdr(call, true);
            cdr.recordings.push(RecordingPart {
                target: RecordingTarget::File("1.wav".into()),
                node: "n1".into(),
                from_ms: 2_000,
                to_ms: Some(5_000),
                gaps: Vec::new(),
                digest: None,
                failure: None,
                status: None,
            });
            cdr
        };
        let mut pending = PendingCdrs::default();
        assert!(pending.take(with_file(1), now).is_none());
        assert!(pending.take(with_file(2), now).is_none());
        assert!(pending.take(cdr(3, true), now).is_none());
        assert_eq!(
            pending.due(Some(now + FINAL_WAIT)).len(),
            1,
            "it does not wait behind the others"
        );
        let name = "1.wav".into();
        let file = RecordedFile {
            name,
            from_ms: 2_020,
            to_ms: 4_980,
            gaps: Vec::new(),
            digest: Ok([7; 32]),
        };
        assert_eq!(pending.recorded(CallId(1), &file), None, "the counters are missing");
        let part = pending.complete(CallId(1), &[]).unwrap().recordings.remove(0);
        assert_eq!((part.from_ms, part.to_ms, part.digest), (2_020, Some(4_980), Some([7; 32])));
        assert_eq!(pending.complete(CallId(2), &[]), None, "the file is missing");
        assert_eq!(pending.due(Some(now + FILE_WAIT))[0].recordings[0].digest, None);
    }

    #[test]
    fn waiting_records_are_bounded_and_written_at_the_end() {
        let now = Instant::now();
        let mut pending = PendingCdrs::default();
        let taken = |n: usize| u64::try_from(n).unwrap();
        for n in 0..PENDING_MAX {
            assert!(pending.take(cdr(taken(n), true), now).is_none());
        }
        assert!(pending.take(cdr(taken(PENDING_MAX), true), now).is_some());
        assert_eq!(pending.due(None).len(), PENDING_MAX);
    }
}
