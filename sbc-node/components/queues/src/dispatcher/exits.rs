//! The callers that leave before an agent takes them: by a key, or because no agent is present.

use sbc_queue_types::{
    Address, CallRef, CallerRequest, QueueCommand, QueueOutcome, QueueSign, WithoutAgents,
};

use super::Dispatcher;
use crate::caller::Caller;
use crate::contract::Output;
use crate::rows::{Pause, RowKey};

/// The time for which callers wait on after the last agent has left. It may only be changing its phone.
const UNATTENDED_MS: u64 = 5_000;

impl Dispatcher {
    pub(super) fn caller_mut(&mut self, call: CallRef) -> Option<&mut Caller> {
        self.calls.get_mut(&call)?.caller.as_mut()
    }

    /// Carries out the key that a caller has pressed, as far as that is possible now.
    pub(super) fn follow_key(&mut self, now_ms: u64, call: CallRef) {
        self.follow_booking(now_ms, call);
        let Some(caller) = self.calls.get_mut(&call).and_then(|local| local.caller.as_mut()) else {
            return;
        };
        if caller.spurns_agent() {
            return self.out.push_back(Output::Command(call, QueueCommand::Withdraw));
        }
        let Some(caller_request) = caller.take_request(now_ms) else { return };
        let Some(queue) = self.plan.queue(caller.queue()) else { return };
        self.dirty.insert(RowKey::Caller(call));
        let command = match caller_request {
            CallerRequest::Leave => queue.leave.as_ref().map(|leave| {
                self.serial = self.serial.wrapping_add(1);
                caller.leave_for(leave.to.clone(), self.serial)
            }),
            CallerRequest::CallBack(Some(to)) => return self.book(now_ms, call, to),
            CallerRequest::CallBack(None) => queue
                .callback
                .as_ref()
                .and_then(|it| it.refused.clone())
                .map(QueueCommand::Announce),
        };
        self.out.extend(command.map(|command| Output::Command(call, command)));
    }

    /// An agent that was unreachable counts again when its next try is due, because only a caller causes that.
    fn is_attended(&self, now_ms: u64, name: &Address) -> bool {
        let is_due = |agent: &Address| {
            let row = self.staff().row(agent);
            let is_rested = row.pause == Some(Pause::Unreachable) && row.rests_until_ms <= now_ms;
            is_rested && row.is_in(name) && !self.absent.contains_key(agent)
        };
        self.is_staffed(name)
            || self.plan.queue(name).is_some_and(|it| it.agents.iter().any(is_due))
    }

    /// Tells the shards which queues have no agent present, and sends the callers of those away.
    pub(super) fn follow_attendance(&mut self, now_ms: u64) {
        let wary = self.plan.queues().filter(|it| it.1.without_agents == WithoutAgents::Fallback);
        let empty: Vec<Address> = wary
            .map(|(name, _)| name)
            .filter(|name| !self.is_attended(now_ms, name))
            .cloned()
            .collect();
        let mut former = std::mem::take(&mut self.unattended);
        for queue in empty {
            let since_ms = former.remove(&queue).unwrap_or_else(|| {
                let sign = QueueSign::Unattended { queue: queue.clone(), is_unattended: true };
                self.out.push_back(Output::Sign(sign));
                now_ms
            });
            self.unattended.insert(queue, since_ms);
        }
        for queue in former.into_keys() {
            self.out.push_back(Output::Sign(QueueSign::Unattended { queue, is_unattended: false }));
        }
        for caller in self.calls.values_mut().filter_map(|local| local.caller.as_mut()) {
            let since_ms = self.unattended.get(caller.queue());
            if since_ms.is_some_and(|since_ms| now_ms >= since_ms + UNATTENDED_MS)
                && caller.needs_agent()
                && caller.callback().is_none()
            {
                caller.turn_away(QueueOutcome::Unattended);
            }
        }
    }
}
