//! The Call-IDs of both legs of a call. Homer joins the legs of a call if the packets of one carry
//! the Call-ID of the other as correlation id.

use std::time::SystemTime;

use hashbrown::HashMap;
use sbc_contract::TraceSide;
use sbc_contract::call_id::CallId;

use super::trace::Note;

/// The number of calls in one generation of the table. Two generations are kept.
const CALLS: usize = 32_768;

/// The last Call-ID seen on each leg.
#[derive(Clone, Default)]
struct Pair {
    a: Box<str>,
    b: Box<str>,
    /// The first note of a call that has had no message yet.
    deferred: Option<(SystemTime, Note)>,
}

/// The legs of the calls that had a message lately.
#[derive(Default)]
pub(super) struct Legs {
    recent: HashMap<CallId, Pair>,
    before: HashMap<CallId, Pair>,
}

impl Legs {
    /// Notes the Call-ID of a message. Returns that of the other leg, or its own while the other
    /// leg does not exist. If leg B has forks, leg A gets the Call-ID of the latest, and each fork
    /// gets that of leg A, as does a recorder.
    pub(super) fn other(&mut self, call: CallId, side: TraceSide, own: &str) -> &str {
        let pair = self.pair(call);
        let (mine, other) = match side {
            TraceSide::A => (&mut pair.a, &pair.b),
            TraceSide::B => (&mut pair.b, &pair.a),
            TraceSide::Recorder => return if pair.a.is_empty() { &pair.b } else { &pair.a },
        };
        if !own.is_empty() && **mine != *own {
            *mine = own.into();
        }
        if other.is_empty() { mine } else { other }
    }

    fn pair(&mut self, call: CallId) -> &mut Pair {
        if !self.recent.contains_key(&call) {
            if self.recent.len() >= CALLS {
                self.before = std::mem::take(&mut self.recent);
            }
            let known = self.before.get(&call).cloned().unwrap_or_default();
            self.recent.insert(call, known);
        }
        self.recent.entry(call).or_default()
    }

    /// Keeps a note until the call has a Call-ID.
    pub(super) fn defer(&mut self, call: CallId, at: SystemTime, note: Note) {
        self.pair(call).deferred.get_or_insert((at, note));
    }

    pub(super) fn take_deferred(&mut self, call: CallId) -> Option<(SystemTime, Note)> {
        self.recent.get_mut(&call)?.deferred.take()
    }

    /// The Call-ID of a leg of the call, if it has had a message lately.
    pub(super) fn any(&self, call: CallId) -> Option<&str> {
        let pair = self.recent.get(&call).or_else(|| self.before.get(&call))?;
        [&*pair.a, &*pair.b].into_iter().find(|id| !id.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_leg_names_the_other_and_old_calls_are_forgotten() {
        let mut legs = Legs::default();
        let call = CallId(7);
        assert_eq!(legs.other(call, TraceSide::A, "a"), "a");
        assert_eq!(legs.other(call, TraceSide::B, "b1"), "a");
        assert_eq!(legs.other(call, TraceSide::B, "b2"), "a");
        assert_eq!(legs.other(call, TraceSide::A, "a"), "b2");
        assert_eq!(legs.other(call, TraceSide::Recorder, "r"), "a");
        assert_eq!(legs.any(call), Some("a"));
        for n in 100..100 + u64::try_from(CALLS).unwrap() {
            legs.other(CallId(n), TraceSide::A, "x");
        }
        assert_eq!(legs.other(call, TraceSide::A, "a"), "b2", "of the calls before");
        for n in 0..5 * u64::try_from(CALLS).unwrap() {
            legs.other(CallId(1_000_000 + n), TraceSide::A, "x");
            assert!(legs.recent.len() <= CALLS && legs.before.len() <= CALLS);
        }
        assert_eq!(legs.other(call, TraceSide::A, "a"), "a");
    }
}
