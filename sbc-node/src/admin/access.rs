//! Access control of the API: the role that each method needs, and the audit log of changes made
//! through a console.
//!
//! A client on the socket or on the endpoint with mutual TLS may do everything. A console names the
//! account and its role in the metadata of each request, and the node that answers checks that role
//! again.

use sbc_cluster::Caller;
use sbc_console::{ACCOUNT_KEY, ROLE_KEY, Role, SOURCE_KEY};
use sbc_files::time::unix_ms;
use sbc_proto::admin::v1 as pb;
use serde_json::Value;
use tonic::metadata::MetadataMap;
use tonic::{Extensions, Status};

use crate::node::Context;

/// The endpoint on which a request has arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Entrance {
    /// The socket, or the endpoint with mutual TLS.
    Operator,
    /// The console of this node.
    OwnConsole,
    /// The cluster's port.
    Members,
}

/// The permission that a method needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Needs {
    Role(Role),
    /// Only another node may call the method, on its own behalf and not for an account.
    Node,
}

const VIEW: Needs = Needs::Role(Role::View);
const OPERATE: Needs = Needs::Role(Role::Operate);
const ADMINISTER: Needs = Needs::Role(Role::Administer);

/// Every method, by service. One that is missing here needs `administer`, and fails a test.
const METHODS: &[(&str, Needs, &[&str])] = &[
    ("Bans", VIEW, &["list"]),
    ("Bans", OPERATE, &["add", "remove", "flush"]),
    ("Calls", VIEW, &["list", "show", "explain"]),
    ("Calls", OPERATE, &["trace", "hangup", "change", "start"]),
    ("Cdrs", ADMINISTER, &["export"]),
    ("Cdrs", Needs::Node, &["list_files", "read_file"]),
    ("Certificates", VIEW, &["list"]),
    ("Cluster", VIEW, &["status"]),
    ("Cluster", OPERATE, &["drain", "move_addresses"]),
    ("Cluster", ADMINISTER, &["create_token", "remove", "transfer_leader", "snapshot"]),
    ("Config", VIEW, &["show"]),
    // `check` and `diff` read any file that the request names.
    ("Config", ADMINISTER, &["check", "diff", "reload"]),
    ("Events", VIEW, &["watch"]),
    ("History", VIEW, &["search", "call", "curves", "trunks", "alarms", "registrations", "audit"]),
    ("History", Needs::Node, &["copy"]),
    ("Media", VIEW, &["list"]),
    ("Node", VIEW, &["status", "stats", "top", "refusals"]),
    ("Node", OPERATE, &["drain", "log_level"]),
    ("Registrations", VIEW, &["list", "show"]),
    ("Registrations", OPERATE, &["remove", "set_waiting"]),
    ("Registrations", ADMINISTER, &["import", "export"]),
    ("Routes", VIEW, &["explain"]),
    ("Takeover", VIEW, &["preview_drain"]),
    ("Takeover", Needs::Node, &["hold_ladders"]),
    ("Trunks", VIEW, &["list"]),
    ("Trunks", OPERATE, &["probe", "enable", "disable"]),
    ("Users", VIEW, &["list"]),
    ("Users", ADMINISTER, &["put", "import", "remove", "set", "issue_credentials"]),
];

/// The fields of requests that name the subject of an action. No other field is recorded, because
/// it may hold a password or DTMF digits.
const SUBJECT_FIELDS: [&str; 14] = [
    "id", "name", "user", "aor", "nets", "node", "group", "action", "side", "from", "to", "level",
    "undo", "cluster",
];
/// The most characters of an account, an address or a subject that are recorded.
const TEXT_MAX: usize = 200;

fn needs((service, method): (&str, &str)) -> Option<Needs> {
    let mut rows = METHODS.iter();
    rows.find(|(name, _, methods)| *name == service && methods.contains(&method)).map(|row| row.1)
}

/// Whether a request's permissions are checked: it comes from a console account or another node.
pub(super) fn is_restricted(entrance: Entrance, metadata: &MetadataMap) -> bool {
    entrance != Entrance::Operator || metadata.contains_key(ROLE_KEY)
}

/// Decides whether a request is answered. Returns the entry to [`note`] afterwards, if an account
/// changes something.
///
/// # Errors
/// The answer to a caller that may not use the method.
pub(super) fn admit(
    entrance: Entrance,
    context: &Context,
    method: (&str, &str),
    metadata: &MetadataMap,
    extensions: &Extensions,
    subject: &dyn Fn() -> String,
) -> Result<Option<pb::AuditEntry>, Status> {
    if entrance == Entrance::Members && !is_member(context, extensions) {
        return Err(Status::permission_denied("the caller is not a member of the cluster"));
    }
    let needs = needs(method).unwrap_or(ADMINISTER);
    let Some(role) = metadata.get(ROLE_KEY) else {
        return match (entrance, needs) {
            (Entrance::Operator, _) | (_, VIEW) | (Entrance::Members, Needs::Node) => Ok(None),
            (Entrance::OwnConsole | Entrance::Members, _) => {
                Err(Status::permission_denied("the request names no role"))
            }
        };
    };
    let role = role.to_str().unwrap_or_default().parse::<Role>();
    let role = role.map_err(|error| Status::permission_denied(error.to_string()))?;
    let refusal = match needs {
        VIEW => return Ok(None),
        Needs::Role(needed) if role >= needed => None,
        Needs::Role(needed) => Some(format!("this needs the role {needed}")),
        Needs::Node => Some("only nodes may ask this".to_owned()),
    };
    let account = metadata.get_bin(ACCOUNT_KEY).and_then(|name| name.to_bytes().ok());
    let source = metadata.get(SOURCE_KEY).and_then(|source| source.to_str().ok());
    let action = pb::AuditEntry {
        at_ms: unix_ms(),
        node: context.node().to_string(),
        account: one_line(&String::from_utf8_lossy(&account.unwrap_or_default())),
        source: one_line(source.unwrap_or_default()),
        action: format!("{}.{}", method.0.to_lowercase(), method.1.replace('_', "-")),
        subject: subject(),
        error: String::new(),
    };
    let Some(refusal) = refusal.map(Status::permission_denied) else { return Ok(Some(action)) };
    note(context, action, Some(&refusal));
    Err(refusal)
}

