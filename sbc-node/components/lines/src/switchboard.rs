//! The machine of one node: it writes the rows that its claims need, replies to queries, and frees the appearances
//! that a node or a call has left behind.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem::take;
use std::sync::Arc;
use std::time::{Duration, Instant};

use sbc_line_types::{
    Appearance, Holder, LineCall, LineName, LineQuery, LineReply, LineReport, SEIZURE,
};
use sbc_table::item_kinds::LINES;
use sbc_table::{JsonRow, Kind, RowUpdates, Table, Write};
use serde::{Deserialize, Serialize};

use crate::claims::{Claims, Need};

pub const KINDS: &[&Kind] = &[&LINES];

/// The time after which a seizure is refused, and after which the phones ring without an index.
const SEIZE_WITHIN: Duration = Duration::from_secs(3);
const INDEX_WITHIN: Duration = Duration::from_secs(1);
/// The subscription of a seizure reports its end. This bounds one whose report is lost.
const SEIZURE_MAX: Duration = SEIZURE.saturating_add(SEIZE_WITHIN);
/// The pause after a write that has failed although no other node has written.
const RETRY: Duration = Duration::from_millis(200);
const SWEEP_EVERY: Duration = Duration::from_secs(1);
/// The time for which an appearance without a holder keeps its state, so that the next node or call can report
/// that holder.
const GRACE: Duration = Duration::from_secs(2);

/// The appearances of one line. A line whose appearances are all idle has no row.
#[derive(Debug, Serialize, Deserialize)]
struct LineRow {
    appearances: Arc<[Appearance]>,
}

impl JsonRow for LineRow {
    const KIND: &'static Kind = &LINES;
}

/// The knowledge that a node has of its cluster.
pub trait Cluster {
    /// Whether no other node can have taken over from this one.
    fn has_lease(&self) -> bool;
    /// The members that have not been declared down.
    fn live_nodes(&self) -> Vec<u64>;
    /// Whether any node has this call, or will take it over.
    fn has_call(&self, call: u64) -> bool;
}

/// The receiver of a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ticket {
    pub shard: usize,
    pub id: u64,
}

#[derive(Debug)]
pub enum Input {
    Rows(RowUpdates),
    Report(LineReport),
    Query(Ticket, LineQuery),
}

#[derive(Debug, PartialEq, Eq)]
pub enum Output {
    Write(Write),
    /// The committed state of a line, for every shard. It comes before the replies that depend on it.
    Show(LineName, Arc<[Appearance]>),
    Reply(Ticket, LineReply),
}

/// A query without a reply.
#[derive(Debug)]
struct OpenQuery {
    ticket: Ticket,
    holder: Holder,
    until: Instant,
}

/// The work of this node on one line.
#[derive(Debug, Default)]
struct LineWork {
    claims: Claims,
    queries: Vec<OpenQuery>,
    /// The row that the open write replaces.
    replaced: Option<Arc<[Appearance]>>,
    /// A write in place of this row has failed, and is not repeated before that time.
    failure: Option<(Arc<[Appearance]>, Instant)>,
}

/// Call [`Switchboard::handle`] with all that has happened, also with nothing at the [deadline](Switchboard::deadline),
/// and then drain [`Switchboard::poll`].
#[derive(Debug)]
pub struct Switchboard {
    node: u64,
    table: Table<LineRow>,
    /// The rows of `table`, decoded.
    rows: BTreeMap<LineName, Arc<[Appearance]>>,
    work: BTreeMap<LineName, LineWork>,
    /// The holders in the last report of each call.
    calls: BTreeMap<u64, Vec<(LineName, Holder)>>,
    /// The lines to settle in this turn, and at later times.
    changed: BTreeSet<LineName>,
    timers: BTreeSet<(Instant, LineName)>,
    /// The time since which no node has answered for a holder.
    orphans: BTreeMap<(LineName, Holder), Instant>,
    /// `None` while there is no row.
    next_sweep: Option<Instant>,
    out: VecDeque<Output>,
}

impl Switchboard {
    pub fn new(node: u64) -> Switchboard {
        Switchboard {
            node,
            table: Table::default(),
            rows: BTreeMap::new(),
            work: BTreeMap::new(),
            calls: BTreeMap::new(),
            changed: BTreeSet::new(),
            timers: BTreeSet::new(),
            orphans: BTreeMap::new(),
            next_sweep: None,
            out: VecDeque::new(),
        }
    }

