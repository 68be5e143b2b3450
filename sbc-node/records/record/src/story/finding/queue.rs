//! Findings for callers that a queue or a park slot has not brought to anybody.

use sbc_cdr_words::read::{EndCause, QueueOutcome};

use super::Finding;
use crate::peers::PeerKind;
use crate::shown::ShownCall;
use crate::story::span;

pub(super) fn not_served(record: &ShownCall) -> Option<Finding> {
    let room = record.room()?;
    let title = room.title();
    let is_slot = room.kind == PeerKind::Slot;
    let outcome = &record.queue.as_ref()?.outcome;
    let Some(waited) = record.wait_ms().map(span) else {
        // Once the fallback has been tried, its outcome is that of the call.
        let last = record.attempts.last()?;
        crate::story::queue::refusal(record, last)?;
        let (kind, advice) = match outcome {
            QueueOutcome::Closed => (
                "queue-closed",
                "`open` and `holidays` of the queue set its hours, and `fallback` takes the calls outside them.",
            ),
            QueueOutcome::Unattended => {
                ("no-agent", "No agent was present. `sbcctl queues agents` shows their states.")
            }
            _ if is_slot => {
                ("queue-full", "A park slot holds one call. Park the next call in another slot.")
            }
            _ => (
                "queue-full",
                "`size` of the queue sets how many may wait, and `fallback` takes the others.",
            ),
        };
        return Finding::new(kind, format!("The {title} was {}.", outcome.as_str()), advice);
    };
    let advice = match is_slot {
        true => "`ring-back-after` of the slot sets when it calls the parker back.".to_owned(),
        false => format!(
            "`sbcctl queues show {}` says which agents are present. `max-wait` limits the wait.",
            room.name
        ),
    };
    match outcome {
        QueueOutcome::Abandoned => {
            let what = format!("The caller gave up after it had waited {waited} in {title}.");
            Finding::new("abandoned", what, advice)
        }
        QueueOutcome::Unattended => {
            let what = format!("No agent of {title} was present after a wait of {waited}.");
            Finding::new("no-agent", what, advice)
        }
        QueueOutcome::Callback => {
            let what = format!("The caller asked {title} to call back after a wait of {waited}.");
            Finding::new(
                "callback",
                what,
                "`sbcctl queues abandoned` lists the caller until a callback succeeds.",
            )
        }
        QueueOutcome::Timeout if record.cause == Some(EndCause::Transferred) => {
            let what = format!(
                "Nobody answered within {waited}, so the call went to the `fallback` of {title}."
            );
            Finding::new("no-agent", what, advice)
        }
        _ => None,
    }
}
