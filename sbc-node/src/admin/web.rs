//! The HTTP form of the API for applications that control live calls: commands as JSON, events as a
//! stream (`text/event-stream`).
//!
//! It only translates: the handlers of the gRPC services do the work.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use axum::body::Body;
use axum::extract::{DefaultBodyLimit, Path, Query, Request, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Extension, Json, Router};
use bytes::Bytes;
use sbc_files::tls;
use sbc_listen::Limits;
use sbc_listen::http::Server;
use sbc_proto::admin::v1 as pb;
use serde::Deserialize;
use serde_json::json;
use sha2::{Digest as _, Sha256};
use tokio::net::TcpListener;
use tokio::runtime::Runtime;
use tokio_rustls::TlsAcceptor;
use tokio_stream::{Stream, StreamExt as _};
use tonic::{Code, Status};

use super::web_audit::{self, BODY_BYTES_MAX};
use super::{calls, events, export, history, outcome, registrations, users};
use crate::config::ControlConfig;
use crate::node::Context;

const LIMITS: Limits =
    Limits { server: "control", connections_max: 512, wait_max: Duration::from_secs(30) };
const HEAD_BYTES_MAX: usize = 64 * 1024;
/// The keep-alive interval of an idle event stream.
const ALIVE_EVERY: Duration = Duration::from_secs(15);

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
            let certificate = context.open_certificate("control", source)?;
            Some(TlsAcceptor::from(tls::web_server(certificate)?))
        }
        None => None,
    };
    let router = router(context);
    let server =
        Server { limits: LIMITS, head_bytes_max: HEAD_BYTES_MAX, keep_alive: true, tls, router };
    runtime.spawn(sbc_listen::http::serve(listener, server));
    Ok(())
}

fn router(context: &Arc<Context>) -> Router {
    Router::new()
        .route("/v1/calls", get(list).post(dial))
        .route("/v1/calls/{id}", get(show))
        .route("/v1/calls/{id}/{action}", post(change))
        .route("/v1/users/{name}", get(user).post(set_user))
        .route("/v1/history", get(search_history))
        .route("/v1/export/calls/{id}/{format}", get(export_call))
        .route("/v1/export/search", get(export_search))
        .route("/v1/events", get(events))
        .route("/v1/users/{name}/credentials", post(credentials))
        .route("/v1/users/{name}/waiting", post(waiting))
        .layer(DefaultBodyLimit::max(BODY_BYTES_MAX))
        .layer(from_fn_with_state(Arc::clone(context), web_audit::audited))
        .layer(from_fn_with_state(Arc::clone(context), authorize))
        .with_state(Arc::clone(context))
}

/// Passes requests with the token in force. Compares digests, so that the time reveals nothing
/// about the token.
async fn authorize(State(context): State<Arc<Context>>, request: Request, next: Next) -> Response {
    let running = context.running.load_full();
    let wanted = running.config.control.as_ref().and_then(|api| api.token.as_ref());
    let wanted = wanted.map(|token| Sha256::digest(token.expose()));
    let credentials = request.headers().get(header::AUTHORIZATION);
    let given = credentials.and_then(|value| bearer_token(value.as_bytes()));
    if given.is_some_and(|token| Some(Sha256::digest(token)) == wanted) {
        return next.run(request).await;
    }
    let reason = "the token is missing or wrong";
    web_audit::stranger(&context, &request, reason);
    Fault(Status::unauthenticated(reason)).into_response()
}

/// RFC 9110 §11.1, §11.4: the scheme has no letter case, and one or more spaces follow it.
fn bearer_token(credentials: &[u8]) -> Option<&[u8]> {
    let (scheme, token) = credentials.split_at_checked("Bearer ".len())?;
    scheme.eq_ignore_ascii_case(b"Bearer ").then(|| token.trim_ascii_start())
}

/// A refusal of a service.
struct Fault(Status);

impl From<Status> for Fault {
    fn from(status: Status) -> Fault {
        Fault(status)
    }
}

