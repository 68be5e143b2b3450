//! The ways out of a queue that a caller chooses by a key: to another party, or to a callback.

use std::sync::Arc;
use std::time::Duration;

use crate::{Address, Miss};

/// A key that takes the caller to another party.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaveKey {
    pub key: char,
    pub to: Address,
}

/// A key by which the caller keeps its position without a call, and is called back at its turn.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CallbackKey {
    pub key: char,
    /// The sound before the caller is hung up.
    pub accepted: Arc<str>,
    /// The sound for a caller that cannot be called back, and waits on.
    pub refused: Option<Arc<str>>,
    /// The most calls to the caller.
    pub attempts: u32,
    pub retry_after: Duration,
    /// The time after the key at which the callback is given up.
    pub wait_max: Duration,
}

impl CallbackKey {
    /// A key with the defaults of `docs/reference/configuration.md`.
    pub fn new(key: char, accepted: Arc<str>) -> CallbackKey {
        CallbackKey {
            key,
            accepted,
            refused: None,
            attempts: 3,
            retry_after: Duration::from_secs(300),
            wait_max: Duration::from_secs(7_200),
        }
    }
}

/// The meaning of a key that a waiting caller has pressed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CallerRequest {
    Leave,
    /// `None` if its number is withheld, or if the queue may not call that number.
    CallBack(Option<Address>),
}

/// One attempt of a callback. The agent rings first, and the caller once the agent has answered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CallbackCommand {
    /// Repeated in the report of its end.
    pub serial: u32,
    pub queue: Address,
    pub agent: Address,
    pub ring: Duration,
    pub to: Address,
}

/// The end of such an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallbackResult {
    Connected,
    AgentMissed(Miss),
    /// The caller has not answered or may not be called, or the agent has hung up before.
    Unanswered,
    /// This node could not begin or finish it: it drains, or has lost its addresses.
    NotHere,
}
