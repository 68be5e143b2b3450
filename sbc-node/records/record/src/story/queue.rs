//! The lines of a story about a queue or a park slot.

use sbc_cdr_words::read::QueueOutcome;

use super::span;
use crate::record::Attempt;
use crate::shown::ShownCall;

/// The origin of a call to an agent or a parker.
pub(super) fn offer(record: &ShownCall) -> Option<String> {
    let room = record.room().filter(|_| record.is_offer())?.title();
    let wait =
        record.transfer_of.as_ref().map(|call| format!(" The wait in the queue is call {call}."));
    Some(format!("The {room} made this call for the caller.{}", wait.unwrap_or_default()))
}

/// The line for an attempt that a queue has turned away.
pub(super) fn refusal(record: &ShownCall, attempt: &Attempt) -> Option<String> {
    let outcome = &record.queue.as_ref()?.outcome;
    let is_refusal = |own: &&Attempt| match outcome {
        QueueOutcome::Full => own.has_met_full_queue(),
        QueueOutcome::Closed | QueueOutcome::Unattended => record.has_met_closed_queue(own),
        _ => false,
    };
    // The record names only the last of the queues that a call has come to.
    let last = record.attempts.iter().rfind(is_refusal);
    if last.is_some_and(|last| std::ptr::eq(last, attempt)) {
        return Some(format!("Tried {}: it was {}.", record.room()?.title(), outcome.as_str()));
    }
    attempt.has_met_full_queue().then(|| "Tried a queue: it was full.".to_owned())
}

/// The end of a wait; `None` for another call, and for an end that the queue has no part in.
pub(super) fn end(record: &ShownCall) -> Option<String> {
    let waited = span(record.wait_ms()?);
    let queue = record.queue.as_ref()?;
    let party = queue.agent.as_deref().unwrap_or("Somebody");
    let goes_on = "The conversation has a separate CDR.";
    Some(match queue.outcome {
        QueueOutcome::Abandoned => format!("The caller gave up. It had waited {waited}."),
        QueueOutcome::Answered => {
            format!("Agent {party} took the caller, who had waited {waited}. {goes_on}")
        }
        QueueOutcome::Retrieved => {
            format!("{party} retrieved the caller, who had waited {waited}. {goes_on}")
        }
        QueueOutcome::Returned => {
            format!("The caller had waited {waited}, and rang {party} back. {goes_on}")
        }
        QueueOutcome::Left => {
            format!("The caller had waited {waited}, and left the queue with a DTMF digit.")
        }
        QueueOutcome::Callback => {
            format!("The caller had waited {waited}, and asked to be called back.")
        }
        QueueOutcome::Transferred => {
            format!(
                "The caller had waited {waited}, and left its place to the party that it had on hold."
            )
        }
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use crate::record::tests::read;
    use crate::{Disposition, ShownCall, story};

    fn told(record: &Value) -> String {
        let record = ShownCall::from(read(record));
        story::describe(&record, story::finding(&record).as_ref())
    }

    #[test]
    fn each_end_of_a_wait_is_told_as_a_wait() {
        let room = json!({ "trunk": "(queues)", "peer": "127.83.66.68:5060", "status": 200 });
        for (outcome, cause, words) in [
            (
                "abandoned",
                None,
                "Cause: The caller gave up after it had waited 3.0 s in queue 6@x.",
            ),
            ("answered", Some("transferred"), "Agent 10@x took the caller, who had waited 3.0 s."),
            ("retrieved", Some("transferred"), "began to wait in slot 6@x."),
            ("timeout", Some("transferred"), "went to the `fallback`"),
            ("timeout", Some("no-agent"), "no agent had taken the call"),
            ("other", Some("operator"), "The caller had waited 3.0 s."),
        ] {
            let story = told(&json!({
                "answered": "2026-12-21T10:00:00.000Z", "duration_ms": 3_000, "cause": cause,
                "a": { "trunk": "carrier" }, "b": room, "attempts": [room], "media": [{}],
                "queue": { "name": "6@x", "agent": "10@x", "outcome": outcome },
            }));
            assert!(story.contains(words), "{story}");
            for wrong in ["127.", "(queues)", "It was answered", "No media", "took the call."] {
                assert!(!story.contains(wrong), "{story}");
            }
        }
    }

    #[test]
    fn a_closed_or_full_queue_is_not_a_fault_of_the_phones_trunk() {
        for (outcome, status, cause) in [("closed", 480, "forwarded"), ("full", 486, "full")] {
            let record = json!({
                "attempts": [{ "trunk": "phones", "status": status, "cause": cause, "failure": "f" }],
                "cause": "refused", "queue": { "name": "6@x", "outcome": outcome },
            });
            let story = told(&record);
            assert!(story.contains(&format!("Cause: The queue 6@x was {outcome}.")), "{story}");
            assert!(!story.contains("phones"), "{story}");
            assert_eq!(read(&record).disposition(), Disposition::Missed);
        }
    }
}
