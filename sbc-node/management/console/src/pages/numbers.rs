//! The provisioned numbers and the blocked callers of the cluster.

use askama::Template;
use axum::extract::Query;
use axum::http::StatusCode;
use axum::response::Response;
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::provisioning_client::ProvisioningClient;
use serde::Deserialize;
use tonic::Status;

use super::edit::Subject;
use super::edit::rows::{BlockedCaller, Number};
use super::refusal::explanation;
use crate::ask::rpc;
use crate::context::{Frame, RequestContext, SharedContext};
use crate::show::inline::{Inline, link, text};
use crate::show::pager::{PAGE_ROWS, Pager};
use crate::show::table::{Note, Table};
use crate::show::{address, respond, words};

#[derive(Template)]
#[template(path = "numbers.html")]
struct Page<'a> {
    frame: Frame,
    label: &'static str,
    filter: &'a str,
    /// The reason why there is no list.
    note: Option<Note>,
    summary: String,
    add: Inline,
    rows: Table,
    pager: Pager,
}

/// The part of a list that an address asks for.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Part {
    filter: String,
    /// Only the numbers of this trunk or group.
    to: String,
    after: String,
}

impl Part {
    fn request(&self) -> pb::ListRowsRequest {
        pb::ListRowsRequest {
            filter: self.filter.trim().to_owned(),
            to: self.to.clone(),
            after: self.after.clone(),
            limit: PAGE_ROWS,
            ..Default::default()
        }
    }
}

/// One page of a list.
struct RowsPage {
    total: u64,
    next: String,
    rows: Table,
}

pub(crate) async fn numbers(context: SharedContext, Query(part): Query<Part>) -> Response {
    let reply = context.ask.read(rpc!(ProvisioningClient.list_numbers(part.request()))).await;
    let (target, label) = match context.ask.tenant() {
        Some(_) => ("User, group or queue", "Number or user"),
        None => ("Trunk or group", "Number, trunk or group"),
    };
    let listed = reply.map(|reply| {
        let titles = ["Number", target, "Fallback"];
        let mut rows = Table::new(&titles, "There is no such number.").wide(2);
        for row in &reply.numbers {
            let others = link(address::with_query(Number::LIST, &[("to", &row.to)]), &row.to);
            let cells = [text(&row.number), others, text(&row.fallback)];
            rows.linked_row(context.form_of::<Number>(&row.number), cells);
        }
        RowsPage { total: reply.total, next: reply.next, rows }
    });
    page::<Number>(&context, "Numbers", label, &part, listed)
}

pub(crate) async fn blocked_callers(context: SharedContext, Query(part): Query<Part>) -> Response {
    let reply =
        context.ask.read(rpc!(ProvisioningClient.list_blocked_callers(part.request()))).await;
    let listed = reply.map(|reply| {
        let mut rows = Table::new(&["Number", "Note"], "No such caller is blocked.").wide(1);
        for row in &reply.callers {
            let cells = [text(&row.number), text(&row.note)];
            rows.linked_row(context.form_of::<BlockedCaller>(&row.number), cells);
        }
        RowsPage { total: reply.total, next: reply.next, rows }
    });
    page::<BlockedCaller>(&context, "Blocked callers", "Number or note", &part, listed)
}

fn page<S: Subject>(
    context: &RequestContext,
    title: &str,
    label: &'static str,
    part: &Part,
    listed: Result<RowsPage, Status>,
) -> Response {
    let note = listed.as_ref().err().map(explanation);
    let RowsPage { total, next, rows } =
        listed.unwrap_or(RowsPage { total: 0, next: String::new(), rows: Table::new(&[], "") });
    let count = words::several(total, S::NOUN);
    let filters = [("filter", part.filter.as_str()), ("to", part.to.as_str())];
    let page = Page {
        frame: context.frame(S::LIST, title).still(),
        label,
        filter: &part.filter,
        note,
        summary: match (part.to.as_str(), part.filter.trim()) {
            ("", "") => count,
            ("", _) => format!("{count} found"),
            (to, _) => format!("{count} of {to}"),
        },
        add: context.link_to_add::<S>(),
        rows,
        pager: Pager::by_key(S::LIST, &filters, &part.after, &next, total),
    };
    respond(StatusCode::OK, &page)
}
