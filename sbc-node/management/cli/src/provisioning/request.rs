//! The requests that all provisioning commands share, and the report of a change.

use clap::Args;
use sbc_fleet::Cell;
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::provisioning_client::ProvisioningClient;
use tonic::transport::Channel;
use tonic::{Response, Status};

use crate::Failure;
use crate::change::dry_run_mark;
use crate::run::{Done, show};

/// The most rows that a node puts on one page.
const PAGE: u32 = 10_000;

pub(super) fn client(channel: Channel) -> ProvisioningClient<Channel> {
    client!(ProvisioningClient, channel)
}

/// The message of a response, or the cause of a refusal.
pub(super) fn reply<T>(response: Result<Response<T>, Status>) -> Result<T, Failure> {
    response.map(Response::into_inner).map_err(failure)
}

fn failure(status: Status) -> Failure {
    Failure::of_new_method(status, "the node runs a release without provisioning: update it")
}

#[derive(Args)]
pub(crate) struct DryRun {
    /// Only check, and say what would change.
    #[arg(long)]
    dry_run: bool,
}

/// The options of a list.
#[derive(Args)]
pub(crate) struct Listing {
    /// Only rows that contain this.
    #[arg(default_value = "", hide_default_value = true)]
    filter: String,
    /// Maximum number of rows; 0 for all.
    #[arg(long, default_value_t = 1_000)]
    limit: u32,
    /// Begin after this number.
    #[arg(long, default_value = "", hide_default_value = true, value_name = "NUMBER")]
    after: String,
}

impl Listing {
    pub(super) fn request(&self, to: String) -> pb::ListRowsRequest {
        let limit = if (1..=PAGE).contains(&self.limit) { self.limit } else { whole().limit };
        let (filter, after) = (self.filter.clone(), self.after.clone());
        pb::ListRowsRequest { number: String::new(), filter, to, after, limit }
    }

    /// Cuts a reply down to the limit, and says so if rows follow.
    pub(super) fn cut<T>(&self, rows: &mut Vec<T>, next: &mut String, number: fn(&T) -> &str) {
        let limit = crate::lists::rows(self.limit);
        if rows.len() > limit {
            rows.truncate(limit);
            rows.last().map(number).unwrap_or_default().clone_into(next);
        }
        if !next.is_empty() {
            eprintln!("sbcctl: the list goes on with --after '{next}'; --limit 0 shows all");
        }
    }
}

/// The request for all rows of a table.
pub(super) fn whole() -> pb::ListRowsRequest {
    pb::ListRowsRequest { limit: sbc_proto::WHOLE_TABLE, ..Default::default() }
}

/// The request of a command that changes something.
#[derive(Clone)]
pub(crate) enum Change {
    /// Made as one change.
    Edits(pb::ProvisionRequest),
    Numbers(pb::ImportNumbersRequest),
    Callers(pb::ImportBlockedCallersRequest),
}

impl Change {
    pub(crate) async fn send(
        self,
        channel: Channel,
        dry_run: bool,
    ) -> Result<pb::ProvisionReply, Status> {
        let mut client = client(channel);
        let response = match self {
            Change::Edits(edits) => {
                client.provision(pb::ProvisionRequest { dry_run, ..edits }).await
            }
            Change::Numbers(import) => {
                client.import_numbers(pb::ImportNumbersRequest { dry_run, ..import }).await
            }
            Change::Callers(import) => {
                let import = pb::ImportBlockedCallersRequest { dry_run, ..import };
                client.import_blocked_callers(import).await
            }
        };
        response.map(Response::into_inner)
    }
}

/// The clusters that a command is for.
pub(crate) enum Target {
    Cluster(Channel),
    Fleet(Vec<Cell>),
}

impl Target {
    /// The channel for a command that reads.
    pub(super) fn channel(self) -> Result<Channel, Failure> {
        match self {
            Target::Cluster(channel) => Ok(channel),
            Target::Fleet(_) => {
                Err(Failure::Refused("this reads one cluster: leave out --fleet".to_owned()))
            }
        }
    }

    pub(super) async fn change(
        self,
        change: Change,
        DryRun { dry_run }: DryRun,
        json: bool,
    ) -> Done {
        let channel = match self {
            Target::Cluster(channel) => channel,
            Target::Fleet(cells) => {
                return crate::fleet::provision(cells, change, dry_run, json).await;
            }
        };
        let reply = change.send(channel, dry_run).await.map_err(failure)?;
        reply.notes.iter().for_each(|note| eprintln!("sbcctl: {note}"));
        show(json, &reply, |reply| print_reply(reply, dry_run))
    }
}

pub(crate) fn print_reply(reply: &pb::ProvisionReply, dry_run: bool) {
    crate::output::warnings(&reply.warnings);
    reply.replaced.iter().for_each(|line| println!("{line}"));
    let counts = [
        (reply.added, "added"),
        (reply.changed, "changed"),
        (reply.removed, "removed"),
        (reply.unchanged, "unchanged"),
    ];
    let counts = counts.iter().filter(|(count, _)| *count > 0);
    let words: Vec<String> = counts.map(|(count, word)| format!("{count} {word}")).collect();
    let words = if words.is_empty() { "nothing to do".to_owned() } else { words.join(", ") };
    println!("{words}{}", dry_run_mark(dry_run));
}
