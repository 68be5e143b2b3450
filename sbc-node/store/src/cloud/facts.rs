//! Reads the steward's facts from the tables. Each node's report is an item.

use std::collections::BTreeMap;
use std::sync::Arc;

use sbc_cloud::steward::{Facts, Member, Placement, PlannedMove, Report};
use sbc_cluster::{Handle, Next, NodeId, NodeState, Tables};

pub(super) fn item_name(node: NodeId) -> String {
    sbc_table::item_kinds::CLOUD_REPORTS.name(&node.0.to_string())
}

/// The report of a node; `None` if it has no provider, or has been gone for a minute.
pub fn report_of(tables: &Tables, node: NodeId) -> Option<Report> {
    Report::decode(&tables.item(item_name(node).as_bytes())?.value)
}

/// Decodes a report only when it has changed.
#[derive(Default)]
pub(super) struct FactsReader {
    reports: BTreeMap<NodeId, (Arc<[u8]>, Option<Report>)>,
}

impl FactsReader {
    pub(super) fn read(&mut self, handle: &Handle, is_hurried: bool) -> Facts {
        // The lease comes first: it is granted only once the tables have every change of an owner.
        let has_lease = handle.lease_valid();
        handle.read(|tables| {
            let id = handle.id();
            let is_draining = tables.node(id).is_some_and(|node| node.state == NodeState::Draining);
            let mut groups = placements(tables);
            if is_draining {
                add_successors(tables, id, &mut groups);
            }
            Facts { has_lease, is_draining, is_hurried, members: self.members(tables), groups }
        })
    }

    fn members(&mut self, tables: &Tables) -> BTreeMap<u64, Member> {
        let mut known = std::mem::take(&mut self.reports);
        let mut members = BTreeMap::new();
        for (id, node) in tables.nodes() {
            if let Some(item) = tables.item(item_name(id).as_bytes()) {
                let same = known.remove(&id).filter(|(bytes, _)| *bytes == item.value);
                let decode = || (Arc::clone(&item.value), Report::decode(&item.value));
                self.reports.insert(id, same.unwrap_or_else(decode));
            }
            let report = self.reports.get(&id).and_then(|(_, report)| report.clone());
            let member = Member { name: node.name.clone(), is_up: node.is_eligible(), report };
            members.insert(id.0, member);
        }
        members
    }
}

/// The addresses of a group may differ for a moment after one was declared. The latest move counts.
fn placements(tables: &Tables) -> BTreeMap<u32, Placement> {
    let mut groups: BTreeMap<u32, Placement> = BTreeMap::new();
    for (_, row) in tables.addresses() {
        let Some(NodeId(holder)) = row.holder else { continue };
        let planned = match row.next {
            Next::Move(to) => Some(PlannedMove { to: to.0, asked: row.asked }),
            Next::Stay | Next::Delete => None,
        };
        let asked = |planned: Option<PlannedMove>| planned.map(|planned| planned.asked);
        if groups.get(&row.group).is_none_or(|known| asked(known.planned) < asked(planned)) {
            groups.insert(row.group, Placement { holder, planned, successors: Vec::new() });
        }
    }
    groups
}

/// The first successor is the node that would get the group if this one died: it has prepared the media of
/// the calls, and a death during the move changes nothing for the cloud.
fn add_successors(tables: &Tables, id: NodeId, groups: &mut BTreeMap<u32, Placement>) {
    let others = tables.nodes().filter(|(other, node)| *other != id && node.is_eligible());
    for (other, _) in others {
        let prepared = tables.groups_to_prepare(other);
        for (group, placement) in groups.iter_mut().filter(|(_, p)| p.holder == id.0) {
            if tables.addresses_lacked(other, *group).is_empty() {
                let rank = if prepared.contains(group) { 0 } else { placement.successors.len() };
                placement.successors.insert(rank, other.0);
            }
        }
    }
}
