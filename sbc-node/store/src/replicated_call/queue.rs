//! The part of a queue or a park slot in the record of a call.

use sbc_core::queues::{QueueOutcome, QueueVisit};
use sbc_proto::record::v1 as wire;

pub(super) fn to_wire(visit: &QueueVisit) -> wire::QueueVisit {
    wire::QueueVisit {
        queue: visit.queue.to_string(),
        agent: visit.agent.as_deref().unwrap_or_default().to_owned(),
        outcome: visit.outcome.as_str().to_owned(),
    }
}

pub(super) fn from_wire(
    wire::QueueVisit { queue, agent, outcome }: wire::QueueVisit,
) -> Box<QueueVisit> {
    let agent = (!agent.is_empty()).then(|| agent.into());
    let outcome = QueueOutcome::named(&outcome).unwrap_or(QueueOutcome::Other);
    Box::new(QueueVisit { queue: queue.into(), agent, outcome })
}

#[cfg(test)]
pub(super) fn example() -> Box<QueueVisit> {
    let agent = Some("10@example.com".into());
    Box::new(QueueVisit { queue: "600@example.com".into(), agent, outcome: QueueOutcome::Offer })
}