impl IntoResponse for Fault {
    fn into_response(self) -> Response {
        let status = match self.0.code() {
            Code::InvalidArgument => StatusCode::BAD_REQUEST,
            Code::Unauthenticated => StatusCode::UNAUTHORIZED,
            Code::NotFound => StatusCode::NOT_FOUND,
            Code::FailedPrecondition => StatusCode::CONFLICT,
            Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
            Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
            Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        };
        let body = Json(json!({ "error": self.0.message() }));
        (status, Extension(outcome::of_error(&self.0)), body).into_response()
    }
}

#[derive(Deserialize)]
struct Filter {
    #[serde(default)]
    filter: String,
}

async fn list(
    State(context): State<Arc<Context>>,
    Query(Filter { filter }): Query<Filter>,
) -> Result<Json<pb::ListCallsReply>, Fault> {
    let request = pb::ListCallsRequest { limit: 0, filter };
    Ok(Json(calls::list(context, request).await?))
}

async fn search_history(
    State(context): State<Arc<Context>>,
    Query(query): Query<history::Query>,
) -> Result<Json<pb::SearchCallsReply>, Fault> {
    Ok(Json(history::search(context, query.try_into()?).await?))
}

async fn export_call(
    State(context): State<Arc<Context>>,
    Path((id, format)): Path<(String, String)>,
) -> Result<impl IntoResponse, Fault> {
    let file = export::call(context, pb::ExportCallRequest { id, format }).await?;
    let disposition = format!("attachment; filename=\"{}\"", file.name);
    Ok(([(header::CONTENT_DISPOSITION, disposition)], file.data))
}

async fn export_search(
    State(context): State<Arc<Context>>,
    Query(query): Query<history::Query>,
) -> Result<impl IntoResponse, Fault> {
    let chunks = export::search(context, query.try_into()?).await?;
    let body = Body::from_stream(chunks.map(|chunk| chunk.map(|chunk| chunk.data)));
    Ok(([(header::CONTENT_TYPE, "text/csv; charset=utf-8")], body))
}

/// A call to start.
#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct Start {
    from: String,
    to: String,
}

async fn dial(
    State(context): State<Arc<Context>>,
    body: Bytes,
) -> Result<(StatusCode, Json<pb::StartCallReply>), Fault> {
    let Start { from, to } = read(&body)?;
    let reply = calls::start(context, pb::StartCallRequest { from, to }).await?;
    Ok((StatusCode::ACCEPTED, Json(reply)))
}

async fn user(
    State(context): State<Arc<Context>>,
    Path(user): Path<String>,
) -> Result<Json<pb::UserSettings>, Fault> {
    let request = pb::SetUserRequest { user, ..pb::SetUserRequest::default() };
    Ok(Json(users::set(context, request).await?))
}

/// Settings of a user. Omitted ones stay unchanged; an empty target turns call forwarding off.
#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "kebab-case")]
struct Settings {
    forward: Option<String>,
    forward_busy: Option<String>,
    forward_no_answer: Option<String>,
    forward_offline: Option<String>,
    do_not_disturb: Option<bool>,
    ring_time: Option<u32>,
}

async fn set_user(
    State(context): State<Arc<Context>>,
    Path(user): Path<String>,
    body: Bytes,
) -> Result<Json<pb::UserSettings>, Fault> {
    let settings: Settings = read(&body)?;
    let request = pb::SetUserRequest {
        user,
        forward: settings.forward,
        forward_busy: settings.forward_busy,
        forward_no_answer: settings.forward_no_answer,
        forward_offline: settings.forward_offline,
        do_not_disturb: settings.do_not_disturb,
        ring_s: settings.ring_time,
    };
    Ok(Json(users::set(context, request).await?))
}

async fn show(
    State(context): State<Arc<Context>>,
    Path(id): Path<String>,
) -> Result<Json<pb::ShowCallReply>, Fault> {
    let request = pb::ShowCallRequest { id };
    Ok(Json(calls::show(context, request).await?))
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "kebab-case")]
struct Change {
    side: String,
    to: String,
    sound: String,
    repeat: bool,
    count: u32,
    end_key: String,
    timeout_ms: u32,
    keys: String,
    by: String,
}

