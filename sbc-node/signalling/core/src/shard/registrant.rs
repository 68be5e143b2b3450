//! Registers with the trunks that require it (RFC 3261 §10.2). One shard of a node does this for
//! all shards. In a cluster one node is responsible for each registration: the edge assigns them by
//! [`Duties`], and the next node continues from what the previous one stored.
//!
//! ```text
//! Standby ── duty ──▶ Waiting ── due ──▶ Resolving ── targets ──▶ Sent ─┬─ 200 ──▶ Waiting (refresh)
//!    ▲                   ▲                                        ▲     ├─ 401 407 423 ── again ──┐
//!    │                   └────────── next peer, or back-off ──────│─────┴─ failure                 │
//!    └─────────── withdrawn, or the duty is another node's ───────└───────────────────────────────┘
//! ```
//!
//! Requests go only to the peers of the trunk; a redirection counts as a failure. After a timeout
//! or 503 the next address is tried at once, then the next peer; after three other failures in a
//! row the next peer. Between rounds the waiting time doubles (RFC 5626 §4.5). A registration whose
//! connection breaks is made again: see `registrant_connection.rs`.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use hashbrown::HashMap;
use rand::Rng;
use sbc_base::backoff::Backoff;
use slab::Slab;

use super::own_requests::OwnCx;
use crate::b2bua::auth::why_unanswered;
use crate::b2bua::invite_dialog::{CHALLENGES_MAX, ChallengeAnswer, answer_for};
use crate::b2bua::routes_in;
use crate::contract::{Duties, HeldRegistration, Output, ResolveError, ResolveId};
use crate::ids::ShardHint;
use crate::net::{Listener, Target};
use crate::registrar::expiry_of;
use crate::routing::{Account, RegisterConfig, Registration, RegistrationState, Trunk};
use crate::servers::{Precedence, Server};
use crate::sip::{HeaderName, Message};
use crate::timer::{TimerKey, TimerWheel};

#[path = "registrant_connection.rs"]
mod connection;
#[path = "registrant_report.rs"]
mod report;
#[path = "registrant_wire.rs"]
mod wire;

/// Marks resolutions as the registrant's.
const RESOLVE: u64 = 1 << 62;
const SERIAL: u32 = (1 << 27) - 1;

/// An address that gives no final response for this long counts as silent.
const ANSWER_TIME: Duration = Duration::from_secs(10);
/// Failures in a row after which the next peer is tried.
const ERRORS_MAX: u32 = 3;
/// The CSeq increment after a takeover. It exceeds the number of requests that the other node can
/// have sent since it last stored its CSeq.
const CSEQ_STEP: u32 = 1_000;
/// The first requests are spread over this time, multiplied by the number of registrations.
const SPREAD: Duration = Duration::from_millis(5);
/// Upper limit for the expiry that a registrar grants or demands.
const LONGEST: Duration = Duration::from_secs(7 * 86_400);
/// Upper limit for `Retry-After`.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(3_600);

/// The purpose of a request.
#[derive(Clone, Debug)]
enum Goal {
    Register,
    /// Removes a contact: our own at the end, or the one that another node registered.
    Remove(Box<str>),
}

enum Phase {
    Standby,
    Waiting {
        at: Instant,
    },
    Resolving,
    /// The REGISTER went to `target`; `rest` are the targets still to try. `challenges` is the
    /// number of challenges answered in this round.
    Sent {
        goal: Goal,
        target: Target,
        rest: Vec<Target>,
        challenges: u8,
    },
}

/// The handling of an entry after its contact has been removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Leaving {
    No,
    /// The entry stays, because the duty may come back.
    Pause,
    /// The entry is deleted: it is no longer configured.
    Gone,
}

/// The contact that the registrar holds for us.
struct RegisteredContact {
    contact: Box<str>,
    target: Target,
    until: Instant,
    /// The time since which the contact has been registered by the same connection.
    since: Instant,
    /// The connection of the registration is gone, and with it the flow for incoming calls.
    cut: bool,
}

