//! The requests of applications that follow and control live calls: commands as JSON, events as a
//! stream (`text/event-stream`).

use std::convert::Infallible;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{Path, Query};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::IntoResponse;
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::routing::{get, post};
use axum::{Extension, Json, Router};
use bytes::Bytes;
use sbc_bot_types::Parameters;
use sbc_proto::admin::v1 as pb;
use serde::Deserialize;
use tokio_stream::{Stream, StreamExt as _};
use tonic::Status;

use super::fault::{Fault, read};
use crate::tenant::Login;
use crate::{calls, events, export, history, queues, registrations, users};

/// The keep-alive interval of an idle event stream.
const ALIVE_EVERY: Duration = Duration::from_secs(15);

pub(super) fn routes() -> Router {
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
        .route("/v1/queues", get(list_queues))
        .route("/v1/queues/report", get(report_queues))
        .route("/v1/export/queues/{table}", get(export_queues))
        .route("/v1/agents/{name}", post(set_agent))
}

#[derive(Deserialize)]
struct Filter {
    #[serde(default)]
    filter: String,
}

async fn list(
    Extension(login): Extension<Login>,
    Query(Filter { filter }): Query<Filter>,
) -> Result<Json<pb::ListCallsReply>, Fault> {
    let request = pb::ListCallsRequest { limit: 0, filter };
    Ok(Json(calls::gate::list(login, request).await?))
}

async fn search_history(
    Extension(login): Extension<Login>,
    Query(query): Query<history::Query>,
) -> Result<Json<pb::SearchCallsReply>, Fault> {
    Ok(Json(history::gate::search(login, query.try_into()?).await?))
}

async fn export_call(
    Extension(login): Extension<Login>,
    Path((id, format)): Path<(String, String)>,
) -> Result<impl IntoResponse, Fault> {
    let file = export::gate::call(login, pb::ExportCallRequest { id, format }).await?;
    let disposition = format!("attachment; filename=\"{}\"", file.name);
    Ok(([(header::CONTENT_DISPOSITION, disposition)], file.data))
}

async fn export_search(
    Extension(login): Extension<Login>,
    Query(query): Query<history::Query>,
) -> Result<impl IntoResponse, Fault> {
    let chunks = export::gate::search(login, query.try_into()?).await?;
    let body = Body::from_stream(chunks.map(|chunk| chunk.map(|chunk| chunk.data)));
    Ok(([(header::CONTENT_TYPE, "text/csv; charset=utf-8")], body))
}

/// A call to start.
#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct Start {
    #[serde(default)]
    from: String,
    to: String,
    #[serde(default)]
    trunk: String,
    #[serde(default)]
    caller: String,
    #[serde(default)]
    headers: Parameters,
    #[serde(default)]
    parameters: Parameters,
}

async fn dial(
    Extension(login): Extension<Login>,
    body: Bytes,
) -> Result<(StatusCode, Json<pb::StartCallReply>), Fault> {
    let Start { from, to, trunk, caller, headers, parameters } = read(&body)?;
    let headers = headers.into_iter().collect();
    let parameters = parameters.into_iter().collect();
    let request = pb::StartCallRequest { from, to, trunk, caller, headers, parameters };
    let reply = calls::gate::start(login, request).await?;
    Ok((StatusCode::ACCEPTED, Json(reply)))
}

async fn user(
    Extension(login): Extension<Login>,
    Path(user): Path<String>,
) -> Result<Json<pb::UserSettings>, Fault> {
    let request = pb::SetUserRequest { user, ..pb::SetUserRequest::default() };
    Ok(Json(users::gate::set(login, request).await?))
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
    Extension(login): Extension<Login>,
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
    Ok(Json(users::gate::set(login, request).await?))
}

