//! The first page: the problems that need an operator, then the state of the cluster.

use std::collections::BTreeMap;

use askama::Template;
use axum::http::StatusCode;
use axum::response::Response;
use sbc_files::time::unix_ms;
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::history_client::HistoryClient;

use super::nodes::Members;
use super::period::{MINUTE_MS, Period};
use super::trunks::{self, Trunk};
use super::{alarms, totals};
use crate::ask::rpc;
use crate::show::chart::Chart;
use crate::show::inline::{link, prose, text};
use crate::show::table::{Figure, Figures, Note, Table};
use crate::show::time::Time;
use crate::show::tone::Tone;
use crate::show::words::{self, measure};
use crate::show::{address, respond};
use crate::visit::{Frame, Visitor};

/// The causes are counted among this many failed calls.
const FAILED_CALLS_MAX: u32 = 200;
const CAUSES_SHOWN: usize = 5;
const TROUBLES_SHOWN: usize = 6;

#[derive(Template)]
#[template(path = "overview.html")]
struct Page {
    frame: Frame,
    troubles: Vec<Note>,
    figures: Figures,
    chart: Chart,
    causes: Table,
    /// A phrase for the calls among which the causes were counted.
    counted: String,
    failed_calls: String,
    nodes: Table,
}

pub(crate) async fn show(visit: Visitor) -> Response {
    let ask = &visit.ask;
    let period = Period::new("1h");
    let failed = pb::SearchCallsRequest {
        from_ms: period.from_ms,
        outcome: "failed".to_owned(),
        limit: FAILED_CALLS_MAX,
        ..Default::default()
    };
    let (members, alarms, trunks, points, failed) = tokio::join!(
        Members::ask(ask),
        alarms::current(ask),
        trunks::all(ask),
        period.points(ask, pb::CurvesRequest::default()),
        ask.history(rpc!(HistoryClient.search(failed)))
    );
    let curve = period.curve(&points, "");
    let counted = match &failed {
        Some(failed) if !failed.next_page.is_empty() => format!("the last {}", failed.calls.len()),
        _ => "last hour".to_owned(),
    };
    let mut figures = figures(&period, &members, &curve);
    if ask.lacks_history() {
        figures.forget(1..4);
    }
    let page = Page {
        troubles: troubles(&members, &alarms, &trunks),
        figures,
        chart: chart(&period, &points),
        causes: failed.map_or(causes(&period, &[]).unknown(), |own| causes(&period, &own.calls)),
        counted,
        failed_calls: period.search(&[("outcome", "failed")]),
        nodes: members.table(),
        frame: visit.frame("/", "Overview"),
    };
    respond(StatusCode::OK, &page)
}

/// The last hour, or only its last quarter if that has all the calls, as on a new cluster.
fn chart(hour: &Period, points: &[pb::CurvePoint]) -> Chart {
    let quarter = Period::new("15m");
    let is_young = points.iter().all(|point| point.at_ms >= quarter.from_ms);
    let period = if is_young { &quarter } else { hour };
    totals::calls_chart(period.step_name(), period.steps(&[]), &period.curve(points, ""))
}

/// The worst first.
fn troubles(
    members: &Members<'_>,
    alarms: &[pb::AlarmEntry],
    trunks: &BTreeMap<String, Trunk<'_>>,
) -> Vec<Note> {
    let mut notes = cluster_troubles(members);
    // Several nodes raise the same alarm about a trunk.
    let mut by_text = BTreeMap::<_, Vec<_>>::new();
    for alarm in alarms {
        by_text.entry(&alarm.text).or_default().push(alarm);
    }
    for (what, alarms) in by_text {
        let tone = alarms.iter().map(|alarm| Tone::of_state(&alarm.severity)).min();
        let mut nodes: Vec<_> = alarms.iter().map(|alarm| alarm.node.as_str()).collect();
        nodes.sort_unstable();
        let began_ms = alarms.iter().map(|alarm| alarm.began_ms).filter(|ms| *ms > 0).min();
        let since = began_ms.map(|ms| text(" since ") + Time::short(ms)).unwrap_or_default();
        let advice = link("/alarms", "Alarm") + format!(" on {}", nodes.join(", ")) + since + ".";
        let what = prose(&words::sentence(what));
        notes.push(Note::new(tone.unwrap_or(Tone::Warn), what).advice(advice));
    }
    for (name, trunk) in trunks {
        let nodes = trunk.disabled_on();
        if !nodes.is_empty() {
            let what = text("Trunk ") + link(address::trunk(name), name) + " is disabled.";
            let advice = format!("It carries no new calls on {}.", nodes.join(", "));
            notes.push(Note::new(Tone::Warn, what).advice(advice));
        }
    }
    notes.sort_by_key(|note| note.tone);
    if notes.len() > TROUBLES_SHOWN {
        let more = notes.drain(TROUBLES_SHOWN - 1..).count();
        let see = text("See ") + link("/alarms", "alarms") + " and " + link("/trunks", "trunks");
        notes.push(Note::new(Tone::Plain, format!("And {more} more.")).advice(see + "."));
    }
    if notes.is_empty() {
        let advice = "All nodes are up, and none has an alarm.";
        notes.push(Note::new(Tone::Good, "Nothing needs a hand.").advice(advice));
    }
    notes
}

