//! Asks the members of a cluster for their state. A part that fails is noted as missing, and the
//! others are still collected.

use std::collections::BTreeMap;
use std::error::Error as _;
use std::time::Duration;

use futures_util::future::join_all;
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::calls_client::CallsClient;
use sbc_proto::admin::v1::certificates_client::CertificatesClient;
use sbc_proto::admin::v1::cluster_client::ClusterClient;
use sbc_proto::admin::v1::config_client::ConfigClient;
use sbc_proto::admin::v1::history_client::HistoryClient;
use sbc_proto::admin::v1::node_client::NodeClient;
use sbc_proto::admin::v1::support_client::SupportClient;
use sbc_proto::admin::v1::trunks_client::TrunksClient;
use sbc_proto::admin::v1::users_client::UsersClient;
use serde::Serialize;
use tonic::transport::Channel;
use tonic::{Code, Response, Status};

use crate::evidence::{Content, Evidence};

/// The time that a node has for one answer.
const ANSWER_TIME: Duration = Duration::from_secs(10);
const REPLY_BYTES_MAX: usize = 64 << 20;
const ALARMS_MAX: u32 = 200;
/// Further users are recognised only in fields and URIs.
const USERS_MAX: usize = 100_000;

/// A node to ask.
pub struct Source {
    pub name: String,
    /// A channel to its admin services, or a phrase that says why there is none, such as `is down`.
    pub channel: Result<Channel, String>,
    /// The node runs on this machine, so the caller adds its [`pb::NodeEvidence`].
    pub is_local: bool,
}

/// Calls a method, and waits for [`ANSWER_TIME`] at most.
macro_rules! ask {
    ($client:ident, $channel:expr, $method:ident, $request:expr) => {
        within(async {
            let mut client =
                $client::new(Channel::clone($channel)).max_decoding_message_size(REPLY_BYTES_MAX);
            client.$method($request).await
        })
    };
}

async fn within<T>(asking: impl Future<Output = Result<Response<T>, Status>>) -> Result<T, Status> {
    match tokio::time::timeout(ANSWER_TIME, asking).await {
        Ok(reply) => reply.map(Response::into_inner),
        Err(_) => Err(Status::deadline_exceeded("does not answer")),
    }
}

/// The reason for a failure, as a phrase that follows the name of the node.
fn reason(status: &Status) -> String {
    match status.code() {
        Code::Unimplemented => "runs an earlier release".to_owned(),
        Code::DeadlineExceeded => "does not answer".to_owned(),
        // Only errors of the connection have a source.
        _ if status.source().is_some() => "cannot be reached".to_owned(),
        _ => format!("answers \"{}\"", status.message()),
    }
}

fn json(reply: impl Serialize) -> Content {
    Content::Json(serde_json::to_value(reply).unwrap_or_default())
}

/// Collects the state of all nodes, and the call with this id unless it is empty.
pub async fn cluster(evidence: &mut Evidence, sources: &[Source], call: &str) {
    evidence.nodes.extend(sources.iter().map(|source| source.name.clone()));
    let mut answering = Vec::new();
    for (source, replies) in sources.iter().zip(join_all(sources.iter().map(node)).await) {
        let name = &source.name;
        match (replies, &source.channel) {
            (Some(replies), Ok(channel)) => {
                if add_node(evidence, name, replies) {
                    answering.push((name.as_str(), channel));
                }
            }
            (_, channel) => {
                let why = channel.as_ref().err().map_or("cannot be reached", String::as_str);
                evidence.lacks(format!("node {name} {why}: run `sbcctl support` on its machine"));
            }
        }
    }
    if let Some((name, channel)) = answering.first() {
        let request = pb::AlarmsRequest { limit: ALARMS_MAX, ..Default::default() };
        match ask!(HistoryClient, channel, alarms, request).await {
            Ok(reply) => evidence.add("alarms.json", json(reply)),
            Err(status) => evidence.lacks(format!("alarms.json: node {name} {}", reason(&status))),
        }
    }
    for (_, channel) in &answering {
        if users(evidence, channel).await {
            break;
        }
    }
    if !call.is_empty() {
        add_call(evidence, &answering, call).await;
    }
}

