//! Enforces per-user limits (`[[admission.limit]]`, `by = "user"`) across the cluster: a node
//! reserves capacity in the log before it admits a call, and gives it back after the call.
//!
//! ```text
//! shard ─ request ─▶ UserLimits ─ Reserve ─▶ log ─▶ UserLimits ─ user's gate, CapacityAnswered ─▶ shard
//! ```
//!
//! The nodes together never hold more than a limit, because the log grants only what is left. A
//! node reserves only what its calls use and request, without a reserve, because a limit may be 1.
//! It stops using capacity before it gives it back.

use std::collections::{HashMap, HashSet};
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use arc_swap::ArcSwapOption;
use sbc_cluster::{Command, Handle};
use sbc_core::contract::{Input, ResolveId};
use sbc_core::routing::{CallLimits, Capacity, Table, UserGates, UserLimitKey};
use tokio::sync::{Notify, mpsc};

use super::beat::Beat;
use super::cluster::lookup;
use super::delivery::Delivery;
use super::shares::{ShareStats, sharers};

/// The interval at which use and reservations are compared, and thus how soon the capacity of ended
/// calls is given back.
const TICK: Duration = Duration::from_millis(50);
/// The time that a reservation may take; a caller waits no longer.
const WITHIN: Duration = Duration::from_secs(2);
/// Requests that may wait. Beyond that, a call is decided by the capacity already reserved.
pub const REQUESTS_MAX: usize = 8_192;

/// A shard's request for capacity for one more call.
#[derive(Debug)]
pub struct ReservationRequest {
    pub place: UserLimitKey,
    pub shard: usize,
    pub id: ResolveId,
}

/// The task that reserves capacity.
pub struct UserLimits {
    pub handle: Handle,
    /// The routing in force.
    pub routing: Arc<ArcSwapOption<Table>>,
    pub stats: Arc<ShareStats>,
    pub delivery: Arc<Delivery>,
    pub requests: mpsc::Receiver<ReservationRequest>,
}

/// The pending reservations of one user.
struct PendingReservations {
    left: AtomicU8,
    /// Whether one of them was not committed, as far as is known.
    lost: AtomicBool,
}

/// A user with calls or requests on this node.
#[derive(Default)]
struct User {
    waiting: Vec<(usize, ResolveId)>,
    pending: Option<Arc<PendingReservations>>,
    /// The number of requests at the front of `waiting` that the pending reservations answer.
    carried: usize,
    /// An upper bound on use until reservations are committed, because a reservation that seemed
    /// lost may still be applied.
    cap: Option<Capacity>,
}

/// Users whose reservations have been answered.
#[derive(Default)]
struct Answered {
    places: Mutex<Vec<UserLimitKey>>,
    notify: Notify,
}

impl Answered {
    fn push(&self, place: UserLimitKey) {
        self.places.lock().unwrap_or_else(|e| e.into_inner()).push(place);
        self.notify.notify_one();
    }

    fn take(&self) -> Vec<UserLimitKey> {
        std::mem::take(&mut *self.places.lock().unwrap_or_else(|e| e.into_inner()))
    }
}

/// The keys of a user's rows in the log.
fn keys(place: &UserLimitKey) -> (u64, u64) {
    let of = |what| lookup(&format!("user {what} {} {}", place.limit, place.user));
    (of("calls"), of("starts"))
}

/// The capacity that the limits allow; 0 without a limit, as nothing is reserved then.
fn most(limits: &CallLimits) -> Capacity {
    let all = Capacity::of(limits);
    Capacity {
        calls: limits.max_calls.map_or(0, |_| all.calls),
        starts: limits.max_cps.map_or(0, |_| all.starts),
    }
}

/// The capacity of a node without a majority: an even part of the limit, but at least one call.
fn even_part(limits: &CallLimits, nodes: u32) -> Capacity {
    let all = Capacity::of(limits);
    let part = |max: u32| if max == 0 { 0 } else { (max / nodes.max(1)).max(1) };
    Capacity { calls: part(all.calls), starts: part(all.starts) }
}

impl UserLimits {
    /// Runs until it is aborted with the runtime.
    pub async fn run(mut self, beat: Beat) {
        let mut tick = beat.every(TICK);
        let mut users: HashMap<UserLimitKey, User> = HashMap::new();
        let answered = Arc::new(Answered::default());
        loop {
            let look_at: Vec<UserLimitKey> = tokio::select! {
                _ = tick.tick() => self.all(&users),
                () = answered.notify.notified() => answered.take(),
                request = self.requests.recv() => {
                    let Some(ReservationRequest { place, shard, id }) = request else { return };
                    let user = users.entry(place.clone()).or_default();
                    user.waiting.push((shard, id));
                    vec![place]
                }
            };
            let Some(table) = self.routing.load_full() else { continue };
            for place in look_at {
                let user = users.entry(place.clone()).or_default();
                if !self.look(&table, &place, user, &answered) {
                    users.remove(&place);
                }
            }
        }
    }

    /// The users to look at in a tick.
    fn all(&self, users: &HashMap<UserLimitKey, User>) -> Vec<UserLimitKey> {
        let Some(table) = self.routing.load_full() else { return Vec::new() };
        let now_ns = table.ns(Instant::now());
        let unsettled = table.user_gates().unsettled(|name| table.user_limits(name), now_ns);
        let known: HashSet<&UserLimitKey> = unsettled.iter().collect();
        let others = users.keys().filter(|place| !known.contains(place)).cloned();
        let others: Vec<UserLimitKey> = others.collect();
        unsettled.into_iter().chain(others).collect()
    }

