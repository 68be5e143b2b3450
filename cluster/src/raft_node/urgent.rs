//! Identifies the messages that must not wait for entries of the log: those that confirm leases,
//! and those that elect a leader. Raft takes messages in any order, so they may overtake others.

use raft::eraftpb::MessageType;

use super::Input;
use super::peer_stamp::{LINK_PROBE, LOG_COMPARISON};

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
        LOG_COMPARISON,
    ]
    .into_iter()
    .any(|urgent| urgent as u8 == kind)
}

impl Input {
    pub(crate) fn is_urgent(&self) -> bool {
        match self {
            // A probe travels with the entries. It must not wait for them here too, or an overloaded
            // node would look like a broken link.
            Input::Message { bytes, .. } => {
                is_urgent(bytes) || bytes.starts_with(&[TYPE, LINK_PROBE as u8])
            }
            other => matches!(other, Input::Death(_)),
        }
    }
}
