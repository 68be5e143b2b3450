//! The state machine of one node. `calls.rs` follows its calls, and `writes.rs` brings the rows in line
//! with them.

mod absence;
mod callbacks;
mod calls;
mod exits;
mod succession;
mod writes;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use sbc_queue_types::{Absence, Address, AgentSign, CallRef, QueuePlan, QueueSign};
use sbc_table::RowUpdates;

use self::absence::Survey;
use self::calls::{EndedCall, LocalCall};
use self::succession::Succession;
use self::writes::OpenWrite;
use crate::agent::Edit;
use crate::caller::Caller;
use crate::contract::{Input, Output};
use crate::matching::{Available, Staff};
use crate::rows::RowKey;
use crate::status::{self, AgentStatus, QueueStatus};
use crate::table::Table;

/// The interval of all that need not be exact: longest waits, positions, and repeated writes.
const TICK_MS: u64 = 250;
/// An edit that could not be written in this time is dropped, so that it surprises nobody later.
const EDIT_MS: u64 = 10_000;
/// The edits of one agent that may wait. Further ones are dropped.
const EDITS_MAX: usize = 64;

/// Call [`Dispatcher::handle`] with all inputs that have come, also with none once
/// [`Dispatcher::deadline`] has passed. Then drain [`Dispatcher::poll`]. Times are milliseconds of
/// a clock that all nodes share.
#[derive(Debug, Default)]
pub struct Dispatcher {
    node: u64,
    plan: Arc<QueuePlan>,
    table: Table,
    calls: BTreeMap<CallRef, LocalCall>,
    /// The calls of this node that concern each agent.
    engagements: BTreeMap<Address, BTreeSet<CallRef>>,
    /// Calls that are over, while rows name them.
    ended: BTreeMap<CallRef, EndedCall>,
    /// The transferors whose positions other callers have taken.
    successions: BTreeMap<CallRef, Succession>,
    /// The edits that are not in the log yet, each with its deadline.
    edits: BTreeMap<Address, Vec<(u64, Edit)>>,
    /// The rows that may differ from this node's calls and edits.
    dirty: BTreeSet<RowKey>,
    open: BTreeMap<RowKey, OpenWrite>,
    /// The rows whose write has failed without a conflict. They wait for the next tick.
    failed: BTreeSet<RowKey>,
    full: BTreeSet<Address>,
    /// The queues that send their callers away for lack of agents, each with the time since when.
    unattended: BTreeMap<Address, u64>,
    /// Whether the shards could begin a callback, by their latest report.
    makes_calls: bool,
    signs: BTreeMap<Address, AgentSign>,
    absent: BTreeMap<Address, Absence>,
    available: Available,
    survey: Survey,
    /// The latest arrival that this node knows of.
    newest_ms: u64,
    serial: u32,
    next_tick_ms: u64,
    next_free_ms: Option<u64>,
    out: VecDeque<Output>,
}

impl Dispatcher {
    /// `node` is the id of this node in its cluster.
    pub fn new(node: u64) -> Dispatcher {
        Dispatcher { node, ..Dispatcher::default() }
    }

    pub fn handle(&mut self, now_ms: u64, inputs: impl IntoIterator<Item = Input>) {
        let mut has_updates = self.next_free_ms.is_some_and(|at_ms| at_ms <= now_ms);
        for input in inputs {
            self.take(now_ms, input);
            has_updates = true;
        }
        // The second condition is a clock that has stepped back.
        if now_ms >= self.next_tick_ms || now_ms + TICK_MS < self.next_tick_ms {
            self.next_tick_ms = now_ms + TICK_MS;
            self.tick(now_ms);
            has_updates = true;
        }
        if has_updates {
            self.write_dirty(now_ms);
            self.claim_agents(now_ms);
            self.write_dirty(now_ms);
            self.show_full_queues();
        }
    }

    pub fn poll(&mut self) -> Option<Output> {
        self.out.pop_front()
    }

    /// `None` while there are no queues; the rows need not be followed then.
    pub fn deadline(&self) -> Option<u64> {
        let is_needed =
            self.plan.needs_dispatcher() || !self.calls.is_empty() || !self.open.is_empty();
        is_needed.then(|| self.next_tick_ms.min(self.next_free_ms.unwrap_or(u64::MAX)))
    }

    /// The calls in rows that no node may answer for: they have left this node, or their node is dead.
    /// Ask about once a second, and report those without a replicated record as [`Input::Vanished`].
    pub fn suspects(&self, is_alive: impl Fn(u64) -> bool) -> Vec<CallRef> {
        let orphans = self.table.calls().filter(|(call, node)| {
            // The row of an agent may still name the former node of a callback.
            let ticket = self.table.caller(*call).filter(|row| row.callback.is_some());
            let node = ticket.map_or(*node, |row| row.node);
            node == self.node || !is_alive(node)
        });
        orphans.map(|(call, _)| call).filter(|call| !self.calls.contains_key(call)).collect()
    }

    pub fn plan(&self) -> &Arc<QueuePlan> {
        &self.plan
    }

    pub fn queues(&self, now_ms: u64) -> Vec<QueueStatus> {
        status::queues(now_ms, &self.plan, &self.table)
    }

    pub fn agent(&self, now_ms: u64, name: &Address) -> AgentStatus {
        status::agent(now_ms, name, self.staff())
    }

    /// Whether an agent takes the callers of a queue, now or after its call.
    pub fn is_staffed(&self, queue: &Address) -> bool {
        self.staff().first_present(queue).is_some()
    }

