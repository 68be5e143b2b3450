//! The data of the fake nodes: one of everything. All text that a stranger could choose is hostile.

use sbc_files::time::{Utc, unix_ms};
use sbc_proto::admin::v1 as pb;
use serde_json::json;
use tonic::Status;

use crate::fake::FakeNode;

/// Breaks out of text, of an attribute, and of an SVG, unless it is escaped.
pub(crate) const HOSTILE: &str = "\"'></svg><script>alert(1)</script>";
pub(crate) const PAST_CALL: &str = "8a3f5c0e9b1d2746";
/// It is up on the second node.
pub(crate) const LIVE_CALL: &str = "00000000000000aa";

fn hostile(text: &str) -> String {
    format!("{text}{HOSTILE}")
}

pub(crate) fn teach(node: &FakeNode) {
    teach_state(node);
    teach_tables(node);
    teach_calls(node);
    teach_history(node);
    teach_changes(node);
    teach_provisioning(node);
    teach_queues(node);
}

fn teach_queues(node: &FakeNode) {
    node.on("Queues/Report", |_: pb::QueueReportRequest| {
        let queue = pb::QueueFigures {
            name: "600@x".to_owned(),
            service_level: Some(75.0),
            target_ms: 20_000,
            ..Default::default()
        };
        let lost = pb::AbandonedCall { caller_name: hostile(""), ..Default::default() };
        Ok(pb::QueueReport { queues: vec![queue], abandoned: vec![lost], ..Default::default() })
    });
    node.on("Entries/List", |_: pb::ListEntriesRequest| {
        let entry = |section: &str, name: &str, keys: serde_json::Value| pb::DocumentEntry {
            section: section.to_owned(),
            name: name.to_owned(),
            json: keys.to_string(),
        };
        let entries = vec![
            entry("queue", "600", json!({ "agents": ["10", "11"], "fallback": hostile("") })),
            entry("ring-group", "500", json!({ "members": "10", "fallback": hostile("") })),
            entry("sound", "music", json!({ "file": "music.wav" })),
            entry("route", "out", json!({ "source": hostile(""), "target": "alpha" })),
            entry("route", "bar", json!({ "source": "pbx", "ruri": "+53", "reject": 403 })),
        ];
        Ok(pb::ListEntriesReply { version: 42, entries })
    });
    node.on("Entries/Plan", |_: pb::ChangeEntryRequest| Ok(pb::ConfigChange::default()));
    node.on("Entries/Change", |_: pb::ChangeEntryRequest| Ok(pb::ChangeEntryReply::default()));
    node.on("Entries/Upload", |_: pb::UploadSoundRequest| Ok(pb::ChangeEntryReply::default()));
}

fn load() -> pb::NodeLoad {
    let disk = pb::DiskUse {
        path: hostile("/var/lib/sbc"),
        contents: vec!["history".into()],
        bytes: 20 << 30,
        free_bytes: 1 << 30,
    };
    pb::NodeLoad {
        calls_per_second: 1.5,
        cpu: 1.0,
        cores: 4,
        memory_bytes: 512 << 20,
        memory_limit_bytes: 1 << 30,
        disks: vec![disk],
        media_ports: vec![pb::MediaPortUse { pairs: 100, used_pairs: 14, ..Default::default() }],
    }
}

