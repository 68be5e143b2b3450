//! Access control of the API: checks the role that a method needs, and names the requests to audit.
//!
//! A client on the socket or on the endpoint with mutual TLS may do everything. A console names the
//! account and its role in the metadata of each request, and the node that answers checks that role
//! again. A role may name a tenant, to which `tenant/` then confines the request. Every method that needs more than the role `view` is audited, whoever calls it.

use std::sync::Arc;

use sbc_console::{RECORDINGS_KEY, ROLE_KEY, Rights, Role, UnknownRole};
use sbc_runtime::Context;
use sbc_runtime::audit::{Actor, Change, Via};
use serde::Serialize;
use serde_json::Value;
use tonic::metadata::MetadataMap;
use tonic::{Extensions, Request, Status};

use crate::actor;
use crate::method::{Method, Needs};
use crate::tenant::Tenant;

/// The endpoint on which a request has arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Entrance {
    /// The socket, or the endpoint with mutual TLS.
    Operator,
    /// The console of this node.
    OwnConsole,
    /// The cluster's port.
    Members,
    /// The endpoint for tenants' tokens, which gives each request its role.
    Tenants,
}

/// The fields of requests that name the subject of an action. No other field is recorded, because
/// it may hold a password or DTMF digits.
const SUBJECT_FIELDS: &[&str] = &[
    "id",
    "section",
    "name",
    "role",
    "tenant",
    "user",
    "aor",
    "net",
    "nets",
    "node",
    "group",
    "action",
    "side",
    "from",
    "to",
    "sound",
    "level",
    "path",
    "create",
    "undo",
    "cluster",
    "scope",
    "format",
    "part",
    "dry_run",
    "replace",
    "version",
    "numbers",
    "callers",
    "accept_losses",
    "personal",
    "queue",
    "party",
    "calls_max",
    "audio",
];
/// The settings of a user. They are recorded also if empty or false, which turns them off.
const SETTING_FIELDS: &[&str] = &[
    "forward",
    "forward_busy",
    "forward_no_answer",
    "forward_offline",
    "do_not_disturb",
    "ring_s",
    "ring_time",
];
/// The lists of an import. Only their length is recorded.
const COUNTED_FIELDS: &[&str] = &["users", "registrations"];
/// The most items of a list that are recorded.
const ITEMS_MAX: usize = 10;

/// Whether a request's permissions are checked: it comes from a console account or another node.
pub(crate) fn is_restricted(entrance: Entrance, metadata: &MetadataMap) -> bool {
    entrance != Entrance::Operator || metadata.contains_key(ROLE_KEY)
}

/// The decision about a request.
pub(crate) struct Verdict {
    /// The answer to a caller that may not use the method.
    pub(crate) refusal: Option<Status>,
    /// The change to audit with its outcome; `None` if the request only reads.
    pub(crate) change: Option<Change>,
    /// The tenant that the caller is bound to.
    pub(crate) tenant: Option<String>,
}

/// Whether a domain is a tenant of any cell of the fleet. A console here may serve its accounts.
pub(crate) fn is_tenant_of_fleet(context: &Context, domain: &str) -> bool {
    let running = context.running.load();
    let has_tenants = running.config.registrar.as_ref().is_some_and(|it| it.policy.tenants);
    let fleet = running.config.routing.fleet.as_ref();
    has_tenants && fleet.is_some_and(|fleet| fleet.cell_of_tenant(domain).is_some())
}

/// Whether a domain is a tenant that lives in this cluster.
pub fn is_tenant(context: &Arc<Context>, domain: &str) -> bool {
    Tenant::of(context, domain).is_ok()
}

/// The rights that a request names.
fn rights(metadata: &MetadataMap) -> Option<Result<Rights, UnknownRole>> {
    Some(metadata.get(ROLE_KEY)?.to_str().unwrap_or_default().parse())
}

/// Decides whether a request is answered, and whether it is audited.
pub(crate) fn judge<Q: Serialize, R>(
    entrance: Entrance,
    context: &Context,
    name: (&str, &str),
    method: &Method<Q, R>,
    request: &Request<Q>,
) -> Verdict {
    let untyped = UntypedRequest {
        name,
        needs: method.needs,
        hears_audio: (method.hears_audio)(request.get_ref()),
        is_audited: method.is_audited,
        metadata: request.metadata(),
        extensions: request.extensions(),
        only_asks: &|| (method.only_asks)(request.get_ref()),
        to_json: &|| serde_json::to_value(request.get_ref()).unwrap_or_default(),
    };
    verdict(entrance, context, &untyped)
}