fn cluster_troubles(members: &Members<'_>) -> Vec<Note> {
    let mut notes = Vec::new();
    if let Some(cluster) = &members.cluster {
        if !cluster.quorum {
            let advice = "Calls are not protected. Start the missing nodes, or mend the network.";
            notes.push(Note::new(Tone::Bad, "This node reaches no majority.").advice(advice));
        }
        for orphan in cluster.addresses.iter().filter(|address| address.holder == 0) {
            let what = format!("No node holds the address {}.", orphan.address);
            notes.push(Note::new(Tone::Bad, what).advice("Calls to it get no answer."));
        }
    }
    for name in &members.names {
        let (tone, what, advice) = match members.state(name) {
            "up" => continue,
            "down" => (Tone::Bad, "is down", "Start it again, or remove it from the cluster."),
            "missing" => (Tone::Bad, "does not answer", "Its figures are left out here."),
            "joining" => (Tone::Info, "is joining", "It takes calls when it has caught up."),
            "drained" => (Tone::Warn, "is drained", "It takes no calls until the drain is ended."),
            _ => (Tone::Warn, "is handing over", "It takes no new calls."),
        };
        let what = text("Node ") + link(address::node(name), *name) + format!(" {what}.");
        notes.push(Note::new(tone, what).advice(advice));
    }
    notes
}

fn figures(period: &Period, members: &Members<'_>, curve: &[pb::CallSums]) -> Figures {
    let total = totals::total(curve);
    let calls = members.statuses.iter().map(|(_, status)| status.calls).sum();
    let up = members.names.iter().filter(|name| members.state(name) == "up").count();
    // The running minute and the whole one before it.
    let lately = totals::total(curve.iter().rev().take(2)).attempts;
    let rate = words::quotient(lately * 1_000, MINUTE_MS + unix_ms() % MINUTE_MS);
    let figure = |name, value, detail, address: &str| Figure {
        name,
        value,
        detail,
        address: address.to_owned(),
    };
    Figures(vec![
        figure(
            "Calls now",
            words::count(calls),
            format!("{} a second lately", measure(rate, 1, "")),
            "/calls",
        ),
        figure(
            "Answered",
            measure(totals::asr(&total), 0, "%"),
            format!("of {} in the last hour", words::count(total.attempts)),
            "/curves",
        ),
        figure(
            "Failed",
            words::count(totals::failed(&total)),
            "in the last hour".to_owned(),
            &period.search(&[("outcome", "failed")]),
        ),
        figure(
            "MOS",
            measure(totals::mos(&total), 1, ""),
            match total.scores {
                0 => "no call has one yet".to_owned(),
                _ => format!("{} with bad audio", words::several(total.bad_scores, "call")),
            },
            "/quality",
        ),
        figure(
            "Nodes up",
            format!("{up} of {}", members.names.len()),
            match &members.cluster {
                Some(cluster) if cluster.quorum => "with a majority".to_owned(),
                Some(_) => "no majority".to_owned(),
                None => "no cluster".to_owned(),
            },
            "/nodes",
        ),
    ])
}

/// The most frequent causes, each with its latest call. `calls` has the latest first.
fn causes(period: &Period, calls: &[pb::PastCall]) -> Table {
    let mut causes: Vec<(&pb::PastCall, u64)> = Vec::new();
    for call in calls {
        match causes.iter_mut().find(|(latest, _)| latest.cause == call.cause) {
            Some((_, count)) => *count += 1,
            None => causes.push((call, 1)),
        }
    }
    causes.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
    let titles = ["Cause", "Latest example", "At", "Calls"];
    let mut table = Table::new(&titles, "No call failed in the last hour.").wide(1).numbers(2..4);
    for (latest, count) in causes.into_iter().take(CAUSES_SHOWN) {
        let (cause, example) = match latest.cause.as_str() {
            "" => ("other", text(words::sentence(&latest.hangup))),
            cause => (cause, prose(&words::sentence(&latest.finding))),
        };
        let at = Time::short(latest.started_ms).into();
        let search = period.search(&[("outcome", "failed"), ("cause", &latest.cause)]);
        table.linked_row(search, [text(cause), example, at, text(words::count(count))]);
    }
    table
}