    /// Handles one user; false if the user need not be checked again until something changes.
    fn look(
        &self,
        table: &Table,
        place: &UserLimitKey,
        user: &mut User,
        answered: &Arc<Answered>,
    ) -> bool {
        let (gates, now_ns) = (table.user_gates(), table.ns(Instant::now()));
        // A limit that was removed from the configuration needs no reservations.
        let limits = table.user_limits(&place.limit).unwrap_or_default();
        if let Some(pending) = &user.pending {
            if pending.left.load(Ordering::Acquire) > 0 {
                return true;
            }
            let lost = pending.lost.load(Ordering::Acquire);
            self.settle(gates, place, user, lost);
            if user.waiting.is_empty() {
                // The answered calls take their capacity first; the next tick handles what is left.
                return true;
            }
        }
        if !self.handle.lease_valid() {
            return self.acquire_standalone(gates, place, user, &limits, now_ns);
        }
        let need = gates.cap(place, &limits, now_ns);
        let (held, (calls, starts), most) = (self.held(place), keys(place), most(&limits));
        let (used, wanted) = (need.used, need.wanted);
        let rows = [
            (calls, held.calls, most.calls, wanted.calls, used.calls),
            (starts, held.starts, most.starts, wanted.starts, used.starts),
        ];
        // A lost reservation no longer matters once a later one has been committed.
        let lost = user.cap.is_some();
        let reserve = rows
            .into_iter()
            .filter(|(_, held, most, wanted, _)| held != wanted || (lost && *most > 0));
        let reserve: Vec<Command> = reserve
            .map(|(key, _, most, wanted, used)| Command::reserve(key, most, wanted, used))
            .collect();
        if reserve.is_empty() {
            // The log has the right numbers, but the gate may not have them yet.
            self.settle(gates, place, user, false);
            return false;
        }
        user.cap = Some(user.cap.map_or(wanted, |cap| cap.min(wanted)));
        user.carried = user.waiting.len();
        user.pending = Some(self.reserve(place, reserve, answered));
        true
    }

    /// The capacity that the log has reserved for this node.
    fn held(&self, place: &UserLimitKey) -> Capacity {
        let ((calls, starts), id) = (keys(place), self.handle.id());
        self.handle.read(|tables| Capacity {
            calls: tables.count_of(calls, id),
            starts: tables.count_of(starts, id),
        })
    }

    /// Handles answered reservations: updates the gate and answers the waiting requests.
    fn settle(&self, gates: &UserGates, place: &UserLimitKey, user: &mut User, lost: bool) {
        if !lost {
            user.cap = None;
        }
        let held = self.held(place);
        gates.assign(place, user.cap.map_or(held, |cap| held.min(cap)));
        let carried = match user.pending.take() {
            Some(_) => user.carried.min(user.waiting.len()),
            None => user.waiting.len(),
        };
        self.answer(user.waiting.drain(..carried));
    }

    fn answer(&self, waited: impl Iterator<Item = (usize, ResolveId)>) {
        for (shard, id) in waited {
            self.delivery.deliver(shard, Input::CapacityAnswered { id });
        }
    }

    /// Grants an even part of the limit while there is no majority.
    fn acquire_standalone(
        &self,
        gates: &UserGates,
        place: &UserLimitKey,
        user: &mut User,
        limits: &CallLimits,
        now_ns: u64,
    ) -> bool {
        let wanted = gates.need(place, limits, now_ns).wanted;
        if wanted == Capacity::default() {
            gates.assign(place, wanted);
            // Check this user again: capacity still reserved in the log is given back once there is
            // a majority.
            return self.held(place) != wanted;
        }
        gates.assign(place, even_part(limits, self.handle.read(sharers)));
        self.answer(user.waiting.drain(..));
        true
    }

    fn reserve(
        &self,
        place: &UserLimitKey,
        reserve: Vec<Command>,
        answered: &Arc<Answered>,
    ) -> Arc<PendingReservations> {
        let left = AtomicU8::new(u8::try_from(reserve.len()).unwrap_or(u8::MAX));
        let pending = Arc::new(PendingReservations { left, lost: AtomicBool::new(false) });
        for command in reserve {
            let (pending, stats) = (Arc::clone(&pending), Arc::clone(&self.stats));
            let (place, answered) = (place.clone(), Arc::clone(answered));
            self.handle.submit(command, WITHIN, move |result| {
                if !stats.count(result) {
                    pending.lost.store(true, Ordering::Release);
                }
                if pending.left.fetch_sub(1, Ordering::AcqRel) == 1 {
                    answered.push(place);
                }
            });
        }
        pending
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_without_a_majority_gets_an_even_part_and_at_least_one_call() {
        let limits = |max_calls, max_cps| CallLimits { max_calls, max_cps };
        let part = |limits| even_part(&limits, 3);
        assert_eq!(part(limits(Some(7), Some(9.5))), Capacity { calls: 2, starts: 3 });
        assert_eq!(part(limits(Some(1), Some(0.1))), Capacity { calls: 1, starts: 1 });
        assert_eq!(part(limits(Some(0), Some(0.0))), Capacity { calls: 0, starts: 0 });
    }

    #[test]
    fn each_limit_and_user_has_its_own_rows_for_calls_and_starts() {
        let place =
            |limit: &str, user: &str| UserLimitKey { limit: limit.into(), user: user.into() };
        let all = [place("a", "x@y"), place("b", "x@y"), place("a", "z@y")].map(|p| keys(&p));
        let mut rows: Vec<u64> = all.into_iter().flat_map(|(a, b)| [a, b]).collect();
        rows.sort_unstable();
        rows.dedup();
        assert_eq!(rows.len(), 6);
    }
}
