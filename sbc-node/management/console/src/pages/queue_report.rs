//! The figures of queues and agents in a past period, and the callers that gave up.

use std::time::Duration;

use askama::Template;
use axum::extract::Query;
use axum::http::StatusCode;
use axum::response::Response;
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::queues_client::QueuesClient;
use serde::Deserialize;

use super::period::{Period, PeriodQuery, RangeFields};
use super::refusal::{explanation, http_status};
use crate::ask::rpc;
use crate::context::{Frame, SharedContext};
use crate::show::inline::{Inline, badge, text};
use crate::show::table::{Choices, Note, Table};
use crate::show::time::Time;
use crate::show::tone::Tone;
use crate::show::{address, respond, words};

pub(super) const PATH: &str = "/queues/report";
const REPORT_WITHIN: Duration = Duration::from_secs(60);

#[derive(Template)]
#[template(path = "queue_report.html")]
struct Page {
    frame: Frame,
    name: String,
    periods: Choices,
    range: RangeFields,
    missing: Vec<Note>,
    sections: [Section; 3],
}

struct Section {
    id: &'static str,
    title: String,
    /// The address of its CSV.
    csv: String,
    rows: Table,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Filter {
    #[serde(flatten)]
    period: PeriodQuery,
    name: String,
}

impl Filter {
    fn period(&self) -> Period {
        Period::of(&self.period, "24h")
    }

    pub(super) fn request(&self) -> pb::QueueReportRequest {
        let Period { from_ms, to_ms, .. } = self.period();
        pb::QueueReportRequest { name: self.name.trim().to_owned(), from_ms, to_ms, limit: 0 }
    }
}

pub(crate) async fn show(context: SharedContext, Query(filter): Query<Filter>) -> Response {
    let query = rpc!(QueuesClient.report(filter.request()));
    let report = match context.ask.read_within(query, REPORT_WITHIN).await {
        Ok(report) => report,
        Err(status) => {
            return context.problem(http_status(&status), "No report", explanation(&status));
        }
    };
    let period = filter.period();
    let only = [("name", filter.name.as_str())];
    let section = |id, title: &str, rows| Section {
        id,
        title: title.to_owned(),
        csv: period.link(&format!("/export/queues/{id}"), &only),
        rows,
    };
    let mut lost = "Abandoned calls".to_owned();
    if report.abandoned_total > report.abandoned.len() as u64 {
        let all = words::count(report.abandoned_total);
        lost += &format!(": the latest {} of {all}", report.abandoned.len());
    }
    let note = |gap: &String| Note::new(Tone::Warn, format!("Calls may be missing: {gap}."));
    let page = Page {
        frame: context.frame("/queues", "Report on queues").still(),
        name: filter.name.clone(),
        periods: period.choices(PATH, &only),
        range: period.fields(),
        missing: report.gaps.iter().map(note).collect(),
        sections: [
            section("queues", "Service level", queues(&period, &report.queues)),
            section("agents", "Agents", agents(&report.agents)),
            section("abandoned", &lost, abandoned(&report.abandoned)),
        ],
    };
    respond(StatusCode::OK, &page)
}

fn count(number: u64) -> Inline {
    text(words::count(number))
}

fn mean(total_ms: u64, calls: u64) -> Inline {
    text(total_ms.checked_div(calls).map(words::span).unwrap_or_default())
}

fn queues(period: &Period, all: &[pb::QueueFigures]) -> Table {
    let titles = [
        "Queue",
        "Service level",
        "Calls",
        "Answered",
        "Abandoned",
        "Called back",
        "Closed",
        "Other outcomes",
        "Mean wait",
        "Longest wait",
    ];
    let table = Table::new(&titles, "The configuration has no queue.").numbers(2..10);
    let mut table = table.narrow(&[0, 1], &[2, 3, 4]);
    for queue in all {
        let level = text(words::measure(queue.service_level, 0, "%"));
        let cells = [
            text(&queue.name),
            level.detail(format!("within {}", words::span(queue.target_ms))),
            count(queue.calls),
            count(queue.answered),
            count(queue.abandoned),
            text(format!("{} of {}", queue.called_back, queue.callback)),
            count(queue.closed),
            count(queue.timeout + queue.full + queue.unattended + queue.left + queue.other),
            mean(queue.wait_ms, queue.answered),
            text(words::span(queue.longest_wait_ms)),
        ];
        table.linked_row(period.link(PATH, &[("name", &queue.name)]), cells);
    }
    table
}

fn agents(all: &[pb::AgentFigures]) -> Table {
    let titles =
        ["Agent", "Queue", "Offered", "Answered", "Missed", "Called back", "Talk", "Mean talk"];
    let table = Table::new(&titles, "No agent was called in this period.").numbers(2..8);
    let mut table = table.narrow(&[0, 1], &[3, 4, 6]);
    for agent in all {
        table.row([
            text(&agent.name),
            text(&agent.queue),
            count(agent.offered),
            count(agent.answered),
            count(agent.missed),
            count(agent.called_back),
            text(words::span(agent.talk_ms)),
            mean(agent.talk_ms, agent.answered),
        ]);
    }
    table
}

fn abandoned(all: &[pb::AbandonedCall]) -> Table {
    let titles = ["Caller", "Time", "Queue", "State", "Waited"];
    let table = Table::new(&titles, "No caller was lost in this period.").numbers(4..5);
    let mut table = table.narrow(&[0, 1], &[3, 4]);
    for call in all {
        let state = match call.outcome.as_str() {
            _ if call.reached => badge(Tone::Good, "reached since"),
            "callback" => badge(Tone::Warn, "not called back"),
            "abandoned" => badge(Tone::Warn, "gave up"),
            outcome => badge(Tone::Warn, format!("hung up on: {outcome}")),
        };
        let cells = [
            text(format!("{} {}", call.caller, call.caller_name).trim_end()),
            Time::full(call.started_ms).into(),
            text(&call.queue),
            state,
            text(words::span(call.wait_ms)),
        ];
        table.linked_row(address::call(&call.call), cells);
    }
    table
}
