//! Joins a cluster with a token. The node finds a member, which it recognises by the token, and
//! receives an id and a certificate. Its log starts empty; the leader sends it a snapshot.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rustls_pki_types::ServerName;
use sbc_proto::cluster::v1 as pb;
use sbc_proto::cluster::v1::membership_client::MembershipClient;
use tonic::Code;
use tonic::transport::Channel as Http2;

use super::key::{self, Proof};
use super::pki::{Files, Request, Token};
use super::tls::Connector;
use super::{auth, discovery, peer};
use crate::clock;
use crate::config::{Config, Discovery};
use crate::error::StartError;
use crate::store::{self, Identity};
use crate::types::NodeId;
use crate::waiting::Wait;

const RETRY_EVERY: Duration = Duration::from_millis(500);
pub(super) const WITNESS_TOO_EARLY: &str =
    "a member's release knows no witnesses: update all members first";

/// The members and their addresses, as listed in the answer.
pub(crate) type Seeds = Vec<(NodeId, String)>;

/// Joins a cluster and creates the node's directory. Returns the members to expect.
pub(crate) async fn join(
    config: &Config,
    token: &str,
    seeds: &Discovery,
) -> Result<Seeds, StartError> {
    let failed = |e: super::PkiError| StartError::Pki(e.to_string());
    let token = Token::parse(token).map_err(failed)?;
    let request = Files::new(&config.dir).joining().map_err(failed)?;
    let attempt = || join_any(config, &token, &request, seeds);
    let answer = retry(config, "not joined yet", attempt).await?;
    create_directory(config, &request, answer)
}

/// Creates the node's directory from the answer of a member. Returns the members to expect.
pub(crate) fn create_directory(
    config: &Config,
    request: &Request,
    answer: pb::JoinResponse,
) -> Result<Seeds, StartError> {
    let files = Files::new(&config.dir);
    let seeds = Vec::from_iter(answer.nodes.into_iter().map(|it| (NodeId(it.id), it.address)));
    let saved = files.save(request, &answer.certificate, &answer.ca);
    let saved = saved.and_then(|()| files.save_first_members(&seeds));
    saved.map_err(|e| StartError::Pki(e.to_string()))?;
    let identity = Identity { cluster_id: answer.cluster_id.to_vec(), node: NodeId(answer.id) };
    store::create(&config.dir, &identity, None)?;
    Ok(seeds)
}

/// Repeats `attempt`, within [`Config::join_within`], until it returns an answer or a final
/// refusal.
pub(super) async fn retry<T, F: Future<Output = Result<T, Refusal>>>(
    config: &Config,
    meanwhile: &str,
    attempt: impl Fn() -> F,
) -> Result<T, StartError> {
    let deadline = clock::now() + config.join_within;
    let mut wait = Wait::new(clock::now());
    loop {
        let reason = match attempt().await {
            Ok(answer) => return Ok(answer),
            Err(Refusal::Final(reason)) => return Err(StartError::Join(reason)),
            Err(Refusal::Later(reason)) => reason,
        };
        if clock::now() >= deadline {
            return Err(StartError::Join(reason));
        }
        wait.note(clock::now(), meanwhile, &reason);
        tokio::time::sleep(RETRY_EVERY).await;
    }
}

/// The reason why the node was not admitted, and whether another attempt may help.
pub(super) enum Refusal {
    Final(String),
    Later(String),
}

/// Tries the members that are found, one after another.
async fn join_any(
    config: &Config,
    token: &Token,
    request: &Request,
    seeds: &Discovery,
) -> Result<pb::JoinResponse, Refusal> {
    let addresses = discovery::find(seeds).await.map_err(Refusal::Later)?;
    let mut last = Refusal::Later("no member was found".to_owned());
    for address in addresses {
        match join_at(config, token, request, address).await {
            Ok(answer) => return Ok(answer),
            Err(Refusal::Final(reason)) => return Err(Refusal::Final(reason)),
            Err(later) => last = later,
        }
    }
    Err(last)
}

