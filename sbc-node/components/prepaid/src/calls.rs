//! The calls that the core of this node has reported, and the one of them that a session pays for.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use sbc_contract::call_id::CallId;
use sbc_contract::{CallEnd, ChargedCall, WallClock};

use crate::index::{Index, Link};
use crate::session::Session;

/// A change of the time of day by this much is a step, which must not count as talk time. The core agrees.
const STEP_MIN_MS: u64 = 50;

/// The step that the time of day has made between two readings, if any.
pub(crate) fn step_ms(then: WallClock, now: WallClock) -> Option<i64> {
    let ahead_ms = now.unix_ms.wrapping_sub(then.unix_ms(now.at)).cast_signed();
    (ahead_ms.unsigned_abs() >= STEP_MIN_MS).then_some(ahead_ms)
}

pub(crate) struct Call {
    pub(crate) id: CallId,
    report: ChargedCall,
    clock: WallClock,
    /// It has ended here, and another node has taken one of its sessions. So it may have gone on there.
    pub(crate) is_overruled: bool,
    /// The keys of its sessions that this node has finished. A late write may bring such a row back.
    settled: Vec<Arc<str>>,
}

impl Call {
    /// Its report, in the present time of day.
    pub(crate) fn report(&self, now: WallClock) -> ChargedCall {
        let mut report = self.report.clone();
        let step_ms = step_ms(self.clock, now).unwrap_or(0);
        let times = [
            report.answered.as_mut().map(|(at_ms, _)| at_ms),
            report.silent_since_ms.as_mut(),
            report.unheard_since_ms.as_mut(),
            report.end.as_mut().map(|end| &mut end.at_ms),
        ];
        times.into_iter().flatten().for_each(|at| *at = at.saturating_add_signed(step_ms));
        report
    }

    pub(crate) fn reported_at(&self) -> Instant {
        self.clock.at
    }

    pub(crate) fn has_settled(&self, key: &Arc<str>) -> bool {
        self.settled.contains(key)
    }

    pub(crate) fn has_moved(&self) -> bool {
        self.report.end.is_some_and(|end| end.has_moved)
    }

    pub(crate) fn is_here(&self) -> bool {
        self.report.end.is_none()
    }

    /// Whether it is here, or has been nowhere else since.
    pub(crate) fn was_last_here(&self) -> bool {
        !self.is_overruled && self.report.end.is_none_or(|end| !end.may_go_on)
    }
}

#[derive(Default)]
pub(crate) struct Calls {
    all: BTreeMap<CallId, Call>,
    by_leg: Index<CallId>,
}

impl Calls {
    /// Takes a report. Returns the links of the sessions that it may concern.
    pub(crate) fn take(&mut self, id: CallId, report: ChargedCall, clock: WallClock) -> Vec<Link> {
        let tags = report.answered.iter().flat_map(|(_, tags)| tags);
        let mut links: Vec<Link> = tags.cloned().map(Link::Leg).collect();
        self.by_leg.set(&id, links.clone());
        let settled = self.all.remove(&id).map(|call| call.settled).unwrap_or_default();
        self.all.insert(id, Call { id, report, clock, is_overruled: false, settled });
        links.push(Link::Call(id));
        links
    }

    pub(crate) fn get(&self, id: CallId) -> Option<&Call> {
        self.all.get(&id)
    }

    /// An answered session follows its leg, which a transfer may move to a later call.
    pub(crate) fn of(&self, session: &Session) -> Option<&Call> {
        let by_id = self.all.get(&CallId(session.call));
        let own = session.answered.as_ref().map(|(_, tag)| tag.as_str());
        // The row of another node may be older than the answer.
        let reported = by_id.and_then(|call| call.report.answered.as_ref());
        let Some(tag) = own.or(reported.map(|(_, [_, b])| &**b)) else { return by_id };
        let with_leg = self.by_leg.find(Link::Leg(tag.into()));
        let latest = |call: &&Call| (call.is_here(), call.clock.at);
        with_leg.filter_map(|id| self.all.get(id)).max_by_key(latest).or(by_id)
    }

    /// Another node has taken a session of this call.
    pub(crate) fn overrule(&mut self, id: CallId) {
        if let Some(call) = self.all.get_mut(&id) {
            call.is_overruled = !call.is_here();
        }
    }

    /// This node has charged all that the row with this key could charge.
    pub(crate) fn settle(&mut self, key: &Arc<str>, session: &Session) {
        // The row of a late write may lead to any call that has had the leg.
        let leg = session.answered.iter().map(|(_, tag)| Link::Leg(tag.as_str().into()));
        let with_leg = leg.flat_map(|leg| self.by_leg.find(leg)).copied();
        let ids: Vec<CallId> = with_leg.chain(self.of(session).map(|call| call.id)).collect();
        for id in ids {
            if let Some(call) = self.all.get_mut(&id).filter(|call| !call.has_settled(key)) {
                call.settled.push(Arc::clone(key));
            }
        }
    }

    pub(crate) fn has_ended(&self, id: CallId) -> bool {
        self.all.get(&id).is_some_and(|call| !call.is_here())
    }

    pub(crate) fn remove(&mut self, id: CallId) {
        let answered = self.all.remove(&id).and_then(|call| call.report.answered);
        self.by_leg.set(&id, Vec::new());
        // An earlier call of one of its legs must not pass for the last one now.
        let legs = answered.into_iter().flat_map(|(_, tags)| tags).map(Link::Leg);
        let others: Vec<CallId> = legs.flat_map(|leg| self.by_leg.find(leg)).copied().collect();
        for other in others {
            if let Some(end) = self.all.get_mut(&other).and_then(|call| call.report.end.as_mut()) {
                end.may_go_on |= end.is_transferred;
            }
        }
    }

    /// The shards have ended, so no report will come for the calls that are left. Another node may take them over.
    pub(crate) fn stop(&mut self, now: WallClock) {
        let end = Some(CallEnd { at_ms: now.unix_ms, ..CallEnd::default() });
        for call in self.all.values_mut().filter(|call| call.is_here()) {
            call.report = ChargedCall { end, ..call.report(now) };
            call.clock = now;
            call.is_overruled = true;
        }
    }

    #[cfg(test)]
    pub(crate) fn is_empty(&self) -> bool {
        self.all.is_empty() && self.by_leg.is_empty()
    }
}
