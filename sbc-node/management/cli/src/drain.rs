//! `sbcctl node drain`: refuses new calls, moves calls and addresses to the other nodes, and with `--wait`
//! returns when none is left. For operators before maintenance, and for hooks before a stop.

use std::time::Duration;

use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::cluster_client::ClusterClient;
use sbc_proto::admin::v1::history_client::HistoryClient;
use sbc_proto::admin::v1::node_client::NodeClient;
use sbc_proto::admin::v1::registrations_client::RegistrationsClient;
use sbc_proto::words::{MemberRole, MemberState};
use tokio::time::Instant;
use tonic::transport::Channel;

use super::change::show_change;
use super::run::Done;
use super::{Failure, cloud};

pub(super) const LOOK_EVERY: Duration = Duration::from_millis(200);
/// Longest time for the change of leader.
const HAND_ON: Duration = Duration::from_secs(3);

/// The reason why a node cannot leave.
pub(super) const NO_MAJORITY: &str =
    "the cluster has no majority: this node is still a member, try again when more nodes are up";

/// The reasons by which a node says that another member has not answered it at all.
const NO_ANSWER: [&str; 2] = ["did not answer in time", "cannot be reached"];

const NOT_MOVED: &str = "the node rejects new calls, but it may still hold its virtual IPs";

/// The options of a drain.
pub(super) struct DrainOptions {
    /// Longest time for the calls to move.
    pub(super) wait: Duration,
    /// Leave the cluster when drained: the node is not meant to come back.
    pub(super) leave: bool,
    /// Print JSON.
    pub(super) json: bool,
}

impl DrainOptions {
    fn say(&self, state: &str) {
        match self.json {
            true => crate::terminal::json(&serde_json::json!({ "state": state }).to_string()),
            false => println!("{state}"),
        }
    }
}

/// Drains the node and waits; fails if calls are left at the end.
pub(super) async fn run(channel: Channel, options: DrainOptions) -> Done {
    let until = Instant::now() + options.wait;
    let mut node = client!(NodeClient, channel.clone());
    let mut cluster = client!(ClusterClient, channel);
    let clustered = begin(&mut node, &mut cluster, DrainPurpose::Maintenance, until).await?;
    let mut awaited = Vec::new();
    loop {
        let calls = node.status(pb::StatusRequest {}).await?.into_inner().calls;
        let drained = !clustered || own_state(&mut cluster).await == Some(MemberState::Drained);
        if calls == 0 && drained {
            if options.leave && !clustered && has_others(&mut cluster).await {
                return Err(Failure::Refused(NO_MAJORITY.to_owned()));
            }
            if !options.leave {
                warn_if_vote_is_needed(&mut cluster).await;
            }
            if !options.leave || !clustered {
                options.say("drained");
            }
            break;
        }
        say_awaited_moves(&mut cluster, &mut awaited).await;
        if Instant::now() >= until {
            let moved = if drained { "" } else { ", not handed over" };
            return Err(Failure::Refused(format!("{calls} calls left{moved}")));
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
    if options.leave && clustered {
        leave(&mut cluster, until).await?;
        options.say("drained, left the cluster");
    }
    Ok(())
}

/// A drained node still votes, so `drained` alone would not mean that it is safe to switch it off.
async fn warn_if_vote_is_needed(cluster: &mut ClusterClient<Channel>) {
    let Ok(status) = cluster.status(pb::ClusterStatusRequest {}).await else { return };
    if let Some(warning) = vote_warning(status.get_ref()) {
        eprintln!("sbcctl: {warning}");
    }
}

fn vote_warning(status: &pb::ClusterStatusReply) -> Option<String> {
    let voters = || status.nodes.iter().filter(|node| node.votes());
    let left = voters().filter(|node| node.id != status.id && !node.is(MemberState::Down));
    if !has_successor(status) || 2 * left.count() > voters().count() {
        return None;
    }
    let advice = if status.can_give_up_vote {
        "stop its service before you switch the machine off, so that it gives up its vote"
    } else {
        "if it stops, they give up their floating addresses, and their calls fall silent"
    };
    Some(format!("the other members have no majority without this node: {advice}"))
}

/// The cost of stopping a node.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum Loss {
    #[error("no other node can take over the calls of this one ({0})")]
    Calls(u64),
    #[error(
        "a drain would not move the calls of this node ({0}), because the others are drained; a stop \
         would move them only as a last resort. Run `sbcctl node drain --undo` at another node first"
    )]
    DrainedStandby(u64),
    #[error("without this node, the cluster has no majority for its calls ({0})")]
    Majority(u64),
    #[error("a node without a cluster forgets its registrations ({0})")]
    Registrations(u64),
}