/// One address of record at one trunk.
struct Entry {
    trunk: Arc<Trunk>,
    config: RegisterConfig,
    /// The addresses of the trunk's interface, from which the Contact is made.
    listeners: Vec<Listener>,
    shared: Arc<Registration>,
    phase: Phase,
    leaving: Leaving,
    /// The serial number of the latest request: responses to older ones are ignored.
    serial: u32,
    timer: Option<TimerKey>,
    call_id: Box<str>,
    cseq: u32,
    /// Index of the current peer, number of peers that were silent in this round, and failures in a
    /// row at this peer and in total.
    peer: usize,
    silent: usize,
    errors: u32,
    failures: u32,
    /// The number of times in a row that the connection broke soon after the registration.
    breaks: u32,
    /// The expiry that we ask for; a registrar may insist on more (423).
    expires_s: u32,
    /// Answers to the latest challenges, used again with the next nonce count.
    answers: Vec<ChallengeAnswer>,
    held: Option<RegisteredContact>,
    /// A contact of another node or of an earlier configuration that has to be removed.
    inherited: Option<Box<str>>,
}

impl Entry {
    fn is_held(&self, now: Instant) -> bool {
        self.held.as_ref().is_some_and(|held| held.until > now)
    }
}

type Key = (Arc<str>, Arc<str>);

/// Keeps a node's registrations with trunks. Its outputs are [`Output::Resolve`], [`Output::Store`],
/// [`Output::KeepServerConnection`] and [`Event::TrunkRegistration`](crate::contract::Event::TrunkRegistration).
pub(crate) struct Registrant {
    hint: ShardHint,
    entries: Slab<Entry>,
    wheel: TimerWheel<u32>,
    /// `None` on a standalone node, which is responsible for all registrations.
    duties: Option<HashMap<Key, Option<HeldRegistration>>>,
    draining: bool,
    outputs: VecDeque<Output>,
}

impl Registrant {
    /// A registrant of the shard that `hint` names. `standalone`: the node is not in a cluster.
    pub(crate) fn new(now: Instant, hint: ShardHint, standalone: bool) -> Self {
        Registrant {
            hint,
            entries: Slab::new(),
            wheel: TimerWheel::new(now),
            duties: (!standalone).then(HashMap::new),
            draining: false,
            outputs: VecDeque::new(),
        }
    }

    /// Applies the registrations of the routing table: withdraws the removed ones and renews the
    /// changed ones.
    pub(crate) fn configure(&mut self, cx: &mut OwnCx<'_>) {
        let table = cx.routing.table().clone();
        let staying = self.entries.iter().filter(|(_, entry)| entry.leaving != Leaving::Gone);
        let mut known: HashMap<_, usize> = staying
            .map(|(index, entry)| ((entry.trunk.name().clone(), entry.config.aor.clone()), index))
            .collect();
        for trunk in table.trunks() {
            for (config, shared) in trunk.registrations() {
                match known.remove(&(trunk.name().clone(), config.aor.clone())) {
                    Some(index) => self.update(cx, index, trunk, config, shared),
                    None => self.add(cx, trunk, config, shared),
                }
            }
        }
        let mut gone: Vec<usize> = known.into_values().collect();
        gone.sort_unstable();
        for index in gone {
            self.leave(cx, index, Leaving::Gone);
        }
    }

    /// Takes over the registrations that this node is responsible for from now on.
    pub(crate) fn take_duties(&mut self, cx: &mut OwnCx<'_>, duties: Duties) {
        let all = duties.all.into_iter().map(|d| ((d.trunk, d.aor), d.before));
        self.duties = Some(all.collect());
        for index in self.configured() {
            let Some(entry) = self.entries.get(index) else { continue };
            let active = !matches!(entry.phase, Phase::Standby);
            match (active, self.has_duty(index)) {
                (false, true) => self.take_up(cx, index),
                (true, false) if duties.withdraw => self.leave(cx, index, Leaving::Pause),
                (true, false) => self.stand_by(index, RegistrationState::Standby),
                (true, true) | (false, false) => {}
            }
        }
    }

    /// A standalone node that drains withdraws everything, and registers again when the drain is
    /// cancelled. In a cluster the duties decide instead.
    pub(crate) fn drain(&mut self, cx: &mut OwnCx<'_>, on: bool) {
        if self.duties.is_some() || self.draining == on {
            return;
        }
        self.draining = on;
        for index in self.configured() {
            match on {
                true => self.leave(cx, index, Leaving::Pause),
                false if self.entries.get(index).is_some_and(|e| e.leaving == Leaving::No) => {
                    self.take_up(cx, index);
                }
                // [`Self::removed`] registers the entry again once the withdrawal is done.
                false => {}
            }
        }
    }

