//! `/v1/openapi.json`: the description of the HTTP API in OpenAPI 3.1.
//!
//! The keys of trunks and groups come from the schema of the configuration, and the replies from the
//! protobuf messages, so neither can fall behind. The requests are declared beside their handlers.

mod messages;
mod schemas;

use std::sync::LazyLock;

use axum::http::{Method, header};
use axum::response::IntoResponse;
use serde_json::{Map, Value, json};

use super::operation::{self, Endpoint, Operation};
use super::scope::Scope;
use super::{applications, cpl, provisioning, users, versions};

const TENANT_TOKEN: &str = "tenant-token";

static TEXT: LazyLock<String> = LazyLock::new(|| document().to_string());

pub(super) async fn serve() -> impl IntoResponse {
    ([(header::CONTENT_TYPE, "application/json")], TEXT.as_str())
}

/// The requests of all three tokens. The router serves exactly these.
pub(super) fn all_endpoints() -> impl Iterator<Item = Endpoint> {
    [
        applications::endpoints(),
        cpl::endpoints(),
        provisioning::endpoints(),
        users::endpoints(),
        versions::endpoints(),
    ]
    .into_iter()
    .flatten()
}

/// The gates of the methods decide this. A test with a running node compares the two.
fn is_for_tenants(method: &Method, path: &str) -> bool {
    match path {
        "/v1/numbers" => method == Method::GET,
        "/v1/numbers/{number}" | "/v1/changes" => true,
        _ => {
            path.starts_with("/v1/provisioned-users") || Scope::of_path(path) == Scope::Applications
        }
    }
}

fn document() -> Value {
    let mut paths = json!({});
    for endpoint in all_endpoints() {
        let Operation { method, path, mut fields, .. } = endpoint.operation;
        if is_for_tenants(&method, &path)
            && let Some(tokens) = fields["security"].as_array_mut()
        {
            tokens.push(json!({ TENANT_TOKEN: [] }));
        }
        paths[path][method.as_str().to_lowercase()] = fields;
    }
    let mut schemas = schemas::schemas();
    messages::add(&mut schemas, schemas::MESSAGES);
    let tokens = Scope::ALL.map(|scope| {
        let text = format!("{} in [control]", scope.key());
        (scope.key().to_owned(), json!({ "type": "http", "scheme": "bearer", "description": text }))
    });
    let text = "One of tenant-tokens in [control]. It sees and changes only its tenant's users, \
                numbers, queues and calls.";
    let of_tenant = json!({ "type": "http", "scheme": "bearer", "description": text });
    let tokens = tokens.into_iter().chain([(TENANT_TOKEN.to_owned(), of_tenant)]);
    json!({
        "openapi": "3.1.0",
        "info": { "title": "sbc", "version": env!("CARGO_PKG_VERSION") },
        "tags": Scope::ALL.map(|scope| json!({ "name": operation::tag(scope) })),
        "paths": paths,
        "components": {
            "schemas": schemas,
            "responses": operation::errors(),
            "securitySchemes": Map::from_iter(tokens),
        },
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn the_description_has_each_route_under_the_token_of_its_file() {
        let document = document();
        for (scope, endpoints) in [
            (Scope::Applications, applications::endpoints()),
            (Scope::Provisioning, provisioning::endpoints()),
            (Scope::Provisioning, users::endpoints()),
            (Scope::Configuration, versions::endpoints()),
        ] {
            for Operation { method, path, .. } in endpoints.into_iter().map(|it| it.operation) {
                let described = &document["paths"][&path][method.as_str().to_lowercase()];
                assert_eq!(described["security"][0], json!({ scope.key(): [] }), "{method} {path}");
            }
        }
    }

    #[test]
    fn each_reference_leads_somewhere() {
        let document = document();
        let text = document.to_string();
        let references = text.split("\"$ref\":\"#").skip(1);
        let locations: BTreeSet<&str> =
            references.filter_map(|rest| rest.split('"').next()).collect();
        assert!(locations.len() > 30);
        for location in locations {
            assert!(document.pointer(location).is_some(), "{location}");
        }
    }
}
