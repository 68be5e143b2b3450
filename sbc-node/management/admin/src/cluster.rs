//! `Cluster`: status, tokens, drain, removal, leadership, snapshots.

use std::sync::Arc;
use std::time::Duration;

use sbc_cluster::{
    Command, CommandResult, Handle, NodeId, NodeState, ProposeError, Rejection, Table,
};
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::cluster_server::Cluster;
use sbc_proto::words::MemberRole;
use sbc_runtime::Context;
use sbc_runtime::missing::MissingSection;
use tokio::time::Instant;
use tonic::Status;

use crate::cloud::{self, check_cloud, check_own_cloud};
use crate::reach;
use crate::service::service;

/// The time that an operator's command may take to be committed.
const WAIT: Duration = Duration::from_secs(5);
const LOOK_EVERY: Duration = Duration::from_millis(50);
const TOKEN_TTL_MAX: Duration = Duration::from_secs(7 * 86_400);

service! {
    Cluster {
        fn status(pb::ClusterStatusRequest) -> pb::ClusterStatusReply = view() => Denied;
        fn create_token(pb::CreateTokenRequest) -> pb::CreateTokenReply =
            administer(done, Full) => Denied;
        fn drain(pb::ClusterDrainRequest) -> pb::ClusterDone =
            operate(done, ByRequest(|_, request| reach::of_drain(request.undo))) => Denied;
        fn remove(pb::RemoveNodeRequest) -> pb::ClusterDone = administer(done, Full) => Denied;
        fn transfer_leader(pb::TransferLeaderRequest) -> pb::ClusterDone =
            administer(done, Full) => Denied;
        fn snapshot(pb::SnapshotRequest) -> pb::ClusterDone = administer(done, Full) => Denied;
        fn move_addresses(pb::MoveAddressesRequest) -> pb::ClusterDone =
            operate(done, Full) => Denied;
        fn check_cloud(pb::CheckCloudRequest) -> pb::CheckCloudReply =
            operate(done, Full) => Denied;
        fn check_own_cloud(pb::CheckCloudRequest) -> pb::CloudCheck = node(done, Full) => Denied;
    }
}

fn handle(context: &Context) -> Result<&Handle, Status> {
    match &context.cluster {
        Some(cluster) => Ok(&cluster.handle),
        None => Err(MissingSection::Cluster.refusal("this node has no [cluster] section")),
    }
}

async fn propose(context: &Context, command: Command) -> Result<pb::ClusterDone, Status> {
    match handle(context)?.propose_within(command, WAIT).await {
        Ok(committed) => match committed.outcome {
            CommandResult::Done { .. } | CommandResult::Node(_) => Ok(pb::ClusterDone {}),
            CommandResult::Rejected(Rejection::NotFound) => Err(Status::not_found("no such node")),
            CommandResult::Rejected(why) => Err(Status::failed_precondition(why.to_string())),
        },
        Err(error) => Err(unavailable(&error)),
    }
}

/// Polls until `met` returns true; false when that takes longer than [`WAIT`].
async fn within_wait(met: impl FnMut() -> bool) -> bool {
    within(WAIT, met).await
}