    /// Number of registrations that are being withdrawn.
    pub(crate) fn leaving(&self) -> usize {
        self.entries.iter().filter(|(_, entry)| entry.leaving != Leaving::No).count()
    }

    /// Starts the registrations and refreshes that are due.
    pub(crate) fn handle_tick(&mut self, cx: &mut OwnCx<'_>) {
        while let Some((_, index)) = self.wheel.pop(cx.now) {
            let index = index as usize;
            let Some(entry) = self.entries.get_mut(index) else { continue };
            entry.timer = None;
            let Phase::Waiting { at } = entry.phase else { continue };
            self.lapse(cx, index);
            match at <= cx.now {
                true => self.begin(cx, index),
                false => {
                    self.keep_alive(cx, index);
                    self.arm(cx.now, index, at);
                }
            }
        }
    }

    /// Handles the answer to a resolution; `false` if it does not belong to the registrant.
    pub(crate) fn resolved(
        &mut self,
        cx: &mut OwnCx<'_>,
        id: ResolveId,
        result: &Result<Vec<Target>, ResolveError>,
    ) -> bool {
        if id.0 & RESOLVE == 0 || id.0 >> 63 != 0 {
            return false;
        }
        let Some(index) = self.index(id.0 & !RESOLVE) else { return true };
        let Some(entry) = self.entries.get(index) else { return true };
        if !matches!(entry.phase, Phase::Resolving) {
            return true;
        }
        let found = result.as_deref().unwrap_or_default();
        let interface = entry.trunk.config.interface;
        if !found.is_empty() {
            cx.routing.learn(cx.now, &entry.trunk, entry.peer, found);
        }
        // A refresh goes to the same server.
        let held = entry.held.as_ref().filter(|held| !held.cut);
        let registered = held.map(|held| Server::new(interface, &held.target));
        let mut targets = found.to_vec();
        cx.routing.servers().arrange(
            cx.now,
            interface,
            registered,
            Precedence::OtherRequest,
            &mut targets,
        );
        self.send(cx, index, Goal::Register, targets, 503);
        true
    }

    /// Handles a response to the REGISTER with the id `name`.
    pub(crate) fn response(&mut self, cx: &mut OwnCx<'_>, name: u64, message: &Message) {
        let status = message.status().unwrap_or(0);
        let Some(index) = self.index(name) else { return };
        let Some(Entry { phase: Phase::Sent { goal, target, .. }, .. }) = self.entries.get(index)
        else {
            return;
        };
        let goal = goal.clone();
        let target = *target;
        match (status, goal) {
            (..200, _) => {}
            (401 | 407, goal) => {
                if !self.answer(cx, index, goal.clone(), target, message) {
                    self.note_problem(index, |trunk| why_unanswered(trunk, message));
                    self.refused(cx, index, goal, status, None);
                }
            }
            (200..=299, Goal::Register) => self.accepted(cx, index, target, message),
            (_, Goal::Remove(_)) => self.removed(cx, index),
            (423, goal) => {
                if !self.lengthen(cx, index, target, message) {
                    self.refused(cx, index, goal, status, None);
                }
            }
            (408 | 503, goal) => self.next_target(cx, index, goal, status),
            (_, goal) => {
                self.note_problem(index, |_| String::new());
                let wait = message.number(HeaderName::RetryAfter).ok().flatten();
                self.refused(cx, index, goal, status, wait);
            }
        }
    }

    /// Handles a request that got no answer (408) or could not be sent (503).
    pub(crate) fn failed(&mut self, cx: &mut OwnCx<'_>, name: u64, status: u16, why: &str) {
        let Some(index) = self.index(name) else { return };
        self.note_problem(index, |_| why.to_owned());
        if let Some(Entry { phase: Phase::Sent { goal, target, .. }, trunk, .. }) =
            self.entries.get(index)
        {
            let goal = goal.clone();
            let server = Server::new(trunk.config.interface, target);
            cx.routing.servers().note_silence(cx.now, server);
            self.next_target(cx, index, goal, status);
        }
    }

