//! The hand-over delay of each node. Nodes may be configured with different ones, as while an operator
//! changes it node by node, and a node's lease and addresses last as long as its own one allows.
//!
//! So a node writes its delay into the settings, and takes no lease until the recorded delay covers
//! it. Every leader waits for the recorded delay. A node without a record has the default.

use std::time::Duration;

use sbc_proto::cluster::v1 as pb;
use sbc_proto::cluster::v1::command::Op;

use super::RaftNode;
use super::leadership::PROPOSE_AGAIN;
use crate::state::{Node, Tables};
use crate::types::NodeId;

/// The default delay, which no node records. All releases in a cluster must agree on it.
pub(crate) const DEFAULT_HANDOVER: Duration = Duration::from_millis(1_280);

/// The setting has the node's name, so that a node that replaces it leaves no row behind.
fn setting_key(node: &Node) -> String {
    format!("handover/{}", node.name)
}

/// The delay that the tables have for a node.
fn recorded(tables: &Tables, id: NodeId) -> Duration {
    let value = tables.node(id).and_then(|node| tables.setting(&setting_key(node)));
    let nanos = value.and_then(|value| value.try_into().ok()).map(u64::from_be_bytes);
    nanos.map_or(DEFAULT_HANDOVER, Duration::from_nanos)
}

impl RaftNode {
    fn recorded_handover(&self, id: NodeId) -> Duration {
        recorded(&self.tables.read().unwrap_or_else(|e| e.into_inner()), id)
    }

    /// The time for which this node, as a leader, lets another one be silent. Its own delay is the
    /// minimum, because a node of an earlier release records none.
    pub(super) fn handover_of(&self, id: NodeId) -> Duration {
        self.recorded_handover(id).max(self.config.handover)
    }

    /// Whether every leader will wait long enough for this node.
    pub(super) fn is_handover_recorded(&self) -> bool {
        self.recorded_handover(self.config.id) >= self.config.handover
    }

    /// Writes this node's delay if the tables have another one.
    pub(super) fn announce_handover(&mut self) {
        if self.leader.is_none() || self.now < self.announce_handover_at {
            return;
        }
        let key = {
            let tables = self.tables.read().unwrap_or_else(|e| e.into_inner());
            if recorded(&tables, self.config.id) == self.config.handover {
                return;
            }
            tables.node(self.config.id).map(setting_key)
        };
        let Some(key) = key else { return };
        self.announce_handover_at = self.now + PROPOSE_AGAIN;
        let nanos = u64::try_from(self.config.handover.as_nanos()).unwrap_or(u64::MAX);
        let value = nanos.to_be_bytes().to_vec().into();
        self.propose_system(Op::PutSetting(pb::PutSetting { key, value }));
    }
}