impl Loss {
    /// The current `alarms` of all members say which of them do not reach each other.
    fn in_cluster(
        calls: u64,
        status: &pb::ClusterStatusReply,
        alarms: &[pb::AlarmEntry],
    ) -> Option<Loss> {
        if calls > 0 && !has_successor(status) {
            // The status does not show whether a node that an operator has drained could serve.
            let is_last_resort = |node: &pb::ClusterNode| {
                let is_other_node = node.id != status.id && !node.has_role(MemberRole::Witness);
                is_other_node && node.is(MemberState::Drained) && node.drain_reason.is_empty()
            };
            if status.quorum && status.nodes.iter().any(is_last_resort) {
                return Some(Loss::DrainedStandby(calls));
            }
            return Some(Loss::Calls(calls));
        }
        let voters = || status.nodes.iter().filter(|node| node.votes());
        let left = || voters().filter(|node| node.id != status.id && !node.is(MemberState::Down));
        let misses = |one: &pb::ClusterNode, other: &pb::ClusterNode| {
            let text = format!("node {}: cannot be reached", other.name);
            alarms.iter().any(|alarm| alarm.node == one.name && alarm.text.starts_with(&text))
        };
        let votes = |leader| left().filter(|it| !misses(leader, it) && !misses(it, leader)).count();
        let gives_up_vote = status.can_give_up_vote && has_successor(status);
        let later_voters = if gives_up_vote { left().count() } else { voters().count() };
        let is_needed = status.quorum && left().map(votes).all(|votes| votes <= later_voters / 2);
        (is_needed && status.dialogs > 0).then_some(Loss::Majority(status.dialogs))
    }
}

/// Fails if a stop would cost calls or registrations. The package asks this of a node of an earlier
/// release, so it needs only the oldest methods.
pub(super) async fn dry_run(channel: Channel, json: bool) -> Done {
    let mut node = client!(NodeClient, channel.clone());
    let calls = node.status(pb::StatusRequest {}).await?.into_inner().calls;
    let mut cluster = client!(ClusterClient, channel.clone());
    let mut warning = None;
    let loss = match cluster.status(pb::ClusterStatusRequest {}).await {
        Ok(status) => {
            let mut status = status.into_inner();
            let mut reply = current_alarms(channel.clone()).await;
            // A member that was only busy gets a second chance.
            if status
                .nodes
                .iter()
                .any(|node| !node.is(MemberState::Down) && is_silent(node, &reply))
            {
                reply = current_alarms(channel).await;
            }
            for pb::UnsearchedNode { node, reason } in unanswered(&reply) {
                eprintln!("sbcctl: the links of {node} are unknown: it {reason}");
            }
            mark_lost_members(&mut status, &reply);
            warning = vote_warning(&status);
            Loss::in_cluster(calls, &status, &reply.alarms)
        }
        // Only this code means that the node has no cluster.
        Err(error) if error.code() != tonic::Code::FailedPrecondition => return Err(error.into()),
        Err(_) if calls > 0 => Some(Loss::Calls(calls)),
        Err(_) => {
            let request = pb::ListRegistrationsRequest { limit: 1, filter: String::new() };
            // A node without a registrar may refuse the request.
            let reply = client!(RegistrationsClient, channel).list(request).await;
            let total = reply.map_or(0, |reply| reply.get_ref().total);
            (total > 0).then_some(Loss::Registrations(total))
        }
    };
    if let Some(loss) = loss {
        return Err(Failure::Refused(loss.to_string()));
    }
    if let Some(warning) = warning {
        eprintln!("sbcctl: {warning}");
    }
    DrainOptions { wait: Duration::ZERO, leave: false, json }.say("can stop without a loss");
    Ok(())
}

