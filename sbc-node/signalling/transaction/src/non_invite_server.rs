//! The non-INVITE server transaction: RFC 3261 §17.2.2 as corrected by RFC 4320 §4.
//!
//! A pure function: from a state, an input and the timer values it returns the next state and the
//! actions.
//!
//! ```text
//!                                | request
//!                                | pass to TU
//!                                V
//!                          +------------+ request: absorbed
//!                 +--------|   Trying   |----------------+
//!                 |        +------------+                |
//!   200-699       |              | 100 from TU, or       | Expire fires
//!   from TU       |              | Trying100 fires       | inform TU,
//!   send response |              | send 100              | nothing sent
//!                 |              V                       |
//!                 |        +------------+ request:       |
//!                 |        | Proceeding | send 100       |
//!                 |        +------------+ --------------->
//!                 |              | 200-699 from TU       |
//!                 |              | send response         |
//!                 |              V                       |
//!                 |        +------------+ request:       |
//!                 +------->| Completed  | send response  |
//!                          +------------+                |
//!                                | Timer J fires         |
//!                                V                       |
//!                          +------------+                |
//!                          | Terminated |<---------------+
//!                          +------------+
//! ```
//!
//! RFC 4320 adds two rules. First, over UDP a 100 is forbidden until a client's timer E has reached
//! T2, and then required if there is no other response yet (`Trying100`); other provisional
//! responses are never allowed. Second, an element that cannot answer before the client gives up
//! (timer F, here `Expire`) sends nothing, not even a 408. A transport error does not change the
//! state (RFC 6026 §8.8).

use std::time::Duration;

use smallvec::SmallVec;

use super::TimerConfig;

/// States named as in the figure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NonInviteServer {
    /// `early` while RFC 4320 §4.1 forbids a 100 over UDP.
    Trying {
        early: bool,
    },
    Proceeding,
    Completed,
    Terminated,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Timer {
    /// RFC 4320 §4.1.
    Trying100,
    /// RFC 4320 §4.2.
    Expire,
    J,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Input {
    /// The request was repeated.
    Request,
    /// The TU sends 100.
    Trying,
    /// The TU sends 200-699, except 408.
    Final,
    Timer(Timer),
    /// The last response could not be sent, and there is no other path.
    TransportError,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Build a 100 from the request, store it as the last response and send it.
    SendTrying,
    /// Store the TU's response as the last one and send it.
    SendResponse,
    /// Send the stored response again.
    ResendResponse,
    /// The TU was too late to answer.
    InformTimeout,
    InformTransportError,
    Start(Timer, Duration),
    Stop(Timer),
}

pub type Actions = SmallVec<Action, 6>;

impl NonInviteServer {
    /// The request has arrived and goes to the TU.
    pub fn start(timers: &TimerConfig, reliable: bool) -> (Self, Actions) {
        let actions = SmallVec::from([
            Action::Start(Timer::Trying100, timers.non_invite_trying()),
            Action::Start(Timer::Expire, timers.f),
        ]);
        (NonInviteServer::Trying { early: !reliable }, actions)
    }

    /// Whether the TU may still send a final response.
    pub fn awaits_final(self) -> bool {
        matches!(self, NonInviteServer::Trying { .. } | NonInviteServer::Proceeding)
    }

    /// Performs one transition of the figure. `reliable` refers to the transport of the request.
    #[must_use]
    pub fn step(self, input: Input, timers: &TimerConfig, reliable: bool) -> (Self, Actions) {
        use Action as Do;
        use NonInviteServer as S;
        let stay: (Self, Actions) = (self, SmallVec::new());
        match (self, input) {
            (S::Trying { .. }, Input::Request) => stay,
            // Too early for the TU's 100: `Trying100` sends it later.
            (S::Trying { early: true }, Input::Trying) => stay,
            (S::Trying { early: false }, Input::Trying) => {
                (S::Proceeding, SmallVec::from([Do::Stop(Timer::Trying100), Do::SendResponse]))
            }
            (S::Trying { .. }, Input::Timer(Timer::Trying100)) => {
                (S::Proceeding, SmallVec::from([Do::SendTrying]))
            }
            (S::Proceeding, Input::Request) => {
                (S::Proceeding, SmallVec::from([Do::ResendResponse]))
            }
            (S::Proceeding, Input::Trying) => (S::Proceeding, SmallVec::from([Do::SendResponse])),
            (S::Trying { .. } | S::Proceeding, Input::Final) => Self::complete(timers, reliable),
            (S::Trying { .. } | S::Proceeding, Input::Timer(Timer::Expire)) => {
                (S::Terminated, SmallVec::from([Do::InformTimeout]))
            }
            (S::Trying { .. }, Input::TransportError | Input::Timer(Timer::J)) => stay,
            (S::Proceeding | S::Completed, Input::TransportError) => {
                (self, SmallVec::from([Do::InformTransportError]))
            }
            (S::Proceeding, Input::Timer(Timer::J | Timer::Trying100)) => stay,

            (S::Completed, Input::Request) => (S::Completed, SmallVec::from([Do::ResendResponse])),
            (S::Completed, Input::Timer(Timer::J)) => (S::Terminated, SmallVec::new()),
            (
                S::Completed,
                Input::Trying | Input::Final | Input::Timer(Timer::Trying100 | Timer::Expire),
            ) => stay,

            (
                S::Terminated,
                Input::Request
                | Input::Trying
                | Input::Final
                | Input::TransportError
                | Input::Timer(_),
            ) => stay,
        }
    }

    /// In the figure, timer J is zero over a reliable transport. Here it runs for a moment, so that
    /// a response that could not be sent on the old connection can use a new one (RFC 3261
    /// §18.2.2).
    fn complete(timers: &TimerConfig, reliable: bool) -> (Self, Actions) {
        let mut actions: Actions = SmallVec::from([
            Action::Stop(Timer::Trying100),
            Action::Stop(Timer::Expire),
            Action::SendResponse,
        ]);
        let j = if reliable { timers.t1 * 2 } else { timers.j };
        actions.push(Action::Start(Timer::J, j));
        (NonInviteServer::Completed, actions)
    }
}
