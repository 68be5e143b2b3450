//! The table of bindings of one shard. One timer per address of record serves expiry,
//! keepalives and push notifications; [`Bindings::poll`] yields what has to be replicated, sent and
//! reported.
//!
//! `register.rs` checks a REGISTER and computes the new set of bindings. The table replaces the old
//! set by the new one in a single step, so that a REGISTER takes effect wholly or not at all
//! (RFC 3261 §10.3).

mod generations;
mod moves;
mod pings;
mod removals;
mod wakes;
mod writes;

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use hashbrown::{DefaultHashBuilder, HashMap};
use slab::Slab;
use smallvec::SmallVec;

use super::binding::{
    AorRecord, AorState, Binding, ContactInfo, Gone, LocatedContact, ReplicatedBinding, contact_key,
};
use super::gruu::Device;
use super::index::Index;
use super::learn::Learner;
use super::policy::{Keepalive, KeepaliveKind};
use super::push::PushTarget;
use super::upstream::Upstream;
use crate::net::{ConnId, Flow};
use crate::sip::{HeaderName, Message};
use crate::timer::{TimerKey, TimerWheel};
pub use moves::PhoneMove;
use moves::{Departures, Moves};
use pings::ping_id;
use removals::Removals;

/// One address of record. A name of usual length and the first binding are stored inline, because
/// the time of a lookup is the number of dependent memory reads.
#[derive(Debug)]
struct Aor {
    name: Name,
    timer: Option<TimerKey>,
    timer_s: u32,
    bindings: SmallVec<Binding, 1>,
}

#[derive(Debug)]
struct Name(SmallVec<u8, 36>);

impl Name {
    fn is(&self, aor: &str) -> bool {
        *self.0 == *aor.as_bytes()
    }

    fn as_str(&self) -> &str {
        std::str::from_utf8(&self.0).unwrap_or_default()
    }
}

/// A keepalive to send.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ping {
    pub flow: Flow,
    /// Request-URI of the OPTIONS.
    pub uri: Box<str>,
    /// The Path of the front that the phone is behind; empty without one.
    pub route: Box<str>,
    pub kind: KeepaliveKind,
    /// Names the binding in [`Bindings::ping_answered`] and [`Bindings::ping_failed`]; below 2^60.
    pub id: u64,
}

/// Work that the table leaves to its owner.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Due {
    /// Write these changes to the replicated state.
    Store(AorRecord),
    Ping(Ping),
    /// Wake a phone, so that it registers again before its binding ends.
    Wake {
        aor: Box<str>,
        target: PushTarget,
    },
    /// A binding with a registration at a core registrar ended; `left` bindings of the user remain.
    Withdraw {
        aor: Box<str>,
        upstream: Upstream,
        left: usize,
    },
    /// The contact that a core registrar had accepted on this flow was removed.
    Left {
        aor: Box<str>,
        flow: Flow,
    },
    /// A contact depends on this connection until then.
    KeepOpen {
        flow: Flow,
        until: Instant,
    },
    /// The connection of a contact that a core registrar had accepted has closed.
    Lost {
        aor: Box<str>,
        contact: Box<str>,
        flow: Flow,
        /// The expiry of the registration.
        until: Instant,
    },
    /// Report to operators that the contacts of a user changed.
    Changed(Changed),
}

/// A change of a user's contacts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Changed {
    pub aor: Box<str>,
    pub how: Change,
    /// Contacts after the change.
    pub contacts: usize,
    /// `None` if no REGISTER caused the change.
    pub by: Option<Box<RegisterSource>>,
}

/// The sender of a REGISTER.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RegisterSource {
    pub address: SocketAddr,
    /// The beginning of User-Agent; empty if there is none.
    pub user_agent: Box<str>,
}

/// The most bytes of User-Agent that are reported.
const USER_AGENT_BYTES_MAX: usize = 120;

/// The beginning of a request's User-Agent, for operators.
pub fn user_agent(request: &Message) -> Box<str> {
    let name = request.header(HeaderName::UserAgent).unwrap_or("");
    name.split_at(name.floor_char_boundary(USER_AGENT_BYTES_MAX)).0.into()
}

