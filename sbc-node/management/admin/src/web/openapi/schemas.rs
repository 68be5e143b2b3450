//! The schemas that the descriptions of requests refer to by name.

use sbc_config::provisioned::{self, Kind};
use sbc_contract::registrar::APPEARANCES_MAX;
use serde_json::{Map, Value, json};

use crate::web::operation::{list, object, reference, string, whole};
use crate::web::provisioning::name_schema;

/// The protobuf messages that are replies.
pub(super) const MESSAGES: &[&str] = &[
    "ListCallsReply",
    "ShowCallReply",
    "StartCallReply",
    "UserSettings",
    "IssueCredentialsReply",
    "ListCplReply",
    "PutCplReply",
    "CplUser",
    "SearchCallsReply",
    "NodeEvent",
    "ListQueuesReply",
    "AgentInfo",
    "QueueReport",
    "ProvisionReply",
    "ProvisionedNumber",
    "BlockedCaller",
    "ConfigChange",
    "ListVersionsReply",
    "DiffVersionsReply",
    "ConfirmVersionReply",
];

/// The schemas of the bodies. Those of trunks and groups come from the configuration file's.
pub(super) fn schemas() -> Map<String, Value> {
    let note = json!({ "type": "string", "maxLength": 100 });
    let assignment = json!({ "number": string(), "to": name_schema(), "fallback": string() });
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
