//! Divides the limits of trunks, groups, prefixes and users among the nodes of a cluster.
//!
//! ```text
//! shard ─ request ─▶ Shares ─ Reserve ─▶ log ─▶ Shares ─ gate, Answer ─▶ shard
//!                      └─ no room in the log: Recall ─▶ other nodes ─ Reserve ─▶ log ─ Kept ─▶ Shares
//! ```
//!
//! Each node admits calls by its own *share* of a limit. The log grants only what the other shares
//! leave, and a node stops using capacity before it gives it back, so the limit is never exceeded.
//! A call that the share does not cover waits. If the log has no room, the node *recalls* what the
//! others hold and do not use. The call is refused only if they use all of it.
//!
//! Only limits with recent calls have a state here, and a share in the log.

mod bandwidth;
mod contract;
mod limit;
mod row;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use bandwidth::BandwidthRows;
use contract::Writer;
pub use contract::{
    Holdings, Input, Log, Message, Output, Requester, Reservation, ShareMembership, WriteId,
};
use limit::{Limit, Next, Scope};

use crate::routing::{CallLimits, Gate, Table};

/// The interval at which shares are compared with their use.
pub const TICK: Duration = Duration::from_millis(50);

const MS: u64 = 1_000_000;
/// A limit whose use stays the same is compared with the log once in so many ticks.
const TICKS_PER_ROUND: u64 = 20;
/// The row in which a node has a share if it answers recalls. Nodes of earlier releases would log
/// each one as an error.
const ANSWERS_RECALLS: &str = "answers recalls";

/// This node's announcement that it answers recalls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Announcement {
    Due,
    UnderWay {
        epoch: u64,
    },
    Made {
        epoch: u64,
    },
    /// It is due again at the next tick.
    Failed,
}

/// The shares of one node. Pass it any number of inputs by [`Shares::handle`], then call
/// [`Shares::work`] and drain [`Shares::poll`]. Call `work` at [`Shares::deadline`] too.
#[derive(Debug)]
pub struct Shares {
    /// The time without a lease for which calls wait for it: an election is over sooner.
    cut_off_after_ns: u64,
    /// The longest wait of a call for one limit.
    wait_ns: u64,
    /// By the key of their row of calls.
    limits: BTreeMap<u64, Limit>,
    /// The limits that need a look, and whether a tick asks for it.
    due: BTreeMap<u64, bool>,
    /// Times at which a limit needs a look, with its key.
    wakes: BTreeSet<(u64, u64)>,
    ticks: u64,
    /// The table of the last tick.
    table: Weak<Table>,
    /// Whether that table has a limit of calls.
    has_limits: bool,
    /// The tick at which the table is searched for calls once more.
    next_search: Option<u64>,
    membership: ShareMembership,
    lease_lost_ns: Option<u64>,
    is_cut_off: bool,
    announcement: Announcement,
    bandwidth: BandwidthRows,
    out: VecDeque<Output>,
}

impl Shares {
    /// The shares of a node with this lease and election timeout.
    pub fn new(lease: Duration, election: Duration) -> Shares {
        let ns = |time: Duration| u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
        // An election with a split vote takes three timeouts. It may go at the pace of other nodes.
        let cut_off_after = (election * 3).max(Duration::from_millis(1_500));
        Shares {
            cut_off_after_ns: ns(cut_off_after),
            // A call that arrives when the majority is lost still gets the even part.
            wait_ns: ns(lease + cut_off_after + TICK * 9),
            limits: BTreeMap::new(),
            due: BTreeMap::new(),
            wakes: BTreeSet::new(),
            ticks: 0,
            table: Weak::new(),
            has_limits: false,
            next_search: None,
            membership: ShareMembership::default(),
            lease_lost_ns: None,
            is_cut_off: false,
            announcement: Announcement::Due,
            bandwidth: BandwidthRows::default(),
            out: VecDeque::new(),
        }
    }

