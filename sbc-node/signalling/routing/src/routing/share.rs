//! This node's share of a limit that holds for the whole cluster, and the claims of calls to it.
//!
//! A call *claims* capacity in each of its gates before it enters them. A claim that the share
//! covers is granted at once. Any other waits while [`crate::shares`] gets more from the other
//! nodes, and is denied if they have none. A rate is shared in the slots of `starts.rs`.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use smallvec::SmallVec;

use super::RejectCause;
use super::admission::{CallLimits, Denial, Gate};
use super::starts::Starts;
use super::users::UserLimitKey;

/// The number of full limits that one call is routed around. The targets of its last plan are then
/// asked one by one.
const DETOURS_MAX: usize = 64;
/// The number of times that a call waits in vain. A cluster that cannot write would otherwise hold it
/// once for each of its targets.
const TIMEOUTS_MAX: usize = 2;

/// The owner of limits that hold for the whole cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LimitKey {
    Trunk(Arc<str>),
    Group(Arc<str>),
    Prefix(Arc<str>),
    User(UserLimitKey),
}

/// The link between all gates and the task that adjusts their shares. It is kept across reloads.
#[derive(Debug, Default)]
pub(super) struct Sharing {
    /// Whether other nodes share the limits.
    is_on: AtomicBool,
    /// The gates that forced calls have taken beyond their share, each once.
    overdrawn: Mutex<Vec<Weak<Gate>>>,
}

impl Sharing {
    pub(super) fn turn_on(&self) {
        self.is_on.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_on(&self) -> bool {
        self.is_on.load(Ordering::Relaxed)
    }

    pub(super) fn take_overdrawn(&self) -> Vec<Arc<Gate>> {
        std::mem::take(&mut *self.overdrawn.lock()).iter().filter_map(Weak::upgrade).collect()
    }
}

/// An amount of calls, as limits count them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Capacity {
    /// Simultaneous calls.
    pub calls: u32,
    /// Slots of the rate.
    pub starts: u32,
}

impl Capacity {
    /// Everything that the limits allow. A rate allows the calls of one second, and at least one.
    pub fn of(limits: &CallLimits) -> Capacity {
        Capacity {
            calls: limits.max_calls.unwrap_or(u32::MAX),
            starts: limits.max_cps.map_or(u32::MAX, most_starts),
        }
    }

    /// The part that the limits count: 0 where there is no limit.
    fn counted(self, limits: &CallLimits) -> Capacity {
        Capacity {
            calls: limits.max_calls.map_or(0, |_| self.calls),
            starts: limits.max_cps.map_or(0, |_| self.starts),
        }
    }

    /// The limit for which this capacity has no room beside `used`.
    fn lacks(self, used: Capacity, limits: &CallLimits) -> Option<RejectCause> {
        if limits.max_calls.is_some() && used.calls >= self.calls {
            return Some(RejectCause::MaxCalls);
        }
        (limits.max_cps.is_some() && used.starts >= self.starts).then_some(RejectCause::MaxCps)
    }
}

#[expect(clippy::cast_possible_truncation, reason = "saturates; calls of one second")]
#[expect(clippy::cast_sign_loss, reason = "saturates at zero")]
fn most_starts(cps: f64) -> u32 {
    if cps <= 0.0 { 0 } else { cps.max(1.0) as u32 }
}

/// The needs of a gate at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Demand {
    /// The calls in progress and the granted claims.
    pub used: Capacity,
    /// The number of claims that wait.
    pub waiting: u32,
    /// All claims with a lower ticket are decided.
    pub first_waiting: u64,
    /// The ticket of the next claim that waits.
    pub next_ticket: u64,
    pub last_claim_ns: Option<u64>,
}

/// The part of a call that a claim is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    Caller,
    /// With the index of the target in its plan.
    Target(usize),
    /// Finds out whether the limit has room, and takes none of it.
    Probe,
}

impl Purpose {
    /// The calls that a granted claim holds.
    fn calls(self) -> u32 {
        u32::from(self != Purpose::Probe)
    }
}

#[derive(Clone, Copy, Debug)]
struct WaitingClaim {
    ticket: u64,
    since_ns: u64,
    purpose: Purpose,
}

/// The use of a gate's share. Calls enter under its lock, so a share that was lowered admits no more.
#[derive(Debug, Default)]
pub(super) struct Usage {
    share: Capacity,
    starts: Starts,
    /// Claims that have capacity, and whose calls have yet to enter.
    granted: u32,
    /// Oldest first.
    waiting: VecDeque<WaitingClaim>,
    /// By ticket, until their calls have read them.
    denied: BTreeMap<u64, Denial>,
    next_ticket: u64,
    last_claim_ns: Option<u64>,
    /// The gate is listed in [`Sharing::overdrawn`].
    is_overdrawn: bool,
}