/// A request and its method without their types, so that [`verdict`] is compiled once.
struct UntypedRequest<'a> {
    name: (&'a str, &'a str),
    needs: Needs,
    hears_audio: bool,
    is_audited: bool,
    metadata: &'a MetadataMap,
    extensions: &'a Extensions,
    only_asks: &'a dyn Fn() -> bool,
    to_json: &'a dyn Fn() -> Value,
}

fn verdict(entrance: Entrance, context: &Context, request: &UntypedRequest<'_>) -> Verdict {
    let UntypedRequest { name, metadata, extensions, .. } = *request;
    let node = (entrance == Entrance::Members).then(|| actor::node(context, extensions));
    let refusal = match &node {
        Some(Actor { account: None, .. }) => {
            Some("the caller is not a member of the cluster".to_owned())
        }
        Some(_) | None if request.hears_audio => missing_right(entrance, request.needs, metadata)
            .or_else(|| missing_right(entrance, Needs::Recordings, metadata)),
        Some(_) | None => missing_right(entrance, request.needs, metadata),
    };
    let refusal =
        refusal.map(Status::permission_denied).or_else(|| refusal_of_witness(context, name));
    // Nodes copy data to each other, and pass on queries that are audited where they were made.
    let is_routine = node.is_some() && refusal.is_none() && !metadata.contains_key(ROLE_KEY);
    let only_asks = refusal.is_none() && (request.only_asks)();
    let tenant = rights(metadata).and_then(|rights| rights.ok()?.tenant);
    if !request.is_audited || is_routine || only_asks {
        return Verdict { refusal, change: None, tenant };
    }
    let actor = match (node, entrance) {
        (Some(node), _) if node.account.is_none() || !metadata.contains_key(ROLE_KEY) => node,
        (_, Entrance::Members | Entrance::OwnConsole) => actor::account(Via::Console, metadata),
        (_, Entrance::Tenants) => actor::account(Via::Grpc, metadata),
        (_, Entrance::Operator) if metadata.contains_key(ROLE_KEY) => {
            actor::account(actor::operator(extensions).via, metadata)
        }
        (_, Entrance::Operator) => actor::operator(extensions),
    };
    let action = format!("{}.{}", name.0.to_lowercase(), name.1.replace('_', "-"));
    let subject = subject(&(request.to_json)());
    Verdict { refusal, change: Some(Change { actor, action, subject }), tenant }
}

/// A witness has none of the cluster's configuration, so it could neither check a change nor answer for
/// calls or users.
fn refusal_of_witness(context: &Context, name: (&str, &str)) -> Option<Status> {
    let is_about_itself = matches!(
        name,
        ("Node" | "Cluster" | "Events" | "Config" | "Support", _)
            | ("Takeover", "preview_drain")
            | ("History", "alarms")
    );
    if is_about_itself || !context.cluster.as_ref()?.is_witness {
        return None;
    }
    Some(refused_by_witness())
}

pub(crate) fn refused_by_witness() -> Status {
    Status::failed_precondition("this member is a witness: ask a node that takes calls")
}

/// The reason why a known caller may not use a method.
fn missing_right(entrance: Entrance, needs: Needs, metadata: &MetadataMap) -> Option<String> {
    let Some(rights) = rights(metadata) else {
        return match (entrance, needs) {
            (Entrance::Operator, _) | (Entrance::Members, Needs::Node) => None,
            (Entrance::OwnConsole | Entrance::Members, Needs::Role(Role::View)) => None,
            (Entrance::OwnConsole | Entrance::Members | Entrance::Tenants, _) => {
                Some("the request names no role".to_owned())
            }
        };
    };
    match (rights.map(|rights| rights.role), needs) {
        (Err(unknown), _) => Some(unknown.to_string()),
        (Ok(role), Needs::Role(needed)) if role >= needed => None,
        (Ok(_), Needs::Role(needed)) => Some(format!("this needs the role {needed}")),
        (Ok(_), Needs::Recordings) if metadata.contains_key(RECORDINGS_KEY) => None,
        (Ok(_), Needs::Recordings) => Some("this needs the right recordings".to_owned()),
        (Ok(_), Needs::Node) => Some("only nodes may ask this".to_owned()),
    }
}

