//! The lease. A node may use its floating addresses only while a majority has recently confirmed a
//! leader, and that leader knows the node to be alive.
//!
//! ```text
//! node   t0 ─ ReadIndex(node, n) ──▶ leader notes "contact at t1", asks the majority "still leader?"
//!        t3 ◀──── answer ─────────── a majority said yes at t2
//!        lease until t0 + lease      declared down not before t1 + slack + handover, by this
//!                                    leader; by a later one as long after the last moment at
//!                                    which any of its voters can have said yes (`earlier_leases.rs`)
//! ```
//!
//! Since `lease < handover` and t0 ≤ t1 ≤ t2, the lease has run out before anyone may hand on what
//! the node held. The answer counts only once our tables have reached the index that it names, so
//! that this node already knows what it lost. A leader does not answer a node that it is declaring
//! down.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, AtomicU64, Ordering};
use std::time::Duration;

use raft::eraftpb::{Message, MessageType};
use tokio::sync::watch;

use super::{RaftNode, Time};
use crate::condition::Condition;
use crate::event::Event;
use crate::state::Next;
use crate::types::{DialogKey, NodeId};

/// The lease as other threads read it, without a lock.
#[derive(Clone, Debug, Default)]
pub(crate) struct LeaseCell(Arc<SharedLease>);

#[derive(Debug, Default)]
struct SharedLease {
    until: AtomicU64,
    /// See [`LeaseCell::term`].
    term: AtomicU64,
    /// Start of the hand-over delay.
    counts_from: AtomicU64,
    renewed: watch::Sender<()>,
    /// The last time at which proposals of this node left for a leader. They need no lease to be committed.
    proposed_at: AtomicU64,
    /// The packed [`Condition`] that the next request reports.
    condition: AtomicU16,
}

fn nanos(time: Time) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

impl LeaseCell {
    pub(crate) fn is_valid(&self, now: Time) -> bool {
        now < Duration::from_nanos(self.0.until.load(Ordering::Acquire))
    }

    /// The number of the unbroken run of leases that lasts at `now`; `None` without a lease.
    pub(crate) fn term(&self, now: Time) -> Option<u64> {
        if self.is_valid(now) {
            return Some(self.0.term.load(Ordering::Acquire));
        }
        // A renewal may end the lapse before any other thread has looked, so the first to see it ends the term.
        self.end_term();
        None
    }

    fn end_term(&self) {
        self.0.term.fetch_add(1, Ordering::AcqRel);
    }

    /// Whether a lease was granted and not revoked. It may have run out.
    pub(crate) fn was_granted(&self) -> bool {
        self.0.until.load(Ordering::Acquire) != 0
    }

    /// The part of the hand-over delay that has passed, if the lease still runs.
    pub(crate) fn age(&self, now: Time) -> Option<Duration> {
        let from = Duration::from_nanos(self.0.counts_from.load(Ordering::Acquire));
        self.is_valid(now).then(|| now.saturating_sub(from))
    }

    pub(crate) fn proposed_ago(&self, now: Time) -> Duration {
        now.saturating_sub(Duration::from_nanos(self.0.proposed_at.load(Ordering::Acquire)))
    }

    pub(crate) fn set_condition(&self, condition: Condition) {
        self.0.condition.store(condition.pack(), Ordering::Relaxed);
    }

    /// Changes with each confirmation.
    pub(crate) fn renewals(&self) -> watch::Receiver<()> {
        self.0.renewed.subscribe()
    }

    /// Ends the lease at once: the node has stopped.
    pub(crate) fn revoke(&self) {
        self.set(Grant::default());
        self.end_term();
    }

    fn set(&self, granted: Grant) {
        // With this order of stores, a reader may overestimate a confirmation's age but never
        // underestimate it.
        self.0.until.store(nanos(granted.until), Ordering::Release);
        self.0.counts_from.store(nanos(granted.counts_from), Ordering::Release);
    }
}

/// A lease: its end, and the earliest start of the leader's hand-over delay.
#[derive(Clone, Copy, Debug, Default)]
struct Grant {
    until: Time,
    counts_from: Time,
}

