//! The search among live and past calls. One box takes a number, a name, a user, a trunk, an address or
//! the id of a call.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use askama::Template;
use axum::extract::Query;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Redirect, Response};
use futures_util::future::join_all;
use sbc_files::names;
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::bans_client::BansClient;
use sbc_proto::admin::v1::history_client::HistoryClient;
use sbc_proto::admin::v1::node_client::NodeClient;
use sbc_record::story;
use serde::Deserialize;

use super::bans::lift_button;
use super::calls::LiveCall;
use super::{calls, trunks};
use crate::ask::{Ask, rpc};
use crate::context::{Audience, Frame, RequestContext, SharedContext};
use crate::role::Role;
use crate::show::inline::{Inline, code, prose, text};
use crate::show::table::{Note, Table};
use crate::show::time::Time;
use crate::show::tone::Tone;
use crate::show::{address, respond, words};

const PAGE_CALLS: u32 = 50;
const LIVE_SHOWN: usize = 5;
const REFUSALS_SHOWN: usize = 20;
/// Telephone numbers have at most 15 digits (E.164); the id of a call has 16.
const NUMBER_BYTES_MAX: usize = 15;
const SAMPLED: &str = "At times there were more calls than `history.rate`. All failed calls were \
                       kept, but only a sample of the other calls.";

#[derive(Template)]
#[template(path = "search.html")]
struct Page<'a> {
    frame: Frame,
    filters: &'a Filters,
    trunks: Vec<String>,
    notes: Vec<Note>,
    live: Table,
    /// The address of all live calls that fit, if only some are shown.
    more_live: String,
    past: Table,
    /// The address of the next page; empty if this is the last one.
    older: String,
    refusals: Table,
    /// The label and the address of all pages as CSV, for each cell.
    sheets: Vec<(String, String)>,
    may_erase: bool,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Filters {
    q: String,
    trunk: String,
    user: String,
    outcome: String,
    cause: String,
    status: String,
    score: String,
    from: String,
    to: String,
    page: String,
}