    pub(crate) fn poll(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.wheel.deadline()
    }

    /// Indices of all entries that are still configured.
    fn configured(&self) -> Vec<usize> {
        let stays = |(_, entry): &(usize, &Entry)| entry.leaving != Leaving::Gone;
        self.entries.iter().filter(stays).map(|(index, _)| index).collect()
    }

    fn add(
        &mut self,
        cx: &mut OwnCx<'_>,
        trunk: &Arc<Trunk>,
        config: &RegisterConfig,
        shared: &Arc<Registration>,
    ) {
        let index = self.entries.insert(Entry {
            trunk: trunk.clone(),
            config: config.clone(),
            listeners: cx.listeners_of(trunk),
            shared: shared.clone(),
            phase: Phase::Standby,
            leaving: Leaving::No,
            // Starts at random, because the slab reuses indices and a late answer may be for the
            // previous entry.
            serial: cx.txn.ids().rng().next_u32() & SERIAL,
            timer: None,
            call_id: cx.txn.ids().call_id(self.hint).as_str().into(),
            cseq: 0,
            peer: 0,
            silent: 0,
            errors: 0,
            failures: 0,
            breaks: 0,
            expires_s: seconds(config.expires),
            answers: Vec::new(),
            held: None,
            inherited: None,
        });
        if self.has_duty(index) {
            self.take_up(cx, index);
        }
    }

    fn update(
        &mut self,
        cx: &mut OwnCx<'_>,
        index: usize,
        trunk: &Arc<Trunk>,
        config: &RegisterConfig,
        shared: &Arc<Registration>,
    ) {
        let Some(entry) = self.entries.get_mut(index) else { return };
        let old = &entry.trunk.config;
        let new = &trunk.config;
        let listeners = cx.listeners_of(trunk);
        let same = entry.config == *config
            && entry.listeners == listeners
            && old.credentials == new.credentials
            && old.dialect.contact_host == new.dialect.contact_host
            && (old.interface, &old.peers) == (new.interface, &new.peers);
        entry.trunk = trunk.clone();
        entry.shared = shared.clone();
        if same {
            return;
        }
        entry.config = config.clone();
        entry.listeners = listeners;
        entry.expires_s = seconds(config.expires);
        entry.peer = 0;
        entry.silent = 0;
        entry.errors = 0;
        entry.failures = 0;
        entry.answers.clear();
        if !matches!(entry.phase, Phase::Standby) && entry.leaving == Leaving::No {
            self.begin(cx, index);
        }
    }

    fn has_duty(&self, index: usize) -> bool {
        let Some(entry) = self.entries.get(index) else { return false };
        match &self.duties {
            None => !self.draining,
            Some(duties) => {
                duties.contains_key(&(entry.trunk.name().clone(), entry.config.aor.clone()))
            }
        }
    }

    /// Starts a registration, continuing that of another node if there was one.
    fn take_up(&mut self, cx: &mut OwnCx<'_>, index: usize) {
        let spread = SPREAD * u32::try_from(self.entries.len()).unwrap_or(u32::MAX);
        let Some(entry) = self.entries.get_mut(index) else { return };
        let key = (entry.trunk.name().clone(), entry.config.aor.clone());
        let before = self.duties.as_mut().and_then(|d| d.get_mut(&key)).and_then(Option::take);
        if let Some(before) = before {
            let live = before.until_ms > cx.clock.unix_ms(cx.now);
            let account = before.account(entry.trunk.config.interface).filter(|_| live);
            entry.shared.change(|s| s.account = account.map(Arc::new));
            entry.call_id = before.call_id;
            entry.cseq = before.cseq.saturating_add(CSEQ_STEP);
            entry.inherited = live.then_some(before.contact);
        }
        self.report(index, RegistrationState::Trying, None);
        let wait = cx.random_below(spread);
        self.wait(cx, index, wait);
    }

    /// Stops without notifying the registrar.
    fn stand_by(&mut self, index: usize, state: RegistrationState) {
        let Some(entry) = self.entries.get_mut(index) else { return };
        entry.serial = entry.serial.wrapping_add(1) & SERIAL;
        entry.phase = Phase::Standby;
        entry.leaving = Leaving::No;
        entry.held = None;
        entry.inherited = None;
        entry.silent = 0;
        entry.errors = 0;
        entry.failures = 0;
        entry.answers.clear();
        if let Some(timer) = entry.timer.take() {
            self.wheel.cancel(timer);
        }
        self.report(index, state, None);
    }