/// The reason why a set of contacts changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// A new contact registered, or a known one from another IP address.
    Registered,
    /// The device or an operator removed a contact.
    Removed,
    /// A contact expired.
    Expired,
    /// The connection of a contact closed, or it did not answer keepalives.
    Gone,
}

/// Current sizes, and counters since the start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    pub aors: usize,
    pub bindings: usize,
    pub expired: u64,
    /// Bindings dropped because keepalives were not answered or the connection closed.
    pub gone: u64,
    pub pings: u64,
    /// Keepalives that were answered in time.
    pub ping_answers: u64,
    /// Keepalives that were not answered in time.
    pub ping_misses: u64,
    /// Trials of a longer gap between keepalives.
    pub ping_trials: u64,
    /// Trials that failed because the gap was too long.
    pub ping_trials_missed: u64,
    /// Refreshes that needed no replicated write.
    pub coalesced: u64,
    /// Replicated writes.
    pub stores: u64,
}

/// The table has reached its maximum number of bindings.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("too many bindings")]
pub struct Full;

/// The table of bindings of one shard.
#[derive(Debug)]
pub struct Bindings {
    epoch: Instant,
    /// Unix milliseconds of the epoch.
    epoch_unix_ms: u64,
    hasher: DefaultHashBuilder,
    index: Index,
    aors: Slab<Aor>,
    /// The highest number of slots of `aors` that were ever in use.
    slot_count: usize,
    wheel: TimerWheel<u32>,
    /// Slots of the addresses of record with a contact on each connection.
    by_conn: HashMap<ConnId, SmallVec<u32, 2>>,
    departures: Departures,
    removals: Removals,
    moves: Moves,
    due: VecDeque<Due>,
    stats: Stats,
    pub(super) max: usize,
    pub(super) keepalive: Option<Keepalive>,
    learner: Learner,
    pub(super) store_ahead: Duration,
    /// Whether changes are replicated; false on a node without a cluster.
    pub(super) replicated: bool,
}

/// The time for which a sender retransmits a request: timer F (RFC 3261 §17.1.2.2).
const REPEATS_S: u32 = 32;

/// Users for whom memory is reserved at the start. A table that grows is copied while the whole
/// shard waits. The reservation costs address space only: the kernel provides memory on the first
/// write.
const RESERVED_MAX: usize = 1 << 20;

/// Upper bound for times in the table, so that sums of two do not overflow.
const SECONDS_MAX: u32 = u32::MAX / 2;

impl Bindings {
    /// An empty table for at most `max` bindings. `unix_ms` is the wall clock at `epoch`, for
    /// records.
    pub fn new(epoch: Instant, unix_ms: u64, max: usize) -> Self {
        let capacity = max.min(RESERVED_MAX);
        Bindings {
            epoch,
            epoch_unix_ms: unix_ms,
            hasher: DefaultHashBuilder::default(),
            index: Index::new(),
            aors: Slab::with_capacity(capacity),
            slot_count: 0,
            wheel: TimerWheel::with_capacity(epoch, capacity),
            by_conn: HashMap::new(),
            departures: Departures::default(),
            removals: Removals::default(),
            moves: Moves { waiting: Vec::new(), next: epoch },
            due: VecDeque::new(),
            stats: Stats::default(),
            max,
            keepalive: None,
            learner: Learner::default(),
            store_ahead: Duration::ZERO,
            replicated: true,
        }
    }

    pub fn stats(&self) -> Stats {
        let Learner { trials, trials_missed, .. } = self.learner;
        Stats {
            aors: self.aors.len(),
            ping_trials: trials,
            ping_trials_missed: trials_missed,
            ..self.stats
        }
    }

    pub fn is_empty(&self) -> bool {
        self.aors.is_empty() && self.wheel.is_empty() && self.by_conn.is_empty()
    }

    /// Whole seconds since the epoch.
    pub(super) fn seconds(&self, now: Instant) -> u32 {
        let seconds = now.saturating_duration_since(self.epoch).as_secs();
        u32::try_from(seconds).unwrap_or(SECONDS_MAX).min(SECONDS_MAX)
    }

