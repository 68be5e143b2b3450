//! Asks the nodes in the name of a person, and notes what a page therefore lacks.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use sbc_proto::NOTE_KEY;
use sbc_proto::admin::v1 as pb;
use tonic::metadata::MetadataValue;
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status};

use crate::cluster::{
    ACCOUNT_KEY, AUDITED_KEY, Node, RECORDINGS_KEY, ROLE_KEY, SOURCE_KEY, Shortfall,
};
use crate::role::Rights;

/// The timeout for data that a node has in memory.
pub(crate) const ANSWER_WITHIN: Duration = Duration::from_secs(2);
/// The timeout for the history, where this node itself waits for the others.
const HISTORY_WITHIN: Duration = Duration::from_secs(8);
/// The longest timeout for one cell among several. Its node waits 2 s for the others.
const MERGED_WITHIN: Duration = Duration::from_secs(4);
/// The timeout for a change, which may need a majority or read large files.
const CHANGE_WITHIN: Duration = Duration::from_secs(30);
/// A history that is further behind is mentioned.
const BEHIND_MS: u64 = 10_000;
pub(crate) const REPLY_BYTES_MAX: usize = 32 << 20;

/// The channel to one node, for a generated client.
pub(crate) type Link = InterceptedService<Channel, Person>;

/// One method with its request, as [`Ask`] takes it: `rpc!(CallsClient.list(request))`.
macro_rules! rpc {
    ($client:ident.$method:ident($request:expr)) => {{
        let request = $request;
        move |link: $crate::ask::Link| {
            let request = Clone::clone(&request);
            let mut client =
                $client::new(link).max_decoding_message_size($crate::ask::REPLY_BYTES_MAX);
            async move { client.$method(request).await }
        }
    }};
}
pub(crate) use rpc;

/// A request that can be sent to any node.
pub(crate) trait NodeQuery<T>: Send + Sync {
    fn send(&self, link: Link) -> impl Future<Output = Result<Response<T>, Status>> + Send;
}

impl<T, F, R> NodeQuery<T> for F
where
    F: Fn(Link) -> R + Send + Sync,
    R: Future<Output = Result<Response<T>, Status>> + Send,
{
    fn send(&self, link: Link) -> impl Future<Output = Result<Response<T>, Status>> + Send {
        self(link)
    }
}

/// The person on whose behalf a request is sent.
#[derive(Clone)]
pub(crate) struct Person {
    pub(crate) account: String,
    pub(crate) rights: Rights,
    pub(crate) source: IpAddr,
}

impl Interceptor for Person {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        let metadata = request.metadata_mut();
        let role = self.rights.bound_role().parse();
        metadata.insert(ROLE_KEY, role.map_err(|_| Status::internal("the role cannot be sent"))?);
        if self.rights.recordings {
            metadata.insert(RECORDINGS_KEY, MetadataValue::from_static("yes"));
        }
        metadata.insert_bin(ACCOUNT_KEY, MetadataValue::from_bytes(self.account.as_bytes()));
        if let Ok(source) = self.source.to_string().parse() {
            metadata.insert(SOURCE_KEY, source);
        }
        Ok(request)
    }
}

/// Something that a page lacks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Gap {
    /// No node of a cell answers.
    Cell {
        name: String,
        reason: String,
    },
    FleetFile {
        reason: String,
    },
    Node {
        name: String,
        reason: String,
    },
    NoHistory {
        reason: String,
    },
    /// A problem of a history that has answered.
    History(String),
    Behind {
        ms: u64,
    },
    CoveredFrom {
        ms: u64,
    },
}

/// One of the cells that a page merges.
struct Merged {
    name: String,
    is_front: bool,
    /// The nodes that have let a query time out. The other cells do not wait for them again.
    late: Mutex<BTreeSet<String>>,
}

/// The queries of one page to one cluster.
pub(crate) struct Ask {
    nodes: Vec<Node>,
    merged: Option<Merged>,
    pub(crate) person: Person,
    gaps: Mutex<Vec<Gap>>,
    /// `None` until a change is sent.
    unaudited: Mutex<Option<Vec<Shortfall>>>,
    /// The nodes' notes about where a change does not hold.
    notes: Mutex<BTreeSet<String>>,
}

impl Ask {
    pub(crate) fn new(mut nodes: Vec<Node>, person: Person) -> Ask {
        nodes.sort_by(|one, other| one.name.cmp(&other.name));
        Ask {
            nodes,
            merged: None,
            person,
            gaps: Mutex::default(),
            unaudited: Mutex::default(),
            notes: Mutex::default(),
        }
    }

    /// For a page that merges the replies of several cells.
    pub(crate) fn among(self, name: String, is_front: bool) -> Ask {
        Ask { merged: Some(Merged { name, is_front, late: Mutex::default() }), ..self }
    }

    /// The name of the cell, if the page has others too.
    pub(crate) fn cell(&self) -> Option<&str> {
        self.merged.as_ref().map(|cell| cell.name.as_str())
    }