    /// Withdraws our contact, if there is one.
    fn leave(&mut self, cx: &mut OwnCx<'_>, index: usize, how: Leaving) {
        let Some(entry) = self.entries.get_mut(index) else { return };
        let idle = matches!(entry.phase, Phase::Standby) && how == Leaving::Pause;
        if idle || entry.leaving == Leaving::Gone {
            return;
        }
        let under_way = entry.leaving == Leaving::Pause;
        entry.leaving = how;
        if under_way || matches!(entry.phase, Phase::Sent { goal: Goal::Register, .. }) {
            // The response to the pending request decides whether there is a contact to withdraw.
            return;
        }
        match entry.is_held(cx.now) {
            true => self.begin(cx, index),
            false => self.removed(cx, index),
        }
    }

    fn begin(&mut self, cx: &mut OwnCx<'_>, index: usize) {
        let Some(entry) = self.entries.get_mut(index) else { return };
        if let Some(timer) = entry.timer.take() {
            self.wheel.cancel(timer);
        }
        if entry.leaving != Leaving::No {
            let own = entry.held.as_ref().map(|held| (held.contact.clone(), held.target));
            let Some((contact, target)) = own else { return self.removed(cx, index) };
            return self.send(cx, index, Goal::Remove(contact), vec![target], 503);
        }
        let interface = entry.trunk.config.interface;
        let peers = &entry.trunk.config.peers;
        let Some(query) = peers.get(entry.peer).map(|p| p.resolve_query(interface)) else {
            return self.refused(cx, index, Goal::Register, 503, None);
        };
        entry.phase = Phase::Resolving;
        entry.serial = entry.serial.wrapping_add(1) & SERIAL;
        let id = ResolveId(RESOLVE | name(index, entry.serial));
        self.outputs.push_back(Output::Resolve { id, query });
    }

    /// Sends to the first target that accepts the request. If there is none, `status` is the
    /// failure.
    fn send(
        &mut self,
        cx: &mut OwnCx<'_>,
        index: usize,
        goal: Goal,
        targets: Vec<Target>,
        status: u16,
    ) {
        let mut rest = targets.into_iter();
        while let Some(target) = rest.next() {
            if self.ask(cx, index, &goal, target).is_some()
                && let Some(entry) = self.entries.get_mut(index)
            {
                let rest = rest.collect();
                entry.phase = Phase::Sent { goal, target, rest, challenges: 0 };
                return;
            }
        }
        self.unreachable(cx, index, goal, status);
    }

    fn next_target(&mut self, cx: &mut OwnCx<'_>, index: usize, goal: Goal, status: u16) {
        let Some(Entry { phase: Phase::Sent { rest, .. }, .. }) = self.entries.get_mut(index)
        else {
            return;
        };
        let rest = std::mem::take(rest);
        self.send(cx, index, goal, rest, status);
    }

    /// No address of the peer answers: try the next peer, and after all of them wait.
    fn unreachable(&mut self, cx: &mut OwnCx<'_>, index: usize, goal: Goal, status: u16) {
        let Some(entry) = self.entries.get_mut(index) else { return };
        if matches!(goal, Goal::Remove(_)) {
            return self.removed(cx, index);
        }
        let peers = entry.trunk.config.peers.len();
        entry.next_peer();
        entry.silent += 1;
        if entry.silent < peers && entry.leaving == Leaving::No {
            return self.begin(cx, index);
        }
        entry.silent = 0;
        self.refused(cx, index, goal, status, None);
    }

