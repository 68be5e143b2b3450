//! Admission: limits for simultaneous calls and for new calls per second, of trunks, groups and the
//! node.
//!
//! A [`Gate`] counts with atomics that all shards share, so that a limit is exact for the node. A
//! [`Permit`] counts a call in its gates until it is dropped, so that no count leaks. Emergency
//! calls are counted but never refused. In a cluster a gate admits calls by this node's share of
//! its limits (`share.rs`).

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use parking_lot::Mutex;
use smallvec::SmallVec;

use super::share::{Claims, FullLimit, LimitKey, Sharing, Usage, denial_of};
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
    pub(super) fn describe(&self, denial: Denial, owner: String) -> Option<LimitReached> {
        let mut limit = match denial.cause {
            RejectCause::MaxCps => LimitReached::new("max-cps", self.max_cps?, owner),
            _ => LimitReached::new("max-calls", self.max_calls?, owner),
        };
        limit.share = denial.share.map(|share| share.to_string()).filter(|s| *s != limit.value);
        Some(limit)
    }
}

/// A gate's refusal of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Denial {
    pub(super) cause: RejectCause,
    /// This node's share, if the limit may have had room that the node could not get.
    pub(super) share: Option<u32>,
    /// The call has waited in vain for an answer of the cluster.
    pub(super) has_timed_out: bool,
}

impl From<RejectCause> for Denial {
    fn from(cause: RejectCause) -> Denial {
        Denial { cause, share: None, has_timed_out: false }
    }
}

/// A call that enters gates.
pub(super) struct Pass<'a> {
    pub(super) now_ns: u64,
    /// Count it even above a limit.
    pub(super) force: bool,
    pub(super) claims: &'a mut Claims,
}

/// Counts calls and limits their rate. The rate limit is a GCRA, a token bucket stored as one
/// number: the time at which the bucket will be full again, in nanoseconds since the table's epoch.
#[derive(Debug, Default)]
pub struct Gate {
    pub(super) calls: AtomicU32,
    full_at_ns: AtomicU64,
    /// Texts have a bucket of their own, so that they take no place of a call. Each node has the whole.
    texts_full_at_ns: AtomicU64,
    /// Set if a cluster shares the limits of the gate.
    pub(super) shared: Option<(LimitKey, Arc<Sharing>)>,
    pub(super) usage: Mutex<Usage>,
}

const SECOND_NS: f64 = 1e9;

impl Gate {
    /// A gate whose limits hold for the whole cluster, if the node is in one.
    pub(super) fn shared(key: LimitKey, sharing: &Arc<Sharing>) -> Arc<Gate> {
        Arc::new(Gate { shared: Some((key, sharing.clone())), ..Gate::default() })
    }

    pub(super) fn calls(&self) -> u32 {
        self.calls.load(Ordering::Relaxed)
    }

    /// The limit that is known to refuse a call now: the calls of this node fill it, or it is among
    /// those that the call has found `full`.
    pub(super) fn obstacle(
        &self,
        limits: &CallLimits,
        full: &[FullLimit],
        now_ns: u64,
    ) -> Option<Denial> {
        if let Some(denial) = denial_of(full, self) {
            return Some(denial);
        }
        if limits.max_calls.is_some_and(|max| self.calls() >= max) {
            return Some(RejectCause::MaxCalls.into());
        }
        let cps = limits.max_cps?;
        let is_used_up = if self.is_shared(limits) {
            self.is_rate_used_up(limits, now_ns)
        } else {
            next_full_at(self.full_at_ns.load(Ordering::Relaxed), cps, now_ns).is_none()
        };
        is_used_up.then(|| RejectCause::MaxCps.into())
    }

    /// Counts a call, or returns the limit that refuses it.
    fn enter(self: &Arc<Self>, limits: &CallLimits, pass: &mut Pass<'_>) -> Result<(), Denial> {
        if !self.is_shared(limits) {
            return self.enter_alone(limits, pass.now_ns, pass.force).map_err(Denial::from);
        }
        if pass.force {
            self.overdraw_share(limits);
            return Ok(());
        }
        self.enter_share(limits, pass.now_ns, pass.claims)
    }