    pub fn handle(
        &mut self,
        now: Instant,
        cluster: &impl Cluster,
        inputs: impl IntoIterator<Item = Input>,
    ) {
        for input in inputs {
            match input {
                Input::Rows(updates) => self.take_rows(now, &updates),
                Input::Report(report) => self.take_report(now, report),
                Input::Query(ticket, query) => self.take_query(now, ticket, query),
            }
        }
        while self.timers.first().is_some_and(|(at, _)| *at <= now) {
            self.changed.extend(self.timers.pop_first().map(|(_, line)| line));
        }
        if self.next_sweep.take_if(|at| *at <= now).is_some() {
            self.sweep(now, cluster);
        }
        if !self.rows.is_empty() {
            self.next_sweep.get_or_insert(now + SWEEP_EVERY);
        }
        for line in take(&mut self.changed) {
            self.settle(now, cluster.has_lease(), line);
        }
        debug_assert!(self.deadline().is_none_or(|at| at > now), "a timer is still due");
    }

    pub fn poll(&mut self) -> Option<Output> {
        self.out.pop_front()
    }

    pub fn deadline(&self) -> Option<Instant> {
        self.timers.first().map(|(at, _)| *at).into_iter().chain(self.next_sweep).min()
    }

    /// The appearances that are in use in the cluster.
    pub fn appearances(&self) -> impl Iterator<Item = (&LineName, &Appearance)> {
        self.rows.iter().flat_map(|(line, row)| row.iter().map(move |it| (line, it)))
    }

    /// Whether no appearance is in use, and nothing is left to do.
    pub fn is_idle(&self) -> bool {
        self.rows.is_empty() && self.work.is_empty() && self.calls.is_empty()
    }

    fn work_on(&mut self, line: &LineName) -> &mut LineWork {
        self.changed.insert(line.clone());
        self.work.entry(line.clone()).or_default()
    }

    fn take_rows(&mut self, now: Instant, updates: &RowUpdates) {
        for key in self.table.take(updates).into_keys() {
            let row = self.table.get(&key).map(|row| row.appearances).unwrap_or_default();
            let line = LineName::from(key);
            if row.is_empty() {
                self.rows.remove(&line);
            } else {
                self.rows.insert(line.clone(), row.clone());
            }
            self.changed.insert(line.clone());
            self.out.push_back(Output::Show(line, row));
        }
        for (name, is_applied) in &updates.written {
            let Some(line) = self.table.key(name).map(LineName::from) else { continue };
            let work = self.work_on(&line);
            let replaced = work.replaced.take();
            work.failure = replaced.filter(|_| !is_applied).map(|row| (row, now + RETRY));
        }
    }

    fn take_report(&mut self, now: Instant, report: LineReport) {
        match report {
            LineReport::Configured => {
                let all =
                    self.rows.iter().map(|(line, row)| Output::Show(line.clone(), row.clone()));
                self.out.extend(all);
            }
            LineReport::Call(id, call) => self.take_call(id, call),
            LineReport::Renewed(line, holder) => {
                let until = now + SEIZURE_MAX;
                self.work_on(&line).claims.report(holder, Need::Seizure { claimed: None, until });
                self.timers.insert((until, line));
            }
            LineReport::Released(line, holder) => self.work_on(&line).claims.release(holder),
        }
    }

    fn take_call(&mut self, id: u64, call: LineCall) {
        let (uses, moving) = match call {
            LineCall::Uses(uses) => (uses, Vec::new()),
            LineCall::Over { moving } => (Vec::new(), moving),
        };
        let holders: Vec<_> = uses.iter().map(|it| (it.line.clone(), it.holder)).collect();
        let before = self.calls.remove(&id).unwrap_or_default();
        for (line, holder) in before.into_iter().filter(|it| !holders.contains(it)) {
            let claims = &mut self.work_on(&line).claims;
            // A transfer has brought the dialog into a call whose report has come first.
            if claims.get(holder).is_some_and(|claim| !claim.is_of_call(id)) {
                continue;
            }
            if moving.contains(&holder) {
                claims.forget(holder);
            } else {
                claims.release(holder);
            }
        }
        for used in uses {
            self.work_on(&used.line).claims.report(used.holder, Need::Call(id, used));
        }
        if !holders.is_empty() {
            self.calls.insert(id, holders);
        }
    }

