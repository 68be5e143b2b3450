//! Gives the leadership, the calls and the addresses of a node that stops to the other nodes.

use std::time::{Duration, Instant};

use sbc_cluster::{Command, NodeId};
use sbc_store::takeover::drained;

use super::{LOOK_EVERY, Replication};

/// The time that the transfer of the leadership may take before a stop.
const HAND_ON: Duration = Duration::from_secs(1);
/// The time that a leader may take to commit that a node is down.
const DECLARED_WITHIN: Duration = Duration::from_millis(500);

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
        let Some(heir) = self.heir() else { return false };
        let hurry_at = Instant::now() + self.cloud_time();
        let moved = tokio::time::timeout(within + self.cloud_time(), async {
            self.hand_leadership_on(heir).await;
            if let Err(error) = self.handle.propose_within(Command::drain(id, false), within).await
            {
                tracing::warn!(%error, "cannot drain");
                return false;
            }
            let mut look = tokio::time::interval(LOOK_EVERY);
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
    pub async fn await_heir(&self) {
        let mut look = tokio::time::interval(LOOK_EVERY);
        // A majority that is back needs this time to find the nodes that have died meanwhile.
        let sure_after = self.timing.handover + DECLARED_WITHIN;
        let mut missed_at = Instant::now();
        while missed_at.elapsed() < sure_after {
            look.tick().await;
            if self.heir().is_none() {
                missed_at = Instant::now();
            }
        }
    }

    /// Another node that could take this one's calls now.
    fn heir(&self) -> Option<NodeId> {
        let id = self.handle.id();
        let heir = self.handle.read(|tables| {
            let other = |(other, node): &(NodeId, &sbc_cluster::Node)| {
                *other != id && node.voter && node.is_eligible()
            };
            tables.nodes().find(other).map(|(other, _)| other)
        });
        heir.filter(|_| self.handle.lease_valid())
    }

    /// Transfers the leadership first, because losing the leader would cost the others an election.
    async fn hand_leadership_on(&self, heir: NodeId) {
        let until = Instant::now() + HAND_ON;
        let mut look = tokio::time::interval(LOOK_EVERY);
        if self.handle.status().core.is_leader {
            self.handle.transfer_leader(heir);
        }
        while self.handle.status().core.leader.is_none_or(|leader| leader == self.handle.id())
            && Instant::now() < until
        {
            look.tick().await;
        }
    }
}
