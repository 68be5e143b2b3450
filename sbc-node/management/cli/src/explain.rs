//! `sbcctl calls explain`: finds the record of a call that is over, and explains it.

use std::path::Path;

use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::calls_client::CallsClient;
use sbc_proto::admin::v1::history_client::HistoryClient;
use sbc_record::search;
use sbc_record::story::{self, Finding};
use serde_json::Value;
use tonic::transport::Channel;

use super::run::Done;
use super::{Failure, history, ladder, output};

/// Explains a call from a file of records, without a node.
pub(super) fn from_file(id: &str, file: &Path, json: bool) -> Done {
    match search::find_in(id, file) {
        Ok(Some(record)) => show(&pb::PastCallReply { record, ..Default::default() }, json),
        Ok(None) => Err(Failure::Refused(format!("{} has no call {id}", file.display()))),
        Err(error) => Err(Failure::Refused(format!("{}: {error}", file.display()))),
    }
}

/// Explains a call from the history or the records of the node and its cluster.
pub(super) async fn run(channel: Channel, id: &str, json: bool) -> Done {
    // Without a history, the records still know the call.
    let past = past_call(channel.clone(), id).await.unwrap_or_default();
    show(&with_record(channel, id, past).await?, json)
}

/// Explains a call, and shows the messages that the history has kept.
pub(super) async fn with_ladder(channel: Channel, id: &str, full: bool, json: bool) -> Done {
    let past = match past_call(channel.clone(), id).await {
        Ok(past) => with_record(channel, id, past).await?,
        Err(failure) => {
            // Without a history there is no ladder, but the CDR still explains the call.
            if !json && let Ok(past) = with_record(channel, id, pb::PastCallReply::default()).await
            {
                show(&past, false)?;
            }
            return Err(failure);
        }
    };
    if json {
        let mut reply = serde_json::json!(past);
        reply["ladder"] = past.ladder.iter().map(ladder::json).collect();
        return output::json(&reply);
    }
    show(&past, false)?;
    println!();
    if past.ladder.is_empty() {
        println!("The messages of this call were not kept: see `ladders` in `[history]`.");
    }
    ladder::print_all(&past.ladder, full);
    Ok(())
}

async fn past_call(channel: Channel, id: &str) -> Result<pb::PastCallReply, Failure> {
    let request = pb::PastCallRequest { id: id.to_owned(), local: false };
    Ok(client!(HistoryClient, channel).call(request).await.map_err(history::failure)?.into_inner())
}

/// Takes the record from the files of CDRs if the history lacks it.
async fn with_record(
    channel: Channel,
    id: &str,
    past: pb::PastCallReply,
) -> Result<pb::PastCallReply, Failure> {
    if !past.record.is_empty() {
        return Ok(past);
    }
    let request = pb::ExplainCallRequest { id: id.to_owned() };
    let reply = client!(CallsClient, channel).explain(request).await?.into_inner();
    if reply.record.is_empty() {
        return Err(Failure::Refused(absent(id, &reply)));
    }
    Ok(pb::PastCallReply { record: reply.record, internal_peers: reply.internal_peers, ..past })
}

/// The reason why there is no record.
pub(super) fn absent(id: &str, reply: &pb::ExplainCallReply) -> String {
    if !reply.up_on.is_empty() {
        return format!("the call is not over yet: sbcctl calls show {id} on node {}", reply.up_on);
    }
    let nodes = reply.unsearched.iter();
    let nodes: String =
        nodes.map(|node| format!("\n  {} was not searched: {}", node.node, node.reason)).collect();
    format!("no record of a call {id}{nodes}")
}

fn show(past: &pb::PastCallReply, json: bool) -> Done {
    let line = &past.record;
    let unreadable = || Failure::Refused("the record of the call is not readable".to_owned());
    if json {
        return output::json(&serde_json::from_str::<Value>(line).map_err(|_| unreadable())?);
    }
    let record =
        sbc_export::peers::shown_call(line, &past.internal_peers).ok_or_else(unreadable)?;
    // The node knows more than the record, such as why a phone was not registered.
    let finding = match &past.summary {
        Some(call) if !call.finding.is_empty() => Some(Finding {
            kind: call.cause.clone(),
            what: call.finding.clone(),
            advice: call.advice.clone(),
        }),
        Some(_) | None => story::finding(&record),
    };
    for line in story::describe(&record, finding.as_ref()).lines() {
        println!("{line}");
    }
    Ok(())
}
