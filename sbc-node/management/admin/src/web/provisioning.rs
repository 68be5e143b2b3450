//! The requests of portals: trunks, groups, numbers and blocked callers.

use axum::extract::{Path, Query};
use axum::http::{HeaderMap, Method, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodRouter, get, post};
use axum::{Extension, Json, Router};
use bytes::Bytes;
use sbc_proto::admin::v1 as pb;
use sbc_proto::words::Provisionable;
use sbc_store::journal::Origin;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::audit::Subject;
use super::conditions::{ChangeQuery, Conditions, etag, switch};
use super::fault::{Fault, malformed, read, read_bulk, read_object};
use crate::provisioning as service;
use crate::provisioning::ProvisionError;
use crate::tenant::Login;

const PAGE_ROWS: u32 = 1_000;
pub(super) const PAGE_ROWS_MAX: u32 = 10_000;

pub(super) fn routes() -> Router {
    use Provisionable::{BlockedCaller, Group, Number, Trunk};
    let of =
        |kind: Provisionable, route: MethodRouter| -> MethodRouter { route.layer(Extension(kind)) };
    Router::new()
        .route("/v1/trunks", of(Trunk, get(entries)))
        .route("/v1/trunks/{name}", of(Trunk, get(entry).put(change).delete(change)))
        .route("/v1/groups", of(Group, get(entries)))
        .route("/v1/groups/{name}", of(Group, get(entry).put(change).delete(change)))
        .route("/v1/numbers", get(numbers).post(import_numbers))
        .route("/v1/numbers/{number}", of(Number, get(number).put(change).delete(change)))
        .route("/v1/blocked-callers", get(callers).post(import_callers))
        .route(
            "/v1/blocked-callers/{number}",
            of(BlockedCaller, get(caller).put(change).delete(change)),
        )
        .route("/v1/changes", post(changes))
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
