//! Refuses removed nodes, and tells this node of its own removal. Both go by [`MemberStatus`] alone.
//!
//! A bare `PermissionDenied` proves nothing: earlier releases also send it to members that joined after
//! their last entry. The proof is the id in the metadata [`REMOVED`].
//!
//! Only a node with a lease gives that proof. The tables of any other node may be those of a forked log,
//! which has removed a node that the majority still counts on.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use tokio::sync::broadcast;
use tonic::{Code, Status};

use crate::clock;
use crate::event::Event;
use crate::member_status::MemberStatus;
use crate::raft_node::{LeaseCell, REMOVAL_NOTICE};
use crate::state::Tables;
use crate::types::NodeId;

const REMOVED: &str = "sbc-removed-node";
/// The time for which a removed node still gets messages: longer than the leader waits for it to
/// learn of its removal.
pub(crate) const REMOVED_SEND: Duration = Duration::from_secs(2 * REMOVAL_NOTICE.as_secs());
/// The time for which a removed node's messages are still accepted: the change of the membership
/// may need its vote.
const REMOVED_RECEIVE: Duration = Duration::from_secs(2 * REMOVED_SEND.as_secs());

fn refusal(node: NodeId) -> Status {
    let mut status = Status::permission_denied("removed from the cluster");
    status.metadata_mut().insert(REMOVED, node.0.into());
    status
}

fn proves_removal(status: &Status, node: NodeId) -> bool {
    let named = status.metadata().get(REMOVED).and_then(|id| id.to_str().ok()?.parse().ok());
    status.code() == Code::PermissionDenied && named == Some(node.0)
}

/// One node's decisions about removals. It has no I/O, so simulated members use it too.
pub(crate) struct Admission {
    id: NodeId,
    events: broadcast::Sender<Event>,
    lease: LeaseCell,
    /// Removed nodes that still count in majorities. Messages are still exchanged with them.
    leaving: ArcSwap<BTreeSet<NodeId>>,
    is_reported: AtomicBool,
}

impl Admission {
    /// `events` gets the removal of the node `id`.
    pub(crate) fn new(id: NodeId, events: broadcast::Sender<Event>, lease: LeaseCell) -> Admission {
        let is_reported = AtomicBool::new(false);
        Admission { id, events, lease, leaving: ArcSwap::default(), is_reported }
    }

    /// Must be called whenever the members have changed.
    pub(crate) fn follow(&self, tables: &Tables, leaving: BTreeSet<NodeId>) {
        self.leaving.store(Arc::new(leaving));
        if self.is_removed(self.id, tables) {
            self.report_removed();
        }
    }

    pub(crate) fn is_removed(&self, node: NodeId, tables: &Tables) -> bool {
        MemberStatus::of(node, tables, &self.leaving.load()) == MemberStatus::Removed
    }

    /// Refuses a caller with a certificate of the cluster if its removal is committed.
    pub(crate) fn check_caller(&self, node: NodeId, tables: &Tables) -> Result<(), Status> {
        if !self.is_removed(node, tables) {
            return Ok(());
        }
        if self.lease.is_valid(clock::now()) {
            return Err(refusal(node));
        }
        Err(Status::permission_denied("not a member, as far as this node without a majority knows"))
    }

    /// Ends a stream that has outlived its sender's membership for [`REMOVED_RECEIVE`]. The stream keeps
    /// `removed_since` from one frame to the next.
    pub(crate) fn check_frame(
        &self,
        from: NodeId,
        tables: &Tables,
        removed_since: &mut Option<Duration>,
    ) -> Result<(), Status> {
        let Err(refusal) = self.check_caller(from, tables) else { return Ok(()) };
        let now = clock::now();
        let is_over = now.saturating_sub(*removed_since.get_or_insert(now)) >= REMOVED_RECEIVE;
        if is_over { Err(refusal) } else { Ok(()) }
    }

    /// Takes the error with which a peer has ended a stream.
    pub(crate) fn note_refusal(&self, status: &Status) {
        if proves_removal(status, self.id) {
            self.report_removed();
        }
    }

    /// Lets the next proof report the removal again, for subscribers that have come since.
    pub(crate) fn forget_report(&self) {
        self.is_reported.store(false, Ordering::Relaxed);
    }

    fn report_removed(&self) {
        if !self.is_reported.swap(true, Ordering::Relaxed) {
            // Sending fails only if nobody subscribes.
            let _ = self.events.send(Event::Removed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::{FORMAT_VERSION, Node};

    #[test]
    fn a_node_without_a_lease_refuses_a_removed_caller_without_proof() {
        let row = |id| (NodeId(id), Node::founder(format!("n{id}"), "a:1".into(), FORMAT_VERSION));
        let tables = Tables::genesis(b"test", &[row(1), row(3)]);
        let admission = Admission::new(NodeId(1), broadcast::channel(1).0, LeaseCell::default());
        let status = admission.check_caller(NodeId(2), &tables).expect_err("it is refused");
        assert!(!proves_removal(&status, NodeId(2)));
        assert!(admission.check_caller(NodeId(3), &tables).is_ok());
    }

    #[test]
    fn only_a_refusal_that_names_the_node_proves_its_removal() {
        assert!(proves_removal(&refusal(NodeId(4)), NodeId(4)));
        assert!(!proves_removal(&refusal(NodeId(5)), NodeId(4)));
        assert!(!proves_removal(&Status::permission_denied("not a member"), NodeId(4)));
    }
}