    /// False for a front among the cells: it has neither calls nor their history.
    pub(crate) fn has_calls(&self) -> bool {
        self.merged.as_ref().is_none_or(|cell| !cell.is_front)
    }

    /// The tenant that the person is bound to.
    pub(crate) fn tenant(&self) -> Option<&str> {
        self.person.rights.tenant.as_deref()
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.nodes.iter().map(|node| node.name.as_str())
    }

    /// The name of the node that serves the page.
    pub(crate) fn here(&self) -> &str {
        self.nodes.iter().find(|node| node.local).map_or("", |node| &node.name)
    }

    /// The replies of all nodes, by name. A node that fails is noted as missing; one that only
    /// lacks the thing asked for is left out.
    pub(crate) async fn each<T>(&self, query: impl NodeQuery<T>) -> Vec<(&str, T)> {
        let mut replies = Vec::new();
        for (name, result) in self.send_to_all(&query, ANSWER_WITHIN).await {
            replies.extend(self.reply(name, result).map(|reply| (name, reply)));
        }
        replies
    }

    /// The reply of one node, as in [`Ask::each`].
    pub(crate) async fn one<T>(&self, name: &str, query: impl NodeQuery<T>) -> Option<T> {
        self.reply(name, self.send(name, &query, ANSWER_WITHIN).await)
    }

    /// Asks this node's history, which answers for the whole cluster.
    pub(crate) async fn history<T: Covered>(&self, query: impl NodeQuery<T>) -> Option<T> {
        match self.send(self.here(), &query, HISTORY_WITHIN).await {
            Ok(reply) => {
                reply.coverage().into_iter().for_each(|coverage| self.note_coverage(coverage));
                Some(reply)
            }
            Err(status) => {
                self.note(Gap::NoHistory { reason: words(&status) });
                None
            }
        }
    }

    /// Asks this node for something that is the same on all nodes, and may take a search.
    ///
    /// # Errors
    /// The node's code, with its reason in words.
    pub(crate) async fn read<T>(&self, query: impl NodeQuery<T>) -> Result<T, Status> {
        self.read_within(query, HISTORY_WITHIN).await
    }

    /// [`Ask::read`] for something that takes up to `limit`.
    pub(crate) async fn read_within<T>(
        &self,
        query: impl NodeQuery<T>,
        limit: Duration,
    ) -> Result<T, Status> {
        let result = self.send(self.here(), &query, limit).await;
        result.map_err(|status| {
            let is_unanswered =
                [Code::Unimplemented, Code::DeadlineExceeded].contains(&status.code());
            let message = match is_unanswered || is_of_transport(&status) {
                true => format!("node {} {}", self.here(), words(&status)),
                false => words(&status),
            };
            Status::new(status.code(), message)
        })
    }

    /// Sends a change to one node.
    ///
    /// # Errors
    /// The reason why the node did not make it, in words.
    pub(crate) async fn change<T>(
        &self,
        name: &str,
        change: impl NodeQuery<T>,
    ) -> Result<T, String> {
        let result = self.send(name, &change, CHANGE_WITHIN).await;
        self.note_change(name, &result);
        result.map_err(|status| failure(name, &status))
    }

    /// Sends a change to all nodes. Returns the replies, and a sentence for each node that failed.
    pub(crate) async fn change_all<T>(&self, change: impl NodeQuery<T>) -> (Vec<T>, Vec<String>) {
        let mut replies = Vec::new();
        let mut failures = Vec::new();
        for (name, result) in self.send_to_all(&change, CHANGE_WITHIN).await {
            self.note_change(name, &result);
            match result {
                Ok(reply) => replies.push(reply),
                Err(status) => failures.push(failure(name, &status)),
            }
        }
        (replies, failures)
    }

    /// Asks this node for something that takes up to `limit`.
    ///
    /// # Errors
    /// The node's code, with its reason in words.
    pub(crate) async fn patiently<T>(
        &self,
        query: impl NodeQuery<T>,
        limit: Duration,
    ) -> Result<T, Status> {
        let result = self.send(self.here(), &query, limit).await;
        self.note_change(self.here(), &result);
        result.map_err(|status| Status::new(status.code(), words(&status)))
    }

    /// Notes the result of a change for the audit log.
    fn note_change<T>(&self, name: &str, result: &Result<T, Status>) {
        let mut unaudited = self.unaudited.lock();
        let unaudited = unaudited.get_or_insert_default();
        let Err(status) = result else { return };
        if status.metadata().contains_key(AUDITED_KEY) {
            return;
        }
        let may_have_arrived = is_of_transport(status) || status.code() == Code::DeadlineExceeded;
        unaudited.push(match may_have_arrived {
            true => Shortfall::Unconfirmed(failure(name, status)),
            false => Shortfall::Failed(failure(name, status)),
        });
    }

    /// The failures of changes that their node has not audited; `None` if no change was sent.
    pub(crate) fn unaudited_changes(&self) -> Option<Vec<Shortfall>> {
        self.unaudited.lock().clone()
    }

    /// The sentences by which nodes have said where a change does not hold.
    pub(crate) fn notes(&self) -> BTreeSet<String> {
        self.notes.lock().clone()
    }

