//! The history that a leg keeps through a transfer, in the record of its call.

use sbc_contract::{AgentAssignment, LegHistory, OutboundLeg};
use sbc_proto::record::v1 as wire;

pub(super) fn to_wire(history: &LegHistory) -> wire::LegHistory {
    let assignment = history.assignment.as_ref();
    wire::LegHistory {
        connected_ms: history.connected_ms,
        queue: assignment.map(|it| it.queue.to_string()).unwrap_or_default(),
        agent: assignment.map(|it| it.agent.to_string()).unwrap_or_default(),
        outbound: history.outbound.as_ref().map(|outbound| wire::OutboundLeg {
            number: outbound.number.to_string(),
            payer_limit_ms: outbound.payer_limit_ms,
            emergency: outbound.is_emergency,
        }),
    }
}

pub(super) fn from_wire(history: wire::LegHistory) -> LegHistory {
    let wire::LegHistory { connected_ms, queue, agent, outbound } = history;
    let assignment = (!queue.is_empty())
        .then(|| AgentAssignment { queue: queue.as_str().into(), agent: agent.as_str().into() });
    let outbound = outbound.map(|outbound| OutboundLeg {
        number: outbound.number.into(),
        payer_limit_ms: outbound.payer_limit_ms,
        is_emergency: outbound.emergency,
    });
    LegHistory { connected_ms, assignment, outbound }
}

#[cfg(test)]
pub(super) fn example(connected_ms: u64, is_agent: bool) -> Box<LegHistory> {
    let assignment =
        AgentAssignment { queue: "600@example.com".into(), agent: "10@example.com".into() };
    let outbound =
        OutboundLeg { number: "+4989".into(), payer_limit_ms: Some(60_000), is_emergency: true };
    Box::new(LegHistory {
        connected_ms,
        assignment: is_agent.then_some(assignment),
        outbound: (!is_agent).then_some(outbound),
    })
}