    fn enter_alone(
        &self,
        limits: &CallLimits,
        now_ns: u64,
        force: bool,
    ) -> Result<(), RejectCause> {
        let max = if force { None } else { limits.max_calls };
        self.calls
            .try_update(Ordering::Relaxed, Ordering::Relaxed, |n| {
                if max.is_some_and(|max| n >= max) { None } else { n.checked_add(1) }
            })
            .map_err(|_| RejectCause::MaxCalls)?;
        if let (Some(cps), false) = (limits.max_cps, force) {
            let taken = self.full_at_ns.try_update(Ordering::Relaxed, Ordering::Relaxed, |at| {
                next_full_at(at, cps, now_ns)
            });
            if taken.is_err() {
                self.leave();
                return Err(RejectCause::MaxCps);
            }
        }
        Ok(())
    }

    /// Counts a text in the rate; `false` if that is used up.
    pub(super) fn takes_text(&self, limits: &CallLimits, now_ns: u64) -> bool {
        let Some(cps) = limits.max_cps else { return true };
        let next = |at| next_full_at(at, cps, now_ns);
        self.texts_full_at_ns.try_update(Ordering::Relaxed, Ordering::Relaxed, next).is_ok()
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
    Trunk(Arc<Gate>),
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

    pub(super) fn gate(&self) -> &Arc<Gate> {
        match self {
            Counted::Trunk(gate)
            | Counted::Group(gate)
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
    held: SmallVec<Counted, 2>,
}

impl Permit {
    /// Enters both gates or neither. `owner` names the owner of a gate, for the refusal.
    pub(super) fn acquire(
        gates: [(Counted, CallLimits); 2],
        owner: impl Fn(&Counted) -> String,
        pass: &mut Pass<'_>,
    ) -> Result<Permit, Reject> {
        let reject = |counted: &Counted, limits: &CallLimits, denial: Denial| {
            Reject::limit(denial.cause, counted.kind(), limits.describe(denial, owner(counted)))
        };
        // A call that the second gate has denied must not use up the rate of the first.
        for (counted, limits) in &gates {
            if let Some(denial) = pass.claims.obstacle(counted.gate()) {
                return Err(reject(counted, limits, denial));
            }
        }
        let mut permit = Permit::none();
        for (counted, limits) in gates {
            if let Err(denial) = counted.gate().enter(&limits, pass) {
                // The return drops `permit`, which removes the call from the gates entered so far.
                return Err(reject(&counted, &limits, denial));
            }
            permit.held.push(counted);
        }
        Ok(permit)
    }

    /// A permit without gates.
    pub fn none() -> Permit {
        Permit { held: SmallVec::new() }
    }

    /// Takes over the gates of another permit.
    pub(crate) fn join(&mut self, mut other: Permit) {
        self.held.append(&mut other.held);
    }

    /// Leaves the gates of called prefixes, because the call goes to another number.
    pub fn leave_prefixes(&mut self) {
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
        pass: &mut Pass<'_>,
    ) -> Result<(), Denial> {
        counted.gate().enter(&limits, pass)?;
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
    pub(super) fn limit(cause: RejectCause, of: &str, limit: Option<LimitReached>) -> Reject {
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
        let pass = &mut Pass { now_ns, force: false, claims: &mut Claims::default() };
        Permit::acquire([(Counted::Group(gate.clone()), limits), other], |_| String::new(), pass)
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
            let pass = &mut Pass { now_ns: 0, force, claims: &mut Claims::default() };
            Permit::acquire(gates, |_| String::new(), pass)
        };
        assert_eq!(gates(false).unwrap_err().cause, RejectCause::MaxCalls);
        assert_eq!((first.calls(), second.calls()), (0, 0));
        let emergency = gates(true).unwrap();
        assert_eq!((first.calls(), second.calls()), (1, 1));
        drop(emergency);
        assert_eq!((first.calls(), second.calls()), (0, 0));
    }
}
