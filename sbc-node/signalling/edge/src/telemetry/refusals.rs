//! The last refused requests that left no CDR, for `sbcctl refusals`: failed registrations, and
//! calls from addresses that belong to no trunk.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use sbc_contract::RefusedRequest;
use sbc_contract::guard::LatestRefusal;
use sbc_files::names::Filter;

/// Number of refusals that are kept.
const KEPT_MAX: usize = 500;

/// A request that was refused once or several times.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    pub first_ms: u64,
    /// The refusals that earlier reports stand for.
    earlier: u64,
    /// The latest report.
    pub request: RefusedRequest,
}

impl Refusal {
    /// The latest refusal, with the number of all since the first.
    pub fn latest(&self) -> LatestRefusal {
        let latest = self.request.count.latest();
        LatestRefusal { times: latest.times.saturating_add(self.earlier), ..latest }
    }
}

/// The last refusals of all shards, oldest first.
#[derive(Clone, Debug, Default)]
pub struct Refusals(Arc<Mutex<VecDeque<Refusal>>>);

impl Refusals {
    /// A report replaces the earlier one of the same request and answer, and continues its count.
    pub fn add(&self, request: &RefusedRequest) {
        // The reason is not compared, because it may have the count towards a ban.
        let is_same = |Refusal { request: other, .. }: &Refusal| {
            (&other.method, &other.from, other.source.ip(), other.status)
                == (&request.method, &request.from, request.source.ip(), request.status)
        };
        let mut kept = self.0.lock();
        let before = kept.iter().position(is_same).and_then(|at| kept.remove(at));
        if kept.len() >= KEPT_MAX {
            kept.pop_front();
        }
        kept.push_back(Refusal {
            first_ms: before.as_ref().map_or(request.count.latest().at_ms, |own| own.first_ms),
            earlier: before.map_or(0, |own| own.latest().times),
            request: request.clone(),
        });
    }

    /// The refusals whose user or source contains `filter`, newest first.
    pub fn list(&self, filter: &str) -> Vec<Refusal> {
        let filter = Filter::new(filter);
        let kept = self.0.lock();
        let fits = |refusal: &&Refusal| {
            let request = &refusal.request;
            filter.fits(&request.from) || filter.fits(&request.source.to_string())
        };
        let mut found: Vec<Refusal> = kept.iter().rev().filter(fits).cloned().collect();
        drop(kept);
        found.retain(|refusal| refusal.latest().times > 0);
        found.sort_by_cached_key(|refusal| std::cmp::Reverse(refusal.latest().at_ms));
        found
    }
}

#[cfg(test)]
mod tests {
    use sbc_contract::guard::RefusalCount;
    use sbc_contract::net::Transport;

    use super::*;

    fn report(from: usize, at_ms: u64, why: &str) -> RefusedRequest {
        let count = RefusalCount::default();
        count.add(at_ms, why.into());
        RefusedRequest {
            user_agent: Box::default(),
            method: "REGISTER".into(),
            from: format!("{from}@example.com").into(),
            source: "192.0.2.1:5060".parse().unwrap(),
            transport: Transport::Udp,
            status: 401,
            why: why.into(),
            left_out: 0,
            count,
        }
    }

    #[test]
    fn a_refusal_counts_its_repetitions_over_several_reports() {
        let refusals = Refusals::default();
        let first = report(1, 100, "wrong password 1 of 20");
        refusals.add(&first);
        first.count.add(200, "wrong password 2 of 20".into());
        let second = report(1, 70_000, "wrong password 3 of 20");
        refusals.add(&second);
        refusals.add(&report(2, 70_500, "there is no user 2"));
        second.count.add(71_000, "wrong password 4 of 20".into());
        let [own, other] = &refusals.list("")[..] else { panic!("not two refusals") };
        let why = "wrong password 4 of 20".into();
        assert_eq!(own.latest(), LatestRefusal { times: 4, at_ms: 71_000, why });
        assert_eq!((own.first_ms, other.latest().times), (100, 1));
    }

    #[test]
    fn the_last_refusals_are_kept_once_each() {
        let refusals = Refusals::default();
        let add = |from: usize| refusals.add(&report(from, 0, "wrong password"));
        (0..KEPT_MAX + 10).for_each(add);
        add(20);
        let all = refusals.list("192.0.2.1");
        assert_eq!((all.len(), &*all[0].request.from), (KEPT_MAX, "20@example.com"));
        assert_eq!(refusals.list("121@").len(), 1);
        assert!(refusals.list("9@").iter().all(|r| &*r.request.from != "9@example.com"));
    }
}
