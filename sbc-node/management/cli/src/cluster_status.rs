//! The output of `sbcctl cluster status` and `sbcctl cluster members`.
//!
//! The states and holders in the reply come from the node's tables, which change only while there is a
//! majority. Without one, the output marks them as the last known values.

use sbc_proto::admin::v1 as pb;
use sbc_proto::words::MemberRole;

use super::{cloud, output};
use crate::terminal::Table;

const WITHOUT_MAJORITY: [&str; 4] = [
    "This node has no majority, so it does not know the present states and holders.",
    "`sbcctl status` shows an alarm if the cause is its disk, the MTU, or a log that has diverged.",
    "Otherwise start the missing members or repair the network, and compare this status on the others.",
    "If most members are lost for good, see `sbcctl cluster recover` in docs/reference/membership.md.",
];
/// A member that stopped first has not seen the others give up their votes.
const ONLY_VOTER: &str = "If two members were stopped in order, the third has become the only voter, whatever the roles above say: start it.";

pub(super) fn print(reply: &pb::ClusterStatusReply) {
    println!("{}", headline(reply));
    println!(
        "  term {}, applied {} of {}, digest {}",
        reply.term, reply.applied, reply.last, reply.digest
    );
    println!(
        "  {} dialogs, log {} bytes, snapshot at {}, format {}",
        reply.dialogs, reply.log_bytes, reply.snapshot, reply.format
    );
    println!();
    members(reply).print();
    if !reply.addresses.is_empty() {
        println!();
        addresses(reply).print();
    }
    let notes = notes(reply);
    if !notes.is_empty() {
        println!();
    }
    for note in notes {
        println!("{note}");
    }
}

fn headline(reply: &pb::ClusterStatusReply) -> String {
    let members = match reply.nodes.len() {
        1 => "1 member".to_owned(),
        count => format!("{count} members"),
    };
    let leader = match reply.leader {
        0 => "no leader".to_owned(),
        id => format!("leader {id}"),
    };
    let quorum = if reply.quorum { "quorum" } else { "NO QUORUM" };
    format!("node {}, {members}, {leader}, {quorum}", reply.id)
}

pub(super) fn members(reply: &pb::ClusterStatusReply) -> Table {
    let mut rows =
        output::table(&["id", "name", "address", "state", "role", "dialogs", "rtt", "lag"]);
    for node in &reply.nodes {
        let rtt = if node.connected { format!("{} us", node.rtt_us) } else { "-".to_owned() };
        rows.add_row([
            node.id.to_string(),
            node.name.clone(),
            node.address.clone(),
            state(reply, node),
            node.role.clone(),
            node.dialogs.to_string(),
            rtt,
            format!("{} B", node.lag_bytes),
        ]);
    }
    rows
}

fn state(reply: &pb::ClusterStatusReply, node: &pb::ClusterNode) -> String {
    if reply.quorum {
        return node.state.clone();
    }
    let link = if node.connected { "reachable" } else { "unreachable" };
    format!("{link} (was {})", node.state)
}

fn addresses(reply: &pb::ClusterStatusReply) -> Table {
    let in_cloud = if reply.cloud.is_empty() { 0 } else { cloud::TITLES.len() };
    let mut titles = vec!["floating address", "group", "holder"];
    titles.extend(cloud::TITLES.into_iter().take(in_cloud));
    let mut rows = output::table(&titles);
    for address in &reply.addresses {
        let mut cells =
            vec![address.address.clone(), address.group.to_string(), holder(reply, address)];
        cells.extend(cloud::cells(reply, address.group).into_iter().take(in_cloud));
        rows.add_row(cells);
    }
    rows
}

fn holder(reply: &pb::ClusterStatusReply, address: &pb::FloatingAddress) -> String {
    match (address.holder, reply.quorum) {
        (0, true) => "-".to_owned(),
        (0, false) => "unknown".to_owned(),
        (id, true) => id.to_string(),
        (id, false) => format!("unknown (was {id})"),
    }
}

/// Explains what the tables cannot show, and names the next step.
fn notes(reply: &pb::ClusterStatusReply) -> Vec<String> {
    if !reply.quorum {
        let mut notes = Vec::from(WITHOUT_MAJORITY.map(str::to_owned));
        let is_witness_or_learner = |node: &pb::ClusterNode| {
            node.has_role(MemberRole::Witness) || node.has_role(MemberRole::Learner)
        };
        if reply.nodes.iter().any(is_witness_or_learner) {
            notes.push(ONLY_VOTER.to_owned());
        }
        return notes;
    }
    let drained = reply.nodes.iter().filter(|node| !node.drain_reason.is_empty());
    let explain = |node: &pb::ClusterNode| {
        let pb::ClusterNode { name, state, drain_reason, .. } = node;
        format!("{name} is {state}, because {drain_reason}: see `sbcctl status` on {name}.")
    };
    drained.map(explain).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The status at node 3, which does not reach node 1. That node holds the address in the tables.
    fn reply(quorum: bool) -> pb::ClusterStatusReply {
        let member = |id| pb::ClusterNode {
            id,
            name: format!("n{id}"),
            state: "up".to_owned(),
            connected: id == 3,
            ..Default::default()
        };
        pb::ClusterStatusReply {
            id: 3,
            leader: u64::from(quorum),
            quorum,
            nodes: vec![member(1), member(3)],
            addresses: vec![pb::FloatingAddress { holder: 1, ..Default::default() }],
            ..Default::default()
        }
    }

    fn states(reply: &pb::ClusterStatusReply) -> Vec<String> {
        reply.nodes.iter().map(|node| state(reply, node)).collect()
    }

    #[test]
    fn without_a_majority_the_rows_are_shown_as_the_last_known_ones() {
        let reply = reply(false);
        assert_eq!(headline(&reply), "node 3, 2 members, no leader, NO QUORUM");
        assert_eq!(states(&reply), ["unreachable (was up)", "reachable (was up)"]);
        assert_eq!(holder(&reply, &reply.addresses[0]), "unknown (was 1)");
        assert!(notes(&reply).concat().contains("sbcctl cluster recover"));
    }

    #[test]
    fn with_a_majority_the_rows_are_current_and_an_automatic_drain_is_explained() {
        let mut reply = reply(true);
        assert_eq!(headline(&reply), "node 3, 2 members, leader 1, quorum");
        assert_eq!(states(&reply), ["up", "up"]);
        assert_eq!(holder(&reply, &reply.addresses[0]), "1");
        assert!(notes(&reply).is_empty());
        reply.nodes[0].state = "drained".to_owned();
        reply.nodes[0].drain_reason = "the cloud refuses it".to_owned();
        let note = "n1 is drained, because the cloud refuses it: see `sbcctl status` on n1.";
        assert_eq!(notes(&reply), [note]);
    }
}