    /// Asks the edge to keep the connection of a contact, if it has one, until the contact expires.
    fn keep_open(&mut self, flow: Flow, expires_s: u32) {
        if flow.conn.is_some() {
            let until = self.epoch + Duration::from_secs(expires_s.into());
            self.due.push_back(Due::KeepOpen { flow, until });
        }
    }

    fn find(&self, aor: &str) -> Option<u32> {
        self.index.find(aor, |at| self.aors.get(at as usize).is_some_and(|a| a.name.is(aor)))
    }

    /// Every address of record with its bindings, in no particular order.
    pub(super) fn all(&self) -> impl Iterator<Item = (&str, &[Binding])> {
        self.aors.iter().map(|(_, a)| (a.name.as_str(), &*a.bindings))
    }

    /// The addresses of record in `slot_count` slots of the table from `from` on, and the slot where
    /// the next page begins; `None` at the end.
    pub(super) fn page(
        &self,
        from: usize,
        slot_count: usize,
    ) -> (Option<usize>, impl Iterator<Item = (&str, &[Binding])>) {
        let to = from.saturating_add(slot_count);
        let next = (to < self.slot_count).then_some(to);
        let page = (from..to.min(self.slot_count)).filter_map(|at| self.aors.get(at));
        (next, page.map(|a| (a.name.as_str(), &*a.bindings)))
    }

    /// The bindings of an address of record in no particular order, including expired ones.
    pub(super) fn of(&self, aor: &str) -> &[Binding] {
        let found = self.find(aor).and_then(|index| self.aors.get(index as usize));
        found.map_or(&[], |a| &a.bindings)
    }

    /// Whether this very REGISTER made or refreshed a binding of the address of record within the
    /// last [`REPEATS_S`] seconds. A REGISTER that only removed bindings is not recognised.
    pub(super) fn has_handled(&self, now: Instant, aor: &str, message: &Message) -> bool {
        let (Ok(call_id), Ok(cseq)) = (message.call_id(), message.cseq()) else { return false };
        let now_s = self.seconds(now);
        let left = |b: &Binding| {
            b.own
                && (b.cseq, b.call_id()) == (cseq.number, call_id)
                && now_s - b.refreshed_s.min(now_s) <= REPEATS_S
        };
        self.of(aor).iter().any(left)
    }

    /// The contacts of a user by falling q; of equal ones the most recently refreshed comes first.
    /// `method` is the bit of a method that the contact must accept, 0 for any; `device` may select
    /// one device (GRUU, RFC 5627 §5.1). Of the flows of one device only the most recent is
    /// returned; the others are spares (RFC 5626 §7). So are further contacts of a device that is woken.
    pub fn lookup(
        &self,
        now: Instant,
        aor: &str,
        method: u32,
        device: &Device,
    ) -> Vec<LocatedContact> {
        let now_s = self.seconds(now);
        let is_live = |b: &&Binding| {
            b.expires_s > now_s
                && (b.methods == 0 || method == 0 || b.methods & method != 0)
                && b.is_device(device)
        };
        let bindings = self.of(aor);
        let mut found = bindings.iter().filter(is_live);
        match (found.next(), found.next()) {
            (None, _) => return Vec::new(),
            // The usual case.
            (Some(only), None) => return vec![only.reached(now_s)],
            _ => {}
        }
        let mut live: SmallVec<&Binding, 4> = bindings.iter().filter(is_live).collect();
        live.sort_by_key(|b| (u16::MAX - b.q, u32::MAX - b.refreshed_s));
        let mut located = Vec::with_capacity(live.len());
        for (at, b) in live.iter().enumerate() {
            let is_spare =
                (b.reg_id != 0 || b.push) && live.iter().take(at).any(|o| b.is_phone_of(o));
            if !is_spare {
                located.push(b.reached(now_s));
            }
        }
        located
    }

