//! The calls of this node: their reports, their claims of agents, and their orders.

use sbc_queue_types::{Address, CallRef, CallReport, CallState, Part, QueueOutcome, WaitingCaller};

use super::Dispatcher;
use crate::agent::Edit;
use crate::caller::{Caller, ms};
use crate::contract::{Output, QueueEvent};
use crate::eligibility::Eligibility;
use crate::matching;
use crate::rows::{CallerRow, Role, RowKey};

/// A caller's position is at most this much later than its arrival, whatever the clocks of other nodes say.
const SKEW_MAX_MS: u64 = 5_000;
/// The time in which a write that is under way may still enter a call that has ended.
const ENDED_MS: u64 = 2_000;

#[derive(Debug, Default)]
pub(super) struct LocalCall {
    pub(super) caller: Option<Caller>,
    parties: Vec<(Address, Role)>,
    pub(super) ended_wait: Option<CallRef>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct EndedCall {
    /// It is kept at least until this time.
    pub(super) until_ms: u64,
    /// At its end, all its rows named this node. A row that later names another node shows that it goes on there.
    pub(super) may_go_on: bool,
}

impl EndedCall {
    /// A call that no node carries on.
    pub(super) fn everywhere(now_ms: u64) -> EndedCall {
        EndedCall { until_ms: now_ms, may_go_on: false }
    }
}

impl LocalCall {
    pub(super) fn of(caller: Caller) -> LocalCall {
        LocalCall { caller: Some(caller), ..LocalCall::default() }
    }

    /// The role that the row of an agent should have for this call.
    pub(super) fn role_of(&self, agent: &Address) -> Option<Role> {
        if self.caller.as_ref().and_then(Caller::agent) == Some(agent) {
            return Some(Role::Claimed);
        }
        self.parties.iter().find(|(party, _)| party == agent).map(|(_, role)| *role)
    }

    fn agents(&self) -> impl Iterator<Item = &Address> {
        let claimed = self.caller.as_ref().and_then(Caller::agent);
        self.parties.iter().map(|(party, _)| party).chain(claimed)
    }
}

impl Dispatcher {
    pub(super) fn take_reports(&mut self, now_ms: u64, mut reports: Vec<(CallRef, CallReport)>) {
        // New callers get their positions in the order of their arrival.
        reports.sort_by_key(|(_, report)| match report {
            CallReport::State(state) => state.waiting.as_ref().map(|waiting| waiting.since_ms),
            CallReport::Over | CallReport::Moved | CallReport::CalledBack(..) => None,
        });
        for (call, report) in reports {
            if let CallReport::CalledBack(serial, result) = report {
                self.called_back(now_ms, call, serial, result);
                continue;
            }
            let former = self.take_call(call).and_then(|local| local.caller);
            self.mark_rows_of(call);
            match report {
                CallReport::State(state) => {
                    self.ended.remove(&call);
                    let wait = state.ended_wait.unwrap_or(call);
                    let local = self.local_call(now_ms, call, state, former);
                    self.put_call(call, local);
                    self.give_way(now_ms, wait);
                    self.follow_key(now_ms, call);
                }
                CallReport::Over => {
                    let may_go_on = self.table.nodes_of(call).all(|node| node == self.node);
                    self.ended.insert(call, EndedCall { until_ms: now_ms + ENDED_MS, may_go_on });
                }
                CallReport::Moved | CallReport::CalledBack(..) => {}
            }
        }
    }

    fn local_call(
        &mut self,
        now_ms: u64,
        call: CallRef,
        CallState { waiting, parties, ended_wait }: CallState,
        former: Option<Caller>,
    ) -> LocalCall {
        let role = |part| match part {
            Part::Rings => Role::Rings,
            Part::Talks => Role::Talks,
            Part::Serves(queue) => {
                Role::Serves { wrap_up_ms: self.plan.queue(&queue).map_or(0, |q| ms(q.wrap_up)) }
            }
        };
        let parties = parties.into_iter().map(|(party, part)| (party, role(part))).collect();
        let mut caller = waiting.map(|waiting| {
            let Some(mut caller) = former else { return self.new_caller(now_ms, call, waiting) };
            if let Some((agent, miss)) = caller.update(now_ms, waiting) {
                let misses_max = self.plan.queue(caller.queue()).map_or(0, |q| q.misses_max);
                let is_repeated = caller.eligibility_mut().missed(now_ms, &agent, miss);
                self.add_edit(now_ms, agent, Edit::Missed { miss, misses_max, is_repeated });
            }
            caller
        });
        if let Some(caller) = &mut caller {
            caller.review(now_ms);
        }
        LocalCall { caller, parties, ended_wait }
    }

