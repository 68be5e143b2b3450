//! `sbcctl erase`: erases a person's number on all nodes.

use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::erasure_client::ErasureClient;
use tonic::transport::Channel;

use super::run::{Done, show};
use super::{Failure, output};

#[derive(clap::Args)]
pub(super) struct Erase {
    /// A complete number in any format (preferably with country code), an extension or a user name.
    number: String,
    /// Only count, and change nothing.
    #[arg(long)]
    dry_run: bool,
}

pub(super) async fn run(channel: Channel, Erase { number, dry_run }: Erase, json: bool) -> Done {
    let reply =
        match client!(ErasureClient, channel).erase(pb::EraseRequest { number, dry_run }).await {
            Ok(reply) => reply.into_inner(),
            Err(status) if status.code() == tonic::Code::Unimplemented => {
                return Err(Failure::Refused("this release of the node cannot erase".to_owned()));
            }
            Err(status) => return Err(status.into()),
        };
    show(json, &reply, |reply| print(reply, dry_run))?;
    let mut lines = String::new();
    for node in &reply.nodes {
        for problem in &node.problems {
            lines.push_str(&format!("\n  {}: {}", node.node, sbc_base::printable::line(problem)));
        }
    }
    match (lines.is_empty(), dry_run) {
        (true, _) => Ok(()),
        (false, true) => Err(Failure::Refused(format!("the count is incomplete:{lines}"))),
        (false, false) => {
            Err(Failure::Refused(format!("the erasure is incomplete; run it again:{lines}")))
        }
    }
}

fn print(reply: &pb::EraseReply, dry_run: bool) {
    if dry_run {
        println!("This is a dry run: nothing was changed.");
    }
    println!(
        "Calls in the history and the CDR files: {}. Their recordings: {}.",
        reply.calls, reply.recordings
    );
    if !reply.spellings.is_empty() {
        println!("Found as: {}", reply.spellings.join(", "));
    }
    println!();
    let head = ["node", "calls", "ladders", "events", "files", "objects", "messages", "result"];
    let mut rows = output::table(&head);
    for node in &reply.nodes {
        let result = match (node.problems.is_empty(), dry_run) {
            (false, _) => "incomplete",
            (true, true) => "counted",
            (true, false) => "erased",
        };
        let counts =
            [node.calls, node.ladders, node.events, node.files, node.objects, node.messages];
        let cells = [node.node.clone()].into_iter().chain(counts.map(|count| count.to_string()));
        rows.add_row(cells.chain([result.to_owned()]));
    }
    rows.print();
    println!();
    println!("An erasure does not cover the following:");
    for left in &reply.left {
        println!("- {left}");
    }
}
