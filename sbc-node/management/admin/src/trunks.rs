//! `Trunks`: list, probe, enable, disable.

use std::sync::Arc;

use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::trunks_server::Trunks;
use sbc_runtime::Context;
use tonic::Status;

use crate::convert;
use crate::outcome::after_a_part;
use crate::service::service;

service! {
    Trunks {
        fn list(pb::ListTrunksRequest) -> pb::ListTrunksReply = view() => Denied;
        fn probe(pb::TrunkRequest) -> pb::TrunkReply = operate(done, Full) => Denied;
        fn enable(pb::TrunkRequest) -> pb::TrunkReply = operate(done, ByReply(note)) => Denied;
        fn disable(pb::TrunkRequest) -> pb::TrunkReply = operate(done, ByReply(note)) => Denied;
    }
}

fn note(reply: &pb::TrunkReply) -> Option<String> {
    (!reply.notes.is_empty()).then(|| reply.notes.join(" "))
}

/// Every trunk as it is now.
pub(crate) fn all(context: &Context) -> Vec<pb::TrunkStatus> {
    let running = context.running.load();
    running.core.routing.trunks().map(|trunk| status(context, trunk)).collect()
}

fn status(context: &Context, trunk: &sbc_contract::routing::Trunk) -> pb::TrunkStatus {
    let running = context.running.load();
    let id = trunk.config.interface;
    let interface = running.core.interfaces.iter().find(|i| i.id == id);
    let realm = interface.map(|i| i.realm.to_string()).unwrap_or_default();
    let mut status = convert::trunk(trunk, context.running.interface_name(id.0), realm);
    for (shown, peer) in status.peers.iter_mut().zip(&trunk.config.peers) {
        if let Some(why) = context.unresolved.why(&peer.host) {
            shown.problem = why.to_owned();
        }
    }
    // The peer of the phones' trunk only stands for the registrar's domain.
    if trunk.config.users {
        status.peers.clear();
    }
    status.max_calls_per_second = trunk.config.limits.max_cps.unwrap_or(0.0);
    context.monitor.describe(trunk, &mut status);
    if let Some(gateway) = running.config.peer_names.gateway(trunk.name()) {
        let problem = context.monitor.gateway_problem(trunk);
        let state = match &*status.state {
            _ if problem.is_some() => "down",
            "up" => "up",
            _ => "unknown",
        };
        let (address, state) = (gateway.address().to_owned(), state.to_owned());
        status.peers = vec![pb::TrunkPeer { address, state, problem: problem.unwrap_or_default() }];
        gateway.kind.as_str().clone_into(&mut status.kind);
    }
    status
}

async fn switch(
    context: &Arc<Context>,
    name: &str,
    enabled: bool,
) -> Result<pb::TrunkReply, Status> {
    let running = context.running.load_full();
    let trunk = running.core.routing.trunk_by_name(name);
    let trunk = trunk.ok_or_else(|| Status::not_found(format!("no trunk {name:?}")))?;
    tracing::info!(trunk = name, enabled, "trunk switched by an operator");
    let notes = context.switches.switch(trunk, enabled).await.map_err(|error| {
        let state = if enabled { "enabled" } else { "disabled" };
        after_a_part(Status::aborted(format!(
            "trunk {name} is {state} on this node only, until it restarts. Repeat this when the \
             cluster can store it ({error})"
        )))
    })?;
    Ok(pb::TrunkReply { trunk: Some(status(context, trunk)), notes })
}

async fn list(
    context: Arc<Context>,
    _: pb::ListTrunksRequest,
) -> Result<pb::ListTrunksReply, Status> {
    Ok(pb::ListTrunksReply { trunks: all(&context) })
}

async fn probe(context: Arc<Context>, request: pb::TrunkRequest) -> Result<pb::TrunkReply, Status> {
    let name = request.name;
    let running = context.running.load_full();
    let trunk = running.core.routing.trunk_by_name(&name);
    let trunk = trunk.ok_or_else(|| Status::not_found(format!("no trunk {name:?}")))?;
    let answers = context.shards.ask(move |core, now, _| core.probe_now(now, &name)).await;
    if !answers.iter().any(|(_, begun)| *begun) {
        return Err(Status::failed_precondition("the trunk has no probing"));
    }
    // The peer's answer comes later: `list` shows it.
    Ok(pb::TrunkReply { trunk: Some(status(&context, trunk)), notes: Vec::new() })
}

async fn enable(
    context: Arc<Context>,
    request: pb::TrunkRequest,
) -> Result<pb::TrunkReply, Status> {
    switch(&context, &request.name, true).await
}

async fn disable(
    context: Arc<Context>,
    request: pb::TrunkRequest,
) -> Result<pb::TrunkReply, Status> {
    switch(&context, &request.name, false).await
}
