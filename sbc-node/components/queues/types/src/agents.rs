//! The facts about agents that the core and the dispatcher exchange.

use std::time::Duration;

use crate::Address;

/// Phones and mobile networks let a call ring at least this long before they end it themselves.
const OWN_TIMEOUT_MIN: Duration = Duration::from_secs(25);
/// The timer of the ring time may fire this much early.
const TIMER_SLACK: Duration = Duration::from_millis(250);

/// The reason why a party has not taken a caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Miss {
    /// The phone rang in vain.
    NoAnswer,
    /// No phone is registered, or none responds.
    Unreachable,
    /// It is busy or has declined, or a route or a limit has refused the call.
    Declined,
    /// It does not take this caller, for its identity or its media. It may take others at once.
    Refused,
    /// The party was not called, because the caller's own call was being changed.
    NotCalled,
}

/// The course of a call to an agent that has failed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Ringing {
    /// The `ring-time` of the queue.
    pub allowed: Duration,
    /// The time since the call began.
    pub passed: Duration,
    /// The time since the first 180 of a peer. A 183 may be an announcement of a network.
    pub rang: Option<Duration>,
    /// The final response is that of a user's own phone.
    pub is_from_phone: bool,
}

impl Miss {
    /// The reason for a call's final status.
    pub fn of(status: u16, ringing: Ringing) -> Miss {
        let Ringing { allowed, passed, rang, is_from_phone } = ringing;
        let full = allowed.min(OWN_TIMEOUT_MIN);
        // Several phones send 480 for the red key, and an app may wake just before the end.
        let has_rung_out = passed + TIMER_SLACK >= full && rang.is_some_and(|it| it >= full / 2);
        match status {
            // RFC 3261 §21, RFC 5079, RFC 8197, RFC 8224 §6.2.2 and RFC 8688
            415 | 428 | 433 | 436..=438 | 488 | 606..=608 => Miss::Refused,
            408 | 480 | 487 if has_rung_out => Miss::NoAnswer,
            _ if rang.is_some() || is_from_phone => Miss::Declined,
            404 | 408 | 410 | 480 | 500 | 502 | 504 | 604 => Miss::Unreachable,
            _ => Miss::Declined,
        }
    }
}

/// The reason why a call to an agent would not ring. Each node reads it from the bindings and the
/// settings of users, so it is in no row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Absence {
    NoPhone,
    DoNotDisturb,
    Forwarded,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AgentReport {
    /// The absence of each of these agents, or its end.
    Absences(Vec<(Address, Option<Absence>)>),
    /// A phone of this agent has registered, or has refreshed its binding.
    Registered(Address),
    /// Whether this node could call an agent for a callback. Each survey brings this.
    MakesCalls(bool),
}

/// The default is the state of an agent that has never had a call.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AgentSign {
    pub is_logged_out: bool,
    /// The queues of which it has logged out, while it is logged in to others.
    pub left: Vec<Address>,
    pub is_paused: bool,
    /// The time of the end of its last call; the largest number during a call. Only for members of
    /// groups that ring by longest idle.
    pub idle_since_ms: u64,
}

/// A request of an agent or a supervisor. A login also ends a pause, and the end of a pause the wrap-up.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AgentChange {
    pub logged_in: Option<bool>,
    /// The queue that `logged_in` is for; `None` for all of the agent's queues.
    pub queue: Option<Address>,
    pub paused: Option<bool>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_phone_that_has_rung_out_misses_a_call() {
        let s = Duration::from_secs;
        for (status, allowed, passed, rang, is_from_phone, wanted) in [
            (408, 20, 20, Some(20), false, Miss::NoAnswer),
            (408, 20, 27, Some(12), false, Miss::NoAnswer),
            (480, 60, 30, Some(28), false, Miss::NoAnswer),
            (480, 20, 15, Some(15), true, Miss::Declined),
            (408, 20, 20, Some(2), false, Miss::Declined),
            (603, 60, 40, Some(40), true, Miss::Declined),
            (480, 20, 0, None, true, Miss::Declined),
            (503, 20, 0, None, false, Miss::Declined),
            (480, 20, 1, None, false, Miss::Unreachable),
            (408, 20, 20, None, false, Miss::Unreachable),
            (433, 20, 0, None, true, Miss::Refused),
            (488, 20, 3, Some(3), true, Miss::Refused),
        ] {
            let ringing = Ringing {
                allowed: s(allowed),
                passed: s(passed),
                rang: rang.map(s),
                is_from_phone,
            };
            assert_eq!(Miss::of(status, ringing), wanted, "{status} {ringing:?}");
        }
    }
}
