//! `sbcctl queues report` and `abandoned`: the figures of queues in a past period.

use sbc_files::time::unix_ms;
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::export_client::ExportClient;
use sbc_proto::admin::v1::queues_client::QueuesClient;
use tonic::transport::Channel;

use super::export::check_gaps;
use super::history::{seconds, time};
use super::run::{Done, show};
use super::{Failure, output, terminal};

#[derive(clap::Args)]
pub(super) struct Report {
    /// Only this queue.
    name: Option<String>,
    /// From this time on: `90m`, `2h` or `7d` ago, or in UTC `2026-12-21` or `2026-12-21T10:30`.
    #[arg(long, value_name = "TIME", default_value = "24h", value_parser = |text: &str| time(text, unix_ms()))]
    since: u64,
    /// Before this time.
    #[arg(long, value_name = "TIME", value_parser = |text: &str| time(text, unix_ms()))]
    until: Option<u64>,
    /// Print CSV for a spreadsheet. The exit code is 1 if calls may be missing.
    #[arg(long)]
    csv: bool,
}

pub(super) async fn figures(channel: Channel, report: Report, of_agents: bool, json: bool) -> Done {
    match of_agents {
        true => print(channel, report, 1, json, ("agents", agent_table)).await,
        false => print(channel, report, 1, json, ("queues", queue_table)).await,
    }
}

pub(super) async fn abandoned(channel: Channel, report: Report, limit: u32, json: bool) -> Done {
    print(channel, report, limit, json, ("abandoned", abandoned_table)).await
}

async fn print(
    channel: Channel,
    Report { name, since, until, csv }: Report,
    limit: u32,
    json: bool,
    (table, rows): (&str, fn(&pb::QueueReport)),
) -> Done {
    let failure =
        |status| Failure::of_new_method(status, "this release of the node has no reports");
    let (name, to_ms) = (name.unwrap_or_default(), until.unwrap_or_default());
    let request = pb::QueueReportRequest { name, from_ms: since, to_ms, limit };
    if csv {
        let request = pb::ExportQueuesRequest { report: Some(request), table: table.to_owned() };
        let file = client!(ExportClient, channel).queues(request).await.map_err(failure)?;
        terminal::document(&String::from_utf8_lossy(&file.get_ref().data));
        return check_gaps(&file.get_ref().gaps);
    }
    let reply = client!(QueuesClient, channel).report(request).await.map_err(failure)?;
    show(json, reply.get_ref(), |report: &pb::QueueReport| {
        rows(report);
        report.gaps.iter().for_each(|gap| eprintln!("Calls may be missing: {gap}"));
    })
}

fn mean(total_ms: u64, count: u64) -> String {
    total_ms.checked_div(count).map_or_else(|| "-".to_owned(), output::duration)
}

fn queue_table(report: &pb::QueueReport) {
    let mut rows = output::table(&[
        "queue",
        "calls",
        "answered",
        "service level",
        "mean wait",
        "longest",
        "abandoned",
        "callbacks",
        "closed",
        "other ends",
    ]);
    for queue in &report.queues {
        let target = output::duration(queue.target_ms);
        let level = queue.service_level.map(|level| format!("{level:.0} % in {target}"));
        let others = queue.timeout + queue.full + queue.unattended + queue.left + queue.other;
        rows.add_row([
            queue.name.clone(),
            queue.calls.to_string(),
            queue.answered.to_string(),
            level.unwrap_or_else(|| "-".to_owned()),
            mean(queue.wait_ms, queue.answered),
            output::duration(queue.longest_wait_ms),
            queue.abandoned.to_string(),
            format!("{} of {}", queue.called_back, queue.callback),
            queue.closed.to_string(),
            others.to_string(),
        ]);
    }
    rows.print();
}

fn agent_table(report: &pb::QueueReport) {
    let titles =
        ["agent", "queue", "offered", "answered", "missed", "called back", "talk", "mean talk"];
    let mut rows = output::table(&titles);
    for agent in &report.agents {
        rows.add_row([
            agent.name.clone(),
            agent.queue.clone(),
            agent.offered.to_string(),
            agent.answered.to_string(),
            agent.missed.to_string(),
            agent.called_back.to_string(),
            output::duration(agent.talk_ms),
            mean(agent.talk_ms, agent.answered),
        ]);
    }
    rows.print();
}

fn abandoned_table(report: &pb::QueueReport) {
    let titles = ["started (utc)", "id", "caller", "queue", "outcome", "waited", "reached since"];
    let mut rows = output::table(&titles);
    for call in &report.abandoned {
        rows.add_row([
            seconds(call.started_ms),
            call.call.clone(),
            output::party(&call.caller, &call.caller_name),
            call.queue.clone(),
            call.outcome.clone(),
            output::duration(call.wait_ms),
            if call.reached { "yes" } else { "no" }.to_owned(),
        ]);
    }
    rows.print();
    if report.abandoned_total > report.abandoned.len() as u64 {
        eprintln!("There are {} in all: --limit or --csv shows more.", report.abandoned_total);
    }
}