    fn staff(&self) -> Staff<'_> {
        Staff { plan: &self.plan, table: &self.table, absent: &self.absent }
    }

    /// Whether a change of an agent is not in the log yet.
    pub fn is_changing(&self, agent: &str) -> bool {
        self.edits.contains_key(agent)
    }

    /// Whether it has no call, and no row names one.
    pub fn is_idle(&self) -> bool {
        self.calls.is_empty()
            && self.engagements.is_empty()
            && self.ended.is_empty()
            && self.edits.is_empty()
            && self.open.is_empty()
            && self.table.calls().next().is_none()
    }

    fn take(&mut self, now_ms: u64, input: Input) {
        match input {
            Input::Configure(plan) => {
                self.plan = plan;
                self.absent.retain(|agent, _| self.plan.agent(agent).is_some());
                let agents: Vec<Address> = self.table.agents().map(|(a, _)| a.clone()).collect();
                agents.iter().for_each(|agent| self.show_agent(agent));
                self.available.clear();
                Arc::clone(&self.plan).agents().for_each(|agent| self.note_availability(agent));
            }
            Input::Calls(reports) => self.take_reports(now_ms, reports),
            Input::Rows(updates) => self.take_rows(now_ms, &updates),
            Input::Agent(agent, change) => self.add_edit(now_ms, agent, Edit::Requested(change)),
            Input::Agents(report) => self.take_agents(now_ms, report),
            Input::Vanished(calls) => {
                for call in calls {
                    if !self.calls.contains_key(&call) && !self.adopt(now_ms, call) {
                        self.ended.insert(call, EndedCall::everywhere(now_ms));
                        self.mark_rows_of(call);
                    }
                }
            }
        }
    }

    fn take_rows(&mut self, now_ms: u64, updates: &RowUpdates) {
        for key in self.table.take(updates) {
            match &key {
                RowKey::Caller(call) => {
                    let since_ms = self.table.caller(*call).map_or(0, |row| row.since_ms);
                    self.newest_ms = self.newest_ms.max(since_ms);
                    self.follow_ticket_row(now_ms, *call);
                    self.note_successor(now_ms, *call);
                }
                RowKey::Agent(agent) => {
                    self.show_agent(agent);
                    self.note_availability(agent);
                }
            }
            self.dirty.insert(key);
        }
        for (name, is_applied) in &updates.written {
            self.written(name, *is_applied);
        }
    }

    fn add_edit(&mut self, now_ms: u64, agent: Address, edit: Edit) {
        if self.plan.agent(&agent).is_none() {
            return;
        }
        let edits = self.edits.entry(agent.clone()).or_default();
        if edits.len() < EDITS_MAX {
            edits.push((now_ms + EDIT_MS, edit));
        }
        self.dirty.insert(RowKey::Agent(agent));
    }

    fn mark_rows_of(&mut self, call: CallRef) {
        self.dirty.insert(RowKey::Caller(call));
        self.dirty
            .extend(self.table.agents_of(call).map(|(agent, _)| RowKey::Agent(agent.clone())));
    }

    fn tick(&mut self, now_ms: u64) {
        self.dirty.append(&mut self.failed);
        self.ended.retain(|call, ended| ended.until_ms > now_ms || self.table.names(*call));
        self.forget_successions(now_ms);
        self.edits.retain(|agent, edits| {
            // The edits of an open write must stay: it removes them by their number when it is applied.
            if !self.open.contains_key(&RowKey::Agent(agent.clone())) {
                edits.retain(|(until_ms, _)| *until_ms > now_ms);
            }
            !edits.is_empty()
        });
        self.follow_attendance(now_ms);
        let callers = self.calls.iter();
        let callers =
            callers.filter(|it| it.1.caller.as_ref().is_some_and(Caller::may_have_chosen));
        for call in callers.map(|(call, _)| *call).collect::<Vec<_>>() {
            self.follow_key(now_ms, call);
            self.tend_ticket(now_ms, call);
        }
        self.tend_callers(now_ms);
        self.survey(now_ms);
    }

    fn note_availability(&mut self, agent: &Address) {
        let row = self.staff().row(agent);
        if self.plan.agent(agent).is_some() && row.free_from_ms().is_some() {
            self.available.insert(agent.clone(), row.clone());
        } else {
            self.available.remove(agent);
        }
    }

    fn show_agent(&mut self, agent: &Address) {
        let row = self.table.agent(agent);
        let sign = row
            .map(|row| row.sign(self.plan.queues_of(agent), self.plan.is_timed(agent)))
            .unwrap_or_default();
        let former = match sign == AgentSign::default() {
            true => self.signs.remove(agent),
            false => self.signs.insert(agent.clone(), sign.clone()),
        };
        if former.unwrap_or_default() != sign {
            self.out.push_back(Output::Sign(QueueSign::Agent(agent.clone(), sign)));
        }
    }

    fn show_full_queues(&mut self) {
        let is_full = |name: &&Address| {
            self.plan.queue(name).is_some_and(|queue| self.table.length(name) >= queue.size)
        };
        let full: BTreeSet<Address> = self.table.busy_queues().filter(is_full).cloned().collect();
        for queue in full.symmetric_difference(&self.full) {
            let sign = QueueSign::Full { queue: queue.clone(), is_full: full.contains(queue) };
            self.out.push_back(Output::Sign(sign));
        }
        self.full = full;
    }
}