/// Marks the members as down that do not answer, or that exchange no large messages with this node. The cluster
/// needs some seconds to declare them down, and a stop within that time must not count on them.
fn mark_lost_members(status: &mut pb::ClusterStatusReply, reply: &pb::AlarmsReply) {
    let own = status.nodes.iter().find(|node| node.id == status.id);
    let own_name = own.map(|node| node.name.clone()).unwrap_or_default();
    for node in status.nodes.iter_mut().filter(|node| node.name != own_name) {
        let text = format!("node {}: heartbeats pass", node.name);
        let is_blocked = reply
            .alarms
            .iter()
            .any(|alarm| alarm.node == own_name && alarm.text.starts_with(&text));
        if is_silent(node, reply) || is_blocked {
            MemberState::Down.as_str().clone_into(&mut node.state);
        }
    }
}

fn is_silent(node: &pb::ClusterNode, reply: &pb::AlarmsReply) -> bool {
    unanswered(reply).any(|it| it.node == node.name && NO_ANSWER.contains(&&*it.reason))
}

/// The members whose alarms a reply lacks.
fn unanswered(reply: &pb::AlarmsReply) -> impl Iterator<Item = &pb::UnsearchedNode> {
    reply.coverage.iter().flat_map(|coverage| &coverage.missing)
}

/// Empty at a release that cannot list them.
async fn current_alarms(channel: Channel) -> pb::AlarmsReply {
    let request = pb::AlarmsRequest { current: true, limit: 1_000, ..Default::default() };
    match client!(HistoryClient, channel).alarms(request).await {
        Ok(reply) => reply.into_inner(),
        Err(error) if error.code() == tonic::Code::Unimplemented => pb::AlarmsReply::default(),
        Err(error) => {
            eprintln!("sbcctl: the links between the members are unknown: {}", error.message());
            pb::AlarmsReply::default()
        }
    }
}

/// Says for which moves in the cloud the drain waits, unless that was said the last time.
pub(super) async fn say_awaited_moves(
    cluster: &mut ClusterClient<Channel>,
    said: &mut Vec<String>,
) {
    let Ok(status) = cluster.status(pb::ClusterStatusRequest {}).await else { return };
    let awaited = cloud::awaited_moves(&status.into_inner());
    for line in awaited.iter().filter(|line| !said.contains(line)) {
        eprintln!("sbcctl: {line}");
    }
    *said = awaited;
}

/// Makes the node refuse new calls, or take them again, and does not wait. Scripts stop the node next, so a
/// move of its addresses that fails is only a warning.
pub(super) async fn switch(channel: Channel, undo: bool, json: bool) -> Done {
    let mut cluster = client!(ClusterClient, channel.clone());
    let moved = if undo { Ok(()) } else { give_up_addresses(&mut cluster).await };
    let reply =
        client!(NodeClient, channel).drain(pb::DrainRequest { undo, will_stop: false }).await?;
    if let Err(status) = moved {
        eprintln!("sbcctl: {NOT_MOVED}: {}", status.message());
    }
    show_change(json, &reply, |r| println!("{}, {} calls in progress", r.state, r.calls))
}

/// The handling of the floating addresses in a drain that does not wait. At a node that refuses new calls, they
/// would refuse theirs for the whole cluster.
#[derive(Debug, PartialEq, Eq)]
enum Addresses {
    /// The cluster gives none to this node.
    None,
    Move,
    /// No other node is up, so the operator drains the whole cluster.
    Stay,
    LackMajority,
}

