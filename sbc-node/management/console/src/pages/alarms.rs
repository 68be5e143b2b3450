//! Current and past alarms of all nodes, and the changes by operators.

use std::cmp::Reverse;

use askama::Template;
use axum::extract::Query;
use axum::http::StatusCode;
use axum::response::Response;
use futures_util::future::join_all;
use sbc_files::time::unix_ms;
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::history_client::HistoryClient;
use sbc_proto::admin::v1::node_client::NodeClient;

use super::period::{Period, PeriodQuery, RangeFields};
use super::versions;
use crate::ask::{Ask, rpc};
use crate::context::{Frame, RequestContext, SharedContext};
use crate::show::inline::{Inline, badge, code, join, prose, state, text};
use crate::show::table::{Choices, Note, Table};
use crate::show::time::Time;
use crate::show::tone::Tone;
use crate::show::{respond, words};

const ROWS_MAX: u32 = 200;

#[derive(Template)]
#[template(path = "alarms.html")]
struct Page {
    frame: Frame,
    periods: Choices,
    range: RangeFields,
    unconfirmed: Vec<Note>,
    current: Table,
    past: Table,
    changes: Table,
}

/// A row, with its cell if the page merges several.
type Row<'a, T> = (Option<&'a str>, T);

/// The rows of all cells. The two lists from the history are `None` until one answers.
#[derive(Default)]
struct Rows<'a> {
    unconfirmed: Vec<Note>,
    current: Vec<Row<'a, pb::AlarmEntry>>,
    past: Option<Vec<Row<'a, pb::AlarmEntry>>>,
    changes: Option<Vec<Row<'a, pb::AuditEntry>>>,
}

impl<'a> Rows<'a> {
    async fn ask(
        context: &RequestContext,
        ask: &'a Ask,
        Period { from_ms, to_ms, .. }: Period,
    ) -> Rows<'a> {
        let past = pb::AlarmsRequest { from_ms, to_ms, limit: ROWS_MAX, ..Default::default() };
        let changes =
            pb::PastEventsRequest { from_ms, to_ms, limit: ROWS_MAX, ..Default::default() };
        let (unconfirmed, current, past, changes) = tokio::join!(
            versions::unconfirmed(context, ask),
            current(ask),
            ask.history(rpc!(HistoryClient.alarms(past))),
            ask.history(rpc!(HistoryClient.audit(changes)))
        );
        Rows {
            unconfirmed: unconfirmed.into_iter().collect(),
            current: with_cell(ask, current),
            past: past.map(|past| with_cell(ask, past.alarms)),
            changes: changes.map(|changes| with_cell(ask, changes.entries)),
        }
    }

    fn add(mut self, more: Rows<'a>) -> Rows<'a> {
        self.unconfirmed.extend(more.unconfirmed);
        self.current.extend(more.current);
        self.current.sort_by_key(|(_, alarm)| Tone::of_state(&alarm.severity));
        if let Some(more) = more.past {
            let past = self.past.get_or_insert_default();
            past.extend(more.into_iter().filter(|(_, alarm)| alarm.ended_ms > 0));
            past.sort_by_key(|(_, alarm)| Reverse(alarm.began_ms));
            past.truncate(ROWS_MAX as usize);
        }
        if let Some(more) = more.changes {
            let changes = self.changes.get_or_insert_default();
            changes.extend(more);
            changes.sort_by_key(|(_, entry)| Reverse(entry.at_ms));
            changes.truncate(ROWS_MAX as usize);
        }
        self
    }
}

fn with_cell<T>(ask: &Ask, rows: Vec<T>) -> Vec<Row<'_, T>> {
    rows.into_iter().map(|row| (ask.cell(), row)).collect()
}