/// The subject of a request, from its JSON form: `id=8a3f action=hold`.
pub fn subject(request: &Value) -> String {
    let word = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let names = SUBJECT_FIELDS.iter().filter_map(|&field| match &request[field] {
        Value::Bool(true) => Some(field.to_owned()),
        Value::String(text) if !text.is_empty() => Some(format!("{field}={text}")),
        Value::Number(number) => Some(format!("{field}={number}")),
        Value::Array(items) => {
            let mut words: Vec<String> = items.iter().take(ITEMS_MAX).map(word).collect();
            if items.len() > ITEMS_MAX {
                words.push(format!("and {} more", items.len() - ITEMS_MAX));
            }
            Some(format!("{field}={}", words.join(",")))
        }
        // A nested message may hold secrets beside its name.
        Value::Object(inner) => inner.get("name").map(|name| format!("{field}={}", word(name))),
        Value::Null | Value::Bool(false) | Value::String(_) => None,
    });
    let settings = SETTING_FIELDS.iter().filter(|&&field| !request[field].is_null());
    let settings = settings.map(|&field| format!("{field}={}", word(&request[field])));
    let counts = COUNTED_FIELDS.iter().filter_map(|&field| {
        let count = request[field].as_array()?.len();
        (count > 0).then(|| format!("{field}={count}"))
    });
    let edits = request.get("edits").map(edits);
    edits.into_iter().chain(names).chain(settings).chain(counts).collect::<Vec<_>>().join(" ")
}

/// The edits of provisioning in words, without the keys of trunks, which may hold passwords:
/// `set trunk acme, set number +4930 to acme`.
pub(crate) fn edits(edits: &Value) -> String {
    let edits = edits.as_array().map_or(&[][..], Vec::as_slice);
    let named = edits.iter().take(ITEMS_MAX).map(|edit| {
        let verb = if edit["remove"] == true { "remove" } else { "set" };
        let parts = [("", "kind"), ("", "name"), ("to ", "to"), ("fallback ", "fallback")];
        let parts = parts.into_iter().filter_map(|(word, field)| {
            let text = edit[field].as_str().filter(|text| !text.is_empty())?;
            Some(format!(" {word}{text:.64}"))
        });
        format!("{verb}{}", parts.collect::<String>())
    });
    let more = (edits.len() > ITEMS_MAX).then(|| format!("and {} more", edits.len() - ITEMS_MAX));
    named.chain(more).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use sbc_proto::admin::v1 as pb;
    use serde_json::json;

    use super::*;

    #[test]
    fn no_role_and_no_other_node_gets_a_recording_without_its_right() {
        let refusal = |entrance, keys: &[(&'static str, &'static str)]| {
            let mut metadata = MetadataMap::new();
            for (key, value) in keys {
                metadata.insert(*key, value.parse().unwrap());
            }
            missing_right(entrance, Needs::Recordings, &metadata)
        };
        for entrance in [Entrance::OwnConsole, Entrance::Members] {
            assert!(refusal(entrance, &[]).is_some());
            assert!(refusal(entrance, &[(ROLE_KEY, "administer")]).is_some());
            assert_eq!(refusal(entrance, &[(ROLE_KEY, "view"), (RECORDINGS_KEY, "yes")]), None);
        }
        assert_eq!(refusal(Entrance::Operator, &[]), None);
    }

    #[test]
    fn the_subject_of_an_erasure_has_no_number() {
        let request = pb::EraseRequest { number: "+49301234567".to_owned(), dry_run: true };
        assert_eq!(subject(&json!(request)), "dry_run");
    }

    #[test]
    fn the_subject_of_provisioning_has_neither_keys_nor_all_rows() {
        let (kind, name, json) = ("trunk".into(), "acme".into(), "{\"password\": 1}".into());
        let edits = vec![pb::ProvisionEdit { kind, name, json, ..Default::default() }];
        let request = pb::ProvisionRequest { edits, dry_run: true, ..Default::default() };
        assert_eq!(subject(&json!(request)), "set trunk acme dry_run");
        let numbers = vec![pb::ProvisionedNumber::default(); 3];
        let import = pb::ImportNumbersRequest { numbers, replace: true, ..Default::default() };
        assert_eq!(subject(&json!(import)), "replace numbers=3");
    }

    #[test]
    fn a_subject_names_what_changes_and_has_no_secrets() {
        let request = json!({
            "id": "8a3f", "side": "", "nets": ["192.0.2.1", "192.0.2.2"], "undo": true, "cluster": false,
            "user": { "name": "alice", "ha1": "secret" }, "keys": "1234", "toml": "password",
            "forward": "", "forward_busy": null, "do_not_disturb": false, "users": [{ "ha1": "secret" }],
        });
        let named = "id=8a3f user=alice nets=192.0.2.1,192.0.2.2 undo";
        assert_eq!(subject(&request), format!("{named} forward= do_not_disturb=false users=1"));
    }
}
