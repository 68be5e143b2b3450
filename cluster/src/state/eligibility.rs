//! Derives from the conditions of the nodes which of them may hold addresses and calls.
//!
//! The leader drains an impaired node while a sound node can take over, and ends that *automatic
//! drain* when the reason is gone. It suspends an operator's drain while the other nodes have failed,
//! so that the drained node serves as the *last resort*.
//!
//! The setting `drain/ID` marks both cases for later leaders. The decisions depend only on the tables
//! and on the current conditions, never on what was proposed earlier.
//!
//! The result consists of commands that all releases apply alike, so it needs no format version.

use std::collections::BTreeMap;

use super::record::NodeState;
use super::tables::Tables;
use crate::command::Command;
use crate::condition::{Admission, Condition, Impairments};
use crate::types::NodeId;

/// The prefix of the settings; the node's id follows it.
const PREFIX: &str = "drain/";

/// The latest conditions of the nodes that are in contact.
pub(crate) type Conditions = BTreeMap<NodeId, Condition>;

/// The leader's note about the drain of a node. An operator's drain has none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DrainMark {
    Automatic(Impairments),
    /// An operator's drain that continues as soon as a sound node can take over.
    Suspended,
}

impl DrainMark {
    /// No set of impairments has this bit.
    const SUSPENDED: u8 = 0x80;

    fn decode(value: &[u8]) -> Option<DrainMark> {
        Some(match *value.first()? {
            DrainMark::SUSPENDED => DrainMark::Suspended,
            bits => DrainMark::Automatic(Impairments::from_bits(bits)),
        })
    }

    fn put(self, node: NodeId) -> Command {
        let value = match self {
            DrainMark::Automatic(reason) => reason.bits(),
            DrainMark::Suspended => DrainMark::SUSPENDED,
        };
        Command::put_setting(&key(node), vec![value].into())
    }
}

impl Command {
    /// Makes the node's present state the operator's choice: the leader neither ends its automatic
    /// drain nor continues its suspended one.
    pub fn unmark_drain(node: NodeId) -> Self {
        Command::delete_setting(&key(node))
    }
}

fn key(node: NodeId) -> String {
    format!("{PREFIX}{}", node.0)
}

/// Whether a setting is the mark of a drain.
pub(crate) fn is_drain_mark(key: &str) -> bool {
    key.starts_with(PREFIX)
}

impl Tables {
    fn drain_mark(&self, node: NodeId) -> Option<DrainMark> {
        DrainMark::decode(self.setting(&key(node))?)
    }

    /// The reason for which the leader has drained a node; `None` if it has not.
    pub fn automatic_drain(&self, node: NodeId) -> Option<Impairments> {
        match self.drain_mark(node)? {
            DrainMark::Automatic(reason) => Some(reason),
            DrainMark::Suspended => None,
        }
    }

    /// Whether a node serves although an operator has drained it, because the others have failed.
    pub fn is_last_resort(&self, node: NodeId) -> bool {
        self.drain_mark(node) == Some(DrainMark::Suspended)
    }

    /// The commands for the next node whose state does not fit the conditions; empty if all fit.
    /// They must be applied in their order, and before the next call.
    pub(crate) fn next_eligibility_change(&self, conditions: &Conditions) -> Vec<Command> {
        let mut nodes: Vec<NodeId> = conditions.keys().copied().collect();
        // A sound node returns to service before an impaired one does.
        nodes.sort_by_key(|id| conditions[id].is_impaired());
        let mut changes = nodes.into_iter().map(|id| self.eligibility_change(id, conditions));
        if let Some(commands) = changes.find(|commands| !commands.is_empty()) {
            return commands;
        }
        self.stale_drain_mark().map(Command::unmark_drain).into_iter().collect()
    }

    /// The commands that make the state of one node fit the conditions.
    ///
    /// A change of leader may commit only the first of two commands. So a mark is written before the
    /// change that it explains and deleted after it, and the next review completes the step.
    pub(crate) fn eligibility_change(&self, id: NodeId, conditions: &Conditions) -> Vec<Command> {
        let (Some(node), Some(condition)) = (self.node(id), conditions.get(&id)) else {
            return Vec::new();
        };
        match node.state {
            NodeState::Up => self.change_of_serving_node(id, *condition, conditions),
            NodeState::Draining | NodeState::Drained => {
                self.change_of_drained_node(id, *condition, conditions)
            }
            NodeState::Joining | NodeState::Down => Vec::new(),
        }
    }

