//! `Erasure`: erases a person's number on all nodes.
//!
//! One node leads three steps, and `local.rs` does each of them on every node:
//!
//! 1. Find the calls. One node may have the CDR of a call, and another its messages or recordings.
//! 2. Delete their recordings and media captures.
//! 3. Erase the history, the stored messages and the waiting SMS.
//!
//! Each step may be repeated, so the remedy for every failure is to run the erasure again. No error
//! and no log line has the number.

mod local;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, join, join_all};
use sbc_history::PersonalCalls;
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::erasure_client::ErasureClient;
use sbc_proto::admin::v1::erasure_server::Erasure;
use sbc_runtime::Context;
use sbc_runtime::audit::ChangeOutcome;
use sbc_store::members::{self, Member};
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tonic::transport::Channel;
use tonic::{Response, Status};

use self::local::{STEP_TIME, erase_history, erase_recordings, find_calls};
use crate::service::service;

/// The largest message between nodes: the most calls of an erasure, with their recordings.
pub(crate) const MESSAGE_BYTES_MAX: usize = 64 << 20;
/// The time that a node has to answer a step.
const ANSWER_TIME: Duration = STEP_TIME.saturating_add(Duration::from_secs(60));

/// The places that no erasure reaches.
const LEFT: [&str; 15] = [
    "The CDR files, their copies and the billing systems keep the CDRs. A call's id still finds its \
     CDR there.",
    "Calls in progress are not touched. Erase again when they have ended.",
    "A user of this number keeps its account, settings and registrations: `sbcctl users remove` \
     deletes them.",
    "Provisioned numbers, their fallbacks and blocked callers keep the number: `sbcctl numbers remove` \
     and `sbcctl callers unblock` delete them.",
    "Other users keep it in their settings, such as a forwarding, and in their XCAP documents and CPL scripts. So do \
     the tables of the script, and the databases and directories that the SBC asks.",
    "The cluster's journal for undo keeps the numbers, blocked callers, users and trunks that a \
     change has touched, for up to 30 days. This includes the change that removes them.",
    "The configuration and its files keep the number. The cluster also keeps its recent versions and \
     its last 20 documents, until newer ones displace them.",
    "The gateway to XMPP keeps the subscriptions from and to a user of this number until they end.",
    "Open alarms and the latest ended ones keep their text, also in each node's `alarms.json`.",
    "Systems that were sent messages or events keep them: HEP and trace collectors, applications, \
     and SNMP managers.",
    "Logs, traces, exported files, backups, snapshots and the free blocks of disks are not changed.",
    "Recording servers (SIPREC) keep their recordings, and a bucket with versioning keeps the \
     former versions of its objects.",
    "A recording is not found if its call is neither in the history nor in a CDR file any more.",
    "The cluster's log has deleted messages and past calls until newer entries overwrite them.",
    "The lists of recent events and refused requests stay in memory until newer ones displace them.",
];

static ERASURES: Semaphore = Semaphore::const_new(1);

service! {
    Erasure {
        fn erase(pb::EraseRequest) -> pb::EraseReply = administer(erase_outcome, Full) => Denied;
        fn find_calls(pb::FindErasedCallsRequest) -> pb::FindErasedCallsReply =
            node(done, Full) => Denied;
        fn erase_recordings(pb::EraseLocalRequest) -> pb::NodeErasure =
            node(step_outcome, Full) => Denied;
        fn erase_history(pb::EraseLocalRequest) -> pb::NodeErasure =
            node(step_outcome, Full) => Denied;
    }
}

fn erase_outcome(reply: &pb::EraseReply) -> ChangeOutcome {
    match reply.nodes.iter().find(|node| !node.problems.is_empty()) {
        Some(node) => ChangeOutcome::Partly(format!("{}: {}", node.node, node.problems.join("; "))),
        None => ChangeOutcome::Done,
    }
}

fn step_outcome(reply: &pb::NodeErasure) -> ChangeOutcome {
    match reply.problems.is_empty() {
        true => ChangeOutcome::Done,
        false => ChangeOutcome::Partly(reply.problems.join("; ")),
    }
}

type Pending<R> = BoxFuture<'static, Result<R, Status>>;

/// One step, as this node does it and as another one is asked for it.
struct Step<Q, R> {
    here: fn(Arc<Context>, Q) -> Pending<R>,
    there: fn(ErasureClient<Channel>, Q) -> Pending<Response<R>>,
}

macro_rules! step {
    ($method:ident) => {
        Step {
            here: |context, request| $method(context, request).boxed(),
            there: |mut client, request| async move { client.$method(request).await }.boxed(),
        }
    };
}

/// All members with their reports so far, this node first.
struct Nodes {
    context: Arc<Context>,
    others: Vec<Member>,
    reports: Vec<pb::NodeErasure>,
}

impl Nodes {
    fn new(context: Arc<Context>) -> Nodes {
        let others = context.cluster.as_ref().map(|cluster| members::others(&cluster.handle));
        let others = others.unwrap_or_default();
        let names = others.iter().map(|member| member.name.clone());
        let names = [context.node().to_string()].into_iter().chain(names);
        let reports = names.map(|node| pb::NodeErasure { node, ..Default::default() }).collect();
        Nodes { context, others, reports }
    }

