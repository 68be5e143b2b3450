//! The requests of portals: trunks, groups, numbers and blocked callers.

use axum::extract::{Path, Query};
use axum::http::{HeaderMap, Method, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use bytes::Bytes;
use sbc_proto::admin::v1 as pb;
use sbc_proto::words::Provisionable;
use sbc_store::journal::Origin;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::audit::Subject;
use super::conditions::{ChangeQuery, Conditions, etag, switch};
use super::fault::{Fault, malformed, read, read_bulk, read_object};
use super::operation::{Endpoint, Operation, VERSION, list, object, reference, string, whole};
use crate::provisioning as service;
use crate::provisioning::ProvisionError;
use crate::tenant::Login;

const PAGE_ROWS: u32 = 1_000;
const PAGE_ROWS_MAX: u32 = 10_000;

pub(super) fn endpoints() -> Vec<Endpoint> {
    use Provisionable::{BlockedCaller, Group, Number, Trunk};
    vec![
        list_all(Trunk, "GET /v1/trunks").handler(entries),
        get_one(Trunk, "GET /v1/trunks/{name}").etag(VERSION).handler(entry),
        put_one(Trunk, "PUT /v1/trunks/{name}").etag(VERSION).handler(change),
        delete_one(Trunk, "DELETE /v1/trunks/{name}").etag(VERSION).handler(change),
        list_all(Group, "GET /v1/groups").handler(entries),
        get_one(Group, "GET /v1/groups/{name}").etag(VERSION).handler(entry),
        put_one(Group, "PUT /v1/groups/{name}").etag(VERSION).handler(change),
        delete_one(Group, "DELETE /v1/groups/{name}").etag(VERSION).handler(change),
        pages("listNumbers", "GET /v1/numbers", "numbers", "ProvisionedNumber")
            .query("to", string(), "Only the numbers of this trunk or group.")
            .handler(numbers),
        import("importNumbers", "POST /v1/numbers", "numbers", "Assignment")
            .handler(import_numbers),
        get_one(Number, "GET /v1/numbers/{number}").handler(number),
        put_one(Number, "PUT /v1/numbers/{number}").handler(change),
        delete_one(Number, "DELETE /v1/numbers/{number}").handler(change),
        pages("listBlockedCallers", "GET /v1/blocked-callers", "callers", "BlockedCaller")
            .handler(callers),
        import("importBlockedCallers", "POST /v1/blocked-callers", "callers", "Blocking")
            .handler(import_callers),
        get_one(BlockedCaller, "GET /v1/blocked-callers/{number}").handler(caller),
        put_one(BlockedCaller, "PUT /v1/blocked-callers/{number}").handler(change),
        delete_one(BlockedCaller, "DELETE /v1/blocked-callers/{number}").handler(change),
        change_many("POST /v1/changes").handler(changes),
    ]
}

pub(super) fn name_schema() -> Value {
    json!({ "type": "string", "pattern": "^[A-Za-z0-9._-]{1,64}$", "examples": ["acme"] })
}

fn number_schema() -> Value {
    json!({ "type": "string", "pattern": "[0-9]", "examples": ["+49305550100"] })
}

/// The name of a kind in the ids of operations.
fn noun(kind: Provisionable) -> &'static str {
    match kind {
        Provisionable::Trunk => "Trunk",
        Provisionable::Group => "Group",
        Provisionable::Number => "Number",
        Provisionable::BlockedCaller => "BlockedCaller",
    }
}

/// A request for one trunk, group or row, with the parameter of its path.
fn of_one(verb: &str, kind: Provisionable, request: &str, summary: &str) -> Operation {
    let (name, schema, text) = match kind {
        Provisionable::Trunk | Provisionable::Group => ("name", name_schema(), "Its name."),
        Provisionable::Number => {
            ("number", number_schema(), "A number in any spelling, or a block with * at its end.")
        }
        Provisionable::BlockedCaller => ("number", number_schema(), "A number in any spelling."),
    };
    let id = format!("{verb}{}", noun(kind));
    Operation::new(&id, request, summary).of_kind(kind).segment(name, schema, text)
}

fn get_one(kind: Provisionable, request: &str) -> Operation {
    let shown = if kind == Provisionable::Number { "ProvisionedNumber" } else { noun(kind) };
    of_one("get", kind, request, "Read it, without secrets")
        .reply(200, reference(shown))
        .etag("For If-Match.")
}

