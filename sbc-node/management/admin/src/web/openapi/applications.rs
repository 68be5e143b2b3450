//! Describes the requests of applications.

use serde_json::{Value, json};

use super::messages::reference;
use super::operation::{Operation, object, string, whole};

/// The protobuf messages that are their replies.
pub(super) const MESSAGES: &[&str] = &[
    "ListCallsReply",
    "ShowCallReply",
    "StartCallReply",
    "UserSettings",
    "IssueCredentialsReply",
    "SearchCallsReply",
    "NodeEvent",
    "ListQueuesReply",
    "AgentInfo",
    "QueueReport",
];

const ACTIONS: &[&str] = &[
    "hangup",
    "hold",
    "resume",
    "transfer",
    "replace",
    "play",
    "gather",
    "listen",
    "keys",
    "stop",
    "record",
    "record-pause",
    "record-resume",
    "record-stop",
];

const JSON: &str = "application/json";

pub(super) fn operations() -> Vec<Operation> {
    [calls(), users(), queues(), past()].into_iter().flatten().collect()
}

fn calls() -> Vec<Operation> {
    let change = json!({
        "side": { "enum": ["caller", "callee", ""] },
        "to": string(),
        "sound": string(),
        "repeat": { "type": "boolean" },
        "count": whole(u32::MAX),
        "end-key": string(),
        "timeout-ms": whole(u32::MAX),
        "keys": string(),
        "by": string(),
    });
    let start = json!({
        "from": { "type": "string", "description": "The user whose phones ring first." },
        "to": string(),
        "trunk": { "type": "string", "description": "In place of from: the trunk of a bot." },
        "caller": { "type": "string", "description": "With trunk: the calling number." },
        "headers": { "type": "object", "additionalProperties": string() },
        "parameters": { "type": "object", "additionalProperties": string() },
    });
    vec![
        Operation::new("listCalls", "GET /v1/calls", "The calls of the node")
            .query("filter", string(), "Only calls whose id, users or trunks contain this.")
            .reply(200, reference("ListCallsReply")),
        Operation::new("startCall", "POST /v1/calls", "Call a party for a user or for a voice bot")
            .body(object(&["to"], start))
            .reply(202, reference("StartCallReply")),
        Operation::new("getCall", "GET /v1/calls/{id}", "One call with its legs and media")
            .segment("id", string(), "The call.")
            .reply(200, reference("ShowCallReply")),
        Operation::new("changeCall", "POST /v1/calls/{id}/{action}", "Begin a change of a call")
            .segment("id", string(), "The call.")
            .segment("action", json!({ "enum": ACTIONS }), "Events report its result.")
            .body_of(JSON, object(&[], change))
            .reply_of(202, None),
        Operation::new("watchEvents", "GET /v1/events", "The events of the node, as they happen")
            .query("kinds", string(), "Prefixes of kinds, separated by commas.")
            .query("after", string(), "Resume after the event with this id.")
            .header("Last-Event-ID", string(), "Takes the place of after.")
            .reply_of(
                200,
                Some((
                    "text/event-stream",
                    json!({ "type": "string", "description": "The data of each is a NodeEvent." }),
                )),
            ),
    ]
}

