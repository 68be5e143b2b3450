//! The parts of a stay in a queue or a slot that a transfer takes from one call to the next.

use std::time::Duration;

use crate::contract::{ContextHeader, InheritedPosition, QueueEntry, QueueOutcome};
use crate::env::Cx;
use crate::media::Side;
use crate::view::CallView;

/// The headers with which the transferee of a call has come to a queue. It is side A of its wait, and of
/// its call with an agent.
pub(super) fn context_of_transferee(call: CallView<'_>) -> Vec<ContextHeader> {
    let is_caller = call.phase.transfer().is_some_and(|transfer| transfer.by == Side::B);
    if is_caller && let Some(entry) = &call.facts.billing().queue {
        entry.context.clone()
    } else {
        Vec::new()
    }
}

/// The queue entry of the party to which the caller of this call leaves its position; `None` unless it waits.
pub(super) fn of_successor(call: CallView<'_>) -> Option<Box<QueueEntry>> {
    call.waiting_room()?;
    let entry = call.facts.billing().queue.as_ref()?;
    let position = InheritedPosition { call: call.key.id, since_ms: call.waits_since_ms()? };
    Some(Box::new(QueueEntry {
        inherited: Some(position),
        context: entry.context.clone(),
        ..QueueEntry::new(entry.queue.clone(), QueueOutcome::Other)
    }))
}

/// Whether the caller has got its position by an attended transfer within this time.
pub(super) fn has_just_inherited(cx: &Cx<'_>, call: CallView<'_>, within: Duration) -> bool {
    let age = Duration::from_millis(cx.unix_ms().saturating_sub(call.facts.started_ms()));
    age < within && call.facts.billing().queue.as_ref().is_some_and(|it| it.inherited.is_some())
}
