//! Lists of calls, live and past, as several views show them.

use std::collections::HashMap;

use futures_util::future::join_all;
use sbc_base::printable;
use sbc_files::names;
use sbc_files::time::unix_ms;
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::calls_client::CallsClient;
use sbc_proto::admin::v1::history_client::HistoryClient;
use sbc_record::story::NO_MEDIA_AFTER_MS;
use sbc_record::{Disposition, Side};

use super::totals;
use crate::ask::rpc;
use crate::context::RequestContext;
use crate::show::inline::{Inline, badge, join, prose, state, text};
use crate::show::table::Table;
use crate::show::time::Time;
use crate::show::tone::Tone;
use crate::show::{address, words};

/// Calls in progress that each node is asked for.
pub(super) const LIVE_MAX: u32 = 200;

pub(super) struct LiveCall<'a> {
    /// `None` on a page about one cluster.
    cell: Option<&'a str>,
    node: &'a str,
    pub(super) call: pb::CallSummary,
}

#[derive(Default)]
pub(super) struct LiveCalls<'a> {
    /// At least one node has answered.
    pub(super) is_known: bool,
    /// The latest first.
    pub(super) calls: Vec<LiveCall<'a>>,
    /// All calls, whatever the filter.
    pub(super) total: u64,
    /// Whether a node has more calls that fit.
    pub(super) is_cut: bool,
}

/// The calls of all nodes whose id, parties or trunks contain `filter`.
pub(super) async fn live<'a>(context: &'a RequestContext, filter: &str) -> LiveCalls<'a> {
    let request = pb::ListCallsRequest { limit: LIVE_MAX, filter: filter.to_owned() };
    let asks: Vec<_> = context.asks().iter().filter(|ask| ask.has_calls()).collect();
    let mut asked = Vec::new();
    for ask in &asks {
        asked.push(ask.each(rpc!(CallsClient.list(request.clone()))));
    }
    let mut live = LiveCalls::default();
    for (ask, replies) in asks.iter().zip(join_all(asked).await) {
        for (node, reply) in replies {
            live.is_known = true;
            live.is_cut |= reply.calls.len() >= LIVE_MAX as usize;
            // The row of a waiting caller names the agent whose phone rings.
            let (offers, calls): (Vec<_>, Vec<_>) = reply
                .calls
                .into_iter()
                .partition(|call| call.queue.is_some() && call.answered_ms == 0);
            live.total += reply.total.saturating_sub(offers.len() as u64);
            live.calls.extend(calls.into_iter().map(|call| LiveCall {
                cell: ask.cell(),
                node,
                call,
            }));
        }
    }
    live.calls.sort_by_key(|live| std::cmp::Reverse(live.call.started_ms));
    live
}

/// One page of a search in the histories of all cells.
pub(super) struct PastCalls<'a> {
    pub(super) page: pb::SearchCallsReply,
    /// The cell of each call, by its id; empty on a page about one cluster.
    cells: HashMap<String, &'a str>,
}

impl PastCalls<'_> {
    pub(super) fn table(&self, empty: &'static str) -> Table {
        let cells = self.page.calls.iter().map(|call| self.cells.get(&call.id).copied());
        past_table(&self.page.calls, empty).in_cells(cells)
    }
}

/// `None` if no history answers. All histories have one order, so the mark of a page holds in each.
pub(super) async fn past(
    context: &RequestContext,
    request: pb::SearchCallsRequest,
) -> Option<PastCalls<'_>> {
    let asks: Vec<_> = context.asks().iter().filter(|ask| ask.has_calls()).collect();
    let mut asked = Vec::new();
    for ask in &asks {
        asked.push(ask.history(rpc!(HistoryClient.search(request.clone()))));
    }
    let (mut pages, mut cells) = (Vec::new(), HashMap::new());
    for (ask, page) in asks.iter().zip(join_all(asked).await) {
        let calls = page.iter().flat_map(|page| &page.calls);
        cells.extend(calls.filter_map(|call| Some((call.id.clone(), ask.cell()?))));
        pages.extend(page);
    }
    let page =
        if pages.len() > 1 { sbc_history::merge::search(&request, pages) } else { pages.pop()? };
    Some(PastCalls { page, cells })
}

/// The part of a telephone number that all of its forms contain. Other text stays as it is.
pub(super) fn significant(query: &str) -> String {
    if !query.chars().all(|c| c.is_ascii_digit() || " +-/()".contains(c)) {
        return query.to_owned();
    }
    let digits: String = query.chars().filter(char::is_ascii_digit).collect();
    match digits.trim_start_matches('0') {
        "" => query.to_owned(),
        digits => digits.to_owned(),
    }
}

