//! Audits every request of the HTTP API that changes or exports something, and reads its body.

use std::net::SocketAddr;
use std::sync::Arc;

use axum::body::{Body, to_bytes};
use axum::extract::{ConnectInfo, Request};
use axum::http::StatusCode;
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use sbc_runtime::Context;
use sbc_runtime::audit::{self, Actor, Change, ChangeOutcome, Via};
use serde::Serialize;
use serde_json::Value;
use tokio::sync::Semaphore;

use super::fault::Fault;
use super::scope::{BodyLimit, Holder, Scope};
use crate::access;

/// Bounds the memory of large bodies.
static BULK_REQUESTS: Semaphore = Semaphore::const_new(4);

/// An extension of a response: the subject of its request for the audit log.
#[derive(Clone)]
pub(super) struct Subject(String);

impl Subject {
    /// The subject of a gRPC request.
    pub(super) fn of(request: &impl Serialize) -> Subject {
        Subject(access::subject(&serde_json::to_value(request).unwrap_or_default()))
    }
}

/// Audits a request without the right token. Its body is not read.
pub(super) fn refused(context: &Context, request: &Request, held: Option<&Holder>, reason: &str) {
    if !request.method().is_safe() {
        context.audit.write(&change(request, held), &ChangeOutcome::Refused(reason.to_owned()));
    }
}

/// Runs a request that has its token. A response that is not simply done has its [`ChangeOutcome`] as
/// an extension.
pub(super) async fn audited(
    context: Arc<Context>,
    holder: Holder,
    request: Request,
    next: Next,
) -> Response {
    let path = request.uri().path();
    let scope = Scope::of_path(path);
    let is_export = path.starts_with("/v1/export/")
        || (scope == Scope::Configuration && path != "/v1/config/versions");
    if request.method().is_safe() && !is_export {
        return next.run(request).await;
    }
    // The task goes on if the client disconnects, so that the change gets its entry.
    let task = tokio::spawn(async move {
        let mut change = change(&request, Some(&holder));
        let answered = audit::on_behalf_of(&change.actor, answer(&holder, request, next)).await;
        let mut response = answered.unwrap_or_else(IntoResponse::into_response);
        if let Some(Subject(subject)) = response.extensions_mut().remove() {
            change.subject = subject;
        }
        let outcome = match response.extensions_mut().remove::<ChangeOutcome>() {
            Some(outcome) => outcome,
            None if response.status().is_success() => ChangeOutcome::Done,
            None => ChangeOutcome::Refused(response.status().to_string()),
        };
        context.audit.write(&change, &outcome);
        response
    });
    task.await.unwrap_or_else(|_| StatusCode::INTERNAL_SERVER_ERROR.into_response())
}

async fn answer(holder: &Holder, request: Request, next: Next) -> Result<Response, Fault> {
    let scope = Scope::of_path(request.uri().path());
    let limit = BodyLimit::of(holder, request.method(), request.uri().path());
    let turn = (limit == BodyLimit::BULK).then(|| BULK_REQUESTS.try_acquire()).transpose();
    let _turn = turn.map_err(|_| {
        Fault::new(StatusCode::TOO_MANY_REQUESTS, "other large requests are under way")
    })?;
    let (parts, body) = request.into_parts();
    let body = tokio::time::timeout(limit.within, to_bytes(body, limit.bytes_max)).await;
    let body = body.map_err(|_| Fault::new(StatusCode::REQUEST_TIMEOUT, "the body is late"))?;
    let body = body.map_err(|_| {
        let message = format!("the body may have {} bytes", limit.bytes_max);
        Fault::new(StatusCode::PAYLOAD_TOO_LARGE, message)
    })?;
    // The handlers of the other parts name the subject themselves.
    let subject = (scope == Scope::Applications).then(|| subject(&body));
    let mut response = next.run(Request::from_parts(parts, Body::from(body))).await;
    if let Some(subject) = subject {
        response.extensions_mut().insert(subject);
    }
    Ok(response)
}

fn change(request: &Request, held: Option<&Holder>) -> Change {
    let remote = request.extensions().get::<ConnectInfo<SocketAddr>>();
    let source = remote.map(|remote| remote.0.ip().to_canonical().to_string()).unwrap_or_default();
    let account = held.map(Holder::account);
    Change {
        actor: Actor { via: Via::Http, account, source },
        action: format!("{} {}", request.method(), request.uri().path()),
        subject: String::new(),
    }
}

/// The members of an application's body are those of the gRPC request, with hyphens.
fn subject(body: &[u8]) -> Subject {
    let Ok(Value::Object(members)) = serde_json::from_slice(body) else {
        return Subject(String::new());
    };
    let fields = members.into_iter().map(|(name, value)| (name.replace('-', "_"), value));
    Subject(access::subject(&Value::Object(fields.collect())))
}