    /// Runs a step on all nodes. Returns each reply with the report of its node; a node without a
    /// reply gets a problem.
    async fn run<Q: Clone, R>(
        &mut self,
        step: Step<Q, R>,
        request: Q,
    ) -> Vec<(&mut pb::NodeErasure, R)> {
        let mut asked = Vec::new();
        for member in &self.others {
            let sent = member.channel.clone().map(|channel| {
                let client = ErasureClient::new(channel);
                (step.there)(client.max_decoding_message_size(MESSAGE_BYTES_MAX), request.clone())
            });
            asked.push(answer(sent));
        }
        let (own, others) =
            join((step.here)(Arc::clone(&self.context), request), join_all(asked)).await;
        let results = [own.map_err(|status| status.message().to_owned())].into_iter().chain(others);
        let mut replies = Vec::new();
        for (report, result) in self.reports.iter_mut().zip(results) {
            match result {
                Ok(reply) => replies.push((report, reply)),
                Err(reason) => add_problems(report, vec![reason]),
            }
        }
        replies
    }

    fn has_problems(&self) -> bool {
        self.reports.iter().any(|report| !report.problems.is_empty())
    }
}

async fn answer<R>(sent: Result<Pending<Response<R>>, String>) -> Result<R, String> {
    match timeout(ANSWER_TIME, sent?).await {
        Ok(Ok(reply)) => Ok(reply.into_inner()),
        Ok(Err(status)) => Err(members::why_unanswered(&status)),
        Err(_) => Err("did not answer in time".to_owned()),
    }
}

fn add_problems(report: &mut pb::NodeErasure, problems: Vec<String>) {
    for problem in problems {
        if !report.problems.contains(&problem) {
            report.problems.push(problem);
        }
    }
}

fn add_step(report: &mut pb::NodeErasure, step: pb::NodeErasure) {
    report.calls += step.calls;
    report.ladders += step.ladders;
    report.events += step.events;
    report.files += step.files;
    report.objects += step.objects;
    report.messages += step.messages;
    add_problems(report, step.problems);
}

async fn erase(context: Arc<Context>, request: pb::EraseRequest) -> Result<pb::EraseReply, Status> {
    let pb::EraseRequest { number, dry_run } = request;
    local::parse(&number)?;
    let permit = ERASURES.try_acquire();
    let _permit = permit.map_err(|_| Status::resource_exhausted("another erasure is running"))?;
    let mut nodes = Nodes::new(context);

    let mut found = PersonalCalls::default();
    let mut buckets = Vec::new();
    let query = pb::FindErasedCallsRequest { number: number.clone() };
    for (report, reply) in nodes.run(step!(find_calls), query).await {
        add_problems(report, reply.problems);
        buckets.push(reply.objects);
        let added = found.add(reply.calls, reply.spellings);
        added.map_err(|error| Status::failed_precondition(error.to_string()))?;
    }
    let (calls, spellings) = found.finish();
    let mut reply = pb::EraseReply {
        calls: calls.len() as u64,
        recordings: calls.iter().map(|call| call.files.len() as u64).sum(),
        spellings,
        nodes: Vec::new(),
        left: unreachable_objects(&calls, &buckets),
    };

    let mut local_request = pb::EraseLocalRequest { number, calls, dry_run };
    for (report, step) in nodes.run(step!(erase_recordings), local_request.clone()).await {
        add_step(report, step);
    }
    if nodes.has_problems() && reply.recordings > 0 {
        local_request.calls.retain(|call| call.files.is_empty());
        let why = "Recorded calls stay in the history until no node has a problem, so that the next \
                   erasure finds their recordings.";
        reply.left.push(why.to_owned());
    }
    for (report, step) in nodes.run(step!(erase_history), local_request).await {
        add_step(report, step);
    }
    reply.left.extend(LEFT.map(str::to_owned));
    reply.nodes = nodes.reports;
    reply.nodes.sort_by(|one, other| one.node.cmp(&other.node));
    Ok(reply)
}

/// A sentence about the objects in buckets that no node is configured for; none if there are none.
fn unreachable_objects(calls: &[pb::ErasedCall], buckets: &[String]) -> Vec<String> {
    let is_reached = |object: &&str| buckets.iter().any(|b| !b.is_empty() && object.starts_with(b));
    let objects = calls.iter().flat_map(|call| &call.objects).map(String::as_str);
    let others: BTreeSet<&str> = objects.filter(|object| !is_reached(object)).collect();
    if others.is_empty() {
        return Vec::new();
    }
    let list = Vec::from_iter(others).join(" ");
    vec![format!(
        "No node that answered uses the bucket of these objects. Delete them there: {list}"
    )]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_with_a_problem_is_not_audited_as_done() {
        let mut step = pb::NodeErasure::default();
        assert_eq!(step_outcome(&step), ChangeOutcome::Done);
        step.problems.push("a file stays".to_owned());
        assert_eq!(step_outcome(&step), ChangeOutcome::Partly("a file stays".to_owned()));
    }

    #[test]
    fn the_objects_of_a_former_bucket_are_named() {
        let objects = vec!["s3://old/a.wav".to_owned(), "s3://new/sbc/b.wav".to_owned()];
        let calls = [pb::ErasedCall { objects, ..Default::default() }];
        let left = unreachable_objects(&calls, &[String::new(), "s3://new/sbc/".to_owned()]);
        assert!(left[0].ends_with("Delete them there: s3://old/a.wav"), "{left:?}");
        assert!(unreachable_objects(&calls, &["s3://".to_owned()]).is_empty());
    }
}
