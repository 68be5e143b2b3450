//! The port of the components beside the core: its reports about the calls that they watch, and their commands.
//!
//! A report has the whole state of its subject, so a later one may replace an earlier one that still waits,
//! and the first report after a takeover is like any other. Each watched subject gets a last report.

use std::any::Any;
use std::sync::Arc;

use sbc_bot_types::BotReport;
use sbc_line_types::{Appearance, LineName, LineReport};
use sbc_queue_types::{AgentReport, CallReport, QueueCommand, QueueSign};

use super::WallClock;
use crate::call_id::CallId;
use crate::charging_vector::ChargingVector;

/// A change of something that a component watches.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WatchReport {
    /// A call with a caller in a queue, or with an agent.
    Queued(CallId, CallReport),
    Agents(AgentReport),
    /// A call or a seizure on a shared line.
    Line(LineReport),
    /// A call that may have credit: it has asked for some, has come from another node, or has a leg of
    /// another call. The clock is that of its times, as read at the report.
    Charged(CallId, ChargedCall, WallClock),
    /// The call that has the dialog of [`ComponentCommand::WatchDialog`]. `None` is the last report of this
    /// shard: the dialog has ended, or has moved to another shard or node.
    Dialog(Arc<str>, Option<CallId>),
}

/// A call as its charging sees it. The times are Unix milliseconds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChargedCall {
    /// The time of the answer, and our tags on the legs A and B, once the call is up.
    pub answered: Option<(u64, [Arc<str>; 2])>,
    /// The start of an outage after which the call has shown no life.
    pub silent_since_ms: Option<u64>,
    /// The last time at which the former node served the call. `None` once the call counts as still up.
    pub unheard_since_ms: Option<u64>,
    /// The call waits for a transfer or for DTMF, and its CDR may then end at the start of that wait.
    pub is_end_pending: bool,
    /// The trunk of leg B, once the call is up.
    pub outgoing_trunk: Option<Arc<str>>,
    /// It has the IOI of the callee's network once that has responded.
    pub vector: Option<Arc<ChargingVector>>,
    /// Set in the last report.
    pub end: Option<CallEnd>,
}

/// The end of a call on this node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CallEnd {
    pub at_ms: u64,
    /// Another node may carry the call on.
    pub may_go_on: bool,
    /// Another call may carry one of its legs on.
    pub is_transferred: bool,
    /// The call has left for another node. It may have ended there before `at_ms`.
    pub has_moved: bool,
    /// The final response to its INVITE.
    pub status: u16,
}

/// A command of a component. One for a call or a dialog goes to the shard that has reported it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ComponentCommand {
    Queue(CallId, QueueCommand),
    /// Goes to every shard.
    Sign(QueueSign),
    /// The keys of a shared line that are in use. Goes to every shard.
    Line(LineName, Arc<[Appearance]>),
    /// Ends a prepaid call whose credit is used up.
    NoCredit(CallId),
    /// Reports the dialog of a leg or a recorder with this local tag: now, when a transfer brings that leg into
    /// another call, and when it leaves the shard.
    WatchDialog(Arc<str>),
    /// Keeps a report for the CDR of the call whose leg has this local tag.
    Bot(Arc<str>, BotReport),
    /// The request of the bot whose leg has this local tag.
    ThirdParty(Arc<str>, crate::SupervisionAction),
    /// Sends a text to a user. Goes to every shard.
    Text(crate::TextToUser),
    /// Goes to every shard, and there to the service that knows its type.
    Share(SharedState),
}

/// State that a component shares with its service. The contract does not know its type, so a build without the
/// component need not compile that.
#[derive(Clone, Debug)]
pub struct SharedState(Arc<dyn Any + Send + Sync>);

impl SharedState {
    pub fn new<T: Any + Send + Sync>(state: Arc<T>) -> SharedState {
        SharedState(state)
    }

    /// `None` if the state has another type.
    pub fn get<T: Any + Send + Sync>(&self) -> Option<Arc<T>> {
        Arc::clone(&self.0).downcast().ok()
    }
}

impl PartialEq for SharedState {
    fn eq(&self, other: &SharedState) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for SharedState {}