fn put_one(kind: Provisionable, request: &str) -> Operation {
    let put = of_one("put", kind, request, "Add or replace it").conditional().if_none_match();
    let put = match kind {
        Provisionable::Trunk | Provisionable::Group => put.body(reference(noun(kind))),
        Provisionable::Number => put.body(reference("Assignment")),
        Provisionable::BlockedCaller => put.body_of("application/json", reference("Blocking")),
    };
    put.reply(200, reference("ProvisionReply")).reply(201, reference("ProvisionReply"))
}

fn delete_one(kind: Provisionable, request: &str) -> Operation {
    of_one("delete", kind, request, "Remove it")
        .conditional()
        .reply(200, reference("ProvisionReply"))
}

/// The list of all trunks or groups.
fn list_all(kind: Provisionable, request: &str) -> Operation {
    let plural = format!("{}s", kind.as_str());
    let all = json!({ "version": whole(u64::MAX), &plural: list(reference(noun(kind))) });
    Operation::new(&format!("list{}s", noun(kind)), request, "All provisioned")
        .of_kind(kind)
        .reply(200, object(&["version", &plural], all))
        .etag(VERSION)
}

/// A list in pages.
pub(super) fn pages(id: &str, request: &str, key: &str, shown: &str) -> Operation {
    let page = json!({
        "total": whole(u64::MAX),
        key: list(reference(shown)),
        "next": { "type": "string", "description": "For after; empty on the last page." },
    });
    let limit = json!({ "type": "integer", "minimum": 1, "maximum": PAGE_ROWS_MAX });
    Operation::new(id, request, "One page, in order")
        .query("filter", string(), "Only rows that contain this.")
        .query("after", string(), "The next of the page before.")
        .query("limit", limit, "The most rows of the page; 1,000 unless given.")
        .reply(200, object(&["total", key, "next"], page))
}

/// The import of a table: the body lists rows of the schema `row` under `key`.
fn import(id: &str, request: &str, key: &str, row: &str) -> Operation {
    let numbered = json!({ "required": ["number"], "properties": { "number": number_schema() } });
    let rows = json!({ key: list(json!({ "allOf": [reference(row), numbered] })) });
    Operation::new(id, request, "Set many")
        .dry_run()
        .switch("replace", "Also remove all other rows.")
        .body(object(&[key], rows))
        .reply(200, reference("ProvisionReply"))
}

fn change_many(request: &str) -> Operation {
    let kinds = [
        ("trunk", name_schema(), "Trunk"),
        ("group", name_schema(), "Group"),
        ("number", number_schema(), "Assignment"),
        ("blocked-caller", number_schema(), "Blocking"),
    ];
    let forms = kinds.into_iter().flat_map(|(kind, name, value)| {
        let form = |needed, value: Value, remove: bool| {
            let keys = json!({
                "kind": { "const": kind }, "name": name, "value": value, "remove": { "const": remove },
            });
            object(&["kind", "name", needed], keys)
        };
        [form("value", reference(value), false), form("remove", json!({ "type": "null" }), true)]
    });
    let items = json!({ "anyOf": forms.collect::<Vec<_>>() });
    let changes = json!({ "type": "array", "minItems": 1, "maxItems": 1_000, "items": items });
    Operation::new("change", request, "Make all of these changes or none")
        .conditional()
        .body(object(&["changes"], json!({ "changes": changes })))
        .reply(200, reference("ProvisionReply"))
        .etag(VERSION)
}

/// The version, and the objects of all trunks or groups, or of the one with this name.
async fn objects(
    login: Login,
    kind: Provisionable,
    name: String,
) -> Result<(u64, Vec<Value>), Fault> {
    let request = pb::ListProvisionedRequest { kind: kind.into(), name };
    let reply = service::gate::list_provisioned(login, request).await?;
    let objects = reply.entries.iter().filter_map(|entry| serde_json::from_str(&entry.json).ok());
    Ok((reply.version, objects.collect()))
}

async fn entries(
    Extension(login): Extension<Login>,
    Extension(kind): Extension<Provisionable>,
) -> Result<impl IntoResponse, Fault> {
    let (version, objects) = objects(login, kind, String::new()).await?;
    let plural = format!("{}s", kind.as_str());
    Ok((etag(version), Json(json!({ "version": version, plural: objects }))))
}