/// A node's request for a lease.
///
/// The other fields travel in the upper bits of the sequence number, which a leader of an earlier
/// release returns unchanged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct LeaseRequest {
    seq: u64,
    slack: Duration,
    lapsed: bool,
    /// Whether this is a renewal: the node has a lease and is applying entries.
    renews: bool,
    /// Whether the node has a short hand-over delay (`handover.rs`).
    short: bool,
    condition: Condition,
    /// Set in each request of a follower, and cleared in the answer by a leader that reads conditions.
    is_condition_unread: bool,
}

impl LeaseRequest {
    const LAPSED: u64 = 1 << 63;
    const SLACK_AT: u32 = 48;
    const RENEWS: u64 = 1 << 47;
    const SHORT: u64 = 1 << 46;
    const CONDITION_UNREAD: u64 = 1 << 45;
    /// The bits below it last for more than 40 years of requests.
    const CONDITION_AT: u32 = 45 - Condition::BITS;

    fn pack(self) -> u64 {
        let slack = u64::try_from(self.slack.as_millis()).unwrap_or(0).min(0x7fff);
        let lapsed = if self.lapsed { LeaseRequest::LAPSED } else { 0 };
        let renews = if self.renews { LeaseRequest::RENEWS } else { 0 };
        let short = if self.short { LeaseRequest::SHORT } else { 0 };
        let unread = if self.is_condition_unread { LeaseRequest::CONDITION_UNREAD } else { 0 };
        let condition = u64::from(self.condition.pack()) << LeaseRequest::CONDITION_AT;
        lapsed | slack << LeaseRequest::SLACK_AT | renews | short | unread | condition | self.seq
    }

    fn unpack(word: u64) -> LeaseRequest {
        let slack = Duration::from_millis(word >> LeaseRequest::SLACK_AT & 0x7fff).min(SLACK_MAX);
        let condition = (word & (LeaseRequest::CONDITION_UNREAD - 1)) >> LeaseRequest::CONDITION_AT;
        LeaseRequest {
            seq: word & ((1 << LeaseRequest::CONDITION_AT) - 1),
            slack,
            lapsed: word & LeaseRequest::LAPSED != 0,
            renews: word & LeaseRequest::RENEWS != 0,
            short: word & LeaseRequest::SHORT != 0,
            condition: Condition::unpack(u16::try_from(condition).unwrap_or(0)),
            is_condition_unread: word & LeaseRequest::CONDITION_UNREAD != 0,
        }
    }
}

const RENEW_EVERY: Duration = Duration::from_millis(100);
/// The interval at which to renew the lease, and for how long, while an address waits for a fresh
/// confirmation. An address is put on its device only by a confirmation that is at most a few
/// hundredths of a second old; on a busy machine one may come too late.
const FAST_RENEW_EVERY: Duration = Duration::from_millis(20);
const FAST_RENEW: Duration = Duration::from_millis(400);
/// A confirmation that takes no longer than this needs no slack.
const PROMPT: Duration = Duration::from_millis(20);
/// The most slack that is granted. On even slower links, addresses are refreshed with confirmations
/// that are no longer fresh.
pub(super) const SLACK_MAX: Duration = Duration::from_millis(250);
/// A node that had no lease for this long marks its requests as lapsed. The leader answers lapsed
/// requests for as long again.
pub(super) const LAPSED: Duration = Duration::from_secs(2);
/// A node that has applied nothing for this long is cut off from the log, not merely lagging: the
/// leader appends a clock entry every second.
pub(super) const STALLED: Duration = Duration::from_secs(5);

pub(super) struct Lease {
    cell: LeaseCell,
    granted: Grant,
    /// Moving average of the time that a confirmation takes.
    round_trip: Duration,
    /// The times that the last two confirmations took.
    latest_trips: [Duration; 2],
    was_valid: bool,
    /// `owners_since` at the last comparison with the tables.
    compared: u64,
    /// Whether the edge was given the dialogs that this node owned before its start.
    resumed: bool,
    /// Dialogs that the process already carries at its first lease.
    carried: BTreeSet<DialogKey>,
    /// The last log index that the former core of this process had applied.
    carried_until: u64,
    next_seq: u64,
    renew_at: Time,
    /// The condition at the time of the last request.
    reported: Condition,
    /// The time until which to renew every [`FAST_RENEW_EVERY`], because a new address may wait for
    /// a confirmation.
    fast_until: Time,
    /// Unanswered requests: when each left, and with which slack.
    requests: BTreeMap<u64, (Time, Duration)>,
    /// Leases that take effect once the tables have reached the index.
    waiting: Vec<(u64, Grant)>,
    /// The addresses of this node as last reported to the edge.
    held: BTreeSet<String>,
}

