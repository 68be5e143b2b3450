//! Derives from the conditions of the nodes which of them may hold addresses and calls.
//!
//! The leader drains an impaired node while a sound node can take over, and ends that *automatic
//! drain* when the reason is gone. The setting `drain/ID` marks a drain as automatic, so that every
//! later leader can tell it from the drain of an operator. The decisions depend only on the tables
//! and on the current conditions, never on what was proposed earlier.
//!
//! The result consists of commands that all releases apply alike, so it needs no format version.

use std::collections::BTreeMap;

use super::record::NodeState;
use super::tables::Tables;
use crate::command::Command;
use crate::condition::{Condition, Impairments};
use crate::types::NodeId;

/// The prefix of the settings; the node's id follows it.
const PREFIX: &str = "drain/";

/// The latest conditions of the nodes that are in contact.
pub(crate) type Conditions = BTreeMap<NodeId, Condition>;

impl Command {
    fn mark_automatic_drain(node: NodeId, reason: Impairments) -> Self {
        Command::put_setting(&key(node), vec![reason.bits()].into())
    }

    /// Turns the automatic drain of a node into an operator's drain, which the leader does not end.
    pub fn unmark_automatic_drain(node: NodeId) -> Self {
        Command::delete_setting(&key(node))
    }
}

fn key(node: NodeId) -> String {
    format!("{PREFIX}{}", node.0)
}

/// Whether a setting marks an automatic drain.
pub(crate) fn is_drain_mark(key: &str) -> bool {
    key.starts_with(PREFIX)
}

impl Tables {
    /// The reason for which the leader has drained a node; `None` if it has not.
    pub fn automatic_drain(&self, node: NodeId) -> Option<Impairments> {
        self.setting(&key(node))?.first().copied().map(Impairments::from_bits)
    }

    /// The commands for the next node whose state does not fit the conditions; empty if all fit.
    /// They must be applied in their order, and before the next call.
    pub(crate) fn next_eligibility_change(&self, conditions: &Conditions) -> Vec<Command> {
        let mut nodes: Vec<NodeId> = conditions.keys().copied().collect();
        // A sound node returns to service before an impaired one is used as the last resort.
        nodes.sort_by_key(|id| conditions[id].is_impaired());
        let mut changes = nodes.into_iter().map(|id| self.eligibility_change(id, conditions));
        if let Some(commands) = changes.find(|commands| !commands.is_empty()) {
            return commands;
        }
        self.stale_drain_mark().map(Command::unmark_automatic_drain).into_iter().collect()
    }

    /// The commands that make the state of one node fit the conditions.
    pub(crate) fn eligibility_change(&self, id: NodeId, conditions: &Conditions) -> Vec<Command> {
        let (Some(node), Some(condition)) = (self.node(id), conditions.get(&id)) else {
            return Vec::new();
        };
        let mark = self.automatic_drain(id);
        let has_successor = self.has_sound_successor(id, conditions);
        // Only a hand-over moves the calls of a living node to the holder of their addresses.
        let must_hand_over = || mark.is_some() && has_successor && self.owns_calls_elsewhere(id);
        let end_drain = Command::drain(id, true);
        let unmark = Command::unmark_automatic_drain(id);
        match node.state {
            // The mark comes first: without it, the drain would count as an operator's and never end.
            NodeState::Up if (condition.is_impaired() && has_successor) || must_hand_over() => {
                let mark = Command::mark_automatic_drain(id, condition.impairments);
                vec![mark, Command::drain(id, false)]
            }
            NodeState::Up if mark.is_some() => vec![unmark],
            NodeState::Draining | NodeState::Drained if mark.is_none() => Vec::new(),
            // No node could take the calls at the hand-over, so they need their addresses back. The
            // mark stays, because another node may have taken those addresses since.
            NodeState::Drained if self.dialogs_of(id).next().is_some() => vec![end_drain],
            NodeState::Draining | NodeState::Drained => {
                let is_needed = !condition.is_impaired() || !self.another_node_serves(id);
                if is_needed && !condition.is_closed && !must_hand_over() {
                    return vec![end_drain, unmark];
                }
                Vec::new()
            }
            NodeState::Up | NodeState::Joining | NodeState::Down => Vec::new(),
        }
    }

    /// Whether another node is up, in contact and not impaired.
    fn has_sound_successor(&self, id: NodeId, conditions: &Conditions) -> bool {
        let is_sound = |other| conditions.get(&other).is_some_and(|it| !it.is_impaired());
        self.nodes().any(|(other, node)| other != id && node.is_eligible() && is_sound(other))
    }

    /// Whether another node is able to carry calls. A node that an operator is draining counts,
    /// because it keeps its calls as long as no other node is up.
    fn another_node_serves(&self, id: NodeId) -> bool {
        self.nodes().filter(|(other, _)| *other != id).any(|(other, node)| match node.state {
            NodeState::Up => true,
            NodeState::Draining => self.automatic_drain(other).is_none(),
            NodeState::Joining | NodeState::Drained | NodeState::Down => false,
        })
    }

    /// Whether another node holds the addresses of a call that this node owns. It may visit every
    /// dialog.
    pub fn owns_calls_elsewhere(&self, id: NodeId) -> bool {
        let is_elsewhere = |group: u32| {
            let mut rows = self.addresses().filter(|(_, row)| row.group == group);
            rows.any(|(_, row)| row.holder.is_some_and(|holder| holder != id))
        };
        self.dialogs_of(id).any(|(_, dialog)| is_elsewhere(dialog.group))
    }

    /// A node that is down or removed, and still has a mark. Its drain has ended with its lease.
    fn stale_drain_mark(&self) -> Option<NodeId> {
        let ids = self.settings(PREFIX).filter_map(|(key, _)| key[PREFIX.len()..].parse().ok());
        ids.map(NodeId).find(|id| self.node(*id).is_none_or(|node| !node.state.is_live()))
    }
}
