//! Stops a pod: moves its calls to the others, and leaves the cluster if the pod will not come
//! back. The pod stays for as long as the others need its vote for their calls or the cluster's
//! data.

use std::time::Duration;

use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::cluster_client::ClusterClient;
use sbc_proto::admin::v1::node_client::NodeClient;
use sbc_proto::words::{MemberRole, MemberState};
use tokio::time::Instant;
use tonic::transport::Channel;

use super::super::drain::{DrainPurpose, LOOK_EVERY, begin, leave, say_awaited_moves};
use super::super::run::Done;
use super::{Failure, StopKind};

/// The part of the time before the stop that is kept for leaving the cluster.
const LEAVE_WITHIN: Duration = Duration::from_secs(15);
/// Time for the last pod with calls to hang up and get its BYEs answered.
const HANGUP_WITHIN: Duration = Duration::from_secs(8);

/// The options of the hook.
pub(super) struct Stop {
    pub(super) stop_kind: StopKind,
    /// Longest time for the calls to move.
    pub(super) wait: Duration,
    /// The time for which calls that stayed may go on after the hook.
    pub(super) hangup_after: Duration,
}

/// The cluster as this node sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct View {
    own: Option<MemberState>,
    /// Other members, whatever their state.
    others: usize,
    /// Other members that are up and do not drain.
    others_up: usize,
    /// Other members that are not witnesses. A witness has a StatefulSet of its own, and stays.
    other_nodes: usize,
    /// Those of them that may still have calls.
    others_busy: usize,
    others_down: Vec<u64>,
    /// Calls in the whole cluster.
    dialogs: u64,
    quorum: bool,
}

impl View {
    fn of(status: &pb::ClusterStatusReply) -> View {
        let others = || status.nodes.iter().filter(|node| node.id != status.id);
        let other_nodes = || others().filter(|node| !node.has_role(MemberRole::Witness));
        View {
            own: status
                .nodes
                .iter()
                .find(|n| n.id == status.id)
                .and_then(|n| MemberState::named(&n.state)),
            others: others().count(),
            others_up: others().filter(|node| node.is(MemberState::Up)).count(),
            other_nodes: other_nodes().count(),
            others_busy: other_nodes()
                .filter(|n| !n.is(MemberState::Drained) && !n.is(MemberState::Down))
                .count(),
            others_down: others().filter(|n| n.is(MemberState::Down)).map(|n| n.id).collect(),
            dialogs: status.dialogs,
            quorum: status.quorum,
        }
    }

    fn is_drained(&self) -> bool {
        self.own == Some(MemberState::Drained)
    }

    /// Whether the others' calls still need this node: without its vote there is no majority, and
    /// the others can neither hold their addresses nor write records.
    fn needs_this_node(&self) -> bool {
        let majority = self.others.div_ceil(2) + 1;
        self.quorum && self.dialogs > 0 && self.others_up < majority
    }
}

async fn look(cluster: &mut ClusterClient<Channel>) -> Option<View> {
    let status = cluster.status(pb::ClusterStatusRequest {}).await.ok()?;
    Some(View::of(&status.into_inner()))
}

/// Returns when the pod may get its SIGTERM.
pub(super) async fn run(channel: Channel, stop: Stop) -> Done {
    let begun = Instant::now();
    let until = begun + stop.wait;
    let mut node = client!(NodeClient, channel.clone());
    let mut cluster = client!(ClusterClient, channel);
    let purpose = match stop.stop_kind {
        StopKind::ComesBack | StopKind::Leaves => DrainPurpose::Stop,
        StopKind::Keeps { .. } => DrainPurpose::Outlast,
    };
    let movable = begin(&mut node, &mut cluster, purpose, until).await?;
    match stop.stop_kind {
        StopKind::ComesBack => {
            let left = emptied(&mut node, &mut cluster, movable, until).await?;
            stand_by(&mut cluster, until + stop.hangup_after + HANGUP_WITHIN).await;
            report(left, "drained")
        }
        StopKind::Leaves => {
            let until_left = until.max(begun + LEAVE_WITHIN);
            let left = emptied(&mut node, &mut cluster, movable, until_left - LEAVE_WITHIN).await?;
            leave(&mut cluster, until_left).await?;
            report(left, "drained, left the cluster")
        }
        StopKind::Keeps { others_leave } => {
            let left = outlast(&mut node, &mut cluster, others_leave, until).await?;
            report(left, "drained, as the last")
        }
    }
}

