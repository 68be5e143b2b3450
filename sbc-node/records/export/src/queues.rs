//! The report on queues: their service level, their agents, and the callers that they have lost.
//!
//! It adds up the calls of a search. The history has each call on two nodes, and only the merged pages have
//! it once.

use std::collections::{BTreeMap, HashSet};

use sbc_files::time::Utc;
use sbc_proto::admin::v1 as pb;

use crate::pages::Pages;
use crate::sheet::{self, BYTE_ORDER_MARK, Cell};

/// The last digits by which two spellings of a number count as the same caller.
const TAIL_DIGITS: usize = 8;
/// The status of a call to an agent whose caller has left meanwhile.
const CANCELLED: u32 = 487;
/// The status with which the SBC itself ends the call to an agent that has not pressed its key.
const DECLINED: u32 = 603;

/// Makes one report. Send each [`Tally::request`] to the history, and give its reply to [`Tally::add`], until
/// there is no request.
#[derive(Debug)]
pub struct Tally {
    pages: Pages,
    /// Empty for all queues.
    only: String,
    /// The `service-level` of a queue that the configuration no longer has.
    default_target_ms: u64,
    queues: BTreeMap<String, pb::QueueFigures>,
    agents: BTreeMap<(String, String), pb::AgentFigures>,
    abandoned: Vec<pb::AbandonedCall>,
    /// The numbers that have talked to an agent. The calls come latest first, so that was later.
    reached: HashSet<String>,
}

impl Tally {
    /// `targets` has the queues to report also without calls, each with its `service-level`. The name in the
    /// request has its domain.
    pub fn new(
        request: &pb::QueueReportRequest,
        targets: Vec<(String, u64)>,
        default_target_ms: u64,
    ) -> Tally {
        let names = targets.iter().map(|(name, _)| name.clone()).collect();
        let queues = Some(pb::QueueFilter { names, any: request.name.is_empty() });
        let pb::QueueReportRequest { from_ms, to_ms, .. } = *request;
        let figures = |(name, target_ms): (String, u64)| {
            (name.clone(), pb::QueueFigures { name, target_ms, ..Default::default() })
        };
        Tally {
            pages: Pages::new(pb::SearchCallsRequest {
                from_ms,
                to_ms,
                queues,
                ..Default::default()
            }),
            only: request.name.clone(),
            default_target_ms,
            queues: targets.into_iter().map(figures).collect(),
            agents: BTreeMap::new(),
            abandoned: Vec::new(),
            reached: HashSet::new(),
        }
    }

    pub fn request(&self) -> Option<pb::SearchCallsRequest> {
        self.pages.next.clone()
    }

    /// `is_slot` knows the park slots, which no report has.
    pub fn add(&mut self, page: pb::SearchCallsReply, is_slot: impl Fn(&str) -> bool) {
        for call in self.pages.take(page) {
            for stay in call.queue.iter().chain(&call.turned_away) {
                let is_wanted = self.only.is_empty() || stay.name == self.only;
                if is_wanted && !stay.is_slot && !is_slot(&stay.name) {
                    self.count(&call, stay);
                }
            }
        }
    }

    /// Ends the report because a page after the first has failed.
    pub fn fail(&mut self, why: &str) {
        self.pages.fail(why);
    }

    /// The report, with up to `limit` abandoned calls.
    pub fn finish(mut self, limit: usize) -> pb::QueueReport {
        for queue in self.queues.values_mut() {
            let open = queue.calls - queue.closed;
            queue.service_level = (open > 0).then(|| 100.0 * queue.in_time as f64 / open as f64);
        }
        let abandoned_total = self.abandoned.len() as u64;
        self.abandoned.truncate(limit);
        pb::QueueReport {
            queues: self.queues.into_values().collect(),
            agents: self.agents.into_values().collect(),
            abandoned: self.abandoned,
            abandoned_total,
            gaps: self.pages.gaps,
        }
    }

