//! The requests for the CPL scripts of users. A script is the body of its request, not a part of JSON.

use axum::extract::{Path, Query};
use axum::http::{StatusCode, header};
use axum::response::IntoResponse;
use axum::{Extension, Json};
use bytes::Bytes;
use sbc_proto::admin::v1 as pb;
use serde::Deserialize;

use super::fault::Fault;
use super::operation::{Endpoint, Operation, reference, string};
use crate::cpl::gate;
use crate::tenant::Login;

/// RFC 3880 §14.3
const MEDIA_TYPE: &str = "application/cpl+xml";

pub(super) fn endpoints() -> Vec<Endpoint> {
    let of_user = |id, request, summary| {
        Operation::new(id, request, summary).segment("name", string(), "The user.")
    };
    vec![
        Operation::new("listCpl", "GET /v1/cpl", "The users that have a CPL script")
            .query("after", string(), "The next of the reply before.")
            .reply(200, reference("ListCplReply"))
            .handler(list),
        of_user("getCpl", "GET /v1/users/{name}/cpl", "The CPL script of a user")
            .reply_of(200, Some((MEDIA_TYPE, string())))
            .handler(get),
        of_user("putCpl", "PUT /v1/users/{name}/cpl", "Check and store the script")
            .body_of(MEDIA_TYPE, string())
            .reply(200, reference("PutCplReply"))
            .reply(201, reference("PutCplReply"))
            .handler(put),
        of_user("deleteCpl", "DELETE /v1/users/{name}/cpl", "Remove the script")
            .reply(200, reference("CplUser"))
            .handler(remove),
    ]
}

#[derive(Deserialize)]
struct Page {
    #[serde(default)]
    after: String,
}

async fn list(
    Extension(login): Extension<Login>,
    Query(Page { after }): Query<Page>,
) -> Result<Json<pb::ListCplReply>, Fault> {
    Ok(Json(gate::list(login, pb::ListCplRequest { after }).await?))
}

async fn get(
    Extension(login): Extension<Login>,
    Path(user): Path<String>,
) -> Result<impl IntoResponse, Fault> {
    let reply = gate::get(login, pb::CplUser { user }).await?;
    Ok(([(header::CONTENT_TYPE, MEDIA_TYPE)], reply.script))
}

async fn put(
    Extension(login): Extension<Login>,
    Path(user): Path<String>,
    script: Bytes,
) -> Result<(StatusCode, Json<pb::PutCplReply>), Fault> {
    let reply = gate::put(login, pb::PutCplRequest { user, script }).await?;
    Ok((if reply.replaced { StatusCode::OK } else { StatusCode::CREATED }, Json(reply)))
}

async fn remove(
    Extension(login): Extension<Login>,
    Path(user): Path<String>,
) -> Result<Json<pb::CplUser>, Fault> {
    Ok(Json(gate::remove(login, pb::CplUser { user }).await?))
}
