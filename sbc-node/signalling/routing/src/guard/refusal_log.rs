//! Limits reports and CDRs about refused requests, so that a flood does not fill the disk.

use std::hash::{BuildHasher, Hash};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use hashbrown::{DefaultHashBuilder, HashMap};
use parking_lot::{Mutex, MutexGuard};
use smallvec::SmallVec;

/// The interval at which the same refusal is reported, and the period of the other limits.
const EVERY: Duration = Duration::from_secs(60);
/// Maximum number of sources whose refusals are reported, and whose refused calls leave CDRs.
/// Requests of further sources are only counted.
const SOURCES: usize = 20;
/// Maximum number of different refusals of one source that are reported. One address can cause
/// many: an office with many phones, or somebody who guesses names.
const REFUSALS: usize = 3;
/// Maximum number of refused calls of one source that leave a CDR.
const CALLS: u32 = 5;

/// The latest of the equal refusals that one report stands for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LatestRefusal {
    /// The number of the refusals, with the reported one; 0 if they were withdrawn.
    pub times: u64,
    pub at_ms: u64,
    pub why: Box<str>,
}

/// Counts a reported refusal and its repetitions, which are not reported. Clones share the count.
#[derive(Clone, Debug, Default)]
pub struct RefusalCount(Arc<Mutex<LatestRefusal>>);

impl RefusalCount {
    pub fn add(&self, at_ms: u64, why: Box<str>) {
        let mut latest = self.0.lock();
        *latest = LatestRefusal { times: latest.times.saturating_add(1), at_ms, why };
    }

    pub fn latest(&self) -> LatestRefusal {
        self.0.lock().clone()
    }
}

impl PartialEq for RefusalCount {
    fn eq(&self, other: &RefusalCount) -> bool {
        self.latest() == other.latest()
    }
}

impl Eq for RefusalCount {}

/// The way in which a refusal becomes known.
#[derive(Debug)]
pub enum Reporting {
    /// It is reported, with the number of the refusals that were left out in the period before.
    First {
        count: RefusalCount,
        left_out: u64,
    },
    /// It repeats a reported one, and is added to the count of that.
    Repeated(RefusalCount),
    LeftOut,
}

/// Decides which refusals are reported, and which refused calls leave a CDR.
#[derive(Debug, Default)]
pub struct RefusalLog {
    period: Mutex<Period>,
    hasher: DefaultHashBuilder,
}

/// The counts of one period of [`EVERY`].
#[derive(Debug, Default)]
struct Period {
    since: Option<Instant>,
    /// Refusals that were not reported in the period before.
    left_out: u64,
    /// The refusals reported for each source.
    reported: HashMap<IpAddr, SmallVec<(u64, RefusalCount), REFUSALS>>,
    others: u64,
    calls: HashMap<IpAddr, u32>,
}

impl RefusalLog {
    /// Decides how a refusal of `source` becomes known. `what` distinguishes the refusals of one
    /// source.
    pub fn reporting(&self, now: Instant, source: IpAddr, what: impl Hash) -> Reporting {
        let what = self.hasher.hash_one(what);
        let mut period = self.period(now);
        let is_new = !period.reported.contains_key(&source);
        if is_new && period.reported.len() >= SOURCES {
            period.others += 1;
            return Reporting::LeftOut;
        }
        let reported = period.reported.entry(source).or_default();
        if let Some((_, count)) = reported.iter().find(|(known, _)| *known == what) {
            return Reporting::Repeated(count.clone());
        }
        if reported.len() >= REFUSALS {
            period.others += 1;
            return Reporting::LeftOut;
        }
        let count = RefusalCount::default();
        reported.push((what, count.clone()));
        Reporting::First { count, left_out: std::mem::take(&mut period.left_out) }
    }

    /// Takes back the count of a refusal that has turned out to be none.
    pub(super) fn withdraw(&self, now: Instant, source: IpAddr, what: impl Hash) {
        let what = self.hasher.hash_one(what);
        let period = self.period(now);
        let mut reported = period.reported.get(&source).into_iter().flatten();
        if let Some((_, count)) = reported.find(|(known, _)| *known == what) {
            count.0.lock().times = 0;
        }
    }

