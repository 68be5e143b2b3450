//! The credit sessions of one node, as a machine without I/O.
//!
//! Each input marks the sessions that it concerns, and `visit.rs` then brings each of them up to date. Only a
//! stop, or the end of the configuration, looks at all of them.

mod entry;
mod visit;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use sbc_config::interconnect::{OnFailure, PrepaidConfig};
use sbc_core::call_id::CallId;
use sbc_core::consult::Charge;
use sbc_core::contract::WallClock;
use sbc_diameter::{CreditAnswer, SUCCESS, ServerRequest};
use sbc_store::table::{Row, RowNews, Table};

use crate::calls::Calls;
use crate::contract::{Cluster, Input, Output, Ticket};
use crate::index::{Index, Link};
use crate::session::{NOT_APPLICABLE, Parties, Session};
use entry::{Entry, Exchange};

/// The pause before a request without an answer is repeated.
const RETRY: Duration = Duration::from_secs(2);
/// The pause before the next look at something that no input announces.
const AGAIN: Duration = Duration::from_millis(250);
/// The time that the core gets, after a lease has come back, to report which calls were silent or have moved.
const LEASE_SETTLES: Duration = Duration::from_millis(500);
/// The row of a call that has come from another node may arrive after that call has ended.
const ENDED_CALL_STAYS: Duration = Duration::from_secs(10);

/// The key of a session's row.
type Key = Arc<str>;