    fn queue(&mut self, name: &str) -> &mut pb::QueueFigures {
        let target_ms = self.default_target_ms;
        let new = || pb::QueueFigures { name: name.to_owned(), target_ms, ..Default::default() };
        self.queues.entry(name.to_owned()).or_insert_with(new)
    }

    fn count(&mut self, call: &pb::PastCall, stay: &pb::QueueStay) {
        match stay.outcome.as_str() {
            "offer" | "called-back" => self.count_talk(call, stay),
            // Another call has the whole wait of this caller.
            "transferred" => {}
            _ => self.count_wait(call, stay),
        }
    }

    fn count_wait(&mut self, call: &pb::PastCall, stay: &pb::QueueStay) {
        let wait_ms = stay.wait_ms.unwrap_or(0);
        let queue = self.queue(&stay.name);
        queue.calls += 1;
        queue.longest_wait_ms = queue.longest_wait_ms.max(wait_ms);
        let of_outcome = match stay.outcome.as_str() {
            "answered" => &mut queue.answered,
            "abandoned" => &mut queue.abandoned,
            "timeout" => &mut queue.timeout,
            "full" => &mut queue.full,
            "closed" => &mut queue.closed,
            "unattended" => &mut queue.unattended,
            "left" => &mut queue.left,
            "callback" => &mut queue.callback,
            _ => &mut queue.other,
        };
        *of_outcome += 1;
        if stay.outcome == "answered" {
            queue.wait_ms = queue.wait_ms.saturating_add(wait_ms);
            queue.in_time += u64::from(wait_ms <= queue.target_ms);
            self.reached.extend(tail(&call.caller));
        }
        let reached = tail(&call.caller).is_some_and(|number| self.reached.contains(&number));
        let is_lost = match stay.outcome.as_str() {
            "abandoned" => true,
            "callback" => !reached,
            "timeout" | "full" | "unattended" | "other" => stay.is_unserved,
            _ => false,
        };
        if is_lost {
            self.abandoned.push(pb::AbandonedCall {
                call: call.id.clone(),
                queue: stay.name.clone(),
                started_ms: call.started_ms,
                caller: call.caller.clone(),
                caller_name: call.caller_name.clone(),
                outcome: stay.outcome.clone(),
                wait_ms,
                reached,
            });
        }
    }

    /// A call to an agent, or the agent's call back to a caller.
    fn count_talk(&mut self, call: &pb::PastCall, stay: &pb::QueueStay) {
        let is_answered = call.outcome == "answered";
        let is_offer = stay.outcome == "offer";
        let is_called_back = !is_offer && is_answered;
        if is_called_back {
            self.reached.extend(tail(&call.called));
        }
        let queue = self.queue(&stay.name);
        queue.talk_ms = queue.talk_ms.saturating_add(call.duration_ms);
        queue.called_back += u64::from(is_called_back);
        let (name, queue) = (stay.agent.clone(), stay.name.clone());
        let key = (name.clone(), queue.clone());
        let agent = self.agents.entry(key).or_insert(pb::AgentFigures {
            name,
            queue,
            ..Default::default()
        });
        if is_offer && !stay.is_unsent {
            agent.offered += 1;
            agent.answered += u64::from(is_answered);
            let is_missed = call.outcome == "missed" && call.status != CANCELLED;
            agent.missed += u64::from(is_missed || call.status == DECLINED);
        }
        agent.called_back += u64::from(is_called_back);
        agent.talk_ms = agent.talk_ms.saturating_add(call.duration_ms);
    }
}

/// `None` for a withheld number.
fn tail(number: &str) -> Option<String> {
    let digits = number.chars().rev().filter(char::is_ascii_digit).take(TAIL_DIGITS);
    Some(digits.collect::<String>()).filter(|digits| !digits.is_empty())
}

/// A part of a report that is a file of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Table {
    Queues,
    Agents,
    Abandoned,
}

impl Table {
    pub fn named(word: &str) -> Option<Table> {
        match word {
            "queues" => Some(Table::Queues),
            "agents" => Some(Table::Agents),
            "abandoned" => Some(Table::Abandoned),
            _ => None,
        }
    }

