//! The requests of pipelines: the operator's document and its versions.

use std::collections::BTreeMap;

use axum::extract::{Path, Query};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use bytes::Bytes;
use data_encoding::BASE64;
use sbc_files::tables::Text;
use sbc_proto::admin::v1 as pb;
use serde::Deserialize;
use serde_json::{Map, Value, json};
use tonic::Status;

use super::audit::Subject;
use super::conditions::{ChangeQuery, Conditions, etag, switch};
use super::fault::{Fault, read, read_bulk, read_object};
use super::operation::{Endpoint, Operation, VERSION, object, reference, whole};
use crate::tenant::Login;
use crate::versions as service;

pub(super) fn endpoints() -> Vec<Endpoint> {
    let choice = || object(&["version"], json!({ "version": whole(u64::MAX) }));
    vec![
        Operation::new("getConfig", "GET /v1/config", "The document, without secrets")
            .reply(200, reference("Documents"))
            .etag(VERSION)
            .handler(in_force),
        Operation::new("apply", "PUT /v1/config", "Replace the document")
            .conditional()
            .query(
                "confirm-within",
                whole(604_800_u32),
                "Seconds until it is rolled back; 0: never.",
            )
            .body(reference("Documents"))
            .body_of("application/toml", json!({ "type": "string", "minLength": 1 }))
            .reply(200, reference("ConfigChange"))
            .etag(VERSION)
            .handler(apply),
        Operation::new("rollback", "POST /v1/config/rollback", "Return to a document")
            .conditional()
            .body(choice())
            .reply(200, reference("ConfigChange"))
            .etag(VERSION)
            .handler(rollback),
        Operation::new("getVersion", "GET /v1/config/versions/{version}", "A document")
            .segment("version", whole(u64::MAX), "0: the active version.")
            .reply(200, reference("Documents"))
            .etag(VERSION)
            .handler(version),
        Operation::new("confirm", "POST /v1/config/confirm", "Keep the version that waits")
            .body_of("application/json", choice())
            .reply(200, reference("ConfirmVersionReply"))
            .handler(confirm),
        Operation::new("listVersions", "GET /v1/config/versions", "The kept versions")
            .reply(200, reference("ListVersionsReply"))
            .etag(VERSION)
            .handler(list),
        Operation::new("diffVersions", "GET /v1/config/diff", "The differences of two versions")
            .query("from", whole(u64::MAX), "0: the one before to.")
            .query("to", whole(u64::MAX), "0: the active version.")
            .reply(200, reference("DiffVersionsReply"))
            .handler(diff),
    ]
}

/// The operator's part of a version.
#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
struct Documents {
    document: String,
    #[serde(default)]
    files: BTreeMap<String, String>,
    /// In Base64.
    #[serde(default)]
    binary_files: BTreeMap<String, String>,
}

async fn in_force(login: Extension<Login>) -> Result<Response, Fault> {
    version(login, Path(0)).await
}

async fn version(
    Extension(login): Extension<Login>,
    Path(version): Path<u64>,
) -> Result<Response, Fault> {
    let request = pb::ExportVersionRequest { version, without_files: false };
    let reply = service::gate::export(login, request).await?;
    let (mut texts, mut others) = (Map::new(), Map::new());
    for pb::VersionFile { path, data } in reply.files {
        match str::from_utf8(&data) {
            Ok(text) => texts.insert(path, text.into()),
            Err(_) => others.insert(path, BASE64.encode(&data).into()),
        };
    }
    let body = json!({ "document": reply.document, "files": texts, "binary-files": others });
    Ok((etag(reply.version), Json(body)).into_response())
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "kebab-case")]
struct ApplyQuery {
    #[serde(deserialize_with = "switch")]
    dry_run: bool,
    #[serde(deserialize_with = "switch")]
    accept_losses: bool,
    message: String,
    /// In seconds.
    confirm_within: u32,
}