async fn entry(
    Extension(login): Extension<Login>,
    Extension(kind): Extension<Provisionable>,
    Path(name): Path<String>,
) -> Result<impl IntoResponse, Fault> {
    let (version, mut objects) = objects(login, kind, name).await?;
    Ok((etag(version), Json(objects.pop())))
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct Page {
    filter: String,
    to: String,
    after: String,
    limit: Option<u32>,
}

impl TryFrom<Page> for pb::ListRowsRequest {
    type Error = Fault;

    fn try_from(Page { filter, to, after, limit }: Page) -> Result<Self, Fault> {
        let limit = limit.unwrap_or(PAGE_ROWS);
        if !(1..=PAGE_ROWS_MAX).contains(&limit) {
            let cause = format!("limit is 1 to {PAGE_ROWS_MAX}");
            return Err(Fault::new(StatusCode::BAD_REQUEST, cause));
        }
        // A `+` that is not escaped arrives as a blank, and no number begins with one.
        let plus = |text: String| text.strip_prefix(' ').map_or(text.clone(), |n| format!("+{n}"));
        let (filter, after) = (plus(filter), plus(after));
        Ok(pb::ListRowsRequest { number: String::new(), filter, to, after, limit })
    }
}

async fn numbers(
    Extension(login): Extension<Login>,
    Query(page): Query<Page>,
) -> Result<Json<Value>, Fault> {
    let reply = service::gate::list_numbers(login, page.try_into()?).await?;
    Ok(Json(json!({ "total": reply.total, "numbers": reply.numbers, "next": reply.next })))
}

async fn callers(
    Extension(login): Extension<Login>,
    Query(page): Query<Page>,
) -> Result<Json<Value>, Fault> {
    let reply = service::gate::list_blocked_callers(login, page.try_into()?).await?;
    Ok(Json(json!({ "total": reply.total, "callers": reply.callers, "next": reply.next })))
}

async fn number(
    Extension(login): Extension<Login>,
    Path(number): Path<String>,
) -> Result<impl IntoResponse, Fault> {
    let request = pb::ListRowsRequest { number, ..Default::default() };
    let mut reply = service::gate::list_numbers(login, request).await?;
    Ok((etag(reply.tag), Json(reply.numbers.pop())))
}

async fn caller(
    Extension(login): Extension<Login>,
    Path(number): Path<String>,
) -> Result<impl IntoResponse, Fault> {
    let request = pb::ListRowsRequest { number, ..Default::default() };
    let mut reply = service::gate::list_blocked_callers(login, request).await?;
    Ok((etag(reply.tag), Json(reply.callers.pop())))
}

/// The body of a number. It may repeat the number, so that the answer to a GET can be sent back.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NumberBody {
    #[serde(default)]
    number: String,
    to: String,
    #[serde(default)]
    fallback: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct CallerBody {
    #[serde(default)]
    number: String,
    #[serde(default)]
    note: String,
}

/// The edit that sets `name` to `value`, or removes it if there is none.
fn edit(
    kind: Provisionable,
    name: String,
    value: Option<Map<String, Value>>,
) -> Result<pb::ProvisionEdit, Fault> {
    let edit = pb::ProvisionEdit { kind: kind.into(), name, ..Default::default() };
    let Some(value) = value.map(Value::Object) else {
        return Ok(pb::ProvisionEdit { remove: true, ..edit });
    };
    let (repeated, edit) = match kind {
        Provisionable::Trunk | Provisionable::Group => {
            return Ok(pb::ProvisionEdit { json: value.to_string(), ..edit });
        }
        Provisionable::Number => {
            let NumberBody { number, to, fallback } =
                serde_json::from_value(value).map_err(malformed)?;
            (number, pb::ProvisionEdit { to, fallback, ..edit })
        }
        Provisionable::BlockedCaller => {
            let CallerBody { number, note } = serde_json::from_value(value).map_err(malformed)?;
            (number, pb::ProvisionEdit { note, ..edit })
        }
    };
    let pattern = |number: &str| number.parse::<sbc_contract::routing::NumberPattern>().ok();
    if !repeated.is_empty() && pattern(&repeated) != pattern(&edit.name) {
        return Err(Fault::new(StatusCode::UNPROCESSABLE_ENTITY, "the body has another number"));
    }
    Ok(edit)
}

/// PUT or DELETE.
async fn change(
    Extension(login): Extension<Login>,
    Extension(kind): Extension<Provisionable>,
    Path(name): Path<String>,
    Query(ChangeQuery { dry_run, accept_losses, message }): Query<ChangeQuery>,
    method: Method,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Response, Fault> {
    let value = match kind {
        _ if method == Method::DELETE => None,
        Provisionable::BlockedCaller => Some(read(&body)?),
        _ => Some(read_object(&body)?),
    };
    let Conditions { parent, only_if, only_new } = Conditions::of(&headers)?;
    let edits = vec![pb::ProvisionEdit { only_if, only_new, ..edit(kind, name, value)? }];
    let request = pb::ProvisionRequest { edits, dry_run, parent, message, accept_losses };
    let subject = Subject::of(&request);
    let result = service::change_by_token(login, request).await;
    let is_created = !dry_run && result.as_ref().is_ok_and(|reply| reply.added > 0);
    let has_version = matches!(kind, Provisionable::Trunk | Provisionable::Group);
    let mut response = respond(subject, result, has_version);
    if is_created {
        *response.status_mut() = StatusCode::CREATED;
    }
    Ok(response)
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Changes {
    changes: Vec<OneChange>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct OneChange {
    kind: String,
    name: String,
    value: Option<Map<String, Value>>,
    #[serde(default)]
    remove: bool,
}

async fn changes(
    Extension(login): Extension<Login>,
    Query(ChangeQuery { dry_run, accept_losses, message }): Query<ChangeQuery>,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Response, Fault> {
    let Changes { changes } = read_object(&body)?;
    let wrong = |cause| Fault::new(StatusCode::BAD_REQUEST, cause);
    let edits = changes.into_iter().map(|OneChange { kind, name, value, remove }| {
        let kind = Provisionable::named(&kind);
        let kind = kind.ok_or_else(|| wrong("kind is trunk, group, number or blocked-caller"))?;
        if remove == value.is_some() {
            return Err(wrong("a change has either a value or \"remove\": true"));
        }
        edit(kind, name, value)
    });
    let edits = edits.collect::<Result<_, _>>()?;
    let parent = Conditions::parent_of(&headers)?;
    let request = pb::ProvisionRequest { edits, dry_run, parent, message, accept_losses };
    Ok(respond(Subject::of(&request), service::change_by_token(login, request).await, true))
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "kebab-case")]
struct ImportQuery {
    #[serde(deserialize_with = "switch")]
    dry_run: bool,
    #[serde(deserialize_with = "switch")]
    replace: bool,
}

async fn import_numbers(
    Extension(login): Extension<Login>,
    Query(ImportQuery { dry_run, replace }): Query<ImportQuery>,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Response, Fault> {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Body {
        numbers: Vec<NumberBody>,
    }
    let context = login.operator()?;
    Conditions::refuse(&headers)?;
    let rows = read_bulk::<Body>(body).await?.numbers.into_iter();
    let rows = rows.map(|NumberBody { number, to, fallback }| pb::ProvisionedNumber {
        number,
        to,
        fallback,
    });
    let request =
        pb::ImportNumbersRequest { numbers: rows.collect(), replace, dry_run, lines: Vec::new() };
    let subject = Subject::of(&request);
    let result = service::import_numbers_of(context, request, Origin::Portal).await;
    Ok(respond(subject, result.map_err(ProvisionError::from), false))
}

async fn import_callers(
    Extension(login): Extension<Login>,
    Query(ImportQuery { dry_run, replace }): Query<ImportQuery>,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Response, Fault> {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Body {
        callers: Vec<CallerBody>,
    }
    let context = login.operator()?;
    Conditions::refuse(&headers)?;
    let rows = read_bulk::<Body>(body).await?.callers.into_iter();
    let rows = rows.map(|CallerBody { number, note }| pb::BlockedCaller { number, note });
    let request = pb::ImportBlockedCallersRequest { callers: rows.collect(), replace, dry_run };
    let subject = Subject::of(&request);
    let result = service::import_callers_of(context, request, Origin::Portal).await;
    Ok(respond(subject, result.map_err(ProvisionError::from), false))
}

/// `has_version`: the version is the `ETag` of what the request has changed.
fn respond(
    subject: Subject,
    result: Result<pb::ProvisionReply, ProvisionError>,
    has_version: bool,
) -> Response {
    let response = match result {
        Ok(reply) => {
            let outcome = Extension(service::outcome(&reply));
            (has_version.then(|| etag(reply.version)), outcome, Json(reply)).into_response()
        }
        Err(ProvisionError::Status(status)) => Fault::of_change(status).into_response(),
        Err(ProvisionError::Refused(change)) => Fault::refused(&change).into_response(),
    };
    (Extension(subject), response).into_response()
}
