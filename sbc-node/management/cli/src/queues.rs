//! `sbcctl queues`: queues, their callers and agents, and parked calls.

use std::io::Read as _;
use std::path::{Path, PathBuf};

use clap::Subcommand;
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::entries_client::EntriesClient;
use sbc_proto::admin::v1::queues_client::QueuesClient;
use tonic::transport::Channel;

use super::Failure;
use super::change::show_change;
use super::output;
use super::queue_reports::{self, Report};
use super::run::{Done, show};

#[derive(Subcommand)]
pub(super) enum Queues {
    /// The queues of the cluster.
    List,
    /// The callers and the agents of a queue.
    Show {
        name: String,
        /// Maximum number of callers.
        #[arg(long, default_value_t = 100)]
        limit: u32,
    },
    /// The agents of all queues.
    Agents,
    /// The park slots, and their calls.
    Parked,
    /// Log an agent in. This also ends its pause.
    Login {
        agent: String,
        /// Only to this queue.
        #[arg(long)]
        queue: Option<String>,
    },
    /// Log an agent out.
    Logout {
        agent: String,
        /// Only of this queue.
        #[arg(long)]
        queue: Option<String>,
    },
    /// Pause an agent.
    Pause { agent: String },
    /// End the pause or the wrap-up of an agent.
    Resume { agent: String },
    /// Report each queue's service level for a past period, or statistics per agent.
    Report {
        #[command(flatten)]
        report: Report,
        /// A row for each agent and queue.
        #[arg(long)]
        agents: bool,
    },
    /// List callers who hung up while waiting, were disconnected, or were not reached by their
    /// callback.
    Abandoned {
        #[command(flatten)]
        report: Report,
        /// Maximum number of rows.
        #[arg(long, default_value_t = 100, conflicts_with = "csv")]
        limit: u32,
    },
    /// Add or replace a prompt or music on hold (`[[sound]]`) in the shared configuration.
    Upload {
        /// The name by which queues and trunks refer to the audio file.
        name: String,
        /// A WAV or MP3 file.
        file: PathBuf,
    },
}

pub(super) async fn run(channel: Channel, command: Queues, json: bool) -> Done {
    let all = pb::ListQueuesRequest::default();
    let (name, logged_in, paused, queue) = match command {
        Queues::List => return list(channel, all, json, queues).await,
        Queues::Show { name, limit } => {
            return list(channel, pb::ListQueuesRequest { name, limit }, json, queue).await;
        }
        Queues::Agents => return list(channel, all, json, agents).await,
        Queues::Parked => return list(channel, all, json, slots).await,
        Queues::Report { report, agents } => {
            return queue_reports::figures(channel, report, agents, json).await;
        }
        Queues::Abandoned { report, limit } => {
            return queue_reports::abandoned(channel, report, limit, json).await;
        }
        Queues::Upload { name, file } => return upload(channel, name, &file, json).await,
        Queues::Login { agent, queue } => (agent, Some(true), None, queue),
        Queues::Logout { agent, queue } => (agent, Some(false), None, queue),
        Queues::Pause { agent } => (agent, None, Some(true), None),
        Queues::Resume { agent } => (agent, None, Some(false), None),
    };
    let request = pb::SetAgentRequest { name, logged_in, paused, queue: queue.unwrap_or_default() };
    let reply = client!(QueuesClient, channel).set_agent(request).await?;
    show_change(json, &reply, |agent| match agent.logged_out_of.is_empty() {
        true => println!("{}: {}", agent.name, agent.state),
        false => println!(
            "{}: {}, logged out of {}",
            agent.name,
            agent.state,
            agent.logged_out_of.join(" ")
        ),
    })
}

async fn upload(channel: Channel, name: String, path: &Path, json: bool) -> Done {
    /// One more than a node takes, which then names the limit.
    const BYTES_MAX: u64 = (64 << 20) + 1;
    let mut data = Vec::new();
    let read = std::fs::File::open(path).and_then(|it| it.take(BYTES_MAX).read_to_end(&mut data));
    read.map_err(|error| Failure::Refused(format!("{}: {error}", path.display())))?;
    let request = pb::UploadSoundRequest { name, data: data.into() };
    show_change(json, &client!(EntriesClient, channel).upload(request).await?, |reply| {
        println!("version {} is active", reply.version);
        reply.notes.iter().for_each(|note| eprintln!("{note}"));
    })
}

async fn list(
    channel: Channel,
    request: pb::ListQueuesRequest,
    json: bool,
    table: fn(&pb::ListQueuesReply),
) -> Done {
    show(json, &client!(QueuesClient, channel).list(request).await?.into_inner(), table)
}

fn queues(reply: &pb::ListQueuesReply) {
    let mut rows = output::table(&[
        "queue",
        "open",
        "waiting",
        "longest",
        "agents",
        "present",
        "idle",
        "callbacks",
    ]);
    for queue in &reply.queues {
        rows.add_row([
            queue.name.as_str(),
            &match queue {
                _ if !queue.forward.is_empty() => format!("forwarded to {}", queue.forward),
                _ if queue.do_not_disturb => "do not disturb".to_owned(),
                _ => if queue.open { "yes" } else { "no" }.to_owned(),
            },
            &format!("{} of {}", queue.waiting, queue.size),
            &output::duration(queue.longest_wait_ms),
            &queue.agents.to_string(),
            &queue.agents_present.to_string(),
            &queue.agents_idle.to_string(),
            &queue.callbacks.to_string(),
        ]);
    }
    rows.print();
}

fn queue(reply: &pb::ListQueuesReply) {
    let Some(queue) = reply.queues.first() else { return slots(reply) };
    queues(reply);
    println!();
    let mut rows = output::table(&[
        "position",
        "call",
        "caller",
        "priority",
        "waited",
        "rings at",
        "refused by",
        "stage",
    ]);
    for (position, caller) in (1..).zip(&queue.callers) {
        rows.add_row([
            format!("{position}").as_str(),
            &caller.call,
            &caller.caller,
            &caller.priority.to_string(),
            &output::duration(caller.wait_ms),
            output::or_dash(&caller.agent),
            output::or_dash(&caller.refused_by.join(" ")),
            output::or_dash(&caller.stage),
        ]);
    }
    rows.print();
    println!();
    agents(reply);
}

fn agents(reply: &pb::ListQueuesReply) {
    let mut rows = output::table(&["agent", "state", "last call", "queues", "logged out of"]);
    for agent in &reply.agents {
        let last =
            agent.idle_ms.map(|ms| format!("{} ago", output::duration(ms))).unwrap_or_default();
        rows.add_row([
            &agent.name,
            &agent.state,
            output::or_dash(&last),
            &agent.queues.join(" "),
            output::or_dash(&agent.logged_out_of.join(" ")),
        ]);
    }
    rows.print();
}

fn slots(reply: &pb::ListQueuesReply) {
    let mut rows = output::table(&["slot", "call", "caller", "parked for"]);
    for slot in &reply.slots {
        if slot.callers.is_empty() {
            rows.add_row([slot.name.as_str(), "-", "-", "-"]);
        }
        for parked in &slot.callers {
            rows.add_row([
                &slot.name,
                &parked.call,
                &parked.caller,
                &output::duration(parked.wait_ms),
            ]);
        }
    }
    rows.print();
}
