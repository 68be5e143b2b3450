//! Admission: limits for simultaneous calls and for new calls per second, of trunks, groups and the
//! node.
//!
//! A [`Gate`] counts with atomics that all shards share, so that a limit is exact for the node. A
//! [`Permit`] counts a call in its gates until it is dropped, so that no count leaks. Emergency
//! calls are counted but never refused. In a cluster a gate has this node's share of its limits;
//! `store/shares.rs` in `sbc-node` computes the shares.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use smallvec::SmallVec;

use super::trunk::TrunkState;
use super::{Reject, RejectCause};
use crate::grounds::{Grounds, LimitReached};

/// Limits of one gate; `None` for no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct CallLimits {
    /// Simultaneous calls, including those in set-up.
    pub max_calls: Option<u32>,
    /// New calls per second, by a token bucket that holds the calls of one second.
    pub max_cps: Option<f64>,
}

impl CallLimits {
    /// The limit behind a refusal.
    pub(super) fn describe(&self, cause: RejectCause, owner: String) -> Option<LimitReached> {
        match cause {
            RejectCause::MaxCps => Some(LimitReached::new("max-cps", self.max_cps?, owner)),
            _ => Some(LimitReached::new("max-calls", self.max_calls?, owner)),
        }
    }
}

/// Counts calls and limits their rate. The rate limit is a GCRA, a token bucket stored as one
/// number: the time at which the bucket will be full again, in nanoseconds since the table's epoch.
#[derive(Debug)]
pub(super) struct Gate {
    calls: AtomicU32,
    full_at_ns: AtomicU64,
    /// New calls since the start, admitted or not.
    attempts: AtomicU64,
    /// This node's shares of the limits, simultaneous calls and thousandths of calls per second;
    /// `u32::MAX` if other nodes do not share them.
    share_calls: AtomicU32,
    share_mcps: AtomicU32,
}

impl Default for Gate {
    fn default() -> Self {
        Gate {
            calls: AtomicU32::new(0),
            full_at_ns: AtomicU64::new(0),
            attempts: AtomicU64::new(0),
            share_calls: AtomicU32::new(u32::MAX),
            share_mcps: AtomicU32::new(u32::MAX),
        }
    }
}

/// This node's share of a limit that holds for the whole cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Share {
    pub calls: u32,
    /// Thousandths of calls per second.
    pub mcps: u32,
}

/// This node's use of a limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Use {
    pub calls: u32,
    /// New calls since the start, admitted or not.
    pub attempts: u64,
}

const SECOND_NS: f64 = 1e9;

impl Gate {
    pub(super) fn calls(&self) -> u32 {
        self.calls.load(Ordering::Relaxed)
    }

    pub(super) fn used(&self) -> Use {
        Use { calls: self.calls(), attempts: self.attempts.load(Ordering::Relaxed) }
    }

    /// This node's share of the limits; `None` if other nodes do not share them.
    pub(super) fn share(&self) -> Option<Share> {
        let calls = self.share_calls.load(Ordering::Relaxed);
        let mcps = self.share_mcps.load(Ordering::Relaxed);
        (calls != u32::MAX || mcps != u32::MAX).then_some(Share { calls, mcps })
    }

    pub(super) fn set_share(&self, share: Share) {
        self.share_calls.store(share.calls, Ordering::Relaxed);
        self.share_mcps.store(share.mcps, Ordering::Relaxed);
    }

    /// The limits for this node: the smaller of limit and share.
    fn shared(&self, limits: &CallLimits) -> CallLimits {
        let share = self.share_calls.load(Ordering::Relaxed);
        let cps = f64::from(self.share_mcps.load(Ordering::Relaxed)) / 1_000.0;
        CallLimits {
            max_calls: limits.max_calls.map(|max| max.min(share)),
            max_cps: limits.max_cps.map(|max| max.min(cps)),
        }
    }

    /// Whether a call would be admitted now.
    pub(super) fn is_open(&self, limits: &CallLimits, now_ns: u64) -> bool {
        self.obstacle(limits, now_ns).is_none()
    }

    /// The limit that would refuse a call now.
    pub(super) fn obstacle(&self, limits: &CallLimits, now_ns: u64) -> Option<RejectCause> {
        let limits = self.shared(limits);
        if limits.max_calls.is_some_and(|max| self.calls() >= max) {
            return Some(RejectCause::MaxCalls);
        }
        let cps = limits.max_cps?;
        let next = next_full_at(self.full_at_ns.load(Ordering::Relaxed), cps, now_ns);
        next.is_none().then_some(RejectCause::MaxCps)
    }

    /// The limit behind a refusal, with this node's share of it.
    pub(super) fn describe(
        &self,
        limits: &CallLimits,
        cause: RejectCause,
        owner: String,
    ) -> Option<LimitReached> {
        let mut limit = limits.describe(cause, owner)?;
        let share = self.shared(limits).describe(cause, String::new())?.value;
        limit.share = (share != limit.value).then_some(share);
        Some(limit)
    }

