//! The first page: the problems that need an operator, then the state of the cluster or of all cells.

use std::collections::BTreeMap;

use askama::Template;
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Redirect, Response};
use futures_util::future::{OptionFuture, join_all};
use sbc_proto::admin::v1 as pb;
use sbc_proto::words::MemberState;

use super::nodes::{Members, Usage};
use super::period::Period;
use super::trunks::{self, Trunk};
use super::{alarms, calls, marks, totals, versions};
use crate::ask::{Ask, Gap};
use crate::context::{Frame, RequestContext, SharedContext};
use crate::show::chart::Chart;
use crate::show::inline::{Inline, badge, link, prose, state, text};
use crate::show::table::{Figure, Figures, Note, Table};
use crate::show::time::Time;
use crate::show::tone::Tone;
use crate::show::words::{self, measure};
use crate::show::{address, respond};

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
    /// The id, the title and the table of each card about nodes or cells.
    cards: Vec<(&'static str, &'static str, Table)>,
}

/// The state of one cluster.
struct Survey<'a> {
    ask: &'a Ask,
    unconfirmed: Option<Note>,
    members: Members<'a>,
    alarms: Vec<pb::AlarmEntry>,
    trunks: BTreeMap<String, Trunk<'a>>,
    points: Vec<pb::CurvePoint>,
}