impl Lease {
    pub(super) fn new(cell: LeaseCell) -> Self {
        cell.revoke();
        Lease {
            cell,
            granted: Grant::default(),
            round_trip: Duration::ZERO,
            latest_trips: [Duration::ZERO; 2],
            was_valid: false,
            compared: 0,
            resumed: false,
            carried: BTreeSet::new(),
            carried_until: 0,
            next_seq: 1,
            renew_at: Time::ZERO,
            reported: Condition::default(),
            fast_until: Time::ZERO,
            requests: BTreeMap::new(),
            waiting: Vec::new(),
            held: BTreeSet::new(),
        }
    }

    pub(super) fn condition(&self) -> Condition {
        Condition::unpack(self.cell.0.condition.load(Ordering::Relaxed))
    }

    pub(super) fn note_proposed(&self, now: Time) {
        self.cell.0.proposed_at.store(nanos(now), Ordering::Release);
    }

    pub(super) fn carries(&mut self, dialogs: BTreeSet<DialogKey>, until: u64) {
        (self.carried, self.carried_until) = (dialogs, until);
    }

    /// Removes `dialogs` from the carried ones, and returns those that were among them.
    pub(super) fn drop_carried(&mut self, mut dialogs: Vec<DialogKey>) -> Vec<DialogKey> {
        dialogs.retain(|key| self.carried.remove(key));
        dialogs
    }

    pub(super) fn carried_until(&self) -> u64 {
        self.carried_until
    }

    pub(super) fn is_resumed(&self) -> bool {
        self.resumed
    }

    /// Whether this node had a lease, and has none now.
    pub(super) fn is_lost(&self) -> bool {
        self.resumed && !self.was_valid
    }

    /// The time at which to ask for the next confirmation, while a new address may wait for it.
    pub(super) fn next_fast_renewal(&self, now: Time) -> Option<Time> {
        (now < self.fast_until).then_some(self.renew_at)
    }

    pub(super) fn expires(&self) -> Option<Time> {
        self.was_valid.then_some(self.granted.until)
    }

    pub(super) fn until(&self) -> Time {
        self.granted.until
    }

    /// The slack to request: the time by which confirmations exceed [`PROMPT`] on this node's
    /// links.
    pub(super) fn slack(&self) -> Duration {
        // When a near member dies and a far one takes its place in the majority, the average would
        // follow only after the addresses have expired.
        let [one, other] = self.latest_trips;
        let late = self.round_trip.max(one.min(other)).saturating_sub(PROMPT).min(SLACK_MAX);
        // Rounded to whole milliseconds, as it is sent.
        Duration::from_millis(u64::try_from(late.as_millis()).unwrap_or(0))
    }

    fn note_round_trip(&mut self, took: Duration) {
        self.latest_trips = [took, self.latest_trips[0]];
        // An average suffices, because only every second or third confirmation has to be in time.
        self.round_trip =
            if self.round_trip.is_zero() { took } else { (self.round_trip * 7 + took) / 8 };
    }
}

/// The context of a ReadIndex request: node, boot, sequence number.
fn context(node: NodeId, boot: u64, seq: u64) -> Vec<u8> {
    [node.0, boot, seq].iter().flat_map(|word| word.to_be_bytes()).collect()
}

fn parse(context: &[u8]) -> Option<(NodeId, u64, u64)> {
    let (words, rest) = context.as_chunks::<8>();
    match (words, rest) {
        ([node, boot, seq], []) => Some((
            NodeId(u64::from_be_bytes(*node)),
            u64::from_be_bytes(*boot),
            u64::from_be_bytes(*seq),
        )),
        _ => None,
    }
}

