//! The list of trunks, the worst first.

use std::cmp::Reverse;
use std::collections::HashMap;

use askama::Template;
use axum::extract::Query;
use axum::http::StatusCode;
use axum::response::Response;
use sbc_files::names::Filter;
use sbc_proto::admin::v1 as pb;
use serde::Deserialize;

use super::period::{Period, PeriodQuery, RangeFields};
use super::trunks::{self, Trunk};
use super::{edit, totals};
use crate::context::{Frame, SharedContext};
use crate::show::chart::Strip;
use crate::show::inline::{Inline, prose, text};
use crate::show::pager::{PAGE_ROWS, Pager};
use crate::show::table::{Choices, Table};
use crate::show::tone::Tone;
use crate::show::words::{self, measure};
use crate::show::{address, respond};

const PATH: &str = "/trunks";
/// Calls are red if this share of them went wrong, and yellow from the second share on.
const FAILED_BAD: f64 = 0.5;
const FAILED_WARN: f64 = 0.1;

#[derive(Template)]
#[template(path = "trunks.html")]
struct Page {
    frame: Frame,
    periods: Choices,
    range: RangeFields,
    filter: String,
    order: Order,
    summary: String,
    add: Inline,
    trunks: Table,
    pager: Pager,
}

/// The part of the list that an address asks for.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Part {
    filter: String,
    order: String,
    page: String,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Order {
    Worst,
    Busiest,
    Name,
}

impl Order {
    const ALL: [Order; 3] = [Order::Worst, Order::Busiest, Order::Name];

    /// Its name in URLs.
    fn key(self) -> &'static str {
        match self {
            Order::Worst => "",
            Order::Busiest => "calls",
            Order::Name => "name",
        }
    }

    fn label(self) -> &'static str {
        match self {
            Order::Worst => "Worst first",
            Order::Busiest => "Most calls first",
            Order::Name => "By name",
        }
    }

    /// Equal rows keep their order, which is that of their names.
    fn sort(self, rows: &mut [Row<'_>]) {
        match self {
            Order::Worst => rows.sort_by_cached_key(Row::rank),
            Order::Busiest => rows.sort_by_key(|row| Reverse(row.total.attempts)),
            Order::Name => {}
        }
    }
}

/// A trunk with its calls in the period.
struct Row<'a> {
    name: &'a str,
    trunk: &'a Trunk<'a>,
    past: Option<&'a pb::TrunkSums>,
    /// Of both directions.
    total: pb::CallSums,
}

impl Row<'_> {
    /// The lowest is the worst: by the state, then by the share of the calls that failed or had bad
    /// audio, then by their number. The share counts in three grades, so that one failed call of two
    /// does not come before a thousand of two thousand.
    fn rank(&self) -> (Reverse<bool>, Tone, Reverse<u64>) {
        // A call with a media timeout is among both the bad and the dropped ones.
        let answered_badly = totals::bad_audio(&self.total).max(self.total.dropped);
        let poor = totals::failed(&self.total).saturating_add(answered_badly);
        let tone = tone(poor, self.total.attempts).unwrap_or(Tone::Good);
        (Reverse(self.trunk.is_broken()), tone, Reverse(poor))
    }
}

pub(crate) async fn show(
    context: SharedContext,
    Query(query): Query<PeriodQuery>,
    Query(part): Query<Part>,
) -> Response {
    let ask = &context.ask;
    let period = Period::of(&query, "1h");
    let each_trunk = pb::CurvesRequest { each_trunk: true, ..Default::default() };
    let (trunks, past, points) =
        tokio::join!(trunks::all(ask), period.trunk_sums(ask, ""), period.points(ask, each_trunk));
    let by_name: HashMap<&str, &pb::TrunkSums> =
        past.iter().flat_map(|past| &past.trunks).map(|own| (own.trunk.as_str(), own)).collect();
    let filter = Filter::new(part.filter.trim());
    let mut rows = Vec::new();
    for (name, trunk) in trunks.iter().filter(|(name, trunk)| trunk.fits(name, &filter)) {
        let past = by_name.get(name.as_str()).copied();
        rows.push(Row { name, trunk, past, total: past.map(totals::of_trunk).unwrap_or_default() });
    }
    let order = Order::ALL.into_iter().find(|own| own.key() == part.order).unwrap_or(Order::Worst);
    order.sort(&mut rows);
    let offset = Pager::offset(&part.page);
    let shown = rows.iter().skip(offset as usize).take(PAGE_ROWS as usize);
    let filters = [("filter", part.filter.as_str()), ("order", order.key())];
    let total = rows.len() as u64;
    let page = Page {
        frame: context.frame(PATH, "Trunks"),
        periods: period.choices(PATH, &filters),
        range: period.fields(),
        order,
        summary: words::several(total, "trunk"),
        add: context.link_to_add::<edit::trunk::Trunk>(),
        trunks: table(shown, &period, &points, past.is_some()),
        pager: Pager::new(&period.link(PATH, &filters), &[], offset, total),
        filter: part.filter,
    };
    respond(StatusCode::OK, &page)
}

/// Without `has_history`, the counts of calls are unknown.
fn table<'a>(
    rows: impl Iterator<Item = &'a Row<'a>>,
    period: &Period,
    points: &[pb::CurvePoint],
    has_history: bool,
) -> Table {
    let titles = [
        "Trunk",
        "State",
        "Traffic",
        "Now",
        "CPS",
        "In",
        "Out",
        "ASR",
        "NER",
        "ACD",
        "MOS",
        "PDD",
        "Last error",
    ];
    let mut table = Table::new(&titles, "There is no such trunk.")
        .numbers(3..12)
        .wide(12)
        .narrow(&[0, 1, 2], &[3, 7, 8, 9, 10]);
    let count = |sums: Option<pb::CallSums>| match has_history {
        true => text(words::count(sums.unwrap_or_default().attempts)),
        false => text(words::UNKNOWN),
    };
    for Row { name, trunk, past, total } in rows {
        let error = past.and_then(|past| past.errors.first());
        let cells = [
            text(*name).detail(trunk.kind()),
            trunk.state().detail(totals::limited_badge(total, " over limit")),
            traffic(&period.curve(points, name)).into(),
            text(trunk.calls()),
            text(trunk.calls_per_second()),
            count(past.and_then(|past| past.inbound)),
            count(past.and_then(|past| past.outbound)),
            text(measure(totals::asr(total), 0, "%")),
            text(measure(totals::ner(total), 0, "%")),
            text(measure(totals::duration_s(total), 0, "s")),
            totals::mos_badge(totals::mos(total)),
            text(measure(totals::delay_ms(total), 0, "ms")),
            error.map(|error| prose(&words::sentence(&error.text))).unwrap_or_default(),
        ];
        table.linked_row(period.link(&address::trunk(name), &[]), cells);
    }
    table
}

/// The tone of `calls`, of which `poor` went wrong; `None` without calls.
fn tone(poor: u64, calls: u64) -> Option<Tone> {
    Some(match words::quotient(poor, calls)? {
        FAILED_BAD.. => Tone::Bad,
        FAILED_WARN.. => Tone::Warn,
        _ => Tone::Good,
    })
}

fn traffic(curve: &[pb::CallSums]) -> Strip {
    let most = curve.iter().map(|sums| sums.attempts).max().unwrap_or(0);
    let bar = |sums: &pb::CallSums| {
        Some((words::quotient(sums.attempts, most)?, tone(totals::failed(sums), sums.attempts)?))
    };
    Strip::new("Calls over the period", &curve.iter().map(bar).collect::<Vec<_>>())
}