async fn show(
    Extension(login): Extension<Login>,
    Path(id): Path<String>,
) -> Result<Json<pb::ShowCallReply>, Fault> {
    let request = pb::ShowCallRequest { id };
    Ok(Json(calls::gate::show(login, request).await?))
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
    Extension(login): Extension<Login>,
    Path((id, action)): Path<(String, String)>,
    body: Bytes,
) -> Result<StatusCode, Fault> {
    if action == "hangup" {
        let reply = calls::gate::hangup(login, pb::HangupRequest { id }).await?;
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
    calls::gate::change(login, request).await?;
    Ok(StatusCode::ACCEPTED)
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct Validity {
    seconds: u32,
}

async fn credentials(
    Extension(login): Extension<Login>,
    Path(name): Path<String>,
    body: Bytes,
) -> Result<Json<pb::IssueCredentialsReply>, Fault> {
    let Validity { seconds } = read(&body)?;
    let request = pb::IssueCredentialsRequest { name, seconds };
    Ok(Json(users::gate::issue_credentials(login, request).await?))
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct Messages {
    new: u32,
    old: u32,
}

async fn waiting(
    Extension(login): Extension<Login>,
    Path(aor): Path<String>,
    body: Bytes,
) -> Result<StatusCode, Fault> {
    let Messages { new, old } = read(&body)?;
    registrations::gate::set_waiting(login, pb::SetWaitingRequest { aor, new, old }).await?;
    Ok(StatusCode::ACCEPTED)
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct QueueQuery {
    name: String,
    limit: u32,
}

async fn list_queues(
    Extension(login): Extension<Login>,
    Query(QueueQuery { name, limit }): Query<QueueQuery>,
) -> Result<Json<pb::ListQueuesReply>, Fault> {
    Ok(Json(queues::gate::list(login, pb::ListQueuesRequest { name, limit }).await?))
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct ReportQuery {
    name: String,
    from: Option<String>,
    to: Option<String>,
    limit: u32,
}

impl ReportQuery {
    fn request(self) -> Result<pb::QueueReportRequest, Status> {
        let (from_ms, to_ms) = (history::time(self.from)?, history::time(self.to)?);
        Ok(pb::QueueReportRequest { name: self.name, from_ms, to_ms, limit: self.limit })
    }
}

async fn report_queues(
    Extension(login): Extension<Login>,
    Query(query): Query<ReportQuery>,
) -> Result<Json<pb::QueueReport>, Fault> {
    Ok(Json(queues::gate::report(login, query.request()?).await?))
}

async fn export_queues(
    Extension(login): Extension<Login>,
    Path(table): Path<String>,
    Query(query): Query<ReportQuery>,
) -> Result<impl IntoResponse, Fault> {
    let request = pb::ExportQueuesRequest { report: Some(query.request()?), table };
    let file = export::gate::queues(login, request).await?;
    Ok(([(header::CONTENT_TYPE, "text/csv; charset=utf-8")], file.data))
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "kebab-case")]
struct AgentSwitches {
    logged_in: Option<bool>,
    queue: String,
    paused: Option<bool>,
}

async fn set_agent(
    Extension(login): Extension<Login>,
    Path(name): Path<String>,
    body: Bytes,
) -> Result<Json<pb::AgentInfo>, Fault> {
    let AgentSwitches { logged_in, queue, paused } = read(&body)?;
    let request = pb::SetAgentRequest { name, logged_in, paused, queue };
    Ok(Json(queues::gate::set_agent(login, request).await?))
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
    Extension(login): Extension<Login>,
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
    let events = events::watch_as(login, request).await?;
    let events = events.filter_map(|event| {
        let event = event.ok()?;
        let data = serde_json::to_string(&event).ok()?;
        let written = Event::default().event(event.kind).data(data);
        // After an event without an id, the client keeps its previous `Last-Event-ID`.
        Some(Ok(if event.id.is_empty() { written } else { written.id(event.id) }))
    });
    Ok(Sse::new(events).keep_alive(KeepAlive::new().interval(ALIVE_EVERY)))
}