    /// Extends a binding in place if the REGISTER only refreshes it, as most do. Returns false and
    /// changes nothing for any other REGISTER, or if bindings have expired or exceed `max`.
    pub(super) fn refresh(
        &mut self,
        now: Instant,
        aor: &str,
        said: &ContactInfo<'_>,
        seconds: u32,
        max: usize,
    ) -> bool {
        let now_s = self.seconds(now);
        let pings = self.keepalive.is_some();
        let Some(index) = self.find(aor) else { return false };
        let Some(Aor { bindings, .. }) = self.aors.get_mut(index as usize) else { return false };
        if bindings.len() > max || bindings.iter().any(|b| b.expires_s <= now_s) {
            return false;
        }
        let is_pinged = |b: &Binding| pings && b.is_pinged();
        let prolongs =
            |b: &Binding| b.is_said_again(said) && is_pinged(b) == (b.ping_s != u32::MAX);
        let Some(at) = bindings.iter().position(prolongs) else { return false };
        // Many phones take the first contact in a 200 for their own.
        bindings.swap(0, at);
        let Some(b) = bindings.first_mut() else { return false };
        if b.ping_s != u32::MAX && now_s > b.refreshed_s {
            let id = ping_id(&self.hasher, index, b.contact());
            let gap_s = self.learner.refreshed(b.remote.ip(), id, false, now_s);
            b.ping_s = gap_s.map_or(b.ping_s, |gap_s| now_s + gap_s);
        }
        if b.has_missed_a_request(said) {
            (b.stored_s, b.rewritten) = (0, false);
        }
        b.cseq = said.cseq;
        b.refreshed_s = now_s;
        b.missed = 0;
        b.expires_s = now_s.saturating_add(seconds);
        b.plan_wake();
        let flow = b.flow();
        let expires_s = b.expires_s;
        if !self.store(index, now_s, Vec::new()) {
            self.stats.coalesced += 1;
        }
        self.keep_open(flow, expires_s);
        self.settle(index, now_s);
        true
    }

    /// Replaces the bindings of an address of record, and replicates what changed for other nodes.
    ///
    /// # Errors
    /// [`Full`]: nothing changed.
    pub(super) fn replace(
        &mut self,
        now: Instant,
        aor: &str,
        new: Vec<Binding>,
    ) -> Result<(), Full> {
        self.replace_for(None, now, aor, new)
    }

    /// As [`Bindings::replace`]. The report of a change names the sender of the REGISTER.
    pub(super) fn replace_for(
        &mut self,
        register: Option<(&Flow, &Message)>,
        now: Instant,
        aor: &str,
        mut new: Vec<Binding>,
    ) -> Result<(), Full> {
        let now_s = self.seconds(now);
        let old = self.of(aor);
        for b in new.iter_mut().filter(|b| b.own) {
            if !old.iter().any(|o| o.is_reached_like(b)) {
                // The replicated copy is outdated: other nodes would not reach the contact.
                b.stored_s = 0;
            }
        }
        // Whoever has a user's password can also copy its Contact, so a new address is a change too.
        let is_new = |b: &Binding| {
            !old.iter().any(|o| o.contact() == b.contact() && o.remote.ip() == b.remote.ip())
        };
        let how = match new.iter().any(is_new) {
            true => Some(Change::Registered),
            false => (new.len() < old.len()).then_some(Change::Removed),
        };
        let stays = |o: &Binding| new.iter().any(|b| b.contact() == o.contact());
        let gone: Vec<Gone> = old
            .iter()
            .filter(|o| o.stored_s > now_s && !stays(o))
            .map(|o| Gone { contact: o.key(), own_only: false })
            .collect();
        // Include bindings of other nodes: their node does not withdraw what this one removes.
        let ended: Vec<Upstream> = old
            .iter()
            .filter(|o| o.upstream.is_some() && (o.own || o.expires_s > now_s))
            .filter(|o| !new.iter().any(|b| b.device_key() == o.device_key()))
            .filter_map(|o| o.upstream.as_deref().cloned())
            .collect();
        let fresh = new.iter().filter(|b| b.own && b.refreshed_s == now_s);
        let flows: SmallVec<(Flow, u32), 1> = fresh.map(|b| (b.flow(), b.expires_s)).collect();
        let Some(index) = self.swap(now_s, aor, new)? else { return Ok(()) };
        flows.into_iter().for_each(|(flow, expires_s)| self.keep_open(flow, expires_s));
        self.withdraw(index, ended);
        self.report(index, how, register);
        if !self.store(index, now_s, gone) {
            self.stats.coalesced += 1;
        }
        self.settle(index, now_s);
        Ok(())
    }

