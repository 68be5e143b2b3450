//! Keeps apart members whose committed logs differ, as after a majority was restored from backups and
//! went on without the member that has the latest state.
//!
//! Raft gets no message of a peer whose stamp contradicts this node's log (`history.rs`), or that reports
//! such a contradiction. So the branch with a majority goes on, and the other one has no leader and no
//! lease. Nobody stops or changes a file, because only the operator can choose between the branches.
//!
//! Each message is judged by itself. A finding therefore ends when the peer gets another data directory.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use raft::eraftpb::Message;
use sbc_proto::cluster::v1 as pb;

use super::log::members;
use super::peer_stamp::LOG_COMPARISON;
use super::{RaftNode, Time};
use crate::types::NodeId;

/// A node that knows of a fork compares its log with all members this often. Followers do not
/// otherwise talk to each other, and dropped messages get no answer.
const COMPARE_EVERY: Duration = Duration::from_secs(1);
/// The time for which a finding outlasts the last message of its peer.
const FINDING_LASTS: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct Divergence {
    findings: BTreeMap<NodeId, Finding>,
    compare_at: Time,
}

struct Finding {
    /// False if only the peer has seen the contradiction. Its report is not sent back, or it would never end.
    is_own: bool,
    heard_at: Time,
}

impl Divergence {
    pub(super) fn peers(&self) -> BTreeSet<NodeId> {
        self.findings.keys().copied().collect()
    }

    pub(super) fn has_found(&self, peer: NodeId) -> bool {
        self.findings.get(&peer).is_some_and(|finding| finding.is_own)
    }
}

impl RaftNode {
    /// Compares the logs. False if the sender is on another branch.
    pub(super) fn compare_logs(&mut self, from: NodeId, stamp: &pb::PeerStamp) -> bool {
        let is_own = self.history.contradicts(stamp, self.raft.store());
        if !is_own && !stamp.has_diverged {
            self.divergence.findings.remove(&from);
            return true;
        }
        let finding = Finding { is_own, heard_at: self.now };
        if self.divergence.findings.insert(from, finding).is_none() {
            tracing::error!(
                peer = %from, own_index = self.applied, peer_index = stamp.applied,
                "the logs of this node and of a peer have diverged, as after machines were restored \
                 from snapshots: the two ignore each other, and `sbcctl status` says what to do"
            );
        }
        false
    }

    /// Whether this leader lacks an entry that the sender has applied. Until the leader has committed
    /// an entry of its own, this is the only sign of a fork, and the sender would acknowledge entries
    /// that it has not stored. It is no proof, because this node may have been deposed.
    pub(super) fn lacks_entries_of(&self, message: &Message, stamp: &pb::PeerStamp) -> bool {
        let raft = &self.raft.raft;
        let Some(span) = stamp.span else { return false };
        if !self.is_leader() || message.term > raft.term {
            return false;
        }
        let own_term = self.raft.store().term_of(stamp.applied);
        stamp.applied > raft.raft_log.last_index() || own_term.is_some_and(|own| own != span.term)
    }

    pub(super) fn repeat_comparisons(&mut self) {
        let now = self.now;
        self.divergence.findings.retain(|_, finding| now < finding.heard_at + FINDING_LASTS);
        if self.divergence.findings.is_empty() || now < self.divergence.compare_at {
            return;
        }
        self.divergence.compare_at = now + COMPARE_EVERY;
        let mut peers = self.divergence.peers();
        peers.extend(members(&self.conf).filter(|id| *id != self.config.id));
        for peer in peers {
            self.ask_peer(peer, LOG_COMPARISON, Vec::new());
        }
    }
}
