//! Calls, load, ratios, delay and response classes over time.

use askama::Template;
use axum::extract::Query;
use axum::http::StatusCode;
use axum::response::Response;
use sbc_proto::admin::v1 as pb;
use serde::Deserialize;

use super::period::{Period, PeriodQuery, RangeFields};
use super::totals::{self, counts, series};
use super::{marks, trunks};
use crate::context::{Frame, SharedContext};
use crate::show::chart::Chart;
use crate::show::respond;
use crate::show::table::{Choices, Figure, Figures};
use crate::show::tone::Tone;
use crate::show::words::{self, measure};

#[derive(Template)]
#[template(path = "charts.html")]
struct Page<'a> {
    frame: Frame,
    filter: &'a Filter,
    trunks: Vec<String>,
    periods: Choices,
    range: RangeFields,
    figures: Figures,
    charts: Vec<Chart>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Filter {
    #[serde(flatten)]
    period: PeriodQuery,
    trunk: String,
    direction: String,
}

pub(crate) async fn show(context: SharedContext, Query(filter): Query<Filter>) -> Response {
    let ask = &context.ask;
    let period = Period::of(&filter.period, "1h");
    let Filter { trunk, direction, .. } = &filter;
    // All calls together have no direction.
    let direction = if trunk.is_empty() { "" } else { direction };
    let request = pb::CurvesRequest {
        trunk: trunk.clone(),
        direction: direction.to_owned(),
        ..Default::default()
    };
    let (points, trunks, marks) = tokio::join!(
        period.points(ask, request),
        trunks::names(ask, trunk),
        marks::of_period(ask, &period, trunk)
    );
    let curve = period.curve(&points, "");
    let mut figures = figures(&period, trunk, &totals::total(&curve));
    if ask.lacks_history() {
        figures.forget(0..figures.0.len());
    }
    let charts = charts(&period, trunk, direction, &curve);
    let page = Page {
        filter: &filter,
        trunks,
        periods: period.choices("/curves", &[("trunk", trunk), ("direction", direction)]),
        range: period.fields(),
        figures,
        charts: charts.into_iter().map(|chart| chart.marked(&marks)).collect(),
        frame: context.frame("/curves", "Charts"),
    };
    respond(StatusCode::OK, &page)
}

fn figures(period: &Period, trunk: &str, total: &pb::CallSums) -> Figures {
    let figure = |name, value, detail, outcome| {
        let address = period.search(&[("trunk", trunk), ("outcome", outcome)]);
        Figure { name, value, detail, address }
    };
    let asr = format!("ASR {}", measure(totals::asr(total), 1, "%"));
    let ner = format!("NER {}", measure(totals::ner(total), 1, "%"));
    let delay = measure(totals::delay_ms(total), 0, "ms");
    let duration = measure(totals::duration_s(total), 0, "s");
    Figures(vec![
        figure("Calls", words::count(total.attempts), format!("in {}", period.label()), ""),
        figure("Answered", words::count(total.answered), asr, "answered"),
        figure("Failed", words::count(totals::failed(total)), ner, "failed"),
        figure("Post-dial delay", delay, "until it rings".to_owned(), ""),
        figure("Mean duration", duration, "of answered calls".to_owned(), "answered"),
    ])
}

fn charts(period: &Period, trunk: &str, direction: &str, curve: &[pb::CallSums]) -> Vec<Chart> {
    let steps = |outcome| period.steps(&[("trunk", trunk), ("outcome", outcome)]);
    let classes = vec![
        counts("3xx", Tone::Info, curve, |sums| sums.status_3xx),
        counts("4xx", Tone::Warn, curve, |sums| sums.status_4xx),
        counts("5xx", Tone::Bad, curve, |sums| sums.status_5xx),
        counts("6xx", Tone::Plain, curve, |sums| sums.status_6xx),
    ];
    let delay = vec![series("mean", Tone::Info, curve, totals::delay_ms)];
    let mut charts = vec![
        totals::calls_chart(period.step_name(), steps(""), curve),
        totals::ratios_chart(steps(""), curve),
        Chart::bars("Unanswered calls by response".to_owned(), steps("unanswered"), classes),
        Chart::lines("Post-dial delay", "ms", 100.0, steps(""), delay),
    ];
    // The load of a trunk is measured for both directions together.
    if direction.is_empty() {
        charts.splice(2..2, totals::load_charts(|| steps(""), &period.spans(), curve));
    }
    charts
}
