//! Identifies the messages that must not wait for entries of the log: those that confirm leases,
//! and those that elect a leader. Raft takes messages in any order, so they may overtake others.

use raft::eraftpb::MessageType;

use super::Input;

/// The tag of a Raft message's first field, its type.
const TYPE: u8 = 0x08;

/// Whether an encoded Raft message is urgent. Reads only its type.
pub(crate) fn is_urgent(message: &[u8]) -> bool {
    let &[TYPE, kind, ..] = message else { return false };
    [
        MessageType::MsgHeartbeat,
        MessageType::MsgHeartbeatResponse,
        MessageType::MsgReadIndex,
        MessageType::MsgReadIndexResp,
        MessageType::MsgRequestPreVote,
        MessageType::MsgRequestPreVoteResponse,
        MessageType::MsgRequestVote,
        MessageType::MsgRequestVoteResponse,
        MessageType::MsgTransferLeader,
        MessageType::MsgTimeoutNow,
    ]
    .into_iter()
    .any(|urgent| urgent as u8 == kind)
}

impl Input {
    pub(crate) fn is_urgent(&self) -> bool {
        match self {
            Input::Message { bytes, .. } => is_urgent(bytes),
            other => matches!(other, Input::Death(_)),
        }
    }
}
