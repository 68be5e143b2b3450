//! The queues and agents of the cluster, for supervisors.

use sbc_queue_types::{Absence, Address, CallRef, QueuePlan};

use crate::matching::Staff;
use crate::rows::{AgentState, Pause};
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
    /// The agents that have declined or refused it.
    pub refused_by: Vec<Address>,
    pub stage: CallerStage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallerStage {
    Waiting,
    /// The fallback rings for it, or the party of its key.
    Leaving,
    /// It has hung up, and is called back at its turn. `attempts` calls to it were in vain.
    Callback {
        attempts: u32,
    },
}

impl CallerStage {
    /// A stable word for the API.
    pub fn as_str(self) -> &'static str {
        match self {
            CallerStage::Waiting => "waiting",
            CallerStage::Leaving => "leaving",
            CallerStage::Callback { .. } => "callback",
        }
    }
}

impl QueueStatus {
    /// The callers that are on the phone.
    pub fn holding(&self) -> impl Iterator<Item = &CallerStatus> {
        self.callers.iter().filter(|caller| !matches!(caller.stage, CallerStage::Callback { .. }))
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AgentStatus {
    pub name: Address,
    pub state: AgentState,
    pub is_logged_in: bool,
    /// The queues of which it has logged out, while it is logged in to others.
    pub logged_out_of: Vec<Address>,
    pub pause: Option<Pause>,
    pub absence: Option<Absence>,
    /// The time since its last call; `None` before the first, and during one.
    pub idle_ms: Option<u64>,
}

impl AgentStatus {
    fn is_in(&self, queue: &Address) -> bool {
        self.is_logged_in && !self.logged_out_of.contains(queue)
    }

    /// Whether it takes the callers of a queue, now or after its call.
    pub fn is_present_in(&self, queue: &Address) -> bool {
        self.is_in(queue) && self.pause.is_none() && self.absence.is_none()
    }

    /// Its state as the supervisor of one of its queues sees it.
    pub fn state_in(&self, queue: &Address) -> AgentState {
        if self.logged_out_of.contains(queue) { AgentState::LoggedOut } else { self.state }
    }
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
            stage: match &row.callback {
                Some(callback) => CallerStage::Callback { attempts: callback.attempts },
                None if row.is_aside => CallerStage::Leaving,
                None => CallerStage::Waiting,
            },
            refused_by: row.eligibility.refused_by().cloned().collect(),
        })
    };
    let status = |name: &Address| {
        let positions = table.line(name).chain(table.aside(name));
        let callers = positions.filter_map(|position| caller(position.call)).collect();
        QueueStatus { name: name.clone(), callers }
    };
    plan.queues().map(|(name, _)| status(name)).collect()
}

pub(crate) fn agent(now_ms: u64, name: &Address, staff: Staff<'_>) -> AgentStatus {
    let row = staff.row(name);
    let absence = staff.absent.get(name).copied();
    let is_known = row.last_call_ms() > 0 && row.calls.is_empty();
    let own = staff.plan.queues_of(name);
    AgentStatus {
        name: name.clone(),
        state: row.state(now_ms, own, absence),
        is_logged_in: !row.is_out_of(own),
        logged_out_of: row.left.iter().filter(|queue| own.contains(queue)).cloned().collect(),
        pause: row.pause,
        absence,
        idle_ms: is_known.then(|| now_ms.saturating_sub(row.last_call_ms())),
    }
}
