//! Describes provisioning and the versions of the configuration.

use sbc_config::provisioned::{self, Kind};
use sbc_contract::registrar::APPEARANCES_MAX;
use serde_json::{Map, Value, json};

use super::messages::reference;
use super::operation::{Operation, list, object, string, whole};
use crate::web::provisioning::PAGE_ROWS_MAX;

/// The protobuf messages that are their replies.
pub(super) const MESSAGES: &[&str] = &[
    "ProvisionReply",
    "ProvisionedNumber",
    "BlockedCaller",
    "ConfigChange",
    "ListVersionsReply",
    "DiffVersionsReply",
    "ConfirmVersionReply",
];

const VERSION: &str = "The version of the configuration.";
const NUMBER: &str = "A number in any spelling.";
const BLOCK: &str = "A number in any spelling, or a block with * at its end.";

/// The schemas of their bodies. Those of trunks and groups come from the configuration file's.
pub(super) fn schemas() -> Map<String, Value> {
    let note = json!({ "type": "string", "maxLength": 100 });
    let assignment = json!({ "number": string(), "to": name(), "fallback": string() });
    let files = json!({ "type": "object", "additionalProperties": string() });
    let documents = json!({
        "document": { "type": "string", "description": "The configuration file." },
        "files": files,
        "binary-files": {
            "type": "object",
            "additionalProperties": { "type": "string", "contentEncoding": "base64" },
        },
    });
    let problem = json!({
        "node": string(), "document": string(), "line": whole(u32::MAX), "message": string(),
    });
    let error = json!({
        "error": string(),
        "problems": list(object(&["node", "document", "line", "message"], problem)),
        "replay": reference("ReplayReport"),
    });
    let secret = json!({ "type": "string", "minLength": 1, "writeOnly": true });
    let user = json!({
        "name": string(), "password": secret, "ha1-md5": secret, "ha1-sha256": secret,
        "addresses": list(string()), "aliases": list(string()), "caller-id": string(),
        "appearances": { "type": "integer", "minimum": 0, "maximum": APPEARANCES_MAX },
    });
    let schemas = [
        ("Trunk", provisioned::schema(Kind::Trunk)),
        ("Group", provisioned::schema(Kind::Group)),
        ("Assignment", object(&["to"], assignment)),
        ("Blocking", object(&[], json!({ "number": string(), "note": note }))),
        ("User", object(&[], user)),
        ("Documents", object(&["document"], documents)),
        ("Error", object(&["error"], error)),
    ];
    schemas.into_iter().map(|(name, schema)| (name.to_owned(), schema)).collect()
}

fn name() -> Value {
    json!({ "type": "string", "pattern": "^[A-Za-z0-9._-]{1,64}$", "examples": ["acme"] })
}

fn number() -> Value {
    json!({ "type": "string", "pattern": "[0-9]", "examples": ["+49305550100"] })
}

pub(super) fn operations() -> Vec<Operation> {
    let parts = [
        entries("Trunk"),
        entries("Group"),
        numbers(),
        callers(),
        users(),
        vec![changes()],
        versions(),
    ];
    parts.into_iter().flatten().collect()
}

fn dry_run(operation: Operation) -> Operation {
    operation.switch("dry-run", "Only check, and say what would change.").errors(&[422])
}

/// A change that may name the state that it is made from.
fn conditional(operation: Operation) -> Operation {
    if_match(dry_run(operation))
        .switch("accept-losses", "Also if the replay finds that calls would be lost.")
        .query("message", string(), "The text for the list of versions.")
}

fn if_match(operation: Operation) -> Operation {
    let text = "Only if this is still the ETag; * if it exists at all.";
    operation.header("If-Match", string(), text).errors(&[412])
}

fn if_none_match(operation: Operation) -> Operation {
    operation.header("If-None-Match", json!({ "enum": ["*"] }), "Only if it is new.")
}

/// GET, PUT and DELETE of one trunk, group or row. `place` adds the parameter of the path.
fn resource(
    (what, path): (&str, &str),
    place: impl Fn(Operation) -> Operation,
    shown: &str,
    body: impl Fn(Operation) -> Operation,
) -> [Operation; 3] {
    let new = |method: &str, summary| {
        let id = format!("{}{what}", method.to_lowercase());
        place(Operation::new(&id, &format!("{method} {path}"), summary))
    };
    let done = || reference("ProvisionReply");
    let put = body(conditional(new("PUT", "Add or replace it")));
    [
        new("GET", "Read it, without secrets").reply(200, reference(shown)).etag("For If-Match."),
        if_none_match(put).reply(200, done()).reply(201, done()),
        conditional(new("DELETE", "Remove it")).reply(200, done()),
    ]
}

fn entries(what: &str) -> Vec<Operation> {
    let plural = format!("{}s", what.to_lowercase());
    let all = json!({ "version": whole(u64::MAX), &plural: list(reference(what)) });
    let all =
        Operation::new(&format!("list{what}s"), &format!("GET /v1/{plural}"), "All provisioned")
            .reply(200, object(&["version", &plural], all));
    let place = |operation: Operation| operation.segment("name", name(), "Its name.");
    let body = |operation: Operation| operation.body(reference(what));
    let one = resource((what, &format!("/v1/{plural}/{{name}}")), place, what, body);
    [all].into_iter().chain(one).map(|operation| operation.etag(VERSION)).collect()
}