/// A telephone number without the spaces and signs that people write between its digits. Other text
/// stays as it is.
pub(super) fn dialled(typed: &str) -> String {
    let is_number = typed.chars().all(|c| c.is_ascii_digit() || " +-/()*#".contains(c));
    if is_number { typed.replace([' ', '-', '/', '(', ')'], "") } else { typed.trim().to_owned() }
}

pub(super) fn live_table(context: &RequestContext, calls: &[LiveCall<'_>]) -> Table {
    let titles = ["Began", "Caller", "Called", "Trunks", "State", "Node", "Duration", ""];
    let mut table = Table::new(&titles, "No such call is in progress.")
        .numbers(6..8)
        .narrow(&[1, 2, 4], &[0, 3, 6, 7]);
    for LiveCall { node, call, .. } in calls {
        let cells = [
            Time::short(call.started_ms).into(),
            caller(&names::user(&call.from), &call.from_name),
            text(names::user(&call.dialled)),
            trunks(call.ends()),
            live_state(call),
            text(*node),
            text(words::span(live_ms(call))),
            hang_up(context, node, call),
        ];
        table.linked_row(address::call(&call.id), cells);
    }
    table.in_cells(calls.iter().map(|live| live.cell))
}

/// Whether a side of a call is not heard, although it has had the time to send.
pub(super) fn lacks_audio(call: &pb::CallSummary) -> bool {
    !call.unheard_sides.is_empty() && call.duration_ms >= NO_MEDIA_AFTER_MS
}

/// The state of a call. One that lacks audio is not shown as good.
pub(super) fn live_state(call: &pb::CallSummary) -> Inline {
    if let Some(wait) = call.wait().filter(|wait| !wait.agent.is_empty()) {
        return state(call.shown_state()).detail(format!("rings at {}", wait.agent));
    }
    if !lacks_audio(call) {
        return state(call.shown_state());
    }
    match call.unheard_sides.as_slice() {
        [letter] => {
            let who = Side::from_letter(letter).map_or("one side", Side::words);
            badge(Tone::Bad, "one-way audio").detail(format!("{who} is not heard"))
        }
        _ => badge(Tone::Bad, "no audio"),
    }
}

/// The time for which a call has been up, or has been waiting for its answer.
pub(super) fn live_ms(call: &pb::CallSummary) -> u64 {
    match call.answered_ms {
        0 => unix_ms().saturating_sub(call.started_ms),
        _ => call.duration_ms,
    }
}

pub(super) fn hang_up(context: &RequestContext, node: &str, call: &pb::CallSummary) -> Inline {
    let caller = names::user(&call.from);
    let question = format!("Hang up the call of {caller} to {}?", names::user(&call.dialled));
    let fields = [("node", node), ("id", &call.id), ("action", "hangup")];
    context.button("/change/call", "Hang up", &fields, &question)
}

pub(super) fn past_table(calls: &[pb::PastCall], empty: &'static str) -> Table {
    let titles = ["Began", "Caller", "Called", "Trunks", "Outcome", "Why", "Talk time", "MOS"];
    let mut table = Table::new(&titles, empty).wide(5).numbers(6..8).narrow(&[1, 2, 4], &[0, 5]);
    for call in calls {
        let is_answered = Disposition::named(&call.outcome) == Some(Disposition::Answered);
        let cells = [
            Time::short(call.started_ms).into(),
            caller(&call.caller, &call.caller_name),
            text(&call.called),
            trunks(call.ends()),
            match call.wait_ms() {
                Some(wait_ms) => {
                    state(call.shown_outcome()).detail(format!("after {}", words::span(wait_ms)))
                }
                None => state(call.shown_outcome()),
            },
            match call.finding.as_str() {
                "" => text(words::sentence(&call.hangup)),
                finding => prose(&words::sentence(finding)),
            },
            if is_answered && call.wait_ms().is_none() {
                text(words::span(call.duration_ms))
            } else {
                Inline::default()
            },
            totals::mos_badge((call.score > 0.0).then_some(call.score)),
        ];
        table.linked_row(address::call(&call.id), cells);
    }
    table
}

fn caller(user: &str, name: &str) -> Inline {
    if name == user { text(user) } else { text(user).detail(&*printable::line(name)) }
}

fn trunks([from, to]: [String; 2]) -> Inline {
    join([text(if from.is_empty() { "unknown" } else { &from }), text(to)], " → ")
}
