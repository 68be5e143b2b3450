//! The history that a leg keeps through a transfer, in the record of its call.

use sbc_core::contract::{AgentAssignment, LegHistory};
use sbc_proto::record::v1 as wire;

pub(super) fn to_wire(history: &LegHistory) -> wire::LegHistory {
    let assignment = history.assignment.as_ref();
    wire::LegHistory {
        connected_ms: history.connected_ms,
        queue: assignment.map(|it| it.queue.to_string()).unwrap_or_default(),
        agent: assignment.map(|it| it.agent.to_string()).unwrap_or_default(),
    }
}

pub(super) fn from_wire(history: wire::LegHistory) -> LegHistory {
    let wire::LegHistory { connected_ms, queue, agent } = history;
    let assignment = (!queue.is_empty())
        .then(|| AgentAssignment { queue: queue.as_str().into(), agent: agent.as_str().into() });
    LegHistory { connected_ms, assignment }
}

#[cfg(test)]
pub(super) fn example(connected_ms: u64, is_agent: bool) -> Box<LegHistory> {
    let assignment =
        AgentAssignment { queue: "600@example.com".into(), agent: "10@example.com".into() };
    Box::new(LegHistory { connected_ms, assignment: is_agent.then_some(assignment) })
}
