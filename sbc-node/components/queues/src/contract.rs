//! The inputs and outputs of a dispatcher.

use std::sync::Arc;

use sbc_queue_types::{
    Address, AgentChange, AgentReport, CallRef, CallReport, QueueCommand, QueuePlan, QueueSign,
};
use sbc_table::{RowUpdates, Write};

use crate::rows::AgentState;

#[derive(Clone, Debug)]
pub enum Input {
    Configure(Arc<QueuePlan>),
    /// The latest reports of this node's calls.
    Calls(Vec<(CallRef, CallReport)>),
    Rows(RowUpdates),
    Agent(Address, AgentChange),
    Agents(AgentReport),
    /// Those of [`Dispatcher::suspects`](crate::Dispatcher::suspects) that no node has.
    Vanished(Vec<CallRef>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    Write(Write),
    /// For the shard of the call.
    Command(CallRef, QueueCommand),
    /// For all shards.
    Sign(QueueSign),
    Event(QueueEvent),
}

/// An event for supervisors. Only the node that has caused it reports it, but each node the absence of an agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum QueueEvent {
    Joined {
        queue: Address,
        call: CallRef,
        caller: Box<str>,
    },
    Agent {
        agent: Address,
        state: AgentState,
    },
    /// A callback is over. `call` is the one in which the caller has asked for it.
    Callback {
        queue: Address,
        call: CallRef,
        caller: Box<str>,
        end: CallbackEnd,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallbackEnd {
    Connected,
    /// All its attempts were in vain.
    Unanswered,
    /// It has waited too long, or its queue makes no callbacks any more.
    Expired,
    /// The caller has called again, and has the callback's position.
    Returned,
}

impl CallbackEnd {
    /// A stable word for events and metrics.
    pub fn as_str(self) -> &'static str {
        match self {
            CallbackEnd::Connected => "connected",
            CallbackEnd::Unanswered => "unanswered",
            CallbackEnd::Expired => "expired",
            CallbackEnd::Returned => "returned",
        }
    }
}
