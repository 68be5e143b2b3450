//! The Call-IDs of both legs of a call. Homer joins the legs of a call if the packets of one carry
//! the Call-ID of the other as correlation id.

use hashbrown::HashMap;
use sbc_core::call_id::CallId;
use sbc_core::media::Side;

/// The number of calls in one generation of the table. Two generations are kept.
const CALLS: usize = 32_768;

/// The last Call-ID seen on each leg.
#[derive(Clone, Default)]
struct Pair {
    a: Box<str>,
    b: Box<str>,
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
    /// gets that of leg A.
    pub(super) fn other(&mut self, call: CallId, side: Side, own: &str) -> &str {
        if !self.recent.contains_key(&call) {
            if self.recent.len() >= CALLS {
                self.before = std::mem::take(&mut self.recent);
            }
            let known = self.before.get(&call).cloned().unwrap_or_default();
            self.recent.insert(call, known);
        }
        let pair = self.recent.entry(call).or_default();
        let (mine, other) = match side {
            Side::A => (&mut pair.a, &pair.b),
            Side::B => (&mut pair.b, &pair.a),
        };
        if !own.is_empty() && **mine != *own {
            *mine = own.into();
        }
        if other.is_empty() { mine } else { other }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_leg_names_the_other_and_old_calls_are_forgotten() {
        let mut legs = Legs::default();
        let call = CallId(7);
        assert_eq!(legs.other(call, Side::A, "a"), "a");
        assert_eq!(legs.other(call, Side::B, "b1"), "a");
        assert_eq!(legs.other(call, Side::B, "b2"), "a");
        assert_eq!(legs.other(call, Side::A, "a"), "b2");
        for n in 100..100 + u64::try_from(CALLS).unwrap() {
            legs.other(CallId(n), Side::A, "x");
        }
        assert_eq!(legs.other(call, Side::A, "a"), "b2", "of the calls before");
        for n in 0..5 * u64::try_from(CALLS).unwrap() {
            legs.other(CallId(1_000_000 + n), Side::A, "x");
            assert!(legs.recent.len() <= CALLS && legs.before.len() <= CALLS);
        }
        assert_eq!(legs.other(call, Side::A, "a"), "a");
    }
}