    /// Takes one input. `table` is the routing in force, which is never older than that of a shard.
    pub fn handle(&mut self, now: Instant, input: Input, table: &Arc<Table>, log: &dyn Log) {
        let now_ns = table.ns(now);
        match input {
            Input::Request(request, requester) => {
                match self.watch(request.gate, now_ns, table, log) {
                    Some(limit) => limit.request(request.ticket, requester),
                    None => self.out.push_back(Output::Answer(requester)),
                }
            }
            Input::Written { id: WriteId(Writer::Limit(key)), is_committed } => {
                if let Some(limit) = self.touch(key) {
                    limit.written(is_committed, now_ns);
                }
            }
            Input::Written { id: WriteId(Writer::Announcement), is_committed } => {
                self.announcement = match self.announcement {
                    Announcement::UnderWay { epoch } if is_committed => {
                        Announcement::Made { epoch }
                    }
                    Announcement::UnderWay { .. }
                    | Announcement::Due
                    | Announcement::Made { .. }
                    | Announcement::Failed => Announcement::Failed,
                };
            }
            Input::Written { id: WriteId(Writer::Nobody), .. } => {}
            Input::Message { from, message: Message::Recall { id, rows } } => {
                match self.touch(rows[0]) {
                    Some(limit) => limit.recalled(from, id, now_ns),
                    None => self.give_back_leftover(from, id, rows, log),
                }
            }
            Input::Message { from, message: Message::Kept { id, calls_row, amounts } } => {
                if let Some(limit) = self.touch(calls_row) {
                    limit.kept(from, id, amounts);
                }
            }
            Input::Tick => self.tick(now_ns, table, log),
        }
    }

    /// Takes the steps that the inputs and the time demand.
    pub fn work(
        &mut self,
        now: Instant,
        membership: ShareMembership,
        table: &Table,
        log: &dyn Log,
    ) {
        let now_ns = table.ns(now);
        self.note_membership(membership, now_ns);
        self.announce(log);
        while let Some((_, key)) = self.wakes.first().copied().filter(|(at, _)| *at <= now_ns) {
            self.wakes.pop_first();
            self.touch(key);
        }
        if self.due.is_empty() {
            return;
        }
        let answering = log.row(log.key(ANSWERS_RECALLS)).others;
        let recallable: Vec<u64> = answering.into_iter().map(|(node, _)| node).collect();
        let mut scope = Scope {
            now_ns,
            table,
            log,
            membership,
            is_cut_off: self.is_cut_off,
            wait_ns: self.wait_ns,
            recallable: &recallable,
            out: &mut self.out,
        };
        for (key, is_tick) in std::mem::take(&mut self.due) {
            let Some(limit) = self.limits.get_mut(&key) else { continue };
            match limit.look(&mut scope, is_tick) {
                Next::Tick => {}
                Next::At(at_ns) => _ = self.wakes.insert((at_ns, key)),
                Next::Never => _ = self.limits.remove(&key),
            }
        }
    }

    pub fn poll(&mut self) -> Option<Output> {
        self.out.pop_front()
    }

    /// The time at which there is work without an input.
    pub fn deadline(&self, now: Instant, table: &Table) -> Option<Instant> {
        let (at_ns, _) = self.wakes.first()?;
        Some(now + Duration::from_nanos(at_ns.saturating_sub(table.ns(now))))
    }

    /// Whether ticks have nothing to do, until the table or the membership changes.
    pub fn is_idle(&self, table: &Arc<Table>) -> bool {
        let is_unlimited = !self.has_limits && self.limits.is_empty() && self.bandwidth.is_empty();
        is_unlimited
            && std::ptr::eq(self.table.as_ptr(), Arc::as_ptr(table))
            && self.membership.has_lease
            && matches!(self.announcement, Announcement::Made { .. })
    }

    /// Makes a look at a limit due; `None` if the node has no state of it.
    fn touch(&mut self, key: u64) -> Option<&mut Limit> {
        let limit = self.limits.get_mut(&key)?;
        self.due.entry(key).or_default();
        Some(limit)
    }