fn users() -> Vec<Operation> {
    let target = json!({ "type": ["string", "null"], "description": "Empty: no forwarding." });
    let settings = json!({
        "forward": target,
        "forward-busy": target,
        "forward-no-answer": target,
        "forward-offline": target,
        "do-not-disturb": { "type": ["boolean", "null"] },
        "ring-time": { "type": ["integer", "null"], "minimum": 0, "maximum": 600 },
    });
    let of_user = |id, request, summary| {
        Operation::new(id, request, summary).segment("name", string(), "The user.")
    };
    vec![
        of_user("getUser", "GET /v1/users/{name}", "The call forwarding and DND of a user")
            .reply(200, reference("UserSettings")),
        of_user("setUser", "POST /v1/users/{name}", "Change the settings that are given")
            .body_of(JSON, object(&[], settings))
            .reply(200, reference("UserSettings")),
        of_user(
            "issueCredentials",
            "POST /v1/users/{name}/credentials",
            "Time-limited credentials",
        )
        .body_of(JSON, object(&[], json!({ "seconds": whole(604_800_u32) })))
        .reply(200, reference("IssueCredentialsReply")),
        of_user("setWaiting", "POST /v1/users/{name}/waiting", "Set the user's MWI")
            .body_of(JSON, object(&[], json!({ "new": whole(u32::MAX), "old": whole(u32::MAX) })))
            .reply_of(202, None),
    ]
}

fn queues() -> Vec<Operation> {
    let switch = json!({ "type": ["boolean", "null"] });
    let of_period = |id, request, summary| {
        Operation::new(id, request, summary)
            .query("name", string(), "Only this queue.")
            .query("from", string(), "The beginning of the period, as 2026-12-21T10:00:00.000Z.")
            .query("to", string(), "The end of the period.")
    };
    let tables = json!({ "enum": ["queues", "agents", "abandoned"] });
    vec![
        of_period(
            "reportQueues",
            "GET /v1/queues/report",
            "Service level, agents and lost callers",
        )
        .query("limit", whole(u32::MAX), "The most abandoned calls.")
        .reply(200, reference("QueueReport")),
        of_period("exportQueues", "GET /v1/export/queues/{table}", "A table of that report as CSV")
            .segment("table", tables, "The part of the report.")
            .reply_of(200, Some(("text/csv", json!({})))),
        Operation::new(
            "listQueues",
            "GET /v1/queues",
            "The queues, agents and park slots of the cluster",
        )
        .query("name", string(), "Only this queue or slot.")
        .query("limit", whole(u32::MAX), "The most callers of each queue.")
        .reply(200, reference("ListQueuesReply")),
        Operation::new("setAgent", "POST /v1/agents/{name}", "Log an agent in or out, or pause it")
            .segment("name", string(), "The agent.")
            .body_of(
                JSON,
                object(&[], json!({ "logged-in": switch, "queue": string(), "paused": switch })),
            )
            .reply(200, reference("AgentInfo")),
    ]
}

fn past() -> Vec<Operation> {
    let file = |kind| Some((kind, Value::Object(serde_json::Map::new())));
    vec![
        with_filters(Operation::new("searchCalls", "GET /v1/history", "Past calls of the cluster"))
            .reply(200, reference("SearchCallsReply")),
        with_filters(Operation::new("exportSearch", "GET /v1/export/search", "Past calls as CSV"))
            .reply_of(200, file("text/csv")),
        Operation::new("exportCall", "GET /v1/export/calls/{id}/{format}", "A call as a file")
            .segment("id", string(), "The call.")
            .segment("format", json!({ "enum": ["pcap", "text"] }), "The kind of file.")
            .reply_of(200, file("application/octet-stream")),
    ]
}

fn with_filters(operation: Operation) -> Operation {
    operation
        .query("from", string(), "The beginning of the period, as 2026-12-21T10:00:00.000Z.")
        .query("to", string(), "The end of the period.")
        .query("number", string(), "The number of either side.")
        .query("caller", string(), "The number of the caller.")
        .query("called", string(), "The number that was called.")
        .query("trunk", string(), "The trunk of either side.")
        .query("user", string(), "The user of either side.")
        .query("address", string(), "The IP address of either side.")
        .query("outcome", string(), "The outcome of the call.")
        .query("status", whole(u32::MAX), "The final status.")
        .query("cause", string(), "The cause of the end.")
        .query("score-below", json!({ "type": "number" }), "A MOS below this.")
        .query("limit", whole(u32::MAX), "The most calls of a page.")
        .query("page", string(), "The token of the next page, from the reply before.")
}
