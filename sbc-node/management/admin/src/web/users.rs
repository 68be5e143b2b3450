//! The requests of portals for the users who register.

use axum::extract::{Path, Query};
use axum::http::{HeaderMap, Method, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use bytes::Bytes;
use sbc_base::secret::Secret;
use sbc_lists::users::Row;
use sbc_proto::admin::v1 as pb;
use sbc_store::rows::plan::Counts;
use serde::Deserialize;
use serde_json::{Value, json};
use tonic::Status;

use super::audit::Subject;
use super::conditions::{Conditions, etag, switch};
use super::fault::{Fault, read_object};
use super::operation::{Endpoint, Operation, reference, string};
use super::provisioning::{Page, pages};
use crate::provisioning::precondition;
use crate::provisioning::users::{PortalUsers, WantedUser};
use crate::tenant::Login;

pub(super) fn endpoints() -> Vec<Endpoint> {
    let of_user = |id, request, summary| {
        Operation::new(id, request, summary).segment(
            "name",
            string(),
            "Its name; with tenants NAME@DOMAIN.",
        )
    };
    vec![
        pages("listProvisionedUsers", "GET /v1/provisioned-users", "users", "User").handler(list),
        of_user(
            "getProvisionedUser",
            "GET /v1/provisioned-users/{name}",
            "Read it, without secrets",
        )
        .reply(200, reference("User"))
        .etag("For If-Match.")
        .handler(user),
        of_user("putProvisionedUser", "PUT /v1/provisioned-users/{name}", "Add or replace it")
            .dry_run()
            .if_match()
            .if_none_match()
            .body(reference("User"))
            .reply(200, reference("ProvisionReply"))
            .reply(201, reference("ProvisionReply"))
            .handler(change),
        of_user("deleteProvisionedUser", "DELETE /v1/provisioned-users/{name}", "Remove it")
            .dry_run()
            .if_match()
            .reply(200, reference("ProvisionReply"))
            .handler(change),
    ]
}

fn shown(users: &PortalUsers, row: &Row) -> Value {
    json!({
        "name": users.name_of(row),
        "addresses": row.addresses,
        "aliases": row.aliases,
        "caller-id": row.caller_id.as_deref().unwrap_or_default(),
        "appearances": row.appearances,
    })
}

async fn list(
    Extension(login): Extension<Login>,
    Query(page): Query<Page>,
) -> Result<Json<Value>, Fault> {
    let pb::ListRowsRequest { filter, after, limit, .. } = page.try_into()?;
    let users = PortalUsers::of(login)?;
    let all = users.list(&filter).await?;
    let rest = &all[all.partition_point(|row| users.name_of(row) <= after)..];
    let (page, later) = rest.split_at(rest.len().min(limit as usize));
    let next = page.last().filter(|_| !later.is_empty()).map(|row| users.name_of(row));
    let page: Vec<Value> = page.iter().map(|row| shown(&users, row)).collect();
    Ok(Json(json!({ "total": all.len(), "users": page, "next": next.unwrap_or_default() })))
}

async fn user(
    Extension(login): Extension<Login>,
    Path(name): Path<String>,
) -> Result<impl IntoResponse, Fault> {
    let users = PortalUsers::of(login)?;
    let row = users.get(&name).await?;
    let row = row.ok_or_else(|| Status::not_found(format!("no user {name:?}")))?;
    Ok((etag(users.tag(&row)), Json(shown(&users, &row))))
}

/// It may repeat the name, so that the answer to a GET can be sent back.
#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "kebab-case")]
struct Body {
    name: Option<String>,
    password: Option<String>,
    ha1_md5: Option<String>,
    ha1_sha256: Option<String>,
    addresses: Vec<String>,
    aliases: Vec<String>,
    caller_id: String,
    appearances: u32,
}

fn wanted(name: &str, body: &[u8]) -> Result<WantedUser, Fault> {
    let body: Body = read_object(body)?;
    let wrong = |cause| Err(Fault::new(StatusCode::UNPROCESSABLE_ENTITY, cause));
    if body.name.is_some_and(|given| !given.eq_ignore_ascii_case(name)) {
        return wrong("the body has another name: a user cannot be renamed");
    }
    if body.password.as_ref().is_some_and(String::is_empty) {
        return wrong("the password is empty: leave it out to keep the stored one");
    }
    if body.password.is_some() && (body.ha1_md5.is_some() || body.ha1_sha256.is_some()) {
        return wrong("an HA1 is in place of a password");
    }
    Ok(WantedUser {
        password: body.password.as_deref().map(Secret::new),
        md5: body.ha1_md5,
        sha256: body.ha1_sha256,
        addresses: body.addresses,
        aliases: body.aliases,
        caller_id: Some(body.caller_id).filter(|id| !id.is_empty()),
        appearances: body.appearances,
    })
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "kebab-case")]
struct ChangeQuery {
    #[serde(deserialize_with = "switch")]
    dry_run: bool,
}

/// PUT or DELETE.
async fn change(
    Extension(login): Extension<Login>,
    Path(name): Path<String>,
    Query(ChangeQuery { dry_run }): Query<ChangeQuery>,
    method: Method,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Response, Fault> {
    let users = PortalUsers::of(login)?;
    let wanted = (method == Method::PUT).then(|| wanted(&name, &body)).transpose()?;
    let Conditions { parent, mut only_if, only_new } = Conditions::of(&headers)?;
    // The number of a version is the tag of no user.
    only_if.extend(parent.map(|version| version.to_string()));
    let precondition = precondition(&name, only_new, &only_if)?;
    let changed = users.change(&name, wanted, &precondition, dry_run).await;
    let (old, new, warnings) = changed.map_err(Fault::of_change)?;
    let mut counts = Counts::default();
    counts.note(old.as_ref(), new.as_ref());
    let Counts { added, changed, removed, unchanged } = counts;
    let reply =
        pb::ProvisionReply { added, changed, removed, unchanged, warnings, ..Default::default() };
    let status = if added > 0 && !dry_run { StatusCode::CREATED } else { StatusCode::OK };
    let tag = new.filter(|_| !dry_run).map(|row| etag(users.tag(&row)));
    let subject = Extension(Subject::of(&json!({ "dry_run": dry_run })));
    Ok((status, tag, subject, Json(reply)).into_response())
}