fn teach_state(node: &FakeNode) {
    node.on("Node/Status", |_: pb::StatusRequest| {
        Ok(pb::StatusReply {
            state: "running".into(),
            calls: 7,
            version: hostile("1.0"),
            load: Some(load()),
            ..Default::default()
        })
    });
    node.on("Cluster/Status", |_: pb::ClusterStatusRequest| {
        let member = |id, name: &str| pb::ClusterNode {
            id,
            name: name.into(),
            state: "up".into(),
            ..Default::default()
        };
        Ok(pb::ClusterStatusReply {
            quorum: true,
            leader: 1,
            nodes: vec![member(1, "n1"), member(2, "n2")],
            addresses: vec![pb::FloatingAddress {
                address: "192.0.2.100".into(),
                group: 0,
                holder: 2,
            }],
            ..Default::default()
        })
    });
    node.on("Trunks/List", |_: pb::ListTrunksRequest| {
        let peer =
            pb::TrunkPeer { address: "192.0.2.7".into(), state: "up".into(), problem: hostile("") };
        let trunk = |name| pb::TrunkStatus {
            name,
            state: "up".into(),
            enabled: true,
            calls: 2,
            peers: vec![peer.clone()],
            ..Default::default()
        };
        Ok(pb::ListTrunksReply { trunks: vec![trunk("alpha".into()), trunk(hostile("beta"))] })
    });
    node.on("Node/Stats", |request: pb::StatsRequest| {
        let labels = r#"trunk="alpha",peer="192.0.2.7""#.into();
        let value = (unix_ms() / 1_000 + 12 * 86_400) as f64;
        Ok(pb::StatsReply { stats: vec![pb::Stat { name: request.filter, labels, value }] })
    });
    node.on("Takeover/PreviewDrain", |_: pb::PreviewDrainRequest| {
        let consequences = vec!["7 calls move to n1.".into()];
        Ok(pb::PreviewDrainReply { consequences, ..Default::default() })
    });
    node.on("Node/Refusals", |_: pb::RefusalsRequest| {
        let refusal = pb::Refusal {
            method: "REGISTER".into(),
            from: hostile("mallory"),
            source: "192.0.2.66:5060".into(),
            reason: "wrong password".into(),
            ..Default::default()
        };
        Ok(pb::RefusalsReply { refusals: vec![refusal] })
    });
    node.on("Bans/List", |request: pb::ListBansRequest| {
        let ban = pb::BanInfo {
            net: "192.0.2.66".into(),
            reason: "scanner".into(),
            ..Default::default()
        };
        let bans = match request.address.as_str() {
            "" => vec![pb::BanInfo { by: hostile("list"), ..ban }],
            address if address == ban.net => vec![ban],
            _ => Vec::new(),
        };
        Ok(pb::ListBansReply {
            bans,
            total: 250,
            offset: Some(request.offset),
            ..Default::default()
        })
    });
    let connected = node.name == "n2";
    node.on("Registrations/List", move |_: pb::ListRegistrationsRequest| {
        let contacts = vec![pb::RegisteredContact {
            uri: hostile("sip:a@x"),
            connected,
            ..Default::default()
        }];
        let user = pb::Registration { aor: hostile("alice@example.net"), shard: 0, contacts };
        Ok(pb::ListRegistrationsReply { total: 1, registrations: vec![user] })
    });
    node.on("Config/Show", |_: pb::ShowConfigRequest| {
        Ok(pb::ShowConfigReply { toml: hostile("[node]\n# "), ..Default::default() })
    });
}

fn teach_tables(node: &FakeNode) {
    node.on("Users/List", |request: pb::ListUsersRequest| {
        let settings = pb::UserSettings { forward_busy: "4711".into(), ..Default::default() };
        let user = pb::UserEntry {
            name: "j%C3%BCrgen".into(),
            addresses: vec![hostile("j@example.net")],
            settings: Some(settings),
            ..Default::default()
        };
        let offset = Some(request.offset);
        Ok(pb::ListUsersReply { total: 1, users: vec![user], offset, ..Default::default() })
    });
    node.on("Routes/List", |_: pb::ListRoutesRequest| {
        let ruri = pb::RouteCondition { key: "ruri".into(), values: vec!["+49".into()], total: 3 };
        let route = pb::RouteInfo {
            place: 1,
            name: hostile("out"),
            conditions: vec![ruri],
            target: "alpha".into(),
            ..Default::default()
        };
        Ok(pb::ListRoutesReply { total: 1, routes: vec![route] })
    });
    node.on("Routes/Explain", |request: pb::ExplainRouteRequest| {
        let mut reply = pb::ExplainRouteReply { steps: vec![hostile("")], ..Default::default() };
        if request.trunk != "alpha" {
            return Err(Status::not_found("no such trunk"));
        } else if request.called.starts_with("+49") {
            let pb::ExplainRouteRequest { trunk, called, caller, .. } = request;
            reply.route = "out".into();
            reply.targets = vec![pb::RouteTarget {
                trunk,
                called,
                caller,
                peer: "peer".into(),
                notes: Vec::new(),
            }];
        } else {
            reply.status = 404;
            reply.reason = "Not Found".into();
        }
        Ok(reply)
    });
}

fn teach_calls(node: &FakeNode) {
    let call = (node.name == "n2").then(|| pb::CallSummary {
        id: LIVE_CALL.into(),
        state: "up".into(),
        from: hostile("sip:carol"),
        dialled: hostile("sip:4711"),
        answered_ms: 1,
        ..Default::default()
    });
    let calls: Vec<_> = call.clone().into_iter().collect();
    node.on("Calls/List", move |_: pb::ListCallsRequest| {
        Ok(pb::ListCallsReply { total: calls.len() as u64, calls: calls.clone() })
    });
    node.on("Calls/Show", move |request: pb::ShowCallRequest| {
        let call = call.clone().filter(|call| call.id == request.id);
        Ok(pb::ShowCallReply {
            summary: Some(call.ok_or_else(|| Status::not_found("no such call"))?),
            legs: vec![pb::LegInfo { call_id: hostile("id"), ..Default::default() }],
            ..Default::default()
        })
    });
    node.on("Calls/Explain", |_: pb::ExplainCallRequest| Ok(pb::ExplainCallReply::default()));
}

