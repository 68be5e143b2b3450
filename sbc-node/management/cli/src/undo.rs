//! `sbcctl config changes`, and `config rollback` without a version.

use sbc_files::time::Utc;
use sbc_proto::SHARED_DOCUMENT;
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::versions_client::VersionsClient;
use tonic::Status;
use tonic::transport::Channel;

use super::run::{Done, show};
use super::{Failure, output, versions};

pub(super) async fn changes(channel: Channel, limit: u32, json: bool) -> Done {
    let request = pb::ListChangesRequest { limit };
    let reply = client!(VersionsClient, channel).changes(request).await.map_err(failure)?;
    show(json, &reply.into_inner(), |reply| {
        let mut rows = output::table(&["change", "time", "author", "message"]);
        for change in &reply.changes {
            let (at, message) = (Utc(change.at_ms).to_string(), versions::short(&change.message));
            rows.add_row([&change.id, &at, &change.author, &message]);
        }
        if rows.is_empty() { println!("no changes") } else { rows.print() }
    })
}

pub(super) async fn undo(channel: Channel, request: pb::UndoRequest, json: bool) -> Done {
    let dry_run = request.dry_run;
    let reply = client!(VersionsClient, channel).undo(request).await.map_err(failure)?.into_inner();
    show(json, &reply, |reply| print(reply, dry_run))?;
    reply.document.as_ref().map_or(Ok(()), versions::verdict)
}

pub(super) fn print(reply: &pb::UndoReply, dry_run: bool) {
    if let Some(change) = &reply.change {
        let (at, message) = (Utc(change.at_ms), versions::short(&change.message));
        println!("change {} of {at} by {}: {message}", change.id, change.author);
    }
    match &reply.document {
        Some(document) => versions::print_change(document, SHARED_DOCUMENT),
        None => {
            reply.restored.iter().for_each(|line| println!("{line}"));
            println!("{}", if dry_run { "dry run: nothing is written" } else { "rolled back" });
        }
    }
    reply.notes.iter().for_each(|note| eprintln!("note: {note}"));
    crate::output::warnings(&reply.warnings);
}

fn failure(status: Status) -> Failure {
    Failure::of_new_method(
        status,
        "the node runs an earlier release, which records no changes: name a version",
    )
}
