//! `Routes`: explains how a call would be routed.

use std::sync::Arc;
use std::time::Instant;

use sbc_core::routing::{Field, RouteQuery};
use sbc_core::sip::Method;
use sbc_core::user_id::UserId;
use sbc_files::time::unix_ms;
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::routes_server::Routes;
use tonic::Status;

use super::service::service;
use crate::node::Context;

service! {
    Routes {
        fn explain(pb::ExplainRouteRequest) -> pb::ExplainRouteReply;
    }
}

async fn explain(
    context: Arc<Context>,
    request: pb::ExplainRouteRequest,
) -> Result<pb::ExplainRouteReply, Status> {
    let running = context.running.load_full();
    let table = &running.core.routing;
    let trunk = table.trunk_by_name(&request.trunk);
    let trunk = trunk.ok_or_else(|| Status::not_found(format!("no trunk {:?}", request.trunk)))?;
    let method = (!request.method.is_empty()).then(|| Method::new(&request.method));
    // On a trunk for registered phones, the caller is a user.
    let mut user = None;
    let mut tenant = None;
    if let Some(registrar) = &running.config.registrar
        && trunk.config.users
        && !request.caller.is_empty()
    {
        let name = registrar.policy.qualify(&registrar.users, &request.caller);
        let name = name.map_err(|e| Status::invalid_argument(e.to_string()))?;
        user = Some(UserId::new(name));
        tenant = registrar.policy.tenant_of(user.as_ref());
    }
    let query = RouteQuery {
        method: method.as_ref(),
        event: Some(&*request.event).filter(|event| !event.is_empty()),
        ruri_user: &request.called,
        from_user: user.as_ref().map_or(&request.caller, UserId::name),
        ruri_host: tenant.unwrap_or_default(),
        user: user.as_ref(),
        tenant,
        to_user: &request.called,
        foreign: Field::ALL,
        unix_s: if request.at_s == 0 { unix_ms() / 1_000 } else { request.at_s },
        ..RouteQuery::default()
    };
    let explanation = table.explain(Instant::now(), trunk, &query);
    let (status, reason) = explanation.refusal.unwrap_or_default();
    let targets = explanation
        .targets
        .into_iter()
        .map(|(trunk, called)| pb::RouteTarget { trunk: trunk.to_string(), called });
    Ok(pb::ExplainRouteReply {
        steps: explanation.steps,
        targets: targets.collect(),
        status: status.into(),
        reason,
    })
}