impl RaftNode {
    /// Asks the leader to renew the lease, once per interval and when the condition has changed.
    pub(super) fn renew_lease(&mut self) {
        let condition = self.lease.condition();
        if self.now < self.lease.renew_at && condition == self.lease.reported {
            return;
        }
        self.lease.reported = condition;
        let fast = self.lease.next_fast_renewal(self.now).is_some();
        self.lease.renew_at = self.now + if fast { FAST_RENEW_EVERY } else { self.renew_every() };
        let horizon = self.now.saturating_sub(self.config.lease);
        self.lease.requests.retain(|_, (sent, _)| *sent > horizon);
        if self.leader.is_none() || self.stands_aside() || self.is_outvoted() {
            return;
        }
        let seq = self.lease.next_seq;
        self.lease.next_seq += 1;
        let lapsed = self.now.saturating_sub(self.lease.until()) > LAPSED;
        let is_applying = self.now.saturating_sub(self.applied_at) < STALLED;
        let renews = self.now < self.lease.until()
            && self.lease.resumed
            && (is_applying || self.awaits_link_verdict());
        // A fence closes at a fixed time after the request, however late the confirmation is.
        let short = self.has_short_handover();
        let slack = if short { Duration::ZERO } else { self.lease.slack() };
        let request = LeaseRequest {
            seq,
            slack,
            lapsed,
            renews,
            short,
            condition,
            is_condition_unread: !self.is_leader(),
        };
        self.lease.requests.insert(seq, (self.now, request.slack));
        if self.is_leader() {
            self.note_contact(self.config.id, request.slack);
            self.note_condition(self.config.id, condition);
        }
        self.raft.read_index(context(self.config.id, self.config.boot, request.pack()));
    }

    /// The time between two requests. A short lease that has missed a confirmation, as during an
    /// election, is requested twice as often.
    fn renew_every(&self) -> Duration {
        if !self.has_short_handover() {
            return RENEW_EVERY;
        }
        let every = RENEW_EVERY.min(self.config.lease / 6);
        let has_missed = self.lease.until() + 2 * every < self.now + self.config.lease;
        if has_missed { every / 2 } else { every }
    }

    /// Notes a lease request that this node confirms, as the leader or in a heartbeat. Returns its
    /// slack.
    pub(super) fn note_request(&mut self, context: &[u8]) -> Duration {
        let Some((node, _, word)) = parse(context) else { return Duration::ZERO };
        let request = LeaseRequest::unpack(word);
        if !request.short {
            self.handovers.note_usual_lease(node, self.now + request.slack);
        }
        request.slack
    }

    /// Checks a lease request. A leader notes that the sender is alive. False if the request
    /// must not be answered.
    pub(super) fn admit_read(&mut self, message: &Message) -> bool {
        let data = message.entries.first().map(|entry| &*entry.data);
        let Some((node, boot, word)) = data.and_then(parse) else {
            self.counters.malformed += 1;
            return false;
        };
        if !self.is_leader() {
            return true;
        }
        let request = LeaseRequest::unpack(word);
        if !self.admit_run(node, boot) || self.withholds_lease(node) {
            return false;
        }
        if self.leadership.is_declared_down(node) || !self.still_grants(node, request.lapsed) {
            return false;
        }
        self.note_grant(node, request.lapsed, request.slack);
        self.note_request(data.unwrap_or_default());
        // A node that does not hear the answers could not take over from another one.
        if !request.lapsed {
            let has_report = request.is_condition_unread;
            let condition = if has_report { request.condition } else { Condition::UNREPORTED };
            self.note_condition(node, condition);
        }
        true
    }

    /// The time at which this node asked for the lease that a message confirms.
    pub(super) fn lease_asked_at(&self, answer: &Message) -> Option<Time> {
        let (node, boot, word) = parse(&answer.entries.first()?.data)?;
        if node != self.config.id || boot != self.config.boot {
            return None;
        }
        self.lease.requests.get(&LeaseRequest::unpack(word).seq).map(|(sent, _)| *sent)
    }

    pub(super) fn note_read(&mut self, index: u64, context: &[u8]) {
        let Some((node, boot, word)) = parse(context) else {
            return;
        };
        if node != self.config.id || boot != self.config.boot {
            return;
        }
        let request = LeaseRequest::unpack(word);
        let Some((sent, slack)) = self.lease.requests.remove(&request.seq) else { return };
        self.reports.note_answer(request.is_condition_unread);
        let index = if request.renews { self.renewal_index(index) } else { index };
        self.lease.note_round_trip(self.now.saturating_sub(sent));
        let granted = Grant { until: sent + self.config.lease, counts_from: sent + slack };
        self.lease.waiting.push((index, granted));
        self.note_applied();
    }

