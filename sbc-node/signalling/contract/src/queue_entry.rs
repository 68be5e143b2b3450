//! The part of a queue or a slot in a call. It is in the call's replicated record, and in its CDR.

use std::sync::Arc;

use sbc_cdr_words::QueueOutcome;

use crate::call_id::CallId;

/// The name and the value of a header.
pub type ContextHeader = (Box<str>, Box<str>);

/// The stay of a caller in a queue or a slot, or a call that these make for the caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueEntry {
    pub queue: Arc<str>,
    pub agent: Option<Arc<str>>,
    /// While a party is called for the caller: the outcome if it answers.
    pub outcome: QueueOutcome,
    pub inherited: Option<InheritedPosition>,
    /// The headers of the caller that go to its agent, such as User-to-User.
    pub context: Vec<ContextHeader>,
    /// The queues that have sent the call on without letting it wait, the first one first.
    pub turned_away: Vec<(Arc<str>, QueueOutcome)>,
}

/// The position that a caller has got by an attended transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InheritedPosition {
    /// The call that has waited there.
    pub call: CallId,
    /// The beginning of that wait, in Unix time.
    pub since_ms: u64,
}

impl QueueEntry {
    pub fn new(queue: Arc<str>, outcome: QueueOutcome) -> QueueEntry {
        let (context, turned_away) = Default::default();
        QueueEntry { queue, agent: None, outcome, inherited: None, context, turned_away }
    }

    /// The beginning of the wait, for a call that the queue has answered at this time.
    pub fn since_ms(&self, answered_ms: u64) -> u64 {
        self.inherited.map_or(answered_ms, |position| position.since_ms)
    }
}
