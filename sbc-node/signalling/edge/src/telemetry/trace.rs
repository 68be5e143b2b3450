//! Live ladders: the watchers of calls, and the queue of messages to them.
//!
//! Shards publish into one bounded broadcast. A watcher that is too slow learns how many messages
//! it missed. Without a watcher, the core emits nothing.

use std::sync::Arc;

use hashbrown::HashMap;
use parking_lot::Mutex;
use sbc_base::metrics::{Sample, Source, samples};
use sbc_contract::Trace;
use sbc_contract::call_id::CallId;
use sbc_contract::media::Side;
use tokio::sync::broadcast;

/// Maximum number of messages that wait for the slowest watcher.
const BACKLOG: usize = 4_096;
/// Maximum number of watchers at once.
const WATCHERS_MAX: usize = 64;

/// A line of a ladder that is not a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Note {
    /// A side has sent a DTMF digit in its media. The digit is not shown: it may be part of a PIN.
    Digit(Side),
    TakenOver,
}

impl Note {
    pub fn text(self) -> &'static str {
        match self {
            Note::Digit(_) => "DTMF key x",
            Note::TakenOver => "This node took the call over",
        }
    }

    /// The side that it concerns; `None` for the whole call.
    pub fn side(self) -> Option<Side> {
        match self {
            Note::Digit(side) => Some(side),
            Note::TakenOver => None,
        }
    }
}

/// An event for the watchers of a call.
#[derive(Clone, Debug)]
pub enum Watched {
    Message(Arc<Trace>),
    Note(CallId, Note),
    Ended(CallId),
}

/// Passes messages from the shards to the watchers.
#[derive(Clone, Debug)]
pub struct TraceHub {
    sender: broadcast::Sender<Watched>,
    watchers: Arc<Mutex<HashMap<Option<CallId>, usize>>>,
}

impl Default for TraceHub {
    fn default() -> Self {
        TraceHub { sender: broadcast::channel(BACKLOG).0, watchers: Arc::default() }
    }
}

impl TraceHub {
    pub fn publish(&self, what: Watched) {
        // This fails only if nobody watches.
        let _ = self.sender.send(what);
    }

    /// Whether anybody watches anything.
    pub fn watched(&self) -> bool {
        self.sender.receiver_count() > 0
    }

    /// Number of watchers.
    pub fn watchers(&self) -> usize {
        self.watchers.lock().values().sum()
    }

    /// Begins to watch; `None` when there are too many watchers. The flag says that this is the
    /// first watcher of `call`, so that the shards must begin to trace it.
    pub fn watch(&self, call: Option<CallId>) -> Option<(broadcast::Receiver<Watched>, bool)> {
        let mut watchers = self.watchers.lock();
        if watchers.values().sum::<usize>() >= WATCHERS_MAX {
            return None;
        }
        let count = watchers.entry(call).or_insert(0);
        *count += 1;
        Some((self.sender.subscribe(), *count == 1))
    }

    /// Ends one watch; true when it was the last of `call`.
    pub fn unwatch(&self, call: Option<CallId>) -> bool {
        let mut watchers = self.watchers.lock();
        let Some(count) = watchers.get_mut(&call) else { return false };
        *count -= 1;
        let last = *count == 0;
        if last {
            watchers.remove(&call);
        }
        last
    }
}

impl Source for TraceHub {
    fn samples(&self, out: &mut Vec<Sample>) {
        samples! { out;
            /// Clients that are watching live SIP traces.
            gauge "sbc_trace_watchers" = self.watchers();
        }
    }
}
