//! The alarm of a node whose calls and addresses no standby node is ready to take over.

use std::collections::BTreeSet;

use sbc_base::alarm::{Alarm, AlarmKind};
use sbc_cluster::{Node, NodeId, NodeState, Tables};

/// The alarm for node `id`, if it serves. The tables must be current, so the caller needs a lease.
pub(super) fn check(tables: &Tables, id: NodeId, voters: &BTreeSet<NodeId>) -> Option<Alarm> {
    if !tables.node(id)?.is_eligible() {
        return None;
    }
    let problem = lacks_node(tables, id).or_else(|| lacks_majority(tables, id, voters))?;
    Some(Alarm::new(AlarmKind::Standby, "no standby", problem))
}

/// Describes the other nodes if none of them is up. A cluster of one node is meant to have no standby.
fn lacks_node(tables: &Tables, id: NodeId) -> Option<String> {
    let others: Vec<(NodeId, &Node)> = tables.nodes().filter(|(other, _)| *other != id).collect();
    if others.is_empty() || others.iter().any(|(_, node)| node.is_eligible()) {
        return None;
    }
    let describe = |(other, node): (NodeId, &Node)| {
        let state = format!("{} is {}", node.name, node.state.as_str());
        match tables.automatic_drain(other).filter(|_| node.state.is_live()) {
            Some(reason) => format!("{state}, because {reason}"),
            None => state,
        }
    };
    Some(others.into_iter().map(describe).collect::<Vec<_>>().join("; "))
}

/// Names the voters that are down, if a takeover would need them. Two voters never have a majority
/// without one of them, and an alarm that cannot end would only hide others.
fn lacks_majority(tables: &Tables, id: NodeId, voters: &BTreeSet<NodeId>) -> Option<String> {
    let others = tables.members().filter(|(other, _)| *other != id && voters.contains(other));
    let (down, living): (Vec<_>, Vec<_>) =
        others.partition(|(_, node)| node.state == NodeState::Down);
    if down.is_empty() || 2 * living.len() > voters.len() {
        return None;
    }
    let names: Vec<&str> = down.iter().map(|(_, node)| node.name.as_str()).collect();
    Some(format!("a takeover would have no majority without {}", names.join(", ")))
}

#[cfg(test)]
mod tests {
    use sbc_cluster::{Command, Condition, Impairment, TestTables};

    use super::*;

    fn text(log: &TestTables, id: u64) -> Option<String> {
        let voters = log.tables().members().map(|(id, _)| id).collect();
        check(log.tables(), NodeId(id), &voters).map(|alarm| alarm.text)
    }

    #[test]
    fn a_whole_cluster_has_no_alarm() {
        for members in 1..=5 {
            assert_eq!(text(&TestTables::new(members), 1), None, "{members} members");
        }
    }

    #[test]
    fn the_last_node_that_serves_says_why_the_others_do_not() {
        let mut log = TestTables::new(3);
        log.write(NodeId(2), Command::drain(NodeId(2), false));
        assert_eq!(text(&log, 1), None);
        let no_link = Condition { impairments: Impairment::LinkLost.into(), ..Default::default() };
        log.review_conditions([(NodeId(1), Condition::default()), (NodeId(3), no_link)]);
        let said = "no standby: n2 is draining; n3 is draining, because a link of its floating \
                    addresses is down";
        assert_eq!(text(&log, 1).as_deref(), Some(said));
        assert_eq!(text(&log, 2), None, "it has nothing to take over");
    }

    #[test]
    fn a_standby_without_a_majority_does_not_count() {
        for (members, is_alarmed) in [(3, true), (4, true), (5, false)] {
            let mut log = TestTables::new(members);
            log.declare_down(NodeId(3));
            let said = "no standby: a takeover would have no majority without n3";
            assert_eq!(text(&log, 1).as_deref(), is_alarmed.then_some(said), "{members} members");
        }
    }
}
