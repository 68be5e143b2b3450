//! Brings the rows in line with the calls and edits of this node. A row has one open write at most.

use bytes::Bytes;
use sbc_queue_types::{Address, CallRef};
use sbc_table::Write;

use super::Dispatcher;
use crate::caller::Caller;
use crate::contract::{Output, QueueEvent};
use crate::rows::{AgentRow, Engagement, Role, RowKey};

#[derive(Debug, Default)]
pub(super) struct OpenWrite {
    expected: Option<Bytes>,
    /// The number of the agent's edits that it has.
    edits: usize,
    event: Option<QueueEvent>,
}

impl Dispatcher {
    pub(super) fn write_dirty(&mut self, now_ms: u64) {
        while let Some(key) = self.dirty.pop_first() {
            // The end of the open write marks the row again.
            if self.open.contains_key(&key) || self.failed.contains(&key) {
                continue;
            }
            match &key {
                RowKey::Caller(call) => self.write_caller(*call),
                RowKey::Agent(agent) => self.write_agent(now_ms, agent),
            }
        }
    }

    pub(super) fn written(&mut self, name: &str, is_applied: bool) {
        let Some((key, write)) = RowKey::of(name).and_then(|key| self.open.remove_entry(&key))
        else {
            return;
        };
        if is_applied {
            if let RowKey::Agent(agent) = &key {
                self.drop_edits(agent, write.edits);
            }
            self.out.extend(write.event.map(Output::Event));
        }
        if is_applied || self.table.value(&key) != write.expected.as_ref() {
            self.dirty.insert(key);
        } else {
            self.failed.insert(key);
        }
    }

    fn write(&mut self, key: RowKey, write: Write, open: OpenWrite) {
        debug_assert!(!self.open.contains_key(&key), "{key:?} has two open writes");
        let expected = self.table.value(&key).cloned();
        self.out.push_back(Output::Write(write));
        self.open.insert(key, OpenWrite { expected, ..open });
    }

    /// Whether a row that names this call and this `node` is this node's to change.
    fn answers_for(&self, call: CallRef, node: u64) -> bool {
        self.calls.contains_key(&call) || self.is_over(call, node)
    }

    fn write_caller(&mut self, call: CallRef) {
        let caller = self.caller(call);
        let wanted = caller.and_then(|caller| caller.row(self.plan.queue(caller.queue())));
        let node = self.node_of_caller(call);
        if self.answers_for(call, node) && wanted.as_ref() != self.table.caller(call) {
            let write = self.table.swap_caller(call, wanted);
            self.write(RowKey::Caller(call), write, OpenWrite::default());
        }
    }

    fn write_agent(&mut self, now_ms: u64, agent: &Address) {
        let row = self.table.agent(agent).cloned().unwrap_or_default();
        let mut next = row.clone();
        let edits = self.edits.get(agent).map_or(&[][..], Vec::as_slice);
        edits.iter().for_each(|(_, edit)| next.edit(now_ms, edit, self.plan.queues_of(agent)));
        let edits = edits.len();
        for claimed in self.enter_calls(now_ms, agent, &mut next) {
            if row.role_in(claimed) == Some(Role::Claimed) {
                self.call_agent(claimed, agent);
            } else if next.free_from_ms().is_some_and(|from_ms| from_ms <= now_ms)
                && self.caller(claimed).is_some_and(|caller| next.is_in(caller.queue()))
            {
                next.engage(Engagement { call: claimed, node: self.node, role: Role::Claimed });
            } else {
                self.change_claim(claimed, Caller::lose_claim);
            }
        }
        debug_assert!(
            next.calls.iter().all(|it| next
                .calls
                .iter()
                .filter(|other| other.call == it.call)
                .count()
                == 1),
            "the row of {agent:?} has a call twice"
        );
        if next == row {
            return self.drop_edits(agent, edits);
        }
        let queues = self.plan.queues_of(agent);
        let absence = self.absent.get(agent).copied();
        let state = next.state(now_ms, queues, absence);
        let is_new =
            state != row.state(now_ms, queues, absence) && self.plan.agent(agent).is_some();
        let event = is_new.then(|| QueueEvent::Agent { agent: agent.clone(), state });
        next.version = next.version.wrapping_add(1);
        let open = OpenWrite { edits, event, ..OpenWrite::default() };
        let write = self.table.agent_rows.swap(agent, Some(&next));
        self.write(RowKey::Agent(agent.clone()), write, open);
    }

    /// Gives a row the calls of this node. Returns those whose claim is not confirmed yet.
    fn enter_calls(&self, now_ms: u64, agent: &Address, row: &mut AgentRow) -> Vec<CallRef> {
        let role_in = |call: &CallRef| self.calls.get(call)?.role_of(agent);
        for old in row.calls.clone() {
            if self.answers_for(old.call, old.node) && role_in(&old.call).is_none() {
                row.release(now_ms, old, self.node);
            }
        }
        let mut claims = Vec::new();
        for call in self.engagements.get(agent).into_iter().flatten() {
            debug_assert!(self.calls.contains_key(call), "{call:?} has left, and keeps {agent:?}");
            match role_in(call) {
                Some(Role::Claimed) if self.caller(*call).is_some_and(Caller::is_claiming) => {
                    claims.push(*call);
                }
                Some(role) => row.engage(Engagement { call: *call, node: self.node, role }),
                None => {}
            }
        }
        claims
    }

    fn drop_edits(&mut self, agent: &str, count: usize) {
        let Some(edits) = self.edits.get_mut(agent) else { return };
        edits.drain(..count.min(edits.len()));
        if edits.is_empty() {
            self.edits.remove(agent);
        }
    }
}