fn past_call() -> pb::PastCall {
    pb::PastCall {
        id: PAST_CALL.into(),
        started_ms: unix_ms(),
        caller: hostile("bob"),
        called: "+4930123".into(),
        outcome: "failed".into(),
        cause: hostile("forbidden"),
        finding: hostile("Trunk alpha does not allow this call. It said: `"),
        advice: "Ask its operator.".into(),
        ..Default::default()
    }
}

fn past_reply() -> pb::PastCallReply {
    let at = |ms: u64| Utc(1_800_000_000_000 + ms).to_string();
    let record = json!({
        "call": PAST_CALL, "started": at(0), "answered": at(900), "ended": at(60_000),
        "from": hostile("sip:bob"), "dialled": "sip:+4930123@x", "reason": hostile("OK"), "status": 200,
        "a": { "trunk": "pbx", "peer": "192.0.2.1:5060", "call_id": hostile("id") },
        "b": { "trunk": "alpha", "peer": "192.0.2.7:5060" },
        "codecs": [hostile("PCMA")], "takeovers": [at(30_000)],
        "media": [{ "a": { "packets": 2_900, "lost": 100, "mos": 3.1 }, "b": { "packets": 0 } }],
        "recordings": [
            { "file": "2027/call.wav", "digest": "ab12", "node": "n1", "from": at(900), "gaps": [{}] },
            { "recorder": "vault", "node": "n2", "failure": "the recorder refused" },
        ],
        hostile("later"): { "release": [17] },
    });
    let invite = |side: &str, remote: &str| pb::TraceEvent {
        at_ms: 1_800_000_000_000,
        side: side.into(),
        inbound: side == "A",
        remote: remote.into(),
        summary: hostile("INVITE"),
        message: hostile("INVITE sip:x SIP/2.0\r\nFrom: ").into(),
        ..Default::default()
    };
    pb::PastCallReply {
        internal_peers: Vec::new(),
        record: record.to_string(),
        summary: Some(past_call()),
        ladder: vec![invite("A", "192.0.2.1:5060"), invite("B", "192.0.2.7:5060")],
        linked: vec![pb::PastCall { id: "00000000000000bb".into(), ..past_call() }],
        coverage: None,
    }
}

/// Of ten calls, six were answered and two failed.
fn sums() -> pb::CallSums {
    pb::CallSums {
        attempts: 10,
        answered: 6,
        effective: 8,
        status_5xx: 2,
        score_hundredths: 2_520,
        scores: 6,
        packets: 990,
        lost: 10,
        ..Default::default()
    }
}

fn teach_history(node: &FakeNode) {
    node.on("History/Search", |_: pb::SearchCallsRequest| {
        Ok(pb::SearchCallsReply {
            calls: vec![past_call()],
            next_page: "7.1".into(),
            ..Default::default()
        })
    });
    node.on("History/Call", |request: pb::PastCallRequest| {
        Ok(if request.id == PAST_CALL { past_reply() } else { pb::PastCallReply::default() })
    });
    node.on("History/Curves", |request: pb::CurvesRequest| {
        let trunks = if request.each_trunk {
            vec!["alpha".into(), hostile("beta")]
        } else {
            vec![request.trunk]
        };
        let point = |trunk| pb::CurvePoint {
            at_ms: request.to_ms - request.step_ms,
            trunk,
            sums: Some(sums()),
        };
        Ok(pb::CurvesReply {
            points: trunks.into_iter().map(point).collect(),
            ..Default::default()
        })
    });
    node.on("History/Trunks", |_: pb::TrunkSumsRequest| {
        let errors = vec![pb::TrunkError { text: hostile("it said: "), ..Default::default() }];
        let alpha =
            pb::TrunkSums { trunk: "alpha".into(), inbound: None, outbound: Some(sums()), errors };
        Ok(pb::TrunkSumsReply { trunks: vec![alpha], ..Default::default() })
    });
    node.on("History/Alarms", |_: pb::AlarmsRequest| {
        let alarm = |node: &str| pb::AlarmEntry {
            node: node.into(),
            severity: "critical".into(),
            text: hostile("trunk gamma: all peers are down"),
            began_ms: 1,
            ..Default::default()
        };
        Ok(pb::AlarmsReply { alarms: vec![alarm("n1"), alarm("n2")], coverage: None })
    });
    node.on("History/Registrations", |_: pb::PastEventsRequest| {
        let change = pb::RegistrationChange { user_agent: hostile("phone"), ..Default::default() };
        Ok(pb::RegistrationChangesReply { changes: vec![change], coverage: None })
    });
    node.on("History/Audit", |_: pb::PastEventsRequest| {
        let entry = pb::AuditEntry { account: hostile("ada"), ..Default::default() };
        Ok(pb::AuditReply { entries: vec![entry], coverage: None })
    });
}