    fn new_caller(&mut self, now_ms: u64, call: CallRef, waiting: WaitingCaller) -> Caller {
        if let Some(row) = self.table.caller(call) {
            // The change of the node makes a late delete of the former node fail. A ticket has its own rules.
            let node = if row.callback.is_none() { self.node } else { row.node };
            return Caller::new(now_ms, waiting, CallerRow { node, ..row.clone() });
        }
        let WaitingCaller { queue, caller, dialled, .. } = &waiting;
        let mut since_ms = waiting.since_ms;
        if waiting.takeovers == 0 && waiting.succeeds.is_none() {
            since_ms = self.newest_ms.saturating_add(1).clamp(since_ms, since_ms + SKEW_MAX_MS);
            self.newest_ms = since_ms;
        }
        if waiting.takeovers == 0 {
            let joined = QueueEvent::Joined { queue: queue.clone(), call, caller: caller.clone() };
            self.out.push_back(Output::Event(joined));
        }
        // The callers behind it need not wait for the end of its greeting.
        let has_greeting = self.plan.queue(queue).is_some_and(|it| it.greeting.is_some());
        let eligibility = Eligibility::new(has_greeting && waiting.succeeds.is_none());
        // A caller that calls again before it is called back has its former position.
        let mut priority = self.plan.queue(queue).map_or(0, |it| it.priority_of(caller, dialled));
        if let Some(ticket) = self.ticket(queue, caller) {
            since_ms = ticket.since_ms;
            priority = priority.max(ticket.priority);
        }
        let mut row = CallerRow {
            eligibility,
            queue: queue.clone(),
            priority,
            since_ms,
            caller: caller.clone(),
            node: self.node,
            is_aside: false,
            callback: None,
            succeeds: waiting.succeeds,
        };
        self.inherit_position(&mut row);
        Caller::new(now_ms, waiting, row)
    }

    pub(super) fn take_call(&mut self, call: CallRef) -> Option<LocalCall> {
        let local = self.calls.remove(&call)?;
        for agent in local.agents() {
            if let Some(calls) = self.engagements.get_mut(agent) {
                calls.remove(&call);
                if calls.is_empty() {
                    self.engagements.remove(agent);
                }
            }
            self.dirty.insert(RowKey::Agent(agent.clone()));
        }
        Some(local)
    }

    pub(super) fn put_call(&mut self, call: CallRef, local: LocalCall) {
        debug_assert!(!self.ended.contains_key(&call), "{call:?} is over, and goes on");
        debug_assert!(!self.calls.contains_key(&call), "{call:?} keeps its former agents");
        for agent in local.agents() {
            self.engagements.entry(agent.clone()).or_default().insert(call);
            self.dirty.insert(RowKey::Agent(agent.clone()));
        }
        self.calls.insert(call, local);
    }

    /// Changes the agent of a caller.
    pub(super) fn change_claim(&mut self, call: CallRef, change: impl FnOnce(&mut Caller)) {
        let Some(mut local) = self.take_call(call) else { return };
        if let Some(caller) = &mut local.caller {
            change(caller);
        }
        self.put_call(call, local);
    }

    pub(super) fn caller(&self, call: CallRef) -> Option<&Caller> {
        self.calls.get(&call)?.caller.as_ref()
    }

    /// Whether a call whose row names `node` is over. A node that was cut off may have ended a call that
    /// another one has taken over.
    pub(super) fn is_over(&self, call: CallRef, node: u64) -> bool {
        self.ended.get(&call).is_some_and(|ended| node == self.node || !ended.may_go_on)
    }

    /// The node that the caller's row names, or this one if it has no row.
    pub(super) fn node_of_caller(&self, call: CallRef) -> u64 {
        self.table.caller(call).map_or(self.node, |row| row.node)
    }