    /// Makes a look at the limit of a gate due; `None` if the gate has none any more.
    fn watch(
        &mut self,
        gate: Arc<Gate>,
        now_ns: u64,
        table: &Table,
        log: &dyn Log,
    ) -> Option<&mut Limit> {
        let keys = row::keys(log, gate.key()?);
        let is_watched = self.limits.get(&keys[0]).is_some_and(|limit| limit.has(&gate));
        if !is_watched {
            if table.limits_of(&gate) == CallLimits::default() {
                limit::lift(&gate, now_ns);
                return None;
            }
            match self.limits.get_mut(&keys[0]) {
                Some(limit) => limit.replace_gate(gate, now_ns, &mut self.out),
                None => _ = self.limits.insert(keys[0], Limit::new(gate, keys)),
            }
        }
        self.touch(keys[0])
    }

    fn tick(&mut self, now_ns: u64, table: &Arc<Table>, log: &dyn Log) {
        self.ticks += 1;
        if self.announcement == Announcement::Failed {
            self.announcement = Announcement::Due;
        }
        let is_new = !std::ptr::eq(self.table.as_ptr(), Arc::as_ptr(table));
        let mut gates = table.take_overdrawn();
        // A new limit counts the calls that are up. Shards admit some more by the former table.
        if is_new || self.next_search == Some(self.ticks) {
            gates.extend(table.gates_in_use());
        }
        if is_new {
            self.table = Arc::downgrade(table);
            self.has_limits = table.has_call_limits();
            self.next_search = Some(self.ticks + TICKS_PER_ROUND);
            self.bandwidth.configure(table.trunks(), log);
        }
        for reservation in self.bandwidth.tick(self.ticks, log) {
            self.out.push_back(Output::Reserve { id: WriteId(Writer::Nobody), reservation });
        }
        for gate in gates {
            self.watch(gate, now_ns, table, log);
        }
        for (key, limit) in &self.limits {
            let has_turn = key % TICKS_PER_ROUND == self.ticks % TICKS_PER_ROUND;
            if is_new || has_turn || !limit.is_settled(now_ns) {
                self.due.insert(*key, true);
            }
        }
    }

    fn note_membership(&mut self, membership: ShareMembership, now_ns: u64) {
        self.lease_lost_ns =
            if membership.has_lease { None } else { self.lease_lost_ns.or(Some(now_ns)) };
        let is_cut_off = self.lease_lost_ns.is_some_and(|at| now_ns >= at + self.cut_off_after_ns);
        if membership != self.membership || is_cut_off != self.is_cut_off {
            self.due.extend(self.limits.keys().map(|key| (*key, true)));
        }
        self.membership = membership;
        self.is_cut_off = is_cut_off;
    }

    /// The announcement expires like a share when the node is declared down, so each epoch makes it.
    fn announce(&mut self, log: &dyn Log) {
        let ShareMembership { has_lease, epoch, .. } = self.membership;
        let is_due = match self.announcement {
            Announcement::Due => true,
            Announcement::Made { epoch: made } => made != epoch,
            Announcement::UnderWay { .. } | Announcement::Failed => false,
        };
        if is_due && has_lease {
            let row = log.key(ANSWERS_RECALLS);
            let reservation = Reservation { row, max: u32::MAX, want: 1, least: 1 };
            self.out.push_back(Output::Reserve { id: WriteId(Writer::Announcement), reservation });
            self.announcement = Announcement::UnderWay { epoch };
        }
    }

    /// Answers the recall of a limit that this run of the node does not use.
    fn give_back_leftover(&mut self, to: u64, id: u64, rows: [u64; 2], log: &dyn Log) {
        for row in rows.into_iter().filter(|row| log.row(*row).own > 0) {
            let reservation = Reservation { row, max: 0, want: 0, least: 0 };
            self.out.push_back(Output::Reserve { id: WriteId(Writer::Nobody), reservation });
        }
        let message = Message::Kept { id, calls_row: rows[0], amounts: [0; 2] };
        self.out.push_back(Output::Send { to, message });
    }
}