    /// As [`Gate::is_open`], but counts a refused call as demand. Does not count an admitted one.
    pub(super) fn admits(&self, limits: &CallLimits, now_ns: u64) -> bool {
        let is_open = self.is_open(limits, now_ns);
        if !is_open {
            // The call will not reach `enter`, but it is demand for which the share must grow.
            self.attempts.fetch_add(1, Ordering::Relaxed);
        }
        is_open
    }

    /// Counts a call, or returns the limit that refuses it. With `force` it always counts the call.
    fn enter(&self, limits: &CallLimits, now_ns: u64, force: bool) -> Result<(), RejectCause> {
        let limits = self.shared(limits);
        self.attempts.fetch_add(1, Ordering::Relaxed);
        let max = if force { None } else { limits.max_calls };
        self.calls
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, |n| {
                if max.is_some_and(|max| n >= max) { None } else { n.checked_add(1) }
            })
            .map_err(|_| RejectCause::MaxCalls)?;
        if let (Some(cps), false) = (limits.max_cps, force) {
            let taken = self.full_at_ns.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |at| {
                next_full_at(at, cps, now_ns)
            });
            if taken.is_err() {
                self.leave();
                return Err(RejectCause::MaxCps);
            }
        }
        Ok(())
    }

    fn leave(&self) {
        self.calls.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The state of the bucket after taking one token at `now_ns`; `None` if it is empty. The bucket
/// holds the tokens of one second, and at least one.
fn next_full_at(full_at_ns: u64, cps: f64, now_ns: u64) -> Option<u64> {
    if cps <= 0.0 {
        return None;
    }
    let per_call = ns(SECOND_NS / cps);
    let depth = ns((SECOND_NS / cps) * cps.max(1.0));
    let next = full_at_ns.max(now_ns).saturating_add(per_call);
    if next - now_ns > depth { None } else { Some(next) }
}

#[expect(clippy::cast_possible_truncation, reason = "saturates; a positive number of nanoseconds")]
#[expect(clippy::cast_sign_loss, reason = "saturates at zero")]
fn ns(value: f64) -> u64 {
    value as u64
}

/// A gate in which a permit counts a call.
#[derive(Clone, Debug)]
pub(super) enum Counted {
    Trunk(Arc<TrunkState>),
    Group(Arc<Gate>),
    Node(Arc<Gate>),
    /// The gate of a registered user.
    User(Arc<Gate>),
    /// The gate of a set of called prefixes.
    Prefix(Arc<Gate>),
}

impl Counted {
    fn kind(&self) -> &'static str {
        match self {
            Counted::Trunk(_) => "trunk",
            Counted::Group(_) => "group",
            Counted::Node(_) => "node",
            Counted::User(_) => "user",
            Counted::Prefix(_) => "prefix",
        }
    }

    fn gate(&self) -> &Gate {
        match self {
            Counted::Trunk(state) => &state.gate,
            Counted::Group(gate)
            | Counted::Node(gate)
            | Counted::User(gate)
            | Counted::Prefix(gate) => gate,
        }
    }
}

/// Counts one call in its gates until it is dropped.
#[must_use = "dropping a permit gives its place away"]
#[derive(Debug)]
pub struct Permit {
    held: SmallVec<[Counted; 2]>,
}

impl Permit {
    /// Enters both gates or neither. `owner` names the owner of a gate, for the refusal.
    pub(super) fn acquire(
        gates: [(Counted, CallLimits); 2],
        owner: impl Fn(&Counted) -> String,
        now_ns: u64,
        force: bool,
    ) -> Result<Permit, Reject> {
        let mut permit = Permit::none();
        for (counted, limits) in gates {
            let gate = counted.gate();
            if let Err(cause) = gate.enter(&limits, now_ns, force) {
                // The return drops `permit`, which removes the call from the gates entered so far.
                let limit = gate.describe(&limits, cause, owner(&counted));
                return Err(Reject::limit(cause, counted.kind(), limit));
            }
            permit.held.push(counted);
        }
        Ok(permit)
    }

    /// A permit without gates.
    pub(crate) fn none() -> Permit {
        Permit { held: SmallVec::new() }
    }

    /// Takes over the gates of another permit.
    pub(crate) fn join(&mut self, mut other: Permit) {
        self.held.append(&mut other.held);
    }

    /// Leaves the gates of called prefixes, because the call goes to another number.
    pub(crate) fn leave_prefixes(&mut self) {
        self.held.retain(|counted| {
            let stays = !matches!(counted, Counted::Prefix(_));
            if !stays {
                counted.gate().leave();
            }
            stays
        });
    }

    /// Enters one more gate, or returns the limit that refuses the call.
    pub(super) fn enter(
        &mut self,
        (counted, limits): (Counted, CallLimits),
        now_ns: u64,
        force: bool,
    ) -> Result<(), RejectCause> {
        counted.gate().enter(&limits, now_ns, force)?;
        self.held.push(counted);
        Ok(())
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        for counted in &self.held {
            counted.gate().leave();
        }
    }
}

