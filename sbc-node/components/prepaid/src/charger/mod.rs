//! The credit sessions of one node, as a machine without I/O.
//!
//! Each input marks the sessions that it concerns, and `tick.rs` then brings each of them up to date. Only a
//! stop, or the end of the configuration, looks at all of them.

mod entry;
mod query;
mod request;
mod tick;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use sbc_config::interconnect::PrepaidConfig;
use sbc_contract::WallClock;
use sbc_contract::call_id::CallId;
use sbc_diameter::{PeerStatus, ServerRequest};
use sbc_runtime::timers::Timers;
use sbc_store::table::{RowUpdates, Table};

use crate::calls::{Call, Calls};
use crate::contract::{Cluster, Input, Output};
use crate::index::{Index, Link};
use crate::parties::Parties;
use crate::session::{Session, key_of};
use entry::{Entry, Exchange};

/// The pause before the next look at something that no input announces.
const AGAIN: Duration = Duration::from_millis(250);
/// The time that the core gets, after a lease has come back, to report which calls were silent or have moved.
const LEASE_SETTLES: Duration = Duration::from_millis(500);
/// The row of a call that has come from another node may arrive after that call has ended.
const ENDED_CALL_STAYS: Duration = Duration::from_secs(10);

/// The key of a session's row.
type Key = Arc<str>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Lease {
    Held,
    /// Another node may have taken the calls over, so this one only watches.
    Lost,
    BackSince(Instant),
}

/// Call [`handle`](Charger::handle), drain [`poll`](Charger::poll), and call `handle` again at the
/// [`deadline`](Charger::deadline) or when the cluster's state changes.
pub struct Charger {
    node: u64,
    config: Option<PrepaidConfig>,
    peers: Vec<PeerStatus>,
    /// The sessions of all nodes.
    rows: Table<Session>,
    /// The sessions of this node, which may be ahead of their rows.
    own: BTreeMap<Key, Entry>,
    /// The sessions whose rows another node has taken while their calls were here, each with that time.
    taken: BTreeMap<Key, (Instant, Entry)>,
    /// All sessions by their call, their leg and their owner.
    sessions: Index<Key>,
    calls: Calls,
    /// The calls that have ended, in that order, each with the time at which it may be forgotten.
    ended: VecDeque<(Instant, CallId)>,
    /// The sessions with an open write.
    writing: BTreeSet<Key>,
    /// The sessions for the next ticks: at once, when the lease is held, when a peer changes, and at a time.
    due: BTreeSet<Key>,
    parked: BTreeSet<Key>,
    unrouted: BTreeSet<Key>,
    timers: Timers<Key>,
    /// The sessions that wait to see whether their calls go on somewhere, since the record was first missed.
    absent_since: BTreeMap<Key, Instant>,
    /// The open requests in the rows of other nodes, each with its attempt and the time at which it was first seen.
    foreign_requests: BTreeMap<Key, (u32, Instant)>,
    lease: Lease,
    /// The last time at which the node may have lacked its lease.
    lacked_lease_at: Option<Instant>,
    live_nodes: Vec<u64>,
    now: WallClock,
    out: VecDeque<Output>,
    random: u32,
    unsent: u64,
    /// The ticks of sessions so far.
    #[cfg(test)]
    pub(crate) ticks: u64,
}

impl Charger {
    pub fn new(node: u64, now: WallClock) -> Charger {
        Charger {
            node,
            config: None,
            peers: Vec::new(),
            rows: Table::default(),
            own: BTreeMap::new(),
            taken: BTreeMap::new(),
            sessions: Index::default(),
            calls: Calls::default(),
            ended: VecDeque::new(),
            writing: BTreeSet::new(),
            due: BTreeSet::new(),
            parked: BTreeSet::new(),
            unrouted: BTreeSet::new(),
            timers: Timers::default(),
            absent_since: BTreeMap::new(),
            foreign_requests: BTreeMap::new(),
            lease: Lease::Held,
            lacked_lease_at: None,
            live_nodes: Vec::new(),
            now,
            out: VecDeque::new(),
            random: u32::try_from((now.unix_ms ^ node) % (1 << 32)).unwrap_or(0),
            unsent: 0,
            #[cfg(test)]
            ticks: 0,
        }
    }

