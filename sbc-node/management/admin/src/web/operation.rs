//! Declares a request of the HTTP API once, for the router and for the OpenAPI description.
//!
//! ```text
//! Operation::new("getCall", "GET /v1/calls/{id}", "One call with its legs and media")
//!     .segment("id", string(), "The call.")
//!     .reply(200, reference("ShowCallReply"))
//!     .handler(show)
//! ```
//!
//! Write the method and path as one literal: `tests/released/make.py` finds the routes by it.

use axum::Extension;
use axum::handler::Handler;
use axum::http::{Method, StatusCode};
use axum::routing::{MethodFilter, MethodRouter, on};
use sbc_proto::words::Provisionable;
use serde_json::{Map, Value, json};

use super::scope::Scope;

/// The description of the `ETag` of all that belongs to the configuration.
pub(super) const VERSION: &str = "The version of the configuration.";

/// A request with its handler.
pub(super) struct Endpoint {
    pub(super) operation: Operation,
    pub(super) route: MethodRouter,
}

/// The description of a request.
pub(super) struct Operation {
    pub(super) method: Method,
    pub(super) path: String,
    /// The Operation Object of OpenAPI.
    pub(super) fields: Value,
    kind: Option<Provisionable>,
}

impl Operation {
    /// `request` is a method and a path, such as `GET /v1/calls`.
    pub(super) fn new(id: &str, request: &str, summary: &str) -> Operation {
        let (method, path) = request.split_once(' ').unwrap_or_default();
        let method: Method = method.parse().unwrap_or_default();
        let token = Scope::of_path(path).key();
        let fields = json!({
            "operationId": id,
            "summary": summary,
            "tags": [tag(Scope::of_path(path))],
            "security": [{ token: [] }],
            "parameters": [],
            "responses": {},
        });
        let is_safe = method.is_safe();
        let operation = Operation { method, path: path.to_owned(), fields, kind: None };
        operation.errors(&[400, 401, 403, 404, 409, 429, 500, 501, 503]).errors(match is_safe {
            true => &[],
            false => &[408, 413],
        })
    }

