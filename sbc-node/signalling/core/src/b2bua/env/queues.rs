//! One shard's state for ring groups and queues: its reports to the dispatcher, and the dispatcher's signs.

use std::sync::Arc;

use hashbrown::{HashMap, HashSet};

use super::Cx;
use crate::call_id::CallId;
use crate::queues::{Address, AgentSign, CallState, Miss, QueuePlan, QueueSign};
use crate::registrar::AgentSwitch;

#[derive(Debug, Default)]
pub(crate) struct Queues {
    /// The calls that the dispatcher knows.
    pub(crate) calls: HashMap<CallId, ReportedCall>,
    full: HashSet<Address>,
    agents: HashMap<Address, AgentSign>,
}

#[derive(Debug, Default)]
pub(crate) struct ReportedCall {
    /// `None` before the first report.
    pub(crate) reported: Option<CallState>,
    /// The greeting or the music has begun.
    pub(crate) has_sound: bool,
    /// The order that the call is carrying out.
    pub(crate) serial: Option<u32>,
    pub(crate) failed: Option<(u32, Miss)>,
}

impl Queues {
    pub(crate) fn take_sign(&mut self, sign: &QueueSign) {
        match sign {
            QueueSign::Full { queue, is_full: true } => _ = self.full.insert(queue.clone()),
            QueueSign::Full { queue, is_full: false } => _ = self.full.remove(queue),
            QueueSign::Agent(agent, sign) if *sign == AgentSign::default() => {
                self.agents.remove(agent);
            }
            QueueSign::Agent(agent, sign) => _ = self.agents.insert(agent.clone(), *sign),
        }
    }

    pub(crate) fn is_full(&self, queue: &str) -> bool {
        self.full.contains(queue)
    }

    pub(crate) fn agent(&self, agent: &str) -> AgentSign {
        self.agents.get(agent).copied().unwrap_or_default()
    }

    pub(crate) fn is_on(&self, agent: &str, switch: AgentSwitch) -> bool {
        match switch {
            AgentSwitch::Login => !self.agent(agent).is_logged_out,
            AgentSwitch::Pause => self.agent(agent).is_paused,
        }
    }
}

/// `None` without a registrar.
pub(crate) fn queue_plan<'a>(cx: &'a Cx<'_>) -> Option<&'a Arc<QueuePlan>> {
    cx.env.config.registrar.as_ref().map(|registrar| &registrar.queues)
}