fn report(calls_left: u64, done: &str) -> Done {
    match calls_left {
        0 => println!("{done}"),
        calls => println!("{done}, {calls} calls left: they are hung up"),
    }
    Ok(())
}

/// Waits until no call is left here and the other nodes have taken over all they can. Returns the
/// number of calls left.
async fn emptied(
    node: &mut NodeClient<Channel>,
    cluster: &mut ClusterClient<Channel>,
    movable: bool,
    until: Instant,
) -> Result<u64, Failure> {
    let mut awaited = Vec::new();
    loop {
        say_awaited_moves(cluster, &mut awaited).await;
        let calls = calls(node).await?;
        let drained = !movable || look(cluster).await.is_some_and(|view| view.is_drained());
        if (calls == 0 && drained) || Instant::now() >= until {
            return Ok(calls);
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

async fn calls(node: &mut NodeClient<Channel>) -> Result<u64, Failure> {
    Ok(node.status(pb::StatusRequest {}).await?.into_inner().calls)
}

/// Goes on voting while the others stop too and still have calls.
async fn stand_by(cluster: &mut ClusterClient<Channel>, until: Instant) {
    while Instant::now() < until
        && look(cluster).await.is_some_and(|view| view.is_drained() && view.needs_this_node())
    {
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// Waits until no call is left here and the others no longer need this node: they have handed over
/// their calls and, if they leave for good, are no longer members. Returns the number of calls
/// left.
async fn outlast(
    node: &mut NodeClient<Channel>,
    cluster: &mut ClusterClient<Channel>,
    others_leave: bool,
    until: Instant,
) -> Result<u64, Failure> {
    loop {
        let calls = calls(node).await?;
        let view = look(cluster).await.unwrap_or_default();
        let waits = if others_leave { view.other_nodes > 0 } else { view.others_busy > 0 };
        // A call that moves here is in the cluster's table before a shard has it.
        if (calls == 0 && view.dialogs == 0 && !waits) || Instant::now() >= until {
            return Ok(calls);
        }
        // A pod that died before cannot leave by itself.
        for id in view.others_down.iter().filter(|_| others_leave) {
            if let Err(status) = cluster.remove(pb::RemoveNodeRequest { node: *id }).await {
                eprintln!("sbcctl: node {id} is down and still a member: {}", status.message());
            }
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The view of node 1 on others in these states.
    fn view(own: &str, others: &[&str], dialogs: u64) -> View {
        let states = std::iter::once(own).chain(others.iter().copied());
        let nodes = (1..).zip(states).map(|(id, state)| pb::ClusterNode {
            id,
            state: state.to_owned(),
            ..pb::ClusterNode::default()
        });
        let nodes = nodes.collect();
        View::of(&pb::ClusterStatusReply {
            id: 1,
            nodes,
            dialogs,
            quorum: true,
            ..Default::default()
        })
    }

    #[test]
    fn a_pod_that_is_done_stays_only_for_calls_that_would_lose_their_majority() {
        for (others, dialogs, stays) in [
            // A rolling update.
            (&["up", "up"][..], 7, false),
            (&["up", "up", "up", "down"], 7, false),
            // All stop at once, or another is missing.
            (&["draining", "drained"], 7, true),
            (&["up", "drained"], 7, true),
            (&["up", "down"], 7, true),
            (&["up", "up", "drained", "leaving"], 7, true),
            (&["up", "drained"], 0, false),
            (&[], 7, true),
        ] {
            assert_eq!(view("drained", others, dialogs).needs_this_node(), stays, "{others:?}");
        }
        let minority = View { quorum: false, ..view("drained", &["draining", "down"], 7) };
        assert!(!minority.needs_this_node(), "there is nothing to lose");
    }

    #[test]
    fn the_last_pod_does_not_wait_for_a_witness() {
        let member = |id, role: &str| pb::ClusterNode {
            id,
            role: role.to_owned(),
            state: "up".to_owned(),
            ..pb::ClusterNode::default()
        };
        let nodes = vec![member(1, "leader"), member(2, "witness")];
        let view = View::of(&pb::ClusterStatusReply { id: 1, nodes, ..Default::default() });
        assert_eq!((view.others_up, view.other_nodes, view.others_busy), (1, 0, 0));
    }

    #[test]
    fn the_last_pod_distinguishes_busy_nodes_from_dead_ones() {
        let view = view("up", &["drained", "leaving", "down", "draining"], 1);
        assert_eq!((view.others, view.others_up, view.others_busy), (4, 0, 2));
        assert_eq!(view.others_down, [4]);
        assert!(!view.is_drained());
    }
}
