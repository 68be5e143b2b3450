//! The queues of the cluster with their callers and agents, parked calls, and changes to an agent.

use askama::Template;
use axum::Form;
use axum::extract::Query;
use axum::http::StatusCode;
use axum::response::Response;
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::queues_client::QueuesClient;
use serde::Deserialize;

use super::edit::queue::Queue;
use super::{edit, queue_report, queue_setup};
use crate::ask::rpc;
use crate::context::{Frame, RequestContext, SharedContext, back_to};
use crate::show::inline::{Inline, badge, join, link, text};
use crate::show::table::Table;
use crate::show::tone::Tone;
use crate::show::{address, respond, words};

const PATH: &str = "/queues";
/// The callers of each queue that are shown.
const CALLERS_MAX: u32 = 50;

#[derive(Template)]
#[template(path = "queues.html")]
struct Page {
    frame: Frame,
    links: Inline,
    queues: Table,
    waiting: String,
    callers: Table,
    agents: Table,
    parked: Table,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Only {
    name: String,
}

pub(crate) async fn show(context: SharedContext, Query(Only { name }): Query<Only>) -> Response {
    let title = if name.is_empty() { "Queues".to_owned() } else { format!("Queue {name}") };
    let mut links =
        vec![link(address::with_query(queue_report::PATH, &[("name", &name)]), "Report")];
    if context.is_in(edit::audience::<Queue>()) {
        links.push(link(queue_setup::PATH, "Set up"));
    }
    let is_filtered = !name.is_empty();
    let request = pb::ListQueuesRequest { name, limit: CALLERS_MAX };
    let reply = context.ask.one(context.ask.here(), rpc!(QueuesClient.list(request))).await;
    let is_known = reply.is_some();
    let known = |table: Table| if is_known { table } else { table.unknown() };
    let reply = reply.unwrap_or_default();
    let mut waiting = "Waiting callers".to_owned();
    if reply.queues.iter().any(|queue| queue.waiting + queue.callbacks > CALLERS_MAX) {
        waiting += &format!(": the first {CALLERS_MAX} of each queue");
    }
    let only = reply.queues.first().filter(|_| is_filtered).map_or("", |queue| &queue.name);
    let page = Page {
        frame: context.frame(PATH, title),
        links: join(links, " "),
        queues: known(queues(&reply.queues)),
        waiting,
        callers: known(callers(&reply.queues)),
        agents: known(agents(&context, &reply.agents, only)),
        parked: known(parked(&reply.slots)),
    };
    respond(StatusCode::OK, &page)
}

fn queues(all: &[pb::QueueInfo]) -> Table {
    let titles =
        ["Queue", "State", "Waiting", "Callbacks", "Longest wait", "Agents present", "Idle"];
    let mut table = Table::new(&titles, "The configuration has no queue.").numbers(2..7);
    for queue in all {
        let state = match queue {
            _ if !queue.forward.is_empty() => {
                badge(Tone::Info, "forwarded").detail(format!("to {}", queue.forward))
            }
            _ if queue.do_not_disturb => badge(Tone::Warn, "do not disturb"),
            _ if !queue.open => badge(Tone::Plain, "closed"),
            _ if queue.agents_present == 0 => badge(Tone::Bad, "no agent"),
            _ if queue.waiting >= queue.size => badge(Tone::Warn, "full"),
            _ => badge(Tone::Good, "open"),
        };
        let longest =
            if queue.waiting == 0 { String::new() } else { words::span(queue.longest_wait_ms) };
        let cells = [
            text(&queue.name),
            state,
            text(words::count(queue.waiting.into())),
            text(words::count(queue.callbacks.into())),
            text(longest),
            text(format!("{} of {}", queue.agents_present, queue.agents)),
            text(words::count(queue.agents_idle.into())),
        ];
        table.linked_row(address::with_query(PATH, &[("name", &queue.name)]), cells);
    }
    table
}

fn callers(queues: &[pb::QueueInfo]) -> Table {
    let titles = ["Caller", "Queue", "Rings at", "Position", "Priority", "Waited"];
    let table = Table::new(&titles, "No callers are waiting.").numbers(3..6);
    let mut table = table.narrow(&[0, 5], &[1, 2]);
    for queue in queues {
        for (position, caller) in (1..).zip(&queue.callers) {
            let priority =
                if caller.priority == 0 { String::new() } else { caller.priority.to_string() };
            let who = match (caller.stage.as_str(), caller.attempts) {
                ("leaving", _) => text(&caller.caller).detail("is being put through"),
                ("callback", 0) => text(&caller.caller).detail("callback"),
                ("callback", tries) => {
                    text(&caller.caller).detail(format!("callback, {tries} unanswered"))
                }
                (_, _) => text(&caller.caller),
            };
            let cells = [
                who,
                text(&queue.name),
                text(&caller.agent),
                text(words::count(position)),
                text(priority),
                text(words::span(caller.wait_ms)),
            ];
            match caller.stage == "callback" {
                true => table.row(cells),
                false => table.linked_row(address::call(&caller.call), cells),
            }
        }
    }
    table
}

/// `only` is the queue that the page shows; empty for all.
fn agents(context: &RequestContext, all: &[pb::AgentInfo], only: &str) -> Table {
    let titles = ["Agent", "State", "Queues", "Last call", ""];
    let table = Table::new(&titles, "No queue has an agent.").wide(2).numbers(3..5);
    let mut table = table.narrow(&[0, 1], &[3, 4]);
    for agent in all {
        let tone = match agent.state.as_str() {
            "idle" => Tone::Good,
            "ringing" | "talking" | "wrap-up" => Tone::Info,
            "no-answer" | "unreachable" | "declining" => Tone::Warn,
            _ => Tone::Plain,
        };
        let last = agent.idle_ms.map(|ms| format!("{} ago", words::span(ms)));
        let mut state = badge(tone, &agent.state);
        if !agent.logged_out_of.is_empty() {
            state = state.detail(format!("logged out of {}", agent.logged_out_of.join(", ")));
        }
        table.row([
            // The page of a live call has the form for a third party.
            link(address::search(&[("q", &agent.name)]), &agent.name),
            state,
            text(agent.queues.join(", ")),
            text(last.unwrap_or_default()),
            buttons(context, agent, only),
        ]);
    }
    table
}

fn buttons(context: &RequestContext, agent: &pb::AgentInfo, only: &str) -> Inline {
    let name = agent.name.as_str();
    let button = |label, action: &str| {
        let queue = if matches!(action, "login" | "logout") { only } else { "" };
        let fields = [("name", name), ("action", action), ("queue", queue)];
        let scope =
            if queue.is_empty() { String::new() } else { format!(", for queue {queue} only") };
        context.button("/change/agent", label, &fields, &format!("{label} {name}{scope}?"))
    };
    if !agent.logged_in || agent.logged_out_of.iter().any(|queue| queue == only) {
        return button("Log in", "login");
    }
    let pause = if agent.paused { button("Resume", "resume") } else { button("Pause", "pause") };
    if pause.is_empty() { pause } else { join([pause, button("Log out", "logout")], " ") }
}

fn parked(slots: &[pb::QueueInfo]) -> Table {
    let mut table =
        Table::new(&["Slot", "Caller", "Parked for"], "No call is parked.").numbers(2..3);
    for slot in slots {
        for call in &slot.callers {
            let cells = [text(&slot.name), text(&call.caller), text(words::span(call.wait_ms))];
            table.linked_row(address::call(&call.call), cells);
        }
    }
    table
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Change {
    back: String,
    name: String,
    action: String,
    queue: String,
}

pub(crate) async fn change(
    context: SharedContext,
    Form(Change { back, name, action, queue }): Form<Change>,
) -> Response {
    let (logged_in, paused, done) = match action.as_str() {
        "login" => (Some(true), None, "is logged in"),
        "logout" => (Some(false), None, "is logged out"),
        "pause" => (None, Some(true), "is paused"),
        "resume" => (None, Some(false), "takes calls again"),
        _ => return back_to(&back, Err(format!("There is no action {action:?} for an agent."))),
    };
    let request = pb::SetAgentRequest { name, logged_in, paused, queue };
    let changed =
        context.ask.change(context.ask.here(), rpc!(QueuesClient.set_agent(request))).await;
    back_to(&back, changed.map(|agent| format!("Agent {} {done}.", agent.name)))
}
