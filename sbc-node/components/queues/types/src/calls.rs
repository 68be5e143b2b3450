//! The reports of the core about its calls, and the dispatcher's commands and signs for it.
//!
//! A report has the whole state of a call, so a later one replaces an earlier one, and the first report
//! after a takeover is like any other.

use std::sync::Arc;
use std::time::Duration;

pub use sbc_cdr_words::QueueOutcome;
use serde::{Deserialize, Serialize};

use crate::{Address, AgentSign, CallbackCommand, CallbackResult, CallerRequest, Miss};

/// The number in the id of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct CallRef(pub u64);

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CallReport {
    State(CallState),
    /// The call has ended, or concerns no queue and no agent any more.
    Over,
    /// The call has left this node, and may go on at another; or another call is about to have its position.
    /// Its rows stay meanwhile.
    Moved,
    /// The end of the [`QueueCommand::CallBack`] with this serial, under the number that the command had.
    CalledBack(u32, CallbackResult),
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CallState {
    pub waiting: Option<WaitingCaller>,
    /// The agents and members that take part in the call.
    pub parties: Vec<(Address, Part)>,
    /// The call whose transfer has connected this one to a queue's agent: as a rule, the caller's wait.
    pub ended_wait: Option<CallRef>,
}

impl From<WaitingCaller> for CallState {
    fn from(waiting: WaitingCaller) -> CallState {
        CallState { waiting: Some(waiting), ..CallState::default() }
    }
}

/// The part of an agent in a call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Part {
    /// The call has no answer yet.
    Rings,
    Talks,
    /// It has answered a caller of this queue.
    Serves(Address),
}

/// A caller in a queue or a park slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WaitingCaller {
    pub queue: Address,
    /// The beginning of the wait. The core gives Unix time, and the runtime converts it for the dispatcher.
    pub since_ms: u64,
    /// The call whose position it has got by an attended transfer.
    pub succeeds: Option<CallRef>,
    pub caller: Box<str>,
    pub dialled: Box<str>,
    /// The user that has parked the call.
    pub parker: Option<Address>,
    pub takeovers: usize,
    /// Its last key that has a meaning, and the count of such keys on this node.
    pub caller_request: Option<(u32, CallerRequest)>,
    /// The greeting is over, and no other change of the call is under way.
    pub is_free: bool,
    /// The last [`QueueCommand::Call`] that has failed.
    pub failed: Option<(u32, Miss)>,
}

/// A command of the dispatcher for a call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum QueueCommand {
    /// Calls a party in the name of the queue. Once it answers, it takes the queue's place in the call.
    Call {
        /// Repeated in [`WaitingCaller::failed`].
        serial: u32,
        to: Address,
        /// Set for an agent or a parker, whose forwarding does not apply; `None` for a fallback.
        ring: Option<Duration>,
        outcome: QueueOutcome,
    },
    /// Plays a sound, and then the music again.
    Announce(Arc<str>),
    /// Ends the call to an agent that rings, which then fails as [`Miss::NotCalled`].
    Withdraw,
    /// The caller first hears the sound for this outcome, if it has one. A second command does not wait for that.
    HangUp(QueueOutcome),
    /// Ends the call of a transferor whose position another caller has now, also if an agent has just answered it.
    GiveWay,
    /// Its number is that of no call, and any shard may carry it out.
    CallBack(Box<CallbackCommand>),
    /// Ends the calls of the `CallBack` with this number, unless the caller has answered. It goes to the same
    /// shard.
    CallOff,
}

/// The state of the cluster that a shard needs for new calls and for BLF.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum QueueSign {
    Full {
        queue: Address,
        is_full: bool,
    },
    /// Only for a queue whose callers do not wait without agents.
    Unattended {
        queue: Address,
        is_unattended: bool,
    },
    Agent(Address, AgentSign),
    /// The shards that have the bindings of these agents report their [`Absence`](crate::Absence), and
    /// all shards whether they make calls.
    Survey(Arc<[Address]>),
}