    fn change_of_serving_node(
        &self,
        id: NodeId,
        condition: Condition,
        conditions: &Conditions,
    ) -> Vec<Command> {
        let mark = self.drain_mark(id);
        let has_successor = self.has_sound_successor(id, conditions);
        if mark == Some(DrainMark::Suspended) {
            if has_successor {
                return vec![Command::drain(id, false), Command::unmark_drain(id)];
            }
            return Vec::new();
        }
        if (condition.is_impaired() && has_successor) || self.must_hand_over(id, conditions) {
            let mark = DrainMark::Automatic(condition.impairments);
            return vec![mark.put(id), Command::drain(id, false)];
        }
        mark.map(|_| Command::unmark_drain(id)).into_iter().collect()
    }

    fn change_of_drained_node(
        &self,
        id: NodeId,
        condition: Condition,
        conditions: &Conditions,
    ) -> Vec<Command> {
        let end_drain = Command::drain(id, true);
        if self.automatic_drain(id).is_some() {
            // No node could take the calls at the hand-over, so they need their addresses back. The
            // mark stays, because another node may have taken those addresses since.
            let is_drained = self.node(id).is_some_and(|node| node.state == NodeState::Drained);
            if is_drained && self.dialogs_of(id).next().is_some() {
                return vec![end_drain];
            }
            if condition.admission == Admission::Open {
                let may_serve = !condition.is_impaired() || !self.another_node_serves(id);
                if may_serve && !self.must_hand_over(id, conditions) {
                    return vec![end_drain, Command::unmark_drain(id)];
                }
                return Vec::new();
            }
        }
        if self.is_needed_as_last_resort(id, condition, conditions) {
            return vec![DrainMark::Suspended.put(id), end_drain];
        }
        // If an operator has closed the node, its drain outlasts the impairment as the operator's.
        let is_operators = condition.admission == Admission::Closed && !condition.is_impaired();
        if self.is_last_resort(id) || (is_operators && self.automatic_drain(id).is_some()) {
            return vec![Command::unmark_drain(id)];
        }
        Vec::new()
    }

    /// Whether an automatic drain has left calls on a node whose addresses another node holds. Only a
    /// hand-over moves the calls of a living node.
    fn must_hand_over(&self, id: NodeId, conditions: &Conditions) -> bool {
        self.automatic_drain(id).is_some()
            && self.has_sound_successor(id, conditions)
            && self.owns_calls_elsewhere(id)
    }

    /// Whether another node has failed or stops, and no node that is up would serve better than this drained
    /// one. If an operator has drained all nodes, none has failed.
    fn is_needed_as_last_resort(
        &self,
        id: NodeId,
        condition: Condition,
        conditions: &Conditions,
    ) -> bool {
        if matches!(condition.admission, Admission::Stopping | Admission::Unreported) {
            return false;
        }
        let mut has_failure = false;
        for (other, node) in self.nodes().filter(|(other, _)| *other != id) {
            let of_other = conditions.get(&other).copied().unwrap_or_default();
            let stops = of_other.admission == Admission::Stopping;
            let needs_relief = (stops || of_other.is_impaired()) && condition.can_replace(of_other);
            match node.state {
                NodeState::Up if !needs_relief => return false,
                NodeState::Up | NodeState::Down => has_failure = true,
                NodeState::Draining | NodeState::Drained => has_failure |= stops && needs_relief,
                NodeState::Joining => {}
            }
        }
        has_failure
    }

    /// Whether another node is up, in contact, and in a condition to replace this one.
    fn has_sound_successor(&self, id: NodeId, conditions: &Conditions) -> bool {
        let own = conditions.get(&id).copied().unwrap_or_default();
        let is_sound = |other| conditions.get(&other).is_some_and(|it| it.can_replace(own));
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