    /// Handles the final failure of a round.
    fn refused(
        &mut self,
        cx: &mut OwnCx<'_>,
        index: usize,
        goal: Goal,
        status: u16,
        retry_after_s: Option<u32>,
    ) {
        let Some(entry) = self.entries.get_mut(index) else { return };
        if matches!(goal, Goal::Remove(_)) || entry.leaving != Leaving::No {
            return self.removed(cx, index);
        }
        entry.errors += 1;
        entry.failures = entry.failures.saturating_add(1);
        if entry.errors >= ERRORS_MAX {
            entry.next_peer();
        }
        let backoff = Backoff::new(entry.config.retry, entry.config.retry_max);
        let doubled = backoff.nth(entry.failures - 1);
        entry.shared.change(|s| s.failed += 1);
        let reachable = entry.held.as_ref().is_some_and(|held| !held.cut && held.until > cx.now);
        let state =
            if reachable { RegistrationState::Registered } else { RegistrationState::Failed };
        self.lapse(cx, index);
        self.report(index, state, Some(status));
        // Wait between half and all of the back-off, so that nodes that lost the same registrar do
        // not retry together.
        let wait = doubled / 2 + cx.random_below(doubled / 2);
        let asked = Duration::from_secs(retry_after_s.unwrap_or(0).into()).min(RETRY_AFTER_MAX);
        self.wait(cx, index, wait.max(asked));
    }

    /// Drops a registration that has expired.
    fn lapse(&mut self, cx: &mut OwnCx<'_>, index: usize) {
        let Some(entry) = self.entries.get_mut(index) else { return };
        if entry.held.is_some() && !entry.is_held(cx.now) {
            entry.held = None;
            self.report(index, RegistrationState::Failed, None);
        }
    }

    fn accepted(&mut self, cx: &mut OwnCx<'_>, index: usize, target: Target, message: &Message) {
        let Some(contact) = self.contact(cx, index, &target) else { return };
        let Some(entry) = self.entries.get_mut(index) else { return };
        let granted = expiry_of(message, &contact, entry.expires_s);
        if granted == 0 {
            // The registrar answered but did not keep our contact.
            return self.refused(cx, index, Goal::Register, 200, None);
        }
        entry.silent = 0;
        entry.errors = 0;
        entry.failures = 0;
        let until = cx.now + Duration::from_secs(granted.into()).min(LONGEST);
        let before = entry.held.as_ref().filter(|held| held.target == target && !held.cut);
        let since = before.map_or(cx.now, |held| held.since);
        let contact_held =
            RegisteredContact { contact: contact.clone(), target, until, since, cut: false };
        let old = entry.held.replace(contact_held);
        let old = old.map(|held| held.contact).or_else(|| entry.inherited.take());
        let interface = entry.trunk.config.interface;
        let account = Arc::new(Account {
            server: Server::new(interface, &target),
            routes: routes_in(message, HeaderName::ServiceRoute),
        });
        entry.shared.change(|s| {
            s.accepted += 1;
            s.registrar = Some(target.addr);
            s.expires = Some(until);
            s.account = Some(account);
        });
        if target.transport.is_reliable() {
            self.outputs.push_back(Output::KeepServerConnection { interface, target, until });
        }
        self.report(index, RegistrationState::Registered, None);
        self.write(cx, index);
        let Some(entry) = self.entries.get_mut(index) else { return };
        if entry.leaving != Leaving::No {
            return self.begin(cx, index);
        }
        entry.inherited = None;
        match old.filter(|old| *old != contact) {
            Some(old) => self.send(cx, index, Goal::Remove(old), vec![target], 503),
            None => self.wait_for_refresh(cx, index),
        }
    }

    /// A contact was removed, or could not be removed and will expire by itself.
    fn removed(&mut self, cx: &mut OwnCx<'_>, index: usize) {
        let Some(entry) = self.entries.get_mut(index) else { return };
        match entry.leaving {
            Leaving::No => self.wait_for_refresh(cx, index),
            Leaving::Pause => {
                self.stand_by(index, RegistrationState::Withdrawn);
                self.write(cx, index);
                if self.has_duty(index) {
                    self.take_up(cx, index);
                }
            }
            Leaving::Gone => {
                self.stand_by(index, RegistrationState::Withdrawn);
                self.write(cx, index);
                self.entries.remove(index);
            }
        }
    }