/// The realm is left out, because the name of an item is short.
fn key_of(session_id: &str) -> &str {
    session_id.split_once(';').map_or(session_id, |(_, rest)| rest)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Lease {
    Held,
    /// Another node may have taken the calls over, so this one only watches.
    Lost,
    BackSince(Instant),
}

/// Call [`handle`](Charger::handle), drain [`poll`](Charger::poll), and call `handle` again at the
/// [`deadline`](Charger::deadline) or when the cluster's state changes.
pub(crate) struct Charger {
    node: u64,
    config: Option<PrepaidConfig>,
    /// The sessions of all nodes.
    rows: Table<Session>,
    /// The sessions of this node, which may be ahead of their rows.
    own: BTreeMap<Key, Entry>,
    /// All sessions by their call, their leg and their owner.
    sessions: Index<Key>,
    calls: Calls,
    /// The calls that have ended, in that order, each with the time at which it may be forgotten.
    ended: VecDeque<(Instant, CallId)>,
    /// The sessions with an open write.
    writing: BTreeSet<Key>,
    /// The sessions for the next visits: at once, when the lease is held, and at a time.
    due: BTreeSet<Key>,
    parked: BTreeSet<Key>,
    timers: BTreeSet<(Instant, Key)>,
    timer_of: BTreeMap<Key, Instant>,
    /// The sessions that wait to see whether their calls go on somewhere, since the record was first missed.
    absent_since: BTreeMap<Key, Instant>,
    lease: Lease,
    live_nodes: Vec<u64>,
    now: WallClock,
    out: VecDeque<Output>,
    /// The visits of sessions so far.
    #[cfg(test)]
    pub(crate) visits: u64,
}

impl Charger {
    pub(crate) fn new(node: u64, now: WallClock) -> Charger {
        Charger {
            node,
            config: None,
            rows: Table::default(),
            own: BTreeMap::new(),
            sessions: Index::default(),
            calls: Calls::default(),
            ended: VecDeque::new(),
            writing: BTreeSet::new(),
            due: BTreeSet::new(),
            parked: BTreeSet::new(),
            timers: BTreeSet::new(),
            timer_of: BTreeMap::new(),
            absent_since: BTreeMap::new(),
            lease: Lease::Held,
            live_nodes: Vec::new(),
            now,
            out: VecDeque::new(),
            #[cfg(test)]
            visits: 0,
        }
    }

    pub(crate) fn handle(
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
        let expired = self.timers.iter().take_while(|(at, _)| *at <= now.at);
        self.due.extend(expired.map(|(_, key)| Arc::clone(key)));
        while let Some(key) = self.due.pop_first() {
            self.visit(cluster, &key);
        }
        self.forget_ended_calls();
        debug_assert_eq!(self.timers.len(), self.timer_of.len());
        debug_assert!(self.absent_since.len() <= self.timers.len());
    }

    pub(crate) fn poll(&mut self) -> Option<Output> {
        self.out.pop_front()
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        let lease = (!self.parked.is_empty()).then(|| self.now.at + AGAIN);
        let timer = self.timers.first().map(|(at, _)| *at);
        [lease, timer, self.ended.front().map(|(at, _)| *at)].into_iter().flatten().min()
    }

    /// The number of this node's sessions.
    pub(crate) fn sessions(&self) -> usize {
        self.own.len()
    }

    pub(crate) fn has_session(&self, id: &str) -> bool {
        self.own.contains_key(key_of(id))
    }

    /// Whether no node has a session.
    pub(crate) fn is_idle(&self) -> bool {
        self.rows.is_empty() && self.sessions.is_empty()
    }

    #[cfg(test)]
    pub(crate) fn has_calls(&self) -> bool {
        !self.calls.is_empty()
    }

    /// Whether a node that stops has reported all calls that it can.
    pub(crate) fn has_reported_all(&self) -> bool {
        let is_owed = |(key, entry): (&Key, &Entry)| {
            let has_ended = entry.session.ended_ms().is_some()
                || self.absent_since.contains_key(key)
                || self.calls.of(&entry.session).is_some_and(|call| call.was_last_here());
            has_ended && !matches!(entry.exchange, Exchange::Failed { .. })
        };
        self.lease == Lease::Lost || !self.own.iter().any(is_owed)
    }

    fn follow_cluster(&mut self, cluster: &dyn Cluster) {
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
            Input::Credit(ticket, charge, random) => self.authorise(ticket, &charge, random),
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
            Input::Rows(news) => self.take_rows(&news),
            Input::Answer { session, number, answer } => {
                self.take_answer(&key_of(&session).into(), number, answer.as_ref());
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
                for entry in self.own.values_mut() {
                    if matches!(entry.exchange, Exchange::Failed { .. }) {
                        entry.exchange = Exchange::Unsure;
                    }
                }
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

    /// The reply about credit that no server has decided on.
    fn without_answer(&self) -> Result<(), u16> {
        match self.config.as_ref().map(|config| config.on_failure) {
            Some(OnFailure::Continue) => Ok(()),
            Some(OnFailure::Terminate) | None => Err(503),
        }
    }

    /// Begins a session. It gets its row when the server has accepted it.
    fn authorise(&mut self, ticket: Ticket, charge: &Charge, random: u32) {
        let Some(config) = self.config.as_ref().filter(|_| self.own.len() < Session::KIND.rows_max)
        else {
            return self.out.push_back(Output::Reply(ticket, self.without_answer()));
        };
        let id = format!("{};{};{random}", config.peers.origin_realm, charge.id);
        let key = Key::from(key_of(&id));
        let session = Session::new(id, self.node, charge.id.0, Parties::of(charge));
        self.out.extend(session.request(config, false).map(Box::new).map(Output::Request));
        self.own.insert(key.clone(), Entry::new(session, Exchange::Initial(ticket), self.now));
        self.due.insert(key);
    }

    fn take_answer(&mut self, key: &Key, number: u32, answer: Option<&CreditAnswer>) {
        // The session may have gone to another node and come back meanwhile.
        let is_awaited = |entry: &&mut Entry| entry.session.open_number() == Some(number);
        let Some(entry) = self.own.get_mut(key).filter(is_awaited) else { return };
        self.due.insert(key.clone());
        entry.follow_clock(self.now);
        if let Exchange::Initial(ticket) = entry.exchange {
            return self.take_first_answer(key, ticket, answer);
        }
        entry.exchange = match answer {
            Some(answer) => {
                entry.session.take_answer(self.now.unix_ms, answer);
                Exchange::None
            }
            None => Exchange::Failed { again_at: self.now.at + RETRY },
        };
    }

    fn take_first_answer(&mut self, key: &Key, ticket: Ticket, answer: Option<&CreditAnswer>) {
        let Some(Entry { mut session, .. }) = self.own.remove(key) else { return };
        let Some(answer) = answer else {
            return self.out.push_back(Output::Reply(ticket, self.without_answer()));
        };
        let reply = match answer.result {
            SUCCESS if answer.granted_s > 0 => Ok(()),
            NOT_APPLICABLE => Ok(()),
            // DIAMETER_CREDIT_LIMIT_REACHED
            SUCCESS | 4012 => Err(402),
            _ => Err(403),
        };
        self.out.push_back(Output::Reply(ticket, reply));
        // A party pays only for its last target.
        self.end_unused(CallId(session.call), &session.parties);
        if answer.result == SUCCESS {
            session.take_clock(self.now.offset_ms);
            session.take_answer(self.now.unix_ms, answer);
            if reply.is_err() {
                session.end(0);
            }
            self.own.insert(key.clone(), Entry::new(session, Exchange::None, self.now));
        }
    }

    /// Ends this payer's earlier sessions for the call, with no time used.
    fn end_unused(&mut self, call: CallId, payer: &Parties) {
        for key in self.sessions.find(Link::Call(call)) {
            let Some(entry) = self.own.get_mut(key) else { continue };
            let is_new = matches!(entry.exchange, Exchange::Initial(_));
            if !is_new && entry.session.parties.has_payer_of(payer) {
                entry.session.end(0);
                self.due.insert(key.clone());
            }
        }
    }

    fn take_rows(&mut self, news: &RowNews) {
        let mut changed: BTreeSet<Key> = self.rows.take(news).into_keys().map(Key::from).collect();
        for (name, is_applied) in &news.written {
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
            let is_ours = || self.rows.get(&key).is_some_and(|row| row.owner == self.node);
            if self.own.contains_key(&key)
                && !is_ours()
                && let Some(lost) = self.own.remove(&key)
                && lost.has_row
                && !lost.session.is_over()
            {
                self.calls.overrule(CallId(lost.session.call));
            }
            self.due.insert(key);
        }
    }

    fn set_timer(&mut self, key: &Key, at: Option<Instant>) {
        if let Some(former) = self.timer_of.remove(key) {
            self.timers.remove(&(former, key.clone()));
        }
        if let Some(at) = at {
            self.timer_of.insert(key.clone(), at);
            self.timers.insert((at, key.clone()));
        }
    }

    /// A call stays as long as a session of this node may need its end.
    fn forget_ended_calls(&mut self) {
        while let Some((_, id)) = self.ended.pop_front_if(|(at, _)| *at <= self.now.at) {
            if !self.calls.has_ended(id) {
                continue;
            }
            let is_waiting = |key: &Key| self.own.contains_key(key) || self.parked.contains(key);
            if self.sessions.find(Link::Call(id)).any(is_waiting) {
                self.ended.push_back((self.now.at + ENDED_CALL_STAYS, id));
            } else {
                self.calls.remove(id);
            }
        }
    }
}