    /// Swaps in a new set of bindings and returns its slot; `None` if both the old and the new set
    /// are empty.
    fn swap(&mut self, now_s: u32, aor: &str, mut new: Vec<Binding>) -> Result<Option<u32>, Full> {
        let found = self.find(aor);
        let before = found.and_then(|i| self.aors.get(i as usize)).map_or(0, |a| a.bindings.len());
        if new.len() > before && self.stats.bindings - before + new.len() > self.max {
            return Err(Full);
        }
        let index = match found {
            Some(index) => index,
            None if new.is_empty() => return Ok(None),
            None => self.insert(aor),
        };
        self.schedule_pings(index, &mut new, now_s);
        self.find_moves(now_s, aor, index, &new);
        let Some(entry) = self.aors.get_mut(index as usize) else { return Ok(None) };
        let old = std::mem::replace(&mut entry.bindings, new.into_iter().collect());
        for b in old.iter().filter(|b| b.upstream.is_some()) {
            if !entry.bindings.iter().any(|new| new.has_flow_of(b)) {
                let aor = entry.name.as_str().into();
                self.due.push_back(Due::Left { aor, flow: b.flow() });
            }
        }
        self.stats.bindings = self.stats.bindings - before + entry.bindings.len();
        for conn in old.iter().filter_map(|b| b.conn) {
            self.unlink_conn(conn, index);
        }
        self.link_conns(index);
        Ok(Some(index))
    }

    /// Takes over the replicated state of an address of record. Bindings that this node received
    /// itself stay, unless the device has since registered at another node or was removed on
    /// purpose. They are written again if the replicated state has lost them.
    ///
    /// # Errors
    /// [`Full`]: nothing changed.
    pub fn adopt(&mut self, now: Instant, state: &AorState) -> Result<(), Full> {
        let now_s = self.seconds(now);
        let mut new = Vec::with_capacity(state.bindings.len());
        let mut gone = Vec::new();
        for own in self.of(&state.aor).iter().filter(|b| b.own && b.expires_s > now_s) {
            let key = own.key();
            let newer = |held: &ReplicatedBinding| {
                !held.ours && own.is_device_of(&held.record) && !own.is_after(&held.record)
            };
            let is_there = state
                .bindings
                .iter()
                .any(|held| held.ours && contact_key(&held.record.contact) == key);
            // A row that is newer than its removal counts only if a REGISTER has caused it.
            if state.deleted.contains(&key) && (own.rewritten || !is_there) {
                gone.extend(own.rewritten.then(|| own.gone()));
                continue;
            }
            if state.bindings.iter().any(newer) {
                continue;
            }
            let mut kept = own.copy();
            if !is_there {
                (kept.stored_s, kept.rewritten) = (0, true);
            }
            new.push(kept);
        }
        for held in state.bindings.iter().filter(|held| !held.ours) {
            let until_s = self.seconds_of_unix(held.record.good_until_ms);
            let known = new.iter().any(|b| b.is_device_of(&held.record));
            if until_s > now_s && !known {
                let before = self.of(&state.aor);
                new.extend(Binding::adopted(held, before, now_s, until_s));
            }
        }
        let Some(index) = self.swap(now_s, &state.aor, new)? else { return Ok(()) };
        self.store(index, now_s, gone);
        self.settle(index, now_s);
        Ok(())
    }

    /// Removes the bindings that only this closed connection could reach.
    pub fn conn_closed(&mut self, now: Instant, conn: ConnId) {
        let now_s = self.seconds(now);
        let epoch = self.epoch;
        for index in self.by_conn.remove(&conn).unwrap_or_default() {
            let Some(entry) = self.aors.get_mut(index as usize) else { continue };
            let mut lost = Vec::new();
            let mut ended = Vec::new();
            entry.bindings.retain_mut(|b| {
                if b.conn != Some(conn) {
                    return true;
                }
                if b.upstream.is_some() && b.own {
                    let until = epoch + Duration::from_secs(b.expires_s.into());
                    let aor = entry.name.as_str().into();
                    let contact = b.contact().into();
                    self.due.push_back(Due::Lost { aor, contact, flow: b.flow(), until });
                }
                b.conn = None;
                // The replicated record names the closed connection: the next write replaces it.
                b.stored_s = b.stored_s.min(b.expires_s.saturating_sub(1));
                if b.by_conn_alone() {
                    self.departures.insert(now_s, entry.name.as_str(), b);
                    lost.push(b.gone());
                    ended.extend(b.upstream.take().filter(|_| b.own).map(|u| *u));
                }
                !b.by_conn_alone()
            });
            self.withdraw(index, ended);
            self.dropped(index, lost, now_s);
        }
    }