    /// The file. New columns go to the end.
    pub fn sheet(self, report: pb::QueueReport) -> pb::ExportChunk {
        let gaps = &report.gaps;
        let (stem, text) = match self {
            Table::Queues => ("queues", text(QUEUE_COLUMNS, &report.queues, queue_row, gaps)),
            Table::Agents => ("agents", text(AGENT_COLUMNS, &report.agents, agent_row, gaps)),
            Table::Abandoned => {
                ("abandoned", text(ABANDONED_COLUMNS, &report.abandoned, abandoned_row, gaps))
            }
        };
        let name = format!("{stem}{}.csv", if gaps.is_empty() { "" } else { "-incomplete" });
        pb::ExportChunk { data: text.into(), name, gaps: report.gaps, range: None }
    }
}

fn text<T, const COLUMNS: usize>(
    titles: [&str; COLUMNS],
    items: &[T],
    row: fn(&T) -> [Cell; COLUMNS],
    gaps: &[String],
) -> String {
    let rows = [titles.map(Cell::text)].into_iter().chain(items.iter().map(row));
    [BYTE_ORDER_MARK, &sheet::lines(rows), &sheet::gap_lines::<COLUMNS>(gaps)].concat()
}

const QUEUE_COLUMNS: [&str; 18] = [
    "queue",
    "calls",
    "answered",
    "in_time",
    "target_ms",
    "service_level_percent",
    "mean_wait_ms",
    "longest_wait_ms",
    "talk_ms",
    "abandoned",
    "timeout",
    "full",
    "closed",
    "unattended",
    "left",
    "callback",
    "called_back",
    "other",
];

fn queue_row(queue: &pb::QueueFigures) -> [Cell; QUEUE_COLUMNS.len()] {
    // A spreadsheet with a decimal comma would take 12.5 for a date.
    let level = queue.service_level.map(|level| Cell::text(&format!("{level:.0}")));
    [
        Cell::text(&queue.name),
        Cell::number(queue.calls),
        Cell::number(queue.answered),
        Cell::number(queue.in_time),
        Cell::number(queue.target_ms),
        level.unwrap_or_default(),
        queue.wait_ms.checked_div(queue.answered).map(Cell::number).unwrap_or_default(),
        Cell::number(queue.longest_wait_ms),
        Cell::number(queue.talk_ms),
        Cell::number(queue.abandoned),
        Cell::number(queue.timeout),
        Cell::number(queue.full),
        Cell::number(queue.closed),
        Cell::number(queue.unattended),
        Cell::number(queue.left),
        Cell::number(queue.callback),
        Cell::number(queue.called_back),
        Cell::number(queue.other),
    ]
}

const AGENT_COLUMNS: [&str; 7] =
    ["agent", "queue", "offered", "answered", "missed", "called_back", "talk_ms"];

fn agent_row(agent: &pb::AgentFigures) -> [Cell; AGENT_COLUMNS.len()] {
    [
        Cell::text(&agent.name),
        Cell::text(&agent.queue),
        Cell::number(agent.offered),
        Cell::number(agent.answered),
        Cell::number(agent.missed),
        Cell::number(agent.called_back),
        Cell::number(agent.talk_ms),
    ]
}

const ABANDONED_COLUMNS: [&str; 8] =
    ["call", "queue", "started", "caller", "caller_name", "outcome", "wait_ms", "reached"];