impl Addresses {
    fn of(status: &pb::ClusterStatusReply) -> Addresses {
        let own = status.nodes.iter().find(|node| node.id == status.id);
        let is_witness = own.is_some_and(|node| node.has_role(MemberRole::Witness));
        let has_given_up = own.is_some_and(|node| node.is(MemberState::Drained));
        if status.addresses.is_empty() || is_witness || has_given_up {
            Addresses::None
        } else if !status.has_other_node_up(status.id) {
            Addresses::Stay
        } else if status.quorum {
            Addresses::Move
        } else {
            Addresses::LackMajority
        }
    }
}

async fn give_up_addresses(cluster: &mut ClusterClient<Channel>) -> Result<(), tonic::Status> {
    let status = match cluster.status(pb::ClusterStatusRequest {}).await {
        // Only this code means that the node has no cluster.
        Err(error) if error.code() == tonic::Code::FailedPrecondition => return Ok(()),
        status => status?.into_inner(),
    };
    match Addresses::of(&status) {
        Addresses::None => Ok(()),
        Addresses::Move => begin_move(cluster).await,
        Addresses::Stay => Err(tonic::Status::unavailable("no other node is up")),
        Addresses::LackMajority => Err(tonic::Status::unavailable("the cluster has no majority")),
    }
}

