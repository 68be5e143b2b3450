//! Counts the calls of each registered user, in a bounded table with a gate per user. In a cluster
//! it also knows this node's *capacity*: the part of the user's limit that this node may use.
//!
//! In a cluster a node admits a call only if it has capacity for it. It requests capacity call by
//! call ([`UserGates::needs_capacity`]): a user's limit may be as low as one call, which leaves no
//! reserve to spread over the nodes. `store/user_limits.rs` in `sbc-node` assigns the capacity.
//! Calls per second are counted as calls that began within a time window, so that the limit holds
//! for the sum of all nodes as well.

use std::collections::VecDeque;
use std::hash::BuildHasher;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use hashbrown::{DefaultHashBuilder, HashMap};

use super::RejectCause;
use super::admission::{CallLimits, Counted, Gate, Permit};

/// Maximum number of users in the table, about 200 bytes each.
pub(super) const USERS_MAX: usize = 100_000;
const STRIPES: usize = 64;
const SECOND_NS: f64 = 1e9;

/// The key of a gate: one user in one limit.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct UserLimitKey {
    /// The name of the limit.
    pub limit: Arc<str>,
    /// Address of record, in lower case.
    pub user: Box<str>,
}

impl UserLimitKey {
    pub(super) fn new(limit: &Arc<str>, user: &str) -> UserLimitKey {
        UserLimitKey { limit: limit.clone(), user: user.to_ascii_lowercase().into_boxed_str() }
    }
}

/// An amount of calls, as limits count them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Capacity {
    /// Simultaneous calls.
    pub calls: u32,
    /// Calls that began within the window of the rate limit.
    pub starts: u32,
}

impl Capacity {
    /// The minimum of each field.
    pub fn min(self, other: Capacity) -> Capacity {
        Capacity { calls: self.calls.min(other.calls), starts: self.starts.min(other.starts) }
    }

    /// The capacity with `calls` more calls that begin now.
    pub fn plus(self, calls: u32) -> Capacity {
        Capacity {
            calls: self.calls.saturating_add(calls),
            starts: self.starts.saturating_add(calls),
        }
    }

    /// Everything that the limits allow. A rate allows the calls of one second, and at least one.
    pub fn of(limits: &CallLimits) -> Capacity {
        Capacity {
            calls: limits.max_calls.unwrap_or(u32::MAX),
            starts: limits.max_cps.map_or(u32::MAX, most_starts),
        }
    }

    fn holds(self, other: Capacity) -> bool {
        other.calls <= self.calls && other.starts <= self.starts
    }
}

/// A call that [`UserGates::enter`] counts.
#[derive(Clone, Copy, Debug)]
pub(super) struct UserCall {
    pub(super) now_ns: u64,
    /// Count it even above the limit.
    pub(super) force: bool,
    /// The call has waited while the node requested capacity.
    pub(super) waited: bool,
}

#[derive(Debug, Default)]
struct User {
    gate: Arc<Gate>,
    /// This node's capacity; only used in a cluster.
    assigned: Capacity,
    /// Calls that wait while the node requests capacity.
    pending: u32,
    /// Start times of the calls within the window, oldest first; only used in a cluster.
    starts: VecDeque<u64>,
}

/// The capacity that a user needs on this node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Need {
    /// Capacity for the calls in progress.
    pub used: Capacity,
    /// Capacity for the calls in progress and those that wait.
    pub wanted: Capacity,
}

impl User {
    fn used(&mut self, limits: &CallLimits, now_ns: u64) -> Capacity {
        let calls = if limits.max_calls.is_some() { self.gate.calls() } else { 0 };
        let Some(cps) = limits.max_cps else { return Capacity { calls, starts: 0 } };
        let window = window_ns(cps);
        while self.starts.front().is_some_and(|at| at.saturating_add(window) <= now_ns) {
            self.starts.pop_front();
        }
        let starts = u32::try_from(self.starts.len()).unwrap_or(u32::MAX);
        Capacity { calls, starts }
    }

    fn need(&mut self, limits: &CallLimits, now_ns: u64) -> Need {
        let used = self.used(limits, now_ns);
        Need { used, wanted: counted(limits, used.plus(self.pending)) }
    }

    fn is_idle(&self) -> bool {
        self.gate.calls() == 0
            && self.assigned == Capacity::default()
            && self.pending == 0
            && self.starts.is_empty()
    }
}

#[derive(Debug, Default)]
struct Inner {
    users: HashMap<UserLimitKey, User>,
    /// Whether other nodes share the limits.
    shared: bool,
}

