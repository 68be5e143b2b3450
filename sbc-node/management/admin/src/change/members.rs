//! Asks the other members to prepare a change, and whether they run it.
//!
//! A member counts as living until the leader declares it down. So a member that does not answer is
//! asked again until it does, or until the cluster has gone on without it.

use std::error::Error as _;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, join_all};
use sbc_cluster::{Handle, NodeId};
use sbc_config::{Document, Problem};
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::versions_client::VersionsClient;
use sbc_proto::words::{ProblemDocument, VerdictState};
use sbc_runtime::Context;
use sbc_runtime::versions::queue::ChangeError;
use sbc_store::members::{self, why_unanswered};
use tokio::time::{Instant, sleep, timeout};
use tonic::transport::Channel;
use tonic::{Code, Response, Status};

use super::Interruption;

/// The time that a living member has to answer.
pub(crate) const ANSWER_TIME: Duration = Duration::from_secs(30);
/// The time for which a change waits for a majority. An election takes less.
const MAJORITY_WITHIN: Duration = Duration::from_secs(3);
const LOOK_EVERY: Duration = Duration::from_millis(50);

type MemberQuery<Q> =
    fn(VersionsClient<Channel>, Q) -> BoxFuture<'static, Result<Response<pb::NodeVerdict>, Status>>;

/// Waits until a majority confirms this node.
pub(crate) async fn await_majority(handle: &Handle) -> Result<(), ChangeError> {
    let until = Instant::now() + MAJORITY_WITHIN;
    while !handle.lease_valid() {
        if Instant::now() >= until {
            let text = "no majority of the cluster confirms this node";
            return Err(ChangeError::Unavailable(text.to_owned()));
        }
        sleep(LOOK_EVERY).await;
    }
    Ok(())
}

/// The verdicts of all other members on a change.
pub(super) async fn prepare(
    handle: &Handle,
    request: pb::PrepareVersionRequest,
) -> Result<Vec<pb::NodeVerdict>, Interruption> {
    let query: MemberQuery<_> =
        |mut client, request| async move { client.prepare(request).await }.boxed();
    let mut verdicts = Vec::new();
    for (node, answer) in ask_all(handle, query, request).await {
        match answer {
            Ok(verdict) => verdicts.push(pb::NodeVerdict { node, ..verdict }),
            Err(status) if status.code() == Code::Aborted => return Err(Interruption::LostRace),
            Err(status) => {
                let text = format!("node {node} cannot take part: {}", why_unanswered(&status));
                return Err(ChangeError::Unavailable(text).into());
            }
        }
    }
    Ok(verdicts)
}

/// Waits until all other living members have tried to apply a version.
pub(super) async fn await_version(handle: &Handle, version: u64) -> Vec<pb::NodeVerdict> {
    let query: MemberQuery<_> =
        |mut client, request| async move { client.await_version(request).await }.boxed();
    let answers = ask_all(handle, query, pb::AwaitVersionRequest { version }).await;
    let verdicts = answers.into_iter().map(|(node, answer)| match answer {
        Ok(verdict) => pb::NodeVerdict { node, ..verdict },
        Err(status) => pb::NodeVerdict {
            node,
            state: VerdictState::Unknown.into(),
            problems: vec![problem(&Problem::general(why_unanswered(&status)))],
        },
    });
    verdicts.collect()
}

async fn ask_all<Q: Clone>(
    handle: &Handle,
    query: MemberQuery<Q>,
    request: Q,
) -> Vec<(String, Result<pb::NodeVerdict, Status>)> {
    let mut asked = Vec::new();
    for member in members::others(handle) {
        let answer = timeout(ANSWER_TIME, ask(handle, member.id, query, request.clone()));
        asked.push(async move {
            let late = |_| Err(Status::deadline_exceeded("it has not answered in time"));
            (member.name, answer.await.unwrap_or_else(late))
        });
    }
    join_all(asked).await
}

async fn ask<Q: Clone>(
    handle: &Handle,
    id: NodeId,
    query: MemberQuery<Q>,
    request: Q,
) -> Result<pb::NodeVerdict, Status> {
    let answer = async move {
        loop {
            if let Ok(channel) = handle.service_channel(id) {
                let asked = query(VersionsClient::new(channel), request.clone());
                match asked.await {
                    // Only the errors of the connection have a source.
                    Err(status) if status.source().is_some() => {}
                    answer => return answer.map(Response::into_inner),
                }
            }
            sleep(LOOK_EVERY).await;
        }
    };
    tokio::select! {
        biased;
        down = until_down(handle, id) => down,
        answer = answer => answer,
    }
}

async fn until_down(handle: &Handle, id: NodeId) -> Result<pb::NodeVerdict, Status> {
    while handle.read(|tables| tables.node(id).is_some_and(|node| node.state.is_live())) {
        // Without a majority nobody is declared down.
        await_majority(handle).await?;
        sleep(LOOK_EVERY).await;
    }
    Ok(pb::NodeVerdict { state: VerdictState::Down.into(), ..pb::NodeVerdict::default() })
}

/// This node's verdict: `good`, unless it has problems.
pub(crate) fn verdict(
    context: &Context,
    good: VerdictState,
    problems: Option<&[Problem]>,
) -> pb::NodeVerdict {
    pb::NodeVerdict {
        node: context.node().to_string(),
        state: if problems.is_some() { VerdictState::Refused } else { good }.into(),
        problems: problems.unwrap_or_default().iter().map(problem).collect(),
    }
}

pub(crate) fn problem(problem: &Problem) -> pb::VersionProblem {
    let document = match problem.document {
        Document::File => ProblemDocument::Node,
        Document::Shared => ProblemDocument::Shared,
        Document::Provisioned => ProblemDocument::Provisioned,
    };
    pb::VersionProblem {
        document: document.into(),
        line: u32::try_from(problem.line).unwrap_or(u32::MAX),
        message: problem.message.clone(),
    }
}

/// A sentence about the nodes that refuse a change, with the first cause.
pub(crate) fn refusal(verdicts: &[pb::NodeVerdict]) -> Option<String> {
    let refusing: Vec<_> = verdicts.iter().filter(|node| node.is(VerdictState::Refused)).collect();
    let cause = refusing.first()?.problems.first().map_or("", |first| &first.message);
    let names: Vec<&str> = refusing.iter().map(|node| node.node.as_str()).collect();
    Some(format!("refused by {}, so nothing has changed: {cause}", names.join(", ")))
}
