//! The non-INVITE client transaction: RFC 3261 §17.1.2, with RFC 4320 §4.2 on what a timeout is.
//!
//! A pure function: from a state, an input and the timer values it returns the next state and the
//! actions.
//!
//! ```text
//!                                  | request from TU
//!                                  | request sent
//!              Timer E fires       V
//!              reset E,      +-----------+   Timer F fires or
//!              request sent  |           |   transport error, inform TU
//!                 +----------|  Trying   |------------------------+
//!                 +--------->|           |                        |
//!                            +-----------+                        |
//!              200-699          |     | 1xx                       |
//!              resp. to TU      |     | resp. to TU               |
//!            +------------------+     V                           |
//!            |               +-----------+   Timer F fires or     |
//!            | Timer E fires |           |   transport error,     |
//!            | reset E to T2,|Proceeding |   inform TU            |
//!            | request sent  |           |----------------------->|
//!            |    +----------|           |--+                     |
//!            |    +--------->|           |<-+ 1xx, resp. to TU    |
//!            |               +-----------+                        |
//!            |                     | 200-699                      |
//!            |                     | resp. to TU                  |
//!            |                     V                              |
//!            |               +-----------+                        |
//!            +-------------->| Completed | 1xx-6xx absorbed       |
//!                            +-----------+                        |
//!                                  | Timer K fires                |
//!                                  V                              |
//!                            +------------+                       |
//!                            | Terminated |<----------------------+
//!                            +------------+
//! ```
//!
//! RFC 4320 §4.2: a timeout is reported to the TU and never becomes a 408 upstream.

use std::time::Duration;

use smallvec::SmallVec;

use super::TimerConfig;

/// States named as in the figure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NonInviteClient {
    /// `interval` is the current interval of timer E; unused over reliable transports.
    Trying {
        interval: Duration,
    },
    Proceeding,
    Completed,
    Terminated,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Timer {
    E,
    F,
    K,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Input {
    /// 1xx.
    Provisional,
    /// 2xx-6xx.
    Final,
    Timer(Timer),
    /// The last message could not be sent.
    TransportError,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    SendRequest,
    /// Pass the response to the TU.
    Deliver,
    InformTimeout,
    InformTransportError,
    Start(Timer, Duration),
    Stop(Timer),
    /// The bytes of the request are no longer needed.
    ReleaseRequest,
}

pub type Actions = SmallVec<Action, 6>;

impl NonInviteClient {
    /// Sends the request. Timer E does not run over a reliable transport.
    pub fn start(timers: &TimerConfig, reliable: bool) -> (Self, Actions) {
        let mut actions: Actions =
            SmallVec::from([Action::SendRequest, Action::Start(Timer::F, timers.f)]);
        if reliable {
            actions.push(Action::ReleaseRequest);
        } else {
            actions.push(Action::Start(Timer::E, timers.t1));
        }
        (NonInviteClient::Trying { interval: timers.t1 }, actions)
    }

    /// Performs one transition of the figure. `reliable` refers to the transport in use.
    #[must_use]
    pub fn step(self, input: Input, timers: &TimerConfig, reliable: bool) -> (Self, Actions) {
        use Action as Do;
        use NonInviteClient as S;
        let stay: (Self, Actions) = (self, SmallVec::new());
        match (self, input) {
            (S::Trying { interval }, Input::Timer(Timer::E)) => {
                let interval = (interval * 2).min(timers.t2);
                (
                    S::Trying { interval },
                    SmallVec::from([Do::SendRequest, Do::Start(Timer::E, interval)]),
                )
            }
            (S::Proceeding, Input::Timer(Timer::E)) => {
                (S::Proceeding, SmallVec::from([Do::SendRequest, Do::Start(Timer::E, timers.t2)]))
            }
            (S::Trying { .. } | S::Proceeding, Input::Timer(Timer::F)) => {
                (S::Terminated, SmallVec::from([Do::InformTimeout]))
            }
            (S::Trying { .. } | S::Proceeding, Input::TransportError) => {
                (S::Terminated, SmallVec::from([Do::InformTransportError]))
            }
            (S::Trying { .. } | S::Proceeding, Input::Provisional) => {
                (S::Proceeding, SmallVec::from([Do::Deliver]))
            }
            (S::Trying { .. } | S::Proceeding, Input::Final) => Self::complete(timers, reliable),
            (S::Trying { .. } | S::Proceeding, Input::Timer(Timer::K)) => stay,

            (S::Completed, Input::Timer(Timer::K)) => (S::Terminated, SmallVec::new()),
            (
                S::Completed,
                Input::Provisional
                | Input::Final
                | Input::TransportError
                | Input::Timer(Timer::E | Timer::F),
            ) => stay,

            (
                S::Terminated,
                Input::Provisional | Input::Final | Input::TransportError | Input::Timer(_),
            ) => stay,
        }
    }

    /// Timer K is zero over a reliable transport, so state Completed is skipped.
    fn complete(timers: &TimerConfig, reliable: bool) -> (Self, Actions) {
        let mut actions: Actions = SmallVec::from([Action::Stop(Timer::E), Action::Stop(Timer::F)]);
        let next = if reliable {
            NonInviteClient::Terminated
        } else {
            actions.push(Action::Start(Timer::K, timers.t4));
            actions.push(Action::ReleaseRequest);
            NonInviteClient::Completed
        };
        actions.push(Action::Deliver);
        (next, actions)
    }
}