    pub fn handle(
        &mut self,
        now: WallClock,
        cluster: &dyn Cluster,
        inputs: impl IntoIterator<Item = Input>,
    ) {
        self.now = now;
        self.follow_cluster(cluster);
        for input in inputs {
            self.take(input);
        }
        self.due.extend(std::iter::from_fn(|| self.timers.pop_due(now.at)));
        while let Some(key) = self.due.pop_first() {
            self.tick(cluster, &key);
        }
        self.forget_ended_calls();
        self.assert_invariants();
    }

    /// Compares only sizes, so that a turn does not look at all sessions. `tick` checks the single ones.
    fn assert_invariants(&self) {
        let local = self.own.len() + self.taken.len();
        debug_assert!(self.sessions.len() >= local, "the index lacks a session");
        debug_assert!(
            self.sessions.len() <= local + self.rows.len(),
            "the index keeps a former session"
        );
        debug_assert!(self.absent_since.len() <= self.timers.count(), "a wait has no timer");
        debug_assert!(
            self.lease != Lease::Held || self.parked.is_empty(),
            "a session waits for a lease that is held"
        );
    }

    pub fn poll(&mut self) -> Option<Output> {
        self.out.pop_front()
    }

    pub fn deadline(&self) -> Option<Instant> {
        let is_polling = !self.parked.is_empty() || !self.unrouted.is_empty();
        let poll = is_polling.then(|| self.now.at + AGAIN);
        [poll, self.timers.deadline(), self.ended.front().map(|(at, _)| *at)]
            .into_iter()
            .flatten()
            .min()
    }

    /// The number of this node's sessions.
    pub(crate) fn sessions(&self) -> usize {
        self.own.len()
    }

    pub(crate) fn has_session(&self, id: &str) -> bool {
        self.own.get(key_of(id)).is_some_and(|entry| entry.session.id == id)
    }

    /// Whether no node has a session.
    pub(crate) fn is_idle(&self) -> bool {
        self.rows.is_empty() && self.sessions.is_empty() && self.foreign_requests.is_empty()
    }

    #[cfg(test)]
    pub(crate) fn has_calls(&self) -> bool {
        !self.calls.is_empty()
    }

    /// The queries for which no peer was open.
    pub(crate) fn unsent(&self) -> u64 {
        self.unsent
    }

    /// Whether a node that stops has reported all calls that it can.
    pub(crate) fn has_reported_all(&self) -> bool {
        let is_owed = |(key, entry): (&Key, &Entry)| {
            let call = self.calls.of(&entry.session);
            let may_end = self.absent_since.contains_key(key) && !call.is_some_and(Call::has_moved);
            let has_ended = entry.session.ended_ms().is_some()
                || may_end
                || call.is_some_and(Call::was_last_here);
            let is_stuck = entry.paused_until.is_some() || self.unrouted.contains(key);
            (has_ended || entry.exchange != Exchange::None || self.writing.contains(key))
                && !is_stuck
        };
        self.lease == Lease::Lost || !self.own.iter().any(is_owed)
    }

    fn follow_cluster(&mut self, cluster: &dyn Cluster) {
        if self.lease == Lease::Lost {
            self.lacked_lease_at = Some(self.now.at);
        }
        self.lease = match self.lease {
            _ if !cluster.has_lease() => Lease::Lost,
            Lease::Lost => Lease::BackSince(self.now.at),
            Lease::BackSince(at) if self.now.at < at + LEASE_SETTLES => Lease::BackSince(at),
            Lease::BackSince(_) | Lease::Held => Lease::Held,
        };
        if self.lease == Lease::Held {
            self.due.extend(std::mem::take(&mut self.parked));
        }
        for node in std::mem::replace(&mut self.live_nodes, cluster.live_nodes()) {
            if !self.live_nodes.contains(&node) {
                self.mark(Link::Owner(node));
            }
        }
    }