impl Reject {
    fn limit(cause: RejectCause, of: &str, limit: Option<LimitReached>) -> Reject {
        Reject {
            status: 503,
            reason: if cause == RejectCause::MaxCps {
                "Call Rate Exceeded"
            } else {
                "Too Many Calls"
            },
            // A rate limit admits calls again within a second. The end of a call cannot be
            // predicted.
            retry_after_s: (cause == RejectCause::MaxCps).then_some(1),
            silent: false,
            cause,
            about: Grounds::of_limit(format!("limit of the {of}"), limit),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn permit(gate: &Arc<Gate>, limits: CallLimits, now_ns: u64) -> Result<Permit, Reject> {
        let other = (Counted::Node(Arc::default()), CallLimits::default());
        Permit::acquire(
            [(Counted::Group(gate.clone()), limits), other],
            |_| String::new(),
            now_ns,
            false,
        )
    }

    #[test]
    fn a_permit_counts_until_it_is_dropped() {
        let gate = Arc::new(Gate::default());
        let limits = CallLimits { max_calls: Some(2), max_cps: None };
        let a = permit(&gate, limits, 0).unwrap();
        let _b = permit(&gate, limits, 0).unwrap();
        let full = permit(&gate, limits, 0).unwrap_err();
        assert_eq!((full.status, full.cause), (503, RejectCause::MaxCalls));
        assert_eq!(full.about.limit, Some(LimitReached::new("max-calls", 2, String::new())));
        gate.set_share(Share { calls: 1, mcps: u32::MAX });
        let limit = permit(&gate, limits, 0).unwrap_err().about.limit.unwrap();
        assert_eq!((limit.value.as_str(), limit.share.as_deref()), ("2", Some("1")));
        gate.set_share(Share { calls: u32::MAX, mcps: u32::MAX });
        drop(a);
        assert_eq!(gate.calls(), 1);
        let _c = permit(&gate, limits, 0).unwrap();
        assert_eq!(gate.calls(), 2);
    }

    #[test]
    fn the_rate_allows_a_second_of_burst_and_then_the_rate() {
        let gate = Arc::new(Gate::default());
        let limits = CallLimits { max_calls: None, max_cps: Some(10.0) };
        let admitted = |now_ns| permit(&gate, limits, now_ns).is_ok();
        assert_eq!((0..20).filter(|_| admitted(0)).count(), 10);
        assert!(!admitted(99_999_999));
        assert!(admitted(100_000_000));
        assert!(!admitted(100_000_001));
        assert_eq!((0..20).filter(|_| admitted(5_000_000_000)).count(), 10);
        assert_eq!(gate.calls(), 0);
    }

    #[test]
    fn a_share_holds_in_place_of_a_limit_and_makes_none() {
        let gate = Arc::new(Gate::default());
        let limits = CallLimits { max_calls: Some(5), max_cps: Some(10.0) };
        gate.set_share(Share { calls: 1, mcps: 2_000 });
        let _one = permit(&gate, limits, 0).unwrap();
        assert_eq!(permit(&gate, limits, 0).unwrap_err().cause, RejectCause::MaxCalls);
        gate.set_share(Share { calls: 9, mcps: 2_000 });
        let _two = permit(&gate, limits, 0).unwrap();
        assert_eq!(permit(&gate, limits, 0).unwrap_err().cause, RejectCause::MaxCps);
        let unlimited: Vec<_> =
            (0..20).map(|_| permit(&gate, CallLimits::default(), 0).unwrap()).collect();
        assert_eq!(gate.used(), Use { calls: 22, attempts: 24 });
        assert_eq!(unlimited.len(), 20);
    }

    #[test]
    fn a_rate_below_one_per_second_admits_single_calls() {
        let gate = Arc::new(Gate::default());
        let limits = CallLimits { max_calls: None, max_cps: Some(0.5) };
        assert!(permit(&gate, limits, 0).is_ok());
        assert!(permit(&gate, limits, 1_999_000_000).is_err());
        assert!(permit(&gate, limits, 2_000_000_000).is_ok());
    }

    #[test]
    fn a_refusal_by_the_second_gate_leaves_the_first() {
        let first = Arc::new(Gate::default());
        let second = Arc::new(Gate::default());
        let none = CallLimits { max_calls: Some(0), max_cps: None };
        let gates = |force| {
            let gates = [
                (Counted::Group(first.clone()), CallLimits::default()),
                (Counted::Node(second.clone()), none),
            ];
            Permit::acquire(gates, |_| String::new(), 0, force)
        };
        assert_eq!(gates(false).unwrap_err().cause, RejectCause::MaxCalls);
        assert_eq!((first.calls(), second.calls()), (0, 0));
        let emergency = gates(true).unwrap();
        assert_eq!((first.calls(), second.calls()), (1, 1));
        drop(emergency);
        assert_eq!((first.calls(), second.calls()), (0, 0));
    }
}
