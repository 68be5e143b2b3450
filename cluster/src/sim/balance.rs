//! Whether the leader balances the address groups: once all nodes are up, each group goes to its
//! place and does not return to a node that it has left.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Plant;
use super::world::{FAULTS_UNTIL, World};
use crate::command::Command;
use crate::raft_node::RaftNode;
use crate::types::NodeId;

/// The time for which all nodes are up before the leader balances the groups.
pub(super) const AFTER: Duration = Duration::from_secs(3);
/// From this time on, no move by the operator is under way.
const FROM: Duration = Duration::from_secs(FAULTS_UNTIL.as_secs() + 5);
/// The time within which the groups must be balanced.
const DONE: Duration = Duration::from_secs(8);

/// The nodes that had each group since the state of a node last changed.
#[derive(Default)]
pub(super) struct GroupHistory {
    /// Sum of the nodes' epochs, their number, and whether all are up.
    nodes: (u64, usize, bool),
    since: Duration,
    applied: u64,
    groups: BTreeMap<u32, Vec<NodeId>>,
}

impl World {
    /// Records the holder of each group, according to the tables of `via`.
    pub(super) fn follow_groups(&mut self, via: NodeId) -> Result<(), String> {
        let Some(core) = &self.hosts[&via].core else { return Ok(()) };
        let group_history = &mut self.group_history;
        if self.now < FROM || core.applied() <= group_history.applied {
            return Ok(());
        }
        group_history.applied = core.applied();
        let tables = core.tables();
        let tables = tables.read();
        let epochs = tables.nodes().map(|(_, node)| node.epoch).sum();
        let all_up = tables.nodes().all(|(_, node)| node.is_eligible());
        let nodes = (epochs, tables.nodes().count(), all_up);
        if nodes != group_history.nodes || !all_up {
            (group_history.nodes, group_history.since) = (nodes, self.now);
            group_history.groups.clear();
        }
        for (_, row) in tables.addresses() {
            let Some(holder) = row.holder else { continue };
            let before = group_history.groups.entry(row.group).or_default();
            if before.last() == Some(&holder) {
                continue;
            }
            if before.contains(&holder) {
                return Err(format!("group {} moves back and forth: {before:?}", row.group));
            }
            before.push(holder);
        }
        let moved = group_history.groups.iter().find(|(_, nodes)| nodes.len() > 1);
        let moved = moved.map(|(group, nodes)| (*group, nodes[0]));
        drop(tables);
        match moved.filter(|_| self.plant == Plant::MovesBack) {
            Some((group, to)) => {
                self.propose(via, Command::move_addresses(group, to), None).map(drop)
            }
            None => Ok(()),
        }
    }

    /// At the end every group is where it belongs, if the nodes were up for long enough.
    pub(super) fn check_balance(&self) -> Result<(), String> {
        if self.calm || !self.group_history.nodes.2 || self.now < self.group_history.since + DONE {
            return Ok(());
        }
        let next = |core: &RaftNode| core.tables().read().next_to_balance();
        match self.hosts.values().filter_map(|host| host.core.as_ref()).find_map(next) {
            Some((group, to)) => Err(format!("group {group} still has to move to {to}")),
            None => Ok(()),
        }
    }
}