fn abandoned_row(call: &pb::AbandonedCall) -> [Cell; ABANDONED_COLUMNS.len()] {
    [
        Cell::text(&call.call),
        Cell::text(&call.queue),
        Cell::text(&Utc(call.started_ms).to_string()),
        Cell::text(&call.caller),
        Cell::text(&call.caller_name),
        Cell::text(&call.outcome),
        Cell::number(call.wait_ms),
        Cell::text(if call.reached { "yes" } else { "no" }),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stay(name: &str, outcome: &str, wait_s: u64) -> pb::QueueStay {
        let (name, outcome) = (name.to_owned(), outcome.to_owned());
        let wait_ms = Some(wait_s * 1_000);
        pb::QueueStay { name, outcome, wait_ms, agent: "10@x".to_owned(), ..Default::default() }
    }

    fn wait(caller: &str, outcome: &str, wait_s: u64) -> pb::PastCall {
        let queue = Some(stay("6@x", outcome, wait_s));
        pb::PastCall { caller: caller.to_owned(), queue, ..Default::default() }
    }

    fn talk(outcome: &str, status: u32, called: &str) -> pb::PastCall {
        pb::PastCall {
            outcome: if status == 200 { "answered" } else { "missed" }.to_owned(),
            status,
            duration_ms: if status == 200 { 60_000 } else { 0 },
            called: called.to_owned(),
            ..wait("", outcome, 0)
        }
    }

    fn changed(mut call: pb::PastCall, change: fn(&mut pb::QueueStay)) -> pb::PastCall {
        change(call.queue.as_mut().unwrap());
        call
    }

    fn rows(table: Table) -> Vec<String> {
        let targets = vec![("5@x".to_owned(), 20_000), ("6@x".to_owned(), 10_000)];
        let mut tally = Tally::new(&Default::default(), targets, 20_000);
        let calls = vec![
            talk("called-back", 200, "+49301111111"),
            talk("called-back", 486, "+49302222222"),
            wait("0301111111", "callback", 5),
            wait("0302222222", "callback", 6),
            talk("offer", 200, "10"),
            talk("offer", 408, "10"),
            talk("offer", 487, "10"),
            pb::PastCall { outcome: "failed".to_owned(), ..talk("offer", 503, "10") },
            pb::PastCall { outcome: "failed".to_owned(), ..talk("offer", 603, "10") },
            changed(talk("offer", 200, "10"), |stay| stay.is_unsent = true),
            changed(wait("4", "timeout", 20), |stay| stay.is_unserved = true),
            wait("5", "timeout", 20),
            wait("+49303333333", "answered", 10),
            pb::PastCall {
                turned_away: vec![stay("5@x", "full", 0)],
                ..wait("anonymous", "answered", 11)
            },
            wait("0303333333", "abandoned", 30),
            wait("anonymous", "abandoned", 1),
            wait("1", "closed", 0),
            wait("1", "transferred", 3),
            pb::PastCall { queue: Some(stay("701@x", "abandoned", 9)), ..Default::default() },
            pb::PastCall::default(),
        ];
        let next_page = "9-1".to_owned();
        let page = pb::SearchCallsReply { calls, next_page, ..Default::default() };
        tally.add(page, |name| name == "701@x");
        tally.fail("too busy");
        let file = table.sheet(tally.finish(usize::MAX));
        let mut rows: Vec<_> =
            str::from_utf8(&file.data).unwrap().lines().skip(1).map(str::to_owned).collect();
        assert!(
            rows.pop().unwrap().starts_with("INCOMPLETE: ") && file.name.contains("incomplete")
        );
        rows
    }

    #[test]
    fn the_service_level_counts_each_caller_of_the_opening_hours_once() {
        let wanted = [
            "5@x,1,0,0,20000,0,,0,0,0,0,1,0,0,0,0,0,0",
            "6@x,9,2,1,10000,12,10500,30000,180000,2,2,0,1,0,0,2,1,0",
        ];
        assert_eq!(rows(Table::Queues), wanted);
    }

    #[test]
    fn an_agent_has_missed_only_the_calls_that_it_left_ringing_or_declined() {
        assert_eq!(rows(Table::Agents), ["10@x,6@x,5,1,2,1,180000"]);
    }

    #[test]
    fn a_lost_caller_is_reached_by_a_later_talk_under_any_spelling_of_its_number() {
        let rows = rows(Table::Abandoned);
        let ends: Vec<_> = rows.iter().map(|row| row.split_once("Z,").unwrap().1).collect();
        let wanted = [
            "'0302222222,,callback,6000,no",
            "4,,timeout,20000,no",
            "'0303333333,,abandoned,30000,yes",
            "anonymous,,abandoned,1000,no",
        ];
        assert_eq!(ends, wanted);
    }
}
