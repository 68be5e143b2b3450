//! The part of `Cluster` that concerns the cloud: the state of the address groups, and the check.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use sbc_cloud::steward::GroupReport;
use sbc_cloud::{Notes, Peers};
use sbc_cluster::{Next, NodeId, Tables};
use sbc_config::Config;
use sbc_contract::routing::Peer;
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::cluster_client::ClusterClient;
use sbc_runtime::Context;
use sbc_runtime::missing::MissingSection;
use sbc_store::cloud::{CHECK_WITHIN, report_of};
use sbc_store::members::{self, Member};
use tonic::Status;

/// The time that a member has beyond that of its check.
const ANSWER_LATE: Duration = Duration::from_secs(2);

/// The groups whose holder or successor has a provider.
pub(crate) fn groups(tables: &Tables) -> Vec<pb::CloudGroup> {
    let reports: BTreeMap<NodeId, _> =
        tables.nodes().filter_map(|(id, _)| Some((id, report_of(tables, id)?))).collect();
    let mut groups = BTreeMap::new();
    for (_, row) in tables.addresses() {
        let at = |node: NodeId| {
            let report = reports.get(&node)?.groups.get(&row.group).cloned();
            let GroupReport { delivery, answer, .. } = report.unwrap_or_default();
            Some(pb::CloudDelivery { node: node.0, state: delivery.as_str().to_owned(), answer })
        };
        let holder = row.holder.and_then(at);
        let successor = match row.next {
            Next::Move(to) => at(to),
            Next::Stay | Next::Delete => None,
        };
        if holder.is_some() || successor.is_some() {
            groups.insert(row.group, pb::CloudGroup { group: row.group, holder, successor });
        }
    }
    groups.into_values().collect()
}

pub(crate) async fn check_cloud(
    context: Arc<Context>,
    request: pb::CheckCloudRequest,
) -> Result<pb::CheckCloudReply, Status> {
    let Some(cluster) = &context.cluster else {
        return Err(MissingSection::Cluster.refusal("this node has no [cluster] section"));
    };
    let others = members::others(&cluster.handle).into_iter().map(|member| {
        let node = cluster.handle.read(|tables| tables.node(member.id).cloned());
        check_member(member, node.map(|node| node.software).unwrap_or_default())
    });
    let others = join_all(others);
    let (own, mut nodes) = tokio::join!(check_own_cloud(Arc::clone(&context), request), others);
    if !cluster.is_witness {
        nodes.push(own?);
    }
    nodes.sort_by(|a, b| a.node.cmp(&b.node));
    Ok(pb::CheckCloudReply { nodes })
}

pub(crate) async fn check_own_cloud(
    context: Arc<Context>,
    _: pb::CheckCloudRequest,
) -> Result<pb::CloudCheck, Status> {
    let running = context.running.load_full();
    let result = match context.cluster.as_ref().and_then(|cluster| cluster.cloud()) {
        Some(cloud) => {
            cloud.check(&peers(&running.config)).await.map_err(|failure| failure.to_string())
        }
        None => Err("has no [cluster.cloud] section".to_owned()),
    };
    Ok(checked(running.config.node.name.to_string(), result))
}

/// The addresses that the trunks name, by the listeners of their interface.
fn peers(config: &Config) -> Peers {
    let mut peers = Peers::new();
    for interface in &config.interfaces {
        for trunk in config.routing.trunks.iter().filter(|trunk| trunk.interface == interface.id) {
            let sources = trunk.sources.iter().map(|source| source.net.addr());
            let named = trunk
                .peers
                .iter()
                .filter_map(Peer::ip)
                .chain(sources.filter(|ip| !ip.is_unspecified()));
            for listener in interface.sockets() {
                peers.entry(listener.local.ip()).or_default().extend(named.clone());
            }
        }
    }
    peers
}

async fn check_member(member: Member, software: String) -> pb::CloudCheck {
    let result = async {
        let mut client = ClusterClient::new(member.channel?);
        let asking = client.check_own_cloud(pb::CheckCloudRequest {});
        let reply = tokio::time::timeout(CHECK_WITHIN + ANSWER_LATE, asking).await;
        let reply = reply.map_err(|_| "does not answer".to_owned())?;
        let reply = reply.map_err(|status| members::why_unanswered(&status))?;
        result_of(reply.into_inner(), &software)
    };
    let result = result.await;
    checked(member.name, result)
}

/// Release 0.1 sends no notes, so its silence must not pass for "ok".
fn result_of(check: pb::CloudCheck, software: &str) -> Result<Notes, String> {
    if !check.problem.is_empty() {
        return Err(check.problem);
    }
    if software.starts_with("0.1.") {
        return Ok(vec![format!("not tried: its routes and some rights, as it runs {software}")]);
    }
    Ok(check.notes)
}

fn checked(node: String, result: Result<Notes, String>) -> pb::CloudCheck {
    match result {
        Ok(notes) => pb::CloudCheck { node, problem: String::new(), notes },
        Err(problem) => pb::CloudCheck { node, problem, notes: Notes::new() },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_check_of_a_release_without_notes_gets_one() {
        let notes = |software| result_of(pb::CloudCheck::default(), software).unwrap().len();
        assert_eq!(["0.1.0", "0.2.0", "0.10.0"].map(notes), [1, 0, 0]);
    }
}
