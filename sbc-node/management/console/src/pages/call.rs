//! One call: while it lasts its legs and media, afterwards its finding, story and ladder.

use askama::Template;
use axum::extract::Path;
use axum::http::StatusCode;
use axum::response::Response;
use sbc_files::names;
use sbc_files::time::Utc;
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::calls_client::CallsClient;
use sbc_proto::admin::v1::history_client::HistoryClient;
use sbc_proto::words::CallAction;
use sbc_record::{Disposition, ShownCall, Side, story};

use super::record::{self, party_link, trunk_link};
use super::{calls, capture};
use crate::ask::rpc;
use crate::context::{Frame, RequestContext, SharedContext};
use crate::role::Role;
use crate::show::inline::{Inline, code, prose, state, text};
use crate::show::ladder::Ladder;
use crate::show::table::{Facts, Note, Table};
use crate::show::time::Time;
use crate::show::tone::Tone;
use crate::show::{address, respond, words};

pub(crate) async fn show(context: SharedContext, Path(id): Path<String>) -> Response {
    let ask = &context.ask;
    let past = pb::PastCallRequest { id: id.clone(), ..Default::default() };
    let (live, past, parts) = tokio::join!(
        ask.each(rpc!(CallsClient.show(pb::ShowCallRequest { id: id.clone() }))),
        ask.history(rpc!(HistoryClient.call(past))),
        capture::parts(ask, &id)
    );
    let mut past = past.unwrap_or_default();
    if past.record.is_empty() {
        if let Some((node, call)) = live.first() {
            // Only the node that has a call knows which of its messages a tenant may see.
            if ask.tenant().is_some() && *node != ask.here() {
                let request = pb::PastCallRequest { id: id.clone(), ..Default::default() };
                past = ask.one(node, rpc!(HistoryClient.call(request))).await.unwrap_or_default();
            }
            let capture = capture::Card::new(&context, &id, parts, true);
            return respond(
                StatusCode::OK,
                &live_page(&context, node, call, &past.ladder, capture),
            );
        }
        // The CDR files may reach further back than the history, and get a call slightly earlier.
        let request = pb::ExplainCallRequest { id: id.clone() };
        let found = ask.one(ask.here(), rpc!(CallsClient.explain(request))).await;
        let found = found.unwrap_or_default();
        (past.record, past.internal_peers) = (found.record, found.internal_peers);
    }
    match sbc_export::peers::shown_call(&past.record, &past.internal_peers) {
        Some(record) => {
            let capture = capture::Card::new(&context, &record.call, parts, false);
            respond(StatusCode::OK, &past_page(&context, &record, &past, capture))
        }
        None => {
            let note = Note::new(Tone::Warn, text("No node has a call ") + code(id) + ".")
                .advice(prose("It may have ended a moment ago, or be older than `history.days`."));
            context.problem(StatusCode::NOT_FOUND, "No such call", note)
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
    capture: Option<capture::Card>,
    /// The address below which the call is downloaded.
    export: String,
    recordings: Table,
    /// The address of each file of the recording.
    files: Vec<String>,
    may_listen: bool,
    linked: Table,
    fields: Facts,
}

fn past_page(
    context: &RequestContext,
    record: &ShownCall,
    past: &pb::PastCallReply,
    capture: Option<capture::Card>,
) -> PastPage {
    let time = |at: Option<Utc>| at.map(|at| Time::exact(at.0).into()).unwrap_or_default();
    let title = title(&record.from, &record.dialled);
    let files = (1..).zip(&record.recordings).filter(|(_, part)| part.file.is_some());
    PastPage {
        outcome: state(outcome(record).shown_outcome()),
        finding: finding(context, record, past.summary.as_ref()),
        story: story::steps(record).into_iter().map(|step| (time(step.at), step.text)).collect(),
        facts: record::facts(context, record),
        ladder: record::ladder(record, &past.ladder),
        media: record::media(record),
        capture,
        export: address::call_export(&record.call),
        recordings: record::recordings(record),
        files: files.map(|(part, _)| address::recording(&record.call, part)).collect(),
        may_listen: context.ask.person.rights.recordings,
        linked: calls::past_table(&past.linked, ""),
        fields: record::fields(&past.record),
        frame: context.frame("/search", title).still(),
    }
}

/// The row of a call that the history may lack, as far as its outcome needs it.
fn outcome(record: &ShownCall) -> pb::PastCall {
    let queue = record.queue.as_ref().map(|queue| pb::QueueStay {
        outcome: queue.outcome.as_str().to_owned(),
        wait_ms: record.wait_ms(),
        ..Default::default()
    });
    pb::PastCall { outcome: record.disposition().as_str().to_owned(), queue, ..Default::default() }
}

fn finding(context: &RequestContext, record: &ShownCall, summary: Option<&pb::PastCall>) -> Note {
    // A finding advises the operator, and needs the whole CDR.
    if context.ask.tenant().is_some() {
        return Note::new(
            Tone::Plain,
            words::sentence(record.hangup.as_deref().unwrap_or_default()),
        );
    }
    // The history may know more than the record, such as why a registration ended.
    let stored = summary.filter(|call| !call.finding.is_empty());
    let found = stored.map(|call| (call.finding.clone(), call.advice.clone()));
    let found = found.or_else(|| story::finding(record).map(|own| (own.what, own.advice)));
    let outcome = record.disposition();
    let Some((what, advice)) = found else {
        let end = words::sentence(record.hangup.as_deref().unwrap_or_default());
        return match outcome {
            Disposition::Answered | Disposition::Missed | Disposition::Redirected => {
                Note::new(Tone::Good, "Nothing went wrong.").advice(end)
            }
            Disposition::Failed => Note::new(Tone::Plain, "No cause found.").advice(end),
        };
    };
    let tone = match outcome {
        Disposition::Answered => Tone::Warn,
        Disposition::Missed | Disposition::Redirected => Tone::Plain,
        Disposition::Failed => Tone::Bad,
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
    may_supervise: bool,
    has_third_party: bool,
    facts: Facts,
    legs: Table,
    ladder: Ladder,
    media: Table,
    capture: Option<capture::Card>,
}

fn live_page<'a>(
    context: &RequestContext,
    node: &'a str,
    reply: &pb::ShowCallReply,
    events: &[pb::TraceEvent],
    capture: Option<capture::Card>,
) -> LivePage<'a> {
    let call = reply.summary.clone().unwrap_or_default();
    let is_up = call.answered_ms > 0;
    let button = |label, action: CallAction| {
        context.button(
            "/change/call",
            label,
            &[("node", node), ("id", &call.id), ("action", action.as_str())],
            "",
        )
    };
    let mut buttons = calls::hang_up(context, node, &call);
    if is_up {
        buttons = button("Hold", CallAction::Hold) + button("Resume", CallAction::Resume) + buttons;
    }
    let mut facts = Facts::default();
    facts.add(
        "State",
        state(call.shown_state()) + format!(" for {}", words::span(calls::live_ms(&call))),
    );
    match &call.third_party {
        Some(it) if it.call == call.id => {
            facts.add("Third party", format!("{}, {}", it.party, it.mode));
        }
        Some(it) => facts.add("Third party of", format!("call {}, {}", it.call, it.mode)),
        None => {}
    }
    if let Some(queue) = &call.queue {
        facts.add("Queue", record::queue_link(&queue.name));
        facts.add("Agent", queue.agent.as_str());
    }
    if calls::lacks_audio(&call) {
        facts.add("Audio", calls::live_state(&call));
    }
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
            text(Side::from_letter(&leg.side).map_or("", record::side_title)),
            match call.wait().filter(|_| leg.trunk.is_empty()) {
                Some(wait) => record::queue_link(&wait.name),
                None => trunk_link(context, &leg.trunk),
            },
            code(&leg.peer),
            text(leg.codecs.join(", ")),
            code(&leg.call_id),
        ]);
    }
    let trunk_at = |address: &str| {
        let leg = reply.legs.iter().find(|leg| leg.peer == address)?;
        let queue = call.wait().filter(|_| leg.trunk.is_empty());
        Some(queue.map_or(&leg.trunk, |queue| &queue.name).clone())
    };
    LivePage {
        frame: context.frame("/calls", title(&call.from, &call.dialled)),
        node,
        buttons,
        may_transfer: is_up && context.may(Role::Operate),
        may_supervise: is_up
            && context.may(Role::Operate)
            && context.ask.person.rights.recordings
            && call.third_party.as_ref().is_none_or(|it| it.call == call.id),
        has_third_party: call.third_party.is_some(),
        facts,
        legs,
        ladder: Ladder::new(events, trunk_at),
        media: live_media(&reply.streams, call.wait().is_some()),
        capture,
        id: call.id,
    }
}

/// A queue sends no media: the relay plays its music.
fn live_media(streams: &[pb::StreamInfo], waits: bool) -> Table {
    let titles = ["From", "Packets", "Lost", "Jitter", "Address", "Encryption", "Relayed by"];
    let mut table = Table::new(&titles, "The SBC relays no media for this call.")
        .numbers(1..4)
        .narrow(&[0, 4], &[1, 2, 3]);
    for stream in streams {
        for (sender, side) in Side::BOTH.into_iter().zip([&stream.a, &stream.b]) {
            let Some(side) = side.as_ref().filter(|_| !waits || sender == Side::Caller) else {
                continue;
            };
            table.row([
                text(record::side_title(sender)),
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