    /// Expires bindings and queues the keepalives that are due.
    pub fn handle_tick(&mut self, now: Instant) {
        let now_s = self.seconds(now);
        while let Some((_, index)) = self.wheel.pop(now) {
            let Some(entry) = self.aors.get_mut(index as usize) else { continue };
            entry.timer = None;
            let before = entry.bindings.len();
            let over = |b: &&Binding| b.expires_s <= now_s && b.stored_s > now_s && b.own;
            let gone: Vec<Gone> = entry.bindings.iter().filter(over).map(Binding::gone).collect();
            let conns: SmallVec<ConnId, 2> = entry
                .bindings
                .iter()
                .filter(|b| b.expires_s <= now_s)
                .filter_map(|b| b.conn)
                .collect();
            let over = entry.bindings.iter_mut().filter(|b| b.expires_s <= now_s && b.own);
            let ended: Vec<Upstream> = over.filter_map(|b| b.upstream.take()).map(|u| *u).collect();
            entry.bindings.retain(|b| b.expires_s > now_s);
            let lost = before - entry.bindings.len();
            self.stats.bindings -= lost;
            self.stats.expired += u64::try_from(lost).unwrap_or(0);
            if !conns.is_empty() {
                conns.into_iter().for_each(|conn| self.unlink_conn(conn, index));
                self.link_conns(index);
            }
            self.withdraw(index, ended);
            self.report(index, (lost > 0).then_some(Change::Expired), None);
            self.store(index, now_s, gone);
            self.ping(index, now_s);
            self.wake(index, now_s);
            self.settle(index, now_s);
        }
    }

    /// The time of the next tick. Changes that an operator made must leave at once: no message may
    /// follow for minutes.
    pub fn deadline(&self) -> Option<Instant> {
        if !self.due.is_empty() {
            return Some(self.epoch);
        }
        let moves = self.moves.waiting.first().map(|_| self.moves.next);
        self.wheel.deadline().into_iter().chain(moves).min()
    }

    pub fn poll(&mut self) -> Option<Due> {
        self.due.pop_front()
    }

    /// The bindings of a user, to change what is known of their registration at the core registrar.
    /// The replicated records follow with their next write.
    pub(super) fn of_mut(&mut self, aor: &str) -> &mut [Binding] {
        let found = self.find(aor).and_then(|index| self.aors.get_mut(index as usize));
        found.map_or(&mut [], |entry| &mut entry.bindings)
    }

    fn withdraw(&mut self, index: u32, ended: Vec<Upstream>) {
        let Some(entry) = self.aors.get(index as usize).filter(|_| !ended.is_empty()) else {
            return;
        };
        let left = entry.bindings.len();
        for upstream in ended {
            self.due.push_back(Due::Withdraw { aor: entry.name.as_str().into(), upstream, left });
        }
    }

    /// Accounts for bindings that were removed from an entry, reports and replicates the loss.
    fn dropped(&mut self, index: u32, lost: Vec<Gone>, now_s: u32) {
        self.stats.bindings -= lost.len();
        self.stats.gone += u64::try_from(lost.len()).unwrap_or(0);
        self.report(index, (!lost.is_empty()).then_some(Change::Gone), None);
        self.store(index, now_s, lost);
        self.settle(index, now_s);
    }

    fn report(&mut self, index: u32, how: Option<Change>, register: Option<(&Flow, &Message)>) {
        let (Some(how), Some(entry)) = (how, self.aors.get(index as usize)) else { return };
        let by = register.map(|(flow, request)| {
            Box::new(RegisterSource { address: flow.remote, user_agent: user_agent(request) })
        });
        let contacts = entry.bindings.len();
        let changed = Changed { aor: entry.name.as_str().into(), how, contacts, by };
        self.due.push_back(Due::Changed(changed));
    }