impl Usage {
    fn used(&mut self, gate: &Gate, now_ns: u64) -> Capacity {
        Capacity {
            calls: gate.calls().saturating_add(self.granted),
            starts: count(self.starts.taken(now_ns)).saturating_add(self.granted),
        }
    }

    /// The use beside which a new call needs room, or the limit that this node alone fills.
    fn used_beside_call(
        &mut self,
        gate: &Gate,
        limits: &CallLimits,
        now_ns: u64,
    ) -> Result<Capacity, RejectCause> {
        let all = Capacity::of(limits);
        let mut used = self.used(gate, now_ns);
        if all.lacks(used, limits) == Some(RejectCause::MaxCps) && self.starts.merge(now_ns) {
            used.starts -= 1;
        }
        all.lacks(used, limits).map_or(Ok(used), Err)
    }

    fn demand(&mut self, gate: &Gate, limits: &CallLimits, now_ns: u64) -> Demand {
        Demand {
            used: self.used(gate, now_ns).counted(limits),
            waiting: count(self.waiting.len()),
            first_waiting: self.waiting.front().map_or(self.next_ticket, |claim| claim.ticket),
            next_ticket: self.next_ticket,
            last_claim_ns: self.last_claim_ns,
        }
    }

    /// The denial of a call for which the share is too small, although the limit may have room.
    fn short(&self, cause: RejectCause) -> Denial {
        let share = if cause == RejectCause::MaxCps { self.share.starts } else { self.share.calls };
        Denial { share: Some(share), ..Denial::from(cause) }
    }

    /// The denial of a claim that has got no answer from the cluster.
    fn unanswered(&mut self, gate: &Gate, limits: &CallLimits, now_ns: u64) -> Denial {
        let used = self.used(gate, now_ns);
        let cause = self.share.lacks(used, limits).or(Capacity::default().lacks(used, limits));
        self.short(cause.unwrap_or(RejectCause::MaxCalls))
    }

    /// Takes a claim out of the queue; `false` if it is decided.
    fn withdraw(&mut self, ticket: u64) -> bool {
        let at = self.waiting.binary_search_by_key(&ticket, |claim| claim.ticket);
        at.is_ok_and(|at| self.waiting.remove(at).is_some())
    }
}

fn count(len: usize) -> u32 {
    u32::try_from(len).unwrap_or(u32::MAX)
}

impl Gate {
    /// `None` for a gate that counts only for this node.
    pub fn key(&self) -> Option<&LimitKey> {
        self.shared.as_ref().map(|(key, _)| key)
    }

    /// Whether these limits of the gate hold for several nodes.
    pub(super) fn is_shared(&self, limits: &CallLimits) -> bool {
        *limits != CallLimits::default() && self.shared.as_ref().is_some_and(|(_, s)| s.is_on())
    }

    /// Whether the calls of this node alone use up the rate.
    pub(super) fn is_rate_used_up(&self, limits: &CallLimits, now_ns: u64) -> bool {
        let mut usage = self.usage.lock();
        usage.used(self, now_ns).starts >= Capacity::of(limits).starts
            && !usage.starts.can_merge(now_ns)
    }

    /// Frees as many slots of the rate as a token bucket would allow, up to `most`.
    pub fn free_starts(&self, most: u32, now_ns: u64) {
        let mut usage = self.usage.lock();
        for _ in 0..most {
            if !usage.starts.merge(now_ns) {
                return;
            }
        }
    }

    /// Counts a call that has a granted claim, or that the share has room for.
    pub(super) fn enter_share(
        &self,
        limits: &CallLimits,
        now_ns: u64,
        claims: &mut Claims,
    ) -> Result<(), Denial> {
        if let Some(denial) = claims.obstacle(self) {
            return Err(denial);
        }
        let is_granted = claims.spend(self);
        let mut usage = self.usage.lock();
        if is_granted {
            usage.granted -= 1;
        } else {
            let used = usage.used_beside_call(self, limits, now_ns)?;
            if let Some(cause) = usage.share.lacks(used, limits) {
                return Err(usage.short(cause));
            }
        }
        self.calls.fetch_add(1, Ordering::Relaxed);
        if limits.max_cps.is_some() {
            usage.starts.push(now_ns);
        }
        Ok(())
    }