/// A connection may outlive the membership of its caller.
fn is_member(context: &Context, extensions: &Extensions) -> bool {
    let caller = extensions.get::<Caller>().and_then(|caller| caller.node);
    let known = caller.zip(context.cluster.as_ref());
    known.is_some_and(|(node, cluster)| cluster.handle.read(|tables| tables.node(node).is_some()))
}

/// The subject of a request, from its JSON form: `id=8a3f action=hold`.
pub(super) fn subject(request: Value) -> String {
    let word = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let fields = SUBJECT_FIELDS.into_iter().filter_map(|field| match &request[field] {
        Value::Bool(true) => Some(field.to_owned()),
        Value::String(text) if !text.is_empty() => Some(format!("{field}={text}")),
        Value::Number(number) => Some(format!("{field}={number}")),
        Value::Array(items) => {
            let words: Vec<String> = items.iter().take(TEXT_MAX).map(word).collect();
            Some(format!("{field}={}", words.join(",")))
        }
        // A nested message may hold secrets beside its name.
        Value::Object(inner) => inner.get("name").map(|name| format!("{field}={}", word(name))),
        Value::Null | Value::Bool(false) | Value::String(_) => None,
    });
    one_line(&fields.collect::<Vec<_>>().join(" "))
}

/// A short text that cannot forge a line of the log.
fn one_line(text: &str) -> String {
    sbc_files::printable::line(text).chars().take(TEXT_MAX).collect()
}

/// Writes an audit entry to the log, the event stream and history.
pub(super) fn note(context: &Context, mut entry: pb::AuditEntry, failure: Option<&Status>) {
    entry.error = failure.map(|status| one_line(status.message())).unwrap_or_default();
    let pb::AuditEntry { account, source, action, subject, error, .. } = &entry;
    tracing::info!(%account, %source, %action, %subject, %error, "an action in the console");
    context.events.publish("console.action", || {
        let details =
            [("source", source), ("action", action), ("subject", subject), ("error", error)];
        (account.clone(), details.map(|(key, value)| (key, value.clone())).into())
    });
    if let Some(history) = &context.history {
        history.add(pb::HistoryCopy { audit: vec![entry], ..pb::HistoryCopy::default() });
    }
}

#[cfg(test)]
mod tests {
    use prost::Message;
    use serde_json::json;

    use super::*;

    // The parts of protobuf's descriptors that name services and methods.
    #[derive(Message)]
    struct Files {
        #[prost(message, repeated, tag = "1")]
        files: Vec<File>,
    }

    #[derive(Message)]
    struct File {
        #[prost(string, tag = "2")]
        package: String,
        #[prost(message, repeated, tag = "6")]
        services: Vec<Service>,
    }

    #[derive(Message)]
    struct Service {
        #[prost(string, tag = "1")]
        name: String,
        #[prost(message, repeated, tag = "2")]
        methods: Vec<Method>,
    }

    #[derive(Message)]
    struct Method {
        #[prost(string, tag = "1")]
        name: String,
    }

    #[test]
    fn every_method_of_the_api_has_one_role() {
        let files = Files::decode(sbc_proto::DESCRIPTORS).unwrap().files;
        let admin = files.iter().filter(|file| file.package == "sbc.admin.v1");
        let services: Vec<&Service> = admin.flat_map(|file| &file.services).collect();
        assert!(services.len() > 10);
        for service in services {
            let rows = METHODS.iter().filter(|(name, _, _)| *name == service.name);
            let listed: Vec<String> =
                rows.flat_map(|row| row.2).map(|name| name.replace('_', "")).collect();
            for method in &service.methods {
                let count =
                    listed.iter().filter(|name| **name == method.name.to_lowercase()).count();
                assert_eq!(count, 1, "{}.{} in METHODS", service.name, method.name);
            }
        }
    }

    #[test]
    fn a_subject_has_no_secrets_and_no_line_ends() {
        let request = json!({
            "id": "8a\n3f", "side": "", "nets": ["192.0.2.1", "192.0.2.2"], "undo": true, "cluster": false,
            "user": { "name": "alice", "ha1": "secret" }, "keys": "1234", "toml": "password",
        });
        assert_eq!(subject(request), "id=8a 3f user=alice nets=192.0.2.1,192.0.2.2 undo");
    }
}