pub(crate) async fn show(context: SharedContext, Query(query): Query<PeriodQuery>) -> Response {
    let period = Period::of(&query, "24h");
    let asked: Vec<_> = context.asks().iter().map(|ask| Rows::ask(&context, ask, period)).collect();
    let rows = join_all(asked).await.into_iter().fold(Rows::default(), Rows::add);
    let none = if context.is_complete() { "No node has an alarm." } else { "No alarm is known." };
    let page = Page {
        range: period.fields(),
        periods: period.choices("/alarms", &[]),
        unconfirmed: rows.unconfirmed,
        current: table(&rows.current, none),
        past: match rows.past {
            Some(past) => table(&past, "No alarm has ended in this period."),
            None => table(&[], "").unknown(),
        },
        changes: rows.changes.map_or(audit(&[]).unknown(), |changes| audit(&changes)),
        frame: context.frame("/alarms", "Alarms"),
    };
    respond(StatusCode::OK, &page)
}

/// The active alarms, the worst first. A node whose history does not answer still names them
/// in its status.
pub(super) async fn current(ask: &Ask) -> Vec<pb::AlarmEntry> {
    let request = pb::AlarmsRequest { current: true, limit: ROWS_MAX, ..Default::default() };
    let (stored, statuses) = tokio::join!(
        ask.history(rpc!(HistoryClient.alarms(request))),
        ask.each(rpc!(NodeClient.status(pb::StatusRequest {})))
    );
    let mut alarms = stored.unwrap_or_default().alarms;
    for (node, status) in statuses {
        if alarms.iter().any(|alarm| alarm.node == node) {
            continue;
        }
        alarms.extend(status.alarms.into_iter().map(|text| pb::AlarmEntry {
            node: node.to_owned(),
            severity: "warning".to_owned(),
            text,
            ..Default::default()
        }));
    }
    alarms.sort_by_key(|alarm| Tone::of_state(&alarm.severity));
    alarms
}

fn table(alarms: &[Row<'_, pb::AlarmEntry>], empty: &'static str) -> Table {
    let titles = ["Severity", "Alarm", "Node", "Began", "Ended", "Duration"];
    let mut table = Table::new(&titles, empty).wide(1).numbers(5..6).narrow(&[1], &[0, 2, 3, 5]);
    let time = |ms| if ms == 0 { Inline::default() } else { Time::short(ms).into() };
    for (_, alarm) in alarms {
        let until_ms = if alarm.ended_ms == 0 { unix_ms() } else { alarm.ended_ms };
        let lasted = match alarm.began_ms {
            0 => String::new(),
            began_ms => words::span(until_ms.saturating_sub(began_ms)),
        };
        table.row([
            state(&alarm.severity),
            prose(&words::sentence(&alarm.text)),
            text(&alarm.node),
            time(alarm.began_ms),
            time(alarm.ended_ms),
            text(lasted),
        ]);
    }
    table.in_cells(alarms.iter().map(|(cell, _)| *cell))
}

fn audit(entries: &[Row<'_, pb::AuditEntry>]) -> Table {
    let titles = ["Time", "Who", "From", "Node", "What", "Outcome"];
    let mut table = Table::new(&titles, "Nobody has changed anything in this period.")
        .wide(4)
        .narrow(&[4, 5], &[0, 1, 2, 3]);
    for (_, entry) in entries {
        table.row([
            Time::short(entry.at_ms).into(),
            text(&entry.account),
            join([text(&entry.via), code(&entry.source)], " "),
            text(&entry.node),
            text(&entry.action) + " " + code(&entry.subject),
            outcome(entry),
        ]);
    }
    table.in_cells(entries.iter().map(|(cell, _)| *cell))
}

/// An entry of an earlier release has only an error.
fn outcome(entry: &pb::AuditEntry) -> Inline {
    match (entry.outcome.as_str(), entry.error.as_str()) {
        ("" | "done", "") => badge(Tone::Good, "done"),
        ("", error) => state("failed").detail(error),
        (word @ ("refused" | "failed"), error) => state(word).detail(error),
        (word, error) => badge(Tone::Warn, word).detail(error),
    }
}
