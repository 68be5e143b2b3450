//! Two calls that take part in a transfer which the SBC carries out. `in_dialog/transfer.rs` explains it.

use std::sync::Arc;

use bytes::Bytes;

use super::identity::CallerId;
use super::key::CallKey;
use super::leg::Leg;
use super::owner::{Initiation, Owner};
use super::redirections::{Diverted, Member};
use crate::contract::{DialogName, QueueEntry, Replaced, StoreId};
use crate::ids::ShardHint;
use crate::media::Side;
use crate::net::Flow;
use crate::routing::Trunk;
use crate::sip::Message;
use crate::transaction::ServerId;
use crate::user_id::UserId;

/// A transfer that the SBC is carrying out, in the call that it changes.
#[derive(Debug)]
pub(crate) struct Transfer {
    /// The side that sent the REFER, or that an application replaces.
    pub(crate) by: Side,
    /// The CSeq of the REFER, which identifies the subscription.
    pub(crate) seq: u32,
    pub(crate) target: TransferTarget,
    /// The call to the target bills already. If it gets the transferee, this call bills only until that answer.
    pub(crate) has_target_answered: bool,
    /// The request for the target's leg and its shard, until no INVITE is open on the transferee's leg.
    pub(crate) claim: Option<(u32, Box<Claim>)>,
    /// The status in our last NOTIFY to the transferor.
    pub(crate) notified: u16,
    /// The transferor gets no NOTIFY: it wants none (RFC 4488), or an application asked for the
    /// transfer.
    pub(crate) is_silent: bool,
    /// The transferor has hung up. The transferee waits for the target.
    pub(crate) has_left: bool,
    /// The write that the hand-over of the transferee's leg waits for, and then its confirmation.
    pub(crate) commit: Option<StoreId>,
    /// The hand-over needs no further write.
    pub(crate) is_committed: bool,
    /// The status for the last NOTIFY, once the peers have accepted or refused the new session.
    pub(crate) outcome: Option<u16>,
}

/// The call to the target of a transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TransferTarget {
    /// The call does not exist yet, or needs nothing from this one any more.
    None,
    Called(CallKey),
    /// The target's leg is in another call, which is asked for it (`calls/join.rs`).
    Claimed,
    /// Another call waits for the transferee's leg.
    Answered(Taker),
    /// The leg is free, and moves to that call.
    Connecting,
    /// The leg has moved, and the transferor has yet to get its last NOTIFY or its BYE.
    Unconfirmed,
}

/// The call that gets the leg which stays.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Taker {
    /// The call to the target, which has answered.
    Target(CallKey),
    /// This call is the consultation of an attended transfer, whose REFER came in that one.
    Referring(FarCall),
}

/// A call on any shard of this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FarCall {
    pub(crate) shard: u32,
    pub(crate) key: CallKey,
}

/// The request of an attended transfer for the target's leg.
#[derive(Debug)]
pub struct Claim {
    pub(crate) by: FarCall,
    /// Our tag in the transferor's dialog of the consultation call.
    pub(crate) tag: Box<str>,
    /// The position of the transferee's audio stream.
    pub(crate) audio: Option<usize>,
}

/// The first moments of a call that a transfer has made: its peers have yet to accept its session.
#[derive(Debug)]
pub(crate) struct Joining {
    /// The call whose transferor waits for the outcome; `None` after a takeover.
    pub(crate) by: Option<CallKey>,
    /// Of sides A and B.
    pub(crate) offers: [JoinOffer; 2],
    /// The status with which the transfer fails.
    pub(crate) failure: Option<u16>,
}

/// The re-INVITE that connects a leg which has changed its call.
#[derive(Debug)]
pub(crate) enum JoinOffer {
    /// The peer has the session, or has never had another.
    Accepted,
    First(FormerSession),
    /// The peer has refused the first offer. This one has its former codecs, or is that of the next node.
    Last,
}

/// The session that a peer keeps if it refuses our re-INVITE (RFC 3261 §14.1).
#[derive(Debug, Default)]
pub(crate) struct FormerSession {
    pub(crate) ours: Bytes,
    pub(crate) theirs: Bytes,
}

/// The parties behind the second call of a bot's bridged `<Dial>`. Its leg A is the gateway, but the target
/// must see the bot's caller, as it would after a REFER.
#[derive(Debug)]
pub(crate) struct BridgedDial {
    /// The caller's name for From.
    pub(crate) from: String,
    pub(crate) is_private: bool,
    pub(crate) user: Option<UserId>,
    pub(crate) caller_id: CallerId,
    /// The number of the bot, for Diversion.
    pub(crate) transferor: Option<Diverted>,
}

/// The origin of a call to a transfer target. Nobody waits for its responses.
#[derive(Debug)]
pub(crate) struct Referred {
    /// The call with the REFER.
    pub(crate) by: CallKey,
    /// The trunk that the REFER came from.
    pub(crate) trunk: Arc<Trunk>,
    /// Set for click-to-dial, where no other call asked for this one: the user's phones ring first,
    /// and then this party is called (`setup/dial.rs`).
    pub(crate) dials: Option<Box<str>>,
    /// The number of the transferor, for Diversion.
    pub(crate) transferor: Option<Diverted>,
}