/// The gates of all users, which stay across reloads. They are split into stripes, each with its
/// own lock, so that a scan of all users does not block every call.
#[derive(Debug)]
pub struct UserGates {
    stripes: Box<[Mutex<Inner>]>,
    hasher: DefaultHashBuilder,
}

impl Default for UserGates {
    fn default() -> UserGates {
        let stripes = (0..STRIPES).map(|_| Mutex::default()).collect();
        UserGates { stripes, hasher: DefaultHashBuilder::default() }
    }
}

impl UserGates {
    /// The stripe of a user.
    fn inner(&self, place: &UserLimitKey) -> MutexGuard<'_, Inner> {
        let hash = usize::try_from(self.hasher.hash_one(place) >> 32).unwrap_or(0);
        lock(&self.stripes[hash % self.stripes.len()])
    }

    /// Declares that other nodes share the limits, so that calls need capacity from now on.
    pub fn share(&self) {
        self.stripes.iter().for_each(|stripe| lock(stripe).shared = true);
    }

    /// Whether the node must request capacity before it can admit a call of the user. False if the
    /// call exceeds the limit on this node alone.
    pub(super) fn needs_capacity(
        &self,
        place: &UserLimitKey,
        limits: &CallLimits,
        now_ns: u64,
    ) -> bool {
        let mut inner = self.inner(place);
        if !inner.shared {
            return false;
        }
        let Some(user) = inner.users.get_mut(place) else { return true };
        let wanted = user.used(limits, now_ns).plus(1);
        Capacity::of(limits).holds(wanted) && !within(limits, user.assigned).holds(wanted)
    }

    /// Counts a call of the user. Returns `Ok(false)` without counting it if the table is full of
    /// users with calls.
    ///
    /// # Errors
    /// The limit that the call exceeds, or that this node has no capacity for.
    pub(super) fn enter(
        &self,
        place: &UserLimitKey,
        limits: CallLimits,
        call: UserCall,
        permit: &mut Permit,
    ) -> Result<bool, RejectCause> {
        let UserCall { now_ns, force, waited } = call;
        let mut inner = self.inner(place);
        let Some(shared) = inner.make_room(place) else { return Ok(false) };
        let user = inner.users.entry(place.clone()).or_default();
        // `pending` and the count change under one lock: otherwise the capacity could be returned
        // before its use, or be requested twice.
        user.pending = user.pending.saturating_sub(u32::from(waited));
        if !shared {
            return permit
                .enter((Counted::User(user.gate.clone()), limits), now_ns, force)
                .map(|()| true);
        }
        let wanted = user.used(&limits, now_ns).plus(1);
        let assigned = within(&limits, user.assigned);
        if !force && wanted.calls > assigned.calls {
            return Err(RejectCause::MaxCalls);
        }
        if !force && wanted.starts > assigned.starts {
            return Err(RejectCause::MaxCps);
        }
        // The window replaces the rate limit of the gate.
        let counted = CallLimits { max_cps: None, ..limits };
        permit.enter((Counted::User(user.gate.clone()), counted), now_ns, force)?;
        if let Some(cps) = limits.max_cps {
            // Only forced calls exceed the maximum; the queue must not grow with them.
            if user.starts.len() > usize::try_from(most_starts(cps)).unwrap_or(usize::MAX) {
                user.starts.pop_front();
            }
            user.starts.push_back(now_ns);
        }
        Ok(true)
    }

    /// Notes that a call of the user begins to wait; false if the table is full.
    pub(crate) fn begin_wait(&self, place: &UserLimitKey) -> bool {
        let mut inner = self.inner(place);
        if inner.make_room(place).is_none() {
            return false;
        }
        let user = inner.users.entry(place.clone()).or_default();
        user.pending = user.pending.saturating_add(1);
        true
    }

    /// Notes that a call no longer waits.
    pub(crate) fn end_wait(&self, place: &UserLimitKey) {
        if let Some(user) = self.inner(place).users.get_mut(place) {
            user.pending = user.pending.saturating_sub(1);
        }
    }

    /// Users whose capacity differs from what they need now, because calls wait, ended, came from
    /// another node or were forced. Also drops idle users. `now_ns` is a time of
    /// [`Table::ns`](super::Table::ns).
    pub fn unsettled(
        &self,
        limits: impl Fn(&str) -> Option<CallLimits>,
        now_ns: u64,
    ) -> Vec<UserLimitKey> {
        let mut found = Vec::new();
        for stripe in &self.stripes {
            lock(stripe).users.retain(|place, user| {
                let limits = limits(&place.limit).unwrap_or_default();
                if user.need(&limits, now_ns).wanted != user.assigned {
                    found.push(place.clone());
                }
                !user.is_idle()
            });
        }
        found
    }

    /// The capacity that a user needs now.
    pub fn need(&self, place: &UserLimitKey, limits: &CallLimits, now_ns: u64) -> Need {
        let mut inner = self.inner(place);
        inner.users.get_mut(place).map_or_else(Need::default, |u| u.need(limits, now_ns))
    }

    /// Reduces the capacity of a user to what it needs, and returns that need.
    pub fn cap(&self, place: &UserLimitKey, limits: &CallLimits, now_ns: u64) -> Need {
        let mut inner = self.inner(place);
        let Some(user) = inner.users.get_mut(place) else { return Need::default() };
        let need = user.need(limits, now_ns);
        user.assigned = user.assigned.min(need.wanted);
        need
    }

    /// Sets the capacity of a user. Does nothing if the table is full.
    pub fn assign(&self, place: &UserLimitKey, assigned: Capacity) {
        let mut inner = self.inner(place);
        if assigned == Capacity::default() && !inner.users.contains_key(place) {
            return;
        }
        if inner.make_room(place).is_some() {
            inner.users.entry(place.clone()).or_default().assigned = assigned;
        }
    }

    /// Calls in progress that a limit counts, for all its users together.
    pub(super) fn calls(&self, limit: &Arc<str>) -> u64 {
        let of_stripe = |stripe: &Mutex<Inner>| -> u64 {
            let inner = lock(stripe);
            let own = inner.users.iter().filter(|(place, _)| place.limit == *limit);
            own.map(|(_, user)| u64::from(user.gate.calls())).sum()
        };
        self.stripes.iter().map(of_stripe).sum()
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.stripes.iter().map(|stripe| lock(stripe).users.len()).sum()
    }
}