impl<'a> Survey<'a> {
    async fn ask(context: &RequestContext, ask: &'a Ask, period: &Period) -> Survey<'a> {
        let points = ask.has_calls().then(|| period.points(ask, pb::CurvesRequest::default()));
        let (unconfirmed, members, alarms, trunks, points) = tokio::join!(
            versions::unconfirmed(context, ask),
            Members::ask(ask),
            alarms::current(ask),
            trunks::all(ask),
            OptionFuture::from(points)
        );
        Survey { ask, unconfirmed, members, alarms, trunks, points: points.unwrap_or_default() }
    }

    fn troubles(&self, period: &Period) -> Vec<Note> {
        let Survey { members, alarms, trunks, .. } = self;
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
        notes.into_iter().map(|note| note.in_cell(self.ask.cell())).collect()
    }
}

pub(crate) async fn show(context: SharedContext) -> Response {
    // The overview is about nodes and trunks.
    if context.ask.tenant().is_some() {
        return Redirect::to("/calls").into_response();
    }
    let period = Period::new("1h");
    let failed = pb::SearchCallsRequest {
        from_ms: period.from_ms,
        outcome: "failed".to_owned(),
        limit: FAILED_CALLS_MAX,
        ..Default::default()
    };
    let asked: Vec<_> =
        context.asks().iter().map(|ask| Survey::ask(&context, ask, &period)).collect();
    let (surveys, failed) = tokio::join!(join_all(asked), calls::past(&context, failed));
    let failed = failed.map(|failed| failed.page);
    let counted = match &failed {
        Some(failed) if !failed.next_page.is_empty() => format!("the last {}", failed.calls.len()),
        _ => "last hour".to_owned(),
    };
    let points = totals::together(surveys.iter().flat_map(|survey| &survey.points));
    let total = totals::total(&period.curve(&points, ""));
    let (charts, worst_audio) =
        tokio::join!(charts(&context, &period, &points), worst_audio(&context, &period, &total));
    let mut figures = figures(&context, &period, &surveys, &total, worst_audio.as_deref());
    if context.asks().iter().filter(|ask| ask.has_calls()).all(Ask::lacks_history) {
        figures.forget(1..4);
    }
    let mut troubles = troubles(&context, &period, &surveys);
    if troubles.is_empty() {
        troubles.extend(poor_calls(&period, &total, worst_audio.as_deref()));
    }
    if troubles.is_empty() {
        troubles.push(all_clear(&context, &surveys));
    }
    for unconfirmed in surveys.iter().rev().filter_map(|survey| survey.unconfirmed.clone()) {
        troubles.retain(|note| note.tone != Tone::Good);
        troubles.insert(0, unconfirmed);
    }
    let cards = match (&context.fleet.merged, &surveys[..]) {
        (None, [Survey { members, .. }]) => {
            vec![("nodes", "Nodes", members.table()), ("load", "Load", members.load_table())]
        }
        (_, _) => vec![("cells", "Cells", cells(&context, &period, &surveys))],
    };
    let page = Page {
        troubles,
        figures,
        charts,
        causes: failed.map_or(causes(&period, &[]).unknown(), |own| causes(&period, &own.calls)),
        counted,
        failed_calls: period.search(&[("outcome", "failed")]),
        cards,
        frame: context.frame("/", "Overview"),
    };
    respond(StatusCode::OK, &page)
}

/// The last hour, or only its last quarter if that has all the calls, as on a new cluster.
async fn charts(context: &RequestContext, hour: &Period, points: &[pb::CurvePoint]) -> [Chart; 3] {
    let quarter = Period::new("15m");
    let is_young = points.iter().all(|point| point.at_ms >= quarter.from_ms);
    let period = if is_young { &quarter } else { hour };
    let curve = period.curve(points, "");
    let [concurrent, rate] = totals::load_charts(|| period.steps(&[]), &period.spans(), &curve);
    let calls = totals::calls_chart(period.step_name(), period.steps(&[]), &curve);
    let asked: Vec<_> =
        context.asks().iter().map(|ask| marks::of_period(ask, period, "")).collect();
    let marks = join_all(asked).await.concat();
    [calls, concurrent, rate].map(|chart| chart.marked(&marks))
}

/// The trunk from which the most calls had bad audio.
async fn worst_audio(
    context: &RequestContext,
    period: &Period,
    total: &pb::CallSums,
) -> Option<String> {
    if totals::bad_audio(total) == 0 {
        return None;
    }
    let asks = context.asks().iter().filter(|ask| ask.has_calls());
    let asked: Vec<_> = asks.map(|ask| period.trunk_sums(ask, "")).collect();
    let mut bad_calls = BTreeMap::<String, u64>::new();
    for own in join_all(asked).await.into_iter().flatten().flat_map(|reply| reply.trunks) {
        *bad_calls.entry(own.trunk.clone()).or_default() +=
            totals::bad_audio(&totals::of_trunk(&own));
    }
    let worst =
        bad_calls.into_iter().filter(|(_, calls)| *calls > 0).max_by_key(|(_, calls)| *calls);
    worst.map(|(trunk, _)| trunk)
}

/// The worst first.
fn troubles(context: &RequestContext, period: &Period, surveys: &[Survey<'_>]) -> Vec<Note> {
    let mut notes = Vec::new();
    for gap in &context.fleet.gaps {
        if let Gap::Cell { name, .. } = gap {
            let what = format!("Cell {name} gives no answer.");
            notes.push(Note::new(Tone::Bad, what).advice("Its figures are left out here."));
        }
    }
    notes.extend(surveys.iter().flat_map(|survey| survey.troubles(period)));
    notes.sort_by_key(|note| note.tone);
    if notes.len() > TROUBLES_SHOWN {
        let more = notes.drain(TROUBLES_SHOWN - 1..).count();
        let see = text("See ") + link("/alarms", "alarms") + " and " + link("/trunks", "trunks");
        notes.push(Note::new(Tone::Plain, format!("And {more} more.")).advice(see + "."));
    }
    notes
}

/// A row for each cell and front of the fleet's file.
fn cells(context: &RequestContext, period: &Period, surveys: &[Survey<'_>]) -> Table {
    let titles =
        ["Cell", "State", "Nodes up", "Calls", "Calls per second", "Failed", "Alarms", "CPU"];
    let mut table = Table::new(&titles, "").numbers(2..8).narrow(&[0, 1], &[2, 3, 6]);
    // A front has a trunk for each cell, and a drain disables it.
    let fronts = surveys.iter().filter(|survey| !survey.ask.has_calls());
    let disabled =
        fronts.flat_map(|front| &front.trunks).filter(|(_, it)| !it.disabled_on().is_empty());
    let drained: Vec<&str> = disabled.filter_map(|(name, _)| name.strip_prefix("cell:")).collect();
    for name in &context.fleet.names {
        let mut row = vec![text(name)];
        match surveys.iter().find(|survey| survey.ask.cell() == Some(name)) {
            Some(Survey { ask, members, alarms, points, .. }) => {
                let total = totals::total(&period.curve(points, ""));
                let of_calls =
                    |figure: String| if ask.has_calls() { text(figure) } else { Inline::default() };
                row.extend([
                    match &members.cluster {
                        Some(cluster) if !cluster.quorum => badge(Tone::Bad, "no majority"),
                        _ if members.statuses.is_empty() => state("missing"),
                        _ if members.count_up() == 0 || drained.contains(&name.as_str()) => {
                            state("draining")
                        }
                        _ => state("up"),
                    },
                    text(format!("{} of {}", members.count_up(), members.names.len())),
                    of_calls(words::count(members.calls())),
                    of_calls(measure(members.calls_per_second(), 1, "")),
                    of_calls(match ask.lacks_history() {
                        true => words::UNKNOWN.to_owned(),
                        false => words::count(totals::failed(&total)),
                    }),
                    text(words::count(alarms.len() as u64)),
                    members.cpu(),
                ]);
            }
            None => {
                row.push(state("missing"));
                row.resize(titles.len(), text(words::UNKNOWN));
            }
        }
        table.linked_row(address::in_cell(name, "/"), row);
    }
    table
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
    let dropped = period.search(&[("cause", "dropped")]);
    let bad_audio = totals::bad_audio(total);
    let audio_fault = if total.missing_audio * 2 > bad_audio {
        "had one-way audio or none"
    } else {
        "had bad audio"
    };
    let kinds = [
        (totals::failed(total), total.attempts, "failed", Inline::default(), failed),
        (total.dropped, total.answered, "were dropped by a fault", Inline::default(), dropped),
        (bad_audio, total.scores, audio_fault, source.unwrap_or_default(), "/quality".to_owned()),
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
fn all_clear(context: &RequestContext, surveys: &[Survey<'_>]) -> Note {
    let unsure = Note::new(Tone::Warn, "The state of the cluster is not fully known.");
    // A node without history still reports its alarms.
    let is_harmless = |gap: &Gap| matches!(gap, Gap::Node { reason, .. } if reason.starts_with("keeps no history"));
    let is_known = |Survey { ask, members, .. }: &Survey<'_>| {
        !members.statuses.is_empty() && ask.gaps().iter().all(is_harmless)
    };
    if !context.fleet.gaps.is_empty() || !surveys.iter().all(is_known) {
        return unsure.advice("No alarm was reported, but this page lacks the data named above.");
    }
    // The release that began to report its load also began to judge calls.
    let statuses = surveys.iter().flat_map(|survey| &survey.members.statuses);
    let old = statuses.filter(|(_, status)| status.load.is_none());
    let old: Vec<_> = old.map(|(name, _)| *name).collect();
    if !old.is_empty() {
        let nodes = old.join(", ");
        return unsure.advice(format!("The release on {nodes} raises no alarm when calls fail."));
    }
    Note::new(Tone::Good, "All systems normal.").advice("All nodes are up, and no alarm is active.")
}

fn cluster_troubles(members: &Members<'_>) -> Vec<Note> {
    let mut notes = Vec::new();
    if let Some(cluster) = &members.cluster {
        if !cluster.quorum {
            let advice = "Calls are not protected. Start the missing nodes, or repair the network.";
            notes.push(
                Note::new(Tone::Bad, "This node cannot reach a majority of the cluster.")
                    .advice(advice),
            );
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
    context: &RequestContext,
    period: &Period,
    surveys: &[Survey<'_>],
    total: &pb::CallSums,
    worst_audio: Option<&str>,
) -> Figures {
    let bad_calls = words::several(totals::bad_audio(total), "call");
    let all = || surveys.iter().map(|survey| &survey.members);
    let calls = all().map(Members::calls).sum();
    let up: usize = all().map(Members::count_up).sum();
    let nodes: usize = all().map(|members| members.names.len()).sum();
    let with_calls = surveys.iter().filter(|survey| survey.ask.has_calls());
    let rates = with_calls.map(|survey| survey.members.calls_per_second());
    let rate = rates.reduce(|sum, rate| Some(sum? + rate?)).flatten();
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
            format!("{} new calls per second", measure(rate, 1, "")),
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
            format!("{up} of {nodes}"),
            match all().next().and_then(|members| members.cluster.as_ref()) {
                _ if context.fleet.merged.is_some() => {
                    format!("in {} of {} clusters", surveys.len(), context.fleet.names.len())
                }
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
