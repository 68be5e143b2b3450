//! Gives the leadership, the calls and the addresses of a node that stops to the other nodes, and
//! waits until they can do without its vote.

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use sbc_cluster::{Command, NodeId, NodeState};
use sbc_store::takeover::drained;

use super::{LOOK_EVERY, Replication};

/// The time that the transfer of the leadership may take before a stop.
const HAND_ON: Duration = Duration::from_secs(1);
/// The time that a leader may take to commit that a node is down.
const DECLARED_WITHIN: Duration = Duration::from_millis(500);
/// The time that the leader may take to call on a drained node as the last resort.
const LAST_RESORT_WITHIN: Duration = Duration::from_secs(1);
/// The time that the leader may take to turn this member and an absent one into learners, once it has noticed
/// the absence.
const VOTE_GIVEN_UP_WITHIN: Duration = Duration::from_secs(5);

impl Replication {
    /// Moves calls and addresses to the other nodes. True when nothing is left here; false if no
    /// other node can take them, or if it takes longer than `within` and the [cloud's
    /// time](Replication::cloud_time).
    pub async fn move_away(&self, within: Duration) -> bool {
        // A removed node was drained before or declared down: the others have its calls,
        // and accept nothing from it.
        if self.taken.is_removed() {
            return true;
        }
        let id = self.handle.id();
        self.await_last_resort().await;
        let Some(successor) = self.successor() else { return false };
        let hurry_at = Instant::now() + self.cloud_time();
        let moved = tokio::time::timeout(within + self.cloud_time(), async {
            self.hand_leadership_on(successor).await;
            if let Err(error) = self.handle.propose_within(Command::drain(id, false), within).await
            {
                tracing::warn!(%error, "cannot drain");
                return false;
            }
            let mut look = tokio::time::interval(LOOK_EVERY);
            look.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
            while !drained(&self.handle) {
                // The calls are better off silent at another node than ended here.
                if let Some(cloud) = self.cloud().filter(|_| Instant::now() >= hurry_at) {
                    cloud.hurry();
                }
                look.tick().await;
            }
            true
        });
        moved.await.unwrap_or(false)
    }

    /// Waits until [`Replication::move_away`] has a chance, because a majority or another node is back.
    pub async fn await_successor(&self) {
        let mut look = tokio::time::interval(LOOK_EVERY);
        look.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        // A majority that is back needs this time to find the nodes that have died meanwhile.
        let sure_after = self.timing.handover + DECLARED_WITHIN;
        let mut missed_at = Instant::now();
        while missed_at.elapsed() < sure_after {
            look.tick().await;
            if self.successor().is_none() {
                missed_at = Instant::now();
            }
        }
    }

    /// Waits until the others have a majority without this member, if the leader can bring that about
    /// (`votes.rs` in `sbc-cluster`). Warns if the stop costs them their majority.
    pub async fn give_up_vote(&self) {
        let until = Instant::now() + self.timing.handover + VOTE_GIVEN_UP_WITHIN;
        let has_witness = self.handle.read(|tables| tables.members().any(|(_, it)| it.witness));
        let mut look = tokio::time::interval(LOOK_EVERY);
        look.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        while self.is_vote_needed().await {
            if !has_witness || Instant::now() >= until {
                tracing::warn!(
                    "the other members have no majority without this one: they give up their floating \
                     addresses until another member is back"
                );
                return;
            }
            look.tick().await;
        }
    }

    /// Whether another node serves, and would have no majority without this member.
    async fn is_vote_needed(&self) -> bool {
        let status = self.handle.status();
        let (id, voters) = (self.handle.id(), &status.core.voters);
        if self.successor().is_none() || !voters.contains(&id) || self.taken.is_removed() {
            return false;
        }
        let staying = status.nodes.iter().filter(|(other, node)| {
            // A witness is drained only when it stops.
            let stays =
                if node.witness { node.state == NodeState::Up } else { node.state.is_live() };
            *other != id && voters.contains(other) && stays
        });
        let answers = join_all(staying.map(|(other, _)| self.handle.answers(*other))).await;
        2 * answers.into_iter().filter(|answers| *answers).count() <= voters.len()
    }

    /// Waits for the leader to suspend the drain of another node, if only a drained one is left. It does
    /// so when this node reports that it stops.
    async fn await_last_resort(&self) {
        let is_drained = |(id, node): (NodeId, &sbc_cluster::Node)| {
            id != self.handle.id() && matches!(node.state, NodeState::Draining | NodeState::Drained)
        };
        let has_drained_node = || self.handle.read(|tables| tables.nodes().any(is_drained));
        let until = Instant::now() + LAST_RESORT_WITHIN;
        let may_come = || self.handle.lease_valid() && has_drained_node() && Instant::now() < until;
        while self.successor().is_none() && may_come() {
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }

    /// Another node that could take this one's calls now.
    fn successor(&self) -> Option<NodeId> {
        let id = self.handle.id();
        // A node that gets no large messages would never learn of the calls.
        let blocked = self.handle.status().core.blocked;
        let successor = self.handle.read(|tables| {
            let other = |(other, node): &(NodeId, &sbc_cluster::Node)| {
                *other != id && node.voter && node.is_eligible() && !blocked.contains(other)
            };
            tables.nodes().find(other).map(|(other, _)| other)
        });
        successor.filter(|_| self.handle.lease_valid())
    }

    /// Transfers the leadership first, because losing the leader would cost the others an election.
    async fn hand_leadership_on(&self, successor: NodeId) {
        let until = Instant::now() + HAND_ON;
        let mut look = tokio::time::interval(LOOK_EVERY);
        look.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        if self.handle.status().core.is_leader {
            self.handle.transfer_leader(successor);
        }
        while self.handle.status().core.leader.is_none_or(|leader| leader == self.handle.id())
            && Instant::now() < until
        {
            look.tick().await;
        }
    }
}
