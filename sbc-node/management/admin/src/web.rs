//! The HTTP form of the API. It only translates: the handlers of the gRPC services do the work.
//!
//! `applications.rs`, `provisioning.rs` with `users.rs`, and `versions.rs` have the requests of the three
//! tokens, and `openapi/` describes them. Each request passes `scope.rs`, which checks its token, and `audit.rs`.

mod applications;
mod audit;
mod conditions;
mod fault;
mod openapi;
mod provisioning;
mod scope;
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
use scope::Scope;
use tokio::net::TcpListener;
use tokio::runtime::Runtime;
use tokio_rustls::TlsAcceptor;
use tonic::Status;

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
        Some(source) => {
            let certificate = context.certificates.open("control", source)?;
            Some(TlsAcceptor::from(tls::web_server(certificate)?))
        }
        None => None,
    };
    let router = router(context);
    let server =
        Server { limits: LIMITS, head_bytes_max: HEAD_BYTES_MAX, keep_alive: true, tls, router };
    runtime.spawn(supervised("HTTP API", sbc_listen::http::serve(listener, server)));
    Ok(())
}

fn router(context: &Arc<Context>) -> Router {
    Router::new()
        .merge(applications::routes())
        .merge(provisioning::routes())
        .merge(users::routes())
        .merge(versions::routes())
        // The audit layer reads each body, within the limit of its request.
        .layer(DefaultBodyLimit::disable())
        .layer(from_fn_with_state(Arc::clone(context), admit))
        // The description is the same on all nodes of a release, so it needs no token.
        .route("/v1/openapi.json", get(openapi::serve))
        .layer(map_response(fault::as_json))
        .with_state(Arc::clone(context))
}

/// Passes the requests that have the token of their path.
async fn admit(State(context): State<Arc<Context>>, request: Request, next: Next) -> Response {
    let running = context.running.load_full();
    let control = running.config.control.as_ref();
    let Some(held) = control.and_then(|control| Scope::of_token(control, request.headers())) else {
        let reason = "the token is missing or wrong";
        audit::refused(&context, &request, None, reason);
        return Fault::from(Status::unauthenticated(reason)).into_response();
    };
    // A stream of events must not keep an old configuration alive.
    drop(running);
    match Scope::of_path(request.uri().path()) {
        needed if needed == held => audit::audited(context, held, request, next).await,
        needed => {
            let reason = format!("this needs the {} of [control]", needed.key());
            audit::refused(&context, &request, Some(held), &reason);
            Fault::from(Status::permission_denied(reason)).into_response()
        }
    }
}
