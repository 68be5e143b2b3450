//! `sbcctl calls explain`: finds the record of a call that is over, and explains it.

use std::path::Path;

use sbc_files::{call_records, printable, story};
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::calls_client::CallsClient;
use sbc_proto::admin::v1::history_client::HistoryClient;
use serde_json::Value;
use tonic::transport::Channel;

use super::run::Done;
use super::{Failure, history, ladder, output};

/// Explains a call from a file of records, without a node.
pub(super) fn from_file(id: &str, file: &Path, json: bool) -> Done {
    match call_records::find_in(id, file) {
        Ok(Some(record)) => show(&record, None, json),
        Ok(None) => Err(Failure::Refused(format!("{} has no call {id}", file.display()))),
        Err(error) => Err(Failure::Refused(format!("{}: {error}", file.display()))),
    }
}

/// Explains a call from the history or the records of the node and its cluster.
pub(super) async fn run(channel: Channel, id: &str, json: bool) -> Done {
    // Without a history, the records still know the call.
    let past = past_call(channel.clone(), id).await.unwrap_or_default();
    show(&record(channel, id, &past).await?, past.summary.as_ref(), json)
}

/// Explains a call, and shows the messages that the history has kept.
pub(super) async fn with_ladder(channel: Channel, id: &str, full: bool, json: bool) -> Done {
    let mut past = past_call(channel.clone(), id).await?;
    let record = record(channel, id, &past).await?;
    if json {
        past.record = record.to_string();
        let mut reply = serde_json::json!(past);
        reply["ladder"] = past.ladder.iter().map(ladder::json).collect();
        return output::json(&reply);
    }
    show(&record, past.summary.as_ref(), false)?;
    println!();
    if past.ladder.is_empty() {
        println!("The messages of this call were not kept: see `ladders` in `[history]`.");
    }
    for event in &past.ladder {
        ladder::print(event, full);
    }
    Ok(())
}

async fn past_call(channel: Channel, id: &str) -> Result<pb::PastCallReply, Failure> {
    let request = pb::PastCallRequest { id: id.to_owned(), local: false };
    Ok(HistoryClient::new(channel).call(request).await.map_err(history::failure)?.into_inner())
}

/// The record that the history has, or else the one in the files of CDRs.
async fn record(channel: Channel, id: &str, past: &pb::PastCallReply) -> Result<Value, Failure> {
    let mut text = past.record.clone();
    if text.is_empty() {
        let request = pb::ExplainCallRequest { id: id.to_owned() };
        let reply = CallsClient::new(channel).explain(request).await?.into_inner();
        if reply.record.is_empty() {
            return Err(Failure::Refused(absent(id, &reply)));
        }
        text = reply.record;
    }
    serde_json::from_str(&text).map_err(|e| Failure::Refused(format!("the record of {id}: {e}")))
}

/// The reason why there is no record.
fn absent(id: &str, reply: &pb::ExplainCallReply) -> String {
    if !reply.up_on.is_empty() {
        return format!("the call is not over yet: sbcctl calls show {id} on node {}", reply.up_on);
    }
    let nodes = reply.unsearched.iter();
    let nodes: String =
        nodes.map(|node| format!("\n  {} was not searched: {}", node.node, node.reason)).collect();
    format!("no record of a call {id}{nodes}")
}

fn show(record: &Value, summary: Option<&pb::PastCall>, json: bool) -> Done {
    if json {
        return output::json(record);
    }
    let mut story = story::describe(record);
    // The node knows more than the record, such as why a phone was not registered.
    if let (Some(own), Some(call)) = (story::finding(record), summary)
        && !call.finding.is_empty()
    {
        for (own, better) in [(&own.what, &call.finding), (&own.advice, &call.advice)] {
            story = story.replacen(&*printable::line(own), &printable::line(better), 1);
        }
    }
    for line in story.lines() {
        println!("{line}");
    }
    Ok(())
}