    /// Ends the declaration with the function that serves the request.
    pub(super) fn handler<T: 'static>(self, handler: impl Handler<T, ()>) -> Endpoint {
        let method = MethodFilter::try_from(self.method.clone()).expect("a standard method");
        let mut route = on(method, handler);
        if let Some(kind) = self.kind {
            route = route.layer(Extension(kind));
        }
        Endpoint { operation: self, route }
    }

    /// Passes `kind` as an [`Extension`] to a handler that serves several kinds.
    pub(super) fn of_kind(self, kind: Provisionable) -> Operation {
        Operation { kind: Some(kind), ..self }
    }

    pub(super) fn errors(mut self, statuses: &[u16]) -> Operation {
        for status in statuses {
            let location = format!("#/components/responses/{status}");
            self.fields["responses"][status.to_string()] = json!({ "$ref": location });
        }
        self
    }

    fn parameter(mut self, location: &str, name: &str, schema: Value, text: &str) -> Operation {
        let required = location == "path";
        let parameter = json!({
            "name": name, "in": location, "required": required, "description": text, "schema": schema,
        });
        if let Some(parameters) = self.fields["parameters"].as_array_mut() {
            parameters.push(parameter);
        }
        self
    }

    pub(super) fn segment(self, name: &str, schema: Value, text: &str) -> Operation {
        self.parameter("path", name, schema, text)
    }

    pub(super) fn query(self, name: &str, schema: Value, text: &str) -> Operation {
        self.parameter("query", name, schema, text)
    }

    /// A parameter that needs no value.
    pub(super) fn switch(self, name: &str, text: &str) -> Operation {
        self.query(name, json!({ "enum": ["true", "false", ""], "type": "string" }), text)
    }

    pub(super) fn header(self, name: &str, schema: Value, text: &str) -> Operation {
        self.parameter("header", name, schema, text)
    }

    pub(super) fn dry_run(self) -> Operation {
        self.switch("dry-run", "Only check, and say what would change.").errors(&[422])
    }

    pub(super) fn if_match(self) -> Operation {
        let text = "Only if this is still the ETag; * if it exists at all.";
        self.header("If-Match", string(), text).errors(&[412])
    }

    pub(super) fn if_none_match(self) -> Operation {
        self.header("If-None-Match", json!({ "enum": ["*"] }), "Only if it is new.")
    }

    /// A change that may name the state that it is made from.
    pub(super) fn conditional(self) -> Operation {
        self.dry_run()
            .if_match()
            .switch("accept-losses", "Also if the replay finds that calls would be lost.")
            .query("message", string(), "The text for the list of versions.")
    }

    pub(super) fn body(self, schema: Value) -> Operation {
        let mut operation = self.body_of("application/json", schema);
        operation.fields["requestBody"]["required"] = true.into();
        operation
    }

    /// A body that may be left out, or another form of the body.
    pub(super) fn body_of(mut self, kind: &str, schema: Value) -> Operation {
        self.fields["requestBody"]["content"][kind] = json!({ "schema": schema });
        self
    }

    pub(super) fn reply(self, status: u16, schema: Value) -> Operation {
        self.reply_of(status, Some(("application/json", schema)))
    }

    pub(super) fn reply_of(mut self, status: u16, content: Option<(&str, Value)>) -> Operation {
        let reason = StatusCode::from_u16(status).ok().and_then(|code| code.canonical_reason());
        let mut response = json!({ "description": reason });
        if let Some((kind, schema)) = content {
            response["content"] = json!({ kind: { "schema": schema } });
        }
        self.fields["responses"][status.to_string()] = response;
        self
    }

    /// Its successful replies have an `ETag`.
    pub(super) fn etag(mut self, text: &str) -> Operation {
        let responses = self.fields["responses"].as_object_mut().into_iter().flatten();
        for (_, response) in responses.filter(|(status, _)| status.starts_with('2')) {
            response["headers"] = json!({ "ETag": { "description": text, "schema": string() } });
        }
        self
    }
}

pub(super) fn tag(scope: Scope) -> &'static str {
    match scope {
        Scope::Applications => "applications",
        Scope::Provisioning => "provisioning",
        Scope::Configuration => "configuration",
    }
}

/// The responses that [`Operation::errors`] refers to.
pub(super) fn errors() -> Map<String, Value> {
    let errors = [
        (400, "The request is malformed."),
        (401, "The token is missing or wrong."),
        (403, "The token is for another part of the API, or the change is outside its scope."),
        (404, "There is nothing of that name."),
        (408, "The body did not arrive in time."),
        (409, "The present state does not allow it."),
        (412, "If-Match or If-None-Match does not hold."),
        (413, "The body is too large."),
        (422, "A value is wrong, or a node refuses the change. Nothing has changed."),
        (429, "Too many such requests are under way, or a limit is reached."),
        (500, "The node has failed."),
        (501, "The node cannot do this."),
        (
            503,
            "The cluster has no majority or has not answered, or a node has a fault. Repeat the request.",
        ),
    ];
    let content = json!({ "application/json": { "schema": reference("Error") } });
    let response = |text| json!({ "description": text, "content": content });
    errors.into_iter().map(|(status, text)| (status.to_string(), response(text))).collect()
}

/// The reference to a schema of the document.
pub(super) fn reference(name: &str) -> Value {
    json!({ "$ref": format!("#/components/schemas/{name}") })
}

pub(super) fn string() -> Value {
    json!({ "type": "string" })
}

pub(super) fn whole(max: impl Into<u64>) -> Value {
    json!({ "type": "integer", "minimum": 0, "maximum": max.into() })
}

pub(super) fn list(items: Value) -> Value {
    json!({ "type": "array", "items": items })
}

/// An object that has no other properties.
pub(super) fn object(required: &[&str], properties: Value) -> Value {
    json!({
        "type": "object",
        "required": required,
        "properties": properties,
        "additionalProperties": false,
    })
}
