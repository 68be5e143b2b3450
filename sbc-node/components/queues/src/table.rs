//! This node's copy of the rows, with the order of each queue and the agents of each call.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use sbc_queue_types::{Address, CallRef};
use sbc_table::{RowUpdates, Write};

use crate::rows::{AgentRow, CallerRow, Role, RowKey, TicketRow, call_of, key_of};

/// A caller's position. The smallest is served first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct QueuePosition {
    pub(crate) priority: Reverse<u8>,
    pub(crate) since_ms: u64,
    pub(crate) call: CallRef,
}

impl QueuePosition {
    fn of(call: CallRef, row: &CallerRow) -> QueuePosition {
        QueuePosition { priority: Reverse(row.priority), since_ms: row.since_ms, call }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Table {
    caller_rows: sbc_table::Table<CallerRow>,
    ticket_rows: sbc_table::Table<TicketRow>,
    pub(crate) agent_rows: sbc_table::Table<AgentRow>,
    callers: BTreeMap<CallRef, CallerRow>,
    agents: BTreeMap<Address, AgentRow>,
    lines: BTreeMap<Address, BTreeSet<QueuePosition>>,
    /// The callers that are not in their line.
    aside: BTreeMap<Address, BTreeSet<QueuePosition>>,
    /// The agents whose rows name each call.
    engaged: BTreeMap<CallRef, Vec<(Address, Role)>>,
}

impl Table {
    /// Returns the rows that have changed.
    pub(crate) fn take(&mut self, updates: &RowUpdates) -> Vec<RowKey> {
        let mut changed = Vec::new();
        for key in self.caller_rows.take(updates).into_keys() {
            let Some(call) = call_of(&key) else { continue };
            self.set_caller(call, self.caller_rows.get(&key));
            changed.push(RowKey::Caller(call));
        }
        for key in self.ticket_rows.take(updates).into_keys() {
            let Some(ticket) = call_of(&key) else { continue };
            self.set_caller(ticket, self.ticket_rows.get(&key).map(|TicketRow(row)| row));
            changed.push(RowKey::Caller(ticket));
        }
        for key in self.agent_rows.take(updates).into_keys() {
            let agent = Address::from(key);
            self.set_agent(&agent, self.agent_rows.get(&agent));
            changed.push(RowKey::Agent(agent));
        }
        changed
    }

    fn set_caller(&mut self, call: CallRef, row: Option<CallerRow>) {
        if let Some(old) = self.callers.remove(&call) {
            let lines = if old.is_aside { &mut self.aside } else { &mut self.lines };
            let line = lines.entry(old.queue.clone()).or_default();
            line.remove(&QueuePosition::of(call, &old));
            if line.is_empty() {
                lines.remove(&old.queue);
            }
        }
        if let Some(row) = row {
            let lines = if row.is_aside { &mut self.aside } else { &mut self.lines };
            lines.entry(row.queue.clone()).or_default().insert(QueuePosition::of(call, &row));
            self.callers.insert(call, row);
        }
    }

    fn set_agent(&mut self, agent: &Address, row: Option<AgentRow>) {
        for old in self.agents.remove(agent).unwrap_or_default().calls {
            let Some(agents) = self.engaged.get_mut(&old.call) else { continue };
            agents.retain(|(other, _)| other != agent);
            if agents.is_empty() {
                self.engaged.remove(&old.call);
            }
        }
        if let Some(row) = row {
            for new in &row.calls {
                self.engaged.entry(new.call).or_default().push((agent.clone(), new.role));
            }
            self.agents.insert(agent.clone(), row);
        }
    }

    pub(crate) fn value(&self, key: &RowKey) -> Option<&Bytes> {
        match key {
            RowKey::Caller(call) => {
                let key = key_of(*call);
                self.caller_rows.value(&key).or_else(|| self.ticket_rows.value(&key))
            }
            RowKey::Agent(agent) => self.agent_rows.value(agent),
        }
    }

    /// Replaces or deletes the row of a caller or of a callback.
    pub(crate) fn swap_caller(&self, call: CallRef, row: Option<CallerRow>) -> Write {
        let key = key_of(call);
        let is_ticket = match &row {
            Some(row) => row.callback.is_some(),
            None => self.ticket_rows.value(&key).is_some(),
        };
        if is_ticket {
            return self.ticket_rows.swap(&key, row.map(TicketRow).as_ref());
        }
        self.caller_rows.swap(&key, row.as_ref())
    }

    pub(crate) fn has_room_for_ticket(&self) -> bool {
        self.ticket_rows.room() > 0
    }

    pub(crate) fn tickets(&self) -> impl Iterator<Item = CallRef> {
        self.callers.iter().filter(|(_, row)| row.callback.is_some()).map(|(ticket, _)| *ticket)
    }

    pub(crate) fn caller(&self, call: CallRef) -> Option<&CallerRow> {
        self.callers.get(&call)
    }

    pub(crate) fn agent(&self, agent: &str) -> Option<&AgentRow> {
        self.agents.get(agent)
    }

    pub(crate) fn agents(&self) -> impl Iterator<Item = (&Address, &AgentRow)> {
        self.agents.iter()
    }

    /// The callers of a queue, the next one first.
    pub(crate) fn line(&self, queue: &str) -> impl Iterator<Item = QueuePosition> + use<'_> {
        self.lines.get(queue).into_iter().flatten().copied()
    }

    /// The callers of a queue that are not in its line.
    pub(crate) fn aside(&self, queue: &str) -> impl Iterator<Item = QueuePosition> + use<'_> {
        self.aside.get(queue).into_iter().flatten().copied()
    }

    pub(crate) fn length(&self, queue: &str) -> usize {
        self.lines.get(queue).map_or(0, BTreeSet::len)
    }

    /// The queues that have callers.
    pub(crate) fn busy_queues(&self) -> impl Iterator<Item = &Address> {
        self.lines.keys()
    }

    pub(crate) fn agents_of(&self, call: CallRef) -> impl Iterator<Item = &(Address, Role)> {
        self.engaged.get(&call).into_iter().flatten()
    }

    /// The nodes that the rows name for a call.
    pub(crate) fn nodes_of(&self, call: CallRef) -> impl Iterator<Item = u64> {
        let rows = self.agents_of(call).filter_map(|(agent, _)| self.agent(agent));
        let engaged = rows.flat_map(|row| &row.calls).filter(move |it| it.call == call);
        engaged.map(|it| it.node).chain(self.caller(call).map(|row| row.node))
    }

    /// The agent that is claimed for a caller.
    pub(crate) fn claim_of(&self, call: CallRef) -> Option<&Address> {
        self.agents_of(call).find(|(_, role)| *role == Role::Claimed).map(|(agent, _)| agent)
    }

    pub(crate) fn names(&self, call: CallRef) -> bool {
        self.callers.contains_key(&call) || self.engaged.contains_key(&call)
    }

    /// Each call in a row, with the node that has entered it.
    pub(crate) fn calls(&self) -> impl Iterator<Item = (CallRef, u64)> {
        let engaged = self.agents.values().flat_map(|row| &row.calls);
        let waiting = self.callers.iter().map(|(call, row)| (*call, row.node));
        waiting.chain(engaged.map(|engagement| (engagement.call, engagement.node)))
    }
}