async fn within(time: Duration, mut met: impl FnMut() -> bool) -> bool {
    let until = Instant::now() + time;
    while !met() {
        if Instant::now() >= until {
            return false;
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
    true
}

fn unavailable(error: &ProposeError) -> Status {
    match error {
        ProposeError::Timeout | ProposeError::NoQuorum => Status::unavailable(format!(
            "{error}; the command may still take effect, so check `sbcctl cluster status`"
        )),
        ProposeError::Overloaded | ProposeError::Stopped => Status::unavailable(error.to_string()),
    }
}

async fn status(
    context: Arc<Context>,
    _: pb::ClusterStatusRequest,
) -> Result<pb::ClusterStatusReply, Status> {
    let handle = handle(&context)?;
    let status = handle.status();
    let count = |n: usize| u64::try_from(n).unwrap_or(u64::MAX);
    let role = |id: NodeId| match () {
        // Nobody may count on a witness before it votes.
        () if !status.core.voters.contains(&id) && status.core.leader != Some(id) => {
            MemberRole::Learner
        }
        () if handle.read(|tables| tables.is_witness(id)) => MemberRole::Witness,
        () if status.core.leader == Some(id) => MemberRole::Leader,
        () => MemberRole::Voter,
    };
    let states = handle.member_states();
    let nodes = status.nodes.iter().map(|(id, node)| {
        let peer = status.peers.iter().find(|p| p.node == *id);
        let is_drained = matches!(node.state, NodeState::Draining | NodeState::Drained);
        let drain_reason = handle.read(|tables| tables.automatic_drain(*id)).filter(|_| is_drained);
        pb::ClusterNode {
            id: id.0,
            name: node.name.clone(),
            address: node.address.clone(),
            state: states.get(id).unwrap_or(&node.state).as_str().to_owned(),
            role: role(*id).into(),
            epoch: node.epoch,
            software: node.software.clone(),
            dialogs: handle.read(|tables| count(tables.dialogs_of(*id).count())),
            connected: peer.map_or(*id == handle.id(), |p| p.connected),
            rtt_us: peer.map_or(0, |p| p.rtt_us),
            lag_bytes: peer.map_or(0, |p| p.lag_bytes),
            drain_reason: drain_reason.map(|reason| reason.to_string()).unwrap_or_default(),
        }
    });
    // Removed nodes that still count for the majority.
    let leaving = status.core.leaving.iter().map(|id| {
        let peer = status.peers.iter().find(|p| p.node == *id);
        pb::ClusterNode {
            id: id.0,
            address: peer.map_or_else(String::new, |p| p.address.clone()),
            state: "leaving".to_owned(),
            role: role(*id).into(),
            connected: peer.map_or(*id == handle.id(), |p| p.connected),
            ..pb::ClusterNode::default()
        }
    });
    let nodes = nodes.chain(leaving);
    let addresses = handle.read(|tables| {
        let rows = tables.addresses().map(|(address, row)| pb::FloatingAddress {
            address: address.to_owned(),
            group: row.group,
            holder: row.holder.map_or(0, |id| id.0),
        });
        rows.collect()
    });
    Ok(pb::ClusterStatusReply {
        id: handle.id().0,
        leader: status.core.leader.map_or(0, |id| id.0),
        term: status.core.term,
        quorum: status.lease_valid,
        can_give_up_vote: status.core.can_give_up_vote,
        applied: status.core.applied,
        last: status.core.last,
        log_bytes: status.core.log_bytes,
        digest: format!("{:032x}", status.digest),
        dialogs: handle.read(|tables| count(tables.len(Table::Dialogs))),
        nodes: nodes.collect(),
        addresses,
        snapshot: status.core.snapshot,
        format: handle.read(sbc_cluster::Tables::format),
        cloud: handle.read(cloud::groups),
    })
}

async fn create_token(
    context: Arc<Context>,
    request: pb::CreateTokenRequest,
) -> Result<pb::CreateTokenReply, Status> {
    let ttl = Duration::from_secs(request.ttl_s).min(TOKEN_TTL_MAX);
    if ttl.is_zero() {
        return Err(Status::invalid_argument("a token that lives 0 s is of no use"));
    }
    match handle(&context)?.create_join_token(ttl).await {
        Err(sbc_cluster::JoinTokenError::NoChannel) => Err(MissingSection::ClusterListen
            .refusal("other nodes cannot connect to this one, because [cluster] has no `listen`")),
        Ok(token) => Ok(pb::CreateTokenReply { token }),
        Err(error) => Err(Status::failed_precondition(error.to_string())),
    }
}

async fn drain(
    context: Arc<Context>,
    request: pb::ClusterDrainRequest,
) -> Result<pb::ClusterDone, Status> {
    let pb::ClusterDrainRequest { node, undo } = request;
    let node = if node == 0 { handle(&context)?.id() } else { NodeId(node) };
    // The leader would otherwise reverse this command: it ends its own drain when the node has
    // recovered, and continues a suspended drain when another node is back.
    let is_marked = handle(&context)?.read(|tables| match undo {
        true => tables.is_last_resort(node),
        false => tables.automatic_drain(node).is_some(),
    });
    if is_marked {
        propose(&context, Command::unmark_drain(node)).await?;
    }
    propose(&context, Command::drain(node, undo)).await
}

async fn remove(
    context: Arc<Context>,
    request: pb::RemoveNodeRequest,
) -> Result<pb::ClusterDone, Status> {
    let node = NodeId(request.node);
    let handle = handle(&context)?;
    let leaving = handle.status().core.leaving.contains(&node);
    if !leaving && handle.read(|tables| tables.node(node).is_none()) {
        return Err(Status::not_found(format!("node {node} is not a member")));
    }
    if handle.read(|tables| tables.node(node).is_some_and(|row| row.state == NodeState::Up)) {
        let advice = format!("node {node} is up, so run `sbcctl cluster leave` on it");
        return Err(Status::failed_precondition(format!("{}: {advice}", Rejection::Conflict)));
    }
    let members = status(Arc::clone(&context), pb::ClusterStatusRequest {}).await?;
    if let Some(why) = members.removal_obstacle(node.0).filter(|_| !leaving) {
        return Err(Status::failed_precondition(why));
    }
    propose(&context, Command::remove_node(node)).await
}

async fn transfer_leader(
    context: Arc<Context>,
    request: pb::TransferLeaderRequest,
) -> Result<pb::ClusterDone, Status> {
    let handle = handle(&context)?;
    if !handle.status().core.is_leader {
        return Err(Status::failed_precondition("this node is not the leader: ask the leader"));
    }
    let successor = NodeId(request.node);
    if handle.read(|tables| tables.is_witness(successor)) {
        return Err(Status::failed_precondition(format!(
            "node {successor} is a witness: choose another"
        )));
    }
    if !handle.status().core.voters.contains(&successor) {
        return Err(Status::not_found(format!("node {successor} does not vote")));
    }
    handle.transfer_leader(successor);
    match within_wait(|| handle.status().core.leader == Some(successor)).await {
        true => Ok(pb::ClusterDone {}),
        false => Err(Status::unavailable(format!("node {successor} did not take over"))),
    }
}

async fn snapshot(
    context: Arc<Context>,
    _: pb::SnapshotRequest,
) -> Result<pb::ClusterDone, Status> {
    let handle = handle(&context)?;
    let wanted = handle.status().core.applied;
    handle.take_snapshot();
    match within_wait(|| handle.status().core.snapshot >= wanted).await {
        true => Ok(pb::ClusterDone {}),
        false => Err(Status::unavailable("the snapshot was not written: see the log")),
    }
}

async fn move_addresses(
    context: Arc<Context>,
    request: pb::MoveAddressesRequest,
) -> Result<pb::ClusterDone, Status> {
    let pb::MoveAddressesRequest { group, node } = request;
    let handle = handle(&context)?;
    let (known, to) = handle.read(|tables| {
        let known = tables.addresses().any(|(_, address)| address.group == group);
        let named = tables.members().find(|(id, row)| row.name == node || id.0.to_string() == node);
        (known, named.map(|(id, row)| (id, row.clone())))
    });
    if !known {
        return Err(Status::not_found(format!("no floating address has group {group}")));
    }
    let Some((to, member)) = to else {
        return Err(Status::not_found(format!("no node is called {node}")));
    };
    if !member.is_eligible() {
        let state = if member.witness { "a witness" } else { member.state.as_str() };
        return Err(Status::failed_precondition(format!(
            "node {node} is {state}: it takes no calls"
        )));
    }
    // The node would pass the group on at once.
    let lacked = handle.read(|tables| {
        tables.better_holder(group, to)?;
        tables.addresses_lacked(to, group).first().map(|address| (*address).to_owned())
    });
    if let Some(address) = lacked {
        return Err(Status::failed_precondition(format!(
            "node {node} is not configured with {address} in group {group}"
        )));
    }
    propose(&context, Command::move_addresses(group, to)).await?;
    let arrived = || {
        handle.read(|tables| {
            let mut group = tables.addresses().filter(|(_, address)| address.group == group);
            group.all(|(_, address)| address.is_held_by(to))
        })
    };
    let cloud_time = context.cluster.as_ref().map(|c| c.cloud_time()).unwrap_or_default();
    let mut last_answer = None;
    let is_over = || {
        let groups = handle.read(cloud::groups);
        let successor = groups.into_iter().find(|g| g.group == group).and_then(|g| g.successor);
        let is_called_off = successor.is_none() && last_answer.is_some();
        last_answer = successor.map(|successor| successor.answer).or(last_answer.take());
        is_called_off || arrived()
    };
    within(WAIT + cloud_time, is_over).await;
    match last_answer {
        _ if arrived() => Ok(pb::ClusterDone {}),
        None => Err(Status::unavailable("the holder has not released the addresses yet")),
        Some(answer) => Err(Status::unavailable(format!(
            "the cloud has not moved the group to node {node}; its last answer there: {answer}"
        ))),
    }
}