    /// Counts a call that no limit refuses. The other nodes learn of it afterwards.
    pub(super) fn overdraw_share(self: &Arc<Self>, limits: &CallLimits) {
        let mut usage = self.usage.lock();
        let calls = self.calls.fetch_add(1, Ordering::Relaxed).saturating_add(usage.granted);
        let is_overdrawn = limits.max_calls.is_some() && calls >= usage.share.calls;
        if is_overdrawn
            && !usage.is_overdrawn
            && let Some((_, sharing)) = &self.shared
        {
            usage.is_overdrawn = true;
            sharing.overdrawn.lock().push(Arc::downgrade(self));
        }
    }

    pub fn demand(&self, limits: &CallLimits, now_ns: u64) -> Demand {
        self.usage.lock().demand(self, limits, now_ns)
    }

    /// Sets the share, and grants the waiting claims that it covers. Without limits these are all.
    pub fn assign(
        &self,
        share: Capacity,
        window_ns: u64,
        limits: &CallLimits,
        now_ns: u64,
    ) -> Demand {
        let mut usage = self.usage.lock();
        // A limit that a reload adds begins without a share.
        usage.share = share.counted(limits);
        usage.starts.window_ns = window_ns;
        usage.is_overdrawn = false;
        while share.lacks(usage.used(self, now_ns), limits).is_none()
            && let Some(claim) = usage.waiting.pop_front()
        {
            usage.granted += claim.purpose.calls();
        }
        usage.demand(self, limits, now_ns)
    }

    /// Denies the waiting claims below a ticket. `is_full`: all nodes have said that they use their
    /// shares.
    pub fn deny(&self, below: u64, cause: RejectCause, is_full: bool) {
        let mut usage = self.usage.lock();
        let denial = if is_full { cause.into() } else { usage.short(cause) };
        while let Some(claim) = usage.waiting.pop_front_if(|claim| claim.ticket < below) {
            usage.denied.insert(claim.ticket, denial);
        }
    }

    /// Denies the claims that have waited for `wait_ns` or longer.
    pub fn deny_overdue(&self, wait_ns: u64, limits: &CallLimits, now_ns: u64) {
        let mut usage = self.usage.lock();
        while let Some(claim) =
            usage.waiting.pop_front_if(|claim| claim.since_ns.saturating_add(wait_ns) <= now_ns)
        {
            let denial = usage.unanswered(self, limits, now_ns);
            usage.denied.insert(claim.ticket, Denial { has_timed_out: wait_ns > 0, ..denial });
        }
    }
}

/// A claim that waits, for [`Shares`](crate::shares::Shares).
#[derive(Debug)]
pub struct CapacityRequest {
    pub gate: Arc<Gate>,
    pub ticket: u64,
}

/// A limit that has denied a claim of a call.
#[derive(Debug)]
pub struct FullLimit {
    gate: Arc<Gate>,
    denial: Denial,
}

/// The denial of a gate, if it is among these limits.
pub(super) fn denial_of(full: &[FullLimit], gate: &Gate) -> Option<Denial> {
    full.iter().find(|full| std::ptr::eq(&*full.gate, gate)).map(|full| full.denial)
}

/// The reason why a call has no capacity in one of its gates.
#[derive(Debug)]
pub(super) enum Shortage {
    Waits(CapacityRequest),
    Full,
}