fn teach_changes(node: &FakeNode) {
    node.on("Calls/Hangup", |_: pb::HangupRequest| {
        Ok(pb::HangupReply { found: true, no_majority: false })
    });
    node.on("Calls/Change", |_: pb::ChangeCallRequest| Ok(pb::ChangeCallReply::default()));
    node.on("Trunks/Disable", |_: pb::TrunkRequest| Ok(pb::TrunkReply::default()));
    node.on("Bans/Remove", |_: pb::RemoveBansRequest| {
        Ok(pb::RemoveBansReply { removed: 1, unknown: Vec::new() })
    });
    node.on("Registrations/Remove", |_: pb::RemoveRegistrationRequest| {
        Ok(pb::RemoveRegistrationReply { removed: 1 })
    });
    node.on("Node/Drain", |_: pb::DrainRequest| Ok(pb::DrainReply::default()));
    node.on("Cluster/Drain", |_: pb::ClusterDrainRequest| Ok(pb::ClusterDone {}));
    node.on("Config/Diff", |_: pb::DiffConfigRequest| {
        Ok(pb::DiffConfigReply {
            ok: true,
            changes: vec![hostile("trunk added: ")],
            ..Default::default()
        })
    });
    node.on("Config/Reload", |_: pb::ReloadConfigRequest| {
        Ok(pb::ReloadConfigReply { applied: true, ..Default::default() })
    });
}

/// Version 42 is in force.
pub(crate) fn versions(confirm_by_ms: u64) -> pb::ListVersionsReply {
    let version = |version, confirm_by_ms| pb::ConfigVersion {
        version,
        at_ms: unix_ms(),
        author: hostile("ada"),
        message: hostile("a new carrier"),
        confirm_by_ms,
    };
    pb::ListVersionsReply {
        versions: vec![version(42, confirm_by_ms), version(41, 0)],
        running: 42,
        documents: Vec::new(),
    }
}

fn teach_provisioning(node: &FakeNode) {
    node.on("Versions/List", |_: pb::ListVersionsRequest| Ok(versions(0)));
    node.on("Versions/Diff", |_: pb::DiffVersionsRequest| {
        let file = pb::FileDifference { name: "document".into(), text: hostile("-a = 1\n+a = 2") };
        Ok(pb::DiffVersionsReply { from: 41, to: 42, files: vec![file] })
    });
    node.on("Versions/Export", |_: pb::ExportVersionRequest| {
        Ok(pb::ExportVersionReply { version: 42, document: hostile("# "), ..Default::default() })
    });
    node.on("Provisioning/ListProvisioned", |request: pb::ListProvisionedRequest| {
        let credentials = json!([{ "realm": "r", "username": "u", "password": "<secret>" }]);
        let keys =
            json!({ "class": hostile(""), "credentials": credentials, "domain": hostile("") });
        let entry = pb::Provisioned { name: request.name, json: keys.to_string() };
        Ok(pb::ListProvisionedReply { version: 42, entries: vec![entry] })
    });
    node.on("Provisioning/ListNumbers", |_: pb::ListRowsRequest| {
        let (number, fallback) = ("+4930555*".to_owned(), String::new());
        let numbers = vec![pb::ProvisionedNumber { number, to: hostile("acme"), fallback }];
        let (next, tag) = ("+4930555*".to_owned(), "t1".to_owned());
        Ok(pb::ListNumbersReply { total: 1_000_000, numbers, next, tag })
    });
    node.on("Provisioning/ListBlockedCallers", |_: pb::ListRowsRequest| {
        let callers = vec![pb::BlockedCaller { number: "+49666".into(), note: hostile("spam") }];
        Ok(pb::ListBlockedCallersReply {
            total: 1,
            callers,
            tag: "t2".into(),
            ..Default::default()
        })
    });
    node.on("Provisioning/Provision", |_: pb::ProvisionRequest| Ok(pb::ProvisionReply::default()));
}
