//! `Notifications`: tests the receivers of `[[notify]]` from each node of the cluster.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::notifications_client::NotificationsClient;
use sbc_proto::admin::v1::notifications_server::Notifications;
use sbc_runtime::Context;
use sbc_runtime::audit::ChangeOutcome;
use sbc_store::members::{self, Member};
use tonic::Status;

use crate::outcome;
use crate::service::service;

/// The time that another node has for its answer. It waits up to 10 s for its receivers.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(12);

service! {
    Notifications {
        fn test(pb::TestNotificationsRequest) -> pb::TestNotificationsReply =
            operate(delivered, Full) => Denied;
        fn test_own(pb::TestNotificationsRequest) -> pb::TestNotificationsReply =
            node(delivered, Full) => Denied;
    }
}

fn delivered(reply: &pb::TestNotificationsReply) -> ChangeOutcome {
    let passed = reply.tests.iter().filter(|test| !test.failed).count();
    let failed = reply.tests.len() - passed + reply.unanswered.len();
    match (passed, failed) {
        (_, 0) => ChangeOutcome::Done,
        (0, _) => ChangeOutcome::Failed("no receiver was reached".to_owned()),
        (_, _) => outcome::incomplete(passed as u64, format!("{failed} failed")),
    }
}

async fn test(
    context: Arc<Context>,
    request: pb::TestNotificationsRequest,
) -> Result<pb::TestNotificationsReply, Status> {
    let others = context.cluster.as_ref().map(|cluster| members::others(&cluster.handle));
    let others = others.unwrap_or_default();
    let asking = join_all(others.iter().map(|member| ask(member, &request)));
    let (mut tests, answers) = tokio::join!(context.notifications.test(&request.receiver), asking);
    let mut unanswered = Vec::new();
    for (member, answer) in others.iter().zip(answers) {
        match answer {
            Ok(of_member) => tests.extend(of_member),
            Err(reason) => unanswered.push(format!("{} {reason}", member.name)),
        }
    }
    if tests.is_empty() && unanswered.is_empty() {
        return Err(match request.receiver.as_str() {
            "" => Status::failed_precondition("the configuration has no [[notify]] section"),
            name => Status::not_found(format!("no [[notify]] section has the name {name:?}")),
        });
    }
    tests.sort_by(|a, b| (&a.node, &a.receiver).cmp(&(&b.node, &b.receiver)));
    Ok(pb::TestNotificationsReply { tests, unanswered })
}

async fn test_own(
    context: Arc<Context>,
    request: pb::TestNotificationsRequest,
) -> Result<pb::TestNotificationsReply, Status> {
    let tests = context.notifications.test(&request.receiver).await;
    Ok(pb::TestNotificationsReply { tests, unanswered: Vec::new() })
}

/// The tests of another node, or a phrase that follows its name.
async fn ask(
    member: &Member,
    request: &pb::TestNotificationsRequest,
) -> Result<Vec<pb::NotificationTest>, String> {
    let mut client = NotificationsClient::new(member.channel.clone()?);
    match tokio::time::timeout(MEMBER_TIMEOUT, client.test_own(request.clone())).await {
        Ok(Ok(reply)) => Ok(reply.into_inner().tests),
        Ok(Err(status)) => Err(members::why_unanswered(&status)),
        Err(_) => Err("did not answer in time".to_owned()),
    }
}