impl Inner {
    /// Makes sure that the table can hold the user. Returns whether other nodes share the limits;
    /// `None` if the table is full.
    fn make_room(&mut self, place: &UserLimitKey) -> Option<bool> {
        let max = USERS_MAX / STRIPES;
        if self.users.len() >= max && !self.users.contains_key(place) {
            self.users.retain(|_, user| !user.is_idle());
            if self.users.len() >= max {
                return None;
            }
        }
        Some(self.shared)
    }
}

fn lock(stripe: &Mutex<Inner>) -> MutexGuard<'_, Inner> {
    stripe.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The assigned capacity, unlimited where there is no limit.
fn within(limits: &CallLimits, assigned: Capacity) -> Capacity {
    Capacity {
        calls: limits.max_calls.map_or(u32::MAX, |_| assigned.calls),
        starts: limits.max_cps.map_or(u32::MAX, |_| assigned.starts),
    }
}

/// The part of a capacity that the limits count: 0 where there is no limit.
fn counted(limits: &CallLimits, capacity: Capacity) -> Capacity {
    Capacity {
        calls: limits.max_calls.map_or(0, |_| capacity.calls),
        starts: limits.max_cps.map_or(0, |_| capacity.starts),
    }
}

#[expect(clippy::cast_possible_truncation, reason = "saturates; calls of one second")]
#[expect(clippy::cast_sign_loss, reason = "saturates at zero")]
fn most_starts(cps: f64) -> u32 {
    if cps <= 0.0 { 0 } else { cps.max(1.0) as u32 }
}

