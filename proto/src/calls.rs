//! The state and the two ends of a call in a list, which differ from its fields if a queue takes part.

use crate::admin::v1::{CallSummary, PastCall, QueueStay};

impl QueueStay {
    /// `queue 600@example.com`.
    pub fn title(&self) -> String {
        format!("{} {}", if self.is_slot { "slot" } else { "queue" }, self.name)
    }
}

/// The trunks of a call. A queue is the target of a wait, and the source of a call to an agent.
fn ends(from: &str, to: &str, queue: Option<&QueueStay>) -> [String; 2] {
    match queue {
        Some(queue) if queue.outcome == "offer" => [queue.title(), to.to_owned()],
        Some(queue) if to.is_empty() => [from.to_owned(), queue.title()],
        Some(_) | None => [from.to_owned(), to.to_owned()],
    }
}

impl CallSummary {
    /// The queue or slot in which the caller waits.
    pub fn wait(&self) -> Option<&QueueStay> {
        self.queue.as_ref().filter(|queue| queue.wait_ms.is_some())
    }

    pub fn shown_state(&self) -> &str {
        self.wait().map_or(&self.state, |queue| &queue.outcome)
    }

    pub fn ends(&self) -> [String; 2] {
        ends(&self.trunk_a, &self.trunk_b, self.queue.as_ref())
    }
}

impl PastCall {
    /// The time in a queue or a slot, if the call is a caller's wait.
    pub fn wait_ms(&self) -> Option<u64> {
        self.queue.as_ref()?.wait_ms
    }

    /// The outcome for the caller. To its carrier, every wait is an answered call.
    pub fn shown_outcome(&self) -> &str {
        let Some(queue) = &self.queue else { return &self.outcome };
        match (queue.outcome.as_str(), queue.wait_ms) {
            ("other", Some(_)) => "waited",
            (outcome, Some(_)) => outcome,
            (outcome @ ("closed" | "full"), None) if self.outcome != "answered" => outcome,
            (_, None) => &self.outcome,
        }
    }

    pub fn ends(&self) -> [String; 2] {
        ends(&self.trunk_a, &self.trunk_b, self.queue.as_ref())
    }
}
