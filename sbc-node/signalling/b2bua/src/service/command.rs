//! The results of hooks: commands for calls and for the shard, and decisions about requests.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::call::CallKey;
use crate::consult::ServiceQuery;
use crate::contract::{
    AttemptCause, CdrBot, EndedBy, Obstacle, QueueEntry, QueueOutcome, SupervisionEntry, ThirdParty,
};
use crate::media::{Mixing, Play, Side};
use crate::presence::PresenceReply;
use crate::user_id::UserId;

/// A change to one call. The commands of a list run in order, and a transfer that cannot begin ends the list.
#[derive(Debug)]
pub enum Command {
    /// Plays a sound to a side, in place of any earlier one.
    Play(Side, Play),
    /// Makes the relay report the DTMF digits of a side to [`digit`](super::CallService::digit).
    Listen(Side),
    /// Sets the voices that a side exchanges with other calls of this node.
    Mix(Side, Option<Mixing>),
    /// Replaces the state in the record of a [`RoomCall`].
    SetThirdParty(Box<ThirdParty>),
    /// Adds a step of a third party to the CDR.
    LogThirdParty(Box<SupervisionEntry>),
    /// Ends the call. `reason` is the value of the Reason header in the BYE or CANCEL.
    HangUp { by: EndedBy, reason: Option<&'static str> },
    /// Transfers a caller that waits. The queue or park slot on side B is the transferor, and pays.
    /// Without `target`, the party is called as if it were dialled, so its forwarding applies.
    TransferWaiting { to: Arc<str>, target: Option<RingTarget> },
    /// Continues a [`Dial`]: calls the second party in the name of `owner`, and connects it to the first one.
    DialSecond { owner: Arc<str>, to: Arc<str>, target: RingTarget },
    /// Sets the agent and the outcome in the queue entry of the call's CDR.
    SetOutcome { agent: Option<Arc<str>>, outcome: QueueOutcome },
    /// Runs [`after_event`](super::CallService::after_event) at this time, unless another event comes first.
    /// Any event cancels the request, so repeat it after each one.
    WakeAt(Instant),
}

/// The terms of a call to a party whose forwarding does not apply.
#[derive(Debug)]
pub struct RingTarget {
    pub ring: Duration,
    /// The queue entry in the CDR of the new call.
    pub entry: Box<QueueEntry>,
}

/// The decision of a service about a call to one of its addresses. That address pays for the calls that follow.
#[derive(Debug)]
pub enum Destination {
    /// Calls the party that has the call which this INVITE replaces. `owner` has called that party, and pays.
    /// The forwarding of the dialled address does not apply.
    Replace { owner: UserId, to: Arc<str>, target: RingTarget },
    /// Calls the members, all at once or in this order, and then the fallback.
    Ring { members: Vec<Arc<str>>, ring: Duration, is_together: bool, fallback: Option<Arc<str>> },
    /// The waiting room answers the call.
    Wait(Box<QueueEntry>),
    /// The call goes to the fallback, and without one fails with this status.
    Reject {
        entry: Box<QueueEntry>,
        status: u16,
        cause: AttemptCause,
        fallback: Option<Arc<str>>,
        /// The reason in the Diversion header for the fallback (RFC 5806 §4).
        reason: &'static str,
    },
}

/// The result of a component's command.
#[derive(Debug)]
pub enum ShardCommand {
    /// Carries out these commands as one event of a call.
    Call(CallKey, Vec<Command>),
    /// Cancels the call that a queue or a slot is making for the waiting caller of this call.
    WithdrawTransfer(CallKey),
    Dial(Box<Dial>),
    /// Ends a call that [`ShardCommand::Dial`] has begun. A phone that still rings lists no missed call.
    WithdrawDial(CallKey),
    /// Begins a call on the shard of this one, and at its floating addresses if it has any.
    CallFromRoom(CallKey, Box<RoomCall>),
    /// Keeps a bot's report for the CDR. This is no event of the call, so it causes no write of its record.
    SetBotRecord(CallKey, Box<CdrBot>),
    /// Updates the BLF state of these addresses; see [`is_blf_on`](super::CallService::is_blf_on).
    RefreshKeys(Vec<String>),
}

/// A call that the SBC begins: it calls the first party, and after its answer the second one.
#[derive(Debug)]
pub struct Dial {
    /// The user or queue whose routes and limits apply, and which pays.
    pub owner: Arc<str>,
    pub first: Arc<str>,
    pub second: Arc<str>,
    /// The value of From in the INVITE to the first party.
    pub from: String,
    pub target: RingTarget,
}

/// A call from the waiting room to one party, which hears what the service [mixes](Command::Mix) or plays.
#[derive(Debug)]
pub struct RoomCall {
    /// An address of record or a number. Its forwarding does not apply.
    pub to: Arc<str>,
    /// The side of the other call whose party is shown as the caller.
    pub side: Side,
    /// The display name of that caller.
    pub label: &'static str,
    pub owner: RoomCallOwner,
    pub ring: Duration,
    /// The time until the INVITE is sent.
    pub delay: Duration,
    pub third_party: ThirdParty,
}

/// The party whose routes and limits apply to a [`RoomCall`], and which pays for it.
#[derive(Clone, Copy, Debug)]
pub enum RoomCallOwner {
    /// The user that is called.
    Callee,
    /// The party on [`RoomCall::side`], as if it transferred its call.
    Side,
}

/// The answer of a service to an application's command.
#[derive(Debug)]
pub struct ControlOutcome {
    pub result: Result<(), Obstacle>,
    /// They are carried out after a refusal too.
    pub commands: Vec<ShardCommand>,
}

/// The status and the reason phrase with which a service rejects a request.
#[derive(Clone, Copy, Debug)]
pub struct Rejection(pub u16, pub &'static str);

/// A call that a party makes on behalf of another call, to which it may transfer that call later.
#[derive(Debug)]
pub struct Consultation {
    /// The other call, and the side of the party in it.
    pub call: CallKey,
    pub side: Side,
    /// The target sees the other party of that call as its caller.
    pub presents_caller: bool,
}

/// The DTMF digit that a callee must press before it is connected.
#[derive(Debug)]
pub struct Confirmation {
    pub key: char,
    /// Repeated until the digit comes.
    pub sound: Arc<str>,
    pub timeout: Duration,
}

/// The decision of a service about a SUBSCRIBE for a user of this shard.
#[derive(Debug)]
pub enum SubscriptionStep {
    /// The request waits for the reply to this query.
    Wait(ServiceQuery),
    Reject(PresenceReply),
}

/// The decision of a service about a MESSAGE for one of its addresses.
#[derive(Debug)]
pub enum TextStep {
    /// The response waits for the reply to this query.
    Wait(Box<ServiceQuery>),
    /// The status and the reason phrase.
    Respond(u16, &'static str),
}
