//! The exchanges between members outside Raft: a stamp behind every message, and two kinds of queries.
//!
//! Earlier releases skip the stamp. The queries use message types that raft-rs refuses from the
//! network, so those releases ignore them too. An answer is the same message with `reject` set.

use prost::Message as _;
use raft::eraftpb::{Message, MessageType};
use sbc_proto::cluster::v1 as pb;

use super::RaftNode;
use crate::types::NodeId;

/// Has no content but its stamp (`divergence.rs`).
pub(super) const LOG_COMPARISON: MessageType = MessageType::MsgUnreachable;
/// Is larger than any packet (`stall.rs`).
pub(super) const LINK_PROBE: MessageType = MessageType::MsgCheckQuorum;

impl RaftNode {
    pub(super) fn add_peer_stamp(&self, to: NodeId, bytes: &mut Vec<u8>) {
        let stamp = pb::PeerStamp {
            node: self.config.id.0,
            has_diverged: self.divergence.has_found(to),
            links: self.link_report(to),
            ..self.history.stamp()
        };
        bytes.extend(pb::StampedMessage { stamp: Some(stamp) }.encode_to_vec());
    }

    /// Reads the stamp in the `bytes` of a message, and answers a query. True if the message goes on
    /// to Raft.
    pub(super) fn screen_message(&mut self, from: NodeId, message: &Message, bytes: &[u8]) -> bool {
        let stamp = pb::StampedMessage::decode(bytes).unwrap_or_default().stamp;
        // An earlier release may forward a message with the stamp of its first sender.
        let Some(stamp) = stamp.filter(|stamp| stamp.node == from.0) else {
            self.note_earlier_release(from, message);
            return true;
        };
        let is_same_branch = self.compare_logs(from, &stamp);
        let kind = message.get_msg_type();
        if kind == LOG_COMPARISON {
            self.answer_peer(message);
            return false;
        }
        if !is_same_branch || self.lacks_entries_of(message, &stamp) {
            return false;
        }
        self.note_link_report(from, message, stamp.links);
        if kind == LINK_PROBE {
            self.take_probe(from, message);
            return false;
        }
        true
    }

    pub(super) fn ask_peer(&mut self, to: NodeId, kind: MessageType, padding: Vec<u8>) {
        let (from, context) = (self.config.id.0, padding.into());
        let mut query = Message { from, to: to.0, context, ..Message::default() };
        query.set_msg_type(kind);
        self.transmit(&query);
    }

    /// Does nothing if the message is an answer itself.
    pub(super) fn answer_peer(&mut self, query: &Message) {
        if query.reject {
            return;
        }
        let (from, to, context) = (query.to, query.from, query.context.clone());
        let mut answer = Message { from, to, context, reject: true, ..Message::default() };
        answer.set_msg_type(query.get_msg_type());
        self.transmit(&answer);
    }
}
