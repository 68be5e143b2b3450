//! The requests of applications that follow and control live calls: commands as JSON, events as a
//! stream (`text/event-stream`).

use std::convert::Infallible;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{Path, Query};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::IntoResponse;
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::{Extension, Json};
use bytes::Bytes;
use sbc_bot_types::Parameters;
use sbc_proto::admin::v1 as pb;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio_stream::{Stream, StreamExt as _};
use tonic::Status;

use super::fault::{Fault, read};
use super::operation::{Endpoint, Operation, object, reference, string, whole};
use crate::tenant::Login;
use crate::{calls, events, export, history, queues, registrations, users};

/// The keep-alive interval of an idle event stream.
const ALIVE_EVERY: Duration = Duration::from_secs(15);

const ACTIONS: &[&str] = &[
    "hangup",
    "hold",
    "resume",
    "transfer",
    "replace",
    "play",
    "gather",
    "listen",
    "keys",
    "stop",
    "record",
    "record-pause",
    "record-resume",
    "record-stop",
    "invite",
    "mode",
    "dismiss",
];

const JSON: &str = "application/json";

pub(super) fn endpoints() -> Vec<Endpoint> {
    [of_calls(), of_users(), of_queues(), of_history()].into_iter().flatten().collect()
}

fn of_calls() -> Vec<Endpoint> {
    let arguments = json!({
        "side": { "enum": ["caller", "callee", ""] },
        "to": string(),
        "sound": string(),
        "repeat": { "type": "boolean" },
        "count": whole(u32::MAX),
        "end-key": string(),
        "timeout-ms": whole(u32::MAX),
        "keys": string(),
        "by": string(),
        "mode": { "enum": ["listen", "whisper", "join", ""] },
    });
    let start = json!({
        "from": { "type": "string", "description": "The user whose phones ring first." },
        "to": string(),
        "trunk": { "type": "string", "description": "In place of from: the trunk of a bot." },
        "caller": { "type": "string", "description": "With trunk: the calling number." },
        "headers": { "type": "object", "additionalProperties": string() },
        "parameters": { "type": "object", "additionalProperties": string() },
    });
    vec![
        Operation::new("listCalls", "GET /v1/calls", "The calls of the node")
            .query("filter", string(), "Only calls whose id, users or trunks contain this.")
            .reply(200, reference("ListCallsReply"))
            .handler(list),
        Operation::new("startCall", "POST /v1/calls", "Call a party for a user or for a voice bot")
            .body(object(&["to"], start))
            .reply(202, reference("StartCallReply"))
            .handler(dial),
        Operation::new("getCall", "GET /v1/calls/{id}", "One call with its legs and media")
            .segment("id", string(), "The call.")
            .reply(200, reference("ShowCallReply"))
            .handler(show),
        Operation::new("changeCall", "POST /v1/calls/{id}/{action}", "Begin a change of a call")
            .segment("id", string(), "The call.")
            .segment("action", json!({ "enum": ACTIONS }), "Events report its result.")
            .body_of(JSON, object(&[], arguments))
            .reply_of(202, None)
            .handler(change),
        Operation::new("watchEvents", "GET /v1/events", "The events of the node, as they happen")
            .query("kinds", string(), "Prefixes of kinds, separated by commas.")
            .query("after", string(), "Resume after the event with this id.")
            .header("Last-Event-ID", string(), "Takes the place of after.")
            .reply_of(
                200,
                Some((
                    "text/event-stream",
                    json!({ "type": "string", "description": "The data of each is a NodeEvent." }),
                )),
            )
            .handler(events),
    ]
}