/// A list in pages.
fn pages(id: &str, path: &str, key: &str, shown: &str) -> Operation {
    let page = json!({
        "total": whole(u64::MAX),
        key: list(reference(shown)),
        "next": { "type": "string", "description": "For after; empty on the last page." },
    });
    let limit = json!({ "type": "integer", "minimum": 1, "maximum": PAGE_ROWS_MAX });
    Operation::new(id, &format!("GET {path}"), "One page, in order")
        .query("filter", string(), "Only rows that contain this.")
        .query("after", string(), "The next of the page before.")
        .query("limit", limit, "The most rows of the page; 1,000 unless given.")
        .reply(200, object(&["total", key, "next"], page))
}

/// The list and the import of a table of rows.
fn table((what, path): (&str, &str), key: &str, shown: &str, body: &str) -> [Operation; 2] {
    let numbered = json!({ "required": ["number"], "properties": { "number": number() } });
    let rows = json!({ key: list(json!({ "allOf": [reference(body), numbered] })) });
    [
        pages(&format!("list{what}s"), path, key, shown),
        dry_run(Operation::new(&format!("import{what}s"), &format!("POST {path}"), "Set many"))
            .switch("replace", "Also remove all other rows.")
            .body(object(&[key], rows))
            .reply(200, reference("ProvisionReply")),
    ]
}

fn numbers() -> Vec<Operation> {
    let [all, import] =
        table(("Number", "/v1/numbers"), "numbers", "ProvisionedNumber", "Assignment");
    let all = all.query("to", string(), "Only the numbers of this trunk or group.");
    let place = |operation: Operation| operation.segment("number", number(), BLOCK);
    let body = |operation: Operation| operation.body(reference("Assignment"));
    let one = resource(("Number", "/v1/numbers/{number}"), place, "ProvisionedNumber", body);
    [all, import].into_iter().chain(one).collect()
}

fn callers() -> Vec<Operation> {
    const WHAT: &str = "BlockedCaller";
    let all = table((WHAT, "/v1/blocked-callers"), "callers", WHAT, "Blocking");
    let place = |operation: Operation| operation.segment("number", number(), NUMBER);
    let body = |operation: Operation| operation.body_of("application/json", reference("Blocking"));
    let one = resource((WHAT, "/v1/blocked-callers/{number}"), place, WHAT, body);
    all.into_iter().chain(one).collect()
}

fn users() -> Vec<Operation> {
    const PATH: &str = "/v1/provisioned-users";
    let one = |method: &str, summary| {
        let id = format!("{}ProvisionedUser", method.to_lowercase());
        let operation = Operation::new(&id, &format!("{method} {PATH}/{{name}}"), summary);
        operation.segment("name", string(), "Its name; with tenants NAME@DOMAIN.")
    };
    let change = |operation| if_match(dry_run(operation)).reply(200, reference("ProvisionReply"));
    let put = if_none_match(change(one("PUT", "Add or replace it")).body(reference("User")));
    vec![
        pages("listProvisionedUsers", PATH, "users", "User"),
        one("GET", "Read it, without secrets").reply(200, reference("User")).etag("For If-Match."),
        put.reply(201, reference("ProvisionReply")),
        change(one("DELETE", "Remove it")),
    ]
}

fn changes() -> Operation {
    let kinds = [
        ("trunk", name(), "Trunk"),
        ("group", name(), "Group"),
        ("number", number(), "Assignment"),
        ("blocked-caller", number(), "Blocking"),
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
    conditional(Operation::new("change", "POST /v1/changes", "Make all of these changes or none"))
        .body(object(&["changes"], json!({ "changes": changes })))
        .reply(200, reference("ProvisionReply"))
        .etag(VERSION)
}

fn versions() -> Vec<Operation> {
    let choice = || object(&["version"], json!({ "version": whole(u64::MAX) }));
    let changed =
        |operation: Operation| operation.reply(200, reference("ConfigChange")).etag(VERSION);
    let shown = |operation: Operation| operation.reply(200, reference("Documents")).etag(VERSION);
    let apply = conditional(Operation::new("apply", "PUT /v1/config", "Replace the document"))
        .query("confirm-within", whole(604_800_u32), "Seconds until it is rolled back; 0: never.")
        .body(reference("Documents"))
        .body_of("application/toml", json!({ "type": "string", "minLength": 1 }));
    let rollback = Operation::new("rollback", "POST /v1/config/rollback", "Return to a document");
    let version = Operation::new("getVersion", "GET /v1/config/versions/{version}", "A document");
    vec![
        shown(Operation::new("getConfig", "GET /v1/config", "The document, without secrets")),
        changed(apply),
        changed(conditional(rollback).body(choice())),
        shown(version.segment("version", whole(u64::MAX), "0: the active version.")),
        Operation::new("confirm", "POST /v1/config/confirm", "Keep the version that waits")
            .body_of("application/json", choice())
            .reply(200, reference("ConfirmVersionReply")),
        Operation::new("listVersions", "GET /v1/config/versions", "The kept versions")
            .reply(200, reference("ListVersionsReply"))
            .etag(VERSION),
        Operation::new("diffVersions", "GET /v1/config/diff", "The differences of two versions")
            .query("from", whole(u64::MAX), "0: the one before to.")
            .query("to", whole(u64::MAX), "0: the active version.")
            .reply(200, reference("DiffVersionsReply")),
    ]
}
