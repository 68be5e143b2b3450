//! `Takeover`: the consequences of a drain, and the ladders that this node holds for another.

use std::sync::Arc;

use sbc_cluster::NodeId;
use sbc_contract::CallState;
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::takeover_server::Takeover;
use sbc_runtime::Context;
use tonic::Status;

use crate::history;
use crate::service::service;

service! {
    Takeover {
        fn preview_drain(pb::PreviewDrainRequest) -> pb::PreviewDrainReply = view() => Denied;
        fn hold_ladders(pb::HoldLaddersRequest) -> pb::HoldLaddersReply =
            node(done, Full) => Denied;
    }
}

async fn hold_ladders(
    context: Arc<Context>,
    request: pb::HoldLaddersRequest,
) -> Result<pb::HoldLaddersReply, Status> {
    let history = history::kept(&context)?.clone();
    let hold = move || history.hold_ladders(NodeId(request.node), request.ladders);
    tokio::task::spawn_blocking(hold).await.map_err(|error| Status::internal(error.to_string()))?;
    Ok(pb::HoldLaddersReply {})
}

/// The facts that determine the consequences of a drain.
#[derive(Default)]
struct Situation {
    calls: u64,
    /// The number of these calls that are replicated to other nodes.
    protected: u64,
    addresses: Vec<String>,
    heirs: Vec<String>,
    /// Whether the other members have a majority when this node stops; `None` if there are none.
    majority_stays: Option<bool>,
}

async fn preview_drain(
    context: Arc<Context>,
    _: pb::PreviewDrainRequest,
) -> Result<pb::PreviewDrainReply, Status> {
    let counts = context.shards.ask(|core, _, _| {
        let calls = core.calls().filter(|call| call.state != CallState::Ending);
        calls.fold((0, 0), |(all, protected), call| {
            (all + 1, protected + u64::from(call.replicated))
        })
    });
    let mut situation = Situation::default();
    for (_, (calls, protected)) in counts.await {
        situation.calls += calls;
        situation.protected += protected;
    }
    if let Some(cluster) = &context.cluster {
        let status = cluster.handle.status();
        let others = status.nodes.iter().filter(|(id, _)| *id != cluster.handle.id());
        let heirs = others.clone().filter(|(_, node)| status.lease_valid && node.is_eligible());
        situation.heirs = heirs.map(|(_, node)| node.name.clone()).collect();
        situation.addresses = cluster.handle.owned_addresses();
        let voters = &status.core.voters;
        let votes = others.filter(|(id, node)| node.state.is_live() && voters.contains(id)).count();
        let gives_up_vote = status.core.can_give_up_vote && !situation.heirs.is_empty();
        let stays = gives_up_vote || 2 * votes > voters.len();
        situation.majority_stays = (status.nodes.len() > 1).then_some(stays);
    }
    Ok(preview(situation))
}

fn preview(situation: Situation) -> pb::PreviewDrainReply {
    let Situation { calls, protected, addresses, heirs, majority_stays } = situation;
    let moving_calls = if heirs.is_empty() { 0 } else { protected };
    let staying_calls = calls - moving_calls;
    let counted =
        |count: u64| if count == 1 { "1 call".to_owned() } else { format!("{count} calls") };
    let to = heirs.join(" or ");
    let mut consequences = vec!["The node would take no new calls.".to_owned()];
    let mut warnings = Vec::new();
    if moving_calls > 0 {
        consequences.push(format!("{} would go on at {to}.", counted(moving_calls)));
    }
    if staying_calls > 0 {
        consequences.push(format!("{} cannot move to another node.", counted(staying_calls)));
    }
    if heirs.is_empty() {
        warnings.push("No other node can take over: new calls would be refused.".to_owned());
    } else if !addresses.is_empty() {
        consequences.push(format!("{} would move to {to}.", addresses.join(" and ")));
    }
    if majority_stays == Some(false) {
        warnings
            .push("Do not stop the node: the others would have no majority without it.".to_owned());
    }
    pb::PreviewDrainReply { moving_calls, staying_calls, addresses, heirs, consequences, warnings }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_move_only_if_another_node_knows_them_and_can_take_them() {
        let situation = |heirs: &[&str], majority_stays| Situation {
            calls: 3,
            protected: 2,
            addresses: vec!["192.0.2.1".to_owned()],
            heirs: heirs.iter().map(ToString::to_string).collect(),
            majority_stays,
        };
        let healthy = preview(situation(&["n2", "n3"], Some(true)));
        let said = [
            "2 calls would go on at n2 or n3.",
            "1 call cannot move to another node.",
            "192.0.2.1 would move to n2 or n3.",
        ];
        assert_eq!(healthy.consequences[1..], said);
        assert!(healthy.warnings.is_empty());
        let last = preview(situation(&[], Some(false)));
        assert_eq!((last.moving_calls, last.staying_calls, last.warnings.len()), (0, 3, 2));
    }
}