    /// Answers a challenge for a realm that the trunk has credentials for; `false` if it has none
    /// or they were already refused.
    fn answer(
        &mut self,
        cx: &mut OwnCx<'_>,
        index: usize,
        goal: Goal,
        target: Target,
        message: &Message,
    ) -> bool {
        let Some(entry) = self.entries.get_mut(index) else { return false };
        let Phase::Sent { challenges, .. } = &mut entry.phase else { return false };
        let round = *challenges;
        let Some(answer) = answer_for(&entry.trunk, message, 0) else { return false };
        let same = |a: &ChallengeAnswer| {
            a.header == answer.header && a.answerer.realm() == answer.answerer.realm()
        };
        // The first challenge of a round does not mean that the credentials were refused: the
        // request before it used a nonce of an earlier round.
        let refused = round > 0 && entry.answers.iter().any(same) && !answer.answerer.is_stale();
        if refused || round >= CHALLENGES_MAX {
            entry.answers.clear();
            return false;
        }
        entry.answers.retain(|a| !same(a));
        entry.answers.push(answer);
        if self.ask(cx, index, &goal, target).is_none() {
            return false;
        }
        if let Some(Entry { phase: Phase::Sent { challenges, .. }, .. }) =
            self.entries.get_mut(index)
        {
            *challenges = round + 1;
        }
        true
    }

    /// After a 423, repeats the request with the expiry that the registrar insists on.
    fn lengthen(
        &mut self,
        cx: &mut OwnCx<'_>,
        index: usize,
        target: Target,
        message: &Message,
    ) -> bool {
        let min = message.number(HeaderName::MinExpires).ok().flatten();
        let Some(entry) = self.entries.get_mut(index) else { return false };
        let longest = seconds(LONGEST);
        let Some(min) = min.filter(|min| *min > entry.expires_s && *min <= longest) else {
            return false;
        };
        entry.expires_s = min;
        self.ask(cx, index, &Goal::Register, target).is_some()
    }

    /// Schedules the refresh: at half of a short grant, ten minutes before the end of a long one
    /// (3GPP TS 24.229 §5.1.1.4.1), and up to a tenth earlier at random.
    fn wait_for_refresh(&mut self, cx: &mut OwnCx<'_>, index: usize) {
        let Some(entry) = self.entries.get(index) else { return };
        let Some(held) = &entry.held else { return };
        let left = held.until.saturating_duration_since(cx.now);
        let long = Duration::from_secs(1_200);
        let most = if left > long { left - long / 2 } else { left / 2 };
        let wait = most - cx.random_below(most / 10);
        self.wait(cx, index, wait.max(Duration::from_millis(500)));
    }

    fn wait(&mut self, cx: &mut OwnCx<'_>, index: usize, time: Duration) {
        let at = cx.now + time;
        if let Some(entry) = self.entries.get_mut(index) {
            entry.phase = Phase::Waiting { at };
        }
        self.arm(cx.now, index, at);
    }

    /// Sets the timer for `at`, or for the end of the registration or a keepalive if that comes first.
    fn arm(&mut self, now: Instant, index: usize, at: Instant) {
        let Some(entry) = self.entries.get_mut(index) else { return };
        let at = entry.keepalive().map_or(at, |(_, pause)| at.min(now + pause));
        let at = entry.held.as_ref().map_or(at, |held| held.until.min(at));
        let Ok(number) = u32::try_from(index) else { return };
        let key = self.wheel.insert(at, number);
        if let Some(old) = entry.timer.replace(key) {
            self.wheel.cancel(old);
        }
    }

    /// The index of the entry for a request id; `None` if a newer request has been sent since.
    fn index(&self, name: u64) -> Option<usize> {
        let index = usize::try_from(name & u64::from(u32::MAX)).ok()?;
        let current = |entry: &&Entry| u64::from(entry.serial) == name >> 32;
        self.entries.get(index).filter(current).map(|_| index)
    }
}

impl Entry {
    fn next_peer(&mut self) {
        let peers = self.trunk.config.peers.len().max(1);
        self.peer = (self.peer + 1) % peers;
        self.errors = 0;
        // A nonce of one registrar is useless to the next.
        self.answers.clear();
    }
}

fn name(index: usize, serial: u32) -> u64 {
    u64::from(serial) << 32 | (index as u64 & u64::from(u32::MAX))
}

fn seconds(time: Duration) -> u32 {
    u32::try_from(time.as_secs()).unwrap_or(u32::MAX).max(1)
}

#[cfg(test)]
#[path = "registrant_tests.rs"]
mod tests;
