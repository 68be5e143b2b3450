//! MOS, loss and jitter by trunk and over time, and the calls with bad audio.

use askama::Template;
use axum::extract::Query;
use axum::http::StatusCode;
use axum::response::Response;
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::history_client::HistoryClient;
use serde::Deserialize;

use super::period::{Period, PeriodQuery, RangeFields};
use super::totals::{self, series};
use super::{calls, marks, trunks};
use crate::ask::rpc;
use crate::context::{Frame, SharedContext};
use crate::show::chart::{Chart, Strip};
use crate::show::inline::text;
use crate::show::respond;
use crate::show::table::{Choices, Table};
use crate::show::tone::Tone;
use crate::show::words::{self, measure};

const BAD_CALLS_SHOWN: u32 = 10;
/// The cause by which the history finds the calls with bad audio.
const BAD_AUDIO: &str = "bad-audio";
const BEST_MOS: f64 = 5.0;

#[derive(Template)]
#[template(path = "quality.html")]
struct Page<'a> {
    frame: Frame,
    filter: &'a Filter,
    trunks: Vec<String>,
    periods: Choices,
    range: RangeFields,
    charts: [Chart; 3],
    by_trunk: Table,
    bad_calls: Table,
    all_bad_calls: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Filter {
    #[serde(flatten)]
    period: PeriodQuery,
    trunk: String,
}

pub(crate) async fn show(context: SharedContext, Query(filter): Query<Filter>) -> Response {
    let ask = &context.ask;
    let period = Period::of(&filter.period, "1h");
    let trunk = &filter.trunk;
    let bad = pb::SearchCallsRequest {
        from_ms: period.from_ms,
        to_ms: period.to_ms,
        trunk: trunk.clone(),
        cause: BAD_AUDIO.to_owned(),
        limit: BAD_CALLS_SHOWN,
        ..Default::default()
    };
    let (chosen, each, bad, trunks, marks) = tokio::join!(
        period.points(ask, pb::CurvesRequest { trunk: trunk.clone(), ..Default::default() }),
        period.points(ask, pb::CurvesRequest { each_trunk: true, ..Default::default() }),
        ask.history(rpc!(HistoryClient.search(bad))),
        trunks::names(ask, trunk),
        marks::of_period(ask, &period, trunk)
    );
    let curve = period.curve(&chosen, "");
    let chart = |title, unit, top, tone, value: fn(&pb::CallSums) -> Option<f64>| {
        let steps = period.steps(&[("trunk", trunk), ("outcome", "answered")]);
        Chart::lines(title, unit, top, steps, vec![series("mean", tone, &curve, value)])
            .marked(&marks)
    };
    let by_trunk = by_trunk(&period, &each);
    let (by_trunk, bad_calls) = match bad {
        Some(bad) => (by_trunk, calls::past_table(&bad.calls, "No call had bad audio.")),
        None => (by_trunk.unknown(), calls::past_table(&[], "").unknown()),
    };
    let page = Page {
        filter: &filter,
        trunks,
        periods: period.choices("/quality", &[("trunk", trunk)]),
        range: period.fields(),
        charts: [
            chart("MOS", "", BEST_MOS, Tone::Good, totals::mos),
            chart("Loss", "%", 2.0, Tone::Bad, totals::loss),
            chart("Jitter", "ms", 20.0, Tone::Info, totals::jitter_ms),
        ],
        by_trunk,
        bad_calls,
        all_bad_calls: period.search(&[("trunk", trunk), ("cause", BAD_AUDIO)]),
        frame: context.frame("/quality", "Quality"),
    };
    respond(StatusCode::OK, &page)
}

/// The trunks that sent media or should have, the worst first.
fn by_trunk(period: &Period, points: &[pb::CurvePoint]) -> Table {
    let mut names: Vec<_> = points.iter().map(|point| point.trunk.as_str()).collect();
    names.sort_unstable();
    names.dedup();
    let mut trunks = Vec::new();
    for name in names.into_iter().filter(|name| !name.is_empty()) {
        let curve = period.curve(points, name);
        let total = totals::total(&curve);
        if total.packets > 0 || total.missing_audio > 0 {
            trunks.push((name, total, curve));
        }
    }
    trunks.sort_by_key(|(_, total, _)| {
        total.score_hundredths.checked_div(total.scores).unwrap_or(u64::MAX)
    });
    let titles =
        ["Trunk", "MOS", "Over time", "Measured calls", "Bad calls", "No audio", "Loss", "Jitter"];
    let mut table = Table::new(&titles, "No call had media in this period.")
        .numbers(3..8)
        .narrow(&[0, 1, 2], &[4, 5, 6, 7]);
    for (name, total, curve) in trunks {
        let bar = |step| totals::mos(step).map(|own| (own / BEST_MOS, totals::mos_tone(own)));
        let cells = [
            text(name),
            totals::mos_badge(totals::mos(&total)),
            Strip::new("MOS over the period", &curve.iter().map(bar).collect::<Vec<_>>()).into(),
            text(words::count(total.scores)),
            text(words::count(totals::bad_audio(&total))),
            text(words::count(total.missing_audio)),
            text(measure(totals::loss(&total), 1, "%")),
            text(measure(totals::jitter_ms(&total), 1, "ms")),
        ];
        let page = period.link("/quality", &[("trunk", name)]);
        table.linked_row(page, cells);
    }
    table
}