    /// Whether a refused call of `source` leaves a CDR.
    pub(super) fn should_record(&self, now: Instant, source: IpAddr) -> bool {
        let mut period = self.period(now);
        if period.calls.len() >= SOURCES && !period.calls.contains_key(&source) {
            return false;
        }
        let calls = period.calls.entry(source).or_default();
        *calls = calls.saturating_add(1);
        *calls <= CALLS
    }

    /// The counts of the current period. Shards hold the lock for one look-up, and wait for it: a call
    /// within the limits has its CDR, whatever another shard refuses at that moment.
    fn period(&self, now: Instant) -> MutexGuard<'_, Period> {
        let mut period = self.period.lock();
        if period.since.is_none_or(|since| now.saturating_duration_since(since) >= EVERY) {
            *period = Period { since: Some(now), left_out: period.others, ..Period::default() };
        }
        period
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_refusal_is_reported_once_a_minute_and_a_flood_is_counted() {
        let refusals = RefusalLog::default();
        let t0 = Instant::now();
        let source = |n: u8| IpAddr::from([192, 0, 2, n]);
        let report = |at: Instant, n: u8, what: u64| match refusals.reporting(at, source(n), what) {
            Reporting::First { left_out, .. } => Some(left_out),
            Reporting::Repeated(_) | Reporting::LeftOut => None,
        };
        assert_eq!(report(t0, 1, 7), Some(0));
        assert_eq!(report(t0, 1, 7), None, "the phone tries again every few seconds");
        assert_eq!(report(t0, 1, 8), Some(0), "another phone of the same office");
        let guessed = (9..109).filter(|what| report(t0, 1, *what).is_some()).count();
        assert_eq!(guessed, REFUSALS - 2);
        let reported = (2..=100).filter(|n| report(t0, *n, 7).is_some()).count();
        assert_eq!(reported, SOURCES - 1);
        assert_eq!(report(t0 + EVERY, 1, 7), Some(99 + 80));
    }

    #[test]
    fn repetitions_reach_the_count_of_their_report() {
        let (refusals, now) = (RefusalLog::default(), Instant::now());
        let refuse = |what: u8| refusals.reporting(now, [192, 0, 2, 1].into(), what);
        let Reporting::First { count, .. } = refuse(1) else { panic!("not reported") };
        assert!(matches!(refuse(2), Reporting::First { .. }));
        for at_ms in 1..=3 {
            let Reporting::Repeated(same) = refuse(1) else { panic!("not a repetition") };
            same.add(at_ms, "wrong password".into());
        }
        assert_eq!(
            count.latest(),
            LatestRefusal { times: 3, at_ms: 3, why: "wrong password".into() }
        );
    }

    #[test]
    fn a_flood_of_refused_calls_leaves_few_records() {
        let refusals = RefusalLog::default();
        let t0 = Instant::now();
        let recorded = |now: Instant| {
            let calls = (0..100).flat_map(|_| 0..=255_u8);
            calls.filter(|n| refusals.should_record(now, [192, 0, 2, *n].into())).count()
        };
        let most = SOURCES * usize::try_from(CALLS).unwrap();
        assert_eq!([recorded(t0), recorded(t0), recorded(t0 + EVERY)], [most, 0, most]);
    }

    #[test]
    fn calls_that_shards_refuse_at_the_same_moment_all_leave_their_records() {
        let refusals = RefusalLog::default();
        let t0 = Instant::now();
        let source = |n: u8| IpAddr::from([192, 0, 2, n]);
        let is_recorded = std::thread::scope(|scope| {
            let other_shard = refusals.period(t0);
            let shard = scope.spawn(|| refusals.should_record(t0, source(1)));
            // The result is the same however far the shard gets meanwhile.
            (0..1_000).for_each(|_| std::thread::yield_now());
            drop(other_shard);
            shard.join().unwrap()
        });
        assert!(is_recorded);
    }
}
