//! One call: while it lasts its legs and media, afterwards its finding, story and ladder.

use askama::Template;
use axum::extract::Path;
use axum::http::StatusCode;
use axum::response::Response;
use sbc_files::names;
use sbc_files::story;
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::calls_client::CallsClient;
use sbc_proto::admin::v1::history_client::HistoryClient;
use serde_json::Value;

use super::calls;
use super::record::{self, party_link, trunk_link};
use crate::ask::rpc;
use crate::role::Role;
use crate::show::inline::{Inline, code, prose, state, text};
use crate::show::ladder::Ladder;
use crate::show::table::{Facts, Note, Table};
use crate::show::time::Time;
use crate::show::tone::Tone;
use crate::show::{respond, words};
use crate::visit::{Frame, Visit, Visitor};

pub(crate) async fn show(visit: Visitor, Path(id): Path<String>) -> Response {
    let ask = &visit.ask;
    let past = pb::PastCallRequest { id: id.clone(), ..Default::default() };
    let (live, past) = tokio::join!(
        ask.each(rpc!(CallsClient.show(pb::ShowCallRequest { id: id.clone() }))),
        ask.history(rpc!(HistoryClient.call(past)))
    );
    let mut past = past.unwrap_or_default();
    if past.record.is_empty() {
        if let Some((node, call)) = live.first() {
            return respond(StatusCode::OK, &live_page(&visit, node, call, &past.ladder));
        }
        // The CDR files may reach further back than the history, and get a call slightly earlier.
        let request = pb::ExplainCallRequest { id: id.clone() };
        let found = ask.one(ask.here(), rpc!(CallsClient.explain(request))).await;
        past.record = found.unwrap_or_default().record;
    }
    match serde_json::from_str::<Value>(&past.record) {
        Ok(record) => respond(StatusCode::OK, &past_page(&visit, &record, &past)),
        Err(_) => {
            let note = Note::new(Tone::Warn, text("No node has a call ") + code(id) + ".")
                .advice(prose("It may have ended a moment ago, or be older than `history.days`."));
            visit.problem(StatusCode::NOT_FOUND, "No such call", note)
        }
    }
}

fn title(from: &str, dialled: &str) -> String {
    format!("{} → {}", names::user(from), names::user(dialled))
}

#[derive(Template)]
#[template(path = "call.html")]
struct PastPage {
    frame: Frame,
    outcome: Inline,
    finding: Note,
    /// The time of each step, and what happened.
    story: Vec<(Inline, String)>,
    facts: Facts,
    ladder: Ladder,
    media: Table,
    recordings: Table,
    linked: Table,
    fields: Facts,
}

fn past_page(visit: &Visit, record: &Value, past: &pb::PastCallReply) -> PastPage {
    let outcome = past.summary.as_ref().map_or("", |call| &call.outcome);
    let time = |at_ms: Option<u64>| at_ms.map(|ms| Time::exact(ms).into()).unwrap_or_default();
    let title = title(record::string(record, "from"), record::string(record, "dialled"));
    PastPage {
        outcome: state(outcome),
        finding: finding(record, past.summary.as_ref()),
        story: story::steps(record).into_iter().map(|step| (time(step.at_ms), step.text)).collect(),
        facts: record::facts(record),
        ladder: record::ladder(record, &past.ladder),
        media: record::media(record),
        recordings: record::recordings(record),
        linked: calls::past_table(&past.linked, ""),
        fields: record::fields(record),
        frame: visit.frame("/search", title).still(),
    }
}

fn finding(record: &Value, summary: Option<&pb::PastCall>) -> Note {
    // The history may know more than the record, such as why a registration ended.
    let stored = summary.filter(|call| !call.finding.is_empty());
    let found = stored.map(|call| (call.finding.clone(), call.advice.clone()));
    let found = found.or_else(|| story::finding(record).map(|own| (own.what, own.advice)));
    let is_answered = record["answered"].is_string();
    let is_missed = summary.is_some_and(|call| call.outcome == "missed");
    let Some((what, advice)) = found else {
        let end = words::sentence(record::string(record, "hangup"));
        return match is_answered || is_missed {
            true => Note::new(Tone::Good, "Nothing went wrong.").advice(end),
            false => Note::new(Tone::Plain, "No cause found.").advice(end),
        };
    };
    let tone = match (is_answered, is_missed) {
        (true, _) => Tone::Warn,
        (false, true) => Tone::Plain,
        (false, false) => Tone::Bad,
    };
    Note::new(tone, prose(&words::sentence(&what))).advice(prose(&advice))
}

#[derive(Template)]
#[template(path = "live_call.html")]
struct LivePage<'a> {
    frame: Frame,
    node: &'a str,
    id: String,
    buttons: Inline,
    may_transfer: bool,
    facts: Facts,
    legs: Table,
    ladder: Ladder,
    media: Table,
}

fn live_page<'a>(
    visit: &Visit,
    node: &'a str,
    reply: &pb::ShowCallReply,
    events: &[pb::TraceEvent],
) -> LivePage<'a> {
    let call = reply.summary.clone().unwrap_or_default();
    let is_up = call.answered_ms > 0;
    let button = |label, action| {
        visit.button(
            "/change/call",
            label,
            &[("node", node), ("id", &call.id), ("action", action)],
            "",
        )
    };
    let mut buttons = calls::hang_up(visit, node, &call);
    if is_up {
        buttons = button("Hold", "hold") + button("Resume", "resume") + buttons;
    }
    let mut facts = Facts::default();
    facts.add("State", state(&call.state) + format!(" for {}", words::span(calls::live_ms(&call))));
    facts.add("Began", Time::full(call.started_ms));
    facts.add("Caller", record::caller(&call.from, &call.from_name));
    facts.add("Called", party_link(&call.dialled));
    let protection =
        if reply.protected { "the call survives it" } else { "no other node has a copy" };
    facts.add("Node", text(node).detail(protection));
    facts.add("Id", code(&call.id));
    let mut legs = Table::new(&["Leg", "Trunk", "Peer", "Codecs", "Call-ID"], "").wide(4);
    for leg in &reply.legs {
        legs.row([
            text(if leg.side == "A" { "Caller" } else { "Called side" }),
            trunk_link(&leg.trunk),
            code(&leg.peer),
            text(leg.codecs.join(", ")),
            code(&leg.call_id),
        ]);
    }
    let trunk_at = |address: &str| {
        reply.legs.iter().find(|leg| leg.peer == address).map(|leg| leg.trunk.clone())
    };
    LivePage {
        frame: visit.frame("/calls", title(&call.from, &call.dialled)),
        node,
        buttons,
        may_transfer: is_up && visit.may(Role::Operate),
        facts,
        legs,
        ladder: Ladder::new(events, trunk_at),
        media: live_media(&reply.streams),
        id: call.id,
    }
}

fn live_media(streams: &[pb::StreamInfo]) -> Table {
    let titles = ["From", "Packets", "Lost", "Jitter", "Address", "Encryption", "Relayed by"];
    let mut table = Table::new(&titles, "The SBC relays no media for this call.").numbers(1..4);
    for stream in streams {
        for (name, side) in [("Caller", &stream.a), ("Called side", &stream.b)] {
            let Some(side) = side else { continue };
            table.row([
                text(name),
                text(words::count(side.packets)),
                text(record::loss(side.packets, side.lost)),
                text(record::jitter(side.jitter_us.into())),
                code(&side.latched),
                text(&side.encryption),
                text(&stream.path),
            ]);
        }
    }
    table
}