async fn join_at(
    config: &Config,
    token: &Token,
    request: &Request,
    address: String,
) -> Result<pb::JoinResponse, Refusal> {
    let later = |reason: String| Refusal::Later(format!("{address}: {reason}"));
    let connector = pinned_connector(token.ca_hash, &address).map_err(Refusal::Final)?;
    let channel = peer::dial(connector).await.map_err(later)?;
    let secret = Bytes::copy_from_slice(&token.secret);
    request_join(config, secret, request, channel).await.map_err(|refusal| match refusal {
        Refusal::Later(reason) => later(reason),
        Refusal::Final(reason) => Refusal::Final(reason),
    })
}

/// Makes a connector that accepts any member of the cluster whose CA has this hash.
pub(super) fn pinned_connector(ca_hash: [u8; 32], address: &str) -> Result<Connector, String> {
    let tls = auth::joiner_config(ca_hash).map_err(|e| e.to_string())?;
    // The server name is arbitrary: the hash identifies the CA to trust.
    let name = ServerName::try_from("join.sbc-cluster").map_err(|e| e.to_string())?;
    Ok(Connector { address: address.to_owned(), name, config: Arc::new(tls) })
}

/// Connects to a node at `address` that must hold the join key.
pub(super) async fn dial_by_key(proof: &Proof, address: &str) -> Result<Http2, String> {
    let tls = proof.client().map_err(|e| e.to_string())?;
    let name = ServerName::try_from(key::NAME).map_err(|e| e.to_string())?;
    let connector = Connector { address: address.to_owned(), name, config: Arc::new(tls) };
    peer::dial(connector).await
}

/// Asks a member to admit this node by the join key.
pub(super) async fn join_by_key(
    config: &Config,
    proof: &Proof,
    request: &Request,
    address: String,
) -> Result<pb::JoinResponse, Refusal> {
    let channel = dial_by_key(proof, &address).await.map_err(Refusal::Later)?;
    request_join(config, Bytes::new(), request, channel).await
}

async fn request_join(
    config: &Config,
    token: Bytes,
    request: &Request,
    channel: Http2,
) -> Result<pb::JoinResponse, Refusal> {
    let join = pb::JoinRequest {
        token,
        name: config.name.clone(),
        address: config.address(),
        csr: Bytes::copy_from_slice(&request.csr),
        learner: false,
        witness: config.witness,
        format: config.format,
    };
    let mut client = MembershipClient::new(channel);
    match tokio::time::timeout(Duration::from_secs(15), client.join(join)).await {
        Ok(Ok(answer)) => check_role(config, answer.into_inner()),
        Ok(Err(status)) if status.code() == Code::PermissionDenied => {
            Err(Refusal::Final("the token is unknown, used or expired".to_owned()))
        }
        Ok(Err(status)) if status.code() == Code::Unimplemented => {
            Err(Refusal::Final(status.message().to_owned()))
        }
        Ok(Err(status)) => {
            Err(Refusal::Later(format!("cannot admit this node now: {}", status.message())))
        }
        Err(_) => Err(Refusal::Later("timeout".to_owned())),
    }
}

/// A member of an earlier release admits a witness as a node, which would be given calls.
fn check_role(config: &Config, answer: pb::JoinResponse) -> Result<pb::JoinResponse, Refusal> {
    let is_witness = answer.nodes.iter().any(|node| node.id == answer.id && node.witness);
    if config.witness && !is_witness {
        // With the same key, every further attempt would get that row again.
        Files::new(&config.dir).joined().map_err(|error| Refusal::Final(error.to_string()))?;
        let row = format!("A new token or the join key then replaces node {}", answer.id);
        return Err(Refusal::Final(format!("{WITNESS_TOO_EARLY}. {row}")));
    }
    Ok(answer)
}
