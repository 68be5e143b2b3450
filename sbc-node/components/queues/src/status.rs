//! The queues and agents of the cluster, for supervisors.

use sbc_queue_types::{Address, CallRef, QueuePlan};

use crate::rows::{AgentRow, AgentState, Pause};
use crate::table::Table;

/// A queue or a park slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueStatus {
    pub name: Address,
    /// The next one first.
    pub callers: Vec<CallerStatus>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CallerStatus {
    pub call: CallRef,
    pub caller: Box<str>,
    pub priority: u8,
    pub wait_ms: u64,
    /// The agent whose phone rings for it.
    pub agent: Option<Address>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AgentStatus {
    pub name: Address,
    pub state: AgentState,
    pub is_logged_in: bool,
    pub pause: Option<Pause>,
    /// The time since its last call; `None` before the first, and during one.
    pub idle_ms: Option<u64>,
}

pub(crate) fn queues(now_ms: u64, plan: &QueuePlan, table: &Table) -> Vec<QueueStatus> {
    let caller = |call: CallRef| {
        let row = table.caller(call)?;
        Some(CallerStatus {
            call,
            caller: row.caller.clone(),
            priority: row.priority,
            wait_ms: now_ms.saturating_sub(row.since_ms),
            agent: table.claim_of(call).cloned(),
        })
    };
    let status = |name: &Address| {
        let callers = table.line(name).filter_map(|place| caller(place.call)).collect();
        QueueStatus { name: name.clone(), callers }
    };
    plan.queues().map(|(name, _)| status(name)).collect()
}

pub(crate) fn agent(now_ms: u64, name: &Address, table: &Table) -> AgentStatus {
    let without_row = AgentRow::default();
    let row = table.agent(name).unwrap_or(&without_row);
    let last_call_ms = row.last_call_ms.unwrap_or(row.idle_since_ms);
    let is_known = last_call_ms > 0 && row.calls.is_empty();
    AgentStatus {
        name: name.clone(),
        state: row.state(now_ms),
        is_logged_in: !row.is_logged_out,
        pause: row.pause,
        idle_ms: is_known.then(|| now_ms.saturating_sub(last_call_ms)),
    }
}
