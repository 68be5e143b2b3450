//! The layer around the HTTP API that audits every request that changes or exports something.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, to_bytes};
use axum::extract::{ConnectInfo, Request, State};
use axum::http::StatusCode;
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use serde_json::Value;

use super::access;
use crate::node::Context;
use crate::node::audit::{Actor, Change, ChangeOutcome, Via};

/// Largest body of a request.
pub(super) const BODY_BYTES_MAX: usize = 16 * 1024;
/// The time in which the body of a command has to arrive.
const BODY_WITHIN: Duration = Duration::from_secs(15);

/// Audits a request that has no valid token. Its body is not read.
pub(super) fn stranger(context: &Context, request: &Request, reason: &str) {
    if !request.method().is_safe() {
        context.audit(&change(request, None), &ChangeOutcome::Refused(reason.to_owned()));
    }
}

/// Audits a request that has the token. An error's response has its [`ChangeOutcome`] as an extension.
pub(super) async fn audited(
    State(context): State<Arc<Context>>,
    request: Request,
    next: Next,
) -> Response {
    if request.method().is_safe() && !request.uri().path().starts_with("/v1/export/") {
        return next.run(request).await;
    }
    // The task goes on if the client disconnects, so that the change gets its entry.
    let task = tokio::spawn(async move {
        let mut change = change(&request, Some("application"));
        let (parts, body) = request.into_parts();
        let mut response =
            match tokio::time::timeout(BODY_WITHIN, to_bytes(body, BODY_BYTES_MAX)).await {
                Ok(Ok(body)) => {
                    change.subject = subject(&body);
                    next.run(Request::from_parts(parts, Body::from(body))).await
                }
                Ok(Err(_)) => StatusCode::PAYLOAD_TOO_LARGE.into_response(),
                Err(_) => StatusCode::REQUEST_TIMEOUT.into_response(),
            };
        let outcome = match response.extensions_mut().remove::<ChangeOutcome>() {
            Some(outcome) => outcome,
            None if response.status().is_success() => ChangeOutcome::Done,
            None => ChangeOutcome::Refused(response.status().to_string()),
        };
        context.audit(&change, &outcome);
        response
    });
    task.await.unwrap_or_else(|_| StatusCode::INTERNAL_SERVER_ERROR.into_response())
}

fn change(request: &Request, account: Option<&str>) -> Change {
    let remote = request.extensions().get::<ConnectInfo<SocketAddr>>();
    let source = remote.map(|remote| remote.0.ip().to_canonical().to_string()).unwrap_or_default();
    Change {
        actor: Actor { via: Via::Http, account: account.map(str::to_owned), source },
        action: format!("{} {}", request.method(), request.uri().path()),
        subject: String::new(),
    }
}

/// The members of a body are those of the gRPC request, with hyphens.
fn subject(body: &[u8]) -> String {
    let Ok(Value::Object(members)) = serde_json::from_slice(body) else { return String::new() };
    let fields = members.into_iter().map(|(name, value)| (name.replace('-', "_"), value));
    access::subject(&Value::Object(fields.collect()))
}
