//! The part of a queue or a park slot in the record of a call.

use sbc_contract::queues::{CallRef, InheritedPlace, QueueOutcome, QueueVisit};
use sbc_proto::record::v1 as wire;

pub(super) fn to_wire(visit: &QueueVisit) -> wire::QueueVisit {
    let context = visit.context.iter().map(|(name, value)| wire::ContextHeader {
        name: name.to_string(),
        value: value.to_string(),
    });
    let turned_away = visit.turned_away.iter().map(|(queue, outcome)| wire::QueueRefusal {
        queue: queue.to_string(),
        outcome: outcome.as_str().to_owned(),
    });
    wire::QueueVisit {
        queue: visit.queue.to_string(),
        agent: visit.agent.as_deref().unwrap_or_default().to_owned(),
        outcome: visit.outcome.as_str().to_owned(),
        inherited_from: visit.inherited.map(|place| place.call.0),
        inherited_since_ms: visit.inherited.map_or(0, |place| place.since_ms),
        context: context.collect(),
        turned_away: turned_away.collect(),
    }
}

pub(super) fn from_wire(visit: wire::QueueVisit) -> Box<QueueVisit> {
    let outcome = |word: &str| QueueOutcome::named(word).unwrap_or(QueueOutcome::Other);
    let since_ms = visit.inherited_since_ms;
    let context = visit.context.into_iter().map(|it| (it.name.into(), it.value.into()));
    let turned_away = visit.turned_away.iter().map(|it| ((*it.queue).into(), outcome(&it.outcome)));
    Box::new(QueueVisit {
        queue: visit.queue.into(),
        agent: (!visit.agent.is_empty()).then(|| visit.agent.into()),
        outcome: outcome(&visit.outcome),
        inherited: visit.inherited_from.map(|id| InheritedPlace { call: CallRef(id), since_ms }),
        context: context.collect(),
        turned_away: turned_away.collect(),
    })
}

#[cfg(test)]
pub(super) fn example() -> Box<QueueVisit> {
    Box::new(QueueVisit {
        queue: "600@example.com".into(),
        agent: Some("10@example.com".into()),
        outcome: QueueOutcome::Offer,
        inherited: Some(InheritedPlace { call: CallRef(7), since_ms: 1_000 }),
        context: vec![("X-Case".into(), "17".into())],
        turned_away: vec![("610@example.com".into(), QueueOutcome::Full)],
    })
}