/// The time for which a call counts towards the rate.
#[expect(clippy::cast_possible_truncation, reason = "saturates; a positive number of nanoseconds")]
#[expect(clippy::cast_sign_loss, reason = "saturates at zero")]
fn window_ns(cps: f64) -> u64 {
    if cps <= 0.0 { 0 } else { (SECOND_NS * f64::from(most_starts(cps)) / cps) as u64 }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn place() -> UserLimitKey {
        UserLimitKey::new(&"users".into(), "Alice@X")
    }

    fn enter(
        gates: &UserGates,
        limits: CallLimits,
        now_ns: u64,
        force: bool,
    ) -> Result<Permit, RejectCause> {
        let mut permit = Permit::none();
        let call = UserCall { now_ns, force, waited: false };
        gates.enter(&place(), limits, call, &mut permit).map(|counted| {
            assert!(counted);
            permit
        })
    }

    #[test]
    fn in_a_cluster_a_call_needs_assigned_capacity() {
        let gates = UserGates::default();
        let limits = CallLimits { max_calls: Some(2), max_cps: None };
        assert!(!gates.needs_capacity(&place(), &limits, 0), "a node alone asks nobody");
        gates.share();
        assert!(gates.needs_capacity(&place(), &limits, 0));
        assert_eq!(enter(&gates, limits, 0, false).unwrap_err(), RejectCause::MaxCalls);
        gates.assign(&place(), Capacity { calls: 1, starts: 0 });
        assert!(!gates.needs_capacity(&place(), &limits, 0));
        let first = enter(&gates, limits, 0, false).unwrap();
        assert!(
            gates.needs_capacity(&place(), &limits, 0) && enter(&gates, limits, 0, false).is_err()
        );
        let unsettled = || gates.unsettled(|_| Some(limits), 0);
        assert!(unsettled().is_empty());
        // For a forced call the node asks for capacity afterwards.
        let second = enter(&gates, limits, 0, true).unwrap();
        assert_eq!(unsettled(), [place()]);
        assert!(!gates.needs_capacity(&place(), &limits, 0), "the limit itself is against it");
        gates.assign(&place(), Capacity { calls: 2, starts: 0 });
        assert!(unsettled().is_empty());
        drop((first, second));
        assert_eq!(unsettled(), [place()]);
        assert_eq!(gates.cap(&place(), &limits, 0), Need::default());
        assert!(enter(&gates, limits, 0, false).is_err(), "what is assigned back is not used");
        assert!(unsettled().is_empty());
        assert_eq!(gates.len(), 0, "nobody is kept without a reason");
    }

    #[test]
    fn waiting_calls_need_capacity_until_they_are_admitted_or_refused() {
        let gates = UserGates::default();
        gates.share();
        let limits = CallLimits { max_calls: Some(2), max_cps: None };
        assert!(gates.begin_wait(&place()));
        let one = Capacity { calls: 1, starts: 0 };
        assert_eq!(
            gates.need(&place(), &limits, 0),
            Need { used: Capacity::default(), wanted: one }
        );
        gates.assign(&place(), one);
        assert_eq!(gates.cap(&place(), &limits, 0).wanted, one, "not assigned back before its use");
        let mut held = Permit::none();
        let call = UserCall { now_ns: 0, force: false, waited: true };
        assert_eq!(gates.enter(&place(), limits, call, &mut held), Ok(true));
        assert_eq!(gates.need(&place(), &limits, 0), Need { used: one, wanted: one });
        drop(held);
        assert_eq!(gates.unsettled(|_| None, 0), [place()], "a limit that is gone holds nothing");
    }

    #[test]
    fn a_rate_holds_over_a_window() {
        let gates = UserGates::default();
        gates.share();
        let limits = CallLimits { max_calls: None, max_cps: Some(2.5) };
        assert_eq!(Capacity::of(&limits), Capacity { calls: u32::MAX, starts: 2 });
        gates.assign(&place(), Capacity { calls: 0, starts: 2 });
        assert!(enter(&gates, limits, 0, false).is_ok() && enter(&gates, limits, 9, false).is_ok());
        assert_eq!(enter(&gates, limits, 799_999_999, false).unwrap_err(), RejectCause::MaxCps);
        assert_eq!(gates.need(&place(), &limits, 799_999_999).used.starts, 2);
        assert_eq!(gates.need(&place(), &limits, 800_000_000).used.starts, 1);
        assert!(enter(&gates, limits, 800_000_000, false).is_ok());
        let none = CallLimits { max_calls: None, max_cps: Some(0.0) };
        assert!(
            !gates.needs_capacity(&place(), &none, 0) && enter(&gates, none, 0, false).is_err()
        );
    }

    #[test]
    fn a_look_at_all_users_holds_one_lock_at_a_time() {
        let gates = UserGates::default();
        gates.share();
        let place = |n: u32| UserLimitKey::new(&"users".into(), &n.to_string());
        (0..1_000).for_each(|n| gates.assign(&place(n), Capacity { calls: 1, starts: 0 }));
        let held = || gates.stripes.iter().filter(|stripe| stripe.try_lock().is_err()).count();
        let unsettled = gates.unsettled(
            |_| {
                assert_eq!(held(), 1);
                Some(CallLimits { max_calls: Some(1), max_cps: None })
            },
            0,
        );
        assert_eq!(unsettled.len(), 1_000);
    }
}