    fn take_query(&mut self, now: Instant, ticket: Ticket, query: LineQuery) {
        let (line, holder, until) = match query {
            LineQuery::Seize { line, holder, phone, index } => {
                let need =
                    Need::Seizure { claimed: Some((index, phone)), until: now + SEIZURE_MAX };
                self.work_on(&line).claims.report(holder, need);
                self.timers.insert((now + SEIZURE_MAX, line.clone()));
                (line, holder, now + SEIZE_WITHIN)
            }
            LineQuery::Index { line, holder } => (line, holder, now + INDEX_WITHIN),
        };
        self.work_on(&line).queries.push(OpenQuery { ticket, holder, until });
        self.timers.insert((until, line));
    }

    /// Gives up the appearances whose holders have ended with their node, or after they had left their call.
    fn sweep(&mut self, now: Instant, cluster: &impl Cluster) {
        let known = take(&mut self.orphans);
        // Without a lease, the rows and the list of nodes may be old.
        if !cluster.has_lease() {
            return;
        }
        let live = cluster.live_nodes();
        let is_orphan = |(line, it): &(&LineName, &Appearance)| {
            let is_here = self.work.get(*line).is_some_and(|w| w.claims.get(it.holder).is_some());
            let is_elsewhere = it.node != self.node && live.contains(&it.node);
            !is_here && !is_elsewhere && !it.call.is_some_and(|call| cluster.has_call(call))
        };
        let orphans = self.appearances().filter(is_orphan);
        let orphans: Vec<_> = orphans.map(|(line, it)| (line.clone(), it.clone())).collect();
        for (line, appearance) in orphans {
            let key = (line.clone(), appearance.holder);
            let since = known.get(&key).copied().unwrap_or(now);
            self.orphans.insert(key, since);
            if now >= since + GRACE {
                self.work_on(&line).claims.abandon(&appearance);
            }
        }
    }

    /// Writes the row of a line if it differs from this node's claims, and gives the replies that are due.
    fn settle(&mut self, now: Instant, has_lease: bool, line: LineName) {
        let Some(mut work) = self.work.remove(&line) else { return };
        let row = self.rows.get(&line).cloned().unwrap_or_default();
        let may_write = has_lease && self.table.has_room_for(&line);
        let mut wanted = None;
        if work.replaced.is_none() {
            work.claims.compare(now, &row);
            wanted = Some(work.claims.wanted_row(self.node, &row));
        }
        for query in take(&mut work.queries) {
            let has = |row: &[Appearance]| row.iter().any(|it| it.holder == query.holder);
            let claim = work.claims.get(query.holder);
            let reply = if claim.is_some() && has(&row) {
                LineReply::Granted
            } else if !may_write || now >= query.until {
                LineReply::Undecided
            } else if claim.is_some() && wanted.as_deref().is_some_and(|wanted| !has(wanted)) {
                LineReply::Busy
            } else {
                work.queries.push(query);
                continue;
            };
            let is_seizure = claim.is_some_and(|it| matches!(it.need, Need::Seizure { .. }));
            if is_seizure && reply != LineReply::Granted {
                work.claims.release(query.holder);
            }
            self.out.push_back(Output::Reply(query.ticket, reply));
        }
        if work.replaced.is_none() {
            self.write(now, &line, &mut work, row, may_write);
        }
        if !work.claims.is_empty() || !work.queries.is_empty() || work.replaced.is_some() {
            self.work.insert(line, work);
        }
    }

    fn write(
        &mut self,
        now: Instant,
        line: &LineName,
        work: &mut LineWork,
        row: Arc<[Appearance]>,
        may_write: bool,
    ) {
        work.claims.compare(now, &row);
        let appearances: Arc<[Appearance]> = work.claims.wanted_row(self.node, &row).into();
        debug_assert!(is_one_to_one(&appearances), "{line} would get {appearances:?}");
        if appearances == row {
            return work.claims.are_written();
        }
        let pause = work.failure.as_ref().filter(|(failed, until)| *failed == row && *until > now);
        if let Some((_, until)) = pause {
            self.timers.insert((*until, line.clone()));
        } else if may_write {
            let new = (!appearances.is_empty()).then_some(LineRow { appearances });
            self.out.push_back(Output::Write(self.table.swap(line, new.as_ref())));
            work.replaced = Some(row);
        } else {
            work.failure = Some((row, now + RETRY));
            self.timers.insert((now + RETRY, line.clone()));
        }
    }
}

/// Whether each index of a sorted row has one holder, and each holder one index.
fn is_one_to_one(row: &[Appearance]) -> bool {
    let holders: BTreeSet<Holder> = row.iter().map(|it| it.holder).collect();
    holders.len() == row.len() && row.is_sorted_by(|one, next| one.index < next.index)
}