    fn insert(&mut self, aor: &str) -> u32 {
        let entry = Aor {
            name: Name(aor.as_bytes().into()),
            timer: None,
            timer_s: u32::MAX,
            bindings: SmallVec::new(),
        };
        let index = u32::try_from(self.aors.insert(entry)).unwrap_or(u32::MAX);
        self.slot_count = self.slot_count.max(index as usize + 1);
        self.index.insert(aor, index);
        index
    }

    fn link_conns(&mut self, index: u32) {
        let Some(entry) = self.aors.get(index as usize) else { return };
        for conn in entry.bindings.iter().filter_map(|b| b.conn) {
            let users = self.by_conn.entry(conn).or_default();
            if !users.contains(&index) {
                users.push(index);
            }
        }
    }

    fn unlink_conn(&mut self, conn: ConnId, index: u32) {
        if let Some(users) = self.by_conn.get_mut(&conn) {
            users.retain(|&i| i != index);
            if users.is_empty() {
                self.by_conn.remove(&conn);
            }
        }
    }

    /// Queues a replicated write of the bindings whose copy is missing or about to expire, and of
    /// the deletions in `gone`. Written bindings stay valid for at least `store_ahead`. Returns
    /// false if there is nothing to write.
    fn store(&mut self, index: u32, now_s: u32, gone: Vec<Gone>) -> bool {
        if !self.replicated {
            return false;
        }
        let ahead = u32::try_from(self.store_ahead.as_secs()).unwrap_or(SECONDS_MAX);
        let Some(entry) = self.aors.get_mut(index as usize) else { return false };
        let epoch = self.epoch_unix_ms;
        let unix_ms = |s: u32| epoch.saturating_add(u64::from(s) * 1_000);
        let mut bindings = Vec::new();
        for b in entry.bindings.iter_mut().filter(|b| b.own && b.stored_s < b.expires_s) {
            b.stored_s = b.expires_s.max(now_s.saturating_add(ahead));
            bindings.push(b.record(unix_ms));
        }
        if bindings.is_empty() && gone.is_empty() {
            return false;
        }
        self.due.push_back(Due::Store(AorRecord {
            aor: entry.name.as_str().into(),
            bindings,
            gone,
        }));
        self.stats.stores += 1;
        true
    }

    pub(super) fn step_clock(&mut self, correct: impl Fn(&mut u64)) {
        correct(&mut self.epoch_unix_ms);
        let bindings = self.aors.iter_mut().flat_map(|(_, entry)| entry.bindings.iter_mut());
        for upstream in bindings.filter_map(|binding| binding.upstream.as_mut()) {
            correct(&mut upstream.since_ms);
            correct(&mut upstream.until_ms);
        }
    }

    pub(super) fn seconds_of_unix(&self, unix_ms: u64) -> u32 {
        let seconds = unix_ms.saturating_sub(self.epoch_unix_ms) / 1_000;
        u32::try_from(seconds).unwrap_or(SECONDS_MAX).min(SECONDS_MAX)
    }

    /// Arms the timer of an entry for its next expiry, keepalive or push notification, or removes
    /// an entry without bindings.
    fn settle(&mut self, index: u32, now_s: u32) {
        let Some(entry) = self.aors.get_mut(index as usize) else { return };
        let next = entry.bindings.iter().map(|b| b.expires_s.min(b.ping_s).min(b.wake_s)).min();
        // A timer that fires too early may stay: it finds nothing to do and is armed again. That is
        // cheaper than moving it at every refresh.
        if next.is_some_and(|at| entry.timer.is_some() && entry.timer_s <= at) {
            return;
        }
        if let Some(key) = entry.timer.take() {
            self.wheel.cancel(key);
        }
        let Some(at_s) = next else {
            self.index.remove(entry.name.as_str(), index);
            self.aors.remove(index as usize);
            return;
        };
        // Spreads the entries over the second, so that the work does not come in bursts.
        let spread = Duration::from_millis(u64::from(index.wrapping_mul(2_654_435_761) % 1_000));
        let at = self.epoch + Duration::from_secs(u64::from(at_s.max(now_s))) + spread;
        entry.timer = Some(self.wheel.insert(at, index));
        entry.timer_s = at_s;
    }
}