struct NodeReplies {
    files: Vec<(&'static str, Result<Content, Status>)>,
    /// `None` for the local node.
    evidence: Option<Result<pb::NodeEvidence, Status>>,
}

/// `None` for a node without a channel.
async fn node(source: &Source) -> Option<NodeReplies> {
    let channel = source.channel.as_ref().ok()?;
    let own = async {
        if source.is_local {
            return None;
        }
        Some(ask!(SupportClient, channel, evidence, pb::NodeEvidenceRequest {}).await)
    };
    let (status, stats, refusals, config, trunks, cluster, certificates, evidence) = tokio::join!(
        ask!(NodeClient, channel, status, pb::StatusRequest {}),
        ask!(NodeClient, channel, stats, pb::StatsRequest::default()),
        ask!(NodeClient, channel, refusals, pb::RefusalsRequest::default()),
        ask!(ConfigClient, channel, show, pb::ShowConfigRequest {}),
        ask!(TrunksClient, channel, list, pb::ListTrunksRequest {}),
        ask!(ClusterClient, channel, status, pb::ClusterStatusRequest {}),
        ask!(CertificatesClient, channel, list, pb::ListCertificatesRequest { local: true }),
        own,
    );
    // The parser's error would quote the text.
    let config = config.and_then(|reply| {
        reply.toml.parse().map_err(|_| Status::internal("a configuration that is not TOML"))
    });
    let files = vec![
        ("status.json", status.map(json)),
        ("config.toml", config.map(Content::Settings)),
        ("metrics.txt", stats.map(|reply| Content::Metrics(reply.stats))),
        ("refusals.json", refusals.map(json)),
        ("trunks.json", trunks.map(json)),
        ("cluster.json", cluster.map(json)),
        ("certificates.json", certificates.map(json)),
    ];
    Some(NodeReplies { files, evidence })
}

/// Returns whether the node has answered anything.
fn add_node(evidence: &mut Evidence, node: &str, replies: NodeReplies) -> bool {
    let mut has_answered = false;
    let mut failures: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    for (name, reply) in replies.files {
        match reply {
            Ok(content) => {
                has_answered = true;
                evidence.add_of_node(node, name, content);
            }
            // A witness has no trunks, and a node by itself has no cluster.
            Err(status) if status.code() == Code::FailedPrecondition => {}
            Err(status) => failures.entry(reason(&status)).or_default().push(name),
        }
    }
    match replies.evidence {
        Some(Ok(own)) => evidence.add_node_evidence(node, own),
        Some(Err(status)) => {
            failures.entry(reason(&status)).or_default().push("its log and its machine");
        }
        None => {}
    }
    for (why, parts) in failures {
        let consequence = match has_answered {
            true => format!("the archive lacks {}", parts.join(", ")),
            false => "run `sbcctl support` on its machine".to_owned(),
        };
        evidence.lacks(format!("node {node} {why}: {consequence}"));
    }
    has_answered
}

/// Reads the names of the users. Returns false if the node knows none, as a witness does.
async fn users(evidence: &mut Evidence, channel: &Channel) -> bool {
    let mut count = 0;
    while count < USERS_MAX {
        let offset = u32::try_from(count).unwrap_or(u32::MAX);
        let request = pb::ListUsersRequest { offset, ..Default::default() };
        let Ok(reply) = ask!(UsersClient, channel, list, request).await else { break };
        count += reply.users.len();
        let is_last = reply.users.is_empty() || count as u64 >= reply.total;
        for user in reply.users {
            let names = [user.name, user.caller_id].into_iter();
            evidence.users.extend(names.chain(user.addresses).chain(user.aliases));
        }
        // A node of an earlier release ignores the offset.
        if is_last || reply.offset.is_none() {
            break;
        }
    }
    count > 0
}

async fn add_call(evidence: &mut Evidence, nodes: &[(&str, &Channel)], id: &str) {
    let mut is_up = false;
    let mut past = pb::PastCallReply::default();
    for (node, channel) in nodes {
        let request = pb::ShowCallRequest { id: id.to_owned() };
        if let Ok(reply) = ask!(CallsClient, channel, show, request).await {
            is_up = true;
            evidence.add_of_node(node, "call.json", json(reply));
        }
        // Each node answers for the whole cluster, unless it is a witness.
        if past.record.is_empty() && past.ladder.is_empty() {
            past = past_call(channel, id).await;
        }
    }
    if !is_up && past.record.is_empty() && past.ladder.is_empty() {
        evidence.lacks("the call: no node that answers knows its id".to_owned());
        return;
    }
    if past.ladder.is_empty() {
        let sentence =
            "the SIP messages of the call: they are not in the history (`history.ladders`)";
        evidence.lacks(sentence.to_owned());
    }
    for pb::UnsearchedNode { node, reason } in past.coverage.take().unwrap_or_default().missing {
        evidence.lacks(format!("any messages of the call on node {node}, which {reason}"));
    }
    if let Ok(record) = serde_json::from_str(&past.record) {
        evidence.add("cdr.json", Content::Json(record));
    }
    evidence.add("call.txt", Content::Call(Box::new(past)));
}

/// A call from the history. A cluster without a history may still have its CDR.
async fn past_call(channel: &Channel, id: &str) -> pb::PastCallReply {
    let request = pb::PastCallRequest { id: id.to_owned(), local: false };
    let mut past = ask!(HistoryClient, channel, call, request).await.unwrap_or_default();
    if past.record.is_empty() {
        let request = pb::ExplainCallRequest { id: id.to_owned() };
        past.record = ask!(CallsClient, channel, explain, request).await.unwrap_or_default().record;
    }
    past
}
