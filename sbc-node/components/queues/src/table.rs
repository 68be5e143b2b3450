//! This node's copy of the rows, with the order of each queue.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use sbc_queue_types::{Address, CallRef};

use crate::rows::{AgentRow, CallerRow, Role, RowKey};

/// A caller's place. The smallest is served first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Place {
    pub(crate) priority: Reverse<u8>,
    pub(crate) since_ms: u64,
    pub(crate) call: CallRef,
}

impl Place {
    fn of(call: CallRef, row: &CallerRow) -> Place {
        Place { priority: Reverse(row.priority), since_ms: row.since_ms, call }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Table {
    values: BTreeMap<RowKey, Bytes>,
    callers: BTreeMap<CallRef, CallerRow>,
    agents: BTreeMap<Address, AgentRow>,
    lines: BTreeMap<Address, BTreeSet<Place>>,
    /// The agents whose rows name each call.
    engaged: BTreeMap<CallRef, Vec<(Address, Role)>>,
}

impl Table {
    /// Takes the value of a row. Returns whether it is new.
    pub(crate) fn set(&mut self, key: &RowKey, value: Option<Bytes>) -> bool {
        if self.values.get(key) == value.as_ref() {
            return false;
        }
        let text = value.as_deref().unwrap_or_default();
        match key {
            RowKey::Caller(call) => self.set_caller(*call, serde_json::from_slice(text).ok()),
            RowKey::Agent(agent) => self.set_agent(agent, serde_json::from_slice(text).ok()),
        }
        match value {
            Some(value) => self.values.insert(key.clone(), value),
            None => self.values.remove(key),
        };
        true
    }

    fn set_caller(&mut self, call: CallRef, row: Option<CallerRow>) {
        if let Some(old) = self.callers.remove(&call)
            && let Some(line) = self.lines.get_mut(&old.queue)
        {
            line.remove(&Place::of(call, &old));
            if line.is_empty() {
                self.lines.remove(&old.queue);
            }
        }
        if let Some(row) = row {
            self.lines.entry(row.queue.clone()).or_default().insert(Place::of(call, &row));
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

    pub(crate) fn keys(&self) -> impl Iterator<Item = &RowKey> {
        self.values.keys()
    }

    /// Empty if there is no such row.
    pub(crate) fn value(&self, key: &RowKey) -> Bytes {
        self.values.get(key).cloned().unwrap_or_default()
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
    pub(crate) fn line(&self, queue: &str) -> impl Iterator<Item = Place> + use<'_> {
        self.lines.get(queue).into_iter().flatten().copied()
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