    /// As a leader: lowers the read index in the answer to a renewal (`renewal.rs`), and confirms
    /// that the condition was read (`conditions.rs`).
    pub(super) fn complete_lease_answer(&mut self, answer: &mut Message) {
        if answer.get_msg_type() != MessageType::MsgReadIndexResp {
            return;
        }
        let Some(entry) = answer.entries.first_mut() else { return };
        let Some((node, boot, word)) = parse(&entry.data) else { return };
        entry.data = context(node, boot, word & !LeaseRequest::CONDITION_UNREAD).into();
        if LeaseRequest::unpack(word).renews {
            answer.index = self.renewal_index(answer.index);
        }
    }

    /// Grants the leases that waited for the tables to reach an index.
    pub(super) fn note_applied(&mut self) {
        let applied = self.applied;
        let mut granted = self.lease.granted;
        self.lease.waiting.retain(|(index, next)| {
            if *index <= applied && next.until > granted.until {
                granted = *next;
            }
            *index > applied
        });
        // The record is read only now, because it may have changed up to that index.
        if granted.until > self.lease.until() && self.is_handover_recorded() {
            if self.lease.resumed {
                let age = (self.now + self.config.lease).saturating_sub(self.lease.until());
                self.counters.lease_age_max = self.counters.lease_age_max.max(age);
            }
            self.lease.granted = granted;
            self.check_lease();
            self.lease.cell.0.renewed.send_replace(());
        }
    }

    /// Calls [`RaftNode::check_lease`] if the time or the tables may have changed its result.
    pub(super) fn follow_lease(&mut self) {
        let valid = self.now < self.lease.until();
        if valid != self.lease.was_valid || self.lease.compared != self.owners_since {
            self.check_lease();
        }
    }

    /// Compares the addresses that this node may hold now with those that the edge knows of, and
    /// reports the difference.
    pub(super) fn check_lease(&mut self) {
        let valid = self.now < self.lease.until();
        self.lease.cell.set(self.lease.granted);
        self.lease.compared = self.owners_since;
        let (wanted, up) = {
            let tables = self.tables.read();
            let mine = |holder: Option<NodeId>| valid && holder == Some(self.config.id);
            let wanted: BTreeSet<String> = tables
                .addresses()
                .filter(|(_, row)| mine(row.holder) && row.next == Next::Stay)
                .map(|(address, _)| address.to_owned())
                .collect();
            let up = tables.node(self.config.id).is_some_and(|node| node.state.is_live());
            (wanted, up)
        };
        if wanted != self.lease.held {
            let add = wanted.difference(&self.lease.held).cloned().collect();
            let remove = self.lease.held.difference(&wanted).cloned().collect();
            if !wanted.is_subset(&self.lease.held) {
                self.lease.renew_at = self.now;
                self.lease.fast_until = self.now + FAST_RENEW;
            }
            self.lease.held = wanted;
            self.event(Event::OwnedAddresses { add, remove });
        }
        if valid && !self.lease.resumed {
            // A node that is still down must know of its losses too, or it would end those calls.
            let carried = std::mem::take(&mut self.lease.carried);
            self.lease.carried = self.report_lost(&carried);
            if up {
                self.lease.resumed = true;
                self.resume_dialogs();
            }
        }
        // Report this last, so that a subscriber already knows this node's addresses and calls.
        if valid != self.lease.was_valid {
            self.lease.was_valid = valid;
            if valid {
                self.session.resume();
            } else {
                self.lease.cell.end_term();
                self.counters.lease_lapses += 1;
                self.give_up_bindings();
            }
            self.event(if valid { Event::QuorumRegained } else { Event::QuorumLost });
        }
    }

    /// After a start: reports the calls that this node still owns, and that the process does not carry.
    fn resume_dialogs(&mut self) {
        let from = self.config.id;
        let carried = std::mem::take(&mut self.lease.carried);
        let dialogs: Vec<DialogKey> = {
            let tables = self.tables.read();
            let all = tables.dialogs_of(from).map(|(key, _)| *key);
            all.filter(|key| !carried.contains(key)).collect()
        };
        if !dialogs.is_empty() {
            self.event(Event::AdoptDialogs { from, dialogs });
        }
    }

    /// Whether the lease is valid.
    #[cfg(test)]
    pub(crate) fn leased(&self, now: Time) -> bool {
        now < self.lease.until()
    }

    /// Whether the core holds the address at `now`.
    #[cfg(test)]
    pub(crate) fn holds(&self, now: Time, address: &str) -> bool {
        now < self.lease.until() && self.lease.held.contains(address)
    }
}