/// A request from one call of a transfer to the other.
#[derive(Debug)]
pub enum Step {
    /// A service asks for an event of this call, because another call has changed.
    Revisit(crate::call_id::CallId),
    Begin(Box<Begin>),
    /// The consultation call on this shard shall give up the target's leg.
    Claim(u32, Box<Claim>),
    /// The transferor's own call to the target still rings, and a call for the transferee replaces it.
    Withdraw(Box<DialogName>),
    /// The target sent a provisional response.
    Progress {
        by: CallKey,
        status: u16,
    },
    Failed {
        by: CallKey,
        status: u16,
    },
    /// An agent has answered, and has yet to accept the caller by a key.
    AgentAnswered {
        by: CallKey,
    },
    Answered {
        by: CallKey,
        call: CallKey,
    },
    /// No INVITE is open on the leg that the target waits for.
    HandOver {
        by: CallKey,
        call: Taker,
    },
    /// The peers of the new call have accepted its session, or the transfer has failed there.
    Joined {
        by: CallKey,
        status: u16,
    },
    /// The peers of the new call cannot hear each other.
    Silent {
        call: CallKey,
    },
    /// The call with the REFER has ended.
    Abandoned {
        call: Taker,
    },
}

impl Step {
    /// The calls of this shard that the step changes.
    pub(crate) fn calls(&self) -> [Option<CallKey>; 2] {
        match *self {
            Step::Progress { by: call, .. }
            | Step::Failed { by: call, .. }
            | Step::AgentAnswered { by: call }
            | Step::Joined { by: call, .. }
            | Step::Silent { call }
            | Step::HandOver { by: call, call: Taker::Referring(_) }
            | Step::Abandoned { call: Taker::Target(call) } => [Some(call), None],
            Step::Answered { by, call } | Step::HandOver { by, call: Taker::Target(call) } => {
                [Some(by), Some(call)]
            }
            // A running call has made these steps, and any other call gets a message of its own.
            Step::Revisit(_)
            | Step::Begin(_)
            | Step::Claim(..)
            | Step::Withdraw(_)
            | Step::Abandoned { call: Taker::Referring(_) } => [None, None],
        }
    }
}

/// A call to make to a transfer target.
#[derive(Debug)]
pub struct Begin {
    pub(crate) by: CallKey,
    pub(crate) hint: ShardHint,
    /// The leg that will be connected to the target.
    pub(crate) leg: Leg,
    pub(crate) owner: Owner,
    pub(crate) initiation: Initiation,
    /// The INVITE that the transferring side would have sent.
    pub(crate) invite: Message,
    pub(crate) transferor: Option<Diverted>,
    pub(crate) replaced: Option<Replaced>,
    pub(crate) server: ServerId,
    pub(crate) flow: Flow,
    pub(crate) target: TargetKind,
}

/// The party that a [`Begin`] is for.
#[derive(Debug)]
pub(crate) enum TargetKind {
    /// Any party, by its routes and settings.
    Dialled,
    /// An agent of a queue, or the user who has parked the call.
    Member(Member, Box<QueueEntry>),
    /// Nobody is called, because a phone has dialled the slot of the parked call, or takes a held one.
    Picker,
}

/// A REFER that was passed to the other side.
#[derive(Debug)]
pub(crate) struct RelayedRefer {
    pub(crate) by: Side,
    /// Its CSeq on the referrer's leg.
    pub(crate) theirs: u32,
    /// Its CSeq on the other leg.
    pub(crate) ours: u32,
    /// The ringing call that ends if the other side accepts the REFER.
    pub(crate) withdraws: Option<Box<DialogName>>,
}

/// The result of looking up the dialog in a REFER, before its own call handles the request.
#[derive(Debug)]
pub enum Referral {
    /// The REFER names no dialog (RFC 5589 §6).
    Blind,
    /// It names an answered call (§7.3). `near` is the leg that the new call replaces.
    Attended(Replaced),
    /// It names a call that still rings (§7.6). `near` is the leg of that call's caller.
    Ringing(Replaced),
    /// It names a dialog that we do not have.
    Unknown,
}

impl Transfer {
    /// Whether this transfer has succeeded, and was requested by the REFER from `side` with the CSeq `seq`.
    pub(crate) fn has_succeeded_for(&self, side: Side, seq: u32) -> bool {
        (self.by, self.seq, self.outcome) == (side, seq, Some(200))
    }

    /// A transfer whose target is not called yet.
    pub(crate) fn new(by: Side, seq: u32, is_silent: bool) -> Transfer {
        Transfer {
            by,
            seq,
            target: TransferTarget::None,
            has_target_answered: false,
            claim: None,
            notified: 0,
            is_silent,
            has_left: false,
            commit: None,
            is_committed: false,
            outcome: None,
        }
    }

    /// Whether the transferee's leg is about to move, and takes no offer any more.
    pub(crate) fn hands_over(&self) -> bool {
        matches!(
            self.target,
            TransferTarget::Claimed | TransferTarget::Answered(_) | TransferTarget::Connecting
        )
    }
}

impl FormerSession {
    pub(crate) fn of(leg: &Leg) -> FormerSession {
        let (Some(ours), Some(theirs)) = leg.sdp.in_force() else { return Self::default() };
        FormerSession { ours: ours.clone(), theirs: theirs.clone() }
    }
}