    /// `None` for a caller that needs no agent.
    fn eligibility_of(&self, call: CallRef) -> Option<&Eligibility> {
        let node = self.node_of_caller(call);
        if self.table.claim_of(call).is_some() || self.is_over(call, node) {
            return None;
        }
        match self.caller(call) {
            Some(caller) => caller.needs_agent().then(|| caller.eligibility()),
            None => self.table.caller(call).map(|row| &row.eligibility),
        }
    }

    /// Claims the agents that are due to the callers of this node.
    pub(super) fn claim_agents(&mut self, now_ms: u64) {
        self.next_free_ms = None;
        if !self.calls.values().filter_map(|local| local.caller.as_ref()).any(Caller::needs_agent) {
            return;
        }
        let is_busy =
            |agent: &Address| self.engagements.contains_key(agent) || self.is_changing(agent);
        let (free, next_free_ms) = self.staff().free(now_ms, &self.available, is_busy);
        let pairs = matching::pairs(now_ms, self.staff(), free, |call| self.eligibility_of(call));
        self.next_free_ms = next_free_ms;
        for (call, agent) in pairs {
            if self.caller(call).is_some_and(|caller| caller.is_ready(now_ms)) {
                self.change_claim(call, |caller| caller.claim(agent));
            }
        }
    }

    /// Calls an agent whose claim is in the log.
    pub(super) fn call_agent(&mut self, call: CallRef, agent: &Address) {
        let Some(caller) = self.calls.get_mut(&call).and_then(|local| local.caller.as_mut()) else {
            return;
        };
        // Another node may have adopted the ticket meanwhile. A call refuses the command itself.
        if caller.callback().is_some() && !caller.waiting().is_free {
            return self.change_claim(call, Caller::lose_claim);
        }
        let Some(queue) = self.plan.queue(caller.queue()) else {
            return self.change_claim(call, Caller::lose_claim);
        };
        self.serial = self.serial.wrapping_add(1);
        self.out
            .push_back(Output::Command(call, caller.call_agent(agent.clone(), queue, self.serial)));
    }

    /// Ends the waits that may not go on, and announces positions.
    pub(super) fn tend_callers(&mut self, now_ms: u64) {
        let Dispatcher { calls, table, plan, out, dirty, serial, .. } = self;
        for (call, local) in calls.iter_mut() {
            let Some(caller) = &mut local.caller else { continue };
            if caller.review(now_ms) {
                dirty.insert(RowKey::Caller(*call));
            }
            let queue = plan.queue(caller.queue());
            // Shards admit callers by a count that lacks the newest ones of all nodes.
            if let Some(queue) = queue.filter(|_| caller.is_new(now_ms))
                && table.length(caller.queue()) > queue.size
                && let Some(own) = table.caller(*call)
            {
                let line = table.line(&own.queue);
                let earlier =
                    line.filter(|other| (other.since_ms, other.call) < (own.since_ms, *call));
                if earlier.count() >= queue.size {
                    caller.turn_away(QueueOutcome::Full);
                    dirty.insert(RowKey::Caller(*call));
                }
            }
            if let Some(command) = caller.leave_if_due(now_ms, queue, serial.wrapping_add(1)) {
                *serial = serial.wrapping_add(1);
                dirty.insert(RowKey::Caller(*call));
                out.push_back(Output::Command(*call, command));
            }
        }
        for name in table.busy_queues() {
            let Some(queue) = plan.queue(name).filter(|q| !q.positions.is_empty()) else {
                continue;
            };
            let mut unserved = 0;
            for position in table.line(name) {
                // A caller whose agent rings is the next to be served, and is ahead of nobody.
                let has_agent = table.claim_of(position.call).is_some();
                let ahead = if has_agent { 0 } else { unserved };
                unserved += usize::from(!has_agent);
                let caller = calls.get_mut(&position.call).and_then(|local| local.caller.as_mut());
                if let Some(command) =
                    caller.and_then(|caller| caller.announce(now_ms, queue, ahead))
                {
                    out.push_back(Output::Command(position.call, command));
                }
            }
        }
    }
}
