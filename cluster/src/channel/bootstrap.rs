//! Automatic bootstrap: nodes that share only the join key create exactly one cluster, in whatever
//! order they start, die or lose their disks.
//!
//! A node without data reports that to every node that asks. It also asks every node that discovery
//! finds:
//!
//! - If a member answers, the node asks it to join.
//! - If enough nodes have no data, the one whose name comes first begins the cluster; the others
//!   soon find a member. Enough means: at least `begin`, itself included, and more than those that
//!   do not answer.
//! - Otherwise it asks again a little later.
//!
//! A node with data never begins a cluster. So a node that lost its disk cannot begin a second
//! cluster beside the first, because the others do not report that they have no data. A new cluster
//! begins only when all `begin` nodes have lost their data, and then there is nothing to return to.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use sbc_proto::cluster::v1 as pb;
use sbc_proto::cluster::v1::membership_client::MembershipClient;
use sbc_proto::cluster::v1::membership_server::{Membership, MembershipServer};
use tokio::net::TcpListener;
use tokio::sync::Notify;
use tokio::sync::mpsc::channel;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use super::auth::{Caller, Connection};
use super::join::{self, Refusal, Seeds};
use super::key::Proof;
use super::pki::{Files, Request as Csr};
use super::{discovery, server};
use crate::config::{Config, Discovery};
use crate::error::StartError;
use crate::join_key::JoinKey;

const ANSWER_WITHIN: Duration = Duration::from_secs(3);

/// Whether the node begins the cluster or has joined it.
pub(crate) enum BootstrapResult {
    /// This node begins the cluster.
    Begin,
    /// This node has joined, and its directory exists.
    Joined(Seeds),
}

/// Finds or begins a cluster, within [`Config::join_within`].
pub(crate) async fn bootstrap(
    config: &Config,
    key: &JoinKey,
    begin: Option<usize>,
    seeds: &Discovery,
) -> Result<BootstrapResult, StartError> {
    let failed = |e: super::PkiError| StartError::Pki(e.to_string());
    let proof = Arc::new(Proof::new(key).map_err(failed)?);
    let server = EmptyNodeServer::open(config, &proof).await?;
    let csr = Files::new(&config.dir).joining().map_err(failed)?;
    let attempt = || query_all(config, &proof, &csr, begin, seeds);
    let result = join::retry(config, "no cluster yet", attempt).await?;
    server.close().await;
    Ok(result)
}

/// Asks every node once.
async fn query_all(
    config: &Config,
    proof: &Arc<Proof>,
    csr: &Csr,
    begin: Option<usize>,
    seeds: &Discovery,
) -> Result<BootstrapResult, Refusal> {
    let addresses = discovery::find(seeds).await.map_err(Refusal::Later)?;
    let mut empty = BTreeSet::from([Name::of(&config.name)]);
    let mut last = "no member answers".to_owned();
    // Each node that does not answer may be a member.
    let mut silent = 0;
    for address in addresses {
        match query(proof, &address).await {
            Ok(Some(name)) => {
                empty.insert(Name::of(&name));
            }
            Ok(None) => match join::join_by_key(config, proof, csr, address).await {
                Ok(answer) => {
                    let seeds = join::create_directory(config, csr, answer);
                    return seeds
                        .map(BootstrapResult::Joined)
                        .map_err(|e| Refusal::Final(e.to_string()));
                }
                Err(Refusal::Final(reason)) => return Err(Refusal::Final(reason)),
                Err(Refusal::Later(reason)) => (last, silent) = (reason, silent + 1),
            },
            Err(reason) => (last, silent) = (format!("{address}: {reason}"), silent + 1),
        }
    }
    let Some(begin) = begin else { return Err(Refusal::Later(last)) };
    let first = empty.first().is_some_and(|first| first.text == config.name);
    if empty.len() >= begin && empty.len() > silent && first {
        return Ok(BootstrapResult::Begin);
    }
    let names: Vec<&str> = empty.iter().map(|name| name.text.as_str()).collect();
    let names = names.join(", ");
    Err(Refusal::Later(format!("{} of {begin} without data ({names}); {last}", empty.len())))
}

