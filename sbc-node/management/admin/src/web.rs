//! The HTTP form of the API. It only translates: the handlers of the gRPC services do the work.
//!
//! `applications.rs` with `cpl.rs`, `provisioning.rs` with `users.rs`, and `versions.rs` have the requests of the three
//! tokens. Each is declared once, as `operation.rs` shows, for the router and for the description in `openapi/`.
//! Each request passes `scope.rs`, which checks its token, and `audit.rs`.
//! A handler then has only a [`Login`], so it reaches the node by the `gate` of a method, or as an operator.
//! `grpc.rs` serves gRPC to the tokens of tenants, and `twilio.rs` the Calls resource to bots.

mod applications;
mod audit;
mod conditions;
mod cpl;
mod fault;
mod grpc;
mod openapi;
mod operation;
mod provisioning;
mod scope;
mod twilio;
mod users;
mod versions;

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use axum::Router;
use axum::extract::{DefaultBodyLimit, Request, State};
use axum::middleware::{Next, from_fn_with_state, map_response};
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;
use fault::Fault;
use sbc_base::supervisor::supervised;
use sbc_config::ControlConfig;
use sbc_files::tls;
use sbc_listen::Limits;
use sbc_listen::http::Server;
use sbc_runtime::Context;
use scope::{Holder, Scope};
use tokio::net::TcpListener;
use tokio::runtime::Runtime;
use tokio_rustls::TlsAcceptor;
use tonic::Status;

use crate::tenant::Login;

const LIMITS: Limits =
    Limits { server: "control", connections_max: 512, wait_max: Duration::from_secs(30) };
const HEAD_BYTES_MAX: usize = 64 * 1024;

/// Starts the endpoint.
///
/// # Errors
/// It cannot be bound, or its certificate cannot be used.
pub fn start(
    context: &Arc<Context>,
    config: &ControlConfig,
    runtime: &Runtime,
) -> anyhow::Result<()> {
    let bound = runtime.block_on(TcpListener::bind(config.listen));
    let listener = bound.with_context(|| format!("control on {}", config.listen))?;
    let tls = match &config.tls {
        Some(source) => Some(tls::web_server(context.certificates.open("control", source)?)?),
        None => None,
    };
    if let Some(address) = config.tenant_grpc {
        grpc::start(context, address, tls.as_deref(), runtime)?;
    }
    let tls = tls.map(TlsAcceptor::from);
    let router = router(context);
    let server =
        Server { limits: LIMITS, head_bytes_max: HEAD_BYTES_MAX, keep_alive: true, tls, router };
    runtime.spawn(supervised("HTTP API", sbc_listen::http::serve(listener, server)));
    Ok(())
}

fn router(context: &Arc<Context>) -> Router {
    let mut own = Router::new();
    for endpoint in openapi::all_endpoints() {
        own = own.route(&endpoint.operation.path, endpoint.route);
    }
    let own = own
        // The audit layer reads each body, within the limit of its request.
        .layer(DefaultBodyLimit::disable())
        .layer(from_fn_with_state(Arc::clone(context), admit))
        // The description is the same on all nodes of a release, so it needs no token.
        .route("/v1/openapi.json", get(openapi::serve));
    // Unknown paths go to the later router, and so need a token.
    twilio::routes(context).merge(own).layer(map_response(fault::as_json))
}

/// Passes the requests that have the token of their path or that of a tenant, with their [`Login`].
async fn admit(State(context): State<Arc<Context>>, mut request: Request, next: Next) -> Response {
    let Some(holder) = Holder::of(&context, request.headers()) else {
        let reason = "the token is missing or wrong";
        audit::refused(&context, &request, None, reason);
        return Fault::from(Status::unauthenticated(reason)).into_response();
    };
    let needed = Scope::of_path(request.uri().path());
    let tenant = match &holder {
        Holder::Operator(held) if *held == needed => None,
        Holder::Tenant(domain) if needed != Scope::Configuration => Some(domain.clone()),
        Holder::Operator(_) | Holder::Tenant(_) | Holder::Bot(_) => {
            let reason = format!("this needs the {} of [control]", needed.key());
            audit::refused(&context, &request, Some(&holder), &reason);
            return Fault::from(Status::permission_denied(reason)).into_response();
        }
    };
    request.extensions_mut().insert(Login::new(Arc::clone(&context), tenant));
    audit::audited(context, holder, request, next).await
}