    pub(crate) fn gaps(&self) -> Vec<Gap> {
        self.gaps.lock().clone()
    }

    /// Whether the history has failed to answer. Its totals are then unknown, not zero.
    pub(crate) fn lacks_history(&self) -> bool {
        self.gaps().iter().any(|gap| matches!(gap, Gap::NoHistory { .. }))
    }

    fn reply<T>(&self, name: &str, result: Result<T, Status>) -> Option<T> {
        let status = match result {
            Ok(reply) => return Some(reply),
            Err(status) => status,
        };
        // No such call, an id of another form, or a node without a cluster or registrar.
        let absent = [Code::NotFound, Code::InvalidArgument, Code::FailedPrecondition];
        if self.tenant().is_some() && status.code() == Code::PermissionDenied {
            let reason = "does not accept this login yet".to_owned();
            self.note(Gap::Node { name: name.to_owned(), reason });
        } else if !absent.contains(&status.code()) {
            self.note(Gap::Node { name: name.to_owned(), reason: words(&status) });
        }
        None
    }

    async fn send_to_all<T>(
        &self,
        query: &impl NodeQuery<T>,
        limit: Duration,
    ) -> Vec<(&str, Result<T, Status>)> {
        let mut sent = Vec::new();
        for name in self.names() {
            sent.push(self.send(name, query, limit));
        }
        let results = join_all(sent).await;
        self.names().zip(results).collect()
    }

    async fn send<T>(
        &self,
        name: &str,
        query: &impl NodeQuery<T>,
        limit: Duration,
    ) -> Result<T, Status> {
        let node = self.nodes.iter().find(|node| node.name == name);
        let node = node.ok_or_else(|| Status::unavailable("is not a member of this cluster"))?;
        let channel = node.channel.clone().map_err(Status::unavailable)?;
        let limit = match &self.merged {
            Some(cell) if cell.late.lock().contains(name) => {
                return Err(Status::deadline_exceeded("did not answer in time"));
            }
            Some(_) => limit.min(MERGED_WITHIN),
            None => limit,
        };
        let reply = query.send(InterceptedService::new(channel, self.person.clone()));
        if let Ok(reply) = tokio::time::timeout(limit, reply).await {
            return reply.map(|reply| self.take_note(reply));
        }
        if let Some(cell) = &self.merged {
            cell.late.lock().insert(name.to_owned());
        }
        Err(Status::deadline_exceeded(format!("did not answer within {} s", limit.as_secs())))
    }

    fn take_note<T>(&self, reply: Response<T>) -> T {
        if let Some(Ok(note)) = reply.metadata().get_bin(NOTE_KEY).map(MetadataValue::to_bytes) {
            let mut notes = self.notes.lock();
            notes.insert(String::from_utf8_lossy(&note).into_owned());
        }
        reply.into_inner()
    }

    fn note_coverage(&self, coverage: &pb::Coverage) {
        for missing in &coverage.missing {
            self.note(Gap::Node { name: missing.node.clone(), reason: missing.reason.clone() });
        }
        for problem in &coverage.problems {
            self.note(Gap::History(problem.clone()));
        }
        if coverage.behind_ms >= BEHIND_MS {
            self.note(Gap::Behind { ms: coverage.behind_ms });
        }
        if coverage.covered_from_ms > 0 {
            self.note(Gap::CoveredFrom { ms: coverage.covered_from_ms });
        }
    }

    /// Notes a gap once, even if several requests of a page report it.
    fn note(&self, gap: Gap) {
        let mut gaps = self.gaps.lock();
        let is_known = gaps.iter().any(|known| match (known, &gap) {
            (Gap::Node { name: one, .. }, Gap::Node { name: other, .. }) => one == other,
            (Gap::Behind { .. }, Gap::Behind { .. }) => true,
            _ => *known == gap,
        });
        if !is_known {
            gaps.push(gap);
        }
    }
}

fn failure(node: &str, status: &Status) -> String {
    format!("Node {node}: {}.", words(status))
}

pub(crate) fn words(status: &Status) -> String {
    match status.code() {
        Code::Unimplemented => "does not support this request (an earlier release)".to_owned(),
        _ if is_of_transport(status) => "cannot be reached".to_owned(),
        code if status.message().is_empty() => code.description().to_owned(),
        _ => status.message().trim_end_matches('.').to_owned(),
    }
}

/// A reply of the history.
pub(crate) trait Covered {
    fn coverage(&self) -> Option<&pb::Coverage>;
}

macro_rules! covered {
    ($($reply:ident),*) => {$(
        impl Covered for pb::$reply {
            fn coverage(&self) -> Option<&pb::Coverage> {
                self.coverage.as_ref()
            }
        }
    )*};
}
covered!(SearchCallsReply, PastCallReply, CurvesReply, TrunkSumsReply, AlarmsReply);
covered!(RegistrationChangesReply, AuditReply);

/// Only errors of the transport have a source; their own text is "transport error".
fn is_of_transport(status: &Status) -> bool {
    std::error::Error::source(status).is_some()
}