/// Asks a node. Returns its name if it has no data, and `None` if it is a member.
async fn query(proof: &Arc<Proof>, address: &str) -> Result<Option<String>, String> {
    let channel = join::dial_by_key(proof, address).await?;
    let mut client = MembershipClient::new(channel);
    match timeout(ANSWER_WITHIN, client.ask(pb::AskRequest {})).await {
        Ok(Ok(answer)) => {
            let answer = answer.into_inner();
            Ok(answer.empty.then_some(answer.name))
        }
        Ok(Err(status)) => Err(status.message().to_owned()),
        Err(_) => Err("timeout".to_owned()),
    }
}

/// A node's name, in the order that decides which node begins: `sbc-2` comes before `sbc-10`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Name {
    stem: String,
    ordinal: u64,
    text: String,
}

impl Name {
    fn of(text: &str) -> Name {
        let stem = text.trim_end_matches(|c: char| c.is_ascii_digit());
        let ordinal = text.get(stem.len()..).and_then(|digits| digits.parse().ok()).unwrap_or(0);
        Name { stem: stem.to_owned(), ordinal, text: text.to_owned() }
    }
}

/// The server by which a node without data reports that it has none.
struct EmptyNodeServer {
    closing: Arc<Notify>,
    task: JoinHandle<()>,
}

impl EmptyNodeServer {
    async fn open(config: &Config, proof: &Arc<Proof>) -> Result<EmptyNodeServer, StartError> {
        let listen =
            config.listen.ok_or(StartError::Config("a joining node must listen".into()))?;
        let listener = TcpListener::bind(listen).await?;
        let tls = proof.server().map_err(|e| StartError::Pki(e.to_string()))?;
        let (accepted, incoming) = channel::<std::io::Result<Connection>>(16);
        let acceptor = TlsAcceptor::from(Arc::new(tls));
        let service = MembershipServer::new(EmptyNode(config.name.clone()));
        let serve = tonic::transport::Server::builder()
            .max_concurrent_streams(64)
            .add_service(service)
            .serve_with_incoming(ReceiverStream::new(incoming));
        let closing = Arc::new(Notify::new());
        let (closed, proof) = (Arc::clone(&closing), Arc::clone(proof));
        let task = tokio::spawn(async move {
            // Dropping the listener with this task frees the address for the channel.
            tokio::select! {
                () = server::accept(listener, acceptor, Some(proof), accepted, tokio::runtime::Handle::current()) => {}
                _ = serve => {}
                () = closed.notified() => {}
            }
        });
        Ok(EmptyNodeServer { closing, task })
    }

    async fn close(mut self) {
        self.closing.notify_one();
        // The task ends by itself. A panic in it changes nothing here.
        let _ = (&mut self.task).await;
    }
}

impl Drop for EmptyNodeServer {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// The service of a node without data, with the node's name.
struct EmptyNode(String);

impl EmptyNode {
    fn check_caller<T>(request: &Request<T>) -> Result<(), Status> {
        let caller = request.extensions().get::<Caller>();
        match caller.is_some_and(|caller| caller.by_key) {
            true => Ok(()),
            false => Err(Status::permission_denied("unknown caller")),
        }
    }
}

#[tonic::async_trait]
impl Membership for EmptyNode {
    async fn ask(
        &self,
        request: Request<pb::AskRequest>,
    ) -> Result<Response<pb::AskReply>, Status> {
        EmptyNode::check_caller(&request)?;
        Ok(Response::new(pb::AskReply { name: self.0.clone(), empty: true, process: 0 }))
    }

    async fn join(
        &self,
        _: Request<pb::JoinRequest>,
    ) -> Result<Response<pb::JoinResponse>, Status> {
        Err(Status::unavailable("this node is not a member yet"))
    }

    async fn died(&self, _: Request<pb::DeathNotice>) -> Result<Response<pb::DiedReply>, Status> {
        Err(Status::unavailable("this node is not a member yet"))
    }

    async fn renew(
        &self,
        _: Request<pb::RenewRequest>,
    ) -> Result<Response<pb::RenewResponse>, Status> {
        Err(Status::unavailable("this node is not a member yet"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ordinals_are_numbers() {
        let mut names = ["sbc-10", "sbc-2", "sbc-0", "a"].map(Name::of);
        names.sort();
        assert_eq!(names.map(|n| n.text), ["a", "sbc-0", "sbc-2", "sbc-10"]);
    }
}
