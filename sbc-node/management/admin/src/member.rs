//! `Member`: the requests by which the nodes of a cluster act as one.

use std::sync::Arc;

use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::member_server::Member;
use sbc_runtime::Context;
use tonic::Status;

use crate::configuration::reload_outcome;
use crate::convert;
use crate::service::service;

service! {
    Member {
        fn reload(pb::MemberReloadRequest) -> pb::ReloadConfigReply =
            node(reload_outcome, Full) => Denied;
        fn digests(pb::DigestsRequest) -> pb::DigestsReply = node(done, Full) => Denied;
        fn follow_switch(pb::TrunkRequest) -> pb::FollowSwitchReply = node(done, Full) => Denied;
    }
}

async fn reload(
    context: Arc<Context>,
    request: pb::MemberReloadRequest,
) -> Result<pb::ReloadConfigReply, Status> {
    // A separate task finishes the reload even if the asking node dies.
    let reloading =
        tokio::spawn(async move { context.reloader.reload_for_node(&request.node).await });
    let result = reloading.await.map_err(|error| Status::internal(error.to_string()))?;
    Ok(pb::ReloadConfigReply {
        applied: result.applied,
        problems: convert::problems(&result.problems),
        changes: result.changes,
        ..pb::ReloadConfigReply::default()
    })
}

pub(crate) async fn digests(
    context: Arc<Context>,
    _: pb::DigestsRequest,
) -> Result<pb::DigestsReply, Status> {
    let digests = context.agreement.digests();
    Ok(pb::DigestsReply {
        changing: digests.is_none(),
        sections: digests.into_iter().flatten().collect(),
        decks: Some(context.running.load().config.decks.own_digest()),
    })
}

async fn follow_switch(
    context: Arc<Context>,
    request: pb::TrunkRequest,
) -> Result<pb::FollowSwitchReply, Status> {
    match context.switches.follow(&request.name).await {
        true => Ok(pb::FollowSwitchReply {}),
        false => Err(Status::unavailable("has no majority")),
    }
}