async fn change(
    State(context): State<Arc<Context>>,
    Path((id, action)): Path<(String, String)>,
    body: Bytes,
) -> Result<StatusCode, Fault> {
    if action == "hangup" {
        let reply = calls::hangup(context, pb::HangupRequest { id }).await?;
        return match reply.found {
            true => Ok(StatusCode::ACCEPTED),
            false => Err(Status::not_found("there is no such call").into()),
        };
    }
    let Change { side, to, sound, repeat, count, end_key, timeout_ms, keys, by } = read(&body)?;
    let request = pb::ChangeCallRequest {
        id,
        action,
        side,
        to,
        sound,
        repeat,
        count,
        end_key,
        timeout_ms,
        keys,
        by,
    };
    calls::change(context, request).await?;
    Ok(StatusCode::ACCEPTED)
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct Validity {
    seconds: u32,
}

async fn credentials(
    State(context): State<Arc<Context>>,
    Path(name): Path<String>,
    body: Bytes,
) -> Result<Json<pb::IssueCredentialsReply>, Fault> {
    let Validity { seconds } = read(&body)?;
    let request = pb::IssueCredentialsRequest { name, seconds };
    Ok(Json(users::issue_credentials(context, request).await?))
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct Messages {
    new: u32,
    old: u32,
}

async fn waiting(
    State(context): State<Arc<Context>>,
    Path(aor): Path<String>,
    body: Bytes,
) -> Result<StatusCode, Fault> {
    let Messages { new, old } = read(&body)?;
    registrations::set_waiting(context, pb::SetWaitingRequest { aor, new, old }).await?;
    Ok(StatusCode::ACCEPTED)
}

/// Reads the body of a command; an empty one stands for the defaults.
fn read<T: Default + serde::de::DeserializeOwned>(body: &Bytes) -> Result<T, Fault> {
    if body.is_empty() {
        return Ok(T::default());
    }
    serde_json::from_slice(body).map_err(|error| {
        let mut status = Status::invalid_argument(format!("the body: {error}"));
        status.set_source(Arc::new(error));
        Fault(status)
    })
}

#[derive(Deserialize)]
struct EventQuery {
    /// Prefixes of kinds, separated by commas.
    #[serde(default)]
    kinds: String,
    #[serde(default)]
    after: String,
}

/// The events of the node. A client that reconnects names the last one in `Last-Event-ID`.
async fn events(
    State(context): State<Arc<Context>>,
    Query(wanted): Query<EventQuery>,
    headers: HeaderMap,
) -> Result<Sse<impl Stream<Item = Result<Event, Infallible>>>, Fault> {
    let last = headers.get("last-event-id").and_then(|value| value.to_str().ok());
    let kinds = wanted.kinds.split(',').filter(|kind| !kind.is_empty()).map(str::to_owned);
    let request = pb::WatchEventsRequest {
        kinds: kinds.collect(),
        subject: String::new(),
        after: last.map_or(wanted.after, str::to_owned),
        calls: true,
    };
    let events = events::watch(context, request).await?;
    let events = events.filter_map(|event| {
        let event = event.ok()?;
        let data = serde_json::to_string(&event).ok()?;
        let written = Event::default().event(event.kind).data(data);
        // After an event without an id, the client keeps its previous `Last-Event-ID`.
        Some(Ok(if event.id.is_empty() { written } else { written.id(event.id) }))
    });
    Ok(Sse::new(events).keep_alive(KeepAlive::new().interval(ALIVE_EVERY)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rfc9110_11_1_the_scheme_has_no_letter_case_and_the_token_has() {
        for credentials in ["Bearer aB", "bearer aB", "BEARER   aB"] {
            assert_eq!(bearer_token(credentials.as_bytes()), Some(&b"aB"[..]));
        }
        for other in ["", "aB", "BeareraB", "Basic aB"] {
            assert_eq!(bearer_token(other.as_bytes()), None);
        }
    }
}