impl Shortage {
    pub(super) fn into_request(self) -> Option<CapacityRequest> {
        match self {
            Shortage::Waits(request) => Some(request),
            Shortage::Full => None,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ClaimState {
    /// The gate knows whether the claim with this ticket is decided.
    Asked(u64),
    Granted,
    /// The claim holds nothing any more.
    Over,
}

/// Capacity for one call in one gate. Dropping it gives the capacity back.
#[derive(Debug)]
struct Claim {
    gate: Arc<Gate>,
    purpose: Purpose,
    state: ClaimState,
}

impl Claim {
    fn is_granted_by(&self, gate: &Gate) -> bool {
        self.state == ClaimState::Granted
            && self.purpose != Purpose::Probe
            && std::ptr::eq(&*self.gate, gate)
    }

    /// Reads the decision about a claim that has waited. One that is still open is denied.
    fn conclude(&mut self, limits: &CallLimits, now_ns: u64) -> Result<(), Denial> {
        let ClaimState::Asked(ticket) = self.state else { return Ok(()) };
        let mut usage = self.gate.usage.lock();
        self.state = ClaimState::Over;
        if let Some(denial) = usage.denied.remove(&ticket) {
            return Err(denial);
        }
        if usage.withdraw(ticket) {
            return Err(usage.unanswered(&self.gate, limits, now_ns));
        }
        self.state = ClaimState::Granted;
        Ok(())
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        match self.state {
            ClaimState::Asked(ticket) => {
                let mut usage = self.gate.usage.lock();
                if usage.denied.remove(&ticket).is_none() && !usage.withdraw(ticket) {
                    usage.granted -= self.purpose.calls();
                }
            }
            ClaimState::Granted => self.gate.usage.lock().granted -= self.purpose.calls(),
            ClaimState::Over => {}
        }
    }
}

/// The claims of a call that is about to be admitted. Outside a cluster it stays empty.
#[derive(Debug, Default)]
pub struct Claims {
    open: SmallVec<Claim, 2>,
    full: Vec<FullLimit>,
    /// The number of limits in `full` that routing has seen.
    avoided: usize,
}

impl Claims {
    /// The limits that have denied a claim, for [`RouteQuery::full`](super::RouteQuery::full).
    pub fn full(&self) -> &[FullLimit] {
        &self.full
    }

    /// Claims capacity in a gate, or reads the decision about the claim that has waited.
    pub(super) fn claim(
        &mut self,
        gate: &Arc<Gate>,
        limits: &CallLimits,
        purpose: Purpose,
        now_ns: u64,
    ) -> Result<(), Shortage> {
        let is_same = |claim: &Claim| claim.purpose == purpose && Arc::ptr_eq(&claim.gate, gate);
        if let Some(at) = self.open.iter().position(is_same) {
            let Err(denial) = self.open[at].conclude(limits, now_ns) else { return Ok(()) };
            self.open.remove(at);
            return Err(self.note_full(gate, denial));
        }
        if !gate.is_shared(limits) {
            return Ok(());
        }
        if denial_of(&self.full, gate).is_some() {
            return Err(Shortage::Full);
        }
        let mut usage = gate.usage.lock();
        let used = usage.used_beside_call(gate, limits, now_ns);
        let used = used.map_err(|cause| self.note_full(gate, cause.into()))?;
        usage.last_claim_ns = Some(now_ns);
        if usage.share.lacks(used, limits).is_none() {
            usage.granted += purpose.calls();
            self.open.push(Claim { gate: gate.clone(), purpose, state: ClaimState::Granted });
            return Ok(());
        }
        if self.full.iter().filter(|full| full.denial.has_timed_out).count() >= TIMEOUTS_MAX {
            return Err(self.note_full(gate, usage.unanswered(gate, limits, now_ns)));
        }
        let ticket = usage.next_ticket;
        usage.next_ticket += 1;
        usage.waiting.push_back(WaitingClaim { ticket, since_ns: now_ns, purpose });
        self.open.push(Claim { gate: gate.clone(), purpose, state: ClaimState::Asked(ticket) });
        Err(Shortage::Waits(CapacityRequest { gate: gate.clone(), ticket }))
    }

    fn note_full(&mut self, gate: &Arc<Gate>, denial: Denial) -> Shortage {
        self.full.push(FullLimit { gate: gate.clone(), denial });
        Shortage::Full
    }

    /// The denial that keeps the call out of a gate.
    pub(super) fn obstacle(&self, gate: &Gate) -> Option<Denial> {
        let denial = denial_of(&self.full, gate)?;
        (!self.open.iter().any(|claim| claim.is_granted_by(gate))).then_some(denial)
    }

    /// Removes a granted claim without giving its capacity back; `false` if there is none.
    fn spend(&mut self, gate: &Gate) -> bool {
        let Some(at) = self.open.iter().position(|claim| claim.is_granted_by(gate)) else {
            return false;
        };
        self.open[at].state = ClaimState::Over;
        self.open.remove(at);
        true
    }

    /// Gives back the claims for targets, if routing has a full limit to avoid that it has not seen.
    pub(super) fn begin_detour(&mut self) -> bool {
        if self.full.len() == self.avoided || self.full.len() > DETOURS_MAX {
            return false;
        }
        self.avoided = self.full.len();
        self.open.retain(|claim| !matches!(claim.purpose, Purpose::Target(_)));
        true
    }

    /// Gives back the claims for a target that is not called.
    pub fn drop_target(&mut self, at: usize) {
        self.open.retain(|claim| claim.purpose != Purpose::Target(at));
    }
}

/// The next step of a call that has claimed capacity for its caller and its first target.
#[derive(Debug)]
pub enum Claimed {
    /// The limits can admit or refuse the call.
    Decided,
    /// The call claims again when the request is answered.
    Waits(CapacityRequest),
    /// Calls of other nodes fill a target, so the call is routed again.
    Detour,
}