fn of_users() -> Vec<Endpoint> {
    let target = json!({ "type": ["string", "null"], "description": "Empty: no forwarding." });
    let settings = json!({
        "forward": target,
        "forward-busy": target,
        "forward-no-answer": target,
        "forward-offline": target,
        "do-not-disturb": { "type": ["boolean", "null"] },
        "ring-time": { "type": ["integer", "null"], "minimum": 0, "maximum": 600 },
    });
    let of_user = |id, request, summary| {
        Operation::new(id, request, summary).segment("name", string(), "The user.")
    };
    vec![
        of_user("getUser", "GET /v1/users/{name}", "The call forwarding and DND of a user")
            .reply(200, reference("UserSettings"))
            .handler(user),
        of_user("setUser", "POST /v1/users/{name}", "Change the settings that are given")
            .body_of(JSON, object(&[], settings))
            .reply(200, reference("UserSettings"))
            .handler(set_user),
        of_user(
            "issueCredentials",
            "POST /v1/users/{name}/credentials",
            "Time-limited credentials",
        )
        .body_of(JSON, object(&[], json!({ "seconds": whole(604_800_u32) })))
        .reply(200, reference("IssueCredentialsReply"))
        .handler(credentials),
        of_user("setWaiting", "POST /v1/users/{name}/waiting", "Set the user's MWI")
            .body_of(JSON, object(&[], json!({ "new": whole(u32::MAX), "old": whole(u32::MAX) })))
            .reply_of(202, None)
            .handler(waiting),
    ]
}

fn of_queues() -> Vec<Endpoint> {
    let switch = json!({ "type": ["boolean", "null"] });
    let of_period = |id, request, summary| {
        Operation::new(id, request, summary)
            .query("name", string(), "Only this queue.")
            .query("from", string(), "The beginning of the period, as 2026-12-21T10:00:00.000Z.")
            .query("to", string(), "The end of the period.")
    };
    let tables = json!({ "enum": ["queues", "agents", "abandoned"] });
    vec![
        of_period(
            "reportQueues",
            "GET /v1/queues/report",
            "Service level, agents and lost callers",
        )
        .query("limit", whole(u32::MAX), "The most abandoned calls.")
        .reply(200, reference("QueueReport"))
        .handler(report_queues),
        of_period("exportQueues", "GET /v1/export/queues/{table}", "A table of that report as CSV")
            .segment("table", tables, "The part of the report.")
            .reply_of(200, Some(("text/csv", json!({}))))
            .handler(export_queues),
        Operation::new(
            "listQueues",
            "GET /v1/queues",
            "The queues, agents and park slots of the cluster",
        )
        .query("name", string(), "Only this queue or slot.")
        .query("limit", whole(u32::MAX), "The most callers of each queue.")
        .reply(200, reference("ListQueuesReply"))
        .handler(list_queues),
        Operation::new("setAgent", "POST /v1/agents/{name}", "Log an agent in or out, or pause it")
            .segment("name", string(), "The agent.")
            .body_of(
                JSON,
                object(&[], json!({ "logged-in": switch, "queue": string(), "paused": switch })),
            )
            .reply(200, reference("AgentInfo"))
            .handler(set_agent),
    ]
}

fn of_history() -> Vec<Endpoint> {
    let file = |kind| Some((kind, Value::Object(serde_json::Map::new())));
    vec![
        with_filters(Operation::new("searchCalls", "GET /v1/history", "Past calls of the cluster"))
            .reply(200, reference("SearchCallsReply"))
            .handler(search_history),
        with_filters(Operation::new("exportSearch", "GET /v1/export/search", "Past calls as CSV"))
            .reply_of(200, file("text/csv"))
            .handler(export_search),
        Operation::new("exportCall", "GET /v1/export/calls/{id}/{format}", "A call as a file")
            .segment("id", string(), "The call.")
            .segment("format", json!({ "enum": ["pcap", "text"] }), "The kind of file.")
            .reply_of(200, file("application/octet-stream"))
            .handler(export_call),
    ]
}

fn with_filters(operation: Operation) -> Operation {
    operation
        .query("from", string(), "The beginning of the period, as 2026-12-21T10:00:00.000Z.")
        .query("to", string(), "The end of the period.")
        .query("number", string(), "The number of either side.")
        .query("caller", string(), "The number of the caller.")
        .query("called", string(), "The number that was called.")
        .query("trunk", string(), "The trunk of either side.")
        .query("user", string(), "The user of either side.")
        .query("address", string(), "The IP address of either side.")
        .query("outcome", string(), "The outcome of the call.")
        .query("status", whole(u32::MAX), "The final status.")
        .query("cause", string(), "The cause of the end.")
        .query("score-below", json!({ "type": "number" }), "A MOS below this.")
        .query("limit", whole(u32::MAX), "The most calls of a page.")
        .query("page", string(), "The token of the next page, from the reply before.")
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
    mode: String,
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
    let Change { side, to, sound, repeat, count, end_key, timeout_ms, keys, by, mode } =
        read(&body)?;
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
        mode,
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
