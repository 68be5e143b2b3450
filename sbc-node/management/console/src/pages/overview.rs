//! The first page: the problems that need an operator, then the state of the cluster.

use std::collections::BTreeMap;

use askama::Template;
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Redirect, Response};
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::history_client::HistoryClient;
use sbc_proto::words::MemberState;

use super::nodes::{Members, Usage};
use super::period::Period;
use super::trunks::{self, Trunk};
use super::{alarms, marks, totals, versions};
use crate::ask::{Ask, Gap, rpc};
use crate::show::chart::Chart;
use crate::show::inline::{Inline, link, prose, text};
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
/// An hour is not good if this many of its calls went wrong, and they are a quarter of all.
const POOR_CALLS_MIN: u64 = 10;

#[derive(Template)]
#[template(path = "overview.html")]
struct Page {
    frame: Frame,
    troubles: Vec<Note>,
    figures: Figures,
    charts: [Chart; 3],
    causes: Table,
    /// A phrase for the calls among which the causes were counted.
    counted: String,
    failed_calls: String,
    nodes: Table,
    load: Table,
}

pub(crate) async fn show(visit: Visitor) -> Response {
    let ask = &visit.ask;
    // The overview is about nodes and trunks.
    if ask.tenant().is_some() {
        return Redirect::to("/calls").into_response();
    }
    let period = Period::new("1h");
    let failed = pb::SearchCallsRequest {
        from_ms: period.from_ms,
        outcome: "failed".to_owned(),
        limit: FAILED_CALLS_MAX,
        ..Default::default()
    };
    let (unconfirmed, members, alarms, trunks, points, failed) = tokio::join!(
        versions::unconfirmed(&visit),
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
    let total = totals::total(&curve);
    let (charts, worst_audio) =
        tokio::join!(charts(ask, &period, &points), worst_audio(ask, &period, &total));
    let mut figures = figures(&period, &members, &total, worst_audio.as_deref());
    if ask.lacks_history() {
        figures.forget(1..4);
    }
    let mut troubles = troubles(&period, &members, &alarms, &trunks);
    if troubles.is_empty() {
        troubles.extend(poor_calls(&period, &total, worst_audio.as_deref()));
    }
    if troubles.is_empty() {
        troubles.push(all_clear(ask, &members));
    }
    if let Some(unconfirmed) = unconfirmed {
        troubles.retain(|note| note.tone != Tone::Good);
        troubles.insert(0, unconfirmed);
    }
    let page = Page {
        troubles,
        figures,
        charts,
        causes: failed.map_or(causes(&period, &[]).unknown(), |own| causes(&period, &own.calls)),
        counted,
        failed_calls: period.search(&[("outcome", "failed")]),
        nodes: members.table(),
        load: members.load_table(),
        frame: visit.frame("/", "Overview"),
    };
    respond(StatusCode::OK, &page)
}

/// The last hour, or only its last quarter if that has all the calls, as on a new cluster.
async fn charts(ask: &Ask, hour: &Period, points: &[pb::CurvePoint]) -> [Chart; 3] {
    let quarter = Period::new("15m");
    let is_young = points.iter().all(|point| point.at_ms >= quarter.from_ms);
    let period = if is_young { &quarter } else { hour };
    let curve = period.curve(points, "");
    let [concurrent, rate] = totals::load_charts(|| period.steps(&[]), &period.spans(), &curve);
    let calls = totals::calls_chart(period.step_name(), period.steps(&[]), &curve);
    let marks = marks::of_period(ask, period, "").await;
    [calls, concurrent, rate].map(|chart| chart.marked(&marks))
}

/// The trunk from which the most calls had bad audio.
async fn worst_audio(ask: &Ask, period: &Period, total: &pb::CallSums) -> Option<String> {
    if total.bad_scores == 0 {
        return None;
    }
    let bad_calls = |own: &pb::TrunkSums| totals::of_trunk(own).bad_scores;
    let trunks = period.trunk_sums(ask, "").await?.trunks;
    let worst = trunks.into_iter().filter(|own| bad_calls(own) > 0).max_by_key(bad_calls)?;
    Some(worst.trunk)
}

/// The worst first.
fn troubles(
    period: &Period,
    members: &Members<'_>,
    alarms: &[pb::AlarmEntry],
    trunks: &BTreeMap<String, Trunk<'_>>,
) -> Vec<Note> {
    let mut notes = cluster_troubles(members);
    // Several nodes raise the same alarm about a trunk, each with the figures of its own calls.
    let mut alike = BTreeMap::<_, Vec<_>>::new();
    for alarm in alarms.iter().filter(|alarm| !repeats_down_node(members, alarm)) {
        let key = if alarm.id.is_empty() { &alarm.text } else { &alarm.id };
        alike.entry(key).or_default().push(alarm);
    }
    notes.extend(alike.values().filter_map(|alarms| alarm_note(period, alarms, trunks)));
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
    notes
}

/// Notes about an hour with many failed or bad calls. Alarms look at one trunk and a few minutes, so
/// they miss trouble that is spread thinly or has just ended.
fn poor_calls(
    period: &Period,
    total: &pb::CallSums,
    worst_audio: Option<&str>,
) -> impl Iterator<Item = Note> {
    let source = worst_audio.map(|name| {
        text("Bad audio came most often from trunk ") + link(address::trunk(name), name) + ". "
    });
    let failed = period.search(&[("outcome", "failed")]);
    let kinds = [
        (totals::failed(total), total.attempts, "failed", Inline::default(), failed),
        (
            total.bad_scores,
            total.scores,
            "had bad audio",
            source.unwrap_or_default(),
            "/quality".to_owned(),
        ),
    ];
    let many = kinds.into_iter().filter(|(part, all, ..)| *part >= POOR_CALLS_MIN.max(all / 4));
    many.map(|(part, all, what, source, address)| {
        let (part, all) = (words::count(part), words::count(all));
        Note::new(Tone::Warn, format!("{part} of {all} calls {what} in the last hour."))
            .advice(source + "No alarm is active. See " + link(address, "these calls") + ".")
    })
}

/// The state of a node that is down has a note of its own.
fn repeats_down_node(members: &Members<'_>, alarm: &pb::AlarmEntry) -> bool {
    alarm.subject.strip_prefix("node ").is_some_and(|name| members.state(name) == "down")
}

/// One alarm of one or more nodes, in the words of the node that raised it first.
fn alarm_note(
    period: &Period,
    alarms: &[&pb::AlarmEntry],
    trunks: &BTreeMap<String, Trunk<'_>>,
) -> Option<Note> {
    let first = alarms.iter().min_by_key(|alarm| alarm.began_ms)?;
    let tone = alarms.iter().map(|alarm| Tone::of_state(&alarm.severity)).min()?;
    let mut nodes: Vec<_> = alarms.iter().map(|alarm| alarm.node.as_str()).collect();
    nodes.sort_unstable();
    let mut advice = link("/alarms", "Alarm") + format!(" on {}", nodes.join(", "));
    if first.began_ms > 0 {
        advice = advice + " since " + Time::short(first.began_ms);
    }
    if let Some(name) =
        first.subject.strip_prefix("trunk ").filter(|name| trunks.contains_key(*name))
    {
        let calls = link(period.search(&[("trunk", name)]), "its calls");
        advice = advice + ". See " + link(address::trunk(name), "the trunk") + " and " + calls;
    }
    Some(Note::new(tone, prose(&words::sentence(&first.text))).advice(advice + "."))
}

/// The note for a page without troubles. It is green only if none can have been missed.
fn all_clear(ask: &Ask, members: &Members<'_>) -> Note {
    let unsure = Note::new(Tone::Warn, "The state of the cluster is not fully known.");
    // A node without history still reports its alarms.
    let is_harmless = |gap: &Gap| matches!(gap, Gap::Node { reason, .. } if reason.starts_with("keeps no history"));
    if members.statuses.is_empty() || !ask.gaps().iter().all(is_harmless) {
        return unsure.advice("No alarm was reported, but this page lacks the data named above.");
    }
    // The release that began to report its load also began to judge calls.
    let old = members.statuses.iter().filter(|(_, status)| status.load.is_none());
    let old: Vec<_> = old.map(|(name, _)| *name).collect();
    if !old.is_empty() {
        let nodes = old.join(", ");
        return unsure.advice(format!("The release on {nodes} raises no alarm when calls fail."));
    }
    Note::new(Tone::Good, "Nothing needs a hand.")
        .advice("All nodes are up, and none has an alarm.")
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
    for witness in members.witnesses().filter(|witness| witness.is(MemberState::Down)) {
        let what = format!("The witness {} is down.", witness.name);
        notes.push(
            Note::new(Tone::Bad, what).advice("Start it again: the nodes may need its vote."),
        );
    }
    for (name, status) in &members.statuses {
        let ports = status.load.iter().flat_map(|load| &load.media_ports);
        for ports in ports.filter(|ports| Usage::ports(ports).is_scarce()) {
            let what = format!(" has few media ports left on {}.", ports.interface);
            let what = text("Node ") + link(address::node(name), *name) + what;
            notes.push(Note::new(Tone::Warn, what).advice("Without free ports, calls get 503."));
        }
    }
    notes
}

fn figures(
    period: &Period,
    members: &Members<'_>,
    total: &pb::CallSums,
    worst_audio: Option<&str>,
) -> Figures {
    let bad_calls = words::several(total.bad_scores, "call");
    let calls = members.statuses.iter().map(|(_, status)| status.calls).sum();
    let up = members.names.iter().filter(|name| members.state(name) == "up").count();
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
            format!("{} new calls a second", measure(members.calls_per_second(), 1, "")),
            "/calls",
        ),
        figure(
            "Answered",
            measure(totals::asr(total), 0, "%"),
            format!("of {} in the last hour", words::count(total.attempts)),
            "/curves",
        ),
        figure(
            "Failed",
            words::count(totals::failed(total)),
            "in the last hour".to_owned(),
            &period.search(&[("outcome", "failed")]),
        ),
        figure(
            "MOS",
            measure(totals::mos(total), 1, ""),
            match (total.scores, worst_audio) {
                (0, _) => "no call has one yet".to_owned(),
                (_, None) => format!("{bad_calls} with bad audio"),
                (_, Some(trunk)) => format!("{bad_calls} with bad audio, most from {trunk}"),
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
    // The latest call, the time of the first, and their number.
    let mut causes: Vec<(&pb::PastCall, u64, u64)> = Vec::new();
    for call in calls {
        match causes.iter_mut().find(|(latest, ..)| latest.cause == call.cause) {
            Some((_, since_ms, count)) => {
                *since_ms = call.started_ms;
                *count += 1;
            }
            None => causes.push((call, call.started_ms, 1)),
        }
    }
    causes.sort_by_key(|(.., count)| std::cmp::Reverse(*count));
    let titles = ["Cause", "Latest example", "Since", "Latest", "Calls"];
    let mut table = Table::new(&titles, "No call failed in the last hour.")
        .wide(1)
        .numbers(2..5)
        .narrow(&[0, 3, 4], &[1, 2]);
    for (latest, since_ms, count) in causes.into_iter().take(CAUSES_SHOWN) {
        let (cause, example) = match latest.cause.as_str() {
            "" => ("other", text(words::sentence(&latest.hangup))),
            cause => (cause, prose(&words::sentence(&latest.finding))),
        };
        let at = Time::short(latest.started_ms).into();
        let search = period.search(&[("outcome", "failed"), ("cause", &latest.cause)]);
        table.linked_row(
            search,
            [text(cause), example, Time::short(since_ms).into(), at, text(words::count(count))],
        );
    }
    table
}
