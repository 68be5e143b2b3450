//! `sbcctl notify`: the webhooks and syslog servers that receive alarms and the audit log.

use clap::Subcommand;
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::notifications_client::NotificationsClient;
use tonic::transport::Channel;

use super::run::{Done, show};
use super::{Failure, output};

const LACK: &str = "this node cannot send notifications: it runs an earlier release";

#[derive(Subcommand)]
pub(super) enum Notify {
    /// Send a test message from every node to each receiver, and print the answers.
    Test {
        /// Only the receiver with this name.
        receiver: Option<String>,
    },
}

pub(super) async fn run(channel: Channel, command: Notify, json: bool) -> Done {
    let Notify::Test { receiver } = command;
    let request = pb::TestNotificationsRequest { receiver: receiver.unwrap_or_default() };
    let reply = client!(NotificationsClient, channel).test(request).await;
    let reply = reply.map_err(|status| Failure::of_new_method(status, LACK))?.into_inner();
    show(json, &reply, table)?;
    let failed = reply.tests.iter().filter(|test| test.failed).count();
    if failed > 0 {
        return Err(Failure::Refused(format!("{failed} of {} tests failed", reply.tests.len())));
    }
    if !reply.unanswered.is_empty() {
        return Err(Failure::Refused("not every node has tested its receivers".to_owned()));
    }
    Ok(())
}

fn table(reply: &pb::TestNotificationsReply) {
    let mut table = output::table(&["node", "receiver", "result", "answer"]);
    for test in &reply.tests {
        let result = if test.failed { "failed" } else { "ok" };
        table.add_row([test.node.as_str(), &test.receiver, result, &test.answer]);
    }
    table.print();
    for sentence in &reply.unanswered {
        eprintln!("{sentence}");
    }
}
