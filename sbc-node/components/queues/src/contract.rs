//! The inputs and outputs of a dispatcher.

use std::sync::Arc;

use bytes::Bytes;
use sbc_queue_types::{
    Address, AgentChange, CallRef, CallReport, QueueOrder, QueuePlan, QueueSign,
};

use crate::rows::AgentState;

/// The name of a row, and its value; `None` if it is deleted.
pub type RowChange = (Bytes, Option<Bytes>);

#[derive(Clone, Debug)]
pub enum Input {
    Configure(Arc<QueuePlan>),
    /// The latest reports of this node's calls.
    Calls(Vec<(CallRef, CallReport)>),
    /// The rows that have changed up to one entry of the log. With `are_all`, all others are deleted.
    Rows {
        changes: Vec<RowChange>,
        are_all: bool,
    },
    /// The end of a [`Write`], after the rows that it has changed. One that has timed out counts as
    /// not applied.
    Written {
        name: Bytes,
        is_applied: bool,
    },
    Agent(Address, AgentChange),
    /// A phone of this user has registered.
    Registered(Address),
    /// Those of [`Dispatcher::suspects`](crate::Dispatcher::suspects) that no node has.
    Vanished(Vec<CallRef>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    Write(Write),
    /// For the shard of the call.
    Order(CallRef, QueueOrder),
    /// For all shards.
    Sign(QueueSign),
    Event(QueueEvent),
}

/// A write that takes effect only if the row has the value `expected`, which is empty for no row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Write {
    pub name: Bytes,
    pub expected: Bytes,
    pub value: Option<Bytes>,
}

/// An event for supervisors. Only the node that has caused it reports it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum QueueEvent {
    Joined { queue: Address, call: CallRef, caller: Box<str> },
    Agent { agent: Address, state: AgentState },
}