/// The meaning of the text in the search box.
#[derive(Debug, PartialEq)]
enum Subject<'a> {
    Address(IpAddr),
    Trunk(&'a str),
    User(&'a str),
    Number(&'a str),
}

impl<'a> Subject<'a> {
    fn of(query: &'a str, trunks: &[String]) -> Subject<'a> {
        let with_port = query.parse::<SocketAddr>().map(|address| address.ip());
        if let Ok(address) = query.parse().or(with_port) {
            Subject::Address(address)
        } else if trunks.iter().any(|trunk| trunk == query) {
            Subject::Trunk(query)
        } else if query.contains('@') && !query.contains(':') {
            Subject::User(query)
        } else {
            Subject::Number(names::user_part(query))
        }
    }
}

impl Filters {
    /// The request for the history, or a sentence about the field that cannot be read.
    fn request(&self, subject: &Subject<'_>) -> Result<pb::SearchCallsRequest, String> {
        let time = "a time such as 2026-01-31T23:59";
        let status = |text: &str| text.trim_end_matches('x').parse().ok();
        let score = |text: &str| text.parse().ok().filter(|score| (1.0..=5.0).contains(score));
        let mut request = pb::SearchCallsRequest {
            from_ms: read("From", &self.from, time, address::parse_minute)?,
            to_ms: read("Until", &self.to, time, address::parse_minute)?,
            status: read("Status", &self.status, "a status such as 503 or 5xx", status)?,
            score_below: read("MOS below", &self.score, "a number from 1 to 5", score)?,
            trunk: self.trunk.clone(),
            user: self.user.trim().to_owned(),
            outcome: self.outcome.clone(),
            cause: self.cause.trim().to_owned(),
            limit: PAGE_CALLS,
            page: self.page.clone(),
            ..Default::default()
        };
        match *subject {
            Subject::Address(address) => request.address = address.to_string(),
            Subject::Trunk(trunk) if request.trunk.is_empty() => request.trunk = trunk.to_owned(),
            Subject::User(user) if request.user.is_empty() => request.user = user.to_owned(),
            Subject::Trunk(text) | Subject::User(text) | Subject::Number(text) => {
                request.number = text.to_owned();
            }
        }
        Ok(request)
    }

    /// The request for all pages of the search.
    pub(super) async fn whole_request(&self, ask: &Ask) -> Result<pb::SearchCallsRequest, String> {
        let trunks = trunks::names(ask, &self.trunk).await;
        let request = self.request(&Subject::of(self.q.trim(), &trunks))?;
        Ok(pb::SearchCallsRequest { page: String::new(), ..request })
    }

    /// Whether a filter is set that only ended calls can fit.
    fn is_about_the_past(&self) -> bool {
        let Filters { user, outcome, cause, status, score, to, page, .. } = self;
        [user, outcome, cause, status, score, to, page].iter().any(|filter| !filter.is_empty())
    }

    /// Whether one of the filters is set that the page shows only on request.
    fn has_details(&self) -> bool {
        let Filters { user, cause, status, score, from, to, .. } = self;
        [user, cause, status, score, from, to].iter().any(|filter| !filter.is_empty())
    }

    fn address(&self, path: &str, page: &str) -> String {
        address::with_query(
            path,
            &[
                ("q", &self.q),
                ("trunk", &self.trunk),
                ("user", &self.user),
                ("outcome", &self.outcome),
                ("cause", &self.cause),
                ("status", &self.status),
                ("score", &self.score),
                ("from", &self.from),
                ("to", &self.to),
                ("page", page),
            ],
        )
    }
}

fn read<T: Default>(
    field: &str,
    text: &str,
    expected: &str,
    parse: impl Fn(&str) -> Option<T>,
) -> Result<T, String> {
    match text.trim() {
        "" => Ok(T::default()),
        text => parse(text).ok_or_else(|| format!("{field}: {text:?} is not {expected}.")),
    }
}

pub(crate) async fn show(context: SharedContext, Query(filters): Query<Filters>) -> Response {
    let ask = &context.ask;
    let query = filters.q.trim();
    let trunks = trunks::names(ask, &filters.trunk).await;
    let subject = Subject::of(query, &trunks);
    let request = filters.request(&subject);
    let past = async { calls::past(&context, request.clone().ok()?).await };
    let (past, mut live, mut notes, refusals) = tokio::join!(
        past,
        live(&context, &filters, &subject),
        bans(&context, &subject),
        refusals(&context, &subject)
    );
    // Try the query as an id last: callers choose their Call-IDs, and could hide the calls of a
    // number or user.
    let fits_nothing =
        live.is_empty() && past.as_ref().is_some_and(|past| past.page.calls.is_empty());
    if fits_nothing && let Some(page) = call_by_id(&context, query).await {
        return Redirect::to(&page).into_response();
    }
    let mut status = StatusCode::OK;
    if let Err(why) = &request {
        status = StatusCode::BAD_REQUEST;
        notes.insert(0, Note::new(Tone::Bad, why.as_str()));
    }
    let mut older = String::new();
    let mut table = calls::past_table(&[], "").unknown();
    if let Some(past) = past {
        table = past.table("No call in the history matches.");
        let past = past.page;
        if !past.next_page.is_empty() {
            older = filters.address("/search", &past.next_page);
        }
        if let Some(finding) = past.finding.filter(|_| notes.is_empty()) {
            notes.push(Note::new(Tone::Bad, prose(&finding.what)).advice(prose(&finding.advice)));
        }
        if past.sampled {
            notes.push(Note::new(Tone::Info, prose(SAMPLED)));
        }
    }
    let mut more_live = String::new();
    if live.len() > LIVE_SHOWN {
        live.truncate(LIVE_SHOWN);
        let filter = if query.is_empty() { &filters.trunk } else { query };
        more_live = address::with_query("/calls", &[("filter", filter)]);
    }
    let live = calls::live_table(&context, &live);
    // A search may be expensive, and its rows should not move while somebody reads them.
    let frame = context.frame("/search", "Search").still();
    let filters = &filters;
    let page = Page {
        frame,
        filters,
        trunks,
        notes,
        live,
        more_live,
        past: table,
        older,
        refusals,
        sheets: sheets(&context, &filters.address("/export/search", "")),
        // An erasure reaches one cell, and must not seem to reach all.
        may_erase: context.is_in(Audience::Operators(Role::Administer))
            && context.fleet.merged.is_none(),
    };
    respond(status, &page)
}

fn sheets(context: &RequestContext, export: &str) -> Vec<(String, String)> {
    let asks = context.asks().iter().filter(|ask| ask.has_calls());
    let sheet = |ask: &Ask| match ask.cell() {
        Some(cell) => (format!("{cell} as CSV"), address::in_cell(cell, export)),
        None => ("All as CSV".to_owned(), export.to_owned()),
    };
    asks.map(sheet).collect()
}

/// The page of the latest ended call that has `query` as its id, or as the Call-ID of a leg.
async fn call_by_id(context: &RequestContext, query: &str) -> Option<String> {
    let is_number =
        query.len() <= NUMBER_BYTES_MAX && query.bytes().all(|byte| byte.is_ascii_digit());
    if is_number || query.parse::<IpAddr>().is_ok() {
        return None;
    }
    let request = pb::PastCallRequest { id: query.to_owned(), ..Default::default() };
    let asks: Vec<_> = context.asks().iter().filter(|ask| ask.has_calls()).collect();
    let mut asked = Vec::new();
    for ask in &asks {
        asked.push(ask.history(rpc!(HistoryClient.call(request.clone()))));
    }
    let replies = join_all(asked).await;
    let found =
        asks.iter().zip(replies).filter_map(|(ask, reply)| Some((ask.cell(), reply?.summary?)));
    let (cell, call) = found.max_by_key(|(_, call)| call.started_ms)?;
    let page = address::call(&call.id);
    Some(cell.map(|cell| address::in_cell(cell, &page)).unwrap_or(page))
}

async fn live<'a>(
    context: &'a RequestContext,
    filters: &Filters,
    subject: &Subject<'_>,
) -> Vec<LiveCall<'a>> {
    if filters.is_about_the_past() {
        return Vec::new();
    }
    let filter = match *subject {
        Subject::Number("") => filters.trunk.clone(),
        Subject::Number(number) => calls::significant(number),
        Subject::Address(address) => address.to_string(),
        Subject::Trunk(text) | Subject::User(text) => text.to_owned(),
    };
    let trunk = &filters.trunk;
    let from_ms = address::parse_minute(&filters.from).unwrap_or(0);
    let mut calls = calls::live(context, &filter).await.calls;
    calls.retain(|LiveCall { call, .. }| {
        trunk.is_empty() || [&call.trunk_a, &call.trunk_b].contains(&trunk)
    });
    calls.retain(|live| live.call.started_ms >= from_ms);
    calls
}

/// A banned source leaves no calls, so the ban is the answer to the search. Some bans are known to one
/// node only.
async fn bans(context: &RequestContext, subject: &Subject<'_>) -> Vec<Note> {
    let (Subject::Address(address), None) = (subject, context.ask.tenant()) else {
        return Vec::new();
    };
    let asked: Vec<_> = context.asks().iter().map(|ask| bans_in(context, ask, *address)).collect();
    join_all(asked).await.into_iter().flatten().collect()
}

async fn bans_in(context: &RequestContext, ask: &Ask, address: IpAddr) -> Vec<Note> {
    let request =
        pb::ListBansRequest { address: address.to_string(), limit: 1, ..Default::default() };
    let replies = ask.each(rpc!(BansClient.list(request))).await;
    let mut bans: Vec<_> = replies.into_iter().flat_map(|(_, reply)| reply.bans).collect();
    bans.sort_by(|one, other| one.net.cmp(&other.net));
    bans.dedup_by(|one, other| one.net == other.net);
    let note = |ban: pb::BanInfo| {
        let pb::BanInfo { net, reason, by, left_ms, .. } = ban;
        let left = (left_ms > 0).then(|| Duration::from_millis(left_ms));
        let finding = story::banned(&address.to_string(), &net, &reason, &by, left);
        let lift = lift_button(context, &net);
        Note::new(Tone::Bad, prose(&finding.what)).advice(prose(&finding.advice) + " " + lift)
    };
    bans.into_iter().map(|ban| note(ban).in_cell(ask.cell())).collect()
}

/// Requests that were refused lately, such as REGISTERs with a wrong password.
async fn refusals(context: &RequestContext, subject: &Subject<'_>) -> Table {
    let filter = match *subject {
        Subject::Number("") | Subject::Trunk(_) => return refusals_table(Vec::new()),
        Subject::Address(address) => address.to_string(),
        Subject::User(text) | Subject::Number(text) => names::user_part(text).to_owned(),
    };
    let asked: Vec<_> = context.asks().iter().map(|ask| refused(ask, &filter)).collect();
    let mut refusals = Vec::new();
    for (ask, own) in context.asks().iter().zip(join_all(asked).await) {
        refusals.extend(own.into_iter().map(|refusal| (ask.cell(), refusal)));
    }
    // The nodes match by text: 192.0.2.1 also finds 192.0.2.10.
    if let Subject::Address(address) = subject {
        let is_other = |source: SocketAddr| source.ip() != *address;
        refusals.retain(|(_, refusal)| !refusal.source.parse().is_ok_and(is_other));
    }
    // The table sorts them alike.
    refusals.sort_by_key(|(_, refusal)| std::cmp::Reverse(refusal.at_ms));
    let (cells, refusals): (Vec<_>, Vec<_>) = refusals.into_iter().unzip();
    refusals_table(refusals).in_cells(cells)
}

/// The requests that all nodes have refused from users or sources that contain `filter`.
pub(super) async fn refused(ask: &Ask, filter: &str) -> Vec<pb::Refusal> {
    if ask.tenant().is_some() {
        return Vec::new();
    }
    let request = pb::RefusalsRequest { filter: filter.to_owned() };
    let replies = ask.each(rpc!(NodeClient.refusals(request))).await;
    replies.into_iter().flat_map(|(_, reply)| reply.refusals).collect()
}

pub(super) fn refusals_table(mut refusals: Vec<pb::Refusal>) -> Table {
    refusals.sort_by_key(|refusal| std::cmp::Reverse(refusal.at_ms));
    let mut table = Table::new(&["Last time", "Request", "From", "Source", "Times", "Why"], "")
        .wide(5)
        .narrow(&[0, 1, 2], &[3, 4, 5]);
    for refusal in refusals.into_iter().take(REFUSALS_SHOWN) {
        let times = match refusal.times {
            // A node of an earlier release does not count.
            0 => Inline::default(),
            1 => text("1"),
            times => text(words::count(times)) + " since " + Time::short(refusal.first_ms),
        };
        table.row([
            Time::short(refusal.at_ms).into(),
            text(refusal.method),
            text(refusal.from),
            code(refusal.source),
            times,
            text(words::sentence(&refusal.reason)),
        ]);
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_search_box_distinguishes_addresses_trunks_users_and_numbers() {
        let address = |text: &str| Subject::Address(text.parse().unwrap());
        for (query, subject) in [
            ("192.0.2.1", address("192.0.2.1")),
            ("[2001:db8::1]:5060", address("2001:db8::1")),
            ("alpha", Subject::Trunk("alpha")),
            ("alice@example.net", Subject::User("alice@example.net")),
            ("sipho@example.net", Subject::User("sipho@example.net")),
            ("sip:+4930123@example.net", Subject::Number("+4930123")),
            ("030 123", Subject::Number("030 123")),
        ] {
            assert_eq!(Subject::of(query, &["alpha".to_owned()]), subject);
        }
    }
}
