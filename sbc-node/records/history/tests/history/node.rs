//! The history of one node, and records to fill it with.

use std::time::{Duration, Instant};

use sbc_files::time::Utc;
use sbc_history::{Added, Record, Settings, Writer, merge};
use sbc_proto::admin::v1 as pb;
use serde_json::{Value, json};
use tempfile::TempDir;

pub(crate) const MINUTE: u64 = 60_000;
pub(crate) const HOUR: u64 = 60 * MINUTE;
pub(crate) const DAY: u64 = 24 * HOUR;
/// The beginning of 2026-12-21.
pub(crate) const TODAY: u64 = 20_808 * DAY;
pub(crate) const NOW: u64 = TODAY + 12 * HOUR;
pub(crate) const TODAYS_FILE: &str = "2026-12-21.sqlite";

pub(crate) fn later() -> Instant {
    Instant::now() + Duration::from_secs(600)
}

pub(crate) struct Node {
    pub(crate) writer: Writer,
    pub(crate) settings: Settings,
    _directory: TempDir,
}

impl Node {
    pub(crate) fn new(name: &str) -> Node {
        Node::with(name, |_| {})
    }

    pub(crate) fn with(name: &str, change: impl FnOnce(&mut Settings)) -> Node {
        let directory = tempfile::tempdir().unwrap();
        let mut settings = Settings {
            directory: directory.path().join("history"),
            node: name.to_owned(),
            days: 30,
            max_bytes: u64::MAX,
            rate: 0,
            copies: true,
        };
        change(&mut settings);
        Node {
            writer: Writer::open(settings.clone(), NOW).unwrap(),
            settings,
            _directory: directory,
        }
    }

    /// Stops the writer, lets `meanwhile` change settings or files, and starts it again.
    pub(crate) fn restart(self, meanwhile: impl FnOnce(&mut Settings)) -> Node {
        let Node { writer, mut settings, _directory } = self;
        drop(writer);
        meanwhile(&mut settings);
        Node { writer: Writer::open(settings.clone(), NOW).unwrap(), settings, _directory }
    }

    pub(crate) fn add(&mut self, records: &[Value]) -> Added {
        let lines: Vec<String> = records.iter().map(Value::to_string).collect();
        self.writer.add_records(NOW, &Record::parse_all(&lines), b"position").unwrap()
    }

    pub(crate) fn copy_to(&mut self, holder: &mut Node) {
        while let Some(outgoing) = self.writer.outgoing(&holder.settings.node).unwrap() {
            holder.writer.add_copy(NOW, &outgoing.copy).unwrap();
            self.writer.confirm(outgoing.receipt).unwrap();
        }
    }
}

/// Defines a function that asks each node and merges the replies, as the gRPC service does.
macro_rules! ask {
    ($($name:ident: $request:ident -> $reply:ident,)*) => {$(
        pub(crate) fn $name(nodes: &[&Node], request: &pb::$request) -> pb::$reply {
            let replies = nodes.iter().map(|node| node.writer.reader().$name(request, later()));
            merge::$name(request, replies.map(Result::unwrap).collect())
        }
    )*};
}

ask! {
    search: SearchCallsRequest -> SearchCallsReply,
    call: PastCallRequest -> PastCallReply,
    curves: CurvesRequest -> CurvesReply,
    trunks: TrunkSumsRequest -> TrunkSumsReply,
    alarms: AlarmsRequest -> AlarmsReply,
    registrations: PastEventsRequest -> RegistrationChangesReply,
    audit: PastEventsRequest -> AuditReply,
}

/// The ids of the calls that a search finds.
pub(crate) fn found(
    nodes: &[&Node],
    fill: impl FnOnce(&mut pb::SearchCallsRequest),
) -> Vec<String> {
    let mut request = pb::SearchCallsRequest::default();
    fill(&mut request);
    let reply = search(nodes, &request);
    assert_eq!(reply.coverage, Some(pb::Coverage::default()));
    reply.calls.into_iter().map(|call| call.id).collect()
}

pub(crate) fn by_id(nodes: &[&Node], id: &str) -> pb::PastCallReply {
    call(nodes, &pb::PastCallRequest { id: id.to_owned(), local: false })
}

/// The totals of all calls of all times.
pub(crate) fn total(nodes: &[&Node]) -> pb::CallSums {
    trunks(nodes, &pb::TrunkSumsRequest::default()).total.unwrap()
}

fn time(at_ms: u64) -> String {
    Utc(at_ms).to_string()
}

pub(crate) fn with(mut record: Value, changes: Value) -> Value {
    for (key, value) in changes.as_object().unwrap() {
        record[key] = value.clone();
    }
    record
}

/// A good call of a minute from `pbx` to `carrier`.
pub(crate) fn answered(id: &str, at_ms: u64) -> Value {
    json!({
        "call": id, "node": "sbc1", "started": time(at_ms), "ringing": time(at_ms + 1_000),
        "answered": time(at_ms + 5_000), "ended": time(at_ms + 65_000), "duration_ms": 60_000,
        "from": "sip:+4930111222@pbx.example", "dialled_number": "0401234567",
        "called_number": "+49401234567", "trunk": "carrier",
        "a": { "trunk": "pbx", "peer": "10.0.0.20:5060", "call_id": format!("{id}@pbx") },
        "b": { "trunk": "carrier", "peer": "198.51.100.2:5060", "call_id": format!("{id}@sbc") },
        "attempts": [{ "trunk": "carrier", "peer": "198.51.100.2:5060", "status": 200 }],
        "status": 200, "reason": "OK", "ended_by": "caller", "hangup": "the caller hung up",
        "media": [{
            "a": { "packets": 3_000, "lost": 0, "jitter_us": 500, "mos": 4.41 },
            "b": { "packets": 2_990, "lost": 10, "jitter_us": 2_000, "mos": 4.2 },
        }],
    })
}

/// A call that `carrier` has refused.
pub(crate) fn refused(id: &str, at_ms: u64, status: u32) -> Value {
    let attempt = json!({
        "trunk": "carrier", "peer": "198.51.100.2:5060", "status": status,
        "failure": format!("answered {status}"),
    });
    let changes = json!({
        "ringing": null, "answered": null, "duration_ms": 0, "media": [], "attempts": [attempt],
        "status": status, "ended_by": "callee",
    });
    with(answered(id, at_ms), changes)
}

/// An answered call that was tried at `alpha` first, where both peers failed.
pub(crate) fn failed_over(id: &str, at_ms: u64) -> Value {
    let attempts = json!([
        { "trunk": "alpha", "peer": "[2001:db8::1]:5060", "status": 408, "cause": "silent", "failure": "silent" },
        { "trunk": "alpha", "peer": "192.0.2.2:5060", "status": 503, "failure": "answered 503", "said": "Full" },
        { "trunk": "carrier", "peer": "198.51.100.2:5060", "status": 200 },
    ]);
    with(answered(id, at_ms), json!({ "attempts": attempts }))
}

/// A ladder with a message at each of these times.
pub(crate) fn ladder(call: &str, times_ms: &[u64]) -> pb::HistoryCopy {
    let event = |at_ms: &u64| pb::TraceEvent {
        at_ms: *at_ms,
        call: call.to_owned(),
        message: "INVITE sip:1@example.net SIP/2.0\r\n".into(),
        ..Default::default()
    };
    let ladder =
        pb::StoredLadder { call: call.to_owned(), events: times_ms.iter().map(event).collect() };
    pb::HistoryCopy { ladders: vec![ladder], ..Default::default() }
}