async fn begin_move(cluster: &mut ClusterClient<Channel>) -> Result<(), tonic::Status> {
    cluster.drain(pb::ClusterDrainRequest { node: 0, undo: false }).await.map(drop)
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum DrainPurpose {
    /// The other nodes take over the calls. The node remains their last resort.
    Maintenance,
    /// The same, but the process is about to end, so the node must get no calls back.
    Stop,
    /// The node keeps its calls and takes those of the others, because it is the last one to stop.
    Outlast,
}

/// Makes the node refuse new calls, and begins the move of its calls. Returns whether there are nodes that can
/// take them.
pub(super) async fn begin(
    node: &mut NodeClient<Channel>,
    cluster: &mut ClusterClient<Channel>,
    purpose: DrainPurpose,
    until: Instant,
) -> Result<bool, Failure> {
    let moves = purpose != DrainPurpose::Outlast;
    if moves {
        hand_leadership_on(cluster, until).await;
    }
    let can_move = can_move(cluster).await;
    // If the quorum is lost now, the calls stay here until they end.
    if moves
        && can_move
        && let Err(status) = begin_move(cluster).await
    {
        eprintln!("sbcctl: calls cannot be moved: {}", status.message());
    }
    // Refuse new calls last: a call that begins before the hand-over moves with the others.
    node.drain(pb::DrainRequest { undo: false, will_stop: purpose == DrainPurpose::Stop }).await?;
    Ok(can_move)
}

/// Removes this node from its cluster, and returns when the others have a majority without it: if
/// it stopped earlier, its vote would be missing. It repeats the request, because the change may
/// have to wait for other nodes that leave.
pub(super) async fn leave(cluster: &mut ClusterClient<Channel>, until: Instant) -> Done {
    let id = cluster.status(pb::ClusterStatusRequest {}).await?.into_inner().id;
    loop {
        let Err(error) = cluster.remove(pb::RemoveNodeRequest { node: id }).await else {
            return Ok(());
        };
        match error.code() {
            tonic::Code::NotFound => return Ok(()),
            // Still handing over, or no answer yet.
            tonic::Code::Unavailable | tonic::Code::FailedPrecondition => {}
            _ => return Err(error.into()),
        }
        // A removed node stops by itself.
        if cluster.status(pb::ClusterStatusRequest {}).await.is_err() {
            return Ok(());
        }
        if Instant::now() >= until {
            let text = "whether it left is not known: look at the cluster from another node";
            return Err(Failure::Refused(format!("{text} ({})", error.message())));
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// Makes another node the leader first, because an election would cost time. It does no harm if
/// this fails.
async fn hand_leadership_on(cluster: &mut ClusterClient<Channel>, until: Instant) {
    let until = until.min(Instant::now() + HAND_ON);
    let mut requested = false;
    while Instant::now() < until {
        let Ok(status) = cluster.status(pb::ClusterStatusRequest {}).await else { return };
        let status = status.into_inner();
        if status.leader != status.id {
            return;
        }
        let successor = status.nodes.iter().find(|n| {
            n.id != status.id
                && n.is(MemberState::Up)
                && n.has_role(MemberRole::Voter)
                && n.connected
        });
        let Some(successor) = successor else { return };
        if !requested {
            let request = pb::TransferLeaderRequest { node: successor.id };
            if cluster.transfer_leader(request).await.is_err() {
                return;
            }
            requested = true;
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

async fn can_move(cluster: &mut ClusterClient<Channel>) -> bool {
    let status = cluster.status(pb::ClusterStatusRequest {}).await;
    status.is_ok_and(|status| has_successor(status.get_ref()))
}

/// Whether there is a majority and another node that is up.
fn has_successor(status: &pb::ClusterStatusReply) -> bool {
    status.quorum && status.has_other_node_up(status.id)
}

/// Whether the cluster has other members, dead or alive.
async fn has_others(cluster: &mut ClusterClient<Channel>) -> bool {
    let status = cluster.status(pb::ClusterStatusRequest {}).await;
    status.is_ok_and(|status| status.into_inner().nodes.len() > 1)
}

async fn own_state(cluster: &mut ClusterClient<Channel>) -> Option<MemberState> {
    let status = cluster.status(pb::ClusterStatusRequest {}).await.ok()?.into_inner();
    let own = status.nodes.iter().find(|n| n.id == status.id);
    MemberState::named(&own?.state)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The status at node 1. Each member has a role and a state.
    fn cluster(own: (&str, &str), others: &[(&str, &str)]) -> pb::ClusterStatusReply {
        let members = (1..).zip(std::iter::once(&own).chain(others));
        let nodes = members.map(|(id, (role, state))| pb::ClusterNode {
            id,
            name: format!("n{id}"),
            role: (*role).to_owned(),
            state: (*state).to_owned(),
            ..pb::ClusterNode::default()
        });
        pb::ClusterStatusReply { id: 1, nodes: nodes.collect(), quorum: true, ..Default::default() }
    }

    #[test]
    fn a_drain_that_does_not_wait_moves_floating_addresses_if_another_node_is_up() {
        let up = ("voter", "up");
        for (own, others, floats, quorum, wanted) in [
            (up, [up, up], true, true, Addresses::Move),
            (("voter", "draining"), [up, up], true, true, Addresses::Move),
            (up, [up, up], true, false, Addresses::LackMajority),
            (up, [("voter", "drained"), ("voter", "drained")], true, false, Addresses::Stay),
            (up, [("voter", "down"), ("witness", "up")], true, true, Addresses::Stay),
            (up, [up, up], false, false, Addresses::None),
            (("voter", "drained"), [up, up], true, false, Addresses::None),
            (("witness", "up"), [up, up], true, true, Addresses::None),
        ] {
            let addresses = Vec::from_iter(floats.then(pb::FloatingAddress::default));
            let status = pb::ClusterStatusReply { addresses, quorum, ..cluster(own, &others) };
            assert_eq!(Addresses::of(&status), wanted, "{own:?} {others:?}");
        }
    }

    #[test]
    fn a_stop_costs_calls_without_a_successor_or_without_a_majority() {
        for (others, calls, dialogs, loss) in [
            (&[("leader", "up"), ("voter", "up")][..], 2, 5, None),
            (&[("leader", "up"), ("voter", "drained")], 2, 5, None),
            (&[("leader", "up"), ("voter", "down")], 0, 0, None),
            (&[("leader", "up"), ("voter", "down")], 0, 5, Some(Loss::Majority(5))),
            (&[("leader", "up"), ("learner", "up")], 2, 5, Some(Loss::Majority(5))),
            (&[("leader", "drained"), ("voter", "drained")], 2, 2, Some(Loss::DrainedStandby(2))),
            (&[("leader", "up"), ("witness", "up")], 2, 5, None),
            (&[("leader", "up"), ("witness", "down")], 2, 5, Some(Loss::Majority(5))),
            (&[("voter", "down"), ("witness", "up")], 2, 2, Some(Loss::Calls(2))),
            (&[], 2, 2, Some(Loss::Calls(2))),
            (&[], 0, 0, None),
        ] {
            let status = pb::ClusterStatusReply { dialogs, ..cluster(("voter", "up"), others) };
            assert_eq!(Loss::in_cluster(calls, &status, &[]), loss, "{others:?}");
        }
    }

    #[test]
    fn a_drain_warns_if_the_others_need_the_vote_of_the_node() {
        let warning = |witness, can_give_up_vote| {
            let status = cluster(("voter", "drained"), &[("leader", "up"), ("witness", witness)]);
            vote_warning(&pb::ClusterStatusReply { can_give_up_vote, ..status })
        };
        assert_eq!(warning("up", true), None);
        assert!(warning("down", true).is_some_and(|it| it.ends_with("gives up its vote")));
        assert!(warning("down", false).is_some_and(|it| it.ends_with("fall silent")));
    }

    #[test]
    fn a_member_that_can_give_up_its_vote_may_stop_if_a_node_stays() {
        for (others, loss) in [
            ([("leader", "up"), ("witness", "down")], None),
            ([("voter", "down"), ("witness", "up")], Some(Loss::Majority(5))),
        ] {
            let status = cluster(("voter", "up"), &others);
            let status = pb::ClusterStatusReply { dialogs: 5, can_give_up_vote: true, ..status };
            assert_eq!(Loss::in_cluster(0, &status, &[]), loss, "{others:?}");
        }
    }

    #[test]
    fn a_standby_that_is_silent_or_loses_large_packets_cannot_take_over() {
        let silent = |reason: &str| {
            let node = pb::UnsearchedNode { node: "n2".to_owned(), reason: reason.to_owned() };
            let mut reply = pb::AlarmsReply::default();
            reply.coverage.get_or_insert_default().missing.push(node);
            reply
        };
        let (node, text) = ("n1".to_owned(), "node n2: heartbeats pass between".to_owned());
        let alarms = vec![pb::AlarmEntry { node, text, ..Default::default() }];
        for (reply, loss) in [
            (silent("did not answer in time"), Some(Loss::Calls(2))),
            (silent("keeps no history"), None),
            (pb::AlarmsReply { alarms, ..Default::default() }, Some(Loss::Calls(2))),
        ] {
            let mut status = cluster(("leader", "up"), &[("voter", "up"), ("witness", "up")]);
            mark_lost_members(&mut status, &reply);
            assert_eq!(Loss::in_cluster(2, &status, &reply.alarms), loss, "{reply:?}");
        }
    }

    #[test]
    fn members_that_do_not_reach_each_other_are_no_majority() {
        let others = [("voter", "up"), ("witness", "up")];
        let status = pb::ClusterStatusReply { dialogs: 5, ..cluster(("leader", "up"), &others) };
        for (node, text, loss) in [
            ("n2", "node n3: cannot be reached", Some(Loss::Majority(5))),
            ("n3", "node n2: cannot be reached", Some(Loss::Majority(5))),
            ("n1", "node n3: cannot be reached", None),
            ("n2", "node n3: is down", None),
        ] {
            let (node, text) = (node.to_owned(), text.to_owned());
            let alarms = [pb::AlarmEntry { node, text, ..Default::default() }];
            assert_eq!(Loss::in_cluster(2, &status, &alarms), loss, "{alarms:?}");
        }
    }
}