async fn apply(
    Extension(login): Extension<Login>,
    Query(query): Query<ApplyQuery>,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Response, Fault> {
    let Documents { document, files, binary_files } = documents(&headers, body).await?;
    let texts = files.into_iter().map(|(path, text)| Ok((path, text.into_bytes())));
    let others =
        binary_files.into_iter().map(|(path, text)| match BASE64.decode(text.as_bytes()) {
            Ok(data) => Ok((path, data)),
            Err(_) => {
                Err(Fault::new(StatusCode::UNPROCESSABLE_ENTITY, format!("{path:?} is not Base64")))
            }
        });
    let files = texts.chain(others).map(|file| {
        file.map(|(path, data): (String, Vec<u8>)| pb::VersionFile { path, data: data.into() })
    });
    let request = pb::ApplyConfigRequest {
        document,
        files: files.collect::<Result<_, _>>()?,
        message: query.message,
        parent: Conditions::parent_of(&headers)?,
        confirm_within_ms: u64::from(query.confirm_within) * 1_000,
        accept_losses: query.accept_losses,
    };
    let result = match query.dry_run {
        true => service::gate::plan(login, request).await,
        false => service::gate::apply(login, request).await,
    };
    Ok(respond(Subject::of(&json!({ "dry_run": query.dry_run })), result))
}

/// The body is JSON, or with `application/toml` the bare document.
async fn documents(headers: &HeaderMap, body: Bytes) -> Result<Documents, Fault> {
    let kind = headers.get(header::CONTENT_TYPE).and_then(|kind| kind.to_str().ok());
    let kind = kind.and_then(|kind| kind.split(';').next()).unwrap_or_default();
    let documents = if kind.trim().eq_ignore_ascii_case("application/toml") {
        let document = Text::certain(body.into());
        let document = document.map_err(|cause| Fault::new(StatusCode::BAD_REQUEST, cause))?;
        Documents { document, ..Documents::default() }
    } else {
        read_bulk(body).await?
    };
    // A pipeline that has lost its file must not remove all trunks and routes.
    if documents.document.trim().is_empty() {
        return Err(Fault::new(StatusCode::UNPROCESSABLE_ENTITY, "the document is empty"));
    }
    Ok(documents)
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct Choice {
    version: u64,
}

async fn rollback(
    Extension(login): Extension<Login>,
    Query(ChangeQuery { dry_run, accept_losses, message }): Query<ChangeQuery>,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Response, Fault> {
    let Choice { version } = read_object(&body)?;
    let parent = Conditions::parent_of(&headers)?;
    let request = pb::RollbackRequest { version, message, parent, dry_run, accept_losses };
    Ok(respond(Subject::of(&request), service::gate::rollback(login, request).await))
}

fn respond(subject: Subject, result: Result<pb::ConfigChange, Status>) -> Response {
    let response = match result {
        Ok(change) if !change.refusal.is_empty() => Fault::refused(&change).into_response(),
        Ok(change) => {
            let outcome = Extension(service::outcome(&change));
            (etag(change.version), outcome, Json(change)).into_response()
        }
        Err(status) => Fault::of_change(status).into_response(),
    };
    (Extension(subject), response).into_response()
}

/// Refuses each parameter: a confirmation has no dry run.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NoQuery {}

async fn confirm(
    Extension(login): Extension<Login>,
    Query(NoQuery {}): Query<NoQuery>,
    headers: HeaderMap,
    body: Bytes,
) -> Result<impl IntoResponse, Fault> {
    Conditions::refuse(&headers)?;
    let Choice { version } = read(&body)?;
    let request = pb::ConfirmVersionRequest { version };
    let subject = Extension(Subject::of(&request));
    Ok((subject, service::gate::confirm(login, request).await.map(Json).map_err(Fault::from)))
}

async fn list(Extension(login): Extension<Login>) -> Result<impl IntoResponse, Fault> {
    let reply = service::gate::list(login, pb::ListVersionsRequest {}).await?;
    Ok((etag(reply.versions.first().map_or(0, |first| first.version)), Json(reply)))
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct Range {
    from: u64,
    to: u64,
}

async fn diff(
    Extension(login): Extension<Login>,
    Query(Range { from, to }): Query<Range>,
) -> Result<Json<Value>, Fault> {
    Ok(Json(json!(service::gate::diff(login, pb::DiffVersionsRequest { from, to }).await?)))
}