    fn take(&mut self, input: Input) {
        match input {
            Input::Configure(config) => self.configure(config),
            Input::Peers(peers) => {
                if peers != self.peers {
                    self.peers = peers;
                    self.due.extend(std::mem::take(&mut self.unrouted));
                }
            }
            Input::Credit(ticket, charge, random) => self.ask_for_call(ticket, &charge, random),
            Input::Debit(random, text) => self.ask_for_text(random, &text),
            Input::Refund(random, debit) => self.refund(random, *debit),
            Input::CreditUnused(ticket, charge) => {
                self.end_unused(charge.id, &Parties::of(&charge));
                self.out.push_back(Output::Reply(ticket, Ok(())));
            }
            Input::Call(id, report, clock) => {
                if report.end.is_some() {
                    self.ended.push_back((self.now.at + ENDED_CALL_STAYS, id));
                }
                self.calls.take(id, report, clock).into_iter().for_each(|link| self.mark(link));
            }
            Input::Rows(updates) => self.take_rows(&updates),
            Input::Answer { session, number, answer } => {
                self.take_answer(&session, number, answer);
            }
            Input::Server(session, request) => {
                let Some(entry) = self.own.get_mut(key_of(&session)) else { return };
                entry.follow_clock(self.now);
                match request {
                    ServerRequest::Abort => entry.session.abort(),
                    ServerRequest::Reauthorise => entry.session.reauthorise(),
                }
                self.due.insert(key_of(&session).into());
            }
            Input::Stop => {
                self.calls.stop(self.now);
                self.own.values_mut().for_each(|entry| entry.paused_until = None);
                self.mark(Link::Owner(self.node));
            }
        }
    }

    fn mark(&mut self, link: Link) {
        self.due.extend(self.sessions.find(link).cloned());
    }

    fn configure(&mut self, config: Option<PrepaidConfig>) {
        if config.is_some() && self.config.is_none() {
            self.due.extend(self.rows.keys_from("").map(Key::from));
        }
        self.config = config;
        if self.config.is_none() {
            self.mark(Link::Owner(self.node));
        }
    }

    fn take_rows(&mut self, updates: &RowUpdates) {
        let mut changed: BTreeSet<Key> =
            self.rows.take(updates).into_keys().map(Key::from).collect();
        for (name, is_applied) in &updates.written {
            let Some(key) = self.rows.key(name).map(Key::from) else { continue };
            self.writing.remove(&key);
            if *is_applied {
                // Another node may have claimed and deleted a new row before this one has seen it.
                changed.insert(key);
            } else {
                self.set_timer(&key, Some(self.now.at + AGAIN));
            }
        }
        for key in changed {
            if self.own.contains_key(&key) {
                self.check_ownership(&key);
            }
            self.due.insert(key);
        }
    }

    /// Drops a session of this node whose row has gone on without it.
    fn check_ownership(&mut self, key: &Key) {
        let row = self.rows.get(key).filter(|row| row.owner == self.node);
        // The node's last process may have written more than this one had read when it claimed the row.
        let is_current =
            |entry: &Entry| row.as_ref().is_some_and(|row| row.attempts <= entry.session.attempts);
        if self.own.get(key).is_some_and(is_current) {
            return;
        }
        let Some(mut lost) = self.own.remove(key) else { return };
        if lost.session.is_over() || row.is_some() || self.config.is_none() {
            return;
        }
        if lost.has_row {
            self.calls.overrule(CallId(lost.session.call));
        }
        let is_here = self.calls.of(&lost.session).is_some_and(Call::is_here);
        if is_here && lost.session.ended_ms().is_none() && (lost.has_row || !lost.is_claimed) {
            match lost.exchange {
                Exchange::None | Exchange::Opened(_) => lost.session.withdraw(),
                Exchange::Sent { .. } => lost.session.lose(),
            }
            self.taken.insert(key.clone(), (self.now.at, lost));
        }
    }

    fn set_timer(&mut self, key: &Key, at: Option<Instant>) {
        match at {
            Some(at) => self.timers.set(key, at),
            None => self.timers.cancel(key),
        }
    }

    /// A call stays as long as a session of this node may need its end.
    fn forget_ended_calls(&mut self) {
        while let Some((_, id)) = self.ended.pop_front_if(|(at, _)| *at <= self.now.at) {
            if !self.calls.has_ended(id) {
                continue;
            }
            let is_waiting = |key: &Key| {
                self.own.contains_key(key) || self.parked.contains(key) || self.timers.is_set(key)
            };
            if self.sessions.find(Link::Call(id)).any(is_waiting) {
                self.ended.push_back((self.now.at + ENDED_CALL_STAYS, id));
            } else {
                self.calls.remove(id);
            }
        }
    }
}
